"""Restores a copy of the bucket as `spec.bootstrap` does, and reads the new cluster as its clients would."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from tests.checks.committed_reads import Seen
from tests.harness.brokers.client_reports import ask_report
from tests.harness.brokers.in_process import until
from tests.harness.group.group_requests import committed
from tests.harness.points.cluster import restore
from tests.harness.share.share_client import describe_offsets
from tests.simulation.combined import idle_topics
from tests.simulation.combined.restore import INITIALIZATION_S

from strandline_broker.clients.report import find_idle
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE

if TYPE_CHECKING:
    from tests.simulation.combined.feature import World
    from tests.simulation.combined.history import GroupPartition
    from tests.simulation.journal import TopicPartition
    from tests.virtual.memory_store import MemoryStore

    from strandline_tiered.formats.restore_point import PartitionId

_SUPER_USER = {"type": "simple", "superUsers": ["ANONYMOUS"]}


class RestoredLog(NamedTuple):
    """The records that a consumer reads in a partition, and the partition's cut or end."""

    records: Sequence[Seen]
    end_offset: int
    is_compacted: bool


class RestoredCluster(NamedTuple):
    """What clients find after a restore, and `status.restore`."""

    status: dict[str, Any]
    logs: dict[TopicPartition, RestoredLog]
    """Every partition of the schedule's topics, with the end of its restored log."""
    log_names: dict[PartitionId, TopicPartition]
    offsets: dict[GroupPartition, int]
    share_offsets: dict[GroupPartition, int]
    all_records: dict[TopicPartition, Sequence[Seen]]
    """The records of every partition by its topic's name, also of the topics that features have created."""

    @property
    def is_stalled(self) -> bool:
        """Whether the restore waits for the user. No broker has started then."""
        return self.status["phase"] == "Stalled"


async def restore_and_read(
    world: World, bucket: MemoryStore, cluster_id: UUID, target: str, as_of: str = ""
) -> RestoredCluster:
    """Restore a bucket with the product's code, and read everything from the new cluster."""
    compacted = {topic.name: topic.compacted for topic in world.schedule.topics}
    topic_ids: dict[str, UUID] = {}
    ends: dict[TopicPartition, int] = {}
    offsets: dict[GroupPartition, int] = {}
    share_offsets: dict[GroupPartition, int] = {}

    async def inspect(broker: Any, client: Any) -> None:
        for name, topic in broker.view.topics.items():
            topic_ids[name] = topic.topic_id
            for index in range(topic.partition_count if name in compacted else 0):
                # The last epoch starts after the restored records, before any marker that the new leader wrote.
                ends[name, index] = broker.replicas.partition(name, index).log.epochs.entries[-1][1]
        # The run's clients used the topics just before the restore, and so before this event loop began.
        period_ms = round(1000 * asyncio.get_running_loop().time()) + 1
        if idle := find_idle({0: await ask_report(client)}, period_ms).idle:
            world.journal.violation(idle_topics.RULE, f"{sorted(idle)} in a restored cluster")
        for group in sorted({group for group, _ in world.history.commits}):
            found = await committed(client, group=group)
            offsets.update({(group, partition): offset for partition, offset in found.items()})
        if world.share_groups and SHARE_GROUP_STATE in topic_ids:
            share_offsets.update(await _read_share_offsets(world, broker, client))

    arguments = (Path("/point"), bucket, cluster_id, target)
    restored = await restore(*arguments, inspect=inspect, as_of=as_of, authorization=_SUPER_USER)
    logs, log_names = {}, {}
    for (name, index), end in ends.items():
        log = log_names[topic_ids[name], index] = (world.journal.label(name, topic_ids[name].bytes), index)
        logs[log] = RestoredLog(restored.records[name, index], end, compacted[name])
    return RestoredCluster(restored.status, logs, log_names, offsets, share_offsets, restored.records)


async def _read_share_offsets(world: World, broker: Any, client: Any) -> dict[GroupPartition, int]:
    await until(lambda: bool(broker.groups.active_slots() and broker.share_coordinator.active_slots()))
    await asyncio.sleep(INITIALIZATION_S)
    offsets = {}
    for group in world.share_groups:
        for topic in (await describe_offsets(client, group.name)).topics:
            for row in topic.partitions:
                offsets[group.name, (topic.topic_name, row.partition_index)] = row.start_offset
    return offsets
