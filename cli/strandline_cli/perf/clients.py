"""The producers and the consumer of a run, on librdkafka.

A record's value is its id, followed by random bytes. Each record goes through a random producer to a random partition,
as records with keys do. The consumer joins no group and commits nothing.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.positions import known_offsets
from strandline_cli.client.results import NoResponseError, explain, is_end
from strandline_cli.kafka.settings import allows_idempotence
from strandline_cli.perf.trial import DELIVERY_TIMEOUT_S, ClientEvents

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, Producer, ThrottleEvent
    from confluent_kafka.admin import AdminClient

ID_BYTES: Final = 8
_OVERHEAD_BYTES: Final = 80
"""The most that a log stores in addition to a value, which is when the record has a batch of its own."""
_RANDOM_BYTES: Final = 4 << 20
"""Values repeat after this many bytes. That is more than a batch has, so compression gains nothing."""
_QUEUE_BYTES: Final = 64 << 20
"""The size of all producers' queues together."""
_MAX_RECORDS_PER_RECEIVE: Final = 2_000
_SHORTEST_POLL_S: Final = 0.001
_SHORT_SLEEP_S: Final = 0.00025
_OFFSETS_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Load:
    """The properties of a load that all trials of a run share."""

    topic: str
    partitions: int
    producers: int
    record_bytes: int

    def stored_bytes(self, record_count: int) -> int:
        """Return an upper limit on what a run of so many records adds to one replica, including the warm-up."""
        warm_up_bytes = self.producers * self.partitions * (ID_BYTES + _OVERHEAD_BYTES)
        return warm_up_bytes + record_count * (self.record_bytes + _OVERHEAD_BYTES)

    def records_within(self, max_bytes: int) -> int:
        """Return the most records for which `stored_bytes` stays within a limit."""
        return (max_bytes - self.stored_bytes(0)) // (self.record_bytes + _OVERHEAD_BYTES)


class KafkaClients:
    """Implements `trial.Clients` within the block of `connect`. All methods raise ClickException."""

    _consumer: Consumer

    def __init__(self, admin: AdminClient, load: Load) -> None:
        self._admin = admin
        self._load = load
        self._producers: list[Producer] = []
        self._events = ClientEvents()
        self._ids = itertools.count()
        self._rng = random.Random(0)  # noqa: S311 - a repeatable load
        self._random_bytes = self._rng.randbytes(_RANDOM_BYTES + load.record_bytes)

    @contextlib.contextmanager
    def connect(self, target: Target) -> Iterator[None]:
        """Create the clients. After the block, discard the records that they have not sent."""
        from confluent_kafka import KafkaException, TopicPartition

        load = self._load
        # A client must not bring the topic back after its deletion.
        target = replace(target, settings={**target.settings, "allow.auto.create.topics": "false"})
        consumer_settings = {
            "throttle_cb": self._on_throttle,
            "fetch.queue.backoff.ms": 1,  # By default, a full queue stops all fetches for a second.
        }
        with target.consumer(consumer_settings) as self._consumer:
            try:
                self._consumer.assign(
                    [TopicPartition(load.topic, index, 0) for index in range(load.partitions)]
                )
                for _ in range(load.producers):
                    self._producers.append(target.producer(load.topic, self._producer_settings(target)))
                yield
            except KafkaException as error:
                raise click.ClickException(explain(error.args[0])) from None
            finally:
                for producer in self._producers:
                    producer.purge(blocking=False)

    def _producer_settings(self, target: Target) -> dict[str, Any]:
        load = self._load
        return {
            "enable.idempotence": allows_idempotence(target.settings),
            "message.timeout.ms": 1000 * DELIVERY_TIMEOUT_S,
            "message.max.bytes": max(1_000_000, load.record_bytes + 1024),
            "queue.buffering.max.kbytes": max(_QUEUE_BYTES // load.producers, 2 * load.record_bytes) // 1024,
            "delivery.report.only.error": True,
            "on_delivery": self._on_failure,
            "throttle_cb": self._on_throttle,
        }

    def warm_up(self, should_stop: Callable[[], bool]) -> None:
        """Pass a record from each producer through each partition, so that no trial waits for a connection."""
        unsent = list(itertools.product(self._producers, range(self._load.partitions)))
        in_flight: set[int] = set()
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while (unsent or in_flight) and not should_stop():
            while unsent and (record_id := self._produce(*unsent[-1], ID_BYTES)) is not None:
                in_flight.add(record_id)
                unsent.pop()
            in_flight.difference_update(self.receive(0.05))
            if errors := self.poll().errors:
                raise click.ClickException(f"the first records were not written: {errors[min(errors)]}")
            if time.monotonic() > deadline:
                raise NoResponseError(
                    f"the first records did not arrive within {DELIVERY_TIMEOUT_S} s; check that the topic has as "
                    "many replicas as min.insync.replicas requires"
                )

    def send(self) -> int | None:
        """See `Clients.send`."""
        load = self._load
        # `randrange` takes several times as long.
        producer = self._producers[int(self._rng.random() * load.producers)]
        return self._produce(producer, int(self._rng.random() * load.partitions), load.record_bytes)

    def _produce(self, producer: Producer, partition: int, value_bytes: int) -> int | None:
        record_id = next(self._ids)
        start = record_id * value_bytes % _RANDOM_BYTES
        value = record_id.to_bytes(ID_BYTES) + self._random_bytes[start + ID_BYTES : start + value_bytes]
        try:
            producer.produce(self._load.topic, value, None, partition)
        except BufferError:
            producer.poll(0)  # An acknowledged record leaves the queue only in a poll.
            return None
        return record_id

    def receive(self, timeout_s: float) -> list[int]:
        """See `Clients.receive`."""
        if 0 < timeout_s < _SHORTEST_POLL_S:
            time.sleep(_SHORT_SLEEP_S)  # librdkafka rounds the timeout down to 0, so the caller would spin.
        # With a timeout, `consume` would wait for the full number of records.
        first = self._consumer.poll(timeout_s)
        if first is None:
            return []
        record_ids = []
        for message in (first, *self._consumer.consume(_MAX_RECORDS_PER_RECEIVE, 0)):
            if error := message.error():
                is_end((message.topic() or "", message.partition() or 0), error)  # raises a permanent error
            else:
                record_ids.append(_id_of(message))
        return record_ids

    def poll(self) -> ClientEvents:
        """See `Clients.poll`."""
        self._admin.poll(0)  # refreshes its OAuth token, which the deletion of the topic needs
        for producer in self._producers:
            producer.poll(0)
        events, self._events = self._events, ClientEvents()
        return events

    def is_drained(self) -> bool:
        """See `Clients.is_drained`."""
        if any(len(producer) for producer in self._producers):
            return False
        positions = {
            (position.topic, position.partition): position.offset
            for position in self._consumer.position(self._consumer.assignment())
        }
        ends = known_offsets(self._admin, positions, "latest", timeout_s=_OFFSETS_TIMEOUT_S)
        return all(partition in ends and offset >= ends[partition] for partition, offset in positions.items())

    def _on_failure(self, error: KafkaError, message: Message) -> None:
        self._events.errors[_id_of(message)] = explain(error)

    def _on_throttle(self, event: ThrottleEvent) -> None:
        self._events.is_throttled |= event.throttle_time > 0


def _id_of(message: Message) -> int:
    return int.from_bytes((message.value() or b"")[:ID_BYTES])
