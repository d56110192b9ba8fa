"""Builds dead letters. Pure.

A *letter* is a record that names a record which a share group has rejected or delivered too often. It may have that
record's key and value, the *payload*, but never its headers or its timestamp.

Source: Apache Kafka 4.4; KIP-1191.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import HEADER_SIZE, Record, build_batch, iter_records, read_header

BATCH_BYTES: Final = 1 << 20
"""The preferred size of a batch of letters. Once payloads of this size are decoded, further batches wait."""
_FRAMING_BYTES: Final = 40
"""An upper limit for the lengths, deltas and attributes in an encoded letter."""
RECORDS_PER_PAUSE: Final = 64


class SourceBatches(NamedTuple):
    """The batches with the requested offsets below `end_offset`. An offset that they lack is no longer in the log."""

    batches: Sequence[bytes]
    end_offset: int


class LetterBatch(NamedTuple):
    """An encoded batch, and the offsets of the records for which it has letters."""

    offsets: Sequence[int]
    data: bytes


@dataclass(frozen=True, slots=True)
class LetterBuilder:
    """Builds the letters of one share partition. `pause` is called regularly, so that other threads can run."""

    group_id: str
    topic: str
    partition: int
    delivery_limit: int
    now_ms: int
    max_batch_bytes: int
    pause: Callable[[], object]

    def without_payloads(self, delivery_counts: Mapping[int, int], omission: str) -> list[LetterBatch]:
        """Return a letter for each offset. `omission` is the reason if the group has asked for payloads."""
        letters = {offset: self._letter(offset, count, omission) for offset, count in delivery_counts.items()}
        return list(self._batches(letters))

    def with_payloads(self, delivery_counts: Mapping[int, int], source: SourceBatches) -> list[LetterBatch]:
        """Return the letters for the lowest offsets, at least one. Each source batch is decompressed once."""
        copied: dict[int, Record] = {}
        end_offset, copied_bytes = source.end_offset, 0
        for batch in source.batches:
            if copied_bytes >= BATCH_BYTES:
                end_offset = read_header(batch).base_offset
                break
            for offset, letter in self._copy(batch, delivery_counts):
                copied[offset] = letter
                copied_bytes += _size(letter)
        letters = {
            offset: copied.get(offset) or self._letter(offset, count, "the record is no longer in the log")
            for offset, count in delivery_counts.items()
            if offset < end_offset
        }
        return list(self._batches(letters))

    def _copy(self, batch: bytes, delivery_counts: Mapping[int, int]) -> Iterator[tuple[int, Record]]:
        """Yield the offsets and letters for one source batch."""
        try:
            for number, record in enumerate(iter_records(batch)):
                if number % RECORDS_PER_PAUSE == 0:
                    self.pause()
                if (count := delivery_counts.get(record.offset)) is None:
                    continue
                letter = self._letter(record.offset, count)._replace(key=record.key, value=record.value)
                if HEADER_SIZE + _size(letter) > self.max_batch_bytes:
                    letter = self._letter(record.offset, count, "they are too large for this topic")
                yield record.offset, letter
        except DecodeError:
            # The checksum is correct, so no repair or retry would help.
            header = read_header(batch)
            for offset, count in delivery_counts.items():
                if header.base_offset <= offset < header.next_offset:
                    yield offset, self._letter(offset, count, "their batch is malformed or too large")

    def _letter(self, offset: int, delivery_count: int, omission: str = "") -> Record:
        # The stored state has no cause, so the delivery count decides.
        is_exhausted = delivery_count >= self.delivery_limit
        message = (
            "The record reached the delivery limit." if is_exhausted else "A consumer rejected the record."
        )
        if omission:
            message += f" Its key and value are omitted, because {omission}."
        fields = {
            "topic": self.topic,
            "partition": self.partition,
            "offset": offset,
            "group": self.group_id,
            "delivery.count": delivery_count,
            "message": message,
        }
        headers = tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in fields.items())
        return Record(timestamp=self.now_ms, headers=headers)

    def _batches(self, letters: Mapping[int, Record]) -> Iterator[LetterBatch]:
        batch: dict[int, Record] = {}
        batch_bytes = HEADER_SIZE
        for offset, letter in letters.items():
            if batch and batch_bytes + _size(letter) > min(self.max_batch_bytes, BATCH_BYTES):
                yield LetterBatch(list(batch), build_batch(batch.values()))
                batch, batch_bytes = {}, HEADER_SIZE
                self.pause()
            batch[offset] = letter
            batch_bytes += _size(letter)
        yield LetterBatch(list(batch), build_batch(batch.values()))


def _size(letter: Record) -> int:
    """Return an upper limit for the encoded size of a letter."""
    header_bytes = sum(len(name) + len(value or b"") for name, value in letter.headers)
    return _FRAMING_BYTES + header_bytes + len(letter.key or b"") + len(letter.value or b"")
