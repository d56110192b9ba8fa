"""Random histories of one data directory, in which three topics share a name.

The topics are created, written, deleted, undeleted and purged, and their logs diverge. A kill, a power failure or a disk
error can interrupt each step at any disk call. While the broker is down, an administrator removes, empties, moves and
restores directories, and damages and repairs their topic ids. `History` checks these rules:

- A log has its checkpointed records, or it is lost, or it cannot be opened.
- A log is lost or cannot be opened only if a fault explains that.
- No topic inherits the records or the offsets of another.
- A purge leaves no directory of its topic.
"""

import errno
import random
from dataclasses import dataclass, field
from uuid import UUID

from tests.harness.log.cleaner_support import contents, keyed
from tests.harness.log.support import NOW_MS, append
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.directory.directories import NewLog
from strandline_broker.log.directory.startup import AssignedLog
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import PARTITION_METADATA, hidden_log_key, log_directory
from strandline_broker.log.recovery import _MISSING_SEGMENT
from strandline_broker.log.state.checkpoints import CorruptCheckpoint, encode_partition_metadata
from strandline_broker.seams.disk import DiskError
from strandline_protocol.errors import KafkaError

KEY = ("t", 0)
CONFIG = LogConfig()
STEPS = 30
FAULTS = ("kill", "power failure", "full disk", "write error", "read error")
SAVED_ID = "saved-id"
"""The file in which the administrator keeps the original of a damaged `partition.metadata`."""


@dataclass
class Topic:
    """What the history knows about one topic and its only partition."""

    id: UUID
    is_assigned: bool = False
    is_hidden: bool = False
    is_purged: bool = False
    checkpointed_end: int = 0
    """The log must have the records below this offset, unless it is lost."""
    own_offsets: set[int] = field(default_factory=lambda: {0})
    """Every offset that this topic's checkpoint entries may have."""
    may_be_lost: bool = False
    was_restored: bool = False
    directory: str | None = None
    is_renamed: bool = False
    """Whether the directory has got its name since this topic's last checkpoint."""
    backup: dict[str, bytes] = field(default_factory=dict)
    """An earlier content of the directory, by file name."""

    @property
    def partition_id(self):
        return self.id, 0


class History:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.disk = SimDisk()
        self.logs = None
        self.topics = [Topic(UUID(int=number)) for number in (1, 2, 3)]
        self.late_checkpoint = None
        self.has_failed_sync = False
        self.trace = [f"seed {seed}"]

    def run(self):
        steps = [self.use, self.write, self.toggle_and_use] * 3
        steps += [self.toggle, self.toggle, self.set_aside, self.accept_loss, self.checkpoint_late, self.stop]
        damages = [self.remove, self.empty, self.move_by_hand, self.restore, self.damage_id, self.repair_id]
        topic = self.topics[0]
        self.toggle(topic)
        self.run_step(self.write, topic)
        for _ in range(STEPS):
            if topic.is_purged or self.rng.random() < 0.4:
                topic = self.rng.choice(self.topics)
            fault = self.rng.choice(FAULTS) if self.rng.random() < 0.35 else None
            draw = self.rng.random()
            if draw < 0.15:
                self.while_down(self.rng.choice(damages), topic)
            elif draw < 0.22:
                self.run_step(self.rng.choice([self.purge, self.diverge]), topic, fault)
            else:
                self.run_step(self.rng.choice(steps), topic, fault)
        for topic in self.topics:
            self.while_down(self.repair_id, topic)
        for topic in self.topics:
            self.run_step(self.use, topic)

    def require(self, condition, violation):
        assert condition, "\n".join([violation, *self.trace])

    # -- faults

    def run_step(self, step, topic, fault=None):
        """Run one step of the broker, after a start if the broker is down."""
        delay = self.rng.randrange(self.rng.choice([4, 12, 40]))
        self.trace.append(f"{step.__name__} {topic.id.int}" + (f", {fault} after {delay}" if fault else ""))
        self.inject(fault, delay)
        try:
            if self.logs is None:
                self.start()
            step(topic)
        except PowerLoss:
            self.shut_down(loses_power=fault == "power failure")
        except (OSError, KafkaError, CorruptCheckpoint) as error:
            self.trace.append(f"  {error}")
            has_damaged_id = any(path.endswith(SAVED_ID) for path, _ in self.disk.files())
            self.require(fault in FAULTS[2:] or has_damaged_id, "an error without a fault")
        if self.has_failed_sync:
            # Otherwise the next start would trust bytes that the disk has dropped.
            self.shut_down(loses_power=True)
        if self.logs is not None:
            self.logs.catalog.check()
        self.disk.on_operation = None
        self.disk.clear_faults()
        self.find_directories()

    def inject(self, fault, delay):
        first_count = self.disk.operations + 1 + delay

        def on_operation(count, operation, _path):
            if count < first_count:
                return
            if fault in ("kill", "power failure"):
                raise PowerLoss(operation)
            if fault == "full disk" and operation in ("create", "append", "makedirs"):
                raise DiskError(errno.ENOSPC, "the disk is full")
            if fault == "write error" and count == first_count:
                self.has_failed_sync = operation == "datasync"
                raise DiskError(errno.EIO, f"{operation} has failed")

        self.disk.on_operation = on_operation
        if fault == "read error":
            self.disk.fail_next(
                self.rng.choice(["open", "pread", "listdir", "exists"]), errno.EIO, skip=delay
            )

    def shut_down(self, *, loses_power=False):
        self.trace.append("  down")
        self.disk = self.disk.crash(self.rng) if loses_power else self.disk.kill()
        self.logs = self.late_checkpoint = None
        self.has_failed_sync = False

    def find_directories(self):
        id_files = {
            (path.partition("/")[0], bytes(inode.data))
            for path, inode in self.disk.files()
            if path.endswith((PARTITION_METADATA, SAVED_ID))
        }
        for topic in self.topics:
            metadata = encode_partition_metadata(topic.id)
            names = (log_directory(*KEY), log_directory(*hidden_log_key(*KEY, topic.id)))
            directory = next((name for name in names if (name, metadata) in id_files), None)
            if directory != topic.directory:
                topic.directory, topic.is_renamed = directory, directory is not None

    # -- the broker's steps

    def start(self):
        logs = LogManager(self.disk, ManualClock(wall_ms=NOW_MS + len(self.trace)))
        logs.open()
        self.recreate_missing(logs)
        self.logs = logs

    def recreate_missing(self, logs):
        if logs.catalog.missing():
            topics = sorted(self.topics, key=lambda topic: topic.is_hidden)
            logs.directories.recreate_missing(
                [AssignedLog(*KEY, topic.id) for topic in topics if topic.is_assigned]
            )

    def stop(self, _topic):
        self.logs.close()
        self.shut_down(loses_power=True)

    def toggle(self, topic):
        """Delete a visible topic, or else create or undelete it. The broker saves this before it moves a log."""
        if topic.is_purged:
            return
        was_visible = topic.is_assigned and not topic.is_hidden
        for other in self.topics:
            other.is_hidden = True
        topic.is_assigned, topic.is_hidden = True, was_visible

    def toggle_and_use(self, topic):
        self.toggle(topic)
        self.use(topic)

    def use(self, topic):
        """Open and check a topic's log as the replica manager would, and return it. Return None if there is none."""
        if not topic.is_assigned:
            return None
        self.recreate_missing(self.logs)
        if not topic.is_hidden:
            self.logs.directories.create([NewLog(*KEY, topic.id, tiered=False)])
        log = self.logs.open_or_create(*KEY, topic.id, CONFIG, topic.is_hidden)
        if log.failed:
            self.logs.set_aside(topic.partition_id)
            log = self.logs.open_or_create(*KEY, topic.id, CONFIG, topic.is_hidden)
        self.check(topic, log)
        return log

    def is_lost(self, topic):
        return self.logs.catalog.is_lost(topic.partition_id)

    def check(self, topic, log):
        # A later start does not read the placeholder of a missing segment, so it lists no damage yet.
        has_placeholder = any(
            path.startswith(f"{log.directory}/") and inode.data == _MISSING_SEGMENT
            for path, inode in self.disk.files()
        )
        if log.damage or has_placeholder:
            self.require(topic.was_restored, "damage without a cause")
            return  # the log reports its gap, and cannot be read across it
        records = contents(log)
        self.require(all(record.value == topic.id.bytes for record in records), "inherited records")
        offsets = {
            log.start_offset,
            self.logs.catalog.high_watermark(topic.partition_id),
            self.logs.catalog.record_of(log).cleaned_offset or 0,
        }
        self.require(offsets <= topic.own_offsets, "inherited offsets")
        if self.is_lost(topic):
            self.require(topic.may_be_lost, "a loss without a cause")
        else:
            required = set(range(log.start_offset, topic.checkpointed_end))
            self.require(required <= {record.offset for record in records}, "an unnoticed loss")

    def write(self, topic):
        """Append records, sometimes delete or clean the earlier ones, and write a checkpoint."""
        log = self.use(topic)
        if log is None or self.is_lost(topic):
            return
        if not topic.backup or self.rng.random() < 0.5:
            files = self.disk.backup(log.directory)
            topic.backup = {path.partition("/")[2]: data for path, data in files.items()}
        former_end, count = log.end_offset, 2 + topic.id.int
        topic.own_offsets.add(former_end + count)
        append(log, keyed([(b"key", topic.id.bytes)] * count))
        log.sync()
        if self.rng.random() < 0.3:
            log.advance_start(former_end)
        if self.rng.random() < 0.3:
            self.logs.checkpoints.note_cleaned(log, log.end_offset, log.sync_round)
        self.logs.checkpoints.capture({topic.partition_id: log.end_offset}).write()
        topic.checkpointed_end = log.end_offset
        topic.directory, topic.is_renamed = log.directory, False
        self.late_checkpoint = None

    def checkpoint_late(self, _topic):
        """Write the offsets that an earlier step has captured, and capture the next ones."""
        if self.late_checkpoint is not None:
            self.late_checkpoint.write()
        self.late_checkpoint = self.logs.checkpoints.capture()

    def set_aside(self, topic):
        if self.use(topic) is not None:
            self.logs.set_aside(topic.partition_id)

    def accept_loss(self, topic):
        if self.use(topic) is not None and self.is_lost(topic):
            topic.checkpointed_end, topic.backup = 0, {}
            self.logs.checkpoints.forget_losses([topic.partition_id])
            topic.may_be_lost = False

    def diverge(self, topic):
        if self.use(topic) is not None:
            self.expect_loss(topic)
            topic.backup = {}
            self.logs.directories.move_diverged(topic.id, 0)

    def purge(self, topic):
        if not topic.is_assigned:
            return
        topic.is_assigned, topic.is_purged = False, True
        is_complete = self.logs.directories.purge(topic.id)
        self.find_directories()
        # Only a checkpoint entry can name the topic of a directory whose id is unreadable.
        if is_complete and topic.checkpointed_end:
            self.require(topic.directory is None, "an incomplete purge")

    # -- the administrator's steps

    def while_down(self, damage, topic):
        self.shut_down()
        if topic.directory is not None:
            self.trace.append(f"{damage.__name__} {topic.id.int} in {topic.directory}")
            self.disk.sync_all()
            damage(topic)
            self.disk.sync_all()
            self.find_directories()

    def expect_loss(self, topic):
        topic.may_be_lost = True

    def remove(self, topic):
        self.expect_loss(topic)
        self.disk.restore({}, topic.directory)

    def empty(self, topic):
        self.remove(topic)
        self.disk.makedirs(topic.directory)

    def move_by_hand(self, topic):
        """Give the directory a name that looks like another topic's."""
        self.repair_id(topic)
        self.expect_loss(topic)
        self.disk.rename(topic.directory, f"x{len(self.trace)}-t-0")

    def restore(self, topic):
        if topic.backup:
            topic.was_restored = True
            self.expect_loss(topic)
            files = {f"{topic.directory}/{name}": data for name, data in topic.backup.items()}
            self.disk.restore(files, topic.directory)

    def damage_id(self, topic):
        """Remove or corrupt the topic id of a directory that has records."""
        if topic.is_renamed and topic.directory == log_directory(*KEY):
            return  # nothing would link the directory to its checkpoint entry, so the log would count as missing
        path, saved_path = f"{topic.directory}/{PARTITION_METADATA}", f"{topic.directory}/{SAVED_ID}"
        if topic.checkpointed_end and not topic.may_be_lost and not self.disk.exists(saved_path):
            self.disk.rename(path, saved_path)
            if self.rng.random() < 0.5:
                self.disk.write_atomic(path, b"corrupt")

    def repair_id(self, topic):
        saved_path = f"{topic.directory}/{SAVED_ID}"
        if self.disk.exists(saved_path):
            self.disk.rename(saved_path, f"{topic.directory}/{PARTITION_METADATA}")
