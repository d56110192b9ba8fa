"""A transactional producer, a `read_committed` consumer and topic deletion for the in-process cluster."""

from datetime import timedelta

from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.raw_client import FETCH_V, fetch, produce, row

from strandline_cluster.model import TOPIC, new_object
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

TRANSACTIONAL_ID = "app"
_RETRIABLE = {
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
}
_VALUES = (b"<first>", b"<second>", b"<third>")
FIRST, SECOND, THIRD = _VALUES


async def request(three, broker, key, version, body):
    async with three.client(broker) as client:
        return await client.ask(key, version, body)


def _leader(three, topic, index):
    for broker in three.brokers.values():
        partition = broker.replicas.find(topic, index)
        if partition is not None and partition.is_leader:
            return broker
    return None


async def leader_of(three, topic, index=0):
    await until(lambda: _leader(three, topic, index) is not None)
    return _leader(three, topic, index)


async def create(three, name, *, partitions=1, replicas=3, grace="1h", annotations=None):
    """Apply a Topic with `deletionPolicy: Delete`, and return its id once every broker sees it."""
    spec = {
        "clusterRef": {"name": "test"},
        "partitions": partitions,
        "replicas": replicas,
        "deletionPolicy": "Delete",
        "deletionGracePeriod": grace,
    }
    await three.made.store.create(TOPIC, new_object(TOPIC, name, spec, annotations=annotations))
    await until(lambda: all(name in broker.view.topics for broker in three.brokers.values()))
    return (await leader_of(three, name)).view.topics[name].topic_id


async def undelete(three, name, topic_id="true", **spec):
    return await create(three, name, annotations={"strandline.io/undelete": str(topic_id)}, **spec)


async def delete(three, name):
    store = three.made.store
    await store.delete_if(TOPIC, name, uid=(await store.get(TOPIC, name))["metadata"]["uid"])
    await eventually(
        lambda: store.list(TOPIC), lambda found: all(one["metadata"]["name"] != name for one in found[0])
    )
    await until(lambda: all(name not in broker.replicas.by_key for broker in three.brokers.values()))


async def read_committed(three, topic, index=0):
    """Wait until no transaction is open in a partition, and return which of the known values are committed."""

    async def fetch_when_stable():
        body = {**fetch(topic, {index: offset}), "isolation_level": 1}
        broker = await leader_of(three, topic, index)
        partition = broker.replicas.find(topic, index)
        found = row(await request(three, broker, ApiKey.FETCH, FETCH_V, body))
        return (
            found if not found.error_code and found.last_stable_offset == partition.log.end_offset else None
        )

    offset, committed = 0, []
    while (found := await eventually(fetch_when_stable, bool)).last_stable_offset > offset:
        aborted = {one.first_offset for one in found.aborted_transactions or ()}
        data = bytes(found.records)
        while data:  # every batch has one record, and every transaction has one batch per partition
            end = 12 + int.from_bytes(data[8:12])
            if offset not in aborted:
                committed += (value for value in _VALUES if value in data[:end])
            offset, data = offset + 1, data[end:]
    return committed


class Producer:
    """A client of transaction version 1 or 2 that retries where Kafka's clients do."""

    def __init__(self, three, version=1, transactional_id=TRANSACTIONAL_ID):
        self.three, self.version, self.transactional_id = three, version, transactional_id
        self.identity = {}
        self._sequences = {}

    async def coordinator(self):
        async def find():
            body = {"key_type": 1, "coordinator_keys": [self.transactional_id]}
            broker = next(iter(self.three.brokers.values()))
            (found,) = (await request(self.three, broker, ApiKey.FIND_COORDINATOR, 4, body)).coordinators
            return None if found.error_code else self.three.brokers.get(found.node_id)

        return await eventually(find, lambda broker: broker is not None)

    async def init(self):
        body = {"transaction_timeout": timedelta(minutes=10), "producer_id": -1, "producer_epoch": -1}
        self._adopt(await self._call(ApiKey.INIT_PRODUCER_ID, 4, body))
        return self

    async def try_add(self, topic, index=0):
        """Send AddPartitionsToTxn once, and return its error code."""
        body = {
            "transactional_id": self.transactional_id,
            **self.identity,
            "topics": [{"name": topic, "partitions": [index]}],
        }
        body = {f"v3_and_below_{name}": value for name, value in body.items()}
        response = await request(self.three, await self.coordinator(), ApiKey.ADD_PARTITIONS_TO_TXN, 3, body)
        return response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code

    async def send(self, topic, value, index=0, *, add=True, key=None):
        if add and self.version == 1:
            await eventually(lambda: self.try_add(topic, index), _succeeded)
        partition = (await leader_of(self.three, topic, index)).view.topics[topic].topic_id, index
        sequence = self._sequences[partition] = self._sequences.get(partition, -1) + 1
        batch = build_batch(
            [Record(timestamp=self.three.made.machines.clock.now_ms(), key=key, value=value)],
            **self.identity,
            base_sequence=sequence,
            transactional=True,
        )
        body = {**produce(topic, {index: batch}), "transactional_id": self.transactional_id}

        async def attempt():
            leader = await leader_of(self.three, topic, index)
            return row(
                await request(self.three, leader, ApiKey.PRODUCE, 9 if self.version == 1 else 12, body)
            ).error_code

        await eventually(attempt, _succeeded)

    async def commit_offset(self, broker, group, topic, offset):
        """Add a group's offset in partition 0 to the transaction. `broker` is the group's coordinator."""
        assert await self.try_commit_offset(broker, group, topic, offset) is ErrorCode.NONE

    async def try_commit_offset(self, broker, group, topic, offset, **member):
        body = {**self.identity, "group_id": group}
        await self._call(ApiKey.ADD_OFFSETS_TO_TXN, 3, body)
        row = {"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}
        body |= {"transactional_id": self.transactional_id, "topics": [{"name": topic, "partitions": [row]}]}
        response = await request(self.three, broker, ApiKey.TXN_OFFSET_COMMIT, 3, body | member)
        return response.topics[0].partitions[0].error_code

    async def end(self, *, commit=True):
        response = await self._call(
            ApiKey.END_TXN, 3 if self.version == 1 else 5, {**self.identity, "committed": commit}
        )
        if self.version == 2:
            self._adopt(response)

    async def describe(self):
        body = {"transactional_ids": [self.transactional_id]}
        response = await request(self.three, await self.coordinator(), ApiKey.DESCRIBE_TRANSACTIONS, 0, body)
        return response.transaction_states[0]

    async def completed(self):
        await eventually(self.describe, lambda found: found.transaction_state.startswith("Complete"))

    async def _call(self, key, version, body):
        async def attempt():
            return await request(
                self.three,
                await self.coordinator(),
                key,
                version,
                {"transactional_id": self.transactional_id, **body},
            )

        return await eventually(attempt, lambda response: _succeeded(response.error_code))

    def _adopt(self, response):
        self.identity = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        self._sequences.clear()


def _succeeded(code):
    assert code is ErrorCode.NONE or code in _RETRIABLE, f"{code.name} is fatal for a producer"
    return code is ErrorCode.NONE
