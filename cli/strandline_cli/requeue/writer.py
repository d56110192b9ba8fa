"""Writes failed records (*jobs*) to their original topic (the *queue*) again, for `strandline groups requeue`.

The writer builds batches and sends Produce requests itself, because librdkafka's Python binding cannot carry every
header name that a job may have. It uses `acks=all` without idempotence. If a response is lost, the retry therefore
writes the jobs a second time, but no acknowledged job is lost.
"""

from collections.abc import Callable, Sequence
from typing import Final

from strandline_broker.seams.clock import Clock
from strandline_cli.requeue.failures import failure
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.errors import RequestError, result_of
from strandline_client.kafka.requests.producing import produce
from strandline_client.kafka.retry import retry
from strandline_client.reading.protocol_source import RETRIES
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import NEXT_OFFSET, Record, build_batch
from strandline_protocol.compression import Compression
from strandline_protocol.errors import ErrorCode

_COMMIT_TIMEOUT_MS: Final = 20_000
"""How long the leader may wait for its replicas."""
_TOO_LARGE: Final = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})


class JobWriter:
    """Writes to one queue. Call `open` first. All coroutines raise CommandError."""

    def __init__(self, connections: Connections, queue: str, clock: Clock) -> None:
        self._cluster = Cluster(connections, {ApiKey.METADATA, ApiKey.PRODUCE})
        self._queue = queue
        self._clock = clock
        self.partition_count = 0

    async def open(self) -> None:
        """Read the queue's metadata."""
        try:
            await retry(self._cluster, RETRIES, self._refresh)
        except RequestError as error:
            raise failure(f"find {self._queue}", error) from None

    async def _refresh(self) -> None:
        await self._cluster.refresh([self._queue])
        self.partition_count = len(self._cluster.require_topic(self._queue).leaders)

    async def write(self, partition: int, jobs: Sequence[Record], on_written: Callable[[int], None]) -> None:
        """Append jobs to a partition of the queue, in their order.

        The jobs may be divided into several batches. `on_written` is called with the number of jobs in each batch that
        is acknowledged, so after a failure the caller knows how many of the first jobs were written.
        """
        try:
            await self._write_or_split(partition, jobs, on_written)
        except RequestError as error:
            advice = "raise its max.message.bytes" if error.code in _TOO_LARGE else "check its settings"
            raise failure(f"write to {self._queue}-{partition}", error, advice) from None

    async def _write_or_split(
        self, partition: int, jobs: Sequence[Record], on_written: Callable[[int], None]
    ) -> None:
        """Write the jobs as one batch, or as two halves if the leader rejects that batch as too large or invalid.

        A single job may be the cause. Repeated halving writes all jobs before that one, and then raises its
        RequestError.
        """
        try:
            await self._produce(partition, jobs, Compression.NONE)
        except RequestError as error:
            is_too_large = error.code in _TOO_LARGE
            if len(jobs) > 1 and (is_too_large or error.code is ErrorCode.INVALID_RECORD):
                middle = len(jobs) // 2
                await self._write_or_split(partition, jobs[:middle], on_written)
                await self._write_or_split(partition, jobs[middle:], on_written)
                return
            if not is_too_large:
                raise
            # A single job is too large. It once fitted into this topic, perhaps because its producer compressed it.
            await self._produce(partition, jobs, Compression.ZSTD)
        on_written(len(jobs))

    async def _produce(self, partition: int, jobs: Sequence[Record], compression: Compression) -> None:
        # With its old timestamp, retention could delete a job before a worker gets it.
        now_ms = self._clock.now_ms()
        records = [job._replace(offset=NEXT_OFFSET, timestamp=now_ms) for job in jobs]
        batches = {partition: build_batch(records, compression=compression)}

        async def attempt() -> None:
            leader = self._cluster.leader((self._queue, partition))
            results = await produce(self._cluster, leader.broker, self._queue, batches, _COMMIT_TIMEOUT_MS)
            result_of(results[partition])

        await retry(self._cluster, RETRIES, attempt, self._refresh)
