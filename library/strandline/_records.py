"""The result of `read`."""

from __future__ import annotations

import warnings
from collections.abc import Generator
from contextlib import closing
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from strandline._errors import ReadWarning, public_errors

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline_cli.export.reader import TopicReader


class PartitionRange(NamedTuple):
    """The offsets of one partition that a read covers."""

    partition: int
    start: int
    end: int
    """The first offset that is not read."""
    uploaded_at: datetime | None
    """In a bucket, when the partition's manifest was written. Otherwise, and before its first upload, None."""


def _warn(message: str) -> None:
    # The caller's code is above this function, the reader's stream and `batches`.
    warnings.warn(message, ReadWarning, stacklevel=4)


class Records:
    """The committed records in fixed offset ranges of a topic. Pass it to anything that accepts an Arrow stream.

    It holds no rows and no connection. Each query reads the ranges again.
    """

    def __init__(self, reader: TopicReader) -> None:
        self._reader = reader

    @property
    def schema(self) -> pa.Schema:
        """The columns. Its metadata has the cluster id, the topic id and the ranges."""
        return self._reader.schema

    @property
    def ranges(self) -> list[PartitionRange]:
        """The offsets that are read, in the order of the partitions."""
        plan = self._reader.plan
        ranges = []
        for partition, offsets in plan.ranges.items():
            time_ms = plan.snapshot.partitions[partition].uploaded_at_ms
            uploaded_at = None if time_ms is None else datetime.fromtimestamp(time_ms / 1000, UTC)
            ranges.append(PartitionRange(partition, offsets.start, offsets.stop, uploaded_at))
        return ranges

    def batches(self) -> Generator[pa.RecordBatch]:
        """Read the rows in batches of about 16 MiB. Raises ReadError.

        The rows of each partition are in offset order, and the partitions are interleaved.
        """
        with public_errors(), closing(self._reader.stream(_warn)) as chunks:
            for chunk in chunks:
                yield chunk.rows

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return a new stream in Arrow's PyCapsule interface. Its consumer raises errors in its own type, with our text."""
        import pyarrow as pa

        reader = pa.RecordBatchReader.from_batches(self.schema, self.batches())
        return reader.__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        from strandline_cli.text import plural

        plan = self._reader.plan
        offset_count = sum(map(len, plan.ranges.values()))
        times = [entry.uploaded_at for entry in self.ranges if entry.uploaded_at is not None]
        age = f", oldest partition manifest of {min(times):%Y-%m-%dT%H:%M:%SZ}" if times else ""
        size = f"{plural(offset_count, 'offset')} in {plural(len(plan.ranges), 'partition')}"
        return f"<strandline.Records of {plan.snapshot.topic}: {size}{age}>"
