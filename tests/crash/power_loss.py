"""Runs a random workload on a broker's logs, interrupts it with crashes, and checks the logs after each one.

A `World` holds the state that survives a crash: the simulated disk and the model of its required contents. A `Session` is
one process, with a LogManager, its open logs, and the syncs that the flusher has captured but not yet finished. `run_seed`
runs several sessions on one disk. Each ends with a clean stop, with `kill -9` (which keeps the page cache), or with a power
failure at a random step, often inside an operation.

Most sessions queue their file changes, as a broker does. The steps then run, and their results are applied, at random later
times, and the pool of spare files is often empty.
"""

import errno
import random
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from unittest import mock
from uuid import UUID

from tests.crash.log_model import LogModel, ProducerModel, Violation, demand, make_batch
from tests.harness.log.batch_shapes import set_base_offset
from tests.harness.log.managers import logs_by_key, offline_reasons, upkeep_of
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import DEFAULT_CAPACITY_BYTES, PowerLoss, SimDisk

from strandline_broker.log import manager
from strandline_broker.log.config import LogConfig
from strandline_broker.log.disk.shared_sync import sync_together
from strandline_broker.log.disk.spares import Spares
from strandline_broker.log.log import Log, SyncWork
from strandline_broker.log.manager import LogManager
from strandline_broker.replica.good_copies import restored_header
from strandline_protocol.batch import read_header, set_leader_epoch
from strandline_protocol.errors import ErrorCode, KafkaError

SESSIONS = 5
OPERATIONS = 45
TOPICS = 3
PRODUCERS = 3


@dataclass(slots=True)
class Topic:
    """A single-partition topic that exists according to the cluster store."""

    name: str
    topic_id: UUID
    config: LogConfig
    model: LogModel


@dataclass(slots=True)
class World:
    """Everything that outlives a process."""

    rng: random.Random
    disk: SimDisk = field(default_factory=SimDisk)
    clock: ManualClock = field(default_factory=ManualClock)
    topics: dict[str, Topic] = field(default_factory=dict)
    purged: list[UUID] = field(default_factory=list)
    names_made: int = 0
    next_producer_id: int = 1000
    was_clean: bool = False
    pages_dropped: bool = False
    """Whether a sync has failed since the log was opened, so the page cache has data that is not on disk."""
    written_ends: dict[str, int] = field(default_factory=dict)
    """By topic, the end of the records that `flush: Replicated` has acknowledged. They survive `kill -9`."""
    history: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)

    def note(self, what: str) -> None:
        """Remember a step for the message of a violation."""
        self.history.append(what)
        word = what.split()[0]
        self.counts[word] = self.counts.get(word, 0) + 1

    def config(self) -> LogConfig:
        """Draw a configuration with small limits, so that a few records reach all of them."""
        rng = self.rng
        return LogConfig(
            segment_bytes=rng.choice((400, 700, 1500, 6000)),
            segment_ms=rng.choice((2_000, 60_000, 10_000_000)),
            segment_index_bytes=rng.choice((48, 600)),
            index_interval_bytes=rng.choice((0, 100, 500)),
            retention_bytes=rng.choice((-1, -1, 1500)),
            retention_ms=rng.choice((-1, 30_000)),
        )


class AwaitsRepair(Exception):  # noqa: N818 - it reports no error
    """A log needs a repair, which only a whole broker can run, so its seed ends."""


def _has_torn_offset(log: Log, acked_end: int) -> bool:
    """Whether the only damage is in unacknowledged batches that a broker repairs from their own records.

    A lost sector can end within a batch's header. If it has cleared one bit of the offset, recovery keeps the batch.
    """
    damage = [(segment, damaged) for segment in log.segments for damaged in segment.damage]
    return bool(damage) and all(
        damaged.first_offset >= acked_end
        and restored_header(log, damaged, segment.pread(damaged.end - damaged.start, damaged.start))
        for segment, damaged in damage
    )


class Session:
    """One process. Every method may end in PowerLoss."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = world.rng
        self.works: list[tuple[Topic, SyncWork]] = []
        was_clean, world.was_clean = world.was_clean, False
        configs = {topic.name: topic.config for topic in world.topics.values()}
        self.manager = LogManager(world.disk, world.clock)
        self.queues_changes = self.rng.random() < 0.75
        if self.queues_changes:
            self.manager.request_changes = lambda log: None
            self.manager.spares = Spares(world.disk, size=4)
        with mock.patch.object(manager, "SYNC_TOGETHER_FROM_LOGS", self.rng.choice((1, 100))):
            self.manager.open(lambda name: configs.get(name, LogConfig()))
        demand(not offline_reasons(self.manager), f"offline: {offline_reasons(self.manager)}")
        if self.manager.catalog.missing():
            # `open` below checks the records of every assigned log.
            self.manager.directories.recreate_missing([])
        losses = self.manager.catalog.losses()
        demand(not losses, f"lost below a recovery point: {losses}")
        self.manager.catalog.check()
        demand(self.manager.clean_start or not was_clean, "a clean stop was not recognised")
        for topic_id in world.purged:
            self.manager.directories.purge(topic_id)
        for topic in world.topics.values():
            log = self.open(topic)
            if self.manager.clean_start:
                demand(log.recovery.clean, f"{log} was recovered after a clean stop: {log.recovery.reason}")
            if _has_torn_offset(log, topic.model.acked_end):
                raise AwaitsRepair
            topic.model.check(log)
            topic.model.check_producers(log, world.clock.now_ms())
            written_end = world.written_ends.get(topic.name, 0)
            demand(log.end_offset >= written_end, f"{log}: lost records below {written_end} to a kill")
        self.refill_spares()

    def open(self, topic: Topic) -> Log:
        """Open a topic's log as the replica manager does."""
        return self.manager.open_or_create(topic.name, 0, topic.topic_id, topic.config)

    def log(self, topic: Topic) -> Log:
        """Return the open log."""
        log = logs_by_key(self.manager).get((topic.name, 0))
        assert log is not None
        return log

    def step(self) -> None:
        """Perform one random operation."""
        if not self.world.topics:
            self.create_topic()
            return
        topic = self.rng.choice(list(self.world.topics.values()))
        actions: list[tuple[int, Callable[[Topic], None]]] = [
            (40, self.append),
            (6, self.replicate),
            (18, self.begin_flush),
            (18, lambda _: self.finish_flush()),
            (14, self.run_changes),
            (5, lambda _: self.refill_spares()),
            (4, self.append_on_sick_disk),
            (3, self.roll),
            (3, lambda _: self.sweep()),
            (4, self.delete_records),
            (4, lambda _: self.checkpoint()),
            (2, self.truncate),
            (2, self.new_epoch),
            (2, self.fail_sync),
            (1, lambda _: self.create_topic()),
            (1, self.delete_topic),
            (1, self.set_aside),
        ]
        self.rng.choices([action for _, action in actions], [weight for weight, _ in actions])[0](topic)
        self.world.clock.advance(self.rng.choice((0.0, 0.1, 5.0)))
        for one in self.world.topics.values():
            log = self.log(one)
            self.world.written_ends[one.name] = log.written_end
            one.model.starting_at(log.start_offset, done=True)

    # ---- queued file changes

    def run_changes(self, topic: Topic) -> None:
        """Let a thread run some steps. The event loop may see their results only later."""
        log = self.log(topic)
        if log.changes.pending:
            self.world.note(f"changes {topic.name}")
            log.changes.run(log.changes.added - self.rng.randrange(log.changes.pending))
            if self.rng.random() < 0.7:
                log.changes.finish()
                topic.model.check_live(log)

    def complete_changes(self, log: Log) -> None:
        """Run all steps and apply their results."""
        while log.changes.pending:
            log.changes.run(log.changes.added)
            log.changes.finish()

    def refill_spares(self) -> None:
        """Create spare files, and make the rolls that waited for one."""
        if self.queues_changes:
            self.manager.spares.fill()
            self.manager.spares.wake()

    def writable_log(self, topic: Topic) -> Log:
        """Return the log once it accepts appends. A caller that does not wait for that must be rejected."""
        log = self.log(topic)
        if log.changes.blocks_appends:
            self.world.note(f"blocked {topic.name}")
            log.stage(memoryview(make_batch(-1, producer=None)), max(0, log.last_epoch), 0)
            try:
                log.write_staged()
            except KafkaError:
                self.complete_changes(log)
            else:
                raise Violation(f"{log}: accepted an append before its truncation was durable")
        return log

    def set_aside(self, topic: Topic) -> None:
        """Close a log and open it again, as hiding a topic or moving a partition away and back does."""
        self.finish_flush()
        log = self.log(topic)
        self.world.note(f"setaside {topic.name}")
        demand(self.manager.set_aside((topic.topic_id, 0)), f"{log}: a close without any fault was not clean")
        self.complete_changes(log)
        topic.model.acknowledged(log.end_offset)
        topic.model.check(self.open(topic))

    # ---- appends

    def _make(self, topic: Topic) -> list[bytearray]:
        """Build one to four batches from several producers, as clients send them."""
        model, rng = topic.model, self.rng
        sequences = {producer.producer_id: producer.next_sequence for producer in model.producers.values()}
        batches: list[bytearray] = []
        for _ in range(rng.choice((1, 1, 2, 4))):
            producer = self._producer(topic)
            records = rng.choice((1, 1, 3))
            sequence = -1
            if producer is not None:
                sequence = sequences.get(producer.producer_id, 0)
                sequences[producer.producer_id] = sequence + records
            batches.append(
                make_batch(
                    sequence,
                    producer=producer,
                    records=records,
                    size=rng.choice((1, 20, 60)),
                    timestamp=self.world.clock.now_ms() - rng.choice((0, 0, 5000)),
                )
            )
        return batches

    def _stage(self, topic: Topic, log: Log) -> list[bytes]:
        """Stage some batches and record them in the model."""
        model = topic.model
        model.newest_epoch = max(model.newest_epoch, log.last_epoch, 0)
        staged: list[tuple[bytearray, int]] = []
        for batch in self._make(topic):
            placed = log.stage(memoryview(batch), model.newest_epoch, self.world.clock.now_ms())
            demand(
                not placed.duplicate, f"{log}: a new batch at {placed.base_offset} is taken for an old one"
            )
            staged.append((batch, placed.base_offset))
        for batch, base_offset in staged:
            model.attempt(bytes(batch), base_offset)
        return [bytes(batch) for batch, _ in staged]

    def _producer(self, topic: Topic) -> ProducerModel | None:
        producers = topic.model.producers
        if self.rng.random() < 0.2:
            return None
        if len(producers) < PRODUCERS:
            producer = ProducerModel(self.world.next_producer_id)
            self.world.next_producer_id += 1
            producers[producer.producer_id] = producer
        return self.rng.choice(list(producers.values()))

    def append(self, topic: Topic) -> None:
        """Stage and commit."""
        log = self.writable_log(topic)
        batches = self._stage(topic, log)
        self.world.note(f"append {topic.name} {len(batches)} at {log.end_offset}")
        log.write_staged()
        topic.model.committed(batches)

    def replicate(self, topic: Topic) -> None:
        """Append as a follower does, with assigned offsets and epochs, sometimes from a new leader."""
        log, model = self.writable_log(topic), topic.model
        model.newest_epoch = max(model.newest_epoch, log.last_epoch, 0) + self.rng.choice((0, 0, 1))
        batches = self._make(topic)
        offset = log.end_offset
        for batch in batches:
            set_base_offset(batch, offset)
            set_leader_epoch(batch, model.newest_epoch)
            model.attempt(bytes(batch), offset)
            offset = read_header(batch).next_offset
        self.world.note(f"replicate {topic.name} {len(batches)} at {log.end_offset}")
        # The last batch is truncated, as it can be in a fetch response, and must be ignored.
        data = bytearray(b"".join([*batches, batches[0][: self.rng.randrange(len(batches[0]))]]))
        demand(log.append_follower(memoryview(data)) == offset - 1, f"{log}: did not take what it was given")
        model.committed([bytes(batch) for batch in batches])

    def append_on_sick_disk(self, topic: Topic) -> None:
        """Commit while a disk operation fails. The log must stay unchanged and work again afterwards."""
        log, disk, rng = self.writable_log(topic), self.world.disk, self.rng
        batches = self._stage(topic, log)
        kind = rng.choice(("append", "append", "create", "truncate", "full"))
        self.world.note(f"sick {topic.name} {kind} at {log.end_offset}")
        capacity = disk.capacity
        if kind == "full":
            disk.capacity = disk.capacity - disk.free_bytes() + rng.randrange(200)
        else:
            disk.fail_next(
                kind, rng.choice((errno.ENOSPC, errno.EIO)), path_part=rng.choice((".log", "index", ""))
            )
        try:
            log.write_staged()
        except KafkaError as error:
            demand(error.code is ErrorCode.KAFKA_STORAGE_ERROR, f"{log}: a failed write gave {error}")
        else:
            topic.model.committed(batches)
        if rng.random() < 0.5:
            self.complete_changes(log)
        disk.capacity = capacity
        disk.clear_faults()
        self._revive(topic)
        topic.model.rewind_producers()  # unwritten batches are sent again
        topic.model.check_live(log)

    def _revive(self, topic: Topic) -> None:
        """Reopen a failed log, which must still have every acknowledged record."""
        log = self.log(topic)
        if log.failed:
            self.world.note(f"reopen {topic.name}")
            self.world.written_ends.pop(topic.name, None)
            log.reopen(self.world.clock.now_ms())
            demand(not log.failed, f"{log}: still out of service")
            topic.model.check(log)

    # ---- durability

    def begin_flush(self, topic: Topic) -> None:
        """Capture the pending syncs of a group of logs. They complete later, as on the flusher's thread."""
        if self.works:
            return
        others = [other for other in self.world.topics.values() if self.rng.random() < 0.5]
        for member in {id(member): member for member in (topic, *others)}.values():
            work = self.log(member).begin_sync()
            if work is not None:
                self.works.append((member, work))

    def finish_flush(self) -> None:
        """Sync what was captured, then acknowledge."""
        works, self.works = self.works, []
        self.world.note(f"flush {[work.end_offset for _, work in works]}")
        if self.rng.random() < 0.15:
            sync_together(self.world.disk, [work for _, work in works])
        else:
            for _, work in works:
                work.run()
        for topic, work in works:
            if not work.log.failed and work.log is logs_by_key(self.manager).get((topic.name, 0)):
                demand(work.log.finish_sync(work), f"{work.log}: the sync failed: {work.error}")
                topic.model.acknowledged(work.log.synced_end)
                topic.model.check_bounds(work.log)

    def fail_sync(self, topic: Topic) -> None:
        """Fail an fdatasync. Its data must never be acknowledged, and the log must reopen without that data."""
        self.finish_flush()
        log, disk = self.log(topic), self.world.disk
        work = log.begin_sync()
        if work is None:
            return
        self.world.note(f"failsync {topic.name}")
        self.world.pages_dropped = True
        disk.fail_next("datasync", errno.EIO, path_part=f"{topic.name}-0/", skip=self.rng.choice((0, 0, 1)))
        work.run()
        disk.clear_faults()
        if log.finish_sync(work):
            topic.model.acknowledged(log.synced_end)
        self._revive(topic)
        self.world.pages_dropped = False

    def checkpoint(self) -> None:
        """Write recovery points, log starts and high watermarks."""
        self.world.note("checkpoint")
        marks = {(topic.topic_id, 0): topic.model.acked_end for topic in self.world.topics.values()}
        self.manager.checkpoints.capture(marks).write()

    # ---- other log operations

    def roll(self, topic: Topic) -> None:
        """Roll now, with a producer snapshot."""
        self.world.note(f"roll {topic.name}")
        self.log(topic).roll(self.world.clock.now_ms())

    def sweep(self) -> None:
        """Apply retention by time and size, and roll segments by age."""
        for topic in self.world.topics.values():
            topic.model.starting_at(topic.model.acked_end, done=False)
        high_watermarks = {self.log(topic): topic.model.acked_end for topic in self.world.topics.values()}
        self.world.note("sweep")
        upkeep_of(self.manager).sweep(self.world.clock.now_ms(), lambda log: high_watermarks.get(log, 0))
        for topic in self.world.topics.values():
            start = self.log(topic).start_offset
            demand(start <= topic.model.acked_end, f"{self.log(topic)}: retention passed the high watermark")
            if not self.queues_changes:
                topic.model.started_at(start)

    def delete_records(self, topic: Topic) -> None:
        """DeleteRecords up to some acknowledged offset."""
        log = self.log(topic)
        offset = self.rng.randint(log.start_offset, max(log.start_offset, topic.model.acked_end))
        self.world.note(f"deleterecords {topic.name} {offset}")
        topic.model.starting_at(offset, done=False)
        log.advance_start(offset)
        topic.model.starting_at(offset, done=not self.queues_changes)

    def truncate(self, topic: Topic) -> None:
        """Truncate as a follower does, never below what was acknowledged."""
        log = self.log(topic)
        offset = self.rng.randint(topic.model.acked_end, max(topic.model.acked_end, log.end_offset))
        self.world.note(f"truncate {topic.name} {offset} of {log.end_offset}")
        self.world.written_ends.pop(topic.name, None)
        attempted = topic.model.attempted
        before = dict(attempted)
        log.truncate_to(offset)
        topic.model.truncated(offset)
        # Until the truncation is durable, a crash may bring the records back.
        cut = {base: before[base] for base in before.keys() - attempted.keys()}
        attempted.update(cut)
        log.changes.after(lambda: [attempted.pop(base, None) for base in cut if base >= log.end_offset])
        topic.model.check_live(log)
        self.new_epoch(topic)

    def new_epoch(self, topic: Topic) -> None:
        """Become leader again."""
        topic.model.newest_epoch = max(topic.model.newest_epoch, self.log(topic).last_epoch) + 1
        self.world.note(f"epoch {topic.name} {topic.model.newest_epoch}")
        self.log(topic).assign_epoch_start(topic.model.newest_epoch)

    # ---- topics

    def create_topic(self) -> None:
        """Create a topic, sometimes with the name of a deleted one."""
        world = self.world
        if len(world.topics) >= TOPICS:
            return
        world.names_made += 1
        name = f"t{self.rng.randrange(TOPICS + 1)}"
        if name in world.topics:
            return
        topic = Topic(name, UUID(int=world.names_made), world.config(), LogModel(name))
        world.topics[name] = topic
        world.note(f"create {name}")
        self.open(topic)

    def delete_topic(self, topic: Topic) -> None:
        """Delete a topic. Once the store has deleted it, it stays deleted whatever the disk holds after a crash."""
        self.world.note(f"delete {topic.name}")
        del self.world.topics[topic.name]
        self.world.written_ends.pop(topic.name, None)
        self.world.purged.append(topic.topic_id)
        self.manager.directories.purge(topic.topic_id)

    def stop(self) -> None:
        """Stop cleanly."""
        self.finish_flush()
        self.world.note("stop")
        with mock.patch.object(manager, "SYNC_TOGETHER_FROM_LOGS", self.rng.choice((1, 100))):
            demand(self.manager.close(), "a stop without any fault was not clean")
        self.world.was_clean = True
        for topic in self.world.topics.values():
            topic.model.acknowledged(topic.model.end_offset)


def _stop_at(step: int) -> Callable[[int, str, str], None]:
    def hook(count: int, name: str, path: str) -> None:
        if count >= step:
            raise PowerLoss(f"at step {count}, {name} {path}")

    return hook


def run_seed(seed: int, *, sessions: int = SESSIONS, operations: int = OPERATIONS) -> World:
    """Run one seed. Raises Violation with the seed and the steps."""
    world = World(random.Random(seed))
    try:
        for _ in range(sessions):
            _run_session(world, operations)
        world.disk.on_operation = None
        world.disk.capacity = DEFAULT_CAPACITY_BYTES
        Session(world)
    except AwaitsRepair:
        world.note("repair")
    except PowerLoss:
        raise AssertionError("the power cannot fail here") from None
    except Exception as error:
        steps = "\n  ".join(world.history[-60:])
        raise Violation(f"seed {seed}: {type(error).__name__}: {error}\n  {steps}") from error
    return world


def _run_session(world: World, operations: int) -> None:
    """Run one process until it stops or crashes."""
    rng, disk = world.rng, world.disk
    disk.capacity = DEFAULT_CAPACITY_BYTES
    dies_early = rng.random() < 0.8
    if dies_early:
        disk.on_operation = _stop_at(disk.operations + 1 + int(rng.expovariate(1 / 120)))
    try:
        session = Session(world)
        for _ in range(rng.randint(1, operations)):
            session.step()
        if rng.random() < 0.5:
            session.stop()
    except PowerLoss as loss:
        world.note(f"power fails {loss}")
    # Skip this after a failed sync, because the page cache does not reveal which data was lost.
    if rng.random() < 0.3 and not world.pages_dropped:
        world.note("killed")
        world.disk = disk.kill()
    else:
        world.disk = disk.crash(rng, torn=rng.random() < 0.4)
        world.pages_dropped = False
        world.written_ends.clear()
        world.note("crash")


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        run_seed(int(argument))
        sys.stdout.write(f"seed {argument}: ok\n")
