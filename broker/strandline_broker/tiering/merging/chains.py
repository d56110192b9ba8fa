"""Chooses unreferenced objects that together supply a range of offsets. This module does no I/O.

A backup of the bucket can have the inputs of a merge, the results of earlier merges, or both. Its objects may thus
overlap, and may leave gaps. A *chain* is a series of entries for such objects, clipped so that each begins where the
previous one ends:

    wanted    |---------------------------------------|
    objects   |--a--|--b--|--c--|           |--e--|--f--|
              |-----d-----|
    chains    |-----d-----|--c--|           |--e--|-f-|
"""

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_tiered.formats.manifest import Entry


class Chain(NamedTuple):
    """One or more adjacent entries."""

    entries: tuple[Entry, ...]

    @property
    def start_offset(self) -> int:
        """The chain's first offset."""
        return self.entries[0].start_offset

    @property
    def end_offset(self) -> int:
        """The offset after the chain's last record."""
        return self.entries[-1].end_offset


def chains_within(objects: Iterable[Entry], start: int, end: int) -> list[Chain]:
    """Return the longest chains between two offsets, in order."""
    overlapping = [entry for entry in objects if entry.start_offset < end and start < entry.end_offset]
    unexamined = deque(sorted(overlapping, key=lambda entry: entry.start_offset))
    chains: list[list[Entry]] = []
    cursor = start
    while unexamined and cursor < end:
        cursor = max(cursor, unexamined[0].start_offset)
        candidates = []
        while unexamined and unexamined[0].start_offset <= cursor:
            candidates.append(unexamined.popleft())
        best = max(candidates, key=lambda entry: (entry.end_offset, entry.name.leader_epoch))
        if best.end_offset <= cursor:
            continue
        link = replace(best.clipped(cursor), end_offset=min(best.end_offset, end))
        if chains and chains[-1][-1].end_offset == cursor:
            chains[-1].append(link)
        else:
            chains.append([link])
        cursor = link.end_offset
    return [Chain(tuple(entries)) for entries in chains]
