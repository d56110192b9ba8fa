"""Replacing a suffix of a manifest with the leader's compacted log (design 7.5). This module does no I/O.

The cleaner removes a record because of a later one, so ranges that were cleaned at different times cannot be combined
freely. A *replacement* therefore collects objects from its start offset on, one at a time, and enters the manifest as a
whole. It replaces every part from its start offset to the manifest's end:

    manifest      |-- uploaded earlier, kept --|-- replaced --|
    replacement                                |-- the leader's log -------|

An *append* is a replacement that starts at the manifest's end. A *rewrite* starts below it. Each object records the
leader's `Compaction` at the moment when it was read, so the cleaner never waits for an upload.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from strandline_tiered.formats.manifest import Entry, Manifest
from strandline_tiered.protocol.messages import UNCOMPACTED, Compaction
from strandline_tiered.protocol.rules import Rules

REWRITE_FACTOR = 2
"""A suffix is rewritten once it is this many times larger in the bucket than on the leader."""
_MAX_CANDIDATES = 16
"""Maximum number of suffixes that `worthwhile_rewrite` measures, because each costs a lookup in the local log."""


@dataclass(frozen=True, slots=True)
class Replacement:
    """The objects that are to replace the manifest's parts from `start_offset` on.

    `is_whole` means that the replacement starts at the beginning of the local log. `compaction` belongs to the last of
    `entries`.
    """

    start_offset: int
    is_whole: bool
    entries: tuple[Entry, ...] = ()
    compaction: Compaction = UNCOMPACTED
    is_uploading: bool = False

    @property
    def end_offset(self) -> int:
        """The offset after the last uploaded object."""
        return self.entries[-1].end_offset if self.entries else self.start_offset

    def extended(self, entry: Entry, compaction: Compaction, rules: Rules) -> Replacement | None:
        """Return the replacement with one more object, or None if the object may lack a tombstone or marker."""
        # The first object needs no earlier tombstones if no records precede it. A later object lacks none if the cleaner
        # has removed none since the previous object was read.
        has_same_removals = compaction.removals == self.compaction.removals
        same_version = has_same_removals if self.entries else self.is_whole
        if not rules.has_needed_tombstones(entry.start_offset, compaction.removed_below, same_version):
            return None
        return replace(self, entries=(*self.entries, entry), compaction=compaction, is_uploading=False)

    def is_complete(self, manifest: Manifest, rules: Rules) -> bool:
        """Whether the replacement reaches the manifest's end, and has every record that caused the removal of another."""
        return (
            bool(self.entries)
            and self.end_offset >= manifest.end_offset
            and rules.has_superseding_records(self.end_offset, self.compaction.superseded_below)
        )


def rewrite_starts(manifest: Manifest, local_start: int, removed_below: int) -> list[int]:
    """Return the offsets at which a rewrite may start, in ascending order. The first one rewrites the whole local log.

    Records below `local_start` exist only in the bucket, because the topic was tiered before it became compacted.
    """
    boundaries = [part.start_offset for part in manifest.parts]
    first = manifest.log_start
    if local_start > first:
        first = next((offset for offset in boundaries if offset >= local_start), manifest.upload_from)
    return [first, *(offset for offset in boundaries if offset > first and offset >= removed_below)]


def worthwhile_rewrite(
    manifest: Manifest, starts: list[int], local_bytes: Callable[[int], int]
) -> int | None:
    """Return the lowest of `starts` at which a rewrite frees at least as many bytes as it uploads, or None.

    `local_bytes` returns the size of the local log from an offset to the manifest's end. A byte is freed only once, so
    all rewrites together upload no more than the appends did.
    """
    step = len(starts) // _MAX_CANDIDATES + 1
    for start in (starts[0], *starts[1::step]):
        bucket_bytes = sum(part.size for part in manifest.parts if part.start_offset >= start)
        if bucket_bytes > 0 and bucket_bytes >= REWRITE_FACTOR * local_bytes(start):
            return start
    return None
