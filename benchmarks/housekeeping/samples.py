"""The latencies of the clients' operations."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from benchmarks.experiment import Values, percentile


class Sample(NamedTuple):
    """One operation of a client."""

    due_at_ms: int
    """The Unix time at which it was due."""
    latency_ms: float


Samples = Mapping[str, Sequence[Sample]]
"""By the kind of operation."""


def summarize(latencies_ms: Sequence[float]) -> Values:
    """Return the percentiles, the maximum and the count."""
    percentiles = {f"p{percent}_ms": percentile(latencies_ms, percent) for percent in (50, 99, 99.9)}
    return {**percentiles, "max_ms": max(latencies_ms), "count": len(latencies_ms)}
