"""Problems that brokers report, or derive from failing requests, reach the statuses of the Cluster and its Topics."""

import asyncio
import contextlib
from dataclasses import replace
from unittest.mock import Mock
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import cluster, leads, now, running
from tests.harness.brokers.partition_probes import RejectedAppends, StuckHighWatermark, injected, probed
from tests.harness.brokers.problem_polls import problems_of
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce
from tests.harness.brokers.trio import patch_spec
from tests.harness.group.group_requests import commit_body
from tests.harness.tiered.tiered_trio import CONFIG, Away, stamped
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.group.shard import GroupShard
from strandline_broker.monitoring import overview
from strandline_broker.monitoring.http import HttpServer
from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.problems import Kind, Tier
from strandline_cli.store import summary
from strandline_cluster.model import CLUSTER, TOPIC
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.reports.reasons import ADVICE
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.cluster_record import Lineage, encode_record
from strandline_tiered.formats.keys import RecordName


class Site:
    """One polled broker with the topic `t`."""

    def __init__(self, made, broker):
        self.made, self.broker = made, broker
        self.responds = True
        self.partition = (broker.view.topic_by_name("t").topic_id, 0)

    async def fetch(self, lease, path):
        if not self.responds:
            raise TimeoutError
        return problems_of(self.broker, path)

    async def status(self, kind):
        return (await self.made.store.get(kind, "test" if kind == CLUSTER else "t"))["status"]

    async def condition(self, kind, name="Ready"):
        found = summary.condition(await self.status(kind), name)
        return found["status"], found["reason"]

    async def lines(self):
        objects = [await self.made.store.get(CLUSTER, "test"), await self.made.store.get(TOPIC, "t")]
        return summary.problems(objects)

    def metrics(self):
        return MetricsRegistry().render(take_snapshot(self.broker)).decode()

    async def keep_asking(self, seconds, key, version, body):
        client, until = await self.made.connect(self.broker), now() + seconds
        while now() < until:
            await client.ask(key, version, body)
            await asyncio.sleep(1)


@contextlib.asynccontextmanager
async def site(directory, bucket=None):
    async with cluster(directory) as made:
        made.bucket = bucket
        async with running(made) as broker:
            if bucket is not None:
                await patch_spec(made.store, CLUSTER, "test", "tiering", {"bucket": "b"})
            await made.create_topic("t", config=CONFIG if bucket is not None else {})
            await leads(broker, "t")
            found = Site(made, broker)
            polling = asyncio.create_task(HealthPoller(made.controller, found.fetch, now).run())
            try:
                yield found
            finally:
                polling.cancel()


async def test_each_kind_shows_in_a_condition_a_metric_the_command_line_and_the_page(tmp_path):
    async with site(tmp_path, MemoryStore()) as demo:
        for kind in Kind:
            demo.broker.problems.report(kind, "the cause", demo.partition)
            await asyncio.sleep(11)
            is_ready = str(
                kind
                not in (
                    Kind.PARTITION_UNAVAILABLE,
                    Kind.REQUESTS_FAILING,
                    Kind.AUTHENTICATION_UNAVAILABLE,
                    Kind.CERTIFICATE_EXPIRED,
                    Kind.COORDINATOR_LOADING,
                )
            )
            assert await demo.condition(TOPIC) == await demo.condition(CLUSTER) == (is_ready, kind)
            unprotected = kind in (
                Kind.UPLOADS_FAILING,
                Kind.OBJECT_DAMAGED,
                Kind.SUPERSEDED,
                Kind.BUCKET_IS_NEWER,
            )
            assert (await demo.condition(CLUSTER, "TieringProtected"))[0] == str(not unprotected)
            line = summary.bucket_line(await demo.status(CLUSTER))
            assert ("up to date" in line) is not (unprotected or kind is Kind.BUCKET_OPERATION_FAILING)
            step = ADVICE[kind]
            assert await demo.lines() == [f"Cluster test: {kind}: t-0 on broker 0: the cause. {step}"]
            (row,) = overview.problems("Topic t", await demo.status(TOPIC))
            assert (row["reason"], row["message"], row["step"]) == (
                kind,
                "t-0 on broker 0: the cause",
                step,
            )
            assert f'strandline_problems{{reason="{kind}",topic="t"}} 1.0' in demo.metrics()
            assert await HttpServer(demo.broker)._find_reasons() == [], "the readiness probe passes"
            demo.broker.problems.clear(kind, demo.partition)
        await asyncio.sleep(11)
        assert await demo.condition(TOPIC) == await demo.condition(CLUSTER) == ("True", "Ready")
        assert await demo.lines() == []


@contextlib.contextmanager
def _failing_writes(broker):
    """Let batches be staged, but fail their write."""
    log = broker.partition("t", 0).log
    log.pause_count += 1
    yield
    log.pause_count -= 1


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        (lambda _: injected(RejectedAppends("t", "no space")), "fail with KAFKA_STORAGE_ERROR (no space)"),
        (_failing_writes, "fail with KAFKA_STORAGE_ERROR"),
        (lambda _: injected(StuckHighWatermark("t")), "hang"),
    ],
)
@probed()
def test_failing_produce_requests_are_reported_until_one_succeeds(tmp_path, fault, cause):
    async def scenario():
        async with site(tmp_path) as demo:
            body = {**produce("t", {0: batch(b"x")}), "timeout": 3000}
            with fault(demo.broker):
                await demo.keep_asking(15, ApiKey.PRODUCE, PRODUCE_V, body)
                assert not list(demo.broker.problems), "as long as a failover"
                await demo.keep_asking(25, ApiKey.PRODUCE, PRODUCE_V, body)
                assert await demo.condition(TOPIC) == ("False", "RequestsFailing")
                assert f"t-0 on broker 0: Produce requests {cause}" in (await demo.lines())[0]
            await demo.keep_asking(15, ApiKey.PRODUCE, PRODUCE_V, body)
            assert await demo.condition(TOPIC) == ("True", "Ready")

    run_on_virtual_time(scenario())


@probed()
def test_offset_commits_that_hang_make_the_cluster_unready(tmp_path):
    async def scenario():
        async with site(tmp_path) as demo:
            await leads(demo.broker, CONSUMER_OFFSETS)
            request = (ApiKey.OFFSET_COMMIT, 8, commit_body({0: 1}))
            await demo.keep_asking(30, *request)
            assert await demo.condition(CLUSTER) == ("True", "Ready")
            with injected(StuckHighWatermark(CONSUMER_OFFSETS)):
                await demo.keep_asking(40, *request)
                assert await demo.condition(CLUSTER) == ("False", "RequestsFailing")
                assert f"{CONSUMER_OFFSETS}-" in (await demo.lines())[0]
            await demo.keep_asking(15, *request)
            assert await demo.condition(CLUSTER) == ("True", "SlowAcknowledgements")
            await demo.keep_asking(70, *request)
            assert await demo.condition(CLUSTER) == ("True", "Ready")

    run_on_virtual_time(scenario())


@pytest.mark.parametrize("code", [ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.MESSAGE_TOO_LARGE])
@probed()
def test_rejected_appends_of_a_coordinator_count_unless_one_group_can_cause_them(tmp_path, code):
    async def scenario():
        async with site(tmp_path) as demo:
            await leads(demo.broker, CONSUMER_OFFSETS)
            request = (ApiKey.OFFSET_COMMIT, 8, commit_body({0: 1}))
            with injected(RejectedAppends(CONSUMER_OFFSETS, "the cause", code)):
                await demo.keep_asking(40, *request)
                if code is ErrorCode.KAFKA_STORAGE_ERROR:
                    assert await demo.condition(CLUSTER) == ("False", "RequestsFailing")
                    (line,) = await demo.lines()
                    assert f"{CONSUMER_OFFSETS}-" in line
                    assert "KAFKA_STORAGE_ERROR (the cause). Check DiskPressure" in line
                else:
                    assert (await demo.condition(CLUSTER))[0] == "True"
            await demo.keep_asking(20, *request)
            assert await demo.condition(CLUSTER) == ("True", "Ready")

    run_on_virtual_time(scenario())


_LIST_OFFSETS = {
    "replica_id": -1,
    "topics": [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -1}]}],
}


@pytest.mark.parametrize(
    ("error", "ready", "text"),
    [
        (
            KafkaError(ErrorCode.KAFKA_STORAGE_ERROR),
            ("False", "RequestsFailing"),
            "ListOffsets requests fail with KAFKA_STO",
        ),
        (
            KafkaError(ErrorCode.LEADER_NOT_AVAILABLE),
            ("True", "ErrorsReturned"),
            "ListOffsets requests fail with LEADER_NOT",
        ),
        (KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER), ("True", "Ready"), ""),
    ],
)
async def test_the_errors_of_other_apis_reach_the_status_and_the_metrics(
    tmp_path, monkeypatch, error, ready, text
):
    async with site(tmp_path) as demo:
        with monkeypatch.context() as broken:
            broken.setattr(type(demo.broker), "partition", Mock(side_effect=error))
            await demo.keep_asking(40, ApiKey.LIST_OFFSETS, 7, _LIST_OFFSETS)
            assert await demo.condition(CLUSTER) == ready
            assert text in "".join(await demo.lines())
        await demo.keep_asking(20, ApiKey.LIST_OFFSETS, 7, _LIST_OFFSETS)
        assert await demo.condition(CLUSTER) == ("True", "Ready")
        labels = f'api="ListOffsets",cause="{"cluster" if text else "client"}",error="{error.code.name}"'
        assert f"strandline_request_errors_total{{{labels}}} 40.0" in demo.metrics()


async def test_a_crashing_handler_is_a_warning(tmp_path, monkeypatch):
    async with site(tmp_path) as demo:
        with monkeypatch.context() as broken:
            broken.setattr(type(demo.broker), "partition", Mock(side_effect=RuntimeError))
            for _ in range(20):
                client = await demo.made.connect(demo.broker)
                client.send(ApiKey.LIST_OFFSETS, 7, _LIST_OFFSETS)
                assert await client.closed()
                await demo.keep_asking(2, ApiKey.METADATA, 12, {"topics": []})
        assert await demo.condition(CLUSTER) == ("True", "ConnectionsFailing")
        assert "closes connections, because a request handler fails" in (await demo.lines())[0]
        assert 'failures_total{listener="PLAINTEXT",reason="handler_error"} 20.0' in demo.metrics()
        await asyncio.sleep(30)
        assert await demo.condition(CLUSTER) == ("True", "Ready")


async def test_errors_of_a_client_are_not_reported(tmp_path):
    async with site(tmp_path) as demo:
        corrupt = batch(b"x")[:-1] + b"?"
        await asyncio.gather(
            demo.keep_asking(30, ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: corrupt, 7: batch(b"x")})),
            demo.keep_asking(30, ApiKey.FETCH, FETCH_V, fetch("t", {0: 99, 7: 0})),
        )
        assert not list(demo.broker.problems)
        counts = demo.broker.error_counts()
        assert counts[ApiKey.PRODUCE, ErrorCode.CORRUPT_MESSAGE] > 0
        assert counts[ApiKey.FETCH, ErrorCode.OFFSET_OUT_OF_RANGE] > 0


async def test_a_bucket_outage_is_not_green_and_names_the_partition_whose_fetches_hang(tmp_path):
    bucket = FaultyStore(MemoryStore())
    async with site(tmp_path, bucket) as demo:
        client = await demo.made.connect(demo.broker)
        for number in range(30):
            await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: stamped(number)}))
        await asyncio.sleep(40)
        assert demo.broker.replica("t", 0).local_log_start_offset > 0
        assert "strandline_tier_bucket_usable 1.0" in demo.metrics()
        bucket.plan = Away()
        await demo.keep_asking(50, ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, max_wait_ms=500))
        assert await demo.condition(TOPIC) == ("False", "RequestsFailing")
        assert (await demo.condition(CLUSTER, "TieringProtected"))[0] != "True"
        assert "up to date" not in summary.bucket_line(await demo.status(CLUSTER))
        assert "strandline_tier_bucket_usable 0.0" in demo.metrics()
        bucket.plan = None
        await demo.keep_asking(15, ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}, max_wait_ms=500))
        assert (await demo.condition(TOPIC))[0] == "True"


async def test_a_broker_that_cannot_be_polled_is_unknown_and_keeps_its_problems(tmp_path):
    async with site(tmp_path, MemoryStore()) as demo:
        demo.broker.problems.report(Kind.CLEANER_STOPPED, "the cause", demo.partition)
        await asyncio.sleep(11)
        demo.responds = False
        await asyncio.sleep(20)
        assert await demo.condition(CLUSTER) == ("True", "CleanerStopped")
        await asyncio.sleep(25)
        for kind, name in ((TOPIC, "Ready"), (CLUSTER, "Ready"), (CLUSTER, "TieringProtected")):
            assert await demo.condition(kind, name) == ("Unknown", "BrokersNotReporting")
        assert "also has CleanerStopped" in summary.condition(await demo.status(TOPIC), "Ready")["message"]
        demo.responds = True
        await asyncio.sleep(11)
        assert await demo.condition(CLUSTER) == ("True", "CleanerStopped")


async def test_the_topic_keeps_scrubs_repairs_and_losses_that_the_broker_forgets(tmp_path):
    async with site(tmp_path) as demo:
        problems = demo.broker.problems
        problems.record_verification(demo.partition, Tier.VOLUME)
        problems.record_loss(demo.partition, Tier.VOLUME, "records 0 to 9")
        for number in range(7):
            problems.record_repair(demo.partition, Tier.VOLUME, f"segment {number}")
        await asyncio.sleep(20)
        before = await demo.status(TOPIC)
        assert before["verified"].keys() == {"volume"}
        assert [row["message"] for row in before["repaired"]] == [f"segment {n}" for n in (6, 5, 4, 3, 2)]
        assert [row["message"] for row in before["lost"]] == ["records 0 to 9"]
        assert await demo.condition(TOPIC, "RecordsLost") == ("True", "RecordsLost")
        assert 'strandline_losses_total{tier="volume"} 1.0' in demo.metrics()
        problems.incidents.clear()
        problems.record_verification(demo.partition, Tier.VOLUME)
        await asyncio.sleep(70)
        after = await demo.status(TOPIC)
        assert all(after[name] == before[name] for name in ("verified", "repaired", "lost"))


@pytest.mark.parametrize(("name", "reason"), [("test", "Superseded"), ("copy", "Ready")])
async def test_a_restored_cluster_of_the_same_name_supersedes_this_one(tmp_path, name, reason):
    bucket = MemoryStore()
    async with site(tmp_path, bucket) as demo:
        await asyncio.sleep(10)
        own = demo.broker.keeper.record.stored
        lineage = Lineage(own.cluster_id, own.written_at_ms, (own.cluster_id,))
        successor = replace(own, cluster_id=UUID(int=7), name=name, lineage=lineage)
        await bucket.put(RecordName(1, 1).key(successor.cluster_id), (encode_record(successor),))
        await asyncio.sleep(35)
        assert await demo.condition(CLUSTER) == ("True", reason)


async def test_a_cluster_is_not_ready_until_its_bootstrap_address_leads_to_a_broker(tmp_path):
    async with site(tmp_path) as demo:
        for has_ready_pod, expected in (
            (False, ("False", "WaitingForBrokers")),
            (True, ("True", "Ready")),
        ):
            demo.made.controller.reports.set_platform("demo:9092", (), bootstrap_ready=has_ready_pod)
            await asyncio.sleep(1)
            assert await demo.condition(CLUSTER) == expected


@pytest.mark.parametrize("was_ready", [True, False])
async def test_live_leases_do_not_make_a_cluster_ready_before_its_pods_are_observed(tmp_path, was_ready):
    async with site(tmp_path) as demo:
        controller = demo.made.controller
        controller.reports.set_platform("demo:9092", (), bootstrap_ready=was_ready)
        await asyncio.sleep(1)
        controller.reports.set_platform("", ())  # as in a new controller
        controller.reports.mark_platform_outdated()
        await asyncio.sleep(1)
        assert (await demo.condition(CLUSTER))[0] == str(was_ready)


async def test_a_leader_with_a_full_disk_is_reported_without_any_request(tmp_path):
    async with site(tmp_path) as demo:
        disk = demo.made.disk()
        capacity, disk.capacity = disk.capacity, 0
        await demo.keep_asking(1, ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"x")}))
        await asyncio.sleep(35)
        assert await demo.condition(TOPIC) == ("False", "PartitionUnavailable")
        disk.capacity = capacity
        await asyncio.sleep(20)
        assert await demo.condition(TOPIC) == ("True", "Ready")


async def test_a_coordinator_that_cannot_load_is_reported_until_it_loads(tmp_path, monkeypatch):
    async with site(tmp_path) as demo:
        with monkeypatch.context() as patch:
            patch.setattr(GroupShard, "loaded", Mock(side_effect=ValueError("a malformed record")))
            await demo.keep_asking(45, ApiKey.FIND_COORDINATOR, 0, {"key": "group"})
            assert await demo.condition(CLUSTER) == ("False", "PartitionUnavailable")
            assert "a malformed record" in (await demo.lines())[0]
        await asyncio.sleep(50)
        assert (await demo.condition(CLUSTER))[0] == "True"
