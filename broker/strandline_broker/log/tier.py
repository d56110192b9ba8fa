"""The tiering state of a log: where it begins across both tiers, and which local segments may be deleted.

    log start                 local start            tiered through         log end
        |-- only in the bucket --|-- in the bucket and here --|-- only here --|

`Log.start_offset` is the local start. A log has a `LogTier` once its partition is tiered. The file `tier-log-start` in the
partition's directory records that fact and holds the log start. This offset never decreases, and it is synced before it is
reported (design section 6).

`tiered_through` is not stored. Only the current leader authorizes local deletion, after it has written to the bucket and
checked the result (design section 7.3). Followers learn the offset from Fetch responses. The holds are stored in
`tier-holds`, so that the next leader knows them even if all replicas have restarted (design section 7.9).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline_broker.log.checkpoints import encode_single_offset
from strandline_broker.log.checksums import has_checksum, verified, with_checksum
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.names import TIER_HOLDS, TIER_LOG_START
from strandline_broker.wire.fetch import NO_GUARD

if TYPE_CHECKING:
    from strandline_broker.seams.disk import Disk
    from strandline_broker.wire.fetch import DeletionGuard

logger = logging.getLogger(__name__)


class LogTier:
    """The boundaries of a log's two tiers. `tiered_through` is the first offset that must stay on the local disk."""

    __slots__ = (
        "_disk",
        "_holds_path",
        "_path",
        "guard",
        "held_from",
        "log_start",
        "stored_start",
        "sweep_at_ms",
        "swept_through",
        "tiered_through",
        "wanted_check",
        "wanted_start",
    )

    def __init__(self, disk: Disk, directory: str, log_start: int, *, is_stored: bool) -> None:
        self._disk = disk
        self._path = f"{directory}/{TIER_LOG_START}"
        self._holds_path = f"{directory}/{TIER_HOLDS}"
        # A new log start passes through these three fields, in this order.
        self.wanted_start = log_start
        self.stored_start = log_start if is_stored else -1
        self.log_start = log_start
        self.tiered_through = 0
        self.guard = NO_GUARD
        self.held_from = LONG_MAX
        """The start of the first hold of which this log has records."""
        self.wanted_check = 0
        """The offset up to which local retention would delete if the guard allowed it."""
        # How far `retention.delete_released` last checked, and when the next local segment expires.
        self.swept_through = 0
        self.sweep_at_ms = LONG_MAX

    def store(self, log_start: int) -> None:
        """Write the file durably, unless it already has this log start or a later one. Blocks. Raises DiskError."""
        if log_start > self.stored_start:
            self._disk.write_atomic(self._path, encode_single_offset(log_start))
            self.stored_start = log_start

    def store_again(self) -> None:
        """Write the file again, because it is damaged or has no checksum. Blocks. Raises DiskError."""
        self._disk.write_atomic(self._path, encode_single_offset(max(self.stored_start, self.log_start)))

    def store_holds(self) -> None:
        """Write the current holds durably. Blocks. Raises DiskError."""
        holds = self.guard.holds
        lines = [b"0\n%d\n" % len(holds), *(b"%d %d\n" % hold for hold in holds)]
        self._disk.write_atomic(self._holds_path, with_checksum(b"".join(lines)))

    def load_holds(self, local_start: int) -> None:
        """Apply the stored holds. If their file is unreadable, hold every local record. Blocks. Raises DiskError."""
        try:
            holds = _decode_holds(self._disk.read_bytes(self._holds_path))
        except FileNotFoundError:
            return
        except ValueError as error:
            logger.error("%s: %s; holding all local records instead", self._holds_path, error)
            holds = ((local_start, LONG_MAX),)
        self.set_guard(NO_GUARD._replace(holds=holds), local_start)

    def raise_tiered_through(self, offset: int) -> None:
        """Allow local deletion below `offset`. An authorization is permanent, so a lower offset is ignored."""
        self.tiered_through = max(self.tiered_through, offset)

    def set_guard(self, guard: DeletionGuard, local_start: int) -> None:
        """Apply the leader's limits on local deletion."""
        if guard != self.guard:
            self.sweep_at_ms = 0
        self.guard = guard
        self.held_from = min((start for start, end in guard.holds if end > local_start), default=LONG_MAX)

    def withdraw_release(self) -> None:
        """Keep all remaining local segments, because the topic has become compacted (design section 7.5)."""
        self.tiered_through = self.swept_through = self.wanted_check = 0
        self.sweep_at_ms = LONG_MAX

    @property
    def deletable_end(self) -> int:
        """The offset below which local segments may be deleted, because they are tiered or below the log start."""
        return max(min(self.tiered_through, self.held_from), self.log_start)


def _decode_holds(data: bytes) -> tuple[tuple[int, int], ...]:
    """Return the ranges in a `tier-holds` file. Raises ValueError."""
    version, count, *lines = verified(data).splitlines()
    if not has_checksum(data) or version != b"0" or int(count) != len(lines):
        raise ValueError("the file is incomplete or has an unknown version")
    return tuple((int(start), int(end)) for start, end in map(bytes.split, lines))
