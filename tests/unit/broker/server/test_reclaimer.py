"""The memory that purged topics leave behind is freed, but not with a full collection for every purge."""

import asyncio
import gc
import weakref
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import pytest

from strandline_broker.seams.collector import LOAD_FREEZES, gc_disabled
from strandline_broker.server.reclaimer import (
    MAX_FREEZING_FAILOVERS,
    MAX_UNFROZEN_REPLICAS,
    MIN_PURGED_TOPICS,
    Reclaimer,
)
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_protocol.primitives import encode_compact_string


class Cycle:
    def __init__(self):
        self.itself = self


def ids(count):
    return frozenset(UUID(int=number) for number in range(count))


@pytest.mark.parametrize(
    ("partitions", "purged", "is_freed"),
    [(1, MIN_PURGED_TOPICS - 1, False), (1, MIN_PURGED_TOPICS, True), (1000, 249, False), (1000, 250, True)],
)
def test_cycles_and_cached_names_are_freed_once_enough_topics_are_purged(partitions, purged, is_freed):
    sets = [SimpleNamespace(partitions=range(partitions))]
    view = SimpleNamespace(purged_ids=ids(500), partition_sets=lambda: sets)
    reclaimer = Reclaimer(view, lambda: 0)
    view.purged_ids = ids(500 + purged)
    for expected in (is_freed, False):  # the same purges do not cause a second collection
        with gc_disabled():
            cycle = Cycle()
            gc.collect(1)  # moves the cycle to the oldest generation
            reference = weakref.ref(cycle)
            del cycle
            encoded = encode_compact_string("deleted-topic")
            partition_for("deleted-group", 50)
            asyncio.run(reclaimer.reclaim_memory())
            assert (reference() is None) == expected
        assert (encode_compact_string("deleted-topic") is not encoded) == expected
        assert (partition_for.cache_info().currsize == 0) == expected


def test_replicas_are_frozen_at_each_new_high_and_thawed_for_a_reclamation(monkeypatch):
    calls, replicas = [], 0
    fake = SimpleNamespace(
        **{name: partial(calls.append, name) for name in ("freeze", "unfreeze", "collect")}
    )
    monkeypatch.setattr("strandline_broker.server.reclaimer.gc", fake)
    view = SimpleNamespace(purged_ids=ids(0), partition_sets=list)
    reclaimer = Reclaimer(view, lambda: replicas)
    for replicas, freezes in ((MAX_UNFROZEN_REPLICAS, 0), (1000, 1), (10, 1), (1000, 1), (2000, 2)):
        asyncio.run(reclaimer.reclaim_memory())
        assert calls == ["freeze"] * freezes, replicas
    view.purged_ids = ids(MIN_PURGED_TOPICS)
    asyncio.run(reclaimer.reclaim_memory())
    assert calls[2:] == ["unfreeze", "collect", "freeze"]


def test_cycles_that_loads_have_frozen_are_freed_after_many_failovers_but_not_during_one():
    reclaimer = Reclaimer(SimpleNamespace(purged_ids=ids(0), partition_sets=list), lambda: 0)
    references = []
    try:
        for _ in range(MAX_FREEZING_FAILOVERS):
            asyncio.run(reclaimer.reclaim_memory())
            references.append(weakref.ref(archiver := Cycle()))
            LOAD_FREEZES.freeze()
            LOAD_FREEZES.freeze()
            del archiver
            asyncio.run(reclaimer.reclaim_memory())
        gc.collect()
        assert all(reference() for reference in references)
        asyncio.run(reclaimer.reclaim_memory())
        assert not any(reference() for reference in references)
    finally:
        gc.unfreeze()
