"""Runs random transactions on one log, and compares `read_committed` reads from every offset with a plain list."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, cast

from tests.harness.log.cleaner_support import clean
from tests.harness.replica.support import state_of
from tests.harness.replica.tiered_support import KEYS, MEMORY_BYTES, NOW_MS, sealed, uploader
from tests.harness.replica.transactional import Seen, end, read_committed, read_committed_remote, write
from tests.virtual.memory_store import MemoryStore
from tests.virtual.sim_disk import SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.log.producers import decode
from strandline_broker.replica import uncoordinated
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.replica.remote import TrailerState
from strandline_broker.tiering.bucket_log import BucketReader
from strandline_broker.tiering.past_producers import producers_at
from strandline_cluster.model import ReplicaRef
from strandline_protocol.batch import iter_batches
from strandline_tiered.formats.epochs import history_of
from strandline_tiered.formats.manifest import (
    EntriesRemoved,
    LogStartRaised,
    Manifest,
    Uploaded,
    apply,
    empty_manifest,
)
from strandline_tiered.protocol.messages import Upload

PRODUCERS = 4


@dataclass
class Transaction:
    """One transaction.

    `marker` is the offset of its marker, -1 while it is open, or -2 if the log lost the marker and only the bucket has the
    outcome.
    """

    producer_id: int
    first: int
    committed: bool = False
    marker: int = -1


@dataclass
class Written:
    """A record of the model, and its owner."""

    offset: int
    value: bytes | None
    transaction: Transaction | None
    key: bytes


@dataclass
class Producer:
    """The client-side state of a producer."""

    epoch: int = 0
    sequence: int = 0
    version: int = 1


@dataclass
class World:
    """A leader's log, a follower that replicates up to a chosen offset, a bucket, and the model."""

    config: ClassVar[LogConfig] = LogConfig(segment_bytes=700, index_interval_bytes=150, retention_ms=-1)

    rng: random.Random
    disk: SimDisk = field(default_factory=SimDisk)
    records: list[Written] = field(default_factory=list)
    transactions: list[Transaction] = field(default_factory=list)
    epoch: int = 0
    stable: int = 0
    number: int = 0
    now_ms: int = NOW_MS
    store: MemoryStore = field(default_factory=MemoryStore)

    def __post_init__(self) -> None:
        self.manifest: Manifest = empty_manifest(KEYS.topic_id, 0, 0)
        self.producers = [Producer(version=1 + number % 2) for number in range(PRODUCERS)]
        self.partition = self.opened(0)
        self.lead()

    def opened(self, high_watermark: int, *, clean: bool = False) -> Partition:
        log = Log.open(
            self.disk,
            "t-0",
            self.config,
            now_ms=NOW_MS,
            clean=clean,
            recovery_point=0,
            high_watermark=high_watermark,
        )
        return Partition("t", KEYS.topic_id.bytes, 0, log, FlushMode.REPLICATED, high_watermark)

    def lead(self) -> None:
        self.epoch += 1
        self.partition.lead(ReplicaRef(0, 1), state_of((0, 1), (1, 1), epoch=self.epoch), 1, 0.0)

    # -- clients and coordinators --------------------------------------------------------------------------------------

    def open_of(self, producer_id: int) -> Transaction | None:
        return next(
            (one for one in self.transactions if one.producer_id == producer_id and one.marker == -1), None
        )

    def write(self) -> None:
        values = [b"%d" % (self.number + index) for index in range(self.rng.randint(1, 3))]
        self.number += len(values)
        self.append(self.rng.randrange(-1, PRODUCERS), values)

    def append(self, producer_id: int, values: Sequence[bytes | None], key: bytes = b"k") -> None:
        transaction = None
        if producer_id < 0:
            first = write(self.partition, values, key=key)
        else:
            producer = self.producers[producer_id]
            known = self.partition.log.producers.get(producer_id)
            if known is not None and known.epoch == producer.epoch and not known.batches:
                # Only a marker of this producer is left. The broker rejects the batch, as Kafka does, and the client then
                # starts a new epoch.
                producer.epoch, producer.sequence = producer.epoch + (producer.sequence > 0), 0
            first = write(self.partition, values, (producer_id, producer.epoch, producer.sequence), key=key)
            producer.sequence += len(values)
            transaction = self.open_of(producer_id)
            if transaction is None:
                transaction = Transaction(producer_id, first)
                self.transactions.append(transaction)
        self.records += [
            Written(first + index, value, transaction, key) for index, value in enumerate(values)
        ]

    def end(self) -> None:
        is_open = [one for one in self.transactions if one.marker == -1]
        if is_open:
            transaction = self.rng.choice(is_open)
            producer = self.producers[transaction.producer_id]
            transaction.committed = self.rng.random() < 0.5
            if producer.version == 2:
                producer.epoch, producer.sequence = producer.epoch + 1, 0
            transaction.marker = end(
                self.partition,
                transaction.producer_id,
                producer.epoch,
                commit=transaction.committed,
                version=producer.version,
            )

    # -- replication ---------------------------------------------------------------------------------------------------

    def uncommitted_end(self) -> int:
        """Choose a possible log end offset of a replica: the high watermark, or the end of a batch above it."""
        log, high_watermark = self.partition.log, self.partition.high_watermark
        found = log.read(high_watermark, 1 << 20, log.end_offset, min_one_batch=True)
        batches = iter_batches(found.read()) if found is not None else ()
        return self.rng.choice([high_watermark, *(header.next_offset for _, header in batches)])

    def copy(self) -> None:
        self.partition.follower_fetched(1, 1, self.uncommitted_end(), 0, 0.0)

    def cut(self) -> None:
        """Truncate the log, as after the election of a leader that lacked its tail."""
        partition = self.partition
        offset = self.uncommitted_end()
        partition.resign(1, self.epoch)
        partition.truncate_to(offset)
        self.forget(partition.log.end_offset)
        self.lead()

    def forget(self, offset: int) -> None:
        """Remove the truncated records from the model. Producers restart with a higher epoch."""
        self.records = [one for one in self.records if one.offset < offset]
        self.transactions = [one for one in self.transactions if one.first < offset]
        for one in self.transactions:
            if one.marker >= offset:
                one.marker = -1
        for producer_id, producer in enumerate(self.producers):
            known = self.partition.log.producers.get(producer_id)
            last = self.open_of(producer_id)
            if last is not None and known is not None:
                producer.epoch, producer.sequence = known.epoch, known.last_sequence + 1
            else:
                producer.epoch, producer.sequence = producer.epoch + 1, 0

    def restart(self) -> None:
        partition, clean = self.partition, self.rng.random() < 0.5
        if clean:
            partition.log.close()
        self.partition = self.opened(partition.high_watermark, clean=clean)
        self.lead()

    def roll(self) -> None:
        self.partition.log.roll(NOW_MS)

    def delete_records(self) -> None:
        log = self.partition.log
        log.advance_start(self.rng.randint(log.start_offset, self.partition.high_watermark))
        self.manifest = apply(apply(self.manifest, LogStartRaised(log.start_offset)), EntriesRemoved())

    # -- the bucket ----------------------------------------------------------------------------------------------------

    def upload(self) -> None:
        """Upload the eligible segments, as the archiver does."""
        up, log = uploader(self.store), self.partition.log
        for segment in sealed(self.partition):
            start = self.manifest.upload_from
            if start < segment.end_offset <= self.partition.last_stable_offset:
                entry = run_with_virtual_threads(up.upload(self.partition, KEYS, Upload(start, segment)))
                self.manifest = apply(self.manifest, Uploaded(entry, history_of(log.epochs.entries)))

    def lose(self) -> None:
        """Restart the log at the manifest's end, as after a restore. All later records are lost."""
        if not self.manifest.parts:
            return
        offset = self.manifest.end_offset
        reader = BucketReader(self.store, MEMORY_BYTES)
        last = self.manifest.parts[-1]

        async def known() -> tuple[TrailerState, set[tuple[int, int]]]:
            remote = reader.log_of(KEYS, self.manifest)
            tail = await reader.state_at(KEYS, cast("Any", last), self.manifest.epochs)
            return tail, {
                (one.producer_id, one.first_offset) for one in await remote.aborted_transactions(offset - 1)
            }

        tail, aborted = run_with_virtual_threads(known())
        self.partition.resign(-1, self.epoch)
        self.epoch += 1
        self.partition.lead(ReplicaRef(0, 1), state_of((0, 1), epoch=self.epoch), 1, 0.0)
        self.partition.start_over(offset, tail)
        uncoordinated.end_transactions(self.partition, offset, aborted, NOW_MS)
        for one in self.transactions:
            if one.marker == -1:
                ours = [written.offset for written in self.records if written.transaction is one]
                assert not any(self.manifest.log_start <= at < offset for at in ours), (
                    "nothing open is uploaded"
                )
            if one.marker >= offset or one.marker == -1:
                one.marker = -2
        self.records = [one for one in self.records if one.offset < offset]
        self.transactions = [one for one in self.transactions if one.first < offset]
        for producer in self.producers:
            producer.epoch, producer.sequence = producer.epoch + 1, 0
        self.stable = min(self.stable, self.partition.last_stable_offset)
        self.lead()

    # -- invariants --

    def step(self) -> None:
        actions = [self.write] * 8 + [self.end] * 4 + [self.copy] * 4 + [self.roll, self.cut, self.restart]
        actions += [self.upload, self.upload, self.lose, self.delete_records]
        self.rng.choice(actions)()

    def expected(self, offset: int, stable: int) -> Seen:
        return [
            (one.offset, one.value)
            for one in self.records
            if offset <= one.offset < stable and (one.transaction is None or one.transaction.committed)
        ]

    def check(self) -> None:
        partition = self.partition
        high_watermark, start = partition.high_watermark, partition.log.start_offset
        unsettled = [one for one in self.transactions if one.marker == -1 or one.marker >= high_watermark]
        stable = partition.last_stable_offset
        expected = max(min([high_watermark, *(one.first for one in unsettled)]), start)
        if stable != expected:
            # If a transaction began below the log start offset, a restarted log may know only its remaining records.
            left = [
                one.offset for one in self.records if one.transaction in unsettled and one.offset >= start
            ]
            assert expected == start < stable == min([high_watermark, *left])
        assert stable >= self.stable, "it never falls"
        self.stable = stable
        offset = self.rng.randint(start, max(start, stable))
        assert read_committed(partition.log, offset, stable) == self.expected(offset, stable)

    def check_all(self) -> None:
        """Read from every offset: locally, from the bucket, and on a new replica that starts at the bucket's end."""
        log, stable, end_offset = (
            self.partition.log,
            self.partition.last_stable_offset,
            self.manifest.end_offset,
        )
        for offset in range(log.start_offset, stable):
            assert read_committed(log, offset, stable) == self.expected(offset, stable)
        if self.manifest.parts:
            remote = BucketReader(self.store, MEMORY_BYTES).log_of(KEYS, self.manifest)
            for offset in range(self.manifest.log_start, end_offset):
                seen = run_with_virtual_threads(read_committed_remote(remote, offset))
                assert seen == self.expected(offset, end_offset)
        begin = end_offset if end_offset > log.start_offset else log.segments[0].base_offset
        producers = decode(
            producers_at(log, log.segments[: log.segment_of(begin) + 1], list(log.snapshots), begin)
        )
        copy = Log.open(SimDisk(), "t-0", self.config, now_ms=NOW_MS, clean=False)
        copy.reset_to(begin, [entry for entry in log.epochs.entries if entry[1] < begin], producers)
        while (
            found := log.read(max(copy.end_offset, log.start_offset), 500, log.end_offset, min_one_batch=True)
        ) is not None:
            copy.append_follower(memoryview(bytearray(found.read())))
        for offset in range(max(begin, log.start_offset), stable):
            assert read_committed(copy, offset, stable) == self.expected(offset, stable)


def check_read_committed(seed: int) -> None:
    world = World(random.Random(seed))
    for _ in range(80):
        world.step()
        world.check()
    world.check_all()


class Compacted(World):
    """The same history with keys. Whatever the cleaner removes, each key must have its latest committed value."""

    config = LogConfig(
        segment_bytes=700,
        index_interval_bytes=150,
        cleanup_policy=frozenset({"compact"}),
        delete_retention_ms=0,
    )

    def write(self) -> None:
        producer_id = self.rng.randrange(-1, PRODUCERS)
        key = b"%d" % self.rng.randrange(3)
        self.number += 1
        value = b"%d" % self.number if self.rng.random() < 0.7 else None
        self.append(producer_id, [value], key)

    def clean(self) -> None:
        self.now_ms += 10
        clean(self.partition.log, now_ms=self.now_ms, stable_offset=self.partition.last_stable_offset)

    def step(self) -> None:
        actions = (
            [self.write] * 8 + [self.end] * 4 + [self.copy] * 4 + [self.clean] * 2 + [self.roll, self.restart]
        )
        self.rng.choice(actions)()

    def check(self) -> None:
        stable = self.partition.last_stable_offset
        assert stable >= self.stable, "it never falls"
        self.stable = stable
        keys = {one.offset: one.key for one in self.records}
        latest = {keys[offset]: value for offset, value in self.expected(0, stable)}
        seen = read_committed(self.partition.log, 0, stable)
        assert set(seen) <= set(self.expected(0, stable))
        found = {keys[offset]: value for offset, value in seen}
        assert {key: value for key, value in found.items() if value is not None} == {
            key: value for key, value in latest.items() if value is not None
        }


def check_compaction(seed: int) -> None:
    world = Compacted(random.Random(seed))
    for _ in range(120):
        world.step()
        world.check()
