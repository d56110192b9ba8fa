"""Reads the fixed ranges of a topic as decoded rows, as often as the caller wants.

Arrow consumers need the schema before the first row. `TopicReader` therefore works in two steps. Its constructor
resolves the offsets, and determines the types of keys and values, from a sample of records if necessary. Each call of
`stream` then opens the source again and reads those offsets. A key or value that is not decoded completely gets a message
in the column `error`, and its bytes are kept in `raw_key` or `raw`.

Opening a stream costs nothing, because a query engine may open several and read one. Partitions take turns, so that
retention does not delete the oldest records of one while the reader finishes another. A stream works one chunk ahead, and
a chunk ends at 16 MiB after decompression.
"""

from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import aclosing, closing, contextmanager
from functools import partial
from typing import Literal, NamedTuple

import orjson
import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.errors import CommandError
from strandline_client.reading.source import OpenSource
from strandline_client.schemas.columns import ColumnDecoder, DecodedColumn
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.registry import Registry
from strandline_workers.export import background, rows
from strandline_workers.export.ranges import Plan, Selection, make_plan
from strandline_workers.export.rows import Chunk

Part = Literal["key", "value"]


class Decoding(NamedTuple):
    """How to decode keys and values. See `ColumnDecoder`."""

    keys: str | None = None
    values: str | None = None
    key_schema: pa.Schema | pa.DataType | None = None
    value_schema: pa.Schema | pa.DataType | None = None
    registry: Registry | None = None
    ignore_unknown_fields: bool = False
    spark_types: bool = False


class TopicReader:
    """The constructor fixes the ranges and the schema. It and the streams raise CommandError and ClickException.

    The constructor's thread must not have a running event loop.
    """

    def __init__(self, open_source: OpenSource, selection: Selection, decoding: Decoding) -> None:
        self._open_source = open_source
        self.plan: Plan = background.run(partial(self._make_plan, selection))
        self._key_decoder = self._open_decoder("key", decoding.keys, decoding.key_schema, decoding)
        self._value_decoder = self._open_decoder("value", decoding.values, decoding.value_schema, decoding)
        self.schema: pa.Schema = self._make_schema()
        self.warnings = [*self.plan.warnings, *self._key_decoder.warnings, *self._value_decoder.warnings]
        """What the user should know about the ranges and the schema."""

    async def _make_plan(self, selection: Selection) -> Plan:
        async with self._open_source() as source:
            return await make_plan(source, selection)

    def _open_decoder(
        self,
        part: Part,
        format_name: str | None,
        schema: pa.Schema | pa.DataType | None,
        decoding: Decoding,
    ) -> ColumnDecoder:
        with closing(self._sample(part)) as sample, _schema_errors():
            topic = self.plan.snapshot.topic
            decoder = ColumnDecoder(
                topic,
                part,
                format_name,
                registry=decoding.registry,
                schema=schema,
                sample=lambda: sample,
                ignore_unknown_fields=decoding.ignore_unknown_fields,
                spark_types=decoding.spark_types,
            )
        decoder.close()  # A reader that is not streaming holds no process.
        return decoder

    def _sample(self, part: Part) -> Generator[pa.Array]:
        with closing(background.iterate(self._read_raw([]))) as chunks:
            for chunk in chunks:
                yield chunk.rows[part]

    def _make_schema(self) -> pa.Schema:
        types = {"key": self._key_decoder.type, "value": self._value_decoder.type}
        fields = [field.with_type(types.get(field.name, field.type)) for field in rows.SCHEMA]
        fields.append(pa.field("raw", pa.binary()))
        if self._key_decoder.is_decoding:
            fields.append(pa.field("raw_key", pa.binary()))
        snapshot = self.plan.snapshot
        ranges = {
            str(partition): [offsets.start, offsets.stop] for partition, offsets in self.plan.ranges.items()
        }
        metadata = {
            "strandline.cluster_id": snapshot.cluster_id,
            "strandline.topic": snapshot.topic,
            "strandline.topic_id": str(snapshot.topic_id),
            "strandline.ranges": orjson.dumps(ranges),
        }
        return pa.schema(fields, metadata)

    def stream(self, warn: Callable[[str], None]) -> Generator[Chunk]:
        """Read the ranges again. Nothing happens before the first chunk is requested, and any thread may request one.

        After the last chunk, `warn` receives a message if a restore or a mirror may have left out records.
        """
        warnings: list[str] = []
        with (
            self._key_decoder,
            self._value_decoder,
            closing(background.iterate(self._read_raw(warnings))) as chunks,
        ):
            for raw_rows, offsets_read in chunks:
                # Decoding may query the registry, whose client runs its own event loop.
                decoded_rows = background.call_outside_loop(partial(self._decode, raw_rows))
                yield Chunk(decoded_rows, offsets_read)
        for warning in warnings:
            warn(warning)

    async def _read_raw(self, warnings: list[str]) -> AsyncGenerator[Chunk]:
        """Yield the rows before decoding, and then append to `warnings`."""
        snapshot = self.plan.snapshot
        fillers = rows.Fillers()
        async with self._open_source() as source:
            excerpts = source.read(snapshot, self.plan.ranges)
            async with aclosing(rows.to_chunks(snapshot.topic, excerpts, fillers=fillers)) as chunks:
                async for chunk in chunks:
                    yield chunk
            if fillers.offset_count == 0:
                return
            is_compacted = await source.is_compacted(snapshot)
            if not is_compacted:  # Fillers are normal after compaction.
                warnings.append(fillers.warning())

    def _decode(self, raw_rows: pa.RecordBatch) -> pa.RecordBatch:
        with _schema_errors():
            keys = self._key_decoder.decode(raw_rows["key"])
            values = self._value_decoder.decode(raw_rows["value"])
        columns = decoded_columns(raw_rows, keys, values, has_raw_key=self._key_decoder.is_decoding)
        return pa.record_batch(list(columns.values()), schema=self.schema)


def decoded_columns(
    raw_rows: pa.RecordBatch, keys: DecodedColumn, values: DecodedColumn, *, has_raw_key: bool
) -> dict[str, pa.Array]:
    """Return the columns of the rows with their decoded keys and values, and with the bytes of those that failed."""
    columns = dict(zip(raw_rows.schema.names, raw_rows.columns, strict=True))
    columns["key"], columns["value"] = keys.values, values.values
    columns["error"] = _join_errors(values.errors, _prefixed("key", keys.errors), raw_rows["error"])
    columns["raw"] = _where_failed(raw_rows["value"], values.errors)
    if has_raw_key:
        columns["raw_key"] = _where_failed(raw_rows["key"], keys.errors)
    return columns


@contextmanager
def _schema_errors() -> Iterator[None]:
    try:
        yield
    except SchemaError as error:
        raise CommandError(str(error)) from None


def _prefixed(part: Part, errors: pa.Array) -> pa.Array:
    if errors.null_count == len(errors):
        return errors
    return pc.binary_join_element_wise(part, errors, ": ")


def _join_errors(first: pa.Array, *others: pa.Array) -> pa.Array:
    """Return each row's errors as one text, or null if it has none."""
    joined = first
    for errors in others:
        if errors.null_count < len(errors):
            both = pc.binary_join_element_wise(joined, errors, "; ")  # null unless a row has both errors
            joined = pc.coalesce(both, joined, errors)
    return joined


def _where_failed(raw: pa.Array, errors: pa.Array) -> pa.Array:
    """Return the bytes of the rows that have an error, and null for the others."""
    if errors.null_count == len(errors):
        return pa.nulls(len(raw), pa.binary())
    return pc.if_else(errors.is_valid(), raw, None)
