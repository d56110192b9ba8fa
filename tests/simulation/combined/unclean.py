"""A topic that loses acknowledged records in unclean elections, so that new records take their offsets.

Only the share group reads it. The checks of the other features assume that no record is lost.
"""

import asyncio
import random
from typing import Any

from tests.simulation.combined.clients import write_side_topic
from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.schedule import Step

UNCLEAN = "u"
_CONFIG = {
    "min.insync.replicas": "1",
    "unclean.leader.election.enable": "true",
    "remote.storage.enable": "false",
}


class Unclean(Feature):
    """Adds the topic to some schedules. `Shares` checks its records."""

    counts = ("share offsets reused",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw one or two elections."""
        if rng.random() < 0.3:
            draft.steps.append(Step(0.5, "create-unclean-topic", {}))
            for _ in range(rng.choice((1, 1, 2))):
                details = {"alone": round(rng.uniform(4, 8), 3), "down": round(rng.uniform(1, 4), 3)}
                draft.add_step(rng, "elect-unclean", details)

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"create-unclean-topic": self._create_topic, "elect-unclean": self._elect}

    async def _create_topic(self, _: dict[str, Any]) -> None:
        self.journal.unclean.add(UNCLEAN)
        self.world.side_topics.append(UNCLEAN)
        await self.world.cluster.create_topic(UNCLEAN, 1, 2, _CONFIG)
        client = self.world.new_client("unclean", 0)
        client.process.spawn(write_side_topic(client, self.world.history, UNCLEAN))

    async def _elect(self, details: dict[str, Any]) -> None:
        """Block the fetches of the leader's only follower, and then kill the leader.

        The leader still reaches the share coordinator, so it stores the state of records that the follower lacks.
        """
        cluster = self.world.cluster
        state = next((partition.state for partition in self.world.live_partitions([UNCLEAN])), None)
        if state is None or state.leader < 0:
            return
        leader = cluster.node(state.leader)
        followers = [cluster.node(one).host for one in state.replicas if one != leader.id]
        for host in followers:
            cluster.network.cut_requests(host, leader.host)
        try:
            await asyncio.sleep(details["alone"])
            leader.kill()
        finally:
            for host in followers:
                cluster.network.heal_requests(host, leader.host)
        await asyncio.sleep(details["down"])
        leader.start()
