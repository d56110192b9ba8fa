"""A model of the records that a log must hold after a crash, given the writes and acknowledgements before it.

The model tracks every appended batch, which batches the log reported as durable, and the state of each producer. `check`
compares a reopened log with the model and then adopts the log's contents. All of those count as acknowledged from then on,
because the log claims that they are durable.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from tests.harness.log.checks import corrupt_batches

from strandline_protocol.batch import BatchHeader, Record, build_batch, crc_ok, iter_batches
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.log.log import Log

DEDUPLICATED_BATCHES = 5
_READ_BYTES = 1 << 20


class Violation(AssertionError):  # noqa: N818 # it names what was found
    """A log violated one of its guarantees."""


class Written(NamedTuple):
    """A batch as it is stored in the log."""

    header: BatchHeader
    content: bytes


def demand(condition: object, message: str) -> None:
    """Raise Violation unless the condition holds."""
    if not condition:
        raise Violation(message)


def read_log(log: Log, upper_offset: int | None = None) -> list[Written]:
    """Read a log from its start in several fetches, as a consumer would."""
    end = log.end_offset if upper_offset is None else upper_offset
    found: list[Written] = []
    offset = log.start_offset
    while offset < end:
        part = log.read(offset, _READ_BYTES, end, min_one_batch=True)
        demand(part is not None, f"{log}: nothing to read at {offset}, the end is {end}")
        assert part is not None
        data = part.read()
        demand(len(data) == len(part), f"{log}: a read of {len(part)} bytes gave {len(data)}")
        before = offset
        for position, header in iter_batches(data):
            content = data[position : position + header.size]
            demand(crc_ok(memoryview(content)), f"{log}: wrong checksum at offset {header.base_offset}")
            demand(
                header.base_offset == offset
                or (not found and header.base_offset <= offset <= header.last_offset),
                f"{log}: batch {header.base_offset}..{header.last_offset} where {offset} comes next",
            )
            found.append(Written(header, content))
            offset = header.next_offset
        demand(offset > before, f"{log}: a read at {before} gave no whole batch")
    demand(offset == end, f"{log}: the last batch ends at {offset}, the log at {end}")
    return found


@dataclass(slots=True)
class ProducerModel:
    """An idempotent producer of this log."""

    producer_id: int
    epoch: int = 0
    next_sequence: int = 0


@dataclass(slots=True)
class LogModel:
    """The expected contents of one log."""

    name: str
    batches: list[Written] = field(default_factory=list)
    attempted: dict[int, set[bytes]] = field(default_factory=lambda: defaultdict(set))
    acked_end: int = 0
    start_at_least: int = 0
    start_at_most: int = 0
    producers: dict[int, ProducerModel] = field(default_factory=dict)
    newest_epoch: int = -1

    @property
    def end_offset(self) -> int:
        """The offset of the next batch."""
        return self.batches[-1].header.next_offset if self.batches else self.start_at_most

    # ---- events

    def attempt(self, batch: bytes, base_offset: int) -> None:
        """Record that a batch is being written and may or may not survive."""
        self.attempted[base_offset].add(bytes(batch))

    def committed(self, batches: list[bytes]) -> None:
        """Record that batches were written."""
        for content in batches:
            ((_, header),) = iter_batches(content)
            self.batches.append(Written(header, bytes(content)))
            producer = self.producers.get(header.producer_id)
            if producer is not None:
                producer.next_sequence = header.last_sequence + 1

    def acknowledged(self, synced_end: int) -> None:
        """Record that the log reported everything below `synced_end` as durable."""
        self.acked_end = max(self.acked_end, synced_end)

    def starting_at(self, offset: int, *, done: bool) -> None:
        """Record that the log start offset may have moved to `offset`."""
        self.start_at_most = max(self.start_at_most, offset)
        if done:
            self.start_at_least = max(self.start_at_least, offset)

    def started_at(self, offset: int) -> None:
        """Record that the log start offset is `offset` and is not being changed."""
        self.start_at_least = self.start_at_most = offset

    def truncated(self, offset: int) -> None:
        """Record that the batch that holds `offset` and all later batches are permanently removed."""
        if offset >= self.end_offset:
            return  # the truncation synced nothing, so failed appends may still reappear
        self.batches = [batch for batch in self.batches if batch.header.last_offset < offset]
        for base in [base for base in self.attempted if base >= self.end_offset]:
            del self.attempted[base]
        self.rewind_producers()

    # ---- checks

    def check(self, log: Log) -> None:
        """Compare a reopened log with the model, then adopt the log's contents."""
        self.check_bounds(log)
        found = read_log(log)
        truth = {batch.header.base_offset: batch.content for batch in self.batches}
        for header, content in found:
            base = header.base_offset
            if base < self.acked_end:
                demand(
                    truth.get(base) == content, f"{log}: the acknowledged batch at {base} is another one now"
                )
            else:
                demand(
                    content in self.attempted.get(base, ()), f"{log}: the batch at {base} was never written"
                )
        self._check_sequences(log, found)
        self.batches = found
        self.acknowledged(log.synced_end)
        self.start_at_least = self.start_at_most = log.start_offset
        for base in [base for base in self.attempted if base < log.end_offset]:
            del self.attempted[base]
        self._check_epochs(log)
        for segment in log.segments:
            newest = max((header.max_timestamp for _, header in segment.headers()), default=-1)
            demand(segment.max_timestamp == newest, f"{segment}: the time index lacks {newest}")
        self.rewind_producers()
        demand(not corrupt_batches(log), f"{log}: {corrupt_batches(log)}")
        demand(log.size_bytes >= sum(len(batch.content) for batch in found), f"{log}: size {log.size_bytes}")

    def check_live(self, log: Log) -> None:
        """Compare a log in use with the model."""
        demand(log.end_offset == self.end_offset, f"{log}: ends at {log.end_offset}, not {self.end_offset}")
        self.check_bounds(log)
        start = log.start_offset
        expected = [batch.content for batch in self.batches if batch.header.last_offset >= start]
        demand([batch.content for batch in read_log(log)] == expected, f"{log}: holds other batches")

    def check_bounds(self, log: Log) -> None:
        """Check that the log's start and end offsets are within the allowed ranges."""
        demand(
            log.end_offset >= self.acked_end,
            f"{log}: ends at {log.end_offset}, acknowledged was {self.acked_end}",
        )
        demand(log.synced_end <= log.end_offset, f"{log}: synced beyond the end")
        demand(log.start_offset >= self.start_at_least, f"{log}: the start fell from {self.start_at_least}")
        demand(
            log.start_offset <= self.start_at_most,
            f"{log}: nobody moved the start beyond {self.start_at_most}",
        )

    def _check_sequences(self, log: Log, found: list[Written]) -> None:
        """Check that each producer's sequence numbers have no duplicates and no gaps."""
        following: dict[tuple[int, int], int] = {}
        for header, _ in found:
            if header.producer_id >= 0:
                key = (header.producer_id, header.producer_epoch)
                expected = following.get(key, header.base_sequence)
                demand(
                    header.base_sequence == expected,
                    f"{log}: producer {key} has sequence {header.base_sequence} at {header.base_offset}, "
                    f"{expected} comes next",
                )
                following[key] = header.last_sequence + 1

    def _check_epochs(self, log: Log) -> None:
        """Check the end offset of each leader epoch."""
        epochs = sorted({batch.header.leader_epoch for batch in self.batches})
        for number, epoch in enumerate(epochs):
            if number + 1 < len(epochs):
                end = next(b.header.base_offset for b in self.batches if b.header.leader_epoch > epoch)
                got = log.epoch_end_offset(epoch)
                demand(
                    got[0] == epoch and got[1] <= end, f"{log}: epoch {epoch} ends at {got}, expected {end}"
                )
                last = max(b.header.next_offset for b in self.batches if b.header.leader_epoch == epoch)
                demand(got[1] >= last, f"{log}: epoch {epoch} ends at {got}, but has records up to {last}")
        if epochs:
            demand(
                log.last_epoch >= epochs[-1], f"{log}: last epoch {log.last_epoch}, records have {epochs[-1]}"
            )
            self.newest_epoch = max(self.newest_epoch, log.last_epoch)

    def rewind_producers(self) -> None:
        """Resume each producer after its last surviving batch, as a retrying client does."""
        last: dict[int, BatchHeader] = {}
        for header, _ in self.batches:
            last[header.producer_id] = header
        for producer_id in list(self.producers):
            if producer_id in last:
                self.producers[producer_id].next_sequence = last[producer_id].last_sequence + 1
            else:
                # None of its batches survived, so the broker may have forgotten the producer. It restarts with a new id.
                del self.producers[producer_id]

    def check_producers(self, log: Log, now_ms: int) -> None:
        """Check that retries of the last batches are deduplicated and that gaps are rejected. Leaves nothing staged."""
        by_producer: dict[int, list[Written]] = defaultdict(list)
        for batch in self.batches:
            if batch.header.producer_id in self.producers and batch.header.base_offset >= log.start_offset:
                by_producer[batch.header.producer_id].append(batch)
        for producer_id, batches in by_producer.items():
            for batch in batches[-DEDUPLICATED_BATCHES:]:
                self._check_retry(log, batch, now_ms)
            producer = self.producers[producer_id]
            gap = make_batch(producer.next_sequence + 3, producer=producer)
            try:
                log.stage(memoryview(gap), max(0, log.last_epoch), now_ms)
            except KafkaError as error:
                demand(error.code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, f"{log}: a gap gave {error}")
            else:
                raise Violation(f"{log}: producer {producer_id} may skip sequences")

    def _check_retry(self, log: Log, batch: Written, now_ms: int) -> None:
        header = batch.header
        again = bytearray(batch.content)
        again[:8] = bytes(8)
        try:
            staged = log.stage(memoryview(again), max(0, log.last_epoch), now_ms)
        except KafkaError as error:
            raise Violation(f"{log}: the retry of {header.base_offset} gave {error}") from error
        demand(staged.duplicate, f"{log}: the retry of {header.base_offset} would be written again")
        demand(
            (staged.base_offset, staged.last_offset) == (header.base_offset, header.last_offset),
            f"{log}: the retry of {header.base_offset} is said to be at {staged.base_offset}",
        )


def make_batch(
    sequence: int = -1,
    *,
    producer: ProducerModel | None = None,
    records: int = 1,
    size: int = 20,
    timestamp: int = 0,
) -> bytearray:
    """Build a batch as a client sends it."""
    return bytearray(
        build_batch(
            [
                Record(timestamp=timestamp, value=b"%d/" % (sequence + i) + bytes(size))
                for i in range(records)
            ],
            producer_id=producer.producer_id if producer else -1,
            producer_epoch=producer.epoch if producer else -1,
            base_sequence=sequence if producer else -1,
        )
    )
