"""Prints the tables that show a group's lag, together with the records that the group has missed.

A lag of 0 does not prove that a group has read everything, because it can miss records in two ways:

- A group's lost record was deleted, for example by retention, before the group read it.
- A skipped record still existed when the group's consumers jumped over it.

For example, a group is at offset 100 when retention deletes everything below 150 from a partition that ends at 200. A
consumer with auto.offset.reset=latest then continues at 200. The lag is 0, but 50 records are lost and 50 are skipped.
Only the skipped records can be recovered, by resetting the group to 150.

`groups list`, `groups describe` and `describe TOPIC` all print their lag through this module.
"""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from strandline_cli.client.positions import Partition
from strandline_cli.output import plural, print_table, printable, warn

_SKIPPED_EXPLANATION: Final = (
    "SKIPPED counts existing records that a consumer jumped over, as auto.offset.reset=latest does"
)


def print_with_losses(
    columns: Sequence[str],
    rows: Sequence[Sequence[Any]],
    losses: Sequence[int | None],
    skipped: Sequence[int | None] = (),
) -> None:
    """Print a table that has a column LAG, and explain any missed records on standard error.

    `losses` and `skipped` have one count for each row, or None where the count is unknown. `skipped` may be empty if
    the caller has no such counts. The columns LOST and SKIPPED appear only if there is something to report. They come
    last, so that the other columns keep their positions.
    """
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
        # A table with one row for each group is a summary. The commands that recover the records are printed only by
        # the description of a group.
        next_step = "; to recover them, see: strandline groups describe GROUP" if "GROUP" in columns else ""
        warn(_SKIPPED_EXPLANATION + next_step)


def _with_column(rows: Sequence[Sequence[Any]], counts: Sequence[int | None]) -> list[Sequence[Any]]:
    return [(*row, count) for row, count in zip(rows, counts, strict=True)]


def _warn_about_unknown_losses(
    columns: Sequence[str], rows: Sequence[Sequence[Any]], losses: Sequence[int | None]
) -> None:
    """Warn if some counts are unknown, because a table without the column LOST suggests that nothing was lost."""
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
    """Print the commands with which a group can read its skipped records, on standard error.

    `offsets` has the offset to return to for each partition with skipped records. If it is empty, nothing is printed.
    """
    if not offsets:
        return
    warn(
        "to recover the skipped records that still exist, stop the group's consumers and reset it; "
        "it then also reads all later records again:"
    )
    for (topic, number), offset in offsets.items():
        words = ["groups", "reset", group, "--topic", topic, "--partition", str(number), "--to", str(offset)]
        click.echo(printable(f"  strandline {shlex.join(words)}"), err=True)
