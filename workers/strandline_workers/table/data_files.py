"""Writes the Parquet files that one commit adds to an Iceberg table.

The table is partitioned by the day of the records' timestamps, and a data file may hold rows of only one day. So one
file is open for each day. Usually that is a single file, but a topic with old timestamps can need many.

A file grows in memory and is uploaded only when it is complete. A killed writer therefore rarely leaves an *orphan*, a
file that no snapshot refers to, and slow storage cannot make uploads pile up.
"""

import collections
import io
import uuid
from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.typedef import Record

from strandline_workers.export.row_errors import RowErrors
from strandline_workers.table.iceberg_table import IcebergTable
from strandline_workers.table.metrics import column_metrics

MAX_OPEN_FILES: Final = 16
"""When one more day appears, the least recently written file is uploaded to make room."""
MAX_DAYS_PER_WRITE: Final = 256
"""Each day in a call of `DataFiles.write` needs a file, so this and `MAX_OPEN_FILES` limit the files of a commit."""
FULL_BYTES: Final = 48 << 20
"""The total size of the open files at which they must be committed."""
_FULL_COLUMN_CHUNKS: Final = 10_000
"""A second limit on memory. A column chunk is one column of one row group, and an open file keeps about 1 KB for each,
however well the rows compress."""
_US_PER_DAY: Final = 86_400_000_000


class _Buffer(io.RawIOBase):
    """Collects pieces, so that a growing file is never copied."""

    def __init__(self) -> None:
        self.pieces: collections.deque[bytes] = collections.deque()
        self.size = 0

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        piece = bytes(data)
        self.pieces.append(piece)
        self.size += len(piece)
        return len(piece)


class _OpenFile:
    """A Parquet file that is being written to memory."""

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self.buffer = _Buffer()
        self.footers: list[pq.FileMetaData] = []
        """Receives the footer when the writer is closed."""
        self.writer = pq.ParquetWriter(
            self.buffer,
            schema,
            compression="zstd",
            store_schema=False,
            store_decimal_as_integer=True,  # as Iceberg's specification requires
            metadata_collector=self.footers,
        )


class DataFiles:
    """The data files of one commit. Call `write` until `is_full` or until a commit is due, and then `finish`.

    Both methods may upload a file, and raise ProblemError if that fails. The files are then incomplete and must not be
    committed.
    """

    def __init__(self, table: IcebergTable) -> None:
        self._table = table
        self._open: dict[int | None, _OpenFile] = {}
        """The open files by day since 1970, or under None for rows without a timestamp. The least recently written file
        is the first."""
        self._uploaded: list[DataFile] = []
        self._column_chunks = 0
        self.rows = 0
        self.errors = RowErrors()

    @property
    def is_full(self) -> bool:
        """Whether the files must be committed before more rows are written: they are large, or one is uploaded already."""
        size = sum(file.buffer.size for file in self._open.values())
        return bool(self._uploaded) or size >= FULL_BYTES or self._column_chunks >= _FULL_COLUMN_CHUNKS

    def write(self, rows: pa.RecordBatch) -> None:
        """Add rows to the files of their days. Use `count_writable` to stay within `MAX_DAYS_PER_WRITE` days."""
        for day, day_rows in _by_day(rows):
            file = self._file_for(day, rows.schema)
            file.writer.write_batch(day_rows)
            self._column_chunks += _count_leaves(pa.struct(rows.schema))
        self.rows += len(rows)
        self.errors.add(rows)

    def _file_for(self, day: int | None, schema: pa.Schema) -> _OpenFile:
        """Return the day's open file, and make it the most recently written one. This may upload another file."""
        if day in self._open and not self._open[day].schema.equals(schema):
            self._upload(day)  # A Parquet file has only one schema.
        if day in self._open:
            file = self._open.pop(day)
        else:
            if len(self._open) == MAX_OPEN_FILES:
                least_recent_day = next(iter(self._open))
                self._upload(least_recent_day)
            file = _OpenFile(schema)
        self._open[day] = file
        return file

    def finish(self) -> list[DataFile]:
        """Upload the open files, and return all files."""
        for day in list(self._open):
            self._upload(day)
        return self._uploaded

    def _upload(self, day: int | None) -> None:
        """Close and upload a day's open file, and record its description for the commit."""
        table = self._table
        file = self._open.pop(day)
        file.writer.close()
        location = table.loaded.location_provider().new_data_location(f"{uuid.uuid4()}.parquet")
        with (
            table.failures.translated(f"write a file of {table.name}"),
            table.loaded.io.new_output(location).create(overwrite=True) as output,
        ):
            while file.buffer.pieces:
                output.write(file.buffer.pieces.popleft())
        (footer,) = file.footers
        data_file = DataFile.from_args(
            content=DataFileContent.DATA,
            file_path=location,
            file_format=FileFormat.PARQUET,
            partition=Record(day),
            record_count=footer.num_rows,
            file_size_in_bytes=file.buffer.size,
            **column_metrics(footer, file.schema),
        )
        data_file.spec_id = table.metadata.default_spec_id
        self._uploaded.append(data_file)


def count_writable(rows: pa.RecordBatch) -> int:
    """Return the length of the longest prefix of `rows` that spans at most `MAX_DAYS_PER_WRITE` distinct days."""
    # This numbers the distinct days from 0, in the order of their first rows.
    day_numbers = pc.dictionary_encode(_days(rows), null_encoding="encode").indices
    first_excess: int = day_numbers.index(MAX_DAYS_PER_WRITE).as_py()
    return len(rows) if first_excess < 0 else first_excess


def _days(rows: pa.RecordBatch) -> pa.Array:
    """Return the day since 1970 of each row's timestamp."""
    times_us = rows["timestamp"].cast(pa.int64())
    # Arrow's division rounds towards zero, but a day before 1970 must be rounded down.
    days = pc.divide(times_us, _US_PER_DAY)
    was_rounded_up = pc.less(times_us, pc.multiply(days, _US_PER_DAY))
    return pc.subtract(days, was_rounded_up.cast(pa.int64()))


def _by_day(rows: pa.RecordBatch) -> Iterator[tuple[int | None, pa.RecordBatch]]:
    days = _days(rows)
    distinct = days.unique().to_pylist()
    if len(distinct) == 1:
        yield distinct[0], rows
        return
    for day in distinct:
        yield day, rows.filter(days.is_null() if day is None else pc.equal(days, day))


def _count_leaves(data_type: pa.DataType) -> int:
    """Return the number of Parquet columns that a type needs."""
    if data_type.num_fields == 0:
        return 1
    return sum(_count_leaves(data_type.field(index).type) for index in range(data_type.num_fields))
