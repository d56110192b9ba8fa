"""Periods in which the brokers' event loops are contended. Simulated work takes no time, so it would never wait."""

import asyncio
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature, World

from strandline_broker.net.server import Server
from strandline_broker.net.turns import CREDIT_S, Turns

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch

_MAX_WAIT_S = 0.02


class Contention(Feature):
    """Delays turns, reorders them and ends them early. The other features check that no client notices."""

    counts = ("contended turns",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.rng = random.Random(f"contention {world.schedule.seed}")
        self.is_active = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw one period for half of the seeds."""
        if rng.random() < 0.5:
            draft.add_step(rng, "contend", {"lasts": round(rng.uniform(2, 12), 3)})

    def patches(self) -> list[Patch]:
        """Put a simulated load on the event loop of every broker."""
        init = Server.__init__

        def init_with_load(server: Server, *arguments: Any, **keywords: Any) -> None:
            init(server, *arguments, **keywords)
            server.turns.simulated_load = _Load(self, server.turns)

        return [(Server, "__init__", init_with_load)]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"contend": self._contend}

    async def _contend(self, details: dict[str, Any]) -> None:
        self.is_active = True
        try:
            await asyncio.sleep(details["lasts"])
        finally:
            self.is_active = False


class _Load:
    """The `SimulatedLoad` of one broker."""

    def __init__(self, contention: Contention, turns: Turns) -> None:
        self._contention = contention
        self._rng = contention.rng
        self._turns = turns
        self._loop = asyncio.get_running_loop()

    def spent_s(self, measured_s: float) -> float:
        if not self._contention.is_active:
            self._turns.turn_s = abs(self._turns.turn_s)
            return measured_s
        # With a negative length, a turn handles one request, and that request defers its batches.
        self._turns.turn_s = self._rng.choice((-1.0, 1.0))
        return self._rng.uniform(0, CREDIT_S)

    def charged_s(self, measured_s: float) -> float:
        self._contention.journal.count("contended turns")
        return measured_s + self._rng.uniform(0, CREDIT_S)

    def call_in_next_pass(self, serve: Callable[[], None]) -> None:
        if self._contention.is_active:
            self._loop.call_later(self._rng.uniform(0, _MAX_WAIT_S), serve)
        else:
            self._loop.call_soon(serve)
