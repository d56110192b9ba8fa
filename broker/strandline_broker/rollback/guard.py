"""Stops a broker from following a cluster store that was restored from a backup.

A broker saves its view of the store on its volume. If the store is rolled back, a broker that followed it would return to
old leaders and epochs. The guard therefore looks for *evidence* of a rollback, which is a stored object that is older than
the view's copy. It then *freezes* the view. A frozen broker keeps serving from the state that it knows, while
`rollback.participant` takes part in repairing the store.

Each completed recovery starts a new era, whose number tells the current rollback from those that are already
repaired.

The guard has two callers:

- The view calls `check` before it applies a list or the first event of a watch, because a restore ends every watch. It also
  passes each object to `examine`.
- The Lease keeper passes each Lease that it is about to overwrite, and lets the guard complete each Lease that it writes.

A frozen broker *announces* that in its Lease, and the brokers that see the announcement freeze too. The announcement is in
the same write that repairs the Lease's stamp (`rollback.stamp`), so a crash cannot erase the evidence. See
docs/design/cluster.md#stamps-show-which-copy-is-old.

A broker does not exit for another holder of its Lease whose stamp and `leaseTransitions` are older, because that Lease
was restored. A broker that starts without the store serves from its saved view, and restarts if its volume then turns out
to be old.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import orjson

from strandline_broker.rollback import evidence
from strandline_broker.rollback.reads import read_lease, read_leases, read_state
from strandline_broker.rollback.stamp import VolumeStamp, is_volume_older
from strandline_cluster.lifecycle.recovery import recovery_of
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER_STATE,
    MALFORMED,
    PARTITION_SET,
    BrokerLease,
    ClusterState,
    Evidence,
    FrozenView,
    PartitionSet,
)
from strandline_cluster.model.lost_slices import NO_LOSSES, LossReport
from strandline_cluster.stores.store import ClusterStore, Unavailable
from strandline_cluster.views.cache import Change, Typed
from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

# How long the view keeps deleted AccessRules for a possible write-back. The deletion of a whole namespace also deletes
# the Cluster. If the Cluster still exists after this time, the rules were deleted on purpose and can be forgotten.
_LOST_RULES_KEPT_S: Final = 60.0


class StoreGuard:
    """Implements `ViewGuard` and `LeaseGuard`. Create it after the saved view is loaded, and before the view runs.

    `on_old_volume` is called once if the volume turns out to be an older copy. The process must then exit.
    """

    def __init__(
        self,
        broker_id: int,
        store: ClusterStore,
        view: ClusterView,
        stamp: VolumeStamp,
        on_old_volume: Callable[[], None],
    ) -> None:
        self._broker_id = broker_id
        self._store = store
        self._view = view
        self.stamp = stamp
        self._on_old_volume = on_old_volume
        self._is_volume_older = False
        # A broker without a saved view has nothing to protect, and needs its first lists in order to register.
        self._has_view = view.knows(PARTITION_SET)
        # The UID that this broker's Lease had when all Leases were last compared with the view, or None if it had no
        # Lease. While the UID stays the same, the broker's own stamp reveals a rollback, and the list is not needed.
        self._compared_uid: str | None = None
        # The loop time of the last deletion of an AccessRules object, or of the start. See `_LOST_RULES_KEPT_S`.
        self._rules_lost_at = asyncio.get_running_loop().time()
        self.startup_check: Callable[[], Awaitable[str]] | None = None
        """Awaited once, before the first list is applied. It returns a reason to freeze, or an empty string."""
        self._checking_startup = asyncio.Lock()
        self.has_frozen = asyncio.Event()
        """Set here whenever the view freezes. `Participant.run` waits for it, and clears it before it starts to work."""
        view.guard_with(self)
        view.on_change(self._on_change)

    # -- for the view --

    async def check(self) -> None:
        """Freeze the view unless the store is current. Raises Unavailable."""
        if not self._has_view:
            return
        # An election may wait for this check, so the two reads run concurrently.
        errors = await asyncio.gather(self._check_leases(), self._check_state(), return_exceptions=True)
        for error in errors:
            if error is not None:
                raise error
        await self.check_startup()

    async def _check_leases(self) -> None:
        # Remember what is known before the request. The view and the stamp may advance while the request is in flight,
        # and a response that was current when the store sent it would then look like a rollback.
        view, confirmed = self._view, self.stamp.confirmed
        known_leases = dict(view.leases)
        own = await read_lease(self._store, view.cluster_name, self._broker_id)
        if own is not None:
            self._examine_own_lease(own, confirmed)
        if own is None or own.uid != self._compared_uid:
            # The backup may predate this broker. Only the other Leases then show its age.
            for lease in await read_leases(self._store, view.cluster_name):
                self._examine_lease(known_leases.get(lease.broker_id), lease)
            self._compared_uid = own.uid if own is not None else None

    async def _check_state(self) -> None:
        known = self._view.state
        # The view reports a malformed object, and keeps its last version.
        with contextlib.suppress(*MALFORMED):
            self._examine_state(known, await read_state(self._store, self._view.cluster_name))

    async def check_startup(self) -> None:
        """Run `startup_check` unless it has run. A frozen view needs it too, because the volumes may also be old."""
        async with self._checking_startup:
            if self.startup_check is not None:
                reason = await self.startup_check()
                if reason:
                    self._freeze_without_evidence(reason)
            self.startup_check = None

    def examine(self, kind: str, name: str, stored: Typed | None) -> None:
        """Freeze the view unless it may apply this version of an object. None means that the object is gone."""
        view = self._view
        if not self._has_view:
            return
        if kind == CLUSTER_STATE and name == view.cluster_name:
            self._examine_state(view.state, stored if isinstance(stored, ClusterState) else None)
        elif isinstance(stored, PartitionSet) and stored.topic_id not in view.purged_ids:
            self._freeze_if_evidence(evidence.against_slice(self._known_slice(name), stored))

    def _known_slice(self, name: str) -> PartitionSet | None:
        """Return the view's version of a slice, even if the store has lost that slice."""
        known = self._view.objects(PARTITION_SET).get(name)
        if isinstance(known, PartitionSet):
            return known
        lost = self._view.provenance.lost_slice(name)
        return PartitionSet.from_object(orjson.loads(lost)) if lost is not None else None

    def _on_change(self, change: Change) -> None:
        if isinstance(change.new, BrokerLease) and self._has_view:
            known = change.old if isinstance(change.old, BrokerLease) else None
            self._examine_lease(known, change.new)
        elif change.kind == ACCESS_RULES and change.new is None:
            self._rules_lost_at = asyncio.get_running_loop().time()

    # -- for the Lease keeper --

    def is_restored(self, stored: BrokerLease, own: BrokerLease) -> bool:
        """Return whether a stored Lease that names another holder comes from a backup.

        Another holder usually means that a successor has replaced this process, which must then exit. A restored Lease
        names an earlier process instead. It is recognized by an older stamp, and by having had no more changes of
        holder.
        """
        is_related = stored.uid == own.uid or stored.volume_id == own.volume_id
        return is_related and stored.transitions <= own.transitions and stored.stamp < self.stamp.confirmed

    def before_overwrite(self, stored: BrokerLease) -> None:
        """Examine this broker's stored Lease. Raises Unavailable if the volume is older, so that the Lease stays."""
        self._examine_own_lease(stored, self.stamp.confirmed)
        self.stamp.continue_from(stored)

    def complete(self, lease: BrokerLease) -> BrokerLease:
        """Return the Lease to write, with the fields that the guard maintains.

        These are the volume's stamp, the announcement of a frozen view, and the report of PartitionSets that have
        disappeared from the store.
        """
        stamp = self.stamp
        # A new volume continues the count of the Lease, so `value` can be ahead of the saved stamp. If the Lease paired
        # that value with this volume's id, the volume would look like an old copy after a crash. The id is therefore left
        # out until the value is saved. A volume without any stamp (0) never counts as old.
        volume_id = stamp.volume_id if stamp.saved in (0, stamp.value) else ""
        frozen = self._view.provenance.frozen
        return replace(
            lease, stamp=stamp.value, volume_id=volume_id, frozen=frozen, losses=self._loss_report()
        )

    def _loss_report(self) -> LossReport:
        state = self._view.state
        lost = self._view.provenance.served_slices()
        if state is None or not lost:
            return NO_LOSSES
        return LossReport.of(state.uid, lost, frozenset(state.abandoned_topic_ids))

    def after_write(self, lease: BrokerLease) -> None:
        """Record that the store has accepted this Lease, which lets the stamp advance.

        The first write also turns on the checks for a broker that started without a saved view. Unless the view is
        frozen, each write shows that the store is current, so the view can forget deleted AccessRules.
        """
        view = self._view
        self.stamp.confirm(lease.stamp)
        if not self._has_view:
            self._has_view = True
            self._examine_state(view.state, view.state)  # the first list may have shown a rollback
        if view.is_frozen:
            return
        keep_rules_until = self._rules_lost_at + _LOST_RULES_KEPT_S
        if view.cluster is not None and asyncio.get_running_loop().time() > keep_rules_until:
            view.forget_lost(ACCESS_RULES)

    # -- verdicts --

    def _examine_own_lease(self, stored: BrokerLease, confirmed: int) -> None:
        """Check whether the volume or the store is the older copy. Raises Unavailable if it is the volume.

        `confirmed` is the highest stamp that the Lease was known to have had before `stored` was read.
        """
        stamp = self.stamp
        proves_old_volume = stamp.saved != 0 and is_volume_older(stamp.volume_id, stamp.value, stored)
        if proves_old_volume and not self._is_volume_older:
            self._is_volume_older = True
            self._on_old_volume()
        if self._is_volume_older:
            raise Unavailable("this broker's volume is older than its Lease")
        if not self._has_view:
            return
        self._inherit_announcement(stored)
        if stored.stamp < confirmed:
            self._freeze_if_evidence(
                f"the Lease of broker {self._broker_id} has an earlier stamp than its volume"
            )

    def _inherit_announcement(self, stored: BrokerLease) -> None:
        """Take over the evidence of an incarnation that crashed before it saved its frozen view."""
        announced = stored.frozen
        frozen = self._view.provenance.frozen
        if announced is None or stored.volume_id != self.stamp.volume_id or announced.era != self._era:
            return
        if frozen is None or frozen.evidence < announced.evidence:
            self._freeze(FrozenView(announced.era, announced.reason, announced.evidence))

    def _examine_lease(self, known: BrokerLease | None, stored: BrokerLease) -> None:
        """Freeze if any broker's Lease has gone back, or if its holder announces a frozen view."""
        self._freeze_if_evidence(evidence.against_lease(known, stored))
        if stored.frozen is not None and stored.held and stored.frozen.era >= self._era:
            self._freeze_without_evidence(stored.frozen.reason)

    def _examine_state(self, known: ClusterState | None, stored: ClusterState | None) -> None:
        """Freeze if the ClusterState has gone back, or shows a rollback that this broker has not taken part in."""
        recovery = recovery_of(stored)
        if recovery.is_frozen or recovery.era > self._era:
            self._freeze_without_evidence("the ClusterState shows a recovery")
        self._freeze_if_evidence(evidence.against_state(known, stored))

    @property
    def _era(self) -> int:
        return recovery_of(self._view.state).era

    def _freeze_without_evidence(self, reason: str) -> None:
        """Freeze for a rollback that this broker has not detected itself, unless the view is frozen already."""
        if not self._view.is_frozen:
            self._freeze(FrozenView(self._era, reason))

    def _freeze_if_evidence(self, reason: str) -> None:
        """Act on the result of a comparison. An empty `reason` means that the comparison found nothing."""
        if not reason:
            return
        frozen = self._view.provenance.frozen
        if frozen is None:
            self._freeze(FrozenView(self._era, reason, Evidence.DIRECT))
        elif frozen.evidence is Evidence.NONE:
            # The view froze without evidence. Once it has `versions`, it was compared in full with the store, and that
            # comparison found nothing. The new evidence then comes from a second restore, and ranks lower.
            strength = Evidence.LATER if frozen.versions else Evidence.DIRECT
            self._freeze(replace(frozen, reason=reason, evidence=strength))

    def _freeze(self, frozen: FrozenView) -> None:
        if not self._view.is_frozen:
            logger.warning(
                "serving from the last known cluster state until the store is recovered: %s", frozen.reason
            )
        self._view.freeze(frozen)
        self.has_frozen.set()
