"""Deletes Topic objects whose topic could not be created. Brokers do not know them, so DeleteTopics cannot."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from strandline_broker.cluster.model import TOPIC, Object, Topic
from strandline_broker.cluster.store import Conflict, NotFound
from strandline_operator.cli import summary
from strandline_operator.cli.inspect import read_slices
from strandline_operator.cli.layout import open_store


async def find(data_dir: Path, names: Sequence[str]) -> dict[str, Object]:
    """Return the stalled Topics that have one of these names and no partitions, by that name."""
    async with open_store(data_dir) as store:
        objects, _ = await store.list(TOPIC)
        created = {slice_.topic_name for slice_ in await read_slices(store) if not slice_.deleting}
    found: dict[str, Object] = {}
    for obj in objects:
        topic = Topic.from_object(obj)
        is_stalled = summary.condition(topic.status, "Stalled").get("status") == "True"
        if is_stalled and topic.topic_name not in created:
            found |= dict.fromkeys({topic.name, topic.topic_name}.intersection(names) - created, obj)
    return found


async def delete(data_dir: Path, obj: Object) -> None:
    """Delete a Topic that `find` returned. Raises ClickException if it has changed, because it may have records now."""
    metadata = obj["metadata"]
    unchanged = [("/metadata/resourceVersion", metadata["resourceVersion"])]
    async with open_store(data_dir) as store:
        try:
            await store.delete_if(TOPIC, metadata["name"], uid=metadata["uid"], tests=unchanged)
        except (Conflict, NotFound):
            raise click.ClickException(
                f"topic/{metadata['name']} has just changed; run the command again"
            ) from None
