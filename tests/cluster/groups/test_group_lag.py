"""Consumer group lag as the group coordinator reports it."""

import asyncio
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.group.group_requests import ask, commit_body, coordinator, rows
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.monitoring import group_lag
from strandline_broker.monitoring.group_lag import GroupLag, GroupLags, Lags
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

WRITTEN = (1, 2, 3)
"""Records of each partition."""


@pytest.mark.parametrize("replicas", [1, 3])
async def test_the_coordinator_knows_the_lag_of_partitions_that_others_lead(
    tmp_path: Path, replicas: int
) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, 3, replicas=replicas)
        for index, count in enumerate(WRITTEN):
            assert await three.write(*[b"x"] * count, index=index) == [0] * count
        assert len({broker.config.broker_id for i in range(3) if (broker := three.leader(i))}) == 3
        broker = await coordinator(three)
        async with three.client(broker) as client:
            answer = await ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: 0, 1: 1, 2: 1}))
            assert [code for _, code in rows(answer)] == [ErrorCode.NONE] * 3
        lags = GroupLags(broker)
        async with asyncio.timeout(60):
            while (found := await lags.compute()) != Lags([GroupLag("g", TOPIC, 1 + 1 + 2)], 0):
                assert replicas == 3 or not found.shown, "leaders were asked, so it is exact at once"
                await asyncio.sleep(0.01)
        others = [GroupLags(one) for one in three.brokers.values() if one is not broker]
        assert [await one.compute() for one in others] == [Lags([], 0)] * 2

        if replicas == 1:
            gone = next(
                one.config.broker_id for i in range(3) if (one := three.leader(i)) not in (None, broker)
            )
            await three.crash(gone, seen=False)
            assert (await lags.compute()).shown == [GroupLag("g", TOPIC, 4, lost=None, skipped=None)], (
                "what it said last counts"
            )
            fresh = await GroupLags(broker).compute()
            assert (fresh.shown, fresh.unknown) == ([], (("g", TOPIC, "classic"),)), (
                "a partition's end is unknown"
            )


def test_the_groups_with_the_largest_lag_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_lag, "MAX_LAGS", 2)

    async def scenario() -> None:
        async with trio(tmp_path) as three:
            await three.made.create_topic(TOPIC, replicas=3)
            assert await three.write(b"x", b"x", b"x") == [0] * 3
            broker = await coordinator(three)
            names = [f"g{number}" for number in range(1000)]
            topic = broker.view.topic_by_name("__consumer_offsets")
            assert topic is not None
            served = {slot.partition.index for slot in broker.groups.active_slots()}
            own = [name for name in names if partition_for(name, topic.partition_count) in served][:4]
            async with three.client(broker) as client:
                for offset, name in enumerate(own):
                    answer = await ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: offset}, group=name))
                    assert [code for _, code in rows(answer)] == [ErrorCode.NONE]
                await until(lambda: broker.replicas.find(TOPIC, 0).leader_high_watermark in (3, -1))
            found = await GroupLags(broker).compute()
            assert found == Lags([GroupLag(own[0], TOPIC, 3), GroupLag(own[1], TOPIC, 2)], 2)

    run_on_virtual_time(scenario())
