"""Finds the schemas of a column: the versions of its subject, and those that its records name.

Every result is kept for the whole read, so all streams decode a record in the same way.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_cli.schemas.codec import HEADER_BYTES, schema_id_of
from strandline_cli.schemas.model import Schema, SchemaError
from strandline_cli.schemas.registry import Registry, ServerError, UnavailableError

MAX_LOOKUPS: Final = 200
"""The limit for ids that are not versions of the subject. In damaged data, every record may seem to have another id."""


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
        """Split the rows of a column by their schemas. Tombstones are in no group."""
        headers = pc.binary_slice(column, 0, HEADER_BYTES)
        counts = pc.value_counts(headers.drop_null())
        # The most frequent ids are looked up first, so that damaged records do not use up their lookups.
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
        header_of_row = pc.index_in(headers, distinct)
        errors = pa.array(reasons, pa.string()).take(header_of_row)
        return groups, Rejected(pc.indices_nonzero(errors.is_valid()), errors.drop_null())

    def reject(self, schema: Schema, reason: str) -> None:
        """Make the records of a schema errors, so that it is not compiled again for each column."""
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
        if self._lookup_count >= MAX_LOOKUPS:
            raise _BadIdError(
                f"schema {schema_id} is not a version of {self.subject}, and only {MAX_LOOKUPS} other ids are looked up"
            )
        try:
            self._schemas[schema_id] = self._registry.by_id(schema_id, self.subject)
        except (UnavailableError, ServerError):
            raise
        except SchemaError as error:
            self._failures[schema_id] = str(error)
        self._lookup_count += 1


class _BadIdError(Exception):
    """The records with this header cannot be decoded."""


class SchemaRows(NamedTuple):
    """The rows of a column that have one schema."""

    schema: Schema
    rows: pa.Array
    data: pa.Array
    """The bytes after the schema id."""


class Rejected(NamedTuple):
    """The rows of a column that have no usable schema."""

    rows: pa.Array
    reasons: pa.Array


def _rows_by_schema(
    column: pa.Array, headers: pa.Array, schemas: dict[bytes, Schema]
) -> Iterator[SchemaRows]:
    for header, schema in schemas.items():
        rows = pc.indices_nonzero(pc.equal(headers, pa.scalar(header, pa.binary())))
        records = column if len(rows) == len(column) else column.take(rows)
        yield SchemaRows(schema, rows, pc.binary_replace_slice(records, 0, HEADER_BYTES, b""))
