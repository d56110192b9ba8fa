"""`strandline topics copy --source-server` copies a topic from another cluster."""

import asyncio
import random

import pytest
from tests.harness.brokers.trio import trio
from tests.harness.group.group_requests import configure
from tests.harness.mirror.mirrors import Pair, pair, site, site_of
from tests.harness.points.cluster import consume

from strandline_cli.commands.topic_copy import copy_topic
from strandline_client.errors import CommandError
from strandline_client.kafka.requests.quotas import set_limits
from strandline_cluster.settings import tool_clients
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror.topic_copy import CopyRequest, TopicCopier

ORDERS = "shop.orders"
DAY_MS = 86_400_000
COMPACTED = [*range(0, 24, 2), 23]


async def copy(both, target=None, **options):
    request = CopyRequest(ORDERS, ORDERS, None, **options)
    seams = both.network.of("user"), both.clock, random.Random(0)
    await copy_topic(
        request, TopicCopier(request, (target or both.target).endpoint, *seams, both.source.endpoint)
    )


async def test_the_copy_keeps_its_name_transactions_offsets_and_expired_records(tmp_path, capsys):
    async with pair(tmp_path) as both:
        source, target = both.source, both.target
        await source.create(ORDERS, settings={"retention.ms": str(DAY_MS)})
        expired = Record(timestamp=both.clock.now_ms() - 3 * DAY_MS, value=b"expired")
        await source.produce_batch(ORDERS, build_batch([expired]))
        for name in ("committed", "aborted"):
            end = await source.begin(ORDERS, name.encode(), transactional_id=name)
            await end(commit=name == "committed")
            await asyncio.sleep(1)
        await source.begin(ORDERS, b"open")
        await source.commit("billing", ORDERS, 2)

        await copy(both, groups={"billing": "billing"})

        # The target gives this producer an id that the source has also used.
        end = await target.begin(ORDERS, b"new")
        await end(commit=True)
        await asyncio.sleep(1)
        records = await consume(target.broker, await target.made.connect(target.broker), ORDERS)
        assert [(record.offset, record.value) for record in records] == [
            (0, b"expired"),
            (1, b"committed"),
            (7, b"new"),
        ]
        assert await target.committed("billing") == {(ORDERS, 0): 2}
        assert int((await target.settings(ORDERS))["retention.ms"]) >= 4 * DAY_MS
        assert "the source cluster may delete" in capsys.readouterr().err
        with pytest.raises(CommandError, match="exists already"):
            await copy(both)


async def test_the_copy_takes_over_neither_its_source_nor_a_standby(tmp_path):
    async with pair(tmp_path) as both:
        await both.source.create(ORDERS)
        await both.source.produce(ORDERS, b"first")
        with pytest.raises(CommandError, match="the same cluster"):
            await copy(both, both.source)
        await both.start()
        await both.copied(1)
        with pytest.raises(CommandError, match="belongs to a Mirror"):
            await copy(both)
        assert await both.target.produce(ORDERS, b"second") == ErrorCode.POLICY_VIOLATION


async def test_a_copy_that_inherits_a_mistaken_retention_says_so(tmp_path, capsys):
    async with pair(tmp_path) as both:
        await both.source.create(ORDERS, settings={"retention.ms": "30000"})
        await both.source.produce(ORDERS, b"first")
        await copy(both)
        warnings = capsys.readouterr().err
        assert "a retention of only 30 seconds" in warnings


async def test_the_copy_gets_the_default_replication_factor(tmp_path):
    async with (
        trio(tmp_path) as three,
        site(tmp_path, "source", three.made.machines.network) as source,
    ):
        await configure(three.made, 3)
        await source.create(ORDERS)
        await source.produce(ORDERS, b"first")
        await copy(Pair(source, site_of(three.made, *three.brokers.values())))
        assert len(three.brokers[0].view.partition(ORDERS, 0).replicas) == 3


async def fill_compacted(source, timestamp_ms):
    """Write 12 large records, and wait until the cleaner has removed the old value that follows each of them."""
    settings = {"cleanup.policy": "compact", "delete.retention.ms": "1000", "max.compaction.lag.ms": "1000"}
    await source.create(ORDERS, settings=settings)
    for number in range(12):
        for key, value in ((b"%d" % number, bytes(900_000)), (b"last", b"%d" % number)):
            record = Record(timestamp=timestamp_ms, key=key, value=value)
            assert await source.produce_batch(ORDERS, build_batch([record])) == ErrorCode.NONE
    await asyncio.sleep(40)
    assert await offsets_in(source) == COMPACTED


async def offsets_in(cluster):
    records = await consume(cluster.broker, await cluster.made.connect(cluster.broker), ORDERS)
    return [record.offset for record in records]


async def test_a_restored_compacted_topic_resumes_only_with_its_first_state_and_at_any_pace(tmp_path):
    async with pair(tmp_path) as both:
        target, quota = both.target, {"producer_byte_rate": 2e5}
        await fill_compacted(both.source, both.clock.now_ms())
        await target.retry(lambda client: set_limits(client, {"client-id": tool_clients.MIRROR}, quota))
        interrupted = asyncio.create_task(copy(both, restored_id="monday"))
        await asyncio.sleep(10)
        interrupted.cancel()
        await asyncio.wait([interrupted])
        assert 0 < await target.offset(ORDERS) < 24
        # The next run has another temporary cluster, so the topic must not name this one.
        assert (await target.settings(ORDERS))["mirror.source"].startswith("monday/")
        await asyncio.sleep(5)  # longer than delete.retention.ms

        with pytest.raises(CommandError, match="exists already"):
            await copy(both, restored_id="tuesday")
        await copy(both, restored_id="monday")

        assert await offsets_in(target) == COMPACTED
        assert await target.produce(ORDERS, b"new", key=b"new") == ErrorCode.NONE


async def test_a_copy_outlasts_a_throttle_of_several_minutes(tmp_path):
    async with pair(tmp_path) as both:
        await both.source.create(ORDERS)
        for _ in range(6):
            await both.source.produce(ORDERS, bytes(900_000))
        quota = {"client-id": tool_clients.MIRROR}, {"producer_byte_rate": 2e4}
        await both.target.retry(lambda client: set_limits(client, *quota))
        began_at = both.clock.monotonic()

        await copy(both)

        assert await both.target.offset(ORDERS) == 6
        assert both.clock.monotonic() - began_at > 150
