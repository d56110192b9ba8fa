"""Formats measured values as Markdown."""

import textwrap
from collections.abc import Mapping
from decimal import Decimal

from benchmarks.experiment import Experiment, Values

_LINE_WIDTH = 140


def section(experiment: Experiment, columns: Mapping[str, Values]) -> str:
    """Return the experiment's method and a table of all its measured rows, for the terminal."""
    header = ["measured", "unit", *columns]
    rows = [
        [row.title, row.unit, *(format_value(values.get(row.key), digits=3) for values in columns.values())]
        for row in experiment.rows
        if any(row.key in values for values in columns.values())
    ]
    table = "\n".join(f"| {' | '.join(cells)} |" for cells in (header, ["---"] * len(header), *rows))
    return f"## {experiment.title}\n\n{wrap(experiment.method)}\n\n{table}"


def format_value(value: float | None, digits: int = 2) -> str:
    """Return a value with this many significant digits, or a dash if it is missing."""
    if value is None:
        return "-"
    return f"{Decimal(f'{value:.{digits}g}'):,f}"


def wrap(text: str) -> str:
    """Break the long lines of a text."""
    return "\n".join(textwrap.fill(line, _LINE_WIDTH, break_on_hyphens=False) for line in text.splitlines())
