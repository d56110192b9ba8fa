"""Prints the tables that show a lag, with the lost and the skipped records beside it."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from strandline_cli.client.positions import Partition
from strandline_cli.output import plural, print_table, printable, warn

_SKIPPED: Final = (
    "SKIPPED counts existing records that a consumer jumped over, as auto.offset.reset=latest does"
)


def print_with_losses(
    columns: Sequence[str],
    rows: Sequence[Sequence[Any]],
    losses: Sequence[int | None],
    skipped: Sequence[int | None] = (),
) -> None:
    """Print a table. If a row has lost or skipped records, add them as the last columns, so that no other column moves."""
    has_skipped = any(skipped)
    if not has_skipped and not any(losses):
        print_table(columns, rows)
        # A row without a lag already shows that the group's progress is unknown.
        lag_index = columns.index("LAG")
        counts = [lost for row, lost in zip(rows, losses, strict=True) if row[lag_index] is not None]
        if None in counts:
            warn(
                f"the number of records that were deleted unread is unknown for {plural(counts.count(None), 'row')}, "
                "because a broker does not count them or did not respond"
            )
        return
    added = {"LOST": losses, "SKIPPED": skipped} if has_skipped else {"LOST": losses}
    print_table(
        (*columns, *added), [(*row, *counts) for row, *counts in zip(rows, *added.values(), strict=True)]
    )
    if any(losses):
        warn(
            "LOST counts records that were deleted before the group read them; check the retention of its topics"
        )
    if has_skipped:
        next_step = "; to recover them, see: strandline groups describe GROUP" if "GROUP" in columns else ""
        warn(_SKIPPED + next_step)


def print_recovery(group: str, offsets: Mapping[Partition, int]) -> None:
    """Print the resets that recover a group's skipped records, on standard error."""
    if not offsets:
        return
    warn(
        "to recover the skipped records that still exist, stop the group's consumers and reset it; "
        "it then also reads all later records again:"
    )
    for (topic, number), offset in offsets.items():
        words = ["groups", "reset", group, "--topic", topic, "--partition", str(number), "--to", str(offset)]
        click.echo(printable(f"  strandline {shlex.join(words)}"), err=True)
