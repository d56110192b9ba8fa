"""A topic that a Kafka client creates, that a manifest takes over, and whose Topic is then renamed in Git.

Every declared Topic has `deletionPolicy: Delete`, and yet the topic must never be deleted. The steps write to the store
directly, so no fault can stretch the time between a prune and the apply of the new name.
"""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, LastingFeature, World
from tests.simulation.schedule import BROKERS

from strandline_broker.api.topics import new_topic_object
from strandline_cluster.model import PARTITION_SET, TOPIC, new_object

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

RULE = "renamed topic lost"
RENAMED = "r_r"
_CONFIG = {"remote.storage.enable": "false"}
_TRACKED = {"argocd.argoproj.io/tracking-id": "simulation"}
_CREATION_WAIT_S = 5.0
_POLL_S = 0.1


class Renames(LastingFeature):
    """Moves one topic through several Topic objects. All renames together take less than the wait for an heir."""

    counts = ("topics taken over", "topics renamed")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._declared = ""
        """The name of the Topic in Git, or an empty string before the takeover."""

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the order of each rename, and the pause before each write. A restored store would undo the steps."""
        if "store" not in draft.rollbacks and rng.random() < 0.4:
            details = {
                "prune_first": [rng.random() < 0.6 for _ in range(rng.randint(1, 2))],
                "pause": round(rng.choice((rng.uniform(0, 0.1), rng.uniform(0.5, 2))), 3),
            }
            draft.add_step(rng, "rename-topic", details)

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"rename-topic": self.lasting(self._take_over_and_rename)}

    async def _take_over_and_rename(self, details: dict[str, Any]) -> None:
        if not await self._create_as_client():
            return
        self._declare("r-0")
        self.journal.count("topics taken over")
        for number, prunes_first in enumerate(details["prune_first"], 1):
            old, new = self._declared, f"r-{number}"
            steps = [(self._prune, old), (self._declare, new)]
            for write, name in steps if prunes_first else reversed(steps):
                await asyncio.sleep(details["pause"])
                write(name)
            self.journal.count("topics renamed")

    async def _create_as_client(self) -> bool:
        """Create the topic as a broker does. Return False if faults delay that."""
        cluster = self.world.cluster
        obj = new_topic_object(
            cluster.name, "r-client", RENAMED, partitions=1, replicas=BROKERS, config=_CONFIG
        )
        cluster.server.create(TOPIC, obj)
        for _ in range(round(_CREATION_WAIT_S / _POLL_S)):
            await asyncio.sleep(_POLL_S)
            if any(slice_.topic_name == RENAMED for slice_ in cluster.partition_sets()):
                return True
        return False

    def _declare(self, name: str) -> None:
        cluster = self.world.cluster
        spec = {
            "clusterRef": {"name": cluster.name},
            "topicName": RENAMED,
            "replicas": BROKERS,
            "config": _CONFIG,
            "deletionPolicy": "Delete",
        }
        cluster.server.create(TOPIC, new_object(TOPIC, name, spec, annotations=_TRACKED))
        self._declared = name
        self.journal.event(f"Topic {name} declares {RENAMED}")

    def _prune(self, name: str) -> None:
        server = self.world.cluster.server
        server.delete_if(TOPIC, name, server.get(TOPIC, name)["metadata"]["uid"], [])
        self.journal.event(f"Topic {name} is pruned")

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """The topic is never hidden."""
        spec = new["spec"] if kind == PARTITION_SET and new is not None else {}
        if spec.get("topicName") == RENAMED and spec.get("deleting"):
            self.journal.violation(RULE, f"{RENAMED} is deleted, although Git declares it")

    def pending(self) -> Iterator[Finding]:
        """Only the Topic in Git may remain."""
        yield from super().pending()
        objects, _ = self.world.cluster.server.list_objects(TOPIC)
        names = [obj["metadata"]["name"] for obj in objects if obj["spec"].get("topicName") == RENAMED]
        if self._declared and names != [self._declared]:
            yield "stuck", f"{RENAMED} has the Topics {names} instead of {self._declared}"
