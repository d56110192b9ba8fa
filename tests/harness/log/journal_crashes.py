"""Scenarios of journaled logs, and a search that interrupts them at every disk call.

The interruption is a power failure, a killed process or a failed call. Each scenario gets a `Bench` and a log whose last
record is durable only in the journal.
"""

import copy
import errno
import random
from contextlib import suppress
from itertools import count
from unittest import mock

from tests.harness.log.cleaner_support import clean, keyed
from tests.harness.log.journal_bench import (
    RING_PAGES,
    Bench,
    rings_on,
    tokens_on,
    topic_id,
    without_unsynced_bytes,
)
from tests.harness.log.managers import logs_by_key
from tests.harness.log.support import NOW_MS
from tests.virtual.sim_disk import DEFAULT_CAPACITY_BYTES, PowerLoss

from strandline_broker.log import manager
from strandline_broker.log.compaction.cleaner_worker import CleaningAborted
from strandline_broker.log.disk.shared_sync import sync_together
from strandline_broker.log.disk.spares import Spares
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.integrity.damage import DamagedRange
from strandline_broker.log.journal.tokens import MAX_ENTRY_BYTES, REVOKE_IDLE_AFTER_S, SETTLE_AFTER_S
from strandline_broker.seams.disk import DiskError
from strandline_protocol.errors import KafkaError


def small_large_small(bench, log):
    bench.write(log, size=MAX_ENTRY_BYTES)
    bench.write(log)
    bench.logs.checkpoints.capture().write()
    bench.append(log)
    bench.append(log, MAX_ENTRY_BYTES)
    bench.write(log, 2)


def append_before_the_token_is_durable(bench, _):
    log = bench.open("b")
    bench.write(log)
    bench.append(log)
    log.sync_soon()
    if bench.jobs.thread_jobs:
        bench.jobs.thread_jobs.pop()()  # the sync, but not the step that creates the token
    bench.append(log)
    bench.jobs.run()
    bench.write(log, 2)


def append_during_a_direct_sync(bench, log):
    bench.append(log, MAX_ENTRY_BYTES)
    work = log.begin_sync()
    bench.write(log)
    if work is not None:
        work.run()
        log.finish_sync(work)


def append_while_settling(bench, log):
    bench.journal.advance(SETTLE_AFTER_S)
    for settle in bench.jobs.take_thread_jobs():
        bench.write(log)
        settle()
    bench.write(log, 2)


def direct_sync_beside_a_settle(bench, log):
    bench.append(log, MAX_ENTRY_BYTES)
    work = log.begin_sync()
    bench.journal.advance(SETTLE_AFTER_S)
    if work is not None:
        # The flusher's thread is past its check of the queue when the step runs.
        for settle in bench.jobs.take_thread_jobs():
            settle()
        work.perform()
        log.finish_sync(work)
        bench.acknowledge([log])


def settle_after_a_shared_sync(bench, log):
    log.epochs.dirty = True
    work = log.begin_sync()
    sync_together(bench.disk, [work])
    log.finish_sync(work)
    bench.journal.advance(SETTLE_AFTER_S)
    bench.jobs.run()
    bench.write(bench.journaled_log("b"))


def settle_after_a_direct_sync(bench, log):
    bench.append(log, MAX_ENTRY_BYTES)
    log.sync_soon()
    bench.journal.advance(SETTLE_AFTER_S)
    for job in bench.jobs.take_thread_jobs():
        job()
    bench.jobs.run()


def undo(bench, log):
    bench.append(log)
    bench.disk.capacity += 100 - bench.disk.free_bytes()
    bench.append(log)
    bench.disk.capacity = DEFAULT_CAPACITY_BYTES
    bench.jobs.run()
    bench.write(log, 2)


def truncation(bench, log):
    bench.write(log, 2)
    bench.append(log)
    log.sync_soon()
    bench.jobs.run_callbacks()
    bench.remove(log, range(3, 6), lambda: log.truncate_to(3))
    bench.write(log, 2, size=100)


def reset(bench, log):
    bench.remove(log, range(3), lambda: log.reset_to(0))
    bench.write(log, 3, size=100)


def repair(bench, log):
    """The journal has a bad copy of a batch, as after a flipped bit in the memory."""
    segment = log.active
    damaged = DamagedRange(segment.position_of(2), segment.size, 2, 3, "test")
    segment.damage = (damaged,)
    good = bytes(keyed([(b"key", b"g" * 300)], base_offset=2, epoch=0))
    bench.remove(log, [2], lambda: log.patch(segment, damaged, good))
    bench.write(log, 2)


def roll_and_swap(bench, log):
    bench.journaled_log("holds-the-tail")
    bench.write(log)
    bench.roll(log)
    bench.write(log)
    if log.end_offset == 5 and len(log.segments) == 2:
        bench.remove(log, range(3), lambda: clean(log))
    bench.write(log, 3)


def retention(bench, log):
    bench.journaled_log("holds-the-tail")
    bench.write(log)
    bench.roll(log)
    bench.write(log)
    end = log.active.base_offset
    for offset in range(end):
        bench.promises.acknowledged[topic_id("a")].pop(offset, None)
    log.advance_start(end)
    bench.jobs.run()
    apply_retention(log, NOW_MS, log.end_offset)
    bench.write(log)


def hiding(bench, _):
    bench.logs.set_aside((topic_id("a"), 0))
    bench.jobs.run()
    bench.write(bench.open("a", hidden=True), 2)


def hiding_a_failed_log(bench, log):
    log.fail("test")
    bench.journaled_log("a", owner=topic_id("successor"))
    bench.flusher.retire_journal()
    bench.jobs.run()
    bench.logs.rings.delete_unused()
    bench.write(bench.open("a", hidden=True))


def reopening(bench, log):
    bench.disk.fail_next("datasync", errno.EIO, path_part="a-0/")
    bench.write(log, size=MAX_ENTRY_BYTES)
    bench.disk.clear_faults()
    bench.reopen_failed()
    bench.write(log, 2)
    bench.flusher.retire_journal()
    bench.jobs.run()
    bench.logs.rings.delete_unused()


def deletion_and_recreation(bench, log):
    bench.remove(log, range(3), lambda: bench.logs.directories.purge(topic_id("a")))
    bench.journaled_log("a", owner=topic_id("successor"))


def wrap(bench, log):
    other = bench.journaled_log("b")
    for _ in range(RING_PAGES // 2):
        bench.append(log, 9000)
        log.sync_soon()
        bench.write(other, size=7000)


def full_ring(bench, _):
    other = bench.journaled_log("b")
    bench.journal.advance(SETTLE_AFTER_S)
    slow_settles = bench.jobs.take_thread_jobs()
    bench.write(other, RING_PAGES)
    bench.jobs.thread_jobs += slow_settles
    bench.jobs.run()
    bench.write(other, 3, size=9000)


def idle_token(bench, log):
    bench.journal.now_s = REVOKE_IDLE_AFTER_S
    bench.journal.revoke_idle()
    bench.write(log, 3)


def new_ring(bench, log):
    bench.flusher.retire_journal()
    bench.start_journal()
    bench.write(log, 3)
    bench.logs.rings.delete_unused()


def clean_stop(bench, _):
    if bench.stop():
        assert not tokens_on(bench.disk)
        assert not rings_on(bench.disk)


def shared_clean_stop(bench, log):
    with mock.patch.object(manager, "SYNC_TOGETHER_FROM_LOGS", 1):
        clean_stop(bench, log)


SCENARIOS = (
    small_large_small,
    append_before_the_token_is_durable,
    append_during_a_direct_sync,
    append_while_settling,
    direct_sync_beside_a_settle,
    settle_after_a_shared_sync,
    settle_after_a_direct_sync,
    undo,
    truncation,
    reset,
    repair,
    roll_and_swap,
    retention,
    hiding,
    hiding_a_failed_log,
    reopening,
    deletion_and_recreation,
    wrap,
    full_ring,
    idle_token,
    new_ring,
    clean_stop,
    shared_clean_stop,
)
FAULTS = ("power", "kill", "error")


class Trap:
    """Interrupts the `call`-th disk call from now."""

    def __init__(self, disk, call, fault):
        self.sprung_at = None
        self._at = disk.operations + call
        self._fault = fault
        disk.on_operation = self._spring

    def _spring(self, operations, name, path):
        if operations == self._at:
            self.sprung_at = f"{self._fault} at {name} {path}"
            raise DiskError(errno.EIO, "injected", path) if self._fault == "error" else PowerLoss(name)


def search(scenario, fault, *, also_in_replay=False):
    """Interrupt a scenario at each of its disk calls, and after the last one. Check the logs after each restart."""
    for call in count(1):
        bench = Bench(seed=call).start_journal()
        bench.logs.spares = Spares(bench.disk, size=1)
        log = bench.journaled_log("a")
        assert bench.flusher.journaled_syncs == 1
        trap = Trap(bench.disk, call, fault)
        try:
            _run(scenario, bench, log, trap)
            if fault == "error" and logs_by_key(bench.logs):
                _continue_after_error(bench)
            for disk in _outcomes(bench.disk, fault, call):
                if also_in_replay:
                    _search_replay(disk, bench.promises, fault)
                _check_restart(disk, bench.promises)
        except AssertionError as error:
            error.add_note(f"{scenario.__name__}, call {call}: {trap.sprung_at}")
            raise
        if trap.sprung_at is None:
            return


def _run(scenario, bench, log, trap):
    try:
        scenario(bench, log)
    except PowerLoss, OSError, KafkaError, CleaningAborted:
        if trap.sprung_at is None:
            raise
    bench.disk.on_operation = None
    bench.disk.capacity = DEFAULT_CAPACITY_BYTES


def _continue_after_error(bench):
    """Let another log go round the ring, and then bring the failed logs back."""
    bench.write(bench.open("bystander"), RING_PAGES + 3)
    _check_restart(without_unsynced_bytes(bench.disk), bench.promises)
    bench.reopen_failed()
    bench.logs.rings.delete_unused()


def _outcomes(disk, fault, seed):
    if fault == "kill":
        return [disk.kill()]
    rng = random.Random(seed)
    return [without_unsynced_bytes(disk), disk.crash(rng), disk.crash(rng, torn=True)]


def _search_replay(disk, promises, fault):
    for call in count(1):
        interrupted = copy.deepcopy(disk)
        trap = Trap(interrupted, call, fault)
        with suppress(PowerLoss, OSError):
            Bench(interrupted).logs.rings.delete_unused()
        if trap.sprung_at is None:
            return
        _check_restart(_outcomes(interrupted, fault, call)[-1], promises)


def _check_restart(disk, promises):
    """The logs must be complete after a start, and stay so if the power fails again once the ring is gone."""
    logs = Bench(disk).logs
    promises.check(logs)
    logs.rings.delete_unused()
    assert not rings_on(disk)
    promises.check(Bench(disk.crash(random.Random(disk.operations))).logs)
