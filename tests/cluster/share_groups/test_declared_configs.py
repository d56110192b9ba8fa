"""Brokers apply the group configs in the AccessRules of a User in place of those that clients have stored."""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, patch_spec
from tests.harness.restore.older_store import site_with_topic
from tests.harness.share.letter_queue import (
    CONSENT,
    GROUP_RESOURCE,
    SETTINGS,
    TARGET,
    alter,
    at_leader,
    letters,
    payloads,
    problems,
    reject_all,
)
from tests.harness.share.share_client import RELEASE, Ack, acquired
from tests.harness.share.share_queue import Queue, queue

from strandline_broker.share.state import UNSET
from strandline_cluster.model import ACCESS_RULES, CLUSTER_STATE, AccessRules, GroupDeclaration
from strandline_cluster.model import TOPIC as TOPIC_KIND
from strandline_cluster.settings.effective_group_configs import resolve
from strandline_cluster.stores.store import Event, EventType, Unavailable
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

RESET = "share.auto.offset.reset"
LIMIT = "share.delivery.count.limit"
LOCK = "share.record.lock.duration.ms"
GROUP_CONFIG_SOURCE = 8


def rules(cluster, config, managed_by="User/mailer"):
    return AccessRules(cluster, managed_by, (), groups=(GroupDeclaration("g", "User:mailer", config),))


async def declare(q, config):
    obj = await q.made.store.create(ACCESS_RULES, rules(q.broker.view.cluster_name, config).to_object())
    await asyncio.sleep(1)
    return obj


async def described(client):
    resource = {"resource_type": GROUP_RESOURCE, "resource_name": "g", "configuration_keys": None}
    request = {"resources": [resource], "include_synonyms": False, "include_documentation": False}
    (result,) = (await client.ask(ApiKey.DESCRIBE_CONFIGS, 4, request)).results
    return {row.name: row.value for row in result.configs if row.config_source == GROUP_CONFIG_SOURCE}


async def test_a_declaration_hides_the_configs_of_clients_until_it_ends(tmp_path):
    async with queue(tmp_path) as q:
        client = await q.made.connect(q.broker)
        assert await alter(client, {LIMIT: "7"}) is ErrorCode.NONE
        obj = await declare(q, {RESET: "earliest", LOCK: "1000"})
        assert await described(client) == {RESET: "earliest", LOCK: "15000"}
        assert q.broker.open_share_delivery().env.lock_duration_ms("g") == 15_000
        assert await alter(client, {LIMIT: "8"}) is ErrorCode.POLICY_VIOLATION
        await q.made.store.delete_if(ACCESS_RULES, obj["metadata"]["name"], uid=obj["metadata"]["uid"])
        await asyncio.sleep(1)
        assert await described(client) == {LIMIT: "7"}


async def test_a_declared_group_is_listed_and_starts_at_its_declared_offset(tmp_path):
    async with queue(tmp_path, start_offset=UNSET) as q:
        await q.produce(2)
        await declare(q, {RESET: "earliest"})
        worker = await q.worker()
        listed = await worker.client.ask(
            ApiKey.LIST_CONFIG_RESOURCES, 1, {"resource_types": [GROUP_RESOURCE]}
        )
        assert [row.resource_name for row in listed.config_resources] == ["g"]
        assert len(await worker.drain()) == 2


@pytest.mark.parametrize("is_declared", [True, False])
async def test_a_new_group_gets_the_configs_that_a_stalled_watch_has_missed(tmp_path, is_declared):
    async with queue(tmp_path, start_offset=UNSET) as q:
        await q.made.create_topic(TARGET, config=CONSENT)
        await q.produce(1)
        config = {**SETTINGS, RESET: "earliest"}
        worker = await q.worker()
        if is_declared:
            missed = Event(EventType.DELETED, await declare(q, config))
        else:
            older = await q.made.store.get(CLUSTER_STATE, q.broker.view.state.name)
            assert await alter(worker.client, config) is ErrorCode.NONE
            missed = Event(EventType.MODIFIED, older)
        q.broker.view.apply(ACCESS_RULES if is_declared else CLUSTER_STATE, missed)
        assert not q.broker.open_share_delivery().env.group_configs("g")
        await reject_all(worker)
        assert payloads(await letters(q.broker)) == [(0, b"x")]


async def test_a_new_group_starts_although_the_store_does_not_respond(tmp_path, monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    async with queue(tmp_path, start_offset=UNSET) as q:
        await q.produce(1)
        await declare(q, {RESET: "earliest"})
        worker = await q.worker()
        monkeypatch.setattr(q.made.store, "list", hang)
        assert acquired(await worker.fetch(max_wait=3000)) == [(0, 0, 1)]


async def test_a_declaration_changes_the_limits_of_a_loaded_partition(tmp_path):
    async with queue(tmp_path) as q:
        await q.produce(1)
        worker = await q.worker()
        await worker.fetch()
        await declare(q, {LIMIT: "2"})
        assert acquired(await worker.fetch(Ack(0, 0, RELEASE))) == [(0, 0, 2)]
        assert acquired(await worker.fetch(Ack(0, 0, RELEASE))) == []


async def test_no_group_starts_while_the_declarations_are_unknown(tmp_path, monkeypatch):
    async with queue(tmp_path, start_offset=UNSET) as q:
        await q.produce(2)
        worker, knows = await q.worker(), q.broker.view.knows
        with monkeypatch.context() as starting:
            starting.setattr(q.broker.view, "knows", lambda kind: kind != ACCESS_RULES and knows(kind))
            await worker.fetch(max_wait=1000)
            assert await q.start_offset() == UNSET
            await declare(q, {RESET: "earliest"})
        await asyncio.sleep(5)
        assert len(await worker.drain()) == 2


async def test_a_leader_whose_view_lacks_the_declaration_drops_no_waiting_record(tmp_path, monkeypatch):
    async with queue(tmp_path) as q:
        # The record's timestamp is old, and the outage outlasts a retention check.
        await patch_spec(q.made.store, TOPIC_KIND, TOPIC, "config", {"retention.ms": "-1"})
        obj, list_objects = await declare(q, SETTINGS), q.made.store.list

        async def without_access_rules(kind, *selector):
            if kind == ACCESS_RULES:
                raise Unavailable("no response")
            return await list_objects(kind, *selector)

        await q.produce(1)
        await reject_all(await q.worker())
        with monkeypatch.context() as outage:
            outage.setattr(q.made.store, "list", without_access_rules)
            q.broker.view.apply(ACCESS_RULES, Event(EventType.DELETED, obj))
            await asyncio.sleep(40)
            assert "cluster store" in "".join(problems(q.broker))
        await q.made.create_topic(TARGET, config=CONSENT)
        await asyncio.sleep(30)
        await until(lambda: not problems(q.broker))
        assert payloads(await letters(q.broker)) == [(0, b"x")]


async def test_a_store_from_before_the_declaration_drops_no_waiting_record(tmp_path):
    async with site_with_topic(tmp_path) as place:
        q = await at_leader(place.three)
        backup = await place.snapshot()
        await declare(q, SETTINGS)
        await reject_all(await q.worker())
        place.server.restore(backup, bump=True)
        await place.recovered()
        await q.made.create_topic(TARGET, config=CONSENT)
        assert not await (await Queue(q.made, await place.three.in_sync(3)).worker()).drain()
        assert payloads(await letters(*place.three.brokers.values())) == [(0, b"old")]


def test_brokers_choose_one_declaration_and_never_merge():
    sources = [
        rules("demo", {LOCK: "20000"}, "Restored/a"),
        rules("demo", {LIMIT: "3"}, "User/c"),
        rules("demo", {RESET: "earliest"}, "User/b"),
    ]
    for ordered in (sources, sources[::-1]):
        configs = resolve(None, ordered)
        assert configs.declared_in["g"].owner == "b"
        assert configs.by_group["g"].keys() & {LOCK, LIMIT, RESET} == {RESET}
