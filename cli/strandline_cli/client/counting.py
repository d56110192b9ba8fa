"""Counts records by reading them, for the lag of groups and for positions such as `-10`.

Offsets overstate the number of records: transaction markers, aborted records and compacted records have offsets, too.
Kafka's protocol has no request for the number of records, so these functions need permission to read the topic.
"""

from __future__ import annotations

import hashlib
import time
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import TYPE_CHECKING, Final

import click

from strandline_cli.client.connection import (
    RECORD_TIMEOUT_S,
    NoResponseError,
    Target,
    is_end,
    permitted_topics,
)
from strandline_cli.client.offsets import LOOKAHEAD_OFFSETS, name_offsets
from strandline_cli.client.positions import (
    Kind,
    Partition,
    Position,
    known_offsets,
    list_offsets,
    resolve,
)

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

# Limits on how much one command reads to compute lag. Offsets that were not read count as records.
_LAG_RECORDS: Final = 20_000
_LAG_RECORDS_PER_PARTITION: Final = 2_000
_LAG_BYTES: Final = 64 << 20
_LAG_ROUNDS: Final = 10
_LAG_TIMEOUT_S: Final = 15
_MIN_WINDOW: Final = 16
_SETTINGS: Final = {
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
    "fetch.queue.backoff.ms": 10,
    "max.partition.fetch.bytes": 128 << 10,
    "queued.max.messages.kbytes": 8 << 10,
}


def _scan(
    consumer: Consumer,
    ranges: Mapping[Partition, range],
    visit: Callable[[Partition, int, Message], bool],
    timeout_s: float,
) -> Iterator[Partition]:
    """Call `visit` with partition, offset and message of each record in `ranges`, until it returns False for a partition.

    Yields each partition whose range was read completely. Raises ClickException.
    """
    from confluent_kafka import TopicPartition

    pending = {partition for partition, offsets in ranges.items() if offsets}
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
        partition, offset = (message.topic() or "", int(message.partition() or 0)), int(message.offset() or 0)
        error = message.error()
        if (error is not None and not is_end(partition, error)) or partition not in pending:
            continue
        deadline, stop = time.monotonic() + timeout_s, ranges[partition].stop
        wants_more = error is not None or offset >= stop or visit(partition, offset, message)
        is_complete = error is not None or offset + 1 >= stop
        if is_complete or not wants_more:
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
    """Return the offset of a position in each partition. `-N` is the Nth last record that a consumer can receive.

    Without permission to read a topic, `-N` counts offsets. For `on_clamp`, see `resolve`. Raises ClickException.
    """
    clamps: list[str] = []
    offsets = resolve(admin, partitions, position, clamps.append)
    for message in clamps:
        on_clamp(message)
    if position.kind is not Kind.OFFSET or position.number >= 0:
        return offsets
    readable = permitted_topics(admin, {topic for topic, _ in offsets}, "READ")
    first = {part: 0 for part in offsets if part[0] in readable}
    first |= known_offsets(admin, first, "earliest")
    starts = list_offsets(admin, first, "latest", committed=target.reads_committed)
    missing = dict.fromkeys(starts, -position.number)
    window = -position.number
    found: dict[Partition, deque[int]] = {}
    exhausted: dict[Partition, int] = {}

    def visit(partition: Partition, offset: int, _message: Message) -> bool:
        found[partition].append(offset)
        return True

    with target.consumer(_SETTINGS) as consumer:
        # Search backwards in windows that grow, until each partition has enough records or is read to its beginning.
        while missing:
            ranges = {part: range(max(first[part], starts[part] - window), starts[part]) for part in missing}
            found = {part: deque(maxlen=count) for part, count in missing.items()}
            for part in _scan(consumer, ranges, visit, RECORD_TIMEOUT_S):
                missing[part] -= len(found[part])
                starts[part] = ranges[part].start if missing[part] else found[part][0]
            exhausted |= {
                part: first[part] for part in missing if missing[part] and starts[part] <= first[part]
            }
            missing = {part: count for part, count in missing.items() if count and part not in exhausted}
            window = max(2 * window, _MIN_WINDOW)
    if exhausted and not clamps:
        on_clamp(
            f"there are fewer than {-position.number} records, so the first offset is used: {name_offsets(exhausted)}"
        )
    return offsets | starts


def find_older(
    target: Target, admin: AdminClient, starts: Mapping[Partition, int], time_ms: int
) -> dict[Partition, int]:
    """Return each partition's first record from before a time, within `LOOKAHEAD_OFFSETS`. Raises ClickException."""
    ends = list_offsets(admin, starts, "latest", committed=target.reads_committed)
    ranges = {part: range(starts[part], end)[:LOOKAHEAD_OFFSETS] for part, end in ends.items()}
    found: dict[Partition, int] = {}

    def visit(partition: Partition, offset: int, message: Message) -> bool:
        if message.timestamp()[1] < time_ms:
            found[partition] = offset
        return partition not in found

    with target.consumer(_SETTINGS) as consumer:
        list(_scan(consumer, ranges, visit, RECORD_TIMEOUT_S))
    return found


def sample_keys(target: Target, ranges: Mapping[Partition, range]) -> dict[Partition, list[bytes | None]]:
    """Return a digest of each of the first keys in each range, or None for no key. Raises ClickException."""
    limit, bytes_left = max(_LAG_RECORDS // len(ranges), 1), _LAG_BYTES
    digests: dict[Partition, list[bytes | None]] = defaultdict(list)

    def visit(partition: Partition, _offset: int, message: Message) -> bool:
        nonlocal bytes_left
        key = message.key()
        bytes_left -= len(message) + len(key or b"")
        digests[partition].append(None if key is None else hashlib.sha256(key).digest())
        return len(digests[partition]) < limit and bytes_left > 0

    with target.consumer({**_SETTINGS, "isolation.level": "read_committed"}) as consumer:
        list(_scan(consumer, ranges, visit, _LAG_TIMEOUT_S))
    return digests


def lags(
    target: Target,
    admin: AdminClient,
    positions: Collection[tuple[Partition, int]],
    ends: Mapping[Partition, int],
) -> dict[tuple[Partition, int], int]:
    """Return the number of records from each (partition, offset) to the partition's end. Raises ClickException.

    A small lag is exact. A large one is an upper limit, and so is the lag in a topic that the user may not read, or
    in a partition whose earliest offset is unknown.
    """
    result = {(partition, offset): 0 for partition, offset in positions if partition in ends}
    lagging = [(partition, offset) for partition, offset in result if offset < ends[partition]]
    first = known_offsets(admin, {partition for partition, _ in lagging}, "earliest")
    readable = permitted_topics(admin, {topic for topic, _ in first}, "READ")
    stable = known_offsets(
        admin, [partition for partition in first if partition[0] in readable], "latest", committed=True
    )
    starts = {(partition, offset): max(offset, first.get(partition, 0)) for partition, offset in lagging}
    pending: dict[Partition, set[int]] = defaultdict(set)
    for (partition, _), start in starts.items():
        if start < min(stable.get(partition, 0), ends[partition]):
            pending[partition].add(start)
    counted: dict[tuple[Partition, int], int] = {}
    if pending:
        stops = {partition: min(stable[partition], ends[partition]) for partition in pending}
        with target.consumer({**_SETTINGS, "isolation.level": "read_committed"}) as consumer:
            try:
                _count_skipped(consumer, pending, stops, counted)
            except click.ClickException as error:
                click.echo(f"warning: lags may include transaction markers: {error.message}", err=True)
    for (partition, offset), start in starts.items():
        result[partition, offset] = max(ends[partition] - start - counted.get((partition, start), 0), 0)
    return result


def _count_skipped(
    consumer: Consumer,
    pending: dict[Partition, set[int]],
    stops: Mapping[Partition, int],
    skipped: dict[tuple[Partition, int], int],
) -> None:
    """Store in `skipped` the number of offsets without a record after each pending start offset.

    Each round reads one range per partition, beginning with the range nearest to the end. All start offsets within a
    range share that read. Reading stops at a limit, and offsets that were not read count as records.
    """
    limit = min(max(_LAG_RECORDS // len(pending), 1), _LAG_RECORDS_PER_PARTITION)
    bytes_left = _LAG_BYTES
    found: dict[Partition, list[int]] = defaultdict(list)

    def visit(partition: Partition, offset: int, message: Message) -> bool:
        nonlocal bytes_left
        bytes_left -= len(message)
        found[partition].append(offset)
        return len(found[partition]) < limit and bytes_left > 0

    for _ in range(_LAG_ROUNDS):
        found.clear()
        ranges = {
            partition: range(
                min((at for at in starts if stops[partition] - at <= limit), default=max(starts)),
                stops[partition],
            )
            for partition, starts in pending.items()
            if starts and bytes_left > 0
        }
        complete = set(_scan(consumer, ranges, visit, _LAG_TIMEOUT_S))
        for partition, offsets in ranges.items():
            end = offsets.stop if partition in complete else found[partition][-1] + 1
            for start in [at for at in pending[partition] if offsets.start <= at < end]:
                pending[partition].remove(start)
                skipped[partition, start] = (
                    end - start - (len(found[partition]) - bisect_left(found[partition], start))
                )
