"""`read_committed` fetches: their upper offset, the events that wake them, and the aborted transactions that they list."""

from typing import Any, cast

from tests.harness.api.remote_fetch import MAX_WAIT_MS, NOW_MS, Broker, Consumer, Waiter, scenario
from tests.harness.log.support import make_batch

from strandline_broker.replica.partition import Marker, Partition
from strandline_protocol.batch import iter_batches
from strandline_protocol.produce import new_result

START = 5
"""Where the log of partition 1 ends before a test writes to it."""


def write(partition: Partition, producer_id: int, sequence: int = 0, *, size: int = 10) -> None:
    """Append one record of a transaction."""
    batch = memoryview(make_batch(producer=(producer_id, 0, sequence), transactional=True, size=size))
    verification = partition.verify(producer_id, 0, sequence)
    partition.stage(cast("Any", Waiter()), new_result(0), batch, NOW_MS, None, verification)
    partition.write_staged()


def end(partition: Partition, producer_id: int, *, committed: bool) -> None:
    marker = Marker(producer_id, 0, 0, committed, 1)
    partition.write_marker(cast("Any", Waiter()), new_result(0), marker, NOW_MS)
    partition.write_staged()


def offsets(row: Any) -> list[int]:
    return [header.base_offset for _, header in iter_batches(bytes(row.records or b""))]


def aborted(row: Any) -> list[tuple[int, int]]:
    return [(one.producer_id, one.first_offset) for one in row.aborted_transactions]


def test_a_read_committed_fetch_wakes_only_on_the_marker() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        partition = broker.partitions[1]
        write(partition, 7)
        consumer.fetch({1: START}, committed=True)
        for number in range(3):
            write(partition, 8, number)
            assert consumer.turn() is None, "an empty answer would have the client ask again at once"
        assert not partition.fetch_waiters
        other = Consumer(broker)
        other.fetch({1: START})
        assert other.rows is not None
        assert offsets(other.rows[1]) == [5, 6, 7, 8], "who reads everything does"
        assert other.rows[1].aborted_transactions is None
        end(partition, 7, committed=True)
        rows = consumer.turn()
        assert rows is not None
        assert (offsets(rows[1]), rows[1].last_stable_offset, rows[1].high_watermark) == ([5], 6, 10)
        assert not partition.stable_waiters

    scenario(test)


def test_an_open_transaction_does_not_hold_up_other_partitions() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        write(broker.partitions[1], 7)
        consumer.fetch({1: START, 0: 5}, committed=True)
        assert consumer.turn() is None
        write(broker.partitions[0], 9)
        end(broker.partitions[0], 9, committed=True)
        rows = consumer.turn()
        assert rows is not None
        assert (offsets(rows[0]), offsets(rows[1])) == ([5, 6], [])

    scenario(test)


def test_aborted_transactions_are_listed_when_a_fetch_starts_inside_them() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        partition = broker.partitions[1]
        write(partition, 7)  # 5
        write(partition, 8)  # 6
        write(partition, 7, 1)  # 7
        end(partition, 7, committed=False)  # 8
        end(partition, 8, committed=True)  # 9
        write(partition, 8, 1)  # 10
        end(partition, 8, committed=False)  # 11
        for start, expected in ((5, [(7, 5), (8, 10)]), (8, [(7, 5), (8, 10)]), (9, [(8, 10)])):
            consumer.fetch({1: start}, committed=True)
            assert consumer.rows is not None
            assert offsets(consumer.rows[1]) == list(range(start, 12))
            assert aborted(consumer.rows[1]) == expected

    scenario(test)


def test_only_overlapping_aborted_transactions_are_listed() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        partition = broker.partitions[1]
        for number in range(20):
            write(partition, 7, number, size=5000)
            end(partition, 7, committed=False)
        consumer.fetch({1: START}, committed=True, max_bytes=100)
        assert consumer.rows is not None
        told = aborted(consumer.rows[1])
        assert told[0] == (7, 5)
        assert len(told) <= 3, "the index is sparse, but knows roughly where the records end"

    scenario(test)


def test_a_session_reports_a_stable_offset_that_moved_without_records() -> None:
    async def test(broker: Broker, consumer: Consumer) -> None:
        partition = broker.partitions[1]
        write(partition, 7)
        consumer.fetch({1: START}, committed=True, session=(0, 0))
        rows = consumer.turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert rows[1].last_stable_offset == START
        session = consumer.session_id
        assert session
        partition.raise_log_start(6)  # the high watermark stays
        consumer.fetch({1: 6}, committed=True, session=(session, 1))
        rows = consumer.turn(MAX_WAIT_MS / 1000)
        assert rows is not None
        assert (rows[1].last_stable_offset, rows[1].log_start_offset) == (6, 6)
        consumer.fetch({}, committed=True, session=(session, 2))
        assert consumer.turn(MAX_WAIT_MS / 1000) == {}

    scenario(test)
