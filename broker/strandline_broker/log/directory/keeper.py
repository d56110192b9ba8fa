"""Gives an open log access to the files that all logs of a data directory share: the checkpoints and the journal."""

import errno
from typing import TYPE_CHECKING

from strandline_broker.seams.disk import DiskError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.directory.checkpoint_files import CheckpointFiles
    from strandline_broker.log.journal.ring_files import RingFiles
    from strandline_broker.log.log import Log


class LogKeeper:
    """The `RecoveryPointKeeper` of a broker's logs."""

    def __init__(self, checkpoints: CheckpointFiles, rings: RingFiles) -> None:
        self._checkpoints = checkpoints
        self._rings = rings
        self.on_write_failed: Callable[[OSError], None] = lambda error: None
        """Called when an append to any log fails with a disk error."""

    def store_recovery_point(self, log: Log, offset: int) -> None:
        """Checkpoint `offset` as the log's recovery point."""
        self._checkpoints.store_recovery_point(log, offset)

    def mark_dirty(self, log: Log) -> None:
        """Move the cleaner's checkpoint back to the log start."""
        self._checkpoints.mark_dirty(log)

    def replay_journal(self, log: Log) -> None:
        """Replay a failed log. Raises DiskError if the replay is incomplete."""
        loss = self._rings.replay(log.directory).loss
        if loss is not None:
            raise DiskError(errno.EIO, f"{loss}; restart the broker, which then handles the log as lost")

    def write_failed(self, error: OSError) -> None:
        """Forward the error to `on_write_failed`."""
        self.on_write_failed(error)
