"""Finds the cluster that a user means who names only a bucket. A bucket holds several if one was restored from another."""

from collections.abc import Sequence
from typing import Final
from uuid import UUID

from strandline_client.errors import CommandError
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.reading.lineage import AmbiguousPredecessorError, StoredCluster, predecessor
from strandline_tiered.stores.object_store import ObjectStore

_NO_IDENTITY: Final = ("", "")
_MAX_LISTED: Final = 10


async def choose_cluster(store: ObjectStore) -> UUID:
    """Return the bucket's only cluster, or the one that has replaced all others. Raises CommandError."""
    clusters = await read_clusters(store)
    if not clusters:
        raise CommandError("the bucket contains no Strandline data; check its name and prefix")
    if len(clusters) == 1 and clusters[0].is_complete:
        return clusters[0].cluster_id
    candidates: Sequence[StoredCluster] = clusters
    try:
        # The cluster that a restore would continue is the one that has replaced all others.
        successor = predecessor(clusters, _NO_IDENTITY, any_name=True)
        if successor is not None:
            return successor.cluster_id
    except AmbiguousPredecessorError as error:
        candidates = error.candidates
    ids = ", ".join(str(cluster.cluster_id) for cluster in candidates[:_MAX_LISTED])
    raise CommandError(
        f"the bucket does not show which cluster to read; choose one of {ids} with --cluster (in Python, `cluster=`). "
        "`strandline tier ls` describes them"
    )
