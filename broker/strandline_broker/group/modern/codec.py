"""Reads and writes the fields from which the records of consumer groups and share groups are built.

The values of these records use Kafka's flexible encoding (KIP-482), which has two rules:

- An array, a string or a byte string begins with its length plus one, as an unsigned varint. A 0 stands for null. The
  string "ab" is therefore `03 61 62`.
- Every structure ends with its tagged fields. They are encoded as their count, followed by the number,
  the size and the bytes of each field.

Each function here returns the bytes of one field, and the caller concatenates them. `Reader` has the matching methods.
"""

import struct
from collections.abc import Collection, Mapping

from strandline_broker.group.modern.assignors import Assignment
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

#: The version number with which every record value begins.
VERSION_0 = p.INT16.pack(0)
#: The end of a structure that has no tagged fields.
NO_TAGS = b"\x00"
_UUID_BYTES = 16


def length(count: int) -> bytes:
    """Encode the length that precedes an array, a string or a byte string."""
    return p.encode_uvarint(count + 1)


def blob(data: bytes) -> bytes:
    """Encode a byte string, preceded by its length."""
    return length(len(data)) + data


def string(text: str | None) -> bytes:
    """Encode a nullable string."""
    return b"\x00" if text is None else blob(text.encode())


def strings(texts: Collection[str]) -> bytes:
    """Encode a set of strings as an array. They are sorted, so that equal sets give equal bytes."""
    return length(len(texts)) + b"".join(map(string, sorted(texts)))


def int32s(numbers: Collection[int]) -> bytes:
    """Encode an array of int32."""
    return length(len(numbers)) + struct.pack(f">{len(numbers)}i", *numbers)


def first_tag(data: bytes | None) -> bytes:
    """Encode the end of a structure whose only tagged field has the number 0. If `data` is None, the field is omitted."""
    return NO_TAGS if data is None else tag(0, data)


def tag(number: int, data: bytes) -> bytes:
    """Encode the end of a structure that has exactly one tagged field, with this number and content."""
    return b"\x01" + p.encode_uvarint(number) + p.encode_uvarint(len(data)) + data


def assignment(partitions: Assignment) -> bytes:
    """Encode an array of (topic id, partitions)."""
    topics = (topic_id + int32s(sorted(indexes)) + NO_TAGS for topic_id, indexes in partitions.items())
    return length(len(partitions)) + b"".join(topics)


class Reader:
    """A cursor over a record value. Each method reads one field and moves past it.

    The encoding does not name its fields, so the caller must read them in the order in which they were written. For
    malformed data, a method raises DecodeError or one of `primitives.MALFORMED`.
    """

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data = data
        self._position = position

    def _read_bytes(self, size: int) -> bytes:
        """Read `size` bytes. A negative size is the length of a null field, which the caller does not allow."""
        start = self._position
        self._position += size
        if size < 0 or self._position > len(self._data):
            raise DecodeError("a field is null or extends past the end")
        return bytes(self._data[start : self._position])

    def integer(self, size: int) -> int:
        """Read a signed integer of `size` bytes."""
        return int.from_bytes(self._read_bytes(size), signed=True)

    def uuid(self) -> bytes:
        """Read a topic id."""
        return self._read_bytes(_UUID_BYTES)

    def length(self) -> int:
        """Read the length of an array, which is -1 for null."""
        count, self._position = p.read_compact_length(self._data, self._position)
        return count

    def blob(self) -> bytes:
        """Read a byte string that must not be null."""
        return self._read_bytes(self.length())

    def string(self) -> str:
        """Read a string."""
        return self.blob().decode()

    def nullable_string(self) -> str | None:
        """Read a nullable string."""
        size = self.length()
        return None if size < 0 else self._read_bytes(size).decode()

    def strings(self) -> frozenset[str]:
        """Read a set of strings."""
        return frozenset(self.string() for _ in range(self.length()))

    def int32s(self) -> tuple[int, ...]:
        """Read an array of int32. A null array is empty."""
        count = max(self.length(), 0)
        return struct.unpack(f">{count}i", self._read_bytes(4 * count))

    def first_tag(self) -> Reader | None:
        """Like `tag`, for the field number 0. Callers also use this just to skip the tagged fields."""
        return self.tag(0)

    def tag(self, number: int) -> Reader | None:
        """Move past all tagged fields of a structure. Return a reader for the field `number`, or None if it is absent."""
        tags, self._position = p.read_tagged_fields(self._data, self._position)
        return Reader(bytes(tags[number])) if number in tags else None

    def assignment(self) -> Mapping[bytes, frozenset[int]]:
        """Read an array of (topic id, partitions), and omit the topics that have no partitions."""
        partitions_by_topic = {}
        for _ in range(self.length()):
            topic_id = self.uuid()
            partitions = self.int32s()
            self.first_tag()  # skips the tagged fields
            if partitions:
                partitions_by_topic[topic_id] = frozenset(partitions)
        return partitions_by_topic
