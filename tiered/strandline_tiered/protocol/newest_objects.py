"""Loads the newest version of a piece of metadata from the bucket, and deletes its older versions.

Brokers and restores use this for cluster records, topic manifests and offsets snapshots. To *collect* is to delete the
versions that a new one has replaced.

Each object is self-contained, and the one with the greatest (epoch, sequence) is authoritative. After a successful write
the writer may delete older objects, because an older object can never become the newest again.

This module also removes the objects of purged topics (docs/design/tiering.md#claim-then-read-write-then-look, ADR 12). A
*sweep* first writes the *final tombstone*, a topic manifest that marks the topic as deleted and outranks all others. It
then deletes the topic's other objects. A sweep may be interrupted at any point, and the next sweep resumes the work.
Sweeps repeat, because a delayed write from a former broker may reach the bucket at any time.

    id purged ──▶ final tombstone stored ──▶ everything else of the topic deleted ─┐
                            ▲                                                      │
                            └─────────────── something landed late ────────────────┘

See docs/design/tiering.md#objects.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.cluster_record import ClusterRecord, decode_record
from strandline_tiered.formats.envelope import FormatError, check_envelope
from strandline_tiered.formats.keys import (
    OFFSETS,
    TOPIC_MANIFESTS,
    OffsetsName,
    PartitionKeys,
    PointName,
    RecordName,
    TopicKeys,
    TopicManifestName,
    cluster_prefix,
    parse_key,
    parse_record_key,
    records_prefix,
)
from strandline_tiered.formats.offsets_snapshot import (
    HEAD_BYTES,
    OffsetsSnapshot,
    decode_offsets,
    peek_end_offset,
)
from strandline_tiered.formats.topic_manifest import (
    FINAL,
    TopicManifest,
    decode_topic_manifest,
    encode_topic_manifest,
    final_tombstone,
    swept,
)
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, Unavailable, put_verified

RETAINED_VERSIONS = 2
"""Number of objects that collection keeps: the newest, and its predecessor for diagnosis if the newest is corrupt."""
MAX_DELETE = 1000
"""S3's limit on the keys in one delete request."""
_MAX_ATTEMPTS = 5
"""How many listings `load_newest` tries if the newest object disappears before it can be read."""

type Outranked = Callable[[int], None] | None
"""An optional callback that tells a writer that the bucket has a higher version than the one that it has just stored.

The argument is the epoch of that version. A restore reads only the highest version, so it would ignore the new one.
"""

KEYS_LISTED_PER_TOPIC = 1000
"""Number of keys listed per topic before the rest are skipped. This is about one page of a listing."""
_AFTER_SLASH = chr(ord("/") + 1)
"""The character that sorts directly after "/". A listing uses it to skip everything in a directory."""


def superseded[NameT: (OffsetsName, PointName, RecordName, TopicManifestName)](
    names: Iterable[NameT], stored: NameT
) -> list[NameT]:
    """Return the names that may be deleted once `stored` is written: older ones beyond `RETAINED_VERSIONS`."""
    older = sorted({name for name in names if name < stored})
    retained_count = RETAINED_VERSIONS - 1  # `stored` itself is one of the retained versions.
    return older[: max(len(older) - retained_count, 0)]


def _report_if_outranked[NameT: (OffsetsName, PointName, RecordName, TopicManifestName)](
    names: Iterable[NameT | None], stored: NameT, outranked: Outranked
) -> None:
    """Call `outranked` with the epoch of the highest name, if it is above `stored`. A final tombstone is ignored."""
    highest = max((name for name in names if name is not None and name != FINAL), default=stored)
    if highest > stored and outranked is not None:
        epoch, _ = highest
        outranked(epoch)


async def load_newest[NameT: (OffsetsName, PointName, RecordName, TopicManifestName)](
    store: ObjectStore, prefix: str, parse: Callable[[str], NameT | None]
) -> tuple[NameT, str, bytes] | None:
    """Return the name, key and content of the newest object under `prefix`, or None if there is none.

    `parse` converts a key to its name, or to None for an unrelated key. Raises Rejected, Unavailable.
    """
    key = ""
    for _ in range(_MAX_ATTEMPTS):
        newest: tuple[NameT, str] | None = None
        async for info in store.list(prefix):
            name = parse(info.key)
            if name is not None and (newest is None or name > newest[0]):
                newest = name, info.key
        if newest is None:
            return None
        name, key = newest
        try:
            return name, key, await store.get(key)
        except NoSuchObject:
            # The object was collected after the listing, so a newer one exists.
            continue
    raise Unavailable(f"{key} is listed, but was deleted or replaced before each attempt to read it")


async def problem_of(store: ObjectStore, key: str) -> str:
    """Download a small object and verify its envelope, so that its writer can replace the object if necessary.

    Return a clause such as "<key> is missing from the bucket", or an empty string if the object is intact. Raises
    Rejected, Unavailable.
    """
    try:
        check_envelope(await store.get(key))
    except NoSuchObject:
        return f"{key} is missing from the bucket"
    except FormatError as error:
        return f"{key} is damaged ({error})"
    return ""


async def delete_all(store: ObjectStore, keys: Sequence[str]) -> None:
    """Delete objects in batches of MAX_DELETE. Raises Rejected or Unavailable, after which any of them may remain."""
    for first in range(0, len(keys), MAX_DELETE):
        await store.delete(keys[first : first + MAX_DELETE])


async def load_newest_offsets(store: ObjectStore, keys: PartitionKeys) -> OffsetsSnapshot | None:
    """Return the newest snapshot of group offsets in a partition of an internal topic, or None if there is none.

    Raises FormatError with the key if the newest snapshot is unreadable. There is no fallback to an older snapshot,
    because consumers would reprocess records. Also raises Rejected, Unavailable.
    """

    def parse(key: str) -> OffsetsName | None:
        name = keys.parse(key)
        return name if isinstance(name, OffsetsName) else None

    newest = await load_newest(store, f"{keys.prefix}{OFFSETS}", parse)
    if newest is None:
        return None
    name, key, data = newest
    try:
        return offsets_of(keys, name, data)
    except FormatError as error:
        raise type(error)(f"{key}: {error}") from error


def offsets_of(keys: PartitionKeys, name: OffsetsName, data: bytes) -> OffsetsSnapshot:
    """Decode the snapshot stored under `name`. Raises FormatError if it is corrupt or does not match its key."""
    snapshot = decode_offsets(data)
    if (snapshot.name, snapshot.partition) != (name, keys.partition):
        raise FormatError(f"its content identifies it as {snapshot.name} of partition {snapshot.partition}")
    return snapshot


async def collect_offsets(
    store: ObjectStore,
    keys: PartitionKeys,
    stored: OffsetsName,
    epoch_end: Callable[[int], int] | None = None,
    outranked: Outranked = None,
) -> list[OffsetsName]:
    """Delete the snapshots that `stored` supersedes, except those with commits that the log has lost.

    After an election that loses records, the last snapshot of an earlier epoch may be the only copy of some commits.
    Suppose that this snapshot was taken at offset 120, but its epoch ends at offset 100 in the current log. The commits
    from 100 to 120 are then lost, so the snapshot is kept.

    `epoch_end` returns the offset at which a leader epoch ends in the log. If it is None, this check is skipped.
    Returns the snapshots that the check has kept. Raises Rejected, Unavailable.
    """
    parsed = [keys.parse(info.key) async for info in store.list(f"{keys.prefix}{OFFSETS}")]
    names = sorted(name for name in parsed if isinstance(name, OffsetsName))
    _report_if_outranked(names, stored, outranked)
    kept = []
    if epoch_end is not None:
        # `names` is sorted, so the last snapshot of each epoch overwrites the earlier ones.
        last_by_epoch = {name.leader_epoch: name for name in names if name.leader_epoch < stored.leader_epoch}
        for epoch, name in last_by_epoch.items():
            with contextlib.suppress(NoSuchObject):  # Another leader has collected it.
                end_offset = peek_end_offset(await store.get(keys.key(name), 0, HEAD_BYTES))
                if end_offset is not None and end_offset > epoch_end(epoch):
                    kept.append(name)
    await delete_all(store, [keys.key(name) for name in superseded(names, stored) if name not in kept])
    return kept


async def load_newest_topic_manifest(store: ObjectStore, topic: TopicKeys) -> TopicManifest | None:
    """Return the newest topic manifest, or None if there is none.

    Raises FormatError with the key if it is unreadable or belongs to another topic. Also raises Rejected, Unavailable.
    """
    newest = await load_newest(
        store, f"{topic.prefix}{TOPIC_MANIFESTS}", lambda key: _topic_manifest_name(topic, key)
    )
    if newest is None:
        return None
    name, key, data = newest
    try:
        return topic_manifest_of(topic, name, data)
    except FormatError as error:
        raise type(error)(f"{key}: {error}") from error


def topic_manifest_of(topic: TopicKeys, name: TopicManifestName, data: bytes) -> TopicManifest:
    """Decode the topic manifest stored under `name`. Raises FormatError if it is corrupt or does not match its key."""
    manifest = decode_topic_manifest(data)
    if (manifest.name, manifest.topic, manifest.topic_id) != (name, topic.topic, topic.topic_id):
        raise FormatError(
            f"its content identifies it as {manifest.name} of {manifest.topic}, topic id {manifest.topic_id}"
        )
    return manifest


async def write_topic_manifest(store: ObjectStore, topic: TopicKeys, manifest: TopicManifest) -> None:
    """Store a topic manifest. Raises Rejected, Unavailable.

    After Unavailable the outcome is unknown, so the next attempt must use a higher sequence.
    """
    assert (manifest.topic, manifest.topic_id) == (topic.topic, topic.topic_id), (
        "the keys belong to this topic"
    )
    await put_verified(store, topic.key(manifest.name), (encode_topic_manifest(manifest),))


async def collect_topic_manifests(
    store: ObjectStore, topic: TopicKeys, stored: TopicManifestName, outranked: Outranked = None
) -> int:
    """Delete the topic manifests that `stored` supersedes and return their number. Raises Rejected, Unavailable."""
    names = [
        _topic_manifest_name(topic, info.key) async for info in store.list(f"{topic.prefix}{TOPIC_MANIFESTS}")
    ]
    _report_if_outranked(names, stored, outranked)
    obsolete = superseded([name for name in names if name is not None], stored)
    await delete_all(store, [topic.key(name) for name in obsolete])
    return len(obsolete)


async def load_newest_record(store: ObjectStore, cluster_id: UUID) -> ClusterRecord | None:
    """Return a cluster's newest record, or None if it has none.

    Raises FormatError with the key if it is unreadable. There is no fallback to an older record, because a revoked ACL
    would come back. Also raises Rejected, Unavailable.
    """
    newest = await load_newest(store, records_prefix(cluster_id), _record_name)
    if newest is None:
        return None
    _, key, data = newest
    try:
        record = decode_record(data)
        if record.cluster_id != cluster_id:
            raise FormatError(f"its content belongs to cluster {record.cluster_id}")
    except FormatError as error:
        raise type(error)(f"{key}: {error}") from error
    return record


async def collect_records(
    store: ObjectStore, cluster_id: UUID, stored: RecordName, outranked: Outranked = None
) -> None:
    """Delete all records below `stored`, since they may hold revoked credentials. Raises Rejected, Unavailable."""
    names = [_record_name(info.key) async for info in store.list(records_prefix(cluster_id))]
    _report_if_outranked(names, stored, outranked)
    await delete_all(store, [name.key(cluster_id) for name in names if name is not None and name < stored])


def _record_name(key: str) -> RecordName | None:
    parsed = parse_record_key(key)
    return None if parsed is None else parsed[1]


class TopicObjects(NamedTuple):
    """The first `KEYS_LISTED_PER_TOPIC` keys of a topic, in order. `is_whole` is true if the topic has no others."""

    topic: TopicKeys
    keys: tuple[str, ...]
    is_whole: bool


async def list_topics(store: ObjectStore, cluster_id: UUID) -> AsyncIterator[TopicObjects]:
    """Yield each topic that has objects, in key order. Raises Rejected, Unavailable.

    This costs about one list request per thousand objects of small topics, plus one per large topic, whose remaining
    objects are skipped. At most a thousand keys are held in memory.
    """
    prefix = cluster_prefix(cluster_id)
    after: str | None = ""
    while after is not None:
        topic: TopicKeys | None = None
        keys: list[str] = []
        listing = store.list(prefix, after=after)
        # `after` stays None unless a large topic ends this listing. The next listing then starts after that topic.
        after = None
        async for info in listing:
            parsed = parse_key(info.key)
            if parsed is None:
                continue
            if parsed.topic != topic:
                if topic is not None:
                    yield TopicObjects(topic, tuple(keys), is_whole=True)
                topic, keys = parsed.topic, []
            if len(keys) == KEYS_LISTED_PER_TOPIC:
                # This key sorts after all keys of the topic and before those of the next topic.
                after = topic.prefix[:-1] + _AFTER_SLASH
                break
            keys.append(info.key)
        if topic is not None:
            yield TopicObjects(topic, tuple(keys), is_whole=after is None)


def _topic_manifest_name(topic: TopicKeys, key: str) -> TopicManifestName | None:
    """Return the name in `key` if it is the key of a topic manifest of `topic`, and None otherwise."""
    parsed = parse_key(key)
    if parsed is None or parsed.topic != topic or not isinstance(parsed.name, TopicManifestName):
        return None
    return parsed.name


async def sweep_purged(store: ObjectStore, cluster_id: UUID, purged: Collection[UUID]) -> int:
    """Sweep the topics whose ids are in `purged`, and return the number of deleted objects.

    A topic that has only its final tombstone is skipped. Raises Rejected or Unavailable, and the next sweep then
    resumes.
    """
    count = 0
    async for listing in list_topics(store, cluster_id):
        topic = listing.topic
        if topic.topic_id not in purged:
            continue
        has_only_tombstone = listing.is_whole and listing.keys == (topic.key(FINAL),)
        if not has_only_tombstone:
            count += await sweep(store, topic)
    return count


async def sweep_if_needed(store: ObjectStore, topic: TopicKeys) -> int:
    """Sweep a purged topic if it has objects besides its final tombstone, and return the number of deleted objects.

    This lists no other topic. Raises Rejected, Unavailable.
    """
    async for info in store.list(topic.prefix):
        if info.key != topic.key(FINAL):
            return await sweep(store, topic)
    return 0


async def sweep(store: ObjectStore, topic: TopicKeys) -> int:
    """Delete all objects of a purged topic except its final tombstone, and return their number.

    Unrecognized keys are kept. Raises Rejected, Unavailable.
    """
    # Write the tombstone first, so that remaining or late objects are never mistaken for a live topic.
    await write_topic_manifest(store, topic, final_tombstone(topic))
    count, after = 0, ""
    while True:
        keys: list[str] = []
        async for info in store.list(topic.prefix, after=after):
            keys.append(info.key)
            if len(keys) == MAX_DELETE:
                break
        obsolete = swept(topic, keys)
        if obsolete:
            await store.delete(obsolete)
            count += len(obsolete)
        if len(keys) < MAX_DELETE:
            return count
        after = keys[-1]
