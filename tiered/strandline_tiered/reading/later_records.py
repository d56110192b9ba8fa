"""Finds out whether a superseded cluster has stored records after its successor was restored.

The successor lacks such records, so the user must choose between the two clusters. A cluster record does not show a
short run, because it is refreshed only every five minutes. The *cuts* of restore points and tails do, because each has a
time and the end offsets of the partitions.

A healthy sequence of restores never looks like such a run:

- The time of a cut counts, and not that of its upload, so a tail that was in flight during the loss is harmless.
- The end offsets must have grown, so an idle source may store tails while it shuts down.
- The bucket's clock shows how far the source's clock was ahead of the successor's.

See docs/design/backup.md#restoring-from-the-manifest.
"""

import contextlib
from typing import Final, NamedTuple

from strandline_tiered.formats.cluster_record import ClusterRecord
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, parse_record_key, records_prefix
from strandline_tiered.formats.log_ends import LogEnds
from strandline_tiered.formats.restore_point import load_points
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.tails.chain import list_tails, load_tail, stored_names

_CLOCK_ERROR_MS: Final = 2000
"""The error of a comparison of two clocks. The bucket rounds its times to seconds, and an upload takes time."""
_MAX_TAILS: Final = 100
"""How many of the newest tails are read at most."""


class _Cut(NamedTuple):
    """A restore point or a tail. `ends` is None for a point of a cluster without tails."""

    name: PointName
    taken_at_ms: int
    ends: LogEnds | None


async def has_later_records(store: ObjectStore, former: ClusterRecord, successor: ClusterRecord) -> bool:
    """Whether a cut of `former` has records from after the restore of `successor`. Raises ObjectStoreError."""
    assert successor.lineage is not None, "a successor was restored"
    former_lead_ms = await _clock_lead_ms(store, former)
    successor_lead_ms = await _clock_lead_ms(store, successor)
    if former_lead_ms is None or successor_lead_ms is None:
        return False  # Only the cluster records decide.
    # A copied bucket has the times of the copy, so the correction may only make the verdict more lenient.
    skew_ms = max(0, former_lead_ms - successor_lead_ms)
    restored_at_ms = successor.lineage.restored_at_ms + skew_ms + _CLOCK_ERROR_MS
    cuts = await _cuts_back_to(store, former, restored_at_ms)
    if not cuts or cuts[-1].taken_at_ms <= restored_at_ms:
        return False
    earlier = [cut for cut in cuts if cut.taken_at_ms <= restored_at_ms]
    if not earlier:
        return True  # The cluster ran long enough to replace every cut from before the restore.
    return _has_grown(earlier[-1], cuts[-1])


async def _clock_lead_ms(store: ObjectStore, record: ClusterRecord) -> int | None:
    """Return how far the clock of a cluster was ahead of the bucket's at its newest record, or None if unknown."""
    listing = store.list(records_prefix(record.cluster_id))
    keys = [info.key async for info in listing if parse_record_key(info.key) is not None]
    modified_ms = None
    if keys:
        with contextlib.suppress(NoSuchObject):
            modified_ms = (await store.head(max(keys))).modified_ms
    return None if modified_ms is None else record.written_at_ms - modified_ms


async def _cuts_back_to(store: ObjectStore, record: ClusterRecord, time_ms: int) -> list[_Cut]:
    """Return a cluster's readable cuts, oldest first, from the last one at or before `time_ms` if that remains."""
    cluster_id = record.cluster_id
    cuts: list[_Cut] = []
    async for point in load_points(store, cluster_id):
        if point.withdrawn:
            continue
        cuts.append(_Cut(point.name, point.taken_at_ms, point.ends))
        if point.taken_at_ms <= time_ms:
            break
    oldest_point = min((cut.name for cut in cuts), default=None)
    names = stored_names(await list_tails(store, cluster_id, oldest_point))
    for name in reversed(names[-_MAX_TAILS:]):
        with contextlib.suppress(FormatError):
            tail = await load_tail(store, cluster_id, name)
            cuts.append(_Cut(name, tail.head.taken_at_ms, tail.ends))
            if tail.head.taken_at_ms <= time_ms:
                break
    return sorted(cuts, key=lambda cut: cut.name)


def _has_grown(earlier: _Cut, later: _Cut) -> bool:
    """Whether a partition may have more records in the later cut."""
    if earlier.ends is None or later.ends is None:
        return True
    earlier_offsets = {partition: end.offset for partition, end in earlier.ends.items()}
    return any(end.offset > earlier_offsets.get(partition, 0) for partition, end in later.ends.items())
