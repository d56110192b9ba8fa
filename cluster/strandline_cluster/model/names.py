"""Derives the names, label values and ids of stored objects, so that all writers agree on them.

Every function is deterministic. If two writers create an object for the same purpose, they choose the same name, and the
store rejects the second one instead of keeping a duplicate.

Kafka allows names that Kubernetes does not, such as the topic "Orders_EU". The object's name is then built from two parts.
The *slug* is a readable approximation, here "orders-eu". Different names can have the same slug, so a short *hash* of the
exact name follows it.

These names identify objects that are already stored, so the results for a given input must never change.
"""

import hashlib
import re
from typing import Final
from uuid import UUID, uuid5

from strandline_cluster.model.objects import CREATED_BY_KAFKA_ADMIN

# Keeps generated names short. Kubernetes allows 253 characters in a name, but only 63 in a label value.
_MAX_SLUG_LENGTH: Final = 40
# In hexadecimal digits.
_HASH_LENGTH: Final = 10
# The fixed namespace (RFC 4122) of the name-based UUIDs that serve as topic ids.
_TOPIC_ID_NAMESPACE: Final = UUID("6d0a3c0e-5b57-4c0e-9a52-6f1b8a3c7d21")
_DNS_1123_SUBDOMAIN: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_MAX_NAME_LENGTH: Final = 253
_MAX_LABEL_VALUE_LENGTH: Final = 63
# The six bits that URL-safe base64 writes as a dash.
_BASE64_DASH: Final = 62


def is_object_name(name: str) -> bool:
    """Return whether `name` is a valid Kubernetes object name (RFC 1123 subdomain)."""
    return len(name) <= _MAX_NAME_LENGTH and _DNS_1123_SUBDOMAIN.fullmatch(name) is not None


def slug(text: str) -> str:
    """Return the readable part of a generated object name: lower case letters, digits and single dashes.

    A text without any letter or digit, such as "___", gives "topic", because the result must not be empty.
    """
    cleaned = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")
    return cleaned[:_MAX_SLUG_LENGTH].rstrip("-") or "topic"


def _digest(*parts: str) -> str:
    """Return a short hash of the parts. The separator keeps ("ab", "c") and ("a", "bc") apart."""
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:_HASH_LENGTH]


def partition_set_name(topic_name: str, topic_id: UUID, slice_index: int) -> str:
    """Return the name of the PartitionSet with one slice of a topic's partitions: `<slug>-<hash>-<slice>`.

    A deleted topic keeps its PartitionSets for a grace period, during which a new topic may take its name. The hash
    includes the topic id, so that the two topics get separate objects.
    """
    return f"{slug(topic_name)}-{_digest(topic_name, str(topic_id))}-{slice_index}"


def topic_object_name(topic_name: str) -> str:
    """Return the name of the Topic object for a topic that a Kafka client creates.

    This is the topic name if Kubernetes allows it. Otherwise it is a slug and a hash, and `spec.topicName` holds the topic
    name.
    """
    return topic_name if is_object_name(topic_name) else f"{slug(topic_name)}-{_digest(topic_name)}"


def lease_name(cluster: str, broker_id: int) -> str:
    """Return the name of a broker's Lease, which is also its pod's name."""
    return f"{cluster}-broker-{broker_id}"


def cluster_state_name(cluster: str) -> str:
    """Return the name of the one ClusterState of a Cluster."""
    return cluster


def access_rules_name(cluster: str, managed_by: str, part: int = 0) -> str:
    """Return the name of the AccessRules object in which the source `managed_by` keeps its rules.

    In the Cluster "main", the source "User/orders" gets "main.user.orders". The ACLs of Kafka clients may need several
    objects, which `part` numbers: "main.kafka-admin.0", and so on. The name of a Cluster has no dot, so the objects of two
    Clusters never have the same name.
    """
    if managed_by == CREATED_BY_KAFKA_ADMIN:
        return f"{cluster}.{managed_by}.{part}"
    kind, _, owner = managed_by.partition("/")
    name = f"{cluster}.{kind.lower()}.{owner}"
    return name if is_object_name(name) else f"{cluster}.{kind.lower()}.{slug(owner)}-{_digest(owner)}"


def topic_label(topic_name: str) -> str:
    """Return the value of the label `strandline.io/topic`, by which a list can select the objects of one topic.

    This is the topic name if that is a valid label value, and otherwise a slug and a hash.
    """
    if len(topic_name) <= _MAX_LABEL_VALUE_LENGTH and re.fullmatch(
        r"[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?", topic_name
    ):
        return topic_name
    return f"{slug(topic_name)}-{_digest(topic_name)}"


def derive_topic_id(owner_uid: str, topic_name: str) -> UUID:
    """Derive a topic id from the UID of its owner, which is a Topic or, for internal topics, the Cluster.

    The id is deterministic so that two concurrent controllers create the same PartitionSet, and one of them gets
    AlreadyExists. UIDs never repeat, so topic ids do not either. Like Kafka's `Uuid.randomUuid`, this skips ids whose
    base64 form starts with a dash, because command-line tools would parse them as options.
    """
    for attempt in range(64):
        topic_id = uuid5(_TOPIC_ID_NAMESPACE, f"{owner_uid}\0{topic_name}\0{attempt}")
        first_six_bits = topic_id.bytes[0] >> 2
        if first_six_bits != _BASE64_DASH:
            return topic_id
    raise AssertionError("64 digests in a row started with the same six bits")
