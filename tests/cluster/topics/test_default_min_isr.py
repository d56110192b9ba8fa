"""An unset `min.insync.replicas` is 2 with three or more replicas, and never stops a healthy cluster."""

import asyncio

import pytest
from tests.harness.brokers.bare_topics import (
    apply_bare_topic,
    create,
    has_replicas,
    report_restart,
    reports,
    set_cluster,
    stored,
)
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import TOPIC, Trio, ask, patch_spec, states, trio

from strandline_broker.api.config_entries import ConfigSource
from strandline_cluster.model import CLUSTER, PARTITION_SET, PartitionSet, new_object
from strandline_cluster.model import TOPIC as TOPIC_KIND
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


def head(three: Trio, name: str = TOPIC) -> PartitionSet:
    return three.made.controller.view.topic_by_name(name).slices[0]


async def has_minimum(three: Trio, minimum: int, name: str = TOPIC) -> None:
    await until(lambda: head(three, name).min_insync_replicas == minimum)


async def described(three: Trio) -> tuple[str, int]:
    resource = {"resource_type": 2, "resource_name": TOPIC, "configuration_keys": [MIN_ISR]}
    body = {"resources": [resource], "include_synonyms": False, "include_documentation": False}
    (entry,) = (await ask(three, ApiKey.DESCRIBE_CONFIGS, 4, body)).results[0].configs
    return entry.value, entry.config_source


async def crash_followers(three: Trio) -> None:
    leader = (await three.in_sync(3)).config.broker_id
    for broker_id in {0, 1, 2} - {leader}:
        await three.crash(broker_id)
    await three.in_sync(1)


async def remove_topic_object(three: Trio) -> None:
    await three.made.store.delete_if(TOPIC_KIND, TOPIC, uid=(await stored(three))["metadata"]["uid"])
    await eventually(lambda: three.made.store.list(TOPIC_KIND), lambda listed: not listed[0])


async def test_one_volume_of_three_acknowledges_nothing(tmp_path):
    async with trio(tmp_path) as three:
        created = await create(three)
        assert {entry.name: entry.value for entry in created.configs}[MIN_ISR] == "2"
        assert await described(three) == ("2", ConfigSource.DEFAULT_CONFIG)
        # Brokers of the previous version read only the config.
        assert (await three.made.store.get(PARTITION_SET, head(three).name))["spec"]["config"][MIN_ISR] == "2"
        await crash_followers(three)
        await asyncio.sleep(60)
        assert await three.write(b"a") == [ErrorCode.NOT_ENOUGH_REPLICAS]


@pytest.mark.parametrize("source", ["topic", "cluster"])
async def test_a_written_minimum_of_one_applies(tmp_path, source):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three)
        await crash_followers(three)
        if source == "topic":
            await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {MIN_ISR: "1"})
        else:
            await set_cluster(three, config={MIN_ISR: "1"})
        await asyncio.sleep(1)
        assert await three.write(b"a") == [0]
        assert states(three)[0].elr == ()


async def test_the_minimum_rises_only_when_it_stops_no_write(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three, config={MIN_ISR: "1"})
        await crash_followers(three)
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {})
        await asyncio.sleep(10)
        assert await three.write(b"a") == [0]
        assert await described(three) == ("1", ConfigSource.DEFAULT_CONFIG)
        await three.start(min({0, 1, 2} - three.brokers.keys()))
        await has_minimum(three, 2)


async def test_removing_a_written_minimum_of_two_loses_no_protection(tmp_path):
    async with trio(tmp_path) as three:
        notices = []
        three.made.controller._writer._notify = notices.append
        await apply_bare_topic(three, config={MIN_ISR: "2"})
        await crash_followers(three)
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {})
        await until(lambda: MIN_ISR not in head(three).config)
        assert head(three).min_insync_replicas == 2
        assert len(states(three)[0].elr) > 0
        assert "ProtectionReduced" not in {notice.reason for notice in notices}


@pytest.mark.parametrize("is_retained", [False, True])
async def test_the_minimum_follows_a_drain_and_comes_back(tmp_path, is_retained):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three)
        await has_replicas(three, 3)
        if is_retained:
            await remove_topic_object(three)
        await set_cluster(three, drainedBrokers=[2])
        await has_replicas(three, 2)
        assert head(three).min_insync_replicas == 1
        await set_cluster(three, drainedBrokers=[])
        await has_minimum(three, 2)
        assert len(states(three)[0].isr) == 3


async def drop_last_replica(three: Trio, index: int) -> None:
    move = {"partition_index": index, "replicas": states(three)[index].replicas[:2]}
    body = {"topics": [{"name": TOPIC, "partitions": [move]}], "timeout": 5000}
    await ask(three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
    await until(lambda: len(states(three)[index].replicas) == 2)
    await asyncio.sleep(5)


async def test_a_partition_with_two_replicas_does_not_weaken_one_with_three(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three, partitions=2)
        await has_replicas(three, 3)
        await drop_last_replica(three, 1)
        await crash_followers(three)
        assert await three.write(b"a") == [ErrorCode.NOT_ENOUGH_REPLICAS]


async def test_the_minimum_falls_with_the_last_partition_that_had_three_replicas(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three, partitions=2)
        await has_replicas(three, 3)
        await drop_last_replica(three, 0)
        await drop_last_replica(three, 1)
        assert head(three).min_insync_replicas == 1


async def test_the_minimum_returns_after_a_drain_although_one_partition_keeps_two_replicas(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three, partitions=2)
        await has_replicas(three, 3)
        await drop_last_replica(three, 1)
        await set_cluster(three, drainedBrokers=[states(three)[1].replicas[0]])
        await has_minimum(three, 1)
        await set_cluster(three, drainedBrokers=[])
        await asyncio.sleep(60)
        assert [len(state.isr) for state in states(three)] == [3, 2]
        await crash_followers(three)
        assert await three.write(b"a") == [ErrorCode.NOT_ENOUGH_REPLICAS]


async def test_partitions_added_while_a_broker_is_down_do_not_lower_the_minimum(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three)
        await has_replicas(three, 3)
        await three.stop(2)
        await asyncio.sleep(120)
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "partitions", 2)
        await asyncio.sleep(10)
        assert [len(state.replicas) for state in states(three)] == [3, 2]
        assert head(three).min_insync_replicas == 2


async def test_a_partition_added_while_a_rack_is_down_accepts_writes_at_once(tmp_path):
    async with trio(tmp_path, racks=["a", "a", "b"]) as three:
        await apply_bare_topic(three)
        await has_replicas(three, 3)
        await three.stop(2)
        await asyncio.sleep(120)
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "partitions", 2)
        assert await three.write(b"a", index=1) == [0]
        await three.start(2)
        await has_replicas(three, 3)


async def test_the_offsets_log_needs_one_replica_after_a_scale_down_to_two_brokers(tmp_path):
    async with trio(tmp_path) as three:
        await reports(three, CLUSTER, "Ready")
        assert head(three, CONSUMER_OFFSETS).min_insync_replicas == 2
        await set_cluster(three, replicas=2)
        await has_minimum(three, 1, CONSUMER_OFFSETS)


@pytest.mark.parametrize(("config", "kept"), [({}, None), ({MIN_ISR: "2"}, "2")], ids=["default", "written"])
async def test_an_adoption_keeps_only_a_written_minimum(tmp_path, config, kept):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three, config=config)
        await has_replicas(three, 3)
        await remove_topic_object(three)
        await apply_bare_topic(three)
        adopter = await reports(three, TOPIC_KIND, "Ready")
        assert adopter["spec"].get("config", {}).get(MIN_ISR) == kept
        assert head(three).min_insync_replicas == 2


async def test_a_new_topic_waits_for_two_brokers_of_three(tmp_path):
    async with trio(tmp_path) as three:
        await three.stop(1)
        await three.stop(2)
        await asyncio.sleep(120)
        assert (await create(three)).error_code == ErrorCode.REQUEST_TIMED_OUT
        await reports(three, TOPIC_KIND, "NotEnoughBrokers")
        assert states(three) == []
        await three.start(1)
        await has_replicas(three, 2)
        await three.start(2)
        await has_minimum(three, 2)


async def test_a_new_topic_starts_on_the_only_broker_that_is_not_drained(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, drainedBrokers=[1, 2])
        assert (await create(three)).error_code == ErrorCode.NONE


class Observer:
    """Writes to every topic, creates one more at each step, and records what a user would notice."""

    def __init__(self, three: Trio) -> None:
        self._three = three
        self._names: list[str] = []
        self.findings: set[tuple[str, str, object]] = set()
        self.acknowledged = 0

    async def add_topic(self, name: str, **spec) -> None:
        self._names.append(name)
        spec = {"clusterRef": {"name": "test"}, **spec}
        await self._three.made.store.create(TOPIC_KIND, new_object(TOPIC_KIND, name, spec))

    async def watch(self, step: str) -> None:
        await self.add_topic(f"during-{step}")
        for _ in range(4):
            await asyncio.sleep(0.5)
            for name in self._names:
                if code := await self._write(name):
                    self.findings.add((step, name, code))
            topics, _ = await self._three.made.store.list(TOPIC_KIND)
            for obj in (*topics, await stored(self._three, CLUSTER)):
                for entry in obj.get("status", {}).get("conditions", ()):
                    self.findings.add(
                        (step, obj["metadata"]["name"], (entry["type"], entry["status"], entry["reason"]))
                    )

    async def _write(self, name: str) -> int:
        for broker in self._three.brokers.values():
            partition = broker.replicas.find(name, 0)
            if partition is not None and partition.is_leader:
                async with self._three.client(broker) as client:
                    request = produce(name, {0: batch(b"a")}, acks=-1)
                    code = row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, request)).error_code
                self.acknowledged += code == ErrorCode.NONE
                return code
        return ErrorCode.LEADER_NOT_AVAILABLE


async def roll(three: Trio, observer: Observer, label: str) -> None:
    for broker_id in sorted(three.brokers):
        report_restart(three, broker_id)
        await three.stop(broker_id)
        await observer.watch(f"{label}-{broker_id}")
        await three.start(broker_id)
        await asyncio.sleep(3)
    three.made.controller.reports.set_platform("", ())


async def maintain(directory, brokers: int, change: str, config: dict[str, str]) -> Observer:
    """Make `change`, and then update the brokers. Topics need at most the brokers that remain."""
    directory.mkdir()
    async with trio(directory, brokers=brokers) as three:
        await set_cluster(three, config=config)
        observer = Observer(three)
        await observer.add_topic("default")
        for replicas in range(1, min(brokers, 3) + 1):
            await observer.add_topic(f"replicas-{replicas}", replicas=replicas)
        await asyncio.sleep(3)
        if change == "update":
            await roll(three, observer, "update")
            return observer
        if brokers <= 3:
            await patch_spec(three.made.store, TOPIC_KIND, f"replicas-{brokers}", "replicas", brokers - 1)
        spec = {"replicas": brokers - 1} if change == "scale-down" else {"drainedBrokers": [brokers - 1]}
        await set_cluster(three, **spec)
        await observer.watch(change)
        await asyncio.sleep(10)
        if change == "scale-down":
            await three.stop(brokers - 1)
        await roll(three, observer, "update")
        return observer


@pytest.mark.parametrize(
    ("brokers", "change"),
    [
        (1, "update"),
        *((count, change) for count in (2, 3, 5) for change in ("update", "scale-down", "drain")),
    ],
)
async def test_maintenance_has_the_same_writes_and_conditions_as_with_a_minimum_of_one(
    tmp_path, brokers, change
):
    control = await maintain(tmp_path / "control", brokers, change, {MIN_ISR: "1"})
    default = await maintain(tmp_path / "default", brokers, change, {})
    assert default.findings - control.findings == set()
    assert default.acknowledged >= control.acknowledged
    assert default.acknowledged > 0 or brokers == 1


async def test_the_cluster_lists_a_written_minimum_of_one_as_a_risk(tmp_path):
    async with trio(tmp_path) as three:
        controller = three.made.controller
        controller.reports.set_platform("demo:9092", ())

        async def has_risks(*texts: str) -> None:
            await asyncio.sleep(20)  # A status whose conditions are unchanged is written every 15 s.
            risks = [risk for risk in controller.view.cluster.status["risks"] if risk["reason"] == "OneCopy"]
            assert [risk["message"].partition(", so")[0] for risk in risks] == list(texts)

        await apply_bare_topic(three)
        await three.in_sync(3)
        await has_risks()
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {MIN_ISR: "1"})
        await has_risks("min.insync.replicas is 1 in 1 topic")
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {})
        await has_risks()
