"""Builds the wheel from the source distribution, and tests it in a clean environment."""

import asyncio
import contextlib
import importlib.util
import json
import os
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.real.earlier import SOURCES
from tests.real.ports import reserve_ports
from tests.real.servers import kubernetes_api as api
from tests.real.waiting import HANG_TIMEOUT_S

from strandline_broker.compiled.build import binary_path
from strandline_cluster.model import CLUSTER, new_object
from strandline_cluster.stores.kubernetes_api import KubernetesApi
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.validation.schema import definitions
from strandline_protocol.scanner import IS_COMPILED
from strandline_protocol.scanner_binary import scanner_module

pytestmark = pytest.mark.package

REPOSITORY = Path(__file__).resolve().parents[2]
BUILD_S = 600
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
TOPIC = """\
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {clusterRef: {name: demo}, partitions: 2}
"""
# Each command with a part of its output. Together they load every library that the commands import lazily.
COMMANDS = (
    ("produce orders --filename records", ""),
    ("consume orders --group billing --count 2", "low tide"),
    ("topics", "orders"),
    ("describe topic orders", "PARTITION"),
    ("topics alter orders --config retention.ms=30d", "orders"),
    ("groups", "billing"),
    ("groups reset billing --topic orders --to beginning", "orders"),
    ("quotas alter --client-id app producer_byte_rate=1000", ""),
    ("quotas list", "app"),
    ("transactions list --output json", "["),
    ("users list --output json", "["),
    ("status", "1"),
    ("tier flush", "flushed"),
    ("tier verify --deep", ""),
    ("console --help", "Usage"),
    ("completion bash", "strandline"),
)


def encode_and_decode(strandline: Path, folder: Path) -> None:
    """Load the libraries of the three schema formats."""
    proto = 'syntax = "proto3"; import "google/type/date.proto"; message Tide { int32 cm = 1; }'
    schemas = {
        "AVRO": {"type": "record", "name": "Tide", "fields": [{"name": "cm", "type": "int"}]},
        "PROTOBUF": proto,
        "JSON": {"required": ["cm"]},
    }
    (folder / "tide.json").write_text('{"cm": 42}')
    with FakeRegistry() as registry:
        options = ("tides", "--schema-registry", registry.url)
        for kind, schema in schemas.items():
            registry.register(kind, schema, kind)
            run(strandline, "produce", *options, "--subject", kind, "-f", "tide.json", folder=folder)
        assert run(strandline, "consume", *options, folder=folder) == '{"cm":42}\n' * 3


def export_without_and_with_the_extra(strandline: Path, wheel: Path, folder: Path) -> None:
    """Read the topics of the stopped cluster in `folder` from its bucket."""
    python = strandline.with_name("python")
    export = [strandline, "export", "orders", "orders.parquet", "--bucket", ".strandline/bucket"]
    program = (
        "import pyarrow, strandline;"
        "orders = strandline.read('orders', bucket='.strandline/bucket', values='json', schema=pyarrow.string());"
        "print(sorted(pyarrow.table(orders)['raw'].to_pylist()))"
    )
    for command in (export, [python, "-c", "import strandline; strandline.read('orders')"]):
        done = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=BUILD_S, check=False
        )
        assert done.returncode == 1
        assert f"pip --python {python} install 'ptars" in done.stderr
    run(*PIP, "--python", python, "install", "--no-compile", f"{wheel}[arrow]", folder=folder)
    assert run(*export, folder=folder) == "wrote 2 rows to orders.parquet, with 0 errors\n"
    assert run(python, "-c", program, folder=folder) == "[b'hello tide', b'low tide']\n"


def write_table_without_and_with_the_extra(strandline: Path, wheel: Path, folder: Path) -> None:
    """Create a table. The cluster in `folder` is stopped, so the writer then fails to read its topic."""
    python = strandline.with_name("python")
    (folder / "table.yaml").write_text(
        "kind: Table\nmetadata: {name: a}\nspec: {topic: orders, table: shop.orders}\n"
    )
    (folder / "lake.properties").write_text("uri=sqlite:///catalog.db\nwarehouse=warehouse\n")
    command = [strandline, "table", "run", "table.yaml", "--catalog-properties", "lake.properties", "--once"]
    command += ["--server", f"127.0.0.1:{reserve_ports()}"]

    def error() -> str:
        return subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=BUILD_S, check=False
        ).stderr

    assert f"the extra `iceberg` with: pip --python {python} install" in error()
    run(*PIP, "--python", python, "install", "--no-compile", f"{wheel}[iceberg]", folder=folder)
    assert "SourceUnavailable" in error()
    assert list(folder.glob("warehouse/**/*.metadata.json"))


def run(*command: object, folder: Path) -> str:
    done = subprocess.run(
        [str(word) for word in command],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=BUILD_S,
        check=False,
    )
    assert done.returncode == 0, f"{command}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel that `python -m build` makes from the source distribution that it makes first."""
    folder = tmp_path_factory.mktemp("build")
    run(*PIP, "install", "--target", "tools", "build", folder=folder)
    run(sys.executable, "-m", "build", "--outdir", folder / "dist", REPOSITORY, folder=folder / "tools")
    assert len(list((folder / "dist").glob("*.tar.gz"))) == 1
    (found,) = (folder / "dist").glob("*.whl")
    return found


def test_the_wheel_holds_every_module_and_definition(wheel: Path) -> None:
    names = set(zipfile.ZipFile(wheel).namelist())
    assert {f"strandline_cluster/crds/{entry.plural}.yaml" for entry in definitions().values()} <= names
    tracked = run("git", "ls-files", *SOURCES, folder=REPOSITORY).split()
    assert {name.partition("/")[2] for name in tracked} <= names


@pytest.mark.skipif(not IS_COMPILED, reason="the record scanner is not compiled here; run `make scanner`")
def test_the_wheel_has_the_compiled_scanner(wheel: Path) -> None:
    (binary,) = (name for name in zipfile.ZipFile(wheel).namelist() if name.endswith(".so"))
    assert binary == binary_path(scanner_module())
    assert "none-any" not in wheel.name


@pytest.mark.parametrize(
    ("value", "options", "message"),
    [
        ("1", [], "Compiling needs a C compiler"),
        ("True", ["--editable"], "an editable install cannot be compiled"),
        ("always", [], "set it to 1 or 0"),
    ],
)
def test_a_build_that_cannot_compile_as_requested_fails(value, options, message, tmp_path) -> None:
    command = [*PIP, "install", "--no-deps", "--target", tmp_path, *options, REPOSITORY]
    environment = os.environ | {"STRANDLINE_COMPILE": value, "CC": "false"}
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=BUILD_S, check=False
    )
    assert done.returncode != 0
    assert message in done.stderr


@pytest.fixture(scope="module", params=["newest", "lowest"])
def strandline(request: pytest.FixtureRequest, wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The command in a new environment, with the newest or the lowest allowed version of each dependency."""
    folder = tmp_path_factory.mktemp(request.param)
    dependencies = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["dependencies"]
    lowest = [dependency.replace(">=", "==") for dependency in dependencies]
    assert all("==" in pin for pin in lowest), "give every dependency a lower bound"
    pins = lowest if request.param == "lowest" else []
    run(sys.executable, "-m", "venv", "--without-pip", "venv", folder=folder)
    if pins and importlib.util.find_spec("uv"):
        # As in `make setup PRELOAD=1`, pip then checks these versions, and installs whatever is missing.
        preload = [sys.executable, "-m", "uv", "pip", "install", "--python", folder / "venv", *pins]
        subprocess.run(preload, cwd=folder, timeout=BUILD_S, check=False)
    run(*PIP, "--python", "venv", "install", "--no-compile", wheel, *pins, folder=folder)
    return folder / "venv" / "bin" / "strandline"


def test_the_commands_run_in_an_empty_directory(
    strandline: Path, wheel: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("STRANDLINE_TEST_KUBECONFIG", raising=False)  # A broker would reject it as a setting.
    (tmp_path / "topic.yaml").write_text(TOPIC)
    (tmp_path / "records").write_text("low tide\n")
    command = [strandline, "dev", "--brokers", "1", "--port", "0", "--plain"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            assert cluster.stdout is not None
            ready, _, bootstrap = cluster.stdout.readline().strip().partition(" bootstrap=")
            assert ready == "ready"
            assert run(strandline, "apply", "-f", "topic.yaml", folder=tmp_path) == "topic/orders created\n"
            produce_and_consume(bootstrap)
            for words, expected in COMMANDS:
                assert expected in run(strandline, *words.split(), folder=tmp_path), words
            encode_and_decode(strandline, tmp_path)
        finally:
            cluster.terminate()
    assert cluster.returncode == 0
    (source,) = json.loads(run(strandline, "tier", "ls", "--json", folder=tmp_path))["clusters"]
    restore = f"tier restore --bucket .strandline/bucket --data-dir restored --from {source['clusterId']}"
    assert "orders" in run(strandline, *restore.split(), folder=tmp_path)
    export_without_and_with_the_extra(strandline, wheel, tmp_path)
    write_table_without_and_with_the_extra(strandline, wheel, tmp_path)


def test_the_operator_reconciles_a_cluster(strandline: Path) -> None:
    kubeconfig = os.environ.get("STRANDLINE_TEST_KUBECONFIG") or pytest.skip(
        "STRANDLINE_TEST_KUBECONFIG is not set"
    )

    async def scenario(client: KubernetesApi) -> None:
        await api.install_definitions(client)
        namespace = await api.create_namespace(client)
        store = KubernetesStore(client, namespace)
        await store.create(CLUSTER, new_object(CLUSTER, "demo", {"replicas": 1}))
        settings = {
            "STRANDLINE_OPERATOR_NAMESPACE": namespace,
            "STRANDLINE_OPERATOR_IMAGE": "strandline:test",
        }
        environment = {**os.environ, **settings, "KUBECONFIG": kubeconfig}
        operator = await asyncio.create_subprocess_exec(
            strandline, "operator", "--liveness=", env=environment
        )
        try:
            async with asyncio.timeout(HANG_TIMEOUT_S):
                while "conditions" not in (await store.get(CLUSTER, "demo")).get("status", {}):
                    assert operator.returncode is None
                    await asyncio.sleep(0.2)
        finally:
            if operator.returncode is None:
                operator.terminate()
            await operator.wait()
            await api.delete_namespace(client, namespace)

    async def connect() -> None:
        async with contextlib.AsyncExitStack() as stack:
            client = api.open_api(kubeconfig)
            stack.push_async_callback(client.close)
            await scenario(client)

    asyncio.run(connect())


def produce_and_consume(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"hello tide", partition=1)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "one"})
    consumer.assign([TopicPartition("orders", 1, 0)])
    message = consumer.poll(60)
    consumer.close()
    assert message is not None
    assert message.value() == b"hello tide"
