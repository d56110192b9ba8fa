"""ShareFetch and ShareAcknowledge on one broker: sessions, locks, long polls, failed writes, ACLs and limits."""

import asyncio
import logging
import re
from unittest import mock

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import row
from tests.harness.brokers.trio import TOPIC
from tests.harness.replica import transactional
from tests.harness.share.share_client import (
    ACCEPT,
    CLOSE,
    RECORD_LIMIT,
    REJECT,
    RELEASE,
    RENEW,
    Ack,
    ack_errors,
    acquired,
    delivered,
    rows,
)
from tests.harness.share.share_queue import GROUP, queue
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.share_delivery import operation, sessions
from strandline_broker.share.coordinator.operations import READ, WRITE
from strandline_broker.share.state import UNSET, DeliveryState, StateBatch
from strandline_broker.share_delivery import cache
from strandline_broker.share_delivery.leader import VERIFY_INTERVAL_S
from strandline_cluster import model
from strandline_cluster.access.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.model.cluster import STANDARD_AUTHORIZER
from strandline_protocol import primitives, schema
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import MAGIC_OFFSET, iter_batches
from strandline_protocol.errors import ErrorCode

NONE, UNAVAILABLE = ErrorCode.NONE, ErrorCode.COORDINATOR_NOT_AVAILABLE
SHORT_LOCKS = {"group_share_record_lock_duration_ms": "2000"}


def on_queue(**options):
    """Make a test from a coroutine function that takes a `Queue`."""

    def decorate(scenario):
        def test(tmp_path):
            async def with_queue():
                async with queue(tmp_path, **options) as one:
                    await scenario(one)

            run_on_virtual_time(with_queue())

        return test

    return decorate


@on_queue()
async def test_members_share_a_partition_and_acknowledge_single_records(q):
    await q.produce(3, 3, 3)
    a, b = await q.worker("a"), await q.worker("b", version=1)
    first = await a.fetch(max_records=4)
    assert (acquired(first), first.acquisition_lock_timeout.total_seconds()) == ([(0, 5, 1)], 30)
    assert [header.base_offset for _, header in iter_batches(row(first).records)] == [0, 3]
    assert acquired(await b.fetch()) == [(6, 8, 1)]
    assert await b.acknowledge(Ack(5, 6)) is ErrorCode.INVALID_RECORD_STATE
    assert await b.acknowledge(Ack(6, 9)) is ErrorCode.INVALID_REQUEST
    again = await a.fetch(Ack(0, 5, [ACCEPT, RELEASE, REJECT, ACCEPT, ACCEPT, RELEASE]))
    assert (ack_errors(again), acquired(again)) == ([NONE], [(1, 1, 2), (5, 5, 2)])
    assert [delivery.offset for delivery in delivered(again)] == [1, 5]
    state = q.store.state(q.keys[0])
    assert (state.start_offset, state.delivery_complete_count) == (1, 3)
    assert [await a.acknowledge(Ack(1, 1), Ack(5, 5)), await b.acknowledge(Ack(6, 8))] == [NONE, NONE]
    assert await q.start_offset() == 9
    assert q.broker.share_delivery.counters.acknowledged == [0, 8, 2, 1, 0]


@on_queue()
async def test_limits_on_records_and_bytes(q):
    await q.produce(5, 5, 5, 5, value=b"x" * 3000)
    a = await q.worker()
    assert acquired(await a.fetch(max_records=2, share_acquire_mode=RECORD_LIMIT)) == [(0, 1, 1)]
    assert acquired(await a.fetch(max_bytes=1)) == [(2, 4, 1)], "the first batch is sent whatever its size"
    assert acquired(await a.fetch(max_bytes=40_000, batch_size=5)) == [(5, 9, 1), (10, 14, 1)]
    assert acquired(await a.fetch(max_records=0, max_wait=60_000)) == []


@on_queue()
async def test_errors_of_requests_and_of_partitions_are_counted(q):
    await q.produce(1)
    a = await q.worker()
    await a.fetch(share_session_epoch=1)
    assert acquired(await a.fetch()) == [(0, 0, 1)]
    assert await a.acknowledge(Ack(0, 0)) is NONE
    await a.acknowledge(Ack(5, 6))
    counts = q.broker.error_counts()
    assert counts[ApiKey.SHARE_FETCH, ErrorCode.SHARE_SESSION_NOT_FOUND] == 1
    acknowledged = {code: count for (api, code), count in counts.items() if api is ApiKey.SHARE_ACKNOWLEDGE}
    assert acknowledged == {ErrorCode.INVALID_RECORD_STATE: 1}


@on_queue(group_share_max_share_sessions="1")
async def test_session_errors(q):
    a, b = await q.worker("a"), await q.worker("b")
    assert (await a.fetch(share_session_epoch=1)).error_code is ErrorCode.SHARE_SESSION_NOT_FOUND
    assert (await a.fetch(Ack(0, 0))).error_code is ErrorCode.INVALID_REQUEST
    assert (await a.fetch(member_id="")).error_code is ErrorCode.INVALID_REQUEST
    assert (await a.fetch(is_renew_ack=True)).error_code is ErrorCode.INVALID_REQUEST
    assert (await a.member.acknowledge(a.client, {})).error_code is ErrorCode.INVALID_SHARE_SESSION_EPOCH
    assert list(rows(await a.fetch())) == q.partitions
    assert rows(await a.fetch()) == {}, "an incremental response omits unchanged partitions"
    assert (await a.fetch(share_session_epoch=7)).error_code is ErrorCode.INVALID_SHARE_SESSION_EPOCH
    began = now()
    assert (await b.fetch(max_wait=500)).error_code is ErrorCode.SHARE_SESSION_LIMIT_REACHED
    assert now() - began >= 0.5
    assert (await a.fetch(share_session_epoch=CLOSE)).error_code is NONE
    assert (await b.fetch()).error_code is NONE


@on_queue()
async def test_the_end_of_a_session_releases_records_but_forgetting_and_reopening_do_not(q):
    await q.produce(4)
    a, b, c = [await q.worker(name) for name in "abc"]
    assert acquired(await a.fetch()) == [(0, 3, 1)]
    await a.member.fetch(a.client, [], forget=q.partitions)
    assert await a.acknowledge(Ack(0, 0)) is NONE
    assert acquired(await a.fetch(share_session_epoch=0)) == []
    waiting = await b.park()
    assert ack_errors(await a.member.close_session(a.client, {q.partitions[0]: [Ack(1, 1)]})) == [NONE]
    assert acquired(await waiting) == [(2, 3, 2)]
    waiting = await c.park()
    b.client.abort()
    assert acquired(await waiting) == [(2, 3, 3)]
    c.client.abort()
    service = q.broker.share_delivery
    await until(lambda: (len(service.sessions), len(service.partitions), service.waiting) == (0, 0, {}))
    assert not q.broker.partition(TOPIC, 0).fetch_waiters


@on_queue()
async def test_a_record_that_crashes_its_worker_reaches_the_delivery_limit_alone(q):
    await q.produce(4)
    poison, counts, accepted = 1, [], set()
    for number in range(8):
        worker = await q.worker(f"m{number}")
        while records := delivered(await worker.fetch(max_wait=1000)):
            if fatal := [record for record in records if record.offset == poison]:
                counts.append(fatal[0][2])
                break
            assert await worker.acknowledge(*(Ack(r.offset, r.offset) for r in records)) is NONE
            accepted.update(record.offset for record in records)
        worker.client.abort()
        await until(lambda: not q.broker.share_delivery.partitions)  # the next worker loads the stored counts
    assert (counts, accepted, await q.start_offset()) == ([1, 2, 3, 4, 5], {0, 2, 3}, 4)


def test_a_session_ends_only_with_the_connection_that_fetches_and_logs_why(tmp_path, caplog):
    async def scenario():
        async with queue(tmp_path) as q:
            await q.produce(3)
            a, other = await q.worker(), await q.made.connect(q.broker)
            await a.fetch()
            response = await a.member.acknowledge(
                other, {q.partitions[0]: [Ack(0, 0)]}, share_session_epoch=1
            )
            assert ack_errors(response) == [NONE]
            other.abort()
            await asyncio.sleep(1)
            first, a.client = a.client, await q.made.connect(q.broker)
            assert ack_errors(await a.fetch(Ack(1, 1), share_session_epoch=2)) == [NONE]
            first.abort()
            await asyncio.sleep(1)
            assert "session of member" not in caplog.text
            a.client.abort()
            await until(lambda: not q.broker.share_delivery.sessions)
            a.client = await q.made.connect(q.broker)
            assert (await a.fetch(share_session_epoch=3)).error_code is ErrorCode.SHARE_SESSION_NOT_FOUND

    caplog.set_level(logging.INFO, "strandline_broker.api.share_delivery")
    run_on_virtual_time(scenario())
    assert re.search(
        "the session of member 'a' ends, because .* was closed; 1 records are released", caplog.text
    )
    assert "member 'a' uses a session that does not exist" in caplog.text


@on_queue()
async def test_group_configs_change_the_limits_of_a_loaded_share_partition(q):
    await q.configure(partition_max_record_locks="100")
    await q.produce(100, 100)
    a, b = await q.worker("a"), await q.worker("b")
    assert acquired(await a.fetch()) == [(0, 99, 1)]
    assert await a.acknowledge(Ack(0, 99, RENEW)) is NONE
    waiting = await b.park()
    await q.configure(
        partition_max_record_locks="200", delivery_count_limit="2", renew_acknowledge_enable="false"
    )
    assert acquired(await asyncio.wait_for(waiting, 1)) == [(100, 199, 1)]
    assert await a.acknowledge(Ack(0, 99, RENEW)) is ErrorCode.INVALID_RECORD_STATE
    assert await a.acknowledge(Ack(0, 99, RELEASE)) is NONE
    assert acquired(await a.fetch()) == [(0, 0, 2)], "the last attempt has one record"
    assert await a.acknowledge(Ack(0, 0, RELEASE)) is NONE
    assert await q.start_offset() == 1


@on_queue(**SHORT_LOCKS, group_share_delivery_count_limit="2")
async def test_locks_expire_unless_renewed_and_the_last_expiry_archives(q):
    await q.produce(2)
    a, b = await q.worker("a"), await q.worker("b")
    assert acquired(await a.fetch()) == [(0, 1, 1)]
    waiting = await b.park()
    await asyncio.sleep(1.5)
    assert ack_errors(await a.fetch(Ack(1, 1, RENEW))) == [NONE]
    assert acquired(await waiting) == [(0, 0, 2)]
    assert await a.acknowledge(Ack(0, 0)) is ErrorCode.INVALID_RECORD_STATE
    assert await a.acknowledge(Ack(1, 1)) is NONE
    assert acquired(await a.fetch(max_wait=3000)) == []
    assert await q.start_offset() == 2
    counters = q.broker.share_delivery.counters
    assert (counters.lock_expiries, counters.archived_at_limit) == (2, 1)


def test_records_that_reach_the_delivery_limit_are_logged(tmp_path, caplog):
    async def scenario():
        async with queue(tmp_path, group_share_delivery_count_limit="2") as q:
            await q.produce(3)
            a = await q.worker()
            for last in (2, 0):
                await a.fetch()
                assert "delivery limit" not in caplog.text
                assert await a.acknowledge(Ack(0, last, RELEASE)) is NONE

    run_on_virtual_time(scenario())
    assert (
        "share group 'g' drops offsets 0 to 0 of t-0, because they reached the delivery limit" in caplog.text
    )


@on_queue()
async def test_acquisitions_leave_no_timers_behind(q):
    await q.produce(200)
    a, loop, timers = await q.worker(), asyncio.get_running_loop(), []
    call_at = loop.call_at

    def recording(when, callback, *arguments, **options):
        handle = call_at(when, callback, *arguments, **options)
        if "delivery" in getattr(callback, "__module__", ""):
            timers.append(handle)
        return handle

    loop.call_at = recording
    for offset in range(50):
        await a.fetch(max_records=1, share_acquire_mode=RECORD_LIMIT)
        await a.acknowledge(Ack(offset, offset))
    assert 1 <= sum(timer.when() > now() and not timer.cancelled() for timer in timers) <= 2
    await a.member.close_session(a.client)
    assert all(timer.when() <= now() or timer.cancelled() for timer in timers)


@on_queue(group_share_partition_max_record_locks="100")
async def test_waiting_members_are_served_in_order_when_records_arrive_or_the_window_opens(q):
    a, b, c = [await q.worker(name) for name in "abc"]
    waiting = [await worker.park(max_records=50) for worker in (b, a, c)]
    await q.produce(50)
    assert acquired(await waiting[0]) == [(0, 49, 1)]
    await q.produce(50, 50, 50)
    assert acquired(await waiting[1]) == [(50, 99, 1)]
    assert await a.acknowledge(Ack(50, 99)) is NONE
    assert not waiting[2].done(), "the window starts at the oldest unfinished record"
    assert acquired(await b.fetch(Ack(0, 49), max_records=50)) == [(150, 199, 1)]
    assert acquired(await waiting[2]) == [(100, 149, 1)]


@on_queue(partitions=3)
async def test_a_session_takes_its_partitions_in_turn(q):
    for index in range(3):
        await q.produce(1, 1, 1, index=index)
    a = await q.worker()
    await a.fetch(max_records=1)
    turns = [next(iter(rows(await a.fetch(max_records=1))))[1] for _ in range(6)]
    assert sorted(turns[:3]) == [0, 1, 2]
    assert turns[:3] == turns[3:]


@on_queue()
async def test_a_fetch_waits_for_min_bytes_until_its_deadline(q):
    a = await q.worker()
    await q.produce(1)
    waiting = await a.park(min_bytes=1000)
    await q.produce(1, value=b"x" * 1000)
    assert acquired(await asyncio.wait_for(waiting, 1)) == [(0, 1, 1)]
    await q.produce(1)
    began = now()
    assert acquired(await a.fetch(min_bytes=1000, max_wait=700)) == [(2, 2, 1)]
    assert now() - began >= 0.7


@on_queue()
async def test_an_acknowledgement_is_confirmed_and_a_release_is_delivered_only_after_the_commit(q):
    await q.produce(2)
    a, b = await q.worker("a"), await q.worker("b")
    await a.fetch()
    waiting = await b.park()
    q.store.hold(WRITE)
    acknowledging = asyncio.create_task(a.acknowledge(Ack(0, 1, [ACCEPT, RELEASE])))
    await asyncio.sleep(2)
    assert (acknowledging.done(), waiting.done()) == (False, False)
    q.store.release()
    assert (await acknowledging, acquired(await waiting)) == (NONE, [(1, 1, 2)])


@pytest.mark.parametrize("applied", [False, True])
async def test_a_failed_write_is_repeated_and_keeps_the_delivery_count(tmp_path, applied):
    async with queue(tmp_path) as q:
        await q.produce(2)
        a, acks = await q.worker(), Ack(0, 1, [RELEASE, ACCEPT])
        await a.fetch()
        await q.produce(1)
        for _ in range(1000):
            q.store.fail_next(UNAVAILABLE, applied=applied)
        response = await a.fetch(acks)
        assert (ack_errors(response), acquired(response)) == ([UNAVAILABLE], [])
        assert row(response).error_code is ErrorCode.OFFSET_NOT_AVAILABLE
        assert await a.acknowledge(acks) is UNAVAILABLE, "the member may retry"
        assert await a.acknowledge(Ack(1, 1, RELEASE)) is ErrorCode.INVALID_RECORD_STATE
        q.store._failures.clear()
        assert acquired(await a.fetch(max_wait=2000)) == [(0, 0, 2), (2, 2, 1)]
        assert list(q.store.state(q.keys[0]).batches) == [
            StateBatch(0, 0, DeliveryState.AVAILABLE, 1),
            StateBatch(1, 1, DeliveryState.ACKNOWLEDGED, 1),
        ]


@on_queue(start_offset=UNSET)
async def test_a_fetch_is_not_empty_before_the_start_offset_is_stored_and_it_always_returns(q):
    await q.configure(auto_offset_reset="latest")
    await q.produce(3)
    a = await q.worker()
    for api in (READ, WRITE):
        q.store.release()
        q.store.hold(api)
        assert row(await a.fetch()).error_code is ErrorCode.OFFSET_NOT_AVAILABLE
    q.store.release()
    assert acquired(await a.fetch()) == []
    assert await q.start_offset() == 3
    await q.produce(1)
    assert acquired(await a.fetch()) == [(3, 3, 1)]


@on_queue()
async def test_a_fenced_leader_delivers_nothing_that_its_successor_may_have_confirmed(q):
    await q.produce(1, 1)
    a = await q.worker()
    assert acquired(await a.fetch(max_records=1)) == [(0, 0, 1)]
    await q.store.read(q.keys[0], 7)
    await asyncio.sleep(0.5)
    assert (row(response := await a.fetch()).error_code, acquired(response)) == (
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        [],
    )
    assert await a.acknowledge(Ack(0, 0)) is ErrorCode.INVALID_RECORD_STATE


@on_queue()
async def test_a_leader_confirms_nothing_while_its_predecessor_may_deliver(q):
    await q.produce(1)
    a, began = await q.worker(), now()
    assert acquired(await a.fetch()) == [(0, 0, 1)]
    assert now() - began < 0.5
    assert await a.acknowledge(Ack(0, 0)) is NONE
    assert now() - began >= 0.5


@on_queue(start_offset=2)
async def test_an_idle_share_partition_does_not_outlive_a_reset_or_a_deletion(q):
    await q.produce(1, 1)
    idle, b = await q.worker("idle"), await q.worker("b")
    assert acquired(await idle.fetch()) == []
    await q.initialize(1)
    assert acquired(await b.fetch()) == [(1, 1, 1)], "a new session finds the reset at once"
    await q.initialize(0)
    assert await b.acknowledge(Ack(1, 1)) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert [delivery.offset for delivery in await b.drain()] == [0, 1]
    await q.store.delete(q.keys[0])
    await asyncio.sleep(VERIFY_INTERVAL_S)
    assert row(await idle.fetch(max_wait=1000)).error_code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@on_queue()
async def test_a_joining_member_does_not_hold_up_the_others(q):
    await q.produce(1, 1)
    a, b = await q.worker("a"), await q.worker("b")
    assert acquired(await a.fetch(max_records=1)) == [(0, 0, 1)]
    q.store.hold(WRITE)
    joining = await b.park()
    assert acquired(await a.fetch()) == [(1, 1, 1)]
    q.store.release()
    assert acquired(await joining) == []


@on_queue()
async def test_a_fetch_that_only_waited_for_the_lease_returns_even_without_records(q):
    a, b = await q.worker("a"), await q.worker("b")
    await asyncio.gather(a.fetch(), b.fetch(), asyncio.sleep(1))
    await q.produce(1)
    q.store.hold(WRITE)
    waiting = [await a.park(max_wait=0), await b.park(max_wait=0)]
    q.store.release()
    assert [acquired(await asyncio.wait_for(task, 0.1)) for task in waiting] == [[(0, 0, 1)], []]


@on_queue()
async def test_deleted_records_are_skipped_but_a_lock_on_them_stays_valid(q):
    await q.produce(2, 2, 4)
    a = await q.worker()
    assert acquired(await a.fetch(max_records=4)) == [(0, 3, 1)]
    await q.broker.partition(TOPIC, 0).delete_records(6)
    response = await a.fetch(Ack(0, 3, [RELEASE, ACCEPT, RELEASE, RELEASE]))
    assert (ack_errors(response), acquired(response)) == ([NONE], [(6, 7, 1)])
    assert await q.start_offset() == 6


@on_queue()
async def test_deleting_the_topic_ends_a_long_poll(q):
    waiting = await (await q.worker()).park()
    client = await q.made.connect(q.broker)
    await client.ask(ApiKey.DELETE_TOPICS, 5, {"topic_names": [TOPIC], "timeout": 5000})
    error = row(await asyncio.wait_for(waiting, 2)).error_code
    assert error in (ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert len(q.broker.share_delivery.partitions) == 0


@on_queue(partitions=2)
async def test_a_known_error_of_one_partition_does_not_make_the_member_spin(q):
    await q.store.delete(q.keys[1])
    a = await q.worker()
    for least_s, most_s in ((0, 0.1), (1, 1.1)):
        began = now()
        response = await a.fetch(max_wait=1000)
        assert rows(response)[q.partitions[1]].error_code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert least_s <= now() - began < most_s


@on_queue()
async def test_records_over_the_quota_stay_available_and_acknowledgements_are_confirmed(q):
    await q.produce(*[1] * 6, value=b"x" * 2900)
    a = await q.worker()
    quota = {"key": "consumer_byte_rate", "value": 1000.0, "remove": False}
    entry = {"entity": [{"entity_type": "user", "entity_name": "ANONYMOUS"}], "ops": [quota]}
    await a.client.ask(ApiKey.ALTER_CLIENT_QUOTAS, 1, {"entries": [entry], "validate_only": False})
    assert acquired(await a.fetch()) == [(0, 2, 1)], "a fetch is capped at ten seconds of the quota"
    throttled = await a.fetch(Ack(0, 2))
    assert (ack_errors(throttled), acquired(throttled)) == ([NONE], [])
    assert throttled.throttle_time.total_seconds() > 0
    await asyncio.sleep(12)
    assert acquired(await a.fetch()) == [(3, 5, 1)]


@on_queue(authorizer_class_name=STANDARD_AUTHORIZER)
async def test_fetches_and_acknowledgements_need_read_on_the_topic(q):
    def rule(kind, name, operation, host="*"):
        return AclRule(kind, name, "User:ANONYMOUS", operation, host=host)

    async def grant(owner, *rules):
        wanted = model.AccessRules("test", owner, rules)
        await q.made.store.create(model.ACCESS_RULES, wanted.to_object())
        await until(lambda: rules in {part.rules for part in q.broker.view.access_rules() or ()})

    await grant(
        "User/one",
        rule(ResourceType.GROUP, GROUP, Operation.READ),
        rule(ResourceType.TOPIC, TOPIC, Operation.WRITE),
        rule(ResourceType.TOPIC, TOPIC, Operation.READ, "127.0.0.2"),
    )
    await q.produce(1)
    denied, allowed = await q.worker("a"), await q.worker("b", source="127.0.0.2")
    assert row(await denied.fetch()).error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert acquired(await allowed.fetch()) == [(0, 0, 1)]
    waiting = await allowed.park()
    revocation = rule(ResourceType.TOPIC, TOPIC, Operation.READ)
    await grant("User/two", revocation._replace(permission=Permission.DENY))
    await q.produce(1)
    assert (row(await waiting).error_code, acquired(waiting.result())) == (
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        [],
    )
    assert await allowed.acknowledge(Ack(0, 0)) is ErrorCode.TOPIC_AUTHORIZATION_FAILED


@on_queue(authorizer_class_name=STANDARD_AUTHORIZER, allow_everyone_if_no_acl_found="true")
async def test_a_waiting_fetch_gets_nothing_after_read_on_the_group_is_revoked(q):
    a = await q.worker()
    waiting = await a.park()
    rule = AclRule(ResourceType.GROUP, GROUP, "User:ANONYMOUS", Operation.READ, permission=Permission.DENY)
    await q.made.store.create(model.ACCESS_RULES, model.AccessRules("test", "User/one", (rule,)).to_object())
    await until(q.broker.view.access_rules)
    await q.produce(1)
    assert acquired(await waiting) == []
    assert (await a.fetch()).error_code is ErrorCode.GROUP_AUTHORIZATION_FAILED


@on_queue()
async def test_a_group_id_that_no_group_can_have_opens_no_session(q):
    def encode_without_limit(text):
        data = text.encode()
        return primitives.encode_uvarint(len(data) + 1) + data

    a = await q.worker()
    with mock.patch.object(schema, "encode_compact_string", encode_without_limit):
        assert (await a.fetch(group_id="é" * 20_000)).error_code is ErrorCode.INVALID_REQUEST
    assert len(q.broker.share_delivery.sessions) == 0


@on_queue()
async def test_extreme_numbers_get_errors_and_change_nothing(q):
    await q.produce(2)
    a, highest = await q.worker(), (1 << 63) - 1
    assert acquired(await a.fetch(max_records=-1)) == acquired(await a.fetch(max_bytes=-1)) == []
    assert acquired(await a.fetch(min_bytes=-1, batch_size=-1, max_records=(1 << 31) - 1)) == [(0, 1, 1)]
    for ack in (Ack(0, highest), Ack(-highest, 0), Ack(highest, 0), Ack(0, 1, []), Ack(0, 1, -1)):
        assert await a.acknowledge(ack) is ErrorCode.INVALID_REQUEST
    negative = (q.partitions[0][0], -1)
    response = await a.member.fetch(a.client, [negative])
    assert rows(response)[negative].error_code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert await a.acknowledge(Ack(0, 1)) is NONE


def test_one_connection_cannot_use_up_the_sessions_of_the_broker(tmp_path, monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSION_PARTITIONS", 100)
    monkeypatch.setattr(sessions, "MAX_PARTITIONS_PER_SESSION", 2)

    async def scenario():
        async with queue(tmp_path, group_share_max_share_sessions="20") as q:
            a, b = await q.worker("a"), await q.worker("b")
            absent = [(q.partitions[0][0], index) for index in range(1, 101)]
            assert (
                await a.member.fetch(a.client, absent)
            ).error_code is ErrorCode.SHARE_SESSION_LIMIT_REACHED
            for number in range(20):
                await a.fetch(member_id=str(number), share_session_epoch=0)
            assert (await b.fetch()).error_code is NONE
            moved = await a.fetch(member_id="b", share_session_epoch=1)
            assert moved.error_code is ErrorCode.SHARE_SESSION_LIMIT_REACHED

    run_on_virtual_time(scenario())


@on_queue()
async def test_records_after_an_open_transaction_wake_no_read_committed_fetch(q):
    await q.configure(isolation_level="read_committed")
    partition, retries = q.broker.partition(TOPIC, 0), []
    waiting = await (await q.worker()).park()
    (leader,) = partition.fetch_waiters
    leader.add_waiter(type("Waiter", (), {"retry": lambda _: retries.append(1)})())
    transactional.write(partition, [b"open"], (7, 0, 0))
    await q.produce(1, 1, 1)
    assert (retries, waiting.done()) == ([], False)
    transactional.end(partition, 7, 0, commit=True)
    partition.log.sync_soon()
    assert acquired(await waiting) == [(0, 3, 1)]


def test_share_partitions_their_ranges_and_session_partitions_are_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(cache, "MAX_SHARE_PARTITIONS", 1)
    monkeypatch.setattr(cache, "MAX_RANGES", 2)
    monkeypatch.setattr(sessions, "MAX_SESSION_PARTITIONS", 3)

    async def scenario():
        async with queue(tmp_path, partitions=2) as q:
            await q.produce(1, 1, 1)
            a, b = await q.worker("a"), await q.worker("b")
            assert rows(await a.fetch())[q.partitions[1]].error_code is ErrorCode.OFFSET_NOT_AVAILABLE
            assert (await b.fetch()).error_code is ErrorCode.SHARE_SESSION_LIMIT_REACHED
            got = [acquired(await a.fetch(max_records=1)) for _ in range(3)]
            assert got == [[(0, 0, 1)], [(1, 1, 1)], []]
            assert acquired(await a.fetch(Ack(0, 1))) == [(2, 2, 1)]
            monkeypatch.setattr(operation, "MAX_WAITING_ROWS", 0)
            assert await a.acknowledge(Ack(2, 2)) is ErrorCode.REQUEST_TIMED_OUT
            assert (await q.start_offset(), q.broker.share_delivery.waiting_rows) == (3, 0)

    run_on_virtual_time(scenario())


@on_queue()
async def test_records_before_a_corrupt_batch_are_delivered_and_the_batch_is_not_skipped(q):
    await q.produce(1, 1, 1)
    segment = q.broker.partition(TOPIC, 0).log.active
    segment.file.pwrite(b"\x07", segment.position_of(1) + MAGIC_OFFSET)
    a = await q.worker()
    assert acquired(await a.fetch()) == [(0, 0, 1)]
    response = await a.fetch(Ack(0, 0), max_wait=60_000)
    assert (ack_errors(response), row(response).error_code) == ([NONE], ErrorCode.CORRUPT_MESSAGE)
    assert await q.start_offset() == 1
