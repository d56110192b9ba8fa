"""Reads and writes the fields of record values in Kafka's flexible encoding (KIP-482)."""

from __future__ import annotations

import struct
from collections.abc import Collection, Mapping

from strandline_broker.errors import DecodeError
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.wire import primitives as p

VERSION_0 = p.INT16.pack(0)
NO_TAGS = b"\x00"
_UUID_BYTES = 16


def length(count: int) -> bytes:
    """Encode the length of an array."""
    return p.encode_uvarint(count + 1)


def blob(data: bytes) -> bytes:
    """Encode bytes."""
    return length(len(data)) + data


def string(text: str | None) -> bytes:
    """Encode a nullable string."""
    return b"\x00" if text is None else blob(text.encode())


def strings(texts: Collection[str]) -> bytes:
    """Encode a set of strings, sorted."""
    return length(len(texts)) + b"".join(map(string, sorted(texts)))


def int32s(numbers: Collection[int]) -> bytes:
    """Encode an array of int32."""
    return length(len(numbers)) + struct.pack(f">{len(numbers)}i", *numbers)


def first_tag(data: bytes | None) -> bytes:
    """Encode a structure's tagged fields, with `data` as tag 0 unless it is None."""
    return NO_TAGS if data is None else tag(0, data)


def tag(number: int, data: bytes) -> bytes:
    """Encode a structure's tagged fields, of which `number` is the only one."""
    return b"\x01" + p.encode_uvarint(number) + p.encode_uvarint(len(data)) + data


def assignment(partitions: Assignment) -> bytes:
    """Encode an array of (topic id, partitions)."""
    topics = (topic_id + int32s(sorted(indexes)) + NO_TAGS for topic_id, indexes in partitions.items())
    return length(len(partitions)) + b"".join(topics)


class Reader:
    """Reads fields in order. Methods raise DecodeError or one of `primitives.MALFORMED`."""

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data = data
        self._position = position

    def _take(self, size: int) -> bytes:
        start = self._position
        self._position += size
        if size < 0 or self._position > len(self._data):
            raise DecodeError("a field is null or extends past the end")
        return bytes(self._data[start : self._position])

    def integer(self, size: int) -> int:
        """Read a signed integer of `size` bytes."""
        return int.from_bytes(self._take(size), signed=True)

    def uuid(self) -> bytes:
        """Read a topic id."""
        return self._take(_UUID_BYTES)

    def length(self) -> int:
        """Read the length of an array, which is -1 for null."""
        count, self._position = p.read_compact_length(self._data, self._position)
        return count

    def blob(self) -> bytes:
        """Read bytes."""
        return self._take(self.length())

    def string(self) -> str:
        """Read a string."""
        return self.blob().decode()

    def nullable_string(self) -> str | None:
        """Read a nullable string."""
        size = self.length()
        return None if size < 0 else self._take(size).decode()

    def strings(self) -> frozenset[str]:
        """Read a set of strings."""
        return frozenset(self.string() for _ in range(self.length()))

    def int32s(self) -> tuple[int, ...]:
        """Read an array of int32. A null array is empty."""
        count = max(self.length(), 0)
        return struct.unpack(f">{count}i", self._take(4 * count))

    def first_tag(self) -> Reader | None:
        """Read a structure's tagged fields, and return a reader for tag 0 if it is present."""
        return self.tag(0)

    def tag(self, number: int) -> Reader | None:
        """Read a structure's tagged fields, and return a reader for one of them if it is present."""
        tags, self._position = p.read_tagged_fields(self._data, self._position)
        return Reader(bytes(tags[number])) if number in tags else None

    def assignment(self) -> Mapping[bytes, frozenset[int]]:
        """Read an array of (topic id, partitions)."""
        partitions_by_topic = {}
        for _ in range(self.length()):
            topic_id = self.uuid()
            partitions = self.int32s()
            self.first_tag()  # skips the tagged fields
            if partitions:
                partitions_by_topic[topic_id] = frozenset(partitions)
        return partitions_by_topic
