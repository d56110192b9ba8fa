"""The copier stalls a partition or a topic with a reason, and never skips or replaces a record silently."""

import asyncio
from functools import partial

import pytest
from tests.harness.brokers.in_process import eventually, leads, until
from tests.harness.mirror.mirrors import SPEC, pair
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_client.errors import CommandError
from strandline_client.kafka import connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.requests.configs import alter_settings
from strandline_client.kafka.requests.offsets import EARLIEST
from strandline_cluster.model import PARTITION_SET
from strandline_protocol import batch
from strandline_protocol.append_mirrored import AppendMirroredRequest
from strandline_workers.mirror import offsets
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.state import Mirror
from strandline_workers.mirror.status import Reason, TopicState

LOGIN = {"sasl.mechanism": "PLAIN", "sasl.username": "rotated", "sasl.password": "new"}
ORDERS = "shop.orders"


def reasons(status):
    return {
        topic.name: [
            problem.reason
            for problem in (*topic.problems, *(entry.problem for entry in topic.partitions))
            if problem
        ]
        for topic in status.topics
    }


def test_each_change_of_the_sources_past_stalls_only_its_topic(tmp_path):
    repartition, limited = "shop.app-counts-repartition", "shop.limited-repartition"
    expected = {
        repartition: [],
        "shop.deleted": [Reason.SOURCE_DELETED],
        "shop.empty": [Reason.RECORDS_EXPIRED],
        "shop.expired": [Reason.RECORDS_EXPIRED],
        "shop.healthy": [],
        limited: [Reason.RECORDS_EXPIRED],
        "shop.recreated": [Reason.SOURCE_RECREATED],
        "shop.taken": [Reason.TARGET_EXISTS],
        "shop.truncated": [Reason.SOURCE_TRUNCATED],
    }

    async def scenario():
        async with pair(tmp_path) as both:
            source, target = both.source, both.target
            await target.create("shop.taken")
            for name in expected:
                size = "1000000" if name == limited else "-1"
                await source.create(name, 1, {"retention.ms": "-1", "retention.bytes": size})
                for value in (b"a", b"b") if name != "shop.empty" else ():
                    await source.produce(name, value)
            await both.start()
            await both.copied(2, 2, 0, 2, 2, 2, 2, 2)
            await asyncio.sleep(3)
            await both.kill()

            for name in ("shop.deleted", "shop.recreated"):
                await source.delete(name)
            await source.create("shop.recreated")
            source.broker.replicas.find("shop.truncated", 0).log.truncate_to(1)
            await source.broker.stop()
            await source.start()
            for name in expected.keys() - {"shop.deleted"}:
                await leads(source.broker, name)
                for value in (b"c", b"d", b"e"):
                    await source.produce(name, value)
            for name, offset in {"shop.expired": 4, "shop.empty": 1, repartition: 5, limited: 5}.items():
                await source.delete_records(name, offset)

            await both.start()
            await both.until(lambda status: reasons(status) == expected)
            status = await both.copied(5, 2, 0, 2, 5, 2, 2, 2)
            assert [topic.state is TopicState.STALLED for topic in status.topics] == list(
                map(bool, expected.values())
            )
            messages = " ".join(problem.message for problem in status.all_problems())
            assert "shop.expired-0: the source deleted offsets 2 to 3" in messages
            assert "shop.truncated-0: the source has lost or replaced offsets 1 to 1" in messages
            assert [record.value for record in await target.read("shop.truncated")] == [b"a", b"b"]
            assert reasons(await both.inspect()) == expected

            # The remedy: the copier creates a deleted topic again.
            await target.delete("shop.truncated")
            await both.copied(5, 2, 0, 2, 5, 2, 2, 4)
            assert await target.read("shop.truncated") == await source.read("shop.truncated")
            assert await target.offset(repartition, EARLIEST) == 5

            # A user can promote a topic without the copier.
            promoted = {"mirror.promoted": "true"}
            await target.retry(lambda client: alter_settings(client, "shop.expired", promoted))
            (loss,) = (text for topic in (await both.inspect()).topics for text in topic.given_up)
            assert loss.startswith("shop.expired-0: the lag was 3 (offsets 2 to 4)")

    run_on_virtual_time(scenario())


async def test_the_empty_batch_of_a_leader_with_an_incomplete_log_is_a_divergence(tmp_path):
    async with pair(tmp_path) as both:
        source, target = both.source, both.target
        await source.create(ORDERS, 1, {"cleanup.policy": "compact"})
        await source.produce(ORDERS, b"copied", key=b"a")
        await both.start()
        await both.copied(1)
        await both.kill()
        for key in (b"b", b"c"):
            await source.produce(ORDERS, b"not copied", key=key)
        # The target's log now ends below the offset up to which it was compacted.
        target.broker.replicas.find(ORDERS, 0).log.compaction.reset(2)
        await target.broker.stop()
        await target.start()
        await eventually(lambda: target.offset(ORDERS), lambda end: end == 2)

        await both.start()
        assert "differ at offset 1" in await both.problem(Reason.DIVERGED)
        assert await target.offset(ORDERS) == 2


async def test_a_marker_that_only_the_target_has_is_a_divergence(tmp_path):
    async with pair(tmp_path) as both:
        await both.source.create(ORDERS)
        end = await both.source.begin(ORDERS, b"a")
        await both.start()
        await both.copied(1)
        (partition,) = both.copier.mirror.topics[ORDERS].partitions
        marker = batch.build_end_txn_marker(
            commit=False, producer_id=0, producer_epoch=0, coordinator_epoch=0, timestamp=1, base_offset=1
        )
        request = AppendMirroredRequest(1000, [partition.to_append(1, 0, marker)])
        (result,) = (await both.target.retry(lambda client: client.append(0, request))).results
        assert result.log_end == 2
        assert "differ at offset 1" in await both.problem(Reason.DIVERGED)

        await end(commit=True)
        await both.source.produce(ORDERS, b"b")
        await asyncio.sleep(3)
        assert reasons(await both.inspect()) == {ORDERS: [Reason.DIVERGED]}
        assert await both.target.offset(ORDERS) == 2


def test_a_pause_beyond_delete_retention_stalls_only_if_records_are_missing(tmp_path):
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "delete.retention.ms": "1000"}
    settings |= {"min.cleanable.dirty.ratio": "0"}
    longer = {"delete.retention.ms": "86400000"}
    changes = {"shop.gone": {}, "shop.raised": longer, "shop.uncompacted": {"cleanup.policy": "delete"}}

    async def scenario():
        async with pair(tmp_path, log_cleaner_backoff_ms="500") as both:
            source = both.source
            for name in (*changes, "shop.whole"):
                await source.create(name, 1, settings)
                await source.produce(name, b"value", key=b"key")
            await both.start()
            await both.copied(1, 1, 1, 1)
            await both.kill()
            for name in changes:
                await source.produce(name, None, key=b"key")
            for number in range(6):
                await asyncio.sleep(1)
                for name in (*changes, "shop.whole"):
                    await source.produce(name, b"value", key=b"%d" % number)
            for name in changes:
                await eventually(partial(source.read, name), lambda records: records[0].offset == 2)
            for name, change in (*changes.items(), ("shop.whole", longer)):
                if change:
                    await source.retry(partial(alter_settings, name=name, settings=change))
            await asyncio.sleep(1)

            await both.start()
            assert "shop.gone-0" in await both.problem(Reason.TOMBSTONES_MAY_BE_MISSING)
            stalled = reasons(await both.copied(1, 1, 1, 7))
            assert [stalled[name] for name in changes] == [[Reason.TOMBSTONES_MAY_BE_MISSING]] * 3

            # A longer retention does not bring the tombstone back.
            await source.retry(lambda client: alter_settings(client, "shop.gone", longer))
            await asyncio.sleep(3)
            await both.start()
            await asyncio.sleep(3)
            assert reasons(both.copier.status())["shop.gone"] == [Reason.TOMBSTONES_MAY_BE_MISSING]
            assert await both.target.offset("shop.gone") == 1

    run_on_virtual_time(scenario())


def test_a_copier_that_dies_after_copying_a_longer_delete_retention_leaves_the_stall(tmp_path, monkeypatch):
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "delete.retention.ms": "1000"}
    settings |= {"min.cleanable.dirty.ratio": "0"}
    longer = {"delete.retention.ms": "86400000"}

    async def scenario():
        async with pair(tmp_path, log_cleaner_backoff_ms="500") as both:
            source = both.source
            await source.create(ORDERS, 1, settings)
            await source.produce(ORDERS, b"value", key=b"key")
            await both.start()
            await both.copied(1)
            await asyncio.sleep(2)
            await both.kill()
            await source.produce(ORDERS, None, key=b"key")
            for number in range(5):
                await asyncio.sleep(1)
                await source.produce(ORDERS, b"value", key=b"%d" % number)
            await eventually(partial(source.read, ORDERS), lambda records: records[0].offset == 2)
            await source.retry(partial(alter_settings, name=ORDERS, settings=longer))
            await asyncio.sleep(1)

            # This copier changes the settings, and dies before it fetches or commits its periodic checkpoint.
            with monkeypatch.context() as patch:
                patch.setattr(offsets, "save_checkpoints", lambda _: asyncio.sleep(0))
                patch.setattr(Mirror, "may_append", lambda *_: False)
                await both.start()
                await eventually(
                    partial(both.target.settings, ORDERS), lambda found: longer.items() <= found.items()
                )
            await both.start()
            assert "shop.orders-0" in await both.problem(Reason.TOMBSTONES_MAY_BE_MISSING)
            assert await both.target.offset(ORDERS) == 1

    run_on_virtual_time(scenario())


def test_the_copier_reads_its_settings_again(tmp_path, monkeypatch):
    monkeypatch.setattr(connections, "_RELOAD_S", 2.0)

    async def scenario():
        async with pair(tmp_path) as both:
            await both.source.create(ORDERS)
            files = []

            def load():
                if not files:
                    raise CommandError("client.properties: No such file or directory")
                return files[0]

            copier = Copier(
                SPEC, load, lambda: both.target.endpoint, network=both.network.of("copier"), clock=both.clock
            )
            await both.run(copier)
            assert "client.properties" in await both.problem(Reason.SOURCE_UNAVAILABLE)
            files.append(both.source.endpoint)
            await both.copied(0)

            # New connections use changed credentials, although nothing has failed.
            files[0] = Endpoint(files[0].servers, {"security.protocol": "SASL_PLAINTEXT", **LOGIN})
            await asyncio.sleep(connections._RELOAD_S)
            await copier.mirror.source.connections.bootstrap()
            assert copier.mirror.source.connections.user == "rotated"

    run_on_virtual_time(scenario())


async def first_reasons(copier):
    await until(lambda: any(copier.status().all_problems()))
    return {problem.reason for problem in copier.status().all_problems()}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_source_topic_with_lost_partition_sets_is_unavailable_and_not_deleted(tmp_path, restarts):
    async with pair(tmp_path) as both:
        await both.source.create(ORDERS)
        await both.source.produce(ORDERS, b"a")
        await both.start()
        await both.copied(1)
        store = both.source.made.store
        (part,) = both.source.made.controller.view.topics[ORDERS].slices
        backup = await store.get(PARTITION_SET, part.name)
        await store.delete_if(PARTITION_SET, part.name, uid=part.uid)
        if restarts:
            await asyncio.sleep(1)
            await both.start()
        assert await first_reasons(both.copier) == {Reason.SOURCE_UNAVAILABLE}
        for _ in range(50):  # includes a list of all topics
            assert set(reasons(both.copier.status())[ORDERS]) == {Reason.SOURCE_UNAVAILABLE}
            await asyncio.sleep(0.25)
        del backup["metadata"]["resourceVersion"]
        await store.create(PARTITION_SET, backup)
        await both.source.produce(ORDERS, b"b")
        await both.copied(2)
