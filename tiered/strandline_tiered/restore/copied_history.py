"""Detects that a bucket is a copy that cannot show the state of a requested time (design 7.9). Only reads.

A tool such as `aws s3 sync` copies only current objects, and the new bucket stamps them with the time of the copy. As of
a time between two passes, that bucket shows the state of the first pass, although the cluster had written more by then.

Each broker regularly stores an *inventory*, which has a sequence number and names the bucket that it was written to. The
first inventory after the requested time reveals a copy. In the original bucket, its number directly follows that of the
last inventory before the time, and it names that same bucket. Neither fact depends on a clock or on the duration of an
upload.

| the next inventory | conclusion |
|---|---|
| skips a sequence number | states are missing, and they may be from before the time |
| names another bucket, and was written before the time | the copy lagged behind the original |
| anything else, or there is none | the bucket has the state of the time |
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.inventory import decode_inventory
from strandline_tiered.formats.keys import inventories_prefix, parse_inventory_key, root_prefix
from strandline_tiered.stores.history import History, Version

_SECOND_MS = 1000


class HistoryGap(NamedTuple):
    """The times that a copy can show instead of a time that it lacks."""

    earlier_ms: int
    """The end of the last pass before that time."""
    latest_ms: int
    """The time after the copy's last write."""


class _StoredInventory(NamedTuple):
    sequence: int
    version: Version


async def find_history_gap(history: History, cluster_id: UUID, time_ms: int) -> HistoryGap | None:
    """Return None unless the bucket is a copy that lacks a cluster's state of a time. Raises Rejected, Unavailable.

    The second after a pass is always accepted, because it selects what that pass copied.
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
