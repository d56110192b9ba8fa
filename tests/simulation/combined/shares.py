"""Share groups on all topics, with workers that join, leave, die and pause. `share_history.py` has the rules."""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.checks.committed_reads import replay_local
from tests.harness.share import share_client
from tests.simulation.combined import coordinator_canaries
from tests.simulation.combined.dead_letters import check_letters
from tests.simulation.combined.deletion import DELETABLE
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.share_history import (
    DELIVERY_LIMIT,
    LOCK_S,
    Delivery,
    Election,
    Required,
    Reset,
    divergence,
    required_records,
)
from tests.simulation.combined.share_workers import (
    COORDINATOR_ERRORS,
    HEARTBEAT_S,
    ShareGroup,
    find_coordinator,
)
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.schedule import Step
from tests.virtual.loop import current_process

from strandline_broker.replica.partition import Partition
from strandline_broker.share import exhausted
from strandline_broker.share_delivery.leader import SharePartitionLeader
from strandline_cluster.bucket.flush import request_of
from strandline_cluster.model import CLUSTER, PARTITION_SET, Cluster, PartitionSet
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

    from strandline_cluster.model import Object
    from strandline_protocol.share import AcquiredRecords

GROUP = "queue"
WORKERS = 3
SHARE_SETTINGS = {
    "group_share_session_timeout_ms": "7000",
    "group_share_heartbeat_interval_ms": str(round(HEARTBEAT_S * 1000)),
    "group_share_record_lock_duration_ms": str(round(LOCK_S * 1000)),
    "group_share_delivery_count_limit": str(DELIVERY_LIMIT),
    "group_share_partition_max_record_locks": "100",
}
_RETRY_S = 0.7
_RESET_ERRORS = (
    *COORDINATOR_ERRORS,
    ErrorCode.NON_EMPTY_GROUP,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.REQUEST_TIMED_OUT,
)
_FINAL_TIMEOUT_S = 60.0


class Shares(Feature):
    """Starts one share group, and checks it and those that other features add to `World.share_groups`."""

    counts = (
        "share records accepted",
        "share records released",
        "share records rejected",
        "share records renewed",
        "share records at the delivery limit",
        "share records required",
        "share fetches with a record limit",
        "late share acknowledgements",
        "share offsets reset",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._group: ShareGroup | None = None
        self._flush_at_end = False
        self._epochs: dict[TopicPartition, list[tuple[int, int]]] = {}
        """The leader epochs in the log of each partition's last leader."""
        self._side_records: dict[TopicPartition, list[Required]] = {}
        self._exhausted: dict[str, dict[TopicPartition, set[int]]] = {}
        """The offsets that wait for a requeue at the end, by group and log."""

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the isolation level, the faults of the workers, and sometimes an offset reset."""
        draft.settings |= SHARE_SETTINGS
        details = {"read_committed": rng.random() < 0.6, "flush_at_end": rng.random() < 0.3}
        draft.steps.append(Step(1.5, "start-workers", details))
        for _ in range(rng.randint(1, 3)):
            details = {"worker": rng.randrange(WORKERS), "lasts": round(rng.uniform(1, 9), 3)}
            details["wait"] = rng.choice((0.0, 2.0, 2.0))
            draft.add_step(rng, rng.choice(("kill-worker", "pause-worker")), details)
        if rng.random() < 0.3:
            topic = rng.choice([topic.name for topic in draft.topics if topic.name != DELETABLE])
            draft.add_step(rng, "reset-share-offset", {"topic": topic, "share": round(rng.uniform(0, 1), 2)})

    def patches(self) -> list[Patch]:
        """Observe acquisitions."""
        acquire = SharePartitionLeader.acquire

        def observed_acquire(leader: SharePartitionLeader, *arguments: Any, **keywords: Any) -> Any:
            ranges, parts = acquire(leader, *arguments, **keywords)
            if ranges:
                self._note_acquisition(leader, arguments[1].member_id, ranges)
            return ranges, parts

        return [(SharePartitionLeader, "acquire", observed_acquire)]

    def after_lead(self, partition: Partition, *, is_new_epoch: bool) -> None:
        """Observe the elections of partitions that may lose records."""
        if partition.topic in self.journal.unclean and self._group is not None:
            log, elections = (partition.topic, partition.index), self._group.history.elections
            election, epochs = Election(log, partition.leader_epoch), partition.log.epochs.entries
            if election not in elections:
                elections[election] = divergence(self._epochs.get(log, epochs), epochs)
                self._epochs[log] = epochs

    def _note_acquisition(
        self, leader: SharePartitionLeader, member: str, ranges: list[AcquiredRecords]
    ) -> None:
        cluster, partition = self.world.cluster, leader.partition
        if leader.key.group_id == coordinator_canaries.SHARE_GROUP:
            return
        group = next(one for one in self.world.share_groups if one.name == leader.key.group_id)
        node = next(one for one in cluster.nodes if one.process is current_process())
        log = (self.journal.label(partition.topic, partition.topic_id), partition.index)
        self.journal.event(
            f"{node.host} delivers {log} {ranges} to {member} in epoch {partition.leader_epoch}"
        )
        for first, last, count in ranges:
            if not 1 <= count <= DELIVERY_LIMIT:
                self.journal.violation("wrong delivery count", f"{count} for {log} offset {first}")
            # The response may be lost, and another record may take the offset.
            needs_ids = count >= DELIVERY_LIMIT and partition.topic in self.journal.unclean
            ids = {seen.offset: seen.id for seen in replay_local(partition)} if needs_ids else {}
            for offset in range(first, last + 1):
                delivery = Delivery(log, offset, member, count, partition.leader_epoch, cluster.loop.time())
                delivery.id, delivery.share_partition = ids.get(offset, b""), leader
                group.history.deliveries.append(delivery)
                group.acquired[member, node.id, leader.key[1:], offset] = delivery

    # -- steps --

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {
            "start-workers": self._start_workers,
            "kill-worker": self._kill_worker,
            "pause-worker": self._pause_worker,
            "reset-share-offset": self._start_reset,
        }

    async def _start_workers(self, details: dict[str, Any]) -> None:
        world = self.world
        topics = [topic.name for topic in world.schedule.topics] + sorted(self.journal.unclean)
        self._flush_at_end = details["flush_at_end"]
        self._group = ShareGroup(world, GROUP, topics, read_committed=details["read_committed"])
        self._group.configs = world.letter_configs
        self._group.declare = world.declare_group
        self._group.start(WORKERS)

    async def _kill_worker(self, details: dict[str, Any]) -> None:
        if self._group is not None and self._group.workers:  # a shrunk schedule may not start them
            worker = self._group.workers[details["worker"]]
            await worker.wait_for_records(details["wait"])
            if worker.client.process.alive:
                worker.client.process.kill()
                try:
                    await asyncio.sleep(details["lasts"])
                finally:
                    self._group.start_worker(details["worker"])

    async def _pause_worker(self, details: dict[str, Any]) -> None:
        if self._group is not None and self._group.workers:
            worker = self._group.workers[details["worker"]]
            await worker.wait_for_records(details["wait"])
            worker.client.process.pause()
            try:
                await asyncio.sleep(details["lasts"])
            finally:
                worker.client.process.resume()

    async def _start_reset(self, details: dict[str, Any]) -> None:
        if self._group is not None:
            # The client continues after the faults, so that the outcome is known.
            client = self.world.new_client("share-reset", 0)
            client.process.spawn(self._reset(client, self._group, (details["topic"], 0), details["share"]))

    async def _reset(self, client: SimClient, group: ShareGroup, log: TopicPartition, share: float) -> None:
        """Let the workers leave, and set the start offset to a fraction of the log."""
        group.suspensions += 1
        await asyncio.sleep(2.0)
        end = max((ack.offset for ack, _ in self.world.history.acknowledged(log)), default=0)
        reset = group.history.resets[log] = Reset(round(share * end), client.loop.time())
        while True:
            with contextlib.suppress(ChannelClosed):
                coordinator = await find_coordinator(client, group.name)
                response = await share_client.alter_offsets(coordinator, {log: reset.offset}, group.name)
                error = response.error_code or response.responses[0].partitions[0].error_code
                self.journal.event(f"the reset of {log} to {reset.offset} ends with {error.name}")
                if not error:
                    break
                if error not in _RESET_ERRORS:
                    self.journal.violation("share request rejected", f"{error.name} for an offset reset")
            await asyncio.sleep(_RETRY_S)
        reset.ended_at = client.loop.time()
        self.journal.count("share offsets reset")
        group.suspensions -= 1

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Note the deleted topics, and the start offsets that a requested flush must save."""
        if kind == PARTITION_SET and new is not None and (slice_ := PartitionSet.from_object(new)).deleting:
            label = self.journal.label(slice_.topic_name, slice_.topic_id.bytes)
            for group in self.world.share_groups:
                group.history.first_deleted_at.setdefault(label, self.world.cluster.loop.time())
        if kind != CLUSTER or old is None or new is None:
            return
        if request_of(Cluster.from_object(new)) != request_of(Cluster.from_object(old)):
            self.world.history.share_offsets[self.world.cluster.loop.time()] = (
                self.world.stored_start_offsets()
            )

    # -- the end --

    def pending(self) -> Iterator[Finding]:
        """The stored start offset of every share partition must reach the end of the log."""
        offsets = self.world.stored_start_offsets()
        for group in self.world.share_groups:
            if group.suspensions:
                yield "share group stuck", f"the offset reset of {group.name} does not finish"
            for partition in self.world.live_partitions(group.topics):
                start = offsets.get((group.name, partition.log))
                end = partition.leader.log.end_offset if partition.leader is not None else None
                if start != end:
                    yield "share group stuck", f"{group.name} is at {start} of {end} in {partition.log}"

    async def inspect(self) -> None:
        """Read the topics that `Records` does not replay. Sometimes flush, so that a restore must be exact."""
        for partition in self.world.live_partitions(self.world.side_topics):
            assert partition.leader is not None, "the cluster has recovered"
            records = replay_local(partition.leader)
            self._side_records[partition.log] = required_records(partition.log, records, compacted=False)
        for (group, log), state in self.world.stored_share_states().items():
            spans = exhausted.decode(state.exhausted)
            offsets = {offset for span in spans for offset in range(span.first, span.last + 1)}
            self._exhausted.setdefault(group, {})[log] = offsets
        if self._flush_at_end:
            cluster, name = self.world.cluster, f"share-{self.world.cluster.loop.time():.0f}"
            timeouts = {"timeout_s": _FINAL_TIMEOUT_S, "blocked_timeout_s": _FINAL_TIMEOUT_S}
            status = await request_flush(cluster.admin_store(), cluster.name, name, **timeouts)
            if not status.is_complete:
                self.journal.violation("unfinished flush", "; ".join(status.reasons))

    async def stop(self) -> None:
        """Let the workers leave. The brokers must then drop all sessions and lock timers."""
        loop = self.world.cluster.loop
        for group in self.world.share_groups:
            group.suspensions += 1
        deadline = loop.time() + _FINAL_TIMEOUT_S
        while (left := list(self._leftovers())) and loop.time() < deadline:
            await asyncio.sleep(0.25)
        for text in left:
            self.journal.violation("share state leaked", text)

    def _leftovers(self) -> Iterator[str]:
        for group in self.world.share_groups:
            yield from (f"{one.client.name} has not left" for one in group.workers if one.is_member)
        for node in self.world.cluster.nodes:
            # A share partition stays loaded for as long as it has a lock timer.
            if node.ready and (service := node.broker.share_delivery) is not None:
                counts = {
                    "sessions": len(service.sessions),
                    "loaded share partitions": len(service.partitions),
                    "ranges": service.partitions._range_count,
                    "waiting requests": len(service.waiting),
                    "waiting results": service.waiting_rows,
                }
                yield from (f"{node.host} has {count} {what}" for what, count in counts.items() if count)

    def _required(self, group: ShareGroup) -> Iterator[Required]:
        history = self.world.history
        for replay in {replay.log: replay for replay in history.replays}.values():
            if replay.partition[0] not in group.topics:
                continue
            required = set(required_records(replay.log, replay.records, compacted=replay.compacted))
            if not (replay.compacted or group.history.read_committed):
                acknowledged = history.acknowledged(replay.log)
                required |= {
                    Required(a.log, a.offset, w.id) for a, w in acknowledged if replay.covers(a.offset)
                }
            yield from sorted(required)
        for log, records in self._side_records.items():
            yield from records if log[0] in group.topics else ()

    def _replaced(self, group: ShareGroup) -> Iterator[Required]:
        """Yield the records of a final log that another replica's cleaner may have removed before their delivery."""
        for replay in {replay.log: replay for replay in self.world.history.replays}.values():
            if replay.compacted and replay.partition[0] in group.topics:
                last_values = set(required_records(replay.log, replay.records, compacted=True))
                records = required_records(replay.log, replay.records, compacted=False)
                yield from (record for record in records if record not in last_values)

    def check(self) -> Iterator[Finding]:
        """See `Feature.check`."""
        for group in self.world.share_groups:
            history, required = group.history, list(self._required(group))
            yield from history.check_confirmations()
            yield from history.check_locks()
            yield from history.check_counts()
            yield from history.check_records(self.world.history)
            yield from history.check_finished(required)
            for _ in history.check_finished(self._replaced(group)):
                self.journal.excuse(Excuse.INDEPENDENT_COMPACTION)
            if group is self._group and self.world.letter_configs:
                yield from check_letters(self.world.letters, history, required, self.world.history)
                self.journal.count("dead letters", len(self.world.letters))
            elif group.name in self._exhausted:  # a run that broke off was not inspected
                listed = self._exhausted[group.name]
                yield from history.check_exhausted(required, listed)
                self.journal.count("share records exhausted", sum(map(len, listed.values())))
            at_limit = sum(one.count == DELIVERY_LIMIT and not one.is_finished for one in history.deliveries)
            self.journal.count("share records required", len(required))
            self.journal.count("share records at the delivery limit", at_limit)
            self.journal.count("share offsets reused", history.count_reused_offsets())
