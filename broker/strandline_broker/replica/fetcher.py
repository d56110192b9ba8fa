"""How a follower copies: one connection to each broker that leads something followed here, one Fetch under way on it.

    connect ──▶ wait until what was copied is durable ──▶ Fetch from the log ends ──▶ append, truncate or back off ──▶ ...

The fetch offset is the end of the follower's log, and with it what the leader may count: so with `flush: Fsync` no Fetch
names a partition before everything copied of it is synced (design section 3.4). While one batch is being synced the next
one gathers at the leader, so under load each round carries more and costs less, as group commit does. What takes long to
sync is left out of the next Fetch, so that no partition waits for the heaviest one.

What a leader answers, and what is done about it:

| answer | what is done |
|---|---|
| records | appended as they are |
| a diverging epoch | the log is cut where the two part (KIP-595), at once, durably |
| OFFSET_OUT_OF_RANGE, our end below the leader's start | everything is dropped, copying starts at the leader's start |
| OFFSET_MOVED_TO_TIERED_STORAGE | the same, but copying starts behind what is in the bucket |
| compaction removed a tombstone or marker beyond our end | the log is discarded and copied again (`replica.compaction`) |
| NOT_LEADER_OR_FOLLOWER, an epoch error, an unknown topic id | one of us has not heard yet: again in a moment |
| anything else, or our own disk | again after `replica.fetch.backoff.ms`; the others go on |

A Fetch names only the partitions that changed since the last one (`FollowerSession`, KIP-227), and which partitions are
followed at all is decided by the replica manager, through `Fetchers`.

Source: Apache Kafka, `FetchSessionHandler`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.errors import DecodeError, ErrorCode, KafkaError
from strandline_broker.log.producers import CorruptSnapshot
from strandline_broker.log.producers import decode as decode_producers
from strandline_broker.net.peers import PeerConnection, PeerError, Peers
from strandline_broker.replica.compaction import has_unverifiable_gaps, learn_compaction, missed_removal
from strandline_broker.replica.remote import RemoteError, RemoteUnavailable, TailState
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.fetch import decode_fetch_response, encode_fetch_request

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping

    from strandline_broker.cluster.model import ReplicaRef
    from strandline_broker.cluster.view import ClusterView
    from strandline_broker.log.log import Log
    from strandline_broker.replica.copying import CopyLimit
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.remote import TierBootstrap
    from strandline_broker.seams.clock import Clock
    from strandline_broker.wire.fetch import FetchedPartition, FetchPartition, TierNews

logger = logging.getLogger(__name__)
FetchKey = tuple[bytes, int]
"""(topic id, partition)"""
FETCH_VERSION = 17
_FIRST_DELAY_S = 0.01
_SLOW_SYNC_S = 0.1
"""So long a round waits for syncs."""
_SLOW_SYNC_POLL_MS = 50
"""So long a Fetch waits at the leader while partitions are left out that may be durable at any moment."""
_SESSION_ERRORS = (
    ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
    ErrorCode.INVALID_FETCH_SESSION_EPOCH,
    ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
)
_GAPS = "its log was compacted against records that the new leader may not have"
_MISSED_REMOVAL = "the leader has removed tombstones or transaction markers that this replica had not copied"
_NOT_HEARD_YET = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_ID,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
)


class FetchSettings(NamedTuple):
    """How followers fetch; Kafka's `replica.fetch.*`."""

    partition_max_bytes: int = 1 << 20
    response_max_bytes: int = 10 << 20
    wait_max_ms: int = 500
    min_bytes: int = 1
    backoff_s: float = 1.0


class FetchCounters:
    """What all fetchers of a broker count, for metrics."""

    __slots__ = ("compaction_restarts", "connections", "failures", "refusals")

    def __init__(self) -> None:
        self.connections = 0
        self.failures = 0
        """Connections to leaders made, and those that failed or could not be made."""
        self.refusals = 0
        """Partitions that could not be copied for a moment, because of an error of the leader or of this disk."""
        self.compaction_restarts = 0
        """Logs that were discarded because compaction removed records that they depended on."""


class Fetchers:
    """All copying of this broker: one `LeaderFetcher` for each broker that leads something followed here.

    Addresses come from the Leases in the view, under the listener between brokers. A broker without such a listener
    (`peers` and `listener` are None) cannot follow: that is said once, and its replicas stay out of sync.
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
        bootstrap: TierBootstrap | None = None,
    ) -> None:
        """Make fetchers that copy nothing yet; `bootstrap` is None where there is no bucket."""
        self._bootstrap = bootstrap
        self._own = own
        self._peers = peers
        self._listener = listener
        self._view = view
        self._settings = settings
        self._limit = limit
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self.counters = FetchCounters()
        self._fetchers: dict[int, LeaderFetcher] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._leader_of: dict[FetchKey, int] = {}
        self._ending: set[asyncio.Task[None]] = set()
        self._closed = False

    def follow(self, partition: Partition, leader_id: int, epoch: int) -> None:
        """Copy `partition` from `leader_id` in `epoch`; does nothing when that is what happens already."""
        key = (partition.topic_id, partition.index)
        if self._closed:
            return
        present = self._leader_of.get(key)
        if present == leader_id and self._fetchers[leader_id].epoch_of(key) == epoch:
            return
        if present is not None and present != leader_id:
            self.unfollow(partition)
        if self._peers is None:
            if self._leader_of.get(key) is None:
                logger.error(
                    "%r cannot be copied: set inter_broker_listener_name and inter_broker_token_file",
                    partition,
                )
            return
        fetcher = self._fetchers.get(leader_id)
        if fetcher is None:
            fetcher = self._fetchers[leader_id] = LeaderFetcher(
                leader_id,
                self._own,
                connect=self.connect,
                settings=self._settings,
                limit=self._limit,
                clock=self._clock,
                loop=self._loop,
                rng=self._rng,
                counters=self.counters,
                bootstrap=self._bootstrap,
            )
            self._tasks[leader_id] = self._loop.create_task(fetcher.run(), name=f"fetch-from-{leader_id}")
            self._tasks[leader_id].add_done_callback(_report)
        self._leader_of[key] = leader_id
        fetcher.follow(partition, epoch)

    def unfollow(self, partition: Partition) -> None:
        """Copy `partition` no longer, from whomever."""
        key = (partition.topic_id, partition.index)
        leader_id = self._leader_of.pop(key, None)
        if leader_id is None:
            return
        fetcher = self._fetchers[leader_id]
        fetcher.unfollow(key)
        if not len(fetcher):
            del self._fetchers[leader_id]
            task = self._tasks.pop(leader_id)
            task.cancel()
            self._ending.add(task)
            task.add_done_callback(self._ending.discard)

    @property
    def followed_count(self) -> int:
        """Return how many partitions are being copied."""
        return len(self._leader_of)

    @property
    def leader_count(self) -> int:
        """Return from how many brokers they are copied."""
        return len(self._fetchers)

    async def connect(self, leader_id: int) -> PeerConnection:
        """Return a new connection to another broker. Raises PeerError."""
        if self._peers is None or self._listener is None:
            raise PeerError("there is no listener between brokers")
        lease = self._view.leases.get(leader_id)
        endpoint = lease.listeners.get(self._listener) if lease is not None and lease.held else None
        if lease is None or endpoint is None:
            raise PeerError(f"broker {leader_id} has no address for listener {self._listener} now")
        return await self._peers.connect(endpoint.host, endpoint.port, lease.certificate)

    async def close(self) -> None:
        """End all copying."""
        self._closed = True
        tasks = [*self._tasks.values(), *self._ending]
        for task in tasks:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks, return_exceptions=True)
        self._fetchers.clear()
        self._tasks.clear()
        self._leader_of.clear()


def _report(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        logger.critical("%s died", task.get_name(), exc_info=task.exception())


class LeaderFetcher:
    """Copies everything that one broker leads and this one follows.

    `connect` returns a connection to the leader, wherever it is now; it raises PeerError.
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
        counters: FetchCounters | None = None,
        bootstrap: TierBootstrap | None = None,
    ) -> None:
        self.leader_id = leader_id
        self._counters = counters if counters is not None else FetchCounters()
        self._own = own
        self._connect = connect
        self._settings = settings
        self._limit = limit
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self._session = FollowerSession()
        self._bootstraps = Bootstraps(bootstrap, loop)
        self._followed: dict[FetchKey, _Followed] = {}
        # What the session has to be told; everything, while there is no session.
        self._changed: dict[FetchKey, None] = {}
        self._dropped: dict[FetchKey, None] = {}
        self._delayed: dict[FetchKey, None] = {}
        self._unsynced: dict[FetchKey, None] = {}
        # Those of them that are left out of fetches meanwhile.
        self._slow: set[FetchKey] = set()
        self._wake = asyncio.Event()
        self._complained = False

    def __len__(self) -> int:
        return len(self._followed)

    # -- what to follow ------------------------------------------------------------------------------------------------

    def follow(self, partition: Partition, epoch: int) -> None:
        """Copy `partition` from now on, as a follower in `epoch`."""
        followed = _Followed(
            partition, epoch, Backoff(self._rng, first_s=_FIRST_DELAY_S, cap_s=self._settings.backoff_s)
        )
        self._followed[followed.key] = followed
        self._bootstraps.cancel(followed.key)
        self._dropped.pop(followed.key, None)
        self._delayed.pop(followed.key, None)
        self._slow.discard(followed.key)
        self._changed[followed.key] = None
        partition.watch_syncs(self._wake.set)
        if partition.wants_sync:
            self._unsynced[followed.key] = None
            partition.log.sync_soon()
        self._wake.set()

    def unfollow(self, key: FetchKey) -> None:
        """Copy this partition no longer."""
        followed = self._followed.pop(key, None)
        if followed is None:
            return
        followed.partition.watch_syncs(None)
        self._bootstraps.cancel(key)
        for table in (self._changed, self._delayed, self._unsynced):
            table.pop(key, None)
        self._slow.discard(key)
        self._dropped[key] = None
        self._wake.set()

    def epoch_of(self, key: FetchKey) -> int:
        """Return the epoch in which a partition is followed here, -1 for not at all."""
        followed = self._followed.get(key)
        return followed.epoch if followed is not None else -1

    # -- the task ------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Copy until cancelled. Never raises because of the leader, the network or this broker's disk."""
        try:
            await self._run()
        finally:
            self._bootstraps.close()

    async def _run(self) -> None:
        backoff = Backoff(self._rng, first_s=0.02, cap_s=self._settings.backoff_s)
        while True:
            connection: PeerConnection | None = None
            try:
                connection = await self._connect(self.leader_id)
                self._counters.connections += 1
                self._session.reset()
                while True:
                    await self._round(connection)
                    backoff.reset()
                    self._complained = False
            except (PeerError, DecodeError) as error:
                level = logging.DEBUG if self._complained else logging.WARNING
                self._complained = True
                self._counters.failures += 1
                logger.log(level, "cannot fetch from broker %d, trying again: %s", self.leader_id, error)
            except Exception:
                self._counters.failures += 1
                logger.exception("copying from broker %d failed and begins again", self.leader_id)
            finally:
                if connection is not None:
                    connection.close()
            await self._pause(backoff.next_s())

    async def _pause(self, seconds: float) -> None:
        """Wait, but no longer than until something new is to be followed."""
        self._wake.clear()
        try:
            async with asyncio.timeout(seconds):
                await self._wake.wait()
        except TimeoutError:
            pass

    async def _round(self, connection: PeerConnection) -> None:
        await self._until_durable()
        wait_ms = self._take_back_delayed()
        entries = self._entries()
        if len(self._followed) == len(self._delayed):
            await self._pause(wait_ms / 1000)
            return
        settings = self._settings
        session_id, session_epoch, topics, forgotten = self._session.request(entries, self._dropped)
        self._changed.clear()
        self._dropped.clear()
        body = encode_fetch_request(
            FETCH_VERSION,
            replica_id=self._own.broker_id,
            replica_epoch=self._own.generation,
            max_wait_ms=wait_ms,
            min_bytes=settings.min_bytes,
            max_bytes=settings.response_max_bytes,
            session_id=session_id,
            session_epoch=session_epoch,
            topics=topics,
            forgotten=forgotten,
        )
        sent_at = self._clock.monotonic()
        answer = await connection.request(ApiKey.FETCH, FETCH_VERSION, body)
        response = decode_fetch_response(answer, FETCH_VERSION)
        if response.error_code:
            code = ErrorCode(response.error_code)
            if code in _SESSION_ERRORS:
                self._session.reset()
                return
            raise PeerError(f"broker {self.leader_id} refused a fetch: {code.name}")
        self._session.answered(response.session_id)
        for topic_id, rows in response.topics:
            for row in rows:
                self._take((topic_id, row.index), row, sent_at)

    def _entries(self) -> dict[FetchKey, FetchPartition]:
        """Return what to ask for, of the partitions that changed; of all, while there is no session."""
        followed = self._followed
        max_bytes = self._settings.partition_max_bytes
        entries: dict[FetchKey, FetchPartition] = {}
        for key in list(self._changed) if self._session.established else list(followed):
            if key in self._delayed:
                continue
            one = followed[key]
            log = one.partition.log
            if log.failed:
                self._delay(one, self._settings.backoff_s)
                continue
            if (
                not one.requested
                and has_unverifiable_gaps(log, one.epoch)
                and not self._copy_again(one, _GAPS)
            ):
                continue
            if self._hold_back(one):
                continue
            one.requested = True
            log_start, most = one.partition.log_start_offset, max_bytes
            if self._limit is not None:
                most = self._limit.most_bytes(one.partition, self._own.broker_id, max_bytes)
            entries[key] = (key[1], one.epoch, log.end_offset, log.last_epoch, log_start, most)
        return entries

    # -- durability ----------------------------------------------------------------------------------------------------

    async def _until_durable(self) -> None:
        """Wait until what was copied is synced, where that is what counts; a log that failed is not waited for.

        What takes long is put off instead.
        """
        if not self._unsynced:
            return
        deadline = self._loop.time() + _SLOW_SYNC_S
        # A little later, so that the deadline is over by then on any clock.
        timer = self._loop.call_at(deadline + 0.001, self._wake.set)
        while True:
            self._wake.clear()
            for key in list(self._unsynced):
                one = self._followed[key]
                if one.partition.log.failed:
                    self._synced(one)
                elif not one.partition.wants_sync:
                    self._synced(one)
                    self._learn(one)
            if len(self._unsynced) == len(self._slow):
                break
            if self._loop.time() >= deadline:
                for key in self._unsynced.keys() - self._slow:
                    self._delay(self._followed[key], math.inf)
                self._slow.update(self._unsynced)
                break
            await self._wake.wait()
        timer.cancel()

    def _synced(self, one: _Followed) -> None:
        del self._unsynced[one.key]
        if one.key in self._slow:
            self._slow.remove(one.key)
            one.delayed_until = 0.0  # whatever else delays it is looked at when it is asked for

    def _learn(self, one: _Followed) -> None:
        try:
            one.partition.learn_from_leader(one.partition.leader_high_watermark, one.leader_log_start)
        except KafkaError as error:
            logger.error("%r: %s", one.partition, error)
            self._delay(one, self._settings.backoff_s)

    # -- delays --------------------------------------------------------------------------------------------------------

    def _delay(self, one: _Followed, seconds: float) -> None:
        one.delayed_until = self._loop.time() + seconds
        self._delayed[one.key] = None
        self._changed.pop(one.key, None)
        self._dropped[one.key] = None

    def _hold_back(self, one: _Followed) -> bool:
        """Put a partition off that lacks something of its leader's, as long as a limit wants that."""
        partition = one.partition
        if self._limit is None or partition.lag == 0:
            return False
        wait_s = self._limit.wait_s(partition, self._own.broker_id, self._clock.monotonic())
        if wait_s > 0:
            self._delay(one, wait_s)
        return wait_s > 0

    def _take_back_delayed(self) -> int:
        """Ask again for partitions whose delay is over; return the longest wait (ms) that suits the others."""
        wait_s = self._settings.wait_max_ms / 1000
        if self._slow:
            wait_s = min(wait_s, _SLOW_SYNC_POLL_MS / 1000)
        if self._delayed:
            now = self._loop.time()
            for key in list(self._delayed):
                left = self._followed[key].delayed_until - now
                if left > 0:
                    wait_s = min(wait_s, left)
                else:
                    del self._delayed[key]
                    self._dropped.pop(key, None)
                    self._changed[key] = None
        return max(1, round(wait_s * 1000))

    # -- answers -------------------------------------------------------------------------------------------------------

    def _take(self, key: FetchKey, row: FetchedPartition, sent_at: float) -> None:
        one = self._followed.get(key)
        if (
            one is None
            or not one.requested
            or one.partition.is_leader
            or one.partition.leader_epoch != one.epoch
        ):
            return  # asked for in another role; whoever changed it has told us, or will
        self._changed[key] = None
        if row.error_code:
            self._refused(one, ErrorCode(row.error_code), row)
            return
        partition = one.partition
        try:
            if row.diverging is not None:
                offset = truncation_offset(partition.log, *row.diverging)
                logger.info(
                    "%r: cut at %d: its log parts from the leader's in epoch %d",
                    partition,
                    offset,
                    row.diverging[0],
                )
                partition.cut(offset)
                one.requested = False  # the next request checks the shorter log for gaps
            elif row.compaction is not None and missed_removal(partition.log, row.compaction, one.epoch):
                self._copy_again(one, _MISSED_REMOVAL)
                return
            else:
                if row.compaction is not None:
                    learn_compaction(partition.log, row.compaction, one.epoch)
                if row.tier is not None:
                    # Ages count from the request, because a delayed response must not make records look younger.
                    elapsed_ms = round((self._clock.monotonic() - sent_at) * 1000)
                    partition.start_tiering().learn(row.tier, self._clock.now_ms() - elapsed_ms)
                if len(row.records):
                    partition.append_from_leader(row.records, self._clock.now_ms())
                    if self._limit is not None:
                        now = self._clock.monotonic()
                        self._limit.passed(partition, self._own.broker_id, len(row.records), now)
                partition.note_leader_high_watermark(row.high_watermark)
                one.leader_log_start = row.log_start_offset
                if partition.wants_sync:
                    self._unsynced[key] = None
                    partition.log.sync_soon()
                else:
                    partition.learn_from_leader(row.high_watermark, row.log_start_offset)
        except KafkaError as error:
            logger.error("%r: cannot take what its leader sent: %s", partition, error)
            self._counters.refusals += 1
            self._delay(one, self._settings.backoff_s)
            return
        except Exception:
            # One partition must not keep the others of this leader from being copied.
            logger.exception("%r: copying failed, it is tried again", partition)
            self._start_later(one)
            return
        one.backoff.reset()
        self._hold_back(one)

    def _copy_again(self, one: _Followed, reason: str) -> bool:
        """Discard a log that compaction has made unusable; return False if the disk failed."""
        partition = one.partition
        logger.warning("%r: copying the partition again, because %s", partition, reason)
        try:
            partition.start_over(partition.log_start_offset)
        except KafkaError as error:
            logger.error("%r: %s", partition, error)
            self._delay(one, self._settings.backoff_s)
            return False
        self._counters.compaction_restarts += 1
        return True

    def _refused(self, one: _Followed, code: ErrorCode, row: FetchedPartition) -> None:
        partition = one.partition
        if code in _NOT_HEARD_YET:
            logger.debug("%r: broker %d answers %s", partition, self.leader_id, code.name)
            self._delay(one, one.backoff.next_s())
            return
        if code is ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE and row.tier is not None:
            self._moved(one, row, row.tier)
            return
        if code is ErrorCode.OFFSET_OUT_OF_RANGE and row.log_start_offset > partition.log.end_offset:
            try:
                partition.start_over(row.log_start_offset)
            except KafkaError as error:
                logger.error("%r: %s", partition, error)
            else:
                return
        else:
            self._counters.refusals += 1
            logger.error("%r: broker %d refuses a fetch at %d: %s", partition, self.leader_id,
                         partition.log.end_offset, code.name)  # fmt: skip
        self._delay(one, self._settings.backoff_s)

    def _moved(self, one: _Followed, row: FetchedPartition, news: TierNews) -> None:
        """Begin behind what is in the bucket: now, if nothing is there that counts, or when the state there is known."""
        log_start = row.log_start_offset
        if news.start is not None:
            try:
                tail = TailState(news.start.epochs, decode_producers(news.start.producers))
            except CorruptSnapshot as error:
                logger.error(
                    "%r: broker %d sent producers that cannot be read: %s",
                    one.partition,
                    self.leader_id,
                    error,
                )
                self._start_later(one)
            else:
                self._start_over(one, news.start.offset, log_start, tail)
        elif news.segment_key and news.tiered_through >= news.local_log_start:
            self._delay(one, math.inf)
            self._bootstraps.begin(
                one.key,
                news,
                lambda tail: self._start_over(one, news.tiered_through, log_start, tail),
                lambda: self._start_later(one),
            )
        elif log_start >= news.local_log_start:
            self._start_over(one, log_start, log_start, None)
        else:
            # The leader has not looked into the bucket yet.
            self._delay(one, one.backoff.next_s())

    def _start_over(self, one: _Followed, offset: int, log_start: int, tail: TailState | None) -> None:
        partition = one.partition
        if (
            self._followed.get(one.key) is not one
            or partition.is_leader
            or partition.leader_epoch != one.epoch
        ):
            return
        try:
            partition.start_tiering().raise_log_start(log_start)
            partition.start_over(offset, tail)
        except KafkaError as error:
            logger.error("%r: %s", partition, error)
            self._start_later(one)
            return
        one.backoff.reset()
        one.delayed_until = 0.0
        self._changed[one.key] = None
        self._wake.set()

    def _start_later(self, one: _Followed) -> None:
        self._counters.refusals += 1
        if self._followed.get(one.key) is one:
            self._delay(one, self._settings.backoff_s)
            self._wake.set()


class _Followed:
    """One partition that is followed in one epoch."""

    __slots__ = (
        "backoff",
        "delayed_until",
        "epoch",
        "key",
        "leader_log_start",
        "partition",
        "requested",
    )

    def __init__(self, partition: Partition, epoch: int, backoff: Backoff) -> None:
        self.partition = partition
        self.key: FetchKey = (partition.topic_id, partition.index)
        self.epoch = epoch
        self.backoff = backoff
        self.delayed_until = 0.0
        self.requested = False
        """Whether an answer may speak of this partition in this epoch: it was asked for."""
        self.leader_log_start = 0


def truncation_offset(log: Log, leader_epoch: int, leader_end: int) -> int:
    """Return where to cut a log whose leader's last epoch in common ends at `leader_end` (KIP-279, KIP-595).

    If this log does not know that epoch, it is cut at the end of its largest one below, and the next Fetch asks again.
    """
    own_epoch, own_end = log.epoch_end_offset(leader_epoch)
    if own_epoch < 0:
        return min(leader_end, log.end_offset)
    if own_epoch != leader_epoch:
        return min(own_end, log.end_offset)
    return min(own_end, leader_end, log.end_offset)


_INITIAL_EPOCH = 0
_MAX_EPOCH = 2**31 - 1


class FollowerSession:
    """The follower's half of an incremental fetch session: what to send so that the leader knows what we want. Pure.

        no session ──full request, epoch 0──▶ the leader names a session ──only changes, epoch 1, 2, ...──▶ ...
        any error of the session, or a new connection ──▶ no session

    A leader that names no session gets everything each time.
    """

    __slots__ = ("_epoch", "_id", "_sent")

    def __init__(self) -> None:
        self._id = 0
        self._epoch = _INITIAL_EPOCH
        self._sent: dict[FetchKey, FetchPartition] = {}

    @property
    def established(self) -> bool:
        """Whether the next request needs to carry only changes."""
        return self._epoch != _INITIAL_EPOCH

    def reset(self) -> None:
        """Begin anew: the connection or the session is gone. One that the leader may still keep is named once more."""
        self._epoch = _INITIAL_EPOCH
        self._sent.clear()

    def request(
        self, changed: Mapping[FetchKey, FetchPartition], dropped: Iterable[FetchKey]
    ) -> SessionRequest:
        """Return the next request. Without a session `changed` has to name everything."""
        if not self.established:
            self._sent = dict(changed)
            return SessionRequest(self._id, _INITIAL_EPOCH, _by_topic(self._sent), [])
        sent = self._sent
        news = {key: entry for key, entry in changed.items() if sent.get(key) != entry}
        forgotten: dict[bytes, list[int]] = {}
        for key in dropped:
            if sent.pop(key, None) is not None:
                forgotten.setdefault(key[0], []).append(key[1])
        sent.update(news)
        return SessionRequest(self._id, self._epoch, _by_topic(news), list(forgotten.items()))

    def answered(self, session_id: int) -> None:
        """Take note of a good answer, which names the session, or 0 for none."""
        if session_id == 0:
            self._id = 0
            self.reset()
        elif session_id != self._id or not self.established:
            self._id = session_id
            self._epoch = 1
        else:
            self._epoch = 1 if self._epoch == _MAX_EPOCH else self._epoch + 1


class SessionRequest(NamedTuple):
    """What of a Fetch request depends on the session."""

    session_id: int
    session_epoch: int
    topics: list[tuple[bytes, list[FetchPartition]]]
    forgotten: list[tuple[bytes, list[int]]]


def _by_topic(entries: Mapping[FetchKey, FetchPartition]) -> list[tuple[bytes, list[FetchPartition]]]:
    topics: dict[bytes, list[FetchPartition]] = {}
    for (topic_id, _), entry in entries.items():
        topics.setdefault(topic_id, []).append(entry)
    return list(topics.items())


CONCURRENCY = 4
"""Tails read at once for one leader; what waits is bounded by what is followed."""


class Bootstraps:
    """Replicas that begin where the bucket's part ends: each waits here until it knows what came before.

    A leader answers OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405) to a follower that is new, or that lacks what is only in the
    bucket by now. It sends the leader epochs and the producers' state of the offset to begin at. If that is large, or the
    leader is of an older version, it only names the segment object that ends at `tieredThrough`: its tail has the same. The
    follower then copies only what follows (design section 7.3).

    `source` is None where this broker has no bucket: nothing can begin in the middle then.
    """

    def __init__(self, source: TierBootstrap | None, loop: asyncio.AbstractEventLoop) -> None:
        self._source = source
        self._loop = loop
        self._limit = asyncio.Semaphore(CONCURRENCY)
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    def begin(
        self, key: Hashable, news: TierNews, done: Callable[[TailState], None], failed: Callable[[], None]
    ) -> None:
        """Read the state at `news.tiered_through`, and call one of the two, unless cancelled. One at a time for a key."""
        self.cancel(key)
        self._tasks[key] = task = self._loop.create_task(self._read(key, news, done, failed))
        task.add_done_callback(_report_bootstrap)

    async def _read(
        self, key: Hashable, news: TierNews, done: Callable[[TailState], None], failed: Callable[[], None]
    ) -> None:
        try:
            if self._source is None:
                raise RemoteUnavailable("this broker has no bucket: see tiering_bucket")
            async with self._limit:
                tail = await self._source.tail_state(news.segment_key, news.tiered_through)
        except RemoteError as error:
            logger.warning(
                "a replica that is to begin at %d waits, %s: %s", news.tiered_through, news.segment_key, error
            )
            self._tasks.pop(key, None)
            failed()
        except Exception:
            logger.exception("the start of a replica at %d failed, it is tried again", news.tiered_through)
            self._tasks.pop(key, None)
            failed()
        else:
            self._tasks.pop(key, None)
            done(tail)

    def cancel(self, key: Hashable) -> None:
        """Begin nothing for `key` any more."""
        task = self._tasks.pop(key, None)
        if task is not None:
            task.cancel()

    def close(self) -> None:
        """Cancel everything."""
        for key in list(self._tasks):
            self.cancel(key)


def _report_bootstrap(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        logger.critical("the start of a replica died", exc_info=task.exception())
