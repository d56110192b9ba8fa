"""Finds the schema for each row of a column, and groups the rows by schema so that each group can be decoded at once.

Each key or value begins with a five-byte *header* that has its schema id. Most ids are versions of the topic's subject,
which a `Catalog` fetches when it is created. It looks up any other id when a record first has it.

The catalog keeps every schema that it has found, and every id that the registry lacks, for the whole read. A record is
therefore decoded in the same way each time, even if the registry changes in the meantime.
"""

import threading
from collections.abc import Iterator
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.schemas.codec import HEADER_BYTES, schema_id_of
from strandline_client.schemas.model import Schema, SchemaError
from strandline_client.schemas.registry import Registry, ServerError, UnavailableError

MAX_LOOKUPS: Final = 200
"""How many ids that are not versions of the subject are looked up in the registry.

In damaged data, every record may seem to have another id, and each would cost a request.
"""


class Catalog:
    """The schemas for one subject's records. The methods are thread-safe, and raise SchemaError if the registry fails."""

    def __init__(self, registry: Registry, subject: str) -> None:
        self.subject = subject
        self._registry = registry
        self._lock = threading.Lock()
        self.versions = registry.versions(subject)
        """The subject's schemas, from the oldest to the latest."""
        self._schemas = {schema.id: schema for schema in self.versions}
        self._failures: dict[int, str] = {}
        """Why the records with each of these ids are errors."""
        self._lookup_count = 0

    def group(self, column: pa.Array) -> tuple[list[SchemaRows], Rejected]:
        """Return the rows of a column grouped by schema, and the rows that have no usable schema.

        Null rows (tombstones) are in neither result. New ids are looked up in the registry.
        """
        headers = pc.binary_slice(column, 0, HEADER_BYTES)
        counts = pc.value_counts(headers.drop_null())
        # The number of lookups is limited. The most frequent ids go first, so that the stray ids of damaged records
        # cannot use up the lookups before the real ids get one.
        by_frequency = pc.array_sort_indices(counts.field("counts"), "descending")
        distinct = counts.field("values").take(by_frequency)
        schemas: dict[bytes, Schema] = {}
        reasons: list[str | None] = []  # One entry for each distinct header.
        for header in distinct.to_pylist():
            try:
                schemas[header] = self._schema_for(header)
                reasons.append(None)
            except _BadIdError as error:
                reasons.append(str(error))
        groups = list(_rows_by_schema(column, headers, schemas))
        # Give each row the reason of its header. It is null for a row that has a schema, and for a tombstone.
        header_of_row = pc.index_in(headers, distinct)
        errors = pa.array(reasons, pa.string()).take(header_of_row)
        return groups, Rejected(pc.indices_nonzero(errors.is_valid()), errors.drop_null())

    def reject(self, schema: Schema, reason: str) -> None:
        """Record that a schema cannot be used, so that `group` rejects its rows with this reason from now on.

        Otherwise the worker would try to compile the schema again for each column.
        """
        with self._lock:
            self._failures[schema.id] = reason

    def _schema_for(self, header: bytes) -> Schema:
        schema_id = schema_id_of(header)
        if schema_id is None:
            raise _BadIdError("it does not begin with a schema id")
        with self._lock:
            if schema_id not in self._schemas and schema_id not in self._failures:
                self._look_up(schema_id)
            if schema_id in self._failures:
                raise _BadIdError(self._failures[schema_id])
            return self._schemas[schema_id]

    def _look_up(self, schema_id: int) -> None:
        """Fetch a schema into `_schemas`, or store in `_failures` why it cannot be fetched. The caller holds the lock."""
        if self._lookup_count >= MAX_LOOKUPS:
            raise _BadIdError(
                f"schema {schema_id} is not a version of {self.subject}, and only {MAX_LOOKUPS} other ids are looked up"
            )
        try:
            self._schemas[schema_id] = self._registry.by_id(schema_id, self.subject)
        except UnavailableError, ServerError:
            raise  # The registry is at fault and not the record, so the read fails instead of marking good rows as bad.
        except SchemaError as error:
            self._failures[schema_id] = str(error)
        self._lookup_count += 1


class _BadIdError(Exception):
    """The records with this header cannot be decoded."""


class SchemaRows(NamedTuple):
    """The rows of a column that have one schema."""

    schema: Schema
    rows: pa.Array
    """The positions of the rows in the column."""
    data: pa.Array
    """The bytes after the schema id."""


class Rejected(NamedTuple):
    """The rows of a column that have no usable schema."""

    rows: pa.Array
    """The positions of the rows in the column."""
    reasons: pa.Array
    """The error message for each of `rows`."""


def _rows_by_schema(
    column: pa.Array, headers: pa.Array, schemas: dict[bytes, Schema]
) -> Iterator[SchemaRows]:
    for header, schema in schemas.items():
        rows = pc.indices_nonzero(pc.equal(headers, pa.scalar(header, pa.binary())))
        records = column if len(rows) == len(column) else column.take(rows)
        yield SchemaRows(schema, rows, pc.binary_replace_slice(records, 0, HEADER_BYTES, b""))
