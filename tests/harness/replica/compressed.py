"""Scenarios in which three brokers replicate with `replica_compression`. Tests and mutants share them."""

import asyncio
import random
from unittest.mock import patch

from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, trio
from tests.harness.replica.racks import MIN_ISR_2, RACKS
from tests.virtual.peers import SimPeers
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.replica import compression
from strandline_broker.replica.fetcher import FETCH_VERSION
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_protocol.fetch_client import decode_fetch_response, encode_fetch_request
from strandline_protocol.fetch_compression import MAX_BODY_BYTES, ResponseCompressor

TEXT = b'{"station": "Cuxhaven", "tide": "low"}' * 50


class Replicas:
    """One partition on three brokers."""

    def __init__(self, three):
        self.three = three
        self._rng = random.Random(0)

    async def create(self):
        await self.three.made.create_topic(TOPIC, config={**MIN_ISR_2, "retention.ms": "-1"}, replicas=3)
        await self.three.in_sync(3)
        await self.write(TEXT)

    @property
    def leader_id(self):
        return self.three.leader().config.broker_id

    @property
    def follower_id(self):
        return (self.leader_id + 1) % 3

    @property
    def saved_bytes(self):
        totals = self.three.leader().replication.handler.compression
        return totals.input_bytes - totals.output_bytes if totals else 0

    @property
    def failures(self):
        return sum(broker.replication.fetchers.counters.failures for broker in self.three.brokers.values())

    async def write(self, *values):
        assert await self.three.write(*values) == [0] * len(values), "replication stalls"

    async def count_compressing(self):
        """Write a record that shrinks to almost nothing, and return how many followers got it compressed."""
        before = self.saved_bytes
        await self.write(TEXT)
        return round((self.saved_bytes - before) / len(TEXT))

    async def write_mixed(self):
        """Write records that shrink, grow, need several blocks, are too large, and repeat earlier records."""
        noise, too_large = self._rng.randbytes(20_000), self._rng.randbytes(MAX_BODY_BYTES)
        failures = self.failures
        await self.write(TEXT, noise, noise, too_large, too_large[-500:], TEXT * 100, noise[:500], TEXT)
        assert self.failures == failures, "a connection failed"

    async def restart(self, broker_id, **settings):
        await self.three.stop(broker_id)
        await self.three.start(broker_id, **settings)
        await self.three.in_sync(3)
        await asyncio.sleep(1)  # until every parked fetch knows the new Lease

    def assert_identical(self):
        logs = [self.three.partition(broker_id).log for broker_id in range(3)]
        contents = {b"".join(segment.file.pread(segment.size, 0) for segment in log.segments) for log in logs}
        assert len(contents) == 1, "the replicas differ"
        assert TEXT in contents.pop()


async def with_replicas(scenario, directory, **settings):
    async with trio(directory, RACKS, replica_compression="true", **settings) as three:
        replicas = Replicas(three)
        await replicas.create()
        await scenario(replicas)
        replicas.assert_identical()


def run_compressed(scenario, directory):
    run_on_virtual_time(with_replicas(scenario, directory))


async def plain_and_compressed_responses_alternate(replicas):
    await replicas.write_mixed()
    assert await replicas.count_compressing() == 2


async def follower_reconnects(replicas):
    machines = replicas.three.made.machines
    for _ in range(2):
        assert machines.network.reset(machines.host(replicas.follower_id), machines.host(replicas.leader_id))
        await asyncio.sleep(1)
        assert await replicas.count_compressing() == 2, "compression does not resume"
        await replicas.write_mixed()
    streams = replicas.three.leader().replication.handler._compression_streams
    assert len(streams) == 2, "a closed connection keeps its window"


async def setting_is_rolled_off_and_on(replicas):
    is_enabled = dict.fromkeys(range(3), True)
    for value in (False, True):
        for broker_id in range(3):
            await replicas.restart(broker_id, replica_compression=str(value).lower())
            is_enabled[broker_id] = value
            expected = sum(is_enabled.values()) - 1 if is_enabled[replicas.leader_id] else 0
            assert await replicas.count_compressing() == expected
            await replicas.write_mixed()


async def follower_shares_the_rack(replicas):
    await replicas.restart(replicas.follower_id, rack=RACKS[replicas.leader_id])
    assert await replicas.count_compressing() == 1, "compression within a rack"


async def follower_has_no_rack(replicas):
    await replicas.restart(replicas.follower_id, rack="")
    assert await replicas.count_compressing() == 1, "compression without a rack"


async def response_is_damaged(replicas):
    """One bit of a record flips on its way to one follower, where zstd has stored the record literally."""
    compress, noise = ResponseCompressor.compress, random.Random(1).randbytes(2_000)
    replacements = [noise[:1_000] + bytes([noise[1_000] ^ 1]) + noise[1_001:]]

    def damage_once(compressor, correlation_id, body):
        response = compress(compressor, correlation_id, body)
        if replacements and noise in response:
            return response.replace(noise, replacements.pop())
        return response

    with (
        patch.object(ResponseCompressor, "compress", damage_once),
        patch.object(compression, "PAUSE_AFTER_FAILURE_S", 5.0),
    ):
        await replicas.write(noise)
    assert not replacements
    assert await replicas.count_compressing() == 1, "compression does not pause"
    await asyncio.sleep(6)
    assert await replicas.count_compressing() == 2, "compression does not resume"


async def client_offers_compression(replicas):
    leader, partition = replicas.three.leader(), replicas.three.partition(replicas.leader_id)
    await until(lambda: partition.high_watermark > 0)
    peers = SimPeers(replicas.three.made.machines.network.of("client"), "client")
    connection = await peers.connect(*leader.view.leases[replicas.leader_id].listeners["PLAINTEXT"])
    connection.accept_compression(True)
    saved_bytes = replicas.saved_bytes
    codes = []
    for replica_id in (-1, replicas.follower_id):
        request = encode_fetch_request(
            FETCH_VERSION,
            replica_id=replica_id,
            replica_epoch=partition.leadership.state.isr[1].generation,
            max_wait_ms=0,
            min_bytes=1,
            max_bytes=1 << 20,
            session_id=0,
            session_epoch=-1,
            topics=[(partition.topic_id, [(0, partition.leader_epoch, 0, -1, 0, 1 << 20)])],
            forgotten=[],
            accepts_compression=True,
        )
        body = await connection.request(ApiKey.FETCH, FETCH_VERSION, request)
        codes.append(decode_fetch_response(body, FETCH_VERSION).error_code)
    connection.close()
    assert replicas.saved_bytes == saved_bytes, "compression for a client"
    assert codes == [0, ErrorCode.CLUSTER_AUTHORIZATION_FAILED]


SCENARIOS = (
    plain_and_compressed_responses_alternate,
    follower_reconnects,
    setting_is_rolled_off_and_on,
    follower_shares_the_rack,
    follower_has_no_rack,
    response_is_damaged,
    client_offers_compression,
)
