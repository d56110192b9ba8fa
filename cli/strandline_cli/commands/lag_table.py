"""Prints the tables that show a lag, with the lost and the skipped records beside it.

A record is *lost* to a group if it was deleted before the group read it. It is *skipped* if it still existed when the
group's consumers jumped over it. A count of None is unknown.
"""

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
    if has_skipped:
        print_table((*columns, "LOST", "SKIPPED"), _with_column(_with_column(rows, losses), skipped))
    elif any(losses):
        print_table((*columns, "LOST"), _with_column(rows, losses))
    else:
        print_table(columns, rows)
        _warn_about_unknown_losses(columns, rows, losses)
    if any(losses):
        warn(
            "LOST counts records that were deleted before the group read them; check the retention of its topics"
        )
    if has_skipped:
        next_step = "; to recover them, see: strandline groups describe GROUP" if "GROUP" in columns else ""
        warn(_SKIPPED + next_step)


def _with_column(rows: Sequence[Sequence[Any]], counts: Sequence[int | None]) -> list[Sequence[Any]]:
    return [(*row, count) for row, count in zip(rows, counts, strict=True)]


def _warn_about_unknown_losses(
    columns: Sequence[str], rows: Sequence[Sequence[Any]], losses: Sequence[int | None]
) -> None:
    lag_index = columns.index("LAG")
    unknown_count = 0
    for row, lost in zip(rows, losses, strict=True):
        # A row without a lag already shows that the group's progress is unknown.
        if lost is None and row[lag_index] is not None:
            unknown_count += 1
    if unknown_count:
        warn(
            f"the number of records that were deleted unread is unknown for {plural(unknown_count, 'row')}, "
            "because a broker does not count them or did not respond"
        )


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
