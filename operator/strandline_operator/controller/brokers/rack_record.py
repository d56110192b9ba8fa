"""Records the brokers' racks in the ClusterState, so that a broker that is down keeps its rack. Pure.

A broker announces its rack in its Lease. That is not enough for placement, because a Lease can be deleted, and a broker
that starts while the operator is unavailable announces no rack. `World.located` combines the Leases with this record.

If a broker's rack was never recorded, balancing assumes that it could be any. A stored plan checks each move again before
it starts.
"""

from collections.abc import Iterator

from strandline_cluster.model import CLUSTER_STATE
from strandline_cluster.model.cluster_state import ANNOTATION_RACKS, format_racks
from strandline_cluster.stores.patches import patch_annotation
from strandline_operator.controller.actions import Patch
from strandline_operator.controller.world import World


def record_racks(world: World) -> Iterator[Patch]:
    """Yield the write of the record if a rack has changed. A broker that a scale-down has removed is forgotten."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None:
        return
    members = {*range(cluster.replicas), *state.leaving, *world.leases}
    racks = {
        broker_id: broker.rack
        for broker_id, broker in world.located.items()
        if broker.rack is not None and broker_id in members
    }
    text = format_racks(racks)
    if text != state.racks:
        tests, operations = patch_annotation(
            ANNOTATION_RACKS, state.racks, text, has_annotations=state.has_annotations
        )
        yield Patch(CLUSTER_STATE, state.name, state.uid, tuple(tests), tuple(operations))
