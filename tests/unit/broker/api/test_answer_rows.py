"""Responses with one row per requested resource have no duplicate rows and a limited size."""

from typing import Any

import pytest
from tests.harness.api.support import FakePartition, broker
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api import answer_rows
from strandline_broker.api.handlers import describe_configs
from strandline_protocol import cold, schema
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, ResponseTooLarge

pytestmark = run_with(run_with_virtual_threads)


BROKERS, GROUPS = 4, 32


def configs_of(*resources: tuple[int, str]) -> dict[str, Any]:
    wishes = [
        {"resource_type": kind, "resource_name": name, "configuration_keys": None} for kind, name in resources
    ]
    return {"resources": wishes, "include_synonyms": True, "include_documentation": True}


async def test_duplicate_resources_get_one_row() -> None:
    async with broker() as fake:
        fake.partitions[("t", 0)] = FakePartition()
        answer = await fake.call(
            ApiKey.DESCRIBE_CONFIGS, 4, configs_of(*[(BROKERS, "0")] * 100, (GROUPS, "g"))
        )
        assert [result.resource_name for result in answer.results] == ["0", "g"]
        assert all(result.configs for result in answer.results)
        body = {"topics": [{"name": "t", "partition_indexes": [0, 0, 0]}] * 50}
        answer = await fake.call(ApiKey.DESCRIBE_PRODUCERS, 0, body)
        assert [len(topic.partitions) for topic in answer.topics] == [1]


def test_resources_beyond_the_response_limit_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answer_rows, "MAX_ANSWER_BYTES", 10_000)

    async def scenario() -> None:
        async with broker() as fake:
            answer = await fake.call(
                ApiKey.DESCRIBE_CONFIGS, 4, configs_of(*((GROUPS, f"g{n}") for n in range(50)))
            )
            codes = [result.error_code for result in answer.results]
            served = codes.count(ErrorCode.NONE)
            assert 1 < served < 20
            assert codes == [ErrorCode.NONE] * served + [ErrorCode.POLICY_VIOLATION] * (50 - served)
            assert "request fewer" in answer.results[-1].error_message

    run_with_virtual_threads(scenario())


async def test_resources_that_are_no_topics_are_few() -> None:
    async with broker() as fake:
        most = describe_configs.MAX_OTHER_RESOURCES
        answer = await fake.call(
            ApiKey.DESCRIBE_CONFIGS, 4, configs_of(*((GROUPS, f"g{n}") for n in range(most + 1)))
        )
        assert {result.error_code for result in answer.results} == {ErrorCode.POLICY_VIOLATION}


def test_an_oversized_response_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema, "MAX_MESSAGE_BYTES", 10_000)
    rows = [{"group_id": f"group-{number}"} for number in range(1_000_000)]
    with pytest.raises(ResponseTooLarge):
        cold.encode_response(ApiKey.LIST_GROUPS, 5, 1, {"groups": rows})
