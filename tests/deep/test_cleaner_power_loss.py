"""A power failure at any step of a cleaning loses no live record and resurrects no deleted one.

The tests fill and clean a log on a simulated disk, and cut the power before each disk operation, with several outcomes for
the unsynced data. They then reopen the log and compare it with the written records.
"""

import random
from collections.abc import Callable
from itertools import product
from uuid import UUID

import pytest
from tests.harness.log.checks import corrupt_batches
from tests.harness.log.cleaner_support import (
    Held,
    contents,
    keyed,
    latest_of,
    prepare,
    random_pairs,
    run_inline,
)
from tests.harness.log.managers import logs_by_key
from tests.harness.log.support import NOW_MS
from tests.harness.search import sample, seeds
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.manager import LogManager
from strandline_broker.log.state.checkpoints import CLEANER_OFFSETS, read_offsets
from strandline_protocol.compression import Compression

KEY = ("t", 0)
TOPIC_ID = UUID(int=7)
CONFIG = LogConfig(
    cleanup_policy=frozenset({"compact"}),
    segment_bytes=1200,
    index_interval_bytes=200,
    delete_retention_ms=1000,
)
RETENTION_OVER_MS = NOW_MS + 10_000


class World:
    """A log's disk, what was ever written to the log, and the tombstones that were seen to be gone."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.disk = SimDisk()
        self.written: list[Held] = []
        self.logs = self.open()
        self.sequence = 0

    def open(self) -> LogManager:
        """Start a broker's log manager on the disk."""
        logs = LogManager(self.disk, ManualClock(wall_ms=NOW_MS))
        logs.open(lambda _: CONFIG)
        logs.open_or_create(*KEY, TOPIC_ID, CONFIG)
        return logs

    @property
    def log(self) -> Log:
        """The log."""
        log = logs_by_key(self.logs).get(KEY)
        assert log is not None
        return log

    def fill(self, batches: int, keys: int = 9, *, roll: bool = False) -> None:
        """Append, durably; two producers, one of them seldom."""
        for number in range(batches):
            pairs = random_pairs(self.rng, self.rng.choice((1, 2, 5)), keys)
            producer = None
            if number % 3:
                producer = (11, 0, self.sequence)
                self.sequence += len(pairs)
            elif number == 0:
                producer = (12 + self.log.end_offset, 0, 0)
            codec = self.rng.choice((Compression.NONE, Compression.NONE, Compression.LZ4))
            self.log.stage(memoryview(keyed(pairs, producer=producer, compression=codec)), 1, NOW_MS)
            self.log.write_staged()
            if roll and number % 2:
                self.log.roll(NOW_MS)
        self.log.sync()
        self.logs.checkpoints.capture(
            {self.logs.catalog.partition_id_of(self.log): self.log.end_offset}
        ).write()
        # What a cleaning removed is not known here: only ever compared with all that was written.
        known = {record.offset: record for record in (*self.written, *contents(self.log))}
        self.written = [known[offset] for offset in sorted(known)]

    def clean(self, now_ms: int) -> None:
        """Clean as the cleaner does, with its checkpoint."""
        log = self.log
        outcome = run_inline(
            prepare(log, cleaned=self.logs.catalog.cleaned_offsets().get(KEY), now_ms=now_ms)
        )
        self.logs.checkpoints.note_cleaned(log, outcome.end_offset, log.sync_round)

    def check(self) -> None:
        """Compare the log with what was written."""
        log = self.log
        held = contents(log)
        known = {record.offset: record for record in self.written}
        assert log.end_offset == self.written[-1].offset + 1
        assert [record.offset for record in held] == sorted({record.offset for record in held})
        assert all(known.get(record.offset) == record for record in held)
        last = latest_of(self.written)
        found = latest_of(held)
        for key, record in last.items():
            if record.value is not None:
                assert found.get(key) == record, f"the latest value of {key!r} is lost"
            else:
                assert key not in found or found[key] == record, f"{key!r} was deleted and is back"
        assert corrupt_batches(log) == []
        for segment, following in zip(log.segments, log.segments[1:], strict=False):
            *_, (_, last_header) = segment.headers()
            assert last_header.next_offset == following.base_offset, "no gap between segments"
        names = self.disk.listdir("t-0")
        assert not [name for name in names if name.endswith((".swap", ".cleaned", ".deleted"))], names
        cleaned = read_offsets(self.disk, CLEANER_OFFSETS).get(KEY, 0)
        below = [record for record in held if record.offset < cleaned]
        assert len(below) == len({record.key for record in below}), "what the checkpoint says is clean"
        # The sequences of the producers were kept.
        entry = log.producers.get(11)
        assert entry is not None
        assert entry.last_sequence == self.sequence - 1


def _one_cleaning(world: World) -> None:
    world.fill(25)


def _with_earlier_cleanings(world: World) -> None:
    """Tombstones with a delete horizon that has passed, and new values above them."""
    world.fill(25)
    world.clean(NOW_MS)
    world.fill(12)


def _small_segments(world: World) -> None:
    """Every replacement takes the place of several segments."""
    world.fill(20, roll=True)


def _stop_at(step: int) -> Callable[[int, str, str], None]:
    def hook(count: int, name: str, path: str) -> None:
        if count >= step:
            raise PowerLoss(f"at step {count}, {name} {path}")

    return hook


def _steps(make: Callable[[World], None], seed: int) -> int:
    world = World(seed)
    make(world)
    before = world.disk.operations
    world.clean(RETENTION_OVER_MS)
    return world.disk.operations - before


@pytest.mark.parametrize("make", [_one_cleaning, _with_earlier_cleanings, _small_segments])
def test_power_failure_at_every_step(make: Callable[[World], None]) -> None:
    seed = 3
    steps = _steps(make, seed)
    assert steps > 60
    completed = 0
    chosen = sample(range(1, steps + 1), in_slice=20)
    for step in chosen:
        for way in range(3):
            world = World(seed)
            make(world)
            world.disk.on_operation = _stop_at(world.disk.operations + step)
            with pytest.raises(PowerLoss):
                world.clean(RETENTION_OVER_MS)
            rng = random.Random(step * 10 + way)
            world.disk = world.disk.kill() if way == 0 else world.disk.crash(rng, torn=way > 1)
            world.logs = world.open()
            world.check()
            completed += len(contents(world.log)) < len(world.written)
            if way == 1:
                # Life goes on: another cleaning, new records, another start.
                world.clean(RETENTION_OVER_MS)
                world.check()
                world.fill(3)
                world.check()
                assert world.logs.close()
                world.logs = world.open()
                assert world.log.recovery.clean
                world.check()
    assert completed > len(chosen) // 4, "crashes late enough find replaced segments"


def _with_a_decided_swap(seed: int, nth: int) -> World:
    """Return a world whose machine stopped when the `nth` replacement was decided, and the old segments were there."""
    world = World(seed)
    _small_segments(world)
    renamed, is_synced = 0, False

    def hook(count: int, name: str, path: str) -> None:
        nonlocal renamed, is_synced
        if is_synced:
            raise PowerLoss("the directory with the new names is synced")
        renamed += name == "rename" and path.endswith(".log.swap")
        is_synced = renamed == nth and name == "sync_dir"

    cleaning = prepare(world.log, now_ms=RETENTION_OVER_MS)
    world.disk.on_operation = hook
    with pytest.raises(PowerLoss):
        run_inline(cleaning)
    world.disk = world.disk.crash(random.Random(seed))
    return world


def _retire_first_original(world: World) -> None:
    directory = world.log.directory
    swap = max(name for name in world.disk.listdir(directory) if name.endswith(".log.swap"))
    original = f"{directory}/{swap.removesuffix('.swap')}"
    world.disk.rename(original, f"{original}.deleted")
    world.disk.sync_dir(directory)


@pytest.mark.parametrize("seed", seeds(4, in_slice=1))
def test_power_failure_at_every_step_of_completing_a_swap(seed: int) -> None:
    """Recovery may undo a swap whose originals are all in place. It must complete one that has retired an original."""
    completed = 0
    for way, is_retiring in product(range(6), (False, True)):
        step, done = 0, False
        while not done:
            step += 1
            world = _with_a_decided_swap(seed, 1 + way % 2)
            if is_retiring:
                _retire_first_original(world)
            world.disk.on_operation = _stop_at(step)
            try:
                world.logs = world.open()
                done = True
            except PowerLoss:
                completed += is_retiring
            world.disk = world.disk.crash(random.Random(way), torn=way > 1)
            world.logs = world.open()
            world.check()
    assert completed > 6 * 10


@pytest.mark.parametrize("seed", seeds(6, in_slice=2))
def test_recovery_never_truncates_cleaned_records(seed: int) -> None:
    """Unsynced appends, truncations and cleanings in turn, with a power failure somewhere."""
    rng = random.Random(seed)
    for _ in range(12):
        world = World(seed)
        _with_earlier_cleanings(world)
        world.disk.on_operation = _stop_at(world.disk.operations + rng.randint(20, 200))
        end = world.log.end_offset
        try:
            for _ in range(4):
                world.log.append_follower(
                    memoryview(keyed([(b"key-1", b"new")], base_offset=world.log.end_offset, epoch=1))
                )
                cleaning = prepare(world.log, now_ms=RETENTION_OVER_MS)
                run_inline(cleaning)
                world.log.truncate_to(end)
        except PowerLoss:
            pass
        world.disk = world.disk.crash(rng, torn=True)
        world.logs = world.open()
        if world.log.end_offset > end:
            world.log.truncate_to(end)
        world.check()
