"""Parses positions in a topic (`beginning`, `2026-12-24T18:00`, `15m`) and resolves them to offsets."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable
from concurrent.futures import wait
from dataclasses import dataclass
from datetime import datetime, time
from enum import Enum
from time import time_ns
from typing import TYPE_CHECKING, Any, Literal

import click

from strandline_cli.client.connection import TIMEOUT_S, NoResponseError, is_error, result_of
from strandline_operator.validation.quantity import parse_duration_ms

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Partition = tuple[str, int]
"""Topic name and partition number."""

_WORDS = {
    "beginning": "beginning",
    "start": "beginning",
    "earliest": "beginning",
    "end": "end",
    "latest": "end",
}
_USAGE = (
    "write beginning, end, an offset such as 42, -10 for the last ten of each partition, a time such as "
    "18:00 or 2026-12-24T18:00, or 15m for 15 minutes ago"
)


class Kind(Enum):
    """The kind of a position."""

    BEGINNING = "beginning"
    END = "end"
    OFFSET = "offset"
    TIME = "time"


@dataclass(frozen=True, slots=True)
class Position:
    """A position in each partition. `number` is an offset (from the end if negative) or a timestamp in milliseconds."""

    kind: Kind
    number: int = 0


def parse(text: str, now_ms: int) -> Position:
    """Parse a position. A time without a zone is local time, and a time without a date is today. Raises ValueError."""
    word = text.strip().lower()
    if word in _WORDS:
        return Position(Kind(_WORDS[word]))
    if word == "json":
        raise ValueError("for JSON, use --json")
    if re.fullmatch(r"-?\d{1,18}", word, re.ASCII):
        return Position(Kind.OFFSET, int(word))
    if re.fullmatch(r"@\d{1,15}", word, re.ASCII):
        return Position(Kind.TIME, int(word[1:]))
    try:
        # ListOffsets gives negative timestamps special meanings. East of Greenwich, even 1970-01-01 is negative.
        return Position(Kind.TIME, max(_timestamp_ms(text.strip(), now_ms), 0))
    except (ValueError, OverflowError):
        raise ValueError(f"{text!r} is not a valid position: {_USAGE}") from None


def _timestamp_ms(text: str, now_ms: int) -> int:
    with contextlib.suppress(ValueError):
        return now_ms - parse_duration_ms(text.lower())
    if re.match(r"\d\d?:", text):
        clock = time.fromisoformat(text if text[2:3] == ":" else f"0{text}")
        moment = datetime.combine(datetime.fromtimestamp(now_ms / 1000, clock.tzinfo), clock)
    else:
        moment = datetime.fromisoformat(text)
    return round(moment.timestamp() * 1000)


class PositionType(click.ParamType[Position]):
    """The type of `--from` and `--to`."""

    name = "position"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Position:
        """Parse the option's value."""
        if isinstance(value, Position):
            return value
        try:
            return parse(value, time_ns() // 1_000_000)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def list_offsets(
    admin: AdminClient,
    partitions: Iterable[Partition],
    at: Literal["earliest", "latest"] | int,
    *,
    committed: bool = False,
    timeout_s: float = TIMEOUT_S,
) -> dict[Partition, int]:
    """Return each partition's earliest or latest offset, or its offset for a timestamp (-1 if all records are older).

    With `committed`, the latest offset is the last stable offset. Partitions that no longer exist are omitted. Raises
    ClickException.
    """
    from confluent_kafka import IsolationLevel, KafkaError, TopicPartition
    from confluent_kafka.admin import OffsetSpec  # type: ignore[attr-defined]

    named: Any = OffsetSpec
    spec = named.for_timestamp(at) if isinstance(at, int) else getattr(named, at)()
    requests = {TopicPartition(topic, number): spec for topic, number in partitions}
    isolation = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
    found = (
        admin.list_offsets(requests, isolation_level=isolation, request_timeout=timeout_s) if requests else {}
    )
    # librdkafka may exceed its timeout while it waits for a leader.
    if wait(found.values(), timeout_s + 1).not_done:
        raise NoResponseError(f"no response within {timeout_s:.0f} s")
    return {
        (partition.topic, partition.partition): result_of(future).offset
        for partition, future in found.items()
        if not is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_PARTITION)
    }


def resolve(admin: AdminClient, partitions: Iterable[Partition], position: Position) -> dict[Partition, int]:
    """Return the offset of a position in each partition, clamped to the partition's range. Raises ClickException.

    A negative number counts offsets here; `counting.locate` counts records.
    """
    wanted = list(partitions)
    first = list_offsets(admin, wanted, "earliest")
    if position.kind is Kind.BEGINNING:
        return first
    ends = list_offsets(admin, first, "latest")
    if position.kind is Kind.END:
        return ends
    if position.kind is Kind.TIME:
        at = list_offsets(admin, first, position.number)
        return {partition: offset if offset >= 0 else ends[partition] for partition, offset in at.items()}
    return {
        partition: min(max(position.number + (end if position.number < 0 else 0), first[partition]), end)
        for partition, end in ends.items()
    }
