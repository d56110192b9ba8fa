"""`strandline dev` as a process, with fake brokers that only renew a Lease."""

import asyncio
import contextlib
import json
import os
import queue
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.harness.cli.commands import invoke
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import HANG_TIMEOUT_S

from strandline_cli.dev.processes import (
    BrokerProcess,
)
from strandline_cli.store.layout import DataDir
from strandline_cluster.model import (
    CLUSTER,
    new_object,
)
from strandline_cluster.stores.sqlite_store import SqliteStore

pytestmark = pytest.mark.long_running
HERE = Path(__file__).parent
FAKE = str(HERE.parents[1] / "harness" / "operator" / "fake_broker.py")
# Runs the real command line with the fake broker in place of the real one.
DRIVER = """
import sys
from strandline_cli.main import main
from strandline_cli.dev import processes
fail = {fail!r}
processes.STABLE_AFTER_S = 3600.0  # An exit counts as a failed start, however slow the machine is.
processes.broker_command = lambda settings: [sys.executable, {fake!r}, *fail, *settings]
main(prog_name="strandline")
"""
TOPIC = """
apiVersion: strandline.io/v1alpha1
kind: Topic
metadata: {name: %s}
spec: {clusterRef: {name: somewhere}, partitions: %d}
"""


class Dev(DevCluster):
    """A running `strandline dev` with fake brokers; its lines can be awaited."""

    def __init__(self, data_dir: Path, *options: str, fail: tuple[str, ...] = ()) -> None:
        self.lines: list[str] = []
        self._queue: queue.Queue[str] = queue.Queue()
        super().__init__(
            data_dir,
            brokers=None,
            options=options,
            internal_partitions=None,
            program=[sys.executable, "-c", DRIVER.format(fake=FAKE, fail=fail)],
            on_line=self._queue.put,
        )
        self.process = self.launch()

    def line(self, pattern: str) -> str:
        """Wait for a line that matches, and return it."""
        end = time.monotonic() + HANG_TIMEOUT_S
        while time.monotonic() < end:
            with contextlib.suppress(queue.Empty):
                self.lines.append(self._queue.get(timeout=0.2))
                if re.search(pattern, self.lines[-1]):
                    return self.lines[-1]
        raise AssertionError(f"no line like {pattern!r} in {self.lines}")


@contextlib.contextmanager
def running(data_dir: Path, *options: str) -> Iterator[Dev]:
    dev = Dev(data_dir, *options)
    try:
        dev.line("^ready ")
        yield dev
    finally:
        dev.stop()  # Raises unless the exit status is 0.


def strandline(*arguments: str) -> tuple[int, str, str]:
    result = invoke(*arguments)
    return result.exit_code, result.stdout, result.stderr


def topics(data_dir: Path) -> dict[str, Any]:
    code, out, err = strandline("topics", "-o", "json", "--data-dir", str(data_dir))
    assert code == 0, err
    return {item["metadata"]["name"]: item for item in json.loads(out)["items"]}


def eventually(dev: Dev, condition: Callable[[], bool]) -> None:
    """Wait until a condition of the running supervisor holds; that it ends meanwhile is a failure."""
    end = time.monotonic() + HANG_TIMEOUT_S
    while not condition():
        assert time.monotonic() < end, "not in time"
        with contextlib.suppress(subprocess.TimeoutExpired):
            code = dev.process.wait(0.1)
            raise AssertionError(f"the supervisor ended with {code}")


def alive(pid: int) -> bool:
    """Say whether a process runs; one that only waits to be collected by its parent does not."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state not in "ZX"


@pytest.fixture(autouse=True)
def scale_returns_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests watch the supervisor themselves, so `strandline scale` need not wait for a plan."""
    monkeypatch.setattr("strandline_cli.commands.scaling.PLAN_TIMEOUT_S", 0.0)


def test_ready_restart_and_graceful_end(tmp_path: Path) -> None:
    with running(tmp_path, "--brokers", "2") as dev:
        assert re.fullmatch(r"ready bootstrap=127\.0\.0\.1:\d+,127\.0\.0\.1:\d+", dev.lines[-1])
        assert re.fullmatch(r"see the cluster at http://127\.0\.0\.1:\d+/", dev.lines[-2])
        first, other = dev.recorded_pid(0), dev.recorded_pid(1)
        assert first is not None
        assert other is not None
        os.kill(first, signal.SIGKILL)
        dev.line(r"broker 0 ended \(SIGKILL\); starting it again")
        eventually(dev, lambda: dev.recorded_pid(0) not in (None, first))
        assert dev.recorded_pid(1) == other
        pids = [dev.recorded_pid(0), other]
    assert not any(alive(pid) for pid in pids if pid is not None)
    assert dev.recorded_pid(0) is None, "a pid file that outlives the process could name somebody else's"


def test_a_python_that_is_built_for_old_c_libraries_will_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spawn = os.posix_spawn

    def without_sessions(*arguments: Any, **options: Any) -> int:
        if options.get("setsid"):
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return spawn(*arguments, **options)

    monkeypatch.setattr(os, "posix_spawn", without_sessions)
    process = BrokerProcess(
        0, [sys.executable, "-c", "import signal; signal.pause()"], DataDir(tmp_path), {}, ""
    )
    process.start()
    group = os.getpgid(process.pid)
    process.signal(signal.SIGTERM)
    assert process.reap() == -signal.SIGTERM
    assert group != os.getpgrp(), "ctrl-C would reach it"


def test_brokers_are_added_while_it_runs_and_stay_for_the_next_start(tmp_path: Path) -> None:
    with running(tmp_path, "--brokers", "1") as dev:
        first = dev.recorded_pid(0)
        assert strandline("scale", "2", "--data-dir", str(tmp_path))[0] == 0
        dev.line("starting broker 1 on 127.0.0.1:")
        ready = dev.line("^ready ").removeprefix("ready bootstrap=")
        assert len(ready.split(",")) == 2
        assert dev.recorded_pid(0) == first
        pid = dev.recorded_pid(1)
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        dev.line(r"broker 1 ended \(SIGKILL\); starting it again")

        def cluster() -> dict[str, Any]:
            found: dict[str, Any] = json.loads(
                strandline("status", "-o", "json", "--data-dir", str(tmp_path))[1]
            )
            return found["cluster"]["status"]

        eventually(dev, lambda: cluster().get("bootstrap") == ready)
    with running(tmp_path) as dev:
        assert dev.lines[-1].count(":") == 2, "as many as the cluster has"


def test_a_new_broker_waits_for_its_port(tmp_path: Path) -> None:
    port = reserve_ports(2, http=True)
    with (
        socket.create_server(("127.0.0.1", port + 1)),
        running(tmp_path, "--brokers", "1", "--port", str(port)) as dev,
    ):
        assert strandline("scale", "2", "--data-dir", str(tmp_path))[0] == 0
        assert f"port {port + 1} of 127.0.0.1 cannot be used" in dev.line("broker 1 cannot be started")

        def told() -> bool:
            return (
                "WaitingForBrokers: broker 1 cannot" in strandline("status", "--data-dir", str(tmp_path))[1]
            )

        eventually(dev, told)


def test_a_data_directory_resumes_and_allows_only_one_supervisor(tmp_path: Path) -> None:
    manifests = tmp_path / "manifests"
    manifests.mkdir()
    (manifests / "orders.yaml").write_text(TOPIC % ("orders", 3))
    data = tmp_path / "data"
    with running(data, "--brokers", "1", "--manifests", str(manifests)):
        before = topics(data)["orders"]
        assert before["status"]["partitions"] == 3, "ready means that the manifests are in effect"
        second = Dev(data, "--brokers", "1")
        line = second.line("is in use by another")
        assert "choose another --data-dir" in line
        assert second.wait_for_exit(HANG_TIMEOUT_S) == 1
    with running(data, "--brokers", "1"):
        after = topics(data)["orders"]
        assert after["metadata"]["uid"] == before["metadata"]["uid"]
        assert after["status"]["conditions"][0]["status"] == "True"


def test_brokers_end_with_their_supervisor_or_are_found_by_the_next(tmp_path: Path) -> None:
    dev = Dev(tmp_path, "--brokers", "1")
    dev.line("^ready ")
    orphan = dev.recorded_pid(0)
    assert orphan is not None
    dev.kill_supervisor()
    assert alive(orphan), "the fake does not end with its supervisor; the real one does"
    with running(tmp_path, "--brokers", "1") as again:
        assert any("outlived its supervisor" in line for line in again.lines)
        assert again.recorded_pid(0) != orphan
        assert not alive(orphan)


def test_manifests_are_followed(tmp_path: Path) -> None:
    manifests = tmp_path / "manifests"
    manifests.mkdir()
    orders = manifests / "orders.yaml"
    orders.write_text(TOPIC % ("orders", 3) + "---\n" + TOPIC % ("clicks", 1))
    (manifests / "bad.yaml").write_text(TOPIC % ("Bad_Name", 1))
    data = tmp_path / "data"
    with running(data, "--brokers", "1", "--manifests", str(manifests)) as dev:
        assert any("bad.yaml: line 4: Topic Bad_Name: metadata.name:" in line for line in dev.lines)
        orders.write_text(TOPIC % ("orders", 2))
        dev.line("rejected: orders.yaml: Topic orders: spec.partitions: partitions cannot be decreased")
        assert set(topics(data)) == {"orders", "clicks"}, (
            "nothing is pruned while a file cannot be understood"
        )
        orders.write_text(TOPIC % ("orders", 5))
        dev.line("topic/orders configured")
        (manifests / "bad.yaml").unlink()
        dev.line("topic/clicks deleted: its manifest was removed")
        dev.line("Retained: topic clicks stays")
        eventually(dev, lambda: set(topics(data)) == {"orders"})
        manifests.rename(tmp_path / "away")
        dev.line("is missing; nothing is changed")


def test_a_broker_that_cannot_start_stops_dev_and_shows_its_output(tmp_path: Path) -> None:
    for code, attempts in (("2", 1), ("1", 3)):
        dev = Dev(tmp_path / code, "--brokers", "1", fail=("--fail", code))
        dev.line("broker 0 does not start")
        dev.line("port 99999 does not exist")
        assert dev.wait_for_exit(HANG_TIMEOUT_S) == 1
        log = (tmp_path / code / "broker-0" / "broker.log").read_text()
        assert len(log.splitlines()) == attempts


def test_leaderships_move_when_brokers_die_and_when_they_are_held_up(tmp_path: Path) -> None:
    data = tmp_path / "data"
    manifests = tmp_path / "manifests"
    manifests.mkdir()
    # With the default minimum, broker 1 would stay eligible, and would lead if it returned first.
    spec = (
        "spec: {clusterRef: {name: somewhere}, partitions: 3, replicas: 3, config: {min.insync.replicas: 1}}"
    )
    (manifests / "t.yaml").write_text((TOPIC % ("orders", 3)).rpartition("spec:")[0] + spec)

    def partitions() -> list[dict[str, Any]]:
        code, out, _ = strandline("describe", "orders", "-o", "json", "--data-dir", str(data))
        assert code == 0
        found: list[dict[str, Any]] = json.loads(out)["partitions"]
        return found

    def leaders() -> set[int]:
        return {partition["leader"] for partition in partitions()}

    def brokers() -> dict[str, str]:
        _, out, _ = strandline("status", "-o", "json", "--data-dir", str(data))
        return {broker["broker"]: broker["state"] for broker in json.loads(out)["brokers"]}

    with running(data, "--brokers", "3", "--manifests", str(manifests)) as dev:
        assert leaders() == {0, 1, 2}
        # The end of a process is seen at once.
        pid = dev.recorded_pid(0)
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        eventually(dev, lambda: leaders() == {1, 2})
        eventually(dev, lambda: all(p["isr"][0]["broker"] != 0 for p in partitions()))
        assert all(p["state"] == ["under-replicated"] for p in partitions())
        eventually(dev, lambda: brokers() == {"0": "running", "1": "running", "2": "running"})
        # A broker that hangs is detected when its Lease expires. Only brokers 1 and 2 are in sync.
        pid = dev.recorded_pid(1)
        assert pid is not None
        os.kill(pid, signal.SIGUSR1)
        eventually(dev, lambda: leaders() == {2})
        assert dev.recorded_pid(1) == pid
        # kill -9 of all at once: whoever was in sync last leads again, in a new epoch.
        before = {p["partition"]: p["leaderEpoch"] for p in partitions()}
        for broker_id in range(3):
            pid = dev.recorded_pid(broker_id)
            assert pid is not None
            os.kill(pid, signal.SIGKILL)
        eventually(dev, lambda: all(p["leaderEpoch"] > before[p["partition"]] for p in partitions()))
        eventually(dev, lambda: leaders() == {2})


def test_apply_describe_and_status(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    file = tmp_path / "t.yaml"
    file.write_text(TOPIC % ("orders", 2))
    code, _, err = strandline("status", "--data-dir", data)
    assert (code, "start one with: strandline dev" in err) == (1, True)
    with running(Path(data), "--brokers", "1", "--config", "retention.ms=1234") as dev:
        assert strandline("apply", "-f", str(file), "--data-dir", data)[:2] == (0, "topic/orders created\n")
        assert strandline("apply", "-f", str(file), "--data-dir", data)[:2] == (0, "topic/orders unchanged\n")
        eventually(dev, lambda: topics(Path(data))["orders"].get("status", {}).get("partitions") == 2)
        code, out, err = strandline("describe", "orders", "--data-dir", data)
        # The fake brokers do not serve Kafka's protocol, so the offsets are unknown.
        assert (code, "this is the stored state, without offsets" in err) == (0, True)
        assert "Ready=True" in out
        assert "retention.ms=1234" in out
        assert re.search(r"^1 +0 +0 +0 +0 +- +- +- +- +-$", out, re.MULTILINE), out
        code, out, _ = strandline("describe", "topic", "orders", "-o", "json", "--data-dir", data)
        (first, _) = json.loads(out)["partitions"]
        assert (first["leader"], first["replicas"], first["state"]) == (0, [0], [])
        code, out, _ = strandline("status", "-o", "json", "--data-dir", data)
        found = json.loads(out)
        assert (found["reassignments"], found["withoutTopicObject"]) == ([], [])
        assert (found["running"], found["topics"], found["brokers"][0]["state"]) == (True, 1, "running")
        code, out, _ = strandline("topics", "--data-dir", data)
        assert out.splitlines()[0].split() == [
            "NAME", "READY", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE", "SIZE", "RECORDS", "REASON",
        ]  # fmt: skip
        file.write_text(TOPIC % ("orders", 1))
        code, _, err = strandline("apply", "-f", str(file), "--data-dir", data)
        assert (code, "partitions cannot be decreased" in err) == (1, True)
        code, _, err = strandline("describe", "order", "--data-dir", data)
        assert (code, 'did you mean "orders"?' in err) == (1, True)
    code, out, _ = strandline("status", "--data-dir", data)
    assert code == 0
    assert "the cluster is not running" in out


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("dev", "--brokers", "0"), 2, "--brokers"),
        (("dev", "--config", "nonsense"), 2, "expected KEY=VALUE"),
        (
            ("dev", "--config", "retention.ms=7x"),
            2,
            "write milliseconds, or a time such as 30s, 12h, 7d or 1h30m",
        ),
        (("dev", "--config", "retention.sm=7d"), 2, "unknown key retention.sm (did you mean retention.ms?)"),
        (("dev", "--config", "num_partitions=many"), 2, "write a whole number"),
        (("dev", "--config", "listeners=X://:1"), 2, "controlled by --host, --port and --listener"),
        (("dev", "--listener", "SSL://9093"), 2, "expected NAME://HOST:PORT"),
        (("dev", "--listener", "SSL://localhost:99999"), 2, "is not a valid port"),
        (
            ("dev", "--listener", "PLAINTEXT://a:1", "--listener", "plaintext://b:2"),
            2,
            "only one PLAINTEXT",
        ),
        (("dev", "--listener", "internal://localhost:9093"), 2, "reserved for the inter-broker listener"),
        (("dev", "--config", "inter.broker.listener.name=X"), 2, "always uses INTERNAL"),
        (("dev", "--config", "inter_broker_token_file=/t"), 2, "controlled by --data-dir"),
        (("dev", "--config", "broker.rack=a"), 2, "controlled by --racks"),
        (("dev", "--racks", "a,,b"), 2, "a rack name is empty"),
        (("dev", "--manifests", "/nowhere/at/all"), 2, "does not exist"),
        (("dev", "--bucket", "s3:///"), 2, "names no bucket"),
        (("dev", "--config", "tiering.bucket=dir:/x"), 2, "controlled by --bucket"),
        (("dev", "--endpoint-url", "http://x"), 2, "needs --bucket s3://"),
        (("tier", "ls", "--bucket", "/nowhere/at/all"), 1, "there is no bucket in /nowhere/at/all"),
        (("tier", "frobnicate"), 2, "frobnicate"),
        (("topcis",), 2, 'did you mean "topics"?'),
        (("apply", "-f", "/nowhere/at/all"), 1, "no such file or directory"),
        (("apply", "-f", "a.yaml", "b.yaml"), 2, "each file needs its own -f, as in -f a.yaml -f b.yaml"),
        (
            ("apply", "-f", "https://localhost/a.yaml"),
            1,
            "curl -fsSL https://localhost/a.yaml | strandline apply -f -",
        ),
        (("describe", "topik", "x"), 2, "kinds are topics"),
        (("broker", "--set", "nonsense"), 2, "key=value"),
        (("broker", "--config", "/nowhere"), 1, "/nowhere"),
    ],
)
def test_usage_errors_and_rejected_commands(
    tmp_path: Path, arguments: tuple[str, ...], code: int, message: str
) -> None:
    if arguments[0] == "dev":
        arguments += ("--data-dir", str(tmp_path))
    found, _, err = strandline(*arguments)
    assert (found, message in err) == (code, True), err


def test_a_cluster_of_an_older_version_keeps_its_name(tmp_path: Path) -> None:
    async def make() -> None:
        store = SqliteStore(tmp_path / "cluster.db")
        await store.create(
            CLUSTER, new_object(CLUSTER, "dev", {"replicas": 1, "tiering": {"bucket": "directory"}})
        )
        await store.close()

    asyncio.run(make())
    file = tmp_path / "t.yaml"
    file.write_text(TOPIC % ("orders", 2))
    with running(tmp_path, "--brokers", "1") as dev:
        assert strandline("apply", "-f", str(file), "--data-dir", str(tmp_path))[0] == 0
        eventually(dev, lambda: topics(tmp_path)["orders"].get("status", {}).get("partitions") == 2)
        assert topics(tmp_path)["orders"]["spec"]["clusterRef"] == {"name": "dev"}
        assert "cluster dev: ready True" in strandline("status", "--data-dir", str(tmp_path))[1]


def test_topics_have_the_names_that_clients_use_and_none_is_hidden(tmp_path: Path) -> None:
    data = tmp_path / "data"
    manifests = tmp_path / "m"
    manifests.mkdir()
    named = TOPIC.replace("partitions", "topicName: user_events, partitions")
    (manifests / "a.yaml").write_text(named % ("user-events", 1))
    (manifests / "b.yaml").write_text(TOPIC % ("orders", 2))
    (manifests / "c.yaml").write_text(
        (TOPIC % ("greedy", 1)).replace("partitions", "replicas: 9, partitions")
    )
    with running(data, "--brokers", "1", "--manifests", str(manifests)) as dev:
        (manifests / "b.yaml").unlink()
        dev.line("topic/orders deleted: its manifest was removed")
        eventually(dev, lambda: "orders" not in topics(data))
        rows = {
            row.split()[0]: row for row in strandline("topics", "--data-dir", str(data))[1].splitlines()[1:]
        }
        assert set(rows) == {"user_events", "orders", "greedy"}
        assert re.match(r"orders +True +2 +1 +0 +0 +- +its Topic object is gone; apply it", rows["orders"])
        assert re.match("greedy +False ", rows["greedy"])
        assert "broker" in rows["greedy"], "the reason"
        again = tmp_path / "again.yaml"
        again.write_text(named % ("user-events", 3))
        _, out, err = strandline("apply", "-f", str(again), "--data-dir", str(data))
        assert out == "topic/user-events configured\n"
        assert "warning: a.yaml in the --manifests directory declares user-events too" in err
