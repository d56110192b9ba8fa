"""Commits data files together with their checkpoint, at most once.

The catalog applies a commit only if the table's current snapshot is still the one that the commit names. Before every
attempt, the writer loads the table and compares checkpoints. pyiceberg's transactions are not used, because after a refusal
they repeat an append on top of the other writer's snapshot, which duplicates the rows.

    the loaded table has                  the writer
    ───────────────────────────────────   ───────────────────────────────────
    this commit's checkpoint              is done
    the checkpoint that the files follow  commits the same files (again)
    any other checkpoint                  continues from that checkpoint
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import BadRequestError, CommitFailedException, ForbiddenError, UnauthorizedError
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema
from pyiceberg.table import update
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH
from pyiceberg.table.snapshots import Snapshot

from strandline_cli.table import expiry, lineage, snapshots
from strandline_cli.table.checkpoint import KEY, SEQUENCE_KEY, Checkpoint
from strandline_cli.table.errors import ProblemError
from strandline_cli.table.iceberg_table import DELETES_OLD_METADATA, IcebergTable
from strandline_cli.table.snapshots import StagedSnapshot
from strandline_cluster.model.table import TableReason

MAX_ATTEMPTS: Final = 10
MAX_FILE_AGE_MS: Final = 3_600_000
"""Older files are not committed, because an engine may have deleted them as orphans."""
_REJECTIONS: Final = (CommitFailedException, BadRequestError, UnauthorizedError, ForbiddenError)
"""The responses by which a catalog states that it has not applied a commit. Any other failure leaves that unknown."""


class Outcome(Enum):
    """The result of an attempt."""

    COMMITTED = "committed"
    REFUSED = "refused"
    """The table changed during the attempt. The next attempt finds out how."""
    ABANDONED = "abandoned"
    """These files cannot be committed. The writer must continue from the table's checkpoint."""


class Base(NamedTuple):
    """The state of the table that new data files continue."""

    checkpoint: Checkpoint | None
    metadata: TableMetadata


class _Attempt(NamedTuple):
    staged: StagedSnapshot
    expired: Sequence[Snapshot]
    previous_metadata_files: frozenset[str]


class Commit:
    """One set of files. Call `attempt` until it returns COMMITTED or ABANDONED."""

    def __init__(
        self,
        table: IcebergTable,
        base: Base,
        columns: Schema,
        files: Sequence[DataFile],
        checkpoint: Checkpoint,
    ) -> None:
        """`columns` is the schema of `base`, or an extension of it with new field ids."""
        self._table = table
        self._base = base
        self._new_columns = None if columns.as_struct() == base.metadata.schema().as_struct() else columns
        self._files = files
        self._checkpoint = checkpoint
        self._attempts: list[_Attempt] = []
        """The attempts that were sent. Each may have been applied, or may still be."""
        self._rejected_ids: set[int] = set()
        """The snapshot ids of the attempts that the catalog has rejected."""
        self.last_refusal: ProblemError | None = None
        """Set if the catalog refused the last allowed attempt. Concurrent commits hardly explain so many refusals."""

    def attempt(self, now_ms: int) -> Outcome:
        """Load the table, and commit if that is right. After ProblemError, the outcome is unknown."""
        table = self._table
        table.reload()
        applied = self._applied_attempt()
        if applied is not None or not self._may_commit(now_ms):
            self._clean_up(applied)
            is_current = applied is not None and table.checkpoint == self._checkpoint
            return Outcome.COMMITTED if is_current else Outcome.ABANDONED
        with table.failures.translated(f"commit to {table.name}"):
            attempt = self._stage(now_ms)
            self._attempts.append(attempt)
            try:
                self._send(attempt)
            except CommitFailedException as error:
                if len(self._attempts) == MAX_ATTEMPTS:
                    self.last_refusal = ProblemError(
                        TableReason.CATALOG_UNAVAILABLE,
                        f"cannot commit to {table.name} in {MAX_ATTEMPTS} attempts ({table.failures.describe(error)}); "
                        "check the catalog, and the other programs that change the table",
                    )
                return Outcome.REFUSED
        table.checkpoint = self._checkpoint
        self._clean_up(attempt)
        return Outcome.COMMITTED

    def _applied_attempt(self) -> _Attempt | None:
        present = {snapshot.snapshot_id for snapshot in self._table.metadata.snapshots}
        return next(
            (attempt for attempt in self._attempts if attempt.staged.snapshot.snapshot_id in present), None
        )

    def _may_commit(self, now_ms: int) -> bool:
        before, now = self._base.metadata, self._table.metadata
        if self._table.checkpoint != self._base.checkpoint:
            return False
        if (now.table_uuid, now.default_spec_id) != (before.table_uuid, before.default_spec_id):
            return False
        has_same_schema = (now.current_schema_id, now.last_column_id) == (
            before.current_schema_id,
            before.last_column_id,
        )
        if self._new_columns is not None and not has_same_schema:
            return False  # The new field ids in the files may now belong to other columns.
        return len(self._attempts) < MAX_ATTEMPTS and now_ms - self._checkpoint.committed_ms < MAX_FILE_AGE_MS

    def _columns(self) -> Schema:
        """Return the schema of the new snapshot."""
        metadata = self._table.metadata
        if self._new_columns is None:
            return metadata.schema()
        return Schema(
            *self._new_columns.fields, schema_id=max(schema.schema_id for schema in metadata.schemas) + 1
        )

    def _stage(self, now_ms: int) -> _Attempt:
        loaded, summary = self._table.loaded, {KEY: self._checkpoint.to_json()}
        return _Attempt(
            snapshots.stage_append(loaded, self._columns(), self._files, summary, now_ms),
            expiry.choose_expired(loaded.metadata, now_ms),
            frozenset(entry.metadata_file for entry in loaded.metadata.metadata_log),
        )

    def _send(self, attempt: _Attempt) -> None:
        """Send one request, without retries. Raises CommitFailedException if the table has changed since it was loaded."""
        loaded, snapshot = self._table.loaded, attempt.staged.snapshot
        metadata = loaded.metadata
        requirements: list[update.TableRequirement] = [
            update.AssertTableUUID(uuid=metadata.table_uuid),
            update.AssertRefSnapshotId.model_validate(
                {"ref": MAIN_BRANCH, "snapshot-id": snapshot.parent_snapshot_id}
            ),
        ]
        updates: list[update.TableUpdate] = []
        if self._new_columns is not None:
            requirements += [
                update.AssertCurrentSchemaId.model_validate(
                    {"current-schema-id": metadata.current_schema_id}
                ),
                update.AssertLastAssignedFieldId.model_validate(
                    {"last-assigned-field-id": metadata.last_column_id}
                ),
            ]
            updates += [
                update.AddSchemaUpdate(schema=self._columns()),
                update.SetCurrentSchemaUpdate(),  # selects the added schema
            ]
        # The branch keeps the retention settings that a user gave it.
        branch = (
            metadata.refs[MAIN_BRANCH].model_dump() if MAIN_BRANCH in metadata.refs else {"type": "branch"}
        )
        branch |= {"ref-name": MAIN_BRANCH, "snapshot-id": snapshot.snapshot_id}
        properties = {KEY: self._checkpoint.to_json(), SEQUENCE_KEY: str(snapshot.sequence_number)}
        updates += [
            update.AddSnapshotUpdate(snapshot=snapshot),
            update.SetSnapshotRefUpdate.model_validate(branch),
            update.SetPropertiesUpdate(updates=properties),
        ]
        # Some REST catalogs accept only one snapshot in each of these updates.
        updates += [
            update.RemoveSnapshotsUpdate.model_validate({"snapshot-ids": [old.snapshot_id]})
            for old in attempt.expired
        ]
        try:
            response = self._table.catalog.commit_table(loaded, tuple(requirements), tuple(updates))
        except _REJECTIONS:
            self._rejected_ids.add(snapshot.snapshot_id)
            raise
        loaded.metadata, loaded.metadata_location = response.metadata, response.metadata_location

    def _clean_up(self, applied: _Attempt | None) -> None:
        """Delete the files of the attempts that can no longer succeed, and those that the applied one has released."""
        table = self._table
        table.cleanup_failure = None
        # A table gives each sequence number to one snapshot. If another snapshot has it, the attempt has lost for ever.
        owners = {
            lineage.sequence_number(snapshot): snapshot.snapshot_id for snapshot in table.metadata.snapshots
        }
        # A proxy may repeat an applied request and return the second response. So the table must confirm a rejection.
        is_unchanged = applied is None and table.checkpoint == self._base.checkpoint
        lost = []
        for attempt in self._attempts:
            snapshot = attempt.staged.snapshot
            is_superseded = owners.get(lineage.sequence_number(snapshot)) not in (None, snapshot.snapshot_id)
            is_rejected = is_unchanged and snapshot.snapshot_id in self._rejected_ids
            if is_superseded or is_rejected:
                lost.append(attempt)
                table.delete_files(attempt.staged.metadata_files)
        if applied is not None:
            self._delete_released_files(applied)
        elif len(lost) == len(self._attempts):
            table.delete_files(file.file_path for file in self._files)

    def _delete_released_files(self, applied: _Attempt) -> None:
        table = self._table
        present = {snapshot.snapshot_id for snapshot in table.metadata.snapshots}
        expired = [snapshot for snapshot in applied.expired if snapshot.snapshot_id not in present]
        try:
            # Another engine may be deleting the same files.
            with table.failures.translated("find unused manifests"), contextlib.suppress(FileNotFoundError):
                table.delete_files(expiry.find_unused_files(table.loaded, expired))
        except ProblemError as error:
            table.cleanup_failure = error.problem.message
        # A REST catalog deletes its old metadata files itself.
        if (
            not isinstance(table.catalog, RestCatalog)
            and table.metadata.properties.get(DELETES_OLD_METADATA) == "true"
        ):
            kept = {entry.metadata_file for entry in table.metadata.metadata_log}
            table.delete_files(applied.previous_metadata_files - kept)
