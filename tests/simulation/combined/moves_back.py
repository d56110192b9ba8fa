"""Two moves in quick succession: the first drops a follower whose watch lags, and the second adds it again."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import FIRST_STEP_S, LAST_STEP_S, Action, Draft, Feature
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.replica.purging import ReplicaPurger
from strandline_cluster.partitions.transitions import is_reassigning

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.feature import LivePartition, World

RULE = "in-sync replica deleted"
_BETWEEN_MOVES_S = 0.5


def steps(at: float, topic: str, node: int, lag_s: float) -> tuple[Step, Step]:
    """Return the steps that move partition 0 of a topic off a broker and back, while its watch lags."""
    lag = {"host": f"broker-{node}", "lag": lag_s, "lasts": round(lag_s + 2, 3)}
    return Step(at, "watch-lag", lag), Step(round(at + 0.1, 3), "move-back", {"topic": topic, "node": node})


class MovesBack(Feature):
    """Checks that the follower does not delete its log after it has rejoined the ISR."""

    counts = ("replicas moved back",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._topics: set[str] = set()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Add the moves to a third of the schedules. A restored store may list a deleted replica, so rollbacks get none."""
        if not draft.rollbacks and rng.random() < 1 / 3:
            at = round(rng.uniform(FIRST_STEP_S, LAST_STEP_S - 1), 3)
            lag_s = round(rng.uniform(1.0, 4.0), 3)
            draft.steps.extend(steps(at, rng.choice(draft.topics).name, rng.randrange(BROKERS), lag_s))

    def patches(self) -> list[Patch]:
        """See `Feature.patches`."""
        delete = ReplicaPurger._delete_former_replicas

        def checked(purger: ReplicaPurger, taken_over: list[Any]) -> bool:
            for replica in taken_over:
                topic_id, index = replica.key
                label = self.journal.label(self.world.topic_name(topic_id), topic_id.bytes)
                self._check_deletion(purger._broker_id, (label, index))
            return delete(purger, taken_over)

        return [(ReplicaPurger, "_delete_former_replicas", checked)]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"move-back": self._move_back}

    async def _move_back(self, details: dict[str, Any]) -> None:
        topic, node = details["topic"], details["node"]
        partition = next(self.world.live_partitions([topic]), None)
        if partition is None or not _can_spare(partition, node):
            return
        self._topics.add(topic)
        others = [broker_id for broker_id in partition.state.replicas if broker_id != node]
        await self.world.admin.reassign({"topic": topic, "partition": 0, "replicas": others})
        await asyncio.sleep(_BETWEEN_MOVES_S)
        await self.world.admin.reassign({"topic": topic, "partition": 0, "replicas": [*others, node]})
        self.journal.count("replicas moved back")

    def _check_deletion(self, broker_id: int, log: tuple[str, int]) -> None:
        for partition in self.world.live_partitions(self._topics):
            if partition.log == log and broker_id in partition.state.isr_ids:
                self.journal.violation(RULE, f"broker {broker_id} deletes {log} in {partition.state}")


def _can_spare(partition: LivePartition, node: int) -> bool:
    """Return whether two replicas remain without this one, so that the schedule's other faults may still lose a volume."""
    state = partition.state
    return node in state.replicas and len(state.replicas) > 2 and not is_reassigning(state)
