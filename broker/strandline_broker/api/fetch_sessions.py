"""Incremental fetch sessions (KIP-227), which keep the requests and responses of a client with many partitions small.

Without a session, every Fetch request and every response lists all of the client's partitions, although most of them have
not changed. In a session, the broker remembers each partition as a *target*: the position that the client fetches from,
and the offsets that the broker last sent. An *incremental* request then names only the partitions whose position has
changed, and its response has a *row* only for the partitions that have news. Consumers and followers both use sessions.

As in Kafka (`FetchSession.scala`), a session has a random id, and an epoch that numbers its requests:

    request epoch | meaning
    --------------+-----------------------------------------------------------------------
        -1        | close the session if one is named; respond in full, without a session
         0        | close the session if one is named; respond in full and open a new one
        n > 0     | incremental: exactly the next epoch of a session that exists

Any connection of the same principal may use a session. Other principals get FETCH_SESSION_ID_NOT_FOUND.

If the broker wrongly believed that it had sent a value, it would leave that value out of later responses, and the client
would never learn it. All responses are therefore encoded here, by `encode_rows`, which updates the targets' `sent_*`
fields from the very rows that it encodes. No other module writes those fields.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from strandline_broker.api.brokers import leader_endpoints
from strandline_broker.api.topics import MAX_NAME_LENGTH
from strandline_broker.limits import LimitReached
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch import (
    FIRST_WITH_TOPIC_IDS,
    SMALL_RESPONSE_BYTES,
    FetchRequest,
    Row,
    encode_fetch_response,
    encode_small_fetch_response,
)
from strandline_protocol.fetch_tags import NEVER_COMPACTED, NO_GUARD, RowTags

if TYPE_CHECKING:
    import random
    from collections.abc import Collection

    from strandline_broker.api.authorization import ConnectionPermissions
    from strandline_broker.api.fetch_watch import FetchWatch
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.leadership import Leadership
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_cluster.views.view import ClusterView

FINAL_EPOCH: Final = -1
INITIAL_EPOCH: Final = 0
MAX_TARGETS: Final = 200_000
"""Most partitions in all sessions combined."""
_MAX_EPOCH: Final = 2**31 - 1
_MAX_SESSION_ID: Final = 2**31 - 1
TopicKey = str | bytes
"""A topic's name or id, as the request's version gives it."""
_PartitionEntry = tuple[int, int, int, int, int, int]
"""One partition of a request. `FetchTarget.update` names the fields, and the first is the partition index."""


def can_name_topic(key: TopicKey) -> bool:
    """Return whether a key is an id, or a name that is short enough for a topic and consists of ASCII.

    A client can send any string as a topic's name. Caches accept only keys that pass this test, so that a limit on their
    entries also limits their memory.
    """
    return isinstance(key, bytes) or (len(key) <= MAX_NAME_LENGTH and key.isascii())


class FetchTarget:
    """A partition that a client fetches, with the values that were last sent for it.

    `update` sets the fields that come from the client's request. The `sent_*` fields hold what the client already knows,
    so that an incremental response can leave out a partition without news. All clients are sent the high watermark and the
    log start offset. The other four values are for followers: `sent_compaction` is the progress of compaction, and
    `sent_tiered_through`, `sent_guard` and `sent_age_offset` stand for the fields of the last `TierUpdate`.
    """

    __slots__ = (
        "checked_by",
        "current_leader_epoch",
        "fetch_offset",
        "index",
        "key",
        "last_fetched_epoch",
        "log_start_offset",
        "max_bytes",
        "name",
        "sent_age_offset",
        "sent_compaction",
        "sent_guard",
        "sent_high_watermark",
        "sent_start_offset",
        "sent_tiered_through",
    )

    def __init__(self, key: TopicKey, entry: _PartitionEntry) -> None:
        self.key = key
        self.checked_by: Leadership | None = None
        """The leader's term of office in which a follower's log was last found to match the leader's, or None.

        While that term lasts, the leader need not compare the logs again for a follower that has caught up.
        """
        self.forget_sent()
        self.index = entry[0]
        self.name = (key, self.index)
        """The target's key in `FetchSession.targets`."""
        self.update(entry)

    def forget_sent(self) -> None:
        """Assume that the client knows nothing about the partition, so that the next response has every value."""
        self.sent_age_offset = -1
        self.sent_compaction = NEVER_COMPACTED
        self.sent_guard = NO_GUARD
        self.sent_high_watermark = -1
        self.sent_start_offset = -1
        self.sent_tiered_through = -1

    def update(self, entry: _PartitionEntry) -> None:
        """Copy the fetch position and limits from a request's partition entry."""
        (
            _,
            self.current_leader_epoch,
            self.fetch_offset,
            self.last_fetched_epoch,
            self.log_start_offset,
            self.max_bytes,
        ) = entry


class FetchSession:
    """The partitions of one client, in the order in which they will be served."""

    __slots__ = ("epoch", "id", "last_used", "owner", "readable_by", "targets", "uses_topic_ids", "watch")

    def __init__(
        self, session_id: int, owner: str, targets: list[FetchTarget], now: float, *, uses_topic_ids: bool
    ) -> None:
        self.id = session_id
        self.owner = owner
        """The principal that opened the session."""
        self.epoch = 1
        """The epoch that the next request must have."""
        self.last_used = now
        self.uses_topic_ids = uses_topic_ids
        # The permissions under which all targets were authorized. While the connection still has this object, a fetch
        # skips authorization. None means that the targets must be checked again.
        self.readable_by: ConnectionPermissions | None = None
        self.watch: FetchWatch[FetchTarget] | None = None
        """The idle and changed partitions of a consumer, from its first incremental fetch on."""
        self.targets: OrderedDict[tuple[TopicKey, int], FetchTarget] = OrderedDict(
            (target.name, target) for target in targets
        )

    def update(self, request: FetchRequest) -> int:
        """Apply an incremental request, and return the change in the number of partitions."""
        targets, growth = self.targets, 0
        for key, entries in request.topics:
            for entry in entries:
                target = targets.get((key, entry[0]))
                if target is None:
                    self.readable_by = None  # the new partition is not authorized yet
                    targets[(key, entry[0])] = FetchTarget(key, entry)
                    growth += 1
                else:
                    target.update(entry)
        for key, indexes in request.forgotten:
            for index in indexes:
                target = targets.pop((key, index), None)
                if target is not None:
                    growth -= 1
                    if self.watch is not None:
                        self.watch.forget(target)
        return growth

    def record_sent(self, topics: dict[TopicKey, list[Row]]) -> None:
        """Update the targets' `sent_*` fields from the rows of a response.

        A partition whose row has records moves to the end of the session. The size of a response is limited, so a busy
        partition at the front could otherwise keep the others from ever being served.
        """
        for key, rows in topics.items():
            for row in rows:
                target = self.targets.get((key, row.index))
                if target is None:
                    continue  # the partition has left the session
                if row.error_code:  # an error row holds no valid offsets, so the next row must have them all
                    target.forget_sent()
                    continue
                target.sent_high_watermark = row.high_watermark
                target.sent_start_offset = row.log_start_offset
                if row.tags is not None:
                    _record_sent_tags(target, row.tags)
                if row.record_bytes:
                    self.targets.move_to_end(target.name)


class FetchSessionCache:
    """The fetch sessions of a broker, limited to `slots` sessions and `max_targets` partitions in total.

    A new session can evict only sessions that have been unused for `eviction_seconds`. If that does not make enough room,
    the client gets no session. It is still served, but has to send full requests.
    """

    def __init__(
        self,
        rng: random.Random,
        *,
        slots: int = 1000,
        max_targets: int = MAX_TARGETS,
        eviction_seconds: float = 120.0,
    ) -> None:
        self._rng = rng
        self._slots = slots
        self._max_targets = max_targets
        self._eviction_seconds = eviction_seconds
        # By id, with the least recently used session first.
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()
        self._target_count = 0
        self.evictions = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def open(
        self, request: FetchRequest, version: int, now: float, owner: str = ""
    ) -> tuple[FetchSession | None, Collection[FetchTarget]]:
        """Apply a request to the cache, and return its session and its targets in the order in which to serve them.

        Depending on the request's epoch, this closes, creates or continues a session (see the module's table). The session
        is None if the client wants none or cannot have one. `owner` is the client's principal. The targets of an existing
        session are a live view instead of a copy, because there may be thousands.

        Raises KafkaError FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR.
        """
        epoch = request.session_epoch
        if epoch in (FINAL_EPOCH, INITIAL_EPOCH):
            former = self._sessions.get(request.session_id)
            if former is not None and former.owner == owner:
                self._drop(former)
            targets = [FetchTarget(key, entry) for key, entries in request.topics for entry in entries]
            if epoch == FINAL_EPOCH or not targets or not _has_cacheable_topic_keys(request):
                return None, targets
            has_room = self._make_room(len(targets), now)
            if not has_room:
                return None, targets
            session = FetchSession(
                self._new_id(), owner, targets, now, uses_topic_ids=version >= FIRST_WITH_TOPIC_IDS
            )
            self._sessions[session.id] = session
            self._target_count += len(session.targets)
            return session, targets
        return self._continue(request, version, now, owner)

    def _continue(
        self, request: FetchRequest, version: int, now: float, owner: str
    ) -> tuple[FetchSession, Collection[FetchTarget]]:
        """Apply an incremental request to its session. Returns and raises as `open` does."""
        session = self._sessions.get(request.session_id)
        if session is None or session.owner != owner:
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if request.session_epoch != session.epoch:
            raise KafkaError(ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        if session.uses_topic_ids != (version >= FIRST_WITH_TOPIC_IDS):
            raise KafkaError(ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR)
        if not (session.uses_topic_ids or _has_cacheable_topic_keys(request)):
            # The request adds a name that must not be cached. After this error, the client retries with a full request,
            # which is served without a session.
            self._drop(session)
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        growth = session.update(request)
        if growth:
            self._target_count += growth
            if growth > 0 and self._target_count > self._max_targets:
                # The client retries with a full request, which is served without a session if the cache is full.
                self._drop(session)
                raise LimitReached(
                    "fetch_session_partitions",
                    ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
                    f"all fetch sessions together may have {self._max_targets} partitions",
                )
        session.epoch = 1 if session.epoch == _MAX_EPOCH else session.epoch + 1
        session.last_used = now
        self._sessions.move_to_end(session.id)
        if not session.targets:
            # Like Kafka, close a session that has no partitions left.
            self._drop(session)
        return session, session.targets.values()

    def close(self, session: FetchSession) -> None:
        """Remove a session, unless it has been evicted already."""
        if self._sessions.get(session.id) is session:
            self._drop(session)

    def _drop(self, session: FetchSession) -> None:
        del self._sessions[session.id]
        self._target_count -= len(session.targets)
        if session.watch is not None:
            session.watch.close()

    def _make_room(self, target_count: int, now: float) -> bool:
        """Evict sessions that have been unused for long enough, and return whether a new session now fits."""
        if target_count > self._max_targets:
            return False
        while len(self._sessions) >= self._slots or self._target_count + target_count > self._max_targets:
            if not self._sessions:
                return False
            oldest = next(iter(self._sessions.values()))
            if now - oldest.last_used < self._eviction_seconds:
                return False
            self._drop(oldest)
            self.evictions += 1
        return True

    def _new_id(self) -> int:
        while True:
            session_id = self._rng.randint(1, _MAX_SESSION_ID)
            if session_id not in self._sessions:
                return session_id


def _has_cacheable_topic_keys(request: FetchRequest) -> bool:
    """Return whether every topic of a request has a key that a session may cache."""
    for key, _ in request.topics:  # noqa: SIM110 - a generator would slow down every fetch
        if not can_name_topic(key):
            return False
    return True


def encode_rows(
    view: ClusterView,
    connection: Connection,
    version: int,
    correlation_id: int,
    session: FetchSession | None,
    topics: dict[TopicKey, list[Row]],
    byte_count: int,
    throttle_time_ms: int = 0,
) -> Response:
    """Encode a response with `byte_count` bytes of records, and record the values that it sends in the session."""
    session_id = 0
    if session is not None:
        session.record_sent(topics)
        session_id = session.id
    if byte_count <= SMALL_RESPONSE_BYTES and version >= FIRST_WITH_TOPIC_IDS and not throttle_time_ms:
        # The fast encoder covers only the common cases, and returns None for the others.
        response = encode_small_fetch_response(correlation_id, session_id, topics)
        if response is not None:
            return response
    leaders = set()
    for rows in topics.values():
        for row in rows:
            if row.tags is not None and row.tags.leader is not None:
                leader_id, _ = row.tags.leader
                leaders.add(leader_id)
    endpoints = leader_endpoints(view, connection.listener.name, leaders) if leaders else []
    return encode_fetch_response(
        version, correlation_id, 0, session_id, list(topics.items()), throttle_time_ms, endpoints
    )


def _record_sent_tags(target: FetchTarget, tags: RowTags) -> None:
    """Record the tagged fields of a row without an error. It has either a diverging epoch or the fields for followers."""
    if tags.diverging is not None:
        target.forget_sent()  # the client only truncates, so it needs the offsets again afterwards
        return
    tier = tags.tier
    if tier is not None:
        target.sent_tiered_through, target.sent_guard = tier.tiered_through, tier.guard
        target.sent_age_offset = tier.ages[-1].offset if tier.ages else -1
    compaction = tags.compaction
    if compaction is not None:
        target.sent_compaction = compaction


def error_row(
    replicas: PartitionTable, target: FetchTarget, error: KafkaError, partition: Partition | None
) -> Row:
    """Return the error row of a partition, with a hint about its current leader (KIP-951)."""
    leader = None
    if error.code in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH):
        leader = replicas.current_leader(target.key, target.index)
    start_offset = partition.log_start_offset if partition is not None and partition.is_leader else -1
    tier = None
    if error.code is ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE and partition is not None and partition.tier:
        tier = partition.tier.restart_update
    row = Row(target.index, high_watermark=-1, last_stable_offset=-1, log_start_offset=start_offset)
    row.error_code = int(error.code)
    row.tags = RowTags(leader=leader, tier=tier)
    return row
