"""For every API, an unauthorized client reads, learns and changes nothing, and the exact permissions are sufficient.

All clients are anonymous and differ only by address. 127.0.0.1 has no permissions. Each case has its own address, with all
the permissions that it needs or with one missing.
"""

import asyncio
import dataclasses
import logging
from collections.abc import Iterator, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import Cluster, cluster, leads, running, until
from tests.harness.brokers.raw_client import Client, batch, fetch, produce
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.authorization import (
    ALTER_CLUSTER_CONFIGS,
    ALTER_GROUP_CONFIGS,
    ALTER_TOPIC_CONFIGS,
    CLUSTER_ACTION,
    CREATE_ON_CLUSTER,
    DESCRIBE_CLUSTER_CONFIGS,
    DESCRIBE_GROUP,
    DESCRIBE_GROUP_CONFIGS,
    DESCRIBE_TOPIC_CONFIGS,
    DESCRIBE_TRANSACTIONAL_ID,
    IDEMPOTENT_WRITE,
    WRITE_TOPIC,
    WRITE_TRANSACTIONAL_ID,
    AccessRequirement,
)
from strandline_broker.api.served_apis import SERVED_APIS
from strandline_broker.server.broker import Broker
from strandline_cluster.access.acl import CLUSTER_NAME, AclRule, Operation, ResourceType
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    AccessRules,
)
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER
from strandline_protocol.apis import BY_KEY, ApiKey
from strandline_protocol.errors import ErrorCode

Body = Mapping[str, Any]
REFUSALS = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
SECRET, ABSENT, GROUP = "secret", "absent", "readers"
ANONYMOUS = "User:ANONYMOUS"
SECOND = timedelta(seconds=1)


class Case(NamedTuple):
    """A request about a topic, the rights that it needs, and the version where that is not the newest."""

    key: ApiKey
    body: Any
    needs: tuple[AccessRequirement, ...] = ()
    version: int = -1
    silent: bool = False
    """Who lacks the rights gets an empty answer, no error."""
    by_topic_id: bool = False
    """The API has no topic names, so `test_share_fetch` checks the permission on topics."""

    def ask(self, topic: str) -> tuple[ApiKey, int, Body]:
        version = self.version if self.version >= 0 else BY_KEY[self.key].max_version
        return self.key, version, self.body(topic)

    @property
    def rights(self) -> tuple[AccessRequirement, ...]:
        """The rights, those of the table where the case names none."""
        return self.needs or tuple(group[0] for group in SERVED_APIS[self.key].permissions)


def configs(key: ApiKey, kind: int, name: str) -> Body:
    """A request that shows, or changes nothing of, the configuration of a resource."""
    resource = {"resource_type": kind, "resource_name": name}
    if key is ApiKey.DESCRIBE_CONFIGS:
        resource["configuration_keys"] = None
        return {"resources": [resource], "include_synonyms": False, "include_documentation": False}
    return {"resources": [{**resource, "configs": []}], "validate_only": True}


def of_topics(field: str, topic: Body) -> Body:
    return {"topics": [{**topic, "partitions": [{field: 0}]}]}


ACL = {
    "resource_type": 2,
    "resource_name": SECRET,
    "resource_pattern_type": 3,
    "principal": "User:mallory",
    "host": "*",
    "operation": 2,
    "permission_type": 3,
}
ANY_ACL = {
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "principal_filter": None,
    "host_filter": None,
    "operation": 1,
    "permission_type": 1,
}
MEMBER = {"group_id": GROUP, "member_id": "", "group_instance_id": None}
OFFSET = {
    "partition_index": 0,
    "committed_offset": 5,
    "committed_leader_epoch": -1,
    "committed_metadata": None,
}
JOIN = {
    **MEMBER,
    "session_timeout": 10 * SECOND,
    "rebalance_timeout": 10 * SECOND,
    "protocol_type": "consumer",
    "protocols": [{"name": "range", "metadata": b""}],
    "reason": None,
}
TRANSACTION = {"transactional_id": "tx", "producer_id": 1, "producer_epoch": 0}
PRODUCER = {"transaction_timeout": SECOND, "producer_id": -1, "producer_epoch": -1}
SHARE_REQUEST = {"group_id": GROUP, "member_id": "m", "share_session_epoch": 0, "topics": []}
SHARE_FETCH = {
    **SHARE_REQUEST,
    **dict.fromkeys(("max_wait", "min_bytes", "max_records", "batch_size"), 0),
    "forgotten_topics_data": [],
}
CASES = [
    Case(ApiKey.PRODUCE, lambda t: produce(t, {0: batch(b"x")}), version=12),
    Case(ApiKey.FETCH, lambda t: fetch(t, {0: 0}), version=12),
    Case(
        ApiKey.LIST_OFFSETS,
        lambda t: {
            "replica_id": -1,
            "isolation_level": 0,
            "timeout": SECOND,
            "topics": [
                {
                    "name": t,
                    "partitions": [{"partition_index": 0, "current_leader_epoch": -1, "timestamp": -1}],
                }
            ],
        },
    ),
    Case(
        ApiKey.METADATA,
        lambda t: {"topics": [{"topic_id": None, "name": t}], "allow_auto_topic_creation": False},
    ),
    Case(ApiKey.METADATA, lambda _: {"topics": None, "allow_auto_topic_creation": True}, silent=True),
    Case(
        ApiKey.OFFSET_COMMIT,
        lambda t: {
            **MEMBER,
            "generation_id_or_member_epoch": -1,
            "topics": [{"name": t, "partitions": [OFFSET]}],
        },
        version=9,
    ),
    Case(
        ApiKey.OFFSET_FETCH,
        lambda t: {
            "groups": [
                {
                    "group_id": GROUP,
                    "member_id": None,
                    "member_epoch": -1,
                    "topics": [{"name": t, "partition_indexes": [0]}],
                }
            ],
            "require_stable": False,
        },
        version=9,
    ),
    Case(ApiKey.FIND_COORDINATOR, lambda _: {"key_type": 0, "coordinator_keys": [GROUP]}),
    Case(
        ApiKey.FIND_COORDINATOR,
        lambda _: {"key_type": 1, "coordinator_keys": ["tx"]},
        (DESCRIBE_TRANSACTIONAL_ID,),
    ),
    Case(ApiKey.SHARE_FETCH, lambda _: SHARE_FETCH, by_topic_id=True),
    Case(ApiKey.SHARE_ACKNOWLEDGE, lambda _: SHARE_REQUEST, by_topic_id=True),
    Case(ApiKey.JOIN_GROUP, lambda _: JOIN),
    Case(ApiKey.HEARTBEAT, lambda _: {**MEMBER, "generation_id": 1}),
    Case(ApiKey.LEAVE_GROUP, lambda _: {"group_id": GROUP, "members": []}),
    Case(
        ApiKey.SYNC_GROUP,
        lambda _: {
            **MEMBER,
            "generation_id": 1,
            "protocol_type": "consumer",
            "protocol_name": "range",
            "assignments": [],
        },
    ),
    Case(ApiKey.DESCRIBE_GROUPS, lambda _: {"groups": [GROUP], "include_authorized_operations": True}),
    Case(
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        lambda topic: {
            "group_id": GROUP,
            "member_id": "m",
            "member_epoch": 1,
            "subscribed_topic_names": [topic],
        },
    ),
    Case(
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        lambda _: {"group_ids": [GROUP], "include_authorized_operations": True},
    ),
    Case(
        ApiKey.SHARE_GROUP_HEARTBEAT,
        lambda topic: {
            "group_id": GROUP,
            "member_id": "m",
            "member_epoch": 1,
            "subscribed_topic_names": [topic],
        },
    ),
    Case(
        ApiKey.SHARE_GROUP_DESCRIBE, lambda _: {"group_ids": [GROUP], "include_authorized_operations": True}
    ),
    Case(
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        lambda topic: {"groups": [{"group_id": GROUP, "topics": [{"topic_name": topic, "partitions": [0]}]}]},
    ),
    Case(
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        lambda topic: {
            "group_id": GROUP,
            "topics": [{"topic_name": topic, "partitions": [{"partition_index": 0, "start_offset": 0}]}],
        },
    ),
    Case(
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
        lambda topic: {"group_id": GROUP, "topics": [{"topic_name": topic}]},
    ),
    Case(ApiKey.LIST_GROUPS, lambda _: {"states_filter": [], "types_filter": []}, silent=True),
    Case(
        ApiKey.LIST_GROUPS,
        lambda _: {"states_filter": [], "types_filter": []},
        (DESCRIBE_GROUP,),
        silent=True,
    ),
    Case(ApiKey.DELETE_GROUPS, lambda _: {"groups_names": [GROUP]}),
    Case(ApiKey.OFFSET_DELETE, lambda t: {"group_id": GROUP, **of_topics("partition_index", {"name": t})}),
    *(
        Case(
            ApiKey.CREATE_TOPICS,
            lambda t: {
                "topics": [
                    {
                        "name": t,
                        "num_partitions": 1,
                        "replication_factor": 1,
                        "assignments": [],
                        "configs": [],
                    }
                ],
                "timeout": SECOND,
                "validate_only": True,
            },
            needs,
        )
        for needs in ((), (CREATE_ON_CLUSTER,), (AccessRequirement(Operation.CREATE, ResourceType.TOPIC),))
    ),
    Case(ApiKey.DELETE_TOPICS, lambda t: {"topics": [{"name": t, "topic_id": None}], "timeout": SECOND}),
    Case(
        ApiKey.DELETE_RECORDS,
        lambda t: {
            "topics": [{"name": t, "partitions": [{"partition_index": 0, "offset": 0}]}],
            "timeout": SECOND,
        },
    ),
    *(
        Case(ApiKey.INIT_PRODUCER_ID, lambda _: {"transactional_id": None, **PRODUCER}, (right,))
        for right in (IDEMPOTENT_WRITE, WRITE_TOPIC)
    ),
    Case(
        ApiKey.INIT_PRODUCER_ID, lambda _: {"transactional_id": "tx", **PRODUCER}, (WRITE_TRANSACTIONAL_ID,)
    ),
    Case(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        lambda t: {
            "v3_and_below_transactional_id": "tx",
            "v3_and_below_producer_id": 1,
            "v3_and_below_producer_epoch": 0,
            "v3_and_below_topics": [{"name": t, "partitions": [0]}],
        },
        (WRITE_TRANSACTIONAL_ID, WRITE_TOPIC),
        version=3,
    ),
    Case(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        lambda t: {
            "transactions": [
                {**TRANSACTION, "verify_only": True, "topics": [{"name": t, "partitions": [0]}]},
            ]
        },
        (CLUSTER_ACTION,),
    ),
    Case(ApiKey.ADD_OFFSETS_TO_TXN, lambda _: {**TRANSACTION, "group_id": GROUP}),
    Case(ApiKey.END_TXN, lambda _: {**TRANSACTION, "committed": True}),
    Case(
        ApiKey.TXN_OFFSET_COMMIT,
        lambda t: {
            **TRANSACTION,
            **MEMBER,
            "generation_id_or_member_epoch": -1,
            "topics": [{"name": t, "partitions": [OFFSET]}],
        },
    ),
    *(
        Case(
            ApiKey.WRITE_TXN_MARKERS,
            lambda t: {
                "markers": [
                    {
                        "producer_id": 1,
                        "producer_epoch": 0,
                        "transaction_result": False,
                        "coordinator_epoch": 0,
                        "topics": [{"name": t, "partition_indexes": [0]}],
                    }
                ]
            },
            (right,),
        )
        for right in (CLUSTER_ACTION, AccessRequirement(Operation.ALTER, ResourceType.CLUSTER))
    ),
    Case(ApiKey.DESCRIBE_TRANSACTIONS, lambda _: {"transactional_ids": ["tx"]}, (DESCRIBE_TRANSACTIONAL_ID,)),
    Case(ApiKey.LIST_TRANSACTIONS, lambda _: {"state_filters": [], "producer_id_filters": []}, silent=True),
    *(
        Case(
            ApiKey.OFFSET_FOR_LEADER_EPOCH,
            lambda t: {
                "replica_id": -1,
                "topics": [
                    {
                        "topic": t,
                        "partitions": [{"partition": 0, "current_leader_epoch": -1, "leader_epoch": 0}],
                    }
                ],
            },
            (right,),
        )
        for right in (CLUSTER_ACTION, AccessRequirement(Operation.DESCRIBE, ResourceType.TOPIC))
    ),
    *(
        Case(key, lambda t, key=key, kind=kind, name=name: configs(key, kind, name or t), (right,))
        for key, rights in (
            (
                ApiKey.DESCRIBE_CONFIGS,
                (DESCRIBE_TOPIC_CONFIGS, DESCRIBE_CLUSTER_CONFIGS, DESCRIBE_GROUP_CONFIGS),
            ),
            (ApiKey.ALTER_CONFIGS, (ALTER_TOPIC_CONFIGS, ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS)),
            (
                ApiKey.INCREMENTAL_ALTER_CONFIGS,
                (ALTER_TOPIC_CONFIGS, ALTER_CLUSTER_CONFIGS, ALTER_GROUP_CONFIGS),
            ),
        )
        for right, kind, name in zip(rights, (2, 4, 32), ("", "0", GROUP), strict=True)
    ),
    Case(
        ApiKey.ALTER_REPLICA_LOG_DIRS,
        lambda t: {"dirs": [{"path": "/elsewhere", "topics": [{"name": t, "partitions": [0]}]}]},
    ),
    Case(ApiKey.DESCRIBE_LOG_DIRS, lambda t: {"topics": [{"topic": t, "partitions": [0]}]}),
    Case(
        ApiKey.CREATE_PARTITIONS,
        lambda t: {
            "topics": [{"name": t, "count": 4, "assignments": None}],
            "timeout": SECOND,
            "validate_only": True,
        },
    ),
    Case(
        ApiKey.UPDATE_FEATURES,
        lambda t: {"timeout": SECOND, "feature_updates": [], "validate_only": False},
    ),
    Case(
        ApiKey.ELECT_LEADERS,
        lambda t: {
            "election_type": 0,
            "topic_partitions": [{"topic": t, "partitions": [0]}],
            "timeout": SECOND,
        },
    ),
    Case(
        ApiKey.ALTER_PARTITION_REASSIGNMENTS,
        lambda t: {
            "timeout": SECOND,
            "allow_replication_factor_change": True,
            "topics": [{"name": t, "partitions": [{"partition_index": 0, "replicas": None}]}],
        },
    ),
    Case(ApiKey.LIST_PARTITION_REASSIGNMENTS, lambda _: {"timeout": SECOND, "topics": None}),
    Case(ApiKey.DESCRIBE_PRODUCERS, lambda t: {"topics": [{"name": t, "partition_indexes": [0]}]}),
    Case(ApiKey.LIST_CONFIG_RESOURCES, lambda _: {"resource_types": []}),
    Case(
        ApiKey.DESCRIBE_TOPIC_PARTITIONS,
        lambda t: {"topics": [{"name": t}], "response_partition_limit": 10, "cursor": None},
    ),
    Case(
        ApiKey.DESCRIBE_TOPIC_PARTITIONS,
        lambda _: {"topics": [], "response_partition_limit": 10, "cursor": None},
        silent=True,
    ),
    Case(ApiKey.DESCRIBE_CLIENT_QUOTAS, lambda _: {"components": [], "strict": False}),
    Case(
        ApiKey.ALTER_CLIENT_QUOTAS,
        lambda _: {
            "entries": [
                {
                    "entity": [{"entity_type": "user", "entity_name": "mallory"}],
                    "ops": [{"key": "producer_byte_rate", "value": 1.0, "remove": False}],
                }
            ],
            "validate_only": False,
        },
    ),
    Case(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, lambda _: {"users": None}),
    Case(
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        lambda _: {"deletions": [{"name": "mallory", "mechanism": 1}], "upsertions": []},
    ),
    *(
        Case(key, lambda _: {"group_id": GROUP, **of_topics("partition", {"topic_id": bytes(16)})})
        for key in ApiKey
        if "SHARE_GROUP_STATE" in key.name
    ),
    Case(ApiKey.DESCRIBE_ACLS, lambda _: ANY_ACL),
    Case(ApiKey.CREATE_ACLS, lambda _: {"creations": [{**ACL, "host": "nowhere"}]}),
    Case(ApiKey.DELETE_ACLS, lambda _: {"filters": [{**ANY_ACL, "principal_filter": "User:mallory"}]}),
]


def codes(answer: Any) -> Iterator[int]:
    """Yield every error code of an answer."""
    if isinstance(answer, tuple | list):
        for item in answer:
            yield from codes(item)
    elif dataclasses.is_dataclass(answer):
        for field in dataclasses.fields(answer):
            value = getattr(answer, field.name)
            if field.name in ("error_code", "partition_error_code"):
                yield int(value)
            else:
                yield from codes(value)


def refusals(answer: Any) -> set[int]:
    return REFUSALS & set(codes(answer))


async def grant(made: Cluster, broker: Broker, rules: list[AclRule], owner: str = "User/tests") -> None:
    """Store rules as the source of that name, in place of what it stored before, and wait until the broker knows them."""
    wanted = AccessRules("test", owner, tuple(rules))
    objects, _ = await made.store.list(ACCESS_RULES)
    old = next((obj for obj in objects if obj["metadata"]["name"] == wanted.name), None)
    if old is None:
        await made.store.create(ACCESS_RULES, wanted.to_object())
    else:
        value = wanted.spec_object()["rules"]
        operations = [{"op": "replace", "path": "/spec/rules", "value": value}]
        uid = old["metadata"]["uid"]
        await made.store.patch_if(ACCESS_RULES, wanted.name, uid=uid, tests=[], operations=operations)
    await until(lambda: tuple(rules) in {part.rules for part in broker.view.access_rules() or ()})


def rule(right: AccessRequirement, name: str, host: str = "*") -> AclRule:
    return AclRule(right.resource_type, name, ANONYMOUS, right.operation, host=host)


async def closed_broker(made: Cluster, **keys: str) -> Any:
    return running(made, authorizer_class_name=STANDARD_AUTHORIZER, **keys)


async def stored(made: Cluster) -> dict[str, Any]:
    """Return what requests could have changed."""
    kinds = (TOPIC, PARTITION_SET, CLUSTER_STATE, ACCESS_RULES, CLUSTER)
    return {kind: (await made.store.list(kind))[0] for kind in kinds}


async def ask(client: Client, case: Case, topic: str) -> Any:
    return await client.ask(*case.ask(topic))


def test_every_api_has_a_case() -> None:
    asked = {case.key for case in CASES}
    assert asked == {key for key in SERVED_APIS if SERVED_APIS[key].permissions}
    for case in CASES:
        for group in SERVED_APIS[case.key].permissions:
            assert set(group) & set(case.rights), f"{case.key.name} has no case for {group}"
    for key in asked:
        alternatives = {right for group in SERVED_APIS[key].permissions for right in group}
        assert alternatives == {right for case in CASES if case.key is key for right in case.rights}, key


async def test_an_unauthorized_client_reads_and_changes_nothing(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        await made.stop_controller()
        before = await stored(made)
        client = await made.connect(broker)
        for case in CASES:
            answer = await ask(client, case, SECRET)
            assert SECRET not in repr(answer) or SECRET in repr(case.body(SECRET)), case.key
            if case.silent:
                assert not set(codes(answer)) - {0}, case.key
            else:
                assert refusals(answer), f"{case.key.name}: {answer}"
            other = await ask(client, case, ABSENT)
            assert repr(other).replace(ABSENT, SECRET) == repr(answer), case.key
        assert await stored(made) == before
        assert broker.partition(SECRET, 0).log_end_offset == 0


def test_the_documented_permissions_are_necessary_and_sufficient(tmp_path: Path) -> None:
    names = {
        ResourceType.TOPIC: ABSENT,
        ResourceType.GROUP: GROUP,
        ResourceType.CLUSTER: CLUSTER_NAME,
        ResourceType.TRANSACTIONAL_ID: "tx",
    }

    async def scenario() -> None:
        rules, asked = [], []
        for number, case in enumerate(CASES):
            for left_out in (None, *case.rights):
                host = f"127.0.{number + 1}.{len(asked) % 250 + 1}"
                asked.append((host, case, left_out))
                granted = (right for right in case.rights if right is not left_out)
                rules += [rule(right, names[right.resource_type], host) for right in granted]
        async with cluster(tmp_path) as made, await closed_broker(made) as broker:
            await made.create_topic(SECRET)
            await leads(broker, SECRET)
            await until(lambda: broker.replicas.by_key.get("__consumer_offsets") is not None)
            await grant(made, broker, rules)
            for host, case, left_out in asked:
                client = await made.connect(broker, source=host)
                answer = await ask(client, case, ABSENT)
                if left_out is None or case.silent:
                    assert not refusals(answer), f"{case.key.name} with {case.rights}: {answer}"
                elif not (case.by_topic_id and left_out.resource_type is ResourceType.TOPIC):
                    assert refusals(answer), f"{case.key.name} without {left_out}: {answer}"
                await client.close()

    run_on_virtual_time(scenario())


# -- rights that come and go ------------------------------------------------------------------------------------------

READ = AccessRequirement(Operation.READ, ResourceType.TOPIC)
DESCRIBE = AccessRequirement(Operation.DESCRIBE, ResourceType.TOPIC)


def by_id(topic_id: UUID, **session: int) -> Body:
    body = fetch("", {0: 0}, **session)
    body["topics"] = [{**body["topics"][0], "topic_id": topic_id}]
    return body


async def test_topics_are_no_less_hidden_by_their_ids(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        topic_id = broker.view.topics[SECRET].topic_id
        client = await made.connect(broker)
        shown = await client.ask(ApiKey.METADATA, 12, {"topics": [{"topic_id": topic_id, "name": None}]})
        (topic,) = shown.topics
        assert (topic.error_code, topic.name, topic.topic_id) == (29, None, topic_id)
        assert not topic.partitions
        body = {"topics": [{"name": None, "topic_id": topic_id}], "timeout": SECOND}
        (row,) = (await client.ask(ApiKey.DELETE_TOPICS, 6, body)).responses
        assert (row.error_code, row.name) == (29, None)
        written = produce("", {0: batch(b"x")})
        written["topic_data"][0]["topic_id"] = topic_id
        answers = (
            await client.ask(ApiKey.PRODUCE, 13, written),
            await client.ask(ApiKey.FETCH, 13, by_id(topic_id)),
        )
        for answer in answers:
            assert refusals(answer) == {29}
            assert SECRET not in repr(answer)
        await grant(made, broker, [rule(DESCRIBE, SECRET)])
        (row,) = (await client.ask(ApiKey.DELETE_TOPICS, 6, body)).responses
        assert (row.error_code, row.name) == (29, SECRET), "who may describe it may know its name"


async def test_a_revocation_applies_to_an_empty_incremental_fetch(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic("a")
        await made.create_topic("b")
        await leads(broker, "a")
        await leads(broker, "b")
        await grant(made, broker, [rule(READ, "a"), rule(READ, "b")])
        client = await made.connect(broker)
        wanted = fetch("a", {0: 0}, session_epoch=0)
        wanted["topics"] += fetch("b", {0: 0})["topics"]
        opened = await client.ask(ApiKey.FETCH, 12, wanted)
        assert not refusals(opened)
        more = {**wanted, "topics": [], "session_id": opened.session_id}
        assert not refusals(await client.ask(ApiKey.FETCH, 12, {**more, "session_epoch": 1}))
        await grant(made, broker, [rule(READ, "b")])
        for epoch in (2, 3):
            (response,) = (await client.ask(ApiKey.FETCH, 12, {**more, "session_epoch": epoch})).responses
            assert response.topic == "a"
            assert [part.error_code for part in response.partitions] == [29]
        await grant(made, broker, [rule(READ, "a"), rule(READ, "b")])
        assert not refusals(await client.ask(ApiKey.FETCH, 12, {**more, "session_epoch": 4}))


async def test_a_parked_fetch_gets_no_records_after_a_revocation(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        await grant(made, broker, [rule(READ, SECRET), rule(WRITE_TOPIC, SECRET, "127.0.0.2")])
        reader = await made.connect(broker)
        reader.send(ApiKey.FETCH, 12, fetch(SECRET, {0: 0}, max_wait_ms=60_000))
        await until(lambda: broker.handlers.fetch.parked_count == 1)
        await grant(made, broker, [rule(WRITE_TOPIC, SECRET, "127.0.0.2")])
        writer = await made.connect(broker, source="127.0.0.2")
        assert not refusals(await writer.ask(ApiKey.PRODUCE, 9, produce(SECRET, {0: batch(b"x")})))
        (response,) = (await reader.receive(ApiKey.FETCH, 12)).responses
        (part,) = response.partitions
        assert (part.error_code, part.high_watermark, part.records) == (29, -1, b"")


async def test_a_denied_acks_0_produce_closes_the_connection(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        client = await made.connect(broker)
        client.send(ApiKey.PRODUCE, 9, produce(SECRET, {0: batch(b"x")}, acks=0))
        assert await client.closed()
        assert broker.partition(SECRET, 0).log_end_offset == 0


async def test_metadata_shows_and_creates_what_each_client_may(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic(SECRET)
        await made.create_topic("open")
        await leads(broker, SECRET)
        await leads(broker, "open")
        create = AccessRequirement(Operation.CREATE, ResourceType.TOPIC)
        host = "127.0.0.2"
        await grant(
            made,
            broker,
            [
                rule(READ, "open", host),
                rule(DESCRIBE, "new", host),
                rule(DESCRIBE, "mine", host),
                rule(create, "mine", host),
            ],
        )
        anonymous, reader = await made.connect(broker), await made.connect(broker, source=host)
        everything = {
            "topics": None,
            "include_topic_authorized_operations": True,
            "include_cluster_authorized_operations": True,
            "allow_auto_topic_creation": True,
        }
        seen = await reader.ask(ApiKey.METADATA, 9, everything)
        assert [topic.name for topic in seen.topics] == ["open"]
        assert seen.topics[0].topic_authorized_operations == 1 << 3 | 1 << 8
        assert seen.cluster_authorized_operations == 0
        assert (await anonymous.ask(ApiKey.METADATA, 9, everything)).topics == ()
        wanted = {**everything, "topics": [{"name": name} for name in ("new", "mine")]}
        asked = await reader.ask(ApiKey.METADATA, 9, wanted)
        assert [topic.error_code for topic in asked.topics] == [29, ErrorCode.LEADER_NOT_AVAILABLE]
        await leads(broker, "mine")
        assert broker.view.topic_by_name("new") is None


def test_the_cluster_is_closed_and_opened_while_it_runs(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path) as made, running(made) as broker:
            await made.create_topic(SECRET)
            await leads(broker, SECRET)
            client = await made.connect(broker)

            async def error_after(spec: Mapping[str, Any] | None) -> int:
                found = await made.store.get(CLUSTER, "test")
                path = "/spec/authorization"
                operation = (
                    {"op": "remove", "path": path}
                    if spec is None
                    else {"op": "add", "path": path, "value": spec}
                )
                uid = found["metadata"]["uid"]
                await made.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[operation])
                await until(
                    lambda: (
                        broker.view.cluster is not None
                        and broker.view.cluster.spec.get("authorization") == spec
                    )
                )
                (topic,) = (await client.ask(ApiKey.METADATA, 9, {"topics": [{"name": SECRET}]})).topics
                return int(topic.error_code)

            assert not broker.access.denials
            assert await error_after({"type": "simple"}) == 29
            assert broker.access.denials == {("Describe", "Topic"): 1}
            assert await error_after({"type": "simple", "superUsers": ["ANONYMOUS"]}) == 0
            assert await error_after({"type": "simple", "allowEveryoneIfNoAclFound": True}) == 0
            assert await error_after({"type": "simple"}) == 29
            assert await error_after(None) == 0

    with caplog.at_level(logging.INFO):
        run_on_virtual_time(scenario())
    said = [record.getMessage() for record in caplog.records if "it lacks" in record.getMessage()]
    assert said[0] == "denied 'User:ANONYMOUS' from 127.0.0.1: it lacks Describe on Topic 'secret'"


async def test_error_messages_do_not_reveal_unauthorized_topics(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made) as broker:
        await made.create_topic("top.secret")
        await leads(broker, "top.secret")
        await grant(made, broker, [rule(CREATE_ON_CLUSTER, CLUSTER_NAME)])
        client = await made.connect(broker)
        case = next(case for case in CASES if case.key is ApiKey.CREATE_TOPICS)
        (topic,) = (await ask(client, case, "top_secret")).topics
        assert topic.error_code is ErrorCode.INVALID_TOPIC_EXCEPTION
        assert "top.secret" not in (topic.error_message or "")


# -- rules of Kafka clients -------------------------------------------------------------------------------------------


def acl(name: str, operation: Operation = Operation.READ, **more: Any) -> Body:
    return {**ACL, "resource_name": name, "operation": int(operation), **more}


async def test_rules_of_clients_and_of_users_live_side_by_side(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made, super_users=ANONYMOUS) as broker:
        mallory = AclRule(ResourceType.TOPIC, "both", "User:mallory", Operation.READ)
        await grant(made, broker, [mallory], "User/mallory")
        client = await made.connect(broker)
        creations = [
            acl("both"),
            acl("ours"),
            acl("ours"),
            acl("ours", host="nowhere"),
            acl("x", principal="x"),
        ]
        answer = await client.ask(ApiKey.CREATE_ACLS, 3, {"creations": creations})
        assert [row.error_code for row in answer.results] == [0, 0, 0, 42, 42]
        shown = await client.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL)
        assert [(row.resource_name, len(row.acls)) for row in shown.resources] == [
            ("both", 1),
            ("ours", 1),
        ]
        (result,) = (await client.ask(ApiKey.DELETE_ACLS, 3, {"filters": [ANY_ACL]})).filter_results
        found = {row.resource_name: (int(row.error_code), row.error_message) for row in result.matching_acls}
        assert found["ours"] == (0, None)
        assert found["both"][0] == ErrorCode.POLICY_VIOLATION
        assert "User/mallory" in found["both"][1]
        left = await client.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL)
        assert [row.resource_name for row in left.resources] == ["both"]


def test_rules_fill_several_objects_up_to_their_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline_broker.api.changes.MAX_RULES", 3)
    monkeypatch.setattr("strandline_broker.api.changes.MAX_RULES_OF_CLIENTS", 8)

    async def scenario() -> None:
        async with cluster(tmp_path) as made, await closed_broker(made, super_users=ANONYMOUS) as broker:
            clients = [await made.connect(broker) for _ in range(2)]

            async def create(client: Client, *names: str) -> set[int]:
                answer = await client.ask(ApiKey.CREATE_ACLS, 3, {"creations": [acl(name) for name in names]})
                return {int(row.error_code) for row in answer.results}

            # Both at once: who is slower reads and decides again.
            assert await asyncio.gather(create(clients[0], *"abcd"), create(clients[1], *"cdefg")) == [
                {0},
                {0},
            ]
            assert await create(clients[0], "h", "i") == {int(ErrorCode.POLICY_VIOLATION)}
            assert await create(clients[0], "h", "a") == {0}
            parts = [AccessRules.from_object(obj) for obj in (await made.store.list(ACCESS_RULES))[0]]
            assert sorted(len(part.rules) for part in parts) == [2, 3, 3]
            assert sorted(rule.resource_name for part in parts for rule in part.rules) == list("abcdefgh")

    run_on_virtual_time(scenario())


@pytest.mark.parametrize("policy", ["CreatedByKafka", "None"])
async def test_git_stays_the_owner_of_rules(tmp_path: Path, policy: str) -> None:
    async with cluster(tmp_path) as made, await closed_broker(made, super_users=ANONYMOUS) as broker:
        found = await made.store.get(CLUSTER, "test")
        operation = {"op": "add", "path": "/spec/kafkaAdmin", "value": policy}
        uid = found["metadata"]["uid"]
        await made.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[operation])
        await until(lambda: broker.view.cluster is not None and broker.view.cluster.kafka_admin == policy)
        client = await made.connect(broker)
        created = await client.ask(ApiKey.CREATE_ACLS, 3, {"creations": [acl("a")]})
        deleted = await client.ask(ApiKey.DELETE_ACLS, 3, {"filters": [ANY_ACL]})
        assert {*codes(created), *codes(deleted)} == {ErrorCode.POLICY_VIOLATION}
        assert not refusals(await client.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL))


async def test_acl_requests_without_an_authorizer_return_security_disabled(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        client = await made.connect(broker)
        requests = (
            (ApiKey.DESCRIBE_ACLS, ANY_ACL),
            (ApiKey.CREATE_ACLS, {"creations": [ACL]}),
            (ApiKey.DELETE_ACLS, {"filters": [ANY_ACL]}),
        )
        for key, body in requests:
            assert set(codes(await client.ask(key, 3, body))) == {ErrorCode.SECURITY_DISABLED}
        assert (await made.store.list(ACCESS_RULES))[0] == []


async def test_deleting_the_cluster_object_does_not_disable_authorization(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        found = await made.store.get(CLUSTER, "test")
        operation = {"op": "add", "path": "/spec/authorization", "value": {"type": "simple"}}
        uid = found["metadata"]["uid"]
        await made.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[operation])
        await until(lambda: broker.access.enabled)
        await made.stop_controller()
        await made.store.delete_if(CLUSTER, "test", uid=uid)
        await until(lambda: broker.view.cluster is None)
        client = await made.connect(broker)
        assert refusals(await ask(client, CASES[0], SECRET))


@pytest.mark.parametrize(
    ("removals", "keeps_acls"),
    [
        ([["listeners", "authorization"]], True),
        ([["listeners"], ["authorization"]], True),
        ([["authorization"]], False),
        ([["authorization"], ["listeners"]], False),
    ],
)
async def test_an_open_listener_keeps_its_acls_while_the_defaults_replace_it(
    tmp_path: Path, removals: list[list[str]], keeps_acls: bool
) -> None:
    async with cluster(tmp_path) as made, running(made) as broker:
        await made.create_topic(SECRET)
        await leads(broker, SECRET)
        uid = (await made.store.get(CLUSTER, "test"))["metadata"]["uid"]

        async def edit(operations: list[Body]) -> None:
            edited = await made.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=operations)
            await until(lambda: broker.view.cluster.spec == edited["spec"])

        listener = {"name": "PLAIN", "port": 9092, "authentication": {"type": "none"}}
        fields = {"listeners": [listener], "authorization": {"type": "simple"}}
        await edit([{"op": "add", "path": f"/spec/{name}", "value": value} for name, value in fields.items()])
        for names in removals:
            await edit([{"op": "remove", "path": f"/spec/{name}"} for name in names])
        client = await made.connect(broker)
        assert bool(refusals(await ask(client, CASES[0], SECRET))) == keeps_acls
