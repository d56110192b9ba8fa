"""`spec.rebalance: Continuous`: the operator moves partitions off an overloaded broker while everything else happens."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.harness.brokers.load_polls import ModelledLoad
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.schedule import BROKERS, Step

from strandline_cluster.model import REBALANCE, Rebalance
from strandline_operator.controller.brokers import balancing
from strandline_operator.controller.runtime import tier_poller
from strandline_operator.controller.runtime.broker_http import TIMEOUT_S
from strandline_operator.controller.runtime.loop import Controller

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import BrokerLease, Object

_WINDOW_S = 1
"""Shorter than the setting allows, because faults rarely leave a cluster alone for longer."""
_EXCESS_LOAD = 0.6


class Balancing(Feature):
    """Polls the brokers as the operator does. One broker reports additional load until the faults end."""

    counts = ("moves for load",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._load = ModelledLoad(slowdown=3)
        self._overloaded: int | None = None

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Overload a broker in a third of the schedules."""
        if rng.random() < 1 / 3:
            draft.steps.append(
                Step(round(rng.uniform(0.5, 12), 3), "overload", {"broker": rng.randrange(BROKERS)})
            )

    def patches(self) -> list[Patch]:
        """Run the operator's poller beside each controller."""
        if not any(step.kind == "overload" for step in self.world.schedule.steps):
            return []
        run = Controller.run

        async def run_with_poller(controller: Controller) -> None:
            poller = tier_poller.TierPoller(
                controller, self._poll, interval_s=_WINDOW_S, rng=random.Random(0)
            )
            await asyncio.gather(run(controller), poller.run())

        windows = [
            (module, "setting_or_default", lambda *_: _WINDOW_S) for module in (balancing, tier_poller)
        ]
        return [(Controller, "run", run_with_poller), *windows]

    async def _poll(self, lease: BrokerLease, _path: str) -> Any:
        node = self.world.cluster.node(lease.broker_id)
        if not node.ready or node.process is None or node.process.paused or self.world.is_healed:
            await asyncio.sleep(TIMEOUT_S)
            raise TimeoutError
        document = self._load.tiers_of(node.broker)
        if "load" in document and lease.broker_id == self._overloaded:
            document["load"]["load"] = min(1.0, document["load"]["load"] + _EXCESS_LOAD)
        return document

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"overload": self._overload}

    async def _overload(self, details: dict[str, Any]) -> None:
        self._overloaded = details["broker"]
        await self.world.cluster.set_spec("rebalance", "Continuous")

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Count the moves that have begun."""
        if kind != REBALANCE or new is None or not (rebalance := Rebalance.from_object(new)).is_for_overload:
            return
        self.journal.count(
            "moves for load", rebalance.begun - (Rebalance.from_object(old).begun if old else 0)
        )

    def pending(self) -> list[Finding]:
        """Every Rebalance in the store must end."""
        objects, _ = self.world.cluster.server.list_objects(REBALANCE)
        rebalances = map(Rebalance.from_object, objects)
        unfinished = [entry.name for entry in rebalances if entry.is_for_overload and not entry.ended]
        return [("stuck", f"Rebalance {name} has not ended") for name in sorted(unfinished)]
