"""Turns raw batches into Arrow columns with one row for each committed record. This module does no I/O.

The input is a sequence of excerpts, each with the stored batches of one partition. The output is a sequence of *chunks*,
which are Arrow record batches of about `CHUNK_BYTES`. A chunk may combine several excerpts, and an excerpt may span several
chunks.

For speed, no Python object is created for a record. `Scanner` notes the position of each key, value and header in a
`RecordIndex`, and Arrow then copies a whole column at once.
"""

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.reading.committed import committed_batches, end_of_damage
from strandline_client.reading.gaps import Cause, Gap, MissingRecordsError
from strandline_client.reading.source import Excerpt
from strandline_protocol.batch import HEADER_SIZE, NO_PRODUCER_ID, NO_TIMESTAMP
from strandline_protocol.compression import decompress
from strandline_protocol.errors import DecodeError
from strandline_protocol.scanner import RecordIndex, Scanner

CHUNK_BYTES: Final = 16 << 20
"""A chunk ends with the record that brings it to this size, after decompression."""
_MAX_EXCERPT_BYTES_PER_CHUNK: Final = 2 * CHUNK_BYTES
"""Ends a chunk early. An unfinished chunk keeps its excerpts in memory, and aborted records do not count towards
`CHUNK_BYTES`, so a topic with mostly aborted records would otherwise use far more memory."""
_US_PER_MS: Final = 1000
_MAX_TIMESTAMP_MS: Final = ((1 << 63) - 1) // _US_PER_MS

_HEADER: Final = pa.struct([pa.field("name", pa.string(), nullable=False), ("value", pa.binary())])
SCHEMA: Final = pa.schema(
    [
        pa.field("partition", pa.int32(), nullable=False),
        pa.field("offset", pa.int64(), nullable=False),
        ("timestamp", pa.timestamp("us", "UTC")),
        ("key", pa.binary()),
        ("value", pa.binary()),
        pa.field("headers", pa.list_(_HEADER), nullable=False),
        ("error", pa.string()),
    ]
)
"""The columns before decoding. The only error is a timestamp that does not fit its column."""


class Chunk(NamedTuple):
    """Some rows, and the progress of the read."""

    rows: pa.RecordBatch
    offsets_read: int
    """The number of offsets in all excerpts that are completely converted, including those of earlier chunks."""


class Fillers:
    """Counts the offsets in fillers, which are batches without records and without a producer.

    A restore or a mirror writes a filler in place of the records that it leaves out. Compaction can leave one too.
    """

    def __init__(self) -> None:
        self.offset_count = 0
        self._first_description = ""

    def add(self, topic: str, partition: int, offsets: range) -> None:
        """Count the offsets of one filler."""
        self.offset_count += len(offsets)
        if not self._first_description:
            self._first_description = f"offsets {offsets.start} to {offsets.stop - 1} of {topic}-{partition}"

    def warning(self) -> str:
        """Describe the offsets for a user."""
        return (
            f"{self._first_description} have no records ({self.offset_count:,} such offsets in all); unless the topic was "
            "compacted, a restore with allowGaps or a mirror has left them out"
        )


async def to_chunks(
    topic: str,
    excerpts: AsyncGenerator[Excerpt],
    chunk_bytes: int = CHUNK_BYTES,
    fillers: Fillers | None = None,
) -> AsyncGenerator[Chunk]:
    """Yield the committed records of the excerpts, in their order. No chunk is empty. Raises CommandError."""
    builder = _ChunkBuilder(topic, chunk_bytes, fillers or Fillers())
    async with aclosing(excerpts):
        async for excerpt in excerpts:
            for chunk in builder.add(excerpt):
                yield chunk
    for chunk in builder.flush():
        yield chunk


def convert_excerpts(topic: str, excerpts: Iterable[Excerpt], chunk_bytes: int) -> Iterator[pa.RecordBatch]:
    """Yield the rows of `to_chunks` for excerpts that are already in memory. Raises MissingRecordsError."""
    builder = _ChunkBuilder(topic, chunk_bytes, Fillers())
    for excerpt in excerpts:
        for chunk in builder.add(excerpt):
            yield chunk.rows
    for chunk in builder.flush():
        yield chunk.rows


class _ChunkBuilder:
    """Collects the records of many excerpts, and cuts them into chunks."""

    def __init__(self, topic: str, chunk_bytes: int, fillers: Fillers) -> None:
        self._topic = topic
        self._fillers = fillers
        self._chunk_bytes = chunk_bytes
        self._offsets_read = 0
        self._begin_chunk()

    def _begin_chunk(self) -> None:
        self._index = RecordIndex(self._chunk_bytes)
        self._excerpt_bytes = 0
        self._partitions: list[pa.Array] = []
        """The chunk's column `partition`, with an array for each excerpt."""
        self._labelled_rows = 0
        """The total length of those arrays."""

    def add(self, excerpt: Excerpt) -> Iterator[Chunk]:
        """Add the committed records of an excerpt, and yield the chunks that they fill."""
        start, stop = excerpt.offsets.start, excerpt.offsets.stop
        unread_offset = intact_end = start
        try:
            for header, batch in committed_batches(excerpt):
                intact_end = min(header.next_offset, stop)
                if not header.record_count and header.producer_id == NO_PRODUCER_ID:
                    offsets = range(max(header.base_offset, start), min(header.next_offset, stop))
                    self._fillers.add(self._topic, excerpt.partition, offsets)
                data = decompress(header.compression, batch[HEADER_SIZE:])
                scanner = Scanner(data, 0, len(data), header.record_count, header.base_timestamp)
                append_time = header.max_timestamp if header.is_log_append_time else NO_TIMESTAMP
                # The scanner pauses when the index is full, so one batch may span several chunks.
                while scanner.remaining:
                    scanner.index_records(data, self._index, header.base_offset, start, stop, append_time)
                    if self._index.is_full():
                        self._label_rows(excerpt.partition)
                        yield from self.flush()
                unread_offset = header.next_offset
        except DecodeError as error:
            # The header of a malformed batch has passed the checksum, so it tells where that batch ends.
            is_malformed = intact_end > unread_offset
            end = intact_end if is_malformed else end_of_damage(excerpt, unread_offset)
            gap = Gap(range(min(unread_offset, end - 1), end), Cause.UNAVAILABLE)
            detail = f"a batch is unreadable ({error}); read the offsets before and after them separately"
            raise MissingRecordsError(self._topic, excerpt.partition, gap, detail) from None
        self._label_rows(excerpt.partition)
        self._offsets_read += len(excerpt.offsets)
        self._excerpt_bytes += len(excerpt.data)
        if self._excerpt_bytes >= _MAX_EXCERPT_BYTES_PER_CHUNK:
            yield from self.flush()

    def _label_rows(self, partition: int) -> None:
        """Record the partition of the rows that were added since the last call."""
        count = self._index.offsets.size - self._labelled_rows
        if count:
            self._partitions.append(pa.repeat(pa.scalar(partition, pa.int32()), count))
            self._labelled_rows += count

    def flush(self) -> Iterator[Chunk]:
        """Yield the current chunk unless it is empty, and begin the next one."""
        rows = _build_rows(self._index, pa.concat_arrays(self._partitions)) if self._partitions else None
        self._begin_chunk()
        if rows is not None:
            yield Chunk(rows, self._offsets_read)


def _build_rows(index: RecordIndex, partitions: pa.Array) -> pa.RecordBatch:
    """Copy the keys, values and headers that `index` has located into columns.

    `index.bounds` cuts the records' bytes into consecutive elements, so that every key, value, header name and header
    value is one element. The index lists the element number of each such field, or a negative number for null.
    """
    bounds = _int64_array(index.bounds.view()).cast(pa.int32())
    buffers = [None, bounds.buffers()[1], pa.py_buffer(b"".join(index.parts))]
    elements = pa.Array.from_buffers(pa.binary(), len(bounds) - 1, buffers)

    def take(fields: memoryview) -> pa.Array:
        numbers = _int64_array(fields)
        return elements.take(pc.if_else(pc.less(numbers, 0), None, numbers))

    header_columns = [_to_text(take(index.header_names.view())), take(index.header_values.view())]
    headers = pa.ListArray.from_arrays(
        _int64_array(index.header_bounds.view()).cast(pa.int32()),
        pa.StructArray.from_arrays(header_columns, fields=list(_HEADER)),
    )
    timestamps, errors = _to_timestamps(_int64_array(index.timestamps.view()))
    offsets = _int64_array(index.offsets.view())
    keys = take(index.keys.view())
    values = take(index.values.view())
    return pa.record_batch([partitions, offsets, timestamps, keys, values, headers, errors], schema=SCHEMA)


def _int64_array(numbers: memoryview) -> pa.Array:
    """Copy numbers into Arrow's memory, so that a query engine can release the rows without the GIL."""
    borrowed = pa.Array.from_buffers(pa.int64(), len(numbers), [None, pa.py_buffer(numbers)])
    return pa.concat_arrays([borrowed])


def _to_text(names: pa.Array) -> pa.Array:
    """Decode header names. Bytes that are not UTF-8 become U+FFFD, as in Java's consumer."""
    try:
        return names.cast(pa.string())
    except pa.ArrowInvalid:
        return pa.array([name.decode(errors="replace") for name in names.to_pylist()], pa.string())


def _to_timestamps(times_ms: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the timestamps, and an error for each that is too large, such as nanoseconds taken for milliseconds."""
    overflows = pc.or_(pc.greater(times_ms, _MAX_TIMESTAMP_MS), pc.less(times_ms, -_MAX_TIMESTAMP_MS))
    known_ms = pc.if_else(pc.or_(overflows, pc.equal(times_ms, NO_TIMESTAMP)), None, times_ms)
    timestamps = pc.multiply(known_ms, _US_PER_MS).cast(SCHEMA.field("timestamp").type)
    if not overflows.true_count:
        return timestamps, pa.nulls(len(times_ms), pa.string())
    numbers = pc.if_else(overflows, times_ms, None).cast(pa.string())
    return timestamps, pc.binary_join_element_wise("timestamp:", numbers, "ms is out of range", " ")
