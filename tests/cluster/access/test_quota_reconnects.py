"""A quota limits all connections that share it, including those that a client opens to escape a pause."""

import asyncio
import contextlib
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import cluster, leads, running, until
from tests.harness.brokers.raw_client import batch, fetch, produce
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.security.quotas import Meter
from strandline_cluster.access.quotas import Limit
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import ErrorCode

RATE = 1000


@contextlib.asynccontextmanager
async def limited(directory: Path, limit: Limit, rate: float = RATE, batches: int = 0):
    """Yield a broker with a quota, a function that sends a request on a new connection, and the quotas' clock."""
    async with cluster(directory) as made, running(made) as broker:
        await made.create_topic("t")
        await leads(broker, "t")

        async def request(key: ApiKey, version: int, body):
            return await (await made.connect(broker)).ask(key, version, body)

        for _ in range(batches):
            await request(ApiKey.PRODUCE, 9, produce("t", {0: batch(b"x" * 2900)}))
        entry = {
            "entity": [{"entity_type": "user", "entity_name": "ANONYMOUS"}],
            "ops": [{"key": limit.value, "value": float(rate), "remove": False}],
        }
        await request(ApiKey.ALTER_CLIENT_QUOTAS, 1, {"entries": [entry], "validate_only": False})
        now = [1000.0]
        broker.quotas._now = lambda: now[0]
        yield broker, request, now


def offsets(response) -> list[int]:
    rows = [row for topic in response.responses for row in topic.partitions]
    return [header.base_offset for row in rows for _, header in iter_batches(row.records or b"")]


async def test_a_fetch_over_the_quota_is_empty_and_the_session_loses_nothing(tmp_path: Path) -> None:
    async with limited(tmp_path, Limit.FETCH, batches=8) as (broker, request, now):
        first = await request(ApiKey.FETCH, 12, fetch("t", {0: 0}, session_epoch=0))
        assert offsets(first)[0] == 0
        assert len(offsets(first)) in (2, 3), "a fetch is capped at ten seconds of the quota"
        position, session = offsets(first)[-1] + 1, first.session_id
        sent = broker.replicas.find("t", 0).bytes_out

        full = await request(ApiKey.FETCH, 12, fetch("t", {0: position}, session_epoch=0))
        assert (full.error_code, full.session_id, full.responses) == (ErrorCode.NONE, 0, ())
        assert full.throttle_time.total_seconds() > 0
        empty = await request(
            ApiKey.FETCH, 12, fetch("t", {0: position}, session_id=session, session_epoch=1)
        )
        assert (empty.error_code, empty.session_id, empty.responses) == (ErrorCode.NONE, session, ())
        assert broker.replicas.find("t", 0).bytes_out == sent
        assert len(broker.handlers.fetch._sessions) == 1

        now[0] += 11
        unchanged = {**fetch("t", {}, session_id=session, session_epoch=2), "topics": []}
        assert offsets(await request(ApiKey.FETCH, 12, unchanged))[0] == position


async def test_a_parked_fetch_is_withheld_too(tmp_path: Path) -> None:
    async with limited(tmp_path, Limit.FETCH, batches=2) as (broker, request, _):
        parked = asyncio.create_task(request(ApiKey.FETCH, 12, fetch("t", {0: 2}, max_wait_ms=30_000)))
        await until(lambda: broker.handlers.fetch.parked_count == 1)
        assert offsets(await request(ApiKey.FETCH, 12, fetch("t", {0: 0}))) == [0, 1]
        await request(ApiKey.PRODUCE, 9, produce("t", {0: batch(b"x" * 5000)}))
        assert (await parked).responses == ()


@pytest.mark.parametrize("size", [100, 3000, 10_000, 50_000])
def test_a_consumer_that_ignores_pauses_progresses_at_no_more_than_its_quota(size: int) -> None:
    meter = Meter()
    meter.limit = RATE
    admitted = sum(size for tick in range(10_000) if meter.admit(size, 1000 + tick / 10)[0])
    assert 0.7 * 1000 * RATE < admitted <= 1.25 * 1000 * RATE


def create(name: str):
    topic = {"name": name, "num_partitions": 12, "replication_factor": 1, "assignments": [], "configs": []}
    return ApiKey.CREATE_TOPICS, 5, {"topics": [topic], "timeout": 30_000, "validate_only": False}


@pytest.mark.parametrize("limit", [Limit.PRODUCE, Limit.MUTATION, Limit.REQUEST])
def test_a_new_connection_waits_out_the_pause_of_its_quota(tmp_path: Path, limit: Limit) -> None:
    requests = {
        Limit.PRODUCE: [(ApiKey.PRODUCE, 9, produce("t", {0: batch(b"x" * 10_900)}))] * 2,
        Limit.MUTATION: [create("a"), create("b")],
        Limit.REQUEST: [(ApiKey.LIST_GROUPS, 3, {})] * 2,
    }[limit]

    async def scenario() -> None:
        async with limited(tmp_path, limit, RATE if limit is Limit.PRODUCE else 1) as (broker, request, now):
            await request(*requests[0])
            if limit is Limit.REQUEST:
                broker.quotas._registry.meter(limit, "ANONYMOUS", "test").use(100, now[0])
            loop = asyncio.get_running_loop()
            began = loop.time()
            await request(*requests[1])
            assert loop.time() - began > 0.9

    run_on_virtual_time(scenario())
