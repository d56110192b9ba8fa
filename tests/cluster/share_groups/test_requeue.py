"""A requeue writes each failed job of its group and queue at least once, and names every job that it cannot write."""

import asyncio
import random

import pytest
from tests.harness.brokers.in_process import leads
from tests.harness.brokers.trio import TOPIC
from tests.harness.mirror.mirrors import site
from tests.harness.share.letter_queue import CONSENT, TARGET, requeue_jobs
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.share.letters import Header, LetterBuilder, SourceBatches
from strandline_cli.client.reset_command import ClusterOptions
from strandline_cli.commands.group_requeue import _explain_incomplete
from strandline_cli.requeue import run as requeue_run
from strandline_cli.requeue.report import Outcome
from strandline_cli.requeue.writer import JobWriter
from strandline_client.kafka.model import Extent
from strandline_client.reading.protocol_source import ProtocolSource
from strandline_protocol.batch import Record, build_batch, iter_records

TYPE = (("type", b"mail"), ("\udcff", None))
PROGRESS = f"g.requeue.{TOPIC}"


async def requeue(cluster, *, queue=TOPIC, is_dry_run=False):
    return await requeue_jobs(cluster.made, cluster.endpoint, "g", queue, is_dry_run=is_dry_run)


def outcomes(report):
    return [(finding.outcome, finding.offsets.start) for finding in report.findings]


async def enqueue(cluster, *jobs, partition=0):
    now_ms = cluster.broker.clock.now_ms()
    data = build_batch([job._replace(timestamp=now_ms) for job in jobs])
    assert not await cluster.produce_batch(TOPIC, data, partition)


async def fail(cluster, *offsets, copies=True, partition=0, group="g", topic=TOPIC, is_from_kafka=False):
    """Write the letters that the leader would write."""
    builder = LetterBuilder(
        group,
        topic,
        cluster.broker.view.topic_by_name(topic).topic_id,
        partition,
        cluster.broker.partition(topic, partition).leader_epoch,
        5,
        cluster.broker.clock.now_ms(),
        2000,
        lambda: None,
    )
    counts = dict.fromkeys(offsets, 1)
    if copies:
        source = SourceBatches([build_batch(await cluster.read(topic, partition))], max(offsets) + 1)
        batches = builder.with_payloads(counts, source)
    else:
        batches = builder.without_payloads(counts, "")
    for batch in batches:
        records = list(iter_records(batch.data))
        if is_from_kafka:
            records = [record._replace(headers=record.headers[:6]) for record in records]
        assert not await cluster.produce_batch(TARGET, build_batch(records))


async def jobs_in(cluster, start=0, partition=0):
    records = await cluster.read(TOPIC, partition)
    return [
        Record(key=job.key, value=job.value, headers=job.headers) for job in records if job.offset >= start
    ]


def numbered(count):
    return [Record(key=b"k%d" % number, value=b"v%d" % number, headers=TYPE) for number in range(count)]


@pytest.fixture
def play(tmp_path):
    def play(scenario):
        async def main():
            async with site(tmp_path, "queue", log_cleaner_backoff_ms="500") as cluster:
                await cluster.create(TOPIC, 2)
                await cluster.create(TARGET, 1, CONSENT)
                await scenario(cluster)

        run_on_virtual_time(main())

    return play


def test_jobs_return_whole_to_their_partitions_and_only_once(play):
    async def scenario(cluster):
        jobs = [*numbered(1), Record(), Record(key=b"large", value=bytes(5000), headers=TYPE)]
        for partition, copies in enumerate((True, False)):
            await enqueue(cluster, *jobs, partition=partition)
            await fail(cluster, 0, 1, 2, partition=partition, copies=copies)
        await asyncio.sleep(10)
        assert (await requeue(cluster, is_dry_run=True)).requeued == 6
        assert (await cluster.offset(TOPIC), await cluster.committed(PROGRESS)) == (3, {})

        report = await requeue(cluster)
        assert (report.requeued, report.findings) == (6, [])
        assert [await jobs_in(cluster, 3, partition) for partition in (0, 1)] == [jobs, jobs]
        first, *_, last = await cluster.read(TOPIC)
        assert last.timestamp >= first.timestamp + 10_000
        assert (await requeue(cluster)).requeued == 0

    play(scenario)


def test_foreign_and_malformed_letters_are_skipped_and_stay_for_their_own_queue(play):
    async def scenario(cluster):
        await cluster.create("other")
        await cluster.produce("other", b"x")
        await enqueue(cluster, *numbered(1))
        await fail(cluster, 0, group="h")
        await fail(cluster, 0, topic="other")
        await fail(cluster, 0)
        good = (await cluster.read(TARGET))[2]._replace(offset=0)
        negative = {**dict(good.headers), Header.OFFSET.value: b"-1"}
        for headers in ((), good.headers + good.headers[:1], tuple(negative.items())):
            await cluster.produce_batch(TARGET, build_batch([good._replace(headers=headers)]))
        report = await requeue(cluster)
        assert outcomes(report) == [(Outcome.SKIPPED, offset) for offset in (0, 1, 3, 4, 5)]
        assert (report.requeued, report.is_complete, await cluster.offset("other")) == (1, True, 1)
        assert (await requeue(cluster, queue="other")).requeued == 1

    play(scenario)


def test_deleted_letters_and_deleted_or_aborted_jobs_are_named_once(play):
    async def scenario(cluster):
        await requeue(cluster)
        await enqueue(cluster, *numbered(3))
        await (await cluster.begin(TOPIC, b"aborted"))(commit=False)
        await asyncio.sleep(1)
        await fail(cluster, 0, 1, 2, 3, copies=False)
        await cluster.delete_records(TARGET, 1)
        await cluster.delete_records(TOPIC, 2)
        report = await requeue(cluster)
        assert outcomes(report) == [(Outcome.GONE, offset) for offset in (0, 1, 3)]
        for finding, cause in zip(report.findings, ("before any run", "retention", "aborted"), strict=True):
            assert cause in finding.message
        assert (report.is_complete, await jobs_in(cluster, 5)) == (False, numbered(3)[2:])
        assert (await requeue(cluster)).is_complete

    play(scenario)


def test_a_compacted_job_is_not_replaced_by_the_next_record(play):
    async def scenario(cluster):
        await cluster.alter(
            TOPIC, {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}
        )
        await asyncio.sleep(1)
        for value in (b"old", b"new", b"newest"):
            await enqueue(cluster, Record(key=b"k", value=value))
            await asyncio.sleep(5)
        await fail(cluster, 0, copies=False)
        report = await requeue(cluster)
        assert (report.requeued, outcomes(report)) == (0, [(Outcome.GONE, 0)])
        assert "compacted" in report.findings[0].message

    play(scenario)


def test_the_offsets_of_a_recreated_queue_are_not_trusted(play):
    async def scenario(cluster):
        await enqueue(cluster, *numbered(1))
        await enqueue(cluster, *numbered(1), partition=1)
        await fail(cluster, 0, partition=1)
        await fail(cluster, 0, copies=False)
        await fail(cluster, 0, copies=False, is_from_kafka=True)
        await fail(cluster, 0, is_from_kafka=True)
        await cluster.delete(TOPIC)
        await asyncio.sleep(5)
        await cluster.create(TOPIC)
        await enqueue(cluster, Record(value=b"unrelated"))
        report = await requeue(cluster)
        assert outcomes(report) == [(Outcome.GONE, 1), (Outcome.GONE, 2), (Outcome.WITHOUT_HEADERS, 3)]
        assert await jobs_in(cluster, 1) == [*numbered(1), Record(key=b"k0", value=b"v0")]

    play(scenario)


def test_the_queue_supplies_the_headers_that_older_letters_lack(play):
    async def scenario(cluster):
        await enqueue(cluster, *numbered(2))
        await fail(cluster, 0, is_from_kafka=True)
        await fail(cluster, 1, copies=False, is_from_kafka=True)
        assert (await requeue(cluster)).is_complete
        assert await jobs_in(cluster, 2) == numbered(2)

    play(scenario)


def test_the_progress_waits_at_an_unavailable_job(play, monkeypatch):
    async def lose_oldest_records(source, topic, partitions):
        extents = await read_extents(source, topic, partitions)
        return {0: Extent(0, 2, 3)} if topic == TOPIC else extents

    async def scenario(cluster):
        await enqueue(cluster, *numbered(3))
        for offset in range(3):
            await fail(cluster, offset, copies=offset != 1)
        with monkeypatch.context() as outage:
            outage.setattr(ProtocolSource, "_read_extents", lose_oldest_records)
            report = await requeue(cluster)
        assert (report.requeued, outcomes(report)) == (1, [(Outcome.BLOCKED, 1)])
        assert "unavailable" in report.findings[0].message
        assert (await requeue(cluster)).is_complete
        assert await jobs_in(cluster, 3) == numbered(3)

    read_extents = ProtocolSource._read_extents
    play(scenario)


def test_the_advice_for_a_blocked_letter_names_its_offset_and_its_cluster(play):
    async def scenario(cluster):
        await (await cluster.begin(TARGET, b"aborted"))(commit=False)
        await asyncio.sleep(1)
        await cluster.begin(TOPIC, b"open")
        await fail(cluster, 0, copies=False)
        report = await requeue(cluster)
        assert outcomes(report) == [(Outcome.BLOCKED, 2)]
        options = ClusterOptions(["--server", "kafka:9092"])
        advice = _explain_incomplete(requeue_run.Request("-g", TOPIC, TARGET), report, options)
        assert advice.endswith(
            f"reset group/-{PROGRESS} --topic {TARGET} --partition 0 --to 3 --server kafka:9092"
        )

    play(scenario)


def test_the_progress_waits_at_a_job_that_the_queue_rejects(play):
    async def scenario(cluster):
        compressible, incompressible = (
            Record(value=bytes(5000)),
            Record(value=random.Random(0).randbytes(5000)),
        )
        jobs = [*numbered(2), compressible, incompressible, *numbered(1)]
        await enqueue(cluster, *jobs)
        await fail(cluster, *range(5))
        await cluster.alter(TOPIC, {"max.message.bytes": "1000"})
        await asyncio.sleep(1)
        report = await requeue(cluster)
        assert (report.requeued, outcomes(report)) == (3, [(Outcome.BLOCKED, 3)])
        assert "max.message.bytes" in report.findings[0].message
        await cluster.alter(TOPIC, {"max.message.bytes": "9000"})
        await asyncio.sleep(1)
        assert (await requeue(cluster)).is_complete
        assert await jobs_in(cluster, 5) == jobs

    play(scenario)


@pytest.mark.parametrize("event", ["failure", "interruption"])
def test_an_event_during_a_write_neither_loses_nor_repeats_a_job(play, monkeypatch, event):
    async def scenario(cluster):
        async def write_with_event(writer, *arguments):
            await write(writer, *arguments)
            if event == "failure":
                await fail(cluster, await cluster.offset(TOPIC) - 1)
            else:
                first_run.cancel()
                await asyncio.sleep(1)

        await enqueue(cluster, *numbered(3))
        await fail(cluster, 0, 1, 2)
        with monkeypatch.context() as patches:
            patches.setattr(requeue_run, "LETTERS_PER_COMMIT", 2)
            patches.setattr(JobWriter, "write", write_with_event)
            first_run = asyncio.create_task(requeue(cluster))
            await asyncio.wait([first_run])
        assert first_run.cancelled() == (event == "interruption")
        assert await jobs_in(cluster, 3) == numbered(3 if event == "failure" else 2)
        assert (await requeue(cluster)).requeued == (2 if event == "failure" else 1)

    write = JobWriter.write
    play(scenario)


def test_a_record_of_a_later_leader_epoch_is_not_the_job(play):
    async def scenario(cluster):
        await fail(cluster, 0, 1, copies=False)  # as if a truncation had removed both jobs
        await cluster.crash()
        await cluster.start()
        await leads(cluster.broker, TOPIC, 2)
        await enqueue(cluster, Record(value=b"unrelated"))
        report = await requeue(cluster)
        assert (report.requeued, outcomes(report)) == (0, [(Outcome.GONE, 0), (Outcome.GONE, 1)])
        assert all("truncated" in finding.message for finding in report.findings)

    play(scenario)


def test_letters_that_reuse_handled_offsets_are_requeued(play):
    async def scenario(cluster):
        await enqueue(cluster, *numbered(3))
        await fail(cluster, 0)
        topic_id, epoch = (
            cluster.broker.view.topic_by_name(TARGET).topic_id,
            cluster.broker.partition(TARGET, 0).leader_epoch,
        )
        await cluster.crash()
        await cluster.start()
        await leads(cluster.broker, TOPIC, 2)
        await leads(cluster.broker, TARGET)
        await fail(cluster, 1, 2)
        # This commit covers a second letter of the old epoch, which the log does not have.
        await cluster.commit(PROGRESS, TARGET, 2, f"{topic_id}:{epoch}")
        await requeue(cluster)
        assert await jobs_in(cluster, 3) == numbered(3)[1:]
        await cluster.commit(PROGRESS, TARGET, 99)
        assert (await requeue(cluster)).requeued == 3

    play(scenario)


async def test_the_progress_outlasts_the_retention_of_offsets(tmp_path):
    retention = {"offsets_retention_minutes": "10080", "offsets_retention_check_interval_ms": "1000"}
    async with site(tmp_path, "queue", **retention) as cluster:
        await cluster.create(TOPIC)
        await cluster.create(TARGET, 1, CONSENT | {"retention.ms": "-1"})
        await enqueue(cluster, *numbered(1))
        await fail(cluster, 0)
        assert (await requeue(cluster)).requeued == 1
        await cluster.commit("reader", TARGET, 1)
        cluster.made.machines.clock.jump_ms += 30 * 86_400_000
        await asyncio.sleep(5)
        assert await cluster.committed("reader") == {}
        assert (await requeue(cluster)).requeued == 0
