"""Builds a real replica manager, or only its table, without the rest of a broker."""

import random
from collections.abc import Callable
from typing import Any
from uuid import UUID

from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.manager import LogManager
from strandline_broker.problems import Problems
from strandline_broker.replica.fetcher import Fetchers, FetchSettings
from strandline_broker.replica.former_copies import FormerCopies
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.opening import UnopenedLogs
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.replica.table import PartitionTable
from strandline_cluster.model import (
    PARTITION_SET,
    PartitionState,
    ReplicaRef,
    derive_topic_id,
    new_partition_set,
)
from strandline_cluster.views.view import ClusterView

TOPIC_ID = derive_topic_id("u", "t")


def view_of(*states: PartitionState, config: dict[str, str] | None = None, topic_id: UUID = TOPIC_ID) -> Any:
    """Return a view in which the topic `t` has these partitions. Without any, the view is empty."""
    view = ClusterView(None, "dev")  # It never runs, so it needs no store.
    if states:
        partition_set = new_partition_set(
            cluster="dev",
            topic_id=topic_id,
            topic_name="t",
            slice_index=0,
            config=config or {},
            partitions=states,
        )
        view.replace(PARTITION_SET, [partition_set.to_object()])
    return view


def key_of(partition: Partition) -> tuple[UUID, int]:
    return UUID(bytes=partition.topic_id), partition.index


def serve(table: PartitionTable, partition: Partition) -> None:
    """Enter a partition that already has its role."""
    table.add(key_of(partition), partition)
    table.publish(partition)
    table.count_followers([key_of(partition)])


def table_of(*partitions: Partition, view: Any = None) -> PartitionTable:
    table = PartitionTable(view or view_of(), UnopenedLogs())
    for partition in partitions:
        serve(table, partition)
    return table


async def _at_once(work: Callable[[], object]) -> object:
    return work()


def manager_of(logs: LogManager, view: Any, **overrides: Any) -> ReplicaManager:
    """Return the manager of broker 0, in the incarnation that `state_of` elects.

    Disk jobs run at once. The broker has no inter-broker listener, so its followers copy nothing.
    """
    clock = ManualClock()
    fetchers = Fetchers(
        ReplicaRef(0, 1),
        peers=None,
        listener=None,
        view=view,
        settings=FetchSettings(),
        clock=clock,
        loop=None,
        rng=random.Random(1),
    )
    defaults = {
        "incarnation": "i",
        "resumable_incarnation": None,
        "clock": clock,
        "problems": Problems(clock.now_ms),
        "flush": FlushMode.FSYNC,
        "attempts": {},
        "former_copies": FormerCopies(SimDisk()),
        "run_blocking": _at_once,
        "persist_view": lambda view: lambda: None,
    }
    return ReplicaManager(
        broker_id=0, generation=1, view=view, logs=logs, fetchers=fetchers, **defaults | overrides
    )
