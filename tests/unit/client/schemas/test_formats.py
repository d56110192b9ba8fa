"""The three formats convert between JSON and their encodings without changing a value, and reject what does not fit."""

import io
import json
from datetime import UTC, datetime
from decimal import Decimal

import fastavro
import pytest

from strandline_client.schemas import key_types
from strandline_client.schemas.avro import Avro
from strandline_client.schemas.json_schema import JsonSchema
from strandline_client.schemas.model import AVRO, JSON, PROTOBUF, Schema, SchemaError
from strandline_client.schemas.protobuf import Protobuf

MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2}
MOMENT = {"type": "long", "logicalType": "timestamp-millis"}
DURATION = {"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"}
PAID, SENT = (
    {"type": "record", "name": name, "fields": [{"name": "n", "type": "int"}]} for name in ("Paid", "Sent")
)


def avro(schema) -> Avro:
    return Avro(Schema(1, AVRO, json.dumps(schema)))


@pytest.mark.parametrize(
    ("schema", "text", "stored"),
    [
        ("long", "-9223372036854775808", -(2**63)),
        (["null", "double", "long"], "9007199254740993", ("long", 2**53 + 1)),
        (["null", "string"], "null", None),
        (["bytes", "string"], '"abcd"', "abcd"),
        ("float", "19.99", 19.99),
        (
            {"type": "array", "items": ["null", {"type": "float"}]},
            '[0.1,null,"NaN"]',
            [0.1, None, float("nan")],
        ),
        ({**PAID, "fields": [{"name": "n", "type": "float"}]}, '{"n":16777216.0}', {"n": 2.0**24}),
        ("double", "19.989999771118164", 19.989999771118164),
        (["null", {"type": "array", "name": "tags", "items": "int"}], "[1]", [1]),
        ("double", '"-Infinity"', float("-inf")),
        ({"type": "fixed", "name": "F", "size": 2}, '"AP8="', b"\0\xff"),
        ([MONEY], "-123456789012345678901234567890.10", Decimal("-123456789012345678901234567890.10")),
        (["null", MONEY], "1.28", Decimal("1.28")),
        (MOMENT, '"2026-12-24T18:00:00.123000Z"', datetime(2026, 12, 24, 18, 0, 0, 123000, UTC)),
        (MOMENT, "9223372036854775807", 2**63 - 1),
        ({"type": "map", "values": ["null", PAID]}, '{"a":{"n":1},"b":null}', {"a": {"n": 1}, "b": None}),
        ({"type": "string", "logicalType": "uuid"}, f'"{"AB" * 16}"', "AB" * 16),
        (DURATION, '"AQAAAAIAAAADAAAA"', b"\1\0\0\0\2\0\0\0\3\0\0\0"),
        ({"type": "int", "logicalType": "time-millis"}, "-300000", -300_000),
        ({"type": "long", "logicalType": "time-micros"}, "-1", -1),
        ({"type": "long", "logicalType": "time-micros"}, '"23:59:59.999999"', 86_400 * 10**6 - 1),
        (MOMENT, '"1969-12-31T23:59:59.999000Z"', -1),
        ({"type": "int", "logicalType": "date"}, '"0001-01-01"', -719_162),
        ([PAID, SENT], '{"Sent":{"n":1}}', ("Sent", {"n": 1})),
    ],
)
def test_avro_values_survive_both_directions(schema, text, stored):
    stream = io.BytesIO()
    fastavro.schemaless_writer(stream, schema, stored)
    assert avro(schema).decode(stream.getvalue())[0] == text.encode()
    assert avro(schema).encode(text.encode(), "") == stream.getvalue()


@pytest.mark.parametrize("kind", [{"type": "bytes"}, {"type": "fixed", "name": "F", "size": 4}])
def test_an_avro_decimal_is_not_rounded_to_its_declared_precision(kind):
    stream = io.BytesIO()
    fastavro.schemaless_writer(stream, [kind], (-1234567).to_bytes(4, signed=True))
    assert avro([MONEY | kind | {"precision": 4}]).decode(stream.getvalue())[0] == b"-12345.67"


def test_avro_fills_in_defaults_and_accepts_its_own_json_encoding_of_unions():
    fields = [
        {"name": "note", "type": ["null", "string"], "default": None},
        {"name": "raw", "type": "bytes", "default": "\u00ff"},
    ]
    record = avro({"type": "record", "name": "R", "fields": fields})
    assert record.decode(record.encode(b'{"note": {"string": "x"}}', "")) == (
        b'{"note":"x","raw":"/w=="}',
        "R",
    )
    invalid_default = {**PAID, "fields": [{"name": "n", "type": "int", "default": None}]}
    assert avro(invalid_default).decode(b"\x02")[0] == b'{"n":1}'
    assert avro("bytes").encode(b'"AP8="', "") == b"\0\xff", "Confluent's serializers write no length"


@pytest.mark.parametrize(
    ("schema", "text", "message"),
    [
        (PAID, '{"n": 2147483648}', "n: expected int"),
        (PAID, '{"n": 1.5}', "n: expected int"),
        (PAID, '{"n": true}', "n: expected int"),
        (PAID, '{"n": 1, "m": 2}', "has no field 'm'"),
        (["null", PAID], "{}", "'n' is missing"),
        (MONEY, "1.005", "scale 2"),
        (MOMENT, '"2026-12-24T18:00"', "with a zone"),
        (MOMENT, '"2026-12-24T18:00:00.0001Z"', "expected timestamp-millis"),
        (
            MOMENT | {"logicalType": "timestamp-micros"},
            '"2026-12-24T18:00:00.0000001Z"',
            "expected timestamp",
        ),
        ({"type": "string", "logicalType": "uuid"}, '"42"', "expected uuid"),
        ("float", "1e39", "expected float"),
        ("float", "1e-60", "expected float"),
        ("bytes", '"aGl="', "Base64"),
        (MOMENT, '"2026-12-24T18:00.5Z"', "expected timestamp"),
        (MOMENT | {"logicalType": "local-timestamp-millis"}, '"2026-12-24+02:00"', "expected local"),
        (MOMENT | {"logicalType": "timestamp-nanos"}, '"2263-01-01T00:00Z"', "expected timestamp"),
    ],
)
def test_avro_rejects_what_it_would_have_to_change(schema, text, message):
    with pytest.raises(SchemaError, match=message):
        avro(schema).encode(text.encode(), "")


@pytest.mark.parametrize(("data", "message"), [(b"", "truncated"), (b"\x02\x00", "1 byte follows")])
def test_avro_data_must_have_exactly_one_value(data, message):
    with pytest.raises(SchemaError, match=message):
        avro(PAID).decode(data)


PROTO = """syntax = "proto3";
package shop; // import "comment.proto";
import "google/protobuf/timestamp.proto";
import public 'google/type/' "date.proto";
import "confluent/meta.proto";
message First { string import = 1 [(confluent.field_meta) = {tags: ["PII"]}]; }
message Order {
  message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }
  message Line { uint64 sku_id = 1; int32 count = 2; }
  repeated LabelsEntry labels = 1;
  google.protobuf.Timestamp at = 2;
  google.type.Date due = 3;
}
"""


def test_protobuf_has_built_in_imports_nested_messages_and_confluents_maps(tmp_path):
    schema = Protobuf(Schema(1, PROTOBUF, PROTO), tmp_path)
    order = b'{"labels":{"a":"b"},"at":"2026-12-24T18:00:00Z","due":{"year":2027,"month":1,"day":2}}'
    assert schema.decode(schema.encode(order, "Order")) == (order, "shop.Order")
    line = schema.encode(b'{"sku_id": 18446744073709551615}', "shop.Order.Line")
    assert line == b"\x04\x02\x02\x08" + b"\xff" * 9 + b"\x01"
    assert schema.decode(line)[0] == b'{"sku_id":"18446744073709551615","count":0}'
    assert schema.encode(b"{}", "") == b"\0"
    assert schema.decode(b"\0\x10\x01")[0] == b'{"import":"","@unknownFieldBytes":2}'
    for data in (b"", b"\x01", b"\x02\x08", b"\xfe\xff\xff\xff\x0f"):
        with pytest.raises(SchemaError, match="indexes"):
            schema.decode(data)


def test_a_map_field_takes_up_no_protobuf_message_index(tmp_path):
    text = 'syntax = "proto3"; message A { map<string, int32> m = 1; message B { int64 n = 1; } }'
    schema = Protobuf(Schema(1, PROTOBUF, text), tmp_path)
    declared, compiled = b"\x04\x00\x00\x08\x07", b"\x04\x00\x02\x08\x07"
    assert schema.encode(b'{"n": 7}', "B") == declared
    assert schema.decode(declared) == schema.decode(compiled) == (b'{"n":"7"}', "A.B")
    assert schema.decode(schema.encode(b'{"n": 9007199254740993.0}', "B"))[0] == b'{"n":"9007199254740993"}'
    for value in (b"[]", b'""'):
        with pytest.raises(SchemaError, match="expected A as a JSON object"):
            schema.encode(value, "")


def test_a_protobuf_import_never_names_a_local_file(tmp_path):
    local, scratch = tmp_path / "local.proto", tmp_path / "scratch"
    local.write_text('syntax = "proto3"; message Local {}')
    scratch.mkdir()
    for name in (
        str(local),
        "../../local.proto",
        "google/protobuf/../../../local.proto",
        r"\x61.proto",
        "a.proto",
    ):
        references = () if name == "a.proto" else [(name, 'syntax = "proto3";')]
        with pytest.raises(SchemaError, match="the import"):
            Protobuf(
                Schema(
                    1,
                    PROTOBUF,
                    f'syntax = "proto3"; import "{name}"; message A {{ Local a = 1; }}',
                    references,
                ),
                scratch,
            )
    assert {file.name for file in tmp_path.rglob("*.proto")} == {"local.proto", "strandline-root.proto"}
    with pytest.raises(SchemaError, match=r'^line 1:\d+: "Missing" is not defined'):
        Protobuf(Schema(1, PROTOBUF, 'syntax = "proto3"; message A { Missing b = 1; }'), scratch)


def test_json_schema_keeps_every_digit_and_resolves_only_its_references(tmp_path):
    (tmp_path / "any.json").write_text("{}")
    properties = {"price": {"$ref": "price.json"}, "file": {"$ref": (tmp_path / "any.json").as_uri()}}
    root = json.dumps({"$id": "https://example.invalid/order.json", "properties": properties})
    schema = JsonSchema(Schema(1, JSON, root, [("price.json", '{"multipleOf": 0.01}')]))
    text = b'{"id":12345678901234567890123,"price":19.90}'
    assert schema.encode(text.replace(b":", b": "), "") == schema.decode(text)[0] == text
    with pytest.raises(SchemaError, match=r"^price: .* is not a multiple"):
        schema.encode(b'{"price": 0.001}', "")
    with pytest.raises(SchemaError, match="URLs are not fetched"):
        schema.encode(b'{"file": 1}', "")


@pytest.mark.parametrize(
    ("key_type", "typed", "stored", "shown"),
    [
        ("int", " -2 ", b"\xff\xff\xff\xfe", b"-2"),
        ("long", "9223372036854775807", b"\x7f" + b"\xff" * 7, b"9223372036854775807"),
        ("uuid", "AB" * 16, b"\xab" * 16, b'"abababab-abab-abab-abab-abababababab"'),
    ],
)
def test_keys_of_a_chosen_type(key_type, typed, stored, shown):
    assert key_types.to_bytes(typed, key_type) == stored
    assert key_types.to_json(stored, key_type) == shown
    with pytest.raises(ValueError, match="is not a"):
        key_types.to_bytes("9223372036854775808", key_type)
    with pytest.raises(ValueError, match="this key has 3"):
        key_types.to_json(b"abc", key_type)


@pytest.mark.parametrize("schema", [["int", "null"], {"type": "enum", "name": "E", "symbols": ["A", "B"]}])
def test_avro_rejects_a_negative_index(schema):
    compiled = avro(schema)
    assert compiled.decode(b"\x02")[0] in (b"null", b'"B"')
    with pytest.raises(SchemaError, match="written with another schema"):
        compiled.decode(b"\x01")
