"""Lets the handlers describe lost partitions as unavailable instead of deleted (design section 11.4).

A partition is *lost* if its PartitionSet has disappeared from the store although its topic was not deleted. The view then
omits the partition, or the whole topic if slice 0 is lost. If clients saw that, producers would fail the records of an
unknown topic, and would send keys to other partitions if a topic shrank.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model import PARTITION_SET, SLICE_SIZE, PartitionSet, partition_set_name
from strandline_cluster.view import Change, ClusterView, TopicView

AWAITED_FOR_S: Final = 3600.0
"""Brokers do not learn that an administrator has given a lost topic up, so its name becomes unknown after this time."""
UNKNOWN_EPOCH: Final = -1
"""The leader epoch of a lost partition. Clients do not compare it with the epoch that they know."""
_MAX_LOST_TOPICS: Final = 50_000


class _Loss(NamedTuple):
    topic_id: UUID
    awaited_until: float  # in loop time


class LostTopics:
    """The topics whose slice 0 this process has seen disappear."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._losses: OrderedDict[str, _Loss] = OrderedDict()  # by topic name, oldest first
        view.on_change(self._on_change)

    def is_awaited(self, name: str) -> bool:
        """Return whether a topic that the view omits is expected to return."""
        loss = self._losses.get(name)
        # A broker that has missed a deletion first takes it for a loss.
        if (
            loss is None
            or loss.topic_id in self._view.purged_ids
            or loss.topic_id in self._view.hidden_topics
        ):
            return False
        return asyncio.get_running_loop().time() < loss.awaited_until

    def _on_change(self, change: Change) -> None:
        part = change.new or change.old
        if not isinstance(part, PartitionSet) or part.slice_index != 0 or part.deleting:
            return
        self._losses.pop(part.topic_name, None)
        if self._view.topic_by_name(part.topic_name) is None:
            awaited_until = asyncio.get_running_loop().time() + AWAITED_FOR_S
            self._losses[part.topic_name] = _Loss(part.topic_id, awaited_until)
            if len(self._losses) > _MAX_LOST_TOPICS:
                self._losses.popitem(last=False)


def omitted_partitions(view: ClusterView, topic: TopicView) -> range:
    """Return the partitions that a topic's view lacks: those of its first lost slice and of all later slices."""
    end = topic.partition_count
    slice_index = len(topic.slices)
    while end == slice_index * SLICE_SIZE:
        end += _slice_length(view, partition_set_name(topic.topic_name, topic.topic_id, slice_index))
        slice_index += 1
    return range(topic.partition_count, end)


def _slice_length(view: ClusterView, name: str) -> int:
    """Return the number of partitions in a stored or lost slice, or 0 if there is no such slice."""
    stored = view.objects(PARTITION_SET).get(name)
    if isinstance(stored, PartitionSet):
        return len(stored.partitions)
    lost = view.provenance.lost_slice(name)
    return len(orjson.loads(lost)["spec"]["partitions"]) if lost is not None else 0
