"""Parses the lines of `strandline produce --json`.

The format is the one that `consume --json` prints, so that piping one command into the other copies records. Each line
is an object such as `{"key": "a", "value": {"n": 1}, "headers": {"source": "web"}}`. The key and the value become bytes
by these rules, shown for the value:

    "value": "text"         the UTF-8 bytes of the string, without quotes
    "value": {"n": 1}       the JSON text, as for every other type
    "value": null           no value, which makes the record a tombstone
    "valueBase64": "AAE="   the decoded bytes, for data that is not text

An `Encoder` can then convert the result, for example to Avro with a schema from a registry. It reverses the decoding
that `consume` can do.

An unknown field is an error, because ignoring it would silently drop data. The message of each InputError lacks a
subject, because the command puts the line's location in front of it.
"""

import base64
import binascii
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Any, NamedTuple

from strandline_cli.loading.encoding import Encoder, Subject
from strandline_cli.loading.model import Headers, InputError, Parser, Record
from strandline_client import exact_json
from strandline_cluster.reports.wording import did_you_mean

_FIELDS = ("key", "keyBase64", "value", "valueBase64", "headers", "timestamp")
_BASE64_FIELDS = {"key": "keyBase64", "value": "valueBase64"}
# Fields that `consume --json` prints and `produce` ignores.
_IGNORED_FIELDS = ("topic", "partition", "offset")
_ORDINARY_FIELDS = frozenset(_FIELDS + _IGNORED_FIELDS)
# Fields that `consume --json` adds if it decodes keys or values. They name the schema that it used, or say why the
# decoding failed.
_DECODING_FIELDS = ("keySchema", "keyError", "valueSchema", "valueError")
# A JSON string can contain half of a UTF-16 surrogate pair, which UTF-8 cannot encode.
_SURROGATE = re.compile(r"[\ud800-\udfff]")
# A timestamp of ten digits is almost certainly in seconds, where it means a year from 2001 to 2286.
_TIMESTAMPS_IN_SECONDS = range(10**9, 10**10)
_INVALID_TIMESTAMP = (
    'has a "timestamp" that is neither milliseconds since 1970 nor a time such as 2026-12-24T18:00:00Z'
)


class _Unencoded(NamedTuple):
    """A key or a value that needs its schema."""

    text: bytes
    message: str


def json_reader(common: Headers, encoder: Encoder) -> Parser:
    """Return a parser that has the results of `parse_json`, but sends few requests to the worker process."""
    if not encoder.is_active:
        return lambda lines: (parse_json(line, common) for line in lines)

    def parse(lines: Sequence[bytes]) -> Iterator[Record]:
        keys = _try_encode(lines, "key", encoder.key_subject)
        values = _try_encode(lines, "value", encoder.value_subject)
        for line, key, value in zip(lines, keys, values, strict=True):
            yield parse_json(line, common, encoder, key, value)

    return parse


def _try_encode(lines: Sequence[bytes], name: str, subject: Subject | None) -> Iterator[bytes | None]:
    """Yield the encoded field `name` of each line, or None to leave the field and its errors to `parse_json`."""
    if subject is None:
        yield from [None] * len(lines)
        return
    column = [_find_unencoded(line, name, subject) for line in lines]
    for message, group in groupby(column, lambda field: None if field is None else field.message):
        fields = list(group)
        if message is None:
            yield from [None] * len(fields)
        else:
            yield from subject.codec.try_encode(
                subject.schema, [field.text for field in fields if field], message
            )


def _find_unencoded(line: bytes, name: str, subject: Subject) -> _Unencoded | None:
    try:
        fields = exact_json.loads_plain(line) or exact_json.loads(line)
        if not isinstance(fields, dict) or fields.get(name) is None or _is_stored_form(fields, name):
            return None
        return _Unencoded(exact_json.dumps(fields[name]), subject.message_for(fields.get(f"{name}Schema")))
    except ValueError:
        return None


def _is_stored_form(fields: Mapping[str, object], name: str) -> bool:
    """Return whether a key or a value must not be encoded, because it is Base64 or `consume` could not decode it."""
    return _BASE64_FIELDS[name] in fields or f"{name}Error" in fields


def parse_json(
    line: bytes,
    common: Headers,
    encoder: Encoder | None = None,
    encoded_key: bytes | None = None,
    encoded_value: bytes | None = None,
) -> Record:
    """Return the record that a line describes. Raises InputError or SchemaError.

    `common` has the headers from --header, which precede the line's own headers. `encoder` is None if the user has
    chosen no encoding. Otherwise it converts the key and the value, unless the caller passes the result.
    """
    fields = _load_fields(line, encoder)
    if not _ORDINARY_FIELDS.issuperset(fields):
        _check_field_names(fields, has_encoder=encoder is not None)
    if "value" not in fields and "valueBase64" not in fields:
        raise InputError('has no "value"; to send whole objects, omit --json')
    own_headers, timestamp = fields.get("headers"), fields.get("timestamp")
    headers = common + _json_headers(own_headers) if own_headers else common
    timestamp_ms = _json_timestamp_ms(timestamp) if timestamp else 0
    if encoder is None:
        value, key = _json_bytes(fields, "value"), _json_bytes(fields, "key")
    else:
        value = encoded_value or _encode_field(fields, "value", encoder)
        key = encoded_key or _encode_field(fields, "key", encoder)
    return Record(value, key, headers, timestamp_ms, fields.get("partition") is not None)


def _load_fields(line: bytes, encoder: Encoder | None) -> dict[str, Any]:
    """Return the object of a line. Raises InputError."""
    fields = exact_json.loads_plain(line)
    # Python's own zero is false, so it would pass as an absent field. A `Number` is checked like any other value.
    if isinstance(fields, dict) and fields.get("headers") != 0 and fields.get("timestamp") != 0:
        return fields
    try:
        fields = exact_json.loads(line, unique_names=bool(encoder and encoder.value_subject))
    except ValueError as error:
        raise InputError(
            f"is not a JSON object ({error}); --json expects one object per line, as `jq -c .` or `jq -c .[]` print"
        ) from None
    if not isinstance(fields, dict):
        raise InputError("is not a JSON object; without --json, lines are sent as they are")
    return fields


def _check_field_names(fields: Mapping[str, object], *, has_encoder: bool) -> None:
    """Raise InputError if a line has an unknown field."""
    for name in fields:
        # The line holds decoded data. Without an encoder it would be sent as JSON, and not in its original format.
        if name in _DECODING_FIELDS and not has_encoder:
            raise InputError(
                f"has the unknown field {name!r}; to copy records, consume them without --schema-registry and --key-type"
            )
        if name not in _ORDINARY_FIELDS and name not in _DECODING_FIELDS:
            raise InputError(
                f"has the unknown field {name!r}{did_you_mean(name, _FIELDS)}; to send whole objects, omit --json"
            )


def _json_headers(headers: object) -> Headers:
    """Parse a list of headers, or an object with a value for each name. Raises InputError."""
    if isinstance(headers, dict):
        # {"key": "a", "value": "b"} could be the header "a", or two headers that are called "key" and "value".
        if headers.keys() in ({"key", "value"}, {"key", "valueBase64"}):
            raise InputError(
                'has "headers" that could be one header or two; write [{"key": "...", "value": ...}]'
            )
        headers = [{"key": name, "value": value} for name, value in headers.items()]
    if not isinstance(headers, list) or not all(map(_is_header, headers)):
        raise InputError(
            'has "headers" that are neither an object nor a list of {"key": "...", "value": ...}'
        )
    return [(header["key"], _json_bytes(header, "value")) for header in headers]


def _json_timestamp_ms(timestamp: object) -> int:
    """Return a "timestamp" in milliseconds since 1970. 0 lets librdkafka use the current time.

    The field may be a number, a string of digits, or a time in ISO 8601. Raises InputError.
    """
    if isinstance(timestamp, str) and re.match(r"\s*[0-9]{4}-", timestamp):
        return _iso_timestamp_ms(timestamp.strip())
    # `exact_json` can keep a number as its original text, so that it is never rounded.
    digits = timestamp.text if isinstance(timestamp, exact_json.Number) else timestamp
    if isinstance(digits, str) and re.fullmatch(r"[0-9]{1,19}", digits):
        timestamp = int(digits)
    if not isinstance(timestamp, int) or isinstance(timestamp, bool) or not 0 <= timestamp < 1 << 63:
        raise InputError(_INVALID_TIMESTAMP)
    if timestamp in _TIMESTAMPS_IN_SECONDS:
        # As milliseconds, this is a date in early 1970, so retention would delete the record immediately.
        raise InputError('has a "timestamp" in seconds; write milliseconds')
    return timestamp


def _iso_timestamp_ms(text: str) -> int:
    try:
        moment = datetime.fromisoformat(re.sub(r" ?UTC$", "Z", text.upper()))
    except ValueError:
        raise InputError(_INVALID_TIMESTAMP) from None
    if moment.tzinfo is None:
        # A file may come from any time zone, and a stored timestamp cannot be corrected.
        raise InputError(
            'has a "timestamp" without a time zone; write 2026-12-24T18:00:00Z for UTC, or end it with +01:00'
        )
    timestamp_ms = (moment - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
    if timestamp_ms <= 0:  # librdkafka replaces 0 with the current time.
        raise InputError(
            'has a "timestamp" that is not after 1970-01-01T00:00:00Z; remove it to use the current time'
        )
    return timestamp_ms


def _encode_field(fields: dict[str, Any], name: str, encoder: Encoder) -> bytes | None:
    """Return the bytes to send for the field `name`, which is "key" or "value". None means a null key or value."""
    data = _json_bytes(fields, name)
    if _is_stored_form(fields, name):
        return data
    if data is None:
        if name not in fields or fields.get(f"{name}Schema") is None:
            return None
        # The field names a schema, so the original record had bytes that decode to null. It was not a tombstone, and
        # the null must be encoded again.
        data = b"null"
    return encoder.field(name, fields[name], data, fields.get(f"{name}Schema"))


def _is_header(header: object) -> bool:
    """Return whether `header` is an object whose "key" is a string that UTF-8 can encode."""
    name = header.get("key") if isinstance(header, dict) else None
    return isinstance(name, str) and not _SURROGATE.search(name)


def _json_bytes(fields: dict[str, Any], name: str) -> bytes | None:
    """Return a field's bytes by the module's rules, or None if it is null or absent. Raises InputError."""
    base64_name = _BASE64_FIELDS[name]
    if base64_name in fields:
        try:
            return base64.b64decode(fields[base64_name], validate=True)
        except binascii.Error, TypeError, ValueError:
            raise InputError(f'has a "{base64_name}" that is not valid Base64') from None
    value = fields.get(name)
    if value is None:
        return None
    try:
        return value.encode() if isinstance(value, str) else exact_json.dumps(value)
    except ValueError as error:
        raise InputError(
            f'has a "{name}" that cannot be written as UTF-8 JSON ({error}); use "{base64_name}"'
        ) from None
