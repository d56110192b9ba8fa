"""Schemas that our libraries would reject, and values that they would change."""

import json

import pytest

from strandline_client.schemas.avro import Avro
from strandline_client.schemas.json_schema import JsonSchema
from strandline_client.schemas.model import AVRO, JSON, PROTOBUF, Schema, SchemaError
from strandline_client.schemas.protobuf import Protobuf

DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 4}
NO_PRECISION = {"type": "bytes", "logicalType": "decimal", "scale": 1}
UUID = {"type": "string", "logicalType": "uuid"}
STATE = {"type": "enum", "name": "State", "symbols": ["geöffnet", "on-hold"], "default": "gone"}


def record(name, **types):
    fields = [{"name": field, "type": kind, "aliases": "old", "order": 1} for field, kind in types.items()]
    return {"type": "record", "name": name, "fields": fields}


@pytest.mark.parametrize(
    ("schema", "text", "stored"),
    [
        (DECIMAL, "600", b"\x02\x58"),
        ({"type": "bytes", "connect.version": 1}, '"Alg="', b"\x02\x58"),
        (NO_PRECISION, "60.0", b"\x02\x58"),
        (["null", NO_PRECISION | {"precision": 0}], "0.1", b"\2\2\1"),
        ({"type": "array", "items": NO_PRECISION}, "[0.1]", b"\2\2\1\0"),
        ({"type": "map", "values": NO_PRECISION}, '{"a":0.1}', b"\2\2a\2\1\0"),
        (
            record("R", a=NO_PRECISION | {"type": "fixed", "name": "F", "size": 2}, b="F"),
            '{"a":0.1,"b":0.2}',
            b"\0\1\0\2",
        ),
        (record("R", a={"type": "fixed", "name": "F", "size": 0}, b="int"), '{"a":"","b":1}', b"\2"),
        ([DECIMAL | {"scale": -2}], '"AQ=="', b"\0\2\1"),
        ([DECIMAL | {"scale": 127}], '"AQ=="', b"\0\2\1"),
        ([DECIMAL | {"precision": "4"}], '"AQ=="', b"\0\2\1"),
        (DECIMAL | {"type": "fixed", "name": "F", "size": 1}, '"AQ=="', b"\1"),
        (DECIMAL | {"type": "string", "scale": 9}, '"1"', b"\x021"),
        ({"type": "int", "logicalType": {"name": "date"}}, "1", b"\2"),
        (record("R", a=STATE, b={"type": "State"}), '{"a":"geöffnet","b":"on-hold"}', b"\0\2"),
        (record("R", a=STATE, b=record("db.S", c="State")), '{"a":"on-hold","b":{"c":"on-hold"}}', b"\2\2"),
        ([{"type": "int", "logicalType": "date"}, "long"], "1", b"\2\2"),
        ([{"type": "int", "logicalType": "date"}, "long"], '"1970-01-02"', b"\0\2"),
        (record("R", a={"type": ["null", "int"]}), '{"a":1}', b"\2\2"),
    ],
)
def test_avro_ignores_what_the_encoding_does_not_need(schema, text, stored):
    avro = Avro(Schema(1, AVRO, json.dumps(schema)))
    assert avro.decode(stored)[0].decode() == text
    assert avro.encode(text.encode(), "") == stored


def test_a_referenced_avro_schema_keeps_its_symbols_and_logical_types():
    price = json.dumps(record("Price", amount=NO_PRECISION, state=STATE))
    avro = Avro(Schema(1, AVRO, json.dumps(record("R", a="Price")), references=(("Price", price),)))
    text, stored = b'{"a":{"amount":0.1,"state":"on-hold"}}', b"\2\1\2"
    assert avro.decode(stored)[0] == text
    assert avro.encode(text, "") == stored


@pytest.mark.parametrize(("kind", "stored"), [(UUID, b"\0"), ([UUID, "null"], b"\0\0")])
def test_the_default_of_an_avro_uuid_need_not_be_a_uuid(kind, stored):
    item = record("Item") | {"fields": [{"name": "id", "type": kind, "default": ""}]}
    avro = Avro(Schema(1, AVRO, json.dumps(record("R", a=item, b="Item"))))
    assert avro.encode(b'{"a":{},"b":{}}', "") == stored * 2
    with pytest.raises(SchemaError, match="expected uuid"):
        avro.encode(b'{"a":{"id":""},"b":{}}', "")


def test_a_recursive_avro_value_may_have_200_levels():
    avro = Avro(Schema(1, AVRO, json.dumps(record("Node", a=["null", "Node"]))))
    text, stored = b'{"a":' * 200 + b"null" + b"}" * 200, b"\2" * 199 + b"\0"
    assert avro.decode(stored)[0] == text
    assert avro.encode(text, "") == stored


@pytest.mark.parametrize(
    ("kind", "reason"),
    [("Price", "the type 'Price' is not defined"), ({"type": "enum", "symbols": []}, "'enum' has no name")],
)
def test_an_unknown_avro_type_is_reported_with_its_cause(kind, reason):
    with pytest.raises(SchemaError, match=reason):
        Avro(Schema(1, AVRO, json.dumps(record("shop.Order", a=kind))))


@pytest.mark.parametrize(
    ("schema", "typed", "shown"),
    [
        ({"type": "long", "logicalType": "timestamp-nanos"}, "1970-01-01T00:59:59.999999999+01:00", -1),
        ({"type": "long", "logicalType": "local-timestamp-nanos"}, "1970-01-01 00:00:01,5", 1_500_000_000),
        (
            {"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"},
            "00000000-0000-0000-0000-000000000000",
            "A" * 22 + "==",
        ),
        (
            record("R") | {"fields": [{"name": "a", "type": "double", "default": float("nan")}]},
            {},
            {"a": "NaN"},
        ),
    ],
)
def test_avro_accepts_other_spellings_of_a_value(schema, typed, shown):
    avro = Avro(Schema(1, AVRO, json.dumps(schema)))
    assert json.loads(avro.decode(avro.encode(json.dumps(typed).encode(), ""))[0]) == shown


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (
            'message A { int32 n = 1 [(confluent.field_meta) = {params: [{key: "a;]", value: "}"}]}]; }',
            {"n": 1},
        ),
        (
            'import "validate/validate.proto"; message A { int32 n = 1 [(validate.rules).int32.gt = 0]; }',
            {"n": 1},
        ),
        (
            "option php_generic_services = true; message A { oneof o { option (a) = {b: 1}; int32 n = 1; } }",
            {"n": 1},
        ),
        (
            "service S { rpc Get(B) returns (C) { option (d) = {}; } } message A { int32 service = 1; }",
            {"service": 1},
        ),
        (
            "extend google.protobuf.FieldOptions { B b = 5000; } message A { reserved 1; int32 n = 1; }",
            {"n": 1},
        ),
        (
            'import "confluent/type/variant.proto"; ' * 2 + "message A { int32 n = 1 [default = 5]; }",
            {"n": 1},
        ),
        ("message A { int32 user_id = 1; int32 userId = 2; }", {"user_id": 1, "userId": 0}),
        (
            "message A { E e = 1; F f = 2; } enum E { NONE = 0; A = 1; } enum F { NONE = 0; none = 1; }",
            {"e": "A", "f": "NONE"},
        ),
        ('edition = "2024"; message A { int32 n = 1; }', {"n": 1}),
        (
            'edition = "2024"; option features.enforce_naming_style = STYLE2024; message A { int32 n = 1; }',
            {"n": 1},
        ),
        (
            "message A { oneof n { int32 n = 1; } oneof B { B b = 2; } message B {} optional int32 o = 3; }",
            {"n": 1},
        ),
        ("message A { E e = 1; } enum E { option allow_alias = false; X = 0; Y = 1; }", {"e": "Y"}),
        ("message A { E e = 1; } enum E { option allow_alias = true; W = 0; X = 0; Y = 1; }", {"e": "Y"}),
        ("message A { State State = 1; enum State { NEW = 0; DONE = 1; } }", {"State": "DONE"}),
        (
            'syntax = "proto2"; message A { extensions 1; optional group G = 6 { } } extend A { optional int32 n = 1; }',
            {"[n]": 1},
        ),
        (
            (
                'edition = "2023"; import "google/protobuf/descriptor.proto"; option features = {field_presence: IMPLICIT};'
                "message A { repeated int32 n = 1 [(a)=1, features.repeated_field_encoding = EXPANDED]; int32 m = 2; }"
            ),
            {"n": [1], "m": 0},
        ),
    ],
)
def test_protobuf_ignores_what_the_encoding_does_not_need(text, value, tmp_path):
    text = text if text.startswith(("syntax", "edition")) else f'syntax = "proto3"; {text}'
    schema = Protobuf(Schema(1, PROTOBUF, text), tmp_path)
    assert json.loads(schema.decode(b"\0\x08\x01")[0]) == value
    assert schema.encode(json.dumps(value).encode(), "") == b"\0\x08\x01"


@pytest.fixture(scope="module")
def job(tmp_path_factory):
    imports = "".join(
        f'import "google/protobuf/{name}.proto";' for name in ("any", "duration", "struct", "wrappers")
    )
    text = """message Job {
      bytes body = 1; float weight = 2; State state = 3; int64 job_id = 4; Job next = 5; map<int32, bytes> parts = 6;
      google.protobuf.Any any = 7; google.protobuf.Duration wait = 8; google.protobuf.Value json = 9;
      repeated google.protobuf.FloatValue scores = 10;
      enum State { NEW = 0; DONE = 1; }
    }"""
    return Protobuf(
        Schema(1, PROTOBUF, f'syntax = "proto3"; {imports} {text}'), tmp_path_factory.mktemp("job")
    )


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("body", '"hello world!"'),
        ("body", '"hi"'),
        ("body", '"aGk=aGk="'),
        ("weight", '"1e60"'),
        ("weight", "1" + "0" * 60),
        ("weight", "1e-60"),
        ("weight", "true"),
        ("state", "1.5"),
        ("state", "true"),
        ("job_id", "1.0000000000000000001"),
        ("next", "[]"),
        ("next", '{"job_id": 1, "jobId": 2}'),
        ("parts", '{"1": "", "01": ""}'),
        ("parts", '{"1": "?"}'),
        ("any", '{"@type": "x/Job", "body": "?"}'),
        ("any", '{"@type": "x/google.protobuf.Duration", "value": "1s", "unit": "s"}'),
        ("wait", '"0.0000000001s"'),
        ("wait", '"1.5e-3s"'),
        ("json", '{"a": [1e999]}'),
        ("scores", '["1e60"]'),
    ],
)
def test_protobuf_rejects_what_it_would_have_to_change(job, field, text):
    with pytest.raises(SchemaError, match=f"^{field}"):
        job.encode(f'{{"{field}": {text}}}'.encode(), "")


@pytest.mark.parametrize(
    ("field", "typed", "shown"),
    [
        ("body", "-_8", "+/8="),
        ("weight", 3.4028235e38, 3.4028235e38),
        ("state", 7, 7),
        ("job_id", "9007199254740993.0", "9007199254740993"),
        ("json", [1e30, None], [1e30, None]),
        ("any", *[{"@type": "x/google.protobuf.Duration", "value": "1s"}] * 2),
    ],
)
def test_protobuf_accepts_other_spellings_of_a_value(job, field, typed, shown):
    assert json.loads(job.decode(job.encode(json.dumps({field: typed}).encode(), ""))[0])[field] == shown


def test_no_format_drops_the_first_of_two_equal_names(job):
    for schema in (
        job,
        Avro(Schema(1, AVRO, '{"type": "map", "values": "int"}')),
        JsonSchema(Schema(1, JSON, "{}")),
    ):
        with pytest.raises((ValueError, SchemaError), match="'state' twice"):
            schema.encode(b'{"state": 0, "state": 1}', "")


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        ({"pattern": r"^(?=.*\p{Lu})[\p{L}-]+$"}, "Zoë-Å", "zoë"),
        ({"pattern": r"^\P{L}\p{Script=Greek}\p{Alpha}\u{1F600}\z"}, "1λa😀", "1λé😀"),
        ({"pattern": r"^(?<word>[\w-.]+)\Q*\E\k<word>$"}, "a-.*a-.", "a*b"),
        ({"patternProperties": {r"^\pL$": {}}, "additionalProperties": False}, {"é": 1}, {"1": 1}),
        ({"properties": {"enum": {"pattern": r"\p{L}"}}}, {"enum": "é"}, {"enum": "1"}),
        ({"const": {"pattern": r"\p{L}"}}, {"pattern": r"\p{L}"}, {}),
        ({"pattern": r"^[ -\p{L}]+[+-\d]$"}, "é -1", "%1"),
        ({"pattern": r"^/{id}/\${s}x{2}$"}, "/{id}/${s}xx", "/{id}/%xx"),
        ({"pattern": r"^[\p{Upper}-~]\P{Alpha}\p{Punct}\p{IsL}\cI\x{41}$"}, "-é$é\tA", "aé$é\tA"),
        *(
            (
                {
                    "$schema": f"https://json-schema.org/draft/{draft}/schema",
                    "patternProperties": {r"^\pL$": {}},
                    "unevaluatedProperties": False,
                },
                {"é": 1},
                {"1": 1},
            )
            for draft in ("2019-09", "2020-12")
        ),
        ({"pattern": "^(?i)eur$"}, "EUR", "USD"),
        ({"multipleOf": 0.01}, 10**40, 0.001),
    ],
)
def test_json_schema_accepts_valid_values(schema, valid, invalid):
    compiled = JsonSchema(Schema(1, JSON, json.dumps(schema)))
    assert json.loads(compiled.encode(json.dumps(valid).encode(), "")) == valid
    with pytest.raises(SchemaError) as error:
        compiled.encode(json.dumps(invalid).encode(), "")
    assert "U0000" not in str(error.value)
