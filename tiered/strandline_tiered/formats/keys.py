"""Builds and parses the keys of the objects in the bucket. No other module knows their layout.

Brokers, restores and the inspection tools find objects by listing the bucket, so a key must show what its object is and
how new it is. Most metadata is not overwritten. The writer stores each version under a new (epoch, sequence), where the
epoch rises with each new writer and the sequence with each write. Readers use the greatest pair, so a delayed write of
a former leader cannot replace the work of its successor. See docs/design/tiering.md#objects and docs/formats.md.

A key consists of a prefix, which identifies the topic or partition, and a name. `TopicKeys` and `PartitionKeys` convert
between typed names and keys. Keys are relative to the object store, which adds the prefix of a shared bucket.

    <cluster id>/clock-probe
    <cluster id>/cluster/<epoch>-<sequence>.cluster
    <cluster id>/cluster/inventory/<broker id>/<sequence>-<digest>.inventory
    <cluster id>/pieces/<epoch>-<sequence>-<topic id>-<partition>-<origin>-<number>.batches
    <cluster id>/points/<epoch>-<sequence>.point
    <cluster id>/points/<epoch>-<sequence>/<broker id>.part
    <cluster id>/stamps/<number>-<token>
    <cluster id>/stamps/contested-<token>
    <cluster id>/tails/<epoch>-<sequence>-<broker id>-<number>.batches
    <cluster id>/tails/<epoch>-<sequence>.tail
    <cluster id>/topics/<topic>-<topic id>/topic/<epoch>-<sequence>.topic
    <cluster id>/topics/<topic>-<topic id>/<partition>/<base offset>-<epoch>-<uuid>.seg
    <cluster id>/topics/<topic>-<topic id>/<partition>/manifests/<epoch>-<sequence>.manifest
    <cluster id>/topics/<topic>-<topic id>/<partition>/manifests/<epoch>.claim
    <cluster id>/topics/<topic>-<topic id>/<partition>/pages/<start offset>-<epoch>-<uuid>.page
    <cluster id>/topics/<topic>-<topic id>/<partition>/offsets/<epoch>-<sequence>.offsets

Offsets have 20 digits, and epochs and sequences have 10. A listing is therefore sorted by offset or by (epoch,
sequence), and the claim of an epoch sorts after that epoch's manifests.
"""

import re
from typing import NamedTuple
from uuid import UUID

MAX_OFFSET = (1 << 63) - 1
"""Parsing rejects keys beyond these limits, because their numbers would not fit Kafka's signed integers."""
MAX_EPOCH = (1 << 31) - 1
MAX_SEQUENCE = (1 << 31) - 1
MAX_PARTITION = (1 << 31) - 1

# The layout of a version 7 UUID, in which `SegmentName.with_newest_ms` stores a time.
_TIMED_UUID_VERSION = 7
_UUID_TIME_SHIFT = 80
_MAX_UUID_TIME_MS = (1 << 48) - 1
_UUID_VERSION_AND_VARIANT = UUID("00000000-0000-7000-8000-000000000000").int
_UUID_RANDOM_BITS = UUID("00000000-0000-0fff-3fff-ffffffffffff").int
# Fragments of the patterns below. `_PARTITION` is a number without leading zeros, and also matches broker ids.
_UUID = "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_TOPIC = "[a-zA-Z0-9._-]{1,249}"
_PARTITION = "0|[1-9][0-9]{0,9}"
_VERSIONED = r"(?P<epoch>[0-9]{10})-(?P<sequence>[0-9]{10})"
_OBJECT = rf"(?P<offset>[0-9]{{20}})-(?P<epoch>[0-9]{{10}})-(?P<uuid>{_UUID})"

MANIFESTS = "manifests/"
"""Prefix of the manifests and claims within a partition."""
OFFSETS = "offsets/"
"""Prefix of the offsets snapshots within a partition of `__consumer_offsets` or `__share_group_state`."""
TOPIC_MANIFESTS = "topic/"
"""Prefix of the topic manifests within a topic."""
POINT_SUFFIX = ".point"
TAIL_SUFFIX = ".tail"

_SEGMENT_PATTERN = re.compile(rf"{_OBJECT}\.seg")
_PAGE_PATTERN = re.compile(rf"pages/{_OBJECT}\.page")
_MANIFEST_PATTERN = re.compile(rf"manifests/{_VERSIONED}\.manifest")
_CLAIM_PATTERN = re.compile(r"manifests/(?P<epoch>[0-9]{10})\.claim")
_OFFSETS_PATTERN = re.compile(rf"offsets/{_VERSIONED}\.offsets")
_TOPIC_MANIFEST_PATTERN = re.compile(rf"topic/{_VERSIONED}\.topic")
_RECORD_PATTERN = re.compile(rf"(?P<cluster>{_UUID})/cluster/{_VERSIONED}\.cluster")
_INVENTORY_PATTERN = re.compile(
    rf"{_UUID}/cluster/inventory/(?P<broker>{_PARTITION})/(?P<sequence>[0-9]{{10}})-(?P<digest>[0-9a-f]+)\.inventory"
)
_POINT_PATTERN = re.compile(rf"{_UUID}/points/{_VERSIONED}(?:\.point|/(?:{_PARTITION})\.part)")
_TAIL_PATTERN = re.compile(
    rf"{_UUID}/tails/{_VERSIONED}(?:\.tail|-(?:{_PARTITION})-(?:{_PARTITION})\.batches)"
)
_PIECES_PATTERN = re.compile(
    rf"{_UUID}/pieces/{_VERSIONED}-{_UUID}-(?:{_PARTITION})-[a-z]+-(?:{_PARTITION})\.batches"
)
_ALL_TAILS_PATTERN = re.compile(rf"{_UUID}/(?:tails/|pieces/)?")
_STAMP_PATTERN = re.compile(rf"{_UUID}/stamps/(?P<number>[0-9]{{1,19}})-(?P<token>[0-9a-f]+)")
_CONTEST_PATTERN = re.compile(rf"{_UUID}/stamps/contested-(?P<token>[0-9a-f]{{8}})")
_PREFIX_PATTERN = re.compile(
    rf"(?P<cluster>{_UUID})/topics/(?P<topic>{_TOPIC})-(?P<id>{_UUID})/(?:(?P<partition>{_PARTITION})/)?"
)


class SegmentName(NamedTuple):
    """An uploaded segment: its base offset, the leader epoch that uploaded it, and a unique id."""

    base_offset: int
    leader_epoch: int
    object_id: UUID

    def __str__(self) -> str:
        return f"{self.base_offset:020}-{self.leader_epoch:010}-{self.object_id}.seg"

    @property
    def newest_ms(self) -> int | None:
        """The time (Unix ms) from which retention measures the age of the object.

        Only a name from `with_newest_ms` contains this time. For any other name the result is None.
        """
        if self.object_id.version != _TIMED_UUID_VERSION:
            return None
        return self.object_id.int >> _UUID_TIME_SHIFT

    def with_newest_ms(self, newest_ms: int) -> SegmentName:
        """Return a copy of the name whose object id also records `newest_ms`.

        The new id is a version 7 UUID (RFC 9562). Its first 48 bits are the time, and it keeps 74 random bits of the
        old id, so it is still unique.
        """
        time_bits = min(max(newest_ms, 0), _MAX_UUID_TIME_MS) << _UUID_TIME_SHIFT
        random_bits = self.object_id.int & _UUID_RANDOM_BITS
        return self._replace(object_id=UUID(int=time_bits | _UUID_VERSION_AND_VARIANT | random_bits))


class PageName(NamedTuple):
    """A page of old manifest entries: its first offset, the leader epoch that wrote it, and a unique id."""

    start_offset: int
    leader_epoch: int
    object_id: UUID

    def __str__(self) -> str:
        return f"pages/{self.start_offset:020}-{self.leader_epoch:010}-{self.object_id}.page"


class ManifestName(NamedTuple):
    """A manifest, which lists the segment objects of a partition. Readers use the greatest (epoch, sequence)."""

    leader_epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"manifests/{self.leader_epoch:010}-{self.sequence:010}.manifest"


class ClaimName(NamedTuple):
    """The empty marker object that a new leader writes before it reads any manifest.

    A former leader that finds this object in a listing learns that its own epoch is over.
    """

    leader_epoch: int

    def __str__(self) -> str:
        return f"manifests/{self.leader_epoch:010}.claim"


class OffsetsName(NamedTuple):
    """A snapshot of the group offsets in one partition of an internal topic. The greatest name is authoritative."""

    leader_epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"offsets/{self.leader_epoch:010}-{self.sequence:010}.offsets"


class TopicManifestName(NamedTuple):
    """A topic manifest, named after the leader epoch of partition 0. The greatest name is authoritative."""

    leader_epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"topic/{self.leader_epoch:010}-{self.sequence:010}.topic"


class RecordName(NamedTuple):
    """A cluster record, which backs up cluster-wide state such as the ACLs.

    Readers use the greatest name. The module `cluster_record` explains the epoch.
    """

    epoch: int
    sequence: int

    def key(self, cluster_id: UUID) -> str:
        """Return the key of this record of a cluster."""
        return f"{records_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}.cluster"


PURGE_MARK = RecordName(MAX_EPOCH, MAX_SEQUENCE)
"""The name of the record with which the purge of a cluster begins. It outranks all other records."""


class InventoryName(NamedTuple):
    """An inventory, in which a broker names the newest objects that it has written, so that their loss can be detected.

    `digest` is a digest of the content. Readers use the greatest name of each broker.
    """

    broker_id: int
    sequence: int
    digest: str

    def key(self, cluster_id: UUID) -> str:
        """Return the key of this inventory of a cluster."""
        return f"{inventories_prefix(cluster_id, self.broker_id)}{self.sequence:010}-{self.digest}.inventory"


class PointName(NamedTuple):
    """A restore point, which is a consistent state of all partitions. Readers use the greatest name.

    Each broker stores its share of the point in a separate object, called a part. See `restore_point`. Tails take their
    names from the same counter, so a higher name of either kind has a later cut.
    """

    epoch: int
    sequence: int

    def key(self, cluster_id: UUID) -> str:
        """Return the key of this point of a cluster."""
        return f"{points_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}.point"

    def part_key(self, cluster_id: UUID, broker_id: int) -> str:
        """Return the key of one broker's part of this point."""
        return f"{points_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}/{broker_id}.part"

    def tail_key(self, cluster_id: UUID) -> str:
        """Return the key of the object that completes the tail of this name."""
        return f"{tails_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}{TAIL_SUFFIX}"

    def batches_key(self, cluster_id: UUID, broker_id: int, number: int) -> str:
        """Return the key of one of the objects that a broker stores for the tail of this name."""
        return f"{tails_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}-{broker_id}-{number}.batches"

    def pieces_key(self, cluster_id: UUID, partition: tuple[UUID, int], origin: str, number: int) -> str:
        """Return the key of an object with pieces that the attempt of this point stores."""
        topic_id, index = partition
        name = f"{self.epoch:010}-{self.sequence:010}-{topic_id}-{index}-{origin}-{number}.batches"
        return pieces_prefix(cluster_id) + name

    def after_pieces(self, cluster_id: UUID) -> str:
        """Return the key after which a listing has only the pieces of higher points."""
        return f"{pieces_prefix(cluster_id)}{self.epoch:010}-{self.sequence:010}."


type Name = SegmentName | PageName | ManifestName | ClaimName | OffsetsName
"""The name of any object under a partition's prefix."""


def parse_name(text: str) -> Name | None:
    """Parse a name relative to a partition's prefix. Return None if it is not recognized."""
    match = _SEGMENT_PATTERN.fullmatch(text) or _PAGE_PATTERN.fullmatch(text)
    if match is not None:
        offset, epoch = int(match["offset"]), int(match["epoch"])
        if offset > MAX_OFFSET or epoch > MAX_EPOCH:
            return None
        object_id = UUID(match["uuid"])
        if text.endswith(".seg"):
            return SegmentName(offset, epoch, object_id)
        return PageName(offset, epoch, object_id)
    match = _CLAIM_PATTERN.fullmatch(text)
    if match is not None:
        epoch = int(match["epoch"])
        return ClaimName(epoch) if epoch <= MAX_EPOCH else None
    match = _MANIFEST_PATTERN.fullmatch(text)
    if match is not None:
        pair = _epoch_and_sequence(match)
        return ManifestName(*pair) if pair is not None else None
    match = _OFFSETS_PATTERN.fullmatch(text)
    if match is not None:
        pair = _epoch_and_sequence(match)
        return OffsetsName(*pair) if pair is not None else None
    return None


def parse_topic_manifest_name(text: str) -> TopicManifestName | None:
    """Parse a name relative to a topic's prefix. Return None if it is not a topic manifest."""
    match = _TOPIC_MANIFEST_PATTERN.fullmatch(text)
    pair = _epoch_and_sequence(match) if match is not None else None
    return TopicManifestName(*pair) if pair is not None else None


def _epoch_and_sequence(match: re.Match[str]) -> tuple[int, int] | None:
    """Return the epoch and the sequence in a match, or None if either is out of range."""
    epoch, sequence = int(match["epoch"]), int(match["sequence"])
    return (epoch, sequence) if epoch <= MAX_EPOCH and sequence <= MAX_SEQUENCE else None


class TopicKeys(NamedTuple):
    """Keys of one topic."""

    cluster_id: UUID
    topic: str
    topic_id: UUID

    @property
    def prefix(self) -> str:
        """The prefix of every key of this topic."""
        return f"{cluster_prefix(self.cluster_id)}{self.topic}-{self.topic_id}/"

    def key(self, name: TopicManifestName) -> str:
        """Return the key of a topic manifest."""
        return f"{self.prefix}{name}"

    def partition(self, partition: int) -> PartitionKeys:
        """Return the keys of one of its partitions."""
        return PartitionKeys(self.cluster_id, self.topic, self.topic_id, partition)


class PartitionKeys(NamedTuple):
    """Keys of one partition."""

    cluster_id: UUID
    topic: str
    topic_id: UUID
    partition: int

    @property
    def prefix(self) -> str:
        """The prefix of every key of this partition."""
        return f"{TopicKeys(self.cluster_id, self.topic, self.topic_id).prefix}{self.partition}/"

    def key(self, name: Name) -> str:
        """Return the key of a name in this partition."""
        return f"{self.prefix}{name}"

    def parse(self, key: str) -> Name | None:
        """Parse a key of this partition. Return None for any other key."""
        prefix = self.prefix
        return parse_name(key[len(prefix) :]) if key.startswith(prefix) else None

    def after_epoch(self, leader_epoch: int) -> str:
        """Return the key after which a listing of `MANIFESTS` contains only objects of higher epochs.

        This is the key of the epoch's claim, which sorts after all manifests of that epoch. The claim need not exist.
        """
        return self.key(ClaimName(leader_epoch))


class ParsedKey(NamedTuple):
    """The components of a key. `partition` is None for a topic manifest."""

    topic: TopicKeys
    partition: int | None
    name: Name | TopicManifestName


def root_prefix(cluster_id: UUID) -> str:
    """Return the prefix of everything that a cluster stores."""
    return f"{cluster_id}/"


def clock_probe_key(cluster_id: UUID) -> str:
    """Return the key of the empty object with which a purge reads the bucket's clock."""
    return f"{cluster_id}/clock-probe"


def suspension_key(cluster_id: UUID) -> str:
    """Return the key of the empty object that exists while a cluster is suspended."""
    return f"{cluster_id}/suspended"


def is_purge_mark_key(key: str) -> bool:
    """Whether the key is that of any cluster's `PURGE_MARK`."""
    match = _RECORD_PATTERN.fullmatch(key)
    return match is not None and _epoch_and_sequence(match) == PURGE_MARK


def series_of(key: str) -> str | None:
    """Return the directory that identifies the key's series, or None if the object belongs to no series.

    A *series* consists of the versions of one piece of metadata, such as the manifests of one partition. Within a
    series, a higher key replaces all lower keys. Only the suffix of the key is examined.
    """
    is_replaced = key.endswith((".cluster", ".point", ".topic", ".manifest", ".offsets"))
    return key.rpartition("/")[0] if is_replaced else None


def is_series_key(key: str) -> bool:
    """Whether the key is that of a cluster record, a point, a topic manifest, a manifest or a snapshot."""
    is_known = _PREFIX_PATTERN.match(key) or _RECORD_PATTERN.fullmatch(key) or _POINT_PATTERN.fullmatch(key)
    return bool(is_known) and series_of(key) is not None


def cluster_prefix(cluster_id: UUID) -> str:
    """Return the prefix of the keys of a cluster's topics."""
    return f"{cluster_id}/topics/"


def parse_cluster_id(folder: str) -> UUID | None:
    """Return the cluster whose objects a folder of the bucket has, or None for any other folder."""
    return UUID(folder) if re.fullmatch(_UUID, folder) else None


def records_prefix(cluster_id: UUID) -> str:
    """Return the prefix of a cluster's records."""
    return f"{cluster_id}/cluster/"


def parse_record_key(key: str) -> tuple[UUID, RecordName] | None:
    """Return the cluster id and the name of a cluster record, or None for any other key."""
    match = _RECORD_PATTERN.fullmatch(key)
    if match is None:
        return None
    pair = _epoch_and_sequence(match)
    if pair is None:
        return None
    return UUID(match["cluster"]), RecordName(*pair)


def inventories_prefix(cluster_id: UUID, broker_id: int | None = None) -> str:
    """Return the prefix of the inventories of one broker, or of all."""
    prefix = f"{records_prefix(cluster_id)}inventory/"
    return prefix if broker_id is None else f"{prefix}{broker_id}/"


def parse_inventory_key(key: str) -> InventoryName | None:
    """Return the name of an inventory, or None for any other key."""
    match = _INVENTORY_PATTERN.fullmatch(key)
    return InventoryName(int(match["broker"]), int(match["sequence"]), match["digest"]) if match else None


def points_prefix(cluster_id: UUID) -> str:
    """Return the prefix of a cluster's restore points and their parts."""
    return f"{cluster_id}/points/"


def point_key_of_part(key: str) -> str | None:
    """Return the key of the restore point to which a part belongs, or None for any other key."""
    return key.rpartition("/")[0] + POINT_SUFFIX if key.endswith(".part") else None


def parse_point_key(key: str) -> PointName | None:
    """Return the name of the restore point to which a point or part belongs, or None for any other key."""
    match = _POINT_PATTERN.fullmatch(key)
    pair = _epoch_and_sequence(match) if match is not None else None
    return PointName(*pair) if pair is not None else None


def tails_prefix(cluster_id: UUID) -> str:
    """Return the prefix of the objects of a cluster's tails."""
    return f"{cluster_id}/tails/"


def parse_tail_key(key: str) -> PointName | None:
    """Return the name of the tail to which an object belongs, or None for any other key."""
    match = _TAIL_PATTERN.fullmatch(key)
    pair = _epoch_and_sequence(match) if match is not None else None
    return PointName(*pair) if pair is not None else None


def lists_all_tails(prefix: str, after: str) -> bool:
    """Return whether a listing begins before a cluster's oldest tail or piece, and includes them."""
    return not after and _ALL_TAILS_PATTERN.fullmatch(prefix) is not None


def pieces_prefix(cluster_id: UUID) -> str:
    """Return the prefix of the pieces of a cluster's restore points."""
    return f"{cluster_id}/pieces/"


def parse_pieces_key(key: str) -> PointName | None:
    """Return the name of the point that has stored an object with pieces, or None for any other key."""
    match = _PIECES_PATTERN.fullmatch(key)
    pair = _epoch_and_sequence(match) if match is not None else None
    return PointName(*pair) if pair is not None else None


def stamps_prefix(cluster_id: UUID) -> str:
    """Return the prefix of a cluster's stamps."""
    return f"{cluster_id}/stamps/"


def stamp_key(cluster_id: UUID, number: int, token: str) -> str:
    """Return the key of a stamp.

    A *stamp* is an empty object with a number. The cluster compares the stamps with its own state to detect that the
    bucket is newer than the cluster, for example after a rollback (docs/design/tiering.md#a-newer-bucket).
    """
    return f"{stamps_prefix(cluster_id)}{number:010}-{token}"


def parse_stamp_key(key: str) -> tuple[int, str] | None:
    """Return the number and the token of a stamp, or None for any other key."""
    match = _STAMP_PATTERN.fullmatch(key)
    return (int(match["number"]), match["token"]) if match is not None else None


def contest_key(cluster_id: UUID, token: str) -> str:
    """Return the key of a contest, which is an empty object that sorts after all stamps.

    See docs/design/tiering.md#a-newer-bucket.
    """
    return f"{stamps_prefix(cluster_id)}contested-{token}"


def parse_contest_key(key: str) -> str | None:
    """Return the token of a contest, or None for any other key."""
    match = _CONTEST_PATTERN.fullmatch(key)
    return match["token"] if match is not None else None


def parse_key(key: str) -> ParsedKey | None:
    """Parse a key of any topic. Return None if it is not recognized."""
    match = _PREFIX_PATTERN.match(key)
    if match is None:
        return None
    topic = TopicKeys(UUID(match["cluster"]), match["topic"], UUID(match["id"]))
    rest = key[match.end() :]
    if match["partition"] is None:
        topic_name = parse_topic_manifest_name(rest)
        return None if topic_name is None else ParsedKey(topic, None, topic_name)
    partition = int(match["partition"])
    name = parse_name(rest) if partition <= MAX_PARTITION else None
    return None if name is None else ParsedKey(topic, partition, name)


def topic_id_of(key: str) -> UUID | None:
    """Return the topic id in a key, or None if the key belongs to no topic."""
    match = _PREFIX_PATTERN.match(key)
    return UUID(match["id"]) if match is not None else None


def parse_partition_prefix(prefix: str) -> PartitionKeys | None:
    """Parse the complete prefix of a partition. Return None for any other string."""
    match = _PREFIX_PATTERN.fullmatch(prefix)
    if match is None or match["partition"] is None or int(match["partition"]) > MAX_PARTITION:
        return None
    return PartitionKeys(UUID(match["cluster"]), match["topic"], UUID(match["id"]), int(match["partition"]))
