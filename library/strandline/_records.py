"""The result of `read`."""

import warnings
from collections.abc import Generator
from contextlib import closing
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._errors import ReadWarning, public_errors

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline_workers.export.reader import TopicReader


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


def _warn_of_errors(topic: str, rows: pa.RecordBatch) -> bool:
    """Warn if a row is partial or has failed, and return whether one does."""
    from strandline_client.schemas.columnar.json_unknown import ADVICE
    from strandline_client.text import safe
    from strandline_workers.export.row_errors import cause_of, first_error

    row = first_error(rows)
    if row is None:
        return False
    cause = cause_of(row.error).replace(ADVICE, f"{ADVICE}, or ignore_unknown_fields=True")
    message = (
        f"offset {row.offset} of {topic}-{row.partition} is the first row that was not decoded completely ({cause}); "
        "the columns error and raw show all such rows"
    )
    warnings.warn(safe(message), ReadWarning, stacklevel=3)
    return True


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

        The rows of each partition are in offset order, and the partitions are interleaved. The first row with an error
        gives a ReadWarning.
        """
        has_warned = False
        with public_errors(), closing(self._reader.stream(_warn)) as chunks:
            for chunk in chunks:
                if not has_warned:
                    has_warned = _warn_of_errors(self._reader.plan.snapshot.topic, chunk.rows)
                yield chunk.rows

    def to_arrow(self) -> pa.Table:
        """Read all rows into memory. Raises ReadError."""
        import pyarrow as pa

        return pa.Table.from_batches(self.batches(), self.schema)

    def to_pandas(self) -> Any:
        """Read all rows into a `pandas.DataFrame`. Raises ReadError, and ModuleNotFoundError without pandas.

        The columns keep their Arrow types. With NumPy's types, one null would turn 64-bit integers into rounded floats.
        """
        try:
            import pandas as pd
        except ModuleNotFoundError as error:
            raise ModuleNotFoundError(
                f"{error}; install pandas, or use to_arrow()", name=error.name
            ) from None
        return self.to_arrow().to_pandas(types_mapper=pd.ArrowDtype)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return a new stream in Arrow's PyCapsule interface. Its consumer raises errors in its own type, with our text."""
        import pyarrow as pa

        reader = pa.RecordBatchReader.from_batches(self.schema, self.batches())
        return reader.__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        from strandline_cluster.reports.wording import plural

        plan = self._reader.plan
        offset_count = sum(map(len, plan.ranges.values()))
        times = [entry.uploaded_at for entry in self.ranges if entry.uploaded_at is not None]
        age = f", oldest partition manifest of {min(times):%Y-%m-%dT%H:%M:%SZ}" if times else ""
        size = f"{plural(offset_count, 'offset')} in {plural(len(plan.ranges), 'partition')}"
        return f"<strandline.Records of {plan.snapshot.topic}: {size}{age}>"
