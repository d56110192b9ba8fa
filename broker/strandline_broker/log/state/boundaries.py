"""Tracks where a log starts and which of its local records may be deleted, and stores both safely.

A tiered log can delete its uploaded segments from the local disk while they stay readable. This is called
*offloading*. Such a log has two start offsets, whereas an untiered log has only the local one:

    log start                 local start            tiered through         log end
        |-- only in the bucket --|-- in the bucket and here --|-- only here --|

If objects in the bucket turn out to be missing or damaged, the local copies may be the last good ones. The leader then
declares a *guarded range* of offsets, which no replica may delete from its disk (docs/design/tiering.md#damage-and-repair).

A wrong boundary loses records, so only `Boundaries` moves these boundaries, and only it writes their files.
A thread does the writing. Until it has finished, a new start offset is only *wanted*, and the old one stays in effect:

| boundary | file | a new value takes effect |
|---|---|---|
| local start | `log-start-offset` | when it is durable, except in a reset (see `reset_local_start`) |
| log start of a tiered log | `tier-log-start` | when it is durable. It never decreases |
| guarded ranges of a tiered log | `tier-holds` | at once. The file exists without any too, so that its loss is noticed |

The last two files are made durable before the local start moves. Otherwise a crash could leave a raised local start with
no sign that the log is tiered, and the offloaded records would look deleted.

`tiered_through` is not stored. Only the current leader authorizes local deletion, after it has written to the bucket and
checked the result (docs/design/tiering.md#claim-then-read-write-then-look). Followers learn the offset from Fetch
responses.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.state.evidence import Bounds, Decision, Evidence
from strandline_broker.log.state.small_files import GUARDED_RANGES, LOCAL_START, TIER_START, SmallFile
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch_tags import NO_GUARD, DeletionGuard

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.state.epochs import LeaderEpochs
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)


def initial_tier_files() -> dict[str, bytes]:
    """Return the names and contents of the files that make a new, empty log a tiered one."""
    return {TIER_START.name: TIER_START.encode(0), GUARDED_RANGES.name: GUARDED_RANGES.encode(())}


class LogTier:
    """The state that only a tiered log has.

    Only `Boundaries` may set the three start offsets, `guard` and `guarded_from`. The other fields track the deletion
    of uploaded segments from the local disk, and none of them survives a restart.
    """

    __slots__ = (
        "failed_start",
        "guard",
        "guarded_from",
        "log_start",
        "offload_below",
        "sweep_at_ms",
        "swept_through",
        "tiered_through",
        "wanted_check",
        "wanted_start",
    )

    def __init__(self, log_start: int) -> None:
        self.log_start = log_start
        """The first offset that consumers can read, whether from the bucket or from the local disk."""
        self.wanted_start = log_start
        """The log start once all queued writes have finished."""
        self.failed_start = 0
        """The highest log start whose write has failed. `server.full_disk` repeats that write."""
        self.guard = NO_GUARD
        """The leader's limits on local deletion: the guarded ranges, and how far it has checked the objects."""
        self.guarded_from = LONG_MAX
        """The start of the first guarded range that ends above the local start, or LONG_MAX. Local deletion stops here."""
        self.tiered_through = 0
        """The offset below which the leader has confirmed that the bucket has the records, and allows local deletion."""
        self.wanted_check = 0
        """The offset up to which local retention is waiting to delete, or 0.

        Before local segments are deleted, the leader checks their objects in the bucket once more. Retention sets this
        field to ask for that check, and `guard` then reports how far the check has come.
        """
        self.offload_below = 0
        """Local retention deletes the segments below this offset whatever their age (`log.housekeeping.small_segments`)."""
        # A *sweep* is one run of `retention.delete_released`, which deletes uploaded segments that have expired locally.
        # The next sweep is due when `deletable_end` passes `swept_through`, or at `sweep_at_ms`, when a segment expires.
        self.swept_through = 0
        self.sweep_at_ms = LONG_MAX

    def raise_tiered_through(self, offset: int) -> None:
        """Allow local deletion below `offset`. An authorization is permanent, so a lower offset is ignored."""
        self.tiered_through = max(self.tiered_through, offset)

    def request_offload(self, offset: int) -> None:
        """Have local retention delete the segments below `offset`, as far as they are in the bucket."""
        self.offload_below = min(offset, self.tiered_through)
        self.sweep_at_ms = 0

    def withdraw_release(self) -> None:
        """Withdraw the permission to delete local segments, because the topic has become compacted.

        This is the only case in which `tiered_through` decreases. See docs/design/tiering.md#compacted-topics.
        """
        self.tiered_through = self.swept_through = self.wanted_check = self.offload_below = 0
        self.sweep_at_ms = LONG_MAX

    @property
    def deletable_end(self) -> int:
        """The offset below which local segments may be deleted, because they are tiered or below the log start."""
        return max(min(self.tiered_through, self.guarded_from), self.log_start)


class Boundaries:
    """The start offsets and the guarded ranges of one log.

    The methods do not wait for the disk. Each write is a *step* in the log's queue of `FileChanges`, which a thread runs.
    A failed write leaves the log online and its start offsets unchanged, unless a method states otherwise, because a log
    must survive a full disk.

    During recovery and shutdown, the queue runs each step at once. A method whose write fails then also raises
    KafkaError(KAFKA_STORAGE_ERROR).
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
        """Start with the boundaries in `decision`, which was derived from the files in `evidence`.

        Nothing is written here, so that a log can be opened on a full disk. A lost or wrong file is written with the next
        change, or by the scrub.
        """
        bounds = decision.bounds
        self._disk = disk
        self._changes = changes
        self._directory = directory
        self._epochs = epochs
        # Whether the log counts as untiered, although the bucket may have records below its local start.
        self._may_have_offloaded = decision.may_have_offloaded
        # The value that each file is known to have. A file without an entry is missing, wrong or of unknown content. The
        # threads that run the steps update this.
        self._stored: dict[SmallFile[Any], Any] = {}
        for file, on_disk, decided in (
            (LOCAL_START, evidence.local_start.value, bounds.local_start),
            (TIER_START, evidence.tier_start.value, bounds.tier_start),
            (GUARDED_RANGES, evidence.guarded_ranges.value, bounds.guarded_ranges),
        ):
            if on_disk is not None and on_disk == decided:
                self._stored[file] = on_disk
        self.local_start = bounds.local_start
        """The first offset on the local disk that may be read."""
        self.wanted_start = bounds.local_start
        """The local start once all queued writes have finished."""
        self.tier = LogTier(bounds.tier_start) if bounds.tier_start is not None else None
        """The state of tiering, or None if the log is not tiered."""
        if self.tier is not None and bounds.guarded_ranges:
            self._use_guard(self.tier, NO_GUARD._replace(ranges=bounds.guarded_ranges))

    @property
    def current(self) -> Bounds:
        """The boundaries that are in effect."""
        if self.tier is None:
            return Bounds(self.local_start)
        return Bounds(self.local_start, self.tier.log_start, self.tier.guard.ranges)

    @property
    def is_moving(self) -> bool:
        """Whether a new start offset is waiting to become durable."""
        if self.wanted_start > self.local_start:
            return True
        tier = self.tier
        return tier is not None and tier.wanted_start > tier.log_start

    def stored_value[T](self, file: SmallFile[T]) -> T | None:
        """Return the value that a file is known to have, or None if it still has to be written. The scrub compares it."""
        return self._stored.get(file)

    # -- the local start -------------------------------------------------------------------------------------

    def advance_local_start(self, offset: int, then: Callable[[], object] | None) -> None:
        """Queue a write of a higher local start. When it is durable, put it into effect and call `then`.

        If the write fails, the local start stays as it is and `then` is not called.
        """
        assert offset > self.wanted_start, "only a reset lowers the local start"

        def done() -> None:
            self._adopt_local_start(offset)
            if then is not None:
                then()

        self.wanted_start = offset
        self._queue_start_write(self._local_writer(offset), done)

    def require_wanted_start(self) -> None:
        """Make sure that a wanted local start is durable before any step that is added later. Raises DiskError.

        The write that is already queued may fail without consequences, which is not enough for a caller whose next change
        depends on the new start. This method queues the write again, and a failure now takes the log offline.
        """
        offset = self.wanted_start
        if offset > self.local_start:
            self._changes.add(self._local_writer(offset), partial(self._adopt_local_start, offset))

    def reset_local_start(self, offset: int) -> None:
        """Set the local start of a log that was just emptied. The offset may be lower than before. Raises DiskError.

        The offset takes effect at once, and the caller blocks appends until it is durable. A failed write takes the log
        offline.
        """
        self.local_start = self.wanted_start = offset
        if self.tier is not None:
            # `guarded_from` depends on the local start, so compute it again.
            self._use_guard(self.tier, self.tier.guard)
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
        """Make an untiered log a tiered one, and queue the writes of its two additional files.

        The log start is normally the local start. If the bucket may already have earlier records, it is 0 instead, so
        that those records do not count as deleted.
        """
        assert self.tier is None, "the log is not tiered yet"
        if self._may_have_offloaded:
            logger.warning("%s: %s is missing; %s", self._directory, TIER_START.name, TIER_START.if_missing)
        tier = LogTier(0 if self._may_have_offloaded else self.wanted_start)
        self._queue_start_write(self._tier_writer(tier))
        self.tier = tier
        return tier

    def advance_tier_start(self, offset: int) -> None:
        """Raise the log start of both tiers as soon as it is durable. A lower offset is ignored."""
        assert self.tier is not None, "the log is tiered"
        if offset > self.tier.wanted_start:
            self.tier.wanted_start = offset
            self._queue_start_write(self._tier_writer(self.tier), self._adopt_tier_start)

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
                "%s: cannot store the guarded ranges, so a restart may forget them: %s",
                self._directory,
                error,
            )

        former_ranges = tier.guard.ranges
        self._use_guard(tier, guard)
        if guard.ranges != former_ranges:
            self._changes.add(self._tier_writer(tier), self._adopt_tier_start, warn, background=True)

    def _use_guard(self, tier: LogTier, guard: DeletionGuard) -> None:
        """Put `guard` into effect in memory, and derive from its ranges where local deletion must stop."""
        if guard != tier.guard:
            tier.sweep_at_ms = 0  # local retention must check the log again
        tier.guard = guard
        tier.guarded_from = min(
            (start for start, end in guard.ranges if end > self.local_start), default=LONG_MAX
        )

    # -- files -----------------------------------------------------------------------------------------------

    def store_again(self, file: SmallFile[Any]) -> None:
        """Replace one of the three files with the value in memory, because the scrub has found it lost or damaged.

        The caller must wait until the log has no pending step.
        """
        assert not self._changes.pending, "a thread may be writing the file"
        self._adopt_tier_start()
        self._stored.pop(file, None)
        if file is LOCAL_START:
            self._queue_start_write(self._local_writer(self.local_start))
        elif self.tier is not None:
            self._queue_start_write(self._tier_writer(self.tier))

    def _queue_start_write(self, job: Callable[[], None], done: Callable[[], None] | None = None) -> None:
        """Queue `job`, which writes start offsets, and call `done` on the event loop if it succeeds.

        If it fails, the wanted offsets fall back to those in effect, so that a later call can ask for them again.
        """
        wanted_start = self.wanted_start
        wanted_tier_start = self.tier.wanted_start if self.tier is not None else -1

        def failed(error: OSError) -> None:
            logger.error("%s: cannot record the log start offset: %s", self._directory, error)
            if self.tier is not None:
                self.tier.failed_start = max(self.tier.failed_start, wanted_tier_start)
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
        """Return a job that writes the wanted log start and the latest guarded ranges. It skips unchanged files."""
        log_start = tier.wanted_start

        def write() -> None:
            # Write the log start first. If a crash left only `tier-holds`, the next start would conclude that
            # `tier-log-start` was lost.
            if log_start > self._stored.get(TIER_START, -1):
                self._write(TIER_START, log_start)
            ranges = tier.guard.ranges
            if ranges != self._stored.get(GUARDED_RANGES):
                self._stored.pop(GUARDED_RANGES, None)  # the content is unknown after a failed write
                self._write(GUARDED_RANGES, ranges)

        return write

    def _write[T](self, file: SmallFile[T], value: T) -> None:
        file.write(self._disk, self._directory, value)
        self._stored[file] = value
