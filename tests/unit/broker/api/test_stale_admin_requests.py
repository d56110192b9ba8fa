"""Admin requests that overlap, or that reach a broker whose view differs from the store."""

import asyncio
import random
from typing import Any

import pytest
from tests.harness.api.support import CLUSTER_NAME, FakeBroker, add_topic, broker, led, partition_set
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.changes import create_rules
from strandline_broker.api.topic_changes import create_topic
from strandline_broker.api.topics import NewTopic
from strandline_cluster.access.acl import ANY, AclRule, Operation, ResourceType, check_rule
from strandline_cluster.model import ACCESS_RULES, TOPIC
from strandline_cluster.views.view import ClusterView
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


AUTHORIZED = {"kafkaAdmin": "All", "authorization": {"superUsers": ["User:ANONYMOUS"]}}
RULE = AclRule(ResourceType.TOPIC, "t", "User:alice", Operation.READ)


async def stalled_copy(fake: FakeBroker) -> FakeBroker:
    """Return a second broker, whose view receives no further changes."""
    view = ClusterView(fake.store, CLUSTER_NAME, rng=random.Random(3))
    following = asyncio.create_task(view.run())
    await asyncio.sleep(1)
    following.cancel()
    await asyncio.wait([following])
    return FakeBroker(fake.store, view, fake.config)


async def create(fake: Any) -> None:
    await create_topic(fake, NewTopic("t", 1, 1), asyncio.get_running_loop().time() + 5)


async def delete(fake: FakeBroker) -> Any:
    topics = [{"name": None, "topic_id": fake.view.topics["t"].topic_id}]
    response = await fake.call(ApiKey.DELETE_TOPICS, 6, {"topics": topics, "timeout": 5000})
    return response.responses[0].error_code


async def alter(fake: FakeBroker, key: str = "retention.ms") -> Any:
    configs = [{"name": key, "config_operation": 0, "value": "5000"}]
    resources = [{"resource_type": 2, "resource_name": "t", "configs": configs}]
    response = await fake.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": resources})
    return response.responses[0].error_code


async def grant(fake: Any, rule: AclRule = RULE) -> None:
    await create_rules(fake, [check_rule(rule)])


async def revoke(fake: FakeBroker, host: str | None = None) -> tuple[ErrorCode, int]:
    """Delete the ACLs of alice, and return the error and the number of matches."""
    numbers = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")
    texts = {"resource_name_filter": None, "principal_filter": RULE.principal, "host_filter": host}
    response = await fake.call(ApiKey.DELETE_ACLS, 3, {"filters": [{**dict.fromkeys(numbers, ANY), **texts}]})
    (result,) = response.filter_results
    return result.error_code, len(result.matching_acls)


async def test_deleting_an_old_topic_id_spares_the_recreated_topic() -> None:
    async with broker() as fake:
        await create(fake)
        stalled = await stalled_copy(fake)
        await delete(fake)
        await create(fake)
        assert await delete(stalled) is ErrorCode.REQUEST_TIMED_OUT
        assert "t" in fake.view.topics


@pytest.mark.parametrize(
    ("send", "code"), [(alter, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), (delete, ErrorCode.UNKNOWN_TOPIC_ID)]
)
async def test_a_late_request_does_not_recreate_a_deleted_topic(send: Any, code: ErrorCode) -> None:
    async with broker() as fake:
        await create(fake)
        stalled = await stalled_copy(fake)
        await delete(fake)
        await asyncio.sleep(1)
        result = await send(stalled)
        assert not (await fake.store.list(TOPIC))[0]
        assert result is code


async def test_concurrent_changes_create_one_missing_topic_object(monkeypatch: pytest.MonkeyPatch) -> None:
    async with broker() as fake:
        await add_topic(fake, partition_set("t", [led(0)]))
        create_object = fake.store.create

        async def create_slowly(*arguments: Any) -> Any:
            await asyncio.sleep(0.01)
            return await create_object(*arguments)

        monkeypatch.setattr(fake.store, "create", create_slowly)
        await asyncio.gather(alter(fake), alter(fake, "retention.bytes"))
        objects, _ = await fake.store.list(TOPIC)
        assert [set(obj["spec"]["config"]) for obj in objects] == [{"retention.ms", "retention.bytes"}]


async def test_a_broker_deletes_an_acl_that_it_has_not_seen() -> None:
    async with broker(cluster=AUTHORIZED) as fake:
        stalled = await stalled_copy(fake)
        await grant(fake)
        assert await revoke(stalled) == (ErrorCode.NONE, 1)
        await asyncio.sleep(1)
        assert await revoke(fake) == (ErrorCode.NONE, 0)


async def test_an_enforced_acl_that_the_store_lacks_is_not_reported_as_deleted() -> None:
    async with broker(cluster=AUTHORIZED) as fake:
        await grant(fake)
        stalled = await stalled_copy(fake)
        (part,) = fake.view.access_rules() or ()
        await fake.store.delete_if(ACCESS_RULES, part.name, uid=part.uid)
        assert await revoke(stalled) == (ErrorCode.REQUEST_TIMED_OUT, 0)


@pytest.mark.parametrize("host", ["::ffff:10.0.0.1", "fe80::1%eth0", "0:0:0:0:0:0:0:1"])
async def test_an_acl_is_deleted_by_the_host_that_created_it(host: str) -> None:
    async with broker(cluster=AUTHORIZED) as fake:
        await grant(fake, RULE._replace(host=host))
        assert await revoke(fake, "10.0.0.2") == (ErrorCode.NONE, 0)
        assert await revoke(fake, host) == (ErrorCode.NONE, 1)
