"""Parses and formats the sizes, durations and times that appear in manifests, statuses and messages.

    notation     example                 parser               formatter
    quantity     100Gi, 250m, 1e3        parse_quantity       size (for people: "100.0 GiB")
    duration     1h30m, 7d               parse_duration_ms    duration_in_words (for people: "90 minutes")
    timestamp    2026-01-31T12:00:00Z    parse_time_ms        format_time

A *quantity* is Kubernetes' notation for a number with a decimal or binary suffix. Note that `m` means a thousandth in a
quantity, but a minute in a duration. Quantities follow k8s.io/apimachinery/pkg/api/resource.Quantity, so that manifests are
judged here as the API server's validation rules judge them.
"""

import re
from datetime import UTC, datetime, timedelta
from fractions import Fraction
from typing import Literal

MAX_TIME_MS = 253_402_300_799_999
"""The end of the year 9999, the last time that `datetime` can represent."""

# The groups are the sign, the digits, and then either an exponent (`e3`) or a suffix (`Gi`).
_QUANTITY = re.compile(r"([+-]?)(\d+(?:\.\d*)?|\.\d+)(?:([eE][+-]?\d{1,3})|([numkMGTPE]|[KMGTPE]i))?")
_SUFFIXES = {
    "n": Fraction(1, 10**9), "u": Fraction(1, 10**6), "m": Fraction(1, 1000), "k": Fraction(10**3),
    "M": Fraction(10**6), "G": Fraction(10**9), "T": Fraction(10**12), "P": Fraction(10**15),
    "E": Fraction(10**18), "Ki": Fraction(2**10), "Mi": Fraction(2**20), "Gi": Fraction(2**30),
    "Ti": Fraction(2**40), "Pi": Fraction(2**50), "Ei": Fraction(2**60),
}  # fmt: skip


def parse_quantity(text: str) -> Fraction:
    """Return the exact value of a quantity, such as 1536 for `1.5Ki` or 1/4 for `250m`. Raises ValueError."""
    match = _QUANTITY.fullmatch(text)
    if match is None:
        raise ValueError(f'"{text}" is not a quantity; write for example 10Gi or 1.5T')
    sign, digits, exponent, suffix = match.groups()
    number = Fraction(digits) * (_SUFFIXES[suffix] if suffix else 1)
    if exponent:
        number *= Fraction(10) ** int(exponent[1:])
    return -number if sign == "-" else number


# One number with its unit. The duration `1h30m` has two such parts.
_DURATION_PART = re.compile(r"([0-9]{1,6})(ms|s|m|h|d)")
_UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
# The largest unit comes first, and `_unit_for` relies on that order.
_UNIT_NAMES = {"d": "day", "h": "hour", "m": "minute", "s": "second", "ms": "millisecond"}
_SIZE_UNITS = ("KiB", "MiB", "GiB", "TiB", "PiB")


def format_time(ms: int, timespec: Literal["seconds", "milliseconds", "microseconds"] = "seconds") -> str:
    """Format milliseconds since the epoch as Kubernetes formats times: RFC 3339, in UTC, by default in whole seconds.

    RFC 3339 ends with the year 9999. A later time, such as the end of a very long grace period, becomes its last second.
    """
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=min(ms, MAX_TIME_MS))
    return moment.isoformat(timespec=timespec).replace("+00:00", "Z")


def parse_time_ms(text: str) -> int:
    """Return an RFC 3339 timestamp as milliseconds since the epoch. Raises ValueError."""
    return round(datetime.fromisoformat(text).timestamp() * 1000)


def parse_duration_ms(text: str) -> int:
    """Return a duration such as `7d` or `1h30m` in milliseconds. Each number needs a unit. Raises ValueError."""
    total = 0
    position = 0
    while match := _DURATION_PART.match(text, position):
        total += int(match[1]) * _UNIT_MS[match[2]]
        position = match.end()
    if not text or position != len(text):
        raise ValueError(f'"{text}" is not a duration; write for example 24h, 90m or 7d')
    return total


def duration_in_words(time_ms: int) -> str:
    """Describe a duration with a single unit, such as `7 days` or `90 minutes`.

    The text is exact if some unit gives a whole count below 1,000. Otherwise it is rounded and says so. For example,
    604,800 ms become `about 10 minutes`.
    """
    unit = _unit_for(time_ms)
    name, unit_ms = _UNIT_NAMES[unit], _UNIT_MS[unit]
    count = round(time_ms / unit_ms)
    words = f"{count} {name}" if count == 1 else f"{count} {name}s"
    return words if time_ms % unit_ms == 0 else f"about {words}"


def _unit_for(time_ms: int) -> str:
    """Return the largest unit that gives a whole count below 1,000, or else the largest unit that fits into the time."""
    fitting = [unit for unit in _UNIT_NAMES if _UNIT_MS[unit] <= time_ms]
    if not fitting:
        return "s"
    for unit in fitting:
        count, remainder = divmod(time_ms, _UNIT_MS[unit])
        if remainder == 0 and count < 1000:
            return unit
    return fitting[0]


def size(count: int) -> str:
    """Format a number of bytes for people, such as `512 B` or `1.5 GiB`."""
    if count < 1024:
        return f"{count} B"
    value = float(count)
    for unit in _SIZE_UNITS:
        value /= 1024
        if value < 1024 or unit == _SIZE_UNITS[-1]:
            return f"{value:.1f} {unit}"
    raise AssertionError("the last unit takes everything")
