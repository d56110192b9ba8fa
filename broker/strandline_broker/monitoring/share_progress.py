"""Finds out how far the share groups that this broker coordinates have read, so that `group_lag` can compute their lag.

A share group (KIP-932) has start offsets instead of committed offsets. The group coordinator knows which share partitions
exist, but their state is stored by share coordinators, which may be other brokers. A share coordinator returns a
*summary* of that state: the start offset, and the number of finished records after it.

Reading every summary each time could take too long, so `ShareProgress` keeps the last summary of each share partition
and updates them in rotation. The caller calls `refresh`, which reads as many as its limits allow, and then `by_topic`.
If a summary was not due or its read failed, the previous one is used, so a lag may be slightly out of date.
"""

import asyncio
import logging
from collections import defaultdict
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.share.state import UNSET, SharePartitionKey, ShareSummary
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline_broker.server.broker import Broker

logger = logging.getLogger(__name__)

MAX_SUMMARIES: Final = 10_000
"""The most summaries that one call of `refresh` reads. Later calls continue with the others."""
_MAX_CONCURRENT_READS: Final = 500
"""The most reads in flight. Acknowledgements are written over the same connections, and must not queue behind many
reads."""


class Progress(NamedTuple):
    """A group's position in one topic. This describes consumer groups as well as share groups."""

    group: str
    group_type: str
    topic: str
    offsets: Mapping[int, int]
    """By partition, the committed offset of a consumer group or the start offset of a share group."""
    completed: Mapping[int, int]
    """By partition, how many records after the start offset are already acknowledged or archived, and so are no lag."""
    is_dormant: bool = False
    """Whether all of the offsets are dormant (`group.offsets`). A share group's never are."""


class ShareProgress:
    """The last known summary of each share partition."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._partitions_by_group_topic: dict[tuple[str, str], list[SharePartitionKey]] = {}
        # A missing key has never been read. None means that the share coordinator has no state for the partition.
        self._summaries: dict[SharePartitionKey, ShareSummary | None] = {}
        # All share partitions, in the order in which they will be read. The dict serves as an ordered set.
        self._rotation: dict[SharePartitionKey, None] = {}

    async def refresh(self, timeout_s: float) -> None:
        """Read the next summaries in the rotation. After `timeout_s`, stop reading and keep what has arrived."""
        await self._update_partition_list()
        due = list(islice(self._rotation, MAX_SUMMARIES))
        try:
            async with asyncio.timeout(timeout_s):
                for start in range(0, len(due), _MAX_CONCURRENT_READS):
                    await asyncio.gather(*map(self._read, due[start : start + _MAX_CONCURRENT_READS]))
        except TimeoutError:
            logger.debug("reading the start offsets of share groups timed out")

    async def _update_partition_list(self) -> None:
        """Bring the list of share partitions up to date with the groups that this broker coordinates now.

        Partitions that no longer exist are forgotten. New ones are read first, because they have no summary to fall back
        on.
        """
        keys: dict[tuple[str, str], list[SharePartitionKey]] = defaultdict(list)
        current: dict[SharePartitionKey, None] = {}
        # A slot is a partition of the offsets topic that this broker leads, and its machine holds that partition's
        # groups. The slots are copied because they may change while other tasks run.
        for slot in list(self._broker.groups.active_slots()):
            shard = slot.machine
            for group in shard.share_group_ids():
                for topic, topic_id, index in shard.share_partitions_of(group):
                    key = SharePartitionKey(group, topic_id, index)
                    keys[group, topic].append(key)
                    current[key] = None
                await asyncio.sleep(0)
        self._partitions_by_group_topic = keys
        for key in self._rotation.keys() - current.keys():
            del self._rotation[key]
            self._summaries.pop(key, None)
        new_keys = {key: None for key in current if key not in self._rotation}
        self._rotation = new_keys | self._rotation

    async def _read(self, key: SharePartitionKey) -> None:
        """Read one summary, and keep the previous one if that fails."""
        # Move the partition to the end first. If its read always timed out, it would otherwise stay at the front forever.
        del self._rotation[key]
        self._rotation[key] = None
        try:
            self._summaries[key] = await self._broker.share_state.summarize(key)
        except KafkaError as error:
            logger.debug("cannot read the start offset of %r: %r", key, error)

    def by_topic(self) -> Iterator[Progress]:
        """Yield each share group's position in each of its topics.

        A topic is skipped until all of its partitions have been read once, because a partial lag would be too small. A
        partition without a start offset is omitted, because no member has fetched from it.
        """
        for (group, topic), partitions in self._partitions_by_group_topic.items():
            if any(key not in self._summaries for key in partitions):
                continue
            offsets, completed = {}, {}
            for key in partitions:
                summary = self._summaries[key]
                if summary is not None and summary.start_offset != UNSET:
                    offsets[key.partition] = summary.start_offset
                    completed[key.partition] = max(summary.delivery_complete_count, 0)
            if offsets:
                yield Progress(group, "share", topic, offsets, completed)
