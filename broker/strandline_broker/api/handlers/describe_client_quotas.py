"""DescribeClientQuotas (key 48), versions 0-1 (KIP-546).

Differences from Kafka: IP quotas are not supported, so none are listed.

Version notes: v1 flexible.

In place of a name, a quota's entity can have the *default*, which applies to every user or client id without a quota of
its own.

A request is a filter with at most one *component* for each entity type. A component matches one name, the default, or
anything. For example, the filter user="alice" matches the quota of that user, and also the quota of that user with the
client id "billing". A *strict* filter matches only the first, because it excludes entities with types that it does not
name.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from strandline_broker.api import topics
from strandline_broker.api.authorization import DESCRIBE_CLUSTER_CONFIGS
from strandline_broker.api.client_quotas import quotas_in
from strandline_broker.api.context import BrokerApi, Request
from strandline_cluster.access.quotas import DEFAULT, Entity
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

KEY = ApiKey.DESCRIBE_CLIENT_QUOTAS

USER, CLIENT_ID, IP = "user", "client-id", "ip"
"""The entity types, as the protocol spells them."""
_TYPES: Final = (USER, CLIENT_ID, IP)
_EXACT, _DEFAULT, _ANY = range(3)
"""Match types: one name, the default entity, or any name."""
_MATCHES_NOTHING: Final = "\0"
"""Replaces an empty name in a filter. `DEFAULT` is the empty string too, and an exact match must not select it."""
_Filter = dict[str, str | None]
"""The requested name by entity type. None matches any name."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """List the quotas that match every component of the filter."""
    try:
        broker.access.check(request.connection, DESCRIBE_CLUSTER_CONFIGS)
        topics.check_rules_are_known(broker.view, "quotas")
        wanted = _parse_filter(request.body.components)
    except KafkaError as error:
        return {"error_code": error.code, "error_message": error.message, "entries": None}
    entries = []
    for quota in quotas_in(broker.view):
        entity = parts_of(quota.entity)
        if not _matches(entity, wanted, strict=request.body.strict):
            continue
        # `DEFAULT` is the empty string here, but the protocol sends the default as a null name.
        entity_rows = [{"entity_type": kind, "entity_name": name or None} for kind, name in entity.items()]
        value_rows = [{"key": limit.value, "value": value} for limit, value in quota.limits.items()]
        entries.append({"entity": entity_rows, "values": value_rows})
    return {"error_code": ErrorCode.NONE, "error_message": None, "entries": entries}


def parts_of(entity: Entity) -> dict[str, str]:
    """Return an entity's names by entity type. A default entity has the name `DEFAULT`."""
    parts = ((USER, entity.user), (CLIENT_ID, entity.client_id))
    return {kind: name for kind, name in parts if name is not None}


def _parse_filter(components: Iterable[Any]) -> _Filter:
    """Return the requested name for each entity type, where None matches any name. Raises KafkaError."""
    wanted: _Filter = {}
    for component in components:
        kind, match_type, match = component.entity_type, component.match_type, component.match
        if not kind:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid empty entity type.")
        if kind not in _TYPES:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Unsupported entity type {quoted(kind)}")
        if kind in wanted:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Entity type {kind} cannot appear more than once in the filter."
            )
        if match_type not in (_EXACT, _DEFAULT, _ANY):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown match type {match_type}")
        needs_name, has_name = match_type == _EXACT, match is not None
        if needs_name != has_name:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"Match type {match_type} for {kind} cannot be used with {match!r}"
            )
        if match_type == _EXACT:
            # No entity has an empty name, so an exact match on that name must find nothing.
            wanted[kind] = match or _MATCHES_NOTHING
        elif match_type == _DEFAULT:
            wanted[kind] = DEFAULT
        else:
            wanted[kind] = None
    if IP in wanted and len(wanted) > 1:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            "Invalid entity filter component combination, IP filter component should not be used with user or clientId "
            "filter component.",
        )
    return wanted


def _matches(entity: Mapping[str, str], wanted: _Filter, *, strict: bool) -> bool:
    """Return whether an entity matches a filter. A strict filter excludes entities that have further types."""
    if strict and len(entity) != len(wanted):
        return False
    for kind, name in wanted.items():
        if kind not in entity:
            return False
        if name is not None and name != entity[kind]:
            return False
    return True
