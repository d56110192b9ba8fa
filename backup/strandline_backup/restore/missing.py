"""Decides how a restore handles the objects that the bucket has lost (docs/design/backup.md#inventories).

A restore finds the newest manifests by listing the bucket. If one of them is lost, the listing shows an older one or none,
and the restore would silently return less data. The brokers of the old cluster therefore write *inventories*, which name
the objects that must exist, and a restore compares these with the bucket.

A loss normally *stalls* the restore, which then stops and reports the object. The user can instead *allow gaps*, which
means to restore whatever remains:

| missing object | the restore stalls | unless |
|---|---|---|
| cluster record | always | gaps are allowed |
| restore point | with the target `Point` | a flush has made the point unnecessary |
| topic manifest | if the topic is selected | gaps are allowed |
| manifest or snapshot | if the topic is selected | gaps are allowed, or the restore point covers the partition |
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from uuid import UUID

from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_backup.restore.source import StalledError
from strandline_cluster.reports.wording import plural
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.reading.inventory_check import InventoryCheck, MissingObject, check_inventories
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore

_MAX_LISTED = 10
"""The number of lost objects that a warning names."""


async def find_missing(
    bucket: ObjectStore, cluster_id: UUID, *, is_earlier: bool, topic: str | None = None
) -> InventoryCheck:
    """Return the objects that a cluster's inventories name and the bucket lacks. Raises ObjectStoreError.

    `is_earlier` means that `bucket` is a view of a versioned bucket as of an earlier time. `topic` limits the check to
    the topic of that name.
    """
    check = await check_inventories(bucket, cluster_id, topic)
    if not is_earlier:
        return check
    # The server's timestamps are coarse, so an object can appear to be slightly newer than the inventory that names it.
    # The view then omits the object from listings, but still returns it by key. Each object is therefore requested.
    missing = []
    for item in check.missing:
        exists = await _exists(bucket, item.key)
        if not exists:
            missing.append(item)
    return check._replace(missing=missing)


async def _exists(bucket: ObjectStore, key: str) -> bool:
    try:
        await bucket.head(key)
    except NoSuchObject, FormatError:
        return False
    return True


def check_record(missing: Sequence[MissingObject]) -> None:
    """Raise StalledError if the newest cluster record, which has the cluster's ACLs, is among the missing objects.

    Restoring without it could leave topics unprotected, or bring back permissions that were revoked.
    """
    for item in missing:
        if item.is_record:
            raise StalledError(
                "Damaged",
                f"{_problem(item)}. Recover that object, or allow gaps to restore the cluster without its newest ACLs",
            )


def with_missing_objects(
    topics: Sequence[FoundTopic], missing: Sequence[MissingObject], *, are_problems: bool
) -> list[FoundTopic]:
    """Return `topics`, extended by what the inventories show to be lost.

    A topic all of whose objects are lost is not in any listing, so it is added as an empty topic. With `are_problems`,
    each affected topic or partition also gets a `problem`, which stalls the restore if that topic is selected.
    """
    topics_by_keys = {topic.keys: topic for topic in topics}
    partitions_by_topic: dict[TopicKeys, dict[PartitionKeys, FoundPartition]] = {}
    for item in missing:
        parsed = item.parsed
        if parsed is None:
            continue  # The object belongs to no topic.
        topic = topics_by_keys.setdefault(parsed.topic, FoundTopic(parsed.topic, 0))
        if not are_problems or topic.is_purged:
            continue
        if parsed.partition is not None:
            # A partition has lost its newest manifest or snapshot. The listing may not show the partition at all.
            if topic.keys not in partitions_by_topic:
                partitions_by_topic[topic.keys] = {
                    partition.keys: partition for partition in topic.partitions
                }
            partitions = partitions_by_topic[topic.keys]
            keys = topic.keys.partition(parsed.partition)
            partition = partitions.get(keys) or FoundPartition(keys, parsed.name.leader_epoch)
            partitions[keys] = replace(partition, problem=partition.problem or _problem(item))
        elif not (item.is_tombstone and topic.is_deleted):
            # The newest topic manifest is lost. An older one is not used, because it may be the tombstone of a topic that
            # was undeleted since.
            topics_by_keys[topic.keys] = replace(
                topic, manifest=None, problem=topic.problem or _problem(item)
            )
    for topic_keys, topic_partitions in partitions_by_topic.items():
        in_order = tuple(topic_partitions[keys] for keys in sorted(topic_partitions))
        topics_by_keys[topic_keys] = replace(topics_by_keys[topic_keys], partitions=in_order)
    return [topics_by_keys[keys] for keys in sorted(topics_by_keys)]


def _problem(item: MissingObject) -> str:
    return f"{item.meaning} ({item.key})"


def missing_warnings(tolerated: Sequence[MissingObject], check: InventoryCheck) -> Iterator[str]:
    """Name the objects without which a restore has continued, and the inventories that it could not use."""
    if tolerated:
        listed = "; ".join(item.meaning for item in tolerated[:_MAX_LISTED])
        advice = "; `strandline tier verify` names the others" if len(tolerated) > _MAX_LISTED else ""
        yield f"the restore is incomplete, because the bucket has lost {plural(len(tolerated), 'object')}: {listed}{advice}"
    if check.unreadable:
        key, error = check.unreadable[0]
        yield f"a lost object may have gone unnoticed, because the inventory {key} is unreadable: {error}"
