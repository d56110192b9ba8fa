"""Reassignments, preferred leader elections and scaling."""

import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import FIRST_STEP_S, LAST_STEP_S, Action, Draft, Feature
from tests.simulation.rack_fetcher import FOLLOWER_READS, rack_of
from tests.simulation.schedule import BROKERS, Step

from strandline_cluster.model import PARTITION_SET, REBALANCE, PartitionSet, Rebalance

if TYPE_CHECKING:
    from strandline_cluster.model import Object

RACK_RULE = "plan gives up a rack"
_MACHINES = BROKERS + 1


class Moves(Feature):
    """Moves the replicas of the topics that earlier features have drawn."""

    counts = ("replicas moved", "brokers added", "brokers removed")

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Add a fourth broker to half of the schedules, and remove it from half of those."""
        if rng.random() < 0.5:
            draft.machines = _MACHINES
            added_at = round(rng.uniform(FIRST_STEP_S, 10), 3)
            draft.steps.append(Step(added_at, "scale", {"brokers": _MACHINES}))
            if rng.random() < 0.5:
                removed_at = round(rng.uniform(added_at + 6, LAST_STEP_S), 3)
                draft.steps.append(Step(removed_at, "scale", {"brokers": BROKERS}))
        for _ in range(rng.randint(1, 4)):
            brokers = rng.sample(range(_MACHINES), _MACHINES)
            details = {
                "topic": rng.choice(draft.topics).name,
                "brokers": brokers,
                "count": rng.choice((2, 3, 3)),
            }
            draft.add_step(rng, "move", details)
        if rng.random() < 0.4:
            draft.add_step(rng, "elect-preferred", {})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"move": self._move}

    async def _move(self, details: dict[str, Any]) -> None:
        """Reassign partition 0 to the first `count` of the given brokers that belong to the cluster."""
        present = {node.id for node in self.world.cluster.nodes if node.in_use}
        replicas = [broker for broker in details["brokers"] if broker in present][: details["count"]]
        await self.world.admin.reassign({"topic": details["topic"], "partition": 0, "replicas": replicas})

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Check the plans, and count the moves."""
        if old is None or new is None:
            return
        if kind == REBALANCE and Rebalance.from_object(old).plan is None:
            self._check_racks(Rebalance.from_object(new))
        elif kind == PARTITION_SET:
            self._count_moved(old, new)

    def _check_racks(self, rebalance: Rebalance) -> None:
        """Check that no move of a new plan costs a rack. Every rack remains, because only the fourth broker leaves."""
        if not FOLLOWER_READS.items() <= self.world.schedule.settings.items():
            return
        for move in rebalance.plan or ():
            required = min(len(set(map(rack_of, move.before))), len(move.after))
            if len(set(map(rack_of, move.after))) < required:
                self.journal.violation(
                    RACK_RULE, f"{move.topic}-{move.partition}: {move.before} to {move.after}"
                )

    def _count_moved(self, old: Object, new: Object) -> None:
        """Count the replicas that a finished reassignment has added."""
        if not any(state.get("adding") for state in old["spec"]["partitions"]):
            return
        before, after = PartitionSet.from_object(old), PartitionSet.from_object(new)
        for was, state in zip(before.partitions, after.partitions, strict=False):
            self.journal.count(
                "replicas moved", len(set(was.adding) & set(state.replicas) - set(state.adding))
            )
