"""Reads a topic from Strandline or Apache Kafka through the Kafka protocol, with `read_committed`.

`ProtocolSource` implements `Source` for a running cluster. It reads in *rounds*. A round sends one Fetch request to
each of several leaders at once, and waits for all responses. After a temporary error, the next round uses new metadata.
The read fails if no partition has advanced for a while (see `Retries`).

Each metadata refresh during a read is *pinned* to the snapshot: the cluster id and the topic id must be unchanged,
because the same offsets could otherwise hold different records.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Any, Final, TypeVar
from uuid import UUID

from strandline_broker.errors import DecodeError, EncodeError, ErrorCode
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.batch import iter_batches
from strandline_broker.wire.primitives import Buffer
from strandline_cli.errors import CommandError
from strandline_cli.kafka import reads
from strandline_cli.kafka.connections import Connections
from strandline_cli.kafka.endpoint import Endpoint
from strandline_cli.kafka.errors import TEMPORARY_ERRORS, RequestError, error_of
from strandline_cli.kafka.model import Extent
from strandline_cli.kafka.settings import user_of
from strandline_cli.kafka.topic_router import TopicRouter
from strandline_cli.reading import gaps
from strandline_cli.reading.batches import intact_batches
from strandline_cli.reading.gaps import Cause, Gap, MissingRecordsError
from strandline_cli.reading.source import (
    NEXT_STEPS,
    Abort,
    PartitionState,
    Slice,
    Snapshot,
    choose_partitions,
    covered_offsets,
)

T = TypeVar("T")
SIDE: Final = "cluster"
_VERSIONS: Final = {
    ApiKey.METADATA: range(8, 13),
    ApiKey.FETCH: range(11, 14),
    ApiKey.LIST_OFFSETS: range(4, 7),
    ApiKey.DESCRIBE_CONFIGS: range(1, 5),
}
_TOPIC_RESOURCE: Final = 2
_CLEANUP_POLICY: Final = "cleanup.policy"
_ROUND_BYTES: Final = 8 << 20
_LEADERS_PER_ROUND: Final = 8
_PARTITIONS_PER_FETCH: Final = 256
_FETCH_WAIT_MS: Final = 500
_PROGRESS_TIMEOUT_S: Final = 60.0
_RETRY_PAUSE_S: Final = 0.5
_MIN_ATTEMPTS: Final = 5
"""The attempts to make even after the deadline. A quota can delay a single response until the deadline has passed."""
# These errors count as temporary but are usually permanent, so their retries have the shorter timeout below.
_RARELY_TEMPORARY: Final = frozenset(
    {ErrorCode.CORRUPT_MESSAGE, ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
)
_RARELY_TEMPORARY_TIMEOUT_S: Final = 5.0
_DAMAGE_SEARCH_TIMEOUT_S: Final = 10.0


@contextlib.asynccontextmanager
async def open_cluster(endpoint: Endpoint) -> AsyncIterator[ProtocolSource]:
    """Yield a source that connects on first use."""
    connections = Connections(SIDE, lambda: endpoint, LocalNetwork(), SystemClock(), random.SystemRandom())
    with contextlib.closing(connections):
        yield ProtocolSource(connections, endpoint)


class Retries:
    """Decides whether to try again after attempts that have made no progress."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget the failures, because an attempt has made progress."""
        self._failures = 0
        self._deadline = math.inf
        """Set by the first failure after progress."""
        self._early_deadline = math.inf
        """Applies while every attempt fails with an error that is rarely temporary."""

    async def pause(self, error: RequestError) -> bool:
        """Wait before the next attempt. Return False if there must be none."""
        now = asyncio.get_running_loop().time()
        self._failures += 1
        self._deadline = min(self._deadline, now + _PROGRESS_TIMEOUT_S)
        if error.code in _RARELY_TEMPORARY:
            self._early_deadline = min(self._early_deadline, now + _RARELY_TEMPORARY_TIMEOUT_S)
        else:
            self._early_deadline = math.inf
        is_exhausted = self._failures >= _MIN_ATTEMPTS and now >= min(self._deadline, self._early_deadline)
        if is_exhausted or error.code not in TEMPORARY_ERRORS:
            return False
        is_first_retry = self._failures == 1
        await asyncio.sleep(0 if is_first_retry else _RETRY_PAUSE_S)
        return True


class ProtocolSource:
    """A `Source` for one topic."""

    def __init__(self, connections: Connections, endpoint: Endpoint, round_bytes: int | None = None) -> None:
        """`round_bytes` lowers the size of a round, for a caller that needs only a few records."""
        self._round_bytes = round_bytes or _ROUND_BYTES
        self._router = TopicRouter(SIDE, connections, _VERSIONS)
        self._endpoint = endpoint

    # -- the snapshot ------------------------------------------------------------------------------------------------

    async def take_snapshot(self, topic: str, partitions: Collection[int] | None) -> Snapshot:
        """See `Source`."""
        try:
            await self._router.refresh([topic], bool)
        except RequestError as error:
            raise CommandError(
                f"no connection to {self._endpoint.servers}: {error}; check the address and the client settings"
            ) from None
        except EncodeError:
            raise CommandError(f"{topic[:300]!r} is not the name of a topic") from None
        if topic not in self._router.topics and topic not in self._router.topic_errors:
            raise CommandError(f"there is no topic {topic}; list them with: strandline topics")

        async def attempt() -> Snapshot:
            await self._refresh(topic)
            info = self._router.topics[topic]
            chosen = choose_partitions(topic, len(info.leaders), partitions)
            stable_ends = await self._list_offsets(topic, chosen, reads.LATEST, committed=True)
            extents = await self._read_extents(topic, chosen)
            states = {
                number: PartitionState(extents[number], stable_ends[number], info.leaders[number].epoch)
                for number in chosen
            }
            return Snapshot(str(self._router.id), topic, UUID(bytes=info.id), states)

        return await self._retry(topic, attempt)

    async def offsets_at(self, snapshot: Snapshot, time_ms: int) -> dict[int, int]:
        """See `Source`."""

        async def attempt() -> dict[int, int]:
            await self._refresh_pinned(snapshot)
            return await self._list_offsets(snapshot.topic, snapshot.partitions, time_ms)

        return await self._retry(snapshot.topic, attempt)

    async def is_compacted(self, snapshot: Snapshot) -> bool:
        """See `Source`. A user without the permission DescribeConfigs gets no settings, and therefore False."""
        resource = {
            "resource_type": _TOPIC_RESOURCE,
            "resource_name": snapshot.topic,
            "configuration_keys": [_CLEANUP_POLICY],
        }
        try:
            response = await self._router.send(ApiKey.DESCRIBE_CONFIGS, {"resources": [resource]})
        except RequestError:
            return False
        settings = {config.name: config.value for result in response.results for config in result.configs}
        return "compact" in (settings.get(_CLEANUP_POLICY) or "")

    async def _list_offsets(
        self, topic: str, partitions: Collection[int], which: int, *, committed: bool = False
    ) -> dict[int, int]:
        keys = [(topic, partition) for partition in partitions]
        results = await reads.list_offsets(self._router, keys, which, committed=committed)
        offsets = {}
        for (_, partition), result in results.items():
            if isinstance(result, RequestError):
                raise RequestError(SIDE, f"partition {partition}: {result}", result.code)
            offsets[partition] = result
        return offsets

    async def _read_extents(self, topic: str, partitions: Collection[int]) -> dict[int, Extent]:
        """Return the partitions' extents. A fetch at the end reports the true log start, and needs the permission Read."""
        earliest = await self._list_offsets(topic, partitions, reads.EARLIEST)
        ends = await self._list_offsets(topic, partitions, reads.LATEST)
        readable = {(topic, number): range(earliest[number], ends[number]) for number in partitions}
        extents = await reads.read_extents(self._router, readable)
        return {number: reads.result_of(extents[topic, number]) for number in partitions}

    def _position(self, topic: str, partition: int, offset: int) -> reads.Position:
        key = topic, partition
        return reads.Position(key, self._router.topics[topic].id, self._router.leader(key).epoch, offset)

    # -- metadata and retries ----------------------------------------------------------------------------------------

    async def _refresh(self, topic: str) -> None:
        await self._router.refresh([topic], bool)
        self._require_topic(topic)

    def _require_topic(self, topic: str) -> None:
        if topic in self._router.topic_errors:
            raise self._router.topic_errors[topic]
        if topic not in self._router.topics:
            raise RequestError(SIDE, "the topic was deleted", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

    async def _refresh_pinned(self, snapshot: Snapshot) -> None:
        """Read the metadata. Raises CommandError if it shows another cluster or topic than the snapshot."""
        topic = snapshot.topic
        await self._router.refresh([topic], bool)
        if self._router.id != snapshot.cluster_id:
            raise CommandError(
                f"{self._endpoint.servers} is now the cluster {self._router.id} instead of {snapshot.cluster_id}, "
                f"so the offsets of {topic} may have other records; read the topic again"
            )
        self._require_topic(topic)
        if self._router.topics[topic].id != snapshot.topic_id.bytes:
            raise CommandError(f"{topic} was deleted and created again; read the topic again")

    async def _retry(self, topic: str, attempt: Callable[[], Awaitable[T]]) -> T:
        retries = Retries()
        while True:
            try:
                return await attempt()
            except RequestError as error:
                may_retry = await retries.pause(error)
                if not may_retry:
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

    async def read(self, snapshot: Snapshot, ranges: Mapping[int, range]) -> AsyncGenerator[Slice]:
        """See `Source`."""
        unread = {partition: offsets for partition, offsets in ranges.items() if offsets}
        retries = Retries()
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
                retries.reset()
            else:
                await self._pause_or_fail(snapshot, unread, errors, retries)

    async def _fetch_round(
        self, snapshot: Snapshot, unread: Mapping[int, range]
    ) -> dict[int, Slice | RequestError]:
        """Fetch once from some leaders. The result omits the partitions that got neither records nor an error."""
        keys_by_leader = reads.by_leader(self._router, ((snapshot.topic, partition) for partition in unread))
        wanted_by_leader: dict[int, dict[int, range]] = {}
        for leader, keys in itertools.islice(keys_by_leader.items(), _LEADERS_PER_ROUND):
            wanted_by_leader[leader] = {
                partition: unread[partition] for _, partition in keys[:_PARTITIONS_PER_FETCH]
            }
        max_bytes = self._round_bytes // len(wanted_by_leader)
        fetches = [
            self._fetch(snapshot.topic, leader, wanted, max_bytes)
            for leader, wanted in wanted_by_leader.items()
        ]
        responses = await asyncio.gather(*fetches)
        results: dict[int, Slice | RequestError] = {}
        for rows in responses:
            for partition, row in rows.items():
                if isinstance(row, RequestError):
                    results[partition] = row
                    continue
                try:
                    slice_ = _slice_of(snapshot, partition, unread[partition], row)
                except DecodeError as error:
                    results[partition] = RequestError(SIDE, str(error), ErrorCode.CORRUPT_MESSAGE)
                    continue
                if slice_.offsets:
                    results[partition] = slice_
        return results

    async def _fetch(
        self, topic: str, broker: int, wanted: Mapping[int, range], max_bytes: int
    ) -> dict[int, Any]:
        """Return each partition's row of a Fetch response, or its RequestError."""
        positions = [self._position(topic, partition, offsets.start) for partition, offsets in wanted.items()]
        try:
            rows = await reads.fetch(
                self._router, broker, positions, max_bytes, _FETCH_WAIT_MS, committed=True
            )
        except RequestError as error:
            return dict.fromkeys(wanted, error)
        results: dict[int, Any] = {}
        for (_, partition), row in rows.items():
            if partition in wanted:
                results[partition] = error_of(SIDE, row) if row.error_code else row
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
            error = RequestError(SIDE, "no records", ErrorCode.REQUEST_TIMED_OUT)
        may_retry = await retries.pause(error)
        if may_retry:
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
            if isinstance(results.get(partition), Slice):
                end = offset
            else:
                last_unreadable = offset
                step *= 2
        return range(unread.start, end)


def _slice_of(snapshot: Snapshot, partition: int, unread: range, row: Any) -> Slice:
    """Return the intact slice in a successful row of a Fetch response. Raises DecodeError and MissingRecordsError."""
    data = intact_batches(row.records or b"", unread, row.high_watermark)
    offsets = covered_offsets(data, unread)
    if offsets:
        loss = _find_loss(snapshot.partitions[partition], offsets, data, row)
        if loss is not None:
            raise MissingRecordsError(snapshot.topic, partition, loss, NEXT_STEPS[loss.cause])
    aborts = [Abort(abort.first_offset, abort.producer_id) for abort in row.aborted_transactions or ()]
    return Slice(partition, data, offsets, aborts)


def _find_loss(state: PartitionState, offsets: range, data: Buffer, row: Any) -> Gap | None:
    """Return the offsets whose records were lost although the fetch has succeeded, or None.

    A loss shows in two ways. The first batch may start after the requested offset, for a reason other than compaction.
    Or a batch may have a later leader epoch than the snapshot, which means that the log was truncated and written
    again.
    """
    is_epoch_known = state.leader_epoch >= 0
    for position, header in iter_batches(data):
        if position == 0 and header.base_offset > offsets.start:
            skipped = range(offsets.start, min(header.base_offset, offsets.stop))
            extent = Extent(row.log_start_offset, row.log_start_offset, row.high_watermark)
            gap = gaps.explain(skipped, extent, has_read_failed=False)
            if gap.cause is not Cause.COMPACTED:
                return gap
        if header.base_offset >= offsets.stop:
            break
        # These offsets were committed before the snapshot, so a later leader can have written them only after a loss.
        if is_epoch_known and header.leader_epoch > state.leader_epoch:
            return Gap(range(max(header.base_offset, offsets.start), offsets.stop), Cause.TRUNCATED)
    return None
