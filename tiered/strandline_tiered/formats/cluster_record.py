"""The cluster record: the object in the bucket that describes a cluster as a whole.

A restore starts with nothing but the bucket. Segments and manifests give it the topics' data, and this record gives it
the rest:

- The cluster's name and namespace, by which a new Cluster finds its predecessor.
- The *lineage*, if the cluster itself began as a restore. It tells which of several clusters of one name is the latest.
- The *access state* (`Contents`): the ACLs, users and settings that Kafka clients created.
- The last flush. It tells how complete the bucket is.

A record is never changed. Each version is a new object whose key has an epoch and a sequence number, and readers use
the highest one. The leader of partition 0 of `__consumer_offsets` writes the records, with its leader epoch plus one as
their epoch. That leaves epoch 0 for a restore, which writes a record without `contents` before it copies the data, and
one with the access state afterwards.

This module only encodes and decodes records. See docs/formats.md for the fields, and
docs/design/backup.md#restoring-from-the-manifest for their use.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import Fields, FormatError

MAGIC = b"SLCR"
VERSION = 1
BLOCKED_FLUSH_VERSION = 2
"""Adds the field `blockedFlush`. Only records with that field get this version, so older releases can read the others."""
REFRESH_INTERVAL_MS = 300_000
"""A running cluster rewrites an unchanged record at this interval, which shows when the cluster was last alive."""


class Lineage(NamedTuple):
    """The origin of a cluster that began as a restore."""

    restored_from: UUID
    """The id of the cluster whose data was restored."""
    restored_at_ms: int
    supersedes: tuple[UUID, ...]
    """The ids of the clusters that this one replaces. A later restore normally no longer chooses one of them."""


_PURGE_LINEAGE = Lineage(restored_from=UUID(int=0), restored_at_ms=0, supersedes=())


class Flush(NamedTuple):
    """A completed flush. The bucket has every record and offset that was committed before the flush was requested.

    The two times are only for display.
    """

    requested_at_ms: int
    completed_at_ms: int
    contents: str = ""
    """The digest of the flushed data (see `flush_digest`). It is unrelated to `ClusterRecord.contents`."""
    quiescent: bool = False
    """Whether nothing was written during the flush and no topic had opted out of tiering.

    The bucket then equals the cluster at one instant.
    """
    written_after: bool = False
    """Whether a broker has seen a write since the flush, in which case a restore may lack newer data."""


class BlockedFlush(NamedTuple):
    """A flush that has not completed. Its `problems` name the partitions that it could not upload."""

    requested_at_ms: int
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Contents:
    """The access state: what Kafka clients have created, and what no Kubernetes manifest could thus create again."""

    authorization: bool = False
    """Whether authorization was enabled. If so, a restore into a Cluster without authorization stalls."""
    access_rules: Mapping[str, Any] = field(default_factory=dict)
    """The specs of AccessRule objects, by object name.

    They are those that Kafka clients created, and those that restore the group configs that Users declare.
    """
    users: tuple[str, ...] = ()
    """The names of the SCRAM users that clients created."""
    credentials: Mapping[str, str] = field(default_factory=dict, repr=False)
    """These users' entries of the credentials Secret, by key. Empty unless the Cluster opts in."""
    client_topics: tuple[str, ...] = ()
    """The names of the topics that clients created."""
    broker_defaults: Mapping[str, str] = field(default_factory=dict)
    """The cluster-wide broker settings that clients have set, by setting name."""
    group_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The settings that clients have set for groups, by group id and then by setting name."""


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """One version of a cluster's record."""

    cluster_id: UUID
    namespace: str
    """The Cluster's namespace, which is empty outside Kubernetes."""
    name: str
    written_at_ms: int
    contents: Contents | None = None
    """The access state, or None in the record that a restore writes before it has copied the data."""
    lineage: Lineage | None = None
    """None unless the cluster began as a restore."""
    flush: Flush | None = None
    """The last completed flush, if there is one."""
    deleted_at_ms: int | None = None
    """When the Cluster was deleted with `deletionPolicy: Delete`. A restore does not choose such a cluster by itself."""
    next_producer_id_block: int = 0
    """The value of this field in ClusterState, up to one refresh interval ago. A restore moves producer ids beyond it."""
    blocked_flush: BlockedFlush | None = None
    """A flush that was requested after `flush`, and that cannot complete."""

    @property
    def is_purge_mark(self) -> bool:
        """Whether the record shows that a purge has begun to delete the cluster's objects."""
        return self.contents is None and self.lineage == _PURGE_LINEAGE


def purge_mark(cluster_id: UUID, newest: ClusterRecord | None) -> ClusterRecord:
    """Return the record with which a purge begins. It keeps the name and the time of the `newest` record.

    Earlier releases reject new fields, so the mark describes a temporary cluster without access state, whose source does
    not exist. They never choose such a cluster as a predecessor, and stall if the user selects it.
    """
    if newest is None:
        return ClusterRecord(cluster_id, "", "", 0, lineage=_PURGE_LINEAGE)
    return ClusterRecord(
        cluster_id, newest.namespace, newest.name, newest.written_at_ms, lineage=_PURGE_LINEAGE
    )


def encode_record(record: ClusterRecord) -> bytes:
    """Return the object's bytes."""
    contents, lineage, flush = record.contents, record.lineage, record.flush
    body: dict[str, Any] = {
        "clusterId": str(record.cluster_id),
        "namespace": record.namespace,
        "name": record.name,
        "writtenAtMs": record.written_at_ms,
        "deletedAtMs": record.deleted_at_ms,
        "nextProducerIdBlock": record.next_producer_id_block,
        "flush": None if flush is None else _encode_flush(flush),
        "lineage": None if lineage is None else _encode_lineage(lineage),
        "contents": None if contents is None else _encode_contents(contents),
    }
    blocked = record.blocked_flush
    if blocked is None:
        return envelope.encode(MAGIC, VERSION, body)
    body["blockedFlush"] = {"requestedAtMs": blocked.requested_at_ms, "problems": blocked.problems}
    return envelope.encode(MAGIC, BLOCKED_FLUSH_VERSION, body)


def _encode_flush(flush: Flush) -> dict[str, Any]:
    return {
        "requestedAtMs": flush.requested_at_ms,
        "completedAtMs": flush.completed_at_ms,
        "contents": flush.contents,
        "quiescent": flush.quiescent,
        "writtenAfter": flush.written_after,
    }


def _encode_lineage(lineage: Lineage) -> dict[str, Any]:
    return {
        "restoredFrom": str(lineage.restored_from),
        "restoredAtMs": lineage.restored_at_ms,
        "supersedes": [str(cluster_id) for cluster_id in lineage.supersedes],
    }


def _encode_contents(contents: Contents) -> dict[str, Any]:
    return {
        "authorization": contents.authorization,
        "accessRules": contents.access_rules,
        "users": contents.users,
        "credentials": contents.credentials,
        "clientTopics": contents.client_topics,
        "brokerDefaults": contents.broker_defaults,
        "groupConfigs": contents.group_configs,
    }


def decode_record(data: bytes) -> ClusterRecord:
    """Decode a record. Raises FormatError or its subclass UnsupportedVersion."""
    fields = envelope.decode(MAGIC, BLOCKED_FLUSH_VERSION, data)
    has_blocked_flush = envelope.version_of(data) == BLOCKED_FLUSH_VERSION
    blocked = fields.optional_fields("blockedFlush") if has_blocked_flush else None
    contents = fields.optional_fields("contents")
    lineage = fields.optional_fields("lineage")
    flush = fields.optional_fields("flush")
    record = ClusterRecord(
        cluster_id=envelope.uuid(fields.text("clusterId"), "SLCR.clusterId"),
        namespace=fields.text("namespace"),
        name=fields.text("name"),
        written_at_ms=fields.number("writtenAtMs"),
        contents=_decode_contents(contents) if contents else None,
        lineage=_decode_lineage(lineage) if lineage else None,
        flush=_decode_flush(flush) if flush else None,
        deleted_at_ms=fields.optional_number("deletedAtMs"),
        next_producer_id_block=fields.number("nextProducerIdBlock"),
        blocked_flush=_decode_blocked_flush(blocked) if blocked else None,
    )
    # Every known field has been consumed by now, so `end` rejects any unknown one.
    for json_object in (fields, contents, lineage, flush, blocked):
        if json_object is not None:
            json_object.end()
    return record


def _decode_flush(fields: Fields) -> Flush:
    return Flush(
        fields.number("requestedAtMs"),
        fields.number("completedAtMs"),
        fields.text("contents"),
        fields.flag("quiescent"),
        fields.flag("writtenAfter"),
    )


def _decode_blocked_flush(fields: Fields) -> BlockedFlush:
    return BlockedFlush(fields.number("requestedAtMs"), fields.texts("problems"))


def _decode_lineage(fields: Fields) -> Lineage:
    return Lineage(
        envelope.uuid(fields.text("restoredFrom"), "SLCR.lineage.restoredFrom"),
        fields.number("restoredAtMs"),
        tuple(envelope.uuid(text, "SLCR.lineage.supersedes") for text in fields.texts("supersedes")),
    )


def _decode_contents(fields: Fields) -> Contents:
    return Contents(
        authorization=fields.flag("authorization"),
        access_rules=fields.mapping("accessRules"),
        users=fields.texts("users"),
        credentials=_as_string_mapping(fields.mapping("credentials"), "credentials"),
        client_topics=fields.texts("clientTopics"),
        broker_defaults=_as_string_mapping(fields.mapping("brokerDefaults"), "brokerDefaults"),
        group_configs={
            group: _as_string_mapping(config, "groupConfigs")
            for group, config in fields.mapping("groupConfigs").items()
        },
    )


def _as_string_mapping(value: object, name: str) -> dict[str, str]:
    if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
        raise FormatError(f"SLCR.contents.{name}: not an object of strings")
    return value
