"""Builds the dead letters of a share partition and encodes them as record batches. It does no I/O.

A share group gives up on a record that a consumer has rejected or that was delivered too often. A letter is a new
record, for the group's dead-letter topic, that reports such a failed record. `share_delivery.dead_letters` runs a
`LetterBuilder` in a thread and writes the result. A letter consists of:

- The broker's headers (`Header`), which say where the failed record is and why it failed. Their names start with
  `__dlq.`.
- Optionally the *payload*: the key, the value and the headers of the failed record. If the letter would be too large for
  its topic, it keeps the parts that fit. Headers that start with `__dlq.` are never copied, so a producer cannot forge
  what a letter reports.
- The current time as its timestamp, never the timestamp of the failed record.

Source: Apache Kafka 4.4; KIP-1191. Kafka 4.4 copies no headers, and has no `__dlq.strandline.*` headers.
"""

import base64
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

from strandline_protocol.batch import HEADER_SIZE, Record, build_batch, iter_records, read_header
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import encode_varint

BATCH_BYTES: Final = 1 << 20
"""The preferred size of a batch of letters. It also limits roughly how much payload one call holds in memory."""
_FRAMING_BYTES: Final = 28
"""An upper limit for the lengths, deltas and attributes in an encoded letter, without those of its headers."""
RECORDS_PER_PAUSE: Final = 64
"""How many records a thread decodes before it lets other threads, such as the event loop's, run."""
RESERVED_PREFIX: Final = "__dlq."

Headers = tuple[tuple[str, bytes | None], ...]


class Header(StrEnum):
    """The headers that the broker gives each letter, in their order."""

    TOPIC = "__dlq.errors.topic"
    PARTITION = "__dlq.errors.partition"
    OFFSET = "__dlq.errors.offset"
    GROUP = "__dlq.errors.group"
    DELIVERY_COUNT = "__dlq.errors.delivery.count"
    MESSAGE = "__dlq.errors.message"
    TOPIC_ID = "__dlq.strandline.topic.id"
    """Tells the record's topic from a later one of the same name."""
    LEADER_EPOCH = "__dlq.strandline.leader.epoch"
    """The epoch of the leader that wrote the letter. A record of a higher epoch has replaced the failed record."""
    COPIED = "__dlq.strandline.copied"
    """The parts of the payload that were copied, separated by commas. A reader can thus tell null from omitted."""


class Part(StrEnum):
    """A part of a payload."""

    KEY = "key"
    VALUE = "value"
    HEADERS = "headers"


_PARTS_BY_PREFERENCE: Final = (
    (Part.KEY, Part.VALUE, Part.HEADERS),
    (Part.KEY, Part.VALUE),
    (Part.KEY, Part.HEADERS),
    (Part.VALUE, Part.HEADERS),
    (Part.KEY,),
    (Part.VALUE,),
    (Part.HEADERS,),
)
"""A letter has the first of these sets of parts that fits."""


class SourceBatches(NamedTuple):
    """The batches of the original partition from which failed records are copied.

    One read may cover only some of the requested offsets, namely those below `end_offset`. If such an offset is in none
    of the batches, its record is no longer in the log.
    """

    batches: Sequence[bytes]
    end_offset: int


class LetterBatch(NamedTuple):
    """An encoded batch, and the offsets of the records for which it has letters."""

    offsets: Sequence[int]
    data: bytes


@dataclass(frozen=True, slots=True)
class LetterBuilder:
    """Builds the letters of one share partition.

    The methods take `delivery_counts`, which maps the offset of each failed record to the number of its deliveries, in
    ascending order of offsets. `topic`, `topic_id`, `partition` and `leader_epoch` describe where the failed records are.
    """

    group_id: str
    topic: str
    topic_id: UUID
    partition: int
    leader_epoch: int
    delivery_limit: int
    now_ms: int
    max_batch_bytes: int
    """The largest batch that the dead-letter topic accepts."""
    pause: Callable[[], object]
    """Called regularly during long work, so that other threads can run."""

    def without_payloads(self, delivery_counts: Mapping[int, int], omission: str) -> list[LetterBatch]:
        """Return a letter for each offset, with only the broker's headers.

        If the group has asked for payloads but may not have them, `omission` is the reason, and each letter states it.
        Otherwise `omission` is empty.
        """
        letters = {offset: self._letter(offset, count, omission) for offset, count in delivery_counts.items()}
        return list(self._batches(letters))

    def with_payloads(self, delivery_counts: Mapping[int, int], source: SourceBatches) -> list[LetterBatch]:
        """Return letters that include the failed records, which are copied from `source`.

        To limit memory, the result may cover only the lowest offsets, but it has at least one letter. The caller learns
        from `LetterBatch.offsets` which are done, and calls again for the rest. Each source batch is decompressed once.
        """
        copied: dict[int, Record] = {}
        end_offset = source.end_offset
        copied_bytes = 0
        for batch in source.batches:
            if copied_bytes >= BATCH_BYTES:
                end_offset = read_header(batch).base_offset
                break
            for offset, letter in self._letters_from_batch(batch, delivery_counts):
                copied[offset] = letter
                copied_bytes += encoded_size(letter)
        letters: dict[int, Record] = {}
        for offset, count in delivery_counts.items():
            if offset >= end_offset:
                continue  # a later call builds this letter
            if offset in copied:
                letters[offset] = copied[offset]
            else:
                letters[offset] = self._letter(offset, count, "the record is no longer in the log")
        return list(self._batches(letters))

    def _letters_from_batch(
        self, batch: bytes, delivery_counts: Mapping[int, int]
    ) -> Iterator[tuple[int, Record]]:
        """Yield the offset and the letter of each failed record in one source batch."""
        try:
            for number, record in enumerate(iter_records(batch)):
                if number % RECORDS_PER_PAUSE == 0:
                    self.pause()
                count = delivery_counts.get(record.offset)
                if count is not None:
                    yield record.offset, self._largest_letter(record, count)
        except DecodeError:
            # The batch's checksum is correct, so its producer wrote it this way, and no repair or retry would help.
            # Report the records without payloads, so that they do not block the group.
            header = read_header(batch)
            for offset, count in delivery_counts.items():
                if header.base_offset <= offset < header.next_offset:
                    yield offset, self._letter(offset, count, "its batch is malformed or too large")

    def _largest_letter(self, record: Record, delivery_count: int) -> Record:
        """Return the letter with as much of the record's payload as the topic accepts."""
        record_headers = own_headers(record.headers)
        omission = "the record is too large for this topic"
        for parts in _PARTS_BY_PREFERENCE:
            letter = self._letter(record.offset, delivery_count, omission, parts)
            letter = letter._replace(
                key=record.key if Part.KEY in parts else None,
                value=record.value if Part.VALUE in parts else None,
                headers=letter.headers + record_headers if Part.HEADERS in parts else letter.headers,
            )
            if HEADER_SIZE + encoded_size(letter) <= self.max_batch_bytes:
                return letter
            self.pause()
        return self._letter(record.offset, delivery_count, omission)

    def _letter(self, offset: int, delivery_count: int, omission: str, parts: Sequence[Part] = ()) -> Record:
        """Return a letter that has the broker's headers and no payload yet.

        `parts` are the parts of the payload that the caller will add. If any part is left out and `omission` is not
        empty, the letter's message gives `omission` as the reason.
        """
        # The stored state does not say why a record failed, so the cause is inferred from the delivery count.
        is_exhausted = delivery_count >= self.delivery_limit
        message = (
            "The record reached the delivery limit." if is_exhausted else "A consumer rejected the record."
        )
        omitted = [part for part in Part if part not in parts]
        if omission and omitted:
            names = " and ".join(omitted) if parts else "key, value and headers"
            message += f" The letter omits its {names}, because {omission}."
        fields = {
            Header.TOPIC: self.topic,
            Header.PARTITION: self.partition,
            Header.OFFSET: offset,
            Header.GROUP: self.group_id,
            Header.DELIVERY_COUNT: delivery_count,
            Header.MESSAGE: message,
            Header.TOPIC_ID: topic_id_text(self.topic_id),
            Header.LEADER_EPOCH: self.leader_epoch,
            Header.COPIED: ",".join(parts),
        }
        headers = tuple((name.value, str(value).encode()) for name, value in fields.items())
        return Record(timestamp=self.now_ms, headers=headers)

    def _batches(self, letters: Mapping[int, Record]) -> Iterator[LetterBatch]:
        """Encode letters, which are keyed by the offsets of their records, into batches that the topic accepts."""
        limit_bytes = min(self.max_batch_bytes, BATCH_BYTES)
        batch: dict[int, Record] = {}
        batch_bytes = HEADER_SIZE
        for offset, letter in letters.items():
            if batch and batch_bytes + encoded_size(letter) > limit_bytes:
                yield LetterBatch(list(batch), build_batch(batch.values()))
                batch, batch_bytes = {}, HEADER_SIZE
                self.pause()
            batch[offset] = letter
            batch_bytes += encoded_size(letter)
        yield LetterBatch(list(batch), build_batch(batch.values()))


def own_headers(headers: Headers) -> Headers:
    """Return the headers of a record or a letter without those that are reserved for the broker."""
    return tuple((name, value) for name, value in headers if not name.startswith(RESERVED_PREFIX))


def topic_id_text(topic_id: UUID) -> str:
    """Return a topic id as Kafka's tools print it."""
    return base64.urlsafe_b64encode(topic_id.bytes).decode().rstrip("=")


def encoded_size(record: Record) -> int:
    """Return an upper limit for the size of a record in a batch whose records have one timestamp."""
    size = _FRAMING_BYTES + len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        for length in (len(name.encode(errors="surrogateescape")), len(value or b"")):
            size += len(encode_varint(length)) + length
    return size
