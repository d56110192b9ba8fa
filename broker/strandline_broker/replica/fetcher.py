"""Copies records from the leaders of the partitions that this broker follows.

The replica manager tells `Fetchers` which partitions to follow. `Fetchers` keeps one `LeaderFetcher` for each leader, and
that task has one connection with one Fetch request in flight. Each round sends one request and handles its response.
The request has an *entry* for each partition, and the response has a *row* for each partition.

    connect ──▶ wait until fetched records are durable ──▶ Fetch from the log ends ──▶ append, truncate or back off ──▶ ...

The leader treats the fetch offset as the follower's progress. With `flush: Fsync`, a partition is therefore fetched only
after its log is synced (docs/design/cluster.md#isr-and-high-watermark). More records accumulate at the leader during the
sync, so under load each round carries more, as in group commit. A partition whose sync is slow is left out of the next
Fetch, so that it does not delay the others.

| leader's response | follower's action |
|---|---|
| records | append them unchanged |
| records for a new replica that has no room | drop them, and fetch again when `replica.copy_room` allows it |
| a diverging epoch | durably truncate the log to the point of divergence (KIP-595) |
| the same, below the follower's high watermark | keep the records, unless `replica.old_logs` allows their loss |
| OFFSET_OUT_OF_RANGE, below the leader's log start | discard the log and restart at the leader's log start |
| a log start that may hide a diverging transaction | the same |
| OFFSET_MOVED_TO_TIERED_STORAGE | discard the log and restart after the records in the bucket |
| a tombstone or marker beyond this log's end was removed | discard the log and fetch it again (`replica.compaction`) |
| NOT_LEADER_OR_FOLLOWER, an epoch error, an unknown topic id | retry soon, because one side has stale metadata |
| any other error, or a local disk error | retry this partition after `replica.fetch.backoff.ms` |

A problem with one partition must not hold up the others. Such a partition is *delayed*, which means that it is left out of
the requests for a while. A Fetch lists only the partitions that have changed since the previous one
(`replica.follower_session`).
"""

import asyncio
import contextlib
import logging
import math
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.producers import CorruptSnapshot
from strandline_broker.log.producers import decode as decode_producers
from strandline_broker.net.deadline import Deadline
from strandline_broker.net.peers import PeerCompressionError, PeerConnection, PeerError, Peers
from strandline_broker.replica.bootstraps import Bootstraps
from strandline_broker.replica.compaction import has_unverifiable_gaps, learn_compaction, missed_removal
from strandline_broker.replica.follower_session import FetchKey, FollowerSession
from strandline_broker.replica.remote import TierBootstrap, TrailerState
from strandline_cluster.network.backoff import Backoff
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import HEADER_SIZE, read_header
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError
from strandline_protocol.fetch_client import FetchedPartition, decode_fetch_response, encode_fetch_request

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.log.log import Log
    from strandline_broker.replica.compression import CompressionOffers
    from strandline_broker.replica.copy_room import CopyRoom
    from strandline_broker.replica.copying import CopyLimit
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.model import ReplicaRef
    from strandline_cluster.views.view import ClusterView
    from strandline_protocol.fetch import FetchPartition
    from strandline_protocol.fetch_tags import TierUpdate

logger = logging.getLogger(__name__)
type TruncationGuard = "Callable[[Partition, int, int], bool]"
"""Called with (partition, offset, the leader's high watermark) before a follower truncates below its own high watermark.

It returns whether the follower may give up those committed records.
"""
FETCH_VERSION: Final = 17
_FETCH: Final = int(ApiKey.FETCH)
_FIRST_DELAY_S: Final = 0.01
"""The first delay of a partition after a condition that usually passes quickly, such as stale metadata."""
_SLOW_SYNC_S: Final = 0.1
"""How long a round waits for syncs. A partition whose sync takes longer is *slow*, and the round continues without it."""
_SLOW_SYNC_POLL_MS: Final = 50
"""The longest that the leader may hold a Fetch while a partition is slow.

The partition can return only with the next request, so the current request must not wait long for records.
"""
_DISK_POLL_MS: Final = 10
"""Likewise while a thread truncates a log or writes its start offset, because the next request must report the result."""
_ROOM_POLL_S: Final = 1.0
"""How often a replica that waits for room is checked, unless `CopyRoom` resumes it earlier."""
_SESSION_ERRORS: Final = (
    ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
    ErrorCode.INVALID_FETCH_SESSION_EPOCH,
    ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
)
_UNVERIFIABLE_GAPS: Final = "its log was compacted against records that the new leader may not have"
_MISSED_REMOVAL: Final = (
    "the leader has removed tombstones or transaction markers that this replica had not copied"
)
_STALE_METADATA_ERRORS: Final = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)

_NOT_WAITING: Final = float("inf")


class FetchSettings(NamedTuple):
    """The `replica.fetch.*` settings."""

    partition_max_bytes: int = 1 << 20
    response_max_bytes: int = 10 << 20
    wait_max_ms: int = 500
    min_bytes: int = 1
    backoff_s: float = 1.0


class FetchCounters:
    """Metrics of all fetchers of a broker."""

    __slots__ = ("compaction_restarts", "connections", "failures", "postponed_fetches", "responding_ids")

    def __init__(self) -> None:
        self.connections = 0
        """Connections opened to leaders."""
        self.failures = 0
        """Connections that failed or could not be opened."""
        self.postponed_fetches = 0
        """Partition fetches that were postponed because of an error from the leader or the local disk."""
        self.compaction_restarts = 0
        """Logs that were discarded because compaction removed records that they depended on."""
        self.responding_ids: set[int] = set()
        """The leaders that have responded since `take_responding_ids`."""

    def take_responding_ids(self) -> set[int]:
        """Return the leaders that have responded since the last call."""
        leader_ids, self.responding_ids = self.responding_ids, set()
        return leader_ids


class Fetchers:
    """The fetchers of this broker: one `LeaderFetcher` for each broker that it follows.

    Leaders' addresses come from the inter-broker listener in their Leases. A broker without that listener (`peers` and
    `listener` are None) cannot follow. It logs an error, and its replicas stay out of sync.
    """

    def __init__(
        self,
        own: ReplicaRef,
        *,
        peers: Peers | None,
        listener: str | None,
        view: ClusterView,
        settings: FetchSettings,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: random.Random,
        limit: CopyLimit | None = None,
        room: CopyRoom | None = None,
        bootstrap: TierBootstrap | None = None,
        compression: CompressionOffers | None = None,
    ) -> None:
        """`bootstrap` is None if this broker has no bucket, and `compression` is None without `replica_compression`."""
        self._compression = compression
        self._bootstrap = bootstrap
        self._own = own
        self._peers = peers
        self._listener = listener
        self._view = view
        self._settings = settings
        self._limit = limit
        self._room = room
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self.counters = FetchCounters()
        self.may_truncate: TruncationGuard = _never
        """Decides about truncations of committed records, and forbids them all by default.

        Set it before the first partition is followed, because each fetcher keeps the value with which it was started.
        """
        self._fetchers: dict[int, LeaderFetcher] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._leader_of: dict[FetchKey, int] = {}
        self._stopping: set[asyncio.Task[None]] = set()  # cancelled, but not finished
        self._closed = False

    def follow(self, partition: Partition, leader_id: int, epoch: int) -> None:
        """Replicate `partition` from `leader_id` in `epoch`. Idempotent."""
        key = (partition.topic_id, partition.index)
        if self._closed:
            return
        current_leader = self._leader_of.get(key)
        if current_leader == leader_id and self._fetchers[leader_id].epoch_of(key) == epoch:
            return
        if current_leader is not None and current_leader != leader_id:
            self.unfollow(partition)
        if self._peers is None:
            if self._leader_of.get(key) is None:
                logger.error(
                    "%r cannot be replicated: set inter_broker_listener_name and inter_broker_token_file",
                    partition,
                )
            return
        fetcher = self._fetchers.get(leader_id)
        if fetcher is None:
            fetcher = self._start_fetcher(leader_id)
        self._leader_of[key] = leader_id
        fetcher.follow(partition, epoch)

    def _start_fetcher(self, leader_id: int) -> LeaderFetcher:
        fetcher = LeaderFetcher(
            leader_id,
            self._own,
            connect=self.connect,
            settings=self._settings,
            limit=self._limit,
            room=self._room,
            clock=self._clock,
            loop=self._loop,
            rng=self._rng,
            counters=self.counters,
            bootstrap=self._bootstrap,
            may_truncate=self.may_truncate,
            compression=self._compression,
        )
        self._fetchers[leader_id] = fetcher
        task = self._loop.create_task(fetcher.run(), name=f"fetch-from-{leader_id}")
        task.add_done_callback(_log_task_failure)
        self._tasks[leader_id] = task
        return fetcher

    def unfollow(self, partition: Partition) -> None:
        """Stop replicating `partition`."""
        key = (partition.topic_id, partition.index)
        leader_id = self._leader_of.pop(key, None)
        if leader_id is None:
            return
        fetcher = self._fetchers[leader_id]
        fetcher.unfollow(key)
        if len(fetcher) == 0:
            del self._fetchers[leader_id]
            task = self._tasks.pop(leader_id)
            task.cancel()
            self._stopping.add(task)
            task.add_done_callback(self._stopping.discard)

    def set_moving(self, partition: Partition, *, is_moving: bool) -> None:
        """Set whether a reassignment is about to drop replicas of a followed partition.

        Each Fetch then reports where the local log starts, so that the leader knows which records stay on a volume.
        """
        key = (partition.topic_id, partition.index)
        leader_id = self._leader_of.get(key)
        if leader_id is not None:
            self._fetchers[leader_id].set_moving(key, is_moving=is_moving)

    def request_seal(self, partition: Partition, offset: int) -> None:
        """Request that the partition's leader close the segment that contains `offset`, so that it can be uploaded.

        A follower needs this when its disk fills, because it may delete only records that are in the bucket. The request
        travels with the next Fetch and may be lost, so the caller repeats it.
        """
        key = (partition.topic_id, partition.index)
        leader_id = self._leader_of.get(key)
        if leader_id is not None:
            self._fetchers[leader_id].request_seal(key, offset)

    def request_check(self, partition: Partition, offset: int) -> None:
        """Request that the partition's leader check the objects up to the uploaded record at `offset`.

        On the wire, this is a seal request too. It is stored separately, so that neither request replaces the other.
        """
        key = (partition.topic_id, partition.index)
        leader_id = self._leader_of.get(key)
        if leader_id is not None:
            self._fetchers[leader_id].request_check(key, offset)

    @property
    def followed_count(self) -> int:
        """Number of partitions that this broker follows."""
        return len(self._leader_of)

    @property
    def leader_count(self) -> int:
        """Number of brokers that this broker fetches from."""
        return len(self._fetchers)

    def unresponsive_leaders(self, overdue_s: float) -> list[int]:
        """Return the ids of the leaders whose response has been overdue for at least `overdue_s`."""
        cutoff = self._clock.monotonic() - overdue_s - self._settings.wait_max_ms / 1000
        return sorted(
            leader_id for leader_id, fetcher in self._fetchers.items() if fetcher.waiting_since <= cutoff
        )

    async def connect(self, leader_id: int) -> PeerConnection:
        """Return a new connection to another broker. Raises PeerError."""
        if self._peers is None or self._listener is None:
            raise PeerError("no inter-broker listener is configured")
        lease = self._view.leases.get(leader_id)
        endpoint = lease.listeners.get(self._listener) if lease is not None and lease.held else None
        if lease is None or endpoint is None:
            raise PeerError(f"broker {leader_id} currently has no address for listener {self._listener}")
        return await self._peers.connect(endpoint.host, endpoint.port, lease.certificate, lease.address)

    async def close(self) -> None:
        """Stop all fetchers."""
        self._closed = True
        tasks = [*self._tasks.values(), *self._stopping]
        for task in tasks:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks, return_exceptions=True)
        self._fetchers.clear()
        self._tasks.clear()
        self._leader_of.clear()


def _never(*_: object) -> bool:
    return False


def _log_task_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        logger.critical("%s failed", task.get_name(), exc_info=task.exception())


class LeaderFetcher:
    """Replicates all partitions that this broker follows from one leader.

    `connect` opens a connection to the leader's current address, or raises PeerError.

    Most partitions are idle, so a round does not visit all of them. It works from collections of the partitions that need
    attention. The dicts without values are ordered sets.

    The task waits in two places: in `_until_durable` for syncs, and in `_pause` when it has nothing to fetch or is about
    to reconnect. `_wake` ends either wait. It only means that something may have changed, so the task checks its state
    afterwards. It is called when a partition is added or removed, a sync ends, the wait reaches its deadline, or a delay
    ends early or is replaced. It does not interrupt a request in flight.
    """

    def __init__(
        self,
        leader_id: int,
        own: ReplicaRef,
        *,
        connect: Callable[[int], Awaitable[PeerConnection]],
        settings: FetchSettings,
        limit: CopyLimit | None,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: random.Random,
        room: CopyRoom | None = None,
        counters: FetchCounters | None = None,
        bootstrap: TierBootstrap | None = None,
        may_truncate: TruncationGuard = _never,
        compression: CompressionOffers | None = None,
    ) -> None:
        """Create a fetcher without partitions.

        `limit` slows down replicas that are out of sync, and `room` holds back new replicas that do not fit on the volume.
        `bootstrap` reads from the bucket the state with which a tiered log restarts, and `compression` decides whether
        responses may be compressed. Each of them may be None.
        """
        self.leader_id = leader_id
        # The time of the first attempt to connect or fetch since the leader's last response.
        self.waiting_since = _NOT_WAITING
        self._may_truncate = may_truncate
        self._compression = compression
        self._counters = counters if counters is not None else FetchCounters()
        self._own = own
        self._connect = connect
        self._settings = settings
        self._limit = limit
        self._room = room
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self._session = FollowerSession()
        self._bootstraps = Bootstraps(bootstrap, loop)
        self._followed: dict[FetchKey, _Followed] = {}
        # Partitions that the next incremental request must update or forget.
        self._changed: dict[FetchKey, None] = {}
        self._dropped: dict[FetchKey, None] = {}
        # Partitions whose last row was not applied completely. Within a session, the leader does not send the same offsets
        # twice. To get them again, the next request either removes the partition from the session or opens a new session.
        self._unapplied: dict[FetchKey, None] = {}
        # Partitions that move, or that have guarded ranges, which are offsets that the bucket has lost. Their leader must
        # know which replicas have the old records, so each request reports where the local log starts.
        self._reporting_start: dict[FetchKey, None] = {}
        # The seal requests for the next Fetch. See `Fetchers.request_seal`.
        self._seals: dict[FetchKey, int] = {}
        # The check requests for the next Fetch. See `Fetchers.request_check`.
        self._checks: dict[FetchKey, int] = {}
        # Partitions that are left out of requests until their `delayed_until`.
        self._delayed: dict[FetchKey, None] = {}
        # Partitions with appended records that must be synced before they are reported to the leader.
        self._unsynced: dict[FetchKey, None] = {}
        # Unsynced partitions that are left out of fetches until their sync completes.
        self._slow: set[FetchKey] = set()
        # Partitions whose fetch entry will change when a thread has finished.
        self._awaiting_disk: list[FetchKey] = []
        # What the task awaits in its current or last wait.
        self._woken: asyncio.Future[None] | None = None
        self._wait_deadline = Deadline(loop, self._wake)
        self._failure_logged = False

    def __len__(self) -> int:
        return len(self._followed)

    # -- what to follow ------------------------------------------------------------------------------------------------

    def follow(self, partition: Partition, epoch: int) -> None:
        """Start replicating `partition` as a follower in `epoch`."""
        followed = _Followed(
            partition, epoch, Backoff(self._rng, first_s=_FIRST_DELAY_S, cap_s=self._settings.backoff_s)
        )
        self._session.reset_if_known(followed.key)
        self._followed[followed.key] = followed
        self._bootstraps.cancel(followed.key)
        self._dropped.pop(followed.key, None)
        self._delayed.pop(followed.key, None)
        self._slow.discard(followed.key)
        self._changed[followed.key] = None
        if self._room is not None:
            self._room.follow(partition, partial(self._room_granted, followed))
        partition.watch_syncs(self._wake)
        if partition.wants_sync:
            self._unsynced[followed.key] = None
            partition.log.sync_soon()
        self._wake()

    def unfollow(self, key: FetchKey) -> None:
        """Stop replicating a partition."""
        followed = self._followed.pop(key, None)
        if followed is None:
            return
        followed.partition.watch_syncs(None)
        self._bootstraps.cancel(key)
        for table in (self._changed, self._delayed, self._unsynced):
            table.pop(key, None)
        self._seals.pop(key, None)
        self._checks.pop(key, None)
        self._slow.discard(key)
        self._dropped[key] = None
        self._wake()

    def set_moving(self, key: FetchKey, *, is_moving: bool) -> None:
        """See `Fetchers.set_moving`."""
        self._followed[key].is_moving = is_moving
        if is_moving:
            self._reporting_start[key] = None

    def request_seal(self, key: FetchKey, offset: int) -> None:
        """See `Fetchers.request_seal`."""
        self._seals[key] = offset

    def request_check(self, key: FetchKey, offset: int) -> None:
        """See `Fetchers.request_check`."""
        self._checks[key] = offset

    def epoch_of(self, key: FetchKey) -> int:
        """Return the leader epoch in which a partition is followed, or -1 if it is not followed."""
        followed = self._followed.get(key)
        return followed.epoch if followed is not None else -1

    # -- the task ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Replicate until cancelled. Errors from the leader, the network and the local disk are retried."""
        try:
            await self._run()
        finally:
            self._wait_deadline.close()
            self._bootstraps.close()

    async def _run(self) -> None:
        backoff = Backoff(self._rng, first_s=0.02, cap_s=self._settings.backoff_s)
        while True:
            connection: PeerConnection | None = None
            self.waiting_since = min(self.waiting_since, self._clock.monotonic())
            try:
                connection = await self._connect(self.leader_id)
                self._counters.connections += 1
                self._session.reset()
                await self._round(connection)
                backoff.reset()
                self._failure_logged = False
                while True:
                    await self._round(connection)
            except (PeerError, DecodeError) as error:
                level = logging.DEBUG if self._failure_logged else logging.WARNING
                self._failure_logged = True
                self._counters.failures += 1
                logger.log(level, "cannot fetch from broker %d, retrying: %s", self.leader_id, error)
                if self._compression is not None and isinstance(error, PeerCompressionError):
                    self._compression.pause(self.leader_id, error)
            except Exception:
                self._counters.failures += 1
                logger.exception("replication from broker %d failed, reconnecting", self.leader_id)
            finally:
                if connection is not None:
                    connection.close()
            await self._pause(backoff.next_s())

    async def _pause(self, seconds: float) -> None:
        """Wait for `seconds`, or until the fetcher is woken."""
        self._wait_deadline.set(self._loop.time() + seconds)
        await self._next_wakeup()
        self._wait_deadline.clear()

    def _next_wakeup(self) -> asyncio.Future[None]:
        """Return a future that the next `_wake` completes. An event would cost more, in every round with `Fsync`."""
        self._woken = self._loop.create_future()
        return self._woken

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def _take_local_starts(self) -> list[tuple[bytes, int, int]]:
        """Return (topic id, index, first local offset) for each partition whose leader still needs that offset.

        The other partitions are removed from `_reporting_start`.
        """
        local_starts = []
        for key in list(self._reporting_start):
            followed = self._followed.get(key)
            tier = followed.partition.tier if followed is not None else None
            if followed is not None and tier is not None and (followed.is_moving or tier.guard.ranges):
                local_starts.append((*key, followed.partition.log.start_offset))
            else:
                del self._reporting_start[key]
        return local_starts

    def _take_seals(self) -> list[tuple[bytes, int, int]]:
        # A Fetch has room for a limited number of requests, so the more urgent seals come first.
        requests = [(*key, offset) for key, offset in self._seals.items()]
        requests += [(*key, offset) for key, offset in self._checks.items()]
        self._checks.clear()
        self._seals.clear()
        return requests

    async def _round(self, connection: PeerConnection) -> None:
        """Send one Fetch request and apply its response.

        This is a hot path, so each helper is called only after a check that it has work to do.
        """
        if self._unsynced:
            await self._until_durable()
        settings = self._settings
        # The wait is at least 1 ms, so that an idle fetcher does not spin.
        wait_ms = settings.wait_max_ms or 1
        if self._delayed or self._slow:
            wait_ms = self._resume_delayed()
        for key in self._unapplied:
            if key not in self._dropped:
                self._session.reset_if_known(key)
        entries = self._entries()
        if self._awaiting_disk:
            wait_ms = min(wait_ms, _DISK_POLL_MS)
        if len(self._followed) == len(self._delayed):
            self.waiting_since = _NOT_WAITING
            await self._pause(wait_ms / 1000)  # every partition is delayed, so there is nothing to fetch
            return
        session_fields = self._session.request(entries, self._dropped)
        # The request now covers all changes, except for the entries that a thread is still about to change.
        self._changed = dict.fromkeys(self._awaiting_disk) if self._awaiting_disk else {}
        self._dropped.clear()
        self._unapplied.clear()
        accepts_compression = False
        if self._compression is not None:
            accepts_compression = self._compression.accepts_from(self.leader_id)
            connection.accept_compression(accepts_compression)
        body = encode_fetch_request(
            FETCH_VERSION,
            replica_id=self._own.broker_id,
            replica_epoch=self._own.generation,
            max_wait_ms=wait_ms,
            min_bytes=settings.min_bytes,
            max_bytes=settings.response_max_bytes,
            session_id=session_fields.session_id,
            session_epoch=session_fields.session_epoch,
            topics=session_fields.topics,
            forgotten=session_fields.forgotten,
            local_starts=self._take_local_starts() if self._reporting_start else (),
            seals=self._take_seals() if self._seals or self._checks else (),
            accepts_compression=accepts_compression,
        )
        sent_at = self._clock.monotonic()
        self.waiting_since = min(self.waiting_since, sent_at)
        response_body = await connection.request(_FETCH, FETCH_VERSION, body)
        self.waiting_since = _NOT_WAITING
        self._counters.responding_ids.add(self.leader_id)
        response = decode_fetch_response(response_body, FETCH_VERSION)
        if response.error_code:
            code = ErrorCode(response.error_code)
            if code in _SESSION_ERRORS:
                self._session.reset()
                return
            raise PeerError(f"broker {self.leader_id} rejected a fetch: {code.name}")
        self._session.advance(response.session_id)
        for topic_id, rows in response.topics:
            for row in rows:
                self._apply_response((topic_id, row.index), row, sent_at)

    def _entries(self) -> dict[FetchKey, FetchPartition]:
        """Return the fetch entries of the changed partitions, or of all partitions if there is no session.

        A partition that cannot be fetched now is delayed and gets no entry. Before a partition's first request in an
        epoch, its log is discarded if compaction has left gaps that the new leader may be unable to fill
        (`replica.compaction`). This method also rebuilds `_awaiting_disk`.
        """
        max_bytes = self._settings.partition_max_bytes
        entries: dict[FetchKey, FetchPartition] = {}
        self._awaiting_disk.clear()
        keys = list(self._changed) if self._session.established else list(self._followed)
        for key in keys:
            if key in self._delayed:
                continue
            followed = self._followed[key]
            log = followed.partition.log
            if log.failed:
                self._delay(followed, self._settings.backoff_s)
                continue
            if (
                not followed.requested
                and not log.changes.blocks_appends
                and has_unverifiable_gaps(log, followed.epoch)
            ):
                is_discarded = self._discard_log(followed, _UNVERIFIABLE_GAPS)
                if not is_discarded:
                    continue  # the disk has failed, and the partition is delayed
            if log.changes.blocks_appends:
                # A thread is changing the log's files. The next round checks the partition again.
                self._awaiting_disk.append(key)
                self._delay(followed, 0.0)
                continue
            if self._delay_if_no_room(followed) or self._delay_if_throttled(followed):
                continue
            if log.changes.pending and log.is_moving_start:
                self._awaiting_disk.append(key)  # a later request must report the new log start
            followed.requested = True
            log_start = followed.partition.log_start_offset
            followed.reported_log_start = log_start
            limit_bytes = max_bytes
            if self._limit is not None:
                limit_bytes = self._limit.max_fetch_bytes(followed.partition, self._own.broker_id, max_bytes)
            offset = max(log.end_offset, followed.min_fetch_offset)
            # (index, current leader epoch, fetch offset, last fetched epoch, log start offset, maximum bytes)
            entries[key] = (key[1], followed.epoch, offset, log.last_epoch, log_start, limit_bytes)
        return entries

    # -- durability ----------------------------------------------------------------------------------------------------

    async def _until_durable(self) -> None:
        """Wait until the fetched records are synced, if the flush mode requires it.

        The next fetch tells the leader that these records are safe, so it must not be sent earlier.

        Each partition adopts the leader's high watermark and log start when its sync completes. A failed log is skipped.
        A partition that takes longer than `_SLOW_SYNC_S` is added to `_slow` and delayed. Later rounds do not wait
        for it, but end its delay once they find it synced.
        """
        deadline = self._loop.time() + _SLOW_SYNC_S
        # Fire slightly late, so that the deadline has passed at any clock resolution.
        self._wait_deadline.set(deadline + 0.001)
        while True:
            for key in list(self._unsynced):
                followed = self._followed[key]
                if followed.partition.log.failed:
                    self._mark_synced(followed)
                elif not followed.partition.wants_sync:
                    self._mark_synced(followed)
                    self._adopt_leader_offsets(followed)
            if len(self._unsynced) == len(self._slow):
                break  # only partitions that are already left out remain
            if self._loop.time() >= deadline:
                for key in self._unsynced.keys() - self._slow:
                    self._delay(self._followed[key], math.inf)
                self._slow.update(self._unsynced)
                break
            await self._next_wakeup()
        self._wait_deadline.clear()

    def _mark_synced(self, followed: _Followed) -> None:
        del self._unsynced[followed.key]
        if followed.key in self._slow:
            self._slow.remove(followed.key)
            followed.delayed_until = 0.0  # `_entries` checks the other reasons for a delay

    def _adopt_leader_offsets(self, followed: _Followed) -> None:
        try:
            followed.partition.learn_from_leader(
                followed.partition.leader_high_watermark, followed.leader_log_start
            )
        except KafkaError as error:
            logger.error("%r: %s", followed.partition, error)
            self._delay(followed, self._settings.backoff_s)

    # -- delays --------------------------------------------------------------------------------------------------------

    def _delay(self, followed: _Followed, seconds: float) -> None:
        """Leave a partition out of the requests for `seconds`, and remove it from the session meanwhile."""
        followed.delayed_until = self._loop.time() + seconds
        self._delayed[followed.key] = None
        self._changed.pop(followed.key, None)
        self._dropped[followed.key] = None

    def _delay_if_throttled(self, followed: _Followed) -> bool:
        """Delay a lagging partition if the replication limit requires it. Return whether it was delayed."""
        partition = followed.partition
        if self._limit is None:
            return False
        if 0 <= partition.leader_high_watermark <= partition.log.end_offset:
            return False  # the replica is known to have all committed records
        wait_s = self._limit.wait_s(partition, self._own.broker_id, self._clock.monotonic())
        if wait_s > 0:
            self._delay(followed, wait_s)
        return wait_s > 0

    def _delay_if_no_room(self, followed: _Followed) -> bool:
        """Delay a lagging new replica that has no room on the volume. Return whether it was delayed.

        The first fetch in an epoch is never delayed. It shows whether the replica lags, and it makes the leader of a tiered
        partition upload the records that the replica would otherwise have to copy.
        """
        partition = followed.partition
        if self._room is None or partition.leader_high_watermark <= partition.log.end_offset:
            return False
        followed.awaits_room = not self._room.may_fetch(partition, self._clock.monotonic())
        if followed.awaits_room:
            self._delay(followed, _ROOM_POLL_S)
        return followed.awaits_room

    def _admit_records(self, followed: _Followed, row: FetchedPartition) -> bool:
        """Return whether the volume has room for the records of a lagging replica. If not, delay the replica."""
        partition = followed.partition
        if self._room is None:
            return True
        is_admitted = self._room.admit(partition, len(row.records), self._clock.monotonic())
        if is_admitted:
            return True
        partition.note_leader_high_watermark(row.high_watermark)
        followed.awaits_room = True
        self._delay(followed, _ROOM_POLL_S)
        return False

    def _room_granted(self, followed: _Followed) -> None:
        """End a partition's wait for room early, at the request of `CopyRoom`.

        A slow partition stays delayed until it is synced.
        """
        if followed.awaits_room and followed.key not in self._slow:
            followed.awaits_room = False
            followed.delayed_until = 0.0
            self._wake()

    def _resume_delayed(self) -> int:
        """Resume the partitions whose delay has expired. Return the maximum wait (ms) of the next Fetch."""
        wait_s = self._settings.wait_max_ms / 1000
        if self._slow:
            wait_s = min(wait_s, _SLOW_SYNC_POLL_MS / 1000)
        if self._delayed:
            now = self._loop.time()
            for key in list(self._delayed):
                remaining_s = self._followed[key].delayed_until - now
                if remaining_s > 0:
                    wait_s = min(wait_s, remaining_s)
                else:
                    del self._delayed[key]
                    self._followed[key].awaits_room = False
                    self._dropped.pop(key, None)
                    self._changed[key] = None
                    self._session.repeat(key)
        return max(1, round(wait_s * 1000))

    # -- responses -----------------------------------------------------------------------------------------------------

    def _apply_response(self, key: FetchKey, row: FetchedPartition, sent_at: float) -> None:
        """Apply the leader's response for one partition, as the table in the module docstring describes."""
        followed = self._followed.get(key)
        if (
            followed is None
            or not followed.requested
            or followed.partition.is_leader
            or followed.partition.leader_epoch != followed.epoch
        ):
            return  # the partition's role has changed since the request was sent
        partition = followed.partition
        # Fast path: most rows without records only carry a new high watermark.
        has_only_offsets = not (row.records or row.error_code or row.diverging or row.tier or row.compaction)
        if has_only_offsets and partition.log_start_offset == followed.reported_log_start:
            is_learned = partition.learn_high_watermark(row.high_watermark, row.log_start_offset)
            if is_learned:
                followed.reset_backoff()
                return  # the fetch entry is unchanged
        self._changed[key] = None
        if row.error_code:
            self._handle_error(followed, ErrorCode(row.error_code), row)
            return
        # The mark is removed only at the end, so every early return below makes the leader send the row's offsets again.
        self._unapplied[key] = None
        try:
            if row.diverging is not None:
                self._truncate_diverging(followed, row.diverging, row.high_watermark)
            else:
                is_applied = self._apply_row(followed, row, sent_at)
                if not is_applied:
                    return
        except KafkaError as error:
            logger.error("%r: cannot apply the leader's response: %s", partition, error)
            self._counters.postponed_fetches += 1
            self._delay(followed, self._settings.backoff_s)
            return
        except Exception:
            # One partition must not stop the replication of the others.
            logger.exception("%r: replication failed, retrying", partition)
            self._retry_later(followed)
            return
        del self._unapplied[key]
        followed.reset_backoff()
        self._delay_if_throttled(followed)

    def _apply_row(self, followed: _Followed, row: FetchedPartition, sent_at: float) -> bool:
        """Apply a row's records and offsets. Return False if the row must be fetched again. Raises KafkaError."""
        partition = followed.partition
        # The leader has deleted the records against which this log's uncommitted end could have been checked.
        if row.log_start_offset > partition.high_watermark and _may_lack_marker(
            partition, row.log_start_offset
        ):
            partition.start_over(row.log_start_offset)
            return False
        if row.compaction is not None:
            if missed_removal(partition.log, row.compaction, followed.epoch, row.tier):
                self._discard_log(followed, _MISSED_REMOVAL)
                return False
            learn_compaction(partition.log, row.compaction, followed.epoch)
            if partition.log.changes.blocks_appends:  # the compaction offsets must be durable first
                self._delay(followed, followed.next_backoff_s())
                return False
        if row.tier is not None:
            self._learn_tier(followed, row.tier, sent_at)
        if len(row.records):
            if row.high_watermark > partition.log.end_offset:  # the replica lags
                is_admitted = self._admit_records(followed, row)
                if not is_admitted:
                    return False
            if partition.log.active.size == 0:
                has_restarted = self._restart_at_first_batch(followed, row)
                if has_restarted:
                    return False
            partition.append_from_leader(row.records, self._clock.now_ms())
            if self._limit is not None:
                now = self._clock.monotonic()
                self._limit.count_bytes(partition, self._own.broker_id, len(row.records), now)
        partition.note_leader_high_watermark(row.high_watermark)
        followed.leader_log_start = row.log_start_offset
        if partition.wants_sync:
            self._unsynced[followed.key] = None
            partition.log.sync_soon()
        else:
            partition.learn_from_leader(row.high_watermark, row.log_start_offset)
        return True

    def _truncate_diverging(
        self, followed: _Followed, diverging: tuple[int, int], leader_high_watermark: int
    ) -> None:
        """Remove the records that the leader does not have. Raises KafkaError.

        `diverging` is the last epoch that the logs may share, and the offset at which it ends on the leader. If the
        truncation would remove committed records and the `TruncationGuard` forbids that, the partition is delayed instead.
        """
        partition = followed.partition
        diverging_epoch, leader_end = diverging
        offset = truncation_offset(partition.log, diverging_epoch, leader_end)
        drops_committed = max(offset, partition.log.start_offset) < partition.high_watermark
        if drops_committed and not self._may_truncate(partition, offset, leader_high_watermark):
            self._retry_later(followed)
            return
        logger.info(
            "%r: truncating to %d because the log diverges from the leader's in epoch %d",
            partition,
            offset,
            diverging_epoch,
        )
        partition.truncate_to(offset)
        followed.requested = False  # the next request checks the shorter log for gaps

    def _learn_tier(self, followed: _Followed, update: TierUpdate, sent_at: float) -> None:
        """Adopt what the leader reports about the records in the bucket. `sent_at` is the time of the request."""
        # Date the reported ages from the request, so that a delayed response cannot make records look younger.
        elapsed_ms = round((self._clock.monotonic() - sent_at) * 1000)
        followed.partition.start_tiering().learn(update, self._clock.now_ms() - elapsed_ms)
        if followed.is_moving or update.guard.ranges:
            self._reporting_start[followed.key] = None

    def _restart_at_first_batch(self, followed: _Followed, row: FetchedPartition) -> bool:
        """Move an empty log back to the start of the first fetched batch, if that batch begins before the log.

        For example, DeleteRecords has moved the leader's log start to 15, inside a batch with the offsets 10 to 19. This
        log starts at 15 too, but receives the whole batch. It must restart at 10 to store the batch, and must still fetch
        from 15, because the leader rejects lower offsets.

        Returns whether the log was restarted, in which case the records must be fetched again. Raises KafkaError.
        """
        log = followed.partition.log
        if log.size_bytes or len(row.records) < HEADER_SIZE:
            return False
        base_offset = read_header(row.records, 0).base_offset
        if base_offset >= log.end_offset:
            return False
        followed.min_fetch_offset = log.end_offset
        followed.partition.start_over(base_offset)
        return True

    def _discard_log(self, followed: _Followed, reason: str) -> bool:
        """Discard a log that compaction has made unusable; return False if the disk failed."""
        partition = followed.partition
        logger.warning("%r: copying the partition again, because %s", partition, reason)
        try:
            partition.start_over(partition.log_start_offset)
        except KafkaError as error:
            logger.error("%r: %s", partition, error)
            self._delay(followed, self._settings.backoff_s)
            return False
        self._counters.compaction_restarts += 1
        return True

    def _handle_error(self, followed: _Followed, code: ErrorCode, row: FetchedPartition) -> None:
        partition = followed.partition
        if code in _STALE_METADATA_ERRORS:
            logger.debug("%r: broker %d responded with %s", partition, self.leader_id, code.name)
            self._delay(followed, followed.next_backoff_s())
            return
        if code is ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE and row.tier is not None:
            self._handle_moved_to_tier(followed, row, row.tier)
            return
        if code is ErrorCode.OFFSET_OUT_OF_RANGE and row.log_start_offset > partition.log.end_offset:
            self._restart_at_log_start(followed, row.log_start_offset)
            return
        self._counters.postponed_fetches += 1
        logger.error(
            "%r: broker %d rejected a fetch at offset %d: %s",
            partition,
            self.leader_id,
            partition.log.end_offset,
            code.name,
        )
        self._delay(followed, self._settings.backoff_s)

    def _restart_at_log_start(self, followed: _Followed, leader_log_start: int) -> None:
        """Discard a log that ends below the leader's log start."""
        try:
            followed.partition.start_over(leader_log_start)
        except KafkaError as error:
            logger.error("%r: %s", followed.partition, error)
            self._delay(followed, self._settings.backoff_s)

    def _handle_moved_to_tier(self, followed: _Followed, row: FetchedPartition, update: TierUpdate) -> None:
        """Restart the log after the records in the bucket, because the leader no longer has the fetch offset on its disk.

        The follower skips those records, but needs the state that they produce: the leader epochs and the producers'
        sequence numbers and transactions (`TrailerState`). The branches below differ in where that state comes from.
        """
        log_start = row.log_start_offset
        if update.start is not None:
            # The response includes the state.
            try:
                trailer = TrailerState(update.start.epochs, decode_producers(update.start.producers))
            except CorruptSnapshot as error:
                logger.error(
                    "%r: broker %d sent an invalid producer snapshot: %s",
                    followed.partition,
                    self.leader_id,
                    error,
                )
                self._retry_later(followed)
            else:
                self._start_over(followed, update.start.offset, log_start, trailer)
        elif update.segment_key and update.tiered_through >= update.local_log_start:
            # The state is in the bucket. The partition is not fetched until that read has ended.
            self._delay(followed, math.inf)
            self._bootstraps.begin(
                followed.key,
                update,
                lambda trailer: self._start_over(followed, update.tiered_through, log_start, trailer),
                lambda: self._retry_later(followed),
            )
        elif log_start >= update.local_log_start:
            # All of the leader's records are local, so no earlier state is needed.
            self._start_over(followed, log_start, log_start, None)
        else:
            # The leader has not loaded the manifest yet.
            self._delay(followed, followed.next_backoff_s())

    def _start_over(
        self, followed: _Followed, offset: int, log_start: int, trailer: TrailerState | None
    ) -> None:
        """Restart a tiered log at `offset`, and resume fetching it."""
        partition = followed.partition
        if (
            self._followed.get(followed.key) is not followed
            or partition.is_leader
            or partition.leader_epoch != followed.epoch
        ):
            return  # the partition's role has changed while the state was read
        try:
            partition.start_tiering().raise_log_start(log_start)
            partition.start_over(offset, trailer)
        except KafkaError as error:
            logger.error("%r: %s", partition, error)
            self._retry_later(followed)
            return
        followed.reset_backoff()
        followed.delayed_until = 0.0
        self._changed[followed.key] = None
        self._wake()

    def _retry_later(self, followed: _Followed) -> None:
        self._counters.postponed_fetches += 1
        if self._followed.get(followed.key) is followed:
            self._delay(followed, self._settings.backoff_s)
            self._wake()


class _Followed:
    """One partition that is followed in one epoch."""

    __slots__ = (
        "_backoff",
        "_is_backing_off",
        "awaits_room",
        "delayed_until",
        "epoch",
        "is_moving",
        "key",
        "leader_log_start",
        "min_fetch_offset",
        "partition",
        "reported_log_start",
        "requested",
    )

    def __init__(self, partition: Partition, epoch: int, backoff: Backoff) -> None:
        self.partition = partition
        self.key: FetchKey = (partition.topic_id, partition.index)
        self.epoch = epoch
        self._backoff = backoff
        self._is_backing_off = False
        self.delayed_until = 0.0
        """The loop time at which the current delay ends. It is infinite if only an event ends the delay."""
        self.awaits_room = False
        """Whether the current delay is a wait for room on the volume."""
        self.is_moving = False
        """See `Fetchers.set_moving`."""
        self.requested = False
        """Whether the partition was requested in this epoch. Responses for it are ignored until then."""
        self.leader_log_start = 0
        """The log start in the leader's last response. It is adopted once the fetched records are synced."""
        self.reported_log_start = -1
        """The log start in the last fetch entry.

        Retention moves the log start without notifying the fetcher, which compares it with this value to notice the
        change.
        """
        self.min_fetch_offset = 0
        """The lowest offset to fetch. It is 0 unless `LeaderFetcher._restart_at_first_batch` has moved the log back."""

    def next_backoff_s(self) -> float:
        """Return the delay after a failure, which grows until `reset_backoff` is called."""
        self._is_backing_off = True
        return self._backoff.next_s()

    def reset_backoff(self) -> None:
        """Record a success. Every row does so, and nearly always finds nothing to reset."""
        if self._is_backing_off:
            self._is_backing_off = False
            self._backoff.reset()


def _may_lack_marker(partition: Partition, leader_log_start: int) -> bool:
    """Return whether this log has an open transaction whose commit or abort marker it may never receive.

    A leader detects a diverging follower by comparing epochs, but it keeps no epochs below its log start. A follower whose
    log ends exactly there always seems to match, even if its last records came from a former leader and were never
    committed. The current leader may have written the marker at one of those offsets. The follower would never fetch that
    offset, so the transaction would stay open forever.
    """
    log = partition.log
    return (
        log.end_offset == leader_log_start
        and log.last_epoch != partition.leader_epoch
        and log.producers.oldest_open_transaction is not None
    )


def truncation_offset(log: Log, leader_epoch: int, leader_end: int) -> int:
    """Return the truncation offset, given that `leader_epoch` ends at `leader_end` on the leader (KIP-279, KIP-595).

    If this log lacks that epoch, it is truncated to the end of its largest earlier epoch, and the next Fetch checks again.
    """
    own_epoch, own_end = log.epoch_end_offset(leader_epoch)
    if own_epoch < 0:
        return min(leader_end, log.end_offset)
    if own_epoch != leader_epoch:
        return min(own_end, log.end_offset)
    return min(own_end, leader_end, log.end_offset)
