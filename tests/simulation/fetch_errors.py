"""Checks that each error of a consumer's fetch has a cause in the schedule, on that broker or in that partition."""

from typing import TYPE_CHECKING

from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.journal import Journal
    from tests.simulation.messages import Fetched, Leader

UNEXPLAINED_ERROR = "unexplained fetch error"
OUT_OF_RANGE = "position out of range"
_STALE_METADATA = (
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.OFFSET_NOT_AVAILABLE,
)


def check_fetch_error(journal: Journal, leader: Leader, offset: int, fetched: Fetched) -> None:
    """Report the error of a fetch from `offset` at `leader`, unless a fault explains it."""
    error = ErrorCode(fetched.error)
    journal.count(f"fetch error {fetched.error}")
    if error is ErrorCode.OFFSET_OUT_OF_RANGE:
        rule, is_explained = OUT_OF_RANGE, _is_out_of_range(journal, offset, fetched)
    elif error is ErrorCode.KAFKA_STORAGE_ERROR:
        rule, is_explained = UNEXPLAINED_ERROR, _may_be_unreadable(journal, leader, offset, fetched)
    elif error is ErrorCode.CORRUPT_MESSAGE:
        rule, is_explained = "corrupt record", False
    else:
        rule, is_explained = UNEXPLAINED_ERROR, error in _STALE_METADATA
    if not is_explained:
        journal.violation(
            rule,
            f"{fetched.topic}-{fetched.partition} offset {offset}: {error.name} from broker {leader.broker} "
            f"in epoch {leader.epoch}, log start {fetched.log_start}",
        )


def _deleted_below(journal: Journal, fetched: Fetched) -> int:
    """Return the offset below which DeleteRecords or retention may have deleted the records."""
    partition = (fetched.topic, fetched.partition)
    return max(journal.delete_requests.get(partition, 0), journal.log_starts.get(partition, 0))


def _is_out_of_range(journal: Journal, offset: int, fetched: Fetched) -> bool:
    """Whether the offset may be outside the log, and the reported log start skips only deleted records."""
    deleted_below = _deleted_below(journal, fetched)
    if fetched.log_start > deleted_below:
        return False
    if offset < deleted_below:
        return True
    # A position is beyond the log end only if it comes from another log: that of a former topic with this name, or that
    # of the newer history, while a restored store has a leader whose log is old.
    return offset > 0 and (journal.is_recreated(fetched.topic) or journal.causes.is_store_recovering)


def _may_be_unreadable(journal: Journal, leader: Leader, offset: int, fetched: Fetched) -> bool:
    """Whether a fault may keep this leader from reading the offset, from its volume or from the bucket."""
    causes, partition = journal.causes, (fetched.topic, fetched.partition)
    if causes.is_replica_impaired(leader.broker, partition):
        return True
    if fetched.topic in causes.damaged_objects:
        return True
    if causes.is_bucket_overdue(f"broker-{leader.broker}", journal.time()):
        return True
    if partition not in causes.deleted_objects:
        return False
    # The leader may not know yet why the object was deleted.
    is_deposed = leader.epoch < causes.leader_epochs.get(partition, 0)
    is_purged = fetched.topic in journal.deletable and bool(journal.purged)
    return is_deposed or is_purged or offset < _deleted_below(journal, fetched)
