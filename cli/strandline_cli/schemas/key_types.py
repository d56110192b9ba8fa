"""Keys that Kafka's IntegerSerializer or LongSerializer wrote, and UUIDs in binary form.

The user must name the type. It cannot be detected, because a small long begins like a record with schema id 0.
"""

from __future__ import annotations

import re
from typing import Final
from uuid import UUID

TEXT: Final = "text"
_UUID: Final = "uuid"
_BYTES: Final = {"int": 4, "long": 8, _UUID: 16}
KEY_TYPES: Final = (TEXT, *_BYTES)


def to_bytes(text: str, key_type: str | None) -> bytes:
    """Return the key that a user typed. Raises ValueError."""
    if key_type is None or key_type == TEXT:
        return text.encode()
    if key_type == _UUID:
        try:
            return UUID(text.strip()).bytes
        except ValueError:
            raise ValueError(f"the key {text[:80]!r} is not a UUID") from None
    limit = 1 << (8 * _BYTES[key_type] - 1)
    is_integer = re.fullmatch(r"[+-]?[0-9]{1,19}", text.strip()) is not None
    if not is_integer or not -limit <= int(text) < limit:
        raise ValueError(f"the key {text[:80]!r} is not a whole number from {-limit} to {limit - 1}")
    return int(text).to_bytes(_BYTES[key_type], signed=True)


def to_json(key: bytes, key_type: str) -> bytes:
    """Return a key of a binary type as a JSON number or string. Raises ValueError."""
    if len(key) != _BYTES[key_type]:
        raise ValueError(f"the type {key_type} has {_BYTES[key_type]} bytes, but this key has {len(key)}")
    if key_type == _UUID:
        return f'"{UUID(bytes=key)}"'.encode()
    return str(int.from_bytes(key, signed=True)).encode()
