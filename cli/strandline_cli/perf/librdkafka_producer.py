"""The producer for the client settings and the old clusters that the built-in producer does not support."""

from typing import TYPE_CHECKING

from strandline_cli.client.connection import Target
from strandline_cli.client.results import explain
from strandline_cli.perf.load import Load, id_of
from strandline_cli.perf.trial import DELIVERY_TIMEOUT_S, ClientEvents
from strandline_client.kafka.settings import allows_idempotence

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message, ThrottleEvent


class LibrdkafkaProducer:
    """Implements `clients.Producer`."""

    def __init__(self, target: Target, load: Load) -> None:
        """Connect to the cluster. Raises ClickException."""
        self._topic = load.topic
        self._events = ClientEvents()
        settings = {
            "enable.idempotence": allows_idempotence(target.settings),
            "message.timeout.ms": 1000 * DELIVERY_TIMEOUT_S,
            "message.max.bytes": max(1_000_000, load.record_bytes + 1024),
            "queue.buffering.max.kbytes": load.queue_bytes // 1024,
            "delivery.report.only.error": True,
            "on_delivery": self._on_failure,
            "throttle_cb": self._on_throttle,
        }
        self._producer = target.producer(load.topic, settings)

    def close(self) -> None:
        """Abandon the records that are not yet written."""
        self._producer.purge(blocking=False)

    @property
    def pending_records(self) -> int:
        """See `Producer.pending_records`."""
        return len(self._producer)

    def produce(self, partition: int, value: bytes) -> bool:
        """See `Producer.produce`."""
        try:
            self._producer.produce(self._topic, value, None, partition)
        except BufferError:
            self._producer.poll(0)  # An acknowledged record leaves the queue only in a poll.
            return False
        return True

    def poll(self) -> ClientEvents:
        """See `Producer.poll`."""
        self._producer.poll(0)
        events, self._events = self._events, ClientEvents()
        return events

    def _on_failure(self, error: KafkaError, message: Message) -> None:
        self._events.errors[id_of(message.value())] = explain(error)

    def _on_throttle(self, event: ThrottleEvent) -> None:
        self._events.is_throttled |= event.throttle_time > 0
