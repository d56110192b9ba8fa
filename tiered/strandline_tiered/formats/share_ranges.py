"""Encodes the delivery state of a share group as the metadata string of an offsets snapshot.

The members of a share group acknowledge records individually, so one offset cannot describe the group's progress. A
snapshot (see `offsets_snapshot`) stores the start offset, below which all records are finished, as if it were a
committed offset. The metadata of that offset describes the later records, in words that are separated by spaces:

    10-14:2:1   a *range*: offsets 10 to 14, inclusive, are in delivery state 2 and were delivered once
    3@12        leader epoch 3 begins at offset 12

The states are 0 (available), 2 (acknowledged), 3 (archiving) and 4 (archived). State 1 (acquired) is never stored.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TypeAlias

from strandline_tiered.formats.envelope import FormatError

Range: TypeAlias = tuple[int, int, int, int]
"""The first offset, the last offset, Kafka's number of the delivery state, and the delivery count."""

_RANGE = re.compile(r"([0-9]{1,18})-([0-9]{1,18}):([0234]):([0-9]{1,5})")
_EPOCH = re.compile(r"([0-9]{1,10})@([0-9]{1,18})")


def encode_ranges(ranges: Iterable[Range], epochs: Iterable[tuple[int, int]] = ()) -> str:
    """Return the metadata for these ranges, and for these leader epochs with their first offsets."""
    words = [f"{first}-{last}:{state:d}:{count}" for first, last, state, count in ranges]
    return " ".join(words + [f"{epoch}@{start}" for epoch, start in epochs])


def decode_ranges(metadata: str) -> tuple[list[Range], list[tuple[int, int]]]:
    """Return the ranges and the leader epochs in an offset's metadata. Raises FormatError."""
    ranges, epochs = [], []
    for text in metadata.split():
        range_match = _RANGE.fullmatch(text)
        if range_match is not None:
            first, last, state, count = map(int, range_match.groups())
            ranges.append((first, last, state, count))
            continue
        epoch_match = _EPOCH.fullmatch(text)
        if epoch_match is not None:
            epoch, start_offset = map(int, epoch_match.groups())
            epochs.append((epoch, start_offset))
        else:
            raise FormatError(f"SLGO: {text[:60]!r} is neither a range nor an epoch of a share partition")
    return ranges, epochs


def cut_ranges(metadata: str, end_offset: int) -> str:
    """Return the metadata without the state of the records from `end_offset` on. Raises FormatError.

    A restore calls this because the restored log may end before the snapshot does. New records will reuse these
    offsets, and must not count as acknowledged. All epochs stay, because the partition's leader compares them with its
    log.
    """
    ranges, epochs = decode_ranges(metadata)
    kept = [
        (first, min(last, end_offset - 1), state, count)
        for first, last, state, count in ranges
        if first < end_offset
    ]
    return encode_ranges(kept, epochs)
