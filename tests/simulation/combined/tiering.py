"""Tiered topics, faults of the bucket, DeleteRecords, and the upload deadline."""

import asyncio
import math
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.simulation.combined import checks
from tests.simulation.combined.feature import LAST_STEP_S, Action, Draft, Feature, LivePartition, World
from tests.simulation.combined.points import SPAN
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import BROKERS, Step, TopicPlan, draw_step
from tests.simulation.tiering_schedule import TIER_FAULTS, tiering_settings

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

TIERED, QUIET = "t", "q"
QUIET_TOPIC = TopicPlan(QUIET, 1, {"min.insync.replicas": "2", "remote.storage.enable": "true"})
"""Its segments never fill, so only their age gets them into the bucket."""
_POLL_S = 0.25


class _Terms(NamedTuple):
    """What decides a partition's upload deadline."""

    leader_epoch: int
    relies_on_tails: bool


def tiered_config(segment_bytes: int = 800) -> dict[str, str]:
    """Return the configuration of a topic that keeps most of its records only in the bucket."""
    return {
        "min.insync.replicas": "2",
        "remote.storage.enable": "true",
        "internal.segment.bytes": str(segment_bytes),
        "local.retention.bytes": "600",
    }


class Tiering(Feature):
    """Adds a busy and a quiet tiered topic, and checks that their records reach the bucket in time."""

    counts = ("local deletions", "upload deadlines checked", "DeleteRecords answered")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._deadline_s = int(world.schedule.settings["tiering_max_unuploaded_age_ms"]) / 1000
        self._has_span = SPAN in world.schedule.settings
        # The terms on which each partition has been able to upload without interruption, and since when.
        self._able: dict[TopicPartition, tuple[_Terms, float]] = {}
        self._late: set[TopicPartition] = set()
        self._postponed: set[TopicPartition] = set()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the topics, the deadline, faults of the bucket, and sometimes a late restart of all brokers."""
        draft.topics += (TopicPlan(TIERED, 1, tiered_config(rng.choice((600, 1_200)))), QUIET_TOPIC)
        draft.settings |= tiering_settings(rng.choice((3_000, 8_000, 14_000)))
        for _ in range(rng.randint(0, 3)):
            step = draw_step(rng, TIER_FAULTS)
            draft.add_step(rng, step.kind, step.details)
        if rng.random() < 0.25:
            draft.add_step(rng, "delete-oldest", {"topic": TIERED, "share": round(rng.uniform(0.2, 1), 2)})
        if rng.random() < 0.3:
            kind = rng.choice(("kill", "stop"))
            draft.steps += (
                Step(LAST_STEP_S + node, kind, {"node": node, "down": 0.5}) for node in range(BROKERS)
            )

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"delete-oldest": self._delete_oldest}

    async def _delete_oldest(self, details: dict[str, Any]) -> None:
        log = (details["topic"], 0)
        end = max((ack.offset for ack, _ in self.world.history.acknowledged(log)), default=0)
        await self.world.admin.delete_below(log, round(details["share"] * end))

    def _tiered(self) -> Iterator[LivePartition]:
        partitions = self.world.live_partitions(hidden=True)
        return (p for p in partitions if p.leader is not None and p.leader.tier is not None)

    def _uploaded_end(self, log: TopicPartition) -> int:
        manifest = self.world.tiers.ledger.truth(log)
        return max(manifest.end_offset if manifest else 0, self.journal.delete_requests[log])

    def faults_ended(self) -> None:
        """Start to watch the upload deadline."""
        cluster = self.world.cluster
        self._watch = cluster.loop.create_task(self._watch_deadline(), context=cluster.context)

    async def _watch_deadline(self) -> None:
        while True:
            now = self.world.cluster.loop.time()
            able_before, self._able = self._able, {}
            for partition in self._tiered():
                leader, log = partition.leader, partition.log
                assert leader is not None
                if not leader.log.config.tierable or leader.log.config.remote_log_copy_disable:
                    continue
                relies_on_tails = self._may_rely_on_tails(partition)
                state = checks.UploadState(log, self._uploaded_end(log), leader.last_stable_offset, -math.inf)
                if relies_on_tails:
                    self.journal.count("deadlines extended by the span", self._late_upload(state) is not None)
                    state = state._replace(announced_tail_at=self.world.history.announced_tail_at)
                # An open transaction holds back its whole segment, and a failed request waits for its backoff. Both
                # have a limit of their own, which `pending` enforces.
                if leader.last_stable_offset < leader.log.end_offset or self.world.tiers.failing(leader):
                    self._excuse_if_overdue(state)
                    continue
                terms = _Terms(leader.leader_epoch, relies_on_tails)
                former_terms, since = able_before.get(log, (None, now))
                since = since if former_terms == terms else now
                self._able[log] = (terms, since)
                self.journal.count("upload deadlines checked", state.uploaded_end < state.last_stable_offset)
                finding = self._late_upload(state._replace(able_since=since))
                if finding is None:
                    self._excuse_if_overdue(state)
                elif log not in self._late:
                    self._late.add(log)
                    self.journal.violation(*finding)
            await asyncio.sleep(_POLL_S)

    def _late_upload(self, state: checks.UploadState) -> Finding | None:
        now = self.world.cluster.loop.time()
        return next(checks.check_upload_deadline(self.world.history, state, self._deadline_s, now), None)

    def _excuse_if_overdue(self, state: checks.UploadState) -> None:
        """Count a partition once if it misses its deadline while, or shortly after, its leader cannot upload."""
        if state.log not in self._postponed and self._late_upload(state):
            self._postponed.add(state.log)
            self.journal.excuse(Excuse.POSTPONED_UPLOAD)

    def _may_rely_on_tails(self, partition: LivePartition) -> bool:
        assert partition.leader is not None
        return self._has_span and not partition.leader.hidden and len(partition.state.isr_ids) > 1

    def pending(self) -> Iterator[Finding]:
        """Wait until every acknowledged record of a tiered topic is in the bucket."""
        for partition in self._tiered():
            assert partition.leader is not None
            for text in self.world.tiers.unhealthy(partition.leader):
                yield "stuck", text
            end = max(
                (ack.offset + 1 for ack, _ in self.world.history.acknowledged(partition.log)), default=0
            )
            if self._uploaded_end(partition.log) < end and partition.log not in self._late:
                yield (
                    "late upload",
                    f"{partition.log} is uploaded to {self._uploaded_end(partition.log)} of {end}",
                )

    async def inspect(self) -> None:
        """Check that the bucket and the leader's log fit together."""
        for partition in self._tiered():
            assert partition.leader is not None
            # The tiers of a compacted partition may hold different records. `Restore` compares their keys.
            if partition.leader.log.config.compact:
                self.journal.excuse(Excuse.INDEPENDENT_COMPACTION)
            else:
                self.world.tiers.everything(partition.leader)
