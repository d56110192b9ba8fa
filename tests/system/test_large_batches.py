"""Batches that the leader enlarges, or that decompress to far more than a request may have."""

import asyncio

from tests.harness.brokers.in_process import cluster, leads, run_on_real_time, running
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import TOPIC, trio
from tests.virtual.async_plugin import run_with

from strandline_cli.client.connection import Target
from strandline_cli.console.reading import offsets_in
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.compression import Compression

pytestmark = run_with(run_on_real_time)


async def write_zeros(demo, broker, size):
    record = Record(timestamp=broker.clock.now_ms(), value=bytes(size))
    request = produce(TOPIC, {0: build_batch([record], compression=Compression.ZSTD)})
    client = await demo.connect(broker)
    assert not row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, request)).error_code


async def test_followers_copy_a_batch_that_is_larger_than_any_request(tmp_path):
    async with trio(
        tmp_path, socket_request_max_bytes="65536", replica_fetch_response_max_bytes="65536"
    ) as three:
        config = {"max.message.bytes": str(32 << 20), "compression.type": "uncompressed"}
        await three.made.create_topic(TOPIC, config=config, replicas=2)
        await write_zeros(three.made, await three.in_sync(2), 17 << 20)
        assert list(three.log_ends().values()) == [1, 1]


async def test_commands_read_a_record_above_the_default_limit_of_librdkafka(tmp_path):
    async with cluster(tmp_path) as demo, running(demo) as broker:
        await demo.create_topic(TOPIC)
        await leads(broker, TOPIC)
        await write_zeros(demo, broker, 100_000_001)
        host, port = broker.server.address("PLAINTEXT")
        target = Target(f"{host}:{port}", tmp_path, {})
        assert await asyncio.to_thread(offsets_in, target, TOPIC, {0: range(1)}, uncommitted=True) == {0: {0}}
