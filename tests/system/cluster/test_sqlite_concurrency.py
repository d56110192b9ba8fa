"""Several processes and threads use one SQLite store at the same time."""

import asyncio
import contextlib
import json
import subprocess
import sys
import threading
from pathlib import Path

from tests.harness.cluster.store_contract import collect, names
from tests.harness.cluster.support import run_with_hang_timeout, topic_object
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import (
    CLUSTER_STATE,
    TOPIC,
    ClusterState,
)
from strandline_cluster.stores.sqlite_store import SqliteStore

# A process that fights for every epoch: it prints the epochs it won.
CONTENDER = """
import asyncio, sys
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Conflict

async def main(path, rounds):
    store = SqliteStore(path)
    won = []
    uid = (await store.get("ClusterState", "dev"))["metadata"]["uid"]
    print("ready", flush=True)
    sys.stdin.readline()
    while True:
        epoch = (await store.get("ClusterState", "dev"))["spec"]["nextProducerIdBlock"]
        if epoch >= rounds:
            break
        try:
            await store.patch_if("ClusterState", "dev", uid=uid, tests=[("/spec/nextProducerIdBlock", epoch)],
                operations=[{"op": "replace", "path": "/spec/nextProducerIdBlock", "value": epoch + 1}])
        except Conflict:
            continue
        won.append(epoch)
    await store.close()
    print(won, flush=True)

asyncio.run(main(sys.argv[1], int(sys.argv[2])))
"""


def test_of_two_processes_exactly_one_wins_each_epoch(tmp_path: Path) -> None:
    path, rounds = tmp_path / "cluster.db", 60

    async def prepare() -> None:
        store = SqliteStore(path)
        await store.create(CLUSTER_STATE, ClusterState("dev").to_object())
        await store.close()

    run_with_hang_timeout(prepare())
    command = [sys.executable, "-c", CONTENDER, str(path), str(rounds)]
    with contextlib.ExitStack() as stack:
        contenders = [
            stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            for _ in range(2)
        ]
        for contender in contenders:
            assert contender.stdout is not None
            assert contender.stdout.readline() == "ready\n"
        results = []
        for contender in contenders:
            assert contender.stdin is not None
            contender.stdin.write("\n")
            contender.stdin.flush()
        for contender in contenders:
            out, _ = contender.communicate(timeout=60)
            results.append(json.loads(out))
    assert sorted(results[0] + results[1]) == list(range(rounds))


def test_a_watch_sees_what_another_process_writes(tmp_path: Path) -> None:
    path = tmp_path / "cluster.db"
    script = (
        "import asyncio, sys\n"
        "from strandline_cluster.stores.sqlite_store import SqliteStore\n"
        "from strandline_cluster.model import ClusterState\n"
        "async def main():\n"
        "    store = SqliteStore(sys.argv[1])\n"
        "    await store.create('ClusterState', ClusterState('dev').to_object())\n"
        "    await store.close()\n"
        "asyncio.run(main())\n"
    )

    async def body() -> None:
        store = SqliteStore(path)
        _, version = await store.list(CLUSTER_STATE)
        watching = asyncio.create_task(collect(store.watch(CLUSTER_STATE, version), 1))
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", script, str(path))
        assert names(await watching) == [("ADDED", "dev")]
        assert await process.wait() == 0
        await store.close()

    run_with_hang_timeout(body())


@run_with(run_with_hang_timeout)
async def test_a_busy_writer_does_not_starve_other_writers(tmp_path: Path) -> None:
    path = tmp_path / "cluster.db"
    other_has_written = threading.Event()
    # Each write holds the lock for 0.1 s, as a very large object does, until the other writer has succeeded.
    busy, other = SqliteStore(path, validator=lambda *_: other_has_written.wait(0.1)), SqliteStore(path)
    await busy.list(TOPIC)
    many = [asyncio.create_task(busy.create(TOPIC, topic_object(f"t{n}"))) for n in range(200)]
    await many[0]
    await other.create(TOPIC, topic_object("one"))
    assert not many[-1].done()
    other_has_written.set()
    await asyncio.gather(*many)
    versions = [int(task.result()["metadata"]["resourceVersion"]) for task in many]
    assert versions == sorted(versions)
    await busy.close()
    await other.close()
