"""Topic manifests, which let a restore recover a topic's definition from the bucket (design 7.1, invariant 6).

The leader of partition 0 writes one at the start of its epoch and whenever the topic changes, each with a higher
sequence.

A *tombstone* is a topic manifest with a deletion time. During the grace period, a newer manifest without that time
undeletes the topic. Once the cluster has irreversibly purged the topic's id, a broker writes the *final tombstone* and
repeatedly sweeps all other objects (`newest_objects.sweep_purged`). An id with a tombstone is never adopted again, even
if delayed writes land later.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    MAX_EPOCH,
    MAX_PARTITION,
    MAX_SEQUENCE,
    TopicKeys,
    TopicManifestName,
    parse_key,
)

MAGIC = b"SLTM"
VERSION = 1
OWNER_VERSION = 2
"""Adds `owner`. Only the manifests of tenants' topics have this version."""
FINAL = TopicManifestName(MAX_EPOCH, MAX_SEQUENCE)
"""The name of the final tombstone, which is the greatest possible name."""


@dataclass(frozen=True, slots=True)
class TopicManifest:
    """The definition of a topic at one point in time.

    `name` holds the leader epoch of partition 0 and a sequence. `topic_epoch` and `config` come from the PartitionSet.
    `config` includes the cluster's defaults, so that the topic behaves the same when it is restored elsewhere.
    `deleted_at_ms` is set only in a tombstone. `written_at_ms` is informational. `owner` is the namespace of the
    tenant that owns the topic, or empty.
    """

    topic: str
    topic_id: UUID
    name: TopicManifestName
    topic_epoch: int
    partitions: int
    replicas: int
    config: Mapping[str, str] = field(default_factory=dict)
    deleted_at_ms: int | None = None
    written_at_ms: int = 0
    owner: str = ""


def encode_topic_manifest(manifest: TopicManifest) -> bytes:
    """Return the object's bytes."""
    body = {
        "config": dict(manifest.config),
        "deletedAtMs": manifest.deleted_at_ms,
        "leaderEpoch": manifest.name.leader_epoch,
        "partitions": manifest.partitions,
        "replicas": manifest.replicas,
        "sequence": manifest.name.sequence,
        "topic": manifest.topic,
        "topicEpoch": manifest.topic_epoch,
        "topicId": str(manifest.topic_id),
        "writtenAtMs": manifest.written_at_ms,
    }
    if manifest.owner:
        return envelope.encode(MAGIC, OWNER_VERSION, {**body, "owner": manifest.owner})
    return envelope.encode(MAGIC, VERSION, body)


def decode_topic_manifest(data: bytes) -> TopicManifest:
    """Decode a topic manifest. Raises FormatError or its subclass UnsupportedVersion."""
    fields = envelope.decode(MAGIC, OWNER_VERSION, data)
    manifest = TopicManifest(
        topic=fields.text("topic"),
        topic_id=envelope.uuid(fields.text("topicId"), "SLTM.topicId"),
        name=TopicManifestName(fields.number("leaderEpoch"), fields.number("sequence")),
        topic_epoch=fields.number("topicEpoch"),
        partitions=fields.number("partitions", least=1),
        replicas=fields.number("replicas", least=1),
        config=fields.mapping("config"),
        deleted_at_ms=fields.optional_number("deletedAtMs"),
        written_at_ms=fields.number("writtenAtMs"),
        owner=fields.text("owner") if envelope.version_of(data) == OWNER_VERSION else "",
    )
    fields.end()
    if not all(isinstance(value, str) for value in manifest.config.values()):
        raise FormatError("SLTM.config: a value is not a string")
    in_range = (
        manifest.name.leader_epoch <= MAX_EPOCH
        and manifest.name.sequence <= MAX_SEQUENCE
        and manifest.partitions <= MAX_PARTITION
    )
    if not in_range:
        raise FormatError(f"SLTM: {manifest.name} or {manifest.partitions} partitions are out of range")
    return manifest


def same_definition(first: TopicManifest, second: TopicManifest) -> bool:
    """Whether two manifests are equal apart from their name, topic epoch and write time."""
    return first == replace(
        second, name=first.name, topic_epoch=first.topic_epoch, written_at_ms=first.written_at_ms
    )


def final_tombstone(topic: TopicKeys) -> TopicManifest:
    """Return the final tombstone of a purged topic. It retains nothing of the topic's definition.

    Its name outranks any manifest that may still land. Its content is deterministic, so any broker may write it at any
    time.
    """
    return TopicManifest(
        topic=topic.topic,
        topic_id=topic.topic_id,
        name=FINAL,
        topic_epoch=0,
        partitions=1,
        replicas=1,
        deleted_at_ms=0,
    )


def swept(topic: TopicKeys, keys: Iterable[str]) -> list[str]:
    """Return the keys of a purged topic that a sweep deletes: all except the final tombstone."""
    tombstone_key = topic.key(FINAL)
    obsolete: list[str] = []
    for key in keys:
        if key == tombstone_key:
            continue
        parsed = parse_key(key)
        if parsed is not None and parsed.topic == topic:
            obsolete.append(key)
    return obsolete
