"""The workload of a schedule with transactions: writers, copiers and readers, and the checks of their results."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from tests.checks.history import Read
from tests.checks.transaction_check import Life, Scan, TransactionHistory, check, check_scan
from tests.simulation.excuses import Excuse
from tests.simulation.journal import parse_value
from tests.simulation.seats import Seat, Seats
from tests.simulation.transaction_clients import Copier, Diary, PlainWriter, Writer
from tests.simulation.transaction_reader import Run, StableOffsets, TransactionFollower, TransactionReader
from tests.simulation.transactional_producer import TransactionalProducer

from strandline_protocol.batch import iter_records, read_end_txn_marker, read_header

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.cluster import Cluster
    from tests.simulation.journal import TopicPartition
    from tests.simulation.schedule import TransactionPlan

    from strandline_broker.replica.partition import Partition

WRITTEN, COPIED = "a", "b"
PARTITIONS = 2
GROUP = "copiers"
Batches = Sequence[bytes]


class Transactions:
    """The transactional workload. `new_client` creates a client in its own process on a host."""

    def __init__(
        self,
        cluster: Cluster,
        plan: TransactionPlan,
        new_client: Callable[[str, int], SimClient],
        unaware: Callable[[int], bool],
    ) -> None:
        """`unaware` returns whether a broker wrongly believes that it is the group's coordinator."""
        self.cluster = cluster
        self.journal = cluster.journal
        self.plan = plan
        self.history = TransactionHistory()
        self.readers: list[TransactionReader] = []
        seats = [
            Seat(f"{kind}-{number}", version, kind == "copier")
            for kind, versions in (("writer", plan.writers), ("copier", plan.copiers))
            for number, version in enumerate(versions)
        ]
        self.seats = Seats(
            cluster, seats, timeout_ms=plan.timeout_ms, topic=WRITTEN, new_client=new_client, work=self._work
        )
        self._new_client = new_client
        self._unaware = unaware
        self._written = [(WRITTEN, index) for index in range(PARTITIONS)]
        self._copied = [(COPIED, index) for index in range(PARTITIONS)]
        self._stable = StableOffsets(cluster.journal)
        self._runs: list[Run] = []

    def start(self) -> None:
        """Start all clients."""
        for number, committed in enumerate(self.plan.readers):
            client = self._new_client(f"reader-{number}", 0)
            follower = TransactionFollower(client, self._stable, self._runs, committed=committed)
            reader = TransactionReader(client, follower, [*self._written, *self._copied])
            self.readers.append(reader)
            client.process.spawn(reader.run())
        client = self._new_client("plain", 0)
        client.process.spawn(PlainWriter(client, self._written, self.history.transactions).run())
        self.seats.start()

    async def _work(self, seat: Seat, producer: TransactionalProducer, diary: Diary) -> None:
        if seat.copies:
            follower = TransactionFollower(producer.client, self._stable, self._runs, committed=True)
            await Copier(producer, follower, GROUP, self._written, COPIED, diary, self._unaware).run()
        else:
            await Writer(producer, self._written, self.history.transactions, diary).run()

    # -- final checks --

    def missing(self, leader_of: Callable[[TopicPartition], Partition | None]) -> list[str]:
        """Describe the clients that are still waiting, and why."""
        missing = self.seats.unfinished()
        for partition in (*self._written, *self._copied):
            leader = leader_of(partition)
            if leader is None:
                continue
            if leader.last_stable_offset != leader.high_watermark:
                missing.append(
                    f"{partition} is stable up to {leader.last_stable_offset} of {leader.high_watermark}"
                )
            missing += [
                f"{reader.client.name} is at {position.offset} of {leader.high_watermark} in {partition}"
                for reader in self.readers
                if (position := reader.follower.positions.get(partition)) is not None
                and position.offset < leader.high_watermark
            ]
            copied = self.journal.committed_end(partition)
            if partition[0] == WRITTEN and self.plan.copiers and copied < leader.high_watermark:
                missing.append(f"{copied} of {leader.high_watermark} in {partition} are copied")
        return missing

    def finish(self, batches_of: Callable[[TopicPartition], Batches], clock_jump_at: float) -> None:
        """Compare the clients' histories with the final logs. After a clock jump, a transaction may time out early."""
        diaries = self.seats.diaries
        for diary in fenced_for_nothing(diaries, self.plan.timeout_ms / 1000):
            if diary.fenced_at >= clock_jump_at:
                self.journal.excuse(Excuse.EARLY_TIMEOUT)
            else:
                self.journal.violation("fenced for nothing", f"{diary.name} after {diary.open_s:.3f} s")
        history = self.history
        history.lives = lives_of(diaries)
        settled: dict[TopicPartition, tuple[list[Read], list[Read]]] = {}
        for partition in (*self._written, *self._copied):
            batches = batches_of(partition)
            settled[partition] = sort_records(partition[1], batches)
            self._stable.check(partition, ends_of(batches))
            (history.written if partition[0] == WRITTEN else history.copied).extend(settled[partition][0])
        if not self.plan.copiers:
            history.copied = history.written
        verdict = check(history)
        for run in self._runs:
            expected = settled[run.partition][0 if run.committed else 1]
            check_scan(Scan(run.partition[1], run.start, run.end, run.reads), expected, verdict)
        for example in verdict.examples:
            rule, _, text = example.partition(": ")
            self.journal.violation(rule, text)
        counts = self.journal.counts
        counts["transactions confirmed"] = verdict.confirmed
        counts["transactions given up"] = verdict.aborted
        counts["transactions of unknown end"] = verdict.unknown
        counts["records copied"] = len(history.copied)


def lives_of(diaries: Iterable[Diary]) -> list[Life]:
    """Return the clients that had a producer, ordered by epoch for each transactional id.

    A client whose InitProducerId response is delayed may already be fenced, so it counts as ready no later than its
    successor.
    """
    lives: list[Life] = []
    ready_at: dict[str, float] = {}
    for diary in sorted(diaries, key=lambda diary: diary.producer, reverse=True):
        name = diary.transactional_id
        if diary.producer[0] >= 0:
            ready_at[name] = min(diary.ready_at, ready_at.get(name, diary.ready_at))
            lives.append(Life(name, diary.name, ready_at[name], diary.commits))
    return lives[::-1]


def fenced_for_nothing(diaries: Sequence[Diary], timeout_s: float) -> list[Diary]:
    """Return the clients that were fenced although they had no successor and their transaction had not timed out."""
    return [
        diary
        for diary in diaries
        if diary.open_s < timeout_s
        and not any(
            other.transactional_id == diary.transactional_id
            and other.asked_at <= diary.fenced_at
            and (other.producer > diary.producer or other.producer[0] < 0)
            for other in diaries
        )
    ]


def ends_of(batches: Batches) -> list[tuple[int, int]]:
    """Return the first offset and the marker offset of each transaction that has a marker."""
    first: dict[int, int] = {}
    ends: list[tuple[int, int]] = []
    for header in map(read_header, batches):
        if header.is_control and header.producer_id in first:
            ends.append((first.pop(header.producer_id), header.base_offset))
        elif header.is_transactional and not header.is_control:
            first.setdefault(header.producer_id, header.base_offset)
    return ends


def sort_records(partition: int, batches: Batches) -> tuple[list[Read], list[Read]]:
    """Return the committed records of a log according to its markers, and all of its records.

    A transaction without a marker is not committed.
    """
    committed: list[Read] = []
    everything: list[Read] = []
    pending: dict[int, list[Read]] = defaultdict(list)
    for batch in batches:
        header = read_header(batch)
        records = list(iter_records(batch))
        if header.is_control:
            marker = read_end_txn_marker(records[0])
            if marker is not None:
                reads = pending.pop(header.producer_id, [])
                committed += reads if marker[0] else []
            continue
        reads = [Read(partition, one.offset, parse_value(one.value or b"")) for one in records]
        everything += reads
        (pending[header.producer_id] if header.is_transactional else committed).extend(reads)
    return sorted(committed, key=lambda read: read.offset), everything
