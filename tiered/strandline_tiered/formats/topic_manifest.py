"""Topic manifests, which let a restore recover a topic's name, partition count and configuration from the bucket.

The leader of partition 0 writes a topic manifest at the start of its epoch and whenever the topic changes. While that
partition is offline, another broker writes in its place. Readers use the greatest (epoch, sequence).

The deletion of a topic is recorded in two stages (docs/design/tiering.md#objects):

- A *topic tombstone* is a topic manifest with a deletion time. The data remains for a grace period, during which a newer
  manifest without a deletion time undeletes the topic.
- Afterwards the cluster *purges* the topic, which is irreversible. A broker writes the *final tombstone*, and then
  *sweeps* the topic, which means that it deletes all other objects (`newest_objects.sweep_purged`).

The final tombstone stays in the bucket. A delayed write that arrives after the sweep therefore cannot make the topic
look alive again.
"""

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
    """The definition of a topic at one point in time."""

    topic: str
    topic_id: UUID
    name: TopicManifestName
    """The leader epoch of partition 0, and a sequence that rises with each write."""
    topic_epoch: int
    """The epoch in the topic's PartitionSet, the Kubernetes resource from which `config` also comes."""
    partitions: int
    replicas: int
    config: Mapping[str, str] = field(default_factory=dict)
    """The settings, including the cluster's defaults, so that the topic behaves the same if it is restored elsewhere."""
    deleted_at_ms: int | None = None
    """When the topic was deleted, or None unless this manifest is a tombstone."""
    written_at_ms: int = 0
    """When the manifest was written. This is only informational."""
    owner: str = ""
    """The namespace of the tenant that owns the topic, or empty if no tenant does."""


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
    """Whether two manifests describe the topic identically, so that the leader need not write the second one.

    The name, the topic epoch and the write time are ignored.
    """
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
    """Select from `keys` the objects that the sweep of a purged topic deletes.

    The final tombstone is kept, and so is any key that is not recognized as an object of this topic.
    """
    tombstone_key = topic.key(FINAL)
    obsolete: list[str] = []
    for key in keys:
        if key == tombstone_key:
            continue
        parsed = parse_key(key)
        if parsed is not None and parsed.topic == topic:
            obsolete.append(key)
    return obsolete
