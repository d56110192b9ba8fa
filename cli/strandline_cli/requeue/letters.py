"""Parses the records of a dead-letter topic for `strandline groups requeue`. This module does no I/O.

A letter's headers name the group and the job's topic, partition and offset. The letter may also have a copy of the
job's key, value and headers. If it has all three, the job can be written again without reading the original.

Any client with the permission Write can also produce to a dead-letter topic, so the parser validates every header.
"""

import re
from typing import Final, NamedTuple

from strandline_broker.share.letters import RESERVED_PREFIX, Header, Part, own_headers
from strandline_protocol.batch import Record

_NUMBER: Final = re.compile(r"[0-9]{1,18}")
"""At most 18 digits, so that the number fits into a signed 64-bit integer."""


class Origin(NamedTuple):
    """Headers that identify the job's log and show what was copied.

    Apache Kafka and Strandline 0.3.0 do not write them.
    """

    topic_id: str
    """The id of the job's topic, which distinguishes it from a later topic of the same name."""
    leader_epoch: int
    """An upper limit for the leader epoch of the job's batch. A batch with a higher epoch has replaced the job."""
    copied: frozenset[Part]
    """The parts of the job that the broker has copied into the letter."""


class Letter(NamedTuple):
    """A letter that names the job at `offset` in `partition` of `topic`."""

    group: str
    """The share group that gave up on the job."""
    topic: str
    partition: int
    offset: int
    origin: Origin | None
    """None if the broker that wrote the letter does not add these headers."""
    payload: Record
    """The letter's record without the headers that the broker has added. It has the parts of the job that were copied,
    but the letter's own timestamp.
    """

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
    """The record is not a letter that a broker has written. The message says what is wrong with it."""


def parse_letter(record: Record) -> Letter:
    """Return the letter in a record. Raises MalformedLetterError."""
    fields: dict[str, str] = {}
    for name, value in record.headers:
        if name in fields:
            raise MalformedLetterError(f"it repeats a header that starts with {RESERVED_PREFIX}")
        if name.startswith(RESERVED_PREFIX):
            fields[name] = (value or b"").decode(errors="replace")
    return Letter(
        topic=_required_text(fields, Header.TOPIC),
        group=_required_text(fields, Header.GROUP),
        partition=_required_number(fields, Header.PARTITION),
        offset=_required_number(fields, Header.OFFSET),
        origin=_parse_origin(fields) if Header.COPIED in fields else None,
        payload=record._replace(headers=own_headers(record.headers)),
    )


def _parse_origin(fields: dict[str, str]) -> Origin:
    names = fields[Header.COPIED].split(",")
    copied = frozenset(part for part in Part if part in names)
    return Origin(
        _required_text(fields, Header.TOPIC_ID), _required_number(fields, Header.LEADER_EPOCH), copied
    )


def _required_text(fields: dict[str, str], header: Header) -> str:
    if header not in fields:
        raise MalformedLetterError(f"it lacks the header {header}")
    return fields[header]


def _required_number(fields: dict[str, str], header: Header) -> int:
    text = _required_text(fields, header)
    if not _NUMBER.fullmatch(text):
        raise MalformedLetterError(f"its header {header} is not a number")
    return int(text)
