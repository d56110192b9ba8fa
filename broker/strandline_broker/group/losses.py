"""Counts the records that a group never read: *lost* ones were deleted first, and *skipped* ones still existed.

A committed offset below the log start is *overtaken*. The offsets in between are reported as lost at once, but the count is
provisional, because a consumer may have fetched them already. The commit that passes them decides:

| commit | added to the stored count |
|---|---|
| by a consumer | the *skips* that it passes: ranges for which the leader returned OFFSET_OUT_OF_RANGE |
| the same, if the group was overtaken without members, or under a former leader | the provisional count |
| a *reset*: backwards, or by a tool for a stopped group | all offsets from the former offset to the log start |
| the first in a partition | nothing |

So a late commit loses nothing, and neither does an application that deletes what it has read. Compaction does not move the
log start. Deleted records cannot be examined, so the unit is offsets.

A consumer with `auto.offset.reset=latest` follows a skip with a *jump* to the end of the partition. A consumer's commit
adds the records of the jumps that it passes to the skipped records. A reset adds none, because it is deliberate. A reset
backwards removes the skipped records that are ahead of the group again.

A commit only notes that the offset has moved. `coordinator.losses` later opens a `Check`, completes it with the responses
of the partition's leader, and passes it to `LossLedger.settle`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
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
"""Takes the place of the former offset in a first commit. It is above every log start."""


class Offsets(Protocol):
    """What the ledger reads from the `OffsetStore` that owns it."""

    def current(self, key: OffsetKey) -> OffsetValue | None:
        """Return the offset that readers see."""

    def newest(self, key: OffsetKey) -> OffsetValue | None:
        """Return the offset as it will be once all pending appends are committed."""

    def is_unstable(self, key: OffsetKey) -> bool:
        """Whether a pending append or an open transaction may change the offset."""


class Move(NamedTuple):
    """The commits since the last check. They began at `from_offset`, and the first reset among them left `reset_from`."""

    from_offset: int
    reset_from: int | None = None


class _Overtaken(NamedTuple):
    """What a check saw when it found a committed offset below the log start."""

    log_start: int
    leader_epoch: int
    had_members: bool


@dataclass(slots=True)
class Check:
    """One committed offset under examination. The fields with defaults come from the partition's leader."""

    key: OffsetKey
    offset: int
    move: Move | None
    loss: LossValue
    """The count when the check began."""
    log_start: int = -1
    leader_epoch: int = -1
    skips: list[range] = field(default_factory=list)
    """The skips that start in `passed`."""
    jumps: list[Skipped] = field(default_factory=list)
    """The jumps after these skips that end in `passed`."""
    empty_until: int = 0
    """There is no record from `unread_from` up to this offset."""
    has_unread_records: bool = False

    @property
    def unread_from(self) -> int:
        """The first offset that the group could still lose."""
        return max(self.offset, self.loss.settled_until)

    @property
    def passed(self) -> range:
        """The offsets that consumers have committed past since the last check."""
        if self.move is None:
            return range(self.offset, self.offset)
        return range(
            self.move.from_offset, self.offset if self.move.reset_from is None else self.move.reset_from
        )


class LossLedger:
    """The losses of one shard's groups. Each table has at most one entry per committed offset."""

    def __init__(self, offsets: Offsets) -> None:
        self._offsets = offsets
        self._on_urgent: Callable[[], None] | None = None
        self._losses: dict[OffsetKey, LossValue] = {}
        self._overtaken: dict[OffsetKey, _Overtaken] = {}
        self._moves: dict[OffsetKey, Move] = {}
        # The following dictionaries are ordered sets, which keep the simulator deterministic.
        # Offsets with a reset. Their check needs the log start as it was at the commit.
        self._urgent: dict[OffsetKey, None] = {}
        # Offsets that had moved at their last check. If they stay, the next check looks for markers after them.
        self._recently_moved: dict[OffsetKey, None] = {}
        self._unstored: dict[OffsetKey, None] = {}
        self._in_log: set[OffsetKey] = set()
        # Offsets that a record is known to follow, so that the leader need not count again.
        self._before_records: set[OffsetKey] = set()

    # -- changes of committed offsets ----------------------------------------------------------------------------------

    def start(self, on_urgent: Callable[[], None]) -> None:
        """Track commits from now on. Call this after loading. `on_urgent` is called when a check should not wait."""
        self._on_urgent = on_urgent
        # An older broker deletes offsets without their counts.
        for key in [key for key in self._losses if self._offsets.current(key) is None]:
            del self._losses[key]
            self._unstored[key] = None

    def note_commit(
        self, key: OffsetKey, old: OffsetValue | None, new: OffsetValue, committer: Committer
    ) -> None:
        """Note that a commit has taken effect. This runs for every offset of every commit."""
        if self._on_urgent is None:
            return
        if old is None or old.offset < 0 or not is_same_topic(old.topic_id, new.topic_id):
            self._overtaken.pop(key, None)
            if committer is Committer.MEMBER:
                self._moves[key] = Move(new.offset)
                return
            # A tool may choose an offset that was deleted long ago, such as 0.
            self._moves[key] = Move(_NOTHING_UNREAD, _NOTHING_UNREAD)
        elif new.offset == old.offset:
            return
        elif new.offset > old.offset and committer is not Committer.TOOL:
            if key not in self._moves:
                self._moves[key] = Move(old.offset)
            return
        elif (move := self._moves.get(key, Move(old.offset))).reset_from is None:
            self._moves[key] = Move(move.from_offset, old.offset)
        self._urgent[key] = None
        self._on_urgent()

    def forget(self, key: OffsetKey) -> None:
        """Drop everything about a deleted offset."""
        self.dismiss(key)
        self._losses.pop(key, None)
        self._unstored.pop(key, None)

    def dismiss(self, key: OffsetKey) -> None:
        """Drop the pending checks of an offset."""
        for table in (self._moves, self._urgent, self._recently_moved, self._overtaken):
            table.pop(key, None)
        self._before_records.discard(key)

    # -- checks --------------------------------------------------------------------------------------------------------

    def take_urgent(self) -> list[OffsetKey]:
        """Return the offsets that were reset since the last call. They stay due until they are settled."""
        urgent, self._urgent = self._urgent, {}
        return list(urgent)

    def due(self) -> list[OffsetKey]:
        """Return the offsets that need a check even if no client requests their count."""
        return list(self._moves | self._recently_moved)

    def needs_check(self, key: OffsetKey, offset: int, topic_id: UUID, log: range) -> bool:
        """Return whether a check could change anything, given the offsets that the partition has."""
        if key in self._moves or key in self._overtaken:
            return True
        if offset >= log.stop:
            return False
        unread_from = max(offset, self._loss(key, topic_id).settled_until)
        return unread_from < log.start or (unread_from < log.stop and self.needs_count(key))

    def needs_count(self, key: OffsetKey) -> bool:
        """Return whether an offset has stopped, and may be followed only by markers and aborted records."""
        return key not in self._moves and key not in self._before_records and key not in self._overtaken

    def open_check(self, key: OffsetKey, topic_id: UUID) -> Check | None:
        """Return a check, or None if the group has no offset in the topic with this id."""
        value = self._offsets.current(key)
        if value is None or value.offset < 0 or not is_same_topic(value.topic_id, topic_id):
            return None
        return Check(key, value.offset, self._moves.get(key), self._loss(key, topic_id))

    def settle(self, check: Check, *, has_members: bool, is_exempt: bool) -> None:
        """Apply a completed check, unless a reset or another check has outdated it. An exempt offset loses nothing."""
        key = check.key
        current = self.open_check(key, check.loss.topic_id)
        if current is None or current.move is not check.move or current.loss != check.loss:
            return
        if current.offset != check.offset and (check.move is None or current.offset < check.offset):
            return
        overtaken = self._overtaken.get(key)
        loss = _rebased(check, 0) if is_exempt else _loss_after(check, overtaken)
        loss = loss._replace(skipped=_skipped_after(check, overtaken))
        if loss != check.loss:
            self._losses[key] = loss
            self._unstored[key] = None

        self.dismiss(key)
        if check.move is not None:
            self._recently_moved[key] = None
        elif check.has_unread_records:
            self._before_records.add(key)
        if current.offset != check.offset:
            self._moves[key] = Move(check.offset)

        if max(current.offset, loss.settled_until) < check.log_start:
            # The former leader may have had the skip, so its epoch stays until the offset moves.
            epoch = overtaken.leader_epoch if overtaken and check.move is None else check.leader_epoch
            had_members = has_members or self._offsets.is_unstable(key)
            self._overtaken[key] = _Overtaken(check.log_start, epoch, had_members)
        elif overtaken and current.offset != check.offset and check.offset < overtaken.log_start:
            self._overtaken[key] = overtaken  # The deciding commit arrived during this check.

    def count(self, key: OffsetKey, topic_id: UUID) -> int:
        """Return the stored count plus the provisional count, as of the last check."""
        overtaken = self._overtaken.get(key)
        if overtaken is None or (check := self.open_check(key, topic_id)) is None:
            return self._loss(key, topic_id).lost if key in self._losses else 0
        return check.loss.lost + max(
            0, overtaken.log_start - max(check.passed.start, check.loss.settled_until)
        )

    def skipped(self) -> Iterator[tuple[OffsetKey, LossValue]]:
        """Yield the offsets with skipped records, as of their last check. The caller must compare the topic id."""
        return ((key, loss) for key, loss in self._losses.items() if loss.skipped.records)

    def _loss(self, key: OffsetKey, topic_id: UUID) -> LossValue:
        loss = self._losses.get(key)
        return loss if loss is not None and loss.topic_id == topic_id else LossValue(topic_id, 0, 0)

    # -- records -------------------------------------------------------------------------------------------------------

    @property
    def unstored_count(self) -> int:
        """The number of counts that the log lacks."""
        return len(self._unstored)

    def replay(self, key: OffsetKey, loss: LossValue | None) -> None:
        """Apply a record from the log."""
        if loss is None:
            self._losses.pop(key, None)
            self._in_log.discard(key)
        else:
            self._losses[key] = loss
            self._in_log.add(key)

    def write(self, limit: int, out: Outbox) -> None:
        """Append at most `limit` of the unstored counts. The caller has checked that all brokers support format 7."""
        keys = dict.fromkeys(islice(self._unstored, limit))
        for key in keys:
            del self._unstored[key]
            if key in self._losses and self._offsets.newest(key) is not None:
                self._in_log.add(key)
                out.record(encode_loss_key(key), encode_loss_value(self._losses[key]))
            else:
                self.write_tombstone(key, out)
        if out.effects.records:
            out.when_failed(lambda _error, _out: self._unstored.update(keys))

    def write_tombstone(self, key: OffsetKey, out: Outbox) -> None:
        """Delete the stored count of an offset, if it has one."""
        if key in self._in_log:
            self._in_log.remove(key)
            out.record(encode_loss_key(key), None)
            out.when_failed(lambda _error, _out: self._in_log.add(key))


def is_same_topic(stored_id: UUID, topic_id: UUID) -> bool:
    """Return whether two topic ids may belong to one topic. Offsets in older records have no id."""
    return stored_id.int == topic_id.int or ZERO_UUID in (stored_id, topic_id)


def _loss_after(check: Check, overtaken: _Overtaken | None) -> LossValue:
    """Apply the table in the module's docstring."""
    loss, passed = check.loss, check.passed
    in_skips = sum(
        len(range(max(skip.start, loss.settled_until), min(skip.stop, passed.stop))) for skip in check.skips
    )
    added = max(in_skips, _presumed_lost_until(check, overtaken) - max(passed.start, loss.settled_until))
    if check.move is not None and check.move.reset_from is not None:
        return _rebased(check, added + max(0, check.log_start - max(passed.stop, loss.settled_until)))
    # The leader also finds no records in offsets that it has already deleted.
    if check.log_start <= check.unread_from < check.empty_until:
        loss = loss._replace(settled_until=check.empty_until)
    return loss._replace(lost=loss.lost + added) if added else loss


def _presumed_lost_until(check: Check, overtaken: _Overtaken | None) -> int:
    """Return the offset below which the passed offsets are lost even without a skip, or 0."""
    if overtaken is None or check.passed.stop < overtaken.log_start:
        return 0
    may_lack_skips = not overtaken.had_members or overtaken.leader_epoch != check.leader_epoch
    return overtaken.log_start if may_lack_skips else 0


def _skipped_after(check: Check, overtaken: _Overtaken | None) -> Skipped:
    """Add the jumps that the commits have passed, and remove the records that a reset has recovered."""
    skipped = check.loss.skipped
    for jump in check.jumps:
        # Records that were deleted between the jump and the commit may count as lost already.
        start = max(jump.start, _presumed_lost_until(check, overtaken))
        records = min(jump.records, jump.end - start)
        if records > 0 and skipped.records:
            skipped = Skipped(skipped.records + records, min(skipped.start, start), jump.end)
        elif records > 0:
            skipped = Skipped(records, start, jump.end)
    if check.offset >= skipped.end:
        return skipped
    readable_from = min(max(check.offset, check.log_start), skipped.end)
    records = min(skipped.records, readable_from - skipped.start)
    return Skipped(records, skipped.start, readable_from) if records > 0 else Skipped()


def _rebased(check: Check, added: int) -> LossValue:
    """Return a count to which only later deletions can add."""
    settled_until = check.log_start if check.offset < check.log_start else 0
    return LossValue(check.loss.topic_id, check.loss.lost + added, settled_until)
