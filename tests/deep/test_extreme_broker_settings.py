"""The lowest and the highest value of every numeric broker setting is rejected at the start, or raises no exception."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import fields

import pytest
from tests.harness import search
from tests.harness.doubles.memory_store import MemoryStore
from tests.harness.extremes import LONG_MAX, logged_exceptions, write_keys
from tests.harness.in_process import run
from tests.harness.trio import TOPIC, trio

from strandline_broker.config.broker import BrokerConfig, ConfigError, spec_of

CONFIG = {"cleanup.policy": "compact", "internal.segment.bytes": "700", "min.cleanable.dirty.ratio": "0.01"}
FAST = {"log_cleaner_backoff_ms": "300", "log_scrub_interval_ms": "1000"}


def extremes():
    for field in fields(BrokerConfig):
        if str(field.type).startswith("int") and field.name != "broker_id":
            spec = spec_of(field.metadata)
            yield f"{field.name}={-LONG_MAX if spec.minimum is None else spec.minimum}"
            yield f"{field.name}={LONG_MAX if spec.maximum is None else spec.maximum}"


@pytest.mark.parametrize("setting", search.sample(extremes(), in_slice=6))
def test_an_extreme_value_raises_no_exception(tmp_path, caplog, setting):
    name, value = setting.split("=")

    async def scenario():
        async with trio(tmp_path, bucket=MemoryStore(), **FAST | {name: value}) as three:
            await three.made.create_topic(TOPIC, replicas=3, config=CONFIG)
            # A limit at its minimum may rightly reject the client or keep the replicas apart.
            with contextlib.suppress(TimeoutError, EOFError, ConnectionError):
                async with asyncio.timeout(3):
                    leader = await three.in_sync(3)
                    await write_keys(
                        await three.made.connect(leader), TOPIC, three.made.machines.clock.now_ms()
                    )
            await asyncio.sleep(1.5)
            assert not logged_exceptions(caplog)
            assert not any(broker.tasks.failures.total() for broker in three.brokers.values())

    with contextlib.suppress(ConfigError):
        run(scenario())
