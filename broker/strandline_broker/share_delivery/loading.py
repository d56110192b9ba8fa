"""Prepares the stored state of a share partition for use, after a leader has read it from the share coordinator.

`SharePartitionLeader` calls one of two functions before it delivers any record:

- `begin_state`, if the group has no start offset in this partition yet. It chooses one by the group's
  `share.auto.offset.reset`.
- `undo_truncated` otherwise. After an unclean election, the log may lack records that the state describes, and new
  records may take their offsets. The state is then moved back, so that the group does not skip the new records.

Both store a changed state before they return it, so that a later leader continues from the same offset.
"""

import logging
import re
from typing import TYPE_CHECKING, Final

from strandline_broker.share.lineage import epochs_below, surviving_end, with_epochs
from strandline_broker.share.partition import described_end, truncated
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.share.state import SharePartitionKey, ShareState, ShareStateStore

logger = logging.getLogger(__name__)

_DURATION_PART: Final = re.compile(r"([0-9.]+)([DHMS])")
"""One number and its unit in an ISO 8601 duration, such as "30M" in "PT1H30M"."""
_UNIT_MS: Final = {"D": 86_400_000, "H": 3_600_000, "M": 60_000, "S": 1000}


async def begin_state(
    store: ShareStateStore,
    key: SharePartitionKey,
    partition: Partition,
    leader_epoch: int,
    state: ShareState,
    *,
    strategy: str,
    now_ms: int,
) -> ShareState:
    """Choose the start offset of a new state by `share.auto.offset.reset`, and store it. Raises KafkaError."""
    offset = await _reset_offset(partition, strategy, now_ms)
    partition.check_leader(leader_epoch)
    epochs = epochs_below(offset, (), partition.log.epochs.entries)
    state = with_epochs(state._replace(start_offset=offset), epochs)
    await store.write(key, leader_epoch, state)
    return state


async def _reset_offset(partition: Partition, strategy: str, now_ms: int) -> int:
    """Return the offset at which a group starts, for the strategy "earliest", "latest" or "by_duration:...".

    Objects that are missing from the bucket can make the oldest records unreadable. `earliest_offset`, the first readable
    offset, is then above `log_start_offset`. The objects may be restored, so "earliest" and "by_duration" never choose an
    offset that could skip those records. Raises KafkaError if the offset cannot be determined yet.
    """
    if strategy == "earliest":
        earliest_offset = partition.earliest_offset  # raises while both offsets are unknown
        return min(earliest_offset, partition.log_start_offset)
    high_watermark = partition.high_watermark
    if strategy != "latest":
        timestamp_ms = max(now_ms - _duration_ms(strategy), 0)
        match = await partition.offset_for_timestamp(timestamp_ms, high_watermark)
        if match is not None:
            # If the first readable record matches, an unreadable one before it might match too.
            may_follow_missing_records = (
                partition.log_start_offset < match.offset <= partition.earliest_offset
            )
            if may_follow_missing_records:
                raise KafkaError(
                    ErrorCode.KAFKA_STORAGE_ERROR,
                    f"the records before offset {match.offset} are missing from the bucket",
                )
            return match.offset
    # The group starts at the end, either for "latest" or because no record is recent enough. A new leader's high
    # watermark can still be lower than its predecessor's, so it is not used until it has caught up.
    if high_watermark < partition.leader_epoch_start_offset:
        raise KafkaError(
            ErrorCode.OFFSET_NOT_AVAILABLE, "the high watermark lags the start of the leader's epoch"
        )
    return high_watermark


def _duration_ms(strategy: str) -> int:
    """Return the duration in a strategy such as `by_duration:PT1H30M`."""
    parts = _DURATION_PART.findall(strategy)
    return int(sum(float(number) * _UNIT_MS[unit] for number, unit in parts))


async def undo_truncated(
    store: ShareStateStore, key: SharePartitionKey, partition: Partition, leader_epoch: int, state: ShareState
) -> ShareState:
    """Remove from the state the offsets whose records the log has lost, and store the result. Raises KafkaError."""
    partition.check_leader(leader_epoch)
    log_epochs = partition.log.epochs.entries
    stored_epochs = state.epochs
    end = surviving_end(state, described_end(state), log_epochs, partition.log_end_offset)
    # Offsets below the log start can never be delivered, so the state need not move back further than that.
    end = max(end, partition.log_start_offset)
    if end >= described_end(state):
        return state
    logger.warning(
        "%r: share group %s has state up to offset %d, but the log has those records only up to offset %d; "
        "the group continues there",
        partition, quoted(key.group_id), described_end(state), end,
    )  # fmt: skip
    state = truncated(state, end, lambda offset: epochs_below(offset, stored_epochs, log_epochs))
    await store.write(key, leader_epoch, state, replace=True)
    return state
