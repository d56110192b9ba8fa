"""Without any config, a share group gets waiting jobs, gets no aborted one, and forgets none at the delivery limit."""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC
from tests.harness.mirror.mirrors import site
from tests.harness.share.letter_queue import CONSENT, SETTINGS, TARGET, alter, requeue_jobs
from tests.harness.share.share_client import ACCEPT, REJECT, RELEASE, Ack, delivered
from tests.harness.share.share_queue import Queue, queue
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.group_counts import share_group_counts
from strandline_broker.config.broker import STANDARD_AUTHORIZER
from strandline_broker.share import exhausted
from strandline_broker.share.exhausted import Span
from strandline_cli.requeue import exhausted as exhausted_run
from strandline_cli.requeue.report import Outcome
from strandline_cli.requeue.writer import JobWriter
from strandline_client.kafka.errors import RequestError
from strandline_cluster import model
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC, SHARE_REJECTED_KEY, exhausted_key
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


@pytest.fixture
def play(tmp_path):
    def play(scenario):
        async def main():
            async with site(tmp_path, "queue") as cluster:
                await cluster.create(TOPIC)
                await Queue(cluster.made, cluster.broker).initialize()
                await scenario(cluster)

        run_on_virtual_time(main())

    return play


async def work(cluster):
    """Release the jobs `fail...`, reject the jobs `bad...` and accept the others, until none is left."""
    worker = await Queue(cluster.made, cluster.broker).worker()
    while jobs := delivered(await worker.fetch(max_wait=2000)):
        kinds = ({b"fai": RELEASE, b"bad": REJECT}.get(job.value[:3], ACCEPT) for job in jobs)
        acks = [Ack(job.offset, job.offset, kind) for job, kind in zip(jobs, kinds, strict=True)]
        assert await worker.acknowledge(*acks) is ErrorCode.NONE
    await worker.client.close()


async def listed(cluster):
    (key,) = Queue(cluster.made, cluster.broker).keys
    return exhausted.decode((await cluster.broker.share_state.summarize(key)).exhausted)


async def shorten(client, value):
    step = {"name": exhausted_key(TOPIC, 0), "config_operation": 3, "value": value}
    body = {"resources": [{"resource_type": 32, "resource_name": "g", "configs": [step]}]}
    response = await client.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, body | {"validate_only": False})
    return response.responses[0].error_code


async def requeue(cluster, **options):
    """Return the values that a requeue has appended, and its findings."""
    end = await cluster.offset(TOPIC)
    report = await requeue_jobs(cluster.made, cluster.endpoint, "g", **{"letter_topic": "", **options})
    values = [job.value for job in await cluster.read(TOPIC) if job.offset >= end]
    assert report.requeued == len(values) or options.get("is_dry_run")
    return values, [(finding.outcome, finding.offsets) for finding in report.findings]


def test_dropped_jobs_outlast_a_crash_and_return_once(play):
    async def scenario(cluster):
        await cluster.produce(TOPIC, b"fail 0", b"fail 1", b"ok", b"bad", b"fail 4")
        await work(cluster)
        assert share_group_counts(cluster.broker, ["g"])["g"][SHARE_REJECTED_KEY] == {(TOPIC, 0): 1}
        await cluster.crash()
        await cluster.start()
        assert await Queue(cluster.made, cluster.broker).start_offset() == 5
        assert await listed(cluster) == [Span(0, 1, 2), Span(4, 4, 1)]
        assert await requeue(cluster, is_dry_run=True) == ([], [])
        assert await requeue(cluster) == ([b"fail 0", b"fail 1", b"fail 4"], [])
        assert await requeue(cluster) == ([], [])
        await work(cluster)
        assert await listed(cluster) == [Span(5, 7, 3)]

    play(scenario)


def test_deleted_jobs_are_reported_once(play):
    async def scenario(cluster):
        await cluster.produce(TOPIC, b"fail 0", b"fail 1", b"fail 2")
        await work(cluster)
        await cluster.delete_records(TOPIC, 2)
        assert await requeue(cluster) == ([b"fail 2"], [(Outcome.GONE, range(3))])
        assert await requeue(cluster) == ([], [])

    play(scenario)


def test_finished_jobs_in_a_mixed_span_are_repeated_only_on_request(play, monkeypatch):
    async def scenario(cluster):
        await cluster.produce(TOPIC, b"fail 0", b"ok", b"fail 2", b"ok", b"ok", b"fail 5")
        await work(cluster)
        assert await listed(cluster) == [Span(0, 2, 2), Span(5, 5, 1)]
        assert await requeue(cluster) == ([b"fail 5"], [(Outcome.BLOCKED, range(3))])
        assert await requeue(cluster, repeats_finished=True) == ([b"fail 0", b"ok", b"fail 2"], [])
        assert await listed(cluster) == []

    monkeypatch.setattr(exhausted, "MAX_SPANS", 2)
    play(scenario)


def test_markers_and_aborted_jobs_do_not_make_a_span_uncertain(play, monkeypatch):
    async def scenario(cluster):
        for value in (b"fail 0", b"fail aborted", b"fail 4"):
            await (await cluster.begin(TOPIC, value))(commit=value != b"fail aborted")
            await asyncio.sleep(1)
        await work(cluster)
        assert await listed(cluster) == [Span(0, 4, 2)]
        assert await requeue(cluster) == ([b"fail 0", b"fail 4"], [])
        assert await listed(cluster) == []

    monkeypatch.setattr(exhausted, "MAX_SPANS", 1)
    play(scenario)


def test_a_failed_write_leaves_exactly_the_other_jobs_on_the_list(play, monkeypatch):
    produce = JobWriter._produce

    async def reject_second_job(writer, partition, jobs, compression):
        if any(job.value == b"fail 1" for job in jobs):
            raise RequestError("cluster", "rejected", ErrorCode.INVALID_RECORD)
        await produce(writer, partition, jobs, compression)

    async def scenario(cluster):
        await cluster.produce(TOPIC, b"fail 0", b"fail 1", b"fail 2", b"fail 3")
        await work(cluster)
        with monkeypatch.context() as patch:
            patch.setattr(JobWriter, "_produce", reject_second_job)
            assert await requeue(cluster) == ([b"fail 0"], [(Outcome.BLOCKED, range(4))])
        assert await requeue(cluster) == ([b"fail 1", b"fail 2", b"fail 3"], [])

    monkeypatch.setattr(exhausted_run, "JOBS_PER_WRITE", 2)
    play(scenario)


def test_one_requeue_covers_the_jobs_from_before_and_after_a_dead_letter_topic(play):
    async def scenario(cluster):
        await cluster.produce(TOPIC, b"fail 0")
        await work(cluster)
        await cluster.create(TARGET, 1, CONSENT)
        assert await alter(await cluster.made.connect(cluster.broker), SETTINGS) is ErrorCode.NONE
        await cluster.produce(TOPIC, b"fail 1")
        await work(cluster)
        assert await requeue(cluster, letter_topic=TARGET) == ([b"fail 0", b"fail 1"], [])

    play(scenario)


def test_a_job_whose_letter_is_given_up_is_listed(play):
    async def scenario(cluster):
        client = await cluster.made.connect(cluster.broker)
        assert await alter(client, SETTINGS) is ErrorCode.NONE
        await cluster.produce(TOPIC, b"bad")
        await work(cluster)
        assert await alter(client, {DEAD_LETTER_TOPIC: None}) is ErrorCode.NONE
        await asyncio.sleep(5)
        assert await requeue(cluster) == ([b"bad"], [])

    play(scenario)


@pytest.mark.parametrize("value", ["not base64", "AQ==", "AAAA"])
def test_a_malformed_removal_is_rejected(play, value):
    async def scenario(cluster):
        assert await shorten(await cluster.made.connect(cluster.broker), value) is ErrorCode.INVALID_CONFIG

    play(scenario)


@pytest.mark.parametrize(
    ("on_group", "on_topic", "listing", "shortening"),
    [
        ("READ", "READ", "NONE", "NONE"),
        ("DESCRIBE_CONFIGS", "READ", "NONE", "GROUP_AUTHORIZATION_FAILED"),
        ("READ", "WRITE", "NONE", "TOPIC_AUTHORIZATION_FAILED"),
        ("READ", "CREATE", "TOPIC_AUTHORIZATION_FAILED", "TOPIC_AUTHORIZATION_FAILED"),
        ("CREATE", "READ", "GROUP_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"),
    ],
)
async def test_the_list_needs_permissions_on_its_group_and_its_topic(
    tmp_path, on_group, on_topic, listing, shortening
):
    async with queue(tmp_path, authorizer_class_name=STANDARD_AUTHORIZER) as q:
        rules = (
            AclRule(ResourceType.GROUP, "g", "User:ANONYMOUS", Operation[on_group]),
            AclRule(ResourceType.GROUP, "other", "User:ANONYMOUS", Operation.ALL),
            AclRule(ResourceType.TOPIC, TOPIC, "User:ANONYMOUS", Operation[on_topic]),
        )
        await q.made.store.create(
            model.ACCESS_RULES, model.AccessRules("test", "User/one", rules).to_object()
        )
        await until(q.broker.view.access_rules)
        client = await q.made.connect(q.broker)
        resource = {
            "resource_type": 32,
            "resource_name": "g",
            "configuration_keys": [exhausted_key(TOPIC, 0)],
        }
        (result,) = (await client.ask(ApiKey.DESCRIBE_CONFIGS, 4, {"resources": [resource]})).results
        assert (result.error_code.name, (await shorten(client, "")).name) == (listing, shortening)
