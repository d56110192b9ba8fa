"""A log manager with the real flusher, file worker and journal on a `SimDisk`, whose thread jobs a test runs by hand.

`Promises` records what the logs must and must not contain after any crash. A `Bench` is one process.
"""

import random
import zlib
from collections import defaultdict
from contextlib import suppress
from functools import partial
from uuid import UUID

from tests.harness.log.cleaner_support import contents, keyed
from tests.harness.log.managers import logs_by_key, offline_reasons
from tests.harness.log.support import NOW_MS, append
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk.file_worker import FileWorker
from strandline_broker.log.disk.flusher import Flusher
from strandline_broker.log.journal.layout import PAGE_BYTES, parse_ring_name, parse_token_name
from strandline_broker.log.manager import LogManager
from strandline_protocol.errors import KafkaError

RING_PAGES = 12
CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}))


def topic_id(name):
    return UUID(int=zlib.crc32(name.encode()))


def rings_on(disk):
    return [name for name in disk.listdir("") if parse_ring_name(name) is not None]


def tokens_on(disk):
    return sorted(path for path, _ in disk.files() if parse_token_name(path.rpartition("/")[2]))


def without_unsynced_bytes(disk):
    """Return the disk after a power failure that keeps every name and none of the unsynced bytes."""
    after = SimDisk()
    after.restore({path: bytes(inode.durable) for path, inode in disk.files()})
    return after


class Promises:
    """Every record has a unique value. The tables are by topic id."""

    def __init__(self):
        self.acknowledged = defaultdict(dict)
        self.removed = defaultdict(set)
        self.written_count = 0

    def check(self, logs):
        assert not offline_reasons(logs)
        logs.directories.recreate_missing([])
        assert not logs.catalog.losses()
        by_id = {logs.catalog.id_in_directory(key): log for key, log in logs_by_key(logs).items()}
        for owner, acknowledged in self.acknowledged.items():
            assert owner in by_id or not acknowledged, "a log is missing"
        for owner, log in by_id.items():
            assert not log.damage
            values = {record.offset: record.value for record in contents(log)}
            missing = self.acknowledged[owner].items() - values.items()
            assert not missing, f"{log} lacks the offsets {sorted(dict(missing))}"
            assert self.removed[owner].isdisjoint(values.values()), f"{log} has removed records again"


class Jobs:
    """Stands in for the event loop and for every thread pool. Callbacks keep their order, and thread jobs do not."""

    def __init__(self, seed):
        self.callbacks = []
        self.thread_jobs = []
        self.now_s = 0.0
        self._rng = random.Random(seed)

    def time(self):
        return self.now_s

    def call_soon(self, callback, *arguments):
        self.callbacks.append(partial(callback, *arguments))

    call_soon_threadsafe = call_soon

    def submit(self, job, *arguments):
        self.thread_jobs.append(partial(job, *arguments))

    def run_callbacks(self):
        while self.callbacks:
            self.callbacks.pop(0)()

    def take_thread_jobs(self):
        """Remove the submitted jobs, as if their threads were slow."""
        self.run_callbacks()
        jobs, self.thread_jobs = self.thread_jobs, []
        return jobs

    def run(self):
        while self.callbacks or self.thread_jobs:
            if self.callbacks and (not self.thread_jobs or self._rng.random() < 0.5):
                self.callbacks.pop(0)()
            else:
                self.thread_jobs.pop(self._rng.randrange(len(self.thread_jobs)))()


class Bench:
    def __init__(self, disk=None, promises=None, *, seed=0, **options):
        self.disk = disk or SimDisk()
        self.promises = promises or Promises()
        self.jobs = Jobs(seed)
        self.flusher = Flusher(self.jobs, self.jobs, on_synced=self.acknowledge, on_failed=lambda _: None)
        self.logs = LogManager(self.disk, ManualClock(wall_ms=NOW_MS), **options)
        self.logs.request_sync = self.flusher.request
        self.logs.request_changes = FileWorker(self.jobs, self.jobs, on_failed=lambda _: None).request
        self.logs.open(lambda _: CONFIG)
        self._owners = {}
        self._unacknowledged = defaultdict(dict)

    def start_journal(self, pages=RING_PAGES):
        rings = self.logs.rings
        ring = rings.create(0xABC0000 + self.promises.written_count, pages * PAGE_BYTES)
        while not ring.is_filled:
            ring.fill()
        self.journal = rings.activate(ring, 0.0)
        self.flusher.use_journal(self.journal)
        return self

    def open(self, name, *, owner=None, hidden=False):
        owner = owner or topic_id(name)
        log = self.logs.open_or_create(name, 0, owner, CONFIG, hidden)
        self._owners[log] = owner
        return log

    def journaled_log(self, name, **options):
        """Return a log whose last of three records is durable only in the journal. The first two earn the token."""
        log = self.open(name, **options)
        self.write(log, 3)
        return log

    def append(self, log, size=300):
        """Append one record, unless the log rejects it."""
        self.promises.written_count += 1
        value = (b"%d " % self.promises.written_count).ljust(size, b"v")
        with suppress(KafkaError):
            append(log, keyed([(b"key", value)]))
            self._unacknowledged[log][log.end_offset - 1] = value

    def write(self, log, count=1, size=300):
        """Append and sync records one by one."""
        for _ in range(count):
            self.append(log, size)
            log.sync_soon()
            self.jobs.run()

    def acknowledge(self, logs):
        for log in logs:
            waiting = self._unacknowledged[log]
            for offset in [offset for offset in waiting if offset < log.synced_end]:
                self.promises.acknowledged[self._owners[log]][offset] = waiting.pop(offset)

    def remove(self, log, offsets, change):
        """Run `change`, which removes records. They may return until it has finished, and must not afterwards."""
        owner = self._owners[log]
        acknowledged = self.promises.acknowledged[owner]
        values = {acknowledged.pop(offset) for offset in offsets if offset in acknowledged}
        for offset in offsets:
            self._unacknowledged[log].pop(offset, None)
        change()
        self.jobs.run()
        if not log.failed:
            self.promises.removed[owner] |= values

    def roll(self, log):
        self.logs.spares.fill()
        log.seal(NOW_MS)
        self.jobs.run()

    def reopen_failed(self):
        for log in self.logs:
            if log.failed:
                self._unacknowledged.pop(log, None)
                log.reopen(NOW_MS)

    def stop(self):
        is_clean = self.logs.close()
        self.logs.rings.retire_all()
        self.logs.rings.delete_unused()
        return is_clean
