"""A broker is slow or cut from its peers for long enough to be demoted, while the other features and faults continue."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.schedule import BROKERS, Step
from tests.simulation.sickness import sick

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.simulation.combined.checks import Finding

# The other sicknesses stall the disk or end the Lease with the simulator's short timeouts.
_SICKNESSES = ("volume-125ms", "slow-links", "cut", "cannot-connect", "one-link-cut")


class SickBrokers(Feature):
    """Adds the fault. The other features check the records, and the cluster recovers only if the broker returns."""

    counts = ("demotions",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Give a third of the schedules without a rollback a sick broker, early enough for a demotion."""
        if rng.random() < 1 / 3 and not draft.rollbacks:
            details = {"node": rng.randrange(BROKERS), "how": rng.choice(_SICKNESSES), "lasts": 22.0}
            draft.steps.append(Step(round(rng.uniform(3, 6), 3), "sicken", details))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"sicken": self._sicken}

    async def _sicken(self, details: dict[str, Any]) -> None:
        if details["how"].startswith("volume"):
            self.journal.causes.note_disk_fault(details["node"])
        with sick(details["how"], self.world.cluster.node(details["node"])):
            await asyncio.sleep(details["lasts"])

    def pending(self) -> Iterable[Finding]:
        """Wait until no broker is demoted or about to be."""
        cluster = self.world.cluster
        if cluster.demoted_id is not None:
            yield "stuck", f"broker {cluster.demoted_id} is still demoted"
        for node in cluster.nodes:
            if node.ready and node.broker.slowness.slow_peers:
                yield "stuck", f"{node.host} still reports {node.broker.slowness.slow_peers}"

    def check(self) -> Iterable[Finding]:
        """Count the demotions."""
        for _ in range(self.world.cluster.demotion_count):
            self.journal.count("demotions")
        return ()
