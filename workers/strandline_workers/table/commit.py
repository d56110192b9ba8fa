"""Adds data files and their checkpoint to an Iceberg table, at most once, even if responses are lost.

A *checkpoint* records up to which offsets the table has the topic's records. New data files contain the records that
follow one particular checkpoint, their *base*. Appending them to a table with any other checkpoint would duplicate or
skip rows.

A commit may need several *attempts*, because another program may change the table at the same time, or a request may
time out. The catalog applies an attempt only if the table's current snapshot is still the one that the attempt names.
Before each attempt, the writer loads the table and compares checkpoints:

    the loaded table has        the writer
    ─────────────────────────   ───────────────────────────────────────────────────────
    this commit's checkpoint    is done, because an earlier attempt was applied
    the base's checkpoint       sends the same files in a new attempt
    any other checkpoint        abandons the files, and continues from that checkpoint

pyiceberg's transactions are not used, because after a conflict they repeat the append on top of the other writer's
snapshot, which duplicates the rows.

The files of an attempt are deleted only if it can never succeed. Either another snapshot has its sequence number, or the
catalog has rejected it and a later load shows an unchanged checkpoint. The writer gives up files after an hour, before an
engine may remove them as orphans.
"""

import contextlib
from collections.abc import Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import BadRequestError, CommitFailedException, ForbiddenError, UnauthorizedError
from pyiceberg.manifest import DataFile
from pyiceberg.schema import Schema
from pyiceberg.table import update
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH
from pyiceberg.table.snapshots import Snapshot

from strandline_cluster.model.table import TableReason
from strandline_workers.table import expiry, lineage, snapshots
from strandline_workers.table.catalog import is_metadata_too_large
from strandline_workers.table.checkpoint import KEY, SEQUENCE_KEY, Checkpoint
from strandline_workers.table.errors import ProblemError
from strandline_workers.table.iceberg_table import DELETES_OLD_METADATA, IcebergTable
from strandline_workers.table.snapshots import StagedSnapshot

MAX_ATTEMPTS: Final = 10
"""The files are abandoned after this many requests."""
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
    """The state of the table at the time when the writer began the new data files."""

    checkpoint: Checkpoint | None
    """None if no writer has committed to the table yet."""
    metadata: TableMetadata


class _Attempt(NamedTuple):
    """One request to the catalog. Each attempt has a new snapshot for the same data files."""

    staged: StagedSnapshot
    expired: Sequence[Snapshot]
    """The old snapshots that the request removes."""
    previous_metadata_files: frozenset[str]
    """The table's metadata log before the request."""


class Commit:
    """The commit of one set of data files. Call `attempt` until it returns COMMITTED or ABANDONED."""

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
        is_extended = columns.as_struct() != base.metadata.schema().as_struct()
        self._new_columns = columns if is_extended else None
        """The schema that this commit adds, or None if it keeps the table's schema."""
        self._files = files
        self._checkpoint = checkpoint
        self._attempts: list[_Attempt] = []
        """The attempts that were sent. Each may have been applied, or may still be."""
        self._rejected_ids: set[int] = set()
        """The snapshot ids of the attempts that the catalog has rejected."""
        self.last_refusal: ProblemError | None = None
        """The error to report if the catalog has refused the last allowed attempt. Concurrent commits are unlikely to
        cause so many refusals, so the catalog itself is probably at fault."""

    def attempt(self, now_ms: int) -> Outcome:
        """Load the table, and send one commit request if the files still continue its checkpoint.

        After ProblemError, the catalog may or may not have applied the request. The next call finds that out.
        """
        table = self._table
        table.reload()
        applied = self._applied_attempt()
        if applied is not None:
            # An earlier attempt has succeeded, but another writer may have changed the table since.
            self._clean_up(applied)
            return Outcome.COMMITTED if table.checkpoint == self._checkpoint else Outcome.ABANDONED
        if not self._may_commit(now_ms):
            self._clean_up(None)
            return Outcome.ABANDONED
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
            except BadRequestError as error:
                # Status 400 has many other causes, and an expired snapshot cannot be restored.
                if is_metadata_too_large(error):
                    table.keep_metadata_small()
                raise
        table.checkpoint = self._checkpoint
        self._clean_up(attempt)
        return Outcome.COMMITTED

    def _applied_attempt(self) -> _Attempt | None:
        """Return the attempt whose snapshot the table has, if any."""
        snapshot_ids = {snapshot.snapshot_id for snapshot in self._table.metadata.snapshots}
        for attempt in self._attempts:
            if attempt.staged.snapshot.snapshot_id in snapshot_ids:
                return attempt
        return None

    def _may_commit(self, now_ms: int) -> bool:
        """Return whether the files still fit the loaded table, and another attempt is allowed."""
        base, current = self._base.metadata, self._table.metadata
        if self._table.checkpoint != self._base.checkpoint:
            return False
        if current.table_uuid != base.table_uuid or current.default_spec_id != base.default_spec_id:
            return False
        has_same_schema = (
            current.current_schema_id == base.current_schema_id
            and current.last_column_id == base.last_column_id
        )
        if self._new_columns is not None and not has_same_schema:
            return False  # The new field ids in the files may now belong to other columns.
        file_age_ms = now_ms - self._checkpoint.committed_ms
        return len(self._attempts) < MAX_ATTEMPTS and file_age_ms < MAX_FILE_AGE_MS

    def _columns(self) -> Schema:
        """Return the schema of the new snapshot."""
        metadata = self._table.metadata
        if self._new_columns is None:
            return metadata.schema()
        next_schema_id = max(schema.schema_id for schema in metadata.schemas) + 1
        return Schema(*self._new_columns.fields, schema_id=next_schema_id)

    def _stage(self, now_ms: int) -> _Attempt:
        """Write the manifests of a new snapshot, and choose the snapshots to expire."""
        loaded = self._table.loaded
        summary = {KEY: self._checkpoint.to_json()}
        return _Attempt(
            snapshots.stage_append(loaded, self._columns(), self._files, summary, now_ms),
            expiry.choose_expired(loaded.metadata, now_ms, self._table.rules, len(summary[KEY])),
            frozenset(entry.metadata_file for entry in loaded.metadata.metadata_log),
        )

    def _send(self, attempt: _Attempt) -> None:
        """Send one request, without retries. Raises CommitFailedException if the table has changed since it was loaded."""
        loaded = self._table.loaded
        snapshot = attempt.staged.snapshot
        requirements = self._requirements(snapshot)
        updates = self._updates(attempt)
        try:
            response = self._table.catalog.commit_table(loaded, tuple(requirements), tuple(updates))
        except _REJECTIONS:
            self._rejected_ids.add(snapshot.snapshot_id)
            raise
        loaded.metadata, loaded.metadata_location = response.metadata, response.metadata_location

    def _requirements(self, snapshot: Snapshot) -> list[update.TableRequirement]:
        """Return the conditions under which the catalog may add the snapshot."""
        metadata = self._table.metadata
        requirements: list[update.TableRequirement] = [
            update.AssertTableUUID(uuid=metadata.table_uuid),
            update.AssertRefSnapshotId.model_validate(
                {"ref": MAIN_BRANCH, "snapshot-id": snapshot.parent_snapshot_id}
            ),
        ]
        if self._new_columns is not None:
            requirements += [
                update.AssertCurrentSchemaId.model_validate(
                    {"current-schema-id": metadata.current_schema_id}
                ),
                update.AssertLastAssignedFieldId.model_validate(
                    {"last-assigned-field-id": metadata.last_column_id}
                ),
            ]
        return requirements

    def _updates(self, attempt: _Attempt) -> list[update.TableUpdate]:
        """Return the changes of the table: the new schema if any, the new snapshot, and the expiry of old ones."""
        metadata = self._table.metadata
        snapshot = attempt.staged.snapshot
        updates: list[update.TableUpdate] = []
        if self._new_columns is not None:
            updates += [
                update.AddSchemaUpdate(schema=self._columns()),
                update.SetCurrentSchemaUpdate(),  # selects the added schema
            ]
        branch: dict[str, Any] = {"type": "branch"}
        if MAIN_BRANCH in metadata.refs:
            # The branch keeps the retention settings that a user gave it.
            branch = metadata.refs[MAIN_BRANCH].model_dump()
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
        return updates

    def _clean_up(self, applied: _Attempt | None) -> None:
        """Delete the files that are no longer needed. `applied` is the attempt that succeeded, or None if none has.

        These are the manifests of the attempts that can no longer succeed, and the files that only the expired
        snapshots used. If all attempts have certainly failed, the data files are deleted too. A failure is not raised,
        but stored in the table's `cleanup_failure`.
        """
        table = self._table
        if table.rules.maintains_table:
            return
        table.cleanup_failure = None
        failed = self._failed_attempts(applied)
        for attempt in failed:
            table.delete_files(attempt.staged.metadata_files)
        if applied is not None:
            self._delete_released_files(applied)
        elif len(failed) == len(self._attempts):
            # All attempts share the data files, so the files stay while any attempt may still be applied.
            table.delete_files(file.file_path for file in self._files)

    def _failed_attempts(self, applied: _Attempt | None) -> list[_Attempt]:
        """Return the attempts that certainly were not applied, and never will be."""
        table = self._table
        if table.metadata.table_uuid != self._base.metadata.table_uuid:
            return []  # The attempts went to a table that may only have been renamed.
        id_by_sequence_number = {
            lineage.sequence_number(snapshot): snapshot.snapshot_id for snapshot in table.metadata.snapshots
        }
        is_table_unchanged = applied is None and table.checkpoint == self._base.checkpoint
        failed = []
        for attempt in self._attempts:
            snapshot = attempt.staged.snapshot
            # A table gives each sequence number to one snapshot. If another snapshot has it, the attempt cannot succeed.
            owner_id = id_by_sequence_number.get(lineage.sequence_number(snapshot))
            is_superseded = owner_id is not None and owner_id != snapshot.snapshot_id
            # A rejection alone is no proof: a proxy may repeat a request that was applied, and return the rejection of
            # the repetition. The attempt has failed only if the table is also unchanged.
            is_rejected = is_table_unchanged and snapshot.snapshot_id in self._rejected_ids
            if is_superseded or is_rejected:
                failed.append(attempt)
        return failed

    def _delete_released_files(self, applied: _Attempt) -> None:
        """Delete the manifests of the snapshots that an attempt has expired, and the metadata files that it outdated."""
        table = self._table
        present = {snapshot.snapshot_id for snapshot in table.metadata.snapshots}
        expired = [snapshot for snapshot in applied.expired if snapshot.snapshot_id not in present]
        try:
            # Another engine may be deleting the same files.
            with (
                table.failures.translated("find unused Iceberg manifests"),
                contextlib.suppress(FileNotFoundError),
            ):
                table.delete_files(expiry.find_unused_files(table.loaded, expired))
        except ProblemError as error:
            table.cleanup_failure = error.problem.message
        if isinstance(table.catalog, RestCatalog):
            return  # A REST catalog deletes its old metadata files itself.
        if table.metadata.properties.get(DELETES_OLD_METADATA) == "true":
            kept = {entry.metadata_file for entry in table.metadata.metadata_log}
            table.delete_files(applied.previous_metadata_files - kept)
