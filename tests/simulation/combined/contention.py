"""Periods in which the brokers' event loops are contended. Simulated work takes no time, so it would never wait."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature, World

from strandline_broker.net.turns import CREDIT_S, Share, Turns

if TYPE_CHECKING:
    from tests.simulation.mutant import Patch

_MAX_WAIT_S = 0.02


class Contention(Feature):
    """Delays turns, reorders them and ends them early. The other features check that no client notices."""

    counts = ("contended turns",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._rng = random.Random(f"contention {world.schedule.seed}")
        self._is_active = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw one period for half of the seeds."""
        if rng.random() < 0.5:
            draft.add_step(rng, "contend", {"lasts": round(rng.uniform(2, 12), 3)})

    def patches(self) -> list[Patch]:
        """See `Feature.patches`."""
        spend, schedule, charge = Turns.spend, Turns._schedule, Share.charge

        def spend_more(turns: Turns, duration_s: float) -> None:
            spend(turns, self._rng.uniform(0, CREDIT_S) if self._is_active else duration_s)
            if self._is_active:
                # With a negative length, a turn handles one request, and that request defers its batches.
                turns.turn_s = self._rng.choice((-1.0, 1.0))
            else:
                turns.turn_s = abs(turns.turn_s)

        def schedule_later(turns: Turns) -> None:
            if self._is_active:
                turns._is_scheduled = True
                turns._loop.call_later(self._rng.uniform(0, _MAX_WAIT_S), turns._serve)
            else:
                schedule(turns)

        def charge_more(share: Share, duration_s: float) -> None:
            self.journal.count("contended turns")
            charge(share, duration_s + self._rng.uniform(0, CREDIT_S))

        return [
            (Turns, "spend", spend_more),
            (Turns, "_schedule", schedule_later),
            (Share, "charge", charge_more),
        ]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"contend": self._contend}

    async def _contend(self, details: dict[str, Any]) -> None:
        self._is_active = True
        try:
            await asyncio.sleep(details["lasts"])
        finally:
            self._is_active = False
