"""Encodes and decodes the keys under which consumer groups and share groups are stored in `__consumer_offsets`.

That topic is compacted, so it keeps the latest record for each key. A group is therefore stored as several records, one
for each `Part` that can change by itself. A key identifies the part:

    key type (int16) | group id (string) | name (string, only for some parts)

The name distinguishes the records of a part that a group has many times. For example, each member's record has the member
id as its name. Consumer groups and share groups use this layout with different key types, so each has its own
`KeyFormat`.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from strandline_broker.group.modern.group import Part
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import encode_uncached_string

#: A group has only one record for each of these parts, so their keys end after the group id.
_PARTS_WITHOUT_NAME = (Part.EPOCH, Part.TARGET_EPOCH, Part.STATE_TOPICS)


class Key(NamedTuple):
    """A decoded record key."""

    group_id: str
    part: Part
    name: str
    """A member id or a regular expression, depending on `part`. It is empty for a part that has no name."""


class KeyFormat:
    """Encodes and decodes the keys of one type of group."""

    def __init__(self, key_types: Mapping[Part, int]) -> None:
        """`key_types` has the number with which Kafka begins the keys of each part, for this type of group."""
        self._key_types = key_types
        self._parts = {key_type: part for part, key_type in key_types.items()}

    def encode(self, group_id: str, part: Part, name: str) -> bytes:
        """Return the key of one record. `name` is ignored if the part has no name."""
        key = p.INT16.pack(self._key_types[part]) + encode_uncached_string(group_id)
        return key if part in _PARTS_WITHOUT_NAME else key + encode_uncached_string(name)

    def encode_all(self, group_id: str, part: Part, names: Iterable[str]) -> list[bytes]:
        """Return the key for each of `names`, or the single key of a part that has no name.

        This is faster than calling `encode` for each member of a large group, because the group id is encoded once.
        """
        prefix = p.INT16.pack(self._key_types[part]) + encode_uncached_string(group_id)
        if part in _PARTS_WITHOUT_NAME:
            return [prefix]
        return [prefix + encode_uncached_string(name) for name in names]

    def decode(self, key: bytes) -> Key | None:
        """Decode a key. Raises DecodeError if it is malformed.

        Return None if the key belongs to another kind of record in the topic, such as a committed offset or a group of
        another type. The caller can then try another decoder.
        """
        try:
            (key_type,) = p.INT16.unpack_from(key)
            part = self._parts.get(key_type)
            if part is None:
                return None
            group_id, position = p.read_string(key, 2)
            name = ""
            if part not in _PARTS_WITHOUT_NAME:
                name, _ = p.read_string(key, position)
            return Key(group_id, part, name)
        except p.MALFORMED as error:
            raise DecodeError(f"malformed key in the offsets topic: {error}") from error
