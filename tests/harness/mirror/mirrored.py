"""A following topic on the in-process cluster, the batches of a source, and a client of AppendMirrored."""

import asyncio

from tests.checks.committed_reads import read_committed
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row
from tests.harness.brokers.trio import TOPIC
from tests.harness.txn.cluster import leader_of, request

from strandline_cluster import model
from strandline_protocol import append_mirrored
from strandline_protocol.apis import ApiKey
from strandline_protocol.append_mirrored import AppendMirroredRequest, MirroredAppend
from strandline_protocol.batch import Record, build_batch, build_end_txn_marker
from strandline_protocol.errors import ErrorCode

SOURCE = "old-cluster/AAAAAAAAAAAAAAAAAAAABQ"
FOLLOWING = {"mirror.source": SOURCE, "retention.ms": "-1"}
WRITTEN_MS = 1_600_000_000_000
SOURCE_EPOCH = 99


def data(offset, *values, producer_id=-1, transactional=False, key=None, **options):
    """Return a batch as the source stores it."""
    records = [Record(timestamp=WRITTEN_MS + offset % 1000, key=key, value=value) for value in values]
    if producer_id >= 0:
        options = {"producer_id": producer_id, "producer_epoch": 3, "base_sequence": 0} | options
    return build_batch(
        records, base_offset=offset, leader_epoch=SOURCE_EPOCH, transactional=transactional, **options
    )


def in_transaction(offset, *values, producer_id=7, **options):
    return data(offset, *values, producer_id=producer_id, transactional=True, **options)


def marker(offset, *, commit, producer_id=7):
    return build_end_txn_marker(
        commit=commit,
        producer_id=producer_id,
        producer_epoch=3,
        coordinator_epoch=50,
        timestamp=WRITTEN_MS,
        base_offset=offset,
        leader_epoch=SOURCE_EPOCH,
    )


async def send(client, broker, expected_end, *batches, topic=TOPIC, source=SOURCE, start=0, timeout_ms=5000):
    """Append to partition 0, and return the whole response."""
    topic_id = broker.view.topics[topic].topic_id.bytes
    append = MirroredAppend(topic_id, 0, source, expected_end, start, b"".join(batches))
    body = append_mirrored.encode_request_body(AppendMirroredRequest(timeout_ms, [append]))
    response = await client.exchange(append_mirrored.APPEND_MIRRORED_KEY, append_mirrored.VERSION, body)
    return append_mirrored.decode_response_body(response)


async def append(three, expected_end, *batches, topic=TOPIC, **options):
    """Append to the leader of partition 0, and return its result."""

    async def attempt():
        leader = await leader_of(three, topic)
        async with three.client(leader) as client:
            return (await send(client, leader, expected_end, *batches, topic=topic, **options)).results[0]

    return await eventually(attempt, lambda result: result.error_code is not ErrorCode.NOT_LEADER_OR_FOLLOWER)


async def copy(three, expected_end, *batches, **options):
    result = await append(three, expected_end, *batches, **options)
    assert result.error_code is ErrorCode.NONE, result
    return result


async def create_following(three, config=(), *, replicas=3):
    spec = {
        "clusterRef": {"name": "test"},
        "replicas": replicas,
        "deletionPolicy": "Delete",
        "deletionGracePeriod": "1h",
        "config": FOLLOWING | dict(config),
    }
    await three.made.store.create(model.TOPIC, model.new_object(model.TOPIC, TOPIC, spec))
    return await three.in_sync(replicas)


async def alter(client, settings, topic=TOPIC):
    """Set topic configs, or delete those whose value is None. Return the row of the response."""
    configs = [
        {"name": name, "config_operation": int(value is None), "value": value}
        for name, value in settings.items()
    ]
    body = {"resources": [{"resource_type": 2, "resource_name": topic, "configs": configs}]}
    response = await client.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, body | {"validate_only": False})
    return response.responses[0]


async def promote(three):
    async with three.client(await leader_of(three, TOPIC)) as client:
        assert (await alter(client, {"mirror.promoted": "true"})).error_code is ErrorCode.NONE
    await until(lambda: all(three.partition(n).log.config.mirror_promoted for n in three.isr()))


async def read(client, offset=0, *, committed=True):
    """Return (offset, value) of the records that a consumer sees from `offset` on."""
    found = []
    while True:
        body = fetch(TOPIC, {0: offset}, max_wait_ms=500) | {"isolation_level": int(committed)}
        response = row(await client.ask(ApiKey.FETCH, FETCH_V, body))
        assert not response.error_code, f"at offset {offset}: {response.error_code!r}"
        if offset >= (response.last_stable_offset if committed else response.high_watermark):
            return found
        aborted = [(txn.producer_id, txn.first_offset) for txn in response.aborted_transactions or ()]
        seen, offset = read_committed(bytes(response.records or b""), aborted, offset)
        found += [(record.offset, record.value) for record in seen]
        await asyncio.sleep(0)


async def read_leader(three, offset=0, *, committed=True):
    async with three.client(await leader_of(three, TOPIC)) as client:
        return await read(client, offset, committed=committed)


async def write_marker(three, producer_id):
    """Abort a transaction as an administrator does, and return the error code."""
    entry = {
        "producer_id": producer_id,
        "producer_epoch": 3,
        "transaction_result": False,
        "topics": [{"name": TOPIC, "partition_indexes": [0]}],
        "coordinator_epoch": 50,
    }
    response = await request(three, three.leader(), ApiKey.WRITE_TXN_MARKERS, 1, {"markers": [entry]})
    return response.markers[0].topics[0].partitions[0].error_code
