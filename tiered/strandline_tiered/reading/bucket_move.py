"""Checks that a new bucket location has a cluster's data, before the cluster starts to use it.

An administrator may copy the bucket and configure the new location (see `bucket_location`). If the name is mistyped or
the copy is incomplete, the cluster would lose the records that exist only in the bucket. A starting broker therefore
calls `move_problem`, which compares the listings of the two locations. This module only reads.
"""

import contextlib
import logging
from collections.abc import AsyncIterator, Iterable
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats.keys import (
    TOPIC_MANIFESTS,
    ManifestName,
    OffsetsName,
    TopicKeys,
    TopicManifestName,
    cluster_prefix,
    parse_key,
)
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.stores.bucket_location import BucketLocation
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError
from strandline_tiered.stores.open_store import open_bucket
from strandline_tiered.stores.retrying_store import RetryPolicy

logger = logging.getLogger(__name__)

# Startup waits for this check and the old location is often unreachable, so the deadline is short.
_RETRIES = RetryPolicy(deadline_s=15.0, attempt_timeout_s=10.0)


class _KeyGroup(NamedTuple):
    """The keys of one partition, or of one topic's manifests."""

    topic: TopicKeys
    prefix: str
    """The prefix under which exactly this group is listed."""
    keys: list[str]


async def move_problem(
    old: BucketLocation | None, new: BucketLocation, cluster_id: UUID, **access: Any
) -> str:
    """Return why the cluster must not use the location `new`, or an empty string if it may.

    `new` must have objects of the cluster, including every object that `old` still has. The comparison is skipped if
    `old` is None, which means unknown, or if `old` is empty or cannot be read. `access` holds further arguments of
    `open_bucket`.
    """
    async with contextlib.AsyncExitStack() as stack:

        def open_store(location: BucketLocation) -> ObjectStore:
            store = open_bucket(
                location.name, endpoint_url=location.endpoint_url, retries=_RETRIES, **access
            ).store
            stack.push_async_callback(store.close)
            return store

        try:
            target = open_store(new)
            if not await _has_objects(target, cluster_id):
                return f"{new} has no objects of cluster {cluster_id}"
            if old is None:
                return ""
            source = open_store(old)
            if not await _can_compare_with(source, cluster_id):
                return ""
            missing = await first_missing_key(source, target, cluster_id)
        except (ObjectStoreError, ValueError) as error:
            return f"{new} cannot be checked: {error}"
        return f"{new} is an incomplete or outdated copy, which lacks {missing}" if missing else ""


async def _has_objects(store: ObjectStore, cluster_id: UUID) -> bool:
    async for _ in store.list(cluster_prefix(cluster_id)):
        return True
    return False


async def _can_compare_with(store: ObjectStore, cluster_id: UUID) -> bool:
    """Whether the former bucket can be listed and still has objects of the cluster. An error is only logged."""
    try:
        return await _has_objects(store, cluster_id)
    except ObjectStoreError as error:
        logger.warning("the former bucket cannot be read, so the new one is not compared with it: %s", error)
        return False


async def first_missing_key(source: ObjectStore, target: ObjectStore, cluster_id: UUID) -> str | None:
    """Return a key of the cluster that `source` has and `target` lacks. Raises ObjectStoreError.

    Other brokers may already write to `target`, or to both if they are the same bucket. A key is therefore ignored if
    `target` has a newer manifest or the topic's final tombstone, or if the key has since been deleted from `source`.
    """
    async for group in _list_key_groups(source, cluster_id):
        present = {info.key async for info in target.list(group.prefix)}
        missing = [key for key in group.keys if key not in present]
        if not missing:
            continue
        if _newest_version(present) > _newest_version(group.keys):
            continue  # A leader has written to the target since, and may have deleted the missing objects.
        if await _exists(target, group.topic.key(FINAL)):
            continue  # The topic was purged in the target.
        for key in missing:
            if await _exists(source, key):
                return key
    return None


async def _list_key_groups(store: ObjectStore, cluster_id: UUID) -> AsyncIterator[_KeyGroup]:
    """Yield the cluster's keys in groups. A listing is sorted, so the keys of a group are adjacent."""
    group: _KeyGroup | None = None
    async for info in store.list(cluster_prefix(cluster_id)):
        parsed = parse_key(info.key)
        if parsed is None:
            continue
        prefix = info.key.removesuffix(str(parsed.name))
        if parsed.partition is None:
            prefix += TOPIC_MANIFESTS
        if group is None:
            group = _KeyGroup(parsed.topic, prefix, [])
        elif group.prefix != prefix:
            yield group
            group = _KeyGroup(parsed.topic, prefix, [])
        group.keys.append(info.key)
    if group is not None:
        yield group


def _newest_version(keys: Iterable[str]) -> tuple[int, int]:
    """Return the greatest (epoch, sequence) of the manifests and offset snapshots among these keys, or (-1, -1)."""
    newest = (-1, -1)
    for key in keys:
        parsed = parse_key(key)
        if parsed is not None and isinstance(parsed.name, ManifestName | OffsetsName | TopicManifestName):
            newest = max(newest, (parsed.name.leader_epoch, parsed.name.sequence))
    return newest


async def _exists(store: ObjectStore, key: str) -> bool:
    try:
        await store.head(key)
    except NoSuchObject:
        return False
    return True
