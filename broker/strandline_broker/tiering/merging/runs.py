"""Chooses the entries of a manifest whose objects are worth merging. This module does no I/O.

A *run* is a series of adjacent small entries that may become one object. `log.housekeeping.fragmentation` defines *small*
and *window*. A run is *due* when a merge saves enough objects for the bytes that it writes again:

    | large | run | run | guarded | run | growing run | last entry |

New uploads extend the *growing run*. Merging all of it after every few uploads would copy its oldest records again and
again, so its entries are merged only with others of a similar size. Every other run is complete, and is merged once.

The last entry stays, because new replicas and aligning leaders read it.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from strandline_broker.log.housekeeping.fragmentation import Windows, small_below_bytes
from strandline_tiered.formats.manifest import Entry, PageRef, Part

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline_broker.log.config import LogConfig

MAX_RUN_ENTRIES: Final = 512
MAX_RUN_BYTES: Final = 8 << 20
_MAX_RUN_OFFSETS: Final = (1 << 31) - 1
"""The indexes store offsets relative to the object's base offset, in 32 bits."""
_MIN_COMPLETE_ENTRIES: Final = 4
_MIN_GROWING_ENTRIES: Final = 16
_MIN_GROWTH: Final = 8
"""A merge in the growing run must create an object this many times as large as its first input."""

type Run = tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class RunRules:
    """What limits the runs of one partition at one moment."""

    config: LogConfig
    windows: Windows
    log_start: int
    last_entry_start: int
    """The start of the manifest's last entry. New replicas and aligning leaders read that entry, so it is not merged."""
    guarded_ranges: tuple[tuple[int, int], ...] = ()
    """The ranges of offsets whose objects are, or may be, missing or damaged."""
    barriers: frozenset[int] = frozenset()
    """The offsets at which an earlier merge found that two objects cannot be joined."""

    @property
    def max_bytes(self) -> int:
        """The largest size of a run. `retention.bytes` deletes whole objects, so they must stay well below it."""
        limit = min(MAX_RUN_BYTES, self.config.segment_bytes)
        if self.config.retention_bytes >= 0:
            return min(limit, self.config.retention_bytes // 8)
        return limit

    def may_merge(self, entry: Entry) -> bool:
        """Return whether an entry may belong to a run."""
        return entry.log_bytes < small_below_bytes(self.config) and not self._is_exempt(entry)

    def is_worth_reading(self, page: PageRef) -> bool:
        """Return whether a page is likely to contain a due run."""
        is_average_small = page.size < page.count * small_below_bytes(self.config)
        return page.count >= _MIN_COMPLETE_ENTRIES and is_average_small and not self._is_exempt(page)

    def _is_exempt(self, part: Part) -> bool:
        if part.start_offset < self.log_start or part.end_offset > self.last_entry_start:
            return True
        return any(start < part.end_offset and part.start_offset < end for start, end in self.guarded_ranges)


def due_runs(parts: Iterable[Part], rules: RunRules) -> list[Run]:
    """Return the entries to merge now, oldest run first. Pages among `parts` are not examined."""
    due: list[Run] = []
    for run in _split_into_runs(parts, rules):
        if run[-1].end_offset == rules.last_entry_start:
            suffix = _due_suffix(run)
            if suffix:
                due.append(suffix)
        elif len(run) >= _MIN_COMPLETE_ENTRIES:
            due.append(run)
    return due


def _split_into_runs(parts: Iterable[Part], rules: RunRules) -> Iterator[Run]:
    run: list[Entry] = []
    run_bytes = 0
    for part in parts:
        if not isinstance(part, Entry) or not rules.may_merge(part):
            continue
        if run and not _may_extend(run, run_bytes, part, rules):
            yield tuple(run)
            run, run_bytes = [], 0
        run.append(part)
        run_bytes += part.size
    if run:
        yield tuple(run)


def _may_extend(run: list[Entry], run_bytes: int, entry: Entry, rules: RunRules) -> bool:
    if entry.start_offset != run[-1].end_offset or entry.start_offset in rules.barriers:
        return False
    if len(run) >= MAX_RUN_ENTRIES or run_bytes + entry.size > rules.max_bytes:
        return False
    if entry.end_offset - run[0].name.base_offset > _MAX_RUN_OFFSETS:
        return False
    first_ms = _estimated_ms(run[0])
    return first_ms < 0 or rules.windows.number_of(_estimated_ms(entry)) <= rules.windows.number_of(first_ms)


def _estimated_ms(entry: Entry) -> int:
    """Return the time of an entry's newest record, or -1. If the name has no time, the merge checks the records."""
    named_ms = entry.name.newest_ms
    return entry.max_timestamp if named_ms is None else max(named_ms, entry.max_timestamp)


def _due_suffix(run: Run) -> Run:
    """Return the longest suffix of the growing run that is due, or an empty tuple."""
    suffix_bytes = sum(entry.size for entry in run)
    for first in range(len(run) - _MIN_GROWING_ENTRIES + 1):
        if run[first].size * _MIN_GROWTH <= suffix_bytes:
            return run[first:]
        suffix_bytes -= run[first].size
    return ()
