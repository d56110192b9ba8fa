"""How Metadata, DescribeTopicPartitions and metrics report replicas on dead brokers."""

from pathlib import Path
from typing import Any

from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.trio import TOPIC, Trio, trio

from strandline_broker.monitoring.http import HttpServer
from strandline_broker.monitoring.metrics import TopicTotals, take_snapshot
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

MIN_ISR_2 = {"min.insync.replicas": "2"}


async def described(three: Trio, broker: Broker) -> tuple[Any, Any]:
    """Return the partition as DescribeTopicPartitions and Metadata show it at a broker."""
    client = await three.made.connect(broker)
    ask = {"topics": [{"name": TOPIC}], "response_partition_limit": 10, "cursor": None}
    answer = await client.ask(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, ask)
    asked = {
        "topics": [{"topic_id": None, "name": TOPIC}],
        "allow_auto_topic_creation": False,
        "include_topic_authorized_operations": False,
    }
    metadata = await client.ask(ApiKey.METADATA, 12, asked)
    await client.close()
    return answer.topics[0].partitions[0], metadata.topics[0].partitions[0]


def totals(broker: Broker) -> TopicTotals:
    return take_snapshot(broker).topics[TOPIC]


async def test_dead_replicas_are_reported_as_offline(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        leader = await three.in_sync(3)
        first = leader.config.broker_id
        second, third = (broker_id for broker_id in three.brokers if broker_id != first)
        assert await three.write(b"a") == [0]
        for broker in three.brokers.values():
            seen, told = await described(three, broker)
            assert sorted(seen.isr_nodes) == sorted(told.isr_nodes) == [0, 1, 2]
            assert (seen.leader_id, told.leader_id) == (first, first)
            assert not (*seen.offline_replicas, *told.offline_replicas, *seen.eligible_leader_replicas)

        await three.crash(third)
        await three.in_sync(2)
        survivor = three.brokers[second]
        seen, told = await eventually(
            lambda: described(three, survivor),
            lambda both: len(both[0].isr_nodes) == 2 and len(both[0].offline_replicas) == 1,
        )
        assert set(seen.isr_nodes) == set(told.isr_nodes) == {first, second}
        assert tuple(seen.offline_replicas) == tuple(told.offline_replicas) == (third,)
        assert tuple(seen.eligible_leader_replicas) == ()
        found = totals(leader)
        assert (found.under_replicated, found.at_min_isr, found.under_min_isr) == (1, 1, 0)

        await three.crash(second)
        await three.in_sync(1)
        found = totals(leader)
        assert (found.under_replicated, found.at_min_isr, found.under_min_isr) == (1, 0, 1)
        await three.crash(first)
        late = await three.start(third)
        # The last of the ISR and who left it below the minimum are dead: nobody may lead.
        seen, told = await eventually(
            lambda: described(three, late),
            lambda both: both[0].leader_id == -1 and len(both[0].offline_replicas) == 2,
        )
        assert (tuple(seen.isr_nodes), tuple(seen.eligible_leader_replicas)) == ((first,), (second,))
        assert set(seen.offline_replicas) == {first, second}
        assert (told.leader_id, told.error_code) == (-1, ErrorCode.LEADER_NOT_AVAILABLE)
        assert (tuple(told.isr_nodes), set(told.offline_replicas)) == ((first,), {first, second})
        await until(lambda: totals(late).offline == 1)
        not_ready = HttpServer(late)._find_reasons
        assert f"{TOPIC}-0: not in the in-sync replicas" in await not_ready()
        await three.start(second)
        await eventually(not_ready, lambda reasons: not reasons)
        await until(lambda: set(three.isr()) == {second, third})
        assert await three.write(b"b") == [0]
