"""Polls the brokers over HTTP for the sizes of topics, which statuses show and plans use.

Sizes change constantly, so brokers do not write them to the store. The poller runs about once a minute and needs no
Kubernetes permission. It skips a broker that does not respond in time.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
import random
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.cluster.model import NO_LEADER, BrokerLease, Endpoint
from strandline_operator.controller.topic_sizes import (
    MAX_PROBLEMS,
    SizeReports,
    TierProblem,
    TopicBytes,
    TopicProblems,
    TopicSizes,
    parse_size_reports,
    total,
)
from strandline_operator.controller.world import TopicSets

if TYPE_CHECKING:
    import aiohttp

    from strandline_operator.controller.loop import Controller

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 60.0
FIRST_S: Final = 5.0
"""The delay before the first round."""
TIMEOUT_S: Final = 5.0
CONCURRENCY: Final = 8
MAX_RESPONSE_BYTES: Final = 16 << 20
_PATH: Final = "/v1/tiers"
_PIECE_BYTES: Final = 1 << 16
# The free space of a broker that reports none, so that no plan is rejected because of it.
_UNLIMITED_BYTES: Final = 1 << 62


class TierPoller:
    """Polls one Cluster. `endpoint_of` returns a broker's HTTP endpoint, or None if it has none."""

    def __init__(
        self,
        controller: Controller,
        endpoint_of: Callable[[BrokerLease], Endpoint | None],
        *,
        interval_s: float = INTERVAL_S,
        rng: random.Random,
    ) -> None:
        self._controller = controller
        self._endpoint_of = endpoint_of
        self._interval_s = interval_s
        self._rng = rng
        self._sizes: TopicSizes = {}
        self._problems: TopicProblems = {}
        # The bytes that each broker's volume accepts before producers are throttled, as last reported.
        self._room: dict[int, int] = {}
        # Brokers whose failure to respond has been logged.
        self._unresponsive: set[int] = set()

    async def run(self) -> None:
        """Poll until cancelled. Never raises because of a broker."""
        await asyncio.sleep(min(FIRST_S, self._interval_s))
        # The import is late and in a thread, so that it does not delay the start of `strandline dev`.
        aiohttp = await asyncio.to_thread(importlib.import_module, "aiohttp")
        # The session follows no redirects and ignores proxy environment variables.
        async with aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S), connector=aiohttp.TCPConnector(limit=CONCURRENCY)
        ) as session:
            while True:
                await self.poll(session)
                await asyncio.sleep(self._interval_s * self._rng.uniform(0.9, 1.1))

    async def poll(self, session: aiohttp.ClientSession) -> None:
        """Poll every live broker once, and pass the result to the controller."""
        view = self._controller.view
        leases = [
            lease
            for lease in view.leases.values()
            if view.cluster and self._controller.holds(lease.broker_id)
        ]
        limit = asyncio.Semaphore(CONCURRENCY)
        polled = await asyncio.gather(*(self._poll_broker(session, lease, limit) for lease in leases))
        responses = {
            lease.broker_id: one for lease, one in zip(leases, polled, strict=True) if one is not None
        }
        topics = [sets for sets in self._controller.topics() if view.cluster and not sets.deleting]
        self._sizes = combine(self._sizes, responses, topics)
        self._problems = combine_problems(self._problems, responses, topics)
        self._controller.report_sizes(self._sizes, self._problems, dict(self._room))

    async def _poll_broker(
        self, session: aiohttp.ClientSession, lease: BrokerLease, limit: asyncio.Semaphore
    ) -> SizeReports | None:
        endpoint = self._endpoint_of(lease)
        if endpoint is None:
            return None  # The broker is starting, or has no HTTP port.
        import aiohttp
        import orjson

        host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
        try:
            async with (
                limit,
                session.get(f"http://{host}:{endpoint.port}{_PATH}", allow_redirects=False) as response,
            ):
                if response.status != 200:
                    raise ValueError(f"status {response.status}")
                body = bytearray()
                async for piece in response.content.iter_chunked(_PIECE_BYTES):
                    body += piece
                    if len(body) > MAX_RESPONSE_BYTES:
                        raise ValueError("the response is too long")
            document = orjson.loads(body)
            reports = parse_size_reports(document)
            self._room[lease.broker_id] = int(document.get("roomBytes", _UNLIMITED_BYTES))
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            if lease.broker_id not in self._unresponsive:
                self._unresponsive.add(lease.broker_id)
                logger.info("broker %d did not report the sizes of its topics: %r", lease.broker_id, error)
            return None
        self._unresponsive.discard(lease.broker_id)
        return reports


def combine(
    former: TopicSizes, responses: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicSizes:
    """Return the sizes after a round. `responses` are by broker id."""
    found: dict[UUID, TopicBytes] = {}
    for sets in topics:
        states = [state for slice_ in sets.slices for state in slice_.partitions]
        leaders = {state.leader for state in states}
        reports = [response[sets.topic_id] for response in responses.values() if sets.topic_id in response]
        all_responded = NO_LEADER not in leaders and leaders <= responses.keys()
        if reports and sum(report.partitions for report in reports) == len(states):
            found[sets.topic_id] = total(report.bytes for report in reports)
        elif all_responded and not reports:
            found[sets.topic_id] = TopicBytes()
        elif sets.topic_id in former:
            found[sets.topic_id] = former[sets.topic_id]
    return found


def combine_problems(
    former: TopicProblems, responses: Mapping[int, SizeReports], topics: Iterable[TopicSets]
) -> TopicProblems:
    """Return the problems after a round. A topic keeps its former problems if one of its leaders did not respond."""
    found: dict[UUID, tuple[TierProblem, ...]] = {}
    for sets in topics:
        reports = [response[sets.topic_id] for response in responses.values() if sets.topic_id in response]
        problems = {problem for report in reports for problem in report.problems}
        leaders = {state.leader for slice_ in sets.slices for state in slice_.partitions}
        if not leaders <= responses.keys():
            problems |= set(former.get(sets.topic_id, ()))
        if problems:
            found[sets.topic_id] = tuple(sorted(problems)[:MAX_PROBLEMS])
    return found
