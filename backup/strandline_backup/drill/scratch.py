"""The temporary cluster of a drill, or of a topic copy from a bucket. The caller provides its space and its broker."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.procedure import Restore
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_cluster.bucket.restore_status import ANNOTATION_TEMPORARY
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.store import ClusterStore
from strandline_tiered.stores.bucket_location import BucketLocation
from strandline_tiered.stores.object_store import ObjectStore

CLUSTER_NAME: Final = "drill"
"""The name of the temporary cluster."""
# The time limit of the start grows with the partitions, and with the compacted logs that the broker must download.
_MIN_START_TIMEOUT_S: Final = 300.0
_START_S_PER_PARTITION: Final = 0.2
_SLOWEST_DOWNLOAD_BYTES_PER_S: Final = 2 << 20


class ScratchBroker(Protocol):
    """The started broker of the temporary cluster."""

    endpoint: Endpoint
    """Its address, and the password of the drill's user."""

    async def wait_until_serving(self, timeout_s: float) -> None:
        """Wait until the broker leads every restored partition. Raises CommandError."""

    def check_running(self) -> None:
        """Raise CommandError if the process has exited."""

    async def lift_quotas(self, connections: Connections) -> None:
        """Exempt the drill's user from the restored default quotas. Raises RequestError."""


class Scratch(NamedTuple):
    """Where the temporary cluster lives."""

    directory: Path
    """The directory of the cluster store and of the broker's volume."""
    store_file: Path
    bucket: ObjectStore
    location: BucketLocation
    """The location of `bucket`."""
    run_broker: Callable[[ClusterStore], AbstractAsyncContextManager[ScratchBroker]]
    """Runs the cluster that was restored into a store and `bucket`. Raises CommandError, OSError, StoreError."""


async def complete_restore(store: ClusterStore, restore: Restore, now_ms: int) -> None:
    """Create the temporary cluster's objects in its store, after the restore has copied the records."""
    empty_state = ClusterState(cluster=CLUSTER_NAME, cluster_id=str(restore.plan.request.target_id))
    state = ClusterState.from_object(await store.create(CLUSTER_STATE, empty_state.to_object()))
    await annotate_state(store, CLUSTER_NAME, ANNOTATION_TEMPORARY, "true")
    operations = restore.state_operations(state, now_ms)
    await store.patch_if(CLUSTER_STATE, state.name, uid=state.uid, tests=[], operations=operations)
    await restore.create_objects()


def compacted_bytes(plan: RestorePlan) -> int:
    """Return the size of the compacted topics, which the broker downloads to its volume before it serves them."""
    return sum(partition.object_bytes for partition in plan.copied_partitions if partition.manifest.compacted)


def start_timeout_s(plan: RestorePlan) -> float:
    """Return how long the broker may take until it serves all partitions."""
    download_s = compacted_bytes(plan) / _SLOWEST_DOWNLOAD_BYTES_PER_S
    return _MIN_START_TIMEOUT_S + len(plan.copied_partitions) * _START_S_PER_PARTITION + download_s
