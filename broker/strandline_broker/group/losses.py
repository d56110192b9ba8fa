"""Counts the records that a consumer group never read, so that operators can see when a group has missed data.

A group can fail to read records in two ways:

- A group's lost records were deleted, for example by retention, before the group read them.
- Its skipped records still existed, but a consumer with `auto.offset.reset=latest` went past them.

For example, a stopped group has committed offset 100, and retention moves the log start to 150. The group has lost 50
offsets. A consumer then starts, gets OFFSET_OUT_OF_RANGE, continues at the end of the partition at 400, and commits. The
250 records from 150 on are skipped. The partition's leader remembers both steps. It calls the deleted range from 100 to 150
a *miss*, and the existing range from 150 to 400 a jump. So misses add to the lost records, and jumps add to the skipped
records. Deleted records cannot be examined, so losses are counted in offsets.

Offsets alone do not prove a loss. A committed offset below the log start is called *overtaken*, but a running consumer may
have fetched the deleted records already and merely be late with its commit. The offsets between the committed offset and
the log start are therefore reported as lost at once, but only *provisionally*. The next commit decides:

| commit | added to the stored count of lost offsets |
|---|---|
| a consumer advances | the misses that the commit passes |
| the same, but the group had no members when it was overtaken, or the leader has changed since | the provisional count |
| a *reset*: the commit goes backwards, or comes from a tool | all offsets from the former offset to the log start |
| the group's first commit in the partition | as if the join offset (`group.join_offsets`) had been committed before |
| the same, but below the join offset or without one | nothing |

So a late commit loses nothing, and neither does an application that deletes what it has read. Compaction loses nothing
either, because it does not move the log start. A reset adds no skipped records, because it is deliberate. A reset backwards
subtracts the skipped records that the group will now read after all.

Commits must not wait for the partition's leader, so the counting happens afterwards, in a *check*:

1. The shard's `OffsetStore` calls `LossLedger.note_commit`, which only notes that the offset has moved.
2. `coordinator.losses` periodically asks which offsets are due, and calls `LossLedger.open_check` for each.
3. It completes each `Check` with the log start, the misses and the jumps that the leader reports.
4. `LossLedger.settle` applies the table above, and `LossLedger.write` stores the changed counts in `__consumer_offsets`.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple, Protocol
from uuid import UUID

from strandline_broker.group.outbox import Committer, Outbox
from strandline_broker.group.records import (
    LossValue,
    OffsetKey,
    OffsetValue,
    Skipped,
    encode_loss_key,
    encode_loss_value,
)
from strandline_broker.group.requests import ZERO_UUID

_NOTHING_UNREAD: Final = 1 << 63
"""Stands for the former offset in a tool's first commit. It is above every log start, so that reset loses nothing."""


class Offsets(Protocol):
    """What the ledger reads from the `OffsetStore` that owns it."""

    def position(self, key: OffsetKey) -> OffsetValue | None:
        """Return the committed offset or, before the first commit, the join offset."""

    def newest_position(self, key: OffsetKey) -> OffsetValue | None:
        """Return the position as it will be once all pending appends are committed."""

    def is_unstable(self, key: OffsetKey) -> bool:
        """Whether a pending append or an open transaction may change the offset."""


class Move(NamedTuple):
    """The commits for one offset since its last check."""

    from_offset: int
    """The committed offset before the first of these commits."""
    reset_from: int | None = None
    """The committed offset before the first reset among them, or None if there was no reset."""


class _Overtaken(NamedTuple):
    """What a check saw when it found a committed offset below the log start.

    A later check needs these facts to decide whether the provisional count becomes final.
    """

    log_start: int
    leader_epoch: int
    """The partition's leader epoch. A new leader does not know the misses that its predecessor saw."""
    had_members: bool
    """Whether the group had members or a pending commit, so that a consumer may have fetched the deleted records."""


class _Findings(NamedTuple):
    """What the last check of an offset leaves for the next one."""

    overtaken: _Overtaken | None = None
    """Set if the offset was below the log start, so that its count is provisional."""
    has_unread_records: bool = False
    """Whether readable records follow the offset, so that the leader need not count them again."""


_NO_FINDINGS: Final = _Findings()


@dataclass(slots=True)
class Check:
    """The facts about one committed offset from which `LossLedger.settle` updates its counts.

    `LossLedger.open_check` sets the fields without defaults. The caller sets the others once the partition's leader has
    responded.
    """

    key: OffsetKey
    offset: int
    """The committed offset when the check began."""
    move: Move | None
    """None if the offset has not moved since the last check."""
    loss: LossValue
    """The count when the check began."""
    log_start: int = -1
    leader_epoch: int = -1
    misses: list[range] = field(default_factory=list)
    """The deleted ranges for which the leader returned OFFSET_OUT_OF_RANGE, as far as they start in `passed`."""
    jumps: list[Skipped] = field(default_factory=list)
    """The existing records that consumers jumped over after these misses, as far as the jumps end in `passed`."""
    empty_until: int = 0
    """From `unread_from` up to this offset, the log has only markers and aborted records. 0 if that is not known."""
    has_unread_records: bool = False
    """Whether the leader has counted records at or after `unread_from`."""

    @property
    def unread_from(self) -> int:
        """The first offset that the group could still lose."""
        return max(self.offset, self.loss.settled_until)

    @property
    def passed(self) -> range:
        """The offsets that consumers have committed past since the last check."""
        if self.move is None:
            return range(self.offset, self.offset)
        if self.move.reset_from is not None:
            return range(self.move.from_offset, self.move.reset_from)
        return range(self.move.from_offset, self.offset)


class _Counts:
    """The final counts of each committed offset, and which of them still have to be written to the log.

    A count changes in memory first and is written later, in a record of its own. It cannot be part of the offset's record,
    because rewriting that record would override the offset of an open transaction.
    """

    def __init__(self, offsets: Offsets) -> None:
        self._offsets = offsets
        self._losses: dict[OffsetKey, LossValue] = {}
        # The keys whose latest change is not in the log yet. The set is ordered, which keeps the simulator deterministic.
        self._unstored: dict[OffsetKey, None] = {}
        # The keys that have a record in the log, and therefore need a tombstone when their offset is deleted.
        self._in_log: set[OffsetKey] = set()

    @property
    def unstored_count(self) -> int:
        """The number of changes that the log lacks."""
        return len(self._unstored)

    def __contains__(self, key: OffsetKey) -> bool:
        return key in self._losses

    def get(self, key: OffsetKey, topic_id: UUID) -> LossValue:
        """Return the count for the topic with this id. A count for an earlier topic of the same name does not apply."""
        loss = self._losses.get(key)
        if loss is None or loss.topic_id != topic_id:
            return LossValue(topic_id, lost=0, settled_until=0)
        return loss

    def items(self) -> Iterable[tuple[OffsetKey, LossValue]]:
        """Return all counts."""
        return self._losses.items()

    def put(self, key: OffsetKey, loss: LossValue) -> None:
        """Change a count. A later `write` stores it."""
        self._losses[key] = loss
        self._unstored[key] = None

    def forget(self, key: OffsetKey) -> None:
        """Drop the count of a deleted offset."""
        self._losses.pop(key, None)
        self._unstored.pop(key, None)

    def delete(self, key: OffsetKey) -> None:
        """Drop a count. If the log has it, a later `write` appends its tombstone."""
        self.forget(key)
        if key in self._in_log:
            self._unstored[key] = None

    def delete_orphans(self) -> None:
        """Delete the counts that have no offset. An older broker deletes offsets without their counts."""
        orphans = [key for key in self._losses if self._offsets.position(key) is None]
        for key in orphans:
            del self._losses[key]
            self._unstored[key] = None

    def replay(self, key: OffsetKey, loss: LossValue | None) -> None:
        """Apply a record from the log. None is a tombstone."""
        if loss is None:
            self._losses.pop(key, None)
            self._in_log.discard(key)
        else:
            self._losses[key] = loss
            self._in_log.add(key)

    def write(self, limit: int, out: Outbox) -> None:
        """Append the oldest `limit` changes. If the append fails, they become unstored again."""
        keys = dict.fromkeys(islice(self._unstored, limit))
        for key in keys:
            del self._unstored[key]
            # The offset may be gone, or its deletion may be in flight. Its count must not outlive it in the log.
            if key in self._losses and self._offsets.newest_position(key) is not None:
                self._in_log.add(key)
                out.record(encode_loss_key(key), encode_loss_value(self._losses[key]))
            else:
                self.write_tombstone(key, out)
        if out.effects.records:
            out.when_failed(lambda _error, _out: self._unstored.update(keys))

    def write_tombstone(self, key: OffsetKey, out: Outbox) -> None:
        """Append a tombstone if the log has a count for the offset."""
        if key in self._in_log:
            self._in_log.remove(key)
            out.record(encode_loss_key(key), None)
            out.when_failed(lambda _error, _out: self._in_log.add(key))


class _CheckQueue:
    """The offsets that wait for a check. All dicts keep their order, which keeps the simulator deterministic.

        idle ──commit──▶ moved ──check──▶ recently moved ──check──▶ idle

    The second check finds out whether readable records follow an offset that has stopped (`LossLedger.needs_count`). An
    idle offset is checked only when its count is requested, so an idle group causes no requests to leaders.
    """

    def __init__(self) -> None:
        self._moves: dict[OffsetKey, Move] = {}
        self._recently_moved: dict[OffsetKey, None] = {}
        # The moved offsets that were reset. They are checked at once, because a deletion between the reset and its check
        # would look like a deliberate reset to deleted offsets.
        self._urgent: dict[OffsetKey, None] = {}

    def move_of(self, key: OffsetKey) -> Move | None:
        """Return the commits since the offset's last check, or None if it has not moved."""
        return self._moves.get(key)

    def note_first_commit(self, key: OffsetKey, offset: int) -> None:
        """Begin a move at `offset`. It replaces any move in an earlier topic of the same name."""
        self._moves[key] = Move(offset)

    def note_advance(self, key: OffsetKey, from_offset: int) -> None:
        """Record a consumer's progress. The next periodic check covers all such commits at once."""
        if key not in self._moves:
            self._moves[key] = Move(from_offset)

    def note_reset(self, key: OffsetKey, from_offset: int) -> None:
        """Make the offset urgent. Its move records only the first reset."""
        move = self._moves.get(key, Move(from_offset))
        if move.reset_from is None:
            self._moves[key] = Move(move.from_offset, reset_from=from_offset)
        self._urgent[key] = None

    def note_checked(self, key: OffsetKey) -> None:
        """Take the offset one step toward idle."""
        had_moved = key in self._moves
        self.remove(key)
        if had_moved:
            self._recently_moved[key] = None

    def remove(self, key: OffsetKey) -> None:
        """Make the offset idle."""
        for queue in (self._moves, self._recently_moved, self._urgent):
            queue.pop(key, None)

    def take_urgent(self) -> list[OffsetKey]:
        """Return the offsets that were reset since the last call."""
        urgent, self._urgent = self._urgent, {}
        return list(urgent)

    def due(self) -> list[OffsetKey]:
        """Return all offsets that are not idle."""
        return list(self._moves | self._recently_moved)


class LossLedger:
    """Applies the commits of one shard, and the results of their checks, to the counts of its offsets."""

    def __init__(self, offsets: Offsets) -> None:
        self._offsets = offsets
        self._counts = _Counts(offsets)
        # Wakes the task that runs the checks. It is None until `start`, so that commits replayed from the log are ignored.
        self._on_urgent: Callable[[], None] | None = None
        self._queue = _CheckQueue()
        self._findings: dict[OffsetKey, _Findings] = {}

    # -- changes of committed offsets ----------------------------------------------------------------------------------

    def start(self, on_urgent: Callable[[], None]) -> None:
        """Track commits from now on. Call this after loading. `on_urgent` is called when a check should not wait."""
        self._on_urgent = on_urgent
        self._counts.delete_orphans()

    @property
    def is_started(self) -> bool:
        """Whether the shard has finished loading."""
        return self._on_urgent is not None

    def note_commit(
        self, key: OffsetKey, old: OffsetValue | None, new: OffsetValue, committer: Committer
    ) -> None:
        """Queue an offset for a check, because a commit has changed it from `old` to `new`.

        A consumer's progress waits for the next periodic check, whereas a reset requests a check at once. This runs for
        every offset of every commit, so it must stay cheap.
        """
        if self._on_urgent is None:
            return
        if old is None or old.offset < 0 or not is_same_topic(old.topic_id, new.topic_id):
            # This is the group's first commit in the partition.
            self._store_findings(key, self._findings_of(key)._replace(overtaken=None))
            if committer is Committer.MEMBER:
                self._queue.note_first_commit(key, new.offset)
                return
            # A tool may choose an offset that was deleted long ago, such as 0, which is no loss. Treating the commit as a
            # reset makes the check start counting at the current log start.
            self._queue.note_first_commit(key, _NOTHING_UNREAD)
            self._queue.note_reset(key, _NOTHING_UNREAD)
        elif new.offset == old.offset:
            return
        elif new.offset > old.offset and committer is not Committer.TOOL:
            self._queue.note_advance(key, old.offset)
            return
        else:
            self._queue.note_reset(key, old.offset)
        self._on_urgent()

    def forget(self, key: OffsetKey) -> None:
        """Drop everything about a deleted offset."""
        self.dismiss(key)
        self._counts.forget(key)

    def forget_join_offset(self, key: OffsetKey) -> None:
        """Drop what was found out about a join offset from which the group does not continue."""
        self.dismiss(key)
        self._counts.delete(key)

    def dismiss(self, key: OffsetKey) -> None:
        """Remove an offset from the queue and drop the findings of its last check. Its final counts stay."""
        self._queue.remove(key)
        self._findings.pop(key, None)

    def _findings_of(self, key: OffsetKey) -> _Findings:
        return self._findings.get(key, _NO_FINDINGS)

    def _store_findings(self, key: OffsetKey, findings: _Findings) -> None:
        if findings == _NO_FINDINGS:
            self._findings.pop(key, None)
        else:
            self._findings[key] = findings

    # -- checks --------------------------------------------------------------------------------------------------------

    def take_urgent(self) -> list[OffsetKey]:
        """Return the offsets that were reset since the last call. They stay due until they are settled."""
        return self._queue.take_urgent()

    def due(self) -> list[OffsetKey]:
        """Return the offsets that need a check even if no client requests their count."""
        return self._queue.due()

    def needs_check(self, key: OffsetKey, offset: int, topic_id: UUID, log: range) -> bool:
        """Return whether `count` may be outdated for this offset, so that a check is worth its requests to the leader.

        `log` is the range from the partition's log start to its high watermark.
        """
        if self._queue.move_of(key) is not None or self._findings_of(key).overtaken is not None:
            return True
        if offset >= log.stop:
            return False
        unread_from = max(offset, self._counts.get(key, topic_id).settled_until)
        if unread_from < log.start:
            return True
        return unread_from < log.stop and self.needs_count(key)

    def needs_count(self, key: OffsetKey) -> bool:
        """Return whether a check should ask the leader to count the readable records after this offset.

        A group that has read everything may still stand before transaction markers and aborted records. Their deletion is
        no loss, but that can be established only while they exist. The question is unnecessary while the offset moves or
        once the answer is known, and comes too late if the offset is overtaken.
        """
        return self._queue.move_of(key) is None and key not in self._findings

    def open_check(self, key: OffsetKey, topic_id: UUID) -> Check | None:
        """Return a check, or None if the group has no offset in the topic with this id."""
        value = self._offsets.position(key)
        if value is None or value.offset < 0 or not is_same_topic(value.topic_id, topic_id):
            return None
        return Check(key, value.offset, self._queue.move_of(key), self._counts.get(key, topic_id))

    def settle(self, check: Check, *, has_members: bool, is_exempt: bool) -> None:
        """Update an offset's counts from a completed check, and record what its next check starts from.

        Commits and other checks continue while the leader is queried, so the check may be outdated. It is then ignored.
        `has_members` says whether the group has members now. `is_exempt` means that a mirror only copies this offset from
        the cluster in which the group really reads, so that a deletion here is no loss.
        """
        key = check.key
        current = self.open_check(key, check.loss.topic_id)
        if current is None or _is_outdated(check, current):
            return
        has_advanced_during_check = current.offset != check.offset

        overtaken = self._findings_of(key).overtaken
        loss = _with_new_baseline(check, added=0) if is_exempt else _loss_after(check, overtaken)
        loss = loss._replace(skipped=_skipped_after(check, overtaken))
        if loss != check.loss:
            self._counts.put(key, loss)

        # Decide what the next check starts from.
        self._queue.note_checked(key)
        if has_advanced_during_check:
            self._queue.note_advance(key, check.offset)

        next_overtaken = None
        is_overtaken_now = max(current.offset, loss.settled_until) < check.log_start
        if is_overtaken_now:
            epoch = check.leader_epoch
            if overtaken is not None and check.move is None:
                # The former leader may have had the miss, so its epoch stays until the offset moves.
                epoch = overtaken.leader_epoch
            had_members = has_members or self._offsets.is_unstable(key)
            next_overtaken = _Overtaken(check.log_start, epoch, had_members)
        elif overtaken is not None and has_advanced_during_check and check.offset < overtaken.log_start:
            # The commit that passes the deleted offsets arrived during this check, so the next check must count them.
            next_overtaken = overtaken
        has_unread_records = check.move is None and check.has_unread_records
        self._store_findings(key, _Findings(next_overtaken, has_unread_records))

    def count(self, key: OffsetKey, topic_id: UUID) -> int:
        """Return the stored count plus the provisional count, as of the last check."""
        overtaken = self._findings_of(key).overtaken
        check = None if overtaken is None else self.open_check(key, topic_id)
        if overtaken is None or check is None:
            return self._counts.get(key, topic_id).lost if key in self._counts else 0
        uncounted_from = max(check.passed.start, check.loss.settled_until)
        provisional = max(0, overtaken.log_start - uncounted_from)
        return check.loss.lost + provisional

    def skipped(self) -> Iterator[tuple[OffsetKey, LossValue]]:
        """Yield the offsets with skipped records, as of their last check. The caller must compare the topic id."""
        return ((key, loss) for key, loss in self._counts.items() if loss.skipped.records)

    # -- records -------------------------------------------------------------------------------------------------------

    @property
    def unstored_count(self) -> int:
        """The number of counts that the log lacks."""
        return self._counts.unstored_count

    def replay(self, key: OffsetKey, loss: LossValue | None) -> None:
        """Apply a record from the log."""
        self._counts.replay(key, loss)

    def write(self, limit: int, out: Outbox) -> None:
        """Append at most `limit` of the unstored counts."""
        self._counts.write(limit, out)

    def write_tombstone(self, key: OffsetKey, out: Outbox) -> None:
        """Delete the stored count of an offset, if it has one."""
        self._counts.write_tombstone(key, out)


def is_same_topic(stored_id: UUID, topic_id: UUID) -> bool:
    """Return whether two topic ids may belong to one topic. Offsets in older records have no id."""
    return stored_id.int == topic_id.int or ZERO_UUID in (stored_id, topic_id)


def _is_outdated(check: Check, current: Check) -> bool:
    """Return whether a reset or another check has invalidated a completed check.

    `current` is a newly opened check of the same offset, and serves only for the comparison.
    """
    if current.move is not check.move or current.loss != check.loss:
        return True
    if current.offset == check.offset:
        return False
    # The check stays valid only if a consumer that was already advancing has advanced further.
    return check.move is None or current.offset < check.offset


def _loss_after(check: Check, overtaken: _Overtaken | None) -> LossValue:
    """Return the count of lost offsets after a check, by the table in the module's docstring.

    `overtaken` is what the previous check found, or None if the offset was not below the log start then.
    """
    loss, passed = check.loss, check.passed
    lost_in_misses = 0
    for miss in check.misses:
        uncounted = range(max(miss.start, loss.settled_until), min(miss.stop, passed.stop))
        lost_in_misses += len(uncounted)
    presumed_lost = _presumed_lost_until(check, overtaken) - max(passed.start, loss.settled_until)
    # The misses and the presumed loss can cover the same deleted offsets, so a sum could count an offset twice.
    added = max(lost_in_misses, presumed_lost)

    if check.move is not None and check.move.reset_from is not None:
        lost_before_reset = max(0, check.log_start - max(passed.stop, loss.settled_until))
        return _with_new_baseline(check, added + lost_before_reset)

    # Offsets without records cannot be lost, so they are settled. That applies only from the log start on, because the
    # leader also finds no records in offsets that it has already deleted.
    if check.log_start <= check.unread_from < check.empty_until:
        loss = loss._replace(settled_until=check.empty_until)
    return loss._replace(lost=loss.lost + added) if added else loss


def _presumed_lost_until(check: Check, overtaken: _Overtaken | None) -> int:
    """Return the offset up to which the provisional count becomes final without the evidence of a miss, or 0.

    This applies once commits have passed the log start that overtook the group. If the group had no members then, no
    consumer can have fetched the deleted records. If the leader has changed since, the misses are forgotten, and the loss
    is assumed.
    """
    if overtaken is None or check.passed.stop < overtaken.log_start:
        return 0
    may_lack_misses = not overtaken.had_members or overtaken.leader_epoch != check.leader_epoch
    return overtaken.log_start if may_lack_misses else 0


def _skipped_after(check: Check, overtaken: _Overtaken | None) -> Skipped:
    """Return the skipped records after a check: plus the jumps that commits passed, minus those that a reset recovers."""
    skipped = check.loss.skipped
    for jump in check.jumps:
        # Records that were deleted between the jump and the commit may count as lost already.
        start = max(jump.start, _presumed_lost_until(check, overtaken))
        records = min(jump.records, jump.end - start)
        if records <= 0:
            continue
        if skipped.records:
            start = min(skipped.start, start)
        skipped = Skipped(skipped.records + records, start, jump.end)
    if check.offset >= skipped.end:
        return skipped

    # The group was reset to an offset before the end of its jumps, so it reads the records that still exist from there.
    readable_from = min(max(check.offset, check.log_start), skipped.end)
    records = min(skipped.records, readable_from - skipped.start)
    return Skipped(records, skipped.start, readable_from) if records > 0 else Skipped()


def _with_new_baseline(check: Check, added: int) -> LossValue:
    """Return the count plus `added`, marked so that the offsets that are already deleted never add to it again.

    For example, a group is reset to offset 0 while the log starts at 150. Its offset is now below the log start, but only
    deletions from 150 on are new losses.
    """
    settled_until = check.log_start if check.offset < check.log_start else 0
    return LossValue(check.loss.topic_id, check.loss.lost + added, settled_until)
