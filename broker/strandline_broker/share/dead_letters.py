"""Decides which topic a share group may use for its dead letters. The functions here do no I/O.

When a consumer rejects a record, or the record reaches the delivery limit, the group never gets it again. So that the
record does not vanish unnoticed, the broker can write a *dead letter* about it (`share.letters`). The topic that receives
a group's letters is the group's *target*. A target must pass two tests:

- It is *suitable* if its name starts with "dlq." (after the tenant's prefix, if there is one), it belongs to the same
  tenant as the group, and it is not compacted.
- It is *ready* if it has opted in with a topic config, and is not still the copy of a mirrored topic.

The admin API checks suitability when a group is configured. A partition's leader applies both tests before each write,
because topics and tenants can change afterwards.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from strandline_cluster.access.tenancy import Tenants, tenant_of_topic
from strandline_cluster.settings.group_config import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_HOST,
    DEAD_LETTER_PRINCIPAL,
    DEAD_LETTER_TOPIC,
)
from strandline_cluster.settings.mirroring import is_following
from strandline_cluster.settings.topic_config import is_compacted

ACCEPTS_DEAD_LETTERS: Final = "errors.deadletterqueue.group.enable"
"""The topic config that must be "true" before the broker writes dead letters to a topic."""
PRINCIPAL: Final = DEAD_LETTER_PRINCIPAL
HOST: Final = DEAD_LETTER_HOST
"""The hidden group configs that record who chose the target, and from where. Clients can neither describe nor set them."""
_PREFIX: Final = "dlq."


class DeadLetterSettings(NamedTuple):
    """A group's dead-letter settings.

    The broker writes letters on behalf of the user who configured the group. It checks that user's ACLs, so the settings
    cannot be used to write to or copy from a topic that the user may not access.
    """

    topic: str
    """The name of the target."""
    copies_records: bool
    """Whether a letter should include the key, value and headers of the failed record."""
    principal: str
    """The user who configured the group."""
    host: str
    """That user's address. Settings that a User resource declares have none, and use `*` (see `Authorizer.allows`)."""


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
