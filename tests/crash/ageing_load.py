"""The load of the ageing test. Each round uses a new topic, producer and groups, and leaves only a few quiet records."""

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from strandline_cluster.model import PARTITION_SET, TOPIC, new_object
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.stores.sqlite_store import SqliteStore

CLUSTER = "demo"
PERMANENT_TOPIC = "permanent"
"""Its offsets and producers disappear only when they expire, and its records only through retention."""
_QUIET_TOPICS = {"quiet-a": {}, "quiet-b": {}, "quiet-keys": {"cleanup.policy": "compact"}}
"""Each round adds a tiny record with a new key, which outlives the run. Only the upload deadline seals their segments."""
TIMEOUT_S = 60.0
_RECORDS = 12
_VALUE = b"x" * 1000
_TINY_SEGMENTS = {"internal.segment.bytes": "4000", "local.retention.ms": "1000"}
_COMPACTED = {"internal.segment.bytes": "4000", "cleanup.policy": "compact"}

_FAST_COMPACTION = {"segment.ms": "20000", "delete.retention.ms": "20000", "min.cleanable.dirty.ratio": "0.1"}


class Load:
    """Runs rounds against a cluster. With `leak`, the rounds delete neither their topics nor their share groups."""

    def __init__(self, bootstrap: str, store_file: Path, replicas: int, *, leak: bool) -> None:
        self._client = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._admin = AdminClient(self._client)
        self._store_file = store_file
        self._replicas = replicas
        self._leak = leak
        self._create_topic(PERMANENT_TOPIC, _TINY_SEGMENTS | {"retention.ms": "30000"})
        for name, config in _QUIET_TOPICS.items():
            self._create_topic(name, config)
        self._quiet_producer = Producer(self._client)
        self.run_round(0)  # creates all internal topics
        self._in_store(_compact_internal_topics_sooner)

    def run_round(self, number: int) -> None:
        """Write a new topic, read it with each type of group, and delete it. Raises if a step fails."""
        topic = f"topic-{number}"
        created = self._create_topic(topic, _COMPACTED if number % 3 == 0 else _TINY_SEGMENTS)
        self._produce(topic, f"producer-{number}" if number % 2 == 0 else None)
        self._write_quiet_topics(str(number))
        for protocol in ("classic", "consumer"):
            self._consume(topic, f"{protocol}-{number}", protocol)
        self._work(topic, f"share-{number}")
        if not self._leak:
            self._in_store(lambda store: store.delete_if(TOPIC, topic, uid=created["metadata"]["uid"]))

    def _in_store(self, call: Callable[[SqliteStore], Any]) -> Any:
        async def run() -> Any:
            store = SqliteStore(self._store_file)
            try:
                return await call(store)
            finally:
                await store.close()

        return asyncio.run(run())

    def _create_topic(self, name: str, config: dict[str, str]) -> Any:
        """Apply a Topic, because Kafka's API cannot set the grace period."""
        spec = {
            "clusterRef": {"name": CLUSTER},
            "partitions": 1,
            "replicas": self._replicas,
            "config": config,
        }
        spec |= {"deletionPolicy": "Delete", "deletionGracePeriod": "5s"}
        created = self._in_store(lambda store: store.create(TOPIC, new_object(TOPIC, name, spec)))
        for _ in _attempts(f"topic {name} gets no leader"):
            found = self._admin.list_topics(timeout=TIMEOUT_S).topics.get(name)
            if found is not None and found.partitions and found.partitions[0].leader >= 0:
                break
            time.sleep(0.2)
        return created

    def _produce(self, topic: str, transactional_id: str | None) -> None:
        settings = {**self._client, "enable.idempotence": True, "batch.num.messages": 3}
        producer = Producer(settings | ({"transactional.id": transactional_id} if transactional_id else {}))
        producer.list_topics(
            timeout=TIMEOUT_S
        )  # otherwise the first request waits half a second for metadata
        if transactional_id:
            producer.init_transactions(TIMEOUT_S)
            producer.begin_transaction()
        for index in range(_RECORDS):
            producer.produce(topic, _VALUE, key=str(index))
        producer.produce(PERMANENT_TOPIC, _VALUE)
        if transactional_id:
            producer.commit_transaction(TIMEOUT_S)
        if producer.flush(TIMEOUT_S):
            raise TimeoutError(f"the records of {topic} are not acknowledged")

    def _write_quiet_topics(self, key: str) -> None:
        for topic in _QUIET_TOPICS:
            self._quiet_producer.produce(topic, b"value", key=key)
        if self._quiet_producer.flush(TIMEOUT_S):
            raise TimeoutError("the records of the quiet topics are not acknowledged")

    def _consume(self, topic: str, group: str, protocol: str) -> None:
        settings = {"group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest"}
        with Consumer(self._client | settings | {"fetch.wait.max.ms": 100}) as consumer:
            consumer.subscribe([topic])
            _read_all(group, lambda: consumer.consume(_RECORDS, 0.5))
            consumer.commit(offsets=[TopicPartition(PERMANENT_TOPIC, 0, 0)], asynchronous=False)

    def _work(self, topic: str, group: str) -> None:
        self._alter(ResourceType.GROUP, group, {"share.auto.offset.reset": "earliest"})
        with ShareConsumer(self._client | {"group.id": group, "fetch.wait.max.ms": 100}) as consumer:
            consumer.subscribe([topic])
            _read_all(group, lambda: consumer.poll(0.5))
            consumer.commit_sync()
        self._alter(ResourceType.GROUP, group, {"share.auto.offset.reset": None})
        for _ in () if self._leak else _attempts(f"{group} cannot be deleted"):
            try:
                self._admin.delete_consumer_groups([group], request_timeout=TIMEOUT_S)[group].result()
            except KafkaException as error:
                if error.args[0].code() != KafkaError.NON_EMPTY_GROUP:
                    raise
                time.sleep(0.2)
            else:
                break

    def _alter(self, kind: ResourceType, name: str, configs: Mapping[str, str | None]) -> None:
        entries = [
            ConfigEntry(
                key, value, incremental_operation=AlterConfigOpType.SET if value else AlterConfigOpType.DELETE
            )
            for key, value in configs.items()
        ]
        resource = ConfigResource(kind, name, incremental_configs=entries)
        self._admin.incremental_alter_configs([resource], request_timeout=TIMEOUT_S)[resource].result()


async def _compact_internal_topics_sooner(store: SqliteStore) -> None:
    """Edit the PartitionSets, because no setting shortens the day for which internal topics keep their tombstones."""
    for part in (await store.list(PARTITION_SET))[0]:
        if part["spec"]["topicName"] in INTERNAL_TOPICS:
            change = {"op": "add", "path": "/spec/config", "value": part["spec"]["config"] | _FAST_COMPACTION}
            name, uid = part["metadata"]["name"], part["metadata"]["uid"]
            await store.patch_if(PARTITION_SET, name, uid=uid, tests=(), operations=[change])


def _attempts(problem: str) -> Iterator[None]:
    """Yield until the timeout, and then raise."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        yield
    raise TimeoutError(problem)


def _read_all(group: str, poll: Callable[[], Any]) -> None:
    keys = set()
    for _ in _attempts(f"{group} does not get its records"):
        keys.update(message.key() for message in poll() if message.error() is None)
        if len(keys) == _RECORDS:
            return
