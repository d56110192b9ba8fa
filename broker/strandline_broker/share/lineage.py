"""Finds out which of the records that a share group's stored state describes are still in the partition's log.

The state of a share group says, for example, "the offsets below 120 are done". After an unclean election, the new leader
may lack some of those records, and may have given their offsets to new ones. If it trusted the state, the group would
skip the new records. Comparing the state with the log's end offset cannot reveal this.

Leader epochs can, because two logs that have the same offset in the same epoch are identical up to that offset (KIP-101).
A follower finds that point by asking its leader. The broker that wrote a share state may be gone, so the state itself
carries the last epochs of that broker's log. `epochs_below` chooses these epochs for each write, and `surviving_end`
compares them with the log when a leader loads the state. For example:

    the state      epoch 3 starts at 100                             describes the offsets below 120
    the new log    epoch 3 starts at 100, epoch 4 starts at 110

The records from 110 on are new ones, so the state is valid only below 110. The functions here do no I/O.

Three cases can still skip records, and each needs a loss of data first:

1. A reset skips every record below its offset that was written in an epoch up to its own. This includes records that a
   returning leader never replicated, and records that took the offsets after the administrator had looked them up.
2. The state knows nothing about records that a leader had deleted before it served the group. If an unclean election
   elects a replica whose log start is lower, its records at those offsets may count as deleted.
3. If a share partition's state is lost and no snapshot has it, the group starts at `share.auto.offset.reset`, unless the
   partition counts as added.
"""

from collections.abc import Sequence
from typing import Final

from strandline_broker.share.state import UNSET, EpochStart, ShareState

MAX_EPOCHS: Final = 16
"""The most epochs that a state carries. If a log has none of them, the group starts again at the log start."""


def epochs_below(end: int, known: Sequence[EpochStart], log: Sequence[EpochStart]) -> tuple[EpochStart, ...]:
    """Return the epochs to store with a state that describes the offsets below `end`, oldest first.

    `log` has the epochs of the leader's log. Retention removes old epochs from there, so those are taken from `known`,
    the epochs that the state carried before.

    If no epoch is known to start below `end`, the result is the log's first epoch with an UNSET start. That only says
    that the described records are from no later epoch.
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
    """Return the offset up to which a log has the records of a state that describes the offsets below `end`.

    `log` has the epochs of the log. The result is `end` if nothing was lost, and 0 if the two have no record in common.
    """
    if state.record_epoch == UNSET:
        # The state has no epochs to compare, so only the log end can show a loss.
        return min(end, log_end)
    if state.record_epoch_start == UNSET:
        # The state has only an upper limit for its epochs, as after a reset of the group's offsets. Records of later
        # epochs were written after the start offset was chosen, so the state cannot describe them.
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
