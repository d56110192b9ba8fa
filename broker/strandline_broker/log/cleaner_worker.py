"""The part of a cleaning that takes long: reading everything, and writing what stays into new segments.

`InlineWorker` does it in the calling thread. A broker gives it to a process of its own (`ChildWorker`), because Python
code that computes in a second thread would make every request on the event loop wait for the interpreter lock.

Input are sealed segments, which nobody writes to; output are files named `.cleaned`, which nobody reads. So nothing here
needs to know whether the log is still there. First `build` reads the dirty part and notes the last offset of every key,
then `write` copies one group of segments after the other into a new one, without the records that a later one of their
key replaces.

Records of aborted transactions go, those of committed ones are treated as any other. A marker stays as long as a batch of
its transaction does, and then for `delete.retention.ms` more, as a tombstone would: a reader may have seen records and not
yet the marker. Tombstones and markers also stay from `Job.removable_below` on, because a replica may still need them.

Memory: one entry of the offset map takes up to `ENTRY_BYTES`: a key of at most 31 bytes as it is, else its digest of 32
bytes (80), an offset (32) and its part of the table while that grows (90). A full map ends the cleaned part early, as in
Kafka, and the next cleaning goes on from there. On top come one chunk of input, or one batch if that is larger, and its
decompressed records.

The child lives for one cleaning, at the lowest priority, and gives its memory back by ending. It runs `python -m` of this
module, reads requests from standard input and answers on standard output, one JSON object per line: `{"build": job}`,
then `{"write": sources}` for each group. An answer is `{"result": ...}` or `{"error": kind, ...}`, both with the
processor seconds used so far. It ends with its input, and when its parent is gone it ends by itself.

Source: Kafka `Cleaner` (LogCleaner.scala), `SkimpyOffsetMap`, `Throttler`.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Protocol

from strandline_broker.errors import DecodeError
from strandline_broker.log.cleaner_records import (
    Selection,
    empty_batch,
    index_keys,
    rewrite_batch,
    select_records,
)
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.files import FileCache
from strandline_broker.log.names import (
    CLEANED_SUFFIX,
    LOG_SUFFIX,
    SEGMENT_SUFFIXES,
    TXN_INDEX_SUFFIX,
    file_name,
)
from strandline_broker.log.scan import CorruptBatch, check_header
from strandline_broker.log.segment import MAX_POSITION, MAX_RELATIVE_OFFSET, Batch, Segment
from strandline_broker.log.transactions import AbortedTransaction, decode_aborted
from strandline_broker.seams.disk import DiskError
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.wire.batch import HEADER_SIZE, BatchHeader, crc_ok, read_header
from strandline_broker.wire.compression import decompress

if TYPE_CHECKING:
    from typing import TextIO

    from strandline_broker.seams.disk import Disk, File

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SourceSegment:
    """A sealed segment as the cleaner reads it: nobody writes to the file any more."""

    path: str
    base_offset: int
    next_offset: int
    """Base offset of the segment behind it."""
    size: int


@dataclass(frozen=True, slots=True)
class Group:
    """Consecutive segments that one takes the place of."""

    sources: tuple[SourceSegment, ...]

    @property
    def base_offset(self) -> int:
        """Base offset of all of them and of their replacement."""
        return self.sources[0].base_offset

    @property
    def next_offset(self) -> int:
        """Base offset of the segment behind them."""
        return self.sources[-1].next_offset


MAX_GROUP_SEGMENTS = 64
"""Segments replaced by one: the event loop renames the files of a whole group at once."""
_TIME_INDEX_ENTRY_BYTES = 12


def group_sources(sources: Sequence[SourceSegment], end_offset: int, config: LogConfig) -> list[Group]:
    """Put the segments below `end_offset` into groups, each small enough for one segment and its indexes.

    What an index may take is estimated from the bytes, so that no index need be opened.
    """
    max_size = min(config.segment_bytes, MAX_POSITION)
    groups: list[list[SourceSegment]] = []
    size = 0
    for source in sources:
        if source.base_offset >= end_offset:
            break
        group = groups[-1] if groups else None
        if (
            group is None
            or len(group) >= MAX_GROUP_SEGMENTS
            or size + source.size > max_size
            or _index_bytes(size + source.size, config) > config.segment_index_bytes
            or source.next_offset - 1 - group[0].base_offset > MAX_RELATIVE_OFFSET
        ):
            groups.append([source])
            size = source.size
        else:
            group.append(source)
            size += source.size
    return [Group(tuple(group)) for group in groups]


def _index_bytes(size: int, config: LogConfig) -> int:
    """Return what the larger index of a segment of `size` bytes takes at most."""
    return (size // max(config.index_interval_bytes, HEADER_SIZE) + 2) * _TIME_INDEX_ENTRY_BYTES


ENTRY_BYTES = 208
DEFAULT_DEDUPE_BUFFER_BYTES = 128 << 20
DEFAULT_IO_BUFFER_BYTES = 512 << 10


@dataclass(frozen=True, slots=True)
class Job:
    """All that is to be known of a log to clean it."""

    directory: str
    sources: tuple[SourceSegment, ...]
    first_dirty_offset: int
    now_ms: int
    segment_bytes: int
    segment_index_bytes: int
    index_interval_bytes: int
    delete_retention_ms: int
    last_batches: dict[int, tuple[int, int]]
    """Active producers: (offset of the last record, -1 for a marker, and epoch)."""
    aborted_later: tuple[AbortedTransaction, ...] = ()
    """Aborted transactions that begin in the sources and have their markers behind them."""
    epoch_starts: Sequence[int] = ()
    """Offsets at which leader epochs begin. Their batches stay, because a new replica learns the epochs from them."""
    dedupe_buffer_bytes: int = DEFAULT_DEDUPE_BUFFER_BYTES
    io_buffer_bytes: int = DEFAULT_IO_BUFFER_BYTES
    max_bytes_per_second: int = 0
    """Limit of what is read and written together, 0 for none."""
    high_watermark: int = 0
    """The markers that decide which records of the sources are aborted lie below this offset."""
    removable_below: int = LONG_MAX
    """Expired tombstones and markers are removed only below this offset."""

    def log_config(self) -> LogConfig:
        """Return what a segment needs to know."""
        return LogConfig(
            segment_bytes=self.segment_bytes,
            segment_index_bytes=self.segment_index_bytes,
            index_interval_bytes=self.index_interval_bytes,
        )


@dataclass(frozen=True, slots=True)
class Mapped:
    """The offset map is built: records below `end_offset` are in it."""

    end_offset: int
    bytes_read: int
    keys: int
    full: bool


@dataclass(slots=True)
class Cleaned:
    """A replacement is written and synced. Not `changed`: it would hold what its only source holds."""

    size: int = 0
    changed: bool = False
    bytes_read: int = 0
    records_read: int = 0
    records_kept: int = 0
    records_without_key: int = 0
    removed_below: int = 0
    """The offset after the last batch that may have lost a tombstone or marker; 0 if none did."""
    removals_deferred: int = 0
    """Batches whose expired tombstones or marker stay because of `Job.removable_below`."""


class Worker(Protocol):
    """Does the work of one cleaning, called from one thread; only `cancel` may come from another."""

    def build(self, job: Job) -> Mapped:
        """Read the dirty part. Raises CorruptBatch, DecodeError, OSError, CleaningAborted."""
        ...

    def write(self, group: Group) -> Cleaned:
        """Write and sync the replacement of a group, named `.cleaned`. Raises as `build`; then nothing is left."""
        ...

    def cancel(self) -> None:
        """Let the running call end soon."""
        ...

    def close(self) -> None:
        """Give back the memory."""
        ...


class CleaningAborted(Exception):  # noqa: N818 # not an error: somebody wanted it
    """The log was truncated, closed or deleted meanwhile, or the broker stops."""


class Outcomes:
    """Which batches belong to aborted transactions, for who reads all batches of a log in order."""

    __slots__ = ("_aborted", "_coming", "_with_batches")

    def __init__(self, aborted: Iterable[AbortedTransaction], start_offset: int) -> None:
        """`aborted` overlap the batches from `start_offset` on."""
        left = [one for one in aborted if one.last_offset >= start_offset]
        # The next one is the last.
        self._coming = sorted(left, key=lambda one: one.first_offset, reverse=True)
        self._aborted: dict[int, AbortedTransaction] = {}
        self._with_batches: set[int] = set()

    def _advance(self, offset: int) -> None:
        while self._coming and self._coming[-1].first_offset <= offset:
            one = self._coming.pop()
            self._aborted[one.producer_id] = one

    def is_aborted(self, header: BatchHeader) -> bool:
        """Say whether the records of the next batch were aborted."""
        if not header.is_transactional:
            return False
        self._advance(header.last_offset)
        self._with_batches.add(header.producer_id)
        return header.producer_id in self._aborted

    def end(self, marker: BatchHeader) -> tuple[bool, AbortedTransaction | None]:
        """Return whether there were batches of the transaction that the next batch ends, and the transaction if aborted."""
        self._advance(marker.last_offset)
        had_batches = marker.producer_id in self._with_batches
        self._with_batches.discard(marker.producer_id)
        return had_batches, self._aborted.pop(marker.producer_id, None)


_OPEN_FILES = 8


class InlineWorker:
    """Does the work where it is called."""

    def __init__(
        self,
        disk: Disk,
        *,
        check: Callable[[], None] | None = None,
        monotonic: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """`check` is called for every chunk and may raise to end the work."""
        self._disk = disk
        self._check = check
        self._monotonic = monotonic
        self._sleep = sleep
        self._cancelled = False
        self._latest: dict[bytes, int] = {}
        self._mapped_end = 0

    def cancel(self) -> None:
        """Let the running call end soon."""
        self._cancelled = True

    def close(self) -> None:
        """Give back the memory."""
        self._latest = {}

    def _progress(self, byte_count: int) -> None:
        if self._check is not None:
            self._check()
        if self._cancelled:
            raise CleaningAborted
        self._throttle.account(byte_count)

    # -- the offset map --------------------------------------------------------------------------------------

    def build(self, job: Job) -> Mapped:
        """Read the dirty part and note the last offset of every key."""
        self._job = job
        self._throttle = Throttle(job.max_bytes_per_second, self._monotonic, self._sleep)
        self._latest = {}
        max_keys = max(1, job.dedupe_buffer_bytes // ENTRY_BYTES)
        self._mapped_end = job.first_dirty_offset
        aborted = [*job.aborted_later]
        for source in job.sources:
            aborted += self._aborted_in(source)
        self._outcomes = Outcomes(aborted, job.first_dirty_offset)
        bytes_read = 0
        full = False
        for source in job.sources:
            if source.next_offset <= job.first_dirty_offset:
                continue
            for chunk, batches in self._chunks(source):
                bytes_read += len(chunk)
                full = self._index(source, chunk, batches, max_keys)
                if full:
                    break
            if full:
                break
            self._mapped_end = source.next_offset
        self._outcomes = Outcomes(aborted, 0)  # now for `write`, which reads from the start
        return Mapped(self._mapped_end, bytes_read, len(self._latest), full)

    def _aborted_in(self, source: SourceSegment) -> list[AbortedTransaction]:
        """Return the aborted transactions whose markers lie in a segment. Raises DecodeError, DiskError."""
        try:
            return decode_aborted(
                self._disk.read_bytes(source.path.removesuffix(LOG_SUFFIX) + TXN_INDEX_SUFFIX)
            )
        except FileNotFoundError:
            return []

    def _index(
        self, source: SourceSegment, chunk: bytes, batches: list[tuple[int, BatchHeader]], max_keys: int
    ) -> bool:
        """Note the keys of a chunk's batches; return whether the map is full."""
        first_dirty = self._job.first_dirty_offset
        for start, header in batches:
            if header.last_offset < first_dirty:
                continue
            end_offset = header.next_offset
            if header.is_control:
                self._outcomes.end(header)
            elif not self._outcomes.is_aborted(header):
                data, position, end = _records(source, chunk, start, header)
                end_offset = index_keys(self._latest, max_keys, data, position, end, header, first_dirty)
            self._mapped_end = max(self._mapped_end, end_offset)
            if end_offset < header.next_offset:
                return True
        return False

    # -- the replacement -------------------------------------------------------------------------------------

    def write(self, group: Group) -> Cleaned:
        """Copy what stays of a group into a new segment."""
        job = self._job
        files = FileCache(self._disk, _OPEN_FILES)
        segment = Segment(
            files, job.directory, group.base_offset, job.log_config(), job.now_ms, suffix=CLEANED_SUFFIX
        )
        result = Cleaned()
        try:
            segment.create()
            rewritten = self._copy(group, segment, result)
            result.changed = rewritten or len(group.sources) > 1
            result.size = segment.size
            if result.changed and segment.size:
                for file in segment.seal():
                    file.datasync()
            else:
                result.changed = False
                segment.remove()
        except BaseException as error:
            _discard(segment, error)
            raise
        return result

    def _copy(self, group: Group, segment: Segment, result: Cleaned) -> bool:
        """Fill the new segment; return whether it holds anything else than its sources."""
        rewritten = False
        epoch_starts = frozenset(self._job.epoch_starts)
        filled = [source for source in group.sources if source.size]
        for source in filled:
            end = source.size if source is filled[-1] else -1
            position = 0
            for chunk, batches in self._chunks(source):
                view = memoryview(chunk)
                output: list[Batch] = []
                byte_count = 0
                for start, header in batches:
                    batch = view[start : start + header.size]
                    position += header.size
                    if not crc_ok(batch):
                        where = f"the batch at offset {header.base_offset}"
                        raise CorruptBatch(source.path, -1, f"wrong checksum of {where}")
                    result.records_read += header.record_count
                    clean = self._clean_marker if header.is_control else self._clean_batch
                    keep = position == end or header.base_offset in epoch_starts
                    kept, timestamp = clean(source, chunk, batch, start, header, result, segment, keep=keep)
                    rewritten = rewritten or kept is not batch
                    if kept is not None:
                        output.append((kept, header.base_offset, header.last_offset, timestamp, len(kept)))
                        byte_count += len(kept)
                if output:
                    segment.append(output, byte_count)
                result.bytes_read += len(chunk)
                self._progress(byte_count)
        return rewritten

    def _clean_batch(
        self,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        start: int,
        header: BatchHeader,
        result: Cleaned,
        _: Segment,
        *,
        keep: bool,
    ) -> tuple[memoryview | bytearray | None, int]:
        """Return what is to be written of a batch, and its largest timestamp; None for nothing.

        A batch stays, if need be without records, where it is a producer's last one or the last one of its
        segment (`keep`), so that segments still end where the next ones begin. `keep` is also set for the first batch of
        a leader epoch.
        """
        is_aborted = self._outcomes.is_aborted(header)
        if header.base_offset >= self._mapped_end:
            result.records_kept += header.record_count
            return batch, header.max_timestamp
        keep = keep or self._is_last_of_producer(header)
        if header.record_count == 0:
            return (batch if keep else None), header.max_timestamp
        if is_aborted:
            return (empty_batch(header) if keep else None), header.max_timestamp
        data, position, end = _records(source, chunk, start, header)
        job = self._job
        selection = select_records(
            self._latest,
            self._mapped_end,
            data,
            position,
            end,
            header,
            drop_tombstones=self._claim_removal(header, result),
        )
        result.removals_deferred += selection.tombstones and self._is_expired(header)
        result.records_kept += selection.kept
        result.records_without_key += selection.keyless
        if selection.kept == 0:
            return (empty_batch(header) if keep else None), header.max_timestamp
        needs_horizon = selection.tombstones and not header.has_delete_horizon
        new_horizon = job.now_ms + job.delete_retention_ms if needs_horizon else None
        if selection.kept == header.record_count and new_horizon is None:
            return batch, header.max_timestamp
        return rewrite_batch(data, selection, header, new_horizon)

    def _clean_marker(
        self,
        source: SourceSegment,
        chunk: bytes,
        batch: memoryview,
        start: int,
        header: BatchHeader,
        result: Cleaned,
        segment: Segment,
        *,
        keep: bool,
    ) -> tuple[memoryview | bytearray | None, int]:
        """Do the same for a control batch; `segment` gets the aborted transaction that it ends, if that is still of use."""
        had_batches, aborted = self._outcomes.end(header)
        now_ms = self._job.now_ms
        if had_batches or not header.is_transactional or header.base_offset >= self._mapped_end:
            if aborted is not None:
                segment.index_for_transactions().add((aborted,))
        elif not header.has_delete_horizon and header.record_count:
            data, position, end = _records(source, chunk, start, header)
            everything = Selection([(position, end)], header.record_count, tombstones=False, keyless=0)
            result.records_kept += header.record_count
            return rewrite_batch(data, everything, header, now_ms + self._job.delete_retention_ms)
        elif not header.record_count or self._claim_removal(header, result):
            keep = keep or self._is_last_of_producer(header)
            if header.record_count:
                return (empty_batch(header) if keep else None), header.max_timestamp
            return (batch if keep else None), header.max_timestamp
        else:
            result.removals_deferred += self._is_expired(header)
        result.records_kept += header.record_count
        return batch, header.max_timestamp

    def _is_expired(self, header: BatchHeader) -> bool:
        """Return whether the delete horizon of a batch has passed."""
        return header.has_delete_horizon and header.base_timestamp <= self._job.now_ms

    def _claim_removal(self, header: BatchHeader, result: Cleaned) -> bool:
        """Return whether the tombstones or the marker of a batch may be removed, and if so record that in `result`."""
        if not self._is_expired(header) or header.next_offset > self._job.removable_below:
            return False
        result.removed_below = header.next_offset
        return True

    def _is_last_of_producer(self, header: BatchHeader) -> bool:
        """Whether an active producer's last sequence, or its epoch, would be lost with this batch."""
        if header.producer_id < 0:
            return False
        known = self._job.last_batches.get(header.producer_id)
        if known is None:
            return False
        if known[0] < 0:
            return header.is_control and known[1] == header.producer_epoch
        return known[0] == header.last_offset

    # -- reading ---------------------------------------------------------------------------------------------

    def _chunks(self, source: SourceSegment) -> Iterator[tuple[bytes, list[tuple[int, BatchHeader]]]]:
        """Yield whole batches in pieces of about the I/O buffer: bytes, and (start, header) of each batch in them."""
        if not source.size:
            return
        file = self._disk.open(source.path)
        position = 0
        while position < source.size:
            wanted = min(self._job.io_buffer_bytes, source.size - position)
            chunk, batches, used = _read_batches(file, source, position, wanted)
            if not batches:
                # A batch larger than the buffer; its header said how large.
                chunk, batches, used = _read_batches(file, source, position, used)
            if not batches:
                raise CorruptBatch(source.path, position, "the file ends within a batch")
            position += used
            self._progress(len(chunk))
            yield chunk, batches


def _read_batches(
    file: File, source: SourceSegment, position: int, wanted: int
) -> tuple[bytes, list[tuple[int, BatchHeader]], int]:
    """Read the whole batches in `wanted` bytes; without any, return how many bytes the first one takes."""
    chunk = file.pread(wanted, position)
    batches: list[tuple[int, BatchHeader]] = []
    start = 0
    while start + HEADER_SIZE <= len(chunk):
        header = read_header(chunk, start)
        check_header(header, source.path, position + start, source.size)
        size = header.size
        if start + size > len(chunk):
            break
        batches.append((start, header))
        start += size
    if batches:
        return chunk, batches, start
    return chunk, batches, header.size if len(chunk) >= HEADER_SIZE else HEADER_SIZE


def _records(source: SourceSegment, chunk: bytes, start: int, header: BatchHeader) -> tuple[bytes, int, int]:
    """Return the records of a batch: bytes, first position, end."""
    if not header.compression:
        return chunk, start + HEADER_SIZE, start + header.size
    try:
        data = decompress(header.compression, memoryview(chunk)[start + HEADER_SIZE : start + header.size])
    except DecodeError as error:
        raise DecodeError(f"{source.path}, batch at offset {header.base_offset}: {error}") from error
    data = data if isinstance(data, bytes) else bytes(data)
    return data, 0, len(data)


def _discard(segment: Segment, error: BaseException) -> None:
    """Remove a replacement that came to nothing, unless the disk will not even do that."""
    try:
        segment.remove()
    except OSError as worse:
        logger.warning("%s stays until the next start: %s, after %r", segment.path, worse, error)


class Throttle:
    """Keeps the average below a rate by sleeping."""

    __slots__ = ("_bytes", "_monotonic", "_rate", "_sleep", "_started")

    def __init__(
        self,
        bytes_per_second: int,
        monotonic: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._rate = bytes_per_second
        self._monotonic = monotonic
        self._sleep = sleep
        self._bytes = 0
        self._started = monotonic()

    def account(self, byte_count: int) -> None:
        """Take note of bytes read or written; sleep if that was too fast."""
        if self._rate > 0:
            self._bytes += byte_count
            ahead = self._bytes / self._rate - (self._monotonic() - self._started)
            if ahead > 0:
                self._sleep(ahead)


_MODULE = "strandline_broker.log.cleaner_worker"
_NICENESS = 19
_END_TIMEOUT_S = 10.0


class ChildWorker:
    """A `Worker` whose work is done by a child process."""

    def __init__(self, disk: LocalDisk) -> None:
        self._disk = disk
        self._process: subprocess.Popen[str] | None = None
        self._cancelled = False
        self._directory = ""
        self.cpu_s = 0.0
        """Processor time of the child so far."""

    def build(self, job: Job) -> Mapped:
        """Start the child and let it build the offset map."""
        self._directory = job.directory
        self._process = subprocess.Popen(  # noqa: S603 # our own interpreter and module
            [sys.executable, "-P", "-m", _MODULE, self._disk.root, str(os.getpid())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        return Mapped(**self._ask({"build": asdict(job)}))

    def write(self, group: Group) -> Cleaned:
        """Let the child write a replacement."""
        try:
            return Cleaned(**self._ask({"write": [asdict(source) for source in group.sources]}))
        except CleaningAborted:
            self._discard(group)
            raise

    def _ask(self, request: dict[str, Any]) -> dict[str, Any]:
        process = self._process
        assert process is not None, "build comes first"
        assert process.stdin is not None
        assert process.stdout is not None
        if self._cancelled:
            process.kill()
            raise CleaningAborted
        try:
            process.stdin.write(json.dumps(request) + "\n")
            process.stdin.flush()
        except BrokenPipeError:
            line = ""
        else:
            line = process.stdout.readline()
        if not line:
            code = process.wait()
            if self._cancelled:
                raise CleaningAborted
            raise ChildDied(f"the cleaner's process ended with {code}")
        answer = json.loads(line)
        self.cpu_s = answer["cpu_s"]
        if "error" in answer:
            raise _to_exception(answer)
        result: dict[str, Any] = answer["result"]
        return result

    def _discard(self, group: Group) -> None:
        """Remove what a killed child could not."""
        for kind in SEGMENT_SUFFIXES:
            name = file_name(group.base_offset, kind) + CLEANED_SUFFIX
            self._disk.remove(f"{self._directory}/{name}")

    def cancel(self) -> None:
        """Kill the child; safe in any thread."""
        self._cancelled = True
        process = self._process
        if process is not None:
            process.kill()

    def close(self) -> None:
        """Let the child end and wait for it."""
        process = self._process
        if process is None:
            return
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.close()
        except BrokenPipeError:
            pass  # it is gone already
        try:
            process.wait(_END_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()
        self._process = None


class ChildDied(OSError):  # noqa: N818 # it names what happened
    """The process ended without an answer: out of memory, killed. Trying again later may help."""


def _to_exception(answer: dict[str, Any]) -> Exception:
    message = answer["message"]
    match answer["error"]:
        case "corrupt":
            return CorruptBatch(answer["path"], answer["position"], message)
        case "malformed":
            return DecodeError(message)
        case "disk":
            return DiskError(answer["errno"], message, answer["path"])
        case _:
            return RuntimeError(message)


def main() -> None:
    """Serve one parent; the arguments are the data directory and the parent's process id."""
    # Control-C is for the broker, which ends this process in its own time.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(_NICENESS)
    _serve(sys.argv[1], int(sys.argv[2]), sys.stdin, sys.stdout)


def _serve(root: str, parent: int, requests: TextIO, answers: TextIO) -> None:
    def check() -> None:
        if os.getppid() != parent:
            os._exit(1)  # nobody waits for what this is doing

    worker = InlineWorker(LocalDisk(root), check=check)
    for line in requests:
        answer: dict[str, Any]
        try:
            answer = {"result": asdict(_answer(worker, json.loads(line)))}
        except Exception as error:  # noqa: BLE001 # the other side raises it
            answer = _to_answer(error)
        answer["cpu_s"] = time.process_time()
        answers.write(json.dumps(answer) + "\n")
        answers.flush()


def _answer(worker: InlineWorker, request: dict[str, Any]) -> Mapped | Cleaned:
    if "build" in request:
        job = request["build"]
        job["sources"] = tuple(SourceSegment(**source) for source in job["sources"])
        job["aborted_later"] = tuple(AbortedTransaction(*one) for one in job["aborted_later"])
        job["last_batches"] = {int(key): tuple(value) for key, value in job["last_batches"].items()}
        return worker.build(Job(**job))
    return worker.write(Group(tuple(SourceSegment(**source) for source in request["write"])))


def _to_answer(error: Exception) -> dict[str, Any]:
    if isinstance(error, CorruptBatch):
        return {
            "error": "corrupt",
            "path": error.path,
            "position": error.position,
            "message": error.reason,
        }
    if isinstance(error, DecodeError):
        return {"error": "malformed", "message": str(error)}
    if isinstance(error, OSError):
        return {
            "error": "disk",
            "errno": error.errno,
            "message": error.strerror or str(error),
            "path": error.filename,
        }
    if isinstance(error, MemoryError):
        return {"error": "disk", "errno": None, "message": "out of memory", "path": None}
    return {"error": "other", "message": repr(error)}


if __name__ == "__main__":
    main()
