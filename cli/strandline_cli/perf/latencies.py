"""A histogram of latencies whose size does not depend on the number of records."""

import math
from collections import defaultdict
from typing import Final

_SMALLEST_S: Final = 1e-6
_BUCKETS_PER_DOUBLING: Final = 70
"""Each bucket ends 1% above the one before, so 2,300 buckets cover all latencies up to an hour."""


class Latencies:
    """Counts latencies in buckets on a logarithmic scale."""

    def __init__(self) -> None:
        self._counts: defaultdict[int, int] = defaultdict(int)

    def add(self, latency_s: float, count: int = 1) -> None:
        """Count a latency, which `count` records had."""
        self._counts[math.ceil(math.log2(latency_s + _SMALLEST_S) * _BUCKETS_PER_DOUBLING)] += count

    def percentile_ms(self, percent: float) -> float | None:
        """Return a percentile, which is up to 1% too high, or None if nothing was counted."""
        remaining = math.ceil(sum(self._counts.values()) * percent / 100)
        for bucket, count in sorted(self._counts.items()):
            remaining -= count
            if remaining <= 0:
                return round(1000 * math.exp2(bucket / _BUCKETS_PER_DOUBLING), 2)
        return None
