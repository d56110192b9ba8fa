"""`Cluster.spec.kafkaAdmin` also restricts the administration of resources other than topics."""

from typing import Any

import pytest
from tests.harness.api.support import FakeBroker, FakePartition, add_topic, broker, led, partition_set
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api import changes
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


BROKERS, GROUPS = 4, 32


async def alter(fake: FakeBroker, kind: int, name: str, key: str, value: str) -> ErrorCode:
    configs = ({"name": key, "config_operation": 0, "value": value},)
    wish = {"resource_type": kind, "resource_name": name, "configs": configs}
    body = {"resources": (wish,), "validate_only": False}
    (row,) = (await fake.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, body)).responses
    code: ErrorCode = row.error_code
    return code


async def everything(fake: FakeBroker) -> dict[str, ErrorCode]:
    """Ask for each administrative thing that is about no Topic's definition."""
    await add_topic(fake, partition_set("t", [led(0)]))
    fake.partitions["t", 0] = FakePartition(high_watermark=5)
    part = {"partition_index": 0, "offset": 1}
    deletion: dict[str, Any] = {"topics": [{"name": "t", "partitions": [part]}], "timeout": 1000}
    records = await fake.call(ApiKey.DELETE_RECORDS, 2, deletion)
    named = [{"topic": "t", "partitions": [0]}]
    election = {"election_type": 0, "topic_partitions": named, "timeout": 1000}
    elected = await fake.call(ApiKey.ELECT_LEADERS, 2, election)
    limit = {"key": "producer_byte_rate", "value": 1.0, "remove": False}
    quota = {"entity": [{"entity_type": "user", "entity_name": "u"}], "ops": [limit]}
    limited = await fake.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, {"entries": [quota], "validate_only": False})
    return {
        "quota": limited.entries[0].error_code,
        "connections": await alter(fake, BROKERS, "", "max.connections", "500"),
        "throttle": await alter(fake, BROKERS, "", "leader.replication.throttled.rate", "500"),
        "group": await alter(fake, GROUPS, "g", "consumer.session.timeout.ms", "50000"),
        "records": records.topics[0].partitions[0].error_code,
        "election": elected.replica_election_results[0].partition_result[0].error_code,
    }


OPEN = {
    "quota": ErrorCode.NONE,
    "connections": ErrorCode.NONE,
    "throttle": ErrorCode.NONE,
    "group": ErrorCode.NONE,
    "records": ErrorCode.NONE,
    "election": ErrorCode.ELECTION_NOT_NEEDED,
}


@pytest.mark.parametrize(
    ("policy", "refused"),
    [("All", ()), ("CreatedByKafka", ("quota", "connections", "records")), ("None", tuple(OPEN))],
)
async def test_kafka_admin_restricts_client_administration(policy: str, refused: tuple[str, ...]) -> None:
    async with broker(cluster={"kafkaAdmin": policy}) as fake:
        assert await everything(fake) == OPEN | dict.fromkeys(refused, ErrorCode.POLICY_VIOLATION)
        if policy == "None":
            answer = await fake.call(ApiKey.DELETE_GROUPS, 2, {"groups_names": ["g", "g"]})
            assert [row.error_code for row in answer.results] == [ErrorCode.POLICY_VIOLATION]


async def test_least_values_leave_others_something() -> None:
    async with broker() as fake:
        for name in ("max.connections", "max.connections.per.ip", "producer.id.expiration.ms"):
            assert await alter(fake, BROKERS, "", name, "1") is ErrorCode.INVALID_REQUEST


def test_groups_with_settings_are_few_and_have_short_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "MAX_GROUPS", 2)
    setting = ("consumer.session.timeout.ms", "50000")

    async def scenario() -> None:
        async with broker() as fake:
            assert await alter(fake, GROUPS, "\N{LATIN SMALL LETTER E WITH ACUTE}" * 125, *setting) is (
                ErrorCode.POLICY_VIOLATION
            )
            assert [await alter(fake, GROUPS, name, *setting) for name in ("a" * 249, "b", "c")] == [
                ErrorCode.NONE,
                ErrorCode.NONE,
                ErrorCode.POLICY_VIOLATION,
            ]
            assert await alter(fake, GROUPS, "b", "consumer.session.timeout.ms", "51000") is ErrorCode.NONE

    run_with_virtual_threads(scenario())
