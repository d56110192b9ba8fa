"""Kafka Connect and Debezium run as a process with the manifests and the configuration of the Connect guide."""

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.foreign.cluster import run
from tests.foreign.integrations import (
    MANIFESTS,
    SecuredCluster,
    manifest,
    startup_settings,
    wait_while_running,
)
from tests.harness.cli.commands import strandline
from tests.harness.manual import pages
from tests.real.kafka.java_programs import JavaProgram
from tests.real.ports import reserve_ports

pytestmark = pytest.mark.foreign
PAGE = "docs/guides/connect.md"
WORKERS = MANIFESTS / "connect" / "workers.yaml"
DOWNLOAD_TIMEOUT_S = 600
UNPRIVILEGED_ID = 65534
API_PASSWORD = "0123456789abcdef"


@pytest.fixture
def database_port(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Start PostgreSQL. Only the role `debezium` needs a password."""
    debian = map(str, Path("/usr/lib/postgresql").glob("*/bin"))
    monkeypatch.setenv("PATH", os.pathsep.join([os.environ["PATH"], *debian]))
    for program in ("java", "mvn", "curl", "wget", "initdb", "psql"):
        if shutil.which(program) is None:
            pytest.skip(f"no {program} on the PATH")
    port = reserve_ports()
    # PostgreSQL does not run as root, and other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as directory:
        owner = []
        if os.getuid() == 0:
            owner = ["setpriv", f"--reuid={UNPRIVILEGED_ID}", f"--regid={UNPRIVILEGED_ID}", "--clear-groups"]
            shutil.chown(directory, UNPRIVILEGED_ID)
        run([*owner, "initdb", "-D", directory, "--username=admin", "--no-sync"])
        rules = "host all admin 127.0.0.1/32 trust\nhost all debezium 127.0.0.1/32 scram-sha-256\n"
        Path(directory, "pg_hba.conf").write_text(rules)
        options = f"-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c wal_level=logical"
        run([*owner, "pg_ctl", "-D", directory, "-l", f"{directory}/log", "-o", options, "-w", "start"])
        try:
            yield port
        finally:
            run([*owner, "pg_ctl", "-D", directory, "-m", "immediate", "stop"])


def sql(port: int, statements: str, database: str = "shop") -> None:
    run(["psql", "-X", f"postgresql://admin@127.0.0.1:{port}/{database}", "--command", statements])


def worker(directory: Path, cluster: SecuredCluster, port: int) -> JavaProgram:
    """Install the plugin as the Dockerfile does, and return a worker as the Deployment would start it."""
    plugins = directory / "plugins"
    (install,) = re.findall(r"^RUN ((?:.*\\\n)*.*)", pages.listing(PAGE, "Dockerfile"), re.MULTILINE)
    install = install.replace("/opt/plugins", str(plugins))
    run(["bash", "-c", f"cd {directory} && {install}"], timeout_s=DOWNLOAD_TIMEOUT_S)
    config_map = manifest(WORKERS, "ConfigMap")["data"]
    properties = config_map["worker.properties"]
    properties = properties.replace("0.0.0.0:8083", f"127.0.0.1:{port}").replace("/opt/plugins", str(plugins))
    files = {
        "configMap/connect": {
            "worker.properties": properties.replace("/etc/", f"{directory}/"),
            "jaas.conf": config_map["jaas.conf"].replace("/tmp/", f"{directory}/scratch/"),
        },
        "secret/connect-api": {"password": API_PASSWORD},
        "secret/connect": cluster.secret("connect"),
        "secret/connect-database": {"password": "CHANGE-ME"},
    }
    settings = startup_settings(WORKERS, directory, files)
    return JavaProgram(directory, "org.apache.kafka.connect.cli.ConnectDistributed", settings)


def changes(cluster: SecuredCluster) -> set[tuple[str, int]]:
    """Return the operation and the row id of each record."""
    lines = strandline("consume", "shop.public.orders", "--server", cluster.bootstrap).splitlines()
    return {(change["op"], change["after"]["id"]) for change in map(json.loads, lines)}


def test_changes_arrive_although_the_worker_is_killed(
    tmp_path: Path, database_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql(database_port, "CREATE DATABASE shop", "postgres")
    sql(database_port, "CREATE TABLE orders (id int PRIMARY KEY, item text); INSERT INTO orders VALUES (1)")
    sql(database_port, pages.listing(PAGE, "debezium.sql"))
    (connector,) = pages.code_blocks(PAGE, "json")
    address = {"database.hostname": "127.0.0.1", "database.port": str(database_port)}
    (tmp_path / "orders.json").write_text(
        json.dumps(json.loads(connector.replace("/etc/", f"{tmp_path}/")) | address)
    )
    port = reserve_ports()
    create, status = (
        one.line.replace("localhost:8083", f"127.0.0.1:{port}").replace("$PASSWORD", API_PASSWORD)
        for one in pages.commands(PAGE)
        if one.line.startswith("curl")
    )
    (container,) = manifest(WORKERS, "Deployment")["spec"]["template"]["spec"]["containers"]
    probe = container["readinessProbe"]["exec"]["command"][-1]
    ready = probe.replace("8083", str(port)).replace("/etc/", f"{tmp_path}/")
    (options,) = (variable["value"] for variable in container["env"] if variable["name"] == "KAFKA_OPTS")
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", options.replace("/etc/connect", f"{tmp_path}/settings"))

    with SecuredCluster(tmp_path / "cluster") as cluster:
        cluster.apply((MANIFESTS / "connect" / "access.yaml").read_text())
        cluster.apply(pages.listing(PAGE, "orders.yaml"))
        with worker(tmp_path, cluster, port) as connect:
            wait_while_running(connect, lambda: pages.run_shell(tmp_path, ready).returncode == 0)
            for login in ("", "-u admin:", "-u admin:wrong"):
                denied = pages.run_shell(tmp_path, f"curl --fail {login} http://127.0.0.1:{port}/connectors")
                assert "401" in denied.stderr
            created = pages.run_shell(tmp_path, create)
            assert created.returncode == 0, created.stdout + created.stderr
            wait_while_running(connect, lambda: ("r", 1) in changes(cluster))
            assert pages.run_shell(tmp_path, status).stdout.count('"RUNNING"') == 2
            sql(database_port, "INSERT INTO orders VALUES (2)")
            wait_while_running(connect, lambda: ("c", 2) in changes(cluster))
            # Without a stored offset, the next worker would take a new snapshot instead of resuming.
            offsets = ("consume", "connect-offsets", "--server", cluster.bootstrap)
            wait_while_running(connect, lambda: '"INSERT"' in strandline(*offsets))

            connect.kill()
            sql(database_port, "INSERT INTO orders VALUES (3); UPDATE orders SET item = 'boots' WHERE id = 1")
            connect.start()
            wait_while_running(connect, lambda: changes(cluster) >= {("c", 3), ("u", 1)})
        assert changes(cluster) == {("r", 1), ("c", 2), ("c", 3), ("u", 1)}
        assert "CHANGE-ME" not in strandline("consume", "connect-configs", "--server", cluster.bootstrap)
        assert cluster.denials() == []
