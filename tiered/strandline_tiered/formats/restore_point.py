"""Encodes, loads and deletes the objects of restore points (docs/design/backup.md#restore-points, docs/formats.md).

Partitions are uploaded independently, so their newest manifests may contain only half of a transaction. A restore point
names an end offset for each partition, called its *cut*, such that the partitions and the group offsets are consistent with
each other. A point is stored in two steps:

- Each broker stores a *part*, with the cuts of its partitions and the offsets of its groups.
- The *point* object is stored last. It lists the brokers that stored a part, and the partitions that are not covered.

Parts without a point object are normally left over from an abandoned attempt. However, each part also names the
previous point. If a part does so and the bucket has no point object at all, a point has been lost.
"""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

import orjson

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import ManifestName, PointName, parse_point_key, points_prefix
from strandline_tiered.formats.lags import (
    Lags,
    is_whole,
    lags_of,
    lags_to_json,
    partitions_of,
    partitions_to_json,
)
from strandline_tiered.formats.log_ends import LogEnds, ends_of, ends_to_json
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot, decode_offsets
from strandline_tiered.formats.point_cut import Cut, OpenTransaction, check_cut
from strandline_tiered.formats.point_pieces import (
    PiecesRef,
    PointPieces,
    Replaced,
    by_partition,
    refs_of,
    refs_to_json,
)
from strandline_tiered.protocol.newest_objects import delete_all, load_newest
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore

POINT_MAGIC = b"SLRP"
PART_MAGIC = b"SLRA"
VERSION = 1
POINTS_FAILED = "no newer point could be taken"
"""`Point.withdrawn` begins with this text if the point was withdrawn because of failures, and not at a user's request."""
_IN_PIECES = "its last records are stored in a form that needs Strandline's format version 11"
"""The stored form lists a covered partition with pieces as uncovered, because earlier versions do not read pieces."""

MAX_LOADED_POINTS = 100
"""A replica of a bucket may keep every point that was ever stored, so `load_points` reads only the highest ones."""

type PartitionId = tuple[UUID, int]
"""A topic id and a partition index."""


class PointTopic(NamedTuple):
    """A topic that existed at a point: its name and its number of partitions."""

    name: str
    partitions: int


@dataclass(frozen=True, slots=True)
class Point:
    """A restore point. Times are Unix milliseconds.

    - `taken_at_ms`: every transaction that was committed before this time is in the point.
    - `expires_at_ms`: by this time, a running cluster has replaced or withdrawn the point.
    - `brokers`: the brokers that stored a part.
    - `topics`: the topics that existed and were not deleted.
    - `uncovered`: the reason for each partition that the point does not cover, even if a part has its cut.
    - `withdrawn`: why the cluster stopped keeping points. A withdrawn point covers nothing.
    - `ends`: where the first tail after the point may start. It is None if the writer took no tails.
    - `lagging`: the uncovered partitions that tails would cover. Those in `ends` keep the end of an earlier cut.
    - `splits`: those of them whose transactions may be split.
    - `pieces`: the records from a partition's manifest to its end. For a covered partition, that is the manifest of its
      cut, or an empty one if the cut names none. For a lagging partition, it is the newest manifest.
    - `replaced`: records that unclean elections have replaced.
    - `tail_interval_ms`: the time between the tails that should follow, or 0 if there are none or it is unknown.
    """

    name: PointName
    taken_at_ms: int
    expires_at_ms: int = 0
    brokers: tuple[int, ...] = ()
    topics: Mapping[UUID, PointTopic] = field(default_factory=dict)
    uncovered: Mapping[PartitionId, str] = field(default_factory=dict)
    withdrawn: str = ""
    ends: LogEnds | None = None
    lagging: Lags = field(default_factory=dict)
    splits: frozenset[PartitionId] = frozenset()
    pieces: PointPieces = field(default_factory=dict)
    replaced: tuple[Replaced, ...] = ()
    tail_interval_ms: int = 0

    @property
    def is_whole(self) -> bool:
        """Whether no lagging partition can split a transaction."""
        return is_whole(self.splits, self.topics)

    def piece_refs(self) -> Iterator[PiecesRef]:
        """Yield every object with pieces that the point keeps."""
        for refs in self.pieces.values():
            yield from refs
        for replaced in self.replaced:
            yield from replaced.refs


class Part(NamedTuple):
    """One broker's cuts, and its snapshots of the partitions of `__consumer_offsets` and `__share_group_state`."""

    cuts: Mapping[PartitionId, Cut]
    offsets: Mapping[PartitionId, OffsetsSnapshot]


def group_by_reason(reasons: Mapping[PartitionId, str]) -> dict[str, dict[str, list[int]]]:
    """Return the JSON form of `Point.uncovered`, which is {reason: {topic id: [partition index, ...]}}."""
    grouped: dict[str, dict[str, list[int]]] = {}
    for (topic_id, index), reason in sorted(reasons.items()):
        grouped.setdefault(str(reason), {}).setdefault(str(topic_id), []).append(index)
    return grouped


def reasons_of(grouped: Mapping[str, Mapping[str, Sequence[int]]]) -> dict[PartitionId, str]:
    """Return the inverse of `group_by_reason`."""
    return {
        (envelope.uuid(topic_id, "topic id"), envelope.number(index, "partition")): reason
        for reason, topics in grouped.items()
        for topic_id, indexes in topics.items()
        for index in indexes
    }


def topics_to_json(topics: Mapping[UUID, PointTopic]) -> dict[str, list[Any]]:
    """Return the JSON form of `Point.topics`, which is {topic id: [name, partitions]}."""
    return {str(topic_id): list(topic) for topic_id, topic in topics.items()}


def topics_of(topics: Mapping[str, Sequence[Any]]) -> dict[UUID, PointTopic]:
    """Return the inverse of `topics_to_json`."""
    return {
        envelope.uuid(topic_id, "topic id"): PointTopic(str(name), envelope.number(count, "partitions"))
        for topic_id, (name, count) in topics.items()
    }


def encode_point(point: Point) -> bytes:
    """Return the object's bytes."""
    body = {
        "epoch": point.name.epoch,
        "sequence": point.name.sequence,
        "takenAtMs": point.taken_at_ms,
        "expiresAtMs": point.expires_at_ms,
        "brokers": point.brokers,
        "topics": topics_to_json(point.topics),
        "uncovered": group_by_reason({**dict.fromkeys(point.pieces, _IN_PIECES), **point.uncovered}),
        "withdrawn": point.withdrawn,
    }
    if point.ends is not None:
        body["ends"] = ends_to_json(point.ends)
    # Earlier versions can neither replace nor withdraw a point of a newer version, but they ignore unknown fields.
    additions = {
        "lagging": lags_to_json(point.lagging),
        "splits": partitions_to_json(point.splits),
        "pieces": refs_to_json(ref for refs in point.pieces.values() for ref in refs),
        "replaced": [[refs_to_json(refs), until_ms] for refs, until_ms in point.replaced],
        "tailIntervalMs": point.tail_interval_ms,
    }
    body |= {name: value for name, value in additions.items() if value}
    return envelope.encode(POINT_MAGIC, VERSION, body)


def decode_point(data: bytes) -> Point:
    """Decode a point. Raises FormatError or its subclass UnsupportedVersion."""
    body = envelope.unseal(POINT_MAGIC, VERSION, data)
    try:
        fields = orjson.loads(body)
        point = Point(
            PointName(*envelope.numbers(fields["epoch"], fields["sequence"])),
            envelope.number(fields["takenAtMs"], "takenAtMs"),
            envelope.number(fields["expiresAtMs"], "expiresAtMs"),
            envelope.numbers(*fields["brokers"]),
            topics_of(fields["topics"]),
            {key: reason for key, reason in reasons_of(fields["uncovered"]).items() if reason != _IN_PIECES},
            str(fields["withdrawn"]),
            ends_of(fields["ends"]) if "ends" in fields else None,
            lags_of(fields.get("lagging", ())),
            partitions_of(fields.get("splits", {})),
            by_partition(refs_of(fields.get("pieces", ()))),
            tuple(
                Replaced(refs_of(rows), envelope.number(until_ms, "time"))
                for rows, until_ms in fields.get("replaced", ())
            ),
            envelope.number(fields.get("tailIntervalMs", 0), "tailIntervalMs"),
        )
    except envelope.MALFORMED as error:
        raise FormatError(f"SLRP: {error!r}") from error
    if not point.pieces.keys() <= (point.ends or {}).keys():
        raise FormatError("SLRP: it has pieces of a partition without an end")
    return point


def encode_part(
    name: PointName,
    previous: PointName,
    cuts: Mapping[PartitionId, Cut],
    offsets: Mapping[PartitionId, Sequence[bytes]],
) -> tuple[bytes, ...]:
    """Encode one broker's part of the point `name`, as pieces whose concatenation is the object.

    `previous` is the highest point that is already stored, or (0, 0) if there is none. `offsets` holds the encoded
    snapshots, each in pieces. The body has this layout, where the JSON has the cuts and the size of each snapshot:

        length of the JSON u32 | JSON | snapshot | snapshot | ...
    """
    topics: dict[str, list[Any]] = {}
    for (topic_id, index), cut in cuts.items():
        manifest = [] if cut.manifest is None else list(cut.manifest)
        transactions = [list(transaction) for transaction in cut.open_transactions]
        row = [index, cut.end_offset, manifest, transactions]
        topics.setdefault(str(topic_id), []).append(row)
    sizes = [[str(topic_id), sum(map(len, pieces))] for (topic_id, _), pieces in offsets.items()]
    head = {"cuts": topics, "offsets": sizes, "previous": list(previous), **name._asdict()}
    snapshots = [piece for pieces in offsets.values() for piece in pieces]
    return envelope.seal_with_head(PART_MAGIC, VERSION, head, snapshots)


def decode_part(name: PointName, data: bytes, *, with_offsets: bool = True) -> Part:
    """Decode a part of the point `name`. Raises FormatError or its subclass UnsupportedVersion.

    Without `with_offsets`, the snapshots are left out, and only the part's checksum verifies them.
    """
    fields, body = envelope.unseal_with_head(PART_MAGIC, VERSION, data)
    position = 0
    try:
        cuts = {
            (envelope.uuid(topic_id, "topic id"), envelope.number(index, "partition")): _cut_of(*row)
            for topic_id, rows in fields["cuts"].items()
            for index, *row in rows
        }
        offsets = {}
        for topic_id, size in fields["offsets"]:
            if with_offsets:
                snapshot = decode_offsets(bytes(body[position : position + size]))
                offsets[envelope.uuid(topic_id, "topic id"), snapshot.partition] = snapshot
            position += size
        if (fields["epoch"], fields["sequence"]) != name or position != len(body):
            raise FormatError("it belongs to another point, or has extra bytes")
    except envelope.MALFORMED as error:
        raise FormatError(f"SLRA: {error!r}") from error
    return Part(cuts, offsets)


def _cut_of(end_offset: int, manifest: Sequence[int], transactions: Sequence[Sequence[int]]) -> Cut:
    """Validate and convert a row that `encode_part` wrote, without its partition index. Raises FormatError."""
    cut = Cut(
        envelope.number(end_offset, "end offset"),
        ManifestName(*envelope.numbers(*manifest)) if manifest else None,
        tuple(OpenTransaction(*envelope.numbers(*transaction)) for transaction in transactions),
    )
    check_cut(cut)
    return cut


async def load_newest_point(store: ObjectStore, cluster_id: UUID) -> Point | None:
    """Return a cluster's highest point, or None if it has none.

    Raises FormatError if it is unreadable or lost. There is no fallback to a lower point, because its objects may be
    deleted. Also raises Rejected, Unavailable.
    """
    newest = await load_newest(store, points_prefix(cluster_id), _name_if_point)
    if newest is None:
        await _check_no_point_is_lost(store, cluster_id)
        return None
    return _decode_stored_point(*newest)


async def load_points(store: ObjectStore, cluster_id: UUID) -> AsyncIterator[Point]:
    """Yield a cluster's readable points, highest first. Raises Rejected, Unavailable.

    A cluster deletes its lower points, but a replica of its bucket may still have them. Their objects may be gone.
    """
    names = [_name_if_point(info.key) async for info in store.list(points_prefix(cluster_id))]
    for name in sorted(filter(None, names), reverse=True)[:MAX_LOADED_POINTS]:
        key = name.key(cluster_id)
        try:
            point = _decode_stored_point(name, key, await store.get(key))
        except FormatError, NoSuchObject:
            continue
        yield point


def _decode_stored_point(name: PointName, key: str, data: bytes) -> Point:
    """Decode the point that is stored under `name`. Raises FormatError with the key."""
    try:
        point = decode_point(data)
        if point.name != name:
            raise FormatError(f"its content identifies it as {point.name}")
    except FormatError as error:
        raise type(error)(f"{key}: {error}") from error
    return point


def _name_if_point(key: str) -> PointName | None:
    """Return the name in the key of a point, or None for any other key, including that of a part."""
    return parse_point_key(key) if key.endswith(".point") else None


async def _check_no_point_is_lost(store: ObjectStore, cluster_id: UUID) -> None:
    """Raise FormatError if there is no point although a part names one."""
    prefix = points_prefix(cluster_id)
    keys = [info.key async for info in store.list(prefix) if parse_point_key(info.key)]
    if not keys or any(key.endswith(".point") for key in keys):
        return
    # Each part names the point before its own. The parts of the very first point name none, so the newest part is read
    # as well as the oldest.
    for key in dict.fromkeys((keys[0], keys[-1])):
        try:
            fields, _ = envelope.unseal_with_head(PART_MAGIC, VERSION, await store.get(key))
            # (0, 0) means that there was no previous point.
            follows_a_point = any(fields["previous"])
        except (NoSuchObject, FormatError, *envelope.MALFORMED):
            continue  # An unreadable leftover proves nothing.
        if follows_a_point:
            raise FormatError(f"the .point object is missing from {prefix}, where {key} remains")


async def load_parts(
    store: ObjectStore, cluster_id: UUID, point: Point, *, with_offsets: bool = True
) -> Part:
    """Read the part of every broker of a point, and merge the parts into one.

    The cuts of the partitions that the point does not cover are omitted. Decoding the offsets of a whole cluster can take
    seconds, so a caller that needs only the cuts turns off `with_offsets`. Raises FormatError with the key, NoSuchObject,
    Rejected, Unavailable.
    """
    cuts: dict[PartitionId, Cut] = {}
    offsets: dict[PartitionId, OffsetsSnapshot] = {}
    for broker_id in point.brokers:
        key = point.name.part_key(cluster_id, broker_id)
        try:
            part = decode_part(point.name, await store.get(key), with_offsets=with_offsets)
        except FormatError as error:
            raise type(error)(f"{key}: {error}") from error
        cuts |= {partition: cut for partition, cut in part.cuts.items() if partition not in point.uncovered}
        offsets |= part.offsets
    return Part(cuts, offsets)


async def collect_points(store: ObjectStore, cluster_id: UUID, stored: PointName) -> None:
    """Delete the points and parts that are older than the newly `stored` point. Raises Rejected, Unavailable."""
    obsolete_keys: list[str] = []
    async for info in store.list(points_prefix(cluster_id)):
        name = parse_point_key(info.key)
        if name is not None and name < stored:
            obsolete_keys.append(info.key)
    await delete_all(store, obsolete_keys)
