"""Builds the JSON bodies in which a broker reports on its partitions and its storage. `monitoring.http` serves them.

    endpoint          built by           content
    /v1/partitions    `report`           the role, offsets, size and byte rates of each local replica
    /v1/tiers         `TierReport`       the size of each topic, over the partitions that this broker leads
    /v1/storage       `storage_report`   the usage of the volume, and whether producers are throttled

A broker stores its logs on its *volume*. A tiered partition's new leader must load the manifest before it knows the sizes
and offsets in the bucket. Records that are not uploaded yet are called *unprotected*, because only the volumes have them.

This module does no I/O and reads no clock. The caller passes the time.
"""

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
"""The reported value of an offset or a lag that is not known."""
_PROBLEMS_KEY = "troubles"
"""The JSON key of a list of problems. The operator of the previous release reads it under this name."""
MAX_TOPIC_PROBLEMS = 5
"""Maximum number of problems reported per topic."""

_Counts = tuple[int, int, int, int]
"""A partition's byte counters, in the order of the fields of `Rates`."""
_TopicKey = tuple[str, UUID]
"""A topic's name and id."""


class _Sample(NamedTuple):
    """The counters of all partitions at one monotonic time."""

    taken_at: float
    counts: dict[Partition, _Counts]


class Rates(NamedTuple):
    """Bytes per second: from producers, to consumers, and from and to other replicas."""

    bytes_in: float
    bytes_out: float
    replicated_in: float
    replicated_out: float


def _counts(partition: Partition) -> _Counts:
    return partition.bytes_in, partition.bytes_out, partition.replicated_in, partition.replicated_out


_SAMPLE_INTERVAL_PER_PARTITION_S = 0.002
"""A sample visits every partition, so a broker with many partitions samples less often. With 10,000, it waits 20 s."""


class RateSampler:
    """Derives byte rates from the partitions' byte counters, which only ever rise.

    The caller calls `sample` at a fixed interval, and the sampler keeps the last two samples. A rate is the increase of
    a counter since the older sample, divided by the time since then. The newer sample may have been taken a moment ago,
    which would give an erratic rate. A rate is thus an average over one to two intervals.
    """

    def __init__(self) -> None:
        self._older: _Sample | None = None
        self._newer: _Sample | None = None

    def sample(self, partitions: Iterable[Partition], now: float) -> None:
        """Record the counters, unless the last sample is too recent for this many partitions. `now` is monotonic."""
        if self._newer is not None:
            min_interval_s = len(self._newer.counts) * _SAMPLE_INTERVAL_PER_PARTITION_S
            if now - self._newer.taken_at < min_interval_s:
                return
        counts = {partition: _counts(partition) for partition in partitions}
        self._older, self._newer = self._newer, _Sample(now, counts)

    def rates(self, partition: Partition, now: float) -> Rates:
        """Return the partition's rates, which are zero before the first sample."""
        sample = self._older if self._older is not None else self._newer
        if sample is None or now <= sample.taken_at:
            return Rates(0.0, 0.0, 0.0, 0.0)
        earlier = sample.counts.get(partition, (0, 0, 0, 0))  # a newly opened partition starts at zero
        elapsed_s = now - sample.taken_at
        increases = [count - before for count, before in zip(_counts(partition), earlier, strict=True)]
        return Rates(*(increase / elapsed_s for increase in increases))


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
    """Return the rows of `/v1/partitions`: one JSON object per local replica, sorted by topic and index.

    End offsets are exclusive, sizes are in bytes, and lags are in offsets or -1 if unknown. The `role` decides which
    further fields a row has:

        leader     the ISR and `followers`, whose lags are relative to the leader's log end; `tier` if it is tiered
        follower   `lag`, which is relative to the leader's high watermark
        offline    none, because the partition has no leader
        failed     `problem`, which says why the log has failed

    `copyLimitBytesPerSecond` is present while a replica is catching up. It needs `copying`, and `tier` needs `tiering`.
    """
    rows = []
    for partition in sorted(partitions, key=lambda replica: (replica.topic, replica.index)):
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
        limit = copying.rate_of(partition) if copying is not None else None
        if limit is not None:
            row["copyLimitBytesPerSecond"] = round(limit)
        if partition.leadership is not None:
            row |= _leader_fields(partition)
        elif partition.leader_id >= 0:
            row["lag"] = partition.lag
        if partition.tier is not None:
            row |= _tier_fields(partition, tiering)
        if log.failed:
            row["problem"] = log.failed
        rows.append(row)
    return rows


def _leader_fields(partition: Partition) -> dict[str, Any]:
    """Return the fields that only a leader reports.

    `recovering` means that the election may have lost records, or that only the bucket has records. The flag stays set
    until the replicas agree with the bucket again (docs/design/cluster.md#epochs).
    """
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


def _tier_fields(partition: Partition, tiering: Tiering | None) -> dict[str, Any]:
    """Return the fields of a tiered partition. Sizes and offsets are -1 until the manifest is loaded."""
    assert partition.tier is not None
    fields: dict[str, Any] = {
        "localLogStartOffset": partition.local_log_start_offset,
        "tieredThrough": partition.tier.tiered_through,
    }
    stats = tiering.stats(partition) if tiering is not None else None
    if stats is not None:
        fields["tier"] = {
            "state": stats.phase,
            "remoteBytes": stats.remote_bytes,
            "remoteLogStartOffset": stats.remote_log_start,
            "remoteEndOffset": stats.remote_end,
            "unprotectedBytes": stats.unprotected_bytes,
            "unprotectedAgeMs": stats.unprotected_age_ms,
        }
        if stats.problem:
            fields["tier"]["problem"] = stats.problem
        if stats.problems:
            fields["tier"][_PROBLEMS_KEY] = [problem.row() for problem in stats.problems]
    return fields


def _role(partition: Partition) -> str:
    if partition.log.failed:
        return "failed"
    if partition.is_leader:
        return "leader"
    return "follower" if partition.leader_id >= 0 else "offline"


@dataclass(slots=True)
class TopicTier:
    """The totals of one tiered topic, over the partitions that this broker leads.

    A partition whose manifest is not loaded yet has no known sizes. It counts in `not_loaded` instead of `partitions`,
    and is missing from all byte totals. It still contributes to the age and to the problems.
    """

    partitions: int = 0
    """The partitions whose manifests are loaded."""
    size_bytes: int = 0
    """The size of the logs, in which a record that is both on the volume and in the bucket counts once."""
    remote_bytes: int = 0
    """The bytes of log in the bucket."""
    object_bytes: int = 0
    """The size of the objects in the bucket, including indexes."""
    unprotected_bytes: int = 0
    """The size of the records that are not uploaded yet."""
    unprotected_age_s: float = 0.0
    """The age of the oldest of those records."""
    should_copy: bool = True
    """False if uploads are switched off for any partition."""
    not_loaded: int = 0
    """The partitions whose manifests are not loaded yet."""
    stuck: int = 0
    """The partitions whose tiering has stopped until an administrator intervenes."""
    lost: int = 0
    """The partitions that are not stuck, but have objects that are missing from the bucket."""
    problems: list[TierProblem] = field(default_factory=list)
    """The first `MAX_TOPIC_PROBLEMS` problems of the partitions."""

    def add(self, stats: TierStats) -> None:
        """Add one partition to the totals."""
        if stats.phase == ArchiverPhase.STUCK.value:
            self.stuck += 1
        elif stats.problems:
            self.lost += 1
        self.problems += stats.problems[: MAX_TOPIC_PROBLEMS - len(self.problems)]
        self.unprotected_age_s = max(self.unprotected_age_s, stats.unprotected_age_ms / 1000)
        self.should_copy &= stats.should_copy
        is_manifest_loaded = stats.remote_end >= 0
        if not is_manifest_loaded:
            self.not_loaded += 1
            return
        self.partitions += 1
        if stats.compacted_bytes is None:
            self.size_bytes += stats.remote_bytes + stats.unprotected_bytes
        else:
            # A compacted log that is complete on the volume has a known size, whatever the bucket holds.
            self.size_bytes += stats.compacted_bytes
        self.remote_bytes += stats.remote_bytes
        self.object_bytes += stats.object_bytes
        self.unprotected_bytes += stats.unprotected_bytes

    def row(self) -> dict[str, Any]:
        """Return the topic's fields for `/v1/tiers`."""
        row: dict[str, Any] = {
            "partitions": self.partitions,
            "partitionsNotLoaded": self.not_loaded,
            "sizeBytes": self.size_bytes,
            "storedBytes": self.object_bytes,
            "unprotectedBytes": self.unprotected_bytes,
            "unprotectedAgeMs": round(self.unprotected_age_s * 1000),
        }
        if self.problems:
            row[_PROBLEMS_KEY] = [problem.row() for problem in self.problems]
        return row


class TierReport:
    """Collects the body of `/v1/tiers`. Call `add` with the partitions, in any number of portions, and then `body`.

    The body lists tiered topics under `topics` and all others under `untiered`. Only leaders count, so the operator can
    add up the reports of all brokers without counting a partition twice. Each row has the topic's id, because a topic
    may be deleted and its name reused before the operator reads the report.
    """

    def __init__(
        self,
        broker_id: int,
        tiering: Tiering | None,
        room_bytes: int | None = None,
        hanging: Iterable[HangingTransaction] = (),
        copy_room_bytes: int | None = None,
    ) -> None:
        """Start an empty report. A size that is None is unknown, and is omitted from the body.

        - `room_bytes` is how much more the volume can accept before producers are throttled.
        - `hanging` has the hanging transactions, which are listed among the problems of their topics.
        - `copy_room_bytes` is how much the volume can accept for new replicas. This includes the space that the broker
          would free by deleting segments that are already uploaded.
        """
        self._copy_room_bytes = copy_room_bytes
        self._hanging: dict[_TopicKey, list[dict[str, Any]]] = {}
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
        self._tiered: dict[_TopicKey, TopicTier] = {}
        # The number of partitions, and their bytes, of each topic that is not tiered.
        self._untiered: dict[_TopicKey, tuple[int, int]] = {}

    def add(self, partitions: Iterable[Partition]) -> None:
        """Add partitions to the totals of their topics. Those that this broker does not lead are skipped."""
        for partition in partitions:
            if not partition.is_leader:
                continue
            key = partition.topic, UUID(bytes=partition.topic_id)
            if partition.tier is None or self._tiering is None:
                count, size = self._untiered.get(key, (0, 0))
                self._untiered[key] = count + 1, size + partition.log.size_bytes
                continue
            stats = self._tiering.stats(partition)
            if stats is not None:
                self._tiered.setdefault(key, TopicTier()).add(stats)

    def body(self) -> dict[str, Any]:
        """Return the report, with topics sorted by name."""
        untiered: dict[_TopicKey, dict[str, Any]] = {
            key: {"partitions": count, "sizeBytes": size} for key, (count, size) in self._untiered.items()
        }
        tiered = {key: tier.row() for key, tier in self._tiered.items()}
        for key, problems in self._hanging.items():
            row = tiered.get(key, untiered.get(key))
            if row is not None:
                row[_PROBLEMS_KEY] = [*row.get(_PROBLEMS_KEY, ()), *problems][:MAX_TOPIC_PROBLEMS]
        body: dict[str, Any] = {"broker": self._broker_id, "topics": _rows_sorted_by_name(tiered)}
        if untiered:
            body["untiered"] = _rows_sorted_by_name(untiered)
        if self._room_bytes is not None:
            body["roomBytes"] = self._room_bytes
        if self._copy_room_bytes is not None:
            body["copyRoomBytes"] = self._copy_room_bytes
        return body


def _rows_sorted_by_name(rows: dict[_TopicKey, dict[str, Any]]) -> list[dict[str, Any]]:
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
