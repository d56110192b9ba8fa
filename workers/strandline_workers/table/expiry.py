"""Chooses the old snapshots that a commit removes from an Iceberg table, and finds the files that only they used.

Every commit adds a snapshot and rewrites the list of all snapshots, so their number must be limited. Removing a
snapshot is called *expiring* it. Each snapshot has one *manifest list*, which names its *manifest files*, which in turn
name the data files. Snapshots share manifests, so a manifest may be deleted only when no remaining snapshot uses it.

The writer expires snapshots only from the oldest end of the history, whichever engine wrote them, and stops at the first
one that a user protects (see `retention`). Skipping a snapshot would leave a *gap*:

    1 ── 2    (3 and 4 have expired)    5 ── 6 ── current

Nothing shows any longer that 1 and 2 are ancestors of the current snapshot. When Iceberg's Java library before 1.10
expires them, it assumes that they were rolled back, and deletes the data files that they added. So the writer also
repairs a gap that it finds, by expiring all snapshots before it.

No data file is deleted here. The files that an engine has replaced stay until a job removes them as orphans.
"""

import itertools
from collections.abc import Sequence
from typing import Final

from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot

from strandline_cluster.model.table import NoteReason, TableNote
from strandline_workers.table import lineage, retention
from strandline_workers.table.checkpoint import KEY
from strandline_workers.table.services import UNRESTRICTED, ServiceRules
from strandline_workers.table.snapshots import read_manifests

MAX_AGE_MS: Final = 86_400_000
MAX_SNAPSHOTS: Final = 150
"""A day of commits at the default interval."""
_MIN_SNAPSHOTS: Final = 10
"""This many are kept whatever their age, so that a quiet table can still be rolled back."""
_MAX_CHECKPOINT_BYTES: Final = 2 << 20
"""The limit for the checkpoints of all kept snapshots, which only topics with hundreds of partitions reach."""
_MAX_EXPIRED_AT_ONCE: Final = 20
"""Limits the work of one commit. Later commits expire the remaining snapshots."""
_MAX_REPAIRED_AT_ONCE: Final = 2_000
"""The same limit for the urgent cases: the snapshots before a gap, and those that exceed the catalog's limit."""
_LONG_HISTORY_FACTOR: Final = 2
"""A protected history is reported when it has more than this many times `MAX_SNAPSHOTS`."""


def choose_expired(
    metadata: TableMetadata, now_ms: int, rules: ServiceRules = UNRESTRICTED, checkpoint_bytes: int = 0
) -> list[Snapshot]:
    """Return the snapshots that the next commit removes, the oldest first. `checkpoint_bytes` is that commit's."""
    history = _oldest_first(metadata)
    outdated_count = 0 if rules.maintains_table else _count_outdated(history, now_ms)
    urgent_count = max(len(_before_gap(metadata)), _count_oversized(metadata, rules, checkpoint_bytes))
    count = max(min(outdated_count, _MAX_EXPIRED_AT_ONCE), min(urgent_count, _MAX_REPAIRED_AT_ONCE))
    protections = retention.find_protections(metadata, now_ms)
    return list(
        itertools.takewhile(lambda snapshot: snapshot.snapshot_id not in protections, history[:count])
    )


def _count_oversized(metadata: TableMetadata, rules: ServiceRules, checkpoint_bytes: int) -> int:
    """Return how many of the oldest snapshots must expire to make room for a commit with a checkpoint of this size."""
    if rules.max_metadata_bytes is None:
        return 0
    # The commit stores the checkpoint in its snapshot, and replaces the one in the table's properties.
    added_bytes = 2 * checkpoint_bytes - len(metadata.properties.get(KEY, ""))
    excess_bytes = len(metadata.model_dump_json().encode()) + added_bytes - rules.max_metadata_bytes
    for count, snapshot in enumerate(_oldest_first(metadata)):
        if excess_bytes <= 0:
            return count
        excess_bytes -= len(snapshot.model_dump_json())
    return len(metadata.snapshots)


def can_repair_gap(metadata: TableMetadata, now_ms: int) -> bool:
    """Return whether a commit would expire a snapshot before a gap."""
    return bool(_before_gap(metadata) and choose_expired(metadata, now_ms))


def describe_history(name: str, metadata: TableMetadata, now_ms: int) -> TableNote | None:
    """Return a note if the history of the table `name` has a gap, or is long because a user protects it."""
    before_gap = _before_gap(metadata)
    if before_gap:
        protection = _first_protection(metadata, before_gap, now_ms)
        remedy = f"remove {protection} and let the writer commit" if protection else "let the writer commit"
        return TableNote(
            NoteReason.SNAPSHOT_GAP,
            f"the history of {name} has a gap after snapshot {before_gap[-1].snapshot_id}, so an engine with Iceberg "
            f"before 1.10 may delete live rows when it expires snapshots; pause its expiry first, then {remedy}",
        )
    excess = _oldest_first(metadata)[: -_LONG_HISTORY_FACTOR * MAX_SNAPSHOTS]
    protection = _first_protection(metadata, excess, now_ms)
    if protection is None:
        return None
    return TableNote(
        NoteReason.LONG_HISTORY,
        f"{name} has over {_LONG_HISTORY_FACTOR * MAX_SNAPSHOTS} snapshots, which slows commits and queries, because "
        f"{protection} keeps the writer from expiring them; remove or shorten that protection",
    )


def _oldest_first(metadata: TableMetadata) -> list[Snapshot]:
    return sorted(metadata.snapshots, key=lineage.sequence_number)


def _count_outdated(history: Sequence[Snapshot], now_ms: int) -> int:
    """Return how many snapshots at the start of the history exceed the writer's own limits."""
    checkpoint_bytes = 0
    for count, snapshot in enumerate(reversed(history), start=1):
        checkpoint_bytes += len(lineage.summary_value(snapshot, KEY) or "")
        # The comparisons leave room for the snapshot that the commit is about to add.
        if count < _MIN_SNAPSHOTS:
            continue
        is_old = now_ms - snapshot.timestamp_ms > MAX_AGE_MS
        if is_old or count >= MAX_SNAPSHOTS or checkpoint_bytes > _MAX_CHECKPOINT_BYTES:
            return len(history) - count + 1
    return 0


def _before_gap(metadata: TableMetadata) -> list[Snapshot]:
    """Return the snapshots before the newest gap, the oldest first. The list is empty if there is no gap.

    Every snapshot takes the next sequence number, so an expired ancestor leaves a number unused. A snapshot that lies
    between that number and the oldest known ancestor was really rolled back.
    """
    history = _oldest_first(metadata)
    used_numbers = {lineage.sequence_number(snapshot) for snapshot in history}
    gap_number = min(map(lineage.sequence_number, lineage.ancestors(metadata)), default=0)
    while gap_number in used_numbers:
        gap_number -= 1
    return [snapshot for snapshot in history if lineage.sequence_number(snapshot) < gap_number]


def _first_protection(metadata: TableMetadata, snapshots: Sequence[Snapshot], now_ms: int) -> str | None:
    """Return what protects the first protected one of these snapshots, or None."""
    protections = retention.find_protections(metadata, now_ms)
    for snapshot in snapshots:
        if snapshot.snapshot_id in protections:
            return protections[snapshot.snapshot_id]
    return None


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
