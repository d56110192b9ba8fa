"""Helpers that end transactions in a log and list the aborted ones."""

from __future__ import annotations

from tests.harness.log.support import NOW_MS

from strandline_broker.log.log import Log
from strandline_broker.log.transactions import ALL_SETTLED


def end(log: Log, producer_id: int, *, committed: bool = False) -> None:
    log.stage_marker(
        0,
        NOW_MS,
        producer_id=producer_id,
        producer_epoch=0,
        coordinator_epoch=1,
        committed=committed,
        transaction_version=1,
    )
    log.commit()


def aborted(log: Log, start: int = 0, stop: int = ALL_SETTLED) -> list[tuple[int, int, int]]:
    """Return (producer id, first offset, offset of the marker)."""
    return [one[:3] for one in log.aborted_transactions(start, stop)]
