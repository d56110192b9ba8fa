"""Counts records by reading them, for the lag of groups and for positions such as `-10`.

Offsets overstate the number of records: transaction markers, aborted records and compacted records have offsets, too.
Kafka's protocol has no request for the number of records, so these functions need permission to read the topic.

For example, a transaction with three records takes the offsets 0 to 3, because its commit marker has an offset. A group
at offset 3 has received everything, although the end offset is 4. `lags` reads offset 3, finds no record, and reports 0.

`locate` finds the last records of a partition in the same way. `find_older`, `sample_keys` and `newest_keys` examine
timestamps and keys, and `sample_counts` counts for a list of topics. All of them read through `_scan`.
"""

import hashlib
import time
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from strandline_cli.client.connection import RECORD_TIMEOUT_S, Target
from strandline_cli.client.lookups import permitted_topics
from strandline_cli.client.positions import Partition, known_offsets, list_offsets, resolve
from strandline_cli.client.results import NoResponseError, is_end
from strandline_client.offsets import LOOKAHEAD_OFFSETS, name_offsets
from strandline_client.reading.positions import Kind, Position
from strandline_client.text import note
from strandline_cluster.settings.tool_clients import INSPECTOR

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

# Limits on how much one command reads to compute lag. Offsets that were not read count as records.
_LAG_RECORDS: Final = 20_000
"""The records to read in one pass over the partitions, divided evenly among the partitions."""
_LAG_RECORDS_PER_PARTITION: Final = 2_000
_LAG_BYTES: Final = 64 << 20
_LAG_ROUNDS: Final = 10
"""The most passes. A partition needs several if groups have offsets in it that are far apart."""
_LAG_TIMEOUT_S: Final = 15
_MIN_WINDOW: Final = 16
"""The fewest offsets that a backward search reads in each round after its first."""
# Consumer settings for short reads: report the end of a partition, wait only briefly, and fetch little ahead.
_SCAN_SETTINGS: Final = {
    "client.id": INSPECTOR,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
    "max.partition.fetch.bytes": 128 << 10,
    "queued.max.messages.kbytes": 8 << 10,
}
_SAMPLE_BYTES: Final = 1 << 20
"""If this much of a topic has a record at every offset, `sample_counts` assumes the same of the rest."""
_SAMPLE_SETTINGS: Final = {
    **_SCAN_SETTINGS,
    "isolation.level": "read_committed",
    "queued.max.messages.kbytes": _SAMPLE_BYTES >> 10,
}


def _scan(
    consumer: Consumer,
    ranges: Mapping[Partition, range],
    visit: Callable[[Partition, int, Message], bool],
    timeout_s: float,
    *,
    stops_whole_topic: bool = False,
) -> Iterator[Partition]:
    """Read a range of offsets in each partition, and call `visit` with partition, offset and message of each record.

    `visit` returns whether it wants more records of that partition. This generator yields each partition whose range
    was read completely, and it reads only while the caller iterates. It raises ClickException for a permanent error, or
    if no partition makes progress for `timeout_s`. With `stops_whole_topic`, the result of `visit` applies to all
    partitions of the record's topic.
    """
    from confluent_kafka import TopicPartition

    pending = {partition for partition, offsets in ranges.items() if offsets}
    # An empty range is complete without any reading.
    yield from ranges.keys() - pending
    if not pending:
        return
    consumer.incremental_assign([TopicPartition(*assigned, ranges[assigned].start) for assigned in pending])
    deadline = time.monotonic() + timeout_s
    while pending:
        message = consumer.poll(0.2)
        if time.monotonic() > deadline:
            raise NoResponseError(f"no response within {timeout_s} s")
        if message is None:
            continue
        partition = (message.topic() or "", int(message.partition() or 0))
        offset = int(message.offset() or 0)
        error = message.error()
        if error is not None and not is_end(partition, error):
            continue  # The error is transient, and librdkafka retries.
        if partition not in pending:
            continue  # The partition is finished, but the consumer had fetched ahead.
        deadline = time.monotonic() + timeout_s
        stop = ranges[partition].stop
        is_partition_end = error is not None
        wants_more = True
        if not is_partition_end and offset < stop:
            wants_more = visit(partition, offset, message)
        is_complete = is_partition_end or offset + 1 >= stop
        if stops_whole_topic and not wants_more:
            stopped = {(topic, number) for topic, number in pending if topic == message.topic()}
            pending -= stopped
            consumer.incremental_unassign([TopicPartition(*assigned) for assigned in stopped])
        elif is_complete or not wants_more:
            pending.remove(partition)
            consumer.incremental_unassign([TopicPartition(*partition)])
        if is_complete:
            yield partition


def locate(
    target: Target,
    admin: AdminClient,
    partitions: Collection[Partition],
    position: Position,
    on_clamp: Callable[[str], None],
) -> dict[Partition, int]:
    """Return the offset of a position in each partition. Raises ClickException.

    This differs from `resolve` only for a position such as `-10`. `resolve` subtracts 10 from the end offset, which may
    leave fewer than ten records. This function reads the partition to find the tenth last record. If the user may not
    read a topic, the result of `resolve` is used.

    `on_clamp` receives a message if the position is outside a partition's range, so that the nearest end is used.
    """
    clamps: list[str] = []
    offsets = resolve(admin, partitions, position, clamps.append)
    for message in clamps:
        on_clamp(message)
    if position.kind is not Kind.OFFSET or position.number >= 0:
        return offsets
    count = -position.number
    readable_topics = permitted_topics(admin, {topic for topic, _ in offsets}, "READ")
    readable = [(topic, number) for topic, number in offsets if topic in readable_topics]
    # If a log start is unknown, the search may go back to offset 0.
    log_starts = dict.fromkeys(readable, 0) | known_offsets(admin, readable, "earliest")
    ends = list_offsets(admin, log_starts, "latest", committed=target.reads_committed)
    with target.consumer(_SCAN_SETTINGS) as consumer:
        tails = _find_tails(consumer, log_starts, ends, count)
    if tails.too_short and not clamps:
        on_clamp(
            f"there are fewer than {count} records, so the first offset is used: {name_offsets(tails.too_short)}"
        )
    return offsets | tails.starts


class _Tails(NamedTuple):
    """Where the last records of partitions begin."""

    starts: dict[Partition, int]
    too_short: dict[Partition, int]
    """The log start of each partition that has fewer records than were requested."""


def _find_tails(
    consumer: Consumer, log_starts: Mapping[Partition, int], ends: Mapping[Partition, int], count: int
) -> _Tails:
    """Find the last `count` records of each partition. Raises ClickException.

    A consumer reads only forwards, so each round reads a *window* of offsets that ends where the previous window began.
    The windows grow until each partition has enough records or is read to its log start.
    """
    starts = dict(ends)
    too_short: dict[Partition, int] = {}
    missing_counts = dict.fromkeys(ends, count)
    window_size = count
    # The offsets of the last records in each partition's current window.
    last_offsets: dict[Partition, deque[int]] = {}

    def visit(partition: Partition, offset: int, _message: Message) -> bool:
        last_offsets[partition].append(offset)
        return True

    while missing_counts:
        windows = {}
        for partition, missing_count in missing_counts.items():
            stop = starts[partition]
            windows[partition] = range(max(log_starts[partition], stop - window_size), stop)
            last_offsets[partition] = deque(maxlen=missing_count)
        for partition in _scan(consumer, windows, visit, RECORD_TIMEOUT_S):
            missing_counts[partition] -= len(last_offsets[partition])
            if missing_counts[partition] == 0:
                starts[partition] = last_offsets[partition][0]
                del missing_counts[partition]
                continue
            starts[partition] = windows[partition].start
            if starts[partition] <= log_starts[partition]:
                too_short[partition] = log_starts[partition]
                del missing_counts[partition]
        window_size = max(2 * window_size, _MIN_WINDOW)
    return _Tails(starts, too_short)


def find_older(
    target: Target, admin: AdminClient, starts: Mapping[Partition, int], time_ms: int
) -> dict[Partition, int]:
    """Return the offset of each partition's first record with a timestamp before `time_ms`.

    Timestamps need not rise with offsets, so an older record can follow a newer one. The search begins at `starts` and
    covers at most `LOOKAHEAD_OFFSETS` offsets. A partition without such a record is omitted. Raises ClickException.
    """
    ends = list_offsets(admin, starts, "latest", committed=target.reads_committed)
    ranges = {partition: range(starts[partition], end)[:LOOKAHEAD_OFFSETS] for partition, end in ends.items()}
    older_offsets: dict[Partition, int] = {}

    def visit(partition: Partition, offset: int, message: Message) -> bool:
        if message.timestamp()[1] < time_ms:
            older_offsets[partition] = offset
        return partition not in older_offsets

    with target.consumer(_SCAN_SETTINGS) as consumer:
        list(_scan(consumer, ranges, visit, RECORD_TIMEOUT_S))
    return older_offsets


def sample_keys(target: Target, ranges: Mapping[Partition, range]) -> dict[Partition, list[bytes | None]]:
    """Read the first records of each range, and return their keys, so that the caller can count duplicates.

    A key is returned as its SHA-256 digest, which has a fixed size, and a missing key as None. Reading stops at
    `_LAG_RECORDS` or `_LAG_BYTES`, so the result may cover only a part of a range. Raises ClickException.
    """
    limit = max(_LAG_RECORDS // len(ranges), 1)
    bytes_left = _LAG_BYTES
    digests: dict[Partition, list[bytes | None]] = defaultdict(list)

    def visit(partition: Partition, _offset: int, message: Message) -> bool:
        nonlocal bytes_left
        key = message.key()
        bytes_left -= len(message) + len(key or b"")
        digests[partition].append(None if key is None else hashlib.sha256(key).digest())
        return len(digests[partition]) < limit and bytes_left > 0

    with target.consumer({**_SCAN_SETTINGS, "isolation.level": "read_committed"}) as consumer:
        list(_scan(consumer, ranges, visit, _LAG_TIMEOUT_S))
    return digests


class StoredKey(NamedTuple):
    """A key, and a partition that has a record with it."""

    key: bytes
    partition: int


def newest_keys(
    target: Target, admin: AdminClient, topic: str, partition_count: int, offset_count: int
) -> list[StoredKey]:
    """Return the different keys in about the last `offset_count` offsets of a topic, with the newest first.

    Empty keys are omitted, because librdkafka does not hash them. Reading stops at `_LAG_BYTES`. A topic without records
    needs no permission to read. Raises ClickException.
    """
    partitions = [(topic, number) for number in range(partition_count)]
    ends = {partition: end for partition, end in list_offsets(admin, partitions, "latest").items() if end > 0}
    starts = list_offsets(admin, ends, "earliest") if ends else {}
    window = max(offset_count // max(len(ends), 1), _MIN_WINDOW)
    ranges = {partition: range(start, ends[partition])[-window:] for partition, start in starts.items()}
    if not any(ranges.values()):
        return []
    if not permitted_topics(admin, [topic], "READ"):
        raise click.ClickException("the permission Read is missing")
    bytes_left = _LAG_BYTES
    # The timestamp and the offset of each key's last record.
    last_seen: dict[StoredKey, tuple[int, int]] = {}

    def visit(partition: Partition, offset: int, message: Message) -> bool:
        nonlocal bytes_left
        if key := message.key():
            last_seen[StoredKey(key, partition[1])] = (message.timestamp()[1], offset)
        bytes_left -= len(message) + len(key or b"")
        return bytes_left > 0

    # The records of open and aborted transactions show the hash too.
    with target.consumer({**_SCAN_SETTINGS, "isolation.level": "read_uncommitted"}) as consumer:
        list(_scan(consumer, ranges, visit, RECORD_TIMEOUT_S, stops_whole_topic=True))
    return sorted(last_seen, key=last_seen.__getitem__, reverse=True)


def sample_counts(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range], compacted_topics: Collection[str]
) -> dict[Partition, int]:
    """Return the number of records in each range, and download little. Raises ClickException.

    Most topics have a record at every offset, so reading them only confirms the length of the range. A topic is therefore
    read beyond `_SAMPLE_BYTES` only if it is compacted, or an offset without a record was found at its start or its end.
    Offsets that are not read count as records, and a note names the topics with such offsets.
    """
    readable_topics = permitted_topics(admin, {topic for topic, _ in ranges}, "READ")
    readable = [(topic, number) for topic, number in ranges if topic in readable_topics]
    stable_ranges = {
        partition: range(ranges[partition].start, min(ranges[partition].stop, stable_offset))
        for partition, stable_offset in known_offsets(admin, readable, "latest", committed=True).items()
    }
    sample = _Sample(ranges, compacted_topics)
    if not stable_ranges:
        return sample.record_counts
    with target.consumer(_SAMPLE_SETTINGS) as consumer:
        try:
            sample.expect_gaps(_topics_ending_in_gap(consumer, stable_ranges))
            for partition in _scan(
                consumer, stable_ranges, sample.add, _LAG_TIMEOUT_S, stops_whole_topic=True
            ):
                sample.skip_to(partition, stable_ranges[partition].stop)
        except click.ClickException as error:
            click.echo(f"warning: counts may include transaction markers: {error.message}", err=True)
    if names := ", ".join(sample.unfinished_topics(stable_ranges)):
        note(
            f"the record count is an upper limit for {names}; `strandline topics describe` reads more records"
        )
    return sample.record_counts


class RecordCount(NamedTuple):
    """A number of committed records. Unless it is exact, it is an upper limit."""

    records: int
    is_exact: bool


def count_committed(
    target: Target, admin: AdminClient, ranges: Mapping[Partition, range]
) -> dict[Partition, RecordCount]:
    """Read ranges to count their committed records. Raises ClickException.

    A partition is omitted if the user may not read it, or if its range does not fit into `_LAG_RECORDS`. Offsets from
    an open transaction on count as records, and so does a whole range that is unfinished at `_LAG_BYTES`.
    """
    readable_topics = permitted_topics(admin, {topic for topic, _ in ranges}, "READ")
    readable = [(topic, number) for topic, number in ranges if topic in readable_topics]
    stable_ranges = {}
    offsets_left, bytes_left = _LAG_RECORDS, _LAG_BYTES
    for partition, stable_offset in known_offsets(admin, readable, "latest", committed=True).items():
        offsets = ranges[partition][: max(0, stable_offset - ranges[partition].start)]
        if len(offsets) <= offsets_left:
            stable_ranges[partition] = offsets
            offsets_left -= len(offsets)
    received: Counter[Partition] = Counter()
    counts = {partition: RecordCount(len(ranges[partition]), is_exact=False) for partition in stable_ranges}

    def visit(partition: Partition, _offset: int, message: Message) -> bool:
        nonlocal bytes_left
        received[partition] += 1
        bytes_left -= len(message)
        return bytes_left > 0

    if not stable_ranges:
        return counts
    with target.consumer({**_SCAN_SETTINGS, "isolation.level": "read_committed"}) as consumer:
        try:
            for partition in _scan(consumer, stable_ranges, visit, _LAG_TIMEOUT_S):
                undecided = len(ranges[partition]) - len(stable_ranges[partition])
                counts[partition] = RecordCount(received[partition] + undecided, is_exact=not undecided)
        except click.ClickException as error:
            click.echo(f"warning: counts may include transaction markers: {error.message}", err=True)
    return counts


def _topics_ending_in_gap(consumer: Consumer, ranges: Mapping[Partition, range]) -> set[str]:
    """Return the topics whose longest range has no record at its last offset, as after a transaction."""
    longest_by_topic = {}
    for topic, number in sorted(ranges, key=lambda partition: len(ranges[partition])):
        longest_by_topic[topic] = (topic, number)
    last_offsets = {partition: ranges[partition][-1:] for partition in longest_by_topic.values()}
    topics = set(longest_by_topic)

    def visit(partition: Partition, _offset: int, _message: Message) -> bool:
        topic, _ = partition
        topics.discard(topic)
        return False

    list(_scan(consumer, last_offsets, visit, _LAG_TIMEOUT_S))
    return topics


class _Sample:
    """What `sample_counts` has read so far."""

    def __init__(self, ranges: Mapping[Partition, range], compacted_topics: Collection[str]) -> None:
        self.record_counts = {partition: len(offsets) for partition, offsets in ranges.items()}
        """The length of each range, minus the offsets that were found to have no record."""
        self._next_offsets = {partition: offsets.start for partition, offsets in ranges.items()}
        self._topics_with_gaps = set(compacted_topics)
        self._bytes_by_topic: Counter[str] = Counter()
        self._bytes_left = _LAG_BYTES
        # Each topic may read a share of `_LAG_RECORDS` for each of its partitions.
        self._records_left: Counter[str] = Counter()
        for topic, _ in ranges:
            self._records_left[topic] += max(_LAG_RECORDS // len(ranges), 1)

    def expect_gaps(self, topics: Collection[str]) -> None:
        """Read these topics beyond `_SAMPLE_BYTES`."""
        self._topics_with_gaps.update(topics)

    def unfinished_topics(self, ranges: Mapping[Partition, range]) -> list[str]:
        """Return the topics with a range that was not read to its end, in order."""
        unfinished = (
            partition for partition, offsets in ranges.items() if self._next_offsets[partition] < offsets.stop
        )
        return sorted({topic for topic, _ in unfinished})

    def skip_to(self, partition: Partition, offset: int) -> None:
        """Note that there is no record between the last one that was read and `offset`."""
        topic, _ = partition
        if offset > self._next_offsets[partition]:
            self.record_counts[partition] -= offset - self._next_offsets[partition]
            self._next_offsets[partition] = offset
            self._topics_with_gaps.add(topic)

    def add(self, partition: Partition, offset: int, message: Message) -> bool:
        """Note a record, and return whether to read more of its topic."""
        topic, _ = partition
        self.skip_to(partition, offset)
        self._next_offsets[partition] = offset + 1
        size = len(message) + len(message.key() or b"")
        self._bytes_by_topic[topic] += size
        self._bytes_left -= size
        self._records_left[topic] -= 1
        if self._bytes_left <= 0 or self._records_left[topic] <= 0:
            return False
        return topic in self._topics_with_gaps or self._bytes_by_topic[topic] <= _SAMPLE_BYTES


def lags(
    target: Target,
    admin: AdminClient,
    positions: Collection[tuple[Partition, int]],
    ends: Mapping[Partition, int],
) -> dict[tuple[Partition, int], int]:
    """Return the number of records from each (partition, offset) to the partition's end. Raises ClickException.

    The lag is the distance to the end offset, minus the offsets that a read shows to have no record. A small lag is
    read completely, and is exact. Offsets that are not read count as records, so the result is only an upper limit for
    a large lag, for a topic that the user may not read, and for a partition whose earliest offset is unknown. A
    partition that is not in `ends` is omitted.
    """
    lag_by_position = {(partition, offset): 0 for partition, offset in positions if partition in ends}
    lagging = [(partition, offset) for partition, offset in lag_by_position if offset < ends[partition]]
    log_starts = known_offsets(admin, {partition for partition, _ in lagging}, "earliest")
    readable_topics = permitted_topics(admin, {topic for topic, _ in log_starts}, "READ")
    readable = [(topic, number) for topic, number in log_starts if topic in readable_topics]
    stable_offsets = known_offsets(admin, readable, "latest", committed=True)

    # Deleted records are not part of the lag, so counting starts at the log start or later.
    starts = {(partition, offset): max(offset, log_starts.get(partition, 0)) for partition, offset in lagging}
    starts_to_read: dict[Partition, set[int]] = defaultdict(set)
    stops: dict[Partition, int] = {}
    for (partition, _), start in starts.items():
        # The consumer reads committed records, so it cannot read beyond the last stable offset.
        stop = min(stable_offsets.get(partition, 0), ends[partition])
        if start < stop:
            starts_to_read[partition].add(start)
            stops[partition] = stop

    skipped_counts: dict[tuple[Partition, int], int] = {}
    if starts_to_read:
        with target.consumer({**_SCAN_SETTINGS, "isolation.level": "read_committed"}) as consumer:
            try:
                _count_skipped(consumer, starts_to_read, stops, skipped_counts)
            except click.ClickException as error:
                click.echo(f"warning: lags may include transaction markers: {error.message}", err=True)

    for (partition, offset), start in starts.items():
        offset_count = ends[partition] - start
        skipped_count = skipped_counts.get((partition, start), 0)
        lag_by_position[partition, offset] = max(offset_count - skipped_count, 0)
    return lag_by_position


def _count_skipped(
    consumer: Consumer,
    pending: dict[Partition, set[int]],
    stops: Mapping[Partition, int],
    skipped: dict[tuple[Partition, int], int],
) -> None:
    """Store in `skipped` the number of offsets without a record after each pending start offset.

    Each round reads one range per partition, beginning with the range nearest to the end. All start offsets within a
    range share that read, and are then removed from `pending`. Reading stops at a limit, and offsets that were not read
    count as records. If a round raises ClickException, `skipped` keeps the results of the earlier rounds.
    """
    limit = min(max(_LAG_RECORDS // len(pending), 1), _LAG_RECORDS_PER_PARTITION)
    bytes_left = _LAG_BYTES
    # The offsets of the records that the current round has read, in ascending order.
    record_offsets: dict[Partition, list[int]] = defaultdict(list)

    def visit(partition: Partition, offset: int, message: Message) -> bool:
        nonlocal bytes_left
        bytes_left -= len(message)
        record_offsets[partition].append(offset)
        return len(record_offsets[partition]) < limit and bytes_left > 0

    for _ in range(_LAG_ROUNDS):
        if bytes_left <= 0:
            return
        record_offsets.clear()
        ranges = {
            partition: _next_range(starts, stops[partition], limit)
            for partition, starts in pending.items()
            if starts
        }
        complete = set(_scan(consumer, ranges, visit, _LAG_TIMEOUT_S))
        for partition, requested in ranges.items():
            received = record_offsets[partition]
            read_until = requested.stop if partition in complete else received[-1] + 1
            covered_starts = [start for start in pending[partition] if requested.start <= start < read_until]
            for start in covered_starts:
                pending[partition].remove(start)
                record_count = len(received) - bisect_left(received, start)
                skipped[partition, start] = read_until - start - record_count


def _next_range(starts: Collection[int], stop: int, limit: int) -> range:
    """Return the range that covers all start offsets within `limit` of `stop`, or else the one nearest to `stop`."""
    within_limit = [start for start in starts if stop - start <= limit]
    if within_limit:
        return range(min(within_limit), stop)
    return range(max(starts), stop)
