"""The safety rules of the tiering protocol, as pure functions.

Most rules guard against one hazard. A deposed leader may not know yet that it is deposed, and its requests may reach
the bucket at any later time. The last three rules keep the copy of a compacted log consistent (see `replacement`).

`machine` explains the protocol and its terms, and calls the rules through a `Rules` object. The model checker in
`tests/model/` replaces one rule at a time with a faulty one, to show that each rule is necessary. See
docs/design/tiering.md#claim-then-read-write-then-look, docs/design/tiering.md#compacted-topics and
docs/design/tiering.md#a-newer-bucket.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from strandline_tiered.formats.keys import ClaimName, ManifestName, Name


def is_loadable(name: ManifestName, leader_epoch: int, may_write: bool) -> bool:
    """Whether a leader may start from this manifest.

    A new leader loads a manifest of a lower epoch. A leader that has resumed its epoch after a restart may not write,
    and may also load the manifests that it wrote before the restart.
    """
    return name.leader_epoch < leader_epoch or (not may_write and name.leader_epoch == leader_epoch)


def next_sequence(sequence: int, stored: int) -> int:
    """Return the sequence of the leader's next manifest.

    `sequence` is the highest one that the leader has tried, and `stored` is the highest one known to be stored. A
    failed write may still reach the bucket later, so its sequence is never used again.
    """
    return max(sequence, stored) + 1


def is_own(name: ManifestName, leader_epoch: int) -> bool:
    """Whether the leader of this epoch has written the manifest. Sequence 0 names a manifest that was never written.

    Only such a manifest may authorize deletions, because it outranks every delayed write of an earlier leader.
    """
    return name.leader_epoch == leader_epoch and name.sequence > 0


def shows_successor(names: Iterable[Name], leader_epoch: int) -> bool:
    """Whether a listing shows a claim or manifest of a higher epoch."""
    return any(
        name.leader_epoch > leader_epoch for name in names if isinstance(name, ClaimName | ManifestName)
    )


def unreferenced_from(sequence: int) -> int:
    """Return the sequence of the first manifest that lacks an object which the leader drops now.

    `sequence` is the last one used. That manifest is already written or being written, so only the next one has the
    change.
    """
    return sequence + 1


def is_collectable(name_epoch: int, leader_epoch: int) -> bool:
    """Whether an unreferenced object may be deleted. An object of the current epoch may be about to be published."""
    return name_epoch < leader_epoch


def uploadable_end(high_watermark: int, last_stable_offset: int) -> int:
    """Return the offset below which records may be uploaded: they are committed and in no open transaction."""
    return min(high_watermark, last_stable_offset)


def must_reset_log(agreed_end: int, manifest_end: int) -> bool:
    """Whether the log must be reset after an unclean election, because it is shorter than the manifest or diverges."""
    return agreed_end < manifest_end


def is_epoch_used(names: Iterable[Name], leader_epoch: int) -> bool:
    """Whether a new leader finds a manifest of its own epoch in the listing.

    The epoch has then been issued twice, because the cluster's state was rolled back, and the leader must not write.
    """
    return any(isinstance(name, ManifestName) and name.leader_epoch == leader_epoch for name in names)


def is_prefix(agreed_end: int, log_end: int) -> bool:
    """Whether the manifest has every record of the log, so that a reset of the log would lose nothing.

    `agreed_end` is the offset up to which the log and the manifest have the same records.
    """
    return agreed_end >= log_end


def may_replace_manifest(is_whole_compacted_log: bool, *, is_intact: bool) -> bool:
    """Whether a leader may ignore a manifest that it cannot continue, and upload its log from the beginning.

    The log must be complete on disk, as a compacted log normally is. The manifest must be damaged, because an intact
    manifest that contradicts the log may be newer than the log.
    """
    return is_whole_compacted_log and not is_intact


def may_append(recovering: bool, confirmed: bool) -> bool:
    """Whether a leader may accept records. After an unclean election it must first confirm a manifest of its own."""
    return confirmed or not recovering


def has_needed_tombstones(start_offset: int, removed_below: int, same_version: bool) -> bool:
    """Whether a compacted range that begins at `start_offset` may follow the ranges that are uploaded before it.

    If the range lacks a tombstone or transaction marker for an earlier record, that record could become visible again.
    None is missing if the range begins at or above `removed_below`. The caller passes `same_version` if the range is
    safe for another reason: no records precede it, or the cleaner has removed no tombstone or marker since the leader
    read the previous range.
    """
    return same_version or removed_below <= start_offset


def has_superseding_records(end_offset: int, superseded_below: int) -> bool:
    """Whether a compacted log that ends at `end_offset` has all records that superseded the removed ones."""
    return end_offset >= superseded_below


def may_hold_removed_records(start_offset: int, end_offset: int, superseded_below: int) -> bool:
    """Whether the copy of [start_offset, end_offset) may hold records that the leader's cleaner has removed."""
    return start_offset < min(end_offset, superseded_below)


@dataclass(frozen=True, slots=True)
class Rules:
    """The set of rules in use. Only the model checker replaces any of them."""

    is_loadable: Callable[[ManifestName, int, bool], bool] = is_loadable
    next_sequence: Callable[[int, int], int] = next_sequence
    is_own: Callable[[ManifestName, int], bool] = is_own
    shows_successor: Callable[[Iterable[Name], int], bool] = shows_successor
    unreferenced_from: Callable[[int], int] = unreferenced_from
    is_collectable: Callable[[int, int], bool] = is_collectable
    uploadable_end: Callable[[int, int], int] = uploadable_end
    must_reset_log: Callable[[int, int], bool] = must_reset_log
    is_epoch_used: Callable[[Iterable[Name], int], bool] = is_epoch_used
    is_prefix: Callable[[int, int], bool] = is_prefix
    may_replace_manifest: Callable[..., bool] = may_replace_manifest
    may_append: Callable[[bool, bool], bool] = may_append
    has_needed_tombstones: Callable[[int, int, bool], bool] = has_needed_tombstones
    has_superseding_records: Callable[[int, int], bool] = has_superseding_records
    may_hold_removed_records: Callable[[int, int, int], bool] = may_hold_removed_records


RULES = Rules()
