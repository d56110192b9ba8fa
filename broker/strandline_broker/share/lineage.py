"""Tells which of the records that a share state describes are still in a log. Pure.

After a truncation, new records may have taken the offsets of lost ones, so the log end proves nothing. Leader epochs do,
because two logs that share a record of an epoch are identical up to that record (KIP-101). A follower finds that record in
several rounds with its leader. The writer of a share state may be gone, so the state carries its log's last epochs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from strandline_broker.share.state import UNSET, EpochStart, ShareState

MAX_EPOCHS: Final = 16
"""Most epochs in a state. If a log has none of them, the group starts again at the log start."""


def epochs_below(end: int, known: Sequence[EpochStart], log: Sequence[EpochStart]) -> tuple[EpochStart, ...]:
    """Return the last epochs of the records below `end`. `known` supplies those that the log has deleted since.

    Without any, the result has only the log's first epoch, with an UNSET start.
    """
    first_epoch, first_start = log[0] if log else (UNSET, 0)
    epochs = [entry for entry in known if entry[0] <= first_epoch and 0 <= entry[1] < min(first_start, end)]
    last_epoch = epochs[-1][0] if epochs else UNSET
    epochs += [entry for entry in log if entry[0] > last_epoch and entry[1] < end]
    return tuple(epochs[-MAX_EPOCHS:]) or ((first_epoch, UNSET),)


def with_epochs(state: ShareState, epochs: Sequence[EpochStart]) -> ShareState:
    """Return the state with these epochs, of which there must be at least one."""
    epoch, start = epochs[-1]
    return state._replace(record_epoch=epoch, record_epoch_start=start, earlier_epochs=tuple(epochs[:-1]))


def surviving_end(state: ShareState, end: int, log: Sequence[EpochStart], log_end: int) -> int:
    """Return the offset up to which a log has the records of a state that describes the offsets below `end`."""
    if state.record_epoch == UNSET:
        return min(end, log_end)
    if state.record_epoch_start == UNSET:
        # The records of later epochs were written after the start offset was chosen.
        return min(end, log_end, *(start for epoch, start in log if epoch > state.record_epoch))
    spans = {}
    for epoch, start in reversed(log):
        spans[epoch], log_end = (start, log_end), start
    for epoch, start in reversed(state.epochs):
        span_start, span_end = spans.get(epoch, (0, 0))
        if max(start, span_start) < min(end, span_end):
            return min(end, span_end)
        end = min(end, start)
    return 0
