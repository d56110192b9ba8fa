"""PartitionSets disappear from the store, and an administrator accepts the write-back.

Faults and clients continue meanwhile, but the other features' changes to the store wait. `Records` checks that no
acknowledged record is missing afterwards. In every schedule without a loss or a rollback, the status must report none.
See docs/design/cluster.md#lost-objects.
"""

import asyncio
import random
import re
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, LastingFeature, World
from tests.virtual.store import MemoryStore

from strandline_cluster.lifecycle.recovery import is_store_older, recovery_of
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER, PARTITION_SET, PartitionSet
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from strandline_cluster.stores.patches import swap_annotation

if TYPE_CHECKING:
    from strandline_cluster.model import Object

RULE = "lost partitions"
_OFFER = re.compile(rf"{re.escape(ANNOTATION_ACCEPT)}=(write-back-\w+)")
_POLL_S = 0.25
# A status is written at most every 15 s, and a controller may have to take over first.
_REPORT_WITHIN_S = 40.0
_LONG_FAULT_S = 60.0


def _loss_message(cluster: Object) -> str:
    conditions = cluster.get("status", {}).get("conditions", ())
    return next((entry["message"] for entry in conditions if entry["type"] == "PartitionsLost"), "")


class LostSets(LastingFeature):
    """Loses the PartitionSets of one to three topics in a fifth of the schedules."""

    counts = ("partition sets lost", "partition sets written back")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._lost_names: set[str] = set()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the topics. The write-back needs all brokers, so a schedule with a long fault loses nothing."""
        has_long_fault = any(step.details.get("lasts", 0) >= _LONG_FAULT_S for step in draft.steps)
        if draft.rollbacks or has_long_fault or rng.random() >= 0.2:
            return
        names = [*(topic.name for topic in draft.topics), CONSUMER_OFFSETS, TRANSACTION_STATE]
        details = {"topics": rng.sample(names, rng.randint(1, 3)), "restart_controller": rng.random() < 0.5}
        draft.add_step(rng, "lose-partition-sets", details)

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"lose-partition-sets": self.lasting(self._lose_and_write_back)}

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Check that the status reports no loss without a cause."""
        if kind != CLUSTER or new is None or self._lost_names or "store" in self.journal.rolled_back:
            return
        if message := _loss_message(new):
            self.journal.violation(RULE, f"nothing was lost, but the status says: {message}")

    async def _lose_and_write_back(self, details: dict[str, Any]) -> None:
        cluster = self.world.cluster
        while not self._have_brokers_saved_the_store():
            await asyncio.sleep(_POLL_S)
        lost = [
            part
            for part in cluster.partition_sets()
            if part.topic_name in details["topics"] and part.topic_name not in self.journal.deletable
        ]
        if not lost:
            return
        cluster.accepts_changes.clear()
        for part in lost:
            self.world.topic_name(part.topic_id)  # remembers the name that the store is about to lose
            self._lost_names.add(part.topic_name)
            cluster.server.delete_if(PARTITION_SET, part.name, part.uid, ())
        self.journal.count("partition sets lost", len(lost))
        self.journal.event(f"-- lost: {sorted(self._lost_names)}")
        for host in cluster.controllers:
            if details["restart_controller"] and host.process is not None:
                host.kill()
                host.start()
        if incident := await self._await_offer(lost):
            await self._write_back(incident, lost)
        cluster.accepts_changes.set()
        self.world.grant_read([])

    def _have_brokers_saved_the_store(self) -> bool:
        """Whether two brokers have a current copy, so that one survives a wiped volume, and no suspension has begun."""
        cluster = self.world.cluster
        if cluster.suspension.phase or cluster.server.get(CLUSTER, cluster.name)["spec"].get("suspended"):
            return False
        names = {part.name for part in cluster.partition_sets()}
        brokers = (node.broker for node in cluster.nodes if node.ready)
        saved = [
            broker
            for broker in brokers
            if broker.replica_manager._persisted_version == broker.view.version
            and broker.view.objects(PARTITION_SET).keys() >= names
        ]
        return len(saved) > 1

    async def _await_offer(self, lost: list[PartitionSet]) -> str:
        """Return the incident once the status counts and names all lost partitions, or an empty string if it does not."""
        cluster = self.world.cluster
        count, healed_s = sum(len(part.partitions) for part in lost), 0.0
        while healed_s < _REPORT_WITHIN_S:
            obj = cluster.server.get(CLUSTER, cluster.name)
            message, status = _loss_message(obj), obj["status"]
            is_unready = any(
                (entry["type"], entry["status"]) == ("Ready", "False") for entry in status["conditions"]
            )
            is_named = self._lost_names <= set(re.split("[ ,]+", message.partition(" no longer")[0]))
            if is_unready and is_named and status["offline"] >= count and (offer := _OFFER.search(message)):
                return offer[1]
            await asyncio.sleep(_POLL_S)
            healed_s += _POLL_S if self.world.is_healed else 0.0
        self.journal.violation(RULE, f"the status does not report the loss of {sorted(self._lost_names)}")
        return ""

    async def _write_back(self, incident: str, lost: list[PartitionSet]) -> None:
        cluster = self.world.cluster
        self.journal.causes.is_write_back_accepted = True
        self.journal.event(f"-- accepts {incident}")
        obj = cluster.server.get(CLUSTER, cluster.name)
        await swap_annotation(MemoryStore(cluster.server), CLUSTER, obj, ANNOTATION_ACCEPT, incident)
        while not recovery_of(cluster._state()).era or is_store_older(cluster._state(), cluster.leases()):
            await asyncio.sleep(_POLL_S)
        if missing := {part.name for part in lost} - {part.name for part in cluster.partition_sets()}:
            self.journal.violation(RULE, f"the write-back has left out {sorted(missing)}")
        if recovery_of(cluster._state()).is_held:
            self.journal.violation(RULE, "the write-back has taken the store for an older one")
        self.journal.count("partition sets written back", len(lost))
