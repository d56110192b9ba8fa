"""A Topic without `replicas`, which is applied while a broker is down and must grow to the default of three.

No client uses the topic. The checks of the other features show that its creation and growth disturb nothing.
"""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature, World

from strandline_cluster.model import PARTITION_SET, TOPIC, new_object
from strandline_cluster.partitions.default_replicas import BUILT_IN_FACTOR

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

BARE = "r"
_CONFIG = {"remote.storage.enable": "false"}
_POLL_S = 0.25


class DefaultReplicas(Feature):
    """Adds the topic to some schedules."""

    counts = ("topics below their default",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._is_applied = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the step, except in schedules that restore a backup, which may lack the Topic."""
        if not draft.rollbacks and rng.random() < 0.4:
            draft.add_step(rng, "apply-bare-topic", {"wait": 10.0, "delay": round(rng.uniform(0, 3), 3)})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"apply-bare-topic": self._apply}

    async def _apply(self, details: dict[str, Any]) -> None:
        """Apply the Topic `delay` seconds after a broker has gone down, or after `wait` seconds without an outage."""
        cluster, schedule = self.world.cluster, self.world.schedule
        if schedule.flush != "Fsync" or any(step.kind == "wipe" for step in schedule.steps):
            return  # The rules that allow such a loss assume topics that start with three replicas.
        for _ in range(int(details["wait"] / _POLL_S)):
            if any(node.in_use and not node.ready for node in cluster.nodes):
                break
            await asyncio.sleep(_POLL_S)
        await asyncio.sleep(details["delay"])
        spec = {"clusterRef": {"name": cluster.name}, "config": _CONFIG}
        await cluster.admin_store().create(TOPIC, new_object(TOPIC, BARE, spec))

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Check that the Topic's spec gets no `replicas`, and count a start with fewer than the default."""
        if new is None:
            return
        if kind == TOPIC and new["metadata"]["name"] == BARE:
            self._is_applied = True
            if "replicas" in new["spec"]:
                self.journal.violation("default not followed", f"the spec of {BARE} became {new['spec']}")
        elif kind == PARTITION_SET and old is None and new["spec"]["topicName"] == BARE:
            replicas = new["spec"]["partitions"][0]["replicas"]
            self.journal.count("topics below their default", len(replicas) < BUILT_IN_FACTOR)

    def pending(self) -> Iterator[Finding]:
        """Wait until the topic has all its replicas."""
        if not self._is_applied:
            return
        slices = self.world.cluster.partition_sets()
        replicas = next((part.partitions[0].replicas for part in slices if part.topic_name == BARE), ())
        if len(replicas) != BUILT_IN_FACTOR:
            yield "default not followed", f"{BARE} has the replicas {replicas}"
