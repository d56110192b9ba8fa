"""The envelope around every small object in a bucket, and helpers for JSON bodies.

An object may be read years after it was written, by another release, and after damage in storage. The other modules of
this package therefore wrap their objects in the same envelope. `seal` and `unseal` add and check it for any body, and
`encode` and `decode` do the same for a JSON body.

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
missing, unknown and mistyped fields:

    fields = decode(b"SLIN", 1, data)
    location = fields.text("location")
    ...
    fields.end()  # Raises FormatError if the object has a field that was not read.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

import orjson
from crc32c import crc32c

# The header up to the checksum: magic, version, reserved and length.
_HEAD = struct.Struct(">4sHHI")
_CHECKSUM = struct.Struct(">I")
HEADER_SIZE = _HEAD.size + _CHECKSUM.size
_JSON_LENGTH = struct.Struct(">I")

MALFORMED = (ValueError, TypeError, KeyError, AttributeError, struct.error)
"""The errors that a decoder causes when it unpacks a body of the wrong shape. It must turn them into FormatError."""

# The highest version that fits into the header, and the highest integer that a JSON field may have.
_MAX_VERSION = 0xFFFF
_MAX_INT = (1 << 63) - 1


class FormatError(ValueError):
    """The data is malformed. Decoders of bucket objects raise no other exception."""


class UnsupportedVersion(FormatError):  # noqa: N818 - names what was found
    """A newer release wrote the object. Its content has not been validated."""


def seal(magic: bytes, version: int, body: bytes) -> bytes:
    """Return the bytes to store: a header with this magic and version, followed by `body`."""
    return header_of(magic, version, (body,)) + body


def header_of(magic: bytes, version: int, parts: Sequence[bytes]) -> bytes:
    """Return the header for the concatenation of `parts`, so that a large body need not be joined in memory."""
    head = _HEAD.pack(magic, version, 0, sum(map(len, parts)))
    checksum = crc32c(head)
    for part in parts:
        checksum = crc32c(part, checksum)
    return head + _CHECKSUM.pack(checksum)


def unseal(magic: bytes, version: int, data: bytes) -> memoryview:
    """Check an object's header and checksum, and return its body.

    `version` is the newest version that the caller can read. Older versions are accepted too, and `version_of` tells
    them apart. Raises UnsupportedVersion for a newer version, and FormatError for an object that is truncated, corrupt
    or of another format.
    """
    if len(data) < HEADER_SIZE:
        raise FormatError(f"{len(data)} bytes are too few for {_format_name(magic)}")
    found_magic, found_version, reserved, length = _HEAD.unpack_from(data)
    if found_magic != magic:
        raise FormatError(f"begins with {bytes(found_magic)!r} where {_format_name(magic)} should be")
    view = memoryview(data)
    (checksum,) = _CHECKSUM.unpack_from(data, _HEAD.size)
    body = view[HEADER_SIZE:]
    if length != len(body) or reserved != 0 or found_version == 0:
        raise FormatError(
            f"{_format_name(magic)} of version {found_version}: {len(body)} bytes, {length} announced"
        )
    if checksum != crc32c(body, crc32c(view[: _HEAD.size])):
        raise FormatError(f"{_format_name(magic)}: wrong checksum")
    # The checksum comes first, so that a damaged version is not mistaken for a newer release's object.
    if found_version > version:
        raise UnsupportedVersion(
            f"{_format_name(magic)} of version {found_version}: this release reads up to {version}; upgrade first"
        )
    return body


def seal_with_head(
    magic: bytes, version: int, head: Mapping[str, Any], parts: Sequence[bytes]
) -> tuple[bytes, ...]:
    """Return the parts of an object whose body is the length of a JSON head (u32), that head, and then `parts`."""
    encoded_head = orjson.dumps(head)
    body = [_JSON_LENGTH.pack(len(encoded_head)), encoded_head, *parts]
    return header_of(magic, version, body), *body


def unseal_with_head(magic: bytes, version: int, data: bytes) -> tuple[Any, memoryview]:
    """Return the head and the remaining bytes of an object from `seal_with_head`. Raises as `unseal` does."""
    body = unseal(magic, version, data)
    try:
        head_end = _JSON_LENGTH.size + _JSON_LENGTH.unpack_from(body)[0]
        head = orjson.loads(body[_JSON_LENGTH.size : head_end])
    except MALFORMED as error:
        raise FormatError(f"{_format_name(magic)}: {error!r}") from error
    if head_end > len(body):
        raise FormatError(f"{_format_name(magic)}: its head is longer than its body")
    return head, body[head_end:]


def check_envelope(data: bytes) -> None:
    """Raise FormatError unless an object of any kind and version matches its checksum."""
    # Any format is acceptable, so the object's own first bytes serve as the expected magic. A valid magic is ASCII.
    # Other bytes are replaced by question marks, which makes `unseal` report a wrong magic.
    magic = data[:4].decode("ascii", "replace").encode("ascii", "replace")
    unseal(magic, _MAX_VERSION, data)


def version_of(data: bytes) -> int:
    """Return the version of an object that `unseal` has accepted."""
    version: int = _HEAD.unpack_from(data)[1]
    return version


def _format_name(magic: bytes) -> str:
    return magic.decode("ascii")


def encode(magic: bytes, version: int, body: Mapping[str, Any]) -> bytes:
    """Return an object with this JSON body."""
    return seal(magic, version, orjson.dumps(body, option=orjson.OPT_SORT_KEYS))


def decode(magic: bytes, version: int, data: bytes) -> Fields:
    """Check an object as `unseal` does, and return the fields of its JSON body.

    Raises FormatError or its subclass UnsupportedVersion.
    """
    body = unseal(magic, version, data)
    try:
        fields = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise FormatError(f"{_format_name(magic)}: {error}") from error
    return Fields(fields, _format_name(magic))


class Fields:
    """Reads the fields of a JSON object, and checks the type of each.

    Each method *consumes* its field, so a field can be read only once, and `end` can detect those that were never read.
    A missing or mistyped field raises FormatError. `where` is the object's path for error messages, such as
    "SLCR.flush".
    """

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
    """Return `value` if it is a 64-bit integer of at least `least`. Raises FormatError, which names `where`."""
    # In Python, true and false are integers too, so they need their own check.
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= _MAX_INT:
        raise FormatError(f"{where}: {value!r} is not an integer of at least {least}")
    return value


def numbers(*values: object) -> tuple[int, ...]:
    """Return the values if all are non-negative 64-bit integers. Raises FormatError."""
    return tuple(number(value, "a field") for value in values)


def uuid(value: object, where: str) -> UUID:
    """Parse a UUID that is written in lower case with hyphens. Raises FormatError, also for any other spelling."""
    try:
        parsed = UUID(value) if isinstance(value, str) else None
    except ValueError:
        parsed = None
    if parsed is None or str(parsed) != value:
        raise FormatError(f"{where}: {value!r} is not a UUID")
    return parsed
