"""Leaders that add their partitions to one transaction at the same time share a record."""

import asyncio
import contextlib
from functools import partial

import pytest
from tests.harness.brokers.in_process import now
from tests.harness.brokers.trio import trio
from tests.harness.txn.cluster import FIRST, SECOND, Producer, create, read_committed

from strandline_broker.coordinator.additions import MAX_WAIT_S, SharedAdditions
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_protocol.errors import ErrorCode


class Transaction:
    def __init__(self, producer, coordinator):
        self.producer, self.coordinator = producer, coordinator
        self.epoch = ProducerEpoch(producer.identity["producer_id"], producer.identity["producer_epoch"])
        index = coordinator.transactions.partition_of(producer.transactional_id)
        self.log = coordinator.partition(TRANSACTION_STATE, index).log

    def add(self, index, epoch=None):
        """Start the request of a partition's leader."""

        async def admit():
            partition = TxnPartition("t", index, self.coordinator.view.topics["t"].topic_id)
            codes = await self.coordinator.transactions.admit(
                self.producer.transactional_id, epoch or self.epoch, [partition], add=True
            )
            return codes[partition]

        return asyncio.ensure_future(admit())

    async def partitions(self):
        return sorted(
            index for topic in (await self.producer.describe()).topics for index in topic.partitions
        )


@contextlib.asynccontextmanager
async def transaction(directory):
    async with trio(directory) as three:
        await create(three, "t", partitions=6)
        producer = await Producer(three, version=2).init()
        yield three, Transaction(producer, await producer.coordinator())


async def test_any_number_of_leaders_needs_two_records_and_one_may_disconnect(tmp_path):
    async with transaction(tmp_path) as (_, txn):
        end_offset = txn.log.end_offset
        first, *others = map(txn.add, range(6))
        await asyncio.sleep(0)
        first.cancel()
        assert set(await asyncio.gather(*others)) == {ErrorCode.NONE}
        assert txn.log.end_offset == end_offset + 2
        assert await txn.partitions() == list(range(6))


async def test_a_leader_of_an_aborted_epoch_shares_no_record(tmp_path):
    async with transaction(tmp_path) as (_, aborted):
        await aborted.add(5)
        await aborted.producer.end(commit=False)
        await aborted.producer.completed()
        txn = Transaction(aborted.producer, aborted.coordinator)
        codes = await asyncio.gather(txn.add(0), txn.add(1), aborted.add(2))
        assert codes == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.PRODUCER_FENCED]
        assert await txn.partitions() == [0, 1]


async def test_the_wait_for_an_uncommitted_addition_is_limited(tmp_path):
    async with transaction(tmp_path) as (three, txn):
        follower = next(key for key, broker in three.brokers.items() if broker is not txn.coordinator)
        await three.crash(follower, seen=False)
        began, first = now(), txn.add(0)
        assert await txn.add(1) is ErrorCode.CONCURRENT_TRANSACTIONS
        assert now() - began == pytest.approx(MAX_WAIT_S, abs=0.01)
        await first
        assert 1 not in await txn.partitions()


def test_a_leader_that_arrives_as_a_wait_times_out_gets_its_partitions_added(monkeypatch):
    """The timeout, the commit and a third leader's request share one pass, which only a real event loop permits."""
    monkeypatch.setattr("strandline_broker.coordinator.additions.MAX_WAIT_S", 0)

    async def scenario():
        loop, added, late = asyncio.get_running_loop(), [], []
        response = loop.create_future()

        def submit(transactional_id, producer, partitions):
            added.extend(partitions)
            return response

        def arrive_and_commit():
            late.append(asyncio.create_task(add(["third"])))
            response.set_result({"error_code": ErrorCode.NONE})

        add = partial(SharedAdditions(submit).add, "id", ProducerEpoch(1, 0))
        early = asyncio.gather(add(["first"]), add(["second"]))
        await asyncio.sleep(0)
        loop.call_later(0, arrive_and_commit)
        await early
        assert await late[0] is ErrorCode.NONE
        assert "third" in added

    asyncio.run(scenario())


@pytest.mark.parametrize("event", ["abort", "new coordinator"])
async def test_an_event_during_the_wait_leaves_no_transaction_open(tmp_path, event):
    async with transaction(tmp_path) as (three, txn):
        await txn.producer.send("t", FIRST)
        additions = asyncio.gather(*map(txn.add, (1, 2, 3)))
        await asyncio.sleep(0)
        if event == "new coordinator":
            await txn.coordinator.transactions.close()
            assert set(await additions) == {ErrorCode.NOT_COORDINATOR}
            await three.crash(txn.coordinator.config.broker_id)
        await txn.producer.end(commit=False)
        await additions
        await txn.producer.completed()
        await txn.producer.send("t", SECOND)
        assert await txn.partitions() == [0]
        await txn.producer.end()
        assert await read_committed(three, "t") == [SECOND]
