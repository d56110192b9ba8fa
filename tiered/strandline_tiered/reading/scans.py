"""Decides how far a broker reads ahead in the bucket for each consumer, within one memory budget.

A request to a bucket is slow, so the broker downloads data before a sequential consumer asks for it. This module
recognizes such consumers by their positions alone. A *scan* is a series of reads of one object in which each read begins
where the previous read ended. The *window* of a scan is the number of bytes that the broker reads ahead for it.

For each read, the caller removes the scan from its old position with `Scans.consume`, and stores it at its new position
with `Scans.expect`. The window grows with the bytes that the scan consumes. All windows also shrink by a common factor
whenever any scan consumes bytes.

Each scan therefore gets a share of the budget that equals its share of the recent traffic. A lone scan soon has the
whole budget, and each of a hundred scans has very little. An abandoned scan needs no timeout, because its window shrinks
to nothing.
"""

import math
from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from strandline_tiered.reading.chunk_cache import ChunkName

MAX_SCANS = 4096
"""Number of scans that are tracked. The least recently active one is dropped first."""
GROWTH = 2
"""Bytes that a window gains for each consumed byte. A lone scan's window triples with each round trip."""


class Scan(NamedTuple):
    """A scan between two reads."""

    window_bytes: int = 0
    """How many bytes the broker reads ahead for this scan."""
    chunk: ChunkName | None = None
    """The chunk in which the next read begins, if it was cached or in flight."""
    is_new: bool = False
    """No earlier read ended here, so the read may be a single lookup."""


class Scans:
    """The scans of one reader, by the object and position of their next read."""

    def __init__(self, budget_bytes: int) -> None:
        self._budget_bytes = budget_bytes
        self._consumed_bytes = 0
        # Each scan is stored with the value that `_consumed_bytes` had then, so that its window can shrink lazily.
        self._scans: OrderedDict[tuple[str, int], tuple[Scan, int]] = OrderedDict()

    def at(self, key: str, position: int) -> Scan:
        """Return the scan that continues at this position, or a new one without a window."""
        scan, consumed_bytes = self._scans.get((key, position), (Scan(is_new=True), 0))
        # The window has decayed exponentially with the bytes that all scans have consumed since the scan was stored.
        kept_share = math.exp(GROWTH * (consumed_bytes - self._consumed_bytes) / self._budget_bytes)
        return scan._replace(window_bytes=int(scan.window_bytes * kept_share))

    def consume(self, key: str, start: int, end: int) -> Scan:
        """Count [start, end) as consumed. Remove and return the scan that was at `start`."""
        self._consumed_bytes += end - start
        scan = self.at(key, start)
        self._scans.pop((key, start), None)
        return scan

    def expect(self, key: str, position: int, scan: Scan) -> None:
        """Record where a scan continues. Scans that meet at one position pool their windows."""
        window_bytes = min(self.at(key, position).window_bytes + scan.window_bytes, self._budget_bytes)
        self._scans[key, position] = Scan(window_bytes, scan.chunk), self._consumed_bytes
        if len(self._scans) > MAX_SCANS:
            self._scans.popitem(last=False)

    def discard_objects(self, is_obsolete: Callable[[str], bool]) -> None:
        """Drop the scans of the objects whose keys are obsolete."""
        for key, position in list(self._scans):
            if is_obsolete(key):
                del self._scans[key, position]
