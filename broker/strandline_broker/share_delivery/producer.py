"""Lets the broker write a record batch to any partition, like a producer with `acks=all`.

Share groups need this for their dead letters, because any broker may lead the partition of the dead-letter topic. If this
broker does, the batch is appended directly. Otherwise it is sent to the leader in a Produce request.

`BrokerProducer` makes one attempt and checks no ACLs. The caller must authorize the write and retry after a failure.
"""

import asyncio
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.log.batches.inspection import in_thread
from strandline_broker.log.batches.validate import DeepValidationRequiredError, validate_records
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from uuid import UUID

    from strandline_broker.replica.disk_pressure import DiskPressure
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock

_VERSION: Final = 13
"""The version of Produce. It names topics by id, so a batch cannot reach a new topic that reuses a deleted one's name."""
_COMMIT_TIMEOUT: Final = timedelta(seconds=5)
"""The timeout in the Produce request: how long the other broker waits for its replicas."""
_TIMEOUT_S: Final = 10.0
"""The limit for a whole attempt, including the time to connect."""


class _Commit:
    """The `AppendWaiter` of a local append. It takes the place of a produce request, and sets `done` on any outcome."""

    def __init__(self) -> None:
        self.acks = -1  # Kafka's value for `acks=all`
        self.waits_below_min_isr = False
        self.done = asyncio.Event()

    def partition_done(self, row: ProduceResult) -> None:
        self.done.set()


class BrokerProducer:
    """Appends directly if this broker leads the partition, and otherwise sends a Produce request to the leader."""

    def __init__(
        self,
        replicas: PartitionTable,
        pressure: DiskPressure,
        connect: Callable[[int], Awaitable[PeerConnection]],
        clock: Clock,
    ) -> None:
        self._replicas = replicas
        self._pressure = pressure
        self._connect = connect
        self._clock = clock
        self._idle_links: dict[int, list[BrokerLink]] = {}
        """The unused connections, by broker id. Each call has one to itself, so a stalled partition delays no other."""

    async def produce(self, topic_id: UUID, index: int, batch: bytes) -> None:
        """Return when the batch is committed. Raises KafkaError, after which the outcome is unknown."""
        partition = self._replicas.find(topic_id.bytes, index)
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if partition is not None and partition.is_leader:
                    error_code = await self._append(partition, memoryview(bytearray(batch)))
                else:
                    error_code = await self._send(topic_id, index, batch)
        except TimeoutError:
            error_code = ErrorCode.REQUEST_TIMED_OUT
        except PeerError as error:
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, str(error)) from error
        if error_code:
            raise KafkaError(ErrorCode(error_code))

    async def _append(self, partition: Partition, batch: memoryview) -> int:
        """Append the batch to a partition that this broker leads, wait for the outcome, and return its error code."""
        if self._pressure.is_rejecting:
            raise self._pressure.reject_batch()
        commit = _Commit()
        result = new_result(partition.index)
        now_ms = self._clock.now_ms()
        # The topic config for which the batch's records were validated, or None if they have not been.
        validated_for = None
        while True:
            try:
                partition.stage(commit, result, batch, now_ms, validated_for)
                break
            except DeepValidationRequiredError as required:
                # The records must be checked one by one, which is too slow for the event loop. Do that in a thread and
                # try again. The loop can repeat, because the topic's config may change meanwhile.
                validated_for = required.config
                batch = await in_thread(partial(validate_records, batch, validated_for, now_ms))
        # `commit` writes the staged batch to the log, and returns whether the log now needs a sync.
        if partition.write_staged():
            partition.log.sync_soon()
        try:
            await commit.done.wait()
        except asyncio.CancelledError:
            partition.pending_appends.forget(commit)
            raise
        return result.error_code

    async def _send(self, topic_id: UUID, index: int, batch: bytes) -> int:
        """Send the batch to the partition's leader, and return the error code. Raises PeerError."""
        leader = self._replicas.current_leader(topic_id.bytes, index)
        if leader is None:
            return ErrorCode.LEADER_NOT_AVAILABLE
        leader_id, _ = leader
        if leader_id < 0:
            return ErrorCode.LEADER_NOT_AVAILABLE
        topic = {"topic_id": topic_id, "partition_data": [{"index": index, "records": batch}]}
        body = {"transactional_id": None, "acks": -1, "timeout": _COMMIT_TIMEOUT, "topic_data": [topic]}
        idle_links = self._idle_links.setdefault(leader_id, [])
        link = idle_links.pop() if idle_links else BrokerLink(leader_id, self._connect)
        response = await link.request(ApiKey.PRODUCE, _VERSION, body)  # a failure closes the link
        idle_links.append(link)
        return int(response.responses[0].partition_responses[0].error_code)

    def close(self) -> None:
        """Close the idle connections. Cancelling a call closes its connection."""
        for links in self._idle_links.values():
            for link in links:
                link.close()
