"""The writes and output of `strandline scale`, `cordon`, `drain`, `uncordon` and `rebalance`, on a stopped cluster."""

import asyncio
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from tests.harness.cluster.support import partition, partition_set

from strandline_cli.commands.scaling import move_row
from strandline_cli.main import main
from strandline_cli.store import summary
from strandline_cli.store.layout import DataDir
from strandline_cli.store.scale_progress import Snapshot
from strandline_cluster.model import (
    CLUSTER,
    LABEL_CREATED_BY,
    REBALANCE,
    BrokerLease,
    BrokerPhase,
    Cluster,
    ClusterState,
    Leaving,
    Move,
    Rebalance,
    RebalanceMode,
    new_object,
)
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.controller.brokers.rebalances import CREATED_BY_OPERATOR


@pytest.fixture
def data(tmp_path: Path) -> Path:
    async def make() -> None:
        store = SqliteStore(tmp_path / "cluster.db")
        spec = {"replicas": 3, "flush": "Fsync", "config": {"min.insync.replicas": "2"}}
        await store.create(CLUSTER, new_object(CLUSTER, "demo", spec))
        await store.close()

    asyncio.run(make())
    return tmp_path


def call(data: Path, *arguments: str) -> Result:
    return CliRunner().invoke(main, [*arguments, "--data-dir", str(data)])


def spec_of(data: Path) -> dict[str, Any]:
    async def read() -> dict[str, Any]:
        store = SqliteStore(data / "cluster.db")
        try:
            found: dict[str, Any] = (await store.get(CLUSTER, "demo"))["spec"]
            return found
        finally:
            await store.close()

    return asyncio.run(read())


def test_a_stopped_cluster_can_be_scaled(data: Path) -> None:
    done = call(data, "scale", "5")
    assert done.exit_code == 0, done.output
    assert "cluster demo: 3 -> 5 brokers; partitions spread to brokers 3 and 4" in done.stdout
    assert "start it with: strandline dev" in done.stdout
    assert spec_of(data) == {"replicas": 5, "flush": "Fsync", "config": {"min.insync.replicas": "2"}}
    assert "has 5 brokers already" in call(data, "scale", "5").stdout
    assert "broker 4 first hands over all partitions" in call(data, "scale", "4").stdout
    assert call(data, "scale", "4", "--wait").exit_code == 1
    shown = call(data, "scale", "3", "-o", "json")
    assert json.loads(shown.stdout)["spec"]["replicas"] == 3
    assert "4 -> 3 brokers" in shown.stderr


def test_cordon_drain_and_uncordon_update_the_spec(data: Path) -> None:
    assert "brokers 0 and 2 take no new partitions" in call(data, "cordon", "0", "broker-2").stdout
    assert "broker 1 hands over all partitions and keeps running" in call(data, "drain", "1").stdout
    assert (spec_of(data)["cordonedBrokers"], spec_of(data)["drainedBrokers"]) == ([0, 2], [1])
    assert "brokers 0 and 1 take partitions again" in call(data, "uncordon", "0,1").stdout
    assert spec_of(data)["cordonedBrokers"] == [2]
    assert "drainedBrokers" not in spec_of(data)


@pytest.mark.parametrize("words", ["5", "five"])
def test_scale_accepts_several_spellings_of_the_broker_count(data: Path, words: str) -> None:
    assert "demo: 3 -> 5 brokers" in call(data, "scale", *words.split()).stdout
    assert call(data, "scale", *words.split(), "-o", "name").stdout == "cluster/demo\n"


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("scale",), 2, "Missing argument"),
        (("scale", "0"), 2, "0 is not in the range"),
        (("scale", "more"), 2, "'more' is not a valid integer"),
        (("scale", "1"), 1, "min.insync.replicas is above spec.replicas"),
        (("drain", "7"), 1, "there is no broker 7; the cluster has 3 brokers, counted from 0"),
        (("drain", "x"), 2, "is not a broker id; give a number"),
        (("rebalance",), 1, "start it with: strandline dev"),
        (("rebalance", "--run", "--cancel"), 2, "strandline rebalance --cancel"),
        (("rebalance", "--run", "--leaving", "1,2"), 2, "strandline drain 1 2"),
    ],
)
def test_wrong_input_suggests_the_right_command(
    data: Path, arguments: tuple[str, ...], code: int, message: str
) -> None:
    before = spec_of(data)
    done = call(data, *arguments)
    assert (done.exit_code, message in " ".join(done.stderr.split())) == (code, True), done.output
    assert spec_of(data) == before


# -- what is left to do ------------------------------------------------------------------------------------------------


def rebalance(status: dict[str, Any], *, leaving: tuple[int, ...] = (), mode: str = "Run") -> Rebalance:
    spec = {"clusterRef": {"name": "demo"}, "mode": mode, "leavingBrokers": list(leaving)}
    labels = {LABEL_CREATED_BY: CREATED_BY_OPERATOR}
    return Rebalance.from_object({**new_object(REBALANCE, "demo-1", spec, labels=labels), "status": status})


def seen(replicas: int, leases: int, *rebalances: Rebalance, **more: Any) -> Snapshot:
    """A cluster whose partitions are on brokers 0 and 1."""
    spec = {"replicas": replicas, **more.pop("spec", {})}
    running = {
        number: BrokerLease(number, "x", 7, {}, state=BrokerPhase.RUNNING, cluster="demo")
        for number in range(leases)
    }
    slices = more.pop("slices", [partition_set(partition(0, 1), partition(1, 0), name="t")])
    state = ClusterState("demo", **{"spread_over": frozenset((0, 1)), **more})
    return Snapshot(
        Cluster.from_object(new_object(CLUSTER, "demo", spec)), state, running, rebalances, slices
    )


PLAN = [
    {"topic": "t", "partition": 0, "from": [0, 1], "to": [0, 2], "reason": "broker 2 has less"},
    {"topic": "t", "partition": 1, "from": [0, 1], "to": [1, 0]},
]


def test_the_remaining_scaling_steps_are_reported() -> None:
    assert seen(2, 2).unfinished() == ""
    assert seen(3, 2).unfinished() == "waiting for broker 2 to serve"
    assert seen(3, 3).unfinished() == "planning which partitions move to broker 2"
    assert seen(3, 3, spec={"rebalance": "Manual"}).unfinished() == ""
    assert seen(3, 3, spec={"cordonedBrokers": [2]}).unfinished() == ""
    assert seen(2, 3, leaving={2: Leaving(1, removing=True)}).unfinished() == "waiting for broker 2 to stop"
    assert seen(1, 2).unfinished() == "planning how to empty broker 1"
    assert seen(2, 2, spec={"drainedBrokers": [0]}).unfinished() == "planning how to empty broker 0"
    assert (
        seen(2, 2, slices=[partition_set(partition(0, 1, target=(1, 0)))]).unfinished()
        == "1 partition being moved"
    )
    moving = rebalance({"plan": [{**move, "bytes": 1 << 20} for move in PLAN], "toCopy": "2.0 MiB"})
    assert seen(3, 3, moving).unfinished() == (
        "spreading partitions over all brokers: 1 of 2 partitions moved, 1.0 MiB to copy, about 3 s left"
    )


def test_a_rejected_change_prints_the_commands_that_undo_it() -> None:
    refused = rebalance({"phase": "Refused", "message": "no"}, leaving=(1, 2))
    found = seen(2, 3, refused, spec={"drainedBrokers": [1]})
    assert found.rejected_rebalance is refused
    assert found.undo_commands == "strandline scale 3; strandline uncordon 1"
    assert seen(3, 3, refused).rejected_rebalance is None, "it is about another wish"


def test_a_plan_is_shown_with_bytes_and_reasons() -> None:
    moves = [Move.from_object(one) for one in PLAN]
    assert move_row(moves[0], {("t", 0): 2048}) == ("t-0", "0,1", "0,2", "2.0 KiB", "broker 2 has less")
    assert move_row(moves[0], {})[3] == "?"
    assert move_row(moves[1], {})[3] == "0 B", "only the preferred leader changes"
    nothing = rebalance({"plan": [], "message": "0 moves: spread is 8 %, limit 10 %"}, mode="DryRun")
    assert summary.plan_line(nothing) == "0 moves: spread is 8 %, limit 10 %"
    assert not summary.is_active(nothing)


# -- beside a supervisor -----------------------------------------------------------------------------------------------


@pytest.fixture
def running(data: Path) -> Iterator[Path]:
    """A cluster whose supervisor seems to run. A thread answers Rebalances as the controller does."""
    layout, over = DataDir(data), threading.Event()
    layout.acquire()
    controller = threading.Thread(target=lambda: asyncio.run(control(data, over)))
    controller.start()
    yield data
    over.set()
    controller.join()
    layout.release()


async def control(data: Path, over: threading.Event) -> None:
    """Plan every Rebalance, refuse to empty broker 0, and end what is cancelled; `demo-run` takes for ever."""
    store = SqliteStore(data / "cluster.db")
    while not over.is_set():
        for obj in (await store.list(REBALANCE))[0]:
            one = Rebalance.from_object(obj)
            if one.leaving == {0}:
                status = {"phase": "Refused", "message": "topic t has 3 replicas"}
            elif one.mode is RebalanceMode.CANCEL:
                status = {**one.status, "phase": "Cancelled", "message": "cancelled", "completionTime": "now"}
            else:
                status = {
                    "phase": "Planned",
                    "plan": PLAN,
                    "toCopy": "1 B",
                    "spreadBefore": 50,
                    "spreadAfter": 3,
                }
            if status != one.status:
                operation = {"op": "add", "path": "/status", "value": status}
                await store.patch_if(
                    REBALANCE, one.name, uid=one.uid, tests=[], operations=[operation], subresource="status"
                )
        await asyncio.sleep(0.01)
    await store.close()


def test_a_plan_is_shown_and_nothing_moves(running: Path) -> None:
    for _ in range(2):  # the second takes the place of the first
        done = call(running, "rebalance")
        assert done.exit_code == 0, done.output
        header, first, *_ = done.stdout.splitlines()
        assert header.split() == ["PARTITION", "FROM", "TO", "TO-COPY", "REASON"]
        assert first.split(maxsplit=4) == ["t-0", "0,1", "0,2", "?", "broker 2 has less"]
        assert "the fullest broker is 50 % off the average, and 3 % afterwards" in done.stdout
        assert "strandline rebalance --run" in done.stdout
    shown = json.loads(call(running, "rebalance", "--leaving", "1", "-o", "json").stdout)
    assert (shown["spec"]["mode"], shown["spec"]["leavingBrokers"]) == ("DryRun", [1])
    refused = call(running, "rebalance", "--leaving", "0")
    assert (refused.exit_code, refused.stderr) == (1, "Error: topic t has 3 replicas\n")


def test_moves_can_be_cancelled(running: Path) -> None:
    assert "no partitions are being moved" in call(running, "rebalance", "--cancel").stderr
    program = [
        sys.executable,
        "-m",
        "strandline_cli",
        "rebalance",
        "--run",
        "--data-dir",
        str(running),
    ]
    mover = subprocess.Popen(program, stdout=subprocess.PIPE, text=True)
    assert mover.stdout is not None
    assert "PARTITION" in mover.stdout.readline()
    assert "strandline rebalance --cancel stops it" in " ".join(
        call(running, "rebalance", "--run").stderr.split()
    )
    assert call(running, "rebalance", "--cancel").stdout == "cancelled\n"
    said, _ = mover.communicate(timeout=30)
    assert (mover.returncode, said.splitlines()[-1]) == (1, "Cancelled: cancelled")
