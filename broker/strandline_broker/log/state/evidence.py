"""Decides where a log starts when it is opened, even if some of the files that record this are lost or damaged.

The decision covers three values, which `boundaries.py` explains with a diagram:

- The *local start* is the first offset on this broker's disk. Its file is `log-start-offset`.
- The *tier start* exists only for a log that is uploaded to a bucket, and is the first offset in either place. Its file
  is `tier-log-start`.
- The *guarded ranges* are offset ranges that must stay on the disk, because the bucket's copy is unusable. Their file is
  `tier-holds`.

Any of these files can be missing or damaged. It can also be *unchecked*, which means that an earlier version wrote it
without a checksum. Other files then serve as *evidence*: the names of the segments, the leader epochs, and the checkpoint
in which the broker periodically stores the start offsets of all its logs.

A log opens in three stages. `read_evidence` reads the files, `decide` is a pure function of what was read, and
`recovery.py` and `Boundaries` apply the decision.

A start offset that is too high deletes records on every replica, and a forgotten guarded range may delete their last copy.
In doubt, `decide` therefore chooses the lower start offset and the wider range. Deleted records may then reappear until the
leader or the bucket's manifest raises the offset again, but no record is lost. See docs/design/log.md#damage-on-the-volume.

A directory from a backup may end below the checkpointed local start. The log then restarts empty at that offset and drops
its leader epochs, because it lacks the producers of the skipped records. If those records are in the bucket, the log is
lost, and gets their state as a new replica does. The same applies to a log that has offloaded records, and has lost its
segments and the producer snapshot at its local start.

A directory that is older than the checkpointed local start may also predate tiering, so it cannot show whether the
earlier records were deleted or offloaded. When such a log becomes tiered, its log start is 0 until the leader or the
manifest supplies it. If the records were deleted and this replica leads, there is no manifest. The partition then reports
`TieringStuck` until an administrator deletes the records below the local start again.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.names import LOG_SUFFIX, split_name
from strandline_broker.log.state.small_files import (
    ABORT_COUNTS,
    COMPACTION,
    EPOCHS,
    GUARDED_RANGES,
    LOCAL_START,
    TIER_START,
    TIMES,
    FileState,
    Reading,
    SmallFile,
)

if TYPE_CHECKING:
    from strandline_broker.log.state.append_times import StoredTimes
    from strandline_broker.log.state.checkpoints import AbortsBySegment, GuardedRanges
    from strandline_broker.log.state.compaction_history import StoredHistory
    from strandline_broker.seams.disk import Disk


class Bounds(NamedTuple):
    """The durable boundaries of a log. `boundaries.py` has a diagram."""

    local_start: int
    tier_start: int | None = None
    """The log start across both tiers, or None if the log is not tiered."""
    guarded_ranges: GuardedRanges = ()


class LastRun(NamedTuple):
    """What the broker knows about a log apart from the log's directory."""

    clean: bool
    """Whether the log was closed cleanly. Otherwise the two checkpointed offsets may lag."""
    recovery_point: int
    """The offset below which the log was synced, according to the broker's checkpoint."""
    checkpointed_start: int
    """The local start according to the broker's checkpoint."""
    in_memory: Bounds | None = None
    """The boundaries that this process has used, if it is reopening a failed log."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """Everything that is read before a log's segments are opened.

    Each `Reading` stands for one small file. It has the file's state, and its value unless the file is missing or
    damaged.
    """

    last_run: LastRun
    segment_bases: tuple[int, ...]
    """The base offsets of the segment files, in ascending order."""
    local_start: Reading[int]
    tier_start: Reading[int]
    guarded_ranges: Reading[GuardedRanges]
    epochs: Reading[list[tuple[int, int]]]
    compaction: Reading[StoredHistory]
    times: Reading[StoredTimes]
    abort_counts: Reading[AbortsBySegment]

    @property
    def first_epoch_start(self) -> int | None:
        """The offset at which the stored leader epochs begin, or None if there are none.

        A log drops the epochs below its start soon after the start has moved, so this is a second record of the log
        start.
        """
        return self.epochs.value[0][1] if self.epochs.value else None


@dataclass(frozen=True, slots=True)
class Decision:
    """How a log opens."""

    bounds: Bounds
    lacks_first_segment: bool
    """Whether the local start lies below every segment file."""
    may_have_offloaded: bool
    """Whether the log counts as untiered, although weak evidence suggests that earlier records are in the bucket."""
    is_outdated: bool
    """Whether only the broker's checkpoint has the local start, as after the restore of an older directory."""
    warnings: tuple[str, ...]
    """One message for each file that is lost or contradicted."""

    @property
    def epochs_start(self) -> int:
        """The offset below which leader epochs are no longer needed."""
        if self.bounds.tier_start is not None:
            return self.bounds.tier_start
        return 0 if self.may_have_offloaded else self.bounds.local_start


def read_evidence(disk: Disk, directory: str, last_run: LastRun) -> Evidence:
    """Read a log's directory without changing it. Blocks. Raises DiskError."""
    names = disk.listdir(directory)

    def read[T](file: SmallFile[T]) -> Reading[T]:
        # Most logs lack most of these files, and the listing saves a failing system call for each.
        return file.read(disk, directory) if file.name in names else Reading(FileState.MISSING)

    bases = [offset for offset, suffix in map(split_name, names) if suffix == LOG_SUFFIX]
    return Evidence(
        last_run,
        tuple(sorted(bases)),
        local_start=read(LOCAL_START),
        tier_start=read(TIER_START),
        guarded_ranges=read(GUARDED_RANGES),
        epochs=read(EPOCHS),
        compaction=read(COMPACTION),
        times=read(TIMES),
        abort_counts=read(ABORT_COUNTS),
    )


def decide(evidence: Evidence) -> Decision:
    """Return the boundaries that the evidence supports."""
    recorded_start = _recorded_local_start(evidence)
    local_start = _local_start(evidence, recorded_start)
    tier_start = _tier_start(evidence, local_start)
    local_start = max(local_start, tier_start or 0)

    first_base = evidence.segment_bases[0] if evidence.segment_bases else local_start
    # Without a usable `log-start-offset`, the log normally starts at its first segment. But a log that starts at 0 never
    # had that file. If such a log has synced records and its first segment begins later, then segments were lost. Its
    # start must stay at 0, so that the loss counts as damage and not as a deletion.
    has_synced_records = evidence.last_run.recovery_point > 0
    starts_at_zero = local_start == 0 and has_synced_records and not evidence.local_start.exists
    if recorded_start is None and not starts_at_zero:
        local_start = max(local_start, first_base)

    guarded_ranges = _guarded_ranges(evidence, local_start) if tier_start is not None else ()
    bounds = Bounds(local_start, tier_start, guarded_ranges)
    has_earlier_epochs = _has_epochs_below(evidence, min(local_start, first_base))
    is_outdated = _predates_checkpoint(evidence, local_start)
    return Decision(
        bounds,
        lacks_first_segment=local_start < first_base,
        may_have_offloaded=tier_start is None and (has_earlier_epochs or is_outdated),
        is_outdated=is_outdated,
        warnings=_warnings(evidence, bounds),
    )


def _recorded_local_start(evidence: Evidence) -> int | None:
    """Return the offset in `log-start-offset`, or None if the file is lost or other files contradict it."""
    offset, checkpointed = evidence.local_start.value, evidence.last_run.checkpointed_start
    if offset is None or evidence.local_start.state is not FileState.UNCHECKED:
        return offset
    # The file has no checksum. An offset that is too high would delete records, so another file must support it.
    is_confirmed = (
        offset <= checkpointed or offset in evidence.segment_bases or offset == evidence.first_epoch_start
    )
    if is_confirmed:
        return offset
    if evidence.last_run.clean:
        return None  # a clean shutdown would have checkpointed this offset
    # After a crash the checkpoint may lag, so a higher offset in the file is plausible. Believe the file, unless it looks
    # like the checkpointed offset with one flipped bit.
    return None if _differ_in_one_bit(offset, checkpointed) else offset


def _local_start(evidence: Evidence, recorded_start: int | None) -> int:
    """Choose between `recorded_start`, which is from the log's own file, and the start in the broker's checkpoint.

    The higher one normally wins, because a start offset only increases unless the log is reset. When a failed log is
    reopened, the start that this process was using takes the place of the checkpoint.
    """
    last_run = evidence.last_run
    if last_run.in_memory is not None:
        return max(recorded_start or 0, last_run.in_memory.local_start)
    if recorded_start is not None and not last_run.clean and recorded_start in evidence.segment_bases:
        # After a crash, the checkpoint may be older than a reset of the log to a lower offset. A segment that begins
        # exactly at the recorded start is what such a reset leaves, so the log's own file wins.
        return recorded_start
    return max(recorded_start or 0, last_run.checkpointed_start)


def _tier_start(evidence: Evidence, local_start: int) -> int | None:
    """Return the log start across both tiers, or None if nothing shows that the log is tiered."""
    offset, in_memory = evidence.tier_start.value, evidence.last_run.in_memory
    if offset is not None and evidence.tier_start.state is FileState.UNCHECKED:
        # The file has no checksum, so its offset counts only as far as other evidence supports it.
        epoch_start = evidence.first_epoch_start
        offset = min(offset, epoch_start if epoch_start is not None else local_start)
    if in_memory is not None and in_memory.tier_start is not None:
        return max(offset or 0, in_memory.tier_start)
    if offset is not None:
        return offset
    # `tier-log-start` is missing or damaged. If any file shows that the log is tiered, assume the lowest start, 0. The
    # start of the first leader epoch would be no safe substitute, because the epochs may have been rebuilt from the local
    # batches, and would then omit the records that are only in the bucket.
    has_uploaded = evidence.times.value is not None and evidence.times.value.uploaded_end > 0
    is_tiered = evidence.tier_start.exists or evidence.guarded_ranges.exists or has_uploaded
    return 0 if is_tiered else None


def _guarded_ranges(evidence: Evidence, local_start: int) -> GuardedRanges:
    """Return the guarded ranges of a tiered log."""
    if evidence.last_run.in_memory is not None:
        return evidence.last_run.in_memory.guarded_ranges
    if evidence.guarded_ranges.value is not None:
        return evidence.guarded_ranges.value
    if not evidence.guarded_ranges.exists and evidence.tier_start.state is FileState.UNCHECKED:
        return ()  # the versions without checksums had no guarded ranges
    return ((local_start, LONG_MAX),)  # the file is lost, so guard all local records


def _predates_checkpoint(evidence: Evidence, local_start: int) -> bool:
    """Return whether the local start comes from the checkpoint, and neither its own file nor the epochs confirm it.

    Such a directory cannot show whether the records below the local start were deleted or offloaded.
    """
    own_start = max(evidence.local_start.value or 0, evidence.first_epoch_start or 0)
    return local_start == evidence.last_run.checkpointed_start and own_start < local_start


def _has_epochs_below(evidence: Evidence, offset: int) -> bool:
    """Return whether the stored leader epochs begin below `offset`, as a sign that the bucket has earlier records.

    A tiered log keeps the epochs of records that are only in the bucket, whereas an untiered log drops the epochs of
    deleted records. The sign is weak after a crash, because an untiered log may not have stored that change yet. It is
    then used only if a version without checksums wrote the epochs, because such a log may have no other evidence of
    tiering.
    """
    if not evidence.last_run.clean and evidence.epochs.state is not FileState.UNCHECKED:
        return False
    return evidence.first_epoch_start is not None and evidence.first_epoch_start < offset


def _warnings(evidence: Evidence, bounds: Bounds) -> tuple[str, ...]:
    """Return a message for each file that is lost, or whose content the decision has overruled."""
    tier_start = bounds.tier_start or 0
    warnings = _start_warnings(
        LOCAL_START, evidence.local_start, bounds.local_start, must_exist=bounds.local_start > tier_start
    )
    warnings += _start_warnings(
        TIER_START, evidence.tier_start, tier_start, must_exist=bounds.tier_start is not None
    )
    if bounds.guarded_ranges and evidence.guarded_ranges.value is None:
        warnings.append(GUARDED_RANGES.describe_loss(evidence.guarded_ranges))
    if evidence.compaction.state is FileState.DAMAGED:
        warnings.append(COMPACTION.describe_loss(evidence.compaction))
    return tuple(warnings)


def _start_warnings(
    file: SmallFile[int], reading: Reading[int], offset: int, *, must_exist: bool
) -> list[str]:
    """Return a warning if the file of a start offset is lost, or has a higher offset than the decided `offset`.

    A log does not always need the file, so a missing file counts as lost only if `must_exist` is set.
    """
    if reading.value is None:
        is_lost = reading.exists or must_exist
        return [file.describe_loss(reading)] if is_lost else []
    if reading.value > offset:
        return [f"no other file confirms the offset {reading.value} in {file.name}; using {offset}"]
    return []


def _differ_in_one_bit(first: int, second: int) -> bool:
    """Return whether two numbers differ in exactly one bit of their decimal text, which is how the files store them."""
    return (int.from_bytes(b"%d" % first) ^ int.from_bytes(b"%d" % second)).bit_count() == 1
