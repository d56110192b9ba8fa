"""Creates, renames and deletes the directories of logs, so that each topic finds only its own records under its name.

A topic name can be reused, a topic id cannot, so a directory belongs to the topic id that is recorded in it. The log of a
deleted topic moves to a `-stray` directory, where it has a `hidden_log_key`, and is deleted only when its id is purged.
`names.py` describes the directory names. Each change also updates the catalog, the checkpoints and the journal's rings.

The event loop may use `held`, `has_unsynced_deletions` and `creation_paused`. The other methods block on the disk and run
in a thread, one call at a time. As an exception, several threads may `claim` and `adopt` directories for different logs.
"""

import errno
import logging
import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.log.directory.catalog import Catalog, DirectoryState, LogRecord
from strandline_broker.log.directory.closing import close_inline
from strandline_broker.log.directory.startup import (
    AssignedLog,
    attribute_losses,
    has_directory,
    match_late_ids,
)
from strandline_broker.log.disk.files import ClosedFile
from strandline_broker.log.disk.shared_sync import CREATE_WITH_SHARED_SYNC_FROM_LOGS
from strandline_broker.log.names import (
    DELETE_DIR_SUFFIX,
    DIVERGED_DIR_SUFFIX,
    LOG_SUFFIX,
    PARTITION_METADATA,
    file_name,
    hidden_log_key,
    log_directory,
    parse_log_directory,
    parse_renamed_directory,
    renamed_directory,
)
from strandline_broker.log.state.boundaries import initial_tier_files
from strandline_broker.log.state.checkpoints import (
    CorruptCheckpoint,
    TopicPartition,
    decode_partition_metadata,
    encode_partition_metadata,
)
from strandline_broker.seams.disk import Disk, DiskError
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

    from strandline_broker.log.directory.checkpoint_files import CheckpointFiles
    from strandline_broker.log.journal.ring_files import RingFiles
    from strandline_broker.log.log import Log
    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)
_TOPIC_ID_ADVICE = (
    "copy that file from another replica, "
    "or stop the broker and move the directory off the volume to replicate it again"
)


@dataclass(frozen=True, slots=True)
class NewLog:
    """A log to be created."""

    topic: str
    partition: int
    topic_id: UUID
    tiered: bool
    """Whether the log is tiered from its creation."""


class LogDirectories:
    """The log directories under `root`. `in_background` runs the removal of a directory's files."""

    def __init__(
        self,
        disk: Disk,
        clock: Clock,
        *,
        root: str,
        catalog: Catalog,
        checkpoints: CheckpointFiles,
        rings: RingFiles,
        in_background: Callable[[Callable[[], None]], object],
    ) -> None:
        self._disk = disk
        self._clock = clock
        self._root = root
        self._catalog = catalog
        self._checkpoints = checkpoints
        self._rings = rings
        self._in_background = in_background
        # Serializes the threads that open logs while they check or change which topic id owns a directory name.
        self._names_lock = threading.Lock()
        # Whether the data directory may have unsynced entries.
        self._names_dirty = False
        self._unique_id_count = 0
        # The number of active `creation_paused` blocks.
        self._pause_count = 0
        # The topic id of each `-diverged` directory.
        self._diverged: dict[str, UUID] = {}
        # The directories whose failed deletion has been logged.
        self._undeletable: set[str] = set()
        # The paths of deleted logs whose renaming may not be durable.
        self._unsynced_deletions: list[str] = []

    def _path(self, name: str) -> str:
        return f"{self._root}/{name}" if self._root else name

    def path_of(self, key: TopicPartition) -> str:
        """Return the path of a log's directory."""
        return self._path(log_directory(*key))

    def _next_unique_id(self) -> str:
        self._unique_id_count += 1
        return f"{self._clock.now_ms():016x}{self._unique_id_count:016x}"

    def mark_names_dirty(self) -> None:
        """Record that a directory may have been created without a sync, which the next `claim` then does."""
        self._names_dirty = True

    def _sync_names(self) -> None:
        """Sync the data directory if it may have unsynced entries."""
        if self._names_dirty:
            self._disk.sync_dir(self._root)
            self._names_dirty = False

    # -- reading ---------------------------------------------------------------------------------------------

    def read_topic_ids(self, keys: Iterable[TopicPartition]) -> dict[TopicPartition, UUID | None]:
        """Return the topic id in each directory that is not blank, or None if the id is absent or cannot be read."""
        directories: dict[TopicPartition, UUID | None] = {}
        for key in keys:
            try:
                topic_id = self.read_topic_id(self.path_of(key))
                if topic_id is not None or not self._is_blank(key):
                    directories[key] = topic_id
            except OSError, CorruptCheckpoint:
                directories[key] = None  # the opening of this log reports the error
        return directories

    def read_topic_id(self, directory: str) -> UUID | None:
        """Return the topic id in a directory, or None if it has none. Raises DiskError and CorruptCheckpoint."""
        try:
            return decode_partition_metadata(self._disk.read_bytes(f"{directory}/{PARTITION_METADATA}"))
        except FileNotFoundError:
            return None
        except CorruptCheckpoint as error:
            raise CorruptCheckpoint(
                f"{directory}/{PARTITION_METADATA} is corrupt; {_TOPIC_ID_ADVICE}"
            ) from error

    def _is_blank(self, key: TopicPartition) -> bool:
        """Return whether a directory exists, but has no topic id and no sign of records. Raises DiskError.

        Either its creation was interrupted, or its files were removed.
        """
        directory = self.path_of(key)
        if not self._disk.exists(directory):
            return False
        names = self._disk.listdir(directory)
        first_segment = file_name(0, LOG_SUFFIX)
        has_other_segments = any(LOG_SUFFIX in name for name in names if name != first_segment)
        if PARTITION_METADATA in names or has_other_segments:
            return False
        if first_segment not in names:
            return True
        with closing(self._disk.open(f"{directory}/{first_segment}")) as file:
            return file.size() == 0

    def handle_leftover(self, name: str) -> None:
        """Handle an entry of the data directory that is no log: resume a deletion, or remember a diverged log."""
        if name.endswith(DELETE_DIR_SUFFIX):
            self._remove_in_background(self._path(name))
        elif name.endswith(DIVERGED_DIR_SUFFIX):
            self._note_diverged(name)

    def _note_diverged(self, name: str) -> None:
        """Remember the topic id of a `-diverged` directory, so that `purge` deletes the directory with its topic."""
        try:
            topic_id = self.read_topic_id(self._path(name))
            if topic_id is not None:
                self._diverged[name] = topic_id
        except (OSError, CorruptCheckpoint) as error:
            logger.warning("%s will not be purged with its topic: %s", name, error)

    # -- creating --------------------------------------------------------------------------------------------

    def create(self, new: Iterable[NewLog]) -> list[NewLog]:
        """Create those logs in `new` that do not exist yet, and return them. They are not opened.

        The logs are synced together, so one journal commit covers them all. Creating them one by one would take several
        disk waits each. Raises DiskError, in which case some logs are missing and the next start removes their remains.
        """
        with self._names_lock:
            absent = [log for log in new if self._is_absent(log)]
            if not absent:
                return []
            self._check_may_create()
            self._checkpoints.rewrite_stale()
            # Use `-delete` names until the contents are durable, so that a restart removes incomplete logs.
            temporary_paths = [
                self._path(
                    renamed_directory(log.topic, log.partition, self._next_unique_id(), DELETE_DIR_SUFFIX)
                )
                for log in absent
            ]
            try:
                self._write_new(absent, temporary_paths)
                self._names_dirty = True
                for log, path in zip(absent, temporary_paths, strict=True):
                    self._disk.rename(path, self._path(log_directory(log.topic, log.partition)))
                self._sync_names()
            except OSError:
                for path in temporary_paths:
                    self._remove_in_background(path)
                raise
            for log in absent:
                self._catalog.note_created((log.topic, log.partition), log.topic_id)
            return absent

    def _is_absent(self, log: NewLog) -> bool:
        """Return whether the log's name is unused and the log has no hidden directory."""
        key = (log.topic, log.partition)
        visible = self._catalog.get(key)
        if visible is not None and visible.log is not None:
            return False
        hidden = self._catalog.get(hidden_log_key(*key, log.topic_id))
        if hidden is not None and hidden.is_occupied:
            return False
        return not self._disk.exists(self.path_of(key))

    def _write_new(self, new: Sequence[NewLog], directories: Sequence[str]) -> None:
        """Create the initial files of each log in its entry of `directories`, and make them durable."""
        files = []
        for log, directory in zip(new, directories, strict=True):
            contents = {
                PARTITION_METADATA: encode_partition_metadata(log.topic_id),
                file_name(0, LOG_SUFFIX): b"",
            }
            if log.tiered:
                contents |= initial_tier_files()
            self._disk.makedirs(directory)
            for name, data in contents.items():
                file = self._disk.open(f"{directory}/{name}", create=True)
                try:
                    file.append([data])
                finally:
                    file.close()
                files.append(ClosedFile(self._disk, file.path))
        if len(new) >= CREATE_WITH_SHARED_SYNC_FROM_LOGS:
            self._disk.sync_all()
            # Before Linux 5.8, `sync_all` reports no write errors. The topic id therefore gets its own sync, because it is
            # the only initial file without which a log cannot be opened.
            for directory in directories:
                ClosedFile(self._disk, f"{directory}/{PARTITION_METADATA}").datasync()
            return
        # The first sync commits the journal for all files, so the remaining syncs are cheap.
        for unsynced in files:
            unsynced.datasync()
        for directory in directories:
            self._disk.sync_dir(directory)

    def adopt(self, record: LogRecord, log: Log, topic_id: UUID) -> None:
        """Give a topic an open log that has no topic id. Raises DiskError, and KafkaError unless the log is unused."""
        is_of_other_topic = record.is_occupied and record.topic_id not in (None, topic_id)
        if log.end_offset > log.start_offset or is_of_other_topic:
            raise _no_topic_id_error(log.directory)
        self._write_topic_id(record, topic_id)

    def _write_topic_id(self, record: LogRecord, topic_id: UUID) -> None:
        path = f"{self.path_of(record.key)}/{PARTITION_METADATA}"
        self._disk.write_atomic(path, encode_partition_metadata(topic_id))
        self._catalog.identify(record, topic_id)

    @contextmanager
    def creation_paused(self) -> Iterator[None]:
        """Reject the creation of logs in the block. Blocks may overlap."""
        self._pause_count += 1
        try:
            yield
        finally:
            self._pause_count -= 1

    def _check_may_create(self) -> None:
        if self._pause_count:
            raise DiskError(errno.ENOSPC, "the last free space is reserved for deletions")

    # -- renaming --------------------------------------------------------------------------------------------

    def claim(self, topic: str, partition: int, topic_id: UUID, *, hidden: bool) -> LogRecord:
        """Make a partition's hidden or visible directory name available to it, and return the record with that name.

        If the record is not identified, the caller opens a log there and passes it to `adopt`. `LogManager.open_or_create`
        describes the renames and the errors.
        """
        visible_key, hidden_key = (topic, partition), hidden_log_key(topic, partition, topic_id)
        key, other_key = (hidden_key, visible_key) if hidden else (visible_key, hidden_key)
        with self._names_lock:
            self._sync_names()
            directory = self.path_of(key)
            owner_id = self._catalog.id_in_directory(key) or self.read_topic_id(directory)
            if owner_id == topic_id:
                record = self._catalog.get_or_add(key)
                self._catalog.identify(record, topic_id)
                return record
            if owner_id is not None:
                self._move_aside(key, owner_id)

            # The visible name may have belonged to another topic, whose checkpoint entries must be gone before its reuse.
            # Other stale keys can wait, or an undelete would rewrite the checkpoints once for each partition.
            if not hidden and self._checkpoints.is_stale(key):
                self._checkpoints.rewrite_stale()
            is_free = not self._disk.exists(directory) or self._is_blank(key)
            if is_free and self._belongs_to(other_key, topic_id):
                return self._rename(other_key, key, topic_id)
            self._check_may_create()
            # The caller will create a new log, which must not inherit the checkpoint entries of an earlier one.
            self._checkpoints.rewrite_stale()
            return self._catalog.get_or_add(key)

    def _belongs_to(self, key: TopicPartition, topic_id: UUID) -> bool:
        """Return whether a directory has a topic's log. Raises DiskError, CorruptCheckpoint and KafkaError.

        It raises if the directory may have that log but its id is unreadable, because the caller would create an empty log.
        """
        record = self._catalog.get(key)
        if record is None:
            return False
        if record.directory_state is DirectoryState.UNIDENTIFIED and record.topic_id in (None, topic_id):
            directory = self.path_of(key)
            owner_id = self.read_topic_id(directory)
            if owner_id is None:
                raise _no_topic_id_error(directory)
            self._catalog.identify(record, owner_id)
        return record.is_identified and record.topic_id == topic_id

    def _move_aside(self, key: TopicPartition, topic_id: UUID) -> None:
        """Move the log of an earlier topic with this name to its hidden directory."""
        name = log_directory(*key)
        if self._catalog.id_in_directory(key) is None and name not in self._disk.listdir(self._root):
            raise KafkaError(
                ErrorCode.INCONSISTENT_TOPIC_ID,
                f"{name} is the directory of another topic, because this file system ignores letter case; "
                "use topic names that differ in more than case",
            )
        target = hidden_log_key(*key, topic_id)
        if self._catalog.id_in_directory(target) is not None:
            # An earlier version created an empty log instead of moving the hidden one back.
            target = hidden_log_key(*key, UUID(self._next_unique_id()))
        self._rename(key, target, topic_id)

    def _rename(self, old: TopicPartition, new: TopicPartition, topic_id: UUID) -> LogRecord:
        """Close a topic's log, move its directory to another key, and return its record. Raises DiskError."""
        if self._is_blank(new):
            self.delete([self._catalog.get_or_add(new)])
        record = self._catalog.get_or_add(old)
        self._catalog.identify(record, topic_id)
        close_inline(self._catalog, record)
        old_path, new_path = self.path_of(old), self.path_of(new)
        with self._checkpoints.renaming(record, new):
            self._disk.rename(old_path, new_path)
            self._rings.note_renamed(old_path, new_path)
            self._names_dirty = True
            self._catalog.rename(record, new)
        self._sync_names()
        logger.info("moved %s to %s", log_directory(*old), log_directory(*new))
        return record

    # -- lost and diverged logs ------------------------------------------------------------------------------

    def recreate_missing(self, assigned: Sequence[AssignedLog]) -> None:
        """Decide what becomes of the missing logs. Call this before any `claim`. Raises DiskError.

        `assigned` has the partitions that this broker should have, with the visible ones first. Each missing log among them
        gets an empty directory and stays lost. The other missing logs are forgotten.
        """
        self._checkpoints.mark_stale(match_late_ids(self._catalog, assigned))
        absent = [log for log in assigned if not has_directory(self._catalog, log)]
        self._checkpoints.mark_stale(attribute_losses(self._catalog, absent))
        absent_ids = {(log.topic_id, log.partition) for log in absent}
        for record in sorted(self._catalog.missing(), key=lambda record: record.key):
            if record.topic_id is not None and record.partition_id in absent_ids:
                logger.error(
                    "%s is missing; it had reached offset %d", log_directory(*record.key), record.lost_at
                )
                self._recreate(record.key, record.topic_id)
        self._checkpoints.forget_missing()

    def _recreate(self, key: TopicPartition, topic_id: UUID) -> None:
        """Create an empty directory with the topic id for a missing log, which stays lost."""
        self._checkpoints.rewrite_stale()
        self._names_dirty = True
        self._disk.makedirs(self.path_of(key))
        self._write_topic_id(self._catalog.get_or_add(key), topic_id)

    def move_diverged(self, topic_id: UUID, partition: int) -> str | None:
        """Move a log to a `-diverged` directory, and leave an empty, lost log in its place. Blocks. Raises DiskError.

        A log has *diverged* if it has committed records that its partition has lost. The directory preserves those
        records until the topic is purged, while the replica starts again from an empty log.

        Returns the name of the directory, or None if this broker has no such log. No partition may be using the log.
        """
        record = self._catalog.find((topic_id, partition))
        if record is None:
            return None
        key = record.key
        close_inline(self._catalog, record)
        name = log_directory(*key)
        self._rings.replay(self._path(name))  # a failed log may have records that only the journal has
        # With a recovery point above zero, a start after the rename finds the loss.
        lost_at = max(record.closed_recovery_point or 0, 1)
        self._catalog.note_lost(record, lost_at)
        self._checkpoints.capture().write()
        topic, _ = parse_renamed_directory(name) or key
        target = renamed_directory(topic, partition, self._next_unique_id(), DIVERGED_DIR_SUFFIX)
        self._disk.rename(self._path(name), self._path(target))
        self._rings.release(self._path(name))
        self._diverged[target] = topic_id
        self._catalog.note_missing(record, topic_id, lost_at)
        self._checkpoints.remove_logs([record])
        self._recreate(key, topic_id)
        return target

    # -- deleting --------------------------------------------------------------------------------------------

    def held(self, topic_ids: Iterable[UUID]) -> list[UUID]:
        """Return the ids in `topic_ids` for which this broker has a log."""
        known = {record.topic_id for record in self._catalog.occupied()}
        known.update(self._diverged.copy().values())
        return [topic_id for topic_id in topic_ids if topic_id in known]

    def purge(self, topic_id: UUID) -> bool:
        """Permanently delete all logs of a topic, including hidden and diverged ones. Return whether all were deleted.

        A log that cannot be deleted is reported and does not affect the others. The next call retries it.
        """
        diverged_names = [name for name, owner_id in self._diverged.items() if owner_id == topic_id]
        for name in diverged_names:
            # An interrupted removal may have deleted the topic id, so only the name tells the next start to continue.
            new_name = self._rename_to_delete(name)
            if new_name is not None:
                del self._diverged[name]
                self._remove_in_background(self._path(new_name))
        all_deleted = self.delete(
            [record for record in self._catalog.occupied() if record.topic_id == topic_id]
        )
        return all_deleted and topic_id not in self._diverged.values()

    def delete(self, records: Collection[LogRecord]) -> bool:
        """Permanently delete logs, and return whether all were deleted. Errors are handled as in `purge`."""
        # A purge may have deleted a record since the caller chose it.
        records = [record for record in records if self._catalog.get(record.key) is record]
        for record in records:
            log = record.log
            if log is not None:
                self._catalog.release_log(record)
                log.abandon("deleted")
        new_paths: dict[LogRecord, str] = {}
        for record in records:
            new_name = self._rename_to_delete(log_directory(*record.key))
            if new_name is not None:
                new_paths[record] = self._path(new_name)
        self._checkpoints.remove_logs(new_paths)
        for record, path in new_paths.items():
            # A new log may reuse the old name before this one has released its ring.
            self._rings.note_renamed(self.path_of(record.key), path)
            self._unsynced_deletions.append(path)
        try:
            self._complete_deletions()
        except OSError as error:
            logger.error("cannot remove deleted logs, will retry: %s", error)
            return False
        return len(new_paths) == len(records)

    @property
    def has_unsynced_deletions(self) -> bool:
        """Whether the sync of a deletion has failed. Any call of `delete` retries it."""
        return bool(self._unsynced_deletions)

    def _complete_deletions(self) -> None:
        """Release the rings of the deleted logs, and remove their files. Raises DiskError."""
        if not self._unsynced_deletions:
            return
        # Sync the renames first, or a power failure could restore a half-deleted log under its old name.
        self._disk.sync_dir(self._root)
        paths, self._unsynced_deletions = self._unsynced_deletions, []
        for path in paths:
            self._rings.release(path)
            self._remove_in_background(path)

    def _rename_to_delete(self, name: str) -> str | None:
        """Mark a directory for deletion by renaming it. Return the new name, or None if the rename failed."""
        topic, partition = parse_renamed_directory(name) or parse_log_directory(name) or (name, 0)
        new_name = renamed_directory(topic, partition, self._next_unique_id(), DELETE_DIR_SUFFIX)
        try:
            self._disk.rename(self._path(name), self._path(new_name))
        except FileNotFoundError:
            return new_name  # already removed
        except OSError as error:
            if name not in self._undeletable:
                logger.error("%s cannot be deleted, will retry: %s", name, error)
            self._undeletable.add(name)
            return None
        self._undeletable.discard(name)
        return new_name

    def _remove_in_background(self, path: str) -> None:
        def remove() -> None:
            try:
                self._disk.remove_tree(path)
            except OSError as error:
                logger.warning("cannot remove %s until the next start: %s", path, error)

        self._in_background(remove)


def _no_topic_id_error(directory: str) -> KafkaError:
    return KafkaError(
        ErrorCode.INCONSISTENT_TOPIC_ID,
        f"{directory} has no topic id in partition.metadata; {_TOPIC_ID_ADVICE}",
    )
