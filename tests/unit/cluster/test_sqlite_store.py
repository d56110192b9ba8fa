"""SqliteStore satisfies the store contract and its own additional guarantees."""

import asyncio
import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.harness.cluster.store_contract import StoreContract, collect, names, put
from tests.harness.cluster.support import replace, run_with_hang_timeout, topic_object
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import (
    CLUSTER_STATE,
    LABEL_TOPIC,
    LEASE,
    SECRET,
    TOPIC,
    ClusterState,
    Object,
    new_object,
    new_secret,
)
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore, Gone, Invalid, Unavailable

pytestmark = run_with(run_with_hang_timeout)


class TestSqliteStore(StoreContract):
    history = 8

    async def open_store(self, place: Path, *, small_history: bool = False) -> ClusterStore:
        return SqliteStore(place / "cluster.db", history=self.history if small_history else 1_000)


async def test_everything_is_there_after_the_store_was_opened_again(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db")
    _, version = await store.list(TOPIC)
    created = await store.create(TOPIC, topic_object("a"))
    await store.close()
    store = SqliteStore(tmp_path / "cluster.db")
    assert await store.get(TOPIC, "a") == created
    assert names(await collect(store.watch(TOPIC, version), 1)) == [("ADDED", "a")]
    await store.close()


def test_objects_are_found_by_their_topic_in_a_file_that_had_no_index(tmp_path: Path) -> None:
    def of_topic(name: str, topic: str) -> Object:
        obj = topic_object(name)
        obj["metadata"]["labels"] = {LABEL_TOPIC: topic}
        return obj

    async def body() -> None:
        store = SqliteStore(tmp_path / "cluster.db")
        old = await store.create(TOPIC, of_topic("b", "orders"))
        await store.create(TOPIC, of_topic("c", "orders-2"))
        await store.close()
        with contextlib.closing(sqlite3.connect(tmp_path / "cluster.db")) as connection:
            connection.execute("DROP INDEX by_topic")
        store = SqliteStore(tmp_path / "cluster.db")
        new = await store.create(TOPIC, of_topic("a", "orders"))
        assert (await store.list(TOPIC, (LABEL_TOPIC, "orders")))[0] == [new, old]
        await store.delete_if(TOPIC, "b", uid=old["metadata"]["uid"])
        assert (await store.list(TOPIC, (LABEL_TOPIC, "orders")))[0] == [new]
        await store.close()

    run_with_hang_timeout(body())


async def test_versions_of_another_file_are_gone(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "new.db")
    with pytest.raises(Gone):
        await collect(store.watch(TOPIC, "17"), 1)
    await store.close()


async def test_a_store_in_memory_needs_no_polling() -> None:
    store = SqliteStore(":memory:", poll_interval_s=3600)
    _, version = await store.list(TOPIC)
    watching = asyncio.create_task(collect(store.watch(TOPIC, version), 1))
    await asyncio.sleep(0)
    await store.create(TOPIC, topic_object("a"))
    assert names(await watching) == [("ADDED", "a")]
    await store.close()


@contextlib.contextmanager
def writes_waiting(store: SqliteStore) -> Iterator[None]:
    """Occupy the store's thread, which could otherwise finish a write before its caller has begun to wait."""
    released = threading.Event()
    store._writer._executor.submit(released.wait)
    try:
        yield
    finally:
        released.set()


async def test_a_write_whose_caller_was_cancelled_still_wakes_watches(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db", poll_interval_s=3600)
    _, version = await store.list(TOPIC)
    watching = asyncio.create_task(collect(store.watch(TOPIC, version), 1))
    await asyncio.sleep(0)
    with writes_waiting(store):
        writing = asyncio.create_task(store.create(TOPIC, topic_object("a")))
        await asyncio.sleep(0)
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
    assert names(await watching) == [("ADDED", "a")]
    await store.close()


async def test_writes_that_wait_share_a_transaction_and_fail_on_their_own(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db")
    created = await store.create(TOPIC, topic_object("a"))
    uid = created["metadata"]["uid"]
    commits: list[str] = []
    engine = store._writer._engine
    assert engine is not None
    engine._connection.set_trace_callback(commits.append)

    def patch(partitions: int, *, expected: int) -> Any:
        return store.patch_if(
            TOPIC,
            "a",
            uid=uid,
            tests=[("/spec/partitions", expected)],
            operations=[replace("/spec/partitions", partitions)],
        )

    with writes_waiting(store):
        writes = asyncio.gather(
            patch(2, expected=1),
            patch(3, expected=1),
            store.create(TOPIC, topic_object("a")),
            store.create(TOPIC, topic_object("b")),
            patch(4, expected=2),
            return_exceptions=True,
        )
        await asyncio.sleep(0)
    outcomes = await writes
    kinds = [type(o).__name__ if isinstance(o, Exception) else "done" for o in outcomes]
    assert kinds == ["done", "Conflict", "AlreadyExists", "done", "done"]
    assert (await store.get(TOPIC, "a"))["spec"]["partitions"] == 4
    assert sum(statement == "COMMIT" for statement in commits) <= 2
    objects, version = await store.list(TOPIC)
    assert [obj["metadata"]["name"] for obj in objects] == ["a", "b"]
    assert int(version) == 4, "what failed left no trace"
    await store.close()


@pytest.mark.parametrize(("durable", "synchronous"), [(True, 2), (False, 1)])
async def test_only_renewals_of_leases_may_do_without_the_disk(
    tmp_path: Path, durable: bool, synchronous: int
) -> None:
    store = SqliteStore(tmp_path / "cluster.db", durable=durable)
    await store.create(TOPIC, topic_object("a"))
    assert store._writer._engine is not None
    found = store._writer._engine._connection.execute("PRAGMA synchronous").fetchone()
    assert found == (synchronous,)
    await store.close()


async def test_a_blocked_write_does_not_delay_watch_events(tmp_path: Path) -> None:
    store, other = SqliteStore(tmp_path / "cluster.db"), SqliteStore(tmp_path / "cluster.db")
    _, version = await store.list(TOPIC)
    await other.create(TOPIC, topic_object("a"))
    with sqlite3.connect(tmp_path / "cluster.db", isolation_level=None) as holder:
        holder.execute("BEGIN IMMEDIATE")
        writing = asyncio.create_task(store.create(TOPIC, topic_object("b")))
        await asyncio.sleep(0)
        assert names(await collect(store.watch(TOPIC, version), 1)) == [("ADDED", "a")]
        assert not writing.done()
        holder.execute("ROLLBACK")
    holder.close()
    await writing
    await store.close()
    await other.close()


async def test_closing_ends_watches_and_rejects_further_calls(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db")
    _, version = await store.list(TOPIC)

    async def watch() -> int:
        return len([event async for event in store.watch(TOPIC, version)])

    watching = asyncio.create_task(watch())
    await store.list(TOPIC)
    await store.close()
    assert await watching == 0
    with pytest.raises(Unavailable):
        await store.list(TOPIC)
    await store.close()


def test_the_validator_sees_old_and_new_and_may_fill_in_defaults(tmp_path: Path) -> None:
    seen: list[tuple[str, int | None, int]] = []

    def validator(kind: str, obj: Object, old: Object | None) -> None:
        obj["spec"].setdefault("replicas", 1)
        seen.append((kind, old["spec"]["partitions"] if old is not None else None, obj["spec"]["partitions"]))
        if old is not None and obj["spec"]["partitions"] < old["spec"]["partitions"]:
            raise Invalid("partitions cannot be decreased")

    async def body() -> None:
        store = SqliteStore(tmp_path / "cluster.db", validator=validator)
        created = await store.create(TOPIC, topic_object("a", partitions=3))
        assert created["spec"]["replicas"] == 1
        with pytest.raises(Invalid, match="cannot be decreased"):
            await put(store, created, replace("/spec/partitions", 2))
        assert (await store.get(TOPIC, "a"))["spec"]["partitions"] == 3
        assert seen == [(TOPIC, None, 3), (TOPIC, 3, 2)]
        await store.close()

    run_with_hang_timeout(body())


async def test_an_object_too_large_for_kubernetes_is_rejected(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db")
    with pytest.raises(Invalid, match="limit"):
        await store.create(TOPIC, topic_object("a", config={"x": "y" * 1_000_000}))
    with pytest.raises(Invalid, match="JSON"):
        await store.create(TOPIC, topic_object("a", config={"x": object}))
    assert (await store.list(TOPIC))[0] == []
    await store.close()


@pytest.mark.parametrize("damage", ["garbage", "newer"])
def test_a_file_that_cannot_be_used_makes_the_store_unavailable(tmp_path: Path, damage: str) -> None:
    path = tmp_path / "cluster.db"
    if damage == "garbage":
        path.write_bytes(b"this is no database" * 1000)
    else:
        with contextlib.closing(sqlite3.connect(path)) as connection:
            connection.execute("PRAGMA user_version=99")

    async def body() -> None:
        store = SqliteStore(path)
        with pytest.raises(Unavailable):
            await store.get(LEASE, "x")
        await store.close()

    run_with_hang_timeout(body())


def test_the_history_on_disk_stays_bounded(tmp_path: Path) -> None:
    path, history = tmp_path / "cluster.db", 10

    async def body() -> None:
        store = SqliteStore(path, history=history)
        obj = await store.create(TOPIC, topic_object("a"))
        for count in range(2, 100):
            obj = await put(store, obj, replace("/spec/partitions", count))
        await store.close()

    run_with_hang_timeout(body())
    with contextlib.closing(sqlite3.connect(path)) as connection:
        (events,) = connection.execute("SELECT count(*) FROM events").fetchone()
    assert history <= events <= history + history // 4


async def test_unknown_kinds_are_rejected(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db")
    with pytest.raises(Invalid, match="ConfigMap"):
        await store.list("ConfigMap")
    await store.close()


@run_with(asyncio.run)
async def test_a_store_with_a_reserve_takes_writes_without_growing(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db", history=10)
    await store.create(TOPIC, new_object(TOPIC, "first", {"clusterRef": {"name": "demo"}}))
    await store.reserve_space()

    def sizes() -> dict[str, int]:
        return {path.name: path.stat().st_size for path in tmp_path.iterdir()}

    reserved = sizes()
    for number in range(300):
        await store.create(TOPIC, new_object(TOPIC, f"t{number}", {"clusterRef": {"name": "demo"}}))
    assert sizes() == reserved
    await store.reserve_space()
    assert sizes() == reserved
    assert len((await store.list(TOPIC))[0]) == 301
    await store.close()


async def test_data_removed_from_a_secret_is_not_retained(tmp_path: Path) -> None:
    path = tmp_path / "cluster.db"
    store = SqliteStore(path)
    await store.create(TOPIC, topic_object("t"))
    made = await store.create(SECRET, new_secret("s", {"old": "b2xk"}))
    files = await asyncio.to_thread(lambda: list(tmp_path.iterdir()))
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600] * 3
    uid = made["metadata"]["uid"]
    await store.patch_if(SECRET, "s", uid=uid, tests=[], operations=[{"op": "remove", "path": "/data/old"}])
    with contextlib.closing(sqlite3.connect(path)) as connection:
        for table in ("objects", "events"):
            for (body,) in connection.execute(f"SELECT body FROM {table}"):
                assert b"b2xk" not in bytes(body)
    with pytest.raises(Gone):
        await anext(store.watch(SECRET, made["metadata"]["resourceVersion"]))
    await store.close()


async def test_few_versions_of_the_cluster_state_are_kept(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "cluster.db", durable=False)
    created = (await store.create(CLUSTER_STATE, ClusterState("demo").to_object()))["metadata"]
    for number in range(50):
        operation = {"op": "add", "path": "/spec/groupConfigs", "value": {"g": {"a": str(number)}}}
        await store.patch_if(CLUSTER_STATE, "demo", uid=created["uid"], tests=(), operations=[operation])
    with pytest.raises(Gone):
        await anext(store.watch(CLUSTER_STATE, created["resourceVersion"]))
    await store.close()
