"""`spec.suspended`: all brokers stop amid the other steps, and wake at different times.

The checks of the other features show that nothing is lost, split or delivered again.
"""

import asyncio
import random
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.excuses import Excuse

from strandline_cluster.lifecycle.suspension import SuspensionPhase, suspension_of
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_operator.controller.brokers import suspension

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

_POLL_S = 0.2


class Suspension(Feature):
    """Sets the field, and stops and starts the brokers as Kubernetes would."""

    counts = ("suspensions",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._task: asyncio.Task[None] | None = None

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Suspend the cluster once in a fifth of the schedules."""
        if rng.random() < 0.2:
            delays = [round(rng.choice((0.0, 0.0, rng.uniform(0, 6))), 3) for _ in range(draft.machines)]
            draft.add_step(rng, "suspend", {"lasts": round(rng.uniform(0, 4), 3), "delays": delays})

    def patches(self) -> list[Patch]:
        """Shorten the waits to fit a schedule."""
        waits_ms = {"FLUSH_BLOCKED_TIMEOUT_MS": 1_000, "FLUSH_TIMEOUT_MS": 5_000, "KEEP_ROLES_MS": 3_000}
        return [(suspension, name, value) for name, value in waits_ms.items()]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"suspend": self._begin}

    async def _begin(self, details: dict[str, Any]) -> None:
        # The end of the faults cancels unfinished steps, but the wake must follow.
        cluster = self.world.cluster
        self._task = cluster.loop.create_task(self._suspend(**details), context=cluster.context)

    async def _suspend(self, lasts: float, delays: list[float]) -> None:
        cluster = self.world.cluster
        await cluster.set_spec("suspended", True)
        while not cluster.suspension.is_stopped:
            await asyncio.sleep(_POLL_S)
        await asyncio.gather(*(node.stop() for node in cluster.nodes))
        await asyncio.sleep(lasts)
        await cluster.set_spec("suspended", False)
        while cluster.suspension.is_stopped:
            await asyncio.sleep(_POLL_S)
        for node, delay_s in zip(cluster.nodes, delays, strict=True):
            cluster.loop.call_later(delay_s, node.start, context=cluster.context)

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Count the suspensions, and check that none of them looks like a scale-down."""
        if kind != CLUSTER_STATE or old is None or new is None:
            return
        before, after = ClusterState.from_object(old), ClusterState.from_object(new)
        phases = suspension_of(before).phase, suspension_of(after).phase
        self.journal.count("suspensions", phases == (SuspensionPhase.STOPPING, SuspensionPhase.SUSPENDED))
        if not phases[0] or after.leaving == before.leaving:
            return
        if before.recovery.is_frozen:
            self.journal.excuse(Excuse.LEAVING_BROKERS_CHANGE)
        else:
            self.journal.violation("scaled while suspended", f"{before.leaving} became {after.leaving}")

    def pending(self) -> Iterable[Finding]:
        """Wait for the wake."""
        if self._task is not None and (not self._task.done() or self.world.cluster.suspension.phase):
            yield "stuck", f"the cluster is not awake: {self.world.cluster.suspension}"
        elif self._task is not None:
            self._task.result()
