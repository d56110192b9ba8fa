"""Draws a recording as PNG files. This is the only module that needs matplotlib."""

import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from matplotlib import colormaps
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from e2e.soak import panels
from e2e.soak.panels import Curve
from e2e.soak.recording import GAP_FACTOR, Operation, Recording, format_time

_PAIRED_COLORS = colormaps["tab20"].colors
_COLORS = _PAIRED_COLORS[::2] + _PAIRED_COLORS[1::2]


class Plot(NamedTuple):
    """Curves by name, whose values are normally `interval_s` apart."""

    title: str
    curves: Mapping[str, Curve]
    interval_s: float


def draw_pages(recording: Recording, operations: Mapping[str, list[Operation]]) -> Iterator[Path]:
    """Draw each page into the recording's folder, and yield its path."""

    def plots_of(*page: panels.Panel) -> list[Plot]:
        return [Plot(panel.title, panel.curves(recording), panel.interval_s) for panel in page]

    latencies = [
        Plot(f"{client} (ms)", panels.latency_curves(completed), panels.LATENCY_INTERVAL_S)
        for client, completed in operations.items()
    ]
    yield _draw_page(
        recording, "latency", latencies + plots_of(panels.MERGES, panels.PROBE_TIMER, panels.PROBE_SYNC)
    )
    for name, page in panels.PAGES.items():
        yield _draw_page(recording, name, plots_of(*page))


def _draw_page(recording: Recording, name: str, plots: Sequence[Plot]) -> Path:
    figure = Figure(figsize=(16, 3 + 1.4 * len(plots)), layout="constrained")
    figure.supxlabel(
        f"minutes since {format_time(recording.began)} UTC; grey lines are restore points, and red lines are problems"
    )
    for axes, plot in zip(figure.subplots(len(plots), sharex=True), plots, strict=True):
        _draw_curves(axes, plot, recording.began)
        marks = {"lightgrey": recording.point_times(), "red": [note.at for note in recording.problems()]}
        for color, times in marks.items():
            minutes = [(at - recording.began) / 60 for at in times]
            axes.vlines(minutes, 0, 1, color, transform=axes.get_xaxis_transform(), linewidth=0.8, zorder=0)
        axes.set_xlim(0, (recording.ended + panels.LATENCY_INTERVAL_S - recording.began) / 60)
    path = recording.folder / f"{name}.png"
    figure.savefig(path, dpi=100)
    return path


def _draw_curves(axes: Axes, plot: Plot, began: float) -> None:
    axes.set_title(plot.title if plot.curves else f"{plot.title}: NO DATA", loc="left", fontsize=10)
    if not plot.curves:
        return
    if plot.title.endswith("(ms)"):
        axes.set_yscale("symlog", linthresh=1, linscale=0.2)
        axes.yaxis.set_major_formatter("{x:g}")
    axes.set_prop_cycle(color=_COLORS)
    for name, curve in plot.curves.items():
        broken = _with_gaps(curve, plot.interval_s)
        axes.plot(
            [(at - began) / 60 for at in broken],
            list(broken.values()),
            ".-",
            label=name,
            linewidth=0.8,
            markersize=2,
        )
    axes.set_ylim(bottom=0)
    axes.grid(axis="y", alpha=0.3)
    axes.legend(loc="upper left", bbox_to_anchor=(1, 1), fontsize=7, ncols=math.ceil(len(plot.curves) / 9))


def _with_gaps(curve: Curve, interval_s: float) -> Curve:
    """Insert NaN where a sample is missing, which interrupts the line."""
    broken, previous = {}, math.inf
    for at, value in curve.items():
        if at - previous > GAP_FACTOR * interval_s:
            broken[previous + interval_s] = math.nan
        broken[at], previous = value, at
    return broken
