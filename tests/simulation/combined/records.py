"""Transactions and plain writes across all topics, and the final replay of every in-sync replica."""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.checks.committed_reads import Seen, id_of, replay_local
from tests.simulation.combined import checks
from tests.simulation.combined.clients import Reader, Recorder, write_plain, write_transactions
from tests.simulation.combined.feature import Action, Draft, Feature, LivePartition, World
from tests.simulation.combined.history import Replay, Write
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import TransactionPlan, draw_step
from tests.simulation.seats import Seat, Seats
from tests.simulation.transaction_schedule import TRANSACTION_FAULTS
from tests.simulation.transactions import fenced_for_nothing

from strandline_broker.replica.partition import Partition
from strandline_protocol.batch import iter_records

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding

_COMPACTED_WEIGHT = 3
"""The cleaner removes a tombstone only while new segments keep arriving, so compacted topics get more records."""
_BUCKET_READ_TIMEOUT_S = 30.0


class Records(Feature):
    """Runs the writers and the consumer, and checks keys, aborted records and transactions."""

    counts = (
        "transactions committed",
        "transactions aborted",
        "replicas replayed",
        "bucket records replayed",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._labels: dict[tuple[bytes, int], str] = {}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the writers' transaction versions, and faults of writers and coordinators."""
        draft.transactions = TransactionPlan(
            writers=(1, 2, rng.choice((1, 2))), copiers=(), timeout_ms=rng.choice((3_000, 8_000))
        )
        for _ in range(rng.randint(1, 4)):
            step = draw_step(rng, TRANSACTION_FAULTS)
            if step.kind == "late-markers":
                step.details["partition"] = 0
            draft.add_step(rng, step.kind, step.details)

    def after_stage(self, partition: Partition, records: memoryview, base_offset: int) -> None:
        """Observe which topic id takes each batch. The Produce response has only the name, which can be reused."""
        if partition.topic in self.journal.deletable:
            batch = (id_of(next(iter_records(records))), base_offset)
            self._labels[batch] = self.journal.label(partition.topic, partition.topic_id)

    def _label_of(self, write: Write, offset: int) -> str:
        topic = write.partition[0]
        return self._labels[write.id, offset] if topic in self.journal.deletable else topic

    def _recorder(self, client: SimClient) -> Recorder:
        weights = {
            topic.name: _COMPACTED_WEIGHT if topic.compacted else 1 for topic in self.world.schedule.topics
        }
        return Recorder(client, self.world.history, weights, self._label_of)

    def start(self) -> None:
        """Start the transactional writers, a plain writer and a consumer."""
        world, plan, topics = self.world, self.world.schedule.transactions, self.world.schedule.topics
        assert plan is not None, "a combined schedule has transactions"
        world.seats = Seats(
            world.cluster,
            [Seat(f"writer-{number}", version, copies=False) for number, version in enumerate(plan.writers)],
            timeout_ms=plan.timeout_ms,
            topic=topics[0].name,
            new_client=world.new_client,
            work=lambda _, producer, diary: write_transactions(
                self._recorder(producer.client), producer, diary
            ),
        )
        world.seats.start()
        plain = world.new_client("plain", 0)
        plain.process.spawn(write_plain(self._recorder(plain)))
        self._reader = Reader(world.new_client("reader", 0), world.history)
        partitions = [(topic.name, index) for topic in topics for index in range(topic.partitions)]
        self._reader.client.process.spawn(self._reader.run(partitions))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return dict(self.world.seats.actions)

    def faults_ended(self) -> None:
        """Let the writers finish."""
        self.world.seats.stop()

    def pending(self) -> Iterator[Finding]:
        """Wait until every in-sync replica has all records and every transaction is finished."""
        offsets = []
        for partition in self.world.live_partitions(hidden=True):
            if partition.leader is None or len(partition.in_sync) < len(partition.state.isr):
                yield "stuck", f"{partition.log} is open only on {list(partition.in_sync)}, or has no leader"
                continue
            for host, replica in partition.in_sync.items():
                name, end = f"{partition.log} on {host}", partition.leader.log.end_offset
                if replica.high_watermark != end:
                    yield "stuck", f"{name} has the high watermark {replica.high_watermark} of {end}"
                offsets.append(
                    checks.ReplicaOffsets(name, replica.last_stable_offset, replica.high_watermark)
                )
        yield from checks.check_transactions_finished(self._states(), offsets, self.world.seats.unfinished())

    def _states(self) -> dict[str, str]:
        """Return the state of each transactional id at its coordinator."""
        states = {}
        for seat in self.world.seats:
            node = self.world.seats.coordinator(seat.name)
            shards = node.broker.transactions.shards() if node and node.broker and node.ready else ()
            rows = (
                row for shard in shards for row in shard.list_transactions((), (), open_for_ms=-1, now_ms=0)
            )
            found = (row["transaction_state"] for row in rows if row["transactional_id"] == seat.name)
            states[seat.name] = next(found, "not loaded")
        return states

    async def inspect(self) -> None:
        """Replay every in-sync replica. A consumer supplies the records that a replica has only in the bucket."""
        replayed = {replay.log for replay in self.world.history.replays}
        partitions = [
            partition for partition in self.world.live_partitions() if partition.log not in replayed
        ]
        # Read all local logs before the first await, because retention and moves continue meanwhile.
        local = [
            {
                host: (replica.log.start_offset, replay_local(replica))
                for host, replica in partition.in_sync.items()
            }
            for partition in partitions
        ]
        for partition, logs in zip(partitions, local, strict=True):
            assert partition.leader is not None, "the cluster has recovered"
            remote = await self._read_remote(partition, max(start for start, _ in logs.values()))
            deleted_below = self.journal.delete_requests[partition.log]
            for host, (start, records) in logs.items():
                everything = [seen for seen in remote if seen.offset < start] + records
                kept = [seen for seen in everything if seen.offset >= deleted_below]
                compacted = partition.leader.log.config.compact
                self.world.history.replays.append(Replay(partition.log, host, compacted, kept, deleted_below))
                self.journal.count("replicas replayed")

    async def _read_remote(self, partition: LivePartition, end: int) -> list[Seen]:
        """Consume a tiered partition up to `end`."""
        if partition.leader is None or partition.leader.tier is None:
            return []
        reader, loop = self._reader, self.world.cluster.loop
        # The cached leader may belong to another topic with this name.
        reader.client.leaders.pop(partition.name, None)
        records: list[Seen] = []
        offset, deadline = 0, loop.time() + _BUCKET_READ_TIMEOUT_S
        while offset < end:
            if loop.time() > deadline:
                self.journal.violation("stuck", f"a consumer of {partition.log} is at {offset} of {end}")
                break
            fetch = reader.client.process.spawn(reader.fetch(partition.name, offset))
            fetched, offset = await fetch
            records += fetched
        self.journal.count("bucket records replayed", len(records))
        return records

    def check(self) -> Iterator[Finding]:
        """See `Feature.check`."""
        history = self.world.history
        yield from checks.check_no_aborted_records(history)
        yield from checks.check_keys(history, self.journal.excuse)
        yield from checks.check_transactions_whole(history, self.journal.excuse)
        seats, timeout_ms = self.world.seats, self.world.schedule.transactions.timeout_ms
        for _ in fenced_for_nothing(seats.diaries, timeout_ms / 1000):
            has_clock_fault = any("clock" in step.kind for step in self.world.schedule.steps)
            self.journal.excuse(Excuse.EARLY_TIMEOUT if has_clock_fault else Excuse.UNEXPLAINED_FENCING)
        self.journal.count("records sent", len(history.writes))
        self.journal.count("records acked", sum(write.ack is not None for write in history.writes.values()))
