"""Loads the stored state of a share partition, and makes it agree with the leader's log."""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Final

from strandline_broker.errors import ErrorCode, KafkaError, quoted
from strandline_broker.share.lineage import epochs_below, surviving_end, with_epochs
from strandline_broker.share.partition import described_end, truncated

if TYPE_CHECKING:
    from strandline_broker.replica.partition import Partition
    from strandline_broker.share.state import SharePartitionKey, ShareState, ShareStateStore

logger = logging.getLogger(__name__)

_DURATION_PART: Final = re.compile(r"([0-9.]+)([DHMS])")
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
    """Return the offset at which a group starts. It is not after records whose objects are missing from the bucket."""
    if strategy == "earliest":
        earliest_offset = partition.earliest_offset  # raises while both offsets are unknown
        return min(earliest_offset, partition.log_start_offset)
    high_watermark = partition.high_watermark
    if strategy != "latest":
        timestamp_ms = max(now_ms - _duration_ms(strategy), 0)
        match = await partition.offset_for_timestamp(timestamp_ms, high_watermark)
        if match is not None:
            may_follow_missing_records = (
                partition.log_start_offset < match.offset <= partition.earliest_offset
            )
            if may_follow_missing_records:
                raise KafkaError(
                    ErrorCode.KAFKA_STORAGE_ERROR,
                    f"the records before offset {match.offset} are missing from the bucket",
                )
            return match.offset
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
