"""Parses the records of a dead-letter topic. This module does no I/O.

When a share group gives up on a record (a *job*), the broker writes a *letter* to the group's dead-letter topic. The
letter's headers name the job's topic, partition and offset, and the letter may have a copy of the job. Any client with
Write may also have written to that topic, so the parser trusts no header.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from strandline_broker.share.letters import RESERVED_PREFIX, Header, Part, own_headers
from strandline_broker.wire.batch import Record

_NUMBER: Final = re.compile(r"[0-9]{1,18}")


class Origin(NamedTuple):
    """What Strandline's brokers add to a letter. Apache Kafka and Strandline 0.3.0 do not."""

    topic_id: str
    leader_epoch: int
    """The job's batch has no higher epoch."""
    copied: frozenset[Part]
    """The parts of the job that the broker has copied into the letter."""


class Letter(NamedTuple):
    """A letter that names the job at `offset` in `partition` of `topic`."""

    group: str
    topic: str
    partition: int
    offset: int
    origin: Origin | None
    payload: Record
    """The parts of the job that the letter has, with the letter's timestamp."""

    @property
    def is_complete(self) -> bool:
        """Whether the letter is known to have the job's key, value and headers."""
        return self.origin is not None and self.origin.copied == frozenset(Part)

    @property
    def lacks_only_headers(self) -> bool:
        """Whether the letter has the job's key and value, but perhaps not its headers."""
        if self.origin is not None:
            return self.origin.copied == {Part.KEY, Part.VALUE}
        # Brokers that report no origin copy both the key and the value, or neither.
        return self.payload.key is not None or self.payload.value is not None


class MalformedLetterError(Exception):
    """No broker has written this record. The text is the evidence."""


def parse_letter(record: Record) -> Letter:
    """Return the letter in a record. Raises MalformedLetterError."""
    fields: dict[str, str] = {}
    for name, value in record.headers:
        if name in fields:
            raise MalformedLetterError(f"it repeats a header that starts with {RESERVED_PREFIX}")
        if name.startswith(RESERVED_PREFIX):
            fields[name] = (value or b"").decode(errors="replace")
    return Letter(
        topic=_text(fields, Header.TOPIC),
        group=_text(fields, Header.GROUP),
        partition=_number(fields, Header.PARTITION),
        offset=_number(fields, Header.OFFSET),
        origin=_origin(fields) if Header.COPIED in fields else None,
        payload=record._replace(headers=own_headers(record.headers)),
    )


def _origin(fields: dict[str, str]) -> Origin:
    names = fields[Header.COPIED].split(",")
    copied = frozenset(part for part in Part if part in names)
    return Origin(_text(fields, Header.TOPIC_ID), _number(fields, Header.LEADER_EPOCH), copied)


def _text(fields: dict[str, str], header: Header) -> str:
    if header not in fields:
        raise MalformedLetterError(f"it lacks the header {header}")
    return fields[header]


def _number(fields: dict[str, str], header: Header) -> int:
    text = _text(fields, header)
    if not _NUMBER.fullmatch(text):
        raise MalformedLetterError(f"its header {header} is not a number")
    return int(text)
