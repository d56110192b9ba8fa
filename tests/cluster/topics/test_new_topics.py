"""Requests that arrive before the leader has opened a new partition's log wait, and are served in order."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.in_process import cluster, crash, leads, running, until
from tests.harness.brokers.machines import SimulatedBroker, StallingPool
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, Client, batch, fetch, produce, row, values
from tests.harness.brokers.trio import trio

from strandline_broker.api.brokers import is_live
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

CREATE_V = 7
LIST_OFFSETS_V = 6


@contextlib.contextmanager
def slow_disk(broker: SimulatedBroker) -> Iterator[StallingPool]:
    """Open no log until the pool is resumed."""
    openings = broker.pools["log-openings"]
    openings.stalled = True
    try:
        yield openings
    finally:
        openings.resume()


def creation(names: list[str], partitions: int, replicas: int) -> dict[str, Any]:
    """Return a CreateTopics body."""
    return {
        "topics": [
            {
                "name": name,
                "num_partitions": partitions,
                "replication_factor": replicas,
                "assignments": [],
                "configs": [],
            }
            for name in names
        ],
        "timeout": 30_000,
        "validate_only": False,
    }


async def produced(client: Client, count: int) -> list[tuple[int, int]]:
    """Return (error, base offset) of the next answers."""
    answers = [row(await client.receive(ApiKey.PRODUCE, PRODUCE_V)) for _ in range(count)]
    return [(int(answer.error_code), answer.base_offset) for answer in answers]


async def test_requests_for_a_log_that_is_being_opened_wait_in_order(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic("other")
        await leads(broker, "other")
        with slow_disk(broker) as openings:
            client, reader, asker = [await made.connect(broker) for _ in range(3)]
            answer = await client.ask(ApiKey.CREATE_TOPICS, CREATE_V, creation(["t"], 1, 1))
            assert answer.topics[0].error_code == ErrorCode.NONE
            for number in range(20):
                client.send(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"%d" % number)}, acks=1))
            reader.send(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, max_wait_ms=9_000))
            asker.send(
                ApiKey.LIST_OFFSETS,
                LIST_OFFSETS_V,
                {
                    "replica_id": -1,
                    "isolation_level": 0,
                    "topics": [
                        {
                            "name": "t",
                            "partitions": [
                                {"partition_index": 0, "current_leader_epoch": -1, "timestamp": -2}
                            ],
                        }
                    ],
                },
            )
            await until(lambda: len(broker.handlers.held) == 3)
            # A connection of its own does not wait.
            other = await made.connect(broker)
            answer = await other.ask(ApiKey.PRODUCE, PRODUCE_V, produce("other", {0: batch(b"x")}))
            assert row(answer).error_code == ErrorCode.NONE
            openings.resume()
            assert await produced(client, 20) == [(ErrorCode.NONE, number) for number in range(20)]
            assert values(row(await reader.receive(ApiKey.FETCH, FETCH_V)))[0] == (0, b"0")
            offset = (await asker.receive(ApiKey.LIST_OFFSETS, LIST_OFFSETS_V)).topics[0].partitions[0]
            assert (offset.error_code, offset.offset) == (ErrorCode.NONE, 0)
            assert len(broker.handlers.held) == 0


async def test_a_produce_waits_for_a_topic_that_is_not_in_the_view_yet(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        client = await made.connect(broker)
        client.send(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"a")}))
        await until(lambda: len(broker.handlers.held) == 1)
        await made.create_topic("t")
        assert await produced(client, 1) == [(ErrorCode.NONE, 0)]


async def test_the_wait_for_a_new_topic_times_out_and_is_not_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        client = await made.connect(broker)
        held = broker.handlers.held

        async def refused(topic: str, error: ErrorCode) -> None:
            times: list[bool] = []
            hold = held.hold
            monkeypatch.setattr(held, "hold", lambda *arguments: times.append(hold(*arguments)) or times[-1])
            for _ in range(2):
                answer = await client.ask(
                    ApiKey.PRODUCE, PRODUCE_V, produce(topic, {0: batch(b"a")}, timeout_ms=30_000)
                )
                assert row(answer).error_code == error
            assert times == [True, False, False], "held once, then refused; the next one at once"
            monkeypatch.setattr(held, "hold", hold)

        await refused("nobody's", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        with slow_disk(broker):
            await client.ask(ApiKey.CREATE_TOPICS, CREATE_V, creation(["t"], 1, 1))
            await refused("t", ErrorCode.NOT_LEADER_OR_FOLLOWER)


async def test_a_producer_of_a_restarted_leader_waits_for_its_new_epoch(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        broker = made.broker()
        await broker.start()
        await made.create_topic("t")
        await leads(broker, "t")
        await made.stop_controller()
        await crash(broker)
        async with running(made) as again:
            client = await made.connect(again)
            client.send(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"a")}))
            await until(lambda: len(again.handlers.held) == 1)
            await made.start_controller()
            assert await produced(client, 1) == [(ErrorCode.NONE, 0)]


async def test_the_first_records_of_many_topics_are_taken_by_every_leader(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        clients = {broker_id: await three.made.connect(broker) for broker_id, broker in three.brokers.items()}
        names = [f"t{number}" for number in range(30)]
        # Three replicas need three brokers, and each learns of the others by itself.
        await until(lambda: sum(map(is_live, three.brokers[0].view.leases.values())) == 3)
        answer = await clients[0].ask(ApiKey.CREATE_TOPICS, CREATE_V, creation(names, 3, 3))
        assert {topic.error_code for topic in answer.topics} == {ErrorCode.NONE}
        view = three.brokers[0].view
        asked = [
            (state.leader, name, index) for name in names for index, state in view.topics[name].partitions()
        ]
        assert {leader for leader, _, _ in asked} == {0, 1, 2}
        for leader, name, index in asked:
            clients[leader].send(
                ApiKey.PRODUCE, PRODUCE_V, produce(name, {index: batch(b"first")}, timeout_ms=30_000)
            )
        outcomes = await asyncio.gather(
            *(
                produced(client, sum(leader == broker_id for leader, _, _ in asked))
                for broker_id, client in clients.items()
            )
        )
        assert [outcome for each in outcomes for outcome in each] == [(ErrorCode.NONE, 0)] * len(asked)
