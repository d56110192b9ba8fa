"""Appends batches to the logs of a cleanly stopped cluster by writing their files, which is far faster than any broker.

A batch's checksum does not cover its offset. A run of equal batches is therefore built once and copied, and only the
offsets are filled in. Each log is written on one volume, and the other replicas get hard links to its sealed segments.
"""

import array
import os
import shutil
import struct
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.real.old_cluster.commits import Layout, LogName
from tests.real.old_cluster.workload import DAY_MS

from strandline_broker.log import names, producers
from strandline_broker.log.manager import CLEAN_SHUTDOWN
from strandline_broker.log.producers import ProducerBatch, ProducerEntry
from strandline_broker.log.state import checkpoints
from strandline_broker.log.state.compaction_history import NO_SOURCE, StoredHistory, encode_history
from strandline_broker.seams.local_disk import LocalDisk
from strandline_protocol.batch import BatchHeader, iter_records, read_end_txn_marker, read_header
from strandline_protocol.fetch_tags import CompactionOffsets

SEGMENT_BYTES = 100 << 20
"""The segment size of the internal topics."""
_INDEX_INTERVAL_BYTES = 4096
_ABORT_ENTRY = struct.Struct(">hqqqq")
_EPOCH_FIELD = slice(12, 16)
_CHECKPOINTS = (checkpoints.RECOVERY_POINTS, checkpoints.HIGH_WATERMARKS, checkpoints.CLEANER_OFFSETS)


def read_layout(volume: Path) -> Layout:
    """Return the topics of a volume that has a replica of every partition."""
    topic_ids, partition_counts = {}, Counter()
    for path in volume.glob(f"*/{names.PARTITION_METADATA}"):
        topic = path.parent.name.rpartition("-")[0]
        topic_ids[topic] = checkpoints.decode_partition_metadata(path.read_bytes())
        partition_counts[topic] += 1
    return Layout(topic_ids, dict(partition_counts))


def link_or_copy(source: Path, target: Path) -> None:
    """Share a file that never changes. Volumes on different file systems get a copy."""
    try:
        os.link(source, target)
    except OSError:
        shutil.copy(source, target)


def copy_log(source: Path, target: Path) -> None:
    """Copy a log's directory. A broker may rebuild a sealed segment's other indexes in place, so they are not shared."""
    target.mkdir(exist_ok=True)
    active = max(path.stem for path in source.glob("*.log"))
    for path in source.iterdir():
        (target / path.name).unlink(missing_ok=True)
        if path.suffix in (names.LOG_SUFFIX, names.TXN_INDEX_SUFFIX) and path.stem < active:
            link_or_copy(path, target / path.name)
        else:
            shutil.copy(path, target / path.name)


class Volumes:
    """The volumes of a stopped cluster, each with a replica of every partition."""

    def __init__(self, paths: Sequence[Path], *, is_kafka: bool = False) -> None:
        assert all((path / CLEAN_SHUTDOWN).exists() for path in paths), "a broker has not stopped cleanly"
        self.paths = paths
        self.layout = read_layout(paths[0])
        self._is_kafka = is_kafka
        self._checkpoints = {
            path / name: checkpoints.read_offset_entries(LocalDisk(str(path)), name)
            for path in paths
            for name in _CHECKPOINTS
        }
        self._changes: dict[str, dict[LogName, int]] = {name: {} for name in _CHECKPOINTS}

    def directories(self, log: LogName) -> list[Path]:
        """Return the directories of a log's replicas."""
        return [path / f"{log.topic}-{log.partition}" for path in self.paths]

    @contextmanager
    def appending(self, log: LogName) -> Iterator[LogWriter]:
        """Yield a writer that continues the longest replica, and then give all replicas the result."""
        ends = [
            self._checkpoints[path / checkpoints.RECOVERY_POINTS].offsets.get(log, 0) for path in self.paths
        ]
        directories = self.directories(log)
        written = directories.pop(ends.index(max(ends)))
        writer = LogWriter(written, max(ends))
        yield writer
        writer.close(is_kafka=self._is_kafka)
        for directory in directories:
            for path in directory.glob("0*"):
                path.unlink()
            copy_log(written, directory)
        self._changes[checkpoints.RECOVERY_POINTS][log] = writer.end_offset
        self._changes[checkpoints.HIGH_WATERMARKS][log] = writer.end_offset
        if writer.clean_end:
            self._changes[checkpoints.CLEANER_OFFSETS][log] = writer.clean_end

    def save_checkpoints(self) -> None:
        """Record the new ends of the logs. Without that, a broker would reject the appended batches."""
        for path, stored in self._checkpoints.items():
            offsets = {**stored.offsets, **self._changes[path.name]}
            path.write_bytes(checkpoints.encode_offsets(offsets, stored.topic_ids))


class LogWriter:
    """Writes new segments after the existing ones, with their indexes and the producer state."""

    def __init__(self, directory: Path, end_offset: int) -> None:
        self.directory = directory
        self.end_offset = end_offset
        self.clean_end = 0
        """The offset up to which the log counts as compacted."""
        epochs_path = directory / names.LEADER_EPOCH_CHECKPOINT
        epochs = checkpoints.decode_epochs(epochs_path.read_bytes()) if epochs_path.exists() else []
        self._epochs = epochs or [(0, 0)]
        self.epoch = self._epochs[-1][0]
        self._producers: dict[int, ProducerEntry] = {}
        self._abort_counts: dict[int, int] = {}
        self._newest_ms = 0
        self._begin_segment()

    def _begin_segment(self) -> None:
        self._base_offset = self.end_offset
        self._indexed_position = 0
        self._log, self._index, self._aborts = bytearray(), bytearray(), bytearray()
        self._time_entry = b""

    def append(self, batches: Sequence[bytes], repeats: int = 1) -> None:
        """Append the batches `repeats` times. A transaction that begins in them must also end in them."""
        if repeats <= 0:
            return
        if len(self._log) + repeats * sum(map(len, batches)) > SEGMENT_BYTES:
            self.roll()
        headers = [read_header(batch) for batch in batches]
        unit_bytes = sum(map(len, batches))
        unit_offsets = sum(header.last_offset_delta + 1 for header in headers)
        run = bytearray(b"".join(self._in_epoch(batch) for batch in batches)) * repeats
        position, offset, first_offset = 0, self.end_offset, None
        for batch, header in zip(batches, headers, strict=True):
            _fill(run, position, unit_bytes, range(offset, offset + repeats * unit_offsets, unit_offsets))
            if not header.is_control:
                first_offset = offset
            elif first_offset is not None and _is_abort(batch):
                self._add_aborts(header.producer_id, first_offset, offset, unit_offsets, repeats)
            self._note_time(header, offset)
            self._note_producer(header, offset + (repeats - 1) * unit_offsets)
            position, offset = position + len(batch), offset + header.last_offset_delta + 1
        self._add_index_entries(headers[0], unit_bytes, unit_offsets, repeats)
        self._log += run
        self.end_offset += repeats * unit_offsets

    def _in_epoch(self, batch: bytes) -> bytes:
        return batch[: _EPOCH_FIELD.start] + self.epoch.to_bytes(4, "big") + batch[_EPOCH_FIELD.stop :]

    def _add_index_entries(
        self, first: BatchHeader, unit_bytes: int, unit_offsets: int, repeats: int
    ) -> None:
        """Index the first batch of as many repetitions as Kafka's index interval requires."""
        step = _INDEX_INTERVAL_BYTES // unit_bytes + 1
        is_due = len(self._log) - self._indexed_position > _INDEX_INTERVAL_BYTES
        last_offset = self.end_offset - self._base_offset + first.last_offset_delta
        for repeat in range(0 if is_due else step, repeats, step):
            self._indexed_position = len(self._log) + repeat * unit_bytes
            self._index += struct.pack(">II", last_offset + repeat * unit_offsets, self._indexed_position)

    def _add_aborts(self, producer_id: int, first: int, marker: int, unit_offsets: int, repeats: int) -> None:
        entries = bytearray(_ABORT_ENTRY.pack(0, producer_id, 0, 0, 0)) * repeats
        # An entry's last three fields are the first offset, the marker's offset and the last stable offset.
        for position, offset in ((10, first), (18, marker), (26, marker + 1)):
            offsets = range(offset, offset + repeats * unit_offsets, unit_offsets)
            _fill(entries, position, _ABORT_ENTRY.size, offsets)
        self._aborts += entries

    def _note_time(self, header: BatchHeader, offset: int) -> None:
        """Keep the entry with which a time index ends: the first batch that has the segment's largest timestamp."""
        if not self._time_entry or header.max_timestamp > self._newest_ms:
            self._newest_ms = header.max_timestamp
            last_offset = offset + header.last_offset_delta - self._base_offset
            self._time_entry = struct.pack(">qI", header.max_timestamp, last_offset)

    def _note_producer(self, header: BatchHeader, offset: int) -> None:
        if header.producer_id < 0:
            return
        delta, time_ms = header.last_offset_delta, header.max_timestamp
        batches = () if header.is_control else (ProducerBatch(delta, offset + delta, delta, time_ms),)
        coordinator_epoch = 0 if header.is_control else -1
        self._producers[header.producer_id] = ProducerEntry(
            header.producer_id, header.producer_epoch, batches, time_ms, coordinator_epoch
        )

    def roll(self, *, with_snapshot: bool = True) -> None:
        """Seal the current segment, unless it is empty. A log needs a producer snapshot only at its last rolls."""
        if self._log:
            self._write_segment()
            self._begin_segment()
        if with_snapshot:
            self._write_snapshot()

    def end_clean_part(self) -> None:
        """Declare that the cleaner has compacted all batches so far."""
        self.roll()
        self.clean_end = self.end_offset

    def skip_offloaded(self, end_offset: int) -> None:
        """Make an empty log begin at `end_offset`, because the earlier records are only in the bucket."""
        assert self.end_offset == 0
        for path in self.directory.glob("0*"):
            path.unlink()
        self.end_offset = end_offset
        self._begin_segment()
        (self.directory / names.LOG_START_CHECKPOINT).write_bytes(
            checkpoints.encode_single_offset(end_offset)
        )
        (self.directory / names.TIER_LOG_START).write_bytes(checkpoints.encode_single_offset(0))

    def _write(self, offset: int, suffix: str, content: bytes) -> None:
        path = self.directory / f"{offset:020d}{suffix}"
        path.unlink(missing_ok=True)  # It may be a hard link.
        path.write_bytes(content)

    def _write_segment(self) -> None:
        self._write(self._base_offset, ".log", self._log)
        self._write(self._base_offset, ".index", self._index)
        self._write(self._base_offset, ".timeindex", self._time_entry)
        if self._aborts:
            self._write(self._base_offset, ".txnindex", self._aborts)
            self._abort_counts[self._base_offset] = len(self._aborts) // _ABORT_ENTRY.size

    def _write_snapshot(self) -> None:
        expired_ms = self._newest_ms - DAY_MS
        unexpired = [entry for entry in self._producers.values() if entry.last_timestamp > expired_ms]
        self._write(self.end_offset, ".snapshot", producers.encode(unexpired))

    def close(self, *, is_kafka: bool) -> None:
        """Write the active segment, and the small files that a clean stop leaves."""
        self._write_segment()
        self._write_snapshot()
        (self.directory / names.LEADER_EPOCH_CHECKPOINT).write_bytes(checkpoints.encode_epochs(self._epochs))
        if is_kafka:
            return
        if self._abort_counts:
            counts = checkpoints.encode_abort_counts(self._abort_counts)
            (self.directory / names.ABORT_COUNTS).write_bytes(counts)
        if self.clean_end:
            history = StoredHistory(CompactionOffsets(self.clean_end, self.clean_end, 1), NO_SOURCE)
            (self.directory / names.COMPACTION_HISTORY).write_bytes(encode_history(history))


def _fill(data: bytearray, position: int, stride: int, values: range) -> None:
    """Write each value as a big-endian int64, the first at `position` and the others `stride` bytes apart."""
    if len(values) == 1:
        struct.pack_into(">q", data, position, values[0])
        return
    numbers = array.array("q", values)
    if sys.byteorder == "little":
        numbers.byteswap()
    encoded = numbers.tobytes()
    for byte in range(8):
        data[position + byte :: stride] = encoded[byte::8]


def _is_abort(marker: bytes) -> bool:
    is_committed, _ = read_end_txn_marker(next(iter_records(marker)))
    return not is_committed
