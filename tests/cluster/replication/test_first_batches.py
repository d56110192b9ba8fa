"""A new producer's later batch never overtakes a first batch that was rejected and will be retried."""

import asyncio
import errno
from contextlib import asynccontextmanager

import pytest
from tests.harness.brokers.in_process import cluster, leads, running
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row, values

from strandline_broker.api import first_batches
from strandline_broker.api.first_batches import FirstBatches, PartitionProducer
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

WAITS = ErrorCode.NOT_LEADER_OR_FOLLOWER
SMALL = {"max.message.bytes": "1000"}


async def send(client, sequence, *texts, epoch=0, producer_id=7):
    data = batch(*texts, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
    return row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: data}))).error_code


async def stored(client):
    return [value for _, value in values(row(await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}))))]


@asynccontextmanager
async def small_topic(directory):
    async with cluster(directory) as made, running(made) as broker:
        await made.create_topic("t", config=SMALL)
        await leads(broker, "t")
        client = await made.connect(broker)
        yield made, broker, client
        await client.close()


async def test_the_parts_of_a_split_batch_are_stored_before_the_next_batch(tmp_path):
    large = b"x" * 600
    async with small_topic(tmp_path) as (_, broker, client):
        assert await send(client, 0, large, large) == ErrorCode.MESSAGE_TOO_LARGE
        assert await send(client, 2, b"second") == WAITS
        assert await send(client, 9, b"bystander", producer_id=8) == ErrorCode.NONE
        assert [
            await send(client, 0, large),
            await send(client, 1, large),
            await send(client, 2, b"second"),
        ] == [0] * 3
        assert await stored(client) == [b"bystander", large, large, b"second"]
        assert not broker.handlers.produce._first_batches


async def test_a_batch_waits_for_one_that_arrived_before_the_topic_existed(tmp_path):
    async with cluster(tmp_path) as made, running(made) as broker:
        client = await made.connect(broker)
        assert await send(client, 0, b"a") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert await send(client, 1, b"b") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        await made.create_topic("t")
        await leads(broker, "t")
        assert await send(client, 2, b"c") == WAITS
        assert [await send(client, index, text) for index, text in enumerate((b"a", b"b", b"c"))] == [0] * 3
        assert await stored(client) == [b"a", b"b", b"c"]
        await client.close()


async def test_a_batch_waits_for_one_whose_write_has_failed(tmp_path):
    async with small_topic(tmp_path) as (made, _, client):
        made.disk().fail_next("append", errno.EIO, path_part="t-0/")
        assert await send(client, 0, b"a") == ErrorCode.KAFKA_STORAGE_ERROR
        for _ in range(4):
            assert await send(client, 1, b"b") == WAITS
            await asyncio.sleep(1)
        assert [await send(client, 0, b"a"), await send(client, 1, b"b")] == [0, 0]
        assert await stored(client) == [b"a", b"b"]


async def test_a_producer_that_gives_up_its_first_batch_continues_at_once_with_a_new_epoch(tmp_path):
    async with small_topic(tmp_path) as (_, _, client):
        assert await send(client, 0, b"x" * 2000) == ErrorCode.MESSAGE_TOO_LARGE
        assert await send(client, 1, b"b") == WAITS
        assert await send(client, 0, b"b", epoch=1) == ErrorCode.NONE


async def test_a_producer_that_keeps_its_epoch_continues_after_five_seconds(tmp_path):
    async with small_topic(tmp_path) as (_, _, client):
        assert await send(client, 0, b"x" * 2000) == ErrorCode.MESSAGE_TOO_LARGE
        assert await send(client, 1, b"b") == WAITS
        await asyncio.sleep(5.1)
        assert await send(client, 1, b"b") == ErrorCode.NONE


@pytest.mark.parametrize(
    "arrivals",
    [
        pytest.param("0:0+ 0:1- 4:0+ 4:1- 8:1- 9:1+", id="each retry of the first batch restarts the wait"),
        pytest.param("0:0+ 0:1- 0:2- 4:1- 6:2- 6:1+ 6:2-", id="only the lowest waiting batch passes"),
        pytest.param("0:0+ 0:2- 4:1- 5:2- 5:1- 9:1+", id="a lower waiting batch takes over"),
        pytest.param("0:0+ 0:1- 5:2- 10:2+", id="the waiting batch is given up too"),
        pytest.param("0:5+ 0:3+ 0:5-", id="the first batch arrives second"),
        pytest.param("0:0+ 900:7+", id="an idle entry is forgotten"),
    ],
)
def test_which_batch_passes(arrivals):
    """Each arrival is `second:sequence`, followed by + if the batch passes."""
    table, producer = FirstBatches(), PartitionProducer(1, 0, 7)
    for arrival in arrivals.split():
        second, sequence = map(int, arrival[:-1].split(":"))
        assert (table.admit(producer, 0, sequence, 1000 * second) is None) == arrival.endswith("+"), arrival


def test_the_table_keeps_the_producers_that_are_still_retrying(monkeypatch):
    monkeypatch.setattr(first_batches, "MAX_PRODUCERS", 3)
    table, retrying = FirstBatches(), PartitionProducer(1, 0, 7)
    table.admit(retrying, 0, 0, 0)
    for producer_id in range(100, 120):
        table.admit(PartitionProducer(1, 0, producer_id), 0, 0, 0)
        assert table.admit(retrying, 0, 1, 0) is not None
    assert len(table) == 3
