"""The JSON bodies of the broker's HTTP API.

`/v1/partitions` reports each partition with its rates, `/v1/tiers` the size of each topic on volumes and in the bucket,
and `/v1/storage` the disk usage. This module does no I/O, and times are arguments.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from strandline_broker.replica.partition import Partition
from strandline_tiered.protocol.machine import ArchiverPhase

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline_broker.replica.copying import Copying
    from strandline_broker.replica.transaction_watch import HangingTransaction
    from strandline_broker.server.disk_health import DiskHealth
    from strandline_broker.server.disk_space import DiskSpace
    from strandline_broker.tiering.bucket import Tiering, TierProblem, TierStats

_UNKNOWN = -1
_PROBLEMS_KEY = "troubles"
"""The JSON key of a list of problems. Operators of earlier versions read it under this name."""
MAX_TOPIC_PROBLEMS = 5
"""Maximum number of problems reported per topic."""

_Counts = tuple[int, int, int, int]
_Sample = tuple[float, dict[Partition, _Counts]]


class Rates(NamedTuple):
    """Bytes per second: from producers, to consumers, and from and to other replicas."""

    bytes_in: float
    bytes_out: float
    replicated_in: float
    replicated_out: float


def _counts(partition: Partition) -> _Counts:
    return partition.bytes_in, partition.bytes_out, partition.replicated_in, partition.replicated_out


_SAMPLE_PAUSE_S = 0.002
"""Minimum interval between samples, per partition."""


class RateSampler:
    """Bytes per second of each partition, over the last one to two sampling intervals.

    Call `sample` at a fixed interval. Memory use is proportional to the number of partitions.
    """

    def __init__(self) -> None:
        self._older: _Sample | None = None
        self._newer: _Sample | None = None

    def sample(self, partitions: Iterable[Partition], now: float) -> None:
        """Record the counters, unless the last sample is too recent for this many partitions. `now` is monotonic."""
        if self._newer is not None and now - self._newer[0] < len(self._newer[1]) * _SAMPLE_PAUSE_S:
            return
        counters = {partition: _counts(partition) for partition in partitions}
        self._older, self._newer = self._newer, (now, counters)

    def rates(self, partition: Partition, now: float) -> Rates:
        """Return the partition's rates, which are zero before the first sample."""
        sample = self._older or self._newer
        if sample is None or now <= sample[0]:
            return Rates(0.0, 0.0, 0.0, 0.0)
        then = sample[1].get(partition, (0, 0, 0, 0))  # a newly opened partition starts at zero
        seconds = now - sample[0]
        return Rates(
            *((count - before) / seconds for count, before in zip(_counts(partition), then, strict=True))
        )


class FollowerReport(NamedTuple):
    """A follower's progress as seen by its leader. Offset and lag are -1 before its first fetch in this epoch."""

    broker_id: int
    log_end: int
    lag: int
    in_sync: bool


def followers_of(partition: Partition) -> Iterator[FollowerReport]:
    """Yield the followers of a partition in replica order, or nothing if this broker does not lead it."""
    leadership = partition.leadership
    if leadership is None:
        return
    in_sync = leadership.state.isr_ids
    for broker_id in leadership.state.replicas:
        if broker_id == partition.leader_id:
            continue
        follower = leadership.followers.get(broker_id)
        log_end = follower.log_end if follower is not None else _UNKNOWN
        lag = max(partition.log.end_offset - log_end, 0) if log_end >= 0 else _UNKNOWN
        yield FollowerReport(broker_id, log_end, lag, broker_id in in_sync)


def report(
    partitions: Iterable[Partition],
    sampler: RateSampler,
    now: float,
    tiering: Tiering | None = None,
    copying: Copying | None = None,
) -> list[dict[str, Any]]:
    """Return one JSON object per partition, sorted by topic and index.

    End offsets are exclusive, sizes are in bytes, and lags are in offsets or -1 if unknown. A follower's `lag` is relative
    to the leader's high watermark, and the lags in `followers` are relative to the leader's log end. `role` is leader,
    follower, offline (no leader) or failed (`problem` gives the reason). Only a leader reports the ISR, the followers,
    `recovering` (design section 3.3) and `tier`. `copyLimitBytesPerSecond` is present while a replica is catching up.
    """
    rows = []
    for partition in sorted(partitions, key=lambda p: (p.topic, p.index)):
        log = partition.log
        rates = sampler.rates(partition, now)
        row: dict[str, Any] = {
            "topic": partition.topic,
            "partition": partition.index,
            "role": _role(partition),
            "leader": partition.leader_id,
            "leaderEpoch": partition.leader_epoch,
            "logStartOffset": partition.log_start_offset,
            "highWatermark": partition.high_watermark,
            "lastStableOffset": partition.last_stable_offset,
            "syncedEndOffset": log.synced_end,
            "logEndOffset": log.end_offset,
            "sizeBytes": log.size_bytes,
            "bytesInPerSecond": round(rates.bytes_in, 1),
            "bytesOutPerSecond": round(rates.bytes_out, 1),
            "replicationBytesInPerSecond": round(rates.replicated_in, 1),
            "replicationBytesOutPerSecond": round(rates.replicated_out, 1),
        }
        if copying is not None and (limit := copying.rate_of(partition)) is not None:
            row["copyLimitBytesPerSecond"] = round(limit)
        if partition.leadership is not None:
            row |= _leadership(partition)
        elif partition.leader_id >= 0:
            row["lag"] = partition.lag
        if partition.tier is not None:
            row |= _tier(partition, tiering)
        if log.failed:
            row["problem"] = log.failed
        rows.append(row)
    return rows


def _leadership(partition: Partition) -> dict[str, Any]:
    assert partition.leadership is not None
    state = partition.leadership.state
    return {
        "replicas": list(state.replicas),
        "isr": list(state.isr_ids),
        "eligibleLeaderReplicas": [ref.broker_id for ref in state.elr],
        "minInsyncReplicas": partition.min_isr,
        "partitionEpoch": state.partition_epoch,
        "recovering": state.recovering,
        "followers": [
            {
                "broker": follower.broker_id,
                "logEndOffset": follower.log_end,
                "lag": follower.lag,
                "inSync": follower.in_sync,
            }
            for follower in followers_of(partition)
        ],
    }


def _tier(partition: Partition, tiering: Tiering | None) -> dict[str, Any]:
    """Return the fields of a tiered partition. Sizes and offsets are -1 until the manifest is loaded."""
    assert partition.tier is not None
    shown: dict[str, Any] = {
        "localLogStartOffset": partition.local_log_start_offset,
        "tieredThrough": partition.tier.tiered_through,
    }
    stats = tiering.stats(partition) if tiering is not None else None
    if stats is not None:
        shown["tier"] = {
            "state": stats.phase,
            "remoteBytes": stats.remote_bytes,
            "remoteLogStartOffset": stats.remote_log_start,
            "remoteEndOffset": stats.remote_end,
            "unprotectedBytes": stats.unprotected_bytes,
            "unprotectedAgeMs": stats.unprotected_age_ms,
            **({"problem": stats.problem} if stats.problem else {}),
            **({_PROBLEMS_KEY: [problem.row() for problem in stats.problems]} if stats.problems else {}),
        }
    return shown


def _role(partition: Partition) -> str:
    if partition.log.failed:
        return "failed"
    if partition.is_leader:
        return "leader"
    return "follower" if partition.leader_id >= 0 else "offline"


@dataclass(slots=True)
class TopicTier:
    """Totals over a topic's led partitions: the bytes in the bucket, and the size and age of the data not yet uploaded.

    The sizes exclude the `not_loaded` partitions, whose manifests are not loaded yet. The age includes them.
    """

    partitions: int = 0
    size_bytes: int = 0
    remote_bytes: int = 0
    object_bytes: int = 0
    unprotected_bytes: int = 0
    unprotected_age_s: float = 0.0
    should_copy: bool = True
    not_loaded: int = 0
    stuck: int = 0
    lost: int = 0
    problems: list[TierProblem] = field(default_factory=list)

    def add(self, stats: TierStats) -> None:
        """Count a partition."""
        self.stuck += stats.phase == ArchiverPhase.STUCK.value
        self.lost += bool(stats.problems) and stats.phase != ArchiverPhase.STUCK.value
        self.problems += stats.problems[: MAX_TOPIC_PROBLEMS - len(self.problems)]
        self.unprotected_age_s = max(self.unprotected_age_s, stats.unprotected_age_ms / 1000)
        self.should_copy &= stats.should_copy
        if stats.remote_end < 0:
            self.not_loaded += 1
            return
        self.partitions += 1
        in_both_tiers = stats.remote_bytes + stats.unprotected_bytes
        self.size_bytes += in_both_tiers if stats.compacted_bytes is None else stats.compacted_bytes
        self.remote_bytes += stats.remote_bytes
        self.object_bytes += stats.object_bytes
        self.unprotected_bytes += stats.unprotected_bytes

    def row(self) -> dict[str, Any]:
        """Return the topic's fields for `/v1/tiers`."""
        return {
            "partitions": self.partitions,
            "partitionsNotLoaded": self.not_loaded,
            "sizeBytes": self.size_bytes,
            "storedBytes": self.object_bytes,
            "unprotectedBytes": self.unprotected_bytes,
            "unprotectedAgeMs": round(self.unprotected_age_s * 1000),
            **({_PROBLEMS_KEY: [problem.row() for problem in self.problems]} if self.problems else {}),
        }


class TierReport:
    """The body of `/v1/tiers`: the size of the led partitions by topic. `untiered` lists topics that are not tiered.

    The operator sums these reports across brokers. They include topic ids because a name may have been reused meanwhile.
    """

    def __init__(
        self,
        broker_id: int,
        tiering: Tiering | None,
        room_bytes: int | None = None,
        hanging: Iterable[HangingTransaction] = (),
        copy_room_bytes: int | None = None,
    ) -> None:
        """`room_bytes` is how much the volume can accept before producers are throttled, if known.

        `copy_room_bytes` is how much it admits of new replicas, for which it would delete uploaded segments.
        """
        self._copy_room_bytes = copy_room_bytes
        self._hanging: dict[tuple[str, UUID], list[dict[str, Any]]] = {}
        for transaction in hanging:
            row = {
                "partition": transaction.partition,
                "kind": "Hanging",
                "startOffset": transaction.first_offset,
                "endOffset": transaction.high_watermark,
                "message": transaction.advice,
            }
            self._hanging.setdefault((transaction.topic, transaction.topic_id), []).append(row)
        self._broker_id = broker_id
        self._room_bytes = room_bytes
        self._tiering = tiering
        self._tiered: dict[tuple[str, UUID], TopicTier] = {}
        # Partitions and bytes.
        self._untiered: dict[tuple[str, UUID], tuple[int, int]] = {}

    def add(self, partitions: Iterable[Partition]) -> None:
        """Add the partitions that this broker leads."""
        for partition in partitions:
            if not partition.is_leader:
                continue
            key = partition.topic, UUID(bytes=partition.topic_id)
            if partition.tier is None or self._tiering is None:
                count, size = self._untiered.get(key, (0, 0))
                self._untiered[key] = count + 1, size + partition.log.size_bytes
            elif (stats := self._tiering.stats(partition)) is not None:
                self._tiered.setdefault(key, TopicTier()).add(stats)

    def body(self) -> dict[str, Any]:
        """Return the report, with topics sorted by name."""
        untiered: dict[tuple[str, UUID], dict[str, Any]] = {
            key: {"partitions": count, "sizeBytes": size} for key, (count, size) in self._untiered.items()
        }
        tiered = {key: tier.row() for key, tier in self._tiered.items()}
        for key, problems in self._hanging.items():
            row = tiered.get(key, untiered.get(key))
            if row is not None:
                row[_PROBLEMS_KEY] = [*row.get(_PROBLEMS_KEY, ()), *problems][:MAX_TOPIC_PROBLEMS]
        return {
            "broker": self._broker_id,
            "topics": _by_name(tiered),
            **({"untiered": _by_name(untiered)} if untiered else {}),
            **({"roomBytes": self._room_bytes} if self._room_bytes is not None else {}),
            **({"copyRoomBytes": self._copy_room_bytes} if self._copy_room_bytes is not None else {}),
        }


def _by_name(rows: dict[tuple[str, UUID], dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {"topic": name, "topicId": str(topic_id), **row} for (name, topic_id), row in sorted(rows.items())
    ]


def storage_report(broker_id: int, health: DiskHealth, watch: DiskSpace) -> dict[str, Any]:
    """Return the body of `/v1/storage`. Sizes are in bytes or -1 if unknown, and the rate is null if unlimited."""
    pressure = watch.pressure
    return {
        "broker": broker_id,
        "writable": health.writable,
        "sizeBytes": pressure.total_bytes,
        "freeBytes": pressure.free_bytes,
        "producers": pressure.level.value,
        "producersBytesPerSecond": round(pressure.rate) if pressure.rate is not None else None,
    }
