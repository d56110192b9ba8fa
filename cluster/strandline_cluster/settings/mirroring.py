"""The two topic settings of a mirrored topic (docs/design/tools.md#mirrors).

A mirrored topic is a copy of a topic in another cluster, its *source*. The copier stores its progress as the committed
offsets of the groups that this module names.

    following ──`mirror.promoted=true`──▶ promoted

A topic that is created with `mirror.source` is *following*: it is readable, but only AppendMirrored writes to it. A
*promoted* topic accepts producers. No other transition exists, so an ordinary topic never becomes a mirrored one.

A following topic differs from others in these ways:

- WriteTxnMarkers gets POLICY_VIOLATION for a copied producer. Any other marker is acknowledged and dropped, so no
  coordinator waits.
- An alignment with the bucket leaves a transaction open, and the copier appends its marker again.
- Restore points leave its partitions uncovered.
- It accepts DeleteRecords even if it is only compacted, because the source may have had another policy.
"""

from collections.abc import Mapping
from typing import Final

MIRROR_SOURCE: Final = "mirror.source"
MIRROR_PROMOTED: Final = "mirror.promoted"
MIRROR_SETTINGS: Final[tuple[str, ...]] = (MIRROR_SOURCE, MIRROR_PROMOTED)
SOURCE_PATTERN: Final = "[A-Za-z0-9_.:=+-]{1,128}/[A-Za-z0-9_-]{22}"
"""A `mirror.source`: the source's cluster id, a slash, and the source's topic id as Kafka's tools print it."""
CUT_OVER_GROUP: Final = "cut-over"
"""The group whose committed offsets mark where each topic was promoted. A copy back to the source starts there."""
PROMOTIONS_GROUP: Final = "cut-over.state"
"""The group whose committed offsets store the requests to promote, and each promoted partition's last checkpoint."""
ACLS_OF_USERS: Final = "strandline.io/users"
ACLS_OF_CLIENTS: Final = "strandline.io/clients"
"""Special principal filters for DescribeAcls, which select the ACLs that Users declare or that Kafka clients created.

They cannot be mistaken for a real principal, which always contains a colon.
"""
_CHECKPOINT_SUFFIX: Final = ".mirror"


def checkpoint_group(topic: str) -> str:
    """Return the group whose committed offsets are a topic's checkpoints, which record how far the copier has come."""
    return topic + _CHECKPOINT_SUFFIX


def is_copier_group(group: str) -> bool:
    """Return whether a group may belong to a copier. A source that was itself mirrored has such groups."""
    return group.endswith(_CHECKPOINT_SUFFIX) or group in (CUT_OVER_GROUP, PROMOTIONS_GROUP)


def is_copier_group_of(group: str, topic: str) -> bool:
    """Return whether a group's offsets in a topic are a copier's, provided that the topic has `mirror.source`."""
    return group in (CUT_OVER_GROUP, PROMOTIONS_GROUP, checkpoint_group(topic))


def mirror_source(cluster_id: str, topic_id: str) -> str:
    """Return the `mirror.source` of a topic's copies. `topic_id` is URL-safe base64 without padding."""
    return f"{cluster_id}/{topic_id}"


def is_following(config: Mapping[str, str]) -> bool:
    """Return whether a topic with this validated config still follows its source, and so rejects producers."""
    return bool(config.get(MIRROR_SOURCE)) and config.get(MIRROR_PROMOTED) != "true"


def mirror_settings(config: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of a validated config that make a topic following or promoted."""
    return {name: config[name] for name in MIRROR_SETTINGS if config.get(name, "") not in ("", "false")}


def mirror_rejection(wanted: Mapping[str, str], stored: Mapping[str, str] | None) -> str:
    """Return why a topic cannot get the validated config `wanted`, or an empty string.

    `stored` is the topic's current config, or None if the topic is new. An omitted setting keeps its stored value.
    """
    new, old = mirror_settings(wanted), mirror_settings(stored or {})
    source = old.get(MIRROR_SOURCE)
    changes_source = MIRROR_SOURCE in new and new[MIRROR_SOURCE] != source
    if stored is not None and changes_source:
        current = f"this topic has {source}" if source else "this topic has none"
        return f"{MIRROR_SOURCE} can be set only when a topic is created, and {current}; use a new topic"
    has_source = MIRROR_SOURCE in new or MIRROR_SOURCE in old
    if MIRROR_PROMOTED in new and not has_source:
        return f"{MIRROR_PROMOTED} applies only to a topic that was created with {MIRROR_SOURCE}; remove it"
    return ""
