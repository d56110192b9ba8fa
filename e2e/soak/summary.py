"""Prints a recording's latencies, trends, spikes and notes. A dash stands for an unknown value."""

import re
import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import NamedTuple

from e2e.soak import panels
from e2e.soak.panels import Curve
from e2e.soak.recording import GAP_FACTOR, INTERVAL_S, Kind, Operation, Recording, format_time

_SPIKE_FACTOR = 3
_MAX_SPIKES = 40
_AFTER_POINT_S = 35  # A point spreads its uploads over 30 s.
_SPIKE_COLUMNS = {
    "uploads/s": panels.UPLOADS,
    "merges/s": panels.MERGES,
    "cleanings/s": panels.CLEANINGS,
    "loop ms": panels.LOOP_DELAY,
    "sync ms": panels.SYNC,
    "probe timer": panels.PROBE_TIMER,
    "probe sync": panels.PROBE_SYNC,
    "cores": panels.MACHINE_CPU,
}


class Spike(NamedTuple):
    """An operation that took much longer than its client's usual maximum."""

    latency_ms: int
    began: float
    client: str


def print_summary(recording: Recording, operations: Mapping[str, list[Operation]]) -> None:
    _print_latencies(recording, operations)
    _print_trends(recording, operations)
    _print_spikes(recording, _find_spikes(operations))
    _print_notes(recording)
    kinds = [note.kind for note in recording.notes if note.at >= recording.began]
    print(
        f"\n{'Complete' if recording.is_complete else 'INCOMPLETE'} run of {(recording.ended - recording.began) / 60:.1f} "
        f"minutes from {format_time(recording.began)} UTC: {kinds.count(Kind.POINT)} restore points, "
        f"{kinds.count(Kind.GAP)} gaps, {len(recording.problems())} problems. Only the test checks for lost records."
    )


def _print_row(title: str, cells: Iterable[float | str | None]) -> None:
    print(f"{title:48}", *(f"{_format(cell):>11}" for cell in cells))


def _format(cell: float | str | None) -> str:
    if cell is None or isinstance(cell, str):
        return cell or "-"
    return f"{cell:.0f}" if abs(cell) >= 1000 else f"{round(cell, 3):.4g}"


def _point_age_s(point_times: Iterable[float], at: float) -> float | None:
    return min((at - point_time for point_time in point_times if point_time <= at), default=None)


def _print_latencies(recording: Recording, operations: Mapping[str, list[Operation]]) -> None:
    # An operation that began just before a point can wait for it too.
    near_point = {
        int(at) + offset_s for at in recording.point_times() for offset_s in range(-1, _AFTER_POINT_S)
    }
    _print_row("LATENCY (ms)", ("count", *panels.PERCENTILES))
    for client, completed in operations.items():
        groups = {
            client: completed,
            f"  up to {_AFTER_POINT_S} s after a restore point": [
                entry for entry in completed if int(entry.began) in near_point
            ],
            "  at other times": [entry for entry in completed if int(entry.began) not in near_point],
        }
        for title, group in groups.items():
            if group:
                _print_row(title, (len(group), *panels.percentiles_ms(group).values()))


def _print_trends(recording: Recording, operations: Mapping[str, list[Operation]]) -> None:
    tables = {f"{client} (ms)": panels.latency_curves(completed) for client, completed in operations.items()}
    tables |= {panel.title: panel.curves(recording) for panel in panels.PANELS}
    print("\nTRENDS: the mean of each quarter of the run, and the slope of its second half")
    _print_row("", ("first", "second", "third", "fourth", "per hour", "highest", "at"))
    for title, curves in tables.items():
        print(title if curves else f"{title}: NO DATA")
        for name, curve in curves.items():
            peak_time = max(curve, key=curve.__getitem__)
            slope = _slope_per_hour(curve, since=(recording.began + recording.ended) / 2)
            _print_row(
                f"  {name}",
                (*_quarter_means(recording, curve), slope, curve[peak_time], format_time(peak_time)),
            )


def _quarter_means(recording: Recording, curve: Curve) -> list[float | None]:
    edges = [recording.began + (recording.ended - recording.began) * index / 4 for index in range(5)]
    quarters = [[value for at, value in curve.items() if start < at <= end] for start, end in pairwise(edges)]
    return [statistics.fmean(values) if values else None for values in quarters]


def _slope_per_hour(curve: Curve, since: float) -> float | None:
    values_by_hour = {(at - since) / 3600: value for at, value in curve.items() if at >= since}
    if len(values_by_hour) < 3:
        return None
    return statistics.linear_regression(list(values_by_hour), list(values_by_hour.values())).slope


def _find_spikes(operations: Mapping[str, list[Operation]]) -> list[Spike]:
    """Return the highest spike of each interval that has any, highest first."""
    spikes_by_interval = defaultdict(list)
    for client, completed in operations.items():
        slowest = {
            end: max(group, key=lambda entry: entry.latency_ms)
            for end, group in panels.by_interval(completed).items()
        }
        usual_ms = statistics.median(operation.latency_ms for operation in slowest.values())
        for end, operation in slowest.items():
            if operation.latency_ms > _SPIKE_FACTOR * usual_ms:
                spikes_by_interval[end].append(Spike(operation.latency_ms, operation.began, client))
    return sorted(map(max, spikes_by_interval.values()), reverse=True)


def _print_spikes(recording: Recording, spikes: list[Spike]) -> None:
    print(
        f"\nSPIKES: in {len(spikes)} intervals of {panels.LATENCY_INTERVAL_S} s, a client exceeded {_SPIKE_FACTOR} times "
        f"its median maximum. Up to {_MAX_SPIKES} of the highest follow, with each panel's highest value meanwhile."
    )
    _print_row("", ("ms", "point age s", *_SPIKE_COLUMNS, "stolen", "measuring"))
    columns = [list(panel.curves(recording).values()) for panel in _SPIKE_COLUMNS.values()]
    # The cores that the hypervisor gave to other machines.
    columns.append([panels.MACHINE_CPU.curves(recording).get("steal", {})])
    for spike in sorted(spikes[:_MAX_SPIKES], key=lambda spike: spike.began):
        began, ended = spike.began, spike.began + spike.latency_ms / 1000
        measuring = ", ".join(
            sample.labels["source"]
            for sample in recording.samples["observer_seconds"]
            if sample.at <= ended and began <= sample.at + sample.value
        )
        highest = [_highest_between(curves, began, ended) for curves in columns]
        title = f"{format_time(began)} minute {(began - recording.began) / 60:5.1f} {spike.client}"
        _print_row(
            title,
            (
                spike.latency_ms,
                _point_age_s(recording.point_times(), ended),
                *highest,
                measuring or "nothing",
            ),
        )


def _highest_between(curves: Iterable[Curve], began: float, ended: float) -> float | None:
    """Return the highest value of the intervals that overlap this time, except those that span a gap."""
    longest_s = GAP_FACTOR * INTERVAL_S + ended - began
    values = []
    for curve in curves:
        for start, end in pairwise(curve):
            overlaps = start <= ended and began <= end
            if overlaps and end - start <= longest_s:
                values.append(curve[end])
    return max(values, default=None)


def _print_notes(recording: Recording) -> None:
    print(
        "\nNOTES after the warm-up, and its warnings and alerts. Notes that differ only in numbers appear once."
    )
    groups = defaultdict(list)
    for note in recording.notes:
        is_warm_up = note.at < recording.began
        if not is_warm_up or note.kind in (Kind.LOG, Kind.ALERT):
            groups[is_warm_up, re.sub(r"\d+", "", note.text)].append(note)
    for (is_warm_up, _), notes in groups.items():
        first = f"(warm-up) {notes[0]}" if is_warm_up else str(notes[0])
        print(first if len(notes) == 1 else f"{first} ({len(notes)} times until {format_time(notes[-1].at)})")
