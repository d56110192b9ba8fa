"""Finds the checkpoint in an Iceberg table's metadata, which other engines may have changed. This module does no I/O.

The *checkpoint* records up to which offsets the table has a topic's records. Each commit stores it twice, because each
copy survives a different kind of maintenance:

- In the summary of the commit's snapshot. When a user rolls the table back, the older snapshot brings its own
  checkpoint with it, while the table's properties stay as they were.
- In a table property. When an engine such as Spark rewrites the data files and then expires the writer's snapshots,
  only this copy is left.

`find_checkpoint` therefore searches from the current snapshot through its ancestors, and uses the property only if none
of them has a checkpoint.
"""

from collections.abc import Iterator

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Operation, Snapshot

from strandline_cluster.model.table import TableReason
from strandline_workers.table.checkpoint import KEY, SEQUENCE_KEY, Checkpoint
from strandline_workers.table.errors import NEW_TABLE, ProblemError


def ancestors(metadata: TableMetadata) -> Iterator[Snapshot]:
    """Yield the current snapshot and its ancestors, up to the first expired one."""
    return ancestors_of(metadata, metadata.current_snapshot_id)


def ancestors_of(metadata: TableMetadata, snapshot_id: int | None) -> Iterator[Snapshot]:
    """Yield a snapshot and its ancestors, up to the first expired one."""
    by_id: dict[int | None, Snapshot] = {snapshot.snapshot_id: snapshot for snapshot in metadata.snapshots}
    snapshot = by_id.pop(snapshot_id, None)
    while snapshot is not None:
        yield snapshot
        snapshot = by_id.pop(snapshot.parent_snapshot_id, None)


def summary_value(snapshot: Snapshot, name: str) -> str | None:
    """Return a value of a snapshot's summary."""
    return None if snapshot.summary is None else snapshot.summary.additional_properties.get(name)


def sequence_number(snapshot: Snapshot) -> int:
    """Return a snapshot's sequence number. It is 0 for a snapshot of format version 1."""
    return snapshot.sequence_number or 0


def find_checkpoint(name: str, metadata: TableMetadata) -> Checkpoint | None:
    """Return the checkpoint of the current snapshot, or None for an empty table without one. Raises ProblemError."""
    property_text = metadata.properties.get(KEY)
    for snapshot in ancestors(metadata):
        summary_text = summary_value(snapshot, KEY)
        if summary_text is not None:
            return parse(name, summary_text)
        # Another engine wrote this snapshot. If a writer has ever committed, the snapshot must not add or replace rows.
        if property_text is None:
            continue
        if _appends_rows(snapshot):
            raise ProblemError(
                TableReason.FOREIGN_TABLE,
                f"another program has appended rows to {name} in snapshot {snapshot.snapshot_id}; roll the table back "
                f"to the snapshot before it, or {NEW_TABLE}",
            )
        if _begins_history(snapshot):
            raise _checkpoint_lost(name)

    # No remaining ancestor has a checkpoint, so only the table property can have one.
    current = metadata.current_snapshot()
    if property_text is None:
        if current is None or summary_value(current, "total-records") == "0":
            return None
        raise ProblemError(
            TableReason.FOREIGN_TABLE, f"{name} has rows that no Table has written; {NEW_TABLE}"
        )
    stored_number = metadata.properties.get(SEQUENCE_KEY, "")
    if current is None or not stored_number.isdecimal():
        raise _checkpoint_lost(name)
    # The property describes the snapshot with the stored number. An older current snapshot lacks some of its records.
    was_rolled_back = sequence_number(current) < int(stored_number)
    if was_rolled_back:
        raise _checkpoint_lost(name)
    return parse(name, property_text)


def _checkpoint_lost(name: str) -> ProblemError:
    return ProblemError(
        TableReason.CHECKPOINT_LOST,
        f"{name} was replaced, or rolled back to a snapshot whose checkpoint has expired; make a snapshot with "
        f"{KEY} in its summary the current one, or {NEW_TABLE}",
    )


def _begins_history(snapshot: Snapshot) -> bool:
    """Return whether a snapshot was built on an empty table, as by REPLACE TABLE, which keeps the properties.

    A missing parent does not prove that, because pyiceberg removes the parent's id when it expires the parent.
    """
    if snapshot.parent_snapshot_id is not None:
        return False
    if snapshot.summary is None or snapshot.summary.operation is Operation.REPLACE:
        return False  # This operation rewrites the files of a parent.
    added_files = summary_value(snapshot, "added-data-files") or "0"
    deleted_files = summary_value(snapshot, "deleted-data-files") or "0"
    return deleted_files == "0" and summary_value(snapshot, "total-data-files") == added_files


def _appends_rows(snapshot: Snapshot) -> bool:
    """Return whether a snapshot appends rows, which no checkpoint would account for.

    Rewrites and deletions do not count, so that users can merge files and delete rows.
    """
    is_append = snapshot.summary is not None and snapshot.summary.operation is Operation.APPEND
    return is_append and summary_value(snapshot, "added-records") not in (None, "0")


def parse(name: str, text: str) -> Checkpoint:
    """Parse a stored checkpoint of the table `name`. Raises ProblemError."""
    try:
        return Checkpoint.from_json(text)
    except ValueError as error:
        raise ProblemError(
            TableReason.CHECKPOINT_LOST,
            f"the checkpoint of {name} cannot be read, because {error}; upgrade the writer, roll the table back, or "
            f"{NEW_TABLE}",
        ) from None
