"""Reads a topic from Strandline or Apache Kafka through the Kafka protocol, with `read_committed`.

`ProtocolSource` implements `Source` for a running cluster. It reads in rounds. A round sends one Fetch request to
each of several leaders at once, and waits for all responses. After a temporary error, the next round uses new metadata.
The read fails if no partition has advanced for a while (see `RETRIES`).

Each metadata refresh during a read is *pinned* to the snapshot: the cluster id and the topic id must be unchanged,
because the same offsets could otherwise hold different records.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Final
from uuid import UUID

from strandline_client.errors import CommandError
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections, open_connections
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import TEMPORARY_ERRORS, RequestError, result_of
from strandline_client.kafka.model import Extent
from strandline_client.kafka.requests.configs import topic_settings
from strandline_client.kafka.requests.offsets import EARLIEST, LATEST, list_offsets, read_extents
from strandline_client.kafka.retry import Retries, RetryPolicy, retry
from strandline_client.kafka.settings import user_of
from strandline_client.reading import gaps
from strandline_client.reading.fetch import ROUND_BYTES, Batches, Empty, fetch_round
from strandline_client.reading.gaps import Cause, Gap, MissingRecordsError
from strandline_client.reading.source import NEXT_STEPS, Excerpt, PartitionState, Snapshot, choose_partitions
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import EncodeError, ErrorCode

RETRIES: Final = RetryPolicy(
    timeout_s=60.0,
    min_attempts=5,
    rarely_temporary={
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.OFFSET_OUT_OF_RANGE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    },
)
"""How long an export or a requeue continues without progress."""
_CLEANUP_POLICY: Final = "cleanup.policy"
_DELETED: Final = "the topic was deleted"
_DAMAGE_SEARCH_TIMEOUT_S: Final = 10.0


@contextlib.asynccontextmanager
async def open_cluster(endpoint: Endpoint) -> AsyncIterator[ProtocolSource]:
    """Yield a source that connects on first use."""
    with contextlib.closing(open_connections(lambda: endpoint)) as connections:
        yield ProtocolSource(connections, endpoint)


class ProtocolSource:
    """A `Source` for one topic."""

    def __init__(self, connections: Connections, endpoint: Endpoint, round_bytes: int = ROUND_BYTES) -> None:
        """`round_bytes` lowers the size of a round, for a caller that needs only a few records."""
        self._round_bytes = round_bytes
        self._cluster = Cluster(connections)
        self._endpoint = endpoint

    # -- the snapshot ------------------------------------------------------------------------------------------------

    async def take_snapshot(self, topic: str, partitions: Collection[int] | None) -> Snapshot:
        """See `Source`."""
        try:
            await self._cluster.refresh([topic])
        except RequestError as error:
            raise CommandError(
                f"no connection to {self._endpoint.servers}: {error}; check the address and the client settings"
            ) from None
        except EncodeError:
            raise CommandError(f"{topic[:300]!r} is not the name of a topic") from None
        if topic not in self._cluster.topics and topic not in self._cluster.topic_errors:
            raise CommandError(f"there is no topic {topic}; list them with: strandline topics")

        async def attempt() -> Snapshot:
            await self._cluster.refresh([topic])
            info = self._cluster.require_topic(topic, _DELETED)
            chosen = choose_partitions(topic, len(info.leaders), partitions)
            stable_ends = await self._list_offsets(topic, chosen, LATEST, committed=True)
            extents = await self._read_extents(topic, chosen)
            states = {
                number: PartitionState(extents[number], stable_ends[number], info.leaders[number].epoch)
                for number in chosen
            }
            return Snapshot(str(self._cluster.id), topic, UUID(bytes=info.id), states)

        return await self._retry(topic, attempt)

    async def offsets_at(self, snapshot: Snapshot, time_ms: int) -> dict[int, int]:
        """See `Source`."""

        async def attempt() -> dict[int, int]:
            await self._refresh_pinned(snapshot)
            return await self._list_offsets(snapshot.topic, snapshot.partitions, time_ms)

        return await self._retry(snapshot.topic, attempt)

    async def is_compacted(self, snapshot: Snapshot) -> bool:
        """See `Source`. A user without the permission DescribeConfigs gets no settings, and therefore False."""
        try:
            settings = await topic_settings(self._cluster, snapshot.topic, [_CLEANUP_POLICY])
        except RequestError:
            return False
        return _CLEANUP_POLICY in settings and "compact" in settings[_CLEANUP_POLICY].value

    async def _list_offsets(
        self, topic: str, partitions: Collection[int], which: int, *, committed: bool = False
    ) -> dict[int, int]:
        keys = [(topic, partition) for partition in partitions]
        results = await list_offsets(self._cluster, keys, which, committed=committed)
        offsets = {}
        for (_, partition), result in results.items():
            if isinstance(result, RequestError):
                raise RequestError(self._cluster.side, f"partition {partition}: {result}", result.code)
            offsets[partition] = result
        return offsets

    async def _read_extents(self, topic: str, partitions: Collection[int]) -> dict[int, Extent]:
        """Return the partitions' extents. A fetch at the end reports the true log start, and needs the permission Read."""
        earliest = await self._list_offsets(topic, partitions, EARLIEST)
        ends = await self._list_offsets(topic, partitions, LATEST)
        readable = {(topic, number): range(earliest[number], ends[number]) for number in partitions}
        extents = await read_extents(self._cluster, readable)
        return {number: result_of(extents[topic, number]) for number in partitions}

    # -- metadata and retries ----------------------------------------------------------------------------------------

    async def _refresh_pinned(self, snapshot: Snapshot) -> None:
        """Read the metadata. Raises CommandError if it shows another cluster or topic than the snapshot."""
        topic = snapshot.topic
        await self._cluster.refresh([topic])
        if self._cluster.id != snapshot.cluster_id:
            raise CommandError(
                f"{self._endpoint.servers} is now the cluster {self._cluster.id} instead of {snapshot.cluster_id}, "
                f"so the offsets of {topic} may have other records; read the topic again"
            )
        if self._cluster.require_topic(topic, _DELETED).id != snapshot.topic_id.bytes:
            raise CommandError(f"{topic} was deleted and created again; read the topic again")

    async def _retry[T](self, topic: str, attempt: Callable[[], Awaitable[T]]) -> T:
        try:
            return await retry(self._cluster, RETRIES, attempt)
        except RequestError as error:
            raise self._failure(topic, error) from None

    def _failure(self, topic: str, error: RequestError) -> CommandError:
        if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            step = f"{user_of(self._endpoint.settings)} needs the permission Read on the topic"
        elif error.code in TEMPORARY_ERRORS:
            step = "try again, or find the cause with: strandline status"
        else:
            step = "check the client settings and the brokers' logs"
        return CommandError(f"cannot read {topic}: {error}; {step}")

    # -- records -----------------------------------------------------------------------------------------------------

    async def read(self, snapshot: Snapshot, ranges: Mapping[int, range]) -> AsyncGenerator[Excerpt]:
        """See `Source`."""
        unread = {partition: offsets for partition, offsets in ranges.items() if offsets}
        retries = Retries(RETRIES, self._cluster.connections.rng)
        needs_metadata = True
        while unread:
            if needs_metadata:
                await self._retry(snapshot.topic, partial(self._refresh_pinned, snapshot))
            results = await self._fetch_round(snapshot, unread)
            errors: dict[int, RequestError] = {}
            has_advanced = False
            for partition, result in results.items():
                # The partition moves to the end, because a broker serves the first partitions of a fetch first.
                offsets = unread.pop(partition)
                if isinstance(result, RequestError):
                    errors[partition] = result
                else:
                    offsets = range(result.offsets.stop, offsets.stop)
                    has_advanced = True
                    yield result
                if offsets:
                    unread[partition] = offsets
            for partition, error in errors.items():
                await self._raise_if_permanent(snapshot, partition, unread[partition], error)
            needs_metadata = bool(errors)
            if has_advanced:
                retries = Retries(RETRIES, self._cluster.connections.rng)
            else:
                await self._pause_or_fail(snapshot, unread, errors, retries)

    async def _fetch_round(
        self, snapshot: Snapshot, unread: Mapping[int, range]
    ) -> dict[int, Excerpt | RequestError]:
        """Fetch once from some leaders. The result omits the partitions that got neither records nor an error."""
        starts = {partition: offsets.start for partition, offsets in unread.items()}
        results: dict[int, Excerpt | RequestError] = {}
        for response in await fetch_round(self._cluster, snapshot.topic, starts, unread, self._round_bytes):
            for partition, result in response.items():
                if isinstance(result, Batches):
                    results[partition] = _excerpt_of(snapshot, partition, unread[partition], result)
                elif not isinstance(result, Empty):
                    results[partition] = result.error
        return results

    async def _raise_if_permanent(
        self, snapshot: Snapshot, partition: int, unread: range, error: RequestError
    ) -> None:
        """Raise CommandError if no retry can succeed."""
        topic = snapshot.topic
        if error.code not in TEMPORARY_ERRORS:
            raise self._failure(topic, error)
        if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
            return

        async def read_extent() -> Extent:
            await self._refresh_pinned(snapshot)
            extents = await self._read_extents(topic, [partition])
            return extents[partition]

        # This error may be temporary, so the read fails only if the partition's current extent confirms it.
        extent = await self._retry(topic, read_extent)
        gap = gaps.first_gap(unread, extent)
        if gap is not None:
            raise MissingRecordsError(topic, partition, gap, NEXT_STEPS[gap.cause])

    async def _pause_or_fail(
        self,
        snapshot: Snapshot,
        unread: Mapping[int, range],
        errors: Mapping[int, RequestError],
        retries: Retries,
    ) -> None:
        """Handle a round without records. An empty response never means that the offsets have no records."""
        if errors:
            partition, error = next(iter(errors.items()))
        else:
            partition = next(iter(unread))
            error = RequestError(self._cluster.side, "no records", ErrorCode.REQUEST_TIMED_OUT)
        with contextlib.suppress(RequestError):
            await retries.pause(error)
            return
        offsets = unread[partition]
        if error.code in (ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR):
            offsets = await self._find_unreadable(snapshot, partition, offsets)
        detail = f"fetching offset {offsets.start} gives: {error}; {NEXT_STEPS[Cause.UNAVAILABLE]}"
        raise MissingRecordsError(snapshot.topic, partition, Gap(offsets, Cause.UNAVAILABLE), detail)

    async def _find_unreadable(self, snapshot: Snapshot, partition: int, unread: range) -> range:
        """Return the unreadable offsets at the start of `unread`, so that the user does not skip readable ones too.

        A broker does not report where damage ends. The search doubles its step until a fetch succeeds, and then bisects.
        The result may include readable offsets if the search times out, or if several ranges are damaged.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _DAMAGE_SEARCH_TIMEOUT_S
        last_unreadable, end, step = unread.start, unread.stop, 1
        while last_unreadable + 1 < end and loop.time() < deadline:
            offset = min(last_unreadable + step, (last_unreadable + end) // 2)
            try:
                results = await self._fetch_round(snapshot, {partition: range(offset, offset + 1)})
            except MissingRecordsError:
                break
            if isinstance(results.get(partition), Excerpt):
                end = offset
            else:
                last_unreadable = offset
                step *= 2
        return range(unread.start, end)


def _excerpt_of(snapshot: Snapshot, partition: int, unread: range, batches: Batches) -> Excerpt:
    """Return the unread part of fetched batches. Raises MissingRecordsError if they have replaced lost records.

    The offsets were committed before the snapshot, so a later leader can have written them only after a truncation.
    """
    offsets = range(unread.start, min(batches.offsets.stop, unread.stop))
    epoch = snapshot.partitions[partition].leader_epoch
    is_epoch_known = epoch >= 0
    for _, header in iter_batches(batches.data):
        if header.base_offset >= offsets.stop:
            break
        if is_epoch_known and header.leader_epoch > epoch:
            gap = Gap(range(max(header.base_offset, offsets.start), offsets.stop), Cause.TRUNCATED)
            raise MissingRecordsError(snapshot.topic, partition, gap, NEXT_STEPS[gap.cause])
    return Excerpt(partition, batches.data, offsets, batches.aborts)
