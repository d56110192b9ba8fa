"""Queries and changes client quotas (KIP-546), for `strandline quotas`.

Instead of a name, a quota's entity can have the *default* of a type, which applies to every name that has no quota of
its own:

    {"user": "alice"}                      the user alice
    {"user": "alice", "client-id": "etl"}  the clients of alice that have the client id etl
    {"user": None}                         each user without a quota of their own
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, check
from strandline_client.kafka.requests.quotas import set_limits
from strandline_protocol.apis import ApiKey

# A filter of DescribeClientQuotas selects either the entity with a given name, or the default entity of a type.
_MATCH_NAME: Final = 0
_MATCH_DEFAULT: Final = 1

Entity = Mapping[str, str | None]
"""Names by entity type (`user`, `client-id`, `ip`). None stands for the type's default."""


@dataclass(frozen=True, slots=True)
class Quota:
    """The limits of one entity, by Kafka's names."""

    entity: Entity
    limits: Mapping[str, float]
    """The values by Kafka's names for them, such as `producer_byte_rate`."""


def list_quotas(admin: ProtocolAdmin, entity: Entity, *, exact: bool = False) -> list[Quota]:
    """Return the quotas that match `entity`, sorted by entity.

    By default, a quota's entity may have further parts. For example, `{"user": "alice"}` also finds the quotas for
    alice's client ids, and an empty entity finds all quotas. With `exact`, only the quota of this very entity is
    returned.
    """
    components = [
        {"entity_type": kind, "match_type": _MATCH_DEFAULT if name is None else _MATCH_NAME, "match": name}
        for kind, name in entity.items()
    ]
    response = admin.send(ApiKey.DESCRIBE_CLIENT_QUOTAS, {"components": components, "strict": exact})
    check(response)
    quotas = [_quota_from_entry(entry) for entry in response.entries or ()]
    return sorted(quotas, key=lambda quota: [(kind, name or "") for kind, name in quota.entity.items()])


def _quota_from_entry(entry: Any) -> Quota:
    # The reverse order puts `user` before `client-id`.
    names = sorted(((part.entity_type, part.entity_name) for part in entry.entity), reverse=True)
    limits = sorted((limit.key, limit.value) for limit in entry.values)
    return Quota(dict(names), dict(limits))


def alter_quota(admin: ProtocolAdmin, entity: Entity, limits: Mapping[str, float | None]) -> None:
    """Set limits of an entity. The value None removes a limit, and a limit that is not named keeps its value."""
    admin.call(lambda cluster: set_limits(cluster, entity, limits))
