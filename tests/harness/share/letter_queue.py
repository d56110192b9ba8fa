"""Configures dead letters for the group of `share_queue`, rejects its records, and reads the letters."""

import asyncio
import contextlib
import random

from tests.harness.brokers.trio import TOPIC
from tests.harness.share.dead_letters import letters_in
from tests.harness.share.share_client import REJECT, Ack, acquired
from tests.harness.share.share_queue import Queue

from strandline_broker.problems import Kind
from strandline_broker.share.dead_letters import ACCEPTS_DEAD_LETTERS
from strandline_cli.requeue import run as requeue_run
from strandline_cli.requeue.report import Report
from strandline_client.kafka.connections import Connections
from strandline_cluster.settings.group_config import DEAD_LETTER_COPY, DEAD_LETTER_TOPIC
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

NONE = ErrorCode.NONE
TARGET = "dlq.t"
CONSENT = {ACCEPTS_DEAD_LETTERS: "true"}
SETTINGS = {DEAD_LETTER_TOPIC: TARGET, DEAD_LETTER_COPY: "true"}
GROUP_RESOURCE = 32


async def alter(client, configs, group="g"):
    """Set group configs, or delete those whose value is None. Return the error code."""
    steps = [
        {"name": name, "config_operation": int(value is None), "value": value}
        for name, value in configs.items()
    ]
    resource = {"resource_type": GROUP_RESOURCE, "resource_name": group, "configs": steps}
    response = await client.ask(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": [resource], "validate_only": False}
    )
    await asyncio.sleep(0.5)
    return response.responses[0].error_code


async def configured_worker(q, target_config=CONSENT, settings=SETTINGS):
    """Return a worker of a group with dead letters. Without `target_config`, the target does not exist."""
    worker = await q.worker()
    assert await alter(worker.client, settings) is NONE
    if target_config is not None:
        await q.made.create_topic(TARGET, config=target_config)
        await asyncio.sleep(1)
    return worker


async def at_leader(three):
    q = Queue(three.made, three.leader())
    await q.initialize(0)
    return q


async def reject_all(worker):
    while ranges := acquired(await worker.fetch(max_wait=1000)):
        assert await worker.acknowledge(*(Ack(first, last, REJECT) for first, last, _ in ranges)) is NONE


async def letters(*brokers, topic=TARGET):
    """Return the letters after the longest delay between two attempts to write them."""
    await asyncio.sleep(5)
    replicas = [broker.replicas.find(topic, 0) for broker in brokers]
    return letters_in(next(replica for replica in replicas if replica and replica.is_leader))


def payloads(written):
    return [(letter.offset, letter.value) for letter in written]


def problems(broker):
    return [problem.cause for problem in broker.problems if problem.kind is Kind.DEAD_LETTERS_BLOCKED]


async def requeue_jobs(made, endpoint, group, queue=TOPIC, *, letter_topic=TARGET, **options):
    """Run `strandline groups requeue`, and return its report."""
    machines, report = made.machines, Report(lambda _: None)
    seams = machines.network.of("requeue"), machines.clock, random.Random(0)
    request = requeue_run.Request(group, queue, letter_topic, **options)
    with contextlib.closing(Connections("cluster", lambda: endpoint, *seams)) as connections:
        await requeue_run.requeue(request, connections, endpoint, machines.clock, report)
    return report
