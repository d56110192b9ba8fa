"""Reads the topics of the old cluster (the *source*) from its bucket, in the state that the user wants to restore.

Brokers upload each partition on its own schedule, so the newest uploads end at different times. They may include one
half of a transaction and lack the other. Brokers can therefore also store restore points. The *recovery target* is the
user's choice between the two:

| recovery target | restores | drawback |
|---|---|---|
| `Newest` | everything that was uploaded, including all tails | A transaction may be split. |
| `Point`, the default | the records up to the last restore point, or up to its last tail | Later uploads are left behind. |

If the source's last upload was a flush with stopped applications, the newest objects are consistent, and both targets
restore them. So they do if the source has kept no point and has used no transactions. The user can also select
an older point or tail by its time, if the bucket still has one (`whole_point.py`).

`read_source` is the entry point. It also compares the bucket with the source's *inventories*, which list the objects
that must exist, so that a lost object does not go unnoticed. See docs/design/backup.md#restore-points.

A restore to a point stalls if a manifest that follows the point is younger than the point's time limit, which shows that
brokers of an earlier version kept running. Names, not clocks, show which manifests follow the point.

Such a manifest does not count if the bucket received both it and the point within that limit, because then its leader's
clock was ahead.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple
from uuid import UUID

from strandline_backup.restore.basis import AtPoint
from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.missing import check_record, find_missing, with_missing_objects
from strandline_backup.restore.plan import INTERNAL_TOPICS, Choice, FoundTopic
from strandline_backup.restore.point_restore import at_point, with_unrecorded_deletions, write_after_expiry
from strandline_backup.restore.source import Source, SourceChangedError, StalledError
from strandline_backup.restore.tails.download import UNREADABLE
from strandline_backup.restore.tails.extender import id_of
from strandline_backup.restore.tails.listing import (
    TailListing,
    find_source_tails,
    has_unexpected_holes,
    load_newest_offsets,
    newer_snapshots,
    passes_uploads,
    snapshots_of,
)
from strandline_backup.restore.tails.restored import RestoredTails
from strandline_backup.restore.tails.unusable import check_lost_tails
from strandline_backup.restore.tails.whole_cut import up_to_last_whole
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.flush_digest import contents_digest
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.restore_point import (
    POINTS_FAILED,
    PartitionId,
    Point,
    load_newest_point,
    load_points,
)
from strandline_tiered.reading.inventory_check import InventoryCheck
from strandline_tiered.stores.object_store import NoSuchObject
from strandline_tiered.tails.chain import Chain, load_tail

POINT_UNUSABLE = "PointUnusable"
"""The reason in the restore status if the recovery target is `Point`, but the point cannot be restored."""
_LOST_PART = "a part of the restore point is missing or unreadable"


@dataclass(frozen=True, slots=True)
class SourceState:
    """What `read_source` has found in the bucket."""

    newest: Sequence[FoundTopic]
    """The topics with everything that was uploaded."""
    topics: Sequence[FoundTopic]
    """The topics to restore. They equal `newest` unless they are cut at a point or extended by `tails`."""
    tails: RestoredTails
    """The tails that extend `topics`. The caller must close them after the copy."""
    at_point: AtPoint | None = None
    """The consistent state that is restored, or None if the newest uploads are."""
    warning: str = ""
    """What the user should know about restoring without a point, or an empty string."""
    inventory: InventoryCheck = field(default_factory=InventoryCheck)
    """What the source's inventories name and the bucket lacks."""

    @property
    def point(self) -> Point | None:
        """See `AtPoint.point`."""
        return None if self.at_point is None else self.at_point.point

    def is_at_point(self, keys: PartitionKeys) -> bool:
        """Return whether the point fixes where a partition ends, so that a restore must not switch to a newer manifest.

        A point may leave some partitions *uncovered*, such as new ones. Those are restored from their newest manifest.
        """
        return self.point is not None and (keys.topic_id, keys.partition) not in self.point.uncovered


class _Request(NamedTuple):
    """The arguments of `read_source`, and what the inventories show."""

    source: Source
    target: RecoveryTarget
    inventory: InventoryCheck
    allows_gaps: bool
    choice: Choice
    with_tails: bool


async def read_source(
    source: Source,
    target: RecoveryTarget,
    *,
    allows_gaps: bool = False,
    choice: Choice | None = None,
    with_tails: bool = True,
) -> SourceState:
    """Return the source's topics as the recovery target selects them.

    If an object is missing, its topic or partition gets a `problem`, which stalls a restore of that topic. With
    `allows_gaps`, the user has accepted such losses, so no problem is set. Tails extend only the topics that `choice`
    includes, and are ignored without `with_tails`. Raises StalledError, SourceChangedError and ObjectStoreError.
    """
    inventory = await find_missing(source.bucket, source.cluster_id, is_earlier=source.as_of is not None)
    if not allows_gaps:
        check_record(inventory.missing)
    request = _Request(source, target, inventory, allows_gaps, choice or Choice(), with_tails)
    state = await (_read_selected_point(request) if source.point_time else _read_state(request))
    return replace(state, inventory=inventory)


async def _read_state(request: _Request) -> SourceState:
    """Read the restore point, the tails and the newest uploads, and decide what is restored."""
    source, inventory = request.source, request.inventory
    point, point_damage = None, ""
    try:
        point = await load_newest_point(source.bucket, source.cluster_id)
    except FormatError as error:
        point_damage = f"the restore point is unreadable: {error}"
    # The tails come before the manifests, because a running source deletes tails once its manifests have their records.
    listing = await _find_tails(request, point)
    newest = await _read_newest(request, point)
    tails = RestoredTails(source, _unless_withdrawn(point), listing, newest, request.choice)
    # If a topic has lost an object, the flush is not enough, and the point may still have that object's records.
    # Only the objects of topics have a `parsed` key.
    is_flushed = matches_flush(source, newest) and not any(item.parsed for item in inventory.missing)
    if is_flushed and not await tails_pass_flush(source, tails, newest):
        return SourceState(newest, newest, tails)
    if request.target is RecoveryTarget.NEWEST:
        warning = await _warning_for_newest(source, point, listing, newest)
        return await _state_after_uploads(source, point, newest, tails, warning)
    if point_damage:
        raise unusable(point_damage)
    _check_point_not_lost(source, point, inventory)
    if _keeps_no_points(source, point) and not _has_used_transactions(newest):
        warning = "the source has no restore point, so all uploads are restored"
        return await _state_after_uploads(source, point, newest, tails, warning)
    if point is None:
        raise unusable("the source has used transactions, but has no restore point")
    await _check_point_usable(source, point, newest)
    chain = listing.chain_of(point)
    if point.ends is not None and request.with_tails and not chain.heads:
        await check_point(source, point)  # A newer point may have replaced the whole chain.
    return await _state_at_point(request, point, newest, tails, chain)


def _keeps_no_points(source: Source, point: Point | None) -> bool:
    """Whether the source has never taken a point, or has turned points off. Only a point proves an earlier time."""
    if point is None:
        return True
    return bool(point.withdrawn) and not point.withdrawn.startswith(POINTS_FAILED) and source.as_of is None


def _has_used_transactions(topics: Sequence[FoundTopic]) -> bool:
    """Whether a producer has used transactions. The first one creates an internal topic, whose manifest is stored."""
    return any(topic.keys.topic == TRANSACTION_STATE for topic in topics)


def _unless_withdrawn(point: Point | None) -> Point | None:
    return None if point is None or point.withdrawn else point


async def _find_tails(request: _Request, point: Point | None) -> TailListing:
    if not request.with_tails:
        return TailListing(request.source.cluster_id)
    return await find_source_tails(request.source, _unless_withdrawn(point))


async def _read_newest(request: _Request, point: Point | None) -> list[FoundTopic]:
    """Return the topics with everything that was uploaded. `point` must have been read before."""
    source, inventory = request.source, request.inventory
    newest = await read_cluster(source.bucket, source.cluster_id)
    if source.as_of is not None and point is not None:
        newest = _with_lost_topics_marked(source.cluster_id, point, newest, inventory)
    return with_missing_objects(newest, inventory.missing, are_problems=not request.allows_gaps)


async def tails_pass_flush(source: Source, tails: RestoredTails, newest: Sequence[FoundTopic]) -> bool:
    """Whether the point's pieces or the highest tail have changes that the flushed uploads lack. Raises ObjectStoreError.

    The digest of a flush covers only manifests and snapshots, which stay unchanged for as long as tails replace uploads.
    """
    point, heads = tails.point, tails.listing.whole
    if point is not None and point.pieces and passes_uploads(point.ends or {}, newest):
        return True
    if not heads:
        return False
    head = heads[max(heads)]
    try:
        if passes_uploads((await load_tail(source.bucket, source.cluster_id, head.name)).ends, newest):
            return True
        snapshots = await load_newest_offsets(source, head, point, newest)
    except UNREADABLE:
        return True  # The usual path finds the newest usable tail, and reports this one.
    return not matches_flush(source, newest, newer_snapshots(snapshots_of(newest), snapshots))


async def _state_after_uploads(
    source: Source, point: Point | None, newest: Sequence[FoundTopic], tails: RestoredTails, warning: str
) -> SourceState:
    """Return the newest uploads with the tails that continue them. Raises SourceChangedError, ObjectStoreError."""
    with tails.closing_on_error():
        topics = await tails.extend_newest()
        if point is not None and (tails.problem or tails.incomplete):
            await check_point(source, point)
    return SourceState(newest, topics, tails, warning=warning)


async def _read_selected_point(request: _Request) -> SourceState:
    """Return the topics as of the point or tail that the user has selected. Later flushes and uploads do not matter."""
    source = request.source
    if request.target is not RecoveryTarget.POINT:
        raise StalledError(
            "InvalidSelection",
            f"the restore point of {source.point_time} is selected, but the recovery target is {request.target}",
            "Set spec.bootstrap.recoveryTarget to Point, or remove pointTime",
        )
    point = await _load_selected_point(source)
    if point is None:
        raise _no_such_time(source)
    is_point_itself = format_time(point.taken_at_ms) == source.point_time
    needs_tails = not is_point_itself or has_unexpected_holes(point)
    listing = await _find_tails(request, point) if needs_tails else TailListing(source.cluster_id)
    chain = Chain() if is_point_itself else _chain_up_to_selected_time(source, listing.chain_of(point))
    newest = await _read_newest(request, point)
    tails = RestoredTails(source, point, listing, newest, request.choice)
    return await _state_at_point(request, point, newest, tails, chain)


async def _load_selected_point(source: Source) -> Point | None:
    """Return the highest point that was taken in the second `source.point_time`, or else the highest one before it."""
    earlier = None
    async for point in load_points(source.bucket, source.cluster_id):
        if point.withdrawn:
            continue
        # Both times are in UTC and have the same form, so their texts have the same order.
        time = format_time(point.taken_at_ms)
        if time == source.point_time:
            return point
        if earlier is None and time < source.point_time:
            earlier = point
    return earlier


def _chain_up_to_selected_time(source: Source, chain: Chain) -> Chain:
    """Return a chain up to its last tail of the second `source.point_time`, preferably a whole one. Raises StalledError."""
    matching = [head for head in chain.heads if format_time(head.taken_at_ms) == source.point_time]
    if not matching:
        raise _no_such_time(source, chain.problem)
    selected = max(matching, key=lambda head: (head.is_whole, head.name))
    return Chain(tuple(head for head in chain.heads if head.name <= selected.name))


def _no_such_time(source: Source, chain_problem: str = "") -> StalledError:
    problem = f"cluster {source.cluster_id} has no restore point of {source.point_time} in the bucket"
    if chain_problem:
        problem += f", and no usable tail of that time ({chain_problem})"
    return StalledError(POINT_UNUSABLE, problem, "Correct or remove spec.bootstrap.pointTime")


async def _warning_for_newest(
    source: Source, point: Point | None, listing: TailListing, newest: Sequence[FoundTopic]
) -> str:
    """Return what the user gives up by restoring the newest objects instead of a point, or an empty string."""
    if source.as_of is not None:
        return "without a restore point, nothing proves that the bucket still has all objects of that time"
    if point is None or not point.is_whole:
        return ""
    obstacle = await _why_point_is_unusable(source, point, newest)
    if obstacle:
        return ""  # The point could not be restored anyway, so the user gives up nothing.
    chain = listing.chain_of(point)
    heads = up_to_last_whole(chain).heads
    if point.lagging and heads != chain.heads:
        return ""  # A partition that lags in the point may come back with records from after that cut.
    time = format_time(heads[-1].taken_at_ms if heads else point.taken_at_ms)
    return (
        f"transactions may be split, although the {'tail' if heads else 'restore point'} of {time} keeps them "
        "whole; to use it, restore again with the recovery target Point"
    )


def _check_point_not_lost(source: Source, point: Point | None, inventory: InventoryCheck) -> None:
    """Raise StalledError if the source may have had a restore point that the bucket lacks."""
    if point is None and source.as_of is not None:
        raise unusable(
            f"the bucket has no restore point as of {source.as_of.time}: the source had taken none, or its version has "
            "expired"
        )
    for item in inventory.missing:
        if item.is_point:
            raise unusable(f"{item.meaning} ({item.key})")


async def _check_point_usable(source: Source, point: Point, newest: Sequence[FoundTopic]) -> None:
    """Raise StalledError if the newest point must not be restored. Raises SourceChangedError, ObjectStoreError."""
    obstacle = await _why_point_is_unusable(source, point, newest)
    if obstacle:
        await check_point(source, point)
        raise unusable(obstacle)


async def _state_at_point(
    request: _Request, point: Point, newest: Sequence[FoundTopic], tails: RestoredTails, chain: Chain
) -> SourceState:
    """Return the topics as of a usable point and its chain. Raises StalledError, SourceChangedError, ObjectStoreError.

    A source that is still running takes new points, and deletes the objects and tails that only older points need. To this
    reader, that looks like damage. So before any damage is reported, `check_point` checks whether the point was
    replaced.
    """
    source = request.source
    with tails.closing_on_error():
        try:
            rewound = await at_point(source.bucket, source.cluster_id, point, newest)
            topics, basis = await tails.extend_point(chain, rewound)
        except (FormatError, NoSuchObject) as error:
            await check_point(source, point)
            raise unusable(f"{_LOST_PART}: {error}") from error
        if tails.problem or tails.incomplete or any(topic.damage for topic in topics):
            await check_point(source, point)
        if tails.are_expected and not request.allows_gaps:
            await check_lost_tails(source, tails.listing, chain, basis)
    newest = with_unrecorded_deletions(basis.point, newest, basis.verdict.deleted_splits)
    topics = with_unrecorded_deletions(basis.point, topics, basis.verdict.deleted_splits)
    return SourceState(newest, topics, tails, basis)


def _with_lost_topics_marked(
    cluster_id: UUID, point: Point, topics: Sequence[FoundTopic], inventory: InventoryCheck
) -> list[FoundTopic]:
    """Return the topics, with a problem for each one that the point names but that has no topic manifest.

    This is for a restore of an earlier time, where the old version of a manifest may have expired. The point proves
    that the topic existed. One case is harmless: a topic that has no records and is newer than the inventories. It gets
    no problem, so the restore skips it and names it in the report.
    """
    incomplete = {item.parsed.topic for item in inventory.missing if item.parsed}
    by_keys = {topic.keys: topic for topic in topics}
    for topic_id, (name, _) in point.topics.items():
        keys = TopicKeys(cluster_id, name, topic_id)
        topic = by_keys.get(keys, FoundTopic(keys, 0))
        if topic.manifest is not None or topic.problem or name in INTERNAL_TOPICS:
            continue
        if inventory.has_inventory and keys not in incomplete and not topic.object_bytes:
            by_keys[keys] = topic
        else:
            problem = f"topic {topic.label} existed, but the bucket has no topic manifest of that time"
            by_keys[keys] = replace(topic, problem=problem)
    return [by_keys[keys] for keys in sorted(by_keys)]


async def _why_point_is_unusable(source: Source, point: Point, newest: Sequence[FoundTopic]) -> str:
    """Return why a point must not be restored, or an empty string. Raises ObjectStoreError."""
    time = format_time(point.taken_at_ms)
    if point.withdrawn:
        return f"the source's restore point was withdrawn at {time}, because {point.withdrawn}"
    try:
        last_write_ms = await write_after_expiry(source.bucket, source.cluster_id, point, newest)
    except (FormatError, NoSuchObject) as error:
        return f"{_LOST_PART}: {error}"
    # Brokers kept uploading after the point had expired, for example after a rollback to a version that takes no points.
    # Restoring such an old point would drop far more data than the user expects.
    if last_write_ms is not None:
        return f"the restore point is from {time}, but the source kept uploading until {format_time(last_write_ms)}"
    return ""


def unusable(problem: str) -> StalledError:
    """Return the error for a point that cannot be restored.

    A restore never falls back to `Newest` by itself, because the user must accept that transactions may be split.
    """
    advice = (
        "Set spec.bootstrap.recoveryTarget to Newest to restore all uploads, which may split transactions"
    )
    return StalledError(POINT_UNUSABLE, problem, advice)


async def check_point(source: Source, point: Point) -> None:
    """Raise SourceChangedError if a newer point explains why objects of this one are missing. Raises ObjectStoreError."""
    try:
        if source.point_time:
            current = await _load_selected_point(source)
        else:
            current = await load_newest_point(source.bucket, source.cluster_id)
    except FormatError:
        current = None
    if current is None or current.name != point.name:
        raise SourceChangedError("the source has replaced its restore point")


def matches_flush(
    source: Source, topics: Sequence[FoundTopic], newer: Mapping[PartitionId, OffsetsSnapshot] | None = None
) -> bool:
    """Whether the records and offsets are exactly those of a flush with stopped applications.

    A flush stores a digest of all end offsets and group offsets in the cluster record. If `topics` give the same
    digest, nothing was uploaded or lost since then. The `newer` snapshots replace those in `topics`.
    """
    flush = source.stored.record.flush if source.stored.record is not None else None
    if flush is None or not flush.quiescent:
        return False
    partitions = [partition for topic in topics if not topic.is_deleted for partition in topic.partitions]
    ends = [
        (partition.keys.topic_id, partition.keys.partition, partition.manifest.upload_from)
        for partition in partitions
        if partition.manifest is not None
    ]
    snapshots = {id_of(partition.keys): partition.offsets for partition in partitions if partition.offsets}
    snapshots.update(newer or {})
    return flush.contents == contents_digest(ends, snapshots.values())
