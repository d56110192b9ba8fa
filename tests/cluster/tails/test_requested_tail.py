"""The tail that `strandline dev` requests before it stops its brokers."""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import patch_spec
from tests.harness.points.cluster import KEEP, Failing
from tests.harness.tails.cluster import tail_source

from strandline_broker.backup.cuts.messages import Step
from strandline_cli.dev.last_tail import WAIT_S, can_take_tail, store_last_tail
from strandline_cluster.model import TOPIC


def request_last_tail(cluster):
    return store_last_tail(cluster.store, "test", lambda: True)


@pytest.mark.parametrize("is_tail_running", [False, True])
async def test_the_tail_has_all_records_from_before_the_request(tmp_path, is_tail_running):
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.start_chain()
        has_cut = asyncio.Event()

        async def delay_upload():
            has_cut.set()
            await asyncio.sleep(1)

        if is_tail_running:
            cluster.once_before(Step.COLLECT, delay_upload)
            cluster.request_tail()
            await has_cut.wait()
        await cluster.write("t", b"last")
        assert await request_last_tail(cluster)
        assert (await cluster.restore()).values("t") == [b"last"]


async def test_a_failing_bucket_ends_the_wait_and_causes_no_rapid_retries(tmp_path):
    async with tail_source(tmp_path) as cluster:
        await cluster.start_chain()
        state = cluster.writer.view.state
        assert can_take_tail(state, ())
        assert not can_take_tail(state, ("tiering.tail.interval.ms=0",))
        steps = []

        async def note_step(step, broker_id):
            steps.append((step, broker_id))

        cluster.before_tail_step, cluster.faulty.plan = note_step, Failing("/tails/")
        began_ms = cluster.now_ms
        assert not await request_last_tail(cluster)
        assert cluster.now_ms - began_ms == pytest.approx(WAIT_S * 1000, abs=10)
        assert 1 <= steps.count((Step.PREPARE_TAIL, 0)) <= 6
        cluster.faulty.plan = None
        await until(lambda: not cluster.writer.view.state.tail_request)


async def test_a_partition_that_waits_for_a_point_gets_it_before_the_request_ends(tmp_path):
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t", config={"remote.storage.enable": "false"})
        await cluster.start_chain()
        await patch_spec(cluster.store, TOPIC, "t", "config", KEEP)
        await asyncio.sleep(2)
        await cluster.write("t", b"last")
        assert await request_last_tail(cluster)
        assert (await cluster.restore()).values("t") == [b"last"]
