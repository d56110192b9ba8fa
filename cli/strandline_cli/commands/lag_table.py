"""Prints the tables that show a lag, with the lost records beside it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from strandline_cli.output import plural, print_table, warn


def print_with_losses(
    columns: Sequence[str], rows: Sequence[Sequence[Any]], losses: Sequence[int | None]
) -> None:
    """Print a table. If a row has lost records, add them as the last column, so that no other column moves."""
    if not any(losses):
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
    print_table((*columns, "LOST"), [(*row, lost) for row, lost in zip(rows, losses, strict=True)])
    warn(
        "LOST counts records that were deleted before the group read them; check the retention of its topics"
    )
