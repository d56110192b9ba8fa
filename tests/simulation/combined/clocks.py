"""The wall clock of one broker or of the operator is wrong for a while, in some schedules across a restart.

The other features notice a loss, because their records, offsets and producers would expire within a week. This feature also
watches two things that do expire during a run: a record with a short retention, and the grace periods of deleted topics.
"""

import asyncio
import contextlib
import random
import sys
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation import messages
from tests.simulation.combined.deletion import DELETABLE
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.excuses import Excuse
from tests.simulation.faults import CLOCK_OFF_MS, USUAL_CAPACITY
from tests.simulation.frames import ChannelClosed
from tests.simulation.schedule import BROKERS

from strandline_broker.problems import Kind
from strandline_broker.seams.clock import MAX_DEVIATION_MS
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET, PartitionSet
from strandline_operator.controller.world import read_grace_period_ms
from strandline_protocol.batch import Record, build_batch

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

STEP = "wrong-clock"
RULE = "expired early"
MONTH_MS = 30 * 86_400_000
_AGING = "aging"
_RETENTION_MS = 25_000
_POLL_S = 0.5
_STAMP_AGE_MS = 60_000
"""The controller takes a deletion's time before it writes, and faults delay the write by less than this."""


class Clocks(Feature):
    """Nothing expires early by the true time, and everything expires in the end."""

    counts = ("wrong broker clocks", "wrong operator clocks", "records expired on time")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        kinds = {step.kind for step in world.schedule.steps}
        self._is_active = STEP in kinds
        # The fault `clock` can make a majority of the brokers wrong.
        self._watches_brokers = self._is_active and "clock" not in kinds
        self._has_expired = False
        # The true end of each deleted topic's grace period.
        self._purge_at_ms: dict[UUID, int] = {}
        self._was_disk_full = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Give half of the schedules without a rollback one wrong clock."""
        if rng.random() < 0.5 or draft.rollbacks:
            return
        details: dict[str, Any] = {"restart": rng.random() < 0.5, "lasts": round(rng.uniform(4, 16), 3)}
        behind_ms = MONTH_MS
        if rng.random() < 0.7:
            details["node"] = rng.randrange(BROKERS)
            # Until it has a second clock, a broker that starts further behind rejects its clients' timestamps.
            behind_ms = CLOCK_OFF_MS // 2
        draft.add_step(rng, STEP, details | {"ms": rng.choice((MONTH_MS, MONTH_MS, -behind_ms))})

    def start(self) -> None:
        """See `Feature.start`."""
        if self._watches_brokers:
            client = self.world.new_client(_AGING, 0)
            client.process.spawn(self._watch_record(client))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {STEP: self._set_clock}

    async def _set_clock(self, details: dict[str, Any]) -> None:
        cluster, is_broker = self.world.cluster, "node" in details
        host = cluster.node(details["node"]) if is_broker else cluster.controllers[0]
        self.journal.count("wrong broker clocks" if is_broker else "wrong operator clocks")
        host.clock.fault_ms = details["ms"]
        try:
            if details["restart"] and host.process is not None:
                host.kill()
                host.start()
            await asyncio.sleep(details["lasts"])
        finally:
            host.clock.fault_ms = 0

    async def _watch_record(self, client: SimClient) -> None:
        config = {
            "min.insync.replicas": "2",
            "remote.storage.enable": "false",
            "retention.ms": str(_RETENTION_MS),
        }
        await self.world.cluster.create_topic(_AGING, 1, BROKERS, config)
        # The tiering checks do not see an untiered log's retention, so this method judges the record's deletion.
        self.journal.log_starts[_AGING, 0] = sys.maxsize
        written_at_ms = client.now_ms()
        batch = bytes(build_batch([Record(-1, written_at_ms, None, b"aging", ())]))
        while not await self._produce(client, batch):
            await asyncio.sleep(_POLL_S)
            await client.refresh()
        while not any(self._log_starts()):
            await asyncio.sleep(_POLL_S)
        self._has_expired = True
        age_ms = client.now_ms() - written_at_ms
        if age_ms < _RETENTION_MS - MAX_DEVIATION_MS:
            self.journal.violation(RULE, f"the record of {_AGING} is deleted after {age_ms} ms")
        else:
            self.journal.count("records expired on time")

    async def _produce(self, client: SimClient, batch: bytes) -> bool:
        leader = client.leader((_AGING, 0))
        if leader is not None:
            with contextlib.suppress(ChannelClosed):
                response = await client.ask(
                    leader.broker, lambda cid, name: messages.produce(cid, name, _AGING, 0, batch, -1, 3_000)
                )
                return not messages.read_produced(response).error
        return False

    def _log_starts(self) -> list[int]:
        partitions = self.world.live_partitions([_AGING])
        return [
            replica.log_start_offset for partition in partitions for replica in partition.in_sync.values()
        ]

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Compare each purge with the true time of its deletion."""
        if not self._is_active or new is None:
            return
        cluster = self.world.cluster
        now_ms = cluster.clock.now_ms()
        # A full or nearly full disk ends a grace period on purpose.
        self._was_disk_full |= any(node.disk.capacity < USUAL_CAPACITY for node in cluster.nodes)
        if kind == PARTITION_SET and new["spec"]["topicName"] == DELETABLE:
            slice_ = PartitionSet.from_object(new)
            if not slice_.deleting:
                self._purge_at_ms.pop(slice_.topic_id, None)
            elif old is not None and not PartitionSet.from_object(old).deleting:
                self._purge_at_ms[slice_.topic_id] = now_ms + read_grace_period_ms(new)
        elif kind == CLUSTER_STATE:
            for topic_id in new["spec"].get("purgedTopicIds", ()):
                early_ms = self._purge_at_ms.pop(UUID(topic_id), now_ms) - now_ms
                if early_ms > _STAMP_AGE_MS and self._was_disk_full:
                    self.journal.excuse(Excuse.FULL_DISK_PURGE)
                elif early_ms > _STAMP_AGE_MS:
                    self.journal.violation(RULE, f"topic {topic_id} is purged {early_ms} ms early")

    def pending(self) -> Iterator[Finding]:
        """Deletions must resume, and the problem must end."""
        cluster = self.world.cluster
        for topic_id, purge_at_ms in self._purge_at_ms.items():
            if purge_at_ms < cluster.clock.now_ms():
                yield "stuck", f"topic {topic_id} is not purged after its grace period"
        if not self._watches_brokers:
            return
        if not self._has_expired or not all(self._log_starts()):
            yield "stuck", f"the record of {_AGING} has not expired"
        for node in cluster.nodes:
            if node.ready and any(problem.kind is Kind.CLOCK_SKEW for problem in node.broker.problems):
                yield "stuck", f"{node.host} still reports its clock"
