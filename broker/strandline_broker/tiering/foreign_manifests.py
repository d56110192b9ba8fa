"""Protects a partition's records from a manifest that another copy of the cluster has written.

A *clone*, such as a cluster that was restored from a backup, may have written to the same bucket. If its manifest has
other records than the local log, the two have *diverged*. The tiering protocol then adopts no manifest, and changes
nothing until an administrator decides. In a *takeover*, the administrator declares this cluster the bucket's owner.

1. `records_differ` examines each manifest before the protocol sees it.
2. `serve_offloaded_if_blocked` keeps the *offloaded* records readable, which exist only in the bucket.
3. After a takeover, `begin_replacement` lets the archiver replace the manifest with one of only the offloaded records.
4. `delay_appends_after_takeover` keeps a log that is only shorter than the manifest from diverging before step 1.

The module `divergence` has the comparisons and the search for offloaded records. See docs/design/tiering.md#a-newer-bucket.

A leader can fail before its comparison. So every later leader also compares before it appends, until its log has a record
from the takeover's epoch or later. It waits at most 30 s for the bucket, and not at all in a cluster that has taken the
bucket back from a clone. After that time its log may diverge, and is uploaded. If a compared log stays idle for a minute,
its leader raises the leader epoch by enough to end these waits too.

If the cluster had written a contest, a manifest of the other cluster that omits its records counts as diverging.
"""

import asyncio
import logging
import zlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline_broker.replica.remote import RemoteCorrupt
from strandline_broker.replica.tier import Renewal
from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering.archiver_tasks import ArchiverTasks
from strandline_broker.tiering.divergence import has_reused_offsets, last_common_batch_differs, load_offloaded
from strandline_broker.tiering.effect_retries import new_backoff
from strandline_broker.tiering.gate import Ownership
from strandline_tiered.protocol.machine import ArchiverPhase, ArchiverState, Mismatch
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError

if TYPE_CHECKING:
    import random

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketReader
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.formats.manifest import Manifest

logger = logging.getLogger(__name__)

MAX_COMPARISON_WAIT_S = 30.0
"""How long appends wait for the manifest after a takeover, so that an outage of the bucket does not stop producers."""
_COMPARED_EPOCH_GAP = 1000
"""A leader epoch over this far above the takeover epoch shows that an earlier leader has compared the log."""
_IDLE_AFTER_COMPARISON_S = 60.0
"""How long a leader waits for a record, which shows the same without a new epoch."""
_RELOAD_DELAY_S = 5.0
"""Limits how often failed reads make a leader without a manifest search for its offloaded records."""


@dataclass(frozen=True, slots=True)
class _NotStarted:
    """The search for the offloaded records starts as soon as the protocol is blocked."""


@dataclass(frozen=True, slots=True)
class _Started:
    """The search is running or has finished. It is repeated only if a read finds that an object is missing."""


@dataclass(frozen=True, slots=True)
class _RetryAt:
    """An object is missing, so the search starts again from this monotonic time on."""

    time: float


class ForeignManifests:
    """What one archiver knows about other writers. See `Archiver` for `ownership` and `distrusts_epochs`."""

    def __init__(
        self,
        partition: Partition,
        keys: PartitionKeys,
        tasks: ArchiverTasks,
        *,
        store: ObjectStore,
        reader: BucketReader,
        clock: Clock,
        rng: random.Random,
        ownership: Ownership,
        distrusts_epochs: bool,
    ) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self._partition = partition
        self._leading = partition.tier.require_leading()
        self._leader_epoch = partition.leader_epoch
        self._keys = keys
        self._tasks = tasks
        self._store = store
        self._reader = reader
        self._clock = clock
        self._rng = rng
        self._ownership = ownership
        self._distrusts_epochs = distrusts_epochs
        # Whether the protocol has adopted a manifest. Consumers then read through that manifest.
        self._has_adopted = False
        # Set once the protocol has examined the bucket, unless the log must first take further records from there.
        self._has_compared = asyncio.Event()
        # The offset below which an administrator has given up the records while the protocol was stuck.
        self._abandoned_below = 0
        self._search: _NotStarted | _Started | _RetryAt = _NotStarted()
        # The protocol's `abandoned_below` at the last attempt to replace a diverging manifest. Another attempt is made
        # only when that offset changes, which means that an administrator has deleted records.
        self._replaced_below: int | None = None

    def note_step(self, state: ArchiverState) -> None:
        """Record the facts of the protocol's new state that affect a running search for the offloaded records."""
        self._abandoned_below = state.abandoned_below
        if state.phase is ArchiverPhase.READY:
            self._has_adopted = True
        is_loaded = state.phase in (ArchiverPhase.READY, ArchiverPhase.STUCK)
        if is_loaded and state.mismatch is not Mismatch.BEHIND:
            self._has_compared.set()

    # -- detecting a divergence ----------------------------------------------------------------------------------------

    async def records_differ(self, manifest: Manifest, state: ArchiverState) -> bool:
        """Return whether a manifest has other records than the local log, although their leader epochs may agree.

        Two copies of a cluster can use the same epoch for different records. The proof is to compare the last batch that
        the log and the manifest have in common. That needs a read from the bucket, so it is done only if there is a
        reason for suspicion.
        """
        if await self._is_deletion_by_clone(manifest, state):
            return True
        if state.recovering:
            return False  # during an alignment, the protocol decides by the leader epochs alone
        log = self._partition.log
        is_shorter = log.end_offset < manifest.upload_from
        if not is_shorter and has_reused_offsets(log, manifest):
            return True
        is_suspect = (
            is_shorter or self._distrusts_epochs or self.precedes_takeover(manifest.name.leader_epoch)
        )
        if not is_suspect:
            return False
        if is_shorter and state.may_write:
            await self._ownership.admit_write(recheck=True)  # the further records may be a clone's
        try:
            return await last_common_batch_differs(log, self._reader.log_of(self._keys, manifest))
        except RemoteCorrupt:
            # A damaged object must not replace the local records. A log that is long enough repairs the object.
            return is_shorter

    async def _is_deletion_by_clone(self, manifest: Manifest, state: ArchiverState) -> bool:
        """Whether a clone's manifest omits records that this cluster still has. Raises ObjectStoreError.

        That counts as a divergence, so the takeover keeps the log and its offloaded records.
        """
        log_start = self._partition.log_start_offset
        if manifest.log_start <= log_start or state.recovering or not state.may_write:
            return False
        await self._ownership.admit_write(recheck=True)  # the cluster may not have noticed the clone yet
        if not (self._ownership.was_displaced and self.precedes_takeover(manifest.name.leader_epoch)):
            return False
        offloaded = await load_offloaded(self._store, self._keys, self._partition.log, log_start)
        return offloaded is not None and offloaded.log_start < manifest.log_start

    # -- takeovers -----------------------------------------------------------------------------------------------------

    def incident_id(self, state: ArchiverState) -> str:
        """Return the id with which an administrator can accept that the local log replaces a diverging manifest.

        The id is derived from the manifest's key, so an acceptance applies to that manifest only. It is empty if no
        manifest diverges, or if the replacement is already permitted.
        """
        name = state.loading
        if state.mismatch is not Mismatch.DIVERGED or name is None:
            return ""
        if self.precedes_takeover(name.leader_epoch):
            return ""  # a takeover has already permitted the replacement
        return f"log-{zlib.crc32(self._keys.key(name).encode()):08x}"

    def precedes_takeover(self, epoch: int) -> bool:
        """Whether the other cluster of an accepted takeover may have written in this epoch. Scrubs keep its objects."""
        takeover_epoch = self._ownership.takeover_epoch
        return epoch < takeover_epoch and takeover_epoch <= self._leader_epoch

    def delay_appends_after_takeover(self, state: ArchiverState) -> None:
        """Reject appends until the comparison with the manifest, if the log has no record from after the last takeover.

        Such a log may come from a backup, and its last leader may have failed before it took the bucket's newer records.
        An append would make the log diverge, and the takeover would then replace those records.
        """
        if not self._may_be_uncompared():
            return
        self._tasks.spawn(self._record_comparison())
        if not state.recovering:
            self._leading.awaits_comparison = True
            self._tasks.spawn(self._admit_appends_after_comparison())

    def _may_be_uncompared(self) -> bool:
        """Return whether neither the leader epoch nor a record shows that the log has outlived the last takeover."""
        takeover_epoch, log = self._ownership.takeover_epoch, self._partition.log
        follows_takeover = 0 < takeover_epoch <= self._leader_epoch <= takeover_epoch + _COMPARED_EPOCH_GAP
        if not follows_takeover or self._ownership.was_displaced:
            return False
        return not any(
            epoch >= takeover_epoch and start < log.end_offset for epoch, start in log.epochs.entries
        )

    async def _record_comparison(self) -> None:
        """Raise the leader epoch of a compared log that stays idle, so that no later leader waits for the bucket."""
        await self._has_compared.wait()
        while True:
            await asyncio.sleep(_IDLE_AFTER_COMPARISON_S)
            leadership = self._partition.leadership
            # Until the recovery ends, a follower may lack the records that this leader has taken from the bucket.
            if leadership is None or not leadership.state.recovering:
                break
        if not self._tasks.has_ended and self._may_be_uncompared() and self._leading.renewal is None:
            self._leading.renewal = Renewal(
                self._ownership.takeover_epoch + _COMPARED_EPOCH_GAP, recovering=False
            )
            self._partition.request_store_update()

    async def _admit_appends_after_comparison(self) -> None:
        await wait_for_event(self._has_compared, MAX_COMPARISON_WAIT_S)
        if not self._tasks.has_ended:
            self._leading.awaits_comparison = False

    def begin_replacement(self, state: ArchiverState) -> bool:
        """Return whether the caller must replace a diverging manifest now, and record that attempt."""
        is_accepted = state.mismatch is Mismatch.DIVERGED and not self.incident_id(state)
        was_attempted = self._replaced_below == state.abandoned_below
        if not is_accepted or not state.may_write or was_attempted:
            return False
        self._replaced_below = state.abandoned_below
        return True

    async def request_epoch_above(self, epoch: int) -> None:
        """Request a leader epoch above `epoch`, once it is certain that no other cluster owns the bucket."""
        backoff = new_backoff(self._rng)
        while True:
            try:
                await self._ownership.admit_write(recheck=True)
                break
            except ObjectStoreError:
                await asyncio.sleep(backoff.next_s())
        if not self._tasks.has_ended:
            self._leading.renewal = Renewal(epoch, recovering=False)
            self._partition.request_store_update()

    # -- offloaded records ---------------------------------------------------------------------------------------------

    def serve_offloaded_if_blocked(self, state: ArchiverState) -> None:
        """Start a search for the offloaded records if the protocol may remain without a manifest for a long time."""
        is_blocked = state.mismatch is not None or self._ownership.is_shut
        if is_blocked and self._is_search_due():
            self._search = _Started()
            self._tasks.spawn(self._serve_offloaded())

    def _is_search_due(self) -> bool:
        if isinstance(self._search, _RetryAt):
            return self._clock.monotonic() >= self._search.time
        return isinstance(self._search, _NotStarted)

    async def _serve_offloaded(self) -> None:
        """Let consumers read the offloaded records although the protocol has adopted no manifest."""
        manifest = await self.find_offloaded()
        if manifest is not None and not self._has_adopted and not self._tasks.has_ended:
            self._leading.remote = offloaded = self._reader.log_of(self._keys, manifest)
            offloaded.on_gone = self._reload_offloaded_soon

    def _reload_offloaded_soon(self) -> None:
        """Search for the offloaded records again, because the bucket's owner may have merged their objects."""
        if isinstance(self._search, _Started):
            self._search = _RetryAt(self._clock.monotonic() + _RELOAD_DELAY_S)

    async def find_offloaded(self) -> Manifest | None:
        """Return a manifest of only the offloaded records, if they can be found. Retries until the bucket responds."""
        backoff = new_backoff(self._rng)
        while True:
            log_start = max(self._partition.log_start_offset, self._abandoned_below)
            try:
                return await load_offloaded(self._store, self._keys, self._partition.log, log_start)
            except ObjectStoreError as error:
                logger.warning("%r: cannot find the offloaded records yet: %s", self._partition, error)
            await asyncio.sleep(backoff.next_s())
