"""The console decodes records with the schemas of a real Karapace, which keeps them in a Strandline topic.

No package index has Karapace. Install it from its source, and set KARAPACE_PYTHON to the interpreter that has it.
"""

import json
import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.foreign.cluster import Cluster
from tests.harness.cli.commands import strandline
from tests.harness.cli.console import running_console
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

pytestmark = pytest.mark.foreign
SCHEMAS = {
    "AVRO": json.dumps({"type": "record", "name": "Order", "fields": [{"name": "name", "type": "string"}]}),
    "PROTOBUF": 'syntax = "proto3"; message Order { string name = 1; }',
    "JSON": json.dumps({"type": "object", "properties": {"name": {"type": "string"}}}),
}


@pytest.fixture
def registry(cluster: Cluster, tmp_path: Path) -> Iterator[str]:
    python, port = os.environ.get("KARAPACE_PYTHON"), reserve_ports()
    if not python:
        pytest.skip("KARAPACE_PYTHON is not set")
    settings = {
        "host": "127.0.0.1",
        "advertised_hostname": "127.0.0.1",
        "port": port,
        "bootstrap_uri": cluster.bootstrap,
        "karapace_registry": "true",
        "log_level": "WARNING",
    }
    environment = {
        **os.environ,
        **{f"KARAPACE_{name.upper()}": str(value) for name, value in settings.items()},
    }
    del environment["KARAPACE_PYTHON"]
    with subprocess.Popen([python, "-m", "karapace"], env=environment, cwd=tmp_path) as process:
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def register(registry: str, subject: str, kind: str) -> bool:
    """Return False while Karapace starts or has not elected itself."""
    body = json.dumps({"schemaType": kind, "schema": SCHEMAS[kind]}).encode()
    headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
    request = urllib.request.Request(f"{registry}/subjects/{subject}/versions", body, headers)
    try:
        with urllib.request.urlopen(request, timeout=30):
            return True
    except urllib.error.HTTPError as response:
        response.close()
        return False
    except OSError:
        return False


def test_the_console_filters_the_fields_of_all_formats(cluster: Cluster, registry: str) -> None:
    options = ("--server", cluster.bootstrap, "--schema-registry", registry)
    for kind in SCHEMAS:
        wait_for(partial(register, registry, f"karapace-{kind.lower()}-value", kind), interval_s=1)
    with running_console(*options) as console:
        for kind in SCHEMAS:
            topic = f"karapace-{kind.lower()}"
            strandline("produce", topic, *options, stdin='{"name": "Ada"}\n{"name": "Иван"}\n')
            for query in ({"fields": "name = Иван"}, {"text": "иван"}):
                (record,), reasons = console.search(topic, **query)
                value = record["value"]
                decoded = json.loads(value["decoded"]["text"])
                assert (decoded, value["schema"]["type"], reasons) == ({"name": "Иван"}, kind, set())
