"""The producers and the consumer of a run.

Each record goes through a random producer to a random partition, as records with keys do. The consumer is librdkafka's.
It joins no group and commits nothing.

The built-in producers run on an event loop that advances only in `receive`. Their work thus delays the trial's own
thread, which measures that delay.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Protocol

import click

from strandline_broker.seams.clock import SystemClock
from strandline_cli.client.connection import Target
from strandline_cli.client.positions import known_offsets
from strandline_cli.client.results import NoResponseError, explain, is_end
from strandline_cli.perf.librdkafka_producer import LibrdkafkaProducer
from strandline_cli.perf.load import ID_BYTES, Load, id_of
from strandline_cli.perf.producer import BuiltinProducer
from strandline_cli.perf.producer_settings import NeedsLibrdkafkaError, ProducerSettings
from strandline_cli.perf.trial import DELIVERY_TIMEOUT_S, ClientEvents
from strandline_client.kafka.connections import open_connections
from strandline_client.kafka.errors import RequestError
from strandline_client.text import note

if TYPE_CHECKING:
    from confluent_kafka import Consumer, ThrottleEvent
    from confluent_kafka.admin import AdminClient

_RANDOM_BYTES: Final = 4 << 20
"""Values repeat after this many bytes. That is more than a batch has, so compression gains nothing."""
_MAX_RECORDS_PER_RECEIVE: Final = 2_000
_SHORTEST_POLL_S: Final = 0.001
_SHORT_SLEEP_S: Final = 0.00025
_OFFSETS_TIMEOUT_S: Final = 5.0


class Producer(Protocol):
    """Writes to the topic of a run."""

    @property
    def pending_records(self) -> int:
        """The number of records that were queued, and have neither been acknowledged nor failed."""

    def produce(self, partition: int, value: bytes) -> bool:
        """Queue a record, or return False if the queue is full."""

    def poll(self) -> ClientEvents:
        """Return what has happened since the last call."""


class KafkaClients:
    """Implements `trial.Clients` within the block of `connect`. All methods raise ClickException."""

    _consumer: Consumer
    _loop: asyncio.AbstractEventLoop

    def __init__(self, admin: AdminClient, load: Load) -> None:
        self._admin = admin
        self._load = load
        self._producers: list[Producer] = []
        self._builtin_producers: list[BuiltinProducer] = []
        """The same as `_producers`, or empty if those are librdkafka's."""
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
        with target.consumer(consumer_settings) as self._consumer, contextlib.ExitStack() as cleanup:
            self._loop = cleanup.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop)).get_loop()
            try:
                self._consumer.assign(
                    [TopicPartition(load.topic, index, 0) for index in range(load.partitions)]
                )
                self._open_producers(target, cleanup)
                yield
            except KafkaException as error:
                raise click.ClickException(explain(error.args[0])) from None

    @property
    def uses_librdkafka_producer(self) -> bool:
        """Whether the built-in producer could not be used."""
        return not self._builtin_producers

    def _open_producers(self, target: Target, cleanup: contextlib.ExitStack) -> None:
        count = self._load.producers
        try:
            self._builtin_producers = [self._open_builtin_producer(target, cleanup) for _ in range(count)]
            self._producers.extend(self._builtin_producers)
        except (NeedsLibrdkafkaError, RequestError) as reason:
            note(f"using librdkafka's producer, which is slow with many partitions: {reason}")
            for _ in range(count):
                producer = LibrdkafkaProducer(target, self._load)
                cleanup.callback(producer.close)
                self._producers.append(producer)

    def _open_builtin_producer(self, target: Target, cleanup: contextlib.ExitStack) -> BuiltinProducer:
        settings, endpoint = ProducerSettings.parse(target.settings), target.endpoint()
        producer = BuiltinProducer(open_connections(lambda: endpoint), self._load, settings, SystemClock())
        cleanup.callback(lambda: self._loop.run_until_complete(producer.close()))
        self._loop.run_until_complete(producer.open())
        return producer

    def warm_up(self, should_stop: Callable[[], bool]) -> None:
        """Pass a record from each producer through each partition, so that no trial waits for a connection."""
        unsent = list(itertools.product(self._producers, range(self._load.partitions)))
        in_flight: set[int] = set()
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while (unsent or in_flight) and not should_stop():
            while unsent and (record_id := self._produce(*unsent[-1], ID_BYTES)) is not None:
                in_flight.add(record_id)
                unsent.pop()
            if arrived := self.receive(0.05):
                in_flight.difference_update(arrived)
                # The first write to a partition is slow, so thousands of partitions need longer than one timeout.
                deadline = time.monotonic() + DELIVERY_TIMEOUT_S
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
        return record_id if producer.produce(partition, value) else None

    def _run_producers(self) -> bool:
        """Run one iteration of the event loop, and return whether a built-in producer has work."""
        busy_producers = [producer for producer in self._builtin_producers if producer.pending_records]
        for producer in busy_producers:
            producer.start_requests(self._loop)
        self._loop.stop()  # makes `run_forever` return without waiting
        self._loop.run_forever()
        return bool(busy_producers)

    def receive(self, timeout_s: float) -> list[int]:
        """See `Clients.receive`."""
        if self._run_producers():
            timeout_s = min(timeout_s, _SHORTEST_POLL_S)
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
                record_ids.append(id_of(message.value()))
        return record_ids

    def poll(self) -> ClientEvents:
        """See `Clients.poll`."""
        self._admin.poll(0)  # refreshes its OAuth token, which the deletion of the topic needs
        events, self._events = self._events, ClientEvents()
        for producer in self._producers:
            events.merge(producer.poll())
        return events

    def is_drained(self) -> bool:
        """See `Clients.is_drained`."""
        if any(producer.pending_records for producer in self._producers):
            return False
        positions = {
            (position.topic, position.partition): position.offset
            for position in self._consumer.position(self._consumer.assignment())
        }
        ends = known_offsets(self._admin, positions, "latest", timeout_s=_OFFSETS_TIMEOUT_S)
        return all(partition in ends and offset >= ends[partition] for partition, offset in positions.items())

    def _on_throttle(self, event: ThrottleEvent) -> None:
        self._events.is_throttled |= event.throttle_time > 0
