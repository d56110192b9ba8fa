"""Sends DeleteRecords while a restore point waits for an open transaction, so that the writer abandons its attempt.

`Points` checks that later points cover every partition, and that a restore has the records that the point promised.
"""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.combined.points import INTERVAL
from tests.simulation.combined.tiering import TIERED

from strandline_broker.backup import participant
from strandline_broker.backup.cuts.attempt import BlockedDeletionError
from strandline_broker.backup.points import partitions as point_partitions
from strandline_broker.backup.points.attempt import PointAttempt

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch

STEP = "delete-during-points"
_POLL_S = 0.05


class BlockedDeletions(Feature):
    """Deletes the oldest record of the tiered topic during each attempt, for a while."""

    counts = ("points postponed for DeleteRecords",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Add the step to some of the schedules with frequent points."""
        if INTERVAL in draft.settings and rng.random() < 0.3:
            draft.add_step(rng, STEP, {"lasts": 12.0})

    def patches(self) -> list[Patch]:
        """Count the abandoned attempts, and shorten the waits, because simulated transactions are brief."""
        if all(step.kind != STEP for step in self.world.schedule.steps):
            return []
        collect = PointAttempt._collect

        async def counted(attempt: PointAttempt) -> None:
            try:
                await collect(attempt)
            except BlockedDeletionError:
                self.journal.count("points postponed for DeleteRecords")
                raise

        return [
            (PointAttempt, "_collect", counted),
            (point_partitions, "MAX_BLOCKED_DELETION_S", 0.0),
            (participant, "COLLECT_WAIT_S", 0.1),
        ]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {STEP: self._delete_during_points}

    async def _delete_during_points(self, details: dict[str, Any]) -> None:
        loop = self.world.cluster.loop
        deadline = loop.time() + details["lasts"]
        while loop.time() < deadline and not self.world.is_healed:
            for partition in list(self.world.live_partitions({TIERED})):
                leader = partition.leader
                if leader is None or leader.tier is None or leader.tier.frozen_at is None:
                    continue
                if leader.log_start_offset < leader.last_stable_offset:
                    await self.world.admin.delete_below(partition.name, leader.log_start_offset + 1)
            await asyncio.sleep(_POLL_S)
