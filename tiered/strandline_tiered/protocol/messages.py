"""The messages between the tiering protocol and the code that runs it.

The protocol (`machine`) is a state machine without I/O. It requests work by returning *effects*, and learns what has
happened by receiving *events*. The archiver executes the effects in order, unless an effect states otherwise, and reports
one event for each:

    effect                                   event on success
    PutClaim, PutManifest                    Stored
    ListManifests, CheckSuccessor, ListAll   Listed
    ReadManifest                             ManifestRead
    ReadPage                                 PageRead
    PutPage                                  PageStored
    Upload                                   SegmentUploaded
    UploadRange                              RangeUploaded
    Repair                                   Repaired
    Delete                                   Deleted
    Release, ResetLocalLog, Report           (no event)

An effect that does not succeed leads to `NotFound`, `Damaged` or `Failed`. After `Failed`, a write may have taken
effect or may still do so. The archiver delays `Failed` with a jittered backoff, so the protocol can repeat the effect
at once. The remaining events, such as `LogChanged` and `ScrubDue`, respond to no effect.

`machine` defines the terms claim, draft, confirm and scrub, and `formats.manifest` the terms entry, page and part.
"""

from dataclasses import dataclass
from typing import NamedTuple

from strandline_tiered.formats.epochs import History
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part


@dataclass(frozen=True, slots=True)
class SealedSegment:
    """A sealed segment of the local log: records [base_offset, end_offset)."""

    base_offset: int
    end_offset: int


class Compaction(NamedTuple):
    """What the log cleaner has removed from the local log (docs/design/log.md#compaction-and-replicas).

    The protocol needs this to decide whether a newly uploaded range fits the older ranges in the bucket.
    """

    superseded_below: int
    """Every record or marker that caused the cleaner to remove an earlier record lies below this offset."""
    removed_below: int
    """Tombstones and markers may be missing below this offset, but not at or above it."""
    removals: int
    """Changes whenever the log loses a tombstone or marker, so equal values prove that it lost none in between."""


UNCOMPACTED = Compaction(0, 0, 0)
"""The state of a log from which the cleaner has removed nothing."""


# Effects.


@dataclass(frozen=True, slots=True)
class PutClaim:
    """Store the epoch's claim, which is an empty object."""

    name: ClaimName


@dataclass(frozen=True, slots=True)
class ListManifests:
    """List all manifests and claims of the partition, so that a new leader can choose the manifest to load."""


@dataclass(frozen=True, slots=True)
class ReadManifest:
    """Read and decode a manifest."""

    name: ManifestName


@dataclass(frozen=True, slots=True)
class ResetLocalLog:
    """Discard the local log and restart it empty at `start_offset` with these epochs, before the next step.

    A leader does this after an unclean election, if its log is shorter than the manifest or diverges from it.

    The producer snapshot comes from the object of `last`, or of its last entry if `last` is a page. Any records between
    that object's end and `start_offset` were deleted. A compacted log is downloaded from `log_start` instead.
    """

    start_offset: int
    log_start: int
    epochs: History
    last: Entry | PageRef | None


@dataclass(frozen=True, slots=True)
class Upload:
    """Upload a whole segment under a new name, and report an entry that starts at `start_offset`."""

    start_offset: int
    segment: SealedSegment


@dataclass(frozen=True, slots=True)
class UploadRange:
    """Upload a compacted log from `start_offset` to the end of the segment that contains it, under a new name.

    The cleaner may merge segments at any time, so the archiver selects the segment when the upload begins. `is_rewrite`
    tells the protocol whether the result belongs to its rewrite or to its append (see `replacement`).
    """

    start_offset: int
    is_rewrite: bool


@dataclass(frozen=True, slots=True)
class Repair:
    """Store new objects with the records of adjacent parts. See `RepairDue`."""

    parts: tuple[Part, ...]
    is_merge: bool = False


@dataclass(frozen=True, slots=True)
class PutPage:
    """Store a page of these entries under a new name."""

    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class ReadPage:
    """Read and decode a page."""

    page: PageRef


@dataclass(frozen=True, slots=True)
class PutManifest:
    """Store a manifest. After `Failed` it is never resent, and the next attempt uses a new name."""

    manifest: Manifest


@dataclass(frozen=True, slots=True)
class CheckSuccessor:
    """List the claims and manifests of higher epochs, in order to confirm the stored manifest `name`."""

    name: ManifestName


@dataclass(frozen=True, slots=True)
class ListAll:
    """List all objects of the partition, for a scrub."""


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete objects. This effect may be executed out of order."""

    names: tuple[Name, ...]


@dataclass(frozen=True, slots=True)
class Release:
    """Allows the leader and the followers of this epoch to delete local segments below `tiered_through`.

    `log_start` is now durable and may be exposed to followers and clients.
    """

    tiered_through: int
    log_start: int


@dataclass(frozen=True, slots=True)
class Report:
    """Report a problem that retrying cannot fix. Unaffected work continues."""

    problem: str


type Effect = (
    PutClaim
    | ListManifests
    | ReadManifest
    | ResetLocalLog
    | Upload
    | UploadRange
    | Repair
    | PutPage
    | ReadPage
    | PutManifest
    | CheckSuccessor
    | ListAll
    | Delete
    | Release
    | Report
)


# Events.


@dataclass(frozen=True, slots=True)
class LogChanged:
    """The local log may have changed, for example because its high watermark rose or a segment was sealed."""


@dataclass(frozen=True, slots=True)
class RaiseLogStart:
    """Retention or a client requests the deletion of the records below `log_start`.

    The event is ignored until the archiver is ready, so the caller must repeat it. A stuck archiver receives it only
    from clients, and resumes if they have given up all records that are not in the local log.
    """

    log_start: int


@dataclass(frozen=True, slots=True)
class PageNeeded:
    """Retention has reached the first page and needs its entries."""


@dataclass(frozen=True, slots=True)
class ScrubDue:
    """It is time to search for unreferenced objects."""


@dataclass(frozen=True, slots=True)
class RewriteDue:
    """The bucket's copy of a compacted log should be replaced, from `start_offset` or an earlier offset on."""

    start_offset: int


@dataclass(frozen=True, slots=True)
class RepairDue:
    """Adjacent parts of the draft need new objects. For a page, that may concern only some segments that it lists.

    The old objects are missing or damaged or, if `is_merge`, so small that fewer objects should replace them.
    The protocol ignores this event while it cannot start a repair, so the caller must repeat the event.
    """

    parts: tuple[Part, ...]
    is_merge: bool = False


@dataclass(frozen=True, slots=True)
class Repaired:
    """A repair has stored `parts`, which hold the records of the effect's parts.

    `obsolete` names the old objects that the new parts no longer reference, and that can therefore be deleted later.
    """

    effect: Repair
    parts: tuple[Part, ...]
    obsolete: tuple[Name, ...]


@dataclass(frozen=True, slots=True)
class MetadataLost:
    """The leader's claim or its newest manifest is missing or damaged."""

    name: ClaimName | ManifestName


@dataclass(frozen=True, slots=True)
class ManifestRebuilt:
    """A stuck leader has rebuilt the manifest from the segment objects, or from the part that agrees with its log."""

    manifest: Manifest


@dataclass(frozen=True, slots=True)
class Stored:
    """A claim or manifest is in the bucket."""

    effect: PutClaim | PutManifest


@dataclass(frozen=True, slots=True)
class Listed:
    """The result of a listing, without unrecognized keys.

    After `ListAll`, `paged` holds the names of the manifest's readable pages and of the objects that they reference.
    """

    effect: ListManifests | CheckSuccessor | ListAll
    names: tuple[Name, ...]
    paged: frozenset[Name] = frozenset()


@dataclass(frozen=True, slots=True)
class ManifestRead:
    """A manifest was read.

    `records_differ` is true if the archiver has found that the manifest has other records than the local log, although
    their leader epochs may agree. Two copies of a cluster can use the same epoch for different records.
    """

    name: ManifestName
    manifest: Manifest
    records_differ: bool = False


@dataclass(frozen=True, slots=True)
class PageRead:
    """A page was read."""

    page: PageRef
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class SegmentUploaded:
    """A segment is in the bucket."""

    entry: Entry


@dataclass(frozen=True, slots=True)
class RangeUploaded:
    """A range is in the bucket. `compaction` describes the local log at the moment when the range was selected."""

    effect: UploadRange
    entry: Entry
    compaction: Compaction


@dataclass(frozen=True, slots=True)
class PageStored:
    """A page is in the bucket."""

    page: PageRef


@dataclass(frozen=True, slots=True)
class Deleted:
    """Objects were deleted."""

    names: tuple[Name, ...]


@dataclass(frozen=True, slots=True)
class NotFound:
    """There is no such object."""

    effect: ReadManifest | ReadPage


@dataclass(frozen=True, slots=True)
class Damaged:
    """An object is corrupt or, if `is_newer`, has a newer format version."""

    effect: ReadManifest | ReadPage
    problem: str
    is_newer: bool = False


@dataclass(frozen=True, slots=True)
class Failed:
    """The bucket is unavailable or returned an error. The outcome of a write is unknown."""

    effect: Effect


type Event = (
    LogChanged
    | RaiseLogStart
    | PageNeeded
    | ScrubDue
    | RewriteDue
    | RepairDue
    | Repaired
    | MetadataLost
    | ManifestRebuilt
    | Stored
    | Listed
    | ManifestRead
    | PageRead
    | SegmentUploaded
    | RangeUploaded
    | PageStored
    | Deleted
    | NotFound
    | Damaged
    | Failed
)
