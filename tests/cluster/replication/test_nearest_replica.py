"""Consumers that read from the replica in their rack (KIP-392)."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.harness.brokers.in_process import eventually, now, until
from tests.harness.brokers.raw_client import FETCH_V, Client, fetch, row, values
from tests.harness.brokers.trio import TOPIC, limit
from tests.harness.replica.follower_reads import SCENARIOS, run_in_zone
from tests.harness.replica.racks import MIN_ISR_2, RACKS, everywhere, in_racks, leader_and_follower
from tests.virtual.unavailable_store import BrokerStore, UnavailableStore

from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

LONG_MS = 8000
"""A follower's long poll, much longer than news may take."""


async def ask(client: Client, offset: int, rack: str = "", version: int = FETCH_V, **wait: int) -> Any:
    """Fetch the partition and return it."""
    return row(
        await client.ask(ApiKey.FETCH, version, {**fetch(TOPIC, {0: offset}, **wait), "rack_id": rack})
    )


async def test_a_leader_sends_consumers_to_the_replica_in_their_rack(tmp_path: Path) -> None:
    async with in_racks(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        leader, near = await leader_and_follower(three)
        assert await three.write(b"a", b"b") == [0, 0]
        await everywhere(three, 2)
        async with three.client(leader) as at_leader, three.client(near) as at_follower:
            sent = await ask(at_leader, 0, RACKS[near.config.broker_id])
            assert (sent.preferred_read_replica, sent.error_code) == (near.config.broker_id, 0)
            assert not values(sent)
            for rack in (RACKS[leader.config.broker_id], "elsewhere", ""):
                answer = await ask(at_leader, 0, rack)
                assert (answer.preferred_read_replica, len(values(answer))) == (-1, 2)

            found = await eventually(
                lambda: ask(at_follower, 0, "x"), lambda partition: partition.high_watermark == 2
            )
            assert [value for _, value in values(found)] == [b"a", b"b"]
            refused = await ask(at_follower, 0, version=10)
            assert refused.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_consumer_is_directed_to_a_replica_that_can_serve_it(scenario, tmp_path: Path) -> None:
    run_in_zone(scenario, tmp_path)


async def test_a_follower_shows_what_is_committed_soon_although_nothing_more_is_written(
    tmp_path: Path,
) -> None:
    async with in_racks(tmp_path, wait_max_ms=LONG_MS) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        _, near = await leader_and_follower(three)
        async with three.client(near) as client:
            for number in range(3):
                reading = asyncio.create_task(ask(client, number, max_wait_ms=LONG_MS))
                assert await three.write(b"%d" % number) == [0]
                acknowledged = now()
                assert values(await reading) == [(number, b"%d" % number)]
                assert now() - acknowledged < LONG_MS / 4000


async def test_a_follower_rejects_offsets_that_it_does_not_have(tmp_path: Path) -> None:
    async with in_racks(tmp_path) as three:
        names = {**MIN_ISR_2, "leader.replication.throttled.replicas": "*"}
        await three.made.create_topic(TOPIC, config=names, replicas=3)
        leader, near = await leader_and_follower(three)
        near_id = near.config.broker_id
        assert await three.write(b"a") == [0]
        await everywhere(three, 1)
        await three.crash(near_id)
        await three.in_sync(2)
        assert await three.write(b"b") == [0]
        await limit(three, "leader", 0)
        near = await three.start(near_id)
        partition = three.partition(near_id)
        assert partition is not None
        await until(lambda: partition.lag == 1)

        async with three.client(near) as client, three.client(leader) as at_leader:
            # The leader knows the offset. Apache Kafka says OFFSET_OUT_OF_RANGE, after which clients that do not know
            # that they asked a follower, because their metadata are old, begin anew.
            assert (await ask(client, 2)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            assert (await ask(at_leader, 3)).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
            not_sent = await ask(at_leader, 1, RACKS[near_id])
            assert (not_sent.preferred_read_replica, values(not_sent)) == (-1, [(1, b"b")])


async def test_a_leader_does_not_send_consumers_to_a_follower_that_metadata_omits(tmp_path: Path) -> None:
    async with in_racks(tmp_path) as three:
        await three.made.create_topic(TOPIC, config={**MIN_ISR_2, "retention.ms": "-1"}, replicas=3)
        leader, near = await leader_and_follower(three)
        near_id = near.config.broker_id
        await three.stop(near_id)
        store = BrokerStore(three.made.store)
        await three.start(near_id, store=store)
        await three.in_sync(3)
        assert await three.write(b"a") == [0]
        await everywhere(three, 1)

        # The follower cannot renew its Lease, but it keeps fetching and stays in sync.
        await three.made.stop_controller()
        store._store = UnavailableStore()
        await asyncio.sleep(30)
        assert near_id in three.isr()
        async with three.client(leader) as client:
            metadata = await client.ask(ApiKey.METADATA, 12, {"topics": None})
            assert near_id not in [broker.node_id for broker in metadata.brokers]
            response = await ask(client, 0, RACKS[near_id])
            assert (response.preferred_read_replica, values(response)) == (-1, [(0, b"a")])
