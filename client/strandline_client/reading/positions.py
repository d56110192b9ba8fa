"""Parses positions in a topic (`beginning`, `2026-12-24T18:00`, `15m`).

A *position* is what a user writes after `--from` or `--to`. It applies to every partition, and usually means a
different offset in each. `parse` turns the text into a `Position` without contacting the cluster.

    beginning, end            the first offset, or the offset after the last record
    42                        that offset
    -10                       ten offsets before the end
    18:00, 2026-12-24T18:00   the first record at or after that time
    15m, PT15M                the same, for the time 15 minutes ago
    6mo, 6 months             the same, for the time six calendar months ago
    @1798135200000            the same, for a time since 1970
"""

import calendar
import contextlib
import re
from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime, time, tzinfo
from enum import Enum
from typing import Final

from strandline_cluster.validation.quantity import format_time, parse_duration_ms

# The number of digits tells the unit of a time since 1970: seconds, milliseconds, microseconds or nanoseconds.
_NS_PER_UNIT_BY_DIGITS: Final = {10: 10**9, 13: 10**6, 16: 10**3, 19: 1}
_EPOCH_MS_FROM_2001_TO_2100: Final = range(10**12, 4_102_444_800_000)
"""The times that `describe_time_as_offset` considers plausible when a user gives a large number as an offset."""
# The durations that Java accepts. They have no months or years, whose lengths vary.
_ISO_DURATION: Final = re.compile(
    r"p(?=.*\d)(?:(\d{1,9})d)?(?:t(?=\d)(?:(\d{1,9})h)?(?:(\d{1,9})m)?(?:(\d{1,12}(?:[.,]\d{1,9})?)s)?)?",
    re.ASCII,
)
_MONTHS: Final = re.compile(r"(\d{1,4}) ?(?:mos?|months?)", re.ASCII | re.IGNORECASE)

_WORDS = {
    "beginning": "beginning",
    "start": "beginning",
    "earliest": "beginning",
    "end": "end",
    "latest": "end",
}
_USAGE = (
    "write beginning, end, an offset such as 42, -10 for the last ten of each partition, a time such as "
    "18:00 or 2026-12-24T18:00, 15m for 15 minutes ago, or 6mo for 6 months ago"
)


class Kind(Enum):
    """The kind of a position."""

    BEGINNING = "beginning"
    END = "end"
    OFFSET = "offset"
    KAFKA_OFFSET = "kafka offset"
    """Kafka's `--to-offset`, which is an offset even if it is negative or looks like a time."""
    TIME = "time"


@dataclass(frozen=True, slots=True)
class Position:
    """A position in each partition."""

    kind: Kind
    number: int = 0
    """An offset, a negative number of records from the end, or a timestamp in milliseconds."""


def parse(text: str, now_ms: int, zone: tzinfo | None = None) -> Position:
    """Parse a position. Raises ValueError.

    A time without a zone is in `zone`, or else in local time. A time without a date is today.
    """
    word = text.strip().lower()
    if word in _WORDS:
        return Position(Kind(_WORDS[word]))
    if word == "json":
        raise ValueError("for JSON, use --json")
    if re.fullmatch(r"-?\d{1,19}", word, re.ASCII):
        return Position(Kind.OFFSET, int(word))
    if re.fullmatch(r"@(\d{1,16}|\d{19})", word, re.ASCII):
        number = int(word[1:])
        epoch_ms = _epoch_ms(number)
        # If the number of digits does not tell the unit, the number is in milliseconds.
        return Position(Kind.TIME, number if epoch_ms is None else epoch_ms)
    try:
        # ListOffsets gives negative timestamps special meanings. East of Greenwich, even 1970-01-01 is negative.
        return Position(Kind.TIME, max(_timestamp_ms(text.strip(), now_ms, zone), 0))
    except ValueError, OverflowError:
        raise ValueError(f"{text!r} is not a valid position: {_USAGE}") from None


def parse_kafka_offset(text: str, now_ms: int) -> Position:
    """Parse Kafka's `--to-offset`. Raises ValueError."""
    position = parse(text, now_ms)
    return Position(Kind.KAFKA_OFFSET, position.number) if position.kind is Kind.OFFSET else position


def parse_kafka_time(text: str, now_ms: int) -> Position:
    """Parse Kafka's `--to-datetime` or `--by-duration`. The default zone is UTC. Raises ValueError."""
    position = number_as_time(parse(text, now_ms, UTC))
    if position.kind is Kind.OFFSET:
        raise ValueError(
            f"{text!r} is neither a time such as 2026-12-24T18:00:00.000 nor a duration such as PT12H"
        )
    return position


def number_as_time(position: Position) -> Position:
    """Reinterpret an offset as a time since 1970 if it has 10, 13, 16 or 19 digits, as rpk does.

    Any other position is returned unchanged.
    """
    if position.kind is not Kind.OFFSET:
        return position
    epoch_ms = _epoch_ms(position.number)
    return position if epoch_ms is None else Position(Kind.TIME, epoch_ms)


def _epoch_ms(number: int) -> int | None:
    """Convert a time since 1970 to milliseconds. Return None if its number of digits does not tell its unit."""
    ns_per_unit = _NS_PER_UNIT_BY_DIGITS.get(len(str(number)))
    if number <= 0 or ns_per_unit is None:
        return None
    return number * ns_per_unit // 10**6


def _timestamp_ms(text: str, now_ms: int, zone: tzinfo | None) -> int:
    """Parse an age (`15m`, `PT15M`), a time of today (`18:00`) or a date with a time. Raises ValueError."""
    with contextlib.suppress(ValueError):
        return now_ms - parse_duration_ms(text.lower())
    if months := _MONTHS.fullmatch(text):
        return round(
            _months_before(datetime.fromtimestamp(now_ms / 1000, zone), int(months[1])).timestamp() * 1000
        )
    iso_duration = _ISO_DURATION.fullmatch(text.lower())
    if iso_duration:
        days, hours, minutes, seconds = (float(part.replace(",", ".")) for part in iso_duration.groups("0"))
        age_s = ((days * 24 + hours) * 60 + minutes) * 60 + seconds
        return now_ms - round(age_s * 1000)
    is_time_of_day = re.match(r"\d\d?:", text) is not None
    if is_time_of_day:
        has_two_digit_hour = text[2:3] == ":"
        time_of_day = time.fromisoformat(text if has_two_digit_hour else f"0{text}")
        today = datetime.fromtimestamp(now_ms / 1000, time_of_day.tzinfo or zone)
        moment = datetime.combine(today, time_of_day)
    else:
        moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=zone)
    return round(moment.timestamp() * 1000)


def _months_before(moment: datetime, count: int) -> datetime:
    """Return the same day and time in an earlier month, or that month's last day if the month is too short."""
    year, month_index = divmod(12 * moment.year + moment.month - 1 - count, 12)
    _, last_day = calendar.monthrange(year, month_index + 1)
    return moment.replace(year=year, month=month_index + 1, day=min(moment.day, last_day))


def describe_time_as_offset(number: int, end_offsets: Collection[int]) -> str | None:
    """Return an error message if an offset is evidently a time, which would skip every record."""
    epoch_ms = _epoch_ms(number)
    if epoch_ms is None or epoch_ms not in _EPOCH_MS_FROM_2001_TO_2100:
        return None
    if not end_offsets or number <= max(end_offsets):
        return None
    return (
        f"{number} is after the end offset {max(end_offsets)} and looks like the time {format_time(epoch_ms)}; "
        f"write @{number} for that time, or end for the end"
    )
