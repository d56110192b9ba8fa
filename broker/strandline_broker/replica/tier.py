"""Tracks which records of a partition are in the bucket, and which of them a replica may delete from its volume.

Once the leader has uploaded records and listed them in a manifest, replicas may *offload* them, which means
deleting their local copies. Three offsets divide the log:

    log start              local log start         tiered through              log end
        |── only in the bucket ──|──── in both places ────|── must stay on the volume ──|

Every replica stores the log start and the tiered-through offset in `Log.tier`. `PartitionTier` adds what depends on the
replica's role, and has a `LeaderTier` for as long as the broker leads:

- A new leader first claims the partition in the bucket, and then loads the manifest
  (docs/design/tiering.md#claim-then-read-write-then-look). Until then `remote` is None, and requests that need it get a
  retriable error instead of a wrong log start offset or OFFSET_OUT_OF_RANGE.
- A follower learns the offsets from its leader's fetch responses. A follower that is new or far behind does not copy
  the uploaded records. It *restarts* its log at a later offset, which the leader chooses (`has_moved`).

The *deletion guard* protects the last copy of a record. Replicas offload records only after the leader has checked
their objects. If the bucket has lost a range of offsets, the leader guards that range, and every replica
keeps its local copy.
"""

from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.config import LONG_MAX
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch_tags import DeletionGuard, TierStart, TierUpdate

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline_broker.log.log import Log
    from strandline_broker.log.state.boundaries import LogTier
    from strandline_broker.replica.probe import TierProbe
    from strandline_broker.replica.remote import RemoteLog
    from strandline_cluster.model import PartitionState


class Renewal(NamedTuple):
    """A leader's request to be elected again in a higher leader epoch. `transitions.renew_epoch` makes that change."""

    above: int
    """The new leader epoch must be higher than this one."""
    recovering: bool
    """Whether the bucket may have records that this leader lacks."""


class LeaderTier:
    """What a leader knows about the bucket during one uninterrupted leadership. Its archiver sets most fields."""

    __slots__ = (
        "admit_added_replica",
        "awaits_comparison",
        "deferred_log_start",
        "describe_move_wait",
        "follower_starts",
        "freezes",
        "frozen_at",
        "lost_until",
        "on_log_start_requested",
        "on_new_replica",
        "remote",
        "removal_limit",
        "renewal",
        "seal_offset",
        "segment_key",
        "start",
        "successors",
        "wanted_log_start",
    )

    def __init__(self) -> None:
        self.seal_offset = -1
        """The last offset that `PartitionTier.request_seal` has accepted."""
        self.remote: RemoteLog | None = None
        """The records in the bucket, once the manifest is loaded."""
        self.segment_key = ""
        """The key of the segment object that ends at the tiered-through offset, or empty if there is none."""
        self.wanted_log_start = 0
        """The requested log start offset, which takes effect once it is recorded in the bucket."""
        self.frozen_at: int | None = None
        """During a freeze, the offset from which the cleaner must not read. See `PartitionTier.freeze`."""
        self.freezes: dict[object, int] = {}
        """The offset of each holder of a freeze. `frozen_at` is the lowest of them."""
        self.deferred_log_start = 0
        """The highest log start offset that was requested during a freeze."""
        self.lost_until = 0
        """The offset below which the bucket has lost all records."""
        self.on_log_start_requested: Callable[[], None] | None = None
        """Called when `wanted_log_start` increases."""
        self.start: TierStart | None = None
        """The start offset and state for new replicas. If None, new replicas read it from the bucket."""
        self.on_new_replica: Callable[[], bool] | None = None
        """Called when a follower needs a new start offset. Returns whether `start` is ready."""
        self.admit_added_replica: Callable[[PartitionState, int], bool] | None = None
        """`MoveCheck.admit`, which returns whether a broker that a move adds may join the ISR."""
        self.describe_move_wait: Callable[[PartitionState], str | None] | None = None
        """`MoveCheck.describe_wait`, which returns what a reassignment waits for."""
        self.removal_limit: Callable[[], int] | None = None
        """Returns the offset from which uploads still need the tombstones and markers."""
        self.renewal: Renewal | None = None
        """The new epoch that this leader needs for the bucket. `IsrKeeper` requests it from the store."""
        self.awaits_comparison = False
        """Whether appends wait until the log is compared with the manifest, as after a takeover."""
        self.follower_starts: dict[int, int] = {}
        """The local start of each follower that has reported it, because of a guarded range or a move."""
        self.successors: tuple[int, ...] = ()
        """The followers that should lead, because they have records that the bucket and this leader lack. Best first."""


class PartitionTier:
    """The remote tier of one partition."""

    __slots__ = ("_log", "_moved", "_probe", "leading")

    def __init__(self, log: Log, moved: Callable[[], None], probe: TierProbe | None = None) -> None:
        """Enable tiering for `log`. `moved` notifies followers and DeleteRecords requests of a changed offset.

        Raises KafkaError(KAFKA_STORAGE_ERROR).
        """
        log.start_tiering()
        self._log = log
        self._moved = moved
        self._probe = probe
        self.leading: LeaderTier | None = None
        """The state of this broker's leadership, or None while it does not lead."""

    @property
    def _bounds(self) -> LogTier:
        bounds = self._log.tier
        assert bounds is not None, "a tiered log never loses its tier"
        return bounds

    @property
    def log_start(self) -> int:
        """First offset that can be read from either tier."""
        return self._bounds.log_start

    @property
    def readable_from(self) -> int:
        """The log start offset for consumers, which skips records that are lost in the bucket and not on local disk.

        This offset must never cause a deletion. Followers and mirrors delete below the log start of a successful fetch, so
        only ListOffsets and the error OFFSET_OUT_OF_RANGE report it.
        """
        leading = self.leading
        lost_until = 0 if leading is None else leading.lost_until
        return max(self._bounds.log_start, min(lost_until, self._log.start_offset))

    @property
    def tiered_through(self) -> int:
        """First offset that must stay on the local disks."""
        return self._bounds.tiered_through

    def holds(self, offset: int) -> bool:
        """Return whether `offset` is available only in the bucket."""
        return self._bounds.log_start <= offset < self._log.start_offset

    @property
    def is_fully_local(self) -> bool:
        """Whether the local log contains all records of the partition."""
        return self._bounds.log_start >= self._log.start_offset

    # -- roles ---------------------------------------------------------------------------------------------------------

    def begin_leading(self) -> LeaderTier:
        """Replace the state of any former leadership with a new one, and return it."""
        leading = self.leading = LeaderTier()
        return leading

    def resign(self) -> None:
        """Drop the state of the leadership."""
        self.leading = None

    def require_leading(self) -> LeaderTier:
        """Return `leading`, for a caller that runs only on the leader."""
        leading = self.leading
        assert leading is not None, "this broker leads the partition"
        return leading

    @property
    def remote(self) -> RemoteLog | None:
        """The records in the bucket, or None unless this broker leads and has loaded the manifest."""
        leading = self.leading
        return None if leading is None else leading.remote

    @property
    def frozen_at(self) -> int | None:
        """The offset from which the cleaner must not read, or None unless this broker leads and is frozen."""
        leading = self.leading
        return None if leading is None else leading.frozen_at

    @property
    def awaits_comparison(self) -> bool:
        """Whether this broker leads, and appends wait until its log is compared with the manifest."""
        leading = self.leading
        return leading is not None and leading.awaits_comparison

    @property
    def awaits_alignment(self) -> bool:
        """Whether the leader has requested an epoch in which it takes its log from the bucket."""
        leading = self.leading
        return leading is not None and leading.renewal is not None and leading.renewal.recovering

    def authorize(self, offset: int, segment_key: str, *, is_copy: bool = False) -> None:
        """Allow replicas to delete local records below `offset`, after this leader has written and checked its manifest.

        `segment_key` is the segment object that ends at `offset`. New replicas read their initial state from it.
        `is_copy` means that the manifest is that of a compacted log, which is never offloaded.
        """
        if self._probe is not None:
            self._probe.before_authorize(self._log, offset)
        leading = self.require_leading()
        assert leading.remote is not None, "the manifest must be loaded first"
        assert offset <= leading.remote.end_offset, "the offset must not exceed the manifest's end"
        self._log.append_times.note_uploaded(offset)
        if offset >= self.tiered_through and not is_copy and self._may_offload(offset):
            self._bounds.raise_tiered_through(offset)
            leading.segment_key = segment_key
            self._moved()

    def _may_offload(self, offset: int) -> bool:
        """Whether the local log may begin at `offset`. A compacted log stays on the volume.

        See docs/design/tiering.md#compacted-topics.
        """
        return not self._log.config.compact and offset >= self._log.compaction.offsets.removed_below

    def learn(self, update: TierUpdate, requested_at_ms: int) -> None:
        """On a follower, apply the tiered offset and the record ages that the leader has sent."""
        uploaded_end = update.tiered_through
        self._log.boundaries.set_guard(update.guard)
        if not self._log.config.compact:
            self._bounds.raise_tiered_through(update.tiered_through)
        elif update.ages:
            # The leader of a compacted log allows no local deletion, but its first age shows where its uploads end.
            uploaded_end = update.ages[0].offset
        self._log.append_times.note_uploaded(uploaded_end)
        if update.ages:
            self._log.append_times.learn(update.ages, requested_at_ms, self._log.active.base_offset)

    @property
    def follower_update(self) -> TierUpdate:
        """The tier state to send to followers."""
        leading = self.leading
        segment_key = leading.segment_key if leading is not None and self.tiered_through else ""
        return TierUpdate(self.tiered_through, self._log.start_offset, segment_key, guard=self.guard)

    @property
    def restart_update(self) -> TierUpdate:
        """The tier state to send to a follower that must restart its log."""
        leading = self.leading
        return self.follower_update._replace(start=None if leading is None else leading.start)

    def has_moved(
        self,
        fetch_offset: int,
        last_fetched_epoch: int,
        *,
        is_added: bool = False,
        is_uninitialized: bool = False,
    ) -> bool:
        """On the leader, return whether a follower must discard its log and restart it at another offset.

        That is necessary if the leader has offloaded the records at `fetch_offset`. It is also worthwhile if the
        follower can skip many records that are in the bucket. A negative `last_fetched_epoch` means that the follower
        knows no leader epoch. `is_added` means that a reassignment is adding the follower. `is_uninitialized` means that
        the follower knows no epoch and cannot be elected, so it may also be sent back to an earlier offset.

        This may call `on_new_replica` to have a start offset prepared. Until that offset is ready, this raises
        KafkaError(UNKNOWN_LEADER_EPOCH), which followers retry quickly.
        """
        log = self._log
        # Fast path for a follower that needs nothing from the bucket. Every fetch of a tiered partition checks it.
        is_past_bucket = (
            log.tier is not None
            and fetch_offset >= log.start_offset
            and fetch_offset >= log.tier.tiered_through
        )
        if is_past_bucket and last_fetched_epoch >= 0 and not is_added:
            return False
        if log.config.compact and self.is_fully_local:
            return False
        leading = self.require_leading()
        lacks_state = is_uninitialized and fetch_offset > self.log_start
        if not lacks_state and not self._needs_new_start(
            leading, fetch_offset, last_fetched_epoch, is_added=is_added
        ):
            return False
        if leading.on_new_replica is None:
            return True
        is_start_ready = leading.on_new_replica()
        if not is_start_ready:
            raise KafkaError(
                ErrorCode.UNKNOWN_LEADER_EPOCH, "the start offset for new replicas is not ready yet"
            )
        if lacks_state and leading.start is None:
            return True  # the follower waits until it can read the state from the bucket
        return self._must_move_to_start(leading, fetch_offset, has_epoch=last_fetched_epoch >= 0)

    def _must_move_to_start(self, leading: LeaderTier, fetch_offset: int, *, has_epoch: bool) -> bool:
        """Return whether a follower must restart at the start for new replicas, now that this start is ready."""
        if fetch_offset < self._log.start_offset:
            return True
        if leading.start is None:
            return bool(leading.segment_key)  # the follower can read its state from that object
        if fetch_offset == leading.start.offset:
            # The follower is at the right offset. It restarts only to get the epochs that it lacks.
            return not has_epoch and bool(leading.start.epochs)
        return not has_epoch or fetch_offset < leading.start.offset

    def _needs_new_start(
        self, leading: LeaderTier, fetch_offset: int, last_fetched_epoch: int, *, is_added: bool
    ) -> bool:
        """Return whether this fetch suggests that the follower should start after the tiered records.

        A follower without an epoch has never had a record, or was interrupted while starting. A returning follower keeps
        its log if it has more than it lacks. Otherwise every restart would remove the older records from its volume.
        """
        log, tiered_through = self._log, self.tiered_through
        if fetch_offset < log.start_offset:
            return True
        if self._bounds.guarded_from < tiered_through and last_fetched_epoch >= 0:
            return False  # the follower's log may have records that the bucket has lost
        if log.config.compact:
            # Every replica copies the whole local log. A new one needs the state of any earlier records in the bucket.
            return last_fetched_epoch < 0 and fetch_offset == log.start_offset
        if not leading.segment_key:
            # The manifest is being loaded.
            return is_added and leading.on_new_replica is not None and fetch_offset < log.end_offset
        if last_fetched_epoch < 0:
            return fetch_offset <= tiered_through
        if fetch_offset >= tiered_through or log.segment_of(fetch_offset) == log.segment_of(tiered_through):
            return False  # a restart would skip nothing, or less than one segment
        lacking_offsets = tiered_through - fetch_offset
        copied_offsets = fetch_offset - log.start_offset
        return is_added or lacking_offsets > copied_offsets

    # -- sealing early (docs/design/tiering.md#what-is-uploaded) ---------------------------------------------

    def request_seal(self, offset: int) -> None:
        """On the leader, request that the segment with the record at `offset` is sealed, which starts its upload.

        The request has no effect if that segment is sealed already, so several replicas can repeat it and get one object.
        """
        leading = self.leading
        if leading is not None and self._log.active.base_offset <= offset < self._log.end_offset:
            leading.seal_offset = offset

    @property
    def is_seal_requested(self) -> bool:
        """Whether `request_seal` has named a record of the active segment."""
        leading = self.leading
        return (
            leading is not None and self._log.active.base_offset <= leading.seal_offset < self._log.end_offset
        )

    # -- guarding local copies (docs/design/tiering.md#damage-and-repair) ------------------------------------

    @property
    def guard(self) -> DeletionGuard:
        """The limits on local deletion. A new leader starts with those that it received as a follower."""
        return self._bounds.guard

    @property
    def guarded_from(self) -> int:
        """The first offset that this replica must keep because of a guarded range, or the largest possible offset."""
        return self._bounds.guarded_from

    @property
    def wanted_check(self) -> int:
        """The offset up to which the leader must check the bucket's objects, or 0 if no check is needed.

        Replicas offload only checked records. The offset also covers the records that the leader has already offloaded,
        because followers may still be waiting to delete their copies.
        """
        bounds = self._bounds
        deleted_here_through = min(self._log.start_offset, bounds.tiered_through)
        wanted = max(bounds.wanted_check, deleted_here_through)
        unchecked_from = max(bounds.guard.checked_through, bounds.log_start)
        return wanted if wanted > unchecked_from else 0

    def request_check(self, offset: int) -> None:
        """On the leader, check the objects up to the uploaded record at `offset`, which a replica is about to drop."""
        if offset < self.tiered_through:
            self._bounds.wanted_check = max(self._bounds.wanted_check, offset + 1)

    def require_checks(self) -> None:
        """On a new leader, make local retention wait for its own checks of all records that it still has.

        The predecessor may have checked other objects, because a manifest that vanishes leaves the previous one in effect.
        """
        checked_through = min(self.guard.checked_through, self._log.start_offset)
        self._set_guard(self.guard._replace(checked_through=checked_through))

    def note_checked(self, offset: int) -> None:
        """On the leader, let local retention delete the records below `offset` on every replica."""
        self._set_guard(self.guard._replace(checked_through=max(offset, self.guard.checked_through)))

    def guard_ranges(self, ranges: tuple[tuple[int, int], ...]) -> None:
        """On the leader, make every replica keep the records of exactly these ranges."""
        leading = self.leading
        if leading is not None and not ranges:
            leading.follower_starts.clear()
        self._set_guard(self.guard._replace(ranges=ranges))

    def forget_unneeded_starts(self) -> None:
        """On the leader, forget the followers' local starts after a move, unless a guarded range keeps them current."""
        leading = self.leading
        if leading is not None and not self.guard.ranges:
            leading.follower_starts.clear()

    def _set_guard(self, guard: DeletionGuard) -> None:
        if guard != self.guard:
            self._log.boundaries.set_guard(guard)
            self._moved()

    def lacks_guarded_records(self, broker_id: int, in_sync_followers: Iterable[int]) -> bool:
        """On the leader, return whether a follower lacks records that the bucket has lost and an in-sync replica has.

        An in-sync follower that has not reported its local start may have any record.
        """
        leading = self.leading
        if leading is None or not self.guard.ranges:
            return False
        local_starts = [self._log.start_offset]
        local_starts += [leading.follower_starts.get(follower, 0) for follower in in_sync_followers]
        oldest_copy = max(self.log_start, min(local_starts))
        # For each guarded range, the first offset that an in-sync replica may still have.
        needed_offsets = [max(start, oldest_copy) for start, end in self.guard.ranges if end > oldest_copy]
        if not needed_offsets:
            return False
        return leading.follower_starts.get(broker_id, LONG_MAX) > min(needed_offsets)

    # -- the log start -------------------------------------------------------------------------------------------------

    def request_log_start(self, offset: int) -> None:
        """Request `offset` as the log start offset. It takes effect once the bucket records it for all later leaders.

        Otherwise a deposed leader could delete records that its successor still serves.
        """
        if self._probe is not None:
            self._probe.before_request_log_start(self._log, offset)
        leading = self.leading
        if leading is None:
            return
        if leading.frozen_at is not None:
            leading.deferred_log_start = max(leading.deferred_log_start, offset)
        elif offset > leading.wanted_log_start:
            leading.wanted_log_start = offset
            if leading.on_log_start_requested is not None:
                leading.on_log_start_requested()

    def freeze(self, holder: object, last_stable_offset: int) -> None:
        """Keep every record that a restore point may need, until `unfreeze` (docs/design/backup.md#restore-points).

        A restore point records a state of the topic to which it can later be restored. During the freeze, requests for
        a higher log start are deferred. The cleaner also ignores the records from `last_stable_offset` on, so that it
        does not remove a key's value in favor of a newer value that the restore point lacks.

        A tail needs the same, possibly at the same time, so each attempt is a separate `holder`.
        """
        leading = self.require_leading()
        leading.freezes[holder] = last_stable_offset
        leading.frozen_at = min(leading.freezes.values())

    def unfreeze(self, holder: object) -> None:
        """End a holder's freeze, unless its leadership has ended. After the last one, request the deferred log start."""
        leading = self.leading
        if leading is None:
            return
        leading.freezes.pop(holder, None)
        if leading.freezes:
            leading.frozen_at = min(leading.freezes.values())
        else:
            leading.frozen_at = None
            self.request_log_start(leading.deferred_log_start)

    def raise_log_start(self, offset: int) -> None:
        """Advance the log start offset of both tiers once it is durable. Raises KafkaError(KAFKA_STORAGE_ERROR)."""
        self._log.advance_tier_start(offset)

    def loaded(self) -> RemoteLog:
        """Return the remote log. Raises the retriable KafkaError(LEADER_NOT_AVAILABLE) until the manifest is loaded.

        librdkafka retries this code. With OFFSET_NOT_AVAILABLE, its `query_watermark_offsets` would silently report the
        log end as the log start, because its concurrent request for the log end succeeds.
        """
        remote = self.remote
        if remote is None:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "the manifest in the bucket is not loaded yet")
        return remote
