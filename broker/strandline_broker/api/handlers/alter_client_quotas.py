"""AlterClientQuotas (key 49), versions 0-1 (KIP-546).

Differences from Kafka: IP quotas are rejected with INVALID_REQUEST. POLICY_VIOLATION is returned for more than 500
entities, for names longer than 512 bytes, for quotas that a User resource declares, and for every change unless
`Cluster.spec.kafkaAdmin` is `All`.

Version notes: v1 flexible.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any

from strandline_broker.api import topics
from strandline_broker.api.authorization import ALTER_CLUSTER_CONFIGS
from strandline_broker.api.changes import write_quotas
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.describe_client_quotas import CLIENT_ID, IP, USER
from strandline_broker.errors import ErrorCode, KafkaError, quoted
from strandline_broker.security.quotas import MAX_NAME_BYTES
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.model import CLIENT_QUOTAS_MANAGER
from strandline_cluster.quotas import DEFAULT, Entity, Limit

KEY = ApiKey.ALTER_CLIENT_QUOTAS

_Change = tuple[Entity, dict[Limit, float | None]]


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Set and remove quotas. The changes to each entity are atomic."""
    body = request.body
    try:
        broker.access.check(request.connection, ALTER_CLUSTER_CONFIGS)
        topics.check_rules(broker.view, "quotas")
    except KafkaError as error:
        return {"entries": [_result(entry, error) for entry in body.entries]}
    declared = {
        quota.entity: part.managed_by
        for part in broker.view.access_rules() or ()
        if part.managed_by != CLIENT_QUOTAS_MANAGER
        for quota in part.quotas
    }
    read = [_read(entry, declared) for entry in body.entries]
    times = Counter(outcome[0] for outcome in read if not isinstance(outcome, KafkaError))
    twice = KafkaError(ErrorCode.INVALID_REQUEST, "An entity cannot be altered twice in the same request.")
    outcomes = [
        outcome if isinstance(outcome, KafkaError) or times[outcome[0]] == 1 else twice for outcome in read
    ]
    changes = dict(outcome for outcome in outcomes if not isinstance(outcome, KafkaError))
    written = KafkaError(ErrorCode.NONE)
    if changes and not body.validate_only:
        try:
            await write_quotas(broker, changes)
        except KafkaError as error:
            written = error
    return {
        "entries": [
            _result(entry, outcome if isinstance(outcome, KafkaError) else written)
            for entry, outcome in zip(body.entries, outcomes, strict=True)
        ]
    }


def _read(entry: Any, declared: Mapping[Entity, str]) -> _Change | KafkaError:
    try:
        entity = _read_entity(entry.entity)
        if entity in declared:
            text = f"The resource {declared[entity]} declares this quota: change it there"
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        return entity, dict(_read_limit(op) for op in entry.ops)
    except KafkaError as error:
        return error


def _read_entity(parts: Any) -> Entity:
    """Parse the entity of a change. Raises KafkaError."""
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


def _read_limit(op: Any) -> tuple[Limit, float | None]:
    """Parse an operation into a limit and its value, which is None for a removal. Raises KafkaError."""
    if op.key not in [*Limit]:
        served = ", ".join(Limit)
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Invalid configuration key {quoted(op.key)}: the supported keys are {served}",
        )
    limit = Limit(op.key)
    if op.remove:
        return limit, None
    value = float(op.value)
    if not 0 < value < math.inf:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Quota value for {limit} must be greater than 0.")
    if limit in (Limit.PRODUCE, Limit.FETCH) and (not value.is_integer() or value >= 1 << 63):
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
