"""The clients of a mirror schedule. The same producers write to the source, and to the target after its promotion."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation import messages
from tests.simulation.fetch_errors import check_fetch_error
from tests.simulation.frames import ChannelClosed
from tests.simulation.mirroring.schedule import COMPACTED
from tests.simulation.producer import REQUEST_TIMEOUT_MS, check_write_error
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_protocol.batch import Record, build_batch, iter_batches, iter_records, read_end_txn_marker
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.journal import TopicPartition

GROUP = "app"
_KEY_LIFETIME_S = 1.5
_TRANSACTION_TIMEOUT_MS = 4_000
_DELIVERY_S = 2.5


def draw_records(client: SimClient) -> list[Record]:
    """Draw one batch. Keys fall out of use, so that later writes do not hide a missed tombstone."""
    rng, oldest_key = client.rng, int(client.loop.time() / _KEY_LIFETIME_S)
    return [
        Record(
            timestamp=client.now_ms() - rng.randrange(100),
            key=b"k%d" % (oldest_key + rng.randrange(2)),
            value=None if rng.random() < 0.3 else rng.randbytes(rng.choice((0, 8, 60))),
            headers=(("id", rng.randbytes(6)), ("empty", None))[: rng.randint(1, 2)],
        )
        for _ in range(rng.choice((1, 2, 3)))
    ]


async def _choose_partition(client: SimClient, topics: tuple[str, ...]) -> TopicPartition:
    if client.rng.random() < 0.1:
        await client.refresh()
    while not (known := sorted(key for key in client.leaders if key[0] in topics)):
        await client.refresh()
    return client.rng.choice(known)


async def produce(
    client: SimClient, key: TopicPartition, batch: bytes, *, expected: ErrorCode = ErrorCode.NONE
) -> messages.Produced:
    """Send one batch with `acks=all`, once. Any error other than `expected` must be retriable."""
    produced = messages.Produced(ErrorCode.LEADER_NOT_AVAILABLE, -1)
    if (leader := client.leader(key)) is not None:
        client.journal.count("produce requests")
        try:
            response = await client.ask(
                leader.broker,
                lambda cid, name: messages.produce(cid, name, *key, batch, -1, REQUEST_TIMEOUT_MS),
                _DELIVERY_S,
            )
            produced = messages.read_produced(response)
            if produced.error not in (ErrorCode.NONE, expected):
                check_write_error(client, key, produced.error)
        except ChannelClosed:
            pass
    if produced.error:
        await client.refresh()
    return produced


async def write_plain(client: SimClient, topics: tuple[str, ...], interval_s: float) -> None:
    """Write batches outside transactions until the client stops."""
    while not client.stopping:
        key = await _choose_partition(client, topics)
        compression = client.rng.choice((Compression.NONE, Compression.NONE, Compression.LZ4))
        await produce(client, key, build_batch(draw_records(client), compression=compression))
        await asyncio.sleep(client.rng.uniform(0.3, 1.7) * interval_s)


async def write_transactions(client: SimClient, topics: tuple[str, ...], version: int) -> None:
    """Commit and abort transactions until the client stops."""
    while not client.stopping:
        producer = TransactionalProducer(
            client, client.name, version=version, timeout_ms=_TRANSACTION_TIMEOUT_MS
        )
        try:
            await client.refresh()
            await producer.start()
            while not client.stopping:
                await _write_transaction(producer, topics)
        except ProducerFenced:
            continue


async def _write_transaction(producer: TransactionalProducer, topics: tuple[str, ...]) -> None:
    client = producer.client
    try:
        for _ in range(client.rng.choice((2, 3))):
            await producer.send_records(
                await _choose_partition(client, topics), draw_records(client), _DELIVERY_S
            )
            await asyncio.sleep(0 if client.stopping else client.rng.uniform(0.1, 1.0))
        await producer.end(commit=client.rng.random() < 0.6)
    except TransactionFailed:
        await producer.end(commit=False)


async def _ask_coordinator(client: SimClient, build: Callable[[int, str], bytes]) -> bytes | None:
    """Send a request to the group's coordinator, once. Return None if that fails."""
    try:
        found = await client.ask_any(lambda cid, name: messages.find_coordinator(cid, name, GROUP))
        error, broker = messages.read_coordinator(found)
        if not error:
            return await client.ask(broker, build)
    except ChannelClosed:
        pass
    await client.refresh()
    return None


async def commit_offset(client: SimClient, topic: str, offset: int) -> bool:
    """Commit the group's offset in partition 0, once. Return whether the commit was acknowledged."""
    client.journal.count("commits")
    response = await _ask_coordinator(
        client, lambda cid, name: messages.offset_commit(cid, name, GROUP, -1, "", topic, {0: offset})
    )
    return response is not None and not messages.read_committed(response)[0]


async def committed_offset(client: SimClient, topic: str) -> int | None:
    """Return the group's offset in partition 0, -1 if it has none, or None if the request fails."""
    response = await _ask_coordinator(
        client, lambda cid, name: messages.offset_fetch(cid, name, GROUP, topic, [0])
    )
    error, offsets = messages.read_offsets(response) if response is not None else (1, {})
    return None if error else offsets[0]


class Consumed(NamedTuple):
    """The records that a consumer receives from a whole partition, and the log start offset at the end."""

    log_start: int
    records: list[Record]


async def consume(client: SimClient, key: TopicPartition, *, committed: bool) -> Consumed:
    """Read a partition up to its high watermark, or with `committed` up to its last stable offset."""
    offset, records = 0, []
    while True:
        fetched = await _fetch(client, key, offset, committed=committed)
        if fetched is None:
            await client.refresh()
        elif fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE:
            offset = fetched.log_start
        elif offset >= (fetched.last_stable_offset if committed else fetched.high_watermark) or (
            key[0] == COMPACTED and not fetched.records  # a gap can end at the last stable offset
        ):
            return Consumed(
                fetched.log_start, [record for record in records if record.offset >= fetched.log_start]
            )
        else:
            offset = _take_records(fetched, offset, records)


async def _fetch(
    client: SimClient, key: TopicPartition, offset: int, *, committed: bool
) -> messages.Fetched | None:
    if (leader := client.leader(key)) is None:
        return None
    wanted = [(key[0], [messages.FetchFrom(key[1], leader.epoch, offset)])]
    client.journal.count("fetch requests")
    try:
        response = await client.ask(
            leader.broker,
            lambda cid, name: messages.fetch(
                cid, name, wanted, max_wait_ms=100, max_bytes=1 << 16, committed=committed
            ),
        )
    except ChannelClosed:
        return None
    (fetched,) = messages.read_fetched(response)
    is_out_of_range = fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE and fetched.log_start > offset
    if fetched.error and not is_out_of_range:
        check_fetch_error(client.journal, leader, offset, fetched)
        return None
    return fetched


def _take_records(fetched: messages.Fetched, offset: int, records: list[Record]) -> int:
    """Add the records of a response that a Kafka consumer returns, and return the next offset."""
    upcoming = sorted(fetched.aborted, key=lambda entry: entry[1], reverse=True)
    aborting: set[int] = set()
    for start, header in iter_batches(fetched.records):
        while upcoming and upcoming[-1][1] <= header.last_offset:
            aborting.add(upcoming.pop()[0])
        found = list(iter_records(fetched.records[start : start + header.size]))
        if header.is_control:
            if found and not read_end_txn_marker(found[0])[0]:
                aborting.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in aborting):
            records += [record for record in found if record.offset >= offset]
        offset = max(offset, header.next_offset)
    return offset
