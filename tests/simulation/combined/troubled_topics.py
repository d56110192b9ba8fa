"""No topic stops the backup of the others, and the status claims no more than a restore gives.

The other features take points every few seconds, which would hide stopped tails. After their checks, this feature therefore
restarts the brokers with the intervals of a production cluster, and runs the topics of `troubled_clients`. The backfill and
the offline topic have one replica.

From a minute after the last start or stop, the bucket is copied twice: at a random moment, and when its newest tail is
oldest. A restore of each copy may lose 15 s of each partition. Only the offline topic may lag.
"""

import asyncio
import random
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from tests.harness.mutation.patching import patched
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.id_series import SERIES_SETTINGS
from tests.simulation.combined.points import INTERVAL, SPAN, TAIL_INTERVAL, has_tails
from tests.simulation.combined.restored_cluster import RestoredCluster, restore_and_read
from tests.simulation.combined.restored_records import check_point
from tests.simulation.combined.troubled_clients import (
    BACKFILL,
    BACKFILL_VALUE_BYTES,
    EAGER,
    LEDGER,
    LONG_TRANSACTION,
    OFFLINE,
    TroubledClients,
)
from tests.simulation.excuses import Excuse
from tests.virtual.memory_store import DatedCopy
from tests.virtual.seams import EPOCH_MS
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.tails import live_chain
from strandline_cluster.bucket.restore_points import PointState, points_of
from strandline_cluster.model import CLUSTER

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

STEP = "troubled-topics"
LOSES_TOO_MUCH, CLAIMS_TOO_MUCH = "restore loses too much", "status claims too much"
FALSE_ALARM = "tails reported as late"
TROUBLES = (BACKFILL, LONG_TRANSACTION, OFFLINE, EAGER)
"""Each is also the name of its topic."""
MAX_LOST_S = 15.0
SETTLING_S = 60.0
_OBSERVATION_S = 40.0
_POLL_S = 0.5
_RESTART_TIMEOUT_S = 60.0
_LARGE_CHAIN_BYTES = 40 * BACKFILL_VALUE_BYTES
"""The backfill reaches this size in 40 s, as 75 MB/s reach the real one."""


class Disaster(NamedTuple):
    """The bucket and `status.restorePoint` at one moment."""

    at: float
    objects: Mapping[str, bytes]
    status: Mapping[str, Any]


class TroubledTopics(Feature):
    """Adds the last phase to half of the schedules of the mode `tails`, and to some others that take tails."""

    counts = ("restores beside troubled topics", "offline topics named")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._plan: dict[str, Any] | None = None
        self._clients = TroubledClients(world)
        self._disasters: list[Disaster] = []
        self._late_announcement: PointState | None = None
        self._cluster_id = UUID(int=0)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the troubles. With points each minute, the observation includes one."""
        if has_tails(draft.settings) and rng.random() < (0.5 if draft.needs_tails else 0.15):
            details = {
                "troubles": sorted(rng.sample(TROUBLES, rng.randint(2, len(TROUBLES)))),
                "point_interval_ms": rng.choice((40_000, 70_000, 600_000)),
                "span_ms": rng.choice((0, 0, 3_600_000)),
            }
            draft.add_step(rng, STEP, details)

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {STEP: self._note_plan}

    async def _note_plan(self, details: dict[str, Any]) -> None:
        self._plan = details

    # -- the last phase --

    async def run_last_phase(self) -> None:
        """See `Feature.run_last_phase`."""
        if self._plan is None:
            return
        cluster, troubles = self.world.cluster, self._plan["troubles"]
        self.journal.event(f"-- troubled topics: {self._plan}")
        self._cluster_id = UUID(cluster._state().cluster_id)
        cluster.broker_settings |= {
            INTERVAL: str(self._plan["point_interval_ms"]),
            SPAN: str(self._plan["span_ms"]),
            TAIL_INTERVAL: "10000",
        }
        # If transactional ids expire within seconds, it is unknown whether they wrote to an offline topic.
        for setting in SERIES_SETTINGS:
            cluster.broker_settings.pop(setting, None)
        with patched([(live_chain, "LARGE_CHAIN_BYTES", _LARGE_CHAIN_BYTES)]):
            await self._restart_brokers()
            await self._clients.create_topics(troubles, with_one_replica=(BACKFILL, OFFLINE))
            await self._until_in_sync()
            await self._start_clients(troubles)
            if OFFLINE in troubles:
                await cluster.node(self._leader_of(OFFLINE)).stop()
            await asyncio.sleep(SETTLING_S)
            await self._observe()

    async def _restart_brokers(self) -> None:
        for node in self.world.cluster.nodes:
            if node.in_use:
                await node.stop()
                node.start()
                await self._until_in_sync()

    async def _until_in_sync(self) -> None:
        cluster = self.world.cluster
        async with asyncio.timeout(_RESTART_TIMEOUT_S):
            while True:
                await asyncio.sleep(2 * _POLL_S)
                states = [state for part in cluster.partition_sets() for state in part.partitions]
                if all(node.ready for node in cluster.nodes if node.in_use) and all(
                    state.leader >= 0 and len(state.isr) == len(state.replicas) for state in states
                ):
                    return

    def _leader_of(self, topic: str) -> int:
        (partition,) = self.world.live_partitions([topic])
        return partition.state.leader

    async def _start_clients(self, troubles: list[str]) -> None:
        """Start the writers, and return when each topic has a confirmed record or an open transaction."""
        self._clients.start(troubles)
        expected = {*LEDGER, *troubles} - {LONG_TRANSACTION}
        async with asyncio.timeout(_RESTART_TIMEOUT_S):
            while not expected <= {ack.topic for ack in self._clients.acks}:
                await asyncio.sleep(_POLL_S)

    # -- the observation --

    async def _observe(self) -> None:
        cluster, history = self.world.cluster, self.world.history
        steps = int(_OBSERVATION_S / _POLL_S)
        random_step = random.Random(f"disaster {self.world.schedule.seed}").randrange(steps)
        worst, worst_age_s = None, -1.0
        for step in range(steps):
            await asyncio.sleep(_POLL_S)
            age_s = cluster.loop.time() - (history.promises[max(history.tails)].at if history.tails else 0)
            if age_s > worst_age_s:
                worst, worst_age_s = self._disaster(), age_s
            if step == random_step:
                self._disasters.append(self._disaster())
            if (points := points_of(cluster._state())).are_tails_late:
                self._late_announcement = points
        self._disasters.append(worst)
        last_commit_at = max(ack.at for ack in self._clients.acks if ack.topic in LEDGER)
        if last_commit_at < cluster.loop.time() - MAX_LOST_S:
            self.journal.violation("stuck", f"the ledger has committed nothing since {last_commit_at:.1f}")

    def _disaster(self) -> Disaster:
        cluster = self.world.cluster
        status = cluster.server.get(CLUSTER, cluster.name)["status"].get("restorePoint", {})
        return Disaster(cluster.loop.time(), dict(self.world.tiers.ledger.bucket.objects), status)

    # -- the checks --

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore each copy of the bucket. Late tails are a false alarm only if the restores are correct."""
        findings: list[Finding] = []
        for disaster in self._disasters:
            run_on_virtual_time(self._check_restore(disaster, findings))
        yield from findings
        if self._late_announcement is not None and not findings:
            yield FALSE_ALARM, str(self._late_announcement)

    async def _check_restore(self, disaster: Disaster, findings: list[Finding]) -> None:
        bucket = DatedCopy(disaster.objects, EPOCH_MS + int(disaster.at * 1000))
        restored = await restore_and_read(self.world, bucket, self._cluster_id, "Point")
        if restored.is_stalled:
            findings.append(("point not restored", restored.status["message"]))
            return
        self.journal.count("restores beside troubled topics")
        findings += self._check_losses(disaster, restored)
        findings += self._check_status(disaster, restored)
        findings += self._clients.check_ledger(restored)

    def _check_losses(self, disaster: Disaster, restored: RestoredCluster) -> Iterator[Finding]:
        due_at = disaster.at - MAX_LOST_S
        for topic, lost_s in self._lost_s(disaster, restored).items():
            if lost_s <= MAX_LOST_S:
                continue
            if self._is_offline(topic):
                self.journal.excuse(Excuse.OFFLINE_TOPIC_LAGS)
            else:
                yield LOSES_TOO_MUCH, f"{topic} loses {lost_s:.1f} s at {disaster.at:.1f}: {disaster.status}"
        # The clients of the schedule's topics have stopped, so those topics must be complete.
        history = self.world.history
        promise = max(
            (p for p in history.promises.values() if p.at <= due_at), key=lambda promise: promise.at
        )
        for _, text in check_point(self.journal, history, promise, restored.logs):
            yield LOSES_TOO_MUCH, text

    def _is_offline(self, topic: str) -> bool:
        return self._leader_of(topic) < 0

    def _lost_s(self, disaster: Disaster, restored: RestoredCluster) -> dict[str, float]:
        """Return the age of the oldest confirmed record that each topic lacks."""
        kept = {(topic, record.offset) for (topic, _), log in restored.all_records.items() for record in log}
        lost_s: dict[str, float] = {}
        for ack in self._clients.acks:
            if ack.at <= disaster.at and (ack.topic, ack.offset) not in kept:
                lost_s.setdefault(ack.topic, disaster.at - ack.at)
        return lost_s

    def _check_status(self, disaster: Disaster, restored: RestoredCluster) -> Iterator[Finding]:
        claimed, reached = (
            disaster.status.get("time", ""),
            (restored.status.get("point") or {}).get("time", ""),
        )
        if claimed > reached:
            yield (
                CLAIMS_TOO_MUCH,
                f"the status promises {claimed}, and a restore returns to {reached or 'no point'}",
            )
        for topic in self._plan["troubles"]:
            if not self._is_offline(topic):
                continue
            if topic in disaster.status.get("message", "") + "".join(disaster.status.get("uncovered", ())):
                self.journal.count("offline topics named")
            else:
                yield (
                    CLAIMS_TOO_MUCH,
                    f"the status does not name the offline topic {topic}: {disaster.status}",
                )
