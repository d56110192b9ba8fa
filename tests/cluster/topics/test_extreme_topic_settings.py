"""The lowest and the highest value of every topic setting stops neither the cleaner nor any other task."""

import asyncio

from tests.harness.brokers.extremes import LONG_MAX, logged_exceptions, write_keys
from tests.harness.brokers.in_process import cluster, leads, running, until
from tests.harness.brokers.trio import patch_spec
from tests.harness.log.batch_shapes import raw_batch
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.log.compaction import cleaner_worker
from strandline_broker.problems import Kind
from strandline_cluster.settings.topic_config import TABLE, ConfigType, InvalidTopicConfig, validate
from strandline_protocol.batch import set_leader_epoch

BASE = {
    "cleanup.policy": "compact,delete",
    "internal.segment.bytes": "700",
    "min.cleanable.dirty.ratio": "0.01",
}
LIMITS = {ConfigType.INT: (1 << 31) - 1, ConfigType.LONG: LONG_MAX, ConfigType.DOUBLE: 1}


def extreme_configs():
    for setting in TABLE:
        # The controller rejects a minimum ISR above the number of replicas.
        if setting.type in LIMITS and setting.supported and setting.name != "min.insync.replicas":
            high = (
                LIMITS[setting.type]
                if setting.maximum is None
                else min(setting.maximum, LIMITS[setting.type])
            )
            low = -LIMITS[setting.type] - 1 if setting.minimum is None else setting.minimum
            for value in (low, high):
                policy = {"cleanup.policy": "delete"} if setting.name.startswith("local.") else {}
                config = BASE | policy | {"retention.ms": "-1", setting.name: str(int(value))}
                try:
                    validate(config, tiering=True)
                except InvalidTopicConfig:
                    continue
                yield config


def stopped(broker):
    return [problem.cause for problem in broker.problems if problem.kind is Kind.CLEANER_STOPPED]


async def test_no_extreme_value_breaks_a_background_task(tmp_path, caplog):
    async with cluster(tmp_path) as demo:
        demo.bucket = MemoryStore()
        keys = {"log_cleaner_backoff_ms": "500", "log_retention_check_interval_ms": "1000"}
        async with running(demo, log_cleaner_dedupe_buffer_size=str(1 << 20), **keys) as broker:
            client = await demo.connect(broker)
            configs = list(extreme_configs())
            assert len(configs) > 30
            for number, config in enumerate(configs):
                await demo.create_topic(f"t{number}", config=config)
            for _ in range(2):
                for number in range(len(configs)):
                    await leads(broker, f"t{number}")
                    await write_keys(client, f"t{number}", demo.machines.clock.now_ms())
                await asyncio.sleep(20)
            assert broker.cleaning.cleaner.metrics.cleanings > len(configs)
            assert not logged_exceptions(caplog)
            assert not list(broker.problems)
            assert not broker.tasks.failures.total()


def test_a_stopped_cleaner_is_reported_and_resumes_when_the_setting_changes(tmp_path, monkeypatch):
    monkeypatch.setattr(
        cleaner_worker.Job, "delete_horizon_ms", property(lambda job: job.now_ms + job.delete_retention_ms)
    )

    async def scenario():
        async with cluster(tmp_path) as demo, running(demo, log_cleaner_backoff_ms="500") as broker:
            await demo.create_topic("t", config=BASE | {"delete.retention.ms": str(LONG_MAX)})
            await leads(broker, "t")
            await write_keys(await demo.connect(broker), "t", demo.machines.clock.now_ms())
            await until(lambda: stopped(broker))
            await patch_spec(demo.store, "Topic", "t", "config", BASE)
            await until(lambda: broker.cleaning.cleaner.metrics.cleanings)
            assert not stopped(broker)

    run_on_virtual_time(scenario())


async def test_a_malformed_batch_stops_compaction_only_until_it_is_deleted(tmp_path):
    async with cluster(tmp_path) as demo, running(demo, log_cleaner_backoff_ms="500") as broker:
        await demo.create_topic("t", config=BASE | {"cleanup.policy": "compact,delete"})
        await leads(broker, "t")
        partition, now_ms = broker.replicas.find("t", 0), demo.machines.clock.now_ms()
        malformed = raw_batch(b"noise", 1, now_ms, max_timestamp=now_ms)
        set_leader_epoch(malformed, partition.leader_epoch)
        partition.log.append_follower(memoryview(malformed))
        await write_keys(await demo.connect(broker), "t", now_ms)
        await until(lambda: stopped(broker))
        assert partition.log.segments[0].next_offset > 1, "the deleted batch stays in its segment"
        await partition.delete_records(1)
        await until(lambda: broker.cleaning.cleaner.metrics.cleanings)
        assert not stopped(broker)
