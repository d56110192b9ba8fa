"""How long a starting broker waits for the store, its Lease and its own warm-up."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from tests.virtual.virtual_time import virtually

from strandline_broker.server.registration import (
    STALE_AFTER_S,
    UNAVAILABLE_AFTER_FAILURES,
    take_lease,
    wait_for_cluster_state,
    wait_unless_needed,
)
from strandline_broker.server.replication import is_awaited
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_cluster.views.cache import ClusterCache


def now() -> float:
    return round(asyncio.get_running_loop().time(), 3)


class View:
    """What a view knows, and what waits for it."""

    def __init__(self, *, fresh: bool = True) -> None:
        self.fresh_since = 0.0 if fresh else None
        self.failures, self.is_frozen = 0, False
        self.store_responds, self.list_allowance_s = fresh, 0.0
        self.changed = asyncio.Event()

    async def wait_fresh(self, timeout_s: float | None = None) -> None:
        async with asyncio.timeout(timeout_s):
            await self.changed.wait()

    async def wait_until(self, predicate: Callable[[Any], bool], timeout_s: float | None = None) -> None:
        async with asyncio.timeout(timeout_s):
            while not predicate(self):
                self.changed.clear()
                await self.changed.wait()


def test_a_known_cluster_is_served_while_the_store_is_silent(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        view: Any = View(fresh=False)
        await wait_for_cluster_state(view, has_saved_state=True)
        assert now() == STALE_AFTER_S

    virtually(scenario)
    assert "serving from the last known cluster state" in caplog.text


def test_startup_does_not_wait_for_a_repeatedly_failing_store() -> None:
    async def scenario() -> None:
        view: Any = View(fresh=False)

        async def refuse() -> None:
            for _ in range(UNAVAILABLE_AFTER_FAILURES):
                await asyncio.sleep(0.01)
                view.failures += 1
                view.changed.set()

        refusing = asyncio.create_task(refuse())
        await wait_for_cluster_state(view, has_saved_state=True)
        assert now() == 0.01 * UNAVAILABLE_AFTER_FAILURES
        await refusing

    virtually(scenario)


def test_an_unknown_cluster_is_waited_for() -> None:
    async def scenario() -> None:
        view: Any = View()
        asyncio.get_running_loop().call_later(100 * STALE_AFTER_S, view.changed.set)
        await wait_for_cluster_state(view, has_saved_state=False)
        assert now() == 100 * STALE_AFTER_S

    virtually(scenario)


@pytest.mark.parametrize(
    ("fresh", "lease_s", "roles_s"),
    [(True, 0.5, 0.5), (True, 60.0, STALE_AFTER_S), (False, 60.0, 0.0)],
    ids=["after the Lease", "when the Lease takes long", "at once while the store is away"],
)
def test_when_roles_are_taken(*, fresh: bool, lease_s: float, roles_s: float) -> None:
    class Keeper:
        async def acquire(self) -> None:
            await asyncio.sleep(lease_s)

    async def scenario() -> None:
        taken: list[float] = []

        async def take_roles() -> None:
            taken.append(now())

        keeper: Any = Keeper()
        view: Any = View(fresh=fresh)
        await take_lease(keeper, view, take_roles)
        assert taken == [roles_s]
        assert now() == lease_s, "in the end it has the Lease"

    virtually(scenario)


def test_joining_waits_for_the_warm_up_until_the_broker_is_needed() -> None:
    async def scenario() -> None:
        view: Any = View()
        needed: list[str] = []
        preparing = asyncio.get_running_loop().create_future()
        waiting = asyncio.create_task(wait_unless_needed(preparing, view, lambda: bool(needed)))
        view.changed.set()
        await asyncio.sleep(1.0)
        assert not waiting.done(), "a change that needs nobody"
        needed.append("t-0")
        view.changed.set()
        await waiting
        assert not preparing.done()

    virtually(scenario)


def test_a_failed_warm_up_is_raised_to_its_owner() -> None:
    async def scenario() -> None:
        view: Any = View()
        preparing = asyncio.get_running_loop().create_future()
        preparing.set_exception(OSError("in use"))
        await wait_unless_needed(preparing, view, lambda: False)
        with pytest.raises(OSError, match="in use"):
            await preparing

    virtually(scenario)


def test_when_a_broker_without_replicas_is_awaited() -> None:
    """Those who place the first ones of a new cluster. In an older one, partitions would wait for one that is busy."""
    cache = ClusterCache("dev")
    assert is_awaited(cache, 3)
    for spread_over, awaited in ((None, True), (frozenset({0, 1, 2}), False)):
        obj = ClusterState("dev", spread_over=spread_over).to_object()
        obj["metadata"] |= {"uid": "u", "resourceVersion": "1"}
        cache.replace(CLUSTER_STATE, [obj])
        assert is_awaited(cache, 3) is awaited
