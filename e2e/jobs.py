"""Numbered records that a consumer group and a share group both read."""

import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from confluent_kafka import AcknowledgeType, Consumer, Message, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.crash.kill_load import CLIENT

from e2e.demo import Demo
from e2e.kube import wait_for

TIMEOUT_S = 120.0
PARTITIONS = 3


class Jobs:
    """A new topic, and a consumer group and a share group that both start at its beginning."""

    def __init__(self, demo: Demo) -> None:
        self._topic = f"jobs-{uuid.uuid4().hex[:8]}"
        self._client: dict[str, Any] = CLIENT | {"bootstrap.servers": demo.outside()}
        self._share_group = f"{self._topic}-workers"
        admin = AdminClient(self._client)
        admin.create_topics([NewTopic(self._topic, PARTITIONS, 3)])[self._topic].result(TIMEOUT_S)
        reset = ConfigEntry(
            "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
        )
        group = ConfigResource(ConfigResource.Type.GROUP, self._share_group, incremental_configs=[reset])
        admin.incremental_alter_configs([group])[group].result(TIMEOUT_S)

    def produce(self, numbers: range) -> None:
        producer = Producer(self._client | {"enable.idempotence": True})
        for number in numbers:
            producer.produce(self._topic, str(number).encode(), partition=number % PARTITIONS)
        assert producer.flush(TIMEOUT_S) == 0

    def consume(self, count: int) -> list[int]:
        """Join the consumer group, read at least `count` records, commit and leave."""
        settings = {
            "group.id": f"{self._topic}-readers",
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        with closing(Consumer(self._client | settings)) as consumer:
            consumer.subscribe([self._topic])
            messages: list[Message] = []
            while len(messages) < count:
                messages += wait_for(lambda: consumer.consume(count, 1.0), TIMEOUT_S, "records")
            assert not any(partition.error for partition in consumer.commit(asynchronous=False))
        return sorted(_numbers(messages))

    def work(self, count: int) -> list[int]:
        """Join the share group, accept at least `count` records and leave."""
        settings = {"group.id": self._share_group, "share.acknowledgement.mode": "explicit"}
        with ShareConsumer(self._client | settings) as worker:
            worker.subscribe([self._topic])
            messages: list[Message] = []
            while len(messages) < count:
                for message in wait_for(lambda: list(worker.poll(1.0)), TIMEOUT_S, "jobs"):
                    worker.acknowledge(message, AcknowledgeType.ACCEPT)
                    messages.append(message)
                assert not any(worker.commit_sync(TIMEOUT_S).values())
        return sorted(_numbers(messages))


def _numbers(messages: list[Message]) -> Iterator[int]:
    for message in messages:
        assert message.error() is None, message.error()
        yield int(message.value())
