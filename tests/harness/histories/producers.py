"""Runs random histories of one tiered log, and compares its producer state with a replay of every batch from offset 0.

The model is a list of all batches, including the offloaded ones. Its replay shares no code with the log. Each seed uses
only some kinds of faults, because frequent truncations would keep every log short.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.harness.log.cleaner_support import COMPACT, clean
from tests.harness.log.support import NOW_MS
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.log.log import Log
from strandline_broker.log.producers import ProducerEntry, decode
from strandline_broker.tiering.past_producers import producers_at
from strandline_protocol.batch import Record, build_batch

STEPS = 150
SEGMENT_BYTES = 400
DAY_MS = 24 * 3_600_000
PRODUCER_ID_POSITION = 48
"""A byte of the producer id in a batch header. Flipping a bit there gives an id that no history uses."""


class Batch(NamedTuple):
    """One record, or a marker if `commits` is set. Its offset is its position in the model's list."""

    producer_id: int
    sequence: int = -1
    commits: bool | None = None


class Abort(NamedTuple):
    producer_id: int
    first_offset: int
    marker_offset: int


@dataclass
class Producer:
    """What a log must know about a producer. `offsets` are those of its last five batches."""

    offsets: tuple[int, ...] = ()
    last_sequence: int = -1
    open_since: int = -1


class State(NamedTuple):
    producers: dict[int, Producer]
    aborts: list[Abort]


def is_transactional(producer_id: int) -> bool:
    return producer_id % 3 != 0


def replay(batches: list[Batch]) -> State:
    state = State({}, [])
    for offset, batch in enumerate(batches):
        producer = state.producers.setdefault(batch.producer_id, Producer())
        if batch.commits is None:
            producer.offsets, producer.last_sequence = (*producer.offsets[-4:], offset), batch.sequence
            if is_transactional(batch.producer_id) and producer.open_since < 0:
                producer.open_since = offset
            continue
        if not batch.commits:
            state.aborts.append(Abort(batch.producer_id, producer.open_since, offset))
        producer.open_since = -1
    return state


def as_model(entries: Iterable[ProducerEntry]) -> dict[int, Producer]:
    return {
        entry.producer_id: Producer(
            tuple(batch.last_offset for batch in entry.batches), entry.last_sequence, entry.txn_first_offset
        )
        for entry in entries
    }


class World:
    """A tiered log and its model."""

    config = LogConfig(segment_bytes=SEGMENT_BYTES, retention_ms=-1)

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.batches: list[Batch] = []
        self.recovery_point = self.uploaded_end = 0
        self.offsets_per_new_producer = rng.choice([1, 3, 20])
        self.open(SimDisk(), high_watermark=0)
        self.actions = [self.write] * 6 + [self.roll] * 4 + [self.end] * rng.choice([1, 4]) + [self.retry]

    def faults(self) -> list[Callable[[], None]]:
        return [self.truncate, self.restart, self.cut_power, self.lose_index, self.repair, self.start_replica]

    def open(self, disk: SimDisk, high_watermark: int, *, is_clean: bool = False) -> None:
        self.disk = disk
        self.log = Log.open(
            disk,
            "t-0",
            self.config,
            now_ms=NOW_MS,
            clean=is_clean,
            recovery_point=self.recovery_point,
            high_watermark=high_watermark,
        )
        self.log.start_tiering()
        del self.batches[self.log.end_offset :]

    # -- clients -------------------------------------------------------------------------------------------------------

    def stage(self, batch: Batch) -> int:
        transactional = is_transactional(batch.producer_id)
        data = build_batch(
            [Record(key=b"k", value=b"v", timestamp=NOW_MS)],
            producer_id=batch.producer_id,
            producer_epoch=0,
            base_sequence=batch.sequence,
            transactional=transactional,
        )
        verification = None
        if transactional:
            verification = self.log.producers.verify(batch.producer_id, 0, batch.sequence, bumps_epoch=False)
        return self.log.stage(memoryview(bytearray(data)), 0, NOW_MS, verification=verification).base_offset

    def write(self) -> None:
        """Append a few batches together. Producers come and go, so that some have only offloaded batches."""
        for _ in range(self.rng.randint(1, 3)):
            self.stage_next(len(self.batches) // self.offsets_per_new_producer + self.rng.randrange(3))
        self.log.write_staged()

    def stage_next(self, producer_id: int) -> None:
        sequence = sum(batch.producer_id == producer_id and batch.commits is None for batch in self.batches)
        self.batches.append(Batch(producer_id, sequence))
        assert self.stage(self.batches[-1]) == len(self.batches) - 1

    def retry(self) -> None:
        producers = replay(self.batches).producers.values()
        if producers:
            offset = self.rng.choice([offset for producer in producers for offset in producer.offsets])
            assert self.stage(self.batches[offset]) == offset, "a retry was appended again"

    def open_offsets(self) -> list[int]:
        producers = replay(self.batches).producers.values()
        return sorted(producer.open_since for producer in producers if producer.open_since >= 0)

    def end(self) -> None:
        if offsets := self.open_offsets():
            self.write_marker(self.rng.choice(offsets), commits=self.rng.random() < 0.5)

    def write_marker(self, first_offset: int, *, commits: bool) -> None:
        producer_id = self.batches[first_offset].producer_id
        self.batches.append(Batch(producer_id, commits=commits))
        self.log.stage_marker(
            0,
            NOW_MS,
            producer_id=producer_id,
            producer_epoch=0,
            coordinator_epoch=0,
            committed=commits,
            transaction_version=1,
        )
        self.log.write_staged()

    # -- upkeep --------------------------------------------------------------------------------------------------------

    def roll(self) -> None:
        self.log.roll(NOW_MS)

    def checkpoint(self) -> None:
        self.log.sync()
        self.recovery_point = self.log.recovery_point

    def offload(self, count: int | None = None, *, is_interrupted: bool = False) -> None:
        """Upload and offload a few segments. An interruption leaves some of the file changes undone."""
        log = self.log
        count = min(count or self.rng.randint(1, 3), len(log.segments) - 1)
        if count == 0:
            return
        log.sync()
        self.uploaded_end = log.segments[count].base_offset
        log.append_times.note_uploaded(self.uploaded_end)
        log.changes.schedule = lambda: None
        for _ in range(self.rng.randrange(8) if is_interrupted else 100):
            if not log.changes.pending and log.start_offset < self.uploaded_end:
                delete_oldest(log, log.segment_of(self.uploaded_end))
            if log.changes.pending:
                log.changes.run(log.changes.added - log.changes.pending + 1)
                log.changes.finish()
        log.changes.schedule = None
        assert is_interrupted or log.start_offset == self.uploaded_end, "offloading is stuck"

    # -- faults --------------------------------------------------------------------------------------------------------

    def truncate(self) -> None:
        """Truncate below the high watermark, as after an unclean election."""
        self.truncate_to(self.rng.randint(self.log.start_offset, self.log.end_offset))

    def truncate_to(self, offset: int) -> None:
        self.recovery_point = min(self.recovery_point, offset)
        self.log.truncate_to(offset)
        del self.batches[offset:]

    def restart(self) -> None:
        is_clean = self.rng.random() < 0.3
        if is_clean or self.rng.random() < 0.5:
            self.checkpoint()
        if is_clean:
            self.log.close()
        self.open(self.disk.kill(), self.rng.choice([0, self.recovery_point]), is_clean=is_clean)

    def cut_power(self) -> None:
        if self.rng.random() < 0.5:
            self.offload(is_interrupted=True)
        self.open(self.disk.crash(self.rng), self.recovery_point)

    def lose_index(self) -> None:
        self.checkpoint()
        self.log.close()
        paths = sorted(path for path, _ in self.disk.files() if path.endswith(".txnindex"))
        if paths:
            self.disk.remove(self.rng.choice(paths))
        self.open(self.disk.kill(), self.recovery_point, is_clean=True)

    def repair(self) -> None:
        """Let a replay misread a transaction's first batch, abort it, repair the batch, and crash before a verification."""
        log = self.log
        offset = next((offset for offset in self.open_offsets() if offset >= log.start_offset), None)
        if offset is None:
            return
        self.roll()
        self.checkpoint()
        segment = log.segments[log.segment_of(offset)]
        file = dict(self.disk.files())[segment.path]
        position = segment.position_of(offset) + PRODUCER_ID_POSITION
        file.flip(position)
        log.replay_producers(offset, log.end_offset)
        self.write_marker(offset, commits=False)
        file.flip(position)
        log.replay_producers(offset, log.end_offset)
        self.write()
        self.checkpoint()
        self.open(self.disk.kill(), self.recovery_point)

    def start_replica(self) -> None:
        """Check the state that a new replica or an uploaded object gets."""
        log = self.log
        offset = self.rng.choice([log.start_offset, self.rng.randint(log.start_offset, log.end_offset)])
        encoded = producers_at(log, log.segments[: log.segment_of(offset) + 1], list(log.snapshots), offset)
        assert as_model(decode(encoded)) == replay(self.batches[:offset]).producers, "wrong earlier state"

    # -- invariants ----------------------------------------------------------------------------------------------------

    def check(self) -> None:
        log, expected = self.log, replay(self.batches)
        log.producers.settle_transactions(log.end_offset)
        assert as_model(log.producers) == expected.producers, "wrong state"
        log.check_producer_history()
        self.check_aborts()

    def check_aborts(self) -> None:
        log, expected = self.log, replay(self.batches)
        indexed = log.aborted_transactions(log.start_offset, log.end_offset)
        self.compare_aborts(
            [Abort(entry.producer_id, entry.first_offset, entry.last_offset) for entry in indexed],
            [abort for abort in expected.aborts if abort.marker_offset >= log.start_offset],
        )

    def compare_aborts(self, indexed: list[Abort], expected: list[Abort]) -> None:
        assert indexed == expected, "wrong aborts"


class Compacted(World):
    """A log whose cleaner removes batches and markers, so that only its snapshots have the exact state."""

    config = replace(COMPACT, segment_bytes=SEGMENT_BYTES)

    def faults(self) -> list[Callable[[], None]]:
        return [self.clean, self.restart]

    def offload(self, count: int | None = None, *, is_interrupted: bool = False) -> None:
        if not self.log.compaction.offsets.compacted_below:
            super().offload(count, is_interrupted=is_interrupted)

    def clean(self) -> None:
        self.write()
        self.roll()
        self.checkpoint()
        stable_offset = min([self.log.end_offset, *self.open_offsets()])
        clean(self.log, now_ms=NOW_MS + len(self.batches) * DAY_MS, stable_offset=stable_offset)

    def compare_aborts(self, indexed: list[Abort], expected: list[Abort]) -> None:
        compacted_below = self.log.compaction.offsets.compacted_below
        required = {abort for abort in expected if abort.marker_offset >= compacted_below}
        assert required <= set(indexed) <= set(expected), "wrong aborts"


def check_producer_history(seed: int) -> None:
    rng = random.Random(seed)
    world = Compacted(rng) if seed % 5 == 0 else World(rng)
    faults = rng.sample(world.faults(), rng.choice([1, 2, len(world.faults())]))
    # Without uploads, the log grows beyond the 16 snapshots that every log keeps.
    outage = range(rng.choice([0, 20]), rng.choice([0, 90, 130]))
    for step in range(STEPS):
        actions = world.actions if step in outage else [*world.actions, world.offload, *faults]
        rng.choice(actions)()
        world.check()
