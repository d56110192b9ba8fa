"""AlterClientQuotas (key 49), versions 0-1 (KIP-546).

Differences from Kafka: IP quotas are rejected with INVALID_REQUEST. POLICY_VIOLATION is returned for more than 500
entities, for names longer than 512 bytes, for quotas that a User resource declares, and for every change unless
`Cluster.spec.kafkaAdmin` is `All`.

Version notes: v1 flexible.

An entity's quota consists of *limits*, such as `producer_byte_rate`. Each entry of a request names one entity
and the limits to set or remove.

The handler first validates each entry on its own, and then stores all valid entries in one write. An invalid entry gets its
own error and does not affect the others. The valid entries share the result of the write.
"""

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER_CONFIGS
from strandline_broker.api.changes import write_quotas
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.describe_client_quotas import CLIENT_ID, IP, USER
from strandline_broker.security.quotas import MAX_NAME_BYTES
from strandline_cluster.access.quotas import DEFAULT, Entity, Limit
from strandline_cluster.model import CLIENT_QUOTAS_MANAGER
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

KEY = ApiKey.ALTER_CLIENT_QUOTAS

_MAX_LONG = (1 << 63) - 1
"""The largest Java long. The protocol carries every limit as a float, but Kafka requires byte rates to be longs."""


class _Change(NamedTuple):
    """A valid entry of the request."""

    entity: Entity
    limits: dict[Limit, float | None]
    """The new value of each limit. None removes the limit."""


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Set and remove quotas. The changes to each entity are atomic."""
    body = request.body
    try:
        broker.access.check(request.connection, ALTER_CLUSTER_CONFIGS)
        topics.check_rules(broker.view, "quotas")
    except KafkaError as error:
        return {"entries": [_result(entry, error) for entry in body.entries]}
    parsed_entries = _parse_entries(body.entries, _declared_entities(broker))
    changes = {parsed.entity: parsed.limits for parsed in parsed_entries if isinstance(parsed, _Change)}
    write_result = KafkaError(ErrorCode.NONE)  # the code NONE means success
    if changes and not body.validate_only:
        try:
            await write_quotas(broker, changes)
        except KafkaError as error:
            write_result = error
    rows = []
    for entry, parsed in zip(body.entries, parsed_entries, strict=True):
        result = parsed if isinstance(parsed, KafkaError) else write_result
        rows.append(_result(entry, result))
    return {"entries": rows}


def _declared_entities(broker: BrokerApi) -> dict[Entity, str]:
    """Return the entities whose quotas come from a User resource, each with the name of that source.

    Clients may not change these quotas, because the manifest is their source of truth. The name is for the error message.
    """
    declared: dict[Entity, str] = {}
    for rule_set in broker.view.access_rules() or ():
        if rule_set.managed_by != CLIENT_QUOTAS_MANAGER:
            for quota in rule_set.quotas:
                declared[quota.entity] = rule_set.managed_by
    return declared


def _parse_entries(entries: Any, declared: Mapping[Entity, str]) -> list[_Change | KafkaError]:
    """Return a change or an error for each entry, in order. Valid entries for the same entity are all rejected."""
    parsed_entries = [_parse_entry(entry, declared) for entry in entries]
    occurrences = Counter(parsed.entity for parsed in parsed_entries if isinstance(parsed, _Change))
    duplicate = KafkaError(
        ErrorCode.INVALID_REQUEST, "An entity cannot be altered twice in the same request."
    )
    for position, parsed in enumerate(parsed_entries):
        if isinstance(parsed, _Change) and occurrences[parsed.entity] > 1:
            parsed_entries[position] = duplicate
    return parsed_entries


def _parse_entry(entry: Any, declared: Mapping[Entity, str]) -> _Change | KafkaError:
    """Return the change that an entry requests, or the error for its row in the response."""
    try:
        entity = _parse_entity(entry.entity)
        if entity in declared:
            text = f"The resource {declared[entity]} declares this quota: change it there"
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        return _Change(entity, dict(_parse_limit(op) for op in entry.ops))
    except KafkaError as error:
        return error


def _parse_entity(parts: Any) -> Entity:
    """Return the entity that an entry names. Raises KafkaError.

    `parts` are pairs of a type and a name, such as ("user", "alice") and ("client-id", "billing"). A null name stands for
    the default, which applies to every user or client id without a quota of its own.
    """
    names: dict[str, str] = {}
    for part in parts:
        kind, name = part.entity_type, part.entity_name
        if kind == IP:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                "IP quotas are not supported: limit connections with max.connections.per.ip",
            )
        if kind not in (USER, CLIENT_ID):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unhandled client quota entity type: {quoted(kind)}")
        if kind in names:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Entity type {kind} is named twice")
        if name == "":
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Empty {kind} not supported")
        if name is not None and len(name.encode()) > MAX_NAME_BYTES:
            raise KafkaError(
                ErrorCode.POLICY_VIOLATION, f"Names in a quota may have at most {MAX_NAME_BYTES} bytes"
            )
        names[kind] = DEFAULT if name is None else name
    if not names:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid empty client quota entity")
    return Entity(names.get(USER), names.get(CLIENT_ID))


def _parse_limit(op: Any) -> tuple[Limit, float | None]:
    """Parse an operation into a limit and its value, which is None for a removal. Raises KafkaError."""
    if op.key not in [*Limit]:
        supported_keys = ", ".join(Limit)
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Invalid configuration key {quoted(op.key)}: the supported keys are {supported_keys}",
        )
    limit = Limit(op.key)
    if op.remove:
        return limit, None
    value = float(op.value)
    # This also rejects NaN, for which every comparison is false.
    if not 0 < value < math.inf:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Quota value for {limit} must be greater than 0.")
    is_long = value.is_integer() and value <= _MAX_LONG
    if limit in (Limit.PRODUCE, Limit.FETCH) and not is_long:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Configuration {limit} must be a Long value")
    return limit, value


def _result(entry: Any, error: KafkaError) -> dict[str, Any]:
    return {
        "error_code": error.code,
        "error_message": error.message or None,
        "entity": [
            {"entity_type": part.entity_type, "entity_name": part.entity_name} for part in entry.entity
        ],
    }
