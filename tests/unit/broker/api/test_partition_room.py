"""The partition limit for topics that clients create, and automatic topic creation."""

import asyncio
from typing import Any

import pytest
from tests.harness.api.support import FakeBroker, add_topic, broker, call_frame, led, partition_set
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.handlers.metadata import MetadataHandler
from strandline_cluster.model import CLUSTER_STATE, TOPIC, ClusterState, cluster_state_name, new_object
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


async def create(fake: FakeBroker, *partitions: int) -> list[Any]:
    wishes = [
        {"name": f"t{n}", "num_partitions": count, "replication_factor": 1, "assignments": (), "configs": ()}
        for n, count in enumerate(partitions)
    ]
    body = {"topics": wishes, "timeout": 10_000, "validate_only": True}
    return list((await fake.call(ApiKey.CREATE_TOPICS, 7, body)).topics)


async def test_a_million_partitions_are_rejected_at_once() -> None:
    async with broker() as fake:
        rows = await create(fake, *[10_000] * 100)
        refused = [row for row in rows if row.error_code is ErrorCode.POLICY_VIOLATION]
        assert len(refused) == 94, "three brokers hold 20,000 each"
        assert "broker.max.partitions" in refused[0].error_message
        assert (await fake.store.list(TOPIC))[0] == []


async def test_topics_grow_only_up_to_the_partition_limit() -> None:
    async with broker(cluster={"config": {"cluster.max.partitions": "5"}}) as fake:
        await add_topic(fake, partition_set("t", [led(0)] * 3))
        for count, code in ((6, ErrorCode.POLICY_VIOLATION), (5, ErrorCode.NONE)):
            wish = {"name": "t", "count": count, "assignments": None}
            body = {"topics": (wish,), "timeout": 10_000, "validate_only": True}
            (row,) = (await fake.call(ApiKey.CREATE_PARTITIONS, 3, body)).results
            assert (row.error_code is ErrorCode.POLICY_VIOLATION) is (code is ErrorCode.POLICY_VIOLATION)


async def test_topics_that_wait_for_their_partitions_count() -> None:
    async with broker(cluster={"config": {"cluster.max.partitions": "10"}}, controller=False) as fake:
        spec = {"clusterRef": {"name": fake.view.cluster_name}, "replicas": 1}
        await fake.store.create(TOPIC, new_object(TOPIC, "asked", {**spec, "partitions": 3}))
        refused = new_object(TOPIC, "refused", {**spec, "partitions": 1_000})
        stored = await fake.store.create(TOPIC, refused)
        stalled = {
            "type": "Stalled",
            "status": "True",
            "reason": "TooManyPartitions",
            "observedGeneration": 1,
        }
        await fake.store.patch_if(
            TOPIC,
            "refused",
            uid=stored["metadata"]["uid"],
            tests=[],
            operations=[{"op": "add", "path": "/status", "value": {"conditions": [stalled]}}],
            subresource="status",
        )
        (row,) = await create(fake, 8)
        assert row.error_code is ErrorCode.POLICY_VIOLATION
        assert "cluster.max.partitions" in row.error_message
        (row,) = await create(fake, 7)
        assert row.error_code is ErrorCode.NONE


async def test_pending_creations_count_towards_the_auto_creation_limit() -> None:
    config = {"cluster.max.partitions": "3", "auto.create.topics.enable": "true"}
    async with broker(cluster={"config": config}, controller=False) as fake:
        handler = MetadataHandler(fake)

        def ask(name: str) -> ErrorCode:
            body = {"topics": [{"name": name}], "allow_auto_topic_creation": True}
            (row,) = call_frame(handler, ApiKey.METADATA, 8, body).topics
            return ErrorCode(row.error_code)

        assert ask("a") is ask("b") is ErrorCode.LEADER_NOT_AVAILABLE
        before = fake.view.version
        await add_topic(fake, partition_set("other", [led(0)]))
        assert fake.view.version > before
        assert ask("c") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        await asyncio.sleep(0)
        handler.close()


@pytest.mark.parametrize(
    ("new_cluster", "config", "creates"),
    [
        (False, {}, True),
        (True, {}, False),
        (True, {"auto.create.topics.enable": "true"}, True),
        (False, {"auto.create.topics.enable": "false"}, False),
    ],
)
async def test_auto_creation_is_off_in_new_clusters_on_kubernetes(
    new_cluster: bool, config: dict[str, str], creates: bool
) -> None:
    async with broker(cluster={"config": config}) as fake:
        if new_cluster:
            name = cluster_state_name(fake.view.cluster_name)
            uid = (await fake.store.get(CLUSTER_STATE, name))["metadata"]["uid"]
            await fake.store.delete_if(CLUSTER_STATE, name, uid=uid)
            state = ClusterState(cluster=fake.view.cluster_name, auto_create_topics=False)
            await fake.store.create(CLUSTER_STATE, state.to_object())
            await fake.view.wait_until(
                lambda view: view.state is not None and not view.state.auto_create_topics, 10
            )
        handler = MetadataHandler(fake)
        body = {"topics": [{"name": "t"}], "allow_auto_topic_creation": True}
        (row,) = call_frame(handler, ApiKey.METADATA, 8, body).topics
        expected = ErrorCode.LEADER_NOT_AVAILABLE if creates else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert row.error_code is expected
        await asyncio.sleep(0)
        handler.close()
