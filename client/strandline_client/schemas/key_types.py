"""Converts binary keys that have no schema: integers and UUIDs. These are the choices of the option `--key-type`.

Kafka's IntegerSerializer and LongSerializer write a number as 4 or 8 big-endian bytes, and a binary UUID has 16 bytes.
Nothing in those bytes identifies the type. A small long even begins like a record with schema id 0. So the user must
name the type.
"""

import re
from typing import Final
from uuid import UUID

TEXT: Final = "text"
_UUID: Final = "uuid"
_SIZE_BY_TYPE: Final = {"int": 4, "long": 8, _UUID: 16}
KEY_TYPES: Final = (TEXT, *_SIZE_BY_TYPE)


def to_bytes(text: str, key_type: str | None) -> bytes:
    """Return the bytes to store for a key that a user typed. Without a type, the key is text. Raises ValueError."""
    if key_type is None or key_type == TEXT:
        return text.encode()
    if key_type == _UUID:
        try:
            return UUID(text.strip()).bytes
        except ValueError:
            raise ValueError(f"the key {text[:80]!r} is not a UUID") from None
    limit = 1 << (8 * _SIZE_BY_TYPE[key_type] - 1)
    is_integer = re.fullmatch(r"[+-]?[0-9]{1,19}", text.strip()) is not None
    if not is_integer or not -limit <= int(text) < limit:
        raise ValueError(f"the key {text[:80]!r} is not a whole number from {-limit} to {limit - 1}")
    return int(text).to_bytes(_SIZE_BY_TYPE[key_type], signed=True)


def to_json(key: bytes, key_type: str) -> bytes:
    """Return a key of a binary type as a JSON number or string. Raises ValueError."""
    if len(key) != _SIZE_BY_TYPE[key_type]:
        raise ValueError(
            f"the type {key_type} has {_SIZE_BY_TYPE[key_type]} bytes, but this key has {len(key)}"
        )
    if key_type == _UUID:
        return f'"{UUID(bytes=key)}"'.encode()
    return str(int.from_bytes(key, signed=True)).encode()
