"""Prints the tables that show a lag, with the lost records beside it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from strandline_cli.output import print_table, warn


def print_with_losses(
    columns: Sequence[str], rows: Sequence[Sequence[Any]], losses: Sequence[int | None]
) -> None:
    """Print a table. If a row has lost records, add them as the last column, so that no other column moves."""
    if not any(losses):
        print_table(columns, rows)
        return
    print_table((*columns, "LOST"), [(*row, lost) for row, lost in zip(rows, losses, strict=True)])
    warn(
        "LOST counts records that were deleted before the group read them; check the retention of its topics"
    )
