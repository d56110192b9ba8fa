"""The delivery state of the records after a share group's start offset, as the metadata of that offset in a snapshot."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TypeAlias

from strandline_tiered.envelope import FormatError

Range: TypeAlias = tuple[int, int, int, int]
"""The first offset, the last offset, Kafka's number of the delivery state, and the delivery count."""

_RANGE = re.compile(r"([0-9]{1,18})-([0-9]{1,18}):([024]):([0-9]{1,5})")


def encode_ranges(ranges: Iterable[Range]) -> str:
    """Return the metadata for these ranges, which is empty if there are none."""
    return " ".join([f"{first}-{last}:{state:d}:{count}" for first, last, state, count in ranges])


def decode_ranges(metadata: str) -> list[Range]:
    """Return the ranges in an offset's metadata. Raises FormatError."""
    ranges = []
    for text in metadata.split():
        match = _RANGE.fullmatch(text)
        if match is None:
            raise FormatError(f"SLGO: {text[:60]!r} is not a range of a share partition")
        ranges.append((int(match[1]), int(match[2]), int(match[3]), int(match[4])))
    return ranges


def cut_ranges(metadata: str, end_offset: int) -> str:
    """Return the metadata without the offsets from `end_offset` on. Raises FormatError."""
    return encode_ranges(
        (first, min(last, end_offset - 1), state, count)
        for first, last, state, count in decode_ranges(metadata)
        if first < end_offset
    )
