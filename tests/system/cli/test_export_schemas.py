"""Confluent's serializers write three versions of a schema, and DuckDB reads the same values from the exported file."""

import base64
import json
import struct
from datetime import UTC, date, datetime, time
from decimal import Decimal
from importlib import resources
from types import SimpleNamespace
from uuid import UUID

import duckdb
import pytest
from confluent_kafka import Producer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc
from tests.harness.cli.commands import invoke, strandline
from tests.harness.schemas import schema_records as confluent
from tests.harness.schemas.schema_registry import FakeRegistry
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import HANG_TIMEOUT_S

ID = UUID("0b7e3c1a-52f4-4d6e-9a01-7c5d2e8f6b33")
MOMENT = datetime(2026, 12, 24, 18, 0, 0, 123456, UTC)
MOMENT_MS = MOMENT.replace(microsecond=123000)
MICROS = 1_798_135_200_123_456
AMOUNT = Decimal("-123456789012345678901234567890123456.78")
BAD = b"\0\0\0"


def logical(kind: str, name: str, /, **more) -> dict:
    return {"type": kind, "logicalType": name, **more}


def record(name: str, fields: dict) -> dict:
    members = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": members}


def same(kind, value) -> tuple:
    return kind, value, value


# Each field has its type, the value for the serializer, and the value that DuckDB returns.
AVRO_FIELDS = {
    "flag": same("boolean", True),
    "single": same("float", 0.5),
    "data": same("bytes", b"\0\xff"),
    "code": same({"type": "fixed", "name": "Code", "size": 2}, b"\xfe\1"),
    "state": same({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, "PAID"),
    "tags": same({"type": "array", "items": ["null", "string"]}, ["é", None]),
    "stock": same({"type": "map", "values": "long"}, {"a": -(2**63)}),
    "choice": (["null", "int", "string"], "x", {"int": None, "string": "x"}),
    "chain": (record("Link", {"next": ["null", "Link"]}), {"next": {"next": None}}, '{"next":{"next":null}}'),
    "amount": same(logical("bytes", "decimal", precision=38, scale=2), AMOUNT),
    "price": same(logical("fixed", "decimal", name="Price", size=4, precision=9, scale=3), Decimal("-0.001")),
    "wide": (logical("bytes", "decimal", precision=60, scale=1), Decimal("1" * 50 + ".5"), "1" * 50 + ".5"),
    "scaled": (logical("bytes", "big-decimal"), b"\4\x07\xc6\4", "19.90"),
    "text_id": (logical("string", "uuid"), ID, str(ID)),
    "binary_id": (logical("fixed", "uuid", name="Id", size=16), ID.bytes, str(ID)),
    "day": same(logical("int", "date"), date(1969, 12, 31)),
    "time_ms": same(logical("int", "time-millis"), time(23, 59, 59, 999000)),
    "time_us": same(logical("long", "time-micros"), time(23, 59, 59, 999999)),
    "local_ms": same(logical("long", "local-timestamp-millis"), MOMENT_MS.replace(tzinfo=None)),
    "local_us": same(logical("long", "local-timestamp-micros"), MOMENT.replace(tzinfo=None)),
    "period": (
        logical("fixed", "duration", name="Period", size=12),
        struct.pack("<III", 1, 2, 2**32 - 1),
        {"months": 1, "days": 2, "milliseconds": 2**32 - 1},
    ),
}
# Python has no nanoseconds, and DuckDB needs pytz to return a time zone. These are compared as nanoseconds.
AVRO_MOMENTS = {
    "at_ms": (logical("long", "timestamp-millis"), MOMENT_MS, MICROS // 1000 * 10**6),
    "at_us": (logical("long", "timestamp-micros"), MOMENT, MICROS * 1000),
    "at_ns": same(logical("long", "timestamp-nanos"), MICROS * 1000 + 789),
    "local_ns": same(logical("long", "local-timestamp-nanos"), MICROS * 1000 + 789),
}
PROTO = """syntax = "proto3"; package shop;
import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
import "google/protobuf/wrappers.proto"; import "google/protobuf/struct.proto";
enum State { NEW = 0; PAID = 1; }
message Line { string sku = 1; sint32 change = 2; }
message Order { %s }"""
PROTO_FIELDS = {
    "big": ("uint64", str(2**64 - 1), 2**64 - 1),
    "single": same("float", 0.5),
    "data": ("bytes", "AP8=", b"\0\xff"),
    "state": same("State", "PAID"),
    "absent": same("optional string", None),
    "lines": same("repeated Line", [{"sku": "é", "change": -1}, {"sku": "", "change": 0}]),
    "stock": ("map<sfixed64, State>", {"-1": "NEW"}, {-1: "NEW"}),
    "count": same("google.protobuf.Int32Value", 0),
    "wait": ("google.protobuf.Duration", "-1.000000001s", -(10**9) - 1),
    "extra": ("google.protobuf.Struct", {"a": ["b", None]}, '{"a":["b",null]}'),
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with (
        DevCluster(tmp_path_factory.mktemp("export-schemas") / "data") as cluster,
        FakeRegistry() as registry,
        confluent.SchemaRegistryClient({"url": registry.url}) as client,
    ):
        yield SimpleNamespace(server=cluster.bootstrap, registry=registry, client=client)


def write(shop, topic: str, records: list[bytes | None]) -> None:
    strandline("topics", "create", topic, "--partitions", 1, "--server", shop.server)
    with Producer({"bootstrap.servers": shop.server, "enable.idempotence": True}) as producer:
        for value in records:
            producer.produce(topic, value)
        assert producer.flush(HANG_TIMEOUT_S) == 0


def export(shop, topic: str, versions: list[tuple], folder) -> duckdb.DuckDBPyRelation:
    """Write a value with each serializer, then a bad value and a tombstone. Return the file's decoded values."""
    context, file = SerializationContext(topic, MessageField.VALUE), folder / "out.parquet"
    write(shop, topic, [*(serialize(value, context) for serialize, value in versions), BAD, None])
    assert len(shop.registry.subjects[f"{topic}-value"]) == 3
    strandline("export", topic, file, "--server", shop.server, "--schema-registry", shop.registry.url)
    rows = duckdb.connect().read_parquet(str(file)).order('"offset"')
    assert rows.select("value is null, error, raw").fetchall() == [
        *[(False, None, None)] * len(versions),
        (True, "it does not begin with a schema id", BAD),
        (True, None, None),
    ]
    return rows.limit(len(versions)).select("unnest(value)")


def column(values: duckdb.DuckDBPyRelation, expression: str) -> list:
    return [value for (value,) in values.select(expression).fetchall()]


def test_avro_with_every_logical_type(shop, tmp_path):
    fields = AVRO_FIELDS | AVRO_MOMENTS
    kinds, written = ({name: field[index] for name, field in fields.items()} for index in (0, 1))
    versions = [
        ({"id": "int", "dropped": "string"}, {"id": 1, "dropped": "old"}),
        ({"id": "int", **kinds}, {"id": 2, **written}),
        ({**kinds, "id": "long"}, {"id": 2**63 - 1, **written}),
    ]
    serializers = [
        (confluent.AvroSerializer(shop.client, json.dumps(record("shop.Order", schema))), value)
        for schema, value in versions
    ]
    values = export(shop, "avro", serializers, tmp_path)
    assert values.select("id, dropped").fetchall() == [(1, "old"), (2, None), (2**63 - 1, None)]
    for name, (_, _, expected) in fields.items():
        expression = f"epoch_ns({name})" if name in AVRO_MOMENTS else name
        assert column(values, expression) == [None, expected, expected], name


def message_class(registry: FakeRegistry, fields: str, folder):
    (folder / "shop.proto").write_text(PROTO % fields)
    includes = f"-I{folder}", f"-I{resources.files('grpc_tools') / '_proto'}"
    assert protoc.main(["protoc", *includes, "--include_imports", f"-o{folder}/set", "shop.proto"]) == 0
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString((folder / "set").read_bytes()).file:
        pool.Add(file)
    registry.proto_texts[base64.b64encode(pool.FindFileByName("shop.proto").serialized_pb).decode()] = (
        PROTO % fields
    )
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


def test_protobuf_with_the_well_known_types(shop, tmp_path):
    declared = "google.protobuf.Timestamp created = 3;" + "".join(
        f"{kind} {name} = {number};" for number, (name, (kind, _, _)) in enumerate(PROTO_FIELDS.items(), 4)
    )
    written = {name: field[1] for name, field in PROTO_FIELDS.items()} | {
        "created": "2026-12-24T18:00:00.123456789Z"
    }
    versions = [
        ("int32 id = 1; string dropped = 2;", {"id": 1, "dropped": "old"}),
        (f"int32 id = 1; {declared}", {"id": 2, **written}),
        (f"{declared} int64 id = 1;", {"id": str(2**63 - 1), **written}),
    ]
    serializers = []
    for fields, value in versions:
        kind = message_class(shop.registry, fields, tmp_path)
        serializers.append(
            (confluent.ProtobufSerializer(kind, shop.client), json_format.ParseDict(value, kind()))
        )
    values = export(shop, "protobuf", serializers, tmp_path)
    assert values.select("id, dropped").fetchall() == [(1, "old"), (2, None), (2**63 - 1, None)]
    assert column(values, "epoch_ns(created)") == [None, *[MICROS * 1000 + 789] * 2]
    for name, (_, _, expected) in PROTO_FIELDS.items():
        assert column(values, name) == [None, expected, expected], name


def test_json_schema(shop, tmp_path):
    integer, text = {"type": "integer"}, {"type": "string", "format": "date-time"}
    lines = {"type": "array", "items": {"type": "object", "properties": {"price": {"type": "number"}}}}
    versions = [
        ({"id": integer, "created": text}, {"id": 2**63 - 1, "created": "2026-12-24T18:00:00Z"}),
        ({"id": integer, "lines": lines}, {"id": 2, "lines": [{"price": 2}, {"price": 2.7}]}),
        ({"id": integer, "code": {"oneOf": [integer, text]}}, {"id": 3, "code": 7}),
    ]
    serializers = [
        (
            confluent.JSONSerializer(json.dumps({"title": "Order", "properties": properties}), shop.client),
            value,
        )
        for properties, value in versions
    ]
    assert export(shop, "json", serializers, tmp_path).fetchall() == [
        (2**63 - 1, "2026-12-24T18:00:00Z", None, None),
        (2, None, [{"price": 2}, {"price": 2.7}], None),
        (3, None, None, {"string": None, "long": 7}),
    ]


def test_an_export_is_the_schema_of_the_next_one_even_for_json_text(shop, tmp_path):
    write(shop, "mixed", [b'{"id":1,"any":[1]}', b'{"id":2,"any":"x"}', b'{"id":3,"any":4.50}'])
    first, second = tmp_path / "first.parquet", tmp_path / "second.parquet"
    options = ("--values", "json", "--server", shop.server)
    strandline("export", "mixed", first, "--to", 2, *options)
    strandline("export", "mixed", second, "--schema", first, "--from", 1, *options)
    assert column(duckdb.connect().read_parquet(str(second)), "value.any") == ['"x"', "4.50"]


def test_an_unreachable_registry_leaves_no_file(shop, tmp_path):
    write(shop, "unreachable", [BAD])
    options = ("--server", shop.server, "--schema-registry", f"127.0.0.1:{reserve_ports()}")
    result = invoke("export", "unreachable", tmp_path / "out.parquet", *options)
    assert (result.exit_code, "no response from" in result.stderr, list(tmp_path.iterdir())) == (1, True, [])
