"""Compares the target and the copier's status with the source's history. Each check yields (rule, text)."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from tests.simulation.excuses import Excuse
from tests.simulation.mirroring.history import OWN
from tests.simulation.mirroring.schedule import COMPACTED, LONG_TOMBSTONES_MS, TIERED, UNCLEAN
from tests.virtual.seams import EPOCH_MS

from strandline_workers.mirror.status import Reason, TopicState

if TYPE_CHECKING:
    from tests.simulation.journal import TopicPartition
    from tests.simulation.mirroring.clients import Consumed
    from tests.simulation.mirroring.world import World

    from strandline_protocol.batch import Record
    from strandline_workers.mirror.status import MirrorStatus, PartitionStatus, TopicStatus

Finding = tuple[str, str]
QUIET_S = 1.5
"""Replaces the copier's 10 s, for which a schedule is too short."""
_ROUNDING_S = 0.002
_CHANGED_SOURCE = (Reason.SOURCE_TRUNCATED, Reason.DIVERGED, Reason.SOURCE_RECREATED, Reason.SOURCE_DELETED)


def _setting(world: World, topic: str, name: str) -> int:
    return int(next(plan for plan in world.schedule.topics if plan.name == topic).config[name])


# -- status ------------------------------------------------------------------------------------------------------------


def check_offsets_in_status(world: World, status: MirrorStatus) -> Iterator[Finding]:
    """At any time, a status claims no record that is not copied, and hides none that the source had at its time."""
    observer = world.observer
    for topic in status.topics:
        for row in topic.partitions:
            key = (topic.name, row.partition)
            if topic.state is not TopicState.PROMOTED and world.spec.promote:
                continue  # another copier may have promoted it, after which producers move its end
            if row.copied is not None and row.copied > observer.highest_copied[key]:
                yield "false status", f"{key}: {row}, but the copy ends at {observer.highest_copied[key]}"
            if row.source_end is not None and row.observed_ms is not None:
                history, time = observer.current(key), (row.observed_ms - EPOCH_MS) / 1000
                if history.end_at(time - _ROUNDING_S) <= row.source_end <= len(history.entries):
                    continue
                if topic.name == UNCLEAN:
                    world.journal.excuse(Excuse.MIRROR_OF_UNCLEAN_TOPIC)
                else:
                    yield "false status", f"{key}: {row}, but the source ended at {history.end_at(time)}"


def stall_of(topic: TopicStatus, row: PartitionStatus | None) -> Reason | None:
    """Return the reason for which a partition is reported as stalled."""
    problems = (*topic.problems, row and row.problem) if topic.state is TopicState.STALLED else ()
    return next((problem.reason for problem in problems if problem), None)


def justify_stall(world: World, key: TopicPartition, reason: Reason) -> str:
    """Return the name of the count for a stall that the source has caused, or an empty string."""
    observer = world.observer
    if (
        reason in _CHANGED_SOURCE
        and key[0] == UNCLEAN
        and (world.is_recreated or not observer.continues(key))
    ):
        return "stalled by a changed source"
    if reason is Reason.RECORDS_EXPIRED and observer.source_starts[key] > observer.copies[key].end:
        return "stalled by retention"
    is_short = key[0] == COMPACTED and _setting(world, COMPACTED, "delete.retention.ms") < LONG_TOMBSTONES_MS
    return "stalled by tombstones" if reason is Reason.TOMBSTONES_MAY_BE_MISSING and is_short else ""


def check_caught_up(world: World, status: MirrorStatus) -> Iterator[Finding]:
    """Once the source is idle, every partition is promoted, complete, or stalled for a true reason."""
    topics = {topic.name: topic for topic in status.topics}
    for key in world.source.states():
        topic = topics.get(key[0])
        if key[0].startswith("__") or (topic is not None and topic.state is TopicState.PROMOTED):
            continue
        row = next((row for row in topic.partitions if row.partition == key[1]), None) if topic else None
        end, copied = len(world.observer.current(key).entries), world.observer.copies[key].end
        if topic is None or row is None:
            yield "not copied", f"{key} is not in the status: {status}"
        elif (reason := stall_of(topic, row)) is not None:
            if not justify_stall(world, key, reason):
                yield "false stall", f"{key}: {topic}"
        elif not world.observer.continues(key):
            yield "silent divergence", f"{key}: the source has changed its history, and the status is {topic}"
        elif copied < end:
            yield "not copied", f"{key}: {copied} of {end}; {topic}"
        elif (row.copied, row.source_end, row.lag, row.problem) != (end, end, 0, None):
            yield "false status", f"{key} is complete at {end}: {row}"


def check_promotion(world: World, topic: TopicStatus) -> Iterator[Finding]:
    """The status of a promoted topic has the real end and open transaction, and a guarded promotion has lost nothing."""
    observer = world.observer
    for row in topic.partitions:
        key = (topic.name, row.partition)
        end, history = observer.copies[key].end, observer.history_of_copy(key)
        open_offsets = {at for at, outcome in history.outcomes(end).items() if outcome is None}
        first_open = min(open_offsets, default=None)
        # Compaction removes a transaction's records in the source, and may or may not keep an empty batch of it.
        is_removed = (
            key[0] == COMPACTED and open_offsets and open_offsets.isdisjoint(observer.copies[key].offsets)
        )
        if row.copied != end:
            yield "false status", f"{key}: {row}, but the copy ends at {end}"
        elif (row.open_transaction is None) != (first_open is None):
            if is_removed or _has_retention(world, key):
                world.journal.excuse(Excuse.MIRROR_OPEN_TRANSACTION)
            else:
                yield "false status", f"{key}: {row}, but the first open transaction is at {first_open}"
        world.journal.count("transactions aborted by a promotion", row.open_transaction is not None)
        if topic.forced:
            continue
        time = ((row.observed_ms or 0) - EPOCH_MS) / 1000
        is_idle = history.end_at(time - QUIET_S + _ROUNDING_S) == history.end_at(time - _ROUNDING_S) == end
        if topic.name == UNCLEAN:
            is_idle = row.source_end == end  # a new epoch has new times for old records
            if observer.continues(key):
                history = observer.current(key)  # the source itself has discarded the rest of an older one
        if not is_idle or history.end_at(world.requested_at) > end or first_open is not None:
            yield "promoted too early", f"{key}: {row}; the source ended at {history.end_at(time)} then"


def check_late_writes(world: World, topic: TopicStatus) -> Iterator[Finding]:
    """Records that the source received after the promotion are reported, and nothing else is."""
    known = {row.partition: max(row.copied or 0, row.source_end or 0) for row in topic.partitions}
    has_late = any(
        len(world.observer.current(key).entries) > known.get(key[1], 0)
        for key in world.source.states()
        if key[0] == topic.name
    )
    if has_late == any(problem.reason is Reason.SOURCE_STILL_WRITTEN for problem in topic.problems):
        return
    if topic.name == UNCLEAN:
        world.journal.excuse(Excuse.MIRROR_OF_UNCLEAN_TOPIC)
    else:
        yield "false status", f"the source has {'' if has_late else 'no '}later records: {topic}"


# -- records -----------------------------------------------------------------------------------------------------------


def has_time_retention(world: World, key: TopicPartition) -> bool:
    """Return whether each cluster deletes old records of a partition by itself."""
    return key[0] == TIERED and _setting(world, TIERED, "retention.ms") >= 0


def _has_retention(world: World, key: TopicPartition) -> bool:
    is_deleted = world.deleted_below > 0 if key[0] == TIERED else world.observer.source_starts[key] > 0
    return is_deleted or has_time_retention(world, key)


def _values(records: Iterable[Record]) -> dict[bytes | None, Record]:
    latest = {record.key: record for record in records}
    return {key: record for key, record in latest.items() if record.value is not None}


def check_records(
    world: World, key: TopicPartition, consumed: Consumed, *, committed: bool, is_promoted: bool
) -> Iterator[Finding]:
    """A consumer of the target gets what a consumer of the source got up to the end of the copy."""
    observer, end = world.observer, world.observer.copies[key].end
    history, where = observer.history_of_copy(key), f"{key} with read_{'' if committed else 'un'}committed"
    outcomes = history.outcomes(end)
    found = [record for record in consumed.records if not record.key.startswith(OWN)]
    first_open = min((offset for offset, outcome in outcomes.items() if outcome is None), default=end)
    if committed and not is_promoted:
        # Compaction removes the records of an aborted transaction, which then no longer stops a consumer.
        first_open = end if key[0] == COMPACTED else first_open
        outcomes = {offset: outcome for offset, outcome in outcomes.items() if offset < first_open}
    elif committed and world.is_restored:
        # A transaction that began in the bucket gets the source's outcome, even if its marker was not copied again.
        later, seen = history.outcomes(len(history.entries)), {record.offset for record in found}
        for offset in sorted(seen & outcomes.keys()):
            if outcomes[offset] is None and later[offset]:
                world.journal.excuse(Excuse.MIRROR_OUTCOME_FROM_BUCKET)
                outcomes[offset] = True
    expected = [
        history.entries[offset].record
        for offset, outcome in sorted(outcomes.items())
        if offset >= consumed.log_start and (outcome or not committed)
    ]
    world.journal.count("records compared", len(found))
    world.journal.count("aborted records hidden", committed * list(outcomes.values()).count(False))
    missing = [record for record in expected if record not in found]
    if wrong := [record for record in found if record not in expected]:
        yield "wrong record", f"{where}: {wrong[0]}"
    elif lost := [record for record in missing if not _may_be_compacted(world, key, record)]:
        yield "record missing", f"{where}: {lost[0]}"
    elif found != [record for record in expected if record not in missing]:
        yield "wrong record", f"{where}: the records are repeated or out of order"
    elif committed and end == len(history.entries) and _values(found) != _values(expected):
        # Before the end, the source's compaction may have removed a value because of a record that is not copied.
        yield "wrong value", f"{where}: {_values(found)} instead of {_values(expected)}"
    else:
        for _ in missing:
            world.journal.excuse(Excuse.MIRROR_LACKS_COMPACTED)
    if consumed.log_start > observer.source_starts[key] and not _has_expired(world, key, consumed.log_start):
        yield "record missing", f"{where}: the log starts at {consumed.log_start}"


def _may_be_compacted(world: World, key: TopicPartition, record: Record) -> bool:
    """Return whether the cleaner of either cluster may have removed a record."""
    if key[0] != COMPACTED:
        return False
    observer = world.observer
    history = observer.history_of_copy(key)
    is_committed = history.outcomes(observer.copies[key].end)[record.offset]
    is_replaced = any(
        offset > record.offset and outcome and history.entries[offset].record.key == record.key
        for offset, outcome in history.outcomes(len(history.entries)).items()
    )
    is_deleted = record.offset < observer.source_starts[key]
    return record.value is None or not is_committed or is_replaced or is_deleted


def _has_expired(world: World, key: TopicPartition, log_start: int) -> bool:
    """Return whether the target's own retention may have deleted the copied records below `log_start`."""
    if not has_time_retention(world, key):
        return False
    observer = world.observer
    expired_before_ms = EPOCH_MS + round(world.loop.time() * 1000) - _setting(world, TIERED, "retention.ms")
    end = min(log_start, observer.copies[key].end)
    entries = observer.history_of_copy(key).entries[observer.source_starts[key] : end]
    return all(entry.is_marker or entry.record.timestamp <= expired_before_ms for entry in entries)


def check_group_offset(world: World, offset: int, *, must_be_current: bool) -> Iterator[Finding]:
    """The group's offset in the target is one of the source's, limited to the copied records."""
    copied, commits = world.observer.highest_copied[TIERED, 0], world.commits or [-1]
    if offset > min(copied, max(commits)):
        yield "group ahead", f"offset {offset}; the copy ends at {copied}, and the source had {max(commits)}"
    if must_be_current and offset < min(world.observer.copies[TIERED, 0].end, commits[-1]):
        yield "group behind", f"offset {offset}; the copy ends at {copied}, and the source has {commits[-1]}"
