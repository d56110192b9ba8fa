"""Lets Metadata and DescribeTopicPartitions report lost partitions as unavailable instead of deleted.

A lost slice has disappeared from the cluster store although the topic was not deleted. This broker's
view then ends the topic before that slice:

    slice 0: partitions   0-99    stored    in the view
    slice 1: partitions 100-199   lost      omitted
    slice 2: partitions 200-249   stored    omitted, because it follows a lost slice

If clients were told that this topic has 100 partitions, producers would send keys to other partitions than before. The
handlers therefore list partitions 100 to 249 too, without a leader, and `omitted_partitions` finds that range.

If slice 0 is lost, the view omits the whole topic. Producers would fail the records of an unknown topic, so the handlers
recognize that case with `ClusterCache.is_lost`. See docs/design/cluster.md#lost-objects.
"""

from typing import Final

import orjson

from strandline_cluster.model import PARTITION_SET, SLICE_SIZE, PartitionSet, partition_set_name
from strandline_cluster.views.cache import TopicView
from strandline_cluster.views.view import ClusterView

UNKNOWN_EPOCH: Final = -1
"""The leader epoch of a lost partition. Clients do not compare it with the epoch that they know."""


def omitted_partitions(view: ClusterView, topic: TopicView) -> range:
    """Return the indexes of the partitions that a topic has but the view omits. The range is empty if nothing is lost."""
    end = topic.partition_count
    slice_index = len(topic.slices)
    # Only a full slice can have a successor, so continue while all slices so far are full. A partial or nonexistent slice
    # leaves `end` below the start of the next slice, which ends the loop.
    while end == slice_index * SLICE_SIZE:
        end += _slice_length(view, partition_set_name(topic.topic_name, topic.topic_id, slice_index))
        slice_index += 1
    return range(topic.partition_count, end)


def _slice_length(view: ClusterView, name: str) -> int:
    """Return the number of partitions in a stored or lost slice, or 0 if there is no such slice."""
    stored = view.objects(PARTITION_SET).get(name)
    if isinstance(stored, PartitionSet):
        return len(stored.partitions)
    # The view keeps the JSON of a PartitionSet that has disappeared.
    lost_json = view.provenance.lost_slice(name)
    if lost_json is None:
        return 0
    return len(orjson.loads(lost_json)["spec"]["partitions"])
