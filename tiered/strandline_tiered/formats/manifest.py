"""The manifest, which tells readers which segment objects hold the records of a partition. This module does no I/O.

A listing of the bucket cannot tell them, because it also shows duplicates from retried uploads and objects that await
deletion. The leader therefore writes a new, immutable manifest after each change. `protocol.machine` decides when, and
`manifest_format` defines the bytes.

An *entry* describes the records [start, end) of one segment object. To keep the manifest small, the leader *spills* old
entries into pages, which are separate objects, and keeps only a reference to each page. Entries and page references
are the manifest's *parts*:

    | entry | entry | page of 512 entries | page of 512 entries | entry | entry |
        ^ log start                                                  end offset ^

Parts ascend and are contiguous, except for gaps below the log start. The next upload begins at the manifest's end offset
or at the log start, whichever is higher (`upload_from`).

Replicas need not roll their segments at the same offsets. If the manifest ends at 150 and a new leader has the segment
[100, 200), it uploads the whole segment, and *clips* the entry to [150, 200).

A manifest changes only through `apply(manifest, event)`. `Uploaded`, `Replaced`, `Mended`, `Spilled` and `Unspilled`
record completed bucket operations. The other events define what readers will see in the next manifest. Parts below the
log start are invisible to readers, but remain until `EntriesRemoved`.

`remote_retention` expires entries oldest first and stops at the first part that must be kept. It counts the manifest's
parts and the local bytes after its end offset. Pending, failed and unpublished uploads are not counted (KAFKA-17062).
Clients set the timestamps, so a future or missing timestamp delays deletion.

Timestamps are Unix milliseconds, or -1 if no record has one.

Source: Kafka `RemoteLogManager.RLMExpirationTask`, KIP-405.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.epochs import History, check_history, extended, without_before
from strandline_tiered.formats.keys import ManifestName, PageName, PartitionKeys, SegmentName

PAGE_ENTRIES = 512
"""Number of entries in a page."""
TAIL_ENTRIES = 1024
"""A leader spills a page when more than this many entries follow the last page."""
NO_TIMESTAMP = -1

UNLIMITED = -1
"""The value of a retention setting that imposes no limit, as in Kafka."""


@dataclass(frozen=True, slots=True)
class Entry:
    """The records [start_offset, end_offset), which are stored in the segment object `name`."""

    start_offset: int
    end_offset: int
    name: SegmentName
    object_bytes: int
    """The size of the whole object."""
    log_bytes: int
    """The size of the record batches at the beginning of the object. The indexes and the footer follow them."""
    start_position: int
    """The position in the object of a batch at or shortly before the entry's first record."""
    base_timestamp: int
    """The first timestamp of the whole segment, even if the entry is clipped."""
    max_timestamp: int
    """The largest timestamp of the whole segment, even if the entry is clipped."""
    has_aborted_transactions: bool = False
    """Whether the segment's transaction index is not empty."""
    origin: str = ""
    """Empty if this partition owns the object, and otherwise the key prefix of the partition that does.

    Restored clusters and clones refer to the objects of their source in this way, and never delete them.
    """

    def __post_init__(self) -> None:
        if not 0 <= self.name.base_offset <= self.start_offset < self.end_offset:
            raise ValueError(f"invalid entry [{self.start_offset}, {self.end_offset}) for {self.name}")
        if not 0 <= self.start_position < self.log_bytes <= self.object_bytes:
            raise ValueError(f"{self.name}: position {self.start_position} of {self.log_bytes} bytes")

    @property
    def size(self) -> int:
        """The number of log bytes that the entry covers."""
        return self.log_bytes - self.start_position

    def clipped(self, start_offset: int) -> Entry:
        """Return the entry without the records below `start_offset`.

        The object is unchanged. `start_position` stays valid, because it only has to be at or before the first record.
        """
        return replace(self, start_offset=max(start_offset, self.start_offset))

    def key(self, keys: PartitionKeys) -> str:
        """Return the object's key in the bucket."""
        return f"{self.origin}{self.name}" if self.origin else keys.key(self.name)


@dataclass(frozen=True, slots=True)
class PageRef:
    """A reference to a page of `count` entries that cover [start_offset, end_offset).

    The reference repeats the totals of its entries, so that retention and lookups can often skip the page without
    reading it. `size` and `object_bytes` are sums over the entries, and `max_timestamp` is their maximum. `page_bytes`
    and `checksum` (CRC-32C) describe the page object itself. `origin` has the same meaning as in `Entry`.
    """

    start_offset: int
    end_offset: int
    name: PageName
    count: int
    size: int
    object_bytes: int
    max_timestamp: int
    page_bytes: int
    checksum: int
    origin: str = ""

    def __post_init__(self) -> None:
        if not 0 <= self.start_offset < self.end_offset or self.name.start_offset != self.start_offset:
            raise ValueError(f"invalid range [{self.start_offset}, {self.end_offset}) for {self.name}")
        if min(self.count, self.size, self.object_bytes, self.page_bytes) <= 0:
            raise ValueError(f"{self.name}: the page is empty")

    def holds(self, entries: Sequence[Entry]) -> bool:
        """Whether the entries match this page's range and totals."""
        return bool(entries) and _totals_of(entries) == _PageTotals(
            self.start_offset,
            self.end_offset,
            self.count,
            self.size,
            self.object_bytes,
            self.max_timestamp,
        )

    def key(self, keys: PartitionKeys) -> str:
        """Return the page's key in the bucket."""
        return f"{self.origin}{self.name}" if self.origin else keys.key(self.name)


type Part = Entry | PageRef


@dataclass(frozen=True, slots=True)
class Manifest:
    """One version of the list of a partition's data in the bucket."""

    topic_id: UUID
    partition: int
    name: ManifestName
    """The leader epoch and sequence under which the manifest is written. It is (0, 0) in an `empty_manifest`."""
    log_start: int
    """The first offset that readers may see. It can exceed `end_offset` if records were deleted before their upload."""
    end_offset: int
    """The offset after the last uploaded record."""
    high_watermark: int
    """The leader's high watermark when it wrote the manifest."""
    written_at_ms: int
    epochs: History = ()
    """The leader epochs of the records below `end_offset`. A new leader compares its log with them."""
    parts: tuple[Part, ...] = ()
    compacted: bool = False
    """Whether the topic is compacted. Replicas then keep the whole log, and the bucket has only a copy.

    See docs/design/tiering.md#compacted-topics.
    """
    copied_at_ms: int = 0
    """When a leader last uploaded the copy of a compacted log in full, or 0."""

    @property
    def upload_from(self) -> int:
        """The offset at which the next entry must start."""
        return max(self.end_offset, self.log_start)

    @property
    def entries(self) -> tuple[Entry, ...]:
        """The entries that are not in pages."""
        return tuple(part for part in self.parts if isinstance(part, Entry))

    @property
    def size(self) -> int:
        """The log bytes of all parts, including those below the log start."""
        return sum(part.size for part in self.parts)

    @property
    def object_bytes(self) -> int:
        """The size of all referenced objects, which determines the storage cost."""
        segment_bytes = sum(part.object_bytes for part in self.parts)
        page_bytes = sum(part.page_bytes for part in self.parts if isinstance(part, PageRef))
        return segment_bytes + page_bytes

    @property
    def entry_count(self) -> int:
        """The number of entries, including those in pages."""
        return sum(part.count if isinstance(part, PageRef) else 1 for part in self.parts)

    def find(self, offset: int) -> Part | None:
        """Return the entry that contains `offset`, or the page to load and search with `find_in`.

        Return None below the log start, at or above the end offset, and in a gap.
        """
        return find_in(self.parts, offset) if offset >= self.log_start else None

    def find_timestamp(self, timestamp: int, from_offset: int = 0) -> Part | None:
        """Return the first part that ends above `from_offset` and may hold a record at or after `timestamp` (ms).

        The part may have no such record, because `max_timestamp` also covers clipped records. The caller then retries
        with the part's end offset as `from_offset`.
        """
        floor = max(from_offset, self.log_start)
        for part in self.parts:
            if part.end_offset > floor and part.max_timestamp >= timestamp:
                return part
        return None

    def first_from(self, offset: int) -> Part | None:
        """Return the first part that ends above both `offset` and the log start. A scan continues there."""
        floor = max(offset, self.log_start)
        after = bisect_right(self.parts, floor, key=lambda part: part.end_offset)
        return self.parts[after] if after < len(self.parts) else None


def find_in[PartT: (Entry, Part)](parts: tuple[PartT, ...], offset: int) -> PartT | None:
    """Return the manifest part or page entry that contains `offset`."""
    after = bisect_right(parts, offset, key=lambda part: part.start_offset)
    candidate = parts[after - 1] if after else None
    return candidate if candidate is not None and offset < candidate.end_offset else None


def empty_manifest(topic_id: UUID, partition: int, log_start: int) -> Manifest:
    """Return the unwritten manifest of a partition that has nothing in the bucket."""
    return Manifest(
        topic_id,
        partition,
        ManifestName(0, 0),
        log_start=log_start,
        end_offset=log_start,
        high_watermark=log_start,
        written_at_ms=0,
    )


def page_ref(entries: Sequence[Entry], name: PageName, page_bytes: int, checksum: int) -> PageRef:
    """Return the reference to a page of these entries. Raises ValueError if there are none."""
    if not entries:
        raise ValueError("the page has no entries")
    start, end, count, size, object_bytes, max_timestamp = _totals_of(entries)
    return PageRef(start, end, name, count, size, object_bytes, max_timestamp, page_bytes, checksum)


class _PageTotals(NamedTuple):
    """The fields of a `PageRef` that follow from its entries."""

    start_offset: int
    end_offset: int
    entry_count: int
    size: int
    object_bytes: int
    max_timestamp: int


def _totals_of(entries: Sequence[Entry]) -> _PageTotals:
    return _PageTotals(
        entries[0].start_offset,
        entries[-1].end_offset,
        len(entries),
        sum(entry.size for entry in entries),
        sum(entry.object_bytes for entry in entries),
        max(entry.max_timestamp for entry in entries),
    )


def check(manifest: Manifest) -> None:
    """Raise ValueError if the manifest is inconsistent."""
    if min(manifest.log_start, manifest.end_offset, manifest.partition) < 0:
        raise ValueError("an offset or the partition is negative")
    check_history(manifest.epochs)
    if manifest.epochs and manifest.epochs[-1].start_offset >= manifest.end_offset:
        raise ValueError(f"epochs reach beyond the end, {manifest.end_offset}")
    check_sequence(manifest.parts, manifest.log_start)
    if manifest.parts and manifest.parts[-1].end_offset != manifest.end_offset:
        raise ValueError(
            f"parts end at {manifest.parts[-1].end_offset}, the manifest at {manifest.end_offset}"
        )
    if manifest.high_watermark < manifest.end_offset:
        raise ValueError(
            f"the high watermark {manifest.high_watermark} lies below the end {manifest.end_offset}"
        )


def check_sequence(parts: Sequence[Part], log_start: int) -> None:
    """Raise ValueError if the parts overlap, are out of order, or leave a gap above the log start."""
    for before, part in pairwise(parts):
        if before.end_offset == part.start_offset:
            continue
        is_gap_below_log_start = before.end_offset < part.start_offset <= log_start
        if not is_gap_below_log_start:
            raise ValueError(f"{part.name} begins at {part.start_offset}, after {before.end_offset}")


@dataclass(frozen=True, slots=True)
class Uploaded:
    """A segment was uploaded. The manifest adopts the leader's `epochs` up to the segment's end offset."""

    entry: Entry
    epochs: History = ()


@dataclass(frozen=True, slots=True)
class Replaced:
    """Newly uploaded `entries` of a compacted log replace all parts that end above the first entry's start offset.

    The manifest adopts the leader's `epochs` up to the new end offset. If the entries hold the leader's whole log,
    `whole_at_ms` is the current time, and becomes `Manifest.copied_at_ms`. Otherwise it is None.
    """

    entries: tuple[Entry, ...]
    epochs: History = ()
    whole_at_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Mended:
    """A repair or a merge has stored `parts` in place of the adjacent parts `old`.

    The new parts hold the same records, but may omit those below the log start.
    """

    old: tuple[Part, ...]
    parts: tuple[Part, ...]


@dataclass(frozen=True, slots=True)
class PolicyChanged:
    """The topic's cleanup policy has gained or lost `compact`."""

    compacted: bool


@dataclass(frozen=True, slots=True)
class LogStartRaised:
    """Hides the records below `log_start` from readers. The log start never decreases, so a lower value is ignored."""

    log_start: int


@dataclass(frozen=True, slots=True)
class EntriesRemoved:
    """Removes the entries that end at or below the log start, up to the first page."""


@dataclass(frozen=True, slots=True)
class PageRemoved:
    """Removes the first part, which is a page that ends at or below the log start."""


@dataclass(frozen=True, slots=True)
class Spilled:
    """A page was stored. Its reference replaces the `page.count` entries that it contains."""

    page: PageRef


@dataclass(frozen=True, slots=True)
class Unspilled:
    """Retention reached the first part, which is a page. The page's entries replace its reference."""

    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Stamped:
    """Sets the name, high watermark and time of a manifest that is about to be written. The time is informational."""

    name: ManifestName
    high_watermark: int
    now_ms: int


type Event = (
    Uploaded
    | Replaced
    | Mended
    | PolicyChanged
    | LogStartRaised
    | EntriesRemoved
    | PageRemoved
    | Spilled
    | Unspilled
    | Stamped
)


def apply(manifest: Manifest, event: Event) -> Manifest:
    """Return the manifest after an event.

    Raises ValueError if an entry leaves a gap or overlaps, if a page does not match its entries, or if the new name is
    not greater than the old one.
    """
    match event:
        case Uploaded():
            return _uploaded(manifest, event)
        case Replaced():
            return _replaced(manifest, event)
        case Mended():
            return _mended(manifest, event)
        case PolicyChanged(compacted):
            return replace(manifest, compacted=compacted, copied_at_ms=0)
        case LogStartRaised(log_start):
            return replace(manifest, log_start=max(manifest.log_start, log_start))
        case EntriesRemoved():
            rest = manifest.parts[len(removable(manifest)) :]
            return replace(manifest, parts=rest, epochs=without_before(manifest.epochs, manifest.log_start))
        case PageRemoved():
            if manifest.parts[0].end_offset > manifest.log_start:
                raise ValueError(f"{manifest.parts[0].name} has retained records")
            return replace(manifest, parts=manifest.parts[1:])
        case Spilled(page):
            first = _position_of(manifest, page.start_offset)
            after = first + page.count
            if not page.holds(_trailing_entries(manifest.parts[first:after])):
                raise ValueError(f"{page.name} does not hold the {page.count} entries that it replaces")
            return replace(manifest, parts=(*manifest.parts[:first], page, *manifest.parts[after:]))
        case Unspilled(entries):
            if not manifest.parts or not _is_page_of(manifest.parts[0], entries):
                raise ValueError("these are not the entries of the first page")
            return replace(manifest, parts=(*entries, *manifest.parts[1:]))
        case Stamped(name, high_watermark, now_ms):
            if name <= manifest.name:
                raise ValueError(f"{name} is not greater than {manifest.name}")
            high_watermark = max(high_watermark, manifest.end_offset)
            return replace(manifest, name=name, high_watermark=high_watermark, written_at_ms=now_ms)


def _uploaded(manifest: Manifest, event: Uploaded) -> Manifest:
    entry = event.entry
    if entry.start_offset != manifest.upload_from:
        raise ValueError(f"{entry.name} begins at {entry.start_offset}, not at {manifest.upload_from}")
    return replace(
        manifest,
        parts=(*manifest.parts, entry),
        end_offset=entry.end_offset,
        epochs=extended(manifest.epochs, event.epochs, entry.end_offset),
    )


def _replaced(manifest: Manifest, event: Replaced) -> Manifest:
    start, end = event.entries[0].start_offset, event.entries[-1].end_offset
    kept = manifest.parts[: len(manifest.parts) - len(parts_above(manifest, start))]
    if end < manifest.end_offset or (not kept and start > manifest.log_start):
        raise ValueError(f"[{start}, {end}) omits records of {manifest.name}")
    check_sequence((*kept[-1:], *event.entries), manifest.log_start)
    copied_at_ms = manifest.copied_at_ms
    if manifest.compacted and event.whole_at_ms is not None:
        copied_at_ms = event.whole_at_ms
    return replace(
        manifest,
        parts=(*kept, *event.entries),
        end_offset=end,
        epochs=extended(manifest.epochs, event.epochs, end),
        copied_at_ms=copied_at_ms,
    )


def _mended(manifest: Manifest, event: Mended) -> Manifest:
    old, new = event.old, event.parts
    if not has_parts(manifest, old):
        raise ValueError(f"{manifest.name} lacks some of the {len(old)} parts from {old[0].name} on")
    # The new parts may omit the records below the log start.
    latest_start = max(old[0].start_offset, manifest.log_start)
    if not old[0].start_offset <= new[0].start_offset <= latest_start:
        raise ValueError(f"{new[0].name} does not begin where {old[0].name} does")
    if new[-1].end_offset != old[-1].end_offset:
        raise ValueError(f"{new[-1].name} does not end where {old[-1].name} does")
    check_sequence(new, manifest.log_start)
    index = _position_of(manifest, old[0].start_offset)
    return replace(manifest, parts=(*manifest.parts[:index], *new, *manifest.parts[index + len(old) :]))


def has_parts(manifest: Manifest, parts: tuple[Part, ...]) -> bool:
    """Return whether the manifest lists exactly these parts in a row."""
    index = _position_of(manifest, parts[0].start_offset)
    return manifest.parts[index : index + len(parts)] == parts


def parts_above(manifest: Manifest, offset: int) -> tuple[Part, ...]:
    """Return the parts that end above `offset`, which a replacement from that offset removes."""
    return manifest.parts[bisect_right(manifest.parts, offset, key=lambda part: part.end_offset) :]


def removable(manifest: Manifest) -> tuple[Entry, ...]:
    """Return the entries that `EntriesRemoved` would remove."""
    removed: list[Entry] = []
    for part in manifest.parts:
        if isinstance(part, PageRef) or part.end_offset > manifest.log_start:
            break
        removed.append(part)
    return tuple(removed)


def spillable(manifest: Manifest, tail: int = TAIL_ENTRIES, count: int = PAGE_ENTRIES) -> tuple[Entry, ...]:
    """Return the entries that should move into the next page, or an empty tuple if the manifest is still small.

    Pages limit the size of the manifest, which is written in full after every change. Once more than `tail` entries
    follow the last page, the oldest `count` of them form a new page.

    If there is no page yet, the first `count` entries are exempt and are not counted. Retention reaches them next, and
    would only have to load their page again.
    """
    candidates = _trailing_entries(manifest.parts)
    if not any(isinstance(part, PageRef) for part in manifest.parts):
        candidates = candidates[count:]
    return candidates[:count] if len(candidates) > tail else ()


def _trailing_entries(parts: tuple[Part, ...]) -> tuple[Entry, ...]:
    """Return the entries after the last page."""
    entries: list[Entry] = []
    for part in reversed(parts):
        if isinstance(part, PageRef):
            break
        entries.append(part)
    return tuple(reversed(entries))


def _position_of(manifest: Manifest, start_offset: int) -> int:
    """Return the index of the first part that begins at or after `start_offset`."""
    return bisect_left(manifest.parts, start_offset, key=lambda part: part.start_offset)


def _is_page_of(part: Part, entries: tuple[Entry, ...]) -> bool:
    return isinstance(part, PageRef) and part.holds(entries)


@dataclass(frozen=True, slots=True)
class Policy:
    """A topic's retention limits. They apply to the whole log, whether its records are in the bucket or on the brokers."""

    retention_ms: int = UNLIMITED
    retention_bytes: int = UNLIMITED


class RemotePlan(NamedTuple):
    """The log start to request, and the page that must be loaded before retention can proceed, if any."""

    log_start: int
    needs_page: PageRef | None = None


def remote_retention(
    manifest: Manifest,
    local_only_bytes: int,
    now_ms: int,
    policy: Policy,
    newest_ms: Callable[[Part], int] = lambda part: part.max_timestamp,
) -> RemotePlan:
    """Decide which parts of a manifest have expired.

    `local_only_bytes` is the size of the local log after the manifest's end offset. It counts toward the size limit, but
    this function never expires it. `newest_ms` returns the time from which a part ages, or -1 if it is unknown.
    """
    log_start = manifest.log_start
    parts = [part for part in manifest.parts if part.end_offset > log_start]
    has_size_limit = policy.retention_bytes >= 0
    # How far the log exceeds the size limit. A part expires by size only if the log still reaches the limit without it.
    excess_bytes = 0
    if has_size_limit:
        excess_bytes = sum(part.size for part in parts) + local_only_bytes - policy.retention_bytes
    for part in parts:
        exceeds_size = has_size_limit and excess_bytes >= part.size
        if exceeds_size or _is_old(newest_ms(part), now_ms, policy.retention_ms):
            excess_bytes -= part.size
            log_start = part.end_offset
            continue
        # This part must be kept. If it is a page, its first entries may still have expired, which only they can show.
        may_hold_expired_entries = excess_bytes > 0 or policy.retention_ms >= 0
        if isinstance(part, PageRef) and part is manifest.parts[0] and may_hold_expired_entries:
            return RemotePlan(log_start, needs_page=part)
        break
    return RemotePlan(log_start)


def _is_old(newest_ms: int, now_ms: int, retention_ms: int) -> bool:
    if retention_ms < 0 or newest_ms == NO_TIMESTAMP:
        return False
    return now_ms - newest_ms > retention_ms
