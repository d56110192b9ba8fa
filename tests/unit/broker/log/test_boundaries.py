"""No lost, damaged or old small file raises a log's start offsets or drops a hold."""

import ast
import asyncio
import copy
import errno
import random
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations, product
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.sim_disk import SimDisk

import strandline_broker
from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.integrity.small_file_scrub import check_small_files
from strandline_broker.log.log import DamageWatcher
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import split_name
from strandline_broker.log.state.checkpoints import CorruptCheckpoint
from strandline_broker.log.state.small_files import (
    EPOCHS,
    GUARDED_RANGES,
    LOCAL_START,
    SMALL_FILES,
    TIER_START,
    TIMES,
    TOPIC_ID,
    FileState,
)
from strandline_broker.seams.clock import SystemClock
from strandline_protocol.errors import KafkaError
from strandline_protocol.fetch_tags import DeletionGuard

ID = UUID(int=1)
CONFIG = LogConfig(retention_ms=-1, local_retention_ms=1)
END = 12
FAULTS = ("old", "damaged", "missing")

EXCEPTIONS = {
    ("tiered", "clean", GUARDED_RANGES, "old"): "a valid list of ranges shows no sign of a later range",
    ("tiered", "crash", GUARDED_RANGES, "old"): "the same",
    ("reset", "clean", LOCAL_START, "old"): "the start before a reset looks like a later DeleteRecords",
    ("reset", "crash", LOCAL_START, "old"): "the same",
    ("reset", "crash", LOCAL_START, "damaged"): "only the checkpoint from before the reset is left",
    ("reset", "crash", LOCAL_START, "missing"): "the same",
}
"""The faults that do raise a start or drop a hold, by history and kind of stop, and why no evidence reveals them."""


class Volume:
    """A volume with one log, which remembers the earlier contents of the log's small files."""

    def __init__(self, disk=None):
        self.disk = disk or SimDisk()
        self.logs = LogManager(self.disk, SystemClock())
        self.logs.open(lambda _: CONFIG)
        self.log = self.logs.open_or_create("t", 0, ID, CONFIG)
        self.contents = {file: [] for file in SMALL_FILES}

    def fill(self, end):
        """Append records, with three in each segment and four in each leader epoch."""
        for offset in range(self.log.end_offset, end):
            if offset % 3 == 0:
                self.log.roll(NOW_MS)
            append(self.log, make_batch(), epoch=offset // 4)
        self.log.sync()
        self.remember()

    def abort(self):
        """Append an aborted transaction, which takes two offsets, and write its index."""
        epoch, producer_id = self.log.last_epoch, self.log.end_offset
        batch = make_batch(producer=(producer_id, 0, 0), transactional=True)
        verification = self.log.producers.verify(producer_id, 0, 0, bumps_epoch=False)
        self.log.stage(memoryview(batch), epoch, NOW_MS, None, verification)
        self.log.stage_marker(
            epoch, NOW_MS, producer_id=producer_id, producer_epoch=0, coordinator_epoch=0, committed=False,
            transaction_version=1,
        )  # fmt: skip
        self.log.write_staged()
        self.log.flush_transactions()
        self.remember()

    def remember(self):
        for file, contents in self.contents.items():
            path = f"t-0/{file.name}"
            if self.disk.exists(path) and contents[-1:] != [self.disk.read_bytes(path)]:
                contents.append(self.disk.read_bytes(path))

    def checkpoint(self):
        self.log.sync()
        self.logs.checkpoints.capture().write()
        self.disk.sync_all()
        self.remember()

    def delete_segments(self):
        apply_retention(self.log, 2 * NOW_MS, END)
        self.remember()

    def offload(self, end):
        self.log.append_times.note_uploaded(end)
        self.log.tier.raise_tiered_through(end)
        self.delete_segments()

    def stop(self, how):
        """Return the disk after a clean stop or a power failure."""
        if how == "clean":
            assert self.logs.close({(ID, 0): END})
        self.remember()
        return self.disk.crash(random.Random(0))

    def spoil(self, disk, file, fault):
        """Apply a fault to a file. A file with only one version so far has no old content."""
        path, contents = f"t-0/{file.name}", self.contents[file]
        if fault == "missing" and disk.exists(path):
            disk.remove(path)
        elif fault == "damaged" and contents:
            disk.write_atomic(path, contents[-1][:4] + b"77" + contents[-1][4:])
        elif fault == "old" and len(contents) > 1:
            disk.write_atomic(path, contents[-2])


def tiered():
    """The log starts at 2 and on the volume at 6. A hold covers the offsets 7 and 8."""
    volume = Volume()
    volume.log.start_tiering()
    volume.log.compaction.reset(1)
    for abort_offset in (4, 10):
        volume.fill(abort_offset)
        volume.abort()
    volume.offload(3)
    volume.checkpoint()
    volume.log.compaction.reset(2)
    volume.log.advance_tier_start(2)
    volume.log.boundaries.set_guard(DeletionGuard(ranges=((7, 9),)))
    volume.offload(9)
    assert volume.log.boundaries.current == (6, 2, ((7, 9),))
    return volume


def untiered():
    """The records below 7 are deleted, most of them since the last checkpoint and the last sync of the epochs."""
    volume = Volume()
    volume.fill(END)
    volume.log.advance_start(1)
    volume.checkpoint()
    volume.log.advance_start(7)
    volume.delete_segments()
    return volume


def reset():
    """A follower that started at 7 has copied its log again from 3 since the last checkpoint."""
    volume = untiered()
    volume.checkpoint()
    volume.log.reset_to(3)
    volume.fill(END)
    return volume


def outcome(volume):
    """Return the log start, the local start, the log start with tiering on, and the first offset that offloading keeps."""
    log = volume.log
    assert log.end_offset == END
    local_start = log.start_offset
    log_start = log.tier.log_start if log.tier is not None else local_start
    tier_start = log.start_tiering().log_start
    volume.offload(END)
    return log_start, local_start, tier_start, log.start_offset


@pytest.mark.parametrize("stop", ["clean", "crash"])
@pytest.mark.parametrize(
    ("history", "intact"), [(tiered, (2, 6, 2, 6)), (untiered, (7, 7, 7, END)), (reset, (3, 3, 3, END))]
)
def test_no_fault_in_one_or_two_files_raises_a_start_or_drops_a_hold(history, intact, stop):
    volume = history()
    stopped = volume.stop(stop)
    assert outcome(Volume(copy.deepcopy(stopped))) == intact
    for files in [*combinations(SMALL_FILES, 1), *combinations(SMALL_FILES, 2)]:
        for faults in product(FAULTS, repeat=len(files)):
            case = dict(zip(files, faults, strict=True))
            label = {file.name: fault for file, fault in case.items()}
            disk = copy.deepcopy(stopped)
            for file, fault in case.items():
                volume.spoil(disk, file, fault)
            if case.get(TOPIC_ID) in ("damaged", "missing"):
                with pytest.raises((CorruptCheckpoint, KafkaError)):
                    Volume(disk)
                TOPIC_ID.write(disk, "t-0", ID)  # as an administrator would
            else:
                Volume(disk).logs.close()  # the first start must not destroy evidence that the second needs
            reopened = Volume(disk)
            assert (reopened.log.tier is not None) == (history is tiered), label
            is_safe = all(offset <= limit for offset, limit in zip(outcome(reopened), intact, strict=True))
            is_excepted = any((history.__name__, stop, *fault) in EXCEPTIONS for fault in case.items())
            assert is_safe != is_excepted, label


def test_the_table_has_every_small_file():
    names = {name for name in tiered().stop("clean").listdir("t-0") if split_name(name)[0] < 0}
    assert names == {file.name for file in SMALL_FILES}


def test_the_manual_states_the_rules_of_the_table():
    manual = (Path(strandline_broker.__file__).parents[2] / "docs/formats.md").read_text()
    for file in SMALL_FILES:
        if_missing = "the same" if file.if_missing == file.if_damaged else file.if_missing
        assert f"| `{file.name}` | {file.if_damaged} | {if_missing} |" in manual


@pytest.mark.parametrize(
    "file", [EPOCHS, LOCAL_START, TIER_START, GUARDED_RANGES], ids=lambda file: file.name
)
def test_a_missing_file_is_logged(file, caplog):
    disk = tiered().stop("clean")
    disk.remove(f"t-0/{file.name}")
    Volume(disk)
    assert caplog.messages == [f"t-0: {file.name} is missing; {file.if_missing}"]


def test_the_epochs_protect_offloaded_records_if_no_other_file_is_left():
    disk = tiered().stop("clean")
    for file in (TIER_START, GUARDED_RANGES, TIMES):
        disk.remove(f"t-0/{file.name}")
    Volume(disk).logs.close()
    assert Volume(disk).log.start_tiering().log_start == 0


class Repairs(DamageWatcher, list):
    def repaired(self, log, what):
        self.append(what)


def scrub(log):
    """Return the repairs that a scrub reports."""
    log.watcher = Repairs()
    with ThreadPoolExecutor(1) as executor:
        asyncio.run(check_small_files(log, ID, executor))
    log.sync()
    return log.watcher


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("file", SMALL_FILES, ids=lambda file: file.name)
def test_the_scrub_repairs_every_file(file, fault):
    volume = tiered()
    volume.checkpoint()
    volume.contents[TOPIC_ID].insert(0, TOPIC_ID.encode(UUID(int=2)))
    intact = file.read(volume.disk, "t-0")
    assert intact.state is FileState.INTACT
    volume.spoil(volume.disk, file, fault)
    assert scrub(volume.log) == ([] if file.is_hint else [f"the file {file.name}"])
    assert file.read(volume.disk, "t-0") == intact
    assert scrub(volume.log) == []


@pytest.mark.parametrize("reopens", [False, True])
def test_a_hold_that_could_not_be_written_stays_until_the_scrub_writes_it(reopens):
    volume = tiered()
    volume.disk.fail_next("rename", errno.EIO, path_part=GUARDED_RANGES.name)
    volume.log.boundaries.set_guard(DeletionGuard(ranges=((6, 9),)))
    assert GUARDED_RANGES.read(volume.disk, "t-0").value == ((7, 9),)
    if reopens:
        volume.log.fail("by the test")
        volume.log.reopen(NOW_MS)
    scrub(volume.log)
    assert Volume(volume.stop("crash")).log.tier.guarded_from == 6


def test_a_reset_applies_the_holds_of_the_records_that_it_will_copy():
    log = tiered().log
    log.boundaries.set_guard(DeletionGuard(ranges=((3, 5),)))
    log.reset_to(2)
    assert log.tier.guarded_from == 3


def test_no_other_module_sets_a_start_offset_or_a_hold():
    fields = {"local_start", "log_start", "wanted_start", "guarded_from", "guard"}
    source = Path(strandline_broker.__file__).parent
    writers = set()
    for path in (
        path for package in ("log", "replica", "tiering") for path in (source / package).rglob("*.py")
    ):
        for node in ast.walk(ast.parse(path.read_text())):
            is_write = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            if is_write and node.attr in fields and ast.unparse(node.value) not in ("self", "follower"):
                writers.add(path.name)
    assert writers == {"boundaries.py"}
