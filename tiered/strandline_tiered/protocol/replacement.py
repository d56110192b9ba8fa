"""Keeps the bucket's copy of a compacted log consistent while the cleaner changes the log.

Ranges of a compacted log that were uploaded at different times cannot be combined freely. Suppose that the bucket has a
value for a key, and that the cleaner removes the later tombstone of that key before it is uploaded. A copy of the old
range and the new range would bring the deleted value back. Likewise, a range from which the cleaner has removed an old
value is only correct together with the range that has the new value.

The leader therefore uploads a *replacement*, which collects objects from its start offset on, one at a time. Once it is
complete, it replaces every part from its start offset to the manifest's end in one step:

    manifest      |-- uploaded earlier, kept --|-- replaced --|
    replacement                                |-- the leader's log -------|

An *append* is a replacement that starts at the manifest's end and adds new records. A *rewrite* starts below the end,
and also drops the records that the cleaner has removed. Each upload reports the leader's `Compaction` at the moment
when the log was read. A conflict is thus detected afterwards, and the cleaner never waits for an upload.

This module does no I/O. `machine` starts the replacements and applies them. See docs/design/tiering.md#compacted-topics.
"""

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
    """The objects that are to replace the manifest's parts from `start_offset` on."""

    start_offset: int
    is_whole: bool
    """Whether the replacement starts at the beginning of the local log."""
    entries: tuple[Entry, ...] = ()
    """The objects that are uploaded so far, in the order of their offsets."""
    compaction: Compaction = UNCOMPACTED
    """What the cleaner had removed when the last of `entries` was read from the log."""
    is_uploading: bool = False
    """Whether the upload of the next object is in progress."""

    @property
    def end_offset(self) -> int:
        """The offset after the last uploaded object."""
        return self.entries[-1].end_offset if self.entries else self.start_offset

    def extended(self, entry: Entry, compaction: Compaction, rules: Rules) -> Replacement | None:
        """Return the replacement with one more object, or None if the object may lack a tombstone or marker.

        After None, the caller must abandon the replacement, because its copy could bring deleted records back.
        """
        # The first object needs no earlier tombstones if no records precede it. A later object lacks none if the cleaner
        # has removed none since the previous object was read.
        has_same_removals = compaction.removals == self.compaction.removals
        same_version = has_same_removals if self.entries else self.is_whole
        if not rules.has_needed_tombstones(entry.start_offset, compaction.removed_below, same_version):
            return None
        return replace(self, entries=(*self.entries, entry), compaction=compaction, is_uploading=False)

    def is_complete(self, manifest: Manifest, rules: Rules) -> bool:
        """Whether the replacement may enter the manifest.

        It must reach the manifest's end. If the cleaner has removed a record in favor of a later one, the replacement
        must also include the later record, because the copy would otherwise lose the key.
        """
        return (
            bool(self.entries)
            and self.end_offset >= manifest.end_offset
            and rules.has_superseding_records(self.end_offset, self.compaction.superseded_below)
        )


def rewrite_starts(manifest: Manifest, local_start: int, removed_below: int) -> list[int]:
    """Return the offsets at which a rewrite may start, in ascending order. The first one rewrites the whole local log.

    The others are boundaries between parts at or above `removed_below`. A partial rewrite from a lower offset could
    lack tombstones that the parts before it need.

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
    # Always measure the rewrite of the whole log, and an evenly spaced sample of the others.
    step = len(starts) // _MAX_CANDIDATES + 1
    for start in (starts[0], *starts[1::step]):
        bucket_bytes = sum(part.size for part in manifest.parts if part.start_offset >= start)
        if bucket_bytes > 0 and bucket_bytes >= REWRITE_FACTOR * local_bytes(start):
            return start
    return None
