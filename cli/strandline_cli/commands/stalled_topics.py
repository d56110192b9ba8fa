"""Deletes Topic objects without their topics: the topic could not be created, or an older Topic has the same topic name.

Brokers do not know these objects, so DeleteTopics cannot delete them. DeleteTopics also ignores `deletionPolicy: Retain`,
so kubectl's spelling `delete topic` deletes such an object here too.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from strandline_cli.commands.inspect import read_slices
from strandline_cli.output import warn
from strandline_cli.store import summary
from strandline_cli.store.layout import open_store
from strandline_cluster.model import TOPIC, Object, Topic
from strandline_cluster.reasons import Reason
from strandline_cluster.store import Conflict, NotFound


async def find(data_dir: Path, names: Sequence[str]) -> dict[str, Object]:
    """Return the stalled Topics that have one of these names and manage no partitions, by that name.

    A conflicting Topic is selected only by its object name. That name takes precedence over a topic's, because deleting the
    object destroys no records.
    """
    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
        created = {slice_.topic_name for slice_ in await read_slices(store) if not slice_.deleting}
    found: dict[str, Object] = {}
    conflicting: dict[str, Object] = {}
    for obj in objects:
        topic = Topic.from_object(obj)
        if topic.deleting or summary.condition(topic.status, "Stalled").get("status") != "True":
            continue
        if _is_conflicting(obj):
            conflicting |= dict.fromkeys({topic.name}.intersection(names), obj)
        elif topic.topic_name not in created:
            found |= dict.fromkeys({topic.name, topic.topic_name}.intersection(names) - created, obj)
    return found | conflicting


async def find_retaining(data_dir: Path, names: Sequence[str]) -> dict[str, Object]:
    """Return the Topics from manifests that have one of these names and whose deletion keeps the records, by that name."""
    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
    found: dict[str, Object] = {}
    for obj in objects:
        topic = Topic.from_object(obj)
        if (
            topic.deletion_policy == "Retain"
            and not topic.created_by_kafka_admin
            and not _is_conflicting(obj)
        ):
            found |= dict.fromkeys({topic.name, topic.topic_name}.intersection(names), obj)
    return found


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
    """Delete a Topic that was found here. Raises ClickException if it has changed, because it may have records now."""
    metadata = obj["metadata"]
    unchanged = [("/metadata/resourceVersion", metadata["resourceVersion"])]
    async with open_store(data_dir) as store:
        try:
            await store.delete_if(TOPIC, metadata["name"], uid=metadata["uid"], tests=unchanged)
        except (Conflict, NotFound):
            raise click.ClickException(
                f"topic/{metadata['name']} has just changed; run the command again"
            ) from None
