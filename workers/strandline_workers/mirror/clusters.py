"""The clients of the two clusters between which a mirror or a topic copy works."""

import random
from collections.abc import Callable

from strandline_broker.seams.clock import Clock
from strandline_broker.seams.network import Network
from strandline_client.kafka.apis import ALL_APIS, READ_APIS
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.configs import topic_settings
from strandline_cluster.settings import tool_clients
from strandline_cluster.settings.mirroring import MIRROR_PROMOTED
from strandline_workers.mirror.errors import Side


def connect(
    side: Side,
    endpoint: Callable[[], Endpoint],
    network: Network,
    clock: Clock,
    rng: random.Random,
    expected_id: str | None = None,
) -> Cluster:
    """Return a client that connects on first use. The client of a source cannot change that cluster."""
    connections = Connections(side, endpoint, network, clock, rng, tool_clients.MIRROR)
    return Cluster(connections, ALL_APIS if side is Side.TARGET else READ_APIS, expected_id)


async def is_promoted(target: Cluster, key: Key) -> bool:
    """Return whether a partition's leader knows that its topic is promoted."""
    settings = await topic_settings(target, key[0], [MIRROR_PROMOTED], target.leader(key).broker)
    return MIRROR_PROMOTED in settings and settings[MIRROR_PROMOTED].value == "true"
