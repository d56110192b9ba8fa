"""Karapace runs as processes with the manifests and the commands of the schema registry's guide.

No package index has Karapace. Install it from its source, and set KARAPACE_PYTHON to the interpreter that has it.
"""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from tests.foreign.integrations import MANIFESTS, SecuredCluster, manifest
from tests.harness.manual import pages
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

pytestmark = pytest.mark.foreign
PAGE = "docs/guides/schema-registry.md"
PASSWORDS = {"reader": "0123abcd", "writer": "4567cdef"}


@contextlib.contextmanager
def running(
    file: str, directory: Path, cluster: SecuredCluster, settings: Mapping[str, str]
) -> Iterator[int]:
    """Run a Deployment's container on the loopback interface, and yield its port once it is ready."""
    python = os.environ["KARAPACE_PYTHON"]
    (container,) = manifest(MANIFESTS / "karapace" / file, "Deployment")["spec"]["template"]["spec"][
        "containers"
    ]
    secrets = {"karapace": cluster.secret("karapace"), "schema-registry": PASSWORDS}
    directory.mkdir()
    (directory / "ca.crt").write_text(secrets["karapace"]["ca.crt"])
    port = reserve_ports()
    environment = {"PATH": f"{Path(python).parent}{os.pathsep}{os.environ['PATH']}"}
    for variable in container["env"]:
        source = variable.get("valueFrom", {}).get("secretKeyRef")
        value = secrets[source["name"]][source["key"]] if source else variable.get("value", directory.name)
        environment[variable["name"]] = value.replace("/tmp/", f"{directory}/")
    local = {"HOST": "127.0.0.1", "ADVERTISED_HOSTNAME": "127.0.0.1", "PORT": str(port)}
    local["SSL_CAFILE"] = str(directory / "ca.crt")
    environment |= {f"KARAPACE_{name}": value for name, value in {**local, **settings}.items()}
    ready = f"curl --fail http://127.0.0.1:{port}{container['readinessProbe']['httpGet']['path']}"
    with subprocess.Popen(container["command"], env=environment, cwd=directory) as process:
        try:
            wait_for(
                lambda: process.poll() is not None or pages.run_shell(directory, ready).returncode == 0,
                interval_s=1,
            )
            assert process.poll() is None
            yield port
        finally:
            process.kill()


@pytest.mark.skipif("KARAPACE_PYTHON" not in os.environ, reason="KARAPACE_PYTHON is not set")
def test_only_the_writer_changes_schemas_and_the_proxy_reads_them(tmp_path: Path) -> None:
    register, produce = (command.line for command in pages.commands(PAGE) if command.line.startswith("curl"))

    def shell(line: str) -> str:
        return pages.run_shell(tmp_path, line).stdout

    with SecuredCluster(tmp_path / "cluster") as cluster, contextlib.ExitStack() as stack:
        cluster.apply((MANIFESTS / "karapace" / "access.yaml").read_text())
        cluster.apply(pages.listing(PAGE, "payments.yaml"))
        ports = [stack.enter_context(running("registry.yaml", tmp_path / name, cluster, {})) for name in "ab"]
        register = register.replace("$WRITER", PASSWORDS["writer"])
        for number, port in enumerate(ports, start=1):  # One of the replicas forwards the request.
            line = register.replace("localhost:8081", f"127.0.0.1:{port}")
            if number > 1:
                line = line.replace("payments-value", "other-value").replace("cents", "euros")
            wait_for(
                lambda line=line, number=number: shell(line) == f'{{"id":{number}}}',
                interval_s=1,
            )

        delete = f"curl -s -o /dev/null -w '%{{http_code}}' -X DELETE http://127.0.0.1:{ports[0]}/subjects/payments-value"
        assert [shell(f"{delete} {login}") for login in ("", "-u writer:wrong")] == ["401", "401"]
        assert shell(f"{delete} -u reader:{PASSWORDS['reader']}") in ("403", "404")

        registry = {"REGISTRY_HOST": "127.0.0.1", "REGISTRY_PORT": str(ports[0])}
        proxy_port = stack.enter_context(running("rest-proxy.yaml", tmp_path / "proxy", cluster, registry))
        produce = produce.replace("$PASSWORD", cluster.secret("till")["password"])
        response = json.loads(shell(produce.replace("localhost:8082", f"127.0.0.1:{proxy_port}")))
        assert response["offsets"][0]["offset"] == 0
