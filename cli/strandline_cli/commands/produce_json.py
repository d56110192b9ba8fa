"""Parses the lines of `strandline produce --json`, which have the format that `consume --json` prints.

A line is an object such as `{"key": "a", "value": {"n": 1}, "headers": {"source": "web"}}`. A string is sent as its UTF-8
bytes, and any other value as JSON. `keyBase64` and `valueBase64` carry bytes that are not text.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from strandline_cli.client import exact_json
from strandline_cli.commands.produce_input import Headers, InputError, Record
from strandline_cli.schemas.encoding import Encoder

_FIELDS = ("key", "keyBase64", "value", "valueBase64", "headers", "timestamp")
# Fields that `consume --json` prints and `produce` ignores.
_IGNORED_FIELDS = ("topic", "partition", "offset")
# Fields that `consume --json` adds if it decodes keys or values.
_DECODING_FIELDS = ("keySchema", "keyError", "valueSchema", "valueError")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
# Numbers of ten digits, which as seconds are the years 2001 to 2286.
_LIKE_SECONDS = range(10**9, 10**10)
_INVALID_TIMESTAMP = (
    'has a "timestamp" that is neither milliseconds since 1970 nor a time such as 2026-12-24T18:00:00Z'
)


def parse_json(line: bytes, common: Headers, encoder: Encoder | None = None) -> Record:
    """Parse a line in the format of `consume --json`. Raises InputError or SchemaError."""
    try:
        fields = exact_json.loads(line, unique_names=bool(encoder and encoder.value_subject))
    except ValueError as error:
        raise InputError(
            f"is not a JSON object ({error}); --json expects one object per line, as `jq -c .` or `jq -c .[]` print"
        ) from None
    if not isinstance(fields, dict):
        raise InputError("is not a JSON object; without --json, lines are sent as they are")
    if encoder is not None and not encoder.is_active:
        encoder = None
    _check_field_names(fields, has_encoder=encoder is not None)
    headers = _json_headers(fields.get("headers") or [])
    timestamp_ms = _json_timestamp_ms(fields.get("timestamp") or 0)
    return Record(
        value=_encoded(fields, "value", encoder),
        key=_encoded(fields, "key", encoder),
        headers=[*common, *headers],
        timestamp=timestamp_ms,
        names_partition=fields.get("partition") is not None,
    )


def _check_field_names(fields: Mapping[str, object], *, has_encoder: bool) -> None:
    """Raise InputError if a line has an unknown field, or has no value."""
    from strandline_cluster.validation.schema import did_you_mean

    for name in fields:
        if name in _DECODING_FIELDS and not has_encoder:
            raise InputError(
                f"has the unknown field {name!r}; to copy records, consume them without --schema-registry and --key-type"
            )
        if name not in _FIELDS + _IGNORED_FIELDS + _DECODING_FIELDS:
            raise InputError(
                f"has the unknown field {name!r}{did_you_mean(name, _FIELDS)}; to send whole objects, omit --json"
            )
    if "value" not in fields and "valueBase64" not in fields:
        raise InputError('has no "value"; to send whole objects, omit --json')


def _json_headers(headers: object) -> Headers:
    """Parse a list of headers, or an object with a value for each name. Raises InputError."""
    if isinstance(headers, dict):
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
    """Parse milliseconds since 1970, or a time in ISO 8601. Raises InputError."""
    if isinstance(timestamp, str) and re.match(r"\s*[0-9]{4}-", timestamp):
        return _iso_timestamp_ms(timestamp.strip())
    digits = timestamp.text if isinstance(timestamp, exact_json.Number) else timestamp
    if isinstance(digits, str) and re.fullmatch(r"[0-9]{1,19}", digits):
        timestamp = int(digits)
    if not isinstance(timestamp, int) or isinstance(timestamp, bool) or not 0 <= timestamp < 1 << 63:
        raise InputError(_INVALID_TIMESTAMP)
    if timestamp in _LIKE_SECONDS:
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


def _encoded(fields: dict[str, Any], name: str, encoder: Encoder | None) -> bytes | None:
    """Return the key or the value. One that `consume` could not decode is sent as it was stored."""
    data = _json_bytes(fields, name)
    if encoder is None or f"{name}Base64" in fields or f"{name}Error" in fields:
        return data
    if data is None:
        if name not in fields or fields.get(f"{name}Schema") is None:
            return None
        data = b"null"  # A null that a schema decoded is not a tombstone.
    return encoder.field(name, fields[name], data, fields.get(f"{name}Schema"))


def _is_header(header: object) -> bool:
    name = header.get("key") if isinstance(header, dict) else None
    return isinstance(name, str) and not _SURROGATE.search(name)


def _json_bytes(fields: dict[str, Any], name: str) -> bytes | None:
    if f"{name}Base64" in fields:
        try:
            return base64.b64decode(fields[f"{name}Base64"], validate=True)
        except (binascii.Error, TypeError, ValueError):
            raise InputError(f'has a "{name}Base64" that is not valid Base64') from None
    value = fields.get(name)
    if value is None:
        return None
    try:
        return value.encode() if isinstance(value, str) else exact_json.dumps(value)
    except ValueError as error:
        raise InputError(
            f'has a "{name}" that cannot be written as UTF-8 JSON ({error}); use "{name}Base64"'
        ) from None
