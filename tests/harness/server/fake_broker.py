"""A fake broker with the state that the HTTP routes and metrics read."""

from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from tests.virtual.manual_clock import ManualClock

from strandline_broker.coordinator.losses import LossReport
from strandline_broker.group.rebalances import RebalanceHistory
from strandline_broker.log.compaction.cleaner import CleanerMetrics
from strandline_broker.net.close_causes import ListenerOutcomes
from strandline_broker.net.metrics import Durations, NetMetrics
from strandline_broker.problems import Problems
from strandline_broker.replica.disk_pressure import DiskPressure
from strandline_broker.replica.write_waits import WriteWaits
from strandline_broker.seams.disk import Inodes
from strandline_broker.seams.loop_time import LoopTime
from strandline_broker.server.loop_delay import LoopDelay
from strandline_broker.server.replication import Throttles, make_copying
from strandline_broker.txn.config import TransactionConfig
from strandline_broker.txn.shard import TransactionShard
from strandline_cluster.access.quotas import DEFAULT, Entity, Limit
from strandline_cluster.model import (
    ReplicaRef,
)
from strandline_cluster.reports.headroom import Headroom
from strandline_cluster.views.cache import ClusterCache


def replication() -> Any:
    view = ClusterCache("dev")
    throttles = Throttles.make(0, view)
    throttles.leader.set_rate(5000.0, 0.0)
    copying = make_copying(throttles, view)
    copying.leader.copied_bytes = 17
    copying.follower.held_back = 18
    return SimpleNamespace(
        handler=SimpleNamespace(compression=SimpleNamespace(input_bytes=900, output_bytes=300)),
        fetchers=SimpleNamespace(
            followed_count=12,
            leader_count=2,
            counters=SimpleNamespace(compaction_restarts=0, connections=3, failures=1, postponed_fetches=5),
        ),
        keeper=SimpleNamespace(shrinks=6, expansions=7),
        throttles=throttles,
        # The compiled `rate_of` accepts only real partitions.
        copying=SimpleNamespace(pace=copying.pace, directions=copying.directions, rate_of=lambda _: None),
        admission=SimpleNamespace(room_for_copies=lambda free_bytes, total_bytes: 19),
    )


class Replicas(list[Any]):
    """Partitions, and logs that could not be opened."""

    def __init__(self, partitions: Iterable[Any]) -> None:
        super().__init__(partitions)
        self.not_open: list[tuple[str, int, str]] = []
        self.hidden_count = 0

    def unopened(self) -> Iterator[tuple[str, int, str]]:
        return iter(self.not_open)


def fake_broker(*partitions: Any) -> Any:
    view: Any = ClusterCache("dev")
    view.fresh_since = 1.0
    return SimpleNamespace(
        config=SimpleNamespace(broker_id=0),
        access=SimpleNamespace(denials={("Write", "Topic"): 8}),
        quotas=SimpleNamespace(delays={(Limit.PRODUCE, Entity("alice", DEFAULT)): 4}),
        own_ref=ReplicaRef(0, 7),
        cluster_id="abc",
        incarnation="first-run",
        ready=True,
        clock=ManualClock(),
        view=view,
        replicas=Replicas(partitions),
        replica_manager=SimpleNamespace(has_retired=False, write_waits=WriteWaits(ManualClock())),
        server=SimpleNamespace(metrics=NetMetrics(), outcomes=ListenerOutcomes()),
        error_counts=dict,
        handlers=SimpleNamespace(fetch=SimpleNamespace(parked_count=4), sessions=[1, 2]),
        groups=SimpleNamespace(
            active_slots=list,
            losses=AsyncMock(report=AsyncMock(return_value=LossReport({}, {}, {}))),
            activity=SimpleNamespace(rebalances=RebalanceHistory(), stalls_s={}),
        ),
        share_losses=dict,
        share_failures=dict,
        expired_locks=dict,
        certificates=SimpleNamespace(expiries_s={}),
        transactions=SimpleNamespace(
            stuck=list,
            shards=lambda: iter([TransactionShard(TransactionConfig())]),
            outcomes={"commit": 21, "abort": 3},
            markers=SimpleNamespace(waiting=5, retries=6),
        ),
        flusher=SimpleNamespace(groups=9, journal_groups=4, journaled_syncs=7),
        loop_delay=LoopDelay(),
        loop_time=lambda: LoopTime(10.0, 2.5),
        headroom=lambda: Headroom(0.25, None),
        slowness=SimpleNamespace(sync_durations=Durations(), peer_delays_s=lambda: {"1": 0.25}),
        file_worker=SimpleNamespace(pending=0),
        logs=SimpleNamespace(
            cold_reads=SimpleNamespace(finished_loads=0, pending=0), spares=SimpleNamespace(misses=0)
        ),
        replication=replication(),
        tasks=SimpleNamespace(failures={"Tiering.run": 2}),
        storage=SimpleNamespace(health=SimpleNamespace(writable=True, failures=0)),
        limit_watch=SimpleNamespace(ratios={"groups": 0.25}),
        inode_watch=SimpleNamespace(inodes=Inodes(free=600, used=400, total=1000)),
        disk_watch=SimpleNamespace(pressure=DiskPressure(85, 95), retention=SimpleNamespace(freed_bytes=55)),
        bucket_watch=None,
        problems=Problems(lambda: 0),
        tiering=None,
        transaction_watch=SimpleNamespace(hanging=()),
        keeper=None,
        share_delivery=None,
        cleaning=SimpleNamespace(
            metrics=CleanerMetrics(cleanings=3, bytes_freed=700, cpu_s=1.5), uncleanable=["t-0"]
        ),
    )
