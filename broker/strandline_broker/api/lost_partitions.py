"""Lets the handlers describe lost partitions as unavailable instead of deleted (design section 11.9).

A partition is *lost* if its PartitionSet has disappeared from the store although its topic was not deleted. The view then
omits the partition, or the whole topic if slice 0 is lost. If clients saw that, producers would fail the records of an
unknown topic, and would send keys to other partitions if a topic shrank. `ClusterCache.is_lost` finds the omitted topics.
"""

from __future__ import annotations

from typing import Final

import orjson

from strandline_cluster.cache import TopicView
from strandline_cluster.model import PARTITION_SET, SLICE_SIZE, PartitionSet, partition_set_name
from strandline_cluster.view import ClusterView

UNKNOWN_EPOCH: Final = -1
"""The leader epoch of a lost partition. Clients do not compare it with the epoch that they know."""


def omitted_partitions(view: ClusterView, topic: TopicView) -> range:
    """Return the partitions that a topic's view lacks: those of its first lost slice and of all later slices."""
    end = topic.partition_count
    slice_index = len(topic.slices)
    # Only a full slice can have a successor.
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
    if lost is None:
        return 0
    return len(orjson.loads(lost)["spec"]["partitions"])
