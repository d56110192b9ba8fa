"""Tells which of the records that a share state describes are still in a log. Pure.

After a truncation, new records may have taken the offsets of lost ones, so the log end proves nothing. Leader epochs do,
because two logs that share a record of an epoch are identical up to that record (KIP-101). A follower finds that record in
several rounds with its leader. The writer of a share state may be gone, so the state carries its log's last epochs.

For example, a state describes the offsets below 120, and its last epoch 3 starts at offset 100. In the new leader's log,
epoch 3 starts at 100 and epoch 4 at 110. The records from 110 on are new ones, so the state is valid only below 110.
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
    deleted_below = min(first_start, end)
    epochs = [(epoch, start) for epoch, start in known if epoch <= first_epoch and 0 <= start < deleted_below]
    last_epoch = epochs[-1][0] if epochs else UNSET
    epochs += [(epoch, start) for epoch, start in log if epoch > last_epoch and start < end]
    if not epochs:
        return ((first_epoch, UNSET),)
    return tuple(epochs[-MAX_EPOCHS:])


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
    offsets_in_log = _offsets_by_epoch(log, log_end)
    # Find the state's newest epoch of which the log has a record. `end` is where that epoch ends in the state.
    for epoch, start in reversed(state.epochs):
        in_log = offsets_in_log.get(epoch, range(0))
        common_start = max(start, in_log.start)
        common_end = min(end, in_log.stop)
        if common_start < common_end:
            return common_end
        end = min(end, start)
    return 0


def _offsets_by_epoch(log: Sequence[EpochStart], log_end: int) -> dict[int, range]:
    """Return the offsets of each epoch in a log. An epoch ends where the next one starts."""
    offsets = {}
    epoch_end = log_end
    for epoch, start in reversed(log):
        offsets[epoch] = range(start, epoch_end)
        epoch_end = start
    return offsets
