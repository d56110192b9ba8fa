"""A broker's part in undoing a rollback of the cluster store (docs/design/cluster.md#the-newest-view-is-written-back).

`rollback.guard` freezes a broker's view when the store turns out to be an older copy. The controller then runs a recovery,
and publishes its incident and phase in the ClusterState. Each frozen broker takes these steps:

1. It compares its whole view with the store, to find evidence of the rollback.
2. It *announces* in its Lease how new its view is. The controller chooses the brokers with the newest views as
   donors.
3. If it is a donor, it writes its objects back to the store (`rollback.write_back`). If only some PartitionSets were
   lost, every broker writes its copies of those instead (`rollback.lost_write_back`).
4. It waits for the last write, which starts a new era.
5. If it may have acted on the restored store, it gives up the records that contradict the recovered state
   (`rollback.histories`).
6. It *thaws* its view, which applies all of the store's objects in one step and follows the store again.

The participant polls the ClusterState, because a watch of a restored store may hang. Every step is repeatable.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import orjson

from strandline_broker.membership.lease_keeper import LeaseKeeper, LeaseLost
from strandline_broker.rollback.histories import overruled_logs
from strandline_broker.rollback.lost_write_back import progress_of, write_lost_slices
from strandline_broker.rollback.reads import read_state
from strandline_broker.rollback.write_back import WriteBack
from strandline_cluster.model import (
    LEASE,
    PARTITION_SET,
    WRITTEN_BACK_KINDS,
    ClusterState,
    Evidence,
    FrozenView,
    LostPhase,
    PartitionSet,
    RecoveryPhase,
)
from strandline_cluster.stores.store import ClusterStore, StoreError, Unavailable
from strandline_cluster.views.lazy_partitions import in_steps
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.rollback.guard import StoreGuard
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

POLL_INTERVAL_S: Final = 0.5
# The most polls per second from all brokers together. In a large cluster, each broker therefore polls less often.
_MAX_POLLS_PER_S: Final = 50
# The most characters of an error message that a broker publishes in its Lease.
_MAX_ERROR_LENGTH: Final = 300


class Participant:
    """The task that takes a frozen view through a write-back. `stop_process` makes the broker exit."""

    def __init__(
        self,
        *,
        cluster_id: str,
        store: ClusterStore,
        view: ClusterView,
        guard: StoreGuard,
        keeper: LeaseKeeper,
        manager: ReplicaManager,
        clock: Clock,
        stop_process: Callable[[str], None],
    ) -> None:
        self._broker_id = keeper.lease.broker_id
        self._cluster_id = cluster_id
        self._store = store
        self._view = view
        self._guard = guard
        self._keeper = keeper
        self._manager = manager
        self._clock = clock
        self._stop_process = stop_process

    async def run(self) -> None:
        """Take part in each write-back, until cancelled or until a successor holds the Lease."""
        with contextlib.suppress(LeaseLost):
            while True:
                self._guard.has_frozen.clear()
                await self._run_until_thawed()
                await self._guard.has_frozen.wait()

    async def _run_until_thawed(self) -> None:
        write_back = WriteBack(self._broker_id, self._store, self._view, self._clock)
        while self._view.is_frozen:
            await self._announce()
            try:
                await self._act_on_phase(write_back)
            except (StoreError, KafkaError, OSError) as error:
                self._note_error(str(error)[:_MAX_ERROR_LENGTH])
            else:
                self._note_error("")
            await self._announce()
            await asyncio.sleep(max(POLL_INTERVAL_S, len(self._view.leases) / _MAX_POLLS_PER_S))

    @property
    def _frozen(self) -> FrozenView:
        """The description of the frozen view. To change it, pass a modified copy to `ClusterView.freeze`."""
        frozen = self._view.provenance.frozen
        assert frozen is not None, "only this task thaws the view"
        return frozen

    def _note_error(self, error: str) -> None:
        """Record why the last step failed, for the next announcement. An empty string means that it succeeded."""
        if self._view.is_frozen and error != self._frozen.error:
            if error:
                logger.warning("a step of the recovery failed; retrying: %s", error)
            self._view.freeze(replace(self._frozen, error=error))

    async def _announce(self) -> None:
        """Write the Lease if it does not show the current `FrozenView`. The guard adds that to every write."""
        if self._keeper.lease.frozen != self._view.provenance.frozen:
            await self._keeper.update()

    async def _act_on_phase(self, write_back: WriteBack) -> None:
        """Do what the current phase in the ClusterState requires of this broker.

        Raises StoreError, and KafkaError or OSError if an overruled log cannot be changed.
        """
        if not self._frozen.versions:  # only `_describe_view` sets them, so it has not completed yet
            await self._describe_view()
        state = await read_state(self._store, self._view.cluster_name)
        if state is None:
            return
        recovery = state.recovery
        if recovery.is_frozen:
            self._view.freeze(replace(self._frozen, incident=recovery.incident))
            if recovery.phase is RecoveryPhase.WRITING:
                await write_back.write_due_kind(recovery, self._frozen)
            elif recovery.lost_phase is LostPhase.WRITING:
                await self._write_lost(recovery.incident)
        elif recovery.era > self._frozen.era:
            await self._thaw(state)

    async def _write_lost(self, incident: str) -> None:
        if self._frozen.wrote_lost_in == incident:
            return
        has_written = await write_lost_slices(self._store, self._view, incident)
        if has_written:
            self._view.freeze(replace(self._frozen, wrote_lost_in=incident))

    async def _describe_view(self) -> None:
        """Compare the whole view with the store, and record what the controller needs in order to choose the donors.

        A broker that froze only because of another broker's announcement may find evidence of its own here, which makes
        it a possible donor. The description has the view's resource versions, and the brokers for which the controller
        must wait. Among views with the same digest of their PartitionSets, `lost_epochs` shows which has the newest
        copies of lost ones.
        """
        view = self._view
        await self._list_leases()
        await self._guard.check()
        if self._frozen.evidence is Evidence.NONE:
            listing = await view.list_all()
            for part in listing.partition_sets():
                self._guard.examine(PARTITION_SET, part.name, part)

        brokers: set[int] = set()
        slices_digest = 0
        async for part in in_steps(view.partition_sets()):
            brokers.update(*(state.replicas for state in part.partitions))
            # XOR makes the digest independent of the order of the PartitionSets.
            slices_digest ^= _digest_of(part)
        lost_epochs = 0
        lost_objects = map(orjson.loads, view.provenance.lost(PARTITION_SET))
        async for part in in_steps(map(PartitionSet.from_object, lost_objects)):
            brokers.update(*(state.replicas for state in part.partitions))
            lost_epochs += sum(progress_of(part))
        view.freeze(
            replace(
                self._frozen,
                versions={kind: view.version_of(kind) for kind in WRITTEN_BACK_KINDS},
                brokers=tuple(sorted(brokers)),
                cluster_id=self._cluster_id,
                slices_digest=f"{slices_digest:016x}",
                lost_epochs=lost_epochs,
            )
        )

    async def _list_leases(self) -> None:
        if not await self._view.refresh(LEASE):
            raise Unavailable("the Leases cannot be listed")

    async def _thaw(self, state: ClusterState) -> None:
        """Follow the store again, after a write-back has started the new era in `state`."""
        view = self._view
        known = view.state
        if known is not None and known.cluster_id not in ("", state.cluster_id):
            self._stop_process(
                f"the volume belongs to cluster {known.cluster_id}, but the store now has {state.cluster_id}; "
                "attach this broker's own volume, or an empty one"
            )
            return
        await self._list_leases()
        listing = await view.list_all()
        # The stored Lease may still have an old stamp, which the guard would take as evidence of another rollback.
        # A renewal writes the current stamp.
        await self._keeper.update()
        current = await read_state(self._store, view.cluster_name)
        if current is None or current.recovery != state.recovery:
            return  # the listing may not belong to `state`, so the next step starts again
        recovery = state.recovery
        if self._broker_id not in recovery.witnesses:
            logs = overruled_logs(
                self._broker_id, view.partition_sets(), listing.partition_sets(), recovery.witnesses
            )
            await self._manager.overrule(truncate=logs.truncate, set_aside=logs.set_aside)
        view.thaw(listing, is_history_chosen=recovery.is_chosen)
        logger.info("the cluster store is current again after recovery %s", recovery.incident)


def _digest_of(part: PartitionSet) -> int:
    """Return 64 bits that identify this version of a slice."""
    version = f"{part.name} {progress_of(part)}"
    return int.from_bytes(hashlib.blake2b(version.encode(), digest_size=8).digest())
