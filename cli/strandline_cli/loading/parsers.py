"""The parsers that send a line or a row as the value, and find its key."""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final

import click

from strandline_cli.loading.encoding import Encoder
from strandline_cli.loading.model import Headers, InputError, Parser, Record, records_of
from strandline_client import exact_json

_SIMPLE_KEY: Final = rb"""
    \{ (?: "[^"\\]*+" : (?: "[^"\\]*+" | [-+.\w]++ ) , )*?   # the earlier fields
    %s : (?: "([^"\\]++)" | ([-0-9tf][-+.\w]*+) ) [,}]         # the key, unless it is empty or null
    """
"""Matches compact JSON up to the key. A field is *simple* if it has no escapes, and is no object or array."""


def line_reader(key: str | None, separator: str | None, headers: Headers) -> Parser:
    """Return the parser for lines of plain text. All its records get `headers`.

    Without a `separator`, the whole line is the value, and `key` is the key of every record. With a `separator`, the
    line is split at its first occurrence into key and value. Raises UsageError if the separator is empty.
    """
    if separator is None:
        fixed_key = None if key is None else key.encode()
        return lambda lines: _plain_records(lines, repeat(fixed_key), headers)
    # A tab is hard to type in a shell, so a backslash followed by "t" stands for it.
    separator_bytes = separator.replace("\\t", "\t").encode()
    if not separator_bytes:
        raise click.UsageError("--key-separator is empty; give the text between key and value, such as :")

    def split(line: bytes) -> Record:
        record_key, delimiter, value = line.partition(separator_bytes)
        if not delimiter:
            raise InputError(f"has no {separator!r} between key and value")
        return Record(value, record_key, headers)

    return lambda lines: map(split, lines)


def key_field_reader(name: str, headers: Headers, *, has_rows: bool = False) -> Parser:
    """Return the parser for JSON objects whose field `name` is the key. The value is the whole object, unchanged.

    `has_rows` means that a splitter has written the objects, so they are valid and repeat no name.
    """
    keys = _keys_of_rows if has_rows else _keys_of_lines
    return lambda lines: _plain_records(lines, keys(lines, name), headers)


def _plain_records(
    values: Iterable[bytes], keys: Iterable[bytes | None], headers: Headers
) -> Iterator[Record]:
    """Yield records whose other fields have their defaults."""
    blank = Record(None)
    return records_of(values, keys, repeat(headers), repeat(blank.timestamp), repeat(blank.names_partition))


def _keys_of_lines(lines: Sequence[bytes], name: str) -> Iterator[bytes]:
    for line in lines:
        yield _plain_key(exact_json.loads_plain(line), name) or _key_of(line, name)


def _keys_of_rows(rows: Sequence[bytes], name: str) -> Iterator[bytes]:
    """Yield the keys of valid rows. A row is parsed only if its key or an earlier field is not simple."""
    import orjson

    quoted_name = re.escape(json.dumps(name, ensure_ascii=False).encode(errors="surrogatepass"))
    match_key = re.compile(_SIMPLE_KEY % quoted_name, re.VERBOSE).match
    for row in rows:
        if match := match_key(row):
            yield match[1] or match[2]
            continue
        try:
            fields = orjson.loads(row)
        except orjson.JSONDecodeError:  # A number is too large for a float.
            fields = None
        yield _plain_key(fields, name) or _key_of(row, name)


def _plain_key(fields: Any, name: str) -> bytes | None:
    """Return the key from an object whose numbers may be rounded, or None if that may not be the input's text."""
    key = fields.get(name) if type(fields) is dict else None
    # A zero may have been `-0`.
    return str(key).encode() if key and type(key) in (str, int) else None


def _key_of(line: bytes, name: str) -> bytes:
    """Return the text of a string field, or the JSON of any other field. Raises InputError."""
    try:
        fields = exact_json.loads(line, unique_names=True)
    except ValueError as error:
        raise InputError(
            f"is not JSON ({error}); --key-field needs one object per line, or --format csv or json"
        ) from None
    if not isinstance(fields, dict):
        raise InputError("is not a JSON object, so it has no fields; remove --key-field")
    if name not in fields:
        raise InputError(f"has no field {name!r} for --key-field; it has {', '.join(fields)[:200] or 'none'}")
    key = fields[name]
    if key is None or key == "":
        raise InputError(f"has an empty {name!r}; give it a value, or choose another --key-field")
    try:
        return key.encode() if isinstance(key, str) else exact_json.dumps(key)
    except ValueError as error:
        raise InputError(f"has a key that cannot be written as UTF-8 ({error}); correct it") from None


def encoding_reader(read: Parser, encoder: Encoder) -> Parser:
    """Return a parser that calls `read`, and then encodes the record's key and value, for example with a schema.

    If the user has chosen no such encoding, the result is `read` itself.
    """

    def encode(lines: Sequence[bytes]) -> Iterator[Record]:
        records: list[Record] = []
        try:
            for record in read(lines):
                records.append(record)  # noqa: PERF402 - the records before an invalid line are needed
        except InputError:
            yield from _encoded(records, encoder)
            raise
        yield from _encoded(records, encoder)

    return encode if encoder.is_active else read


def _encoded(records: Sequence[Record], encoder: Encoder) -> Iterator[Record]:
    keys = encoder.keys([record.key for record in records])
    values = encoder.values([record.value for record in records])
    for record, key, value in zip(records, keys, values, strict=True):
        yield Record(value, key, record.headers, record.timestamp, record.names_partition)
