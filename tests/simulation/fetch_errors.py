"""Checks that each error of a consumer's fetch has a cause in the schedule, on that broker or in that partition."""

from typing import TYPE_CHECKING

from tests.simulation.excuses import Excuse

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
        rule, excuse = OUT_OF_RANGE, _excuse_for_range(journal, offset, fetched)
    elif error is ErrorCode.KAFKA_STORAGE_ERROR:
        rule, excuse = UNEXPLAINED_ERROR, _excuse_for_storage(journal, leader, offset, fetched)
    elif error is ErrorCode.CORRUPT_MESSAGE:
        rule, excuse = "corrupt record", None
    else:
        rule, excuse = UNEXPLAINED_ERROR, Excuse.RETRIABLE_ERROR if error in _STALE_METADATA else None
    if excuse is not None:
        journal.excuse(excuse)
    else:
        journal.violation(
            rule,
            f"{fetched.topic}-{fetched.partition} offset {offset}: {error.name} from broker {leader.broker} "
            f"in epoch {leader.epoch}, log start {fetched.log_start}",
        )


def _deleted_below(journal: Journal, fetched: Fetched) -> int:
    """Return the offset below which DeleteRecords or retention may have deleted the records."""
    partition = (fetched.topic, fetched.partition)
    return max(journal.delete_requests.get(partition, 0), journal.log_starts.get(partition, 0))


def _excuse_for_range(journal: Journal, offset: int, fetched: Fetched) -> Excuse | None:
    """Return why the offset may be outside the log. The reported log start must skip only deleted records."""
    deleted_below = _deleted_below(journal, fetched)
    if fetched.log_start > deleted_below:
        return None
    if offset < deleted_below:
        return Excuse.DELETED_OFFSET
    # A position is beyond the log end only if it comes from another log: that of a former topic with this name, or that
    # of the newer history, while a restored store has a leader whose log is old.
    has_other_log = journal.is_recreated(fetched.topic) or journal.causes.is_store_recovering
    return Excuse.OFFSET_OF_ANOTHER_LOG if offset > 0 and has_other_log else None


def _excuse_for_storage(journal: Journal, leader: Leader, offset: int, fetched: Fetched) -> Excuse | None:
    """Return the fault that may keep this leader from reading the offset, from its volume or from the bucket."""
    causes, partition = journal.causes, (fetched.topic, fetched.partition)
    if causes.is_disk_impaired(leader.broker, fetched.topic):
        return Excuse.IMPAIRED_DISK
    if causes.has_damaged_file(leader.broker, fetched.topic) or fetched.topic in causes.damaged_objects:
        return Excuse.DAMAGED_FILE
    if causes.is_bucket_overdue(f"broker-{leader.broker}", journal.time()):
        return Excuse.BUCKET_OVERDUE
    if partition not in causes.deleted_objects:
        return None
    # The leader may not know yet why the object was deleted.
    is_deposed = leader.epoch < causes.leader_epochs.get(partition, 0)
    is_purged = fetched.topic in journal.deletable and bool(journal.purged)
    is_deleted = offset < _deleted_below(journal, fetched)
    return Excuse.DELETED_OBJECT if is_deposed or is_purged or is_deleted else None
