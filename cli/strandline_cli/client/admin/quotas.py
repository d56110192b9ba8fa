"""Queries and changes client quotas (KIP-546)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin, check

Entity = Mapping[str, str | None]
"""Names by entity type (`user`, `client-id`, `ip`). None stands for the type's default."""


@dataclass(frozen=True, slots=True)
class Quota:
    """The limits of one entity, by Kafka's names."""

    entity: Entity
    limits: Mapping[str, float]


def list_quotas(admin: ProtocolAdmin, entity: Entity, *, exact: bool = False) -> list[Quota]:
    """Return the quotas whose entity includes `entity`, or with `exact` equals it."""
    components = [
        # Match type 0 selects a name, and 1 selects the default.
        {"entity_type": kind, "match_type": int(name is None), "match": name}
        for kind, name in entity.items()
    ]
    response = admin.send(ApiKey.DESCRIBE_CLIENT_QUOTAS, {"components": components, "strict": exact})
    check(response)
    found = [
        Quota(
            dict(
                sorted(
                    ((component.entity_type, component.entity_name) for component in entry.entity),
                    reverse=True,
                )
            ),
            dict(sorted((limit.key, limit.value) for limit in entry.values)),
        )
        for entry in response.entries or ()
    ]
    return sorted(found, key=lambda quota: [(kind, name or "") for kind, name in quota.entity.items()])


def alter_quota(admin: ProtocolAdmin, entity: Entity, limits: Mapping[str, float | None]) -> None:
    """Set limits of an entity. None removes a limit."""
    names = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    changes = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in limits.items()]
    for result in admin.send(
        ApiKey.ALTER_CLIENT_QUOTAS, {"entries": [{"entity": names, "ops": changes}]}
    ).entries:
        check(result)
