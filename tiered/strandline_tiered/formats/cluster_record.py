"""The cluster record: a cluster's name, lineage and access state, as a restore needs them (design 7.7).

The leader of partition 0 of `__consumer_offsets` writes the records, under its leader epoch plus one. Epoch 0 is reserved
for the restore, which writes a record without `contents` before it copies, and one with the access state afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import Fields, FormatError

MAGIC = b"SLCR"
VERSION = 1
BLOCKED_FLUSH_VERSION = 2
"""Adds `blockedFlush`. A record has this version only while a flush is blocked."""
REFRESH_INTERVAL_MS = 300_000
"""A running cluster rewrites an unchanged record at this interval, which shows when the cluster was last alive."""


class Lineage(NamedTuple):
    """How a cluster began: as a restore of `restored_from`. It replaces the clusters in `supersedes`."""

    restored_from: UUID
    restored_at_ms: int
    supersedes: tuple[UUID, ...]


class Flush(NamedTuple):
    """A completed flush. The bucket has every record and offset that was committed before the request.

    `contents` is the digest of that data (`flush_digest`). `quiescent` means that nothing was written during the flush and
    that no topic had opted out. `written_after` means that a broker saw a write after it. The times are informational.
    """

    requested_at_ms: int
    completed_at_ms: int
    contents: str = ""
    quiescent: bool = False
    written_after: bool = False


class BlockedFlush(NamedTuple):
    """A flush that has not completed. Its `problems` name the partitions that it could not upload."""

    requested_at_ms: int
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Contents:
    """The state that Kafka clients created and that no manifest declares."""

    authorization: bool = False
    access_rules: Mapping[str, Any] = field(default_factory=dict)
    """By object name, the specs of the clients' AccessRules, and of those that restore the group configs of Users."""
    users: tuple[str, ...] = ()
    """The names of the SCRAM users that clients created."""
    credentials: Mapping[str, str] = field(default_factory=dict, repr=False)
    """These users' entries of the credentials Secret, by key. Empty unless the Cluster opts in."""
    client_topics: tuple[str, ...] = ()
    """The names of the topics that clients created."""
    broker_defaults: Mapping[str, str] = field(default_factory=dict)
    group_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """One version of the record. `namespace` is empty outside Kubernetes.

    `deleted_at_ms` marks a Cluster that was deleted with `deletionPolicy: Delete`. `flush` is the last completed flush,
    and `blocked_flush` a later one.
    """

    cluster_id: UUID
    namespace: str
    name: str
    written_at_ms: int
    contents: Contents | None = None
    lineage: Lineage | None = None
    flush: Flush | None = None
    deleted_at_ms: int | None = None
    next_producer_id_block: int = 0
    blocked_flush: BlockedFlush | None = None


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
        "flush": None if flush is None else _flush_json(flush),
        "lineage": None if lineage is None else _lineage_json(lineage),
        "contents": None if contents is None else _contents_json(contents),
    }
    blocked = record.blocked_flush
    if blocked is None:
        return envelope.encode(MAGIC, VERSION, body)
    body["blockedFlush"] = {"requestedAtMs": blocked.requested_at_ms, "problems": blocked.problems}
    return envelope.encode(MAGIC, BLOCKED_FLUSH_VERSION, body)


def _flush_json(flush: Flush) -> dict[str, Any]:
    return {
        "requestedAtMs": flush.requested_at_ms,
        "completedAtMs": flush.completed_at_ms,
        "contents": flush.contents,
        "quiescent": flush.quiescent,
        "writtenAfter": flush.written_after,
    }


def _lineage_json(lineage: Lineage) -> dict[str, Any]:
    return {
        "restoredFrom": str(lineage.restored_from),
        "restoredAtMs": lineage.restored_at_ms,
        "supersedes": [str(cluster_id) for cluster_id in lineage.supersedes],
    }


def _contents_json(contents: Contents) -> dict[str, Any]:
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
        contents=_contents(contents) if contents else None,
        lineage=_lineage(lineage) if lineage else None,
        flush=_flush(flush) if flush else None,
        deleted_at_ms=fields.optional_number("deletedAtMs"),
        next_producer_id_block=fields.number("nextProducerIdBlock"),
        blocked_flush=_blocked_flush(blocked) if blocked else None,
    )
    for json_object in (fields, contents, lineage, flush, blocked):
        if json_object is not None:
            json_object.end()
    return record


def _flush(fields: Fields) -> Flush:
    return Flush(
        fields.number("requestedAtMs"),
        fields.number("completedAtMs"),
        fields.text("contents"),
        fields.flag("quiescent"),
        fields.flag("writtenAfter"),
    )


def _blocked_flush(fields: Fields) -> BlockedFlush:
    return BlockedFlush(fields.number("requestedAtMs"), fields.texts("problems"))


def _lineage(fields: Fields) -> Lineage:
    return Lineage(
        envelope.uuid(fields.text("restoredFrom"), "SLCR.lineage.restoredFrom"),
        fields.number("restoredAtMs"),
        tuple(envelope.uuid(text, "SLCR.lineage.supersedes") for text in fields.texts("supersedes")),
    )


def _contents(fields: Fields) -> Contents:
    return Contents(
        authorization=fields.flag("authorization"),
        access_rules=fields.mapping("accessRules"),
        users=fields.texts("users"),
        credentials=_strings(fields.mapping("credentials"), "credentials"),
        client_topics=fields.texts("clientTopics"),
        broker_defaults=_strings(fields.mapping("brokerDefaults"), "brokerDefaults"),
        group_configs={
            group: _strings(config, "groupConfigs")
            for group, config in fields.mapping("groupConfigs").items()
        },
    )


def _strings(value: object, name: str) -> dict[str, str]:
    if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
        raise FormatError(f"SLCR.contents.{name}: not an object of strings")
    return value
