"""Encodes the delivery state of a share group as the metadata string of an offsets snapshot.

The members of a share group acknowledge records individually, so one offset cannot describe the group's progress. A
snapshot (see `offsets_snapshot`) stores the start offset, below which all records are finished, as if it were a
committed offset. The metadata of that offset describes the later records, in words that are separated by spaces:

    10-14:2:1   a *range*: offsets 10 to 14, inclusive, are in delivery state 2 and were delivered once
    3@12        leader epoch 3 begins at offset 12

The states are 0 (available), 2 (acknowledged), 3 (archiving) and 4 (archived). State 1 (acquired) is never stored.

A range with state 0 and no deliveries would say nothing, so older brokers skip it. Such ranges list the *exhausted*
records, which wait for a requeue and may be below the start offset:

    3-9:0:0            offsets 3 to 9 are exhausted
    3-9:0:0 3-4:0:0    two of these offsets are exhausted: a second range with the same start has that many offsets
"""

import re
from collections.abc import Iterable

from strandline_tiered.formats.envelope import FormatError

type Range = tuple[int, int, int, int]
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


def exhausted_ranges(spans: Iterable[tuple[int, int, int]]) -> list[Range]:
    """Return the ranges for spans, each of which is a first offset, a last offset and a number of exhausted records."""
    ranges = []
    for first, last, records in spans:
        ranges.append((first, last, 0, 0))
        if records <= last - first:
            ranges.append((first, first + records - 1, 0, 0))
    return ranges


def split_exhausted(ranges: Iterable[Range]) -> tuple[list[Range], list[tuple[int, int, int]]]:
    """Return the ranges that have a delivery state, and the spans of `exhausted_ranges`."""
    delivered: list[Range] = []
    spans: list[tuple[int, int, int]] = []
    for first, last, state, count in ranges:
        if state or count:
            delivered.append((first, last, state, count))
        elif spans and spans[-1][0] == first:
            spans[-1] = first, spans[-1][1], last - first + 1
        else:
            spans.append((first, last, last - first + 1))
    return delivered, spans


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
