"""Runs `ColumnDecoder` without a process or a socket. Requests and responses still pass through `marshal`."""

import json
import marshal
from collections.abc import Sequence
from typing import Any, NamedTuple
from unittest import mock

import pyarrow as pa
from tests.harness.schemas.schema_registry import RegistryContents

from strandline_client.schemas import codec, worker
from strandline_client.schemas.columns import ColumnDecoder
from strandline_client.schemas.model import Format, SchemaError, reason_of
from strandline_client.schemas.registry import Registry

SUBJECT = "orders-value"


class InProcessWorker(codec.Worker):
    def __init__(self) -> None:
        super().__init__()
        self._formats: dict[int, Format] = {}

    def call(self, cpu_s: float, *request: Any) -> Any:
        try:
            response = worker.handle_request(self._formats, *marshal.loads(marshal.dumps(request)))
        except Exception as error:
            raise SchemaError(reason_of(error)) from error
        return marshal.loads(marshal.dumps(response))


class MemoryRegistry(Registry, RegistryContents):
    """The real client, whose requests go straight to the contents."""

    def __init__(self) -> None:
        Registry.__init__(self, "http://registry.invalid")
        RegistryContents.__init__(self)
        self.paths: list[str] = []
        self.status: int | None = None
        """The status of every response, if it is set."""

    async def _request(self, path: str, timeout_s: float) -> tuple[int, bytearray]:
        self.paths.append(path)
        status, body = self.respond(path, None)
        return self.status or status, bytearray(json.dumps(body).encode())


class Row(NamedTuple):
    value: Any
    error: str | None = None


def open_decoder(
    format_name: str | None = None, sample: Sequence[bytes | None] = (), part: Any = "value", **options: Any
) -> ColumnDecoder:
    with mock.patch.object(codec, "Worker", InProcessWorker):
        return ColumnDecoder(
            "orders", part, format_name, sample=lambda: [pa.array(sample, pa.binary())], **options
        )


def rows(decoder: ColumnDecoder, records: Sequence[bytes | None]) -> list[Row]:
    """Decode a column, and check what holds for every result."""
    # A slice has an offset into its buffers, which code that reads the buffers must not forget.
    values, errors = decoder.decode(pa.array([b"before", *records, b"after"], pa.binary())[1:-1])
    values.validate(full=True)
    assert (values.type, errors.type) == (decoder.type, pa.string())
    found = [Row(*row) for row in zip(_to_python(values), errors.to_pylist(), strict=True)]
    for record, row in zip(records, found, strict=True):
        assert record is not None or row == Row(None)
    return found


def _to_python(values: pa.Array) -> list[Any]:
    """Return times in nanoseconds as numbers, because Python's types cannot hold them."""

    def without_nanoseconds(data_type: pa.DataType) -> pa.DataType:
        if pa.types.is_struct(data_type):
            return pa.struct([(field.name, without_nanoseconds(field.type)) for field in data_type])
        if pa.types.is_map(data_type):
            return pa.map_(data_type.key_type, without_nanoseconds(data_type.item_type))
        if pa.types.is_list(data_type):
            return pa.list_(without_nanoseconds(data_type.value_type))
        return pa.int64() if getattr(data_type, "unit", "") == "ns" else data_type

    if "[ns" in str(values.type):
        values = values.view(without_nanoseconds(values.type))
    found = []
    for value in values:
        try:
            found.append(value.as_py(maps_as_pydicts="strict"))
        except OverflowError:  # a date after the year 9999
            found.append(pa.repeat(value, 1).to_string())
    return found
