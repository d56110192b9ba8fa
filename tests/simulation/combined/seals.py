"""One broker requests seals as if its volume were filling up. `Tiering`, `Records` and `Restore` check the records."""

import asyncio
import random
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.feature import Action, Draft, LastingFeature
from tests.simulation.combined.tiering import TIERED
from tests.simulation.schedule import BROKERS

from strandline_broker.log.housekeeping import sealing
from strandline_broker.server.disk_space import CHECK_INTERVAL_S


class Seals(LastingFeature):
    """Requests a seal of the tiered topic once a second, from its leader or from a follower."""

    counts = ("seals requested",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw at most one period of requests."""
        if rng.random() < 0.2:
            draft.add_step(rng, "request-seals", {"node": rng.randrange(BROKERS), "times": rng.randint(2, 8)})

    def patches(self) -> list[Patch]:
        """Lower the minimum size of a seal, because simulated segments are far smaller."""
        has_requests = any(step.kind == "request-seals" for step in self.world.schedule.steps)
        return [(sealing, "MIN_SEAL_BYTES", 1)] if has_requests else []

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"request-seals": self.lasting(self._request_seals)}

    async def _request_seals(self, details: dict[str, Any]) -> None:
        node = self.world.cluster.node(details["node"])
        for _ in range(details["times"]):
            broker = node.broker if node.ready else None
            partition = broker.replicas.find(TIERED, 0) if broker is not None else None
            if broker is not None and partition is not None:
                sizes = [sealing.measure_log(partition.log)]
                for log, offset in sealing.plan_seals(sizes, room_bytes=0, volume_bytes=0).items():
                    broker.replication.request_seal(log, offset)
                    self.journal.count("seals requested")
            await asyncio.sleep(CHECK_INTERVAL_S)
