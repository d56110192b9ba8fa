"""A record that is rejected or reaches the delivery limit is archived only after its dead letter is committed."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.harness.brokers.in_process import eventually, leads, until
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, trio
from tests.harness.group.group_requests import coordinates, coordinator
from tests.harness.mirror.mirrors import SPEC, pair
from tests.harness.points import cluster as points
from tests.harness.restore.bootstrapping import site
from tests.harness.restore.older_store import site_with_topic
from tests.harness.security.tenants import account, acls, tenant_site
from tests.harness.share.dead_letters import letters_in
from tests.harness.share.letter_queue import (
    CONSENT,
    GROUP_RESOURCE,
    NONE,
    SETTINGS,
    TARGET,
    alter,
    at_leader,
    configured_worker,
    letters,
    payloads,
    problems,
    reject_all,
)
from tests.harness.share.share_client import (
    ACCEPT,
    GAP,
    REJECT,
    RELEASE,
    Ack,
    ShareMember,
    acquired,
    alter_offsets,
    start_offsets,
)
from tests.harness.share.share_queue import Queue, queue
from tests.harness.tiered import tiered_trio
from tests.harness.tiered.compacted_trio import table
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.group_counts import share_group_counts
from strandline_broker.monitoring.group_losses import ShareFailure, failed_in_share_groups
from strandline_broker.share import letters as letter_format
from strandline_broker.share.coordinator.records import encode_batches, read_batches
from strandline_broker.share.dead_letters import ACCEPTS_DEAD_LETTERS, PRINCIPAL
from strandline_broker.share.state import DeliveryState
from strandline_broker.share_delivery.dead_letters import MAX_LETTER_BYTES
from strandline_cluster import model
from strandline_cluster.settings.group_config import (
    DEAD_LETTER_COPY,
    DEAD_LETTER_TOPIC,
    SHARE_DEAD_LETTERS_KEY,
    SHARE_DROPPED_KEY,
    SHARE_LOST_KEY,
    SHARE_REJECTED_KEY,
)
from strandline_cluster.stores.store import Event, EventType, Unavailable
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import HEADER_SIZE, Record, build_batch, iter_records
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror.spec import Selector


async def write(client, data, topic=TOPIC):
    request = produce(topic, {0: data})
    await eventually(
        lambda: client.ask(ApiKey.PRODUCE, PRODUCE_V, request), lambda response: not row(response).error_code
    )


@pytest.mark.parametrize(("copies", "value"), [("true", b"x"), (None, None)])
async def test_rejected_and_exhausted_records_get_letters_and_gaps_do_not(tmp_path, copies, value):
    async with queue(tmp_path, group_share_delivery_count_limit="2") as q:
        worker = await configured_worker(q, settings=SETTINGS | {DEAD_LETTER_COPY: copies})
        await q.produce(5)
        await worker.fetch()
        assert await worker.acknowledge(Ack(0, 4, [ACCEPT, REJECT, GAP, RELEASE, RELEASE])) is NONE
        assert acquired(await worker.fetch()) == [(3, 3, 2)]
        assert acquired(await worker.fetch(Ack(3, 3, RELEASE))) == [(4, 4, 2)]
        await worker.client.close()
        assert await letters(q.broker) == [
            (TOPIC, 0, 1, "g", 1, "A consumer rejected the record.", None, value),
            (TOPIC, 0, 3, "g", 2, "The record reached the delivery limit.", None, value),
            (TOPIC, 0, 4, "g", 2, "The record reached the delivery limit.", None, value),
        ]
        assert (await q.start_offset(), q.broker.dropped_records("g", TOPIC, 0)) == (5, 0)
        assert not q.broker.share_delivery.partitions


async def test_a_letter_is_written_only_after_archiving_is_stored(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q)
        await q.produce(1)
        await worker.fetch()
        q.store.hold()
        rejection = asyncio.create_task(worker.acknowledge(Ack(0, 0, REJECT)))
        await asyncio.sleep(2)
        assert not letters_in(q.broker.partition(TARGET, 0))
        q.store.release()
        assert await rejection is NONE
        assert payloads(await letters(q.broker)) == [(0, b"x")]


@pytest.mark.parametrize(
    ("target_config", "cause"),
    [
        (None, "does not exist"),
        ({}, f"does not set {ACCEPTS_DEAD_LETTERS}=true"),
        (CONSENT | {"cleanup.policy": "compact"}, "is compacted"),
        (CONSENT | {"mirror.source": f"source/{'A' * 21}Q"}, "follows a mirror"),
        (CONSENT | {"max.message.bytes": "100"}, "MESSAGE_TOO_LARGE"),
    ],
)
async def test_an_unavailable_target_stops_the_queue_until_the_setting_is_cleared(
    tmp_path, target_config, cause
):
    async with queue(tmp_path, group_share_partition_max_record_locks="100") as q:
        worker = await configured_worker(q, target_config)
        await q.produce(100, 1)
        await reject_all(worker)
        await until(lambda: problems(q.broker))
        assert f"'g' cannot write dead letters to {TARGET}" in problems(q.broker)[0]
        assert cause in problems(q.broker)[0]
        stored = q.store.state(q.keys[0])
        assert (stored.batches, stored.delivery_complete_count) == (
            ((0, 99, DeliveryState.ARCHIVING, 1),),
            0,
        )
        assert await alter(worker.client, {DEAD_LETTER_TOPIC: None}) is NONE
        assert acquired(await worker.fetch(max_wait=8000)) == [(100, 100, 1)]
        assert not problems(q.broker)
        assert q.broker.view.state.group_configs["g"] == {DEAD_LETTER_COPY: "true"}
        keys = ["strandline.dropped.t-0", "strandline.dropped.t-1"]
        resource = {"resource_type": GROUP_RESOURCE, "resource_name": "g", "configuration_keys": keys}
        described = await worker.client.ask(ApiKey.DESCRIBE_CONFIGS, 4, {"resources": [resource]})
        assert [(entry.name, entry.value) for entry in described.results[0].configs] == [(keys[0], "100")]


async def test_a_reset_ends_the_problem_of_a_group_without_members(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q, None)
        await q.produce(1)
        await reject_all(worker)
        await worker.client.close()
        await until(lambda: problems(q.broker))
        await q.initialize(1)
        await asyncio.sleep(35)
        assert (problems(q.broker), len(q.broker.share_delivery.partitions)) == ([], 0)


async def test_the_next_leader_writes_the_letters_that_are_due(tmp_path):
    async with table(tmp_path, MemoryStore(), {}) as t:
        q = await at_leader(t.three)
        await q.produce(2)
        await reject_all(await configured_worker(q, None))
        await t.three.crash(t.leader_id)
        await q.made.create_topic(TARGET, config=CONSENT, replicas=2)
        q = Queue(q.made, await t.three.in_sync(2))
        assert not await (await q.worker()).drain()
        assert payloads(await letters(*t.three.brokers.values())) == [(0, b"x"), (1, b"x")]
        assert await q.start_offset() == 2


def test_a_leader_whose_view_lacks_the_setting_drops_no_waiting_record(tmp_path, monkeypatch):
    async def unavailable(*_):
        raise Unavailable("no response")

    async def scenario():
        async with queue(tmp_path) as q:
            worker = await configured_worker(q, None)
            await q.produce(1)
            await reject_all(worker)
            with monkeypatch.context() as outage:
                outage.setattr(q.made.store, "list", unavailable)
                stale = await q.made.store.get(model.CLUSTER_STATE, q.broker.view.state.name)
                stale["spec"]["groupConfigs"], stale["metadata"]["resourceVersion"] = {}, "1"
                q.broker.view.apply(model.CLUSTER_STATE, Event(EventType.MODIFIED, stale))
                await until(lambda: "cluster store" in "".join(problems(q.broker)))
            await q.made.create_topic(TARGET, config=CONSENT)
            await until(lambda: not problems(q.broker))
            assert payloads(await letters(q.broker)) == [(0, b"x")]

    run_on_virtual_time(scenario())


@pytest.mark.parametrize("kind", [REJECT, RELEASE])
def test_a_leader_whose_watch_has_missed_the_setting_writes_the_letter(tmp_path, kind):
    async def scenario():
        async with queue(tmp_path, group_share_delivery_count_limit="2") as q:
            worker = await configured_worker(q)
            await q.produce(1)
            await worker.fetch(max_wait=1000)
            await worker.fetch(Ack(0, 0, RELEASE), max_wait=1000)
            stale = await q.made.store.get(model.CLUSTER_STATE, q.broker.view.state.name)
            stale["spec"]["groupConfigs"], stale["metadata"]["resourceVersion"] = {}, "1"
            q.broker.view.apply(model.CLUSTER_STATE, Event(EventType.MODIFIED, stale))
            assert await worker.acknowledge(Ack(0, 0, kind)) is NONE
            assert payloads(await letters(q.broker)) == [(0, b"x")]
            assert failed_in_share_groups(q.broker) == [ShareFailure("g", TOPIC, dropped=0, dead_letters=1)]

    run_on_virtual_time(scenario())


def test_a_lagging_watch_costs_letters_only_until_the_next_refresh(tmp_path):
    async def scenario():
        async with queue(tmp_path) as q:
            worker = await configured_worker(q)
            for wait_s, letter_count in ((0, 1), (20, 1), (10, 2)):
                await asyncio.sleep(wait_s)
                await q.produce(1)
                stale = await q.made.store.get(model.CLUSTER_STATE, q.broker.view.state.name)
                stale["spec"]["groupConfigs"], stale["metadata"]["resourceVersion"] = {}, "1"
                q.broker.view.apply(model.CLUSTER_STATE, Event(EventType.MODIFIED, stale))
                await reject_all(worker)
                assert len(await letters(q.broker)) == letter_count

    run_on_virtual_time(scenario())


def test_failures_without_letters_rarely_read_the_store_and_do_not_need_it(tmp_path, monkeypatch):
    async def scenario():
        refreshes = []

        async def hang(kind):
            refreshes.append(kind)
            await asyncio.sleep(3600)

        async with queue(tmp_path) as q:
            monkeypatch.setattr(q.broker.view, "refresh", hang)
            worker = await q.worker()
            for _ in range(10):
                await q.produce(1)
                await reject_all(worker)
            assert (await q.start_offset(), len(refreshes)) == (10, 1)

    run_on_virtual_time(scenario())


async def test_a_store_from_before_the_setting_drops_no_waiting_record(tmp_path):
    async with site_with_topic(tmp_path) as place:
        q = await at_leader(place.three)
        backup = await place.snapshot()
        await reject_all(await configured_worker(q, None))
        place.server.restore(backup, bump=True)
        await place.recovered()
        await q.made.create_topic(TARGET, config=CONSENT)
        assert not await (await Queue(q.made, await place.three.in_sync(3)).worker()).drain()
        assert payloads(await letters(*place.three.brokers.values())) == [(0, b"old")]


@pytest.mark.parametrize(("group_count", "partitions", "wait_s"), [(1, 8, 0), (8, 1, 25)])
def test_a_hanging_target_does_not_delay_other_groups(tmp_path, monkeypatch, group_count, partitions, wait_s):
    async def reject(q, group, target):
        worker = await q.worker(group)
        worker.member.group = group
        assert await alter(worker.client, {DEAD_LETTER_TOPIC: target}, group) is NONE
        for key in q.keys:
            await q.store.initialize(key._replace(group_id=group), 1, 0)
        assert acquired(await worker.fetch(max_wait=1000))
        await worker.member.acknowledge(worker.client, {name: [Ack(0, 0, REJECT)] for name in q.partitions})

    async def scenario():
        async with queue(tmp_path, partitions=partitions) as q:
            await patch_spec(q.made.store, model.TOPIC, TOPIC, "config", points.KEEP)
            for name in (TARGET, "dlq.hanging"):
                await q.made.create_topic(name, config=CONSENT)
                await leads(q.broker, name)
            producer = q.broker.share_delivery.env.producer
            append = producer._append

            async def append_or_hang(partition, data):
                return await (append(partition, data) if partition.topic == TARGET else asyncio.Future())

            monkeypatch.setattr(producer, "_append", append_or_hang)
            for index in range(partitions):
                await q.produce(1, index=index)
            for number in range(group_count):
                await reject(q, f"blocked-{number}", "dlq.hanging")
            await asyncio.sleep(wait_s)
            await reject(q, "healthy", TARGET)
            await asyncio.sleep(1)
            assert len(letters_in(q.broker.partition(TARGET, 0))) == partitions

    run_on_virtual_time(scenario())


async def test_a_stalled_partition_does_not_delay_other_writes_to_its_leader(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        await three.made.create_topic(TARGET, 3)
        leader = await three.in_sync(3)
        await asyncio.sleep(1)
        index = next(index for index in range(3) if leader.replicas.find(TARGET, index))
        sender, follower = (broker for broker in three.brokers.values() if broker is not leader)
        await three.crash(follower.config.broker_id, seen=False)
        producer, topics = sender.open_share_delivery().env.producer, sender.view.topics
        stalled = asyncio.create_task(producer.produce(topics[TOPIC].topic_id, 0, batch(b"x")))
        await asyncio.sleep(0.1)
        await producer.produce(topics[TARGET].topic_id, index, batch(b"x"))
        assert stalled.cancel()


@pytest.mark.parametrize("compression", ["producer", "gzip"])
def test_deleted_and_large_records_get_no_value_and_a_batch_is_decoded_once(
    tmp_path, monkeypatch, compression
):
    decoded = []
    monkeypatch.setattr(
        letter_format, "iter_records", lambda data: decoded.append(data) or iter_records(data)
    )

    async def scenario():
        async with queue(tmp_path) as q:
            worker = await configured_worker(q, None)
            values = [random.Random(size).randbytes(size) for size in (1, 2000, 1500, 1501)]
            records = [Record(timestamp=q.broker.clock.now_ms(), value=value) for value in values]
            await write(worker.client, build_batch(records, compression=Compression.GZIP))
            await reject_all(worker)
            await q.broker.partition(TOPIC, 0).delete_records(1)
            await q.made.create_topic(
                TARGET, config=CONSENT | {"max.message.bytes": "2000", "compression.type": compression}
            )
            written = await letters(q.broker)
            assert payloads(written) == [(0, None), (1, None), (2, values[2]), (3, values[3])]
            assert "no longer in the log" in written[0].message
            assert "too large" in written[1].message
            assert len(decoded) == 1

    run_on_virtual_time(scenario())


async def test_compaction_removes_the_payload_and_earlier_gaps_get_no_letter(tmp_path):
    async with table(tmp_path, MemoryStore()) as t:
        await t.put(b"a", b"never delivered")
        await t.put(b"a", b"replaced")
        await t.put(b"b", b"kept")
        await t.clean()
        q = await at_leader(t.three)
        await reject_all(await configured_worker(q, None))
        await t.put(b"a", b"new")
        await t.clean()
        await q.made.create_topic(TARGET, config=CONSENT)
        assert payloads(await letters(*t.three.brokers.values()))[:2] == [(1, None), (2, b"kept")]


@pytest.mark.parametrize("copies", ["true", "false"])
async def test_a_gap_inside_a_batch_gets_no_letter_although_no_worker_reports_it(tmp_path, copies):
    async with table(tmp_path, MemoryStore(), group_share_delivery_count_limit="2") as t:
        await t.put_batch(b"a", b"b", b"a", b"c", b"a")
        await t.clean()
        q = await at_leader(t.three)
        worker = await configured_worker(q, settings=SETTINGS | {DEAD_LETTER_COPY: copies})
        while acquired(await worker.fetch(max_wait=2000)):
            await worker.client.close()
            await asyncio.sleep(0.1)  # a member that returns before the close arrives keeps its locks
            worker = await q.worker()
        written = await letters(*t.three.brokers.values())
        assert [letter.offset for letter in written if letter.offset < 5] == [1, 3, 4]
        assert await q.start_offset() == t.leader.high_watermark


@pytest.mark.parametrize(("isolation", "offsets"), [("read_committed", [2]), ("read_uncommitted", [0, 2])])
async def test_markers_get_no_letter_and_aborted_records_only_if_uncommitted(tmp_path, isolation, offsets):
    async with table(tmp_path, MemoryStore(), {}) as t:
        for committed in (False, True):
            await t.put(b"k", b"job", producer_id=1)
            await t.end_transaction(1, committed=committed)
        q = await at_leader(t.three)
        await q.configure(isolation_level=isolation)
        await reject_all(await configured_worker(q))
        assert payloads(await letters(*t.three.brokers.values())) == [(offset, b"job") for offset in offsets]


async def test_a_bucket_outage_delays_letters_and_loses_no_payload(tmp_path):
    bucket = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=bucket, log_retention_check_interval_ms="1000") as three:
        await tiered_trio.started(three)
        await tiered_trio.write(three, 0, 3)
        q = await at_leader(three)
        await reject_all(await configured_worker(q, None))
        await tiered_trio.write(three, 3, 30)
        await tiered_trio.tiered(three, 20)
        bucket.plan = tiered_trio.Away()
        await q.made.create_topic(TARGET, config=CONSENT | {"remote.storage.enable": "false"})
        await until(lambda: "the bucket does not return offset 0" in "".join(problems(q.broker)))
        assert await q.start_offset() == 0
        bucket.plan = None
        await until(lambda: not problems(q.broker))
        assert payloads(await letters(*three.brokers.values())) == list(enumerate(tiered_trio.texts(0, 3)))


async def test_the_setting_of_the_source_prevents_loops_and_headers_do_not(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q)
        requeued = Record(
            timestamp=q.broker.clock.now_ms(), value=b"x", headers=(("__dlq.errors.topic", b"t"),)
        )
        await write(worker.client, build_batch([requeued]))
        await reject_all(worker)
        await patch_spec(q.made.store, model.TOPIC, TOPIC, "config", CONSENT)
        await asyncio.sleep(1)
        await q.produce(1)
        await reject_all(worker)
        assert (payloads(await letters(q.broker)), await q.start_offset()) == ([(0, b"x")], 2)


async def test_unsuitable_targets_and_the_stored_principal_cannot_be_set(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q, CONSENT | {"cleanup.policy": "compact"})
        for name in (TARGET, "failed", "__consumer_offsets", "dlq.a b"):
            assert await alter(worker.client, {DEAD_LETTER_TOPIC: name}) is ErrorCode.INVALID_CONFIG
        assert await alter(worker.client, {PRINCIPAL: "User:admin"}) is ErrorCode.INVALID_CONFIG
        assert await alter(worker.client, {PRINCIPAL: None}) is NONE
        assert q.broker.view.state.group_configs["g"][PRINCIPAL] == "User:ANONYMOUS"


async def test_kafka_admin_none_forbids_changes_and_keeps_the_letters(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q)
        await patch_spec(q.made.store, model.CLUSTER, "test", "kafkaAdmin", "None")
        await asyncio.sleep(1)
        for name in ("dlq.other", None):
            assert await alter(worker.client, {DEAD_LETTER_TOPIC: name}) is ErrorCode.POLICY_VIOLATION
        await q.produce(1)
        await reject_all(worker)
        assert payloads(await letters(q.broker)) == [(0, b"x")]


async def test_a_mirror_copies_letters_and_the_consent_but_no_group_settings(tmp_path):
    async with pair(tmp_path) as both:
        await both.source.create(TARGET, 1, CONSENT)
        await both.source.produce(TARGET, b"letter")
        assert await alter(await both.source.made.connect(both.source.broker), SETTINGS, "shop.g") is NONE
        selectors = (Selector(TARGET),)
        await both.start(replace(SPEC, topics=selectors, promote=selectors))
        await both.until(lambda status: status.promoted)
        assert await both.target.offset(TARGET) == 1
        assert CONSENT.items() <= (await both.target.settings(TARGET)).items()
        assert not both.target.broker.view.state.group_configs


def test_a_point_has_the_letter_of_each_archived_record_and_newest_may_not(tmp_path):
    async def restore(cluster, bucket, recovery_target):
        """Return the group's start offset and the letters' values."""
        offsets = {}

        async def read_start_offsets(broker, client):
            await until(broker.share_coordinator.active_slots)
            offsets.update(await start_offsets(client, "g"))

        restored = await cluster.restore(bucket, recovery_target, inspect=read_start_offsets)
        return offsets[TOPIC, 0], restored.values(TARGET)

    async def scenario():
        async with points.source(tmp_path) as cluster:
            await cluster.create(TOPIC)
            await cluster.create(TARGET, config=CONSENT)
            await cluster.write(TOPIC, b"0", b"1")
            client = await cluster.three.made.connect(await coordinator(cluster.three, "g"))
            assert await alter(client, SETTINGS | {"share.auto.offset.reset": "earliest"}) is NONE
            worker = await Queue(cluster.three.made, cluster.three.leader()).worker()
            await worker.member.join(client)
            await eventually(lambda: worker.fetch(max_wait=500), acquired)
            assert await worker.acknowledge(Ack(0, 0, REJECT)) is NONE
            await asyncio.sleep(1)
            await cluster.take_point()
            cluster.faulty.plan = points.Failing(TARGET)
            assert await worker.acknowledge(Ack(1, 1, REJECT)) is NONE
            await asyncio.sleep(1)
            for broker in cluster.three.brokers.values():
                await broker.keeper.snapshots.write_all()
            buckets = cluster.lose(), cluster.lose()
            assert await restore(cluster, buckets[0], "Point") == (1, [b"0"])
            assert await restore(cluster, buckets[1], "Newest") == (2, [b"0"])

    run_on_virtual_time(scenario())


def test_brokers_that_skip_the_tagged_field_read_archiving_as_available():
    # One batch: first offset, last offset, state 0, delivery count, and the empty tagged field 10000.
    stored = bytes.fromhex("02 0000000000000005 0000000000000006 00 0002 01904e00")
    batches = ((5, 6, DeliveryState.ARCHIVING, 2),)
    assert encode_batches(batches) == stored
    assert read_batches(stored, 0) == (batches, len(stored))


def test_a_restored_cluster_writes_the_letters_that_were_due(tmp_path):
    async def start(place, phase):
        await place.made.create_topic(TOPIC)
        await place.reaches(phase)
        broker = await place.start_broker()
        await leads(broker, TOPIC)
        await coordinates(broker, 3)
        return broker, await place.made.connect(broker)

    async def scenario():
        bucket = MemoryStore()
        async with site(tmp_path, bucket) as place:
            broker, client = await start(place, "Skipped")
            assert await alter(client, SETTINGS) is NONE
            await write(client, batch(b"job"))
            await reject_first(client, "g", TOPIC)
            await request_flush(place.store, "test", "before the loss")
            await until(
                lambda: (record := broker.keeper.record.stored) is not None and record.flush is not None
            )
        async with site(tmp_path, bucket) as place:
            broker, client = await start(place, "Completed")
            await place.made.create_topic(TARGET, config=CONSENT)
            member = ShareMember("m")
            await member.join(client)
            assert not acquired(await member.fetch(client, max_wait=3000))
            assert payloads(await letters(broker)) == [(0, b"job")]

    run_on_virtual_time(scenario())


async def reject_first(client, group, topic):
    """Reset a group to offset 0, and reject that record as a member."""
    member = ShareMember("m", group=group, topics=[topic])
    await member.join(client)
    await member.leave(client)
    await alter_offsets(client, {(topic, 0): 0}, group)
    await member.join(client)
    await eventually(lambda: member.fetch(client, max_wait=500), acquired)
    await member.close_session(client, {member.partitions[0]: [Ack(0, 0, REJECT)]})
    await member.leave(client)


def test_letters_have_the_permissions_of_the_user_who_configured_them(tmp_path):
    group, source, target = "shop.g", "shop.t", "shop.dlq.t"
    settings = SETTINGS | {DEAD_LETTER_TOPIC: target}

    async def scenario():
        async with tenant_site(tmp_path, "shop") as place:

            async def grant(*entries):
                rules = acls(("group", group, "AlterConfigs"), *entries)
                place.user("shop", "admin", serviceAccountName="admin", authorization=rules)
                await place.settle()

            place.user("shop")
            place.topic("shop", source)
            place.topic("shop", target, config=CONSENT)
            await grant()
            worker, admin = await place.client(account("shop")), await place.client(account("shop", "admin"))
            assert await alter(worker, {DEAD_LETTER_TOPIC: target}, group) is NONE
            for name, value in settings.items():
                assert await alter(admin, {name: value}, group) is ErrorCode.TOPIC_AUTHORIZATION_FAILED
            await grant(("topic", "shop.dlq.other", "Write"))
            for name in (None, "", "shop.dlq.other"):
                assert (
                    await alter(admin, {DEAD_LETTER_TOPIC: name}, group)
                    is ErrorCode.TOPIC_AUTHORIZATION_FAILED
                )
            resource = {"resource_type": GROUP_RESOURCE, "resource_name": group, "configs": []}
            replaced = await admin.ask(
                ApiKey.ALTER_CONFIGS, 2, {"resources": [resource], "validate_only": False}
            )
            assert replaced.responses[0].error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
            await grant(("topic", target, "Write"))
            assert await alter(admin, {DEAD_LETTER_COPY: "true"}, group) is NONE
            assert await alter(worker, {"share.delivery.count.limit": "3"}, group) is NONE
            await write(worker, batch(b"job"), source)
            await reject_first(worker, group, source)
            assert payloads(await letters(place.node, topic=target)) == [(0, None)]
            await grant()
            await reject_first(worker, group, source)
            await until(lambda: "lacks Write" in "".join(problems(place.node)))
            await grant(("topic", target, "Write"), ("topic", source, "Read"))
            assert payloads(await letters(place.node, topic=target)) == [(0, None), (0, b"job")]

    run_on_virtual_time(scenario())


async def test_letters_stay_within_their_tenant_and_copy_nothing_from_a_shared_topic(tmp_path):
    async with tenant_site(tmp_path, "shop", "bank") as place:
        place.user("shop")
        place.user("bank")
        place.topic("bank", "bank.t", sharedWith=["shop"])
        place.topic("shop", "shop.dlq.t", config=CONSENT)
        await place.settle()
        shop, super_user = await place.client(account("shop")), await place.client("admin")
        for group, name in (("shop.g", "bank.dlq.t"), ("shop.g", "dlq.t"), ("g", "shop.dlq.t")):
            assert await alter(super_user, {DEAD_LETTER_TOPIC: name}, group) is ErrorCode.INVALID_CONFIG
        assert await alter(shop, SETTINGS | {DEAD_LETTER_TOPIC: "shop.dlq.t"}, "shop.g") is NONE
        await write(await place.client(account("bank")), batch(b"job"), "bank.t")
        await reject_first(shop, "shop.g", "bank.t")
        (letter,) = await letters(place.node, topic="shop.dlq.t")
        assert (letter.value, "another owner" in letter.message) == (None, True)


async def test_the_largest_letter_fits_into_a_request_to_another_broker(tmp_path):
    async with trio(tmp_path) as three:
        large = {"max.message.bytes": str(2 * MAX_LETTER_BYTES)}
        await three.made.create_topic(TOPIC, config=large)
        await three.in_sync(1)
        q = await at_leader(three)
        worker = await configured_worker(q, CONSENT | large)
        assert q.broker.replicas.find(TARGET, 0) is None
        builder = letter_format.LetterBuilder(
            "g", TOPIC, q.keys[0].topic_id, 0, 0, 5, 0, MAX_LETTER_BYTES, lambda: None
        )
        empty_letter = builder._largest_letter(Record(offset=0), 1)
        size = MAX_LETTER_BYTES - HEADER_SIZE - letter_format.encoded_size(empty_letter)
        await q.produce(1, value=bytes(size))
        await reject_all(worker)
        assert [len(letter.value) for letter in await letters(*three.brokers.values())] == [size]


def test_records_that_are_lost_while_a_letter_is_blocked_count_once(tmp_path):
    async def lost(q):
        """Return the sum of the coordinator's part and the leader's part."""
        overtaken = max(0, q.broker.partition(TOPIC, 0).log_start_offset - await q.start_offset())
        return overtaken + q.broker.share_losses().get("g", {}).get((TOPIC, 0), 0)

    async def scenario():
        async with queue(tmp_path) as q:
            worker = await configured_worker(q, None)
            await q.produce(1)
            await reject_all(worker)
            await q.produce(10, 5)
            await q.broker.partition(TOPIC, 0).delete_records(11)
            assert len(await worker.drain()) == 5
            assert await lost(q) == 11
            await q.made.create_topic(TARGET, config=CONSENT)
            assert len(await letters(q.broker)) == 1
            assert await lost(q) == 10

    run_on_virtual_time(scenario())


async def test_the_leader_counts_the_dead_letters_of_each_group(tmp_path):
    async with queue(tmp_path) as q:
        worker = await configured_worker(q)
        await q.produce(3)
        await reject_all(worker)
        await until(lambda: failed_in_share_groups(q.broker) == [ShareFailure("g", TOPIC, 0, 3)])
        nothing = {
            SHARE_LOST_KEY: {},
            SHARE_DROPPED_KEY: {},
            SHARE_DEAD_LETTERS_KEY: {},
            SHARE_REJECTED_KEY: {},
        }
        assert share_group_counts(q.broker, ["g", "other"]) == {
            "g": nothing | {SHARE_DEAD_LETTERS_KEY: {(TOPIC, 0): 3}},
            "other": nothing,
        }
