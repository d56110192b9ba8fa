"""Records whether a cluster's bucket has writes that the cluster does not know. Does no I/O.

Brokers upload records to a bucket in object storage. The bucket is *newer* if it has writes that the cluster's store
does not know, for example because the store was restored from a backup or a clone of the cluster uses the same bucket.
Writing to such a bucket could damage the other data, so brokers record the conflict in an annotation on the
ClusterState:

1. A broker finds that the bucket is newer, and opens an incident.
2. If the cluster lost the bucket while it was running, it writes a *contest*. This empty object in the bucket tells the
   other cluster to remove nothing.
3. An administrator accepts the incident by name. This starts a *takeover*, after which this cluster uses the bucket.

See docs/design/tiering.md#a-newer-bucket.
"""

from functools import lru_cache
from typing import NamedTuple

from strandline_cluster.bucket.flush import parse_annotation, to_annotation
from strandline_cluster.model import (
    ANNOTATION_BUCKET_CONFLICT,
    ANNOTATION_BUCKET_STAMP,
    BucketStamp,
    ClusterState,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.patches import Patch


class BucketConflict(NamedTuple):
    """The content of the annotation. The defaults describe a cluster that has never had a conflict."""

    incident: str = ""
    """The name under which an administrator can accept a takeover, or empty if the bucket is not newer."""
    rejects_writes: bool = False
    """Whether the bucket was already newer when the brokers started, so that the volumes may be old too."""
    pending_epoch: int = 0
    """While an accepted takeover is unfinished, the leader epoch that every partition must reach."""
    takeover_epoch: int = 0
    """The `pending_epoch` of the last finished takeover. Bucket objects of lower epochs may be another cluster's."""
    contest: str = ""
    """The token that identifies the last contest that this cluster has written. It is kept after the incident ends."""
    was_displaced: bool = False
    """Whether the last finished takeover took the bucket back from a clone. Such a takeover undoes the clone's deletions.
    """


@lru_cache(maxsize=16)
def _parse(text: str) -> BucketConflict:
    return parse_annotation(BucketConflict(), text)


def conflict_of(state: ClusterState | None) -> BucketConflict:
    """Return the state of a cluster's conflict with its bucket."""
    return _parse(state.bucket_conflict if state is not None else "")


def bucket_patch(state: ClusterState, stamp: BucketStamp, conflict: BucketConflict) -> Patch:
    """Return the patch that sets the bucket stamp and the conflict, unless another writer has changed either."""
    # The patch tests both annotations, even if it changes only one. None tests that an annotation is absent.
    former = {
        ANNOTATION_BUCKET_STAMP: str(state.bucket_stamp) if state.bucket_stamp.number else None,
        ANNOTATION_BUCKET_CONFLICT: state.bucket_conflict or None,
    }
    changed = {}
    if stamp != state.bucket_stamp:
        changed[ANNOTATION_BUCKET_STAMP] = str(stamp)
    if conflict != conflict_of(state):
        changed[ANNOTATION_BUCKET_CONFLICT] = to_annotation(conflict)
    parent = "metadata", "annotations"
    # A JSON patch cannot add a key to a missing mapping, so the patch then creates the whole mapping.
    if not state.has_annotations:
        return Patch([(pointer(*parent), None)], [{"op": "add", "path": pointer(*parent), "value": changed}])
    return Patch(
        [(pointer(*parent, name), value) for name, value in former.items()],
        [{"op": "add", "path": pointer(*parent, name), "value": value} for name, value in changed.items()],
    )
