"""The part of `strandline topics delete` that deletes only a Topic object, and leaves all records alone.

A *Topic object* declares a topic in the cluster's store, and its object name can differ from the topic's name. The
command normally sends Kafka's DeleteTopics request, which deletes the topic with its records. In two cases that is
wrong, and the command deletes the object directly from the store of the local cluster:

- The object is *stalled* and manages no partitions. Its topic could not be created, or it *conflicts* with an older
  Topic that declares the same topic name. Brokers do not know such an object, so DeleteTopics cannot delete it. `find`
  returns these objects.
- The user typed kubectl's word order, `delete topic`, and kubectl would keep the records. The object either has
  `deletionPolicy: Retain`, or was renamed, so that another Topic inherits its topic. DeleteTopics ignores both.
  `find_retaining` returns these objects.

The command passes each such object to `warn_about_records` and then to `delete`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import click

from strandline_cli.commands.inspect import read_slices
from strandline_cli.output import warn
from strandline_cli.store import summary
from strandline_cli.store.layout import open_store
from strandline_cluster.model import TOPIC, Object, Topic
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.store import Conflict, NotFound
from strandline_operator.controller.topics.ownership import find_heir


class Retaining(NamedTuple):
    """A Topic object whose deletion keeps the records."""

    topic: Object
    reason: str
    """Why the records stay. The text follows the object's name in a message."""


async def find(data_dir: Path, names: Sequence[str]) -> dict[str, Object]:
    """Return the stalled Topics that `names` select and that manage no partitions. The keys are the given names.

    A name may match both a stalled object and an existing topic:

    - A conflicting Topic is selected only by its object name, because its topic name belongs to the older Topic. If an
      existing topic has that object name too, the object wins, because deleting it destroys no records.
    - Any other stalled Topic is selected by its object name or its topic name, unless an existing topic has that name.
    """
    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
        slices = await read_slices(store)
    existing_names = {slice_.topic_name for slice_ in slices if not slice_.deleting}
    without_partitions: dict[str, Object] = {}
    conflicting: dict[str, Object] = {}
    for obj in objects:
        topic = Topic.from_object(obj)
        is_stalled = summary.condition(topic.status, "Stalled").get("status") == "True"
        if topic.deleting or not is_stalled:
            continue
        if _is_conflicting(obj):
            if topic.name in names:
                conflicting[topic.name] = obj
        elif topic.topic_name not in existing_names:
            # The object's name may also be the name of an existing topic, which then takes precedence.
            for name in _matching_names(topic, names) - existing_names:
                without_partitions[name] = obj
    return without_partitions | conflicting


async def find_retaining(data_dir: Path, names: Sequence[str]) -> dict[str, Retaining]:
    """Return the Topics that `names` select and whose deletion keeps the records. The keys are the given names.

    Only Topics that a user has declared count. A Topic that was created for a Kafka client's request is left out, and
    so is a conflicting Topic, which `find` handles.
    """
    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
    topics = [Topic.from_object(obj) for obj in objects]
    remaining = [topic for topic in topics if topic.name not in names]
    retaining: dict[str, Retaining] = {}
    renamed: dict[str, Retaining] = {}
    for obj, topic in zip(objects, topics, strict=True):
        if topic.is_from_client or _is_conflicting(obj):
            continue
        heir = find_heir(topic, remaining) if topic.name in names else None
        if heir is not None:
            renamed[topic.name] = Retaining(obj, f"leaves its records to topic/{heir.name}")
        elif topic.deletion_policy == "Retain" and not topic.created_by_kafka_admin:
            for name in _matching_names(topic, names):
                retaining[name] = Retaining(obj, "has deletionPolicy Retain")
    return retaining | renamed


def _matching_names(topic: Topic, names: Sequence[str]) -> set[str]:
    """Return those of `names` that are the Topic's object name or its topic name."""
    return {topic.name, topic.topic_name}.intersection(names)


def _is_conflicting(obj: Object) -> bool:
    return _stalled_reason(obj) == Reason.RESOURCE_CONFLICT


def _stalled_reason(obj: Object) -> str | None:
    return summary.condition(obj.get("status") or {}, "Stalled").get("reason")


def warn_about_records(obj: Object) -> None:
    """Warn if records remain after the deletion of a stalled Topic."""
    name = obj["metadata"]["name"]
    if _is_conflicting(obj):
        warn(
            f"topic/{name} does not manage the topic {summary.topic_name(obj)}, so only the object is deleted; "
            "the topic and its records stay"
        )
    elif _stalled_reason(obj) == Reason.PARTITIONS_LOST:
        warn(
            f"topic/{name} has lost its PartitionSets, so only the object is deleted; the records stay on the volumes, "
            "and the topic returns if its PartitionSets are restored"
        )


async def delete(data_dir: Path, obj: Object) -> None:
    """Delete a Topic object that `find` or `find_retaining` has returned.

    Raises ClickException if the object has changed since then. It may no longer be stalled, for example, so deleting it
    could now delete records.
    """
    metadata = obj["metadata"]
    unchanged = [("/metadata/resourceVersion", metadata["resourceVersion"])]
    async with open_store(data_dir) as store:
        try:
            await store.delete_if(TOPIC, metadata["name"], uid=metadata["uid"], tests=unchanged)
        except Conflict, NotFound:
            raise click.ClickException(
                f"topic/{metadata['name']} has just changed; run the command again"
            ) from None
