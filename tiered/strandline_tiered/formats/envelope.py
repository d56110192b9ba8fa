"""The envelope around every small object in a bucket, and helpers for JSON bodies.

A checksummed header precedes the body, so that a corrupt object or a newer format is detected before any field is read.
All integers are big-endian.

| offset | bytes | field |
|---|---|---|
| 0 | 4 | magic, four ASCII letters that name the format |
| 4 | 2 | version, from 1 |
| 6 | 2 | reserved, 0 |
| 8 | 4 | length of the body in bytes |
| 12 | 4 | CRC-32C of bytes 0 to 11, then of the body |
| 16 | | body |

JSON bodies have sorted keys and no whitespace, so equal content yields equal bytes. `Fields` reads them and rejects
missing, unknown and mistyped fields.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

import orjson
from crc32c import crc32c

_HEAD = struct.Struct(">4sHHI")
_CHECKSUM = struct.Struct(">I")
HEADER_SIZE = _HEAD.size + _CHECKSUM.size

_MAX_VERSION = 0xFFFF
_MAX_INT = (1 << 63) - 1


class FormatError(ValueError):
    """The data is malformed. Decoders of bucket objects raise no other exception."""


class UnsupportedVersion(FormatError):  # noqa: N818 - names what was found
    """A newer release wrote the object. Its content has not been validated."""


def seal(magic: bytes, version: int, body: bytes) -> bytes:
    """Return an object with this body."""
    return header_of(magic, version, (body,)) + body


def header_of(magic: bytes, version: int, parts: Sequence[bytes]) -> bytes:
    """Return the header for a body that consists of several parts."""
    head = _HEAD.pack(magic, version, 0, sum(map(len, parts)))
    checksum = crc32c(head)
    for part in parts:
        checksum = crc32c(part, checksum)
    return head + _CHECKSUM.pack(checksum)


def unseal(magic: bytes, version: int, data: bytes) -> memoryview:
    """Return the body of an object of this version.

    Raises UnsupportedVersion for a newer version, and FormatError for a truncated or corrupt object.
    """
    if len(data) < HEADER_SIZE:
        raise FormatError(f"{len(data)} bytes are too few for {_text(magic)}")
    found_magic, found_version, reserved, length = _HEAD.unpack_from(data)
    if found_magic != magic:
        raise FormatError(f"begins with {bytes(found_magic)!r} where {_text(magic)} should be")
    view = memoryview(data)
    (checksum,) = _CHECKSUM.unpack_from(data, _HEAD.size)
    body = view[HEADER_SIZE:]
    if length != len(body) or reserved != 0 or found_version == 0:
        raise FormatError(f"{_text(magic)} of version {found_version}: {len(body)} bytes, {length} announced")
    if checksum != crc32c(body, crc32c(view[: _HEAD.size])):
        raise FormatError(f"{_text(magic)}: wrong checksum")
    # The checksum comes first, so that a damaged version is not mistaken for a newer release's object.
    if found_version > version:
        raise UnsupportedVersion(
            f"{_text(magic)} of version {found_version}: this release reads up to {version}; upgrade first"
        )
    return body


def check_envelope(data: bytes) -> None:
    """Raise FormatError unless an object of any kind and version matches its checksum."""
    # Expect the object's own magic. Non-ASCII bytes are replaced, so that such a magic is reported as wrong.
    magic = data[:4].decode("ascii", "replace").encode("ascii", "replace")
    unseal(magic, _MAX_VERSION, data)


def version_of(data: bytes) -> int:
    """Return the version of an object that `unseal` has accepted."""
    version: int = _HEAD.unpack_from(data)[1]
    return version


def _text(magic: bytes) -> str:
    return magic.decode("ascii")


def encode(magic: bytes, version: int, body: Mapping[str, Any]) -> bytes:
    """Return an object with this JSON body."""
    return seal(magic, version, orjson.dumps(body, option=orjson.OPT_SORT_KEYS))


def decode(magic: bytes, version: int, data: bytes) -> Fields:
    """Return the fields of an object. Raises FormatError or its subclass UnsupportedVersion."""
    body = unseal(magic, version, data)
    try:
        fields = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise FormatError(f"{_text(magic)}: {error}") from error
    return Fields(fields, _text(magic))


class Fields:
    """Consumes the fields of a JSON object one by one. A missing or mistyped field raises FormatError."""

    def __init__(self, fields: object, where: str) -> None:
        if not isinstance(fields, dict):
            raise FormatError(f"{where}: not an object")
        self._fields = dict(fields)
        self._where = where

    def _take(self, name: str) -> object:
        if name not in self._fields:
            raise FormatError(f"{self._where}: no field {name}")
        return self._fields.pop(name)

    def number(self, name: str, *, least: int = 0) -> int:
        """Consume an integer that is at least `least`."""
        return number(self._take(name), f"{self._where}.{name}", least=least)

    def optional_number(self, name: str) -> int | None:
        """Consume a non-negative integer or null."""
        value = self._take(name)
        return None if value is None else number(value, f"{self._where}.{name}")

    def text(self, name: str) -> str:
        """Consume a string."""
        value = self._take(name)
        if not isinstance(value, str):
            raise FormatError(f"{self._where}.{name}: {value!r} is not a string")
        return value

    def mapping(self, name: str) -> dict[str, Any]:
        """Consume an object with arbitrary keys."""
        value = self._take(name)
        if not isinstance(value, dict):
            raise FormatError(f"{self._where}.{name}: {value!r} is not an object")
        return value

    def flag(self, name: str) -> bool:
        """Consume a boolean."""
        value = self._take(name)
        if not isinstance(value, bool):
            raise FormatError(f"{self._where}.{name}: {value!r} is not a boolean")
        return value

    def texts(self, name: str) -> tuple[str, ...]:
        """Consume a list of strings."""
        value = self._take(name)
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            raise FormatError(f"{self._where}.{name}: not a list of strings")
        return tuple(value)

    def optional_fields(self, name: str) -> Fields | None:
        """Consume an object with fixed fields, or null."""
        value = self._take(name)
        return None if value is None else Fields(value, f"{self._where}.{name}")

    def end(self) -> None:
        """Raise FormatError if any field was not consumed."""
        if self._fields:
            raise FormatError(f"{self._where}: unknown fields {', '.join(sorted(self._fields))}")


def number(value: object, where: str, *, least: int = 0) -> int:
    """Return `value` if it is an integer of at least `least`. Raises FormatError."""
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= _MAX_INT:
        raise FormatError(f"{where}: {value!r} is not an integer of at least {least}")
    return value


def uuid(value: object, where: str) -> UUID:
    """Parse a UUID in canonical form. Raises FormatError."""
    try:
        parsed = UUID(value) if isinstance(value, str) else None
    except ValueError:
        parsed = None
    if parsed is None or str(parsed) != value:
        raise FormatError(f"{where}: {value!r} is not a UUID")
    return parsed
