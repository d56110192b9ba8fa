"""Consumers of transactional partitions, with `read_uncommitted` or `read_committed` isolation.

A leader returns all records below the last stable offset with a list of the aborted transactions, and the client filters
those out. Each run of reads is recorded for comparison with the final log.

Source: Apache Kafka 4.2, `CompletedFetch`.
"""

import asyncio
from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.checks.history import Read
from tests.simulation.client import SimClient
from tests.simulation.consumer import Follower, Position
from tests.simulation.excuses import Excuse
from tests.simulation.journal import Journal, TopicPartition, parse_value
from tests.simulation.messages import Fetched, Leader

from strandline_protocol.batch import BatchHeader, iter_batches, iter_records, read_end_txn_marker

_PAUSE_CHANCE = 0.03
_SEEK_CHANCE = 0.03


@dataclass(slots=True)
class Run:
    """A consumer's reads of one partition from `start`, without seeks. `end` is its next offset."""

    reader: str
    partition: TopicPartition
    committed: bool
    start: int
    end: int
    reads: list[Read] = field(default_factory=list)


class Told(NamedTuple):
    """The last stable offset and the high watermark that a leader reported for a partition in an epoch."""

    offset: int
    high_watermark: int
    epoch: int


class StableOffsets:
    """Checks that the last stable offset that consumers see for a partition never decreases.

    A new leader may report a lower value for a while, because it does not know yet which records and markers are committed.
    Once its high watermark has reached that of the previous leader, the value must not be lower.
    """

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._highest: dict[TopicPartition, Told] = {}
        self._told: dict[TopicPartition, dict[Told, None]] = defaultdict(dict)

    def known(self) -> dict[TopicPartition, Told]:
        """Return the values that are known before a request is sent."""
        return dict(self._highest)

    def tell(self, partition: TopicPartition, told: Told, before: Told | None) -> None:
        """Check a response. `before` holds the values that were known when its request was sent."""
        self._told[partition][told] = None
        if told.offset > told.high_watermark:
            self._journal.violation("stable offset too high", f"{partition}: {told}")
        if before is not None and told.offset < before.offset:
            is_catching_up = told.epoch > before.epoch and told.high_watermark < before.high_watermark
            if told.epoch < before.epoch or is_catching_up:
                self._journal.excuse(Excuse.LOWER_STABLE_OFFSET)
            else:
                self._journal.violation("stable offset fell", f"{partition}: {before}, then {told}")
        if partition not in self._highest or told.offset > self._highest[partition].offset:
            self._highest[partition] = told

    def check(self, partition: TopicPartition, transactions: list[tuple[int, int]]) -> None:
        """Check that each transaction (first offset, marker offset) had ended before consumers could read past it."""
        for told in self._told[partition]:
            for first, marker in transactions:
                if first < told.offset and marker >= told.high_watermark:
                    self._journal.violation(
                        "marker not awaited", f"{partition}: {told}, the marker of {first} is at {marker}"
                    )
                    return


class TransactionFollower(Follower):
    """Consumes partitions for one client. `committed` selects `isolation.level=read_committed`."""

    def __init__(self, client: SimClient, stable: StableOffsets, runs: list[Run], *, committed: bool) -> None:
        super().__init__(client)
        self.committed = committed
        self.runs: dict[TopicPartition, Run] = {}
        """The current run of each partition. Every run is also added to `runs`."""
        self._all_runs = runs
        self._stable = stable
        self._known: dict[TopicPartition, Told] = {}

    async def poll(self) -> int:
        """See `Follower.poll`."""
        self._known = self._stable.known()
        return await super().poll()

    def _begin(self, position: Position, offset: int) -> None:
        super()._begin(position, offset)
        run = Run(position.reader, position.partition, self.committed, offset, offset)
        self.runs[position.partition] = run
        self._all_runs.append(run)

    def _note_high_watermark(self, position: Position, fetched: Fetched, leader: Leader) -> None:
        super()._note_high_watermark(position, fetched, leader)
        partition = position.partition
        told = Told(fetched.last_stable_offset, fetched.high_watermark, leader.epoch)
        self._stable.tell(partition, told, self._known.get(partition))

    def _take(self, position: Position, asked_offset: int, fetched: Fetched) -> int:
        run, records = self.runs[position.partition], fetched.records
        aborted = deque(sorted(fetched.aborted, key=lambda one: one[1]))
        left_out: set[int] = set()
        before = len(run.reads)
        for start, header in iter_batches(records):
            while aborted and aborted[0][1] <= header.last_offset:
                left_out.add(aborted.popleft()[0])
            self._check_place(position, header, fetched)
            batch = records[start : start + header.size]
            if header.is_control:
                marker = read_end_txn_marker(next(iter_records(batch)))
                if marker is not None and not marker[0]:
                    left_out.discard(header.producer_id)
            elif not (self.committed and header.is_transactional and header.producer_id in left_out):
                run.reads += (
                    Read(position.partition[1], record.offset, parse_value(record.value or b""))
                    for record in iter_records(batch)
                    if record.offset >= position.offset
                )
            position.offset = run.end = max(position.offset, header.next_offset)
        position.seen = max(position.seen, position.offset)
        return len(run.reads) - before

    def _check_place(self, position: Position, header: BatchHeader, fetched: Fetched) -> None:
        """Check that no offset is skipped and no record is delivered too early."""
        where = f"{position.reader} at {position.partition}: {header.base_offset}"
        if header.base_offset > position.offset:
            self.client.journal.violation("skipped", f"{where} after {position.offset}")
        if self.committed and header.base_offset >= fetched.last_stable_offset:
            self.client.journal.violation(
                "read too early", f"{where}, the last stable offset is {fetched.last_stable_offset}"
            )


class TransactionReader:
    """Consumes some partitions without a group, with occasional random seeks and pauses."""

    def __init__(
        self, client: SimClient, follower: TransactionFollower, partitions: list[TopicPartition]
    ) -> None:
        self.client = client
        self.follower = follower
        self._partitions = partitions

    async def run(self) -> None:
        """Read until the client's process ends."""
        client, follower = self.client, self.follower
        await client.refresh()
        follower.assign(dict.fromkeys(self._partitions, 0))
        while True:
            await follower.poll()
            await asyncio.sleep(client.rng.uniform(0.05, 0.6))
            if client.stopping:
                continue
            if client.rng.random() < _PAUSE_CHANCE:
                await asyncio.sleep(client.rng.uniform(0.5, 6))
            if client.rng.random() < _SEEK_CHANCE:
                position = client.rng.choice(list(follower.positions.values()))
                follower.seek(position, client.rng.randint(0, position.seen))
