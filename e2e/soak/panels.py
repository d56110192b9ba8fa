"""Defines the panels of the plots and the summary, and computes their curves from a recording."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

from e2e.soak import stalls
from e2e.soak.recording import INTERVAL_S, SLOW_INTERVAL_S, Operation, Recording, Sample

# Values by time, in the order of time. A rate or a maximum has the time at which its interval ends.
Curve = dict[float, float]

LATENCY_INTERVAL_S = 30
PERCENTILES = {"p50": 0.5, "p99": 0.99, "max": 1.0}
_MAX_CURVES = 18
_MIB, _MS = 2**-20, 1000


def levels(samples: Iterable[Sample]) -> Curve:
    """Return the sum of the samples at each time."""
    curve: Curve = defaultdict(float)
    for sample in samples:
        curve[sample.at] += sample.value
    return dict(sorted(curve.items()))


def rates(samples: Iterable[Sample]) -> Curve:
    """Return a counter's increase per second. It is unknown across a restart, and imprecise within a second."""
    return {
        end: (after - before) / (end - start)
        for (start, before), (end, after) in pairwise(levels(samples).items())
        if after >= before and end - start >= 1
    }


def maxima(samples: Iterable[Sample]) -> Curve:
    """Return the upper bound of a histogram's highest bucket that grew. Twice the last bound stands for infinity."""
    counts_by_time: dict[float, dict[float, float]] = defaultdict(dict)
    for sample in samples:
        counts_by_time[sample.at][float(sample.labels["le"])] = sample.value
    curve = {}
    for (_, before), (end, after) in pairwise(sorted(counts_by_time.items())):
        added = {bound: after[bound] - before[bound] for bound in after.keys() & before.keys()}
        if added.get(math.inf, 0) > 0:
            highest = min(bound for bound, count in added.items() if count == added[math.inf])
            curve[end] = min(highest, 2 * max(added.keys() - {math.inf}))
    return curve


class Panel(NamedTuple):
    """One metric, with a curve for each combination of `labels`. `scale` converts to the unit in the title."""

    title: str
    metric: str
    compute: Callable[[Iterable[Sample]], Curve] = levels
    labels: tuple[str, ...] = ("pod",)
    scale: float = 1
    interval_s: float = INTERVAL_S

    def curves(self, recording: Recording) -> dict[str, Curve]:
        """Return the curves with the highest sums, by name."""
        samples_by_name = defaultdict(list)
        for sample in recording.samples[self.metric]:
            name = " ".join(filter(None, map(sample.labels.get, self.labels)))
            samples_by_name[name or "machine"].append(sample)
        curves = {
            name: {
                at: value * self.scale for at, value in self.compute(samples).items() if at >= recording.began
            }
            for name, samples in samples_by_name.items()
        }
        highest = sorted(curves, key=lambda name: -sum(curves[name].values()))[:_MAX_CURVES]
        return {name: curves[name] for name in sorted(highest) if curves[name]}


LOOP_DELAY = Panel(
    "longest loop delay, upper bound (ms)", "strandline_event_loop_delay_seconds_bucket", maxima, scale=_MS
)
SYNC = Panel("longest sync, upper bound (ms)", "strandline_sync_duration_seconds_bucket", maxima, scale=_MS)
UPLOADS = Panel("uploads per second", "strandline_tier_uploads_total", rates)
MERGES = Panel("merges per second", "strandline_tier_merges_total", rates)
CLEANINGS = Panel("log cleanings per second", "strandline_log_cleaner_cleanings_total", rates)
MACHINE_CPU = Panel("machine's CPU (cores)", "machine_cpu_seconds_total", rates, ("mode",))
PROBE_TIMER = Panel(
    "probe's longest timer delay (ms)", "machine_timer_seconds", scale=_MS, interval_s=stalls.WINDOW_S
)
PROBE_SYNC = Panel("probe's longest sync (ms)", "machine_sync_seconds", scale=_MS, interval_s=stalls.WINDOW_S)

PAGES = {
    "processes": (
        Panel("resident memory (MiB)", "process_resident_memory_bytes", scale=_MIB),
        Panel("CPU (cores)", "process_cpu_seconds_total", rates),
        Panel("open descriptors", "process_open_fds"),
        Panel("new connections per second", "strandline_net_connections_accepted_total", rates),
        LOOP_DELAY,
        SYNC,
        Panel("ISR shrinks so far", "strandline_replication_isr_shrinks_total"),
    ),
    "storage": (
        Panel("files on the volume", "volume_files", interval_s=SLOW_INTERVAL_S),
        Panel("logs on the volume (MiB)", "strandline_topic_size_bytes", scale=_MIB),
        Panel("objects in the bucket", "bucket_objects", labels=("kind",), interval_s=SLOW_INTERVAL_S),
        Panel("bucket requests per second", "strandline_tier_requests_total", rates, ("kind", "pod")),
        UPLOADS,
        MERGES,
        CLEANINGS,
        Panel(
            "commits held for the last restore point (ms)", "strandline_restore_point_hold_seconds", scale=_MS
        ),
    ),
    "api": (
        Panel(
            "API requests per second",
            "apiserver_request_total",
            rates,
            ("verb", "resource", "subresource"),
            interval_s=SLOW_INTERVAL_S,
        ),
        Panel(
            "API responses per second",
            "apiserver_request_total",
            rates,
            ("code",),
            interval_s=SLOW_INTERVAL_S,
        ),
        Panel(
            "API requests per second by flow schema",
            "apiserver_flowcontrol_dispatched_requests_total",
            rates,
            ("flow_schema",),
            interval_s=SLOW_INTERVAL_S,
        ),
    ),
    "machine": (
        MACHINE_CPU,
        Panel("CPU by program (cores)", "program_cpu_seconds_total", rates, ("program",)),
        Panel("share of time in which a task waited", "machine_pressure_seconds_total", rates, ("resource",)),
        Panel("load average", "machine_load"),
        Panel("available memory (MiB)", "machine_available_bytes", scale=_MIB),
        PROBE_TIMER,
        PROBE_SYNC,
        Panel(
            "duration of a measurement (ms)", "observer_seconds", levels, ("source",), _MS, SLOW_INTERVAL_S
        ),
    ),
}
PANELS = [panel for panels in PAGES.values() for panel in panels]
SCRAPED_METRICS = [panel.metric for panel in PANELS if panel.metric.startswith(("strandline_", "process_"))]


def percentiles_ms(operations: Sequence[Operation]) -> dict[str, int]:
    latencies = sorted(operation.latency_ms for operation in operations)
    return {name: latencies[math.ceil(share * len(latencies)) - 1] for name, share in PERCENTILES.items()}


def by_interval(operations: Iterable[Operation]) -> dict[float, list[Operation]]:
    """Group operations by the end of the interval in which they began."""
    groups = defaultdict(list)
    for operation in operations:
        groups[(operation.began // LATENCY_INTERVAL_S + 1) * LATENCY_INTERVAL_S].append(operation)
    return dict(sorted(groups.items()))


def latency_curves(operations: Iterable[Operation]) -> dict[str, Curve]:
    rows = {end: percentiles_ms(group) for end, group in by_interval(operations).items()}
    return {name: {end: row[name] for end, row in rows.items()} for name in PERCENTILES}
