"""Avro and Protobuf columns: their types across versions, their traps, and the failures of a registry."""

import io
import json
from decimal import Decimal

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.harness.schemas.columns import SUBJECT, MemoryRegistry, Row, open_decoder, rows
from tests.harness.schemas.schema_registry import framed

from strandline_client.schemas.columnar import catalog
from strandline_client.schemas.model import SchemaError

MILLIS, MICROS = ({"type": "long", "logicalType": f"timestamp-{unit}"} for unit in ("millis", "micros"))
STATE = {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}
PROTO = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/struct.proto";
    import "confluent/type/decimal.proto";
    message Order { %s } message Refund { int32 id = 1; } enum State { NEW = 0; PAID = 1; }"""


def record(name: str = "Order", /, **fields) -> dict:
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": key, "type": kind} for key, kind in fields.items()],
    }


def decimal(precision: int, scale: int) -> dict:
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def avro(registry: MemoryRegistry, schema, value, subject: str = SUBJECT) -> bytes:
    stream = io.BytesIO()
    fastavro.schemaless_writer(stream, schema, value)
    return framed(registry.register(subject, json.dumps(schema)), stream.getvalue())


@pytest.fixture
def registry() -> MemoryRegistry:
    return MemoryRegistry()


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        ([("int", 1), ("long", 2**40)], [1, 2**40]),
        ([("float", 0.5), ("int", 2**24 + 1)], [0.5, 2**24 + 1]),
        (
            [
                (record("P", x="int", y="int"), {"x": 1, "y": 2}),
                (record("P", y="int", x="int"), {"x": 3, "y": 4}),
            ],
            [{"x": 1, "y": 2}, {"x": 3, "y": 4}],
        ),
        ([("string", "a"), ("bytes", b"\xff")], [b"a", b"\xff"]),
        ([(STATE, "PAID"), (["null", "string"], None)], ["PAID", None]),
        ([(decimal(4, 0), Decimal(1234)), (decimal(3, 3), Decimal("0.001"))], [1234, Decimal("0.001")]),
        (
            [("long", 2**53 + 1), ("double", 0.5)],
            [{"long": 2**53 + 1, "double": None}, {"long": None, "double": 0.5}],
        ),
        (
            [("int", 1), ("long", 2), (["null", "string", "long"], "x"), (["null", "string", "long"], None)],
            [{"long": 1, "string": None}, {"long": 2, "string": None}, {"long": None, "string": "x"}, None],
        ),
        (
            [(decimal(38, 0), Decimal(1)), (decimal(38, 9), Decimal(2))],
            [{"decimal": 1, "decimal_2": None}, {"decimal": None, "decimal_2": 2}],
        ),
        (
            [
                ({"type": "array", "items": record("Old", a="int")}, [{"a": 1}]),
                ({"type": "array", "items": ["null", record("New", b="int")]}, [None, {"b": 2}]),
            ],
            [[{"a": 1, "b": None}], [None, {"a": None, "b": 2}]],
        ),
        (
            [
                (["null", {"type": "map", "values": "int"}], None),
                ({"type": "map", "values": "long"}, {"a": 1}),
            ],
            [None, {"a": 1}],
        ),
    ],
)
def test_versions_are_united_by_name_without_changing_a_value(registry, versions, expected):
    records = [avro(registry, record(a=kind), {"a": value}) for kind, value in versions]
    assert rows(open_decoder(registry=registry), records) == [Row({"a": value}) for value in expected]


def test_different_records_of_a_subject_stay_apart_and_a_parquet_file_keeps_an_empty_one(registry):
    records = [avro(registry, record(name, id="int"), {"id": 1}) for name in ("v1.Paid", "Sent", "v2.Paid")]
    records.append(avro(registry, record("Ping"), {}))
    decoder = open_decoder(registry=registry)
    found = [row.value for row in rows(decoder, records)]
    assert [[name for name in value if value[name]] for value in found] == [
        ["Paid"],
        ["Sent"],
        ["Paid"],
        ["Ping"],
    ]
    file = io.BytesIO()
    pq.write_table(pa.table({"value": decoder.decode(pa.array(records)).values}), file)
    assert pq.ParquetFile(file).read(use_threads=False)["value"].to_pylist() == found


def test_a_decimal_without_a_precision_and_an_empty_fixed_become_columns(registry):
    schema = record(
        a={"type": "bytes", "logicalType": "decimal", "scale": 1}, b={"type": "fixed", "name": "F", "size": 0}
    )
    records = [framed(registry.register(SUBJECT, schema), b"\2\1")]
    assert rows(open_decoder(registry=registry), records) == [Row({"a": "0.1", "b": b""})]


def test_a_recursive_avro_type_is_json_text_below_the_root(registry):
    schema = record(code=["int", "string", record("Code", n="int")], at=MILLIS, next=["null", "Order"])
    value = {"code": {"n": 1}, "at": 0, "next": {"code": "x", "at": 1, "next": None}}
    records = [avro(registry, schema, value)]
    ((found, _),) = rows(open_decoder(registry=registry), records)
    assert found["code"] == {"int": None, "string": None, "Code": {"n": 1}}
    assert found["next"] == '{"code":"x","at":"1970-01-01T00:00:00.001000Z","next":null}'


@pytest.mark.parametrize(
    ("kind", "good", "bad", "reason"),
    [
        ("string", "0241", "0441", "truncated"),
        ("string", "0241", "024141", "1 byte follows"),
        ("string", "0241", "02ff", "utf-8"),
        ("int", "02", "8080808010", "too large|range|bounds"),
        (STATE, "02", "01", "another schema"),
        (["null", "int"], "0202", "0102", "another schema"),
        (["string", "int"], "0202", "0102", "another schema"),
        ({"type": "int", "logicalType": "time-millis"}, "02", "01", "not a time of day"),
        (decimal(2, 1), "0263", "0264", "more digits than its precision"),
        ({"type": "array", "items": "null"}, "0400", "feffffffffffffff7f00", "items without data"),
    ],
)
def test_one_percent_of_bad_avro_changes_no_other_row(registry, kind, good, bad, reason):
    schema_id = registry.register(SUBJECT, record(id="int", a=kind))
    records = [framed(schema_id, bytes([number % 60 * 2]) + bytes.fromhex(good)) for number in range(200)]
    records[50::100] = [framed(schema_id, b"\0" + bytes.fromhex(bad))] * 2
    found = rows(open_decoder(None, records, registry=registry), records)
    for number, row in enumerate(found):
        if number % 100 == 50:
            assert row.error.startswith(f"schema {schema_id} cannot decode it: ")
            assert any(words in row.error for words in reason.split("|")), row.error
        else:
            assert row == Row({"id": number % 60, "a": found[0].value["a"]})


def test_a_time_that_the_finer_unit_cannot_hold_is_an_error(registry):
    records = [avro(registry, record(a=kind), {"a": value}) for kind, value in ((MILLIS, 2**62), (MICROS, 1))]
    assert [row.error is None for row in rows(open_decoder(registry=registry), records)] == [False, True]


@pytest.mark.parametrize(
    ("field", "data", "expected"),
    [
        ("State a = 1;", "", "NEW"),
        ("State a = 1;", "0805", "5"),
        ("optional int32 a = 1;", "", None),
        ("oneof choice { int32 a = 1; string b = 2; }", "0801 120141", None),
        ("map<string, int32> a = 1;", "0a050a01411001 0a050a01411002 0a00", {"A": 2, "": 0}),
        ("map<int32, Refund> a = 1;", "0a020801", {1: {"id": 0}}),
        ("google.protobuf.Timestamp a = 1;", "0a0408011001", 10**9 + 1),
        ("google.protobuf.Timestamp a = 1;", "0a1008fb85fad1ddffffffff011080e49f45", -(2**63)),
        ("google.protobuf.Value a = 1;", "0a031a0141", '"A"'),
        ("confluent.type.Decimal a = 1;", "0a060a0207c61802", "19.90"),
        ("repeated Order a = 1;", "0a020a00", ['{"a":[{"a":[]}]}']),
    ],
)
def test_protobuf_values_are_those_of_googles_runtime(registry, field, data, expected):
    schema_id = registry.register(SUBJECT, PROTO % field, "PROTOBUF")
    (row,) = rows(open_decoder(registry=registry), [framed(schema_id, b"\0" + bytes.fromhex(data))])
    assert (row.error, row.value["a"]) == (None, expected)


def test_one_percent_of_bad_protobuf_changes_no_other_row(registry):
    fields = "int32 id = 1; string note = 2; repeated fixed32 codes = 3; google.protobuf.Timestamp at = 4;"
    schema_id = registry.register(SUBJECT, PROTO % fields, "PROTOBUF")
    traps = {
        "": "indexes after the schema id are invalid",
        "0208": "no message with the indexes [4]",
        "0202 0801": "Refund: its type does not fit the column",
        "00 08": "Error parsing",
        "00 1201ff": "Error parsing",
        "00 1a050102030405": "Error parsing",
        "00 2801": "2 bytes in fields that the schema does not declare",
        "00 0a0141": "3 bytes in fields that the schema does not declare",
        "00 220a08ffffffffffffffff3f": "a Timestamp is outside",
    }
    records = [framed(schema_id, bytes([0, 8, number % 128])) for number in range(100 * len(traps))]
    decoder = open_decoder(None, records, registry=registry)
    records[50::100] = [framed(schema_id, bytes.fromhex(trap)) for trap in traps]
    for number, row in enumerate(rows(decoder, records)):
        if number % 100 == 50:
            assert list(traps.values())[number // 100] in row.error
        else:
            assert row == Row({"id": number % 128, "note": "", "codes": [], "at": None})


def test_the_sample_selects_the_protobuf_messages(registry):
    schema_id = registry.register(SUBJECT, PROTO % "string id = 1;", "PROTOBUF")
    order, refund = framed(schema_id, b"\0\x0a\x01A"), framed(schema_id, b"\2\2\x08\x07")
    assert rows(open_decoder(None, [refund], registry=registry), [refund]) == [Row({"id": 7})]
    assert rows(open_decoder(None, [refund, order], registry=registry), [refund, order]) == [
        Row({"Order": None, "Refund": {"id": 7}}),
        Row({"Order": {"id": "A"}, "Refund": None}),
    ]


def test_a_message_with_a_group_or_an_extension_is_json_text(registry):
    text = """syntax = "proto2"; message Order { optional Old a = 1; optional Open b = 2; }
        message Old { optional group G = 1 { optional int32 x = 2; } }
        message Open { extensions 5; } extend Open { optional int32 more = 5; }"""
    data = framed(registry.register(SUBJECT, text, "PROTOBUF"), bytes.fromhex("00 0a040b10010c 12022807"))
    ((value, _),) = rows(open_decoder(registry=registry), [data])
    assert (value["a"].lower(), value["b"]) == ('{"g":{"x":1}}', '{"[more]":7}')


def test_another_subjects_schema_is_decoded_if_the_sample_has_it_or_it_fits(registry):
    own = avro(registry, record(a="long"), {"a": 1})
    narrower = avro(registry, record(a="int"), {"a": 2}, "other")
    wider = avro(registry, record(a="int", b="int"), {"a": 3, "b": 4}, "other")
    found = rows(
        open_decoder(None, [own], registry=registry), [narrower, wider, framed(99, b""), b"text", None]
    )
    assert found[0] == Row({"a": 2})
    assert "does not fit the column" in found[1].error
    assert [row.error for row in found[2:4]] == [
        "the registry has no schema 99",
        "it does not begin with a schema id",
    ]
    assert rows(open_decoder(None, [wider], registry=registry), [wider]) == [Row({"a": 3, "b": 4})]


def test_an_unusable_version_affects_only_its_own_records(registry):
    huge = "int"
    for level in range(20):
        huge = record(f"R{level}", a=huge, b=f"R{level - 1}" if level else "int")
    bad_ids = [registry.register(SUBJECT, schema) for schema in ("{", huge)]
    with pytest.raises(SchemaError, match="schema 1 cannot be used"):
        open_decoder(registry=registry)
    records = [*(framed(schema_id, b"") for schema_id in bad_ids), avro(registry, "int", 7)]
    found = rows(open_decoder(registry=registry), records)
    assert "schema 1 cannot be used" in found[0].error
    assert found[1:] == [Row(None, "schema 2 cannot be used: it has more than 10,000 fields"), Row(7)]


@pytest.mark.parametrize("status", [401, 429, 503])
def test_a_failing_registry_fails_the_read_and_is_not_remembered(registry, status):
    own, other = avro(registry, "long", 1), avro(registry, "int", 2, "other")
    decoder = open_decoder(registry=registry)
    registry.status = status
    with pytest.raises(SchemaError):
        open_decoder(registry=registry)
    with pytest.raises(SchemaError):
        rows(decoder, [own, other])
    registry.status = None
    assert rows(decoder, [own, other]) == [Row(1), Row(2)]


def test_damaged_ids_cause_a_limited_number_of_requests(registry, monkeypatch):
    monkeypatch.setattr(catalog, "MAX_LOOKUPS", 5)
    avro(registry, "long", 1)
    other, decoder = avro(registry, "int", 2, "other"), open_decoder(registry=registry)
    registry.paths.clear()
    records = [framed(schema_id, b"") for schema_id in range(100, 1100)] + [other] * 2
    found = rows(decoder, records)
    assert all(row.error for row in found[:1000])
    assert found[1000:] == [Row(2)] * 2
    assert rows(decoder, records) == found
    assert len(registry.paths) == 1 + 4 * 2, "an unknown id is requested with and without the subject"


def test_a_column_that_the_registry_does_not_know_has_its_plain_format(registry):
    assert open_decoder(None, [(2**40).to_bytes(8)], "key", registry=registry).type == pa.binary()
    assert open_decoder("json", [b"1"], registry=registry).type == pa.int64()
    with pytest.raises(
        SchemaError, match=r"has no schema for the values of orders .*no schema 7.*check the URL"
    ):
        open_decoder(None, [framed(7, b"")], registry=registry)


def test_a_field_whose_case_has_changed_gets_a_number(registry):
    versions = [
        record(users={"type": "map", "values": record("User", **{name: "int"}, nothing="null")})
        for name in ("userId", "userid")
    ]
    user = {"userId": 1, "userid": 2, "nothing": None}
    records = [avro(registry, version, {"users": {"a": user}}) for version in versions]
    assert rows(open_decoder(None, records, registry=registry), [None, *records]) == [
        Row(None),
        Row({"users": {"a": {"userId": 1, "nothing": None, "userid_1": None}}}),
        Row({"users": {"a": {"userId": None, "nothing": None, "userid_1": 2}}}),
    ]
