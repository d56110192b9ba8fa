"""What must not happen in a cluster without a fault. The checks of the records apply as in every schedule.

A *canary* writes one record after another to a partition, and reads each record back from every rack.
"""

import asyncio
import contextlib
from math import inf
from typing import TYPE_CHECKING

from tests.simulation import messages
from tests.simulation.calm.schedule import CANARY, FIRST_STEP_S
from tests.simulation.chain_ends import observe_chain_ends
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.producer import REQUEST_TIMEOUT_MS
from tests.simulation.rack_fetcher import RackFetcher, rack_of
from tests.simulation.schedule import BROKERS

from strandline_broker.backup.cuts.lags import UNTIL_NEXT_POINT
from strandline_broker.problems import Kind
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import CLUSTER
from strandline_cluster.reports.reasons import POSITIVE, FindingReason, Reason
from strandline_operator.controller.brokers.liveness import LivenessTracker
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.keys import TAIL_SUFFIX, parse_tail_key
from strandline_tiered.tails.tail import decode_tail

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from tests.harness.mutation.patching import Patch
    from tests.simulation.client import SimClient
    from tests.simulation.cluster import Cluster

DEMOTED = "healthy broker demoted"
DECLARED_DEAD = "live broker declared dead"
BLAMED = "healthy part blamed"
PAUSED = "client paused"
TAILS_INTERRUPTED = "tails interrupted"
MAX_PAUSE_S = 2.0
MAX_TAIL_GAP_S = 30.0
_LASTING_S = 10.0
_CATCH_UP_S = 10.0
"""How long after an overload clients may still wait."""
_SLOW_REPORT_S = 90.0
"""How long after an overload brokers may still report its slow acknowledgements and timeouts."""
_LATE_REPORT_S = 75.0
"""How long after a real gap between tails the status may report it. The report lasts a minute, to avoid flapping."""
_CHECK_INTERVAL_S = 1.0
_CANARY_INTERVAL_S = 1.5
_TRUE_REASONS = (Reason.ROLLING_UPDATE, Reason.REBALANCING)
"""The problems of a Cluster that describe the maintenance itself."""


class CalmChecks:
    """Watches the controller, the reported problems and the canaries."""

    def __init__(self, cluster: Cluster, new_client: Callable[[str], SimClient]) -> None:
        self._cluster = cluster
        self._journal = cluster.journal
        self._new_client = new_client
        self._overload_ends_at = -inf
        self._reported: set[tuple[str, str]] = set()
        self._true_reasons = set(_TRUE_REASONS)
        self._last_tail_at = 0.0
        self._tails_were_late_at = -inf
        self._writer_epoch = 0
        if cluster.bucket is not None:
            cluster.bucket.on_cluster_object = self._note_object

    def patches(self) -> list[Patch]:
        """Observe each verdict of the failure detector, because the next renewal would hide it."""
        list_succeeded = LivenessTracker.list_succeeded

        def checked(tracker: LivenessTracker, now: float) -> None:
            list_succeeded(tracker, now)
            for broker_id, seen in tracker._seen.items():
                node = self._cluster.node(broker_id)
                if seen.expired and node.ready and node.broker.incarnation == seen.lease.incarnation:
                    self._report(DECLARED_DEAD, node.host, "its Lease has expired")

        return [
            (LivenessTracker, "list_succeeded", checked),
            observe_chain_ends(self._journal, self._chain_ended),
        ]

    def _chain_ended(self, reason: str) -> None:
        self._report(TAILS_INTERRUPTED, "the chain ends", reason)

    def _note_object(self, key: str, data: bytes | None) -> None:
        name = parse_tail_key(key)
        if name is not None and key.endswith(TAIL_SUFFIX) and data is not None:
            reasons = {lag.reason for lag in decode_tail(name, data).lagging.values()}
            for reason in sorted(reasons & UNTIL_NEXT_POINT):
                self._report(TAILS_INTERRUPTED, "a partition lags until the next point", reason)
            self._journal.count("tails stored")
            self._last_tail_at = self._cluster.loop.time()
            if name.epoch != self._writer_epoch and self._may_report_late_tails:
                self._tails_were_late_at = self._last_tail_at  # a new writer begins the minute again
            self._writer_epoch = name.epoch

    @property
    def _may_report_late_tails(self) -> bool:
        return self._cluster.loop.time() < self._tails_were_late_at + _LATE_REPORT_S

    def _check_tails(self) -> None:
        """Tails must follow each other, and the writer must announce no problem. An overload is exempt."""
        cluster = self._cluster
        if cluster.loop.time() > self._last_tail_at + MAX_TAIL_GAP_S:
            self._tails_were_late_at = cluster.loop.time()
        if cluster.bucket is None or cluster.loop.time() < MAX_TAIL_GAP_S:
            return
        is_late = cluster.loop.time() > self._last_tail_at + MAX_TAIL_GAP_S
        problem = points_of(cluster._state()).tail_problem
        if (is_late or problem) and cluster.loop.time() < self._overload_ends_at + MAX_TAIL_GAP_S:
            self._journal.excuse(Excuse.OVERLOAD)
            return
        if is_late:
            self._report(TAILS_INTERRUPTED, "no tail", f"the last one was stored at {self._last_tail_at:.1f}")
        if problem:
            self._report(TAILS_INTERRUPTED, "the status", problem)

    async def start(self) -> None:
        """Start the canaries and the periodic checks."""
        await self._cluster.create_topic(CANARY, BROKERS, BROKERS, {})
        self._new_client("monitor").process.spawn(self._monitor())
        for index in range(BROKERS):
            client = self._new_client(f"{CANARY}-{index}")
            client.process.spawn(self._run_canary(client, index))

    @contextlib.contextmanager
    def overloaded(self) -> Iterator[None]:
        """Accept slow requests, and the reports of them."""
        self._overload_ends_at = inf
        yield
        self._overload_ends_at = self._cluster.loop.time()

    def note_move(self, replicas: Sequence[int]) -> None:
        """Accept the report of a shared rack if the administrator has asked for one."""
        if len(set(map(rack_of, replicas))) < len(replicas):
            self._true_reasons.add(Reason.RACKS_SHARED)

    def _report(self, rule: str, subject: str, text: str) -> None:
        if (rule, subject) not in self._reported:
            self._reported.add((rule, subject))
            self._journal.violation(rule, f"{subject}: {text}")

    async def _monitor(self) -> None:
        cluster = self._cluster
        since: dict[str, float] = {}
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            now, problems = cluster.loop.time(), dict(self._false_problems())
            self._check_tails()
            if cluster.demotion_count:
                self._report(DEMOTED, f"demotion {cluster.demotion_count}", f"broker {cluster.demoted_id}")
            since = {subject: since.get(subject, now) for subject in problems}
            for subject, message in problems.items():
                if now - since[subject] >= _LASTING_S:
                    self._report(BLAMED, subject, message)

    def _false_problems(self) -> Iterator[tuple[str, str]]:
        """Yield the subject and the message of each problem that no step explains."""
        cluster = self._cluster
        was_overloaded = cluster.loop.time() < self._overload_ends_at + _SLOW_REPORT_S
        for node in cluster.nodes:
            for problem in node.broker.problems if node.ready else ():
                is_timeout = problem.kind is Kind.ERRORS_RETURNED and "REQUEST_TIMED_OUT" in problem.cause
                is_slowness = is_timeout or problem.kind is Kind.SLOW_ACKNOWLEDGEMENTS
                if was_overloaded and is_slowness:
                    self._journal.excuse(Excuse.OVERLOAD)
                else:
                    yield f"{problem.kind} of {node.host}", problem.cause
        # The status rightly names a broker that is down, and stays as it is without a controller.
        if cluster.controllers[0].process is None or any(
            node.in_use and not node.ready for node in cluster.nodes
        ):
            return
        true_reasons: set[str] = set(self._true_reasons)
        if self._may_report_late_tails:
            true_reasons.add(FindingReason.TAILS_LATE)
        for condition in cluster.server.get(CLUSTER, cluster.name).get("status", {}).get("conditions", ()):
            is_problem = (condition["status"] == "True") != (condition["type"] in ("Ready", *POSITIVE))
            if is_problem and condition["reason"] not in true_reasons:
                yield f"{condition['type']} ({condition['reason']})", condition["message"]

    async def _run_canary(self, client: SimClient, index: int) -> None:
        fetchers = [RackFetcher(client, (CANARY, index), near_id) for near_id in range(BROKERS)]
        await asyncio.sleep(FIRST_STEP_S - 3 * _CANARY_INTERVAL_S)
        while not client.stopping:
            with self._timed(f"a write to {CANARY}-{index}"):
                while (offset := await _try_write(client, index)) is None:
                    await client.refresh()
            for near_id, fetcher in enumerate(fetchers):
                with self._timed(f"a read of {CANARY}-{index} near broker {near_id}"):
                    await _read(fetcher, offset)
            await asyncio.sleep(client.rng.uniform(0.5, 1.5) * _CANARY_INTERVAL_S)

    @contextlib.contextmanager
    def _timed(self, request: str) -> Iterator[None]:
        """Report a request that takes too long, even if it never ends."""
        loop = self._cluster.loop

        def expire() -> None:
            nonlocal timer
            if loop.time() < self._overload_ends_at + _CATCH_UP_S:
                self._journal.excuse(Excuse.OVERLOAD)
                timer = loop.call_later(MAX_PAUSE_S, expire)
            else:
                self._report(PAUSED, request, f"it takes over {MAX_PAUSE_S:g} s")

        timer = loop.call_later(MAX_PAUSE_S, expire)
        yield
        timer.cancel()


async def _try_write(client: SimClient, index: int) -> int | None:
    """Return the offset of a new record, or None after a failure."""
    leader = client.leader((CANARY, index))
    if leader is None:
        return None
    batch = bytes(build_batch([Record(timestamp=client.now_ms(), value=b"canary")]))
    try:
        response = await client.ask(
            leader.broker,
            lambda cid, name: messages.produce(cid, name, CANARY, index, batch, -1, REQUEST_TIMEOUT_MS),
        )
    except ChannelClosed:
        return None
    produced = messages.read_produced(response)
    return None if produced.error else produced.base_offset


async def _read(fetcher: RackFetcher, offset: int) -> None:
    while True:
        fetched = await fetcher.fetch(offset)
        if fetched is not None and len(fetched.records):
            return
