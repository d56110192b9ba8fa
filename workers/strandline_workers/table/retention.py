"""Finds the snapshots that a user wants to keep, which the writer must not expire. This module does no I/O.

A user keeps snapshots with a tag, a branch, the property `gc.enabled=false`, or a *retention policy*. A policy has an
age and a number of snapshots. It is set on a branch, or in the table's properties for all branches.
"""

import math
from collections.abc import Iterator
from typing import Final

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRef, SnapshotRefType
from pyiceberg.table.snapshots import Snapshot

from strandline_workers.table import lineage

_MAX_AGE: Final = "history.expire.max-snapshot-age-ms"
_MIN_COUNT: Final = "history.expire.min-snapshots-to-keep"


def find_protections(metadata: TableMetadata, now_ms: int) -> dict[int, str]:
    """Return what protects each protected snapshot, such as "the tag audit", by the snapshot's id."""
    if metadata.properties.get("gc.enabled", "true").lower() != "true":
        return {snapshot.snapshot_id: "the property gc.enabled" for snapshot in metadata.snapshots}
    protections = {}
    max_age_ms = _limit_property(metadata, _MAX_AGE)
    for snapshot in metadata.snapshots:
        if _age_ms(snapshot, now_ms) < max_age_ms:
            protections[snapshot.snapshot_id] = f"the property {_MAX_AGE}"
    for name, reference in metadata.refs.items():
        if reference.snapshot_ref_type == SnapshotRefType.TAG:
            protections[reference.snapshot_id] = f"the tag {name}"
            continue
        for snapshot in _kept_by_policy(metadata, name, now_ms):
            protections[snapshot.snapshot_id] = f"the retention policy of the branch {name}"
        for snapshot in _back_to_main(metadata, reference):
            protections[snapshot.snapshot_id] = f"the branch {name}"
    return protections


def _kept_by_policy(metadata: TableMetadata, name: str, now_ms: int) -> Iterator[Snapshot]:
    """Yield the snapshots that a branch keeps because of their number, or because of its own limit of the age."""
    branch = metadata.refs[name]
    min_count = branch.min_snapshots_to_keep or _limit_property(metadata, _MIN_COUNT)
    if name == MAIN_BRANCH:
        min_count -= 1  # The commit that expires snapshots also adds one.
    for index, snapshot in enumerate(lineage.ancestors_of(metadata, branch.snapshot_id)):
        if index < min_count or _age_ms(snapshot, now_ms) < (branch.max_snapshot_age_ms or 0):
            yield snapshot


def _back_to_main(metadata: TableMetadata, branch: SnapshotRef) -> Iterator[Snapshot]:
    """Yield a branch's snapshots, from the newest to the first that it shares with the main branch."""
    main_ids = {snapshot.snapshot_id for snapshot in lineage.ancestors(metadata)}
    for snapshot in lineage.ancestors_of(metadata, branch.snapshot_id):
        yield snapshot
        if snapshot.snapshot_id in main_ids:
            return


def _age_ms(snapshot: Snapshot, now_ms: int) -> int:
    return max(0, now_ms - snapshot.timestamp_ms)  # Another engine's clock may be ahead.


def _limit_property(metadata: TableMetadata, name: str) -> float:
    """Return a limit of the table's policy, or 0 if it is unset. A value such as `7d` is invalid, and keeps everything."""
    try:
        return int(metadata.properties.get(name, "0"))
    except ValueError:
        return math.inf
