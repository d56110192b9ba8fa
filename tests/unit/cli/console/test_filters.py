"""The console's filters on text and on fields."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.harness.cli.texts import JSON_OBJECTS, JSON_VALUES
from tests.harness.search import examples

from strandline_cli.console import filters

VALUE = rb"""{"id": 9007199254740993, "sku": "9007199254740993", "zip": "007", "total": 19.90, "paid": true, "note": null,
    "customer": {"name": "Zo\u00eb and \"Ada\" \ud83d\ude00", "a.b": 1, "c[0]": 2}, "lines": [{"n": 1}, {"n": 5}],
    "url": "a\/b", "at": "2026-12-24T18:00:00Z", "city": "New York"}"""


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("id = 9007199254740993", True),
        ("id = 9007199254740992", False),
        ("sku>9007199254740992", True),
        ("zip = 7", False),
        ("zip = 007", True),
        ("total == 19.9 AND paid = true and note = null", True),
        ("total > 100", False),
        ("total != 19.9", False),
        ("missing != 1", False),
        ("note > 0", False),
        ('customer.name ~ "ZOË and"', True),
        ('$.customer."a.b" <= 1', True),
        ("lines.n = 5", True),
        ("lines.0.n = 5", False),
        ("lines[1].n = 5", True),
        ("lines[*].n = 5 and lines[].n = 1", True),
        ('customer."c[0]" = 2', True),
        ("at >= 2026-12-24 and at < 2026-12-25", True),
        ("city = New York and city = 'New York' ", True),
        ("city != 'New York, a = 1' and zip < '1,000' and city != York, NY and at > 2026-12-24 18:00", True),
        ("@key.region = eu", True),
        ("@key.region = us", False),
    ],
)
def test_a_field_filter(text, expected):
    assert filters.matches(filters.parse(text), b'{"region": "eu"}', VALUE) is expected
    assert not (expected and filters.FieldScreen(filters.parse(text)).rejects(VALUE))


@examples(100)
@given(st.lists(JSON_OBJECTS | JSON_VALUES.map(lambda field: b'{"a":%s}' % field), min_size=5))
@example(
    [b'{"a":%s}' % field for field in (b"7.00000000000000000001", b"1e-400", b"%d" % (2**64 + 1), b'"8"')]
)
@example([b'{"a":%s}' % field for field in (b"7e0000000", b"1e-9999999", b'1,"a":7', b"[1,[7]]", b"-0")])
@example([b'{"a":%s}' % (b"[" * depth + b"]" * depth) for depth in (150, 1010)])
def test_the_screen_rejects_only_valid_values_that_do_not_match(values):
    texts = [
        f"{path} {comparison} {limit}"
        for path in ("a", "a.b", "@key.a = 1 and a")
        for comparison in ("=", "!=", "<", "<=", ">", ">=", "~")
        for limit in ("0", "7", "19.9", 2**64, "1e400", "a", '"7"', "true")
    ]
    for conditions in map(filters.parse, texts):
        for value in filter(filters.FieldScreen(conditions).rejects, values):
            assert not filters.matches(conditions, b"{", value, pytest.fail)


@pytest.mark.parametrize("text", ["total > 100", "missing != 1", "city = Cork", "lines.n = 2"])
def test_the_screen_rejects_ordinary_values(text):
    assert filters.FieldScreen(filters.parse(text)).rejects(VALUE)


@pytest.mark.parametrize("value", [None, b"\xff", b"id = 1", b"[" * 100_000], ids=range(4))
def test_a_value_that_is_not_json_has_no_fields(value):
    assert not filters.matches(filters.parse("id = 1"), None, value)


@pytest.mark.parametrize(
    "text",
    ["id", "id =", "= 1", "a = 1 or b = 2", 'a = "open', r'a = "\q"', "a = 1 and b", "[] = 1", "a=" * 2000],
)
def test_an_invalid_field_filter_is_explained(text):
    with pytest.raises(ValueError, match="field filter"):
        filters.parse(text)


@pytest.mark.parametrize(
    "text",
    [
        *("i < 1,000", "i = 1,000", "i > 0,5", "i < 1 000", "i > .5", "i > 10k"),
        *("i = 63, status = failed", "i=63;status!=failed", "i = 63 status = failed", "i=63&&n>1"),
    ],
)
def test_a_filter_that_would_silently_match_nothing_is_rejected(text):
    with pytest.raises(ValueError, match="in quotes"):
        filters.parse(text)


@pytest.mark.parametrize("text", ['zoë and "ada" 😀', "a/b", r"zo\u00eb"])
def test_text_is_found_through_json_escapes(text):
    assert filters.contains(VALUE, text.encode())
    assert not filters.contains(rb'"zo\\u00ec \ud83d"', text.encode())
