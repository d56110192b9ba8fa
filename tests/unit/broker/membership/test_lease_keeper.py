"""A broker renews its Lease, and detects when another process has taken it over."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Any

import pytest
from tests.harness.cluster.lease_holder import NAME, Broker, read
from tests.harness.cluster.support import replace
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.membership.lease_keeper import LeaseKeeper, LeaseLost, Pulse
from strandline_cluster.model import (
    LEASE,
    BrokerLease,
    BrokerPhase,
    Endpoint,
    Object,
    format_partitions,
    parse_partitions,
)
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Conflict, Operation, Subresource, Test, Unavailable

pytestmark = run_with(run_with_virtual_threads)


async def until(store: SqliteStore, predicate: Callable[[BrokerLease], bool]) -> BrokerLease:
    """Return the lease as soon as it is as wanted."""
    objects, version = await store.list(LEASE)
    lease = BrokerLease.from_object(objects[0])
    async with contextlib.aclosing(store.watch(LEASE, version)) as events:
        while not predicate(lease):
            lease = BrokerLease.from_object((await anext(events)).object)
    return lease


async def changed(store: SqliteStore, before: str) -> BrokerLease:
    return await until(store, lambda lease: lease.renew_time != before)


@contextlib.asynccontextmanager
async def running(keeper: LeaseKeeper) -> Any:
    task = asyncio.create_task(keeper.run())
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def test_a_lease_is_created_renewed_and_released() -> None:
    store = SqliteStore(":memory:")
    broker = Broker(store, "one", rack="r1", http=Endpoint("h", 8080))
    held = await broker.keeper.acquire()
    assert held == await read(store)
    assert (held.incarnation, held.state, held.rack, held.transitions) == (
        "one",
        BrokerPhase.STARTING,
        "r1",
        0,
    )
    async with running(broker.keeper):
        renewed = await changed(store, held.renew_time)
        assert renewed.acquire_time == held.acquire_time
        await broker.keeper.set_state(BrokerPhase.RUNNING)
        assert (await read(store)).state is BrokerPhase.RUNNING
        await broker.keeper.update(listeners={"PLAIN": Endpoint("other", 1)}, rack=None)
        assert (await read(store)).listeners == {"PLAIN": Endpoint("other", 1)}
        assert (await read(store)).rack is None
    await broker.keeper.release()
    released = await read(store)
    assert not released.held
    assert released.generation == 5
    assert broker.lost == []
    await store.close()


async def test_a_new_start_takes_over_and_the_old_one_notices() -> None:
    store = SqliteStore(":memory:")
    old = Broker(store, "old", rack="r1", http=Endpoint("h", 1))
    await old.keeper.acquire()
    new = Broker(store, "new", generation=6)
    held = await new.keeper.acquire()
    assert held == await read(store)
    assert (held.incarnation, held.generation, held.transitions) == ("new", 6, 1)
    assert held.rack is None, "nothing of the old start stays"
    async with running(old.keeper) as task:
        await task
    assert [lease.incarnation if lease else None for lease in old.lost] == ["new"]
    assert old.keeper.lost
    with pytest.raises(LeaseLost):
        await old.keeper.set_state(BrokerPhase.RUNNING)
    await old.keeper.release()
    assert await read(store) == held, "who lost a lease does not touch it"
    assert len(old.lost) == 1
    async with running(new.keeper):
        await changed(store, held.renew_time)
    await store.close()


async def test_a_broker_that_retired_is_retired_when_it_starts_again() -> None:
    store = SqliteStore(":memory:")
    retiring = Broker(store, "one", rack="r1").keeper
    await retiring.acquire()
    await retiring.update(retired=3)
    await retiring.release()
    again = await Broker(store, "two", generation=6).keeper.acquire()
    assert (again.incarnation, again.generation, again.retired, again.rack) == ("two", 6, 3, None)
    assert again == await read(store)
    await store.close()


class Overtaken(SqliteStore):
    """Lets somebody else act between a read and the write that follows from it."""

    def __init__(self) -> None:
        super().__init__(":memory:")
        self.meanwhile: LeaseKeeper | None = None

    async def get(self, kind: str, name: str) -> Object:
        result = await super().get(kind, name)
        if self.meanwhile is not None:
            keeper, self.meanwhile = self.meanwhile, None
            await keeper.acquire()
        return result


async def test_a_takeover_decided_on_an_old_read_is_decided_again() -> None:
    store = Overtaken()
    await Broker(store, "first").keeper.acquire()
    store.meanwhile = Broker(store, "second").keeper
    held = await Broker(store, "third").keeper.acquire()
    assert (held.incarnation, held.transitions) == ("third", 2)
    assert held == await read(store)
    await store.close()


async def test_a_released_lease_is_free_to_take() -> None:
    store = SqliteStore(":memory:")
    first = Broker(store, "first")
    await first.keeper.acquire()
    await first.keeper.release()
    second = Broker(store, "second")
    assert (await second.keeper.acquire()).transitions == 1
    await store.close()


async def test_a_deleted_or_emptied_lease_is_recreated() -> None:
    store = SqliteStore(":memory:")
    broker = Broker(store, "one")
    first = await broker.keeper.acquire()
    await broker.keeper.set_state(BrokerPhase.RUNNING)
    await store.delete_if(LEASE, NAME, uid=first.uid)
    await broker.keeper.set_state(BrokerPhase.DRAINING)
    again = await read(store)
    assert again.uid != first.uid
    assert (again.incarnation, again.state) == ("one", BrokerPhase.DRAINING)
    await store.patch_if(
        LEASE, NAME, uid=again.uid, tests=[], operations=[replace("/spec/holderIdentity", "")]
    )
    await broker.keeper.set_state(BrokerPhase.RUNNING)
    assert (await read(store)).incarnation == "one"
    assert broker.lost == []
    await store.close()


def test_a_lease_with_a_foreign_holder_is_reported_as_lost(caplog: pytest.LogCaptureFixture) -> None:
    async def body() -> None:
        store = SqliteStore(":memory:")
        broker = Broker(store, "one")
        held = await broker.keeper.acquire()
        await store.patch_if(
            LEASE,
            NAME,
            uid=held.uid,
            tests=[],
            operations=[
                replace("/spec/holderIdentity", "somebody"),
                {"op": "remove", "path": "/metadata/annotations"},
            ],
        )
        with pytest.raises(LeaseLost):
            await broker.keeper.set_state(BrokerPhase.RUNNING)
        assert broker.lost == [None]
        await store.close()

    run_with_virtual_threads(body())
    assert "not a broker" in caplog.text


async def test_a_lease_made_by_hand_is_taken_over() -> None:
    store = SqliteStore(":memory:")
    await store.create(
        LEASE, {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": NAME}}
    )
    broker = Broker(store, "one")
    assert await broker.keeper.acquire() == await read(store)
    await store.close()


class Unreliable(SqliteStore):
    """Reports failure, before or after having done what was asked."""

    def __init__(self) -> None:
        super().__init__(":memory:")
        self.fail_before = 0
        self.fail_after = 0

    def _fail(self, counter: str) -> None:
        if getattr(self, counter) > 0:
            setattr(self, counter, getattr(self, counter) - 1)
            raise Unavailable(counter)

    async def create(self, kind: str, obj: Object) -> Object:
        self._fail("fail_before")
        result = await super().create(kind, obj)
        self._fail("fail_after")
        return result

    async def patch_if(
        self,
        kind: str,
        name: str,
        *,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None = None,
    ) -> Object:
        self._fail("fail_before")
        result = await super().patch_if(
            kind, name, uid=uid, tests=tests, operations=operations, subresource=subresource
        )
        self._fail("fail_after")
        return result


@pytest.mark.parametrize("when", ["fail_before", "fail_after"])
async def test_failures_of_the_store_are_waited_out(when: str) -> None:
    store = Unreliable()
    setattr(store, when, 3)
    broker = Broker(store, "one")
    held = await broker.keeper.acquire()
    assert await read(store) == held
    setattr(store, when, 3)
    async with running(broker.keeper):
        await broker.keeper.set_state(BrokerPhase.RUNNING)
        assert (await read(store)).state is BrokerPhase.RUNNING
        setattr(store, when, 2)
        await until(store, lambda lease: getattr(store, when) == 0)
        await changed(store, (await read(store)).renew_time)
    assert broker.lost == []
    await store.close()


async def test_an_interrupted_update_goes_out_with_the_next_renewal() -> None:
    store = Unreliable()
    broker = Broker(store, "one")
    await broker.keeper.acquire()
    store.fail_before = 1_000
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await broker.keeper.set_state(BrokerPhase.DRAINING)
    store.fail_before = 0
    async with running(broker.keeper):
        await until(store, lambda lease: lease.state is BrokerPhase.DRAINING)
    await store.close()


def test_partitions_are_written_as_ranges_and_read_again() -> None:
    some = [("orders", 7), ("users", 1), ("orders", 0), ("orders", 2), ("orders", 1)]
    assert format_partitions(some) == "orders:0-2,7 users:1"
    assert parse_partitions("orders:0-2,7 users:1") == {"orders": {0, 1, 2, 7}, "users": {1}}
    assert format_partitions([]) == ""
    assert parse_partitions("a b: c:x,3- d:5-2 e:1-99999999") == {"e": frozenset(range(1, 10_002)), "c": {3}}


def test_a_lease_does_not_grow_with_the_partitions() -> None:
    holes = [(f"t{topic}", 2 * number) for topic in range(30) for number in range(1_000)]
    text = format_partitions(holes)
    assert 1_000 < len(text) <= 4_000
    assert {(topic, number) for topic, numbers in parse_partitions(text).items() for number in numbers} < set(
        holes
    )


# -- while the event loop is busy ---------------------------------------------------------------------------------------


async def test_a_repeated_renewal_changes_nothing_else_and_is_fenced() -> None:
    store = SqliteStore(":memory:")
    old = Broker(store, "old")
    first = await old.keeper.acquire()
    drained = {"op": "add", "path": "/metadata/annotations/strandline.io~1state", "value": "draining"}
    await store.patch_if(LEASE, NAME, uid=first.uid, tests=[], operations=[drained])
    await old.keeper.repeat(store)
    again = await read(store)
    assert again.renew_time != first.renew_time
    assert again.state is BrokerPhase.DRAINING, "what the event loop wrote meanwhile stays"
    new = await Broker(store, "new").keeper.acquire()
    with pytest.raises(Conflict):
        await old.keeper.repeat(store)
    assert await read(store) == new
    await store.close()


class Loop:
    """An event loop as a `Pulse` sees it."""

    def __init__(self) -> None:
        self.asked: list[Callable[[], None]] = []
        self.used_s = 0.0
        self.pulse = Pulse(self.asked.append, lambda: self.used_s, max_busy_s=20)

    def probe(self, seconds: range, *, works: bool, answers: bool) -> set[bool]:
        """Look every second; return what was seen."""
        seen = set()
        for now in seconds:
            self.used_s += works
            self.pulse.probe(now)
            while answers and self.asked:
                self.asked.pop()()
            seen.add(self.pulse.is_alive(now, idle_s=3))
        return seen


def test_a_responsive_loop_stays_healthy() -> None:
    loop = Loop()
    assert loop.probe(range(1_000), works=True, answers=True) == {True}
    assert loop.pulse.unresponsive_s(999) == 0


def test_a_busy_loop_counts_as_healthy_for_a_limited_time() -> None:
    loop = Loop()
    assert loop.probe(range(5), works=True, answers=True) == {True}
    assert loop.probe(range(5, 26), works=True, answers=False) == {True}
    assert loop.probe(range(26, 300), works=True, answers=False) == {False}
    assert len(loop.asked) == 1, "a loop that does not answer is not asked again"
    assert loop.probe(range(300, 310), works=True, answers=True) == {True}, "it has come back"


def test_a_blocked_loop_is_soon_reported_as_unhealthy() -> None:
    loop = Loop()
    assert loop.probe(range(5), works=True, answers=True) == {True}
    assert loop.probe(range(5, 8), works=False, answers=False) == {True}
    assert loop.probe(range(8, 30), works=False, answers=False) == {False}
