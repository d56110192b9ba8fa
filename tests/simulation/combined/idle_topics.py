"""Topics that a client reads only once, each at another broker. No later fault may let such a topic be listed as idle.

The other topics are in use until the end, so they could not show that a broker has lost its client history.
"""

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Any

from tests.harness.brokers.client_reports import REPORT_V, report_in, report_request
from tests.harness.brokers.raw_client import FETCH_V, fetch, row
from tests.simulation.combined.feature import Action, Draft, LastingFeature, World
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.clients.report import find_idle
from strandline_cluster.model import TOPIC, new_object
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.node import Node

RULE = "used topic listed as idle"
_UNUSED = "m"
_SPEC = {"replicas": BROKERS, "config": {"remote.storage.enable": "false"}}
_AGE_S = 2.5
"""The topics exist for this long before their use, so that a period can begin between their creation and the use."""
_TOLERANCE_MS = 1_000
_SAVED_WITHIN_S = 1.0
"""A broker whose disk is healthy for this long has saved a first use."""
_POLL_S = 0.25
_ATTEMPTS = 24


class IdleTopics(LastingFeature):
    """Asks the recovered cluster for the topics that have been idle since just before each use."""

    counts = ("single uses checked", "unused topics listed as idle")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._client: SimClient | None = None
        self._used_ms: dict[str, int] = {}
        self._unsaved: set[str] = set()
        """The topics whose use the broker may not have saved."""

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw an early step, so that faults follow. A restored store may lack the Topics."""
        if "store" not in draft.rollbacks and rng.random() < 0.4:
            draft.steps.append(Step(round(rng.uniform(0.5, 6), 3), "read-once", {}))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"read-once": self.lasting(self._read_once)}

    async def _read_once(self, details: dict[str, Any]) -> None:
        cluster = self.world.cluster
        self._client = self.world.new_client("monthly-job", 0)
        nodes = {f"{_UNUSED}{node.id}": node for node in cluster.nodes if node.in_use}
        for name in (_UNUSED, *nodes):
            spec = {"clusterRef": {"name": cluster.name}, **_SPEC}
            await cluster.admin_store().create(TOPIC, new_object(TOPIC, name, spec))
        await asyncio.sleep(_AGE_S)
        await asyncio.gather(*(self._read_at(node, name) for name, node in nodes.items()))

    async def _ask(self, node: Node, key: ApiKey, version: int, body: dict[str, Any]) -> Any:
        """Return a broker's response, or None."""
        assert self._client is not None
        await self._client.refresh()
        with contextlib.suppress(ChannelClosed):
            frame = await self._client.ask(
                node.id, lambda number, name: cold.encode_request(key, version, number, name, body)
            )
            return cold.decode_response(key, version, frame)[1]
        return None

    async def _read_at(self, node: Node, topic: str) -> None:
        assert self._client is not None
        for _ in range(_ATTEMPTS):
            process, sent_ms = node.process, self._client.now_ms()
            response = await self._ask(node, ApiKey.FETCH, FETCH_V, fetch(topic, {0: 0}))
            if response is not None and not response.error_code and not row(response).error_code:
                if node.process is process and await self._can_remember(node):
                    self.journal.event(f"{node.host} has served the only use of {topic}")
                else:
                    self._unsaved.add(topic)
                self._used_ms[topic] = sent_ms
                return
            await asyncio.sleep(_POLL_S)

    async def _can_remember(self, node: Node) -> bool:
        """Return whether the broker knows the time, and then runs with a healthy disk for long enough to save a use."""
        assert self._client is not None
        process, speed = node.process, node.speed
        if process is None or abs(node.broker.clock.now_ms() - self._client.now_ms()) > _TOLERANCE_MS:
            return False
        for _ in range(round(_SAVED_WITHIN_S / _POLL_S)):
            is_slow = speed.stall_s or speed.hangs_until > node.loop.time() or speed.usual_s[1] > _POLL_S
            if is_slow or process.paused:
                return False
            await asyncio.sleep(_POLL_S)
        return node.process is process

    async def inspect(self) -> None:
        """Apply the rule of `strandline topics list --idle` to the reports of the brokers that respond."""
        reports = {}
        for node in self.world.cluster.nodes if self._used_ms else ():
            response = await self._ask(node, ApiKey.DESCRIBE_CONFIGS, REPORT_V, report_request(node.id))
            if response is not None:
                reports[node.id] = report_in(response)
        if not reports:
            return
        now_ms = min(report.facts.earliest_ms for report in reports.values())
        for topic, used_ms in self._used_ms.items():
            period_ms = now_ms - used_ms + _TOLERANCE_MS
            idle = find_idle(reports, period_ms).idle
            self.journal.count("single uses checked", topic not in self._unsaved)
            self.journal.count("unused topics listed as idle", _UNUSED in idle)
            if topic in idle and topic in self._unsaved:
                self.journal.excuse(Excuse.UNSAVED_USE)
            elif topic in idle:
                self.journal.violation(RULE, f"{topic} was read in the last {period_ms} ms")
