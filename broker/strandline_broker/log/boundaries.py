"""The boundaries of a log: where it starts in each tier, and which local records may be deleted.

    log start                 local start            tiered through         log end
        |-- only in the bucket --|-- in the bucket and here --|-- only here --|

A *hold* is a range whose objects in the bucket are unusable, so that no replica may delete its copy (design section 7.9).
Only `Boundaries` moves a start offset or a hold, and writes their files:

| boundary | file | takes effect |
|---|---|---|
| local start | `log-start-offset` | when it is durable; at once after a reset, which blocks appends until then |
| log start of a tiered log | `tier-log-start` | when it is durable. It never decreases |
| holds of a tiered log | `tier-holds` | at once. The file exists without holds too, so that its loss is noticed |

Both files of the tier are durable before the local start moves, so offloaded records never pass for deleted ones.

`tiered_through` is not stored. Only the current leader authorizes local deletion, after it has written to the bucket and
checked the result (design section 7.3). Followers learn the offset from Fetch responses.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.evidence import Bounds
from strandline_broker.log.small_files import HOLDS, LOCAL_START, TIER_START
from strandline_broker.wire.fetch import NO_GUARD

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.changes import FileChanges
    from strandline_broker.log.epochs import LeaderEpochs
    from strandline_broker.log.evidence import Decision, Evidence
    from strandline_broker.log.small_files import SmallFile
    from strandline_broker.seams.disk import Disk
    from strandline_broker.wire.fetch import DeletionGuard

logger = logging.getLogger(__name__)

T = TypeVar("T")


def initial_tier_files() -> dict[str, bytes]:
    """Return the names and contents of the files that make a new, empty log a tiered one."""
    return {TIER_START.name: TIER_START.encode(0), HOLDS.name: HOLDS.encode(())}


class LogTier:
    """The state that only a tiered log has. `Boundaries` sets the first four fields."""

    __slots__ = (
        "guard",
        "held_from",
        "log_start",
        "sweep_at_ms",
        "swept_through",
        "tiered_through",
        "wanted_check",
        "wanted_start",
    )

    def __init__(self, log_start: int) -> None:
        self.log_start = log_start
        self.wanted_start = log_start
        """The log start once all queued writes have finished."""
        self.guard = NO_GUARD
        """The leader's limits on local deletion: the holds, and how far it has checked the objects."""
        self.held_from = LONG_MAX
        """The start of the first hold of which this log has records."""
        self.tiered_through = 0
        """The first offset that must stay on the local disk."""
        self.wanted_check = 0
        """The offset up to which local retention would delete if the guard allowed it."""
        # How far `retention.delete_released` last checked, and when the next local segment expires.
        self.swept_through = 0
        self.sweep_at_ms = LONG_MAX

    def raise_tiered_through(self, offset: int) -> None:
        """Allow local deletion below `offset`. An authorization is permanent, so a lower offset is ignored."""
        self.tiered_through = max(self.tiered_through, offset)

    def withdraw_release(self) -> None:
        """Keep all remaining local segments, because the topic has become compacted (design section 7.5)."""
        self.tiered_through = self.swept_through = self.wanted_check = 0
        self.sweep_at_ms = LONG_MAX

    @property
    def deletable_end(self) -> int:
        """The offset below which local segments may be deleted, because they are tiered or below the log start."""
        return max(min(self.tiered_through, self.held_from), self.log_start)


class Boundaries:
    """The start offsets and the holds of one log. Each write is a step of the log's `changes`.

    A failed write leaves the log online and its start offsets unchanged, unless a method states otherwise. If `changes` is
    inline, the method then raises KafkaError(KAFKA_STORAGE_ERROR).
    """

    __slots__ = (
        "_changes",
        "_directory",
        "_disk",
        "_epochs",
        "_may_have_offloaded",
        "_stored",
        "local_start",
        "tier",
        "wanted_start",
    )

    def __init__(
        self,
        disk: Disk,
        changes: FileChanges,
        directory: str,
        *,
        epochs: LeaderEpochs,
        evidence: Evidence,
        decision: Decision,
    ) -> None:
        """Apply a decision. Lost files are written with the next change or scrub, so a log opens on a full disk."""
        bounds = decision.bounds
        self._disk = disk
        self._changes = changes
        self._directory = directory
        self._epochs = epochs
        self._may_have_offloaded = decision.may_have_offloaded
        # The value that each file is known to have. The threads that run the steps update it.
        self._stored: dict[SmallFile[Any], Any] = {}
        for file, on_disk, decided in (
            (LOCAL_START, evidence.local_start.value, bounds.local_start),
            (TIER_START, evidence.tier_start.value, bounds.tier_start),
            (HOLDS, evidence.holds.value, bounds.holds),
        ):
            if on_disk is not None and on_disk == decided:
                self._stored[file] = on_disk
        self.local_start = bounds.local_start
        self.wanted_start = bounds.local_start
        """The local start once all queued writes have finished."""
        self.tier = LogTier(bounds.tier_start) if bounds.tier_start is not None else None
        if self.tier is not None and bounds.holds:
            self._use_guard(self.tier, NO_GUARD._replace(holds=bounds.holds))

    @property
    def current(self) -> Bounds:
        """The boundaries that are in effect."""
        if self.tier is None:
            return Bounds(self.local_start)
        return Bounds(self.local_start, self.tier.log_start, self.tier.guard.holds)

    @property
    def is_moving(self) -> bool:
        """Whether a new start offset is waiting to become durable."""
        if self.wanted_start > self.local_start:
            return True
        tier = self.tier
        return tier is not None and tier.wanted_start > tier.log_start

    def stored_value(self, file: SmallFile[T]) -> T | None:
        """Return the value that a file should have, or None if the file still has to be written."""
        return self._stored.get(file)

    # -- the local start -------------------------------------------------------------------------------------

    def advance_local_start(self, offset: int, then: Callable[[], object] | None) -> None:
        """Raise the local start as soon as it is durable, and call `then`."""
        assert offset > self.wanted_start, "only a reset lowers the local start"

        def done() -> None:
            self._adopt_local_start(offset)
            if then is not None:
                then()

        self.wanted_start = offset
        self._add_step(self._local_writer(offset), done)

    def require_wanted_start(self) -> None:
        """Make a pending local start durable before all later steps, or take the log offline. Raises DiskError."""
        offset = self.wanted_start
        if offset > self.local_start:
            self._changes.add(self._local_writer(offset), partial(self._adopt_local_start, offset))

    def reset_local_start(self, offset: int) -> None:
        """Set the local start of an emptied log to any offset. A failure takes the log offline. Raises DiskError."""
        self.local_start = self.wanted_start = offset
        if self.tier is not None:
            self._use_guard(self.tier, self.tier.guard)  # the log may copy records of other holds now
        self._changes.add(self._local_writer(offset), self._adopt_tier_start)

    def _adopt_local_start(self, offset: int) -> None:
        """Use a local start that has become durable, unless a reset has replaced it."""
        self._adopt_tier_start()
        if self.local_start < offset <= self.wanted_start:
            self.local_start = offset
            self._may_have_offloaded = False  # an untiered log has now deleted all earlier records
            self._epochs.truncate_from_start(offset if self.tier is None else self.tier.log_start)

    # -- the tier --------------------------------------------------------------------------------------------

    def start_tiering(self) -> LogTier:
        """Make an untiered log a tiered one."""
        assert self.tier is None, "the log is not tiered yet"
        if self._may_have_offloaded:
            logger.warning("%s: %s is missing; %s", self._directory, TIER_START.name, TIER_START.if_missing)
        tier = LogTier(0 if self._may_have_offloaded else self.wanted_start)
        self._add_step(self._tier_writer(tier))
        self.tier = tier
        return tier

    def advance_tier_start(self, offset: int) -> None:
        """Raise the log start of both tiers as soon as it is durable. A lower offset is ignored."""
        assert self.tier is not None, "the log is tiered"
        if offset > self.tier.wanted_start:
            self.tier.wanted_start = offset
            self._add_step(self._tier_writer(self.tier), self._adopt_tier_start)

    def _adopt_tier_start(self) -> None:
        """Use the log start that `tier-log-start` is known to have, if it is higher than the current one."""
        tier, stored_start = self.tier, self._stored.get(TIER_START, 0)
        if tier is not None and stored_start > tier.log_start:
            tier.log_start = stored_start
            tier.wanted_start = max(tier.wanted_start, stored_start)
            self._epochs.truncate_from_start(stored_start)

    def set_guard(self, guard: DeletionGuard) -> None:
        """Apply the leader's limits on local deletion. A failed write is only logged, and the scrub repeats it."""
        tier = self.tier
        assert tier is not None, "the log is tiered"

        def warn(error: OSError) -> None:
            logger.error(
                "%s: cannot store the holds, so a restart may forget them: %s", self._directory, error
            )

        former_holds = tier.guard.holds
        self._use_guard(tier, guard)
        if guard.holds != former_holds:
            self._changes.add(self._tier_writer(tier), self._adopt_tier_start, warn, background=True)

    def _use_guard(self, tier: LogTier, guard: DeletionGuard) -> None:
        if guard != tier.guard:
            tier.sweep_at_ms = 0  # local retention must check the log again
        tier.guard = guard
        tier.held_from = min(
            (start for start, end in guard.holds if end > self.local_start), default=LONG_MAX
        )

    # -- files -----------------------------------------------------------------------------------------------

    def store_again(self, file: SmallFile[Any]) -> None:
        """Write one of the three files again from memory. No step may be pending."""
        assert not self._changes.pending, "a thread may be writing the file"
        self._adopt_tier_start()
        self._stored.pop(file, None)
        if file is LOCAL_START:
            self._add_step(self._local_writer(self.local_start))
        elif self.tier is not None:
            self._add_step(self._tier_writer(self.tier))

    def _add_step(self, job: Callable[[], None], done: Callable[[], None] | None = None) -> None:
        """Add a step that writes start offsets. If it fails, the wanted offsets fall back to those in effect."""
        wanted_start = self.wanted_start
        wanted_tier_start = self.tier.wanted_start if self.tier is not None else -1

        def failed(error: OSError) -> None:
            logger.error("%s: cannot record the log start offset: %s", self._directory, error)
            # An offset that has changed since this step was added belongs to a later step.
            if self.wanted_start == wanted_start:
                self.wanted_start = self.local_start
            if self.tier is not None and self.tier.wanted_start == wanted_tier_start:
                self.tier.wanted_start = self.tier.log_start

        error = self._changes.add(job, done, failed, background=True)
        if error is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{self._directory}: {error}") from error

    def _local_writer(self, offset: int) -> Callable[[], None]:
        """Return a job that brings the files of the tier up to date, and then records the local start."""
        write_tier = self._tier_writer(self.tier) if self.tier is not None else None

        def write() -> None:
            if write_tier is not None:
                write_tier()
            self._write(LOCAL_START, offset)

        return write

    def _tier_writer(self, tier: LogTier) -> Callable[[], None]:
        """Return a job that records the wanted log start and the newest holds, as far as the files lack them."""
        log_start = tier.wanted_start

        def write() -> None:
            # The log start comes first, because holds without it would show that its file was lost.
            if log_start > self._stored.get(TIER_START, -1):
                self._write(TIER_START, log_start)
            holds = tier.guard.holds
            if holds != self._stored.get(HOLDS):
                self._stored.pop(HOLDS, None)  # the content is unknown after a failed write
                self._write(HOLDS, holds)

        return write

    def _write(self, file: SmallFile[T], value: T) -> None:
        file.write(self._disk, self._directory, value)
        self._stored[file] = value
