"""A log counts as lost exactly if its directory was damaged, in random histories of three topics that share one name.

The topics are created, deleted, undeleted and purged. A kill, a power failure or a full disk can interrupt each step.
"""

import contextlib
import errno
import random
from functools import partial
from uuid import UUID

import pytest
from tests.harness.doubles.sim_disk import PowerLoss, SimDisk
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.manual_clock import ManualClock

from strandline_broker.errors import KafkaError
from strandline_broker.log.checkpoints import encode_partition_metadata
from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager, NewLog
from strandline_broker.log.names import PARTITION_METADATA, hidden_log_key, log_directory
from strandline_broker.seams.disk import DiskError

KEY = ("t", 0)
TOPIC_IDS = [UUID(int=number) for number in (1, 2, 3)]


class History:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.disk = SimDisk()
        self.clock = ManualClock(wall_ms=NOW_MS)
        self.logs = None
        self.is_hidden = {}  # the saved view, by topic id
        self.purged = set()
        self.checkpointed = set()
        self.damaged = set()
        self.trace = [f"seed {seed}"]

    def run(self):
        steps = [self.show, self.show, self.hide, self.use, self.use, self.use, self.purge]
        self.start()
        self.show(TOPIC_IDS[0])
        self.use(TOPIC_IDS[0])
        for _ in range(20):
            topic_id = self.rng.choice(TOPIC_IDS)
            if self.rng.random() < 0.15:
                self.stop(self.disk.kill())
                self.damage(topic_id)
            elif topic_id not in self.purged:
                self.run_step(self.rng.choice(steps), topic_id)
        self.stop(self.disk.kill())
        self.start()
        for topic_id in self.is_hidden:
            self.use(topic_id)

    def run_step(self, step, topic_id):
        fault = self.rng.choice([None, None, None, "kill", "power failure", "full disk"])
        delay = self.rng.randint(1, self.rng.choice([6, 35]))
        self.trace.append(f"{step.__name__} {topic_id.int}, {fault} at operation {delay}")
        self.disk.on_operation = partial(inject, fault, self.disk.operations + delay)
        expected_errors = (DiskError, KafkaError) if fault == "full disk" else ()
        try:
            with contextlib.suppress(*expected_errors):
                if self.logs is None:
                    self.start()
                step(topic_id)
        except PowerLoss:
            self.stop(self.disk.kill() if fault == "kill" else self.disk.crash(self.rng))

    def start(self):
        self.clock = ManualClock(wall_ms=self.clock.now_ms() + 1)
        logs = LogManager(self.disk, self.clock)
        logs.open()
        visible = [(KEY, topic_id) for topic_id, is_hidden in self.is_hidden.items() if not is_hidden]
        hidden = [(KEY, topic_id) for topic_id, is_hidden in self.is_hidden.items() if is_hidden]
        if logs.missing:
            logs.recreate_missing(dict(visible), hidden)
        logs.set_stores_topic_ids(True)
        self.logs = logs

    def stop(self, disk):
        self.trace.append("stop")
        self.disk, self.logs = disk, None

    def show(self, topic_id):
        self.is_hidden = dict.fromkeys(self.is_hidden, True) | {topic_id: False}

    def hide(self, topic_id):
        if topic_id in self.is_hidden:
            self.is_hidden[topic_id] = True

    def purge(self, topic_id):
        if topic_id in self.is_hidden:
            del self.is_hidden[topic_id]
            self.purged.add(topic_id)
            self.logs.purge(topic_id)

    def use(self, topic_id):
        """Open a topic's log and check it. The first use writes and checkpoints records."""
        if topic_id not in self.is_hidden:
            return
        is_hidden = self.is_hidden[topic_id]
        key = hidden_log_key(*KEY, topic_id) if is_hidden else KEY
        if not is_hidden:
            self.logs.create([NewLog(*KEY, topic_id, tiered=False)])
        log = self.logs.open_or_create(*KEY, topic_id, LogConfig(), is_hidden)
        assert (key in self.logs.lost) == (topic_id in self.damaged), self.trace
        if topic_id in self.checkpointed:
            assert log.end_offset == (0 if topic_id in self.damaged else topic_id.int), self.trace
        elif log.end_offset == 0 and not log.failed:
            append(log, make_batch(topic_id.int))
            if self.logs.set_aside(*key, topic_id.int):
                self.logs.checkpoint().write()
                self.checkpointed.add(topic_id)

    def damage(self, topic_id):
        """Remove a topic's directory, empty it, or replace it with a backup from before its first record."""
        if topic_id not in self.checkpointed:
            return
        metadata = encode_partition_metadata(topic_id)
        for key in (KEY, hidden_log_key(*KEY, topic_id)):
            directory = log_directory(*key)
            metadata_path = f"{directory}/{PARTITION_METADATA}"
            if self.disk.backup(directory).get(metadata_path) != metadata:
                continue
            damage = self.rng.choice(["remove", "empty", "replace"])
            self.trace.append(f"{damage} {topic_id.int}")
            self.disk.sync_dir("")
            self.disk.restore({metadata_path: metadata} if damage == "replace" else {}, directory)
            if damage == "empty":
                self.disk.makedirs(directory)
                self.disk.sync_dir("")
            self.damaged.add(topic_id)


def inject(fault, first_count, count, operation, _path):
    if fault is None or count < first_count:
        return
    if fault != "full disk":
        raise PowerLoss(operation)
    if operation in ("create", "append", "makedirs", "write"):
        raise DiskError(errno.ENOSPC, "the disk is full")


@pytest.mark.parametrize("first_seed", range(0, 800, 200))
def test_a_log_is_lost_exactly_if_its_directory_was_damaged(first_seed):
    for seed in range(first_seed, first_seed + 200):
        History(seed).run()
