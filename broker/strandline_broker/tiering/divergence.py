"""Compares a leader's log with manifests that another copy of the cluster may have written.

A log *diverges* from a manifest if the two have different records at the same offset. `ForeignManifests` uses this module
for two purposes:

- `last_common_batch_differs` and `has_reused_offsets` detect a divergence that the leader epochs do not show.
- `load_offloaded` finds the *offloaded* records, which the leader has deleted locally after their upload, when the newest
  manifest cannot be trusted to describe them.

Two copies of a cluster, such as the original and a restored backup, share their records up to the backup. Afterwards they
can use the same leader epochs for different records, so equal epochs do not prove that two logs are equal.

A leader compares the last common batch only if its log is shorter, if it was just outranked, or after a takeover.

See docs/design/tiering.md#a-newer-bucket.
"""

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

from strandline_protocol.batch import BatchHeader, read_header
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import epoch_at, extended, history_of
from strandline_tiered.formats.keys import MANIFESTS, ManifestName, PartitionKeys
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part, empty_manifest, parts_above
from strandline_tiered.formats.manifest_format import decode_manifest, load_page
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore

if TYPE_CHECKING:
    from strandline_broker.log.log import Log
    from strandline_broker.replica.remote import RemoteLog

_MAX_MANIFESTS = 8
"""The number of newest manifests that are tried. Each takeover of the bucket leaves about one."""
_MAX_EPOCHS = 64
"""The last manifest of each epoch is tried too, for this many epochs. A clone can leave many newer manifests."""


async def last_common_batch_differs(log: Log, remote: RemoteLog) -> bool:
    """Whether the log and the bucket hold different batches at the last offset that both have.

    Raises KafkaError, OSError, RemoteError.
    """
    offset = min(log.end_offset, remote.end_offset) - 1
    if offset < max(log.start_offset, remote.log_start):
        return False
    on_disk = await log.read_for_task(offset, 1, log.end_offset)
    if on_disk is None:
        return False
    local = read_header(on_disk.read(), 0)
    stored = await remote.read(offset, 1)
    return bool(stored) and _batches_conflict(local, read_header(stored, 0), offset)


def has_reused_offsets(log: Log, manifest: Manifest) -> bool:
    """Return whether the log has written new records at offsets that an empty manifest has already given up.

    For example, retention has emptied a manifest of epoch 3, whose log start offset is 100. If the log has offset 99 in
    epoch 5, that record is newer than the manifest and cannot be the one that expired. Adopting the manifest's log start
    offset would delete it. An empty manifest has no batches to compare, so only the epochs can show this.
    """
    if manifest.parts or manifest.log_start <= log.start_offset:
        return False
    return log.epochs.epoch_of(manifest.log_start - 1) > manifest.name.leader_epoch


def _batches_conflict(local: BatchHeader, stored: BatchHeader, offset: int) -> bool:
    """Whether the batches that two copies return for `offset` prove that the copies have different records."""
    if max(local.base_offset, stored.base_offset) > offset:
        return False  # a cleaner has removed the batch from one copy
    if (local.base_offset, local.last_offset) != (stored.base_offset, stored.last_offset):
        # The range of an empty batch proves nothing, because such a batch only stands in for removed records.
        return bool(local.record_count and stored.record_count)
    # A cleaner also changes the checksum, when it removes records or sets the delete horizon.
    full_count = local.last_offset_delta + 1
    if local.record_count != full_count or stored.record_count != full_count:
        return False
    if local.has_delete_horizon or stored.has_delete_horizon:
        return False
    return local.crc != stored.crc


async def load_offloaded(
    store: ObjectStore, keys: PartitionKeys, log: Log, log_start: int
) -> Manifest | None:
    """Return a manifest of the records from `log_start` to the start of the local log, or None if none agrees with the log.

    The result exists only in memory. It is the beginning of the newest stored manifest that the local log continues. A
    clone may have written that manifest, and its retention may have dropped records that this cluster still serves. If
    records from `log_start` on are missing, an older manifest that has more of them is therefore preferred, provided that
    its objects still exist. Raises ObjectStoreError.
    """
    local_start = log.start_offset
    if local_start <= log_start:
        return empty_manifest(keys.topic_id, keys.partition, log_start)
    listed = [keys.parse(info.key) async for info in store.list(f"{keys.prefix}{MANIFESTS}")]
    manifest_names = sorted(name for name in listed if isinstance(name, ManifestName))
    best: Manifest | None = None
    for name in _candidates(manifest_names):
        # A manifest that has vanished or is damaged is skipped.
        with contextlib.suppress(NoSuchObject, FormatError):
            stored = decode_manifest(await store.get(keys.key(name)))
            manifest = await _manifest_below(store, keys, stored, local_start)
            if not _is_continued_by(manifest, log, local_start):
                continue
            if best is None:
                best = manifest
            elif manifest.log_start < best.log_start:
                still_exists = await _has_objects(store, keys, manifest, log_start)
                if still_exists:
                    best = manifest
            if best.log_start <= log_start:
                break  # this manifest omits no records
    return best


def _is_continued_by(manifest: Manifest, log: Log, local_start: int) -> bool:
    """Whether the manifest ends within the local log, and in the leader epoch that the log has at that offset."""
    if not local_start <= manifest.end_offset <= log.end_offset:
        return False
    if not manifest.parts:
        return True
    last_offset = manifest.end_offset - 1
    return epoch_at(manifest.epochs, last_offset) == epoch_at(history_of(log.epochs.entries), last_offset)


def _candidates(names: list[ManifestName]) -> list[ManifestName]:
    """Return the manifests to try, newest first. `names` is sorted."""
    last_by_epoch = {name.leader_epoch: name for name in names}
    last_of_recent_epochs = list(last_by_epoch.values())[-_MAX_EPOCHS:]
    return sorted({*names[-_MAX_MANIFESTS:], *last_of_recent_epochs}, reverse=True)


async def _has_objects(store: ObjectStore, keys: PartitionKeys, manifest: Manifest, offset: int) -> bool:
    """Whether all objects of the manifest from `offset` on exist. A merge can have deleted any of them.

    Raises NoSuchObject or FormatError for an unusable page.
    """
    offset = max(offset, manifest.log_start)
    parts = parts_above(manifest, offset)
    present = {keys.parse(info.key) async for info in store.list(keys.prefix)}
    for part in parts:
        for entry in await _entries_of(store, keys, part):
            # An object with an origin lies under another prefix, where no copy of this cluster deletes it.
            if entry.end_offset > offset and not entry.origin and entry.name not in present:
                return False
    return bool(parts)


async def _entries_of(store: ObjectStore, keys: PartitionKeys, part: Part) -> tuple[Entry, ...]:
    if isinstance(part, PageRef):
        return load_page(part, await store.get(part.key(keys)))
    return (part,)


async def _manifest_below(
    store: ObjectStore, keys: PartitionKeys, manifest: Manifest, offset: int
) -> Manifest:
    """Return a manifest, only in memory, with the records of `manifest` below `offset`."""
    empty = empty_manifest(keys.topic_id, keys.partition, min(manifest.log_start, offset))
    parts = [part for part in manifest.parts if part.start_offset < offset]
    if not parts or manifest.log_start >= offset:
        return empty
    # A page may extend past `offset`, so its entries take its place.
    *earlier, last = (
        entry for entry in await _entries_of(store, keys, parts[-1]) if entry.start_offset < offset
    )
    # The other copy of the cluster may have merged the shared records with later ones that only it has.
    end = min(last.end_offset, offset)
    parts[-1:] = [*earlier, replace(last, end_offset=end)]
    epochs = extended((), manifest.epochs, end)
    return replace(empty, parts=tuple(parts), end_offset=end, high_watermark=end, epochs=epochs)
