"""Restores the bucket into a new cluster after each schedule, and compares its records and offsets with the history.

During the run, every authoritative manifest of a compacted partition is replayed too, because the cluster could have been
lost at that moment.
"""

import asyncio
import math
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import UUID

from tests.checks.committed_reads import Seen, read_committed
from tests.harness.brokers.in_process import cluster, running, until
from tests.harness.brokers.raw_client import FETCH_V, Client, fetch, row
from tests.harness.group.group_requests import committed
from tests.harness.share.share_client import start_offsets
from tests.harness.tiered.bucket_objects import verify_segment
from tests.simulation.combined import checks
from tests.simulation.combined.feature import Feature, World
from tests.simulation.combined.history import GroupPartition, Replay, partition_of
from tests.simulation.combined.restored_offsets import check_group_offsets
from tests.simulation.combined.share_history import check_restored_start_offsets
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.objects import make_objects, tiers
from strandline_backup.restore.plan import Choice, plan_offsets, plan_topics
from strandline_backup.restore.restorer import BucketRestore
from strandline_broker.log.state.transactions import decode_aborted
from strandline_broker.replica.partition import Alignment
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE, partition_for
from strandline_protocol.apis import ApiKey
from strandline_tiered.formats.keys import SegmentName, parse_key
from strandline_tiered.formats.offsets_snapshot import decode_offsets
from strandline_tiered.formats.topic_manifest import decode_topic_manifest
from strandline_tiered.stores.object_store import PartsSource

if TYPE_CHECKING:
    from tests.harness.brokers.in_process import Cluster
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import TopicPartition

    from strandline_backup.restore.plan import OffsetsPlan
    from strandline_broker.server.broker import Broker
    from strandline_tiered.formats.manifest import Entry

INITIALIZATION_S = 2.0
"""The time in which a restored share group must initialize the partitions that its snapshot lacks."""


class Restore(Feature):
    """Checks what a restore returns, at the end of the schedule and after each manifest of a compacted partition."""

    counts = (
        "compacted manifests replayed",
        "compacted ranges replaced",
        "records restored",
        "offsets restored",
        "share offsets restored",
        "flushed share offsets checked",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._replays: list[Replay] = []
        self._records: dict[SegmentName, list[Seen]] = {}
        self._entries: dict[TopicPartition, list[Entry]] = {}
        self._objects: dict[str, bytes] = {}
        # The partitions that a restore must return, and whether each one is compacted.
        self._expected: dict[TopicPartition, bool] = {}
        self._ends: dict[TopicPartition, int] = {}
        self._flushed_before = -math.inf

    def patches(self) -> list[Patch]:
        """Observe each authoritative manifest."""
        ledger = self.world.tiers.ledger
        on_truth = ledger.on_truth

        def observed(log: TopicPartition) -> None:
            on_truth(log)
            self._replay_manifest(log)

        return [(ledger, "on_truth", observed)]

    def _replay_manifest(self, log: TopicPartition) -> None:
        ledger = self.world.tiers.ledger
        manifest = ledger.truth(log)
        if manifest is None or not manifest.compacted or log[0] in self.world.topics_without_history:
            return
        former, entries = self._entries.get(log, []), ledger.entries(log)
        if entries == former:
            return
        self._entries[log] = entries
        self.journal.count("compacted manifests replayed")
        self.journal.count("compacted ranges replaced", entries[: len(former)] != former)
        records = [seen for entry in entries for seen in self._read(log, entry)]
        self._replays.append(
            self._replay(log, str(manifest.name), records, manifest.end_offset, compacted=True)
        )

    def _read(self, log: TopicPartition, entry: Entry) -> list[Seen]:
        if entry.name not in self._records:
            data = self.world.tiers.ledger.object_of(log, entry)
            aborted = decode_aborted(verify_segment(PartsSource([data])).aborted_transactions)
            transactions = [(one.producer_id, one.first_offset) for one in aborted]
            self._records[entry.name], _ = read_committed(
                data[: entry.log_bytes], transactions, entry.start_offset
            )
        return self._records[entry.name]

    def _replay(
        self, log: TopicPartition, where: str, records: list[Seen], end: int, *, compacted: bool
    ) -> Replay:
        deleted_below = self.journal.delete_requests[log]
        kept = [seen for seen in records if seen.offset >= deleted_below]
        return Replay(log, where, compacted, kept, deleted_below, end)

    def pending(self) -> Iterator[Finding]:
        """The topic manifest of a topic that was just created or undeleted must catch up."""
        objects = self.world.tiers.ledger.bucket.objects
        newest = {}
        for key in sorted(key for key in objects if key.endswith(".topic")):
            newest[parse_key(key).topic.topic_id.bytes] = key
        for partition in self.world.live_partitions():
            if partition.leader is not None and partition.leader.tier is not None:
                key = newest.get(partition.leader.topic_id)
                if key is None or decode_topic_manifest(objects[key]).deleted_at_ms is not None:
                    yield "not restored", f"{partition.log} has no topic manifest, or a tombstone"

    async def inspect(self) -> None:
        """Lose the cluster at this moment, when every acknowledged record is uploaded."""
        self._objects = dict(self.world.tiers.ledger.bucket.objects)
        self._expected = {
            partition.log: partition.leader.log.config.compact
            for partition in self.world.live_partitions()
            if partition.leader is not None and partition.leader.tier is not None
        }
        self._ends = {
            log: manifest.upload_from if (manifest := self.world.tiers.ledger.truth(log)) else 0
            for log in self._expected
        }
        self._flushed_before = self.world.history.flushed_before

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore the bucket, and compare every replay with the history."""
        findings: list[Finding] = []
        if self._expected:
            run_on_virtual_time(self._restore(findings))
        yield from findings
        yield from checks.check_bucket_replays(self.world.history, self._replays, self.journal.excuse)

    async def _restore(self, findings: list[Finding]) -> None:
        bucket = MemoryStore()
        bucket.objects.update(self._objects)
        (source,) = {
            parsed.topic.cluster_id for parsed in map(parse_key, self._objects) if parsed is not None
        }
        async with cluster(Path("/restored")) as made:
            made.bucket = bucket
            # The controller would create its own offsets topic before the restored one.
            await until(lambda: made.controller.view.state is not None)
            await made.stop_controller()
            async with running(made, log_cleaner_enable="false") as broker:
                findings += await self._restore_topics(made, broker, bucket, source)

    async def _restore_topics(
        self, made: Cluster, broker: Broker, bucket: MemoryStore, source: UUID
    ) -> list[Finding]:
        assert broker.tiering is not None
        found = await read_cluster(bucket, source)
        plan = plan_topics(found, target=broker.tiering.cluster_id, choice=Choice(), tiers=tiers)
        offsets = plan_offsets(
            found,
            plan.topics,
            target=broker.tiering.cluster_id,
            choice=Choice(),
            partition_of=partition_for,
            restored_at_ms=broker.clock.now_ms(),
        )
        restore = BucketRestore(bucket)
        await restore.topics(plan.topics)
        await restore.offsets(offsets)
        objects = make_objects(plan.topics, offsets, source=source, cluster="test", brokers=1)
        for one in objects.partition_sets:
            await made.store.create(one["kind"], one)
        await made.start_controller()
        planned = {
            (self.journal.label(topic.keys.topic, topic.keys.topic_id.bytes), partition.keys.partition)
            for topic in plan.topics
            for partition in topic.partitions
        }
        client = await made.connect(broker)
        for log in sorted(planned & self._expected.keys()):
            await self._consume(broker, client, log)
        return [
            *(("not restored", f"{log}: {plan.problems}") for log in sorted(self._expected.keys() - planned)),
            *(("not restored", problem) for problem in offsets.problems),
            *await self._compare_offsets(broker, client, offsets),
            *await self._compare_share_offsets(broker, client, offsets),
        ]

    def _share_snapshot(self) -> dict[GroupPartition, int]:
        """Return the start offsets in the lost cluster's newest snapshot. The state topic has one partition."""
        keys = [key for key in self._objects if key.endswith(".offsets") and SHARE_GROUP_STATE in key]
        groups = decode_offsets(self._objects[max(keys)]).groups if keys else {}
        offsets = {}
        for group, saved in groups.items():
            for (name, index), committed_offset in saved.items():
                topic_id = UUID(name)
                label = self.journal.label(self.world.topic_name(topic_id), topic_id.bytes)
                offsets[group, (label, index)] = committed_offset.offset
        return offsets

    async def _compare_share_offsets(
        self, broker: Broker, client: Client, plan: OffsetsPlan
    ) -> list[Finding]:
        """Describe the start offsets in the restored cluster, and compare them with the snapshot and the last flush."""
        logs = {partition_of(log): log for log in self._expected}
        # The epoch starts at the end of the restored records, before any marker that ends an open transaction.
        ends = {
            log: found.log.epochs.entries[-1][1]
            for name, log in logs.items()
            if (found := broker.replicas.find(*name))
        }
        restored = {}
        for group in (report.group for report in plan.share_groups if report.restored):
            await until(
                lambda: bool(broker.groups.active_slots() and broker.share_coordinator.active_slots())
            )
            await asyncio.sleep(INITIALIZATION_S)
            offsets = await start_offsets(client, group)
            restored |= {(group, logs[name]): offset for name, offset in offsets.items()}
        at_flush = self.world.history.share_offsets.get(self._flushed_before, {})
        flushed = {key: offset for key, offset in at_flush.items() if key[1] in ends and offset >= 0}
        for group in self.world.share_groups:
            for log, reset in group.history.resets.items():
                if reset.ended_at >= self._flushed_before and (group.name, log) in flushed:
                    flushed[group.name, log] = min(flushed[group.name, log], reset.offset)
        self.journal.count("share offsets restored", len(restored))
        self.journal.count("flushed share offsets checked", len(flushed))
        return list(check_restored_start_offsets(restored, self._share_snapshot(), flushed, ends))

    async def _compare_offsets(self, broker: Broker, client: Client, plan: OffsetsPlan) -> list[Finding]:
        """Fetch the offsets of every group from the restored coordinator, and compare them with the commits."""
        history, restored = self.world.history, {}
        if plan.snapshots:
            await until(lambda: len(broker.groups.active_slots()) == len(plan.snapshots))
            for group in sorted(
                {group for group, _ in history.commits} | {report.group for report in plan.groups}
            ):
                offsets = await committed(client, group=group)
                restored |= {(group, partition): offset for partition, offset in offsets.items()}
        self.journal.count("offsets restored", len(restored))
        self.journal.count("offsets clamped", sum(report.clamped for report in plan.groups))
        return check_group_offsets(self.journal, history, restored, self._ends, self._flushed_before)

    async def _consume(self, broker: Broker, client: Client, log: TopicPartition) -> None:
        """Read a restored partition with `read_committed`. No acknowledged record may be missing."""
        topic, index = partition_of(log)
        await until(
            lambda: (
                (one := broker.replicas.find(topic, index)) is not None
                and one.is_leader
                and one.alignment is Alignment.NONE
                and one.last_stable_offset == one.log.end_offset
            )
        )
        partition = broker.replicas.partition(topic, index)
        records: list[Seen] = []
        offset = partition.log_start_offset
        while offset < partition.log.end_offset:
            request = fetch(topic, {index: offset}, max_wait_ms=500) | {"isolation_level": 1}
            response = row(await client.ask(ApiKey.FETCH, FETCH_V, request))
            assert not response.error_code, f"{log} at {offset}: error {response.error_code}"
            aborted = [(one.producer_id, one.first_offset) for one in response.aborted_transactions or ()]
            seen, offset = read_committed(bytes(response.records or b""), aborted, offset)
            records += seen
        self.journal.count("records restored", len(records))
        replay = self._replay(log, "the restored cluster", records, offset, compacted=self._expected[log])
        self._replays.append(replace(replay, end_offset=None))
