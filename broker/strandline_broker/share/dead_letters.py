"""The rules for a share group's dead-letter topic, its *target*: its name, its settings and the permissions. Pure.

A *dead letter* reports a record that the group has rejected or delivered too often (`share.letters`).

The admin API applies the rules when a group is configured. A leader applies them again before each write, because topics,
tenants and ACLs change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from strandline_cluster.group_config import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_HOST,
    DEAD_LETTER_PRINCIPAL,
    DEAD_LETTER_TOPIC,
)
from strandline_cluster.mirroring import is_following
from strandline_cluster.tenancy import Tenants, tenant_of_topic
from strandline_cluster.topic_config import is_compacted

ACCEPTS_DEAD_LETTERS: Final = "errors.deadletterqueue.group.enable"
"""The topic config with which a target consents."""
PRINCIPAL: Final = DEAD_LETTER_PRINCIPAL
HOST: Final = DEAD_LETTER_HOST
"""These two are stored among the group's configs. Clients can neither describe nor set them."""
_PREFIX: Final = "dlq."


class DeadLetterSettings(NamedTuple):
    """A group's settings. Letters have the permissions of `principal`, which made the settings from the address `host`.

    The settings that a User declares have no address. Their `host` is `*`, as `Authorizer.allows` defines it.
    """

    topic: str
    copies_records: bool
    principal: str
    host: str


def settings_of(configs: Mapping[str, str]) -> DeadLetterSettings | None:
    """Return the settings among a group's configs, or None if the group has no target."""
    topic = configs.get(DEAD_LETTER_TOPIC)
    if not topic:
        return None
    copies_records = configs.get(DEAD_LETTER_COPY) == "true"
    return DeadLetterSettings(topic, copies_records, configs.get(PRINCIPAL, ""), configs.get(HOST, ""))


def accepts_letters(topic_config: Mapping[str, str]) -> bool:
    """Return whether a topic is a dead-letter topic. Its own records never produce letters."""
    return topic_config.get(ACCEPTS_DEAD_LETTERS) == "true"


def have_same_owner(tenants: Tenants, group_id: str, topic: str) -> bool:
    """Return whether a group and a topic have the prefix of the same tenant, or both have none."""
    return tenant_of_topic(tenants, group_id) == tenant_of_topic(tenants, topic)


def unsuitability(tenants: Tenants, group_id: str, topic: str, topic_config: Mapping[str, str]) -> str:
    """Return why a group may not choose a target, or an empty string."""
    tenant = tenant_of_topic(tenants, group_id)
    prefix = tenant.prefix + _PREFIX if tenant is not None else _PREFIX
    if not topic.startswith(prefix):
        return f'the topic\'s name must start with "{prefix}"'
    if not have_same_owner(tenants, group_id, topic):
        return "the topic belongs to another tenant than the group"
    if is_compacted(topic_config):
        return "the topic is compacted, which would remove letters"
    return ""


def unreadiness(topic_config: Mapping[str, str]) -> str:
    """Return why a suitable target does not accept letters yet, or an empty string."""
    if not accepts_letters(topic_config):
        return f"the topic does not set {ACCEPTS_DEAD_LETTERS}=true"
    if is_following(topic_config):
        return "the topic follows a mirror and is not promoted"
    return ""
