"""A leader with a model of its local log and its bucket, for tests of the tiering protocol."""

from dataclasses import dataclass, field, replace
from uuid import UUID

from tests.harness.tiered.manifest_support import NOW_MS, TOPIC_ID

from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, SegmentName
from strandline_tiered.formats.manifest import PAGE_ENTRIES, TAIL_ENTRIES, Entry, Manifest, PageRef
from strandline_tiered.formats.manifest_format import load_page, make_page
from strandline_tiered.protocol.machine import ArchiverState, Context, LocalLog, begin, step
from strandline_tiered.protocol.messages import (
    CheckSuccessor,
    Delete,
    Deleted,
    Effect,
    Event,
    ListAll,
    Listed,
    ListManifests,
    LogChanged,
    ManifestRead,
    NotFound,
    PageRead,
    PageStored,
    PutClaim,
    PutManifest,
    PutPage,
    RangeUploaded,
    ReadManifest,
    ReadPage,
    SealedSegment,
    SegmentUploaded,
    Stored,
    Upload,
    UploadRange,
)

type Pairs = tuple[tuple[int, int], ...]


def log_of(
    end: int,
    *,
    start: int = 0,
    log_start: int = 0,
    size: int = 10,
    epochs: tuple[tuple[int, int], ...] = ((1, 0),),
) -> LocalLog:
    """Return a fully committed log with sealed segments of `size` records. The remainder is the active segment."""
    sealed = tuple(SealedSegment(base, base + size) for base in range(start, end - size + 1, size))
    return LocalLog(log_start, start, end, end, end, tuple(EpochStart(*pair) for pair in epochs), sealed)


@dataclass
class Leader:
    """One term of leadership, with its requested effects and its bucket."""

    epoch: int = 5
    may_write: bool = True
    recovering: bool = False
    local: LocalLog = field(default_factory=lambda: log_of(0))
    bucket: dict[Name, object] = field(default_factory=dict)
    asked: list[Effect] = field(default_factory=list)
    done: list[Effect] = field(default_factory=list)
    max_uploads: int = 2
    uploads: int = 0
    tail_entries: int = TAIL_ENTRIES
    page_entries: int = PAGE_ENTRIES

    def __post_init__(self) -> None:
        self.state: ArchiverState
        self.state, effects = begin(
            TOPIC_ID, 3, self.epoch, may_write=self.may_write, recovering=self.recovering
        )
        self.asked += effects

    def hear(self, event: Event) -> None:
        """Run one step of the protocol, and queue the requested effects in `asked`."""
        context = Context(self.local, NOW_MS, self.max_uploads, self.tail_entries, self.page_entries)
        self.state, effects = step(self.state, event, context)
        self.asked += effects

    def grow(self, end: int) -> None:
        """Extend the log to `end` and notify the leader."""
        grown = log_of(end, start=self.local.start_offset, log_start=self.local.log_start)
        self.local = replace(grown, epochs=self.local.epochs)
        self.hear(LogChanged())

    def take[E: Effect](self, kind: type[E]) -> E:
        """Remove the first effect of this kind from `asked` and return it."""
        found = next(effect for effect in self.asked if isinstance(effect, kind))
        self.asked.remove(found)
        return found

    def waits_for(self, kind: type[Effect]) -> bool:
        return any(isinstance(effect, kind) for effect in self.asked)

    def answer(self, kind: type[Effect]) -> None:
        """Execute the first effect of this kind."""
        self.carry_out(self.take(kind))

    def run(self) -> None:
        """Execute the requested effects until none is left."""
        while self.asked:
            self.carry_out(self.asked.pop(0))

    def carry_out(self, effect: Effect) -> None:
        self.done.append(effect)
        event = self._event(effect)
        if event is not None:
            self.hear(event)

    def _event(self, effect: Effect) -> Event | None:
        match effect:
            case PutClaim(own):
                self.bucket[own] = b""
                return Stored(effect)
            case PutManifest(manifest):
                assert manifest.name not in self.bucket
                self.bucket[manifest.name] = manifest
                return Stored(effect)
            case ListManifests():
                names = [name for name in self.bucket if isinstance(name, ManifestName | ClaimName)]
                return Listed(effect, tuple(names))
            case CheckSuccessor():
                names = [name for name in self.bucket if isinstance(name, ManifestName | ClaimName)]
                return Listed(effect, tuple(name for name in names if name.leader_epoch > self.epoch))
            case ListAll():
                return Listed(effect, tuple(self.bucket), self._paged())
            case ReadManifest(manifest_name):
                found = self.bucket.get(manifest_name)
                return ManifestRead(manifest_name, found) if isinstance(found, Manifest) else NotFound(effect)
            case Upload():
                return self.uploaded(effect)
            case UploadRange(start):
                whole = self.uploaded(Upload(start, SealedSegment(start, start // 10 * 10 + 10)))
                return RangeUploaded(effect, whole.entry, self.local.compaction)
            case PutPage(entries):
                page, data = make_page(entries, self.epoch, UUID(int=len(self.done)))
                self.bucket[page.name] = data
                return PageStored(page)
            case ReadPage(page):
                stored = self.bucket.get(page.name)
                return (
                    PageRead(page, load_page(page, stored)) if isinstance(stored, bytes) else NotFound(effect)
                )
            case Delete(names):
                for gone in names:
                    self.bucket.pop(gone, None)
                return Deleted(names)
            case _:
                return None

    def _paged(self) -> frozenset[Name]:
        names: set[Name] = set()
        for part in self.truth.parts:
            if isinstance(part, PageRef) and isinstance(stored := self.bucket.get(part.name), bytes):
                names.update((part.name, *(entry.name for entry in load_page(part, stored))))
        return frozenset(names)

    def uploaded(self, effect: Upload) -> SegmentUploaded:
        """Execute an upload."""
        self.uploads += 1
        segment = effect.segment
        name = SegmentName(segment.base_offset, self.epoch, UUID(int=self.uploads))
        size = 10 * (segment.end_offset - segment.base_offset)
        position = 10 * (effect.start_offset - segment.base_offset)
        entry = Entry(effect.start_offset, segment.end_offset, name, size + 5, size, position, NOW_MS, NOW_MS)
        self.bucket[name] = segment
        return SegmentUploaded(entry)

    @property
    def truth(self) -> Manifest:
        """The highest manifest in the bucket."""
        name = max(name for name in self.bucket if isinstance(name, ManifestName))
        manifest = self.bucket[name]
        assert isinstance(manifest, Manifest)
        return manifest

    def spans(self) -> list[tuple[int, int]]:
        return [(part.start_offset, part.end_offset) for part in self.truth.parts]


def successor(leader: Leader, **more: object) -> Leader:
    """The next leader, with the same bucket and log."""
    return replace(leader, epoch=leader.epoch + 1, asked=[], done=[], **more)  # type: ignore[arg-type]
