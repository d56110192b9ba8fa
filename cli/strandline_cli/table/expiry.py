"""Chooses the old snapshots that a commit removes from an Iceberg table, and finds the files that only they used.

Every commit adds a snapshot and rewrites the list of all snapshots, so their number must be limited. Removing a
snapshot is called *expiring* it. Each snapshot has one *manifest list*, which names its *manifests*, which in turn name
the data files. Snapshots share manifests, so a manifest may be deleted only when no remaining snapshot uses it.

The writer expires only its own snapshots, and never deletes data files here. The snapshots of other engines are left to
those engines, whose expiry also deletes the data files that they have replaced.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot

from strandline_cli.table import lineage
from strandline_cli.table.checkpoint import KEY
from strandline_cli.table.snapshots import read_manifests

MAX_AGE_MS: Final = 86_400_000
MAX_SNAPSHOTS: Final = 150
"""A day of commits at the default interval."""
_MIN_SNAPSHOTS: Final = 10
"""This many are kept whatever their age, so that a quiet table can still be rolled back."""
_MAX_CHECKPOINT_BYTES: Final = 2 << 20
"""The limit for the checkpoints of all kept snapshots, which only topics with hundreds of partitions reach."""
_MAX_EXPIRED_AT_ONCE: Final = 20
"""Limits the work of one commit. Later commits expire the remaining snapshots."""


def choose_expired(metadata: TableMetadata, now_ms: int) -> list[Snapshot]:
    """Return the snapshots that the next commit removes. A tag, a branch or `gc.enabled=false` protects a snapshot."""
    if metadata.properties.get("gc.enabled", "true").lower() == "false":
        return []
    referenced = {reference.snapshot_id for reference in metadata.refs.values()}
    expired = []
    checkpoint_bytes = count = 0
    for snapshot in sorted(metadata.snapshots, key=lineage.sequence_number, reverse=True):
        checkpoint = lineage.summary_value(snapshot, KEY)
        if checkpoint is None:
            continue  # Another engine wrote this snapshot.
        count += 1
        checkpoint_bytes += len(checkpoint)
        # The comparisons leave room for the snapshot that the commit is about to add.
        if count < _MIN_SNAPSHOTS or snapshot.snapshot_id in referenced:
            continue
        is_old = now_ms - snapshot.timestamp_ms > MAX_AGE_MS
        if is_old or count >= MAX_SNAPSHOTS or checkpoint_bytes > _MAX_CHECKPOINT_BYTES:
            expired.append(snapshot)
    return expired[-_MAX_EXPIRED_AT_ONCE:]  # The oldest snapshots are at the end.


def find_unused_files(table: Table, expired: Sequence[Snapshot]) -> list[str]:
    """Return the manifests and manifest lists that no snapshot needs. `table` no longer has the expired snapshots."""
    if not expired:
        return []
    unused: set[str] = set()
    for snapshot in expired:
        unused |= _manifest_paths(table, snapshot)
    newest_expired_number = max(lineage.sequence_number(snapshot) for snapshot in expired)
    for snapshot in _snapshots_to_check(table.metadata, newest_expired_number):
        if not unused:
            break
        unused -= _manifest_paths(table, snapshot)
    return [*sorted(unused), *(snapshot.manifest_list for snapshot in expired)]


def _manifest_paths(table: Table, snapshot: Snapshot) -> set[str]:
    return {manifest.manifest_path for manifest in read_manifests(table, snapshot)}


def _snapshots_to_check(metadata: TableMetadata, newest_expired_number: int) -> list[Snapshot]:
    """Return the remaining snapshots whose manifests must be read to tell which old manifests are still in use.

    A snapshot gets an old manifest only from its parent. So if all ancestors of the current snapshot are newer than the
    expired ones, the oldest ancestor has every old manifest that the others have, and the others need not be read.
    """
    *descendants, oldest = lineage.ancestors(metadata)
    if lineage.sequence_number(oldest) < newest_expired_number:
        return list(metadata.snapshots)
    covered = {snapshot.snapshot_id for snapshot in (*descendants, oldest)}
    return [oldest, *(snapshot for snapshot in metadata.snapshots if snapshot.snapshot_id not in covered)]
