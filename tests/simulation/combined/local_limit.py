"""Brokers reach their limit of small segments. `Tiering`, `BucketDamage`, `Records` and `Restore` check the records."""

import random
from typing import TYPE_CHECKING, Any

from tests.harness.mutation.patching import Patch
from tests.simulation.combined.feature import Action, Draft, Feature

from strandline_broker.log.housekeeping import small_segments

if TYPE_CHECKING:
    from strandline_broker.log.log import Log


class LocalLimit(Feature):
    """From its step on, every sealed segment counts as small, and a log may keep at most one."""

    counts = ("offloads of small segments",)
    _allowance = 1 << 30

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the limit in a third of the schedules."""
        if rng.random() < 0.33:
            draft.add_step(rng, "limit-segments", {"allowance": rng.randint(0, 1)})

    def patches(self) -> list[Patch]:
        """Scale the limit down to the few segments of a schedule."""
        offload = small_segments._offload

        def counted(log: Log, segment_count: int) -> None:
            self.journal.count("offloads of small segments")
            offload(log, segment_count)

        return [
            (small_segments, "MAX_SMALL_SEGMENTS", 0),
            (small_segments, "allowance", lambda log_bytes: self._allowance),
            (small_segments, "small_below_bytes", lambda config: 1 << 20),
            (small_segments, "_offload", counted),
        ]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"limit-segments": self._limit}

    async def _limit(self, details: dict[str, Any]) -> None:
        self._allowance = details["allowance"]
