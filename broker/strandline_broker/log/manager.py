"""Opens and closes the logs of a broker: all of them at a start and a stop, and single ones in between.

The data directory has Kafka's layout. Each partition has a directory whose `partition.metadata` holds the topic id.
Checkpoint files hold the recovery points, log start offsets and high watermarks. `.kafka_cleanshutdown` exists only between
a clean shutdown and the next start.

`LogManager` creates the parts in `directory/`, which keep track of the logs, and callers use those parts directly.

`open`, `open_or_create`, `close_logs` and `close` block on the disk and must run in a thread, one call at a time. As an
exception, several threads may call `open_or_create` or `close_logs` for different logs. All other methods run on the event
loop.
"""

import json
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.log.config import LogConfig
from strandline_broker.log.directory.catalog import Catalog, LogRecord, LogState
from strandline_broker.log.directory.checkpoint_files import CheckpointFiles
from strandline_broker.log.directory.closing import begin_closing, close_log
from strandline_broker.log.directory.directories import LogDirectories
from strandline_broker.log.directory.keeper import LogKeeper
from strandline_broker.log.directory.startup import build_records
from strandline_broker.log.disk.files import DEFAULT_MAX_OPEN_FILES, FileCache
from strandline_broker.log.disk.shared_sync import (
    SYNC_TOGETHER_FROM_LOGS,
    sync_together,
)
from strandline_broker.log.disk.spares import Spares
from strandline_broker.log.disk.turns import Turns
from strandline_broker.log.journal.ring_files import RingFiles
from strandline_broker.log.log import Log, LogServices
from strandline_broker.log.names import (
    parse_hidden_directory,
    parse_log_directory,
)
from strandline_broker.log.producers import DEFAULT_EXPIRATION_MS
from strandline_broker.log.state.checkpoints import (
    CorruptCheckpoint,
)
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    from strandline_broker.problems import PartitionId
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
CLEAN_SHUTDOWN = ".kafka_cleanshutdown"


class LogManager:
    """Controls which logs of one data directory are open."""

    def __init__(
        self,
        disk: Disk,
        clock: Clock,
        *,
        root: str = "",
        max_open_files: int = DEFAULT_MAX_OPEN_FILES,
        producer_expiration_ms: int = DEFAULT_EXPIRATION_MS,
        in_background: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        """Create the manager without accessing the disk.

        `in_background`, typically an executor's `submit`, moves the removal of large files off the caller's thread.
        """
        self._disk = disk
        self._clock = clock
        self._root = root
        self.files = FileCache(disk, max_open_files, whole_disk=True)
        self.cold_reads = self.files.cold_reads
        self._producer_expiration_ms = producer_expiration_ms
        self._in_background = in_background or (lambda job: job())
        self.clean_start = False
        """Whether the last shutdown was clean."""
        self.request_sync: Callable[[Log], object] = lambda log: None
        """Schedules syncs for the logs that are opened from now on, normally `Flusher.request`."""
        self.request_changes: Callable[[Log], object] | None = None
        """Schedules the file changes of the logs that are opened from now on. If None, the changes run inline."""
        self.spares = Spares(disk, root)
        self.turns = Turns()
        self.rings = RingFiles(self.files, root)
        self.catalog = Catalog()
        self.checkpoints = CheckpointFiles(disk, root, self.catalog)
        self.keeper = LogKeeper(self.checkpoints, self.rings)
        self.directories = LogDirectories(
            disk,
            clock,
            root=root,
            catalog=self.catalog,
            checkpoints=self.checkpoints,
            rings=self.rings,
            in_background=self._in_background,
        )

    def _path(self, name: str) -> str:
        return f"{self._root}/{name}" if self._root else name

    def __iter__(self) -> Iterator[Log]:
        """Yield the logs that are open now; threads may open and close others meanwhile."""
        return self.catalog.open_logs()

    # -- opening ---------------------------------------------------------------------------------------------

    def open(self, config_of: Callable[[str], LogConfig] | None = None) -> None:
        """Open every log in the data directory, with recovery unless the last shutdown was clean.

        A log that cannot be opened is offline, and does not affect the others. Raises DiskError if the data
        directory itself fails.
        """
        if self._root:
            self._disk.makedirs(self._root)
        self.clean_start = self._consume_clean_shutdown_marker()
        names = self._disk.listdir(self._root)
        keys = {name: parse_log_directory(name) or parse_hidden_directory(name) for name in names}
        present = sorted({key for key in keys.values() if key is not None})
        topic_ids = self.directories.read_topic_ids(present)
        stored = self.checkpoints.load()
        self.catalog.add(build_records(topic_ids, stored))
        self.checkpoints.rewrite_outdated(stored)
        self.spares.remove_all()
        self.rings.find(map(self.directories.path_of, present))
        # A killed process may have left unsynced entries in any directory. With many logs, one sync of the whole file
        # system is faster than one sync per directory. That is avoided on the system disk, which several brokers may
        # share, as with `strandline dev`. It would also flush the logs of the brokers that are taking over, and stall
        # their appends.
        names_synced = (
            not self.clean_start
            and len(present) >= SYNC_TOGETHER_FROM_LOGS
            and not self._disk.is_system_disk()
        )
        if names_synced:
            self.rings.replay_before_shared_sync()
            self._disk.sync_all()
        journal_losses: list[Log] = []
        for name, key in keys.items():
            if key is None:
                self.directories.handle_leftover(name)
                continue
            record = self.catalog.get_or_add(key)
            config = config_of(key[0]) if config_of is not None else LogConfig()
            try:
                self._open(
                    record,
                    config,
                    clean=self.clean_start,
                    names_synced=names_synced,
                    journal_losses=journal_losses,
                )
            except (OSError, KafkaError, CorruptCheckpoint) as error:
                logger.error("cannot open %s: %s", name, error)
                self.catalog.note_offline(record, str(error))
        if journal_losses:
            self._store_journal_losses(journal_losses)

    def _consume_clean_shutdown_marker(self) -> bool:
        """Return whether the last shutdown was clean, and durably remove the file that says so."""
        path = self._path(CLEAN_SHUTDOWN)
        clean = self._disk.exists(path)
        if clean:
            # Remove the marker durably before any write, so that a later crash does not look like a clean shutdown.
            self._disk.remove(path)
        # This also syncs directories that a killed process created, which a power failure could still lose.
        self._disk.sync_dir(self._root)
        return clean

    def open_or_create(
        self, topic: str, partition: int, topic_id: UUID, config: LogConfig, hidden: bool = False
    ) -> Log:
        """Return the log of a partition with this topic id, and create it if there is none.

        The log is first moved to or from its hidden directory, according to `hidden`. A log of another topic id that
        occupies the name is moved to its own hidden directory, never deleted. An offline log is retried. Raises DiskError,
        CorruptCheckpoint, and KafkaError(INCONSISTENT_TOPIC_ID) if there are records without any topic id, or if
        the file system cannot tell the name from that of another topic.
        """
        record = self.directories.claim(topic, partition, topic_id, hidden=hidden)
        has_topic_id = record.is_identified
        log = record.log
        if log is None:
            try:
                log = self._open(record, config, clean=record.state is LogState.NEW)
            except OSError:
                self.directories.mark_names_dirty()
                self.catalog.remove_if_unused(record)
                raise
        if not has_topic_id:
            self.directories.adopt(record, log, topic_id)
        self.catalog.prefer(record)
        if log.config != config:
            log.config = config
        return log

    def _open(
        self,
        record: LogRecord,
        config: LogConfig,
        *,
        clean: bool,
        names_synced: bool = False,
        journal_losses: list[Log] | None = None,
    ) -> Log:
        """Open or create a record's log, and record whether it is lost.

        If the caller passes `journal_losses`, it must give that list to `_store_journal_losses` before a log is used.
        """
        directory = self.directories.path_of(record.key)
        try:
            topic_id = self.directories.read_topic_id(directory)
            if topic_id is not None:
                # This comes first, so that a log that fails to open can be purged.
                self.catalog.identify(record, topic_id)
        finally:
            # A log with a corrupt topic id is replayed too, or it would keep every old ring from being deleted.
            replay = self.rings.replay(directory, names_synced=names_synced)
        log = Log.open(
            self._disk,
            directory,
            config,
            now_ms=self._clock.now_ms(),
            clean=clean and not replay.had_token,
            recovery_point=record.closed_recovery_point or 0,
            start_offset=record.closed_start or 0,
            files=self.files,
            producer_expiration_ms=self._producer_expiration_ms,
            high_watermark=record.high_watermark or 0,
            names_synced=names_synced,
            services=LogServices(
                keeper=self.keeper,
                in_background=self._in_background,
                request_sync=self.request_sync,
                spares=self.spares if self.request_changes is not None else None,
                turns=self.turns,
            ),
        )
        if replay.loss is not None:
            self._note_journal_loss(record, log, replay.loss)
            if journal_losses is None:
                self._store_journal_losses([log])
            else:
                journal_losses.append(log)
        if log.recovery.lost_synced:
            if record.lost_at is None:
                self.catalog.note_lost(record, log.recovery.recovery_point)
            # An old copy may end with records that were never committed.
            self.catalog.set_high_watermark(record, None)
        self.checkpoints.reconcile_cleaned_offset(record, log)
        if self.request_changes is not None:
            log.changes.schedule = partial(self.request_changes, log)
        self.catalog.note_opened(record, log)
        return log

    def _note_journal_loss(self, record: LogRecord, log: Log, reason: str) -> None:
        """Make a newly opened log count as lost, because its replay was incomplete."""
        logger.error(
            "%s may lack acknowledged records, because %s. It will copy them from another replica; if no in-sync "
            "replica is left, restore the whole volume or allow an unclean election",
            log.directory,
            reason,
        )
        log.recovery.note_unknown_loss(reason)
        self.catalog.note_lost(record, log.recovery.recovery_point)

    def _store_journal_losses(self, logs: list[Log]) -> None:
        """Checkpoint the losses, and only then delete the tokens that show them. Raises DiskError."""
        self.checkpoints.store_losses()
        for log in logs:
            self.rings.delete_tokens(log.directory)

    # -- settings of all logs --------------------------------------------------------------------------------

    def set_producer_expiration(self, expiration_ms: int) -> None:
        """Set `producer.id.expiration.ms` for all current and future logs."""
        self._producer_expiration_ms = expiration_ms
        for log in self:
            log.producers.expiration_ms = expiration_ms

    @contextmanager
    def appends_paused(self) -> Iterator[None]:
        """Make all logs reject appends in the block, and create no log. Blocks may overlap."""
        logs = tuple(self)
        for log in logs:
            log.pause_count += 1
        try:
            with self.directories.creation_paused():
                yield
        finally:
            for log in logs:
                log.pause_count -= 1

    # -- closing ---------------------------------------------------------------------------------------------

    def set_aside(self, partition_id: PartitionId, high_watermark: int | None = None) -> bool:
        """Close a log but keep its data. Return False if the close is known to be unclean (see `Log.close`).

        The catalog keeps the log's offsets and last epoch. `high_watermark`, if given, replaces the catalog's. The close
        continues in the log's queue of file changes (`Log.changes`), and the log must not be reopened, renamed or deleted
        until that queue is empty.
        """
        record = self.catalog.find(partition_id)
        if record is None or record.log is None:
            return True
        if high_watermark is not None:
            self.catalog.set_high_watermark(record, high_watermark)
        return begin_closing(self.catalog, record)

    def close_logs(self, logs: Iterable[Log]) -> bool:
        """Close logs and return whether all closed cleanly. Several threads may call this for different logs."""
        logs = tuple(logs)
        with ExitStack() as stack:
            for log in logs:
                stack.enter_context(log.changes.inline())
            if len(logs) >= SYNC_TOGETHER_FROM_LOGS:
                return self._close_together(logs)
            all_clean = True
            for log in logs:
                is_clean = close_log(log)
                all_clean = all_clean and is_clean
            return all_clean

    def _close_together(self, logs: Sequence[Log]) -> bool:
        """Close many logs with one shared sync of the file system, and return whether all closed cleanly."""
        works = []
        for log in logs:
            try:
                work = log.begin_close()
                if work is not None:
                    works.append(work)
            except (OSError, KafkaError) as error:
                log.fail(f"close failed: {error}")
        if works:
            sync_together(self._disk, works)
        for work in works:
            work.log.finish_sync(work)
        for log in logs:
            try:
                if not log.failed:
                    log.revoke_token()
            except OSError as error:
                log.fail(f"close failed: {error}")
        clean = not any(log.failed for log in logs)
        for log in logs:
            # The work of a clean close is already done, so this only releases the files.
            log.close(clean=False)
        return clean

    def close(
        self, high_watermarks: Mapping[PartitionId, int] | None = None, *, closed: bool | None = None
    ) -> bool:
        """Close all logs, write the checkpoints and the clean shutdown marker, and return whether the shutdown was clean.

        If the caller has already closed all logs with `close_logs`, it passes the result as `closed`.
        """
        if closed is None:
            closed = self.close_logs(self)
        clean = closed and not any(record.needs_recovery for record in self.catalog)
        try:
            self.checkpoints.capture(high_watermarks).write()
            if clean:
                mark = json.dumps({"version": 0, "brokerEpoch": -1}).encode()
                self._disk.write_atomic(self._path(CLEAN_SHUTDOWN), mark)
        except OSError as error:
            logger.error("the shutdown is not clean: %s", error)
            clean = False
        for record in self.catalog:
            self.catalog.release_log(record)
        return clean
