"""Brokers remember who has used a topic, and never call a topic idle whose use they may have lost."""

import asyncio
import errno

import pytest
from tests.harness.brokers.client_reports import REPORT_V, ask_report, report_request
from tests.harness.brokers.in_process import cluster, leads, now, running, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, trio
from tests.harness.points.cluster import restore, source
from tests.harness.security.tenants import account, tenant_site
from tests.harness.share.share_client import ShareMember, acquired
from tests.harness.txn.cluster import create, delete

from strandline_broker.api import answer_rows
from strandline_broker.clients import file, recorder
from strandline_broker.clients.history import MAX_ROWS_PER_TOPIC, RETENTION_MS, Role, rate_of
from strandline_broker.clients.report import find_idle, missing_brokers
from strandline_broker.share.dead_letters import ACCEPTS_DEAD_LETTERS
from strandline_cluster.formats import FORMAT_10
from strandline_cluster.model import CLUSTER, LEASE, BrokerLease, lease_name
from strandline_cluster.settings.tool_clients import TOOL_CLIENT_IDS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

PERIOD_S = 20
UNUSED = "unused"


async def connect(made, broker, client_id="app", software=None, address=None):
    client = await made.connect(broker, source=address)
    client.client_id = client_id
    if software is not None:
        names = {"client_software_name": software, "client_software_version": "1.0"}
        await client.ask(ApiKey.API_VERSIONS, 3, names)
    return client


async def write(client, topic=TOPIC):
    return row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(topic, {0: batch(b"x")}))).error_code


async def read(client, topic=TOPIC, **options):
    return row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(topic, {0: 0}, **options))).error_code


async def reports_of(made, *brokers):
    return {
        broker.config.broker_id: await ask_report(await made.connect(broker), broker.config.broker_id)
        for broker in brokers
    }


async def idle_topics(made, *brokers, period_s=PERIOD_S):
    return set(find_idle(await reports_of(made, *brokers), 1000 * period_s).idle)


def uses(report):
    """Return the topic, the role and the client ids of each row with a topic."""
    return {
        (key.topic, key.client.role, *entry.client_ids) for key, entry in report.rows.items() if key.topic
    }


async def create_topics(made, broker, *names):
    for name in names:
        await made.create_topic(name)
        await leads(broker, name)


async def test_a_short_producer_and_a_consumer_of_an_empty_topic_appear(tmp_path):
    async with cluster(tmp_path) as made, running(made) as broker:
        await create_topics(made, broker, TOPIC, "empty")
        producer = await connect(made, broker, "job-1", "librdkafka", "10.0.0.7")
        await write(producer)
        await producer.close()
        await read(await connect(made, broker, "waiter"), "empty")
        await connect(made, broker, "admin", "tool")
        await made.connect(broker, source="10.0.0.9")  # A connection without a request is no client.

        (report,) = (await reports_of(made, broker)).values()

        assert uses(report) == {(TOPIC, Role.WRITE, "job-1"), ("empty", Role.READ, "waiter")}
        ((client, entry),) = [(key.client, entry) for key, entry in report.rows.items() if key.topic == TOPIC]
        assert client[:4] == (Role.WRITE, "PLAINTEXT", "User:ANONYMOUS", "librdkafka 1.0")
        assert (entry.addresses, entry.rate) == (("10.0.0.7",), pytest.approx(rate_of(len(batch(b"x")))))
        others = {entry.client_ids + entry.addresses for key, entry in report.rows.items() if not key.topic}
        assert others == {("admin", "127.0.0.1"), ("test", "127.0.0.1")}


async def test_the_records_of_a_parked_fetch_count_once(tmp_path):
    async with cluster(tmp_path) as made, running(made) as broker:
        await create_topics(made, broker, TOPIC)
        await write(await connect(made, broker))
        await read(await connect(made, broker), max_wait_ms=100, min_bytes=10_000)
        (report,) = (await reports_of(made, broker)).values()
        (rate,) = [entry.rate for key, entry in report.rows.items() if key.client.role is Role.READ]
        assert rate == pytest.approx(rate_of(len(batch(b"x"))))


async def test_a_share_consumer_appears_before_it_receives_a_record(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        broker = one.brokers[0]
        await create_topics(one.made, broker, TOPIC)
        client, member = await connect(one.made, broker, "worker"), ShareMember("m")
        await member.join(client)
        assert not acquired(await member.fetch(client))
        assert uses((await reports_of(one.made, broker))[0]) == {(TOPIC, Role.READ, "worker")}


async def test_a_reader_at_a_follower_appears_but_replication_does_not(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        leader = await three.in_sync(3)
        follower = next(broker for broker in three.brokers.values() if broker is not leader)
        await asyncio.sleep(2)
        assert await read(await connect(three.made, follower, "near")) == ErrorCode.NONE

        reports = await reports_of(three.made, *three.brokers.values())

        assert {broker_id: uses(report) for broker_id, report in reports.items() if uses(report)} == {
            follower.config.broker_id: {(TOPIC, Role.READ, "near")}
        }
        assert {key.client.listener for report in reports.values() for key in report.rows} == {"PLAINTEXT"}


async def test_a_denied_client_does_not_appear_and_a_tenant_sees_only_its_own_topics(tmp_path):
    async with tenant_site(tmp_path, "shop", "billing") as site:
        site.topic("shop", "shop.orders", sharedWith=["billing"])
        site.topic("billing", "billing.invoices")
        site.user("shop")
        site.user("billing")
        await site.settle()
        shop, billing = await site.client(account("shop")), await site.client(account("billing"))
        stranger = await site.client("stranger")
        assert await write(shop, "shop.orders") == await read(billing, "shop.orders") == ErrorCode.NONE
        assert await write(billing, "billing.invoices") == ErrorCode.NONE
        denied = [
            write(stranger, "shop.orders"),
            read(stranger, "shop.orders"),
            write(billing, "shop.orders"),
        ]
        assert {await request for request in denied} == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}

        def seen(report):
            return {(key.topic, key.client.role, key.client.principal[5:]) for key in report.rows}

        orders = {
            ("shop.orders", Role.WRITE, account("shop")),
            ("shop.orders", Role.READ, account("billing")),
        }
        invoices = {("billing.invoices", Role.WRITE, account("billing"))}
        assert seen(await ask_report(shop)) == orders
        assert seen(await ask_report(billing)) == invoices
        assert not (await ask_report(billing, 0, "shop.orders")).topics
        everything = seen(await ask_report(await site.client("admin")))
        assert {entry for entry in everything if entry[0]} == orders | invoices
        assert "stranger" not in {principal for _, _, principal in everything}


async def request_report(client):
    (result,) = (await client.ask(ApiKey.DESCRIBE_CONFIGS, REPORT_V, report_request(0))).results
    return result


async def test_facts_about_the_cluster_need_a_permission(tmp_path):
    async with tenant_site(tmp_path, "shop") as site:
        site.topic("shop", "shop.orders")
        site.user("shop")
        await site.settle()

        result = await request_report(await site.client("stranger"))

        assert (result.error_code, list(result.configs)) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, [])
        assert not (await ask_report(await site.client(account("shop")))).facts.listeners
        assert (await ask_report(await site.client("admin"))).facts.listeners


async def test_a_report_that_is_too_large_fails_as_a_whole(tmp_path, monkeypatch):
    async with cluster(tmp_path) as made, running(made) as broker:
        await create_topics(made, broker, TOPIC, UNUSED)
        for number in range(10):
            await read(await connect(made, broker, "x" * 200, f"s{number}"))
        monkeypatch.setattr(answer_rows, "MAX_ANSWER_BYTES", 2000)
        client = await made.connect(broker)

        result = await request_report(client)

        assert (result.error_code, list(result.configs)) == (ErrorCode.POLICY_VIOLATION, [])
        assert set((await ask_report(client, 0, UNUSED)).topics) == {UNUSED}


async def test_what_is_idle(tmp_path):
    async with cluster(tmp_path) as made, running(made) as broker:
        await create_topics(made, broker, UNUSED, "earlier", "read", "written", "watched")
        await made.create_topic("letters", config={ACCEPTS_DEAD_LETTERS: "true"})
        await write(await connect(made, broker), "earlier")
        await asyncio.sleep(PERIOD_S + 2 * recorder.FOLD_INTERVAL_S)
        await create_topics(made, broker, "new")
        await read(await connect(made, broker), "read")
        for tool in sorted(TOOL_CLIENT_IDS):
            await read(await connect(made, broker, tool), "watched")
            await write(await connect(made, broker, tool), "written")

        reports = await reports_of(made, broker)

        idle, unobserved = find_idle(reports, 1000 * PERIOD_S)
        assert (set(idle), unobserved) == ({UNUSED, "earlier", "watched"}, ["new"])
        assert {key.client.tool for key in reports[0].rows if key.topic == "watched"} == TOOL_CLIENT_IDS
        assert not find_idle(reports, 3000 * PERIOD_S).idle


async def test_rows_belong_to_the_topic_id(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await create(one, TOPIC, replicas=1)
        await write(await connect(made, broker))
        old_id = broker.view.topics[TOPIC].topic_id
        await delete(one, TOPIC)
        await create(one, TOPIC, replicas=1)
        assert not uses((await reports_of(made, broker))[0])
        await broker.clients._expire()
        assert broker.clients.history.topics[old_id.bytes].rows, "an undelete brings them back"

        await create(one, "brief", replicas=1, grace="0s")
        await write(await connect(made, broker), "brief")
        brief_id = broker.view.topics["brief"].topic_id
        await delete(one, "brief")
        await until(lambda: brief_id in broker.view.purged_ids)
        assert brief_id.bytes in broker.clients.history.topics
        await broker.clients.fold()
        await broker.clients._expire()
        assert brief_id.bytes not in broker.clients.history.topics


async def use_once(three):
    """Create an unused topic, and one that is read once after a whole period. Return the broker that served it."""
    await three.made.create_topic(UNUSED, replicas=3)
    await three.made.create_topic(TOPIC, replicas=3)
    leader = await three.in_sync(3)
    await asyncio.sleep(PERIOD_S + 5)
    assert await idle_topics(three.made, *three.brokers.values()) == {TOPIC, UNUSED}
    assert await read(await connect(three.made, leader, "monthly")) == ErrorCode.NONE
    return leader.config.broker_id


async def idle_in(three):
    await asyncio.sleep(5)  # A broker that has started confirms its clock.
    return await idle_topics(three.made, *three.brokers.values())


async def test_a_rolling_update_keeps_the_rows(tmp_path):
    async with trio(tmp_path) as three:
        served_by = await use_once(three)
        for broker_id in range(3):
            await three.stop(broker_id)
            await three.start(broker_id)
            await three.in_sync(3)
        assert await idle_in(three) == {UNUSED}
        reports = await reports_of(three.made, three.brokers[served_by])
        assert uses(reports[served_by]) == {(TOPIC, Role.READ, "monthly")}
        await asyncio.sleep(PERIOD_S)
        assert await idle_in(three) == {TOPIC, UNUSED}, "a clean stop ends the reservation"


async def test_a_kill_is_no_gap_but_a_broker_that_is_down_is_unknown(tmp_path):
    async with trio(tmp_path) as three:
        served_by = await use_once(three)
        await asyncio.sleep(0.05)
        await three.crash(served_by)
        assert missing_brokers(await reports_of(three.made, *three.brokers.values())) == [served_by]
        assert await idle_in(three) == set()
        await three.start(served_by)
        assert await idle_in(three) == {UNUSED}


async def test_a_kill_loses_no_later_use_of_a_saved_topic(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        await create_topics(one.made, one.brokers[0], TOPIC, UNUSED)
        await read(await connect(one.made, one.brokers[0]))
        await asyncio.sleep(2 * PERIOD_S)
        await read(await connect(one.made, one.brokers[0]))
        await one.crash(0)
        await one.start(0)
        assert await idle_in(one) == {UNUSED}


async def test_a_kill_loses_no_rare_client_of_a_busy_topic(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await create_topics(made, broker, TOPIC)
        await write(await connect(made, broker))
        await until(lambda: made.disk().exists(file.FILE))
        await asyncio.sleep(1)
        await read(await connect(made, broker, "monthly"))
        await connect(made, broker, "admin", "tool")
        await asyncio.sleep(2 * recorder.FOLD_INTERVAL_S + 1)
        await one.crash(0)
        await one.start(0)
        (report,) = (await reports_of(made, one.brokers[0])).values()
        assert {("monthly",), ("admin",)} <= {entry.client_ids for entry in report.rows.values()}


async def test_new_clients_do_not_let_the_file_grow_without_a_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(recorder, "MAX_APPENDED_BYTES", 1)
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await until(lambda: made.disk().exists(file.FILE))
        for number in range(5):
            await (await connect(made, broker, software=f"s{number}")).close()
            await asyncio.sleep(recorder.FOLD_INTERVAL_S + 1)
        assert 1 <= made.disk().read_bytes(file.FILE).count(b'"s0 1.0"') <= 2


@pytest.mark.parametrize("loss", ["volume", "older volume", "file", "damaged file", "scale-down"])
async def test_a_lost_history_is_a_gap(tmp_path, loss):
    async with trio(tmp_path) as three:
        made = three.made
        await asyncio.sleep(1)
        backups = {broker_id: made.disk(broker_id).backup() for broker_id in three.brokers}
        served_by = await use_once(three)
        await three.stop(served_by)
        disk = made.disk(served_by)
        if loss == "file":
            disk.remove(file.FILE)
        elif loss == "damaged file":
            dict(disk.files())[file.FILE].flip(disk.read_bytes(file.FILE).index(b"monthly"))
        elif loss == "scale-down":
            lease = await made.store.get(LEASE, lease_name("test", served_by))
            await made.store.delete_if(
                LEASE, lease["metadata"]["name"], uid=lease["metadata"]["uid"], tests=[]
            )
        else:
            del made.machines.disks[served_by]
            if loss == "older volume":
                made.disk(served_by).restore(backups[served_by])
        if loss != "scale-down":
            await three.start(served_by)
        assert await idle_in(three) == set()
        await asyncio.sleep(PERIOD_S)
        assert await idle_in(three) == {TOPIC, UNUSED}


async def test_a_restored_cluster_has_observed_nothing_before_the_restore(tmp_path):
    async with source(tmp_path) as original:
        await create(original.three, TOPIC)
        await asyncio.sleep(3)
        used_at = now()
        await original.write(TOPIC, b"x")
        await original.take_point()
        bucket = original.lose()
    found = []

    async def inspect(broker, client):
        report = await ask_report(client)
        report.topics[TOPIC] = report.topics[TOPIC]._replace(used_ms=0)  # `restore` has read every topic.
        found.append(find_idle({0: report}, round(1000 * (now() - used_at))))

    await restore(tmp_path / "new", bucket, original.cluster_id, inspect=inspect)
    assert found == [({}, [TOPIC])]


async def test_a_new_broker_is_no_gap(tmp_path):
    async with trio(tmp_path) as three:
        await use_once(three)
        await patch_spec(three.made.store, CLUSTER, "test", "replicas", 4)
        await three.start(3)
        assert await idle_in(three) == {UNUSED}


async def test_the_lease_of_a_stopped_outdated_broker_is_a_gap(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await create_topics(made, broker, UNUSED)
        await asyncio.sleep(PERIOD_S + 5)
        assert broker.clients.observation.gap_ms < broker.clock.now_ms() - 1000
        older = BrokerLease(1, "", 1, {}, format_version=FORMAT_10, cluster="test").to_object()
        await made.store.create(LEASE, older)
        await until(lambda: broker.clients.observation.gap_ms >= broker.clock.now_ms() - 1000)


async def test_a_clock_that_jumps_forward_is_a_gap(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        await create_topics(one.made, one.brokers[0], TOPIC)
        await asyncio.sleep(PERIOD_S + 5)
        await read(await connect(one.made, one.brokers[0]))
        await asyncio.sleep(recorder.FOLD_INTERVAL_S + 1)
        one.made.machines.clock.jump_ms += 3_600_000
        assert await idle_in(one) == set()


async def test_rows_expire_but_the_last_use_stays(tmp_path):
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await create_topics(made, broker, TOPIC)
        await write(await connect(made, broker))
        (before,) = (await reports_of(made, broker)).values()
        made.machines.clock.jump_ms += RETENTION_MS + 1000
        await asyncio.sleep(recorder.SAVE_INTERVAL_S + 1)
        (after,) = (await reports_of(made, broker)).values()
        assert not uses(after)
        assert after.topics[TOPIC].used_ms == before.topics[TOPIC].used_ms > 0


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
async def test_a_file_that_cannot_be_written_stops_nothing_and_leaves_a_gap_after_a_kill(tmp_path, error):
    async with trio(tmp_path, brokers=1) as one:
        made, broker = one.made, one.brokers[0]
        await create_topics(made, broker, TOPIC, UNUSED)
        await asyncio.sleep(PERIOD_S + 5)
        made.disk().fail_next("append", error, path_part=file.FILE, times=1000)
        for _ in range(3):
            assert await write(await connect(made, broker)) == ErrorCode.NONE
            await asyncio.sleep(5)
        assert broker.storage.health.failures == 0
        assert await idle_in(one) == {UNUSED}
        await one.crash(0)
        await one.start(0)
        assert await idle_in(one) == set()
        made.disk().clear_faults()
        await until(lambda: made.disk().exists(file.FILE))


async def test_chosen_names_fit_into_a_report(tmp_path):
    async with cluster(tmp_path) as made, running(made) as broker:
        await create_topics(made, broker, TOPIC)
        for number in range(MAX_ROWS_PER_TOPIC + 20):
            client = await connect(
                made, broker, f"\n\x1b\u2028{number}" + "\x01" * 5000, f"s{number}" + "x" * 5000
            )
            await read(client)
            await client.close()
        (report,) = (await reports_of(made, broker)).values()
        assert len(uses(report)) == MAX_ROWS_PER_TOPIC + 1
        assert sum(key.client.is_overflow for key in report.rows) == 1
