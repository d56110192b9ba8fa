"""Decodes whole columns of keys or values into Arrow arrays, for `strandline.read` and `strandline export`.

A *column* is the keys or the values of many records, as one binary Arrow array. All columns of a read must decode to
the same Arrow type, so `ColumnDecoder` chooses that type once, before the first column:

| the data is | its type comes from |
|---|---|
| bytes, text, an integer or a UUID (the *plain* formats) | the format that the user named |
| written with a schema registry | all versions of the topic's subject, and the schemas of the sample |
| JSON | the user's `schema`, or else the values in the sample |

The *sample* is the first records of the topic. A record keeps the fields that fit the type. Any other field gives an
error in its own row, and does not fail the read.
This module needs pyarrow, so other commands must not import it.
"""

import functools
from collections.abc import Callable
from typing import Final, Literal, Self

import pyarrow as pa

from strandline_client.schemas.codec import MAX_RECORD_BYTES, schema_id_of
from strandline_client.schemas.columnar import differences, field_names, spark
from strandline_client.schemas.columnar.client import ColumnWorker
from strandline_client.schemas.columnar.model import DecodedColumn, Group, Leniency, Sample
from strandline_client.schemas.columnar.plain import BYTES, PLAIN_TYPES, decode_plain
from strandline_client.schemas.columnar.shapes import Shape, arrow_type
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.registry import Registry

__all__ = ["FORMATS", "SAMPLE_RECORDS", "ColumnDecoder", "DecodedColumn", "Sample", "check_options"]

JSON: Final = "json"
FORMATS: Final = (*PLAIN_TYPES, JSON)
SAMPLE_RECORDS: Final = 10_000
"""How many records determine a type that neither the caller nor the registry gives."""
SAMPLE_BYTES: Final = 32 << 20
"""A sample also ends when it has reached this size."""
_MAX_WARNINGS: Final = 20


class ColumnDecoder:
    """Decodes the keys or the values of one topic. Its methods block, are thread-safe, and raise SchemaError.

    The constructor fixes `type`. `close` only stops the worker process, and a later `decode` starts another one. So a
    reader can keep one decoder for all its streams, and close it whenever a stream ends.
    """

    def __init__(
        self,
        topic: str,
        part: Literal["key", "value"],
        format_name: str | None = None,
        *,
        registry: Registry | None = None,
        schema: pa.Schema | pa.DataType | None = None,
        sample: Sample = tuple,  # Calling `tuple` gives an empty sample.
        ignore_unknown_fields: bool = False,
        spark_types: bool = False,
    ) -> None:
        """Choose the type of the column.

        `format_name` is one of `FORMATS`, or None if the user chose none. With None or `json`, the `registry` decodes
        the column if it has the topic's subject, or if the sample has schema ids. Otherwise None means `bytes`.
        `schema` is the type of JSON. `sample` is called at most once, in this thread, and only if it is needed.
        The registry's client runs an event loop, so the calling thread must not have a running one.
        """
        check_options(part, format_name, schema)
        self._worker = ColumnWorker(Leniency(ignore_unknown_fields, cuts_nanoseconds=spark_types))
        self.warnings: list[str] = []
        """What the user should know about the names in `type`."""
        self._plain_format = format_name or BYTES
        self._decode_typed: Callable[[pa.Array], DecodedColumn] | None = None
        """Decodes JSON or the records of a registry. It is None for a plain format."""
        self.type: pa.DataType = PLAIN_TYPES.get(self._plain_format)
        """The type of every array of values that `decode` returns."""
        if format_name in PLAIN_TYPES:
            return
        read_sample = functools.cache(lambda: _first_records(sample))
        try:
            json_shape = None if schema is None else _shape_of(schema)
            if registry is not None:
                self._use_registry_if_it_has_schemas(registry, topic, part, read_sample(), json_shape)
            if self._decode_typed is None and (format_name == JSON or json_shape is not None):
                self._use_json(json_shape or self._infer_json(read_sample()))
        except BaseException:
            self.close()
            raise
        if spark_types:
            self._use_spark_types()
        # Some readers cannot tell `id` from `ID`, so such fields are renamed. `decode` renames its arrays to match.
        self.type = field_names.with_distinct_names(self.type)
        self.warnings += field_names.describe_renamed(self.type, part)
        if len(self.warnings) > _MAX_WARNINGS:
            omitted_count = len(self.warnings) - _MAX_WARNINGS
            self.warnings[_MAX_WARNINGS:] = [f"{omitted_count} more fields of {part} are renamed or united"]

    @property
    def is_decoding(self) -> bool:
        """Whether a row can have an error. Otherwise `decode` returns the bytes unchanged."""
        return self._decode_typed is not None or self._plain_format != BYTES

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def decode(self, column: pa.Array) -> DecodedColumn:
        """Decode a binary array. Bad data is an error in its row, but an unavailable registry raises SchemaError."""
        column = _to_binary(column)
        if self._decode_typed is None:
            return decode_plain(column, self._plain_format)
        if column.null_count == len(column):
            return DecodedColumn.without_errors(pa.nulls(len(column), self.type))
        values, errors = self._decode_typed(column)
        return DecodedColumn(field_names.rename(values, self.type), errors)

    def close(self) -> None:
        """Stop the worker process, if it is running."""
        self._worker.stop()

    def _use_registry_if_it_has_schemas(
        self, registry: Registry, topic: str, part: str, sample: pa.Array, json_shape: Shape | None
    ) -> None:
        """Set `type` and the decoding function, if the registry knows the topic's subject or a schema id in the sample.

        Otherwise both stay unchanged, so that the caller falls back to JSON or bytes.
        """
        from strandline_client.schemas.columnar.catalog import Catalog
        from strandline_client.schemas.columnar.registered import RegisteredColumns

        catalog = Catalog(registry, f"{topic}-{part}")
        groups, rejected = catalog.group(sample)
        if catalog.versions or groups:
            registered = RegisteredColumns(catalog, self._worker, groups, json_shape)
            self.type = arrow_type(registered.shape)
            self._decode_typed = registered.decode
            self.warnings += differences.describe(registered.versions, registered.shape, part)
            return
        # The registry knows none of these records. If most values still begin with a schema id, the user has probably
        # named the wrong registry, and should get an error instead of raw bytes. Keys are exempt, because they are often
        # binary numbers, which can look like a schema id by chance.
        has_ids = [schema_id_of(data) is not None for data in sample.to_pylist()]
        do_most_have_ids = sum(has_ids) > len(has_ids) / 2
        if part == "value" and do_most_have_ids:
            first_reason = rejected.reasons[has_ids.index(True)]
            raise SchemaError(
                f"{registry.url} has no schema for the values of {topic} ({first_reason}); "
                "check the URL, or read the values as bytes"
            )

    def _use_spark_types(self) -> None:
        from strandline_client.schemas.columnar import casts

        decode = self._decode_typed
        if decode is not None:
            readable = casts.with_scalar_types(self.type, spark.readable_type)
            self.type = readable
            self._decode_typed = lambda column: casts.cast(decode(column), readable)

    def _infer_json(self, sample: pa.Array) -> Shape:
        try:
            return self._worker.infer_json(sample, [])
        except SchemaError as error:
            raise SchemaError(f"the type of the JSON cannot be inferred ({error}); pass a schema") from None

    def _use_json(self, shape: Shape) -> None:
        self.type = arrow_type(shape)
        self._decode_typed = functools.partial(_decode_json, self._worker, shape)


def check_options(part: str, format_name: str | None, schema: pa.Schema | pa.DataType | None) -> None:
    """Raise SchemaError for options of `ColumnDecoder` that are wrong for every topic."""
    if format_name not in (None, *FORMATS):
        raise SchemaError(f"{part}s can be read as {', '.join(FORMATS)}, but not as {format_name!r}")
    if schema is None:
        return
    if format_name in PLAIN_TYPES:
        raise SchemaError(f"`schema` is only for JSON, but the {part}s are read as {format_name}")
    _shape_of(schema)


def _decode_json(worker: ColumnWorker, shape: Shape, column: pa.Array) -> DecodedColumn:
    """Decode a column of JSON. The worker accepts no nulls, so tombstones are removed first and put back afterwards."""
    if not column.null_count:
        return worker.decode_json(column, shape, shape)
    import pyarrow.compute as pc

    group = Group(pc.indices_nonzero(column.is_valid()), worker.decode_json(column.drop_null(), shape, shape))
    return DecodedColumn.interleave(len(column), [group])


def _shape_of(schema: pa.Schema | pa.DataType) -> Shape:
    """Return the user's `schema` as a shape, the form of a type that the decoders use. Raises SchemaError."""
    from strandline_client.schemas.columnar.json_values import shape_of

    if not isinstance(schema, pa.Schema | pa.DataType):
        raise SchemaError(
            f"`schema` must be a pyarrow.Schema or pyarrow.DataType, not {type(schema).__name__}"
        )
    return shape_of(pa.struct(schema) if isinstance(schema, pa.Schema) else schema)


def _to_binary(column: pa.Array) -> pa.Array:
    return column if column.type == pa.binary() else column.cast(pa.binary())


def _first_records(sample: Sample) -> pa.Array:
    """Return the first keys or values that are not tombstones, within the limits of a sample."""
    records: list[bytes] = []
    size = 0
    for column in sample():
        missing_count = SAMPLE_RECORDS - len(records)
        candidates = _to_binary(column).drop_null()[:missing_count]
        for data in candidates.to_pylist():
            if len(data) <= MAX_RECORD_BYTES and size < SAMPLE_BYTES:
                records.append(data)
                size += len(data)
        if len(records) >= SAMPLE_RECORDS or size >= SAMPLE_BYTES:
            break
    return pa.array(records, pa.binary())
