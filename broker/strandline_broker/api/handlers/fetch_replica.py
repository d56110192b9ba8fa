"""Serves the Fetch requests of followers on the inter-broker listener.

A follower replicates by sending one Fetch after another to the leader, for all the partitions that it follows there. Unlike
a consumer's fetch (`fetch.py`), such a fetch reads up to the log end. Its fetch offset also tells the leader how much the
follower has stored, which advances the high watermark.

A *target* is one requested partition with its fetch offset, and a *row* is that partition's entry in the response. To
*scan* a target, the leader takes three steps:

1. It compares the two logs by the follower's last epoch and offset. If the follower has records that the leader lacks, the
   logs *diverge*. The row then tells the follower where to truncate, and the other steps are skipped.
2. It records the follower's progress.
3. It adds the records that the follower lacks to the response.

A fetch that finds nothing to send is parked.

*Waiting.* An idle fetch waits for the follower's `max_wait_ms`. It waits only `HIGH_WATERMARK_DELAY_MS` if the follower has
not received the latest high watermark, or is not yet fetching all the partitions that it should replicate from this broker.
Both then resolve quickly even if nothing is written. Records that are not in the page cache are left out until a thread
has loaded them (`log.disk.cold_reads`), so a partition that is being copied never delays the others.

*Partitions to scan.* A follower keeps one fetch open for all its partitions on this broker, and most of them are idle most
of the time. Each partition therefore notifies the `ReplicaFeed` of each follower connection when it has new records, a new
high watermark or a new role. A fetch scans only the partitions that the request names, that have changed, or that have not
caught up. New offsets of a partition that has caught up are added to the response without comparing the logs again.

This is only an optimization: a full scan runs every `FULL_SCAN_INTERVAL_S`, or less often for many partitions. It finds
changes that send no notification (a new log start offset, a reopened partition) and refreshes the time at which the
follower was last caught up. A feed has at most one entry per partition of its session.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.api.fetch_sessions import encode_rows, error_row
from strandline_broker.log.disk.cold_reads import MAX_LOADS_PER_FETCH, ColdRead
from strandline_broker.net.connection import Pending
from strandline_broker.net.deadline import Deadline
from strandline_broker.replica.compaction import note_catching_up
from strandline_broker.replica.old_logs import LogPosition
from strandline_broker.replica.partition import ReplicaWaiter
from strandline_cluster.model import ReplicaRef
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch import NO_RECORDS, Row, encode_fetch_response
from strandline_protocol.fetch_tags import RowTags

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Collection, Container, Iterable

    from strandline_broker.api.fetch_sessions import FetchSession, FetchSessionCache, FetchTarget, TopicKey
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.compression import CompressionStream, LeaderCompression
    from strandline_broker.replica.copying import CopyLimit
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView
    from strandline_protocol.apis import RequestHeader
    from strandline_protocol.fetch import FetchRequest
    from strandline_protocol.file_range import FileRange

    TargetKey = tuple[TopicKey, int]
    """A topic's name or id, and a partition index."""

HIGH_WATERMARK_DELAY_MS: Final = 50
"""Longest delay before a follower receives a high watermark that advanced without new records."""
FULL_SCAN_INTERVAL_S: Final = 1.0
"""Shortest interval between full scans."""
SCAN_INTERVAL_PER_PARTITION_S: Final = 0.002
"""Interval between full scans per partition, which keeps the scans at about 1% of the leader's time."""
FULL_SCAN_INTERVAL_MAX_S: Final = 7.5
"""Default for the longest interval between full scans."""
MANY_JOINING: Final = 100
"""Up to this many partitions whose ISR a follower may join are scanned with every fetch."""
JOINING_SCAN_INTERVAL_S: Final = 0.5
"""Interval between scans of more than `MANY_JOINING` partitions whose ISR a follower may join.

A restarted broker rejoins thousands of ISRs while it fetches continuously. This is well below `leadership.JOIN_WITHIN_S`.
"""


class ReplicaFeed(ReplicaWaiter):
    """Tracks which partitions have news for one follower connection, so that a fetch need not scan the idle ones.

    The feed outlives each fetch. Partitions call `data_arrived` and `high_watermark_moved`
    (`replica.partition.ReplicaWaiter`), and the feed notes them in `changed` and `moved`. A scan takes the entries of
    `changed`, and a response takes those of `moved`. These dictionaries, and `joinable`, are ordered sets.
    """

    __slots__ = (
        "_adding_epochs",
        "_full_scan_at",
        "_full_scan_interval_max_s",
        "_joining_scan_at",
        "_respond",
        "changed",
        "deadline",
        "joinable",
        "moved",
        "parked",
        "session",
        "throttled",
        "watched",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        respond: Callable[[ReplicaFetchOperation], None],
        full_scan_interval_max_s: float,
    ) -> None:
        """`respond` is called with the parked fetch when its wait is over."""
        self._respond = respond
        self._full_scan_interval_max_s = full_scan_interval_max_s
        self.watched: dict[TargetKey, Partition] = {}
        """The partitions that notify this feed."""
        # The monotonic times at which the next full scan is due, and at which `joinable` was last scanned.
        self._full_scan_at = float("-inf")
        self._joining_scan_at = float("-inf")
        self.session: FetchSession | None = None
        """The session of the last full scan. A fetch with another session needs a new full scan."""
        self.parked: ReplicaFetchOperation | None = None
        """The follower's parked fetch, if any."""
        self.deadline = Deadline(loop, self._expired)
        """The timer that ends the wait of the parked fetch."""
        self.throttled: Container[TargetKey] = ()
        """Partitions that are throttled while the fetch is parked. Their new records do not wake it."""
        self.changed: dict[TargetKey, None] = {}
        """Partitions with a new role or with records to send, oldest first."""
        self.moved: dict[TargetKey, None] = {}
        """Partitions that may have new offsets to report. Only a response reads them."""
        self.joinable: dict[TargetKey, None] = {}
        """Partitions whose ISR the follower may join. Every fetch scans them, unless there are over `MANY_JOINING`."""
        # For each partition that a move adds to the follower, the partition epoch at this connection's last fetch.
        self._adding_epochs: dict[TargetKey, int] = {}

    def note_fetch_while_adding(self, key: TargetKey, partition_epoch: int) -> bool:
        """Record a fetch of a replica that a move adds. Return whether the fetch may have been sent before that move.

        A fetch can be delayed while one move removes the replica and another adds it again. Its offset then describes a
        log that the follower has deleted. A connection has one fetch in flight, so only the first one can be that old.
        """
        is_first = self._adding_epochs.get(key) != partition_epoch
        self._adding_epochs[key] = partition_epoch
        return is_first

    def _expired(self) -> None:
        assert self.parked is not None, "the deadline is cleared when the fetch is unparked"
        self._respond(self.parked)

    # -- notifications from partitions ---------------------------------------------------------------------------------

    def data_arrived(self, key: TargetKey) -> None:
        """Wake the parked fetch, because a partition has new records or a new role."""
        self.changed[key] = None
        parked = self.parked
        if parked is not None and not parked.is_ready and key not in self.throttled:
            parked.respond_soon()

    def high_watermark_moved(self, key: TargetKey) -> None:
        """Shorten the parked fetch's wait. Records that arrive in the meantime deliver the high watermark sooner."""
        self.moved[key] = None
        if self.parked is not None:
            self.parked.shorten_wait()

    # -- selecting the partitions to scan ------------------------------------------------------------------------------

    def targets_to_scan(
        self,
        request: FetchRequest,
        session: FetchSession | None,
        targets: Collection[FetchTarget],
        now: float,
    ) -> Collection[FetchTarget]:
        """Return the `targets` that a newly arrived fetch must scan, and stop tracking them as changed."""
        if (
            session is None
            or session is not self.session
            or request.session_epoch <= 0
            or now >= self._full_scan_at
        ):
            self._begin_full_scan(session, targets, now)
            return targets
        changed = self.changed
        if self.joinable:
            are_few = len(self.joinable) <= MANY_JOINING
            if are_few or now - self._joining_scan_at >= JOINING_SCAN_INTERVAL_S:
                self._joining_scan_at = now
                changed.update(self.joinable)
        for topic, entries in request.topics:
            for entry in entries:
                changed[topic, entry[0]] = None  # an entry starts with its partition index
        return self._take_changed(session)

    def _begin_full_scan(
        self, session: FetchSession | None, targets: Collection[FetchTarget], now: float
    ) -> None:
        """Schedule the next full scan, forget the changes, and unsubscribe from partitions that are not in `targets`."""
        self.session = session
        interval_s = max(FULL_SCAN_INTERVAL_S, len(targets) * SCAN_INTERVAL_PER_PARTITION_S)
        self._full_scan_at = now + min(interval_s, self._full_scan_interval_max_s)
        self._joining_scan_at = now
        self.changed.clear()
        self.joinable.clear()
        for key in self.watched.keys() - {target.name for target in targets}:
            self.watch(key, None)

    def changed_targets(self, operation: ReplicaFetchOperation) -> Collection[FetchTarget]:
        """Return the partitions that a parked fetch must scan before it responds."""
        if operation.session is None:
            self.changed.clear()
            return operation.targets
        return self._take_changed(operation.session)

    def _take_changed(self, session: FetchSession) -> list[FetchTarget]:
        """Return the session's targets that have changed, and forget those changes."""
        if not self.changed:
            return []
        targets = session.targets
        changed, self.changed = self.changed, {}
        # A partition may still send notifications after the follower has removed it from the session.
        return [targets[key] for key in changed if key in targets]

    # -- subscriptions -------------------------------------------------------------------------------------------------

    def watch(self, key: TargetKey, partition: Partition | None) -> None:
        """Subscribe to `partition` instead of the one that `key` named before. None only unsubscribes."""
        self._adding_epochs.pop(key, None)
        former = self.watched.pop(key, None)
        if former is not None:
            former.replica_waiters.pop(self, None)
        if partition is not None:
            partition.replica_waiters[self] = key
            self.watched[key] = partition

    def close(self) -> None:
        """Unsubscribe from all partitions after the connection has closed."""
        for partition in self.watched.values():
            partition.replica_waiters.pop(self, None)
        self.parked = None
        self.deadline.close()
        self.watched.clear()
        self.changed.clear()
        self.moved.clear()
        self.joinable.clear()


class ReplicaFetchOperation(Pending):
    """A parked fetch of a follower."""

    __slots__ = (
        "_handler",
        "connection",
        "correlation_id",
        "feed",
        "is_ready",
        "is_shortened",
        "request",
        "session",
        "targets",
        "version",
    )

    def __init__(
        self,
        handler: ReplicaFetchHandler,
        connection: Connection,
        feed: ReplicaFeed,
        header: RequestHeader,
        request: FetchRequest,
        session: FetchSession | None,
        targets: Collection[FetchTarget],
    ) -> None:
        super().__init__(mute=True)
        self._handler = handler
        self.connection = connection
        self.feed = feed
        self.version = header.api_version
        self.correlation_id = header.correlation_id
        self.request = request
        self.session = session
        self.targets = targets
        self.is_ready = False
        """Whether the response is scheduled."""
        self.is_shortened = False
        """Whether the wait has already been shortened to `HIGH_WATERMARK_DELAY_MS`."""

    def respond_soon(self) -> None:
        """Schedule the response for the next loop iteration."""
        self.is_ready = True
        self._handler.ready(self)

    def shorten_wait(self) -> None:
        """Schedule the response within `HIGH_WATERMARK_DELAY_MS`."""
        if not self.is_shortened:
            self.is_shortened = True
            self._handler.shorten_wait(self)


class _ReadResult:
    """Collects the rows of one response, and tracks its size limit, while the targets are scanned."""

    __slots__ = (
        "byte_count", "cold_count", "is_incremental", "must_respond", "now", "remaining_bytes", "request",
        "session", "throttled", "topics",
    )  # fmt: skip

    def __init__(
        self, request: FetchRequest, session: FetchSession | None, max_bytes: int, now: float
    ) -> None:
        self.request = request
        self.session = session
        self.is_incremental = session is not None and request.session_epoch > 0
        self.now = now
        self.remaining_bytes = request.max_bytes if request.max_bytes < max_bytes else max_bytes
        """Record bytes that still fit in the response."""
        self.byte_count = 0
        self.cold_count = 0
        """The number of partitions whose records are being loaded from the disk."""
        self.topics: dict[TopicKey, list[Row]] = {}
        self.must_respond = False
        """Whether an error or a diverging log requires an immediate response."""
        self.throttled: dict[tuple[TopicKey, int], float] = {}
        """The remaining delay in seconds of each throttled partition."""


class ReplicaFetchHandler:
    """Handles follower fetches, and calls `may_join` with the partitions whose ISR a follower may be ready to join."""

    def __init__(
        self,
        replicas: PartitionTable,
        view: ClusterView,
        sessions: FetchSessionCache,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        *,
        max_bytes: int,
        may_join: Callable[[Iterable[TargetKey]], None],
        note_follower_log: Callable[[Partition, int, ReplicaRef, LogPosition], None],
        limit: CopyLimit | None = None,
        full_scan_interval_max_s: float = FULL_SCAN_INTERVAL_MAX_S,
        compression: LeaderCompression | None = None,
    ) -> None:
        """`full_scan_interval_max_s` caps the time between full scans, so that an idle follower does not appear to lag."""
        self._replicas = replicas
        self._view = view
        self._sessions = sessions
        self._clock = clock
        self._loop = loop
        self._max_bytes = max_bytes
        self._may_join = may_join
        self._note_follower_log = note_follower_log  # see `ReplicaManager.note_follower_log`
        self._limit = limit
        self._full_scan_interval_max_s = full_scan_interval_max_s
        self.compression = compression
        """None without `replica_compression`."""
        self._feeds: dict[Connection, ReplicaFeed] = {}
        self._compression_streams: dict[Connection, CompressionStream] = {}
        self._ready: list[ReplicaFetchOperation] = []
        self._fetching_ids: set[int] = set()
        # For each follower, the id of the newest connection on which it has fetched.
        self._newest_connections: dict[int, int] = {}

    def take_fetching_ids(self) -> set[int]:
        """Return the followers that have sent a fetch since the last call."""
        follower_ids, self._fetching_ids = self._fetching_ids, set()
        return follower_ids

    def handle(
        self, connection: Connection, header: RequestHeader, request: FetchRequest
    ) -> Response | Pending:
        """Record the follower's progress. Respond immediately if there are records to send, or park the fetch."""
        version, correlation_id = header.api_version, header.correlation_id
        # A follower uses one connection at a time, so a fetch on an older one was delayed. It may describe a log that a
        # move has deleted since. A follower that still receives this error reconnects.
        if connection.id < self._newest_connections.get(request.replica_id, 0):
            return encode_fetch_response(version, correlation_id, int(ErrorCode.STALE_BROKER_EPOCH), 0, [])
        self._newest_connections[request.replica_id] = connection.id
        now = self._clock.monotonic()
        self._fetching_ids.add(request.replica_id)
        try:
            session, targets = self._sessions.open(request, version, now)
        except KafkaError as error:
            return encode_fetch_response(version, correlation_id, int(error.code), 0, [])
        # Strandline adds two fields for tiered partitions. The first reports where the follower's local log starts.
        for topic_id, index, local_start in request.local_starts:
            partition = self._replicas.find_for_broker(topic_id, index)
            if partition is not None and partition.tier is not None and partition.is_leader:
                partition.tier.require_leading().follower_starts[request.replica_id] = local_start
        # With the second, a follower whose disk is filling asks the leader to close a segment, so that it is uploaded. The
        # follower may delete only records that are in the bucket.
        for topic_id, index, offset in request.seals:
            partition = self._replicas.find_for_broker(topic_id, index)
            if partition is not None and partition.tier is not None and partition.is_leader:
                partition.tier.request_seal(offset)
                partition.tier.request_check(offset)
        feed = self._feeds.get(connection)
        if feed is None:
            feed = self._feeds[connection] = ReplicaFeed(
                self._loop, self._respond, self._full_scan_interval_max_s
            )
        result = _ReadResult(request, session, self._max_bytes, now)
        self._read(feed, result, feed.targets_to_scan(request, session, targets, now), is_first_read=True)
        if result.byte_count or result.must_respond or request.max_wait_ms <= 0 or not targets:
            return self._encode(feed, result, connection, version, correlation_id)
        # The fetch will be parked, and the rows of this read are discarded. They had new offsets but no records, so their
        # partitions are noted for the eventual response.
        for topic, rows in result.topics.items():
            for row in rows:
                feed.moved[topic, row.index] = None
        operation = feed.parked = ReplicaFetchOperation(
            self, connection, feed, header, request, session, targets
        )
        feed.throttled = result.throttled
        wait_ms = request.max_wait_ms
        if feed.moved or self._lacks_targets(operation):
            operation.is_shortened = True
            wait_ms = min(wait_ms, HIGH_WATERMARK_DELAY_MS)
        wait_s = wait_ms / 1000
        if result.throttled:  # wake when the first throttle ends
            wait_s = min(wait_s, *result.throttled.values())
        feed.deadline.set(self._loop.time() + wait_s)
        return operation

    def roles_changed(self) -> None:
        """Shorten the wait of parked fetches that lack partitions which this broker now leads.

        Writes to those partitions cannot be committed until the follower fetches them.
        """
        for feed in self._feeds.values():
            if feed.parked is not None and self._lacks_targets(feed.parked):
                feed.parked.shorten_wait()

    def _lacks_targets(self, operation: ReplicaFetchOperation) -> bool:
        """Return whether the fetch lacks partitions that the follower should replicate from this broker."""
        return len(operation.targets) < self._replicas.followed_by(operation.request.replica_id)

    def ready(self, operation: ReplicaFetchOperation) -> None:
        """Schedule the response of a woken fetch for the next iteration of the loop.

        The producer that woke the fetch may have sent batches for further partitions. By then those are written too, so one
        response carries them all.
        """
        if not self._ready:
            self._loop.call_soon(self._respond_to_ready)
        self._ready.append(operation)

    def shorten_wait(self, operation: ReplicaFetchOperation) -> None:
        """Shorten the fetch's remaining wait to at most `HIGH_WATERMARK_DELAY_MS`."""
        shortened_at = self._loop.time() + HIGH_WATERMARK_DELAY_MS / 1000
        deadline = operation.feed.deadline
        if shortened_at < deadline.at:
            deadline.set(shortened_at)

    def _respond_to_ready(self) -> None:
        ready, self._ready = self._ready, []
        for operation in ready:
            self._respond(operation)

    def _respond(self, operation: ReplicaFetchOperation) -> None:
        feed = operation.feed
        if feed.parked is not operation:
            return  # the response was sent already, or the connection has closed
        feed.parked, feed.throttled = None, ()
        feed.deadline.clear()
        result = _ReadResult(operation.request, operation.session, self._max_bytes, self._clock.monotonic())
        self._read(feed, result, feed.changed_targets(operation), is_first_read=False)
        operation.complete_now(
            self._encode(feed, result, operation.connection, operation.version, operation.correlation_id)
        )

    def _encode(
        self,
        feed: ReplicaFeed,
        result: _ReadResult,
        connection: Connection,
        version: int,
        correlation_id: int,
    ) -> Response:
        """Add the rows of the partitions whose offsets have moved, and encode the response."""
        session, topics = result.session, result.topics
        moved, feed.moved = feed.moved, {}
        if session is not None:
            for key in moved:
                target, partition = session.targets.get(key), feed.watched.get(key)
                if target is None:
                    continue  # the follower has removed the partition from its session
                if partition is None or not _is_caught_up(target, partition):
                    self._read(feed, result, (target,), is_first_read=False)
                    continue
                row = _row(partition, target, None, self._clock, result.is_incremental)
                if row is not None:
                    topics.setdefault(target.key, []).append(row)
        response = encode_rows(
            self._view, connection, version, correlation_id, session, topics, result.byte_count
        )
        if not result.request.accepts_compression or self.compression is None:
            return response
        stream = self._compression_streams.get(connection)
        if stream is None:
            stream = self._compression_streams[connection] = self.compression.open_stream()
        return stream.encode(response, correlation_id, result.now)

    def connection_lost(self, connection: Connection) -> None:
        """Discard the feed, the parked fetch and the compression stream of a closed connection."""
        self._compression_streams.pop(connection, None)
        feed = self._feeds.pop(connection, None)
        if feed is not None:
            feed.close()

    def _read(
        self, feed: ReplicaFeed, result: _ReadResult, targets: Collection[FetchTarget], *, is_first_read: bool
    ) -> None:
        """Scan each target, and add its row to `result`. Targets with unsent records stay marked as changed in the feed.

        `is_first_read` is True when the fetch has just arrived. Only then is the follower's progress recorded, because a
        later read of the same fetch tells nothing new about the follower.
        """
        request = result.request
        joining = []
        for target in targets:
            key = target.name
            partition = self._find_and_watch(feed, target)
            target.checked_by = None  # set again below, if the logs match
            row: Row | None
            try:
                if partition is None:
                    raise self._replicas.absence_error(target.key, target.index)
                if not partition.is_leader:
                    # `_check_divergence` rejects this fetch, but it still shows where the follower's log ends.
                    self._note_follower_log(
                        partition,
                        target.current_leader_epoch,
                        ReplicaRef(request.replica_id, request.replica_epoch),
                        LogPosition(target.last_fetched_epoch, target.fetch_offset),
                    )
                diverging = self._check_divergence(partition, target, request.replica_id)
                if diverging is not None:
                    result.must_respond = True
                    row = _diverging_row(partition, target, diverging)
                else:
                    if is_first_read:
                        may_join_isr = _record_progress(feed, partition, request, target, result.now)
                        if may_join_isr:
                            feed.joinable[key] = None
                            joining.append(key)
                        elif feed.joinable:
                            feed.joinable.pop(key, None)
                    file_range = None
                    if target.fetch_offset != partition.log.end_offset:
                        file_range = self._records(feed, result, partition, target)
                        if file_range is None:
                            feed.changed[key] = None  # no room in the response, throttled, or cold
                    target.checked_by = partition.leadership
                    row = _row(partition, target, file_range, self._clock, result.is_incremental)
            except KafkaError as error:
                result.must_respond = True
                row = error_row(self._replicas, target, error, partition)
            # The row has the latest offsets, even if this follower's own progress has just moved the high watermark.
            feed.moved.pop(key, None)
            if row is not None:
                result.topics.setdefault(target.key, []).append(row)
        if joining:
            self._may_join(joining)

    def _find_and_watch(self, feed: ReplicaFeed, target: FetchTarget) -> Partition | None:
        """Return a target's partition if it is open here, and make sure that it notifies the feed."""
        watched = feed.watched.get(target.name)
        if watched is not None and watched.is_leader:
            return watched  # a partition resigns before it is closed or replaced
        partition = self._replicas.find_for_broker(target.key, target.index)
        if partition is not watched:
            feed.watch(target.name, partition)
        return partition

    def _records(
        self, feed: ReplicaFeed, result: _ReadResult, partition: Partition, target: FetchTarget
    ) -> FileRange | None:
        """Return the records that the follower lacks, within the size limits and the throttle. Raises KafkaError."""
        replica_id, limit = result.request.replica_id, self._limit
        wait_s = self._throttle_delay_s(partition, replica_id, result.now)
        if partition.probe is not None:
            wait_s = max(wait_s, partition.probe.follower_delay_s(partition, replica_id))
        if wait_s > 0:
            result.throttled[target.name] = wait_s
            return None
        if result.remaining_bytes <= 0 and result.byte_count:
            return None  # the response is full
        if result.cold_count >= MAX_LOADS_PER_FETCH and target.fetch_offset < partition.high_watermark:
            # This fetch has started enough loads from the disk. These records are committed, so no producer waits for
            # them, and they can be left to a later fetch.
            return None
        max_bytes = result.remaining_bytes if result.remaining_bytes < target.max_bytes else target.max_bytes
        if limit is not None:
            max_bytes = min(max_bytes, limit.max_fetch_bytes(partition, replica_id, max_bytes))
        try:
            with partition.log.files.cold_reads:
                file_range = partition.read_for_follower(
                    target.fetch_offset, max_bytes, min_one_batch=result.byte_count == 0
                )
        except ColdRead as cold:
            # The records are not in the page cache, and a thread is loading them. The end of that load wakes the fetch as
            # new records would.
            result.cold_count += 1
            if not partition.log.files.cold_reads.is_overdue(cold.load):
                cold.load.waiters[feed] = partial(feed.data_arrived, target.name)
            return None
        if file_range is not None:
            length = file_range.length
            result.remaining_bytes -= length
            result.byte_count += length
            partition.replicated_out += length
            partition.transfers += 1
            partition.note_sent(replica_id, target.fetch_offset)
            if limit is not None:
                limit.count_bytes(partition, replica_id, length, result.now)
        return file_range

    def _throttle_delay_s(self, partition: Partition, replica_id: int, now: float) -> float:
        """Return the remaining throttle delay for a follower. In-sync followers are never throttled."""
        limit, leadership = self._limit, partition.leadership
        if limit is None or leadership is None:
            return 0.0
        state = leadership.state
        if len(state.isr) == len(state.replicas) or replica_id in state.isr_ids:
            return 0.0
        return limit.wait_s(partition, replica_id, now)

    @staticmethod
    def _check_divergence(
        partition: Partition, target: FetchTarget, replica_id: int
    ) -> tuple[int, int] | None:
        """Return the epoch and end offset at which the follower's log diverges from the leader's, or None.

        Raises KafkaError if this broker is not the leader, the leader epoch is wrong or missing, or the offset is not in
        the local log. The follower's progress must not be recorded before this check passes.
        """
        if target.current_leader_epoch < 0:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, "a follower must send its leader epoch")
        partition.check_leader(target.current_leader_epoch)
        log = partition.log
        if target.last_fetched_epoch < 0:
            if _would_skip_records(partition, target, replica_id):
                return partition.leader_epoch, log.start_offset
        elif target.last_fetched_epoch != log.epochs.latest_epoch or target.fetch_offset > log.end_offset:
            # A follower whose last epoch is this log's last epoch can diverge only by being longer.
            diverging = partition.diverging_epoch(target.last_fetched_epoch, target.fetch_offset)
            if diverging is not None:
                return diverging
        tier, leadership = partition.tier, partition.leadership
        if tier is not None and tier.has_moved(
            target.fetch_offset,
            target.last_fetched_epoch,
            is_added=leadership is not None and replica_id in leadership.state.adding,
            is_uninitialized=target.last_fetched_epoch < 0 and not _is_eligible(partition, replica_id),
        ):
            raise KafkaError(ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE)
        if not log.start_offset <= target.fetch_offset <= log.end_offset:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        return None


def _would_skip_records(partition: Partition, target: FetchTarget, replica_id: int) -> bool:
    """Return whether a follower's empty log, which has no epoch to compare, must restart at the leader's log start.

    After an unclean election, new records can take offsets that the follower has already deleted. That cannot happen to an
    eligible replica, or to a follower that has matched in this epoch. A tiered log gets its start from the bucket.
    """
    leadership = partition.leadership
    if leadership is None or partition.tier is not None or target.fetch_offset <= partition.log.start_offset:
        return False
    return not _is_eligible(partition, replica_id) and replica_id not in leadership.followers


def _is_eligible(partition: Partition, replica_id: int) -> bool:
    """Return whether a follower may be in the ISR or the ELR of a partition that this broker leads."""
    leadership = partition.leadership
    assert leadership is not None
    return leadership.counts(replica_id) or any(ref.broker_id == replica_id for ref in leadership.state.elr)


def _is_caught_up(target: FetchTarget, partition: Partition) -> bool:
    """Return whether the follower is known to have the whole log, so that comparing the logs again would find nothing.

    A follower without an epoch is excluded, because it must start over once the log has records in the bucket.
    """
    leadership = partition.leadership
    return (
        leadership is not None
        and target.checked_by is leadership
        and target.fetch_offset == partition.log.end_offset
        and target.last_fetched_epoch >= 0
    )


def _record_progress(
    feed: ReplicaFeed, partition: Partition, request: FetchRequest, target: FetchTarget, now: float
) -> bool:
    """Record the follower's progress, and return whether it may be ready to join the ISR. Raises KafkaError."""
    may_change_isr = partition.follower_fetched(
        request.replica_id, request.replica_epoch, target.fetch_offset, target.log_start_offset, now
    )
    leadership = partition.leadership
    if leadership is None:
        return may_change_isr
    if target.fetch_offset < partition.high_watermark:
        note_catching_up(leadership, request.replica_id, target.fetch_offset, now)
    if not leadership.counts(request.replica_id) and request.replica_id in leadership.state.adding:
        may_be_outdated = feed.note_fetch_while_adding(target.name, leadership.state.partition_epoch)
        if may_be_outdated:
            leadership.require_another_fetch(request.replica_id)
    return may_change_isr


def _row(
    partition: Partition, target: FetchTarget, file_range: FileRange | None, clock: Clock, incremental: bool
) -> Row | None:
    """Return the response row of a partition, or None if an incremental fetch has nothing new for it."""
    high_watermark, log = partition.high_watermark, partition.log
    start_offset = log.start_offset
    # The state of the bucket and the compaction offsets are sent only if the follower may not have them yet.
    tier_update = None
    bounds = log.tier
    if bounds is not None and partition.tier is not None:
        start_offset = bounds.log_start
        if (
            bounds.tiered_through != target.sent_tiered_through
            or log.append_times.newest_offset != target.sent_age_offset
            or bounds.guard is not target.sent_guard
        ):
            tier_update = partition.tier.follower_update._replace(ages=log.append_times.ages(clock.now_ms()))
    compaction = log.compaction.offsets
    has_compacted_records = file_range is not None and target.fetch_offset < compaction.compacted_below
    sends_compaction = has_compacted_records or compaction is not target.sent_compaction
    has_tags = tier_update is not None or sends_compaction
    knows_offsets = target.sent_high_watermark == high_watermark and target.sent_start_offset == start_offset
    if incremental and knows_offsets and file_range is None and not has_tags:
        return None
    records = NO_RECORDS if file_range is None else file_range
    row = Row(target.index, high_watermark, high_watermark, start_offset, records)
    if has_tags:
        row.tags = RowTags(tier=tier_update, compaction=compaction if sends_compaction else None)
    return row


def _diverging_row(partition: Partition, target: FetchTarget, diverging: tuple[int, int]) -> Row:
    """Return the row that tells a follower where its log diverges from the leader's."""
    row = Row(target.index, partition.high_watermark, partition.high_watermark, partition.log_start_offset)
    row.tags = RowTags(diverging=diverging)
    return row
