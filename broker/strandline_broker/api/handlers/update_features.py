"""UpdateFeatures (key 57), versions 0-2 (KIP-584).

Differences from Kafka: each feature has the highest level that all brokers support, so a request succeeds only if it names
the levels that are already in effect. Scripts that enable a feature therefore work unchanged.

Version notes: v1 upgrade type and validation only, v2 has no result for each feature.

In Kafka, an administrator sends this request after an upgrade to enable a *feature*, such as a newer transaction protocol,
by raising its level. Strandline raises the levels by itself, so this handler never changes anything. It only confirms a
level that is in effect, or explains why another cannot be set.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.authorization import ALTER_CLUSTER
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.handlers.api_versions import features
from strandline_protocol.api_versions import Features
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

KEY = ApiKey.UPDATE_FEATURES

_UPGRADE = 1
_UPGRADE_TYPES = (_UPGRADE, 2, 3)
"""An upgrade, a safe downgrade and an unsafe downgrade."""


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Confirm the requested levels. As in Kafka, one invalid update fails the whole request."""
    updates = {update.feature: update for update in request.body.feature_updates}
    try:
        broker.access.check(request.connection, ALTER_CLUSTER)
        current = features(broker.view)
        for name, update in updates.items():
            problem = _rejection_reason(current, update)
            if problem is not None:
                raise KafkaError(
                    ErrorCode.INVALID_UPDATE_VERSION,
                    f"Cannot set feature {quoted(name)} to level {update.max_version_level}. {problem}",
                )
    except KafkaError as error:
        return {"error_code": error.code, "error_message": error.message or None, "results": []}
    success = {"error_code": ErrorCode.NONE, "error_message": None}
    return {**success, "results": [{"feature": name, **success} for name in updates]}


def _rejection_reason(current: Features, update: Any) -> str | None:
    """Return why an update is rejected, or None if it names the level that is in effect."""
    # `supported` has the range of levels that this broker implements, and `finalized` has the levels in effect.
    max_levels = {name: level for name, _, level in current.supported}
    level = dict(current.finalized).get(update.feature, 0)
    requested_level = update.max_version_level
    if getattr(update, "upgrade_type", _UPGRADE) not in _UPGRADE_TYPES:
        return "The upgrade type is unknown."
    if update.feature not in max_levels:
        return f"The features are {', '.join(max_levels)}."
    if requested_level == level:
        return None
    return f"Its level is {level}, which is the highest that all brokers support, and cannot be changed."
