"""The lowest and the highest value of every numeric broker setting is rejected at the start, or raises no exception."""

import asyncio
import contextlib
from dataclasses import fields

import pytest
from tests.harness import search
from tests.harness.brokers.extremes import LONG_MAX, logged_exceptions, write_keys
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.group.group_requests import ConsumerMember, ask, commit_body, coordinator
from tests.harness.share.share_client import ShareMember
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.config.broker import BrokerConfig, ConfigError, spec_of
from strandline_protocol.apis import ApiKey

CONFIG = {"cleanup.policy": "compact", "internal.segment.bytes": "700", "min.cleanable.dirty.ratio": "0.01"}
FAST = {"log_cleaner_backoff_ms": "300", "log_scrub_interval_ms": "1000"}


def extremes():
    for field in fields(BrokerConfig):
        if field.type in (int, int | None) and field.name != "broker_id":
            spec = spec_of(field.metadata)
            yield f"{field.name}={-LONG_MAX if spec.minimum is None else spec.minimum}"
            yield f"{field.name}={LONG_MAX if spec.maximum is None else spec.maximum}"


async def use_coordinators(three):
    client = await three.made.connect(await coordinator(three))
    await ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: 1}))
    await ConsumerMember("consumer").send(client)
    for broker in three.brokers.values():
        client = await three.made.connect(broker)
        await ShareMember("worker", group="queue").heartbeat(client)
        await ask(client, ApiKey.FIND_COORDINATOR, {"key": "", "key_type": 1, "coordinator_keys": ["id"]})
        await asyncio.sleep(0.3)
        body = {
            "transactional_id": "id",
            "transaction_timeout": 1000,
            "producer_id": -1,
            "producer_epoch": -1,
        }
        await client.ask(ApiKey.INIT_PRODUCER_ID, 4, body)


@pytest.mark.parametrize("setting", search.sample(extremes(), in_slice=6))
def test_an_extreme_value_raises_no_exception(tmp_path, caplog, setting):
    name, value = setting.split("=")

    async def scenario():
        async with trio(tmp_path, bucket=MemoryStore(), **FAST | {name: value}) as three:
            await three.made.create_topic(TOPIC, replicas=3, config=CONFIG)
            # A limit at its minimum may rightly reject the client or keep the replicas apart.
            with contextlib.suppress(TimeoutError, EOFError, ConnectionError):
                async with asyncio.timeout(4):
                    leader = await three.in_sync(3)
                    await write_keys(
                        await three.made.connect(leader), TOPIC, three.made.machines.clock.now_ms()
                    )
                    await use_coordinators(three)
            await asyncio.sleep(1.5)
            assert not logged_exceptions(caplog)
            assert not any(broker.tasks.failures.total() for broker in three.brokers.values())

    with contextlib.suppress(ConfigError):
        run_on_virtual_time(scenario())
