"""Decides whether a log still continues what a reader has copied from it. This module does no I/O.

After a restore or an unclean election, a log can have other records at offsets that were already read. Compaction can
also remove a tombstone before a slow reader gets it. In both cases, the next fetch succeeds without any sign of that.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final

from strandline_client.kafka.model import EpochEnd

INCOMPLETE_MS: Final = -1
"""The `complete_ms` of a partition whose source may have removed a tombstone before it was copied. Raising
`delete.retention.ms` afterwards cannot bring the tombstone back, so this value replaces the real time."""


class Comparison(Enum):
    """How the last copied batch relates to the log's batch at the same offset."""

    SAME = "same"
    DIFFERENT = "different"
    UNKNOWN = "unknown"
    """Retention or compaction has removed the records on one side."""


def find_common_end(log_end: int, epoch: int, epoch_start: int | None, epoch_end: EpochEnd) -> int:
    """Return the highest offset up to which a log may still have the history that was copied.

    The last copied batch has the leader epoch `epoch`, and so have all batches from `epoch_start` on. `epoch_end` is the
    leader's response for that epoch.
    """
    common_end = log_end
    newest_epoch, end_offset = epoch_end
    if end_offset >= 0:
        common_end = min(common_end, end_offset)
    if newest_epoch < epoch and epoch_start is not None:
        # The log no longer has the copied epoch, so all records of that epoch are lost or replaced.
        common_end = min(common_end, epoch_start)
    return common_end


def may_lack_tombstones(complete_ms: int | None, now_ms: int, settings: Mapping[str, str]) -> bool:
    """Return whether compaction in the source may have removed a tombstone before a reader could read it.

    The copy has everything that the source had at `complete_ms`. The source keeps a later tombstone for
    `delete.retention.ms`, so the copy is safe only while it is less far behind than that. If `complete_ms` is None, the
    copy may be any time behind. `INCOMPLETE_MS` means that the limit was exceeded earlier, whatever the settings are
    now.
    """
    if complete_ms == INCOMPLETE_MS:
        return True
    if "compact" not in settings.get("cleanup.policy", ""):
        return False
    return complete_ms is None or now_ms - complete_ms > int(settings.get("delete.retention.ms", 0))
