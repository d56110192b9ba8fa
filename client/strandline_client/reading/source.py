"""The interface that the two sources of records, the brokers and the bucket, have in common.

A read first takes a *snapshot*, which fixes the identity of the topic and the offsets of its partitions. It then receives
*excerpts*, which are runs of undecoded batches together with the aborted transactions among them.
"""

from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple, Protocol
from uuid import UUID

from strandline_client.errors import CommandError
from strandline_client.kafka.model import Extent
from strandline_client.reading.batches import check_format
from strandline_client.reading.gaps import Cause
from strandline_protocol.batch import iter_batches
from strandline_protocol.primitives import Buffer

UNTIL_MARKER: Final = (1 << 63) - 1
"""Stands for the unknown last offset of an aborted transaction. A Fetch response reports only the first offset, so the
transaction lasts until the reader meets its abort marker."""
NEXT_STEPS: Final = {
    Cause.DELETED: "read the topic again from a later position, or raise its retention",
    Cause.UNAVAILABLE: "find the cause with `strandline status`, or read the offsets before and after them separately",
    Cause.TRUNCATED: "read the topic again",
}
"""What a user can do about missing records."""


class Abort(NamedTuple):
    """An aborted transaction. It has its producer's batches from `first_offset` up to `last_offset` or an abort marker."""

    first_offset: int
    producer_id: int
    last_offset: int = UNTIL_MARKER


class Excerpt(NamedTuple):
    """Consecutive batches of one partition."""

    partition: int
    data: Buffer
    """The batches as they are stored. The last one may be incomplete."""
    offsets: range
    """The offsets to take from the batches, which may have more. The partition's next excerpt starts at their end."""
    aborts: Sequence[Abort] = ()
    """The aborted transactions that overlap `offsets`."""


class PartitionState(NamedTuple):
    """A partition at the time of a snapshot."""

    # The log start, the first readable offset and the end offset.
    extent: Extent
    stable_end: int
    """The last stable offset. Every transaction below it has ended."""
    leader_epoch: int = -1
    """The leader's epoch, or -1 if it is unknown. No batch below the end has a higher one."""
    uploaded_at_ms: int | None = None
    """When the partition's manifest was written. None unless the source is a bucket that has a manifest."""
    known_end: int = 0
    """The high watermark that the manifest records. The bucket lacks the offsets from its own end up to this one."""


class Snapshot(NamedTuple):
    """A topic at the time of the call. Every later read must find the same cluster and topic."""

    cluster_id: str
    topic: str
    topic_id: UUID
    """Zero if the cluster has no topic ids."""
    partitions: Mapping[int, PartitionState]
    """The chosen partitions."""
    warnings: Sequence[str] = ()


class Source(Protocol):
    """An open connection to a cluster or a bucket. All methods raise CommandError."""

    async def take_snapshot(self, topic: str, partitions: Collection[int] | None) -> Snapshot:
        """Describe some partitions of a topic, or all of them."""
        ...

    async def offsets_at(self, snapshot: Snapshot, time_ms: int) -> dict[int, int]:
        """Return each partition's first offset with a timestamp at or after this time, or else at least its end."""
        ...

    async def is_compacted(self, snapshot: Snapshot) -> bool:
        """Return whether the topic is known to be compacted."""
        ...

    def read(self, snapshot: Snapshot, ranges: Mapping[int, range]) -> AsyncGenerator[Excerpt]:
        """Yield excerpts that cover the ranges, or raise MissingRecordsError.

        The partitions take turns, so that the oldest records of each are read long before retention can delete them.
        """
        ...


OpenSource = Callable[[], AbstractAsyncContextManager[Source]]


def choose_partitions(topic: str, count: int, chosen: Collection[int] | None) -> list[int]:
    """Return the chosen partitions in order, or all of them. Raises CommandError."""
    if chosen is None:
        return list(range(count))
    for partition in chosen:
        if partition not in range(count):
            raise CommandError(f"{topic} has no partition {partition}, only 0 to {count - 1}")
    return sorted(set(chosen))


def covered_offsets(data: Buffer, wanted: range) -> range:
    """Return the part of `wanted` that the complete batches in `data` cover. Raises DecodeError.

    A size limit may cut off the last batch. If offsets 10 to 99 are wanted and the last complete batch ends with offset
    49, the result is `range(10, 50)`, and the next read starts at 50. Without a complete batch, the result is empty.
    """
    next_offset = wanted.start
    # The format of each batch is checked before `iter_batches` reads its header.
    check_format(data, 0)
    for position, header in iter_batches(data):
        next_offset = header.next_offset
        if next_offset >= wanted.stop:
            break
        check_format(data, position + header.size)
    return range(wanted.start, min(next_offset, wanted.stop))
