"""Finds the topic that a user means in a bucket. All functions also raise Rejected and Unavailable.

A name alone can be ambiguous. A bucket holds several topics of one name (*namesakes*) if a topic was deleted and created
again. By default, this module chooses the topic that is not deleted. A user selects another with its *label*, `NAME-ID`.
"""

import re
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.plan import TIERING
from strandline_client.errors import CommandError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import TopicKeys, cluster_prefix, parse_key
from strandline_tiered.formats.topic_manifest import FINAL, TopicManifest
from strandline_tiered.protocol.newest_objects import load_newest_topic_manifest
from strandline_tiered.stores.object_store import ObjectStore

_LABEL: Final = re.compile(r"(?P<name>.+)-(?P<id>[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})")
_MAX_LISTED: Final = 10


class StoredTopic(NamedTuple):
    """A topic in the bucket."""

    keys: TopicKeys
    manifest: TopicManifest
    warnings: Sequence[str] = ()

    @property
    def label(self) -> str:
        """`NAME-ID`, which identifies the topic if its name is ambiguous."""
        return f"{self.keys.topic}-{self.keys.topic_id}"


async def choose_topic(store: ObjectStore, cluster_id: UUID, name: str) -> StoredTopic:
    """Return the live topic of this name, or the topic `NAME-ID`. Raises CommandError unless its records are tiered.

    Only keys that begin with the topic's name are listed, so a bucket policy can restrict a reader to one prefix.
    """
    namesakes = [await _load(store, keys) async for keys in _list_namesakes(store, cluster_id, name)]
    label = _LABEL.fullmatch(name)
    if namesakes:
        topic = _choose_live(name, namesakes)
    elif label is not None:
        topic = await _load(store, TopicKeys(cluster_id, label["name"], UUID(label["id"])))
    else:
        raise CommandError(
            f"the bucket has no topic {name} of cluster {cluster_id}; list them with: strandline tier ls"
        )
    if topic.manifest.name == FINAL:
        raise CommandError(f"{name} was deleted and purged, so the bucket no longer has its records")
    if topic.manifest.config.get(TIERING) == "false":
        raise CommandError(
            f"{name} has {TIERING}=false, so the bucket lacks its records; read it from the brokers"
        )
    return topic


async def _list_namesakes(store: ObjectStore, cluster_id: UUID, name: str) -> AsyncIterator[TopicKeys]:
    """Yield the topics of this name. There are several if the topic was deleted and created again."""
    prefix = f"{cluster_prefix(cluster_id)}{name}-"
    after = ""
    while True:
        keys = await _next_topic(store, prefix, after)
        if keys is None:
            return
        # The prefix of `orders` also matches the topic `orders-eu`.
        if keys.topic == name:
            yield keys
        after = f"{keys.prefix}~"  # "~" sorts after all objects of the topic


async def _next_topic(store: ObjectStore, prefix: str, after: str) -> TopicKeys | None:
    async for info in store.list(prefix, after=after):
        parsed = parse_key(info.key)
        if parsed is not None:
            return parsed.topic
    return None


async def _load(store: ObjectStore, keys: TopicKeys) -> StoredTopic:
    try:
        manifest = await load_newest_topic_manifest(store, keys)
    except FormatError as error:
        raise CommandError(
            f"a topic manifest is damaged: {error}; check with: strandline tier verify"
        ) from None
    if manifest is None:
        raise CommandError(
            f"{keys.prefix} has no topic manifest; name another topic as NAME-ID, from: strandline tier ls"
        )
    return StoredTopic(keys, manifest)


def _choose_live(name: str, namesakes: Sequence[StoredTopic]) -> StoredTopic:
    """Return the newest namesake that is not deleted, with a warning for each older one. Raises CommandError."""
    live = [topic for topic in namesakes if topic.manifest.deleted_at_ms is None]
    if not live:
        kept = [topic.label for topic in namesakes if topic.manifest.name != FINAL]
        step = (
            f"name it as {' or '.join(kept[:_MAX_LISTED])} to read it" if kept else "its records are purged"
        )
        raise CommandError(f"{name} was deleted; {step}")
    # A cluster that was rolled back forgets its newer topics, and may create them again.
    *forgotten, newest = sorted(live, key=lambda topic: topic.manifest.written_at_ms)
    warnings = [
        f"an earlier topic is also called {name}; name it as {topic.label} to read it" for topic in forgotten
    ]
    return newest._replace(warnings=warnings)
