"""An Iceberg catalog for tests, and writers for it that run in the test's process."""

import contextlib
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyiceberg.table import Table

from strandline_client.kafka.endpoint import Endpoint
from strandline_cluster.model.table import TableIdentity, TableSpec, TableStatus
from strandline_workers.export import rows as export_rows
from strandline_workers.table.access import Access
from strandline_workers.table.catalog import open_catalog
from strandline_workers.table.checkpoint import BatchDigest, Checkpoint, Position
from strandline_workers.table.commit import Base, Commit, Outcome
from strandline_workers.table.converter import Converter
from strandline_workers.table.data_files import DataFiles
from strandline_workers.table.iceberg_table import IcebergTable
from strandline_workers.table.values import ValueDecoder
from strandline_workers.table.writer import write_table

NAME = "shop.orders"
IDENTITY = TableIdentity("shop", "orders")
NOW_MS = 1_800_000_000_000


def spec_of(topic: str = "orders", **fields: Any) -> TableSpec:
    """Return a spec from the fields of a manifest."""
    return TableSpec.from_manifest({"kind": "Table", "spec": {"topic": topic, "table": NAME, **fields}})


def raw_rows(
    values: list[bytes | None], first_offset: int = 0, times_ms: list[int | None] | None = None
) -> pa.RecordBatch:
    """Return the rows of partition 0 before decoding."""
    rows = [
        {
            "partition": 0,
            "offset": first_offset + index,
            "timestamp": None if time_ms is None else time_ms * 1000,
            "value": value,
            "headers": [],
        }
        for index, (value, time_ms) in enumerate(zip(values, times_ms or [NOW_MS] * len(values), strict=True))
    ]
    return pa.RecordBatch.from_pylist(rows, export_rows.SCHEMA)


class Lake:
    """A SQLite catalog and a warehouse in a folder, or the catalog with the given properties."""

    def __init__(self, folder: Path, server: str = "", properties: Mapping[str, str] | None = None) -> None:
        self.folder = folder
        self.properties = dict(
            properties or {"uri": f"sqlite:///{folder}/catalog.db", "warehouse": f"file://{folder}/warehouse"}
        )
        self.access = Access(lambda: Endpoint(server), lambda: self.properties)

    def write_once(self, spec: TableSpec, identity: TableIdentity = IDENTITY) -> TableStatus:
        return write_table(spec, identity, self.access, threading.Event(), lambda _: None, once=True)

    @contextlib.contextmanager
    def writing(self, spec: TableSpec) -> Iterator[list[TableStatus]]:
        """Run a writer in a thread, and yield the growing list of its reports."""
        stop, reports = threading.Event(), [TableStatus()]
        thread = threading.Thread(
            target=write_table, args=(spec, IDENTITY, self.access, stop, reports.append)
        )
        thread.start()
        try:
            yield reports
        finally:
            stop.set()
            thread.join()

    @contextlib.contextmanager
    def table(self, name: str = NAME) -> Iterator[Table]:
        """Yield the table as another engine sees it."""
        with contextlib.closing(open_catalog(self.properties)) as catalog:
            yield catalog.load_table(name)

    def rows(self, *columns: str, name: str = NAME) -> list[Any]:
        """Return one column, or tuples of several, in the order of partitions and offsets."""
        with self.table(name) as table:
            rows = table.scan().to_arrow().sort_by([("partition", "ascending"), ("offset", "ascending")])
        values = [rows[column].to_pylist() for column in columns]
        return values[0] if len(columns) == 1 else list(zip(*values, strict=True))

    def used_manifests(self) -> set[str]:
        """Return the locations of the manifests and manifest lists of all snapshots."""
        locations = set()
        with self.table() as table:
            for snapshot in table.snapshots():
                locations.add(snapshot.manifest_list)
                locations.update(manifest.manifest_path for manifest in snapshot.manifests(table.io))
        return locations

    def expire(self, *sequence_numbers: int) -> None:
        """Remove snapshots without deleting a file, even if that leaves a gap in the history."""
        with self.table() as table:
            ids = [old.snapshot_id for old in table.snapshots() if old.sequence_number in sequence_numbers]
            table.maintenance.expire_snapshots().by_ids(ids).commit()

    def files(self, pattern: str) -> set[str]:
        """Return the locations of the warehouse's files whose names match a pattern."""
        return {f"file://{path}" for path in self.folder.glob(f"warehouse/**/{pattern}")}


def prepare_commit(
    table: IcebergTable, spec: TableSpec, rows: pa.RecordBatch, now_ms: int = NOW_MS, partitions: int = 1
) -> Commit:
    """Write the rows of partition 0 to data files without a broker, and return their commit."""
    files = DataFiles(table)
    with contextlib.closing(ValueDecoder(spec, None)) as decoder:
        converter = Converter(spec, decoder, table.metadata)
        files.write(converter.convert(rows))
    last = rows["offset"][-1].as_py()
    positions = dict.fromkeys(range(partitions), Position(last + 1, BatchDigest(last, last, 0, 1, 0), now_ms))
    checkpoint = Checkpoint(IDENTITY, spec.topic, "id", positions, last + 1, 0, now_ms)
    return Commit(
        table, Base(table.checkpoint, table.metadata), converter.columns, files.finish(), checkpoint
    )


def prepare_next(table: IcebergTable, now_ms: int = NOW_MS) -> Commit:
    """Return the commit of the table's next record."""
    offset = table.checkpoint.positions[0].next_offset if table.checkpoint else 0
    return prepare_commit(table, spec_of(), raw_rows([b"x"], offset), now_ms)


def append(table: IcebergTable, count: int = 1, now_ms: int = NOW_MS) -> None:
    """Make `count` commits of one record each."""
    for _ in range(count):
        assert prepare_next(table, now_ms).attempt(now_ms) is Outcome.COMMITTED
