"""Detects that a bucket is a copy which lacks the state of the time that a user wants to restore.

A restore to an earlier time relies on the times at which the bucket received its objects. In a copy, these times
mislead. Suppose that `aws s3 sync` runs at 01:00 and at 02:00, and call each run a *pass*. As of 01:30, the copy shows
the state of 01:00, although the cluster had written more by then. The restore would silently lose half an hour.

To detect this, the module reads *inventories*. Each broker regularly stores one, with a sequence number and the location
of the bucket that it was written to. In the original bucket, a broker's first inventory after the requested time has the
next sequence number and names that same bucket. Neither fact depends on a clock or on the duration of an upload.

| the first inventory after the time | conclusion |
|---|---|
| skips a sequence number | states are missing, and they may be from before the time |
| names another bucket, and was written before the time | the copy lagged behind the original |
| anything else, or there is none | the bucket has the state of the time |

See docs/design/backup.md#restoring-an-earlier-time.
"""

from collections import defaultdict
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.inventory import decode_inventory
from strandline_tiered.formats.keys import inventories_prefix, parse_inventory_key, root_prefix
from strandline_tiered.stores.history import History, Version

_SECOND_MS = 1000


class HistoryGap(NamedTuple):
    """Two times that the user can restore instead of the requested time, whose state the copy lacks."""

    earlier_ms: int
    """The end of the last pass before that time."""
    latest_ms: int
    """The time after the copy's last write."""


class _StoredInventory(NamedTuple):
    sequence: int
    version: Version


async def find_history_gap(history: History, cluster_id: UUID, time_ms: int) -> HistoryGap | None:
    """Return the alternatives to `time_ms` if the bucket is a copy that lacks the state of that time, or else None.

    The first full second after a pass is always accepted, because a user who names it gets exactly what that pass
    copied. Only reads. Raises Rejected, Unavailable.
    """
    time_ms -= time_ms % _SECOND_MS
    if not await _lacks_states(history, cluster_id, time_ms):
        return None
    earlier_ms = latest_ms = 0
    async for versions in history.versions(root_prefix(cluster_id)):
        for version in versions:
            # A write is visible from the next full second on.
            visible_at_ms = version.modified_ms - version.modified_ms % _SECOND_MS + _SECOND_MS
            if visible_at_ms <= time_ms:
                earlier_ms = max(earlier_ms, visible_at_ms)
            if not version.is_delete_marker:
                latest_ms = max(latest_ms, visible_at_ms)
    return None if earlier_ms == time_ms else HistoryGap(earlier_ms, latest_ms)


async def _lacks_states(history: History, cluster_id: UUID, time_ms: int) -> bool:
    """Whether the next inventory of any broker reveals a copy, by the table at the top of this module."""
    # By broker id: the highest sequence that was stored before the time, and the first inventory that was stored later.
    last_sequences: dict[int, int] = defaultdict(int)
    next_inventories: dict[int, _StoredInventory] = {}
    async for versions in history.versions(inventories_prefix(cluster_id)):
        oldest = versions[0]
        name = parse_inventory_key(oldest.key)
        if name is None:
            continue
        # A delete marker without its version shows only that the inventory is older than the marker.
        if oldest.modified_ms < time_ms or oldest.is_delete_marker:
            last_sequences[name.broker_id] = max(last_sequences[name.broker_id], name.sequence)
        else:
            next_inventories.setdefault(name.broker_id, _StoredInventory(name.sequence, oldest))
    for broker_id, inventory in next_inventories.items():
        if inventory.sequence > last_sequences[broker_id] + 1:
            return True
        if await _was_copied_late(history, cluster_id, inventory.version, time_ms):
            return True
    return False


async def _was_copied_late(history: History, cluster_id: UUID, version: Version, time_ms: int) -> bool:
    """Whether an inventory that arrived after the time was written to another bucket before the time."""
    try:
        inventory = decode_inventory(cluster_id, await history.read(version, 0, None))
    except FormatError:
        return False
    names_another_bucket = inventory.location not in ("", history.location)
    return names_another_bucket and inventory.written_at_ms < time_ms
