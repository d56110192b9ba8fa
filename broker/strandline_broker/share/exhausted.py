"""Lists the records that a share group has dropped, so that `strandline groups requeue` can bring them back. No I/O.

A record is *exhausted* if it reached the delivery limit and got no dead letter. The group's start offset passes it, but
the stored state keeps its offset until a requeue has written the record again. The leader reports the offset in the
write that archives it, so a crash cannot separate the two.

The list consists of *spans* of neighbouring offsets. It is part of every stored state, so it has at most `MAX_SPANS`.
Beyond that, the closest spans are joined. A joined span is *mixed*, because it also covers offsets that did not fail:

    10-12 (3 records), 14-14 (1 record)    become    10-14 (4 records)

No exhausted offset ever leaves the list this way. The list is passed around in encoded form, so that an acknowledgement
which does not change it costs only a copy of a few kilobytes.
"""

import base64
import heapq
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError

MAX_SPANS: Final = 1_000
"""The most spans of one share partition."""
_MAX_OFFSET: Final = 10**18 - 1
"""The highest offset that a snapshot in the bucket can hold."""


class Span(NamedTuple):
    """The offsets from `first` to `last`, inclusive, of which `records` are exhausted."""

    first: int
    last: int
    records: int

    @classmethod
    def exact(cls, first: int, last: int) -> Span:
        """Return a span in which every offset is exhausted."""
        return cls(first, last, last - first + 1)

    @property
    def size(self) -> int:
        """The number of offsets."""
        return self.last - self.first + 1

    @property
    def is_mixed(self) -> bool:
        """Whether the span also covers offsets that are not exhausted."""
        return self.records < self.size


def count_records(spans: Iterable[Span]) -> int:
    """Return the number of exhausted records."""
    return sum(span.records for span in spans)


def with_added(spans: Sequence[Span], added: Sequence[Span], log_start_offset: int) -> list[Span]:
    """Return the list with newly exhausted offsets, within `MAX_SPANS`."""
    merged: list[Span] = []
    for span in sorted([*spans, *added]):
        if merged and _belong_together(merged[-1], span):
            merged[-1] = _joined(merged[-1], span)
        else:
            merged.append(span)
    return _within_limit(merged, log_start_offset)


def _belong_together(lower: Span, upper: Span) -> bool:
    if upper.first <= lower.last:
        return True  # a record between two joined spans has failed later
    return upper.first == lower.last + 1 and not lower.is_mixed and not upper.is_mixed


def _joined(lower: Span, upper: Span) -> Span:
    last = max(lower.last, upper.last)
    return Span(lower.first, last, min(lower.records + upper.records, last - lower.first + 1))


def _within_limit(spans: list[Span], log_start_offset: int) -> list[Span]:
    """Join spans until `MAX_SPANS` remain: first those that have left the log, and then those with the smallest gaps."""
    excess = len(spans) - MAX_SPANS
    if excess <= 0:
        return spans

    def cost_of_joining(index: int) -> tuple[int, int]:
        """Rank the gap before a span. Mixing deleted with existing records is the last resort."""
        lower, upper = spans[index - 1], spans[index]
        gap = upper.first - lower.last
        if upper.last < log_start_offset:
            return 0, gap
        return (1 if lower.first >= log_start_offset else 2), gap

    closed_gaps = set(heapq.nsmallest(excess, range(1, len(spans)), key=cost_of_joining))
    kept: list[Span] = []
    for index, span in enumerate(spans):
        if index in closed_gaps:
            kept[-1] = _joined(kept[-1], span)
        else:
            kept.append(span)
    return kept


def without(spans: Sequence[Span], removed: Sequence[Span]) -> list[Span]:
    """Return the list without the offsets of `removed`. Both are sorted and disjoint. Repeating a removal has no effect."""
    kept: list[Span] = []
    upcoming = list(reversed(spans))
    for cut in removed:
        while upcoming and upcoming[-1].first <= cut.last:
            span = upcoming.pop()
            if span.last < cut.first:
                kept.append(span)
                continue
            overlap = min(span.last, cut.last) - max(span.first, cut.first) + 1
            removed_records = min(cut.records, overlap) if span.is_mixed else overlap
            # It is unknown on which side of the cut a mixed span has its other records, so each side may have them all.
            remaining = max(span.records - removed_records, 1)
            if span.first < cut.first:
                kept.append(_part(span.first, cut.first - 1, remaining))
            if cut.last < span.last:
                upcoming.append(_part(cut.last + 1, span.last, remaining))
    return _within_limit(kept + upcoming[::-1], log_start_offset=0)


def below(spans: Iterable[Span], end: int) -> list[Span]:
    """Return the list without the offsets from `end` on."""
    return [_part(first, min(last, end - 1), records) for first, last, records in spans if first < end]


def _part(first: int, last: int, max_records: int) -> Span:
    return Span(first, last, min(max_records, last - first + 1))


def encode(spans: Iterable[Span]) -> bytes:
    """Encode sorted, disjoint spans (docs/formats.md, "Share state")."""
    numbers: list[int] = []
    next_offset = 0
    for first, last, records in spans:
        numbers += (first - next_offset, last - first, records)
        next_offset = last + 1
    return b"".join(map(p.encode_varint, numbers))


def decode(data: bytes) -> list[Span]:
    """Decode the result of `encode`. Raises DecodeError."""
    spans = []
    position = next_offset = 0
    while position < len(data):
        try:
            gap, position = p.read_varlong(data, position)
            extent, position = p.read_varlong(data, position)
            records, position = p.read_varlong(data, position)
        except IndexError:
            raise DecodeError("the list of exhausted records is incomplete") from None
        span = Span(next_offset + gap, next_offset + gap + extent, records)
        if gap < 0 or span.last > _MAX_OFFSET or not 0 < records <= span.size:
            raise DecodeError(f"the list of exhausted records has the invalid entry {tuple(span)}")
        spans.append(span)
        next_offset = span.last + 1
    return spans


def to_text(data: bytes) -> str:
    """Return an encoded list as the value of a config."""
    return base64.b64encode(data).decode()


def from_text(text: str) -> list[Span]:
    """Decode the result of `to_text`. Raises DecodeError."""
    try:
        return decode(base64.b64decode(text, validate=True))
    except ValueError as error:
        raise DecodeError(f"the list of exhausted records is malformed: {error}") from None
