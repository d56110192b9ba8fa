"""A tiered topic on three in-process brokers: numbered records, written and read across both tiers."""

import asyncio

from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, TIMEOUT_S, fetch, produce, row, values
from tests.harness.brokers.trio import TOPIC, Trio
from tests.virtual.faulty_store import Fault, Kind

from strandline_broker.replica.tier import PartitionTier
from strandline_broker.server.broker import Broker
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

FIRST_MS = 1_700_000_000_000
CONFIG = {"internal.segment.bytes": "4000", "local.retention.bytes": "1", "retention.ms": "-1"}


def texts(start: int, end: int) -> list[bytes]:
    return [b"record %06d " % number + bytes([number % 251]) * 300 for number in range(start, end)]


def stamped(number: int) -> bytes:
    """Return a batch of one record whose timestamp encodes its number."""
    record = Record(-1, FIRST_MS + number, None, texts(number, number + 1)[0], ())
    return bytes(build_batch([record]))


async def write(three: Trio, start: int, end: int) -> None:
    """Produce records with increasing timestamps, one per batch.

    Each record's number is its offset. If the leader epoch changes meanwhile, the records that were not appended are
    retried.
    """
    await until(lambda: three.leader() is not None)
    broker = three.leader()
    assert broker is not None
    async with three.client(broker) as client:
        number = start
        while number < end:
            answer = await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: stamped(number)}))
            if row(answer).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER:
                await until(lambda: three.leader() is broker)
                number = three.log_ends()[broker.config.broker_id]
            else:
                assert row(answer).error_code == ErrorCode.NONE
                number += 1


async def read_all(three: Trio, broker: Broker, start: int = 0) -> list[bytes | None]:
    """Read as a consumer does, until the high watermark."""
    found: list[bytes | None] = []
    offset = start
    async with three.client(broker) as client, asyncio.timeout(TIMEOUT_S):
        while True:
            answer = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: offset}, max_wait_ms=200)))
            assert answer.error_code == ErrorCode.NONE
            seen = [(at, value) for at, value in values(answer) if at >= offset]
            found += [value for _, value in seen]
            if seen:
                assert seen[0][0] == offset
                offset = seen[-1][0] + 1
            elif offset >= answer.high_watermark:
                return found


def tier(three: Trio, broker_id: int) -> PartitionTier:
    partition = three.partition(broker_id)
    assert partition is not None
    assert partition.tier is not None
    return partition.tier


def local_starts(three: Trio) -> list[int]:
    return [
        partition.log.start_offset for n in three.brokers if (partition := three.partition(n)) is not None
    ]


async def tiered(three: Trio, offset: int) -> Broker:
    """Wait until all brokers have deleted their local records below `offset`, and return the leader."""
    await until(lambda: len(local_starts(three)) == len(three.brokers) and min(local_starts(three)) >= offset)
    broker = three.leader()
    assert broker is not None
    return broker


async def started(three: Trio, **config: str) -> None:
    await three.made.create_topic(TOPIC, replicas=3, config={**CONFIG, **config})
    await three.in_sync(3)


class Away:
    """A fault plan that fails every request."""

    def draw(self, operation: str, key: str) -> Fault:
        return Fault(Kind.UNAVAILABLE)
