"""The built-in producer, which sends the batches of many partitions in one request, as Kafka's Java producer does.

librdkafka sends one partition in each request, and five requests at a time. With 200 partitions and a round trip of
20 ms, a batch then waits for 800 ms, however fast the cluster is.

Records wait in a queue for their leader. When the oldest has waited for `linger.ms`, the queue becomes one request.
Several requests to a leader can be in flight. Strandline's client sends each on a connection of its own, so they may
overtake each other. Each request therefore occupies a *slot*, which has its own producer id and sequence numbers. A
retry creates no duplicate, and a measurement does not need the records in order.
"""

import asyncio
import contextlib
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from strandline_broker.seams.clock import Clock
from strandline_cli.client import denials
from strandline_cli.perf.batches import (
    MAX_RECORDS,
    NO_IDENTITY,
    RECORD_OVERHEAD_BYTES,
    encode_batch,
)
from strandline_cli.perf.load import Load, id_of
from strandline_cli.perf.producer_settings import ProducerSettings
from strandline_cli.perf.trial import DELIVERY_TIMEOUT_S, ClientEvents, Write
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.errors import TEMPORARY_ERRORS, RequestError, result_of
from strandline_client.kafka.requests.producing import Identity, init_producer_id, produce
from strandline_client.kafka.retry import RetryPolicy, retry
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import HEADER_SIZE
from strandline_protocol.errors import ErrorCode

_SLOTS_PER_LEADER: Final = 5
_MAX_CONNECTIONS_PER_BROKER: Final = 300
"""For all producers together. If there are many producers, each has fewer slots."""
_MAX_REQUEST_BYTES: Final = 1_000_000
_COMMIT_TIMEOUT_MS: Final = 10_000
_SEQUENCE_LIMIT: Final = 1 << 31
_PRODUCER_STATE_LOST: Final = frozenset(
    {ErrorCode.UNKNOWN_PRODUCER_ID, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER}
)
_RETRIES: Final = RetryPolicy(DELIVERY_TIMEOUT_S, TEMPORARY_ERRORS | _PRODUCER_STATE_LOST)


@dataclass(slots=True)
class _Batch:
    """Records for one partition. `created_at` is the monotonic time at which the first one was queued."""

    partition: int
    created_at: float
    values: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class _Slot:
    """The state of an idempotent producer that has at most one request in flight."""

    identity: Identity = NO_IDENTITY
    sequences: Counter[int] = field(default_factory=Counter)
    """The next sequence number, by partition."""

    def reset(self) -> None:
        """Make the next request use a new producer id."""
        self.identity = NO_IDENTITY
        self.sequences.clear()


class _LeaderQueue:
    """The unsent batches for one leader, and the slots that are free to send them."""

    def __init__(self, load: Load, settings: ProducerSettings) -> None:
        slot_count = min(_SLOTS_PER_LEADER, _MAX_CONNECTIONS_PER_BROKER // load.producers)
        self.free_slots = [_Slot() for _ in range(slot_count)]
        self._linger_s = settings.linger_ms / 1000
        self._record_bytes = load.record_bytes + RECORD_OVERHEAD_BYTES
        batch_bytes = min(settings.batch_bytes, _MAX_REQUEST_BYTES) - HEADER_SIZE
        self._records_per_batch = max(1, min(batch_bytes // self._record_bytes, MAX_RECORDS))
        self._batches: OrderedDict[int, list[_Batch]] = OrderedDict()
        """By partition, in the order in which the partitions are served. No list is empty."""

    def append(self, partition: int, value: bytes, monotonic: Callable[[], float]) -> None:
        """Add a record to the partition's last batch, or to a new one."""
        batches = self._batches.setdefault(partition, [])
        if not batches or len(batches[-1].values) == self._records_per_batch:
            batches.append(_Batch(partition, monotonic()))
        batches[-1].values.append(value)

    def is_ready(self, now: float) -> bool:
        """Return whether a slot is free, and the next batch is full or has waited for `linger.ms`."""
        if not self._batches or not self.free_slots:
            return False
        batch = self._next_batch()
        return len(batch.values) == self._records_per_batch or now >= batch.created_at + self._linger_s

    def pop_request(self) -> dict[int, _Batch]:
        """Remove and return the batches for one request, by partition."""
        request: dict[int, _Batch] = {}
        request_bytes = 0
        for _ in range(len(self._batches)):
            request_bytes += HEADER_SIZE + len(self._next_batch().values) * self._record_bytes
            if request and request_bytes > _MAX_REQUEST_BYTES:
                break
            partition, batches = self._batches.popitem(last=False)
            request[partition] = batches.pop(0)
            if batches:
                self._batches[partition] = batches
        return request

    def _next_batch(self) -> _Batch:
        return next(iter(self._batches.values()))[0]


class BuiltinProducer:
    """Implements `clients.Producer`. Call `open` first, and then `start_requests` about once a millisecond."""

    def __init__(
        self, connections: Connections, load: Load, settings: ProducerSettings, clock: Clock
    ) -> None:
        self._cluster = Cluster(connections, {ApiKey.METADATA, ApiKey.INIT_PRODUCER_ID, ApiKey.PRODUCE})
        self._topic = load.topic
        self._settings = settings
        self._clock = clock
        self._queues: defaultdict[int, _LeaderQueue] = defaultdict(lambda: _LeaderQueue(load, settings))
        self._leaders = [-1] * load.partitions
        self._max_pending_records = load.queue_bytes // load.record_bytes
        self.pending_records = 0
        self._requests: list[asyncio.Task[None]] = []
        self._events = ClientEvents()
        self._reported_throttles = 0

    async def open(self) -> None:
        """Find the leaders, and get a connection and a producer id for each slot. Raises RequestError."""
        await self._cluster.connections.bootstrap()  # fails at once for a setting such as Kerberos
        await retry(self._cluster, _RETRIES, self._refresh_leaders)
        leaders = sorted(set(self._leaders))
        await asyncio.gather(
            *(self._prepare(slot, leader) for leader in leaders for slot in self._queues[leader].free_slots)
        )

    async def close(self) -> None:
        """Abandon the records that are not yet written."""
        for request in self._requests:
            request.cancel()
        await asyncio.gather(*self._requests, return_exceptions=True)
        self._cluster.connections.close()

    def produce(self, partition: int, value: bytes) -> bool:
        """See `Producer.produce`."""
        if self.pending_records >= self._max_pending_records:
            return False
        self.pending_records += 1
        self._queues[self._leaders[partition]].append(partition, value, self._clock.monotonic)
        return True

    def start_requests(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start a task for each request that is ready."""
        now = self._clock.monotonic()
        for queue in self._queues.values():
            while queue.is_ready(now):
                delivery = self._deliver(queue, queue.free_slots.pop(), queue.pop_request())
                self._requests.append(loop.create_task(delivery))

    def poll(self) -> ClientEvents:
        """See `Producer.poll`."""
        for request in self._requests:
            if request.done():
                request.result()  # An unexpected exception must not look like a slow cluster.
        self._requests = [request for request in self._requests if not request.done()]
        events, self._events = self._events, ClientEvents()
        events.is_throttled = self._cluster.throttled_responses > self._reported_throttles
        self._reported_throttles = self._cluster.throttled_responses
        return events

    async def _refresh_leaders(self) -> None:
        await self._cluster.refresh([self._topic])
        self._cluster.require_topic(self._topic)
        for partition in range(len(self._leaders)):
            self._leaders[partition] = self._cluster.leader((self._topic, partition)).broker

    async def _prepare(self, slot: _Slot, leader: int) -> None:
        # The slot's first write repeats a step that fails here, and reports its error.
        with contextlib.suppress(RequestError):
            await self._cluster.read_metadata((), broker_id=leader)
            await self._ensure_identity(slot, leader)

    async def _ensure_identity(self, slot: _Slot, broker: int) -> None:
        if self._settings.is_idempotent and slot.identity == NO_IDENTITY:
            slot.identity = result_of(await init_producer_id(self._cluster, broker))

    async def _deliver(self, queue: _LeaderQueue, slot: _Slot, unwritten: dict[int, _Batch]) -> None:
        """Write the batches or report their failure, and then free the slot."""
        try:
            await retry(
                self._cluster, _RETRIES, lambda: self._attempt(slot, unwritten), self._refresh_leaders
            )
        except RequestError as error:
            slot.reset()  # The leader may or may not have the sequence numbers of these batches.
            for batch in unwritten.values():
                self._events.errors.update(dict.fromkeys(map(id_of, batch.values), _explain(error)))
                self.pending_records -= len(batch.values)
        queue.free_slots.append(slot)

    async def _attempt(self, slot: _Slot, unwritten: dict[int, _Batch]) -> None:
        """Send each batch to its current leader, and remove it if it was written. Raises RequestError if any remains."""
        batches_by_leader: defaultdict[int, list[_Batch]] = defaultdict(list)
        for partition, batch in unwritten.items():
            batches_by_leader[self._leaders[partition]].append(batch)
        errors: dict[int, RequestError] = {}
        for leader, batches in batches_by_leader.items():
            errors |= await self._send(slot, leader, batches)
            for batch in batches:
                if batch.partition not in errors:
                    self._record_write(slot, unwritten.pop(batch.partition))
        if not errors:
            return
        # After any other error, a batch may have been written, and a new producer id would write it again.
        if all(error.code in _PRODUCER_STATE_LOST for error in errors.values()):
            slot.reset()
        raise next(iter(errors.values()))

    async def _send(self, slot: _Slot, leader: int, batches: list[_Batch]) -> dict[int, RequestError]:
        """Send one Produce request, and return the errors by partition."""
        try:
            await self._ensure_identity(slot, leader)
            encoded = {batch.partition: self._encode(slot, batch) for batch in batches}
            results = await produce(
                self._cluster, leader, self._topic, encoded, _COMMIT_TIMEOUT_MS, self._settings.acks
            )
        except RequestError as error:
            return {batch.partition: error for batch in batches}
        return {
            partition: result
            for partition, result in results.items()
            if isinstance(result, RequestError) and result.code is not ErrorCode.DUPLICATE_SEQUENCE_NUMBER
        }

    def _encode(self, slot: _Slot, batch: _Batch) -> bytes:
        sequence = slot.sequences[batch.partition] % _SEQUENCE_LIMIT
        return encode_batch(
            batch.values, self._clock.now_ms(), self._settings.compression, slot.identity, sequence
        )

    def _record_write(self, slot: _Slot, batch: _Batch) -> None:
        slot.sequences[batch.partition] += len(batch.values)
        self.pending_records -= len(batch.values)
        self._events.writes.append(Write(len(batch.values), self._clock.monotonic() - batch.created_at))


def _explain(error: RequestError) -> str:
    if error.code is ErrorCode.MESSAGE_TOO_LARGE:
        return f"{error.code.name}; raise max.message.bytes of the topic"
    return f"{error}; {denials.advice(error.code.name) or 'find the cause with: strandline status'}"
