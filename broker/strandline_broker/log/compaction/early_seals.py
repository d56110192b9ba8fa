"""Chooses the coordinators' logs to seal before their segments are full, so that the cleaner keeps these logs short.

A new coordinator replays its whole log while its clients wait, and every restart of a broker moves coordinators. The
cleaner compacts only sealed segments. With `segment.bytes` alone, one transactional producer would accumulate hundreds of
thousands of obsolete records in the active segment.

Two rules choose a log, the first for its own replay and the second for the replays of all logs after a broker's failure:

| rule | the active segment has at least | and this share of its log |
|---|---|---|
| always | `MIN_SEAL_BYTES` | `min.cleanable.dirty.ratio` |
| while all active segments exceed `MAX_UNSEALED_BYTES`, the largest first | `MIN_SMALL_SEAL_BYTES` | `min_dirty_ratio` |

The shares limit the cost, because a cleaning rewrites the whole log. They also keep the segments few while a log cannot be
cleaned. Each replica seals its own log, because any replica may become the leader.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.log.log import Log

MIN_SEAL_BYTES: Final = 256 << 10
"""About 1,500 records of transactions. Replaying fewer costs less than a cleaning."""
MAX_UNSEALED_BYTES: Final = 4 << 20
"""The limit for the active segments of all coordinators' logs on a broker, about 80,000 committed offsets."""
MIN_SMALL_SEAL_BYTES: Final = 16 << 10
"""With the default partition counts, segments below this size cannot add up to `MAX_UNSEALED_BYTES`."""


def min_dirty_ratio(log: Log) -> float:
    """Return the dirty ratio above which a coordinator's log is cleaned. It is an eighth by default."""
    return log.config.min_cleanable_dirty_ratio / 4


def choose_seals(logs: Iterable[Log]) -> list[Log]:
    """Return those of a broker's coordinators' logs that should be sealed, the largest active segment first."""
    online = sorted((log for log in logs if not log.failed), key=lambda log: log.active.size, reverse=True)
    chosen = {log for log in online if _is_worth_cleaning(log)}
    unsealed_bytes = sum(log.active.size for log in online if log not in chosen)
    for log in online:
        if unsealed_bytes <= MAX_UNSEALED_BYTES:
            break
        if log not in chosen and _may_seal_for_total(log):
            chosen.add(log)
            unsealed_bytes -= log.active.size
    return [log for log in online if log in chosen]


def _is_worth_cleaning(log: Log) -> bool:
    size = log.active.size
    return size >= MIN_SEAL_BYTES and size > log.size_bytes * log.config.min_cleanable_dirty_ratio


def _may_seal_for_total(log: Log) -> bool:
    size = log.active.size
    return size >= MIN_SMALL_SEAL_BYTES and size > log.size_bytes * min_dirty_ratio(log)
