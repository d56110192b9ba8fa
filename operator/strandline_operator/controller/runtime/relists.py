"""Lists objects from the store again whenever a lagging watch could cause a wrong decision.

| when | why the watches cannot be trusted | what is listed |
|---|---|---|
| every pass after a rollback | they may hang | the Cluster and its ClusterState |
| once in each new era | they may have missed the write-back | the Cluster, Topics, PartitionSets and Rebalances |
| once after a restore | watches of different kinds are not ordered | PartitionSets and Topics |
| a topic newly looks lost | its PartitionSet may only be late | PartitionSets and the ClusterState |

If a list fails, the method raises Unavailable and records nothing, so the next pass lists again.
"""

from strandline_cluster.lifecycle.recovery import is_store_older, recovery_of
from strandline_cluster.model import CLUSTER, CLUSTER_STATE, PARTITION_SET, REBALANCE, TOPIC
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.bucket.restore import is_restored
from strandline_operator.controller.decisions import Decision
from strandline_operator.controller.runtime.tenant_watches import TenantWatches


class Relists:
    """Remembers which lists one controller has made, and makes those that are due."""

    def __init__(self, view: ClusterView, tenants: TenantWatches) -> None:
        self._view = view
        self._tenants = tenants
        self.listed_era = 0
        """The era in which all objects were last listed."""
        # Whether the store was older than the brokers' state in the previous pass.
        self._was_recovering = False
        # Whether the Topics and PartitionSets were listed after the restore from the bucket had completed.
        self._has_listed_restore = False
        # The names of the lost topics that a list has confirmed.
        self._listed_losses: frozenset[str] = frozenset()

    async def list_for_recovery(self) -> bool:
        """List during and after a recovery. Return whether a recovery that the previous pass saw has begun a new era."""
        view = self._view
        if is_store_older(view.state, view.leases):
            await self._list(CLUSTER, CLUSTER_STATE)
        era = recovery_of(view.state).era
        is_new_era = era != self.listed_era
        if is_new_era:
            await self._list_all()
            self.listed_era = era
        has_recovered = is_new_era and self._was_recovering
        self._was_recovering = is_store_older(view.state, view.leases)
        return has_recovered

    async def _list_all(self) -> None:
        # The watches outside the Cluster's namespace stop here, and this pass starts them again with new lists.
        self._tenants.follow_namespaces(is_needed=False)
        self._tenants.follow_tenants("", ())
        await self._list(CLUSTER, TOPIC, PARTITION_SET)
        if self._view.follows(REBALANCE):
            await self._list(REBALANCE)
        self._view.forget_lost(PARTITION_SET)  # Only the brokers know what a recovery has left out.

    async def list_after_restore(self) -> bool:
        """List once after a restore has completed, and return whether this call did so.

        A Topic that missed its PartitionSets would adopt nothing, and a Topic that the restore has replaced would apply
        its old settings.
        """
        if self._has_listed_restore or not is_restored(self._view.state):
            return False
        await self._list(PARTITION_SET, TOPIC)
        self._has_listed_restore = True
        return True

    async def list_for_new_losses(self, decision: Decision) -> bool:
        """Confirm newly lost PartitionSets with a list, and return whether the decision must be discarded.

        A PartitionSet that a slow watch has not delivered looks the same as a lost one. The first decision that shows a
        loss is therefore not applied. If the loss is real, the next pass finds it again and reports it.
        """
        lost = frozenset(decision.cache.losses)
        has_new_loss = not lost <= self._listed_losses
        if has_new_loss:
            await self._list(PARTITION_SET, CLUSTER_STATE)
        if lost or decision.quiet:  # A decision about urgent elections does not look for losses.
            self._listed_losses = lost
        return has_new_loss

    async def _list(self, *kinds: str) -> None:
        for kind in kinds:
            if not await self._view.refresh(kind):
                raise Unavailable(f"the {kind} objects cannot be listed")
