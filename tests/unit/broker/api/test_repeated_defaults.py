"""A client can write back every setting that DescribeConfigs reports as writable, and no value changes."""

from typing import Any

import pytest
from tests.harness.api.support import FakeBroker, add_topic, broker, led, partition_set
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import TOPIC
from strandline_cluster.validation.manifests import validate
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


TOPICS, BROKERS, GROUPS = 2, 4, 32
SET = 0
BUCKET = {"tiering": {"url": "s3://bucket"}}
both_alter_apis = pytest.mark.parametrize("api", [ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS])

# The Cluster's spec, and the settings with which a topic of one replica is created.
TOPIC_CASES = {
    "no bucket": ({}, {}),
    "bucket": (BUCKET, {}),
    "compacted": (BUCKET, {"cleanup.policy": "compact"}),
    "no uploads": (BUCKET, {"remote.storage.enable": "false"}),
    "retention below the local default": (
        BUCKET | {"config": {"local.retention.ms": "1h", "local.retention.bytes": "1GiB"}},
        {"retention.ms": "60000", "retention.bytes": "1000"},
    ),
    "unlimited local retention": (BUCKET, {"local.retention.ms": "-1"}),
    "paused uploads": (BUCKET, {"remote.log.copy.disable": "true", "local.retention.ms": "1000"}),
    "minimum above the factor": ({"config": {"min.insync.replicas": "2"}}, {}),
}


async def describe(fake: FakeBroker, kind: int, name: str) -> dict[str, str]:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
    body = {"resources": (resource,), "include_synonyms": False, "include_documentation": False}
    (result,) = (await fake.call(ApiKey.DESCRIBE_CONFIGS, 4, body)).results
    assert result.error_code is ErrorCode.NONE
    return {entry.name: entry.value for entry in result.configs if not entry.read_only}


async def alter(fake: FakeBroker, api: ApiKey, kind: int, name: str, settings: dict[str, str]) -> Any:
    operation = {"config_operation": SET} if api is ApiKey.INCREMENTAL_ALTER_CONFIGS else {}
    configs = tuple({"name": key, "value": value, **operation} for key, value in settings.items())
    resource = {"resource_type": kind, "resource_name": name, "configs": configs}
    (row,) = (await fake.call(api, 1, {"resources": (resource,), "validate_only": False})).responses
    return row


async def create(fake: FakeBroker, name: str, settings: dict[str, str]) -> None:
    configs = tuple({"name": key, "value": value} for key, value in settings.items())
    topic = {
        "name": name,
        "num_partitions": 1,
        "replication_factor": 1,
        "assignments": (),
        "configs": configs,
    }
    body = {"topics": (topic,), "timeout": 10_000, "validate_only": False}
    (row,) = (await fake.call(ApiKey.CREATE_TOPICS, 7, body)).topics
    assert row.error_code is ErrorCode.NONE, row.error_message


async def write_back(fake: FakeBroker, api: ApiKey, kind: int, name: str, edit: dict[str, str]) -> None:
    """Write the described settings back, first as they are and then with an edit."""
    described = await describe(fake, kind, name)
    for settings in (described, described | edit):
        row = await alter(fake, api, kind, name, settings)
        assert row.error_code is ErrorCode.NONE, row.error_message
        assert await describe(fake, kind, name) == settings


@both_alter_apis
@pytest.mark.parametrize("case", TOPIC_CASES)
def test_a_topic_accepts_its_described_settings(api: ApiKey, case: str) -> None:
    cluster, settings = TOPIC_CASES[case]

    async def main() -> None:
        async with broker(cluster=cluster) as fake:
            await create(fake, "t", settings)
            await write_back(fake, api, TOPICS, "t", {"segment.ms": "5000"})

    run_with_virtual_threads(main())


@pytest.mark.parametrize("case", TOPIC_CASES)
def test_a_new_topic_accepts_the_described_settings_of_another(case: str) -> None:
    cluster, settings = TOPIC_CASES[case]

    async def main() -> None:
        async with broker(cluster=cluster) as fake:
            await create(fake, "t", settings)
            described = await describe(fake, TOPICS, "t")
            await create(fake, "twin", described)
            assert await describe(fake, TOPICS, "twin") == described
            stored = await fake.store.get(TOPIC, "twin")
            assert stored["spec"]["config"]["retention.ms"] == described["retention.ms"]
            validate(stored)  # as the API server does

    run_with_virtual_threads(main())


@both_alter_apis
async def test_an_internal_topic_accepts_its_described_settings(api: ApiKey) -> None:
    async with broker(cluster=BUCKET | {"config": {"retention.ms": "1h"}}) as fake:
        name = "__consumer_offsets"
        await add_topic(fake, partition_set(name, [led(0)], config={"cleanup.policy": "compact"}))
        await write_back(fake, api, TOPICS, name, {})
        edited = await describe(fake, TOPICS, name) | {"segment.ms": "5000"}
        assert (await alter(fake, api, TOPICS, name, edited)).error_code is ErrorCode.POLICY_VIOLATION


@both_alter_apis
@pytest.mark.parametrize("name", ["", "0"])
@pytest.mark.parametrize("static", [{}, {"max_connections": 50, "max_connections_per_ip": 5}])
async def test_a_broker_accepts_its_described_settings(
    api: ApiKey, name: str, static: dict[str, int]
) -> None:
    async with broker(**static) as fake:
        for_all = {"log.retention.ms": "1000", "leader.replication.throttled.rate": "5"}
        assert (await alter(fake, api, BROKERS, "", for_all)).error_code is ErrorCode.NONE
        await write_back(fake, api, BROKERS, name, {"max.connections": "200"})


@both_alter_apis
@pytest.mark.parametrize(
    "static", [{}, {"group_consumer_session_timeout_ms": 6000, "group_consumer_heartbeat_interval_ms": 500}]
)
async def test_a_group_accepts_its_described_settings(api: ApiKey, static: dict[str, int]) -> None:
    async with broker(**static) as fake:
        await write_back(fake, api, GROUPS, "g", {"share.auto.offset.reset": "earliest"})


@both_alter_apis
@pytest.mark.parametrize(
    ("own", "default"),
    [
        ({"min.insync.replicas": "1"}, {"min.insync.replicas": "2"}),
        ({"remote.storage.enable": "false", "local.retention.ms": "-1"}, {"remote.storage.enable": "true"}),
    ],
)
async def test_a_change_of_an_override_to_the_default_is_still_validated(
    api: ApiKey, own: dict[str, str], default: dict[str, str]
) -> None:
    async with broker(cluster=BUCKET | {"config": {"min.insync.replicas": "2"}}) as fake:
        await create(fake, "t", own)
        assert (await alter(fake, api, TOPICS, "t", own | default)).error_code is ErrorCode.INVALID_CONFIG
