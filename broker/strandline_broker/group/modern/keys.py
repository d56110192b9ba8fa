"""The record keys of consumer groups and share groups: a key type, the group id, and for some types a name."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.group.modern.group import Part
from strandline_broker.group.records import encode_string
from strandline_broker.wire import primitives as p

_UNNAMED = (Part.EPOCH, Part.TARGET_EPOCH, Part.STATE_TOPICS)


class Key(NamedTuple):
    """A record key. `name` is a member id, a regular expression or empty."""

    group_id: str
    part: Part
    name: str


class KeyFormat:
    """Encodes and decodes the keys of one type of group."""

    def __init__(self, key_types: Mapping[Part, int]) -> None:
        self._key_types = key_types
        self._parts = {key_type: part for part, key_type in key_types.items()}

    def encode(self, group_id: str, part: Part, name: str) -> bytes:
        """Encode a key."""
        key = p.INT16.pack(self._key_types[part]) + encode_string(group_id)
        return key if part in _UNNAMED else key + encode_string(name)

    def encode_all(self, group_id: str, part: Part, names: Iterable[str]) -> list[bytes]:
        """Encode many keys of one type, faster than `encode` does."""
        prefix = p.INT16.pack(self._key_types[part]) + encode_string(group_id)
        return [prefix] if part in _UNNAMED else [prefix + encode_string(name) for name in names]

    def decode(self, key: bytes) -> Key | None:
        """Decode a key, or return None if it has another key type. Raises DecodeError."""
        try:
            (key_type,) = p.INT16.unpack_from(key)
            part = self._parts.get(key_type)
            if part is None:
                return None
            group_id, position = p.read_string(key, 2)
            name = ""
            if part not in _UNNAMED:
                name, _ = p.read_string(key, position)
            return Key(group_id, part, name)
        except p.MALFORMED as error:
            raise DecodeError(f"malformed key in the offsets topic: {error}") from error
