import asyncio
from typing import Any

import pytest
from tests.harness.api.support import CLUSTER_NAME, FakeBroker, add_topic, broker, lease, led, partition_set
from tests.harness.api.topic_requests import assignments, create, topic
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import LEASE, TOPIC, BrokerPhase, Topic, new_object
from strandline_cluster.partitions.placement import ANNOTATION_REPLICA_ASSIGNMENT, parse_assignment
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


def configs(**values: str | None) -> tuple[dict[str, Any], ...]:
    return tuple({"name": name.replace("_", "."), "value": value} for name, value in values.items())


async def error_of(fake: FakeBroker, *topics: dict[str, Any], **options: Any) -> ErrorCode:
    (row,) = await create(fake, *topics, **options)
    code: ErrorCode = row.error_code
    return code


async def objects(fake: FakeBroker) -> list[dict[str, Any]]:
    return (await fake.store.list(TOPIC))[0]


@pytest.mark.parametrize("version", range(2, 8))
async def test_every_version_creates_and_waits_for_leaders(version: int) -> None:
    async with broker() as fake:
        (row,) = await create(fake, topic("orders", 3), version=version)
        assert (row.name, row.error_code, row.error_message) == ("orders", ErrorCode.NONE, None)
        view = fake.view.topic_by_name("orders")
        assert view is not None
        assert view.partition_count == 3
        if version >= 5:
            assert (row.num_partitions, row.replication_factor) == (3, 1)
            values = {config.name: (config.value, config.config_source) for config in row.configs}
            assert values["retention.ms"] == ("604800000", 5)
        if version >= 7:
            assert row.topic_id == view.topic_id
        (obj,) = await objects(fake)
        assert obj["metadata"]["name"] == "orders"
        assert obj["metadata"]["labels"]["strandline.io/created-by"] == "kafka-admin"
        assert obj["spec"] == {"clusterRef": {"name": CLUSTER_NAME}, "partitions": 3, "replicas": 1}


async def test_names_that_kubernetes_does_not_allow_get_an_object_name_of_their_own() -> None:
    async with broker() as fake:
        assert await error_of(fake, topic("My_Topic")) is ErrorCode.NONE
        (obj,) = await objects(fake)
        assert obj["metadata"]["name"].startswith("my-topic-")
        assert obj["spec"]["topicName"] == "My_Topic"


async def test_an_object_name_in_use_by_another_topic_is_skipped() -> None:
    async with broker(controller=False) as fake:
        taken = {"clusterRef": {"name": CLUSTER_NAME}, "topicName": "Other"}
        await fake.store.create(TOPIC, new_object(TOPIC, "orders", taken))
        assert await error_of(fake, topic("orders"), timeout_ms=0) is ErrorCode.REQUEST_TIMED_OUT
        made = [Topic.from_object(obj) for obj in await objects(fake)]
        assert [t.topic_name for t in made if t.name.startswith("orders-")] == ["orders"]


async def test_configuration_is_kept_and_shown() -> None:
    async with broker(cluster={"config": {"retention.ms": "5", "segment.ms": "6"}}) as fake:
        (row,) = await create(fake, topic("t", configs=configs(retention_ms=" 7 ", cleanup_policy="compact")))
        (obj,) = await objects(fake)
        assert obj["spec"]["config"] == {"retention.ms": "7", "cleanup.policy": "compact"}
        shown = {config.name: (config.value, config.config_source) for config in row.configs}
        assert shown["retention.ms"] == ("7", 1)
        assert shown["segment.ms"] == ("6", 4)
        assert shown["segment.bytes"] == ("1073741824", 5)


async def test_defaults_come_from_the_broker() -> None:
    async with broker(num_partitions=4) as fake:
        (row,) = await create(fake, topic("t", -1, -1))
        assert (row.num_partitions, row.replication_factor) == (4, 1)


@pytest.mark.parametrize(
    ("wish", "error"),
    [
        (topic("a b"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (topic(""), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (topic(".."), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (topic("x" * 250), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (topic("old_one"), ErrorCode.INVALID_TOPIC_EXCEPTION),
        (topic("old.one"), ErrorCode.TOPIC_ALREADY_EXISTS),
        (topic("__consumer_offsets"), ErrorCode.INVALID_REQUEST),
        (topic("t", 0), ErrorCode.INVALID_PARTITIONS),
        (topic("t", -2), ErrorCode.INVALID_PARTITIONS),
        (topic("t", 10_001), ErrorCode.INVALID_PARTITIONS),
        (topic("t", 1, 0), ErrorCode.INVALID_REPLICATION_FACTOR),
        (topic("t", 1, -2), ErrorCode.INVALID_REPLICATION_FACTOR),
        (topic("t", 1, 2), ErrorCode.INVALID_REPLICATION_FACTOR),
        (topic("t", configs=configs(nonsense="1")), ErrorCode.INVALID_CONFIG),
        (topic("t", configs=configs(retention_ms="soon")), ErrorCode.INVALID_CONFIG),
        (topic("t", configs=configs(retention_ms=None)), ErrorCode.INVALID_CONFIG),
        (topic("t", configs=configs(min_insync_replicas="2")), ErrorCode.INVALID_CONFIG),
        (topic("t", configs=configs(remote_storage_enable="true")), ErrorCode.INVALID_CONFIG),
        (topic("t", 1, -1, assignments=assignments((0,))), ErrorCode.INVALID_REQUEST),
        (topic("t", -1, 1, assignments=assignments((0,))), ErrorCode.INVALID_REQUEST),
        (topic("t", -1, -1, assignments=assignments(())), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, assignments=assignments((0, 0))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, assignments=assignments((9,))), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, assignments=assignments((0,)) * 2), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, assignments=assignments((0,), (0,))[1:]), ErrorCode.INVALID_REPLICA_ASSIGNMENT),
    ],
)
@pytest.mark.parametrize("validate_only", [False, True])
async def test_rejected(wish: dict[str, Any], error: ErrorCode, validate_only: bool) -> None:
    async with broker(controller=False) as fake:
        await add_topic(fake, partition_set("old.one", [led(0)]))
        (row,) = await create(fake, wish, validate_only=validate_only)
        assert row.error_code is error
        assert row.error_message
        assert await objects(fake) == []


async def test_the_responding_broker_counts_while_its_lease_shows_it_starting() -> None:
    async with broker(brokers=0, controller=False) as fake:
        for broker_id in (0, 1):
            await fake.store.create(LEASE, lease(broker_id, state=BrokerPhase.STARTING))
        await fake.view.wait_until(lambda view: len(view.leases) == 2, 10)
        one, two = topic("one", 1, 1), topic("two", 1, 2)
        assert await error_of(fake, one, validate_only=True) is ErrorCode.NONE
        assert await error_of(fake, two, validate_only=True) is ErrorCode.INVALID_REPLICATION_FACTOR


def test_manual_assignments_go_into_the_topic() -> None:
    wish = topic("t", -1, -1, assignments=assignments((0, 1), (1, 0)))

    async def main() -> None:
        async with broker(brokers=2) as fake:
            (row,) = await create(fake, wish)
            assert (row.error_code, row.num_partitions, row.replication_factor) == (ErrorCode.NONE, 2, 2)
            (obj,) = await objects(fake)
            assert parse_assignment(obj["metadata"]["annotations"][ANNOTATION_REPLICA_ASSIGNMENT]) == {
                0: (0, 1),
                1: (1, 0),
            }
            await fake.store.create(LEASE, lease(2, held=False))
            await fake.view.wait_until(lambda view: 2 in view.leases, 10)
            nobody = topic("u", -1, -1, assignments=assignments((2,)))
            (row,) = await create(fake, nobody)
            assert row.error_code is ErrorCode.INVALID_REPLICA_ASSIGNMENT
            assert "for partition 0 are fenced" in row.error_message
            large = topic("v", -1, -1, assignments=assignments(*((0, 1) for _ in range(20_000))))
            (row,) = await create(fake, large)
            assert row.error_code is ErrorCode.INVALID_REPLICA_ASSIGNMENT

    run_with_virtual_threads(main())


async def test_duplicates_are_rejected_once_and_others_are_created() -> None:
    async with broker() as fake:
        rows = await create(fake, topic("a"), topic("b"), topic("a"))
        assert {row.name: row.error_code for row in rows} == {
            "a": ErrorCode.INVALID_REQUEST,
            "b": ErrorCode.NONE,
        }
        assert fake.view.topic_by_name("a") is None


async def test_validate_only_creates_nothing() -> None:
    async with broker() as fake:
        (row,) = await create(fake, topic("t", 2), validate_only=True)
        assert (row.error_code, row.num_partitions, row.topic_id) == (ErrorCode.NONE, 2, None)
        assert len(row.configs) > 20
        assert await objects(fake) == []


async def test_policies() -> None:
    async with broker(cluster={"kafkaAdmin": "None"}) as fake:
        assert await error_of(fake, topic("t")) is ErrorCode.POLICY_VIOLATION
        assert await objects(fake) == []
    async with broker(cluster={"kafkaAdmin": "CreatedByKafka"}) as fake:
        assert await error_of(fake, topic("t")) is ErrorCode.NONE


async def test_tiering_is_allowed_where_there_is_a_bucket() -> None:
    async with broker(cluster={"tiering": {"bucket": "b"}}) as fake:
        wish = topic("t", configs=configs(remote_storage_enable="true"))
        assert await error_of(fake, wish) is ErrorCode.NONE


@pytest.mark.parametrize(
    ("reason", "error"),
    [
        ("ResourceConflict", ErrorCode.TOPIC_ALREADY_EXISTS),
        ("InvalidConfig", ErrorCode.INVALID_CONFIG),
        ("NotEnoughBrokers", ErrorCode.INVALID_REPLICATION_FACTOR),
        ("SomethingNew", ErrorCode.INVALID_REQUEST),
    ],
)
async def test_a_rejection_by_the_operator_reaches_the_client_and_leaves_no_object(
    reason: str, error: ErrorCode
) -> None:
    async with broker() as fake:
        fake.controller.refuse = (reason, "because")
        (row,) = await create(fake, topic("t"))
        assert (row.error_code, row.error_message) == (error, "because")
        assert await objects(fake) == []


async def test_no_leader_in_time() -> None:
    async with broker() as fake:
        fake.controller.leader = -1
        assert await error_of(fake, topic("t"), timeout_ms=50) is ErrorCode.REQUEST_TIMED_OUT
        assert len(await objects(fake)) == 1


async def test_two_clients_at_once_make_one_topic() -> None:
    async with broker(controller=False) as fake:
        assert await error_of(fake, topic("t"), timeout_ms=0) is ErrorCode.REQUEST_TIMED_OUT
        assert await error_of(fake, topic("t"), timeout_ms=0) is ErrorCode.TOPIC_ALREADY_EXISTS
        assert len(await objects(fake)) == 1


async def test_one_request_cannot_create_without_limit() -> None:
    async with broker(controller=False) as fake:
        rows = await create(fake, *(topic(f"t{number}") for number in range(5_001)))
        assert {row.error_code for row in rows} == {ErrorCode.POLICY_VIOLATION}
        assert await objects(fake) == []


async def test_all_topics_of_a_request_wait_for_the_operator_together() -> None:
    async with broker(controller=False) as fake:
        wishes = [topic(f"t{number}") for number in range(100)]
        asking = asyncio.create_task(create(fake, *wishes, timeout_ms=600_000))
        async with asyncio.timeout(30):
            while len(await objects(fake)) < 100:
                assert not asking.done()
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
