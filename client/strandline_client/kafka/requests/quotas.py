"""Changes client quotas (KIP-546)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from strandline_client.kafka.errors import check
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    from strandline_client.kafka.cluster import Cluster


async def set_limits(
    cluster: Cluster, entity: Mapping[str, str | None], limits: Mapping[str, float | None]
) -> None:
    """Set limits of an entity, such as `{"user": "alice"}`. The value None removes a limit."""
    names = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    # The protocol needs a value even for a removal, and the broker then ignores the value.
    changes = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in limits.items()]
    response = await cluster.send(
        ApiKey.ALTER_CLIENT_QUOTAS, {"entries": [{"entity": names, "ops": changes}]}
    )
    for result in response.entries:
        check(cluster.side, result)
