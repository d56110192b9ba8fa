"""Executes the steps of a calm schedule, as an administrator, Kubernetes and the operator would."""

import asyncio
import itertools
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.calm.schedule import MACHINES
from tests.simulation.schedule import BROKERS
from tests.simulation.sickness import freeze

from strandline_cluster.reports.reasons import Reason
from strandline_operator.controller.status.conditions import Problem

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.simulation.admin import Admin
    from tests.simulation.calm.checks import CalmChecks
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Node
    from tests.simulation.probes import Probes
    from tests.simulation.schedule import Step

_POLL_S = 0.5
_WAIT_TIMEOUT_S = 120.0
_AFTERMATH_S = 20.0
"""How long the checks continue after the last wait, so that they see the leaderships return."""


class Maintenance:
    """Runs the steps in order. A step does not wait for the effects of earlier ones, unless the product makes it wait."""

    def __init__(
        self, cluster: Cluster, admin: Admin, probes: Probes, checks: CalmChecks, rng: random.Random
    ) -> None:
        self._cluster = cluster
        self._admin = admin
        self._probes = probes
        self._checks = checks
        self._rng = rng

    async def run(self, steps: tuple[Step, ...]) -> None:
        """Execute the steps, and wait until their effects have ended."""
        cluster = self._cluster
        actions = {
            "restart": self._restart,
            "update": self._update,
            "restart-controller": self._restart_controller,
            "move": self._move,
            "resize": self._resize,
            "overload": self._overload,
        }
        for step in steps:
            await asyncio.sleep(max(step.at - cluster.loop.time(), self._rng.uniform(0.5, 5)))
            cluster.journal.event(f"-- {step.kind} {step.details}")
            cluster.journal.count(f"step {step.kind}")
            await actions[step.kind](step.details)
        await self._wait_for(self._allows_disruption, "the end of the maintenance")
        await asyncio.sleep(_AFTERMATH_S)
        cluster.journal.count("connections to old addresses", cluster.network.stale_connects)

    @property
    def _nodes(self) -> list[Node]:
        return [node for node in self._cluster.nodes if node.in_use]

    async def _wait_for(self, condition: Callable[[], bool], what: str) -> None:
        for _ in range(round(_WAIT_TIMEOUT_S / _POLL_S)):
            await asyncio.sleep(_POLL_S)
            if condition():
                return
        self._cluster.journal.violation("stuck", f"timed out waiting for {what}")

    def _allows_disruption(self) -> bool:
        """Stand in for the operator's rolling update and its PodDisruptionBudget."""
        cluster = self._cluster
        states = [state for slice_ in cluster.partition_sets() for state in slice_.partitions]
        return (
            all(node.ready for node in self._nodes)
            and all(len(state.isr) == len(state.replicas) for state in states)
            and not cluster.controllers[0].controller.new_addresses()
        )

    async def _restart(self, details: dict[str, Any]) -> None:
        node = self._cluster.node(details["node"])
        await self._wait_for(self._allows_disruption, f"the permission to restart {node.host}")
        await node.stop()
        if node.clean_stop:
            self._probes.stopped_clean(node)
        else:
            self._cluster.journal.violation("stuck", f"{node.host} has not stopped cleanly")
        await asyncio.sleep(details["down"])
        node.start()

    async def _update(self, details: dict[str, Any]) -> None:
        reports = self._cluster.controllers[0].controller.reports
        reports.set_platform("sim:9092", (Problem(Reason.ROLLING_UPDATE, "restarting brokers"),))
        for node in reversed(self._nodes):
            await self._restart({**details, "node": node.id})
        reports.set_platform("sim:9092", ())

    async def _restart_controller(self, details: dict[str, Any]) -> None:
        host = self._cluster.controllers[0]
        host.kill()
        await asyncio.sleep(details["down"])
        host.start()

    async def _move(self, details: dict[str, Any]) -> None:
        replicas = [broker_id for broker_id in details["brokers"] if self._cluster.node(broker_id).in_use]
        self._checks.note_move(replicas[:BROKERS])
        await self._admin.reassign({**details, "replicas": replicas[:BROKERS]})

    async def _resize(self, details: dict[str, Any]) -> None:
        """Add the spare broker, or remove it again."""
        await self._cluster.scale(MACHINES if len(self._nodes) == BROKERS else BROKERS)
        await self._wait_for(lambda: not self._cluster.unfinished(), "the new number of brokers")

    async def _overload(self, details: dict[str, Any]) -> None:
        """Delay one resource of all brokers. Each delay is drawn separately, from the same range."""
        overload = {"cpu": self._starve, "volumes": self._slow_volumes, "network": self._slow_links}
        with self._checks.overloaded():
            await overload[details["resource"]](details["delay"], details["lasts"])

    async def _starve(self, delay_s: float, duration_s: float) -> None:
        loop = self._cluster.loop
        end = loop.time() + duration_s

        async def share_cpu(node: Node) -> None:
            while loop.time() < end:
                await freeze(node, self._rng.uniform(delay_s / 2, delay_s))
                await asyncio.sleep(0.04)

        await asyncio.gather(*map(share_cpu, self._nodes))

    async def _slow_volumes(self, delay_s: float, duration_s: float) -> None:
        usual_s = {node: node.speed.usual_s for node in self._nodes}
        for node in usual_s:
            node.speed.usual_s = (delay_s / 2, delay_s)
        await asyncio.sleep(duration_s)
        for node, range_s in usual_s.items():
            node.speed.usual_s = range_s

    async def _slow_links(self, delay_s: float, duration_s: float) -> None:
        slow = self._cluster.network.links.slow
        slow.update(dict.fromkeys(itertools.permutations((node.host for node in self._nodes), 2), delay_s))
        await asyncio.sleep(duration_s)
        slow.clear()
