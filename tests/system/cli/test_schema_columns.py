"""Columns are decoded in the real worker process, under its limits."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pytest
from tests.harness.schemas.schema_registry import FakeRegistry, framed

from strandline_client.schemas import codec
from strandline_client.schemas.columnar import client
from strandline_client.schemas.columns import ColumnDecoder
from strandline_client.schemas.model import LimitError, SchemaError
from strandline_client.schemas.registry import Registry

NULLS = {"type": "array", "items": "null"}
INNER = {
    "type": "record",
    "name": "Inner",
    "fields": [{"name": "nulls", "type": NULLS}, {"name": "next", "type": ["null", "Inner"]}],
}
ROW = {
    "type": "record",
    "name": "Row",
    "fields": [{"name": "id", "type": "int"}, {"name": "inner", "type": INNER}],
}
ENDLESS = b"\0\xfe" + b"\xff" * 7 + b"\x7f"
"""A Row whose array declares 2 to the power of 62 nulls. In a recursive type, only the process's limits stop that."""


def test_a_record_that_exceeds_a_limit_is_an_error_and_many_of_them_fail_the_read(monkeypatch):
    with FakeRegistry() as registry:
        schema_id = registry.register("rows-value", ROW)
        with ColumnDecoder("rows", "value", registry=Registry(registry.url)) as decoder:
            records = [framed(schema_id, bytes([2 * number, 0, 0])) for number in range(4)]
            records[1] = framed(schema_id, ENDLESS)
            records[2] += bytes(codec.MAX_RECORD_BYTES)
            monkeypatch.setattr(codec, "RECORD_CPU_S", 0.3)
            values, errors = decoder.decode(pa.array(records))
            assert [value and value["id"] for value in values.to_pylist()] == [0, None, None, 3]
            assert "it needs" in errors[1].as_py()
            assert "larger than 8 MiB" in errors[2].as_py()
            monkeypatch.setattr(client, "MAX_OVERRUNS", 1)
            with pytest.raises(LimitError, match="too many records exceed the limits"):
                decoder.decode(pa.array([records[1]] * 100))


def test_a_registry_that_becomes_unusable_fails_the_read():
    with FakeRegistry() as registry:
        own, other = registry.register("rows-value", '"long"'), registry.register("other", '"int"')
        decoder = ColumnDecoder("rows", "value", registry=Registry(registry.url))
        registry.authorization = "Basic changed"
        with decoder:
            assert decoder.decode(pa.array([framed(own, b"\2")])).values.to_pylist() == [1]
            with pytest.raises(SchemaError, match="requires a valid user name"):
                decoder.decode(pa.array([framed(other, b"\2")]))


def test_streams_share_a_decoder_and_may_close_it_at_any_time():
    def read(stream: int) -> None:
        for start in range(stream * 1000, stream * 1000 + 1000, 100):
            numbers = list(range(start, start + 100))
            assert (
                decoder.decode(pa.array([b"%d" % number for number in numbers])).values.to_pylist() == numbers
            )
        decoder.close()

    with ColumnDecoder("rows", "value", schema=pa.int64()) as decoder, ThreadPoolExecutor(3) as threads:
        list(threads.map(read, range(3)))


def test_after_an_interrupt_a_column_does_not_get_the_previous_response(monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    with ColumnDecoder("rows", "value", schema=pa.int64()) as decoder:
        with monkeypatch.context() as patch:
            patch.setattr(codec.marshal, "load", interrupt)
            with pytest.raises(KeyboardInterrupt):
                decoder.decode(pa.array([b"1"]))
        assert decoder.decode(pa.array([b"2"])).values.to_pylist() == [2]


def test_single_records_are_decoded_without_pyarrow():
    program = """
import sys
sys.modules.update(pyarrow=None, ptars=None)
import strandline_cli.commands.console, strandline_cli.commands.consume, strandline_cli.commands.produce
from strandline_client.schemas import avro, json_schema, protobuf, worker
formats = {}
worker.handle_request(formats, "load", 0, (1, "AVRO", '"int"'), ".")
assert worker.handle_request(formats, "decode", 0, bytes([14])) == (b"7", "")
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
