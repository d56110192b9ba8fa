"""Defines when a log is split into too many small pieces, and which pieces may be joined. This module does no I/O.

Each upload deadline and each restore point seals the active segment, however little it holds. A quiet partition would
thus collect segments and objects in proportion to its age. The local log and the bucket limit them with the same terms:

- A segment or object is *small* if its batches have fewer bytes than `small_below_bytes`.
- A log's *allowance* is the number of small sealed segments that are not worth any work.
- A *window* is a fixed period of record time. Retention deletes only whole segments and objects, so joining records of
  different times keeps the older ones longer. Records are joined only within a window, which limits that delay.
"""

import zlib
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.log.config import LogConfig

_SMALL_BYTES: Final = 1 << 20
_BASE_ALLOWANCE: Final = 32
_MIN_UNLIMITED_WINDOW_MS: Final = 7 * 86_400_000
"""Without `retention.ms`, a window delays no deletion. It still ends, because the topic may get a retention later."""


def small_below_bytes(config: LogConfig) -> int:
    """Return the size from which a segment or object is no longer small."""
    return min(_SMALL_BYTES, config.segment_bytes // 8)


def allowance(log_bytes: int) -> int:
    """Return how many small sealed segments a log of this size may have."""
    return _BASE_ALLOWANCE + log_bytes // _SMALL_BYTES


class Windows(NamedTuple):
    """The windows of one partition."""

    length_ms: int
    shift_ms: int
    """Differs between partitions, so that their windows do not all end together."""

    def number_of(self, time_ms: int) -> int:
        """Return the number of the window that contains a time. A later window has a higher number."""
        return (time_ms + self.shift_ms) // self.length_ms


def windows_of(config: LogConfig, partition_name: str) -> Windows:
    """Return a partition's windows. `partition_name` is any text that identifies the partition across restarts."""
    if config.retention_ms < 0:
        length_ms = max(config.segment_ms, _MIN_UNLIMITED_WINDOW_MS)
    else:
        length_ms = max(1, min(config.segment_ms, config.retention_ms // 8))
    return Windows(length_ms, zlib.crc32(partition_name.encode()) % length_ms)
