"""AlterConfigs (key 33), versions 0-2.

Replaces the whole configuration of a resource, so omitted keys revert to their defaults. Deprecated in favour of
IncrementalAlterConfigs.

Differences from Kafka: the same as for IncrementalAlterConfigs.

Version notes: v1 as v0, v2 flexible.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api.configs import alter, changes_of
from strandline_broker.api.context import BrokerApi, Request
from strandline_protocol.apis import ApiKey

KEY = ApiKey.ALTER_CONFIGS


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Replace the configuration of each resource."""
    changes = changes_of(request.body.resources, replace=True)
    rows = await alter(broker, request.connection, changes, validate_only=request.body.validate_only)
    return {"responses": rows}
