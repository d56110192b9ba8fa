"""A column of JSON keeps every value exactly, or has an error in that value's row."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.harness.schemas.columns import SUBJECT, MemoryRegistry, Row, open_decoder, rows
from tests.harness.schemas.schema_registry import framed, reference

from strandline_client.schemas import columns
from strandline_client.schemas.columnar import json_values
from strandline_client.schemas.model import SchemaError

ORDER = pa.schema({"id": pa.int64(), "total": pa.float64(), "note": pa.string()})
TRAPS = {
    b"": "not valid JSON",
    b" \n": "not valid JSON",
    b'{"id":1}{"id":2}': "not valid JSON",
    b'{"id":1}\n{"id":2}': "not valid JSON",
    b'{"id":1}}\n{"v":{"id":2}': "not valid JSON",
    b'null,"v":{"id":2}': "not valid JSON",
    b'{"note":"open': "not valid JSON",
    b'{"id":1}\0': "not valid JSON",
    b'\xef\xbb\xbf{"id":1}': "not valid JSON",
    b'{"id":01}': "not valid JSON",
    b'{"total":NaN}': "not valid JSON",
    b'{"note":"\xff"}': "not valid JSON",
    b'{"id":1,"id":2}': "the name 'id' twice",
    b'{"id":2.7}': "id: expected int64, not 2.7",
    b'{"id":"1"}': 'id: expected int64, not "1"',
    b'{"id":true}': "id: expected int64, not true",
    b'{"id":9223372036854775808}': "expected int64",
    b'{"id":1e999999999}': "expected int64",
    b'{"total":9007199254740993}': "total: expected double, not 9007199254740993",
    b'{"total":1e999}': "expected double",
    b'{"total":1e-999}': "expected double",
    b'{"total":0.' + b"0" * 400 + b"1}": "expected double",
    b'{"note":7}': "note: expected string, not 7",
    b'{"note":"\\ud800"}': "surrogate",
    b'{"extra":null}': "the field 'extra' is unknown",
    b"[1]": "expected an object",
    b"[" * 500_000: "nested too deeply",
}


def order(number: int) -> dict:
    return {"id": 2**63 - 1 - number, "total": number / 4, "note": f"2026-12-{number % 28 + 1:02}"}


def encoded(*values) -> list[bytes]:
    return [json.dumps(value).encode() for value in values]


@pytest.mark.parametrize("trap", TRAPS, ids=lambda trap: repr(trap[:30]))
def test_a_trap_is_an_error_in_its_own_row(trap):
    first, second = encoded(order(1), order(2))
    decoder = open_decoder("json", schema=ORDER)
    for position in range(3):
        records = [first, second]
        records.insert(position, trap)
        found = rows(decoder, records)
        assert TRAPS[trap] in found.pop(position).error
        assert found == [Row(order(1)), Row(order(2))]


def test_one_percent_of_traps_changes_neither_the_inferred_type_nor_another_row():
    # In the sample, a fraction, an unsigned number or an extra field would be part of the type.
    traps = [trap for trap in TRAPS if not trap.startswith((b'{"extra', b'{"id":2.7', b'{"id":9'))]
    records = encoded(*map(order, range(100 * len(traps))))
    records[50::100] = traps
    decoder = open_decoder("json", records)
    assert decoder.type == pa.struct(ORDER)
    for number, row in enumerate(rows(decoder, records)):
        assert row.error if number % 100 == 50 else row == Row(order(number))


def test_an_empty_value_and_two_objects_do_not_cancel_out():
    found = rows(open_decoder("json", schema=ORDER), [b"", *encoded(order(1)), b'{"id":1}\n{"id":2}'])
    assert [row.value for row in found] == [None, order(1), None]


@pytest.mark.parametrize("bad_rows", [0, 1, 500])
def test_python_parses_each_row_once_at_most_and_only_if_a_row_is_bad(bad_rows, monkeypatch):
    decoder, parsed, parse = open_decoder("json", schema=ORDER), [], json_values.parse
    monkeypatch.setattr(json_values, "parse", lambda data: parsed.append(data) or parse(data))
    records = [b"{"] * bad_rows + encoded(*map(order, range(500 - bad_rows)))
    assert sum(row.error is not None for row in rows(decoder, records)) == bad_rows
    assert parsed == (records if bad_rows else [])


@pytest.mark.parametrize(
    ("data_type", "text", "value"),
    [
        (pa.int64(), "2.0", 2),
        (pa.int8(), "128", None),
        (pa.uint64(), "18446744073709551615", 2**64 - 1),
        (pa.float64(), "1e300", 1e300),
        (pa.float32(), "0.5", 0.5),
        (pa.float32(), "1e39", None),
        (pa.float32(), "16777217", None),
        (pa.large_string(), '"é"', "é"),
        (
            pa.decimal128(38, 2),
            "123456789012345678901234567890.10",
            Decimal("123456789012345678901234567890.1"),
        ),
        (pa.decimal128(4, 2), '"19.9"', Decimal("19.90")),
        (pa.decimal128(4, 2), "1.234", None),
        (pa.decimal128(4, 2), "100", None),
        (pa.date32(), '"2026-12-24"', date(2026, 12, 24)),
        (pa.timestamp("ms", "UTC"), '"2026-12-24T19:00:00+01:00"', datetime(2026, 12, 24, 18, tzinfo=UTC)),
        (pa.timestamp("ms", "UTC"), '"2026-12-24T19:00:00"', None),
        (pa.timestamp("ms"), '"2026-12-24T19:00:00+01:00"', None),
        (pa.timestamp("ms", "UTC"), '"2026-12-24T19:00:00.1234Z"', None),
        (pa.map_(pa.string(), pa.int64()), '{"a":1,"b":null}', {"a": 1, "b": None}),
        (pa.list_(pa.bool_()), "[true,null]", [True, None]),
        (pa.json_(), '{"a": [19.90, 1e400]}', '{"a":[19.90,1e400]}'),
    ],
)
def test_a_callers_type_holds_a_value_exactly_or_rejects_it(data_type, text, value):
    decoder, record = open_decoder(schema=pa.schema({"a": data_type})), f'{{"a":{text}}}'.encode()
    (alone,) = rows(decoder, [record])
    assert alone.error if value is None else alone == Row({"a": value})
    assert rows(decoder, [b"{", record, b"{}"])[1:] == [alone, Row({"a": None})]


@pytest.mark.parametrize(
    ("values", "data_type"),
    [
        ([1, 2.5], pa.float64()),
        ([1, 2**64 - 1], pa.uint64()),
        (["2026-12-24T18:00:00Z"], pa.string()),
        ([[], [None, True]], pa.list_(pa.bool_())),
        ([{"a": 1}, {"b": "x"}], pa.struct({"a": pa.int64(), "b": pa.string()})),
    ],
)
def test_the_inferred_type_holds_the_sample(values, data_type):
    decoder = open_decoder("json", encoded(*values))
    assert decoder.type == data_type
    assert [row.value for row in rows(decoder, encoded(*values))] == pa.array(values, data_type).to_pylist()


@pytest.mark.parametrize(
    "values",
    [[], [None], [{}], [1, "1"], [2**53 + 1, 0.5], [10**30], [{str(name): 1} for name in range(1001)]],
    ids=lambda values: str(values)[:20],
)
def test_values_without_one_type_become_json_text(values):
    decoder = open_decoder("json", encoded(*values))
    assert rows(decoder, [b'{"a": 1.50}', b'"x"', b"null"]) == [Row('{"a":1.50}'), Row('"x"'), Row(None)]


def test_only_the_first_records_determine_the_type(monkeypatch):
    monkeypatch.setattr(columns, "SAMPLE_RECORDS", 2)
    records = [None, *encoded({"a": 1}, {"b": 1}, {"c": 1}, {"a": 2.7})]
    errors = [row.error for row in rows(open_decoder("json", records), records)]
    assert errors[:3] == [None] * 3
    assert errors[3:] == ["the field 'c' is unknown; pass a schema that has it", "a: expected int64, not 2.7"]


def test_json_schemas_declare_the_fields_that_the_sample_lacks():
    registry = MemoryRegistry()
    registry.register("customer", {"properties": {"name": {"type": "string"}}}, "JSON")
    first = {"type": "object", "properties": {"total": {"type": "number"}}}
    added = {
        "customer": {"oneOf": [{"type": "null"}, {"$ref": "customer.json"}]},
        "code": {"type": ["integer", "string"]},
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "parts": {"type": "array", "items": {"$ref": "#"}},
    }
    old = registry.register(SUBJECT, first, "JSON")
    references = [reference("customer.json", "customer")]
    new = registry.register(SUBJECT, {"properties": added}, "JSON", references=references)
    decoder = open_decoder(None, [framed(old, b'{"total":1,"undeclared":true}')], registry=registry)
    text = b'{"total":2.5,"customer":{"name":"Ada"},"code":7,"labels":{"a":"b"},"parts":[{"total":1}]}'
    assert rows(decoder, [framed(new, text)])[0].value == {
        "total": 2.5,
        "customer": {"name": "Ada"},
        "code": {"string": None, "long": 7},
        "labels": '{"a":"b"}',
        "parts": ['{"total":1}'],
        "undeclared": None,
    }


@pytest.mark.parametrize(
    ("format_name", "schema", "message"),
    [
        ("json", pa.schema({"a": pa.binary()}), "JSON cannot be read as binary"),
        ("json", {"a": "int"}, "must be a pyarrow.Schema"),
        ("text", ORDER, "only for JSON"),
        ("avro", None, "can be read as bytes, text"),
    ],
)
def test_wrong_options_are_rejected_before_any_record_is_read(format_name, schema, message):
    with pytest.raises(SchemaError, match=message):
        open_decoder(format_name, schema=schema)


def test_an_absent_object_with_a_date_is_null_beside_a_bad_row():
    delivery = pa.struct({"day": pa.date32(), "stops": pa.list_(pa.struct({"day": pa.date32()}))})
    decoder = open_decoder(schema=pa.schema({"id": pa.int64(), "delivery": delivery}))
    good = encoded({"id": 1}, None, {"delivery": {"stops": [None, {"day": "2026-12-24"}]}})
    *found, bad = rows(decoder, [*good, b"{"])
    stops = [None, {"day": date(2026, 12, 24)}]
    assert found == [
        Row({"id": 1, "delivery": None}),
        Row(None),
        Row({"id": None, "delivery": {"day": None, "stops": stops}}),
    ]
    assert "not valid JSON" in bad.error


def test_duckdb_tells_apart_names_that_differ_only_in_case(tmp_path):
    records = [*encoded({"id": 1, "ID": 2, "id_1": 3, "lines": [{"n": 4, "N": 5}, None]}), None, b"{"]
    decoder = open_decoder("json", records)
    expected = {"id": 1, "ID_2": 2, "id_1": 3, "lines": [{"n": 4, "N_1": 5}, None]}
    assert [row.value for row in rows(decoder, records)] == [expected, None, None]
    table = pa.table({"value": decoder.decode(pa.array(records[:1])).values})
    with duckdb.connect() as database:
        assert database.from_arrow(table).project("value.id, value.ID_2").fetchall() == [(1, 2)]

    pq.write_table(table, tmp_path / "earlier.parquet")
    earlier_type = pq.read_schema(tmp_path / "earlier.parquet").field("value").type
    assert rows(open_decoder(schema=earlier_type), records[:1]) == [Row(expected)]
