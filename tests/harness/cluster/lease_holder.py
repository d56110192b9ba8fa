"""A lease keeper over a SQLite store."""

import itertools
from typing import Any

from tests.harness.cluster.support import rng

from strandline_broker.membership.lease_keeper import LeaseKeeper
from strandline_cluster.model import (
    LEASE,
    BrokerLease,
    Endpoint,
)
from strandline_cluster.stores.sqlite_store import SqliteStore

NAME = "dev-broker-1"


class Broker:
    """A lease keeper with its callback and a clock that always advances."""

    def __init__(
        self,
        store: SqliteStore,
        incarnation: str,
        generation: int = 5,
        renew_interval_ms: int = 5,
        **more: Any,
    ) -> None:
        self.lost: list[BrokerLease | None] = []
        ticks = itertools.count(1)
        lease = BrokerLease(1, incarnation, generation, {"PLAIN": Endpoint("h", 9092)}, cluster="dev", **more)
        self.keeper = LeaseKeeper(
            store,
            lease,
            renew_interval_ms=renew_interval_ms,
            on_lost=self.lost.append,
            rng=rng(),
            now=lambda: f"{incarnation}-{next(ticks)}",
        )


async def read(store: SqliteStore) -> BrokerLease:
    return BrokerLease.from_object(await store.get(LEASE, NAME))
