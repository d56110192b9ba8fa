"""Fetch (key 1), versions 4-18.

Differences from Kafka: replica fetches are accepted only on the inter-broker listener. A follower redirects consumers to
the leader for records that are only in the bucket. A follower also sends consumers back if it is out of sync or stopping,
or if the offset is outside its log. With follower reads, a consumer with a rack then gets a redirect, and other consumers
get NOT_LEADER_OR_FOLLOWER. Kafka keeps serving, or returns OFFSET_OUT_OF_RANGE, which may reset the client's position.
With follower reads, a follower outside a consumer's rack may redirect it to the leader if that rack has an in-sync replica.
Partitions with local records do not wait for partitions that are read from the bucket. A batch that exceeds ten seconds of
a client's quota is served, and the client is throttled afterwards; Kafka withholds it forever. A fetch waits for the disk
only if its response would otherwise be empty, and takes no further partitions after eight that are not in the page cache. A
client that has no fetch session and never rotates its partitions may therefore receive the last ones only after the first
have caught up. Except for Java's consumer, the broker verifies local batches, and a damaged one gets KAFKA_STORAGE_ERROR
until its repair.
- A response may end up to one index interval before its size limit, because the index finds that end without a scan.
- A negative size limit counts as 0, so the consumer makes progress. Kafka fails with UNKNOWN_SERVER_ERROR.

Version notes: v7 sessions (KIP-227), v9 leader epochs (KIP-320), v11 rack (KIP-392), v12 flexible, diverging epochs
(KIP-595), v13 topic ids (KIP-516), v15 ReplicaState (KIP-903), v16 node endpoints (KIP-951), v17-18 replica fields.

This module serves the fetches of consumers, and passes those of followers to `fetch_replica.py`. It uses these terms:

- A *target* is one requested partition with its fetch offset, and a *row* is that partition's entry in the response.
- A *session* remembers a client's targets. A *full* fetch names all its targets, and has a session epoch of 0 or -1. An
  *incremental* fetch has a positive epoch, and names only the targets that have changed.
- A *watch* (`api.fetch_watch`) learns which partitions have changed, so that an incremental fetch skips the idle ones.
- The connection of a parked fetch is *muted*, which means that no further request is handled.

A fetch takes these steps:

1. `FetchHandler.handle` opens the session and reads the targets.
2. If there are `min_bytes` of records, or an error that the client must see, the handler responds at once.
3. Otherwise the fetch is parked until enough records arrive or its `max_wait_ms` has passed.
4. `_respond` then reads the targets again and sends the result. The records of the first read are not kept.

Records come from one of three places:

- Records in the page cache are returned as ranges of segment files, which the network layer passes to sendfile unless they
  are small. For a client that would not notice damage, the broker verifies them first, and usually sends that copy.
- *Cold* records are on the disk but not in the page cache. Reading them would block the event loop, so a thread *loads*
  them (`log.disk.cold_reads`). If they would be the first records of the response, the fetch waits for the load, even
  beyond its `max_wait_ms`, because Kafka returns local records to a fetch that does not wait. Otherwise the response omits
  them. Clients and sessions rotate their partitions, so each partition eventually comes first (KIP-74).
- Records that are only in the bucket, the object store of tiered topics, are read in the background by
  `replica.remote_reads`.

With isolation level 1 (read committed), a client receives and waits for records below the last stable offset only. The
response lists the aborted transactions that overlap the records, and the client filters them out.

`FetchHandler.handle` and `_read` run for every fetch and every target, so they inline the common case instead of calling
helpers.
"""

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.api.authorization import CLUSTER_ACTION, READ_TOPIC, Access
from strandline_broker.api.error_causes import ErrorCounts
from strandline_broker.api.fetch_resets import FetchResets
from strandline_broker.api.fetch_sessions import (
    FetchSession,
    FetchSessionCache,
    FetchTarget,
    TopicKey,
    encode_rows,
    error_row,
)
from strandline_broker.api.fetch_watch import READ_COMMITTED, FetchWatch
from strandline_broker.api.outcomes import Failures
from strandline_broker.api.rack_inference import FIRST_VERSION_WITH_RACK, JAVA_SOFTWARE
from strandline_broker.log.disk.cold_reads import MAX_LOADS_PER_FETCH, OVERDUE_TICKS, ColdRead, Load
from strandline_broker.net.buffers import COPIED_RANGE_BYTES, Response
from strandline_broker.net.connection import HOLD, Connection, Pending
from strandline_broker.net.deadline import Deadline
from strandline_broker.replica.partition import FetchWaiter, Partition
from strandline_broker.replica.remote_reads import MAX_PER_FETCH, RemoteRead, RemoteReads
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.fetch import NO_RECORDS, FetchRequest, Row, decode_fetch, encode_fetch_response
from strandline_protocol.fetch_tags import RowTags
from strandline_protocol.file_range import FileRange

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Collection, Mapping

    from strandline_broker.api.client_quotas import ClientQuotas
    from strandline_broker.api.follower_reads import FollowerChoice, FollowerService
    from strandline_broker.api.handlers.fetch_replica import ReplicaFetchHandler
    from strandline_broker.api.held_requests import HeldRequests
    from strandline_broker.net.zones import Zones
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

_NO_ERRORS: Final[Mapping[TopicKey, KafkaError]] = {}
_SEND_BACK_WAIT_MS: Final = 100
"""The longest delay of a redirect to the leader. A leader with an older view may return the consumer at once."""
_MAX_DISK_WAIT_S: Final = float(OVERDUE_TICKS)
"""How long one fetch may wait for the disk in total. It then reports KAFKA_STORAGE_ERROR for the partition."""


class _ColdScan:
    """Records which partitions missed the page cache during one call of `FetchHandler._read`.

    The handler uses it afterwards to decide whether the fetch must wait for the disk. It is created at the first miss, so
    the usual fetch does not pay for it.
    """

    __slots__ = ("count", "first_load", "may_wait")

    def __init__(self, *, may_wait: bool = True) -> None:
        self.may_wait = may_wait
        """False once the fetch has waited for the disk until its deadline."""
        self.count = 0
        """The number of partitions whose records were not in the page cache."""
        self.first_load: Load | None = None
        """The load of the response's first records. Once it is set, the pass only starts loads and takes no records."""


class FetchOperation(Pending, FetchWaiter):
    """A parked fetch, which its watch wakes when data arrives."""

    __slots__ = (
        "_handler",
        "available",
        "connection",
        "correlation_id",
        "is_ready",
        "load",
        "needs_full_scan",
        "reads",
        "request",
        "session",
        "targets",
        "version",
        "watch",
    )

    def __init__(
        self,
        handler: FetchHandler,
        connection: Connection,
        header: RequestHeader,
        request: FetchRequest,
        session: FetchSession | None,
        targets: Collection[FetchTarget],
        watch: FetchWatch[FetchTarget],
        reads: list[RemoteRead],
        available: int,
    ) -> None:
        super().__init__(mute=True)
        self._handler = handler
        self.connection = connection
        self.version = header.api_version
        self.correlation_id = header.correlation_id
        self.request = request
        self.session = session
        self.targets = targets
        self.watch = watch
        self.reads = reads
        """The unfinished reads from the bucket that the fetch waits for."""
        self.available = available
        """The bytes of records that the fetch could return now. They are compared with its `min_bytes`."""
        self.is_ready = False
        """Whether the response is scheduled."""
        self.load: Load | None = None
        """The last load from the disk that the fetch has waited for."""
        self.needs_full_scan = True
        """False once records have woken an incremental fetch. Its watch then knows which partitions have them."""

    def data_arrived(self, byte_count: int) -> None:
        """Count newly available bytes, and schedule the response once there are `min_bytes`.

        A `byte_count` of zero is a signal to respond regardless of `min_bytes`. It means that this broker's role for a
        partition has changed, or that a read from the bucket has finished. All targets are then read again.
        """
        self.available += byte_count
        if byte_count == 0:
            self.needs_full_scan = True
        if not self.is_ready and (byte_count == 0 or self.available >= self.request.min_bytes):
            self.is_ready = True
            self.needs_full_scan = byte_count == 0 or self.request.session_epoch <= 0
            self._handler.ready(self)


class FetchHandler:
    """Handles the fetch requests of all connections of one event loop."""

    def __init__(
        self,
        replicas: PartitionTable,
        view: ClusterView,
        sessions: FetchSessionCache,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        replica_handler: ReplicaFetchHandler,
        held: HeldRequests,
        access: Access,
        quotas: ClientQuotas,
        *,
        max_bytes: int,
        max_parked: int,
        follower_service: FollowerService,
        follower_choice: FollowerChoice | None = None,
        zones: Zones | None = None,
    ) -> None:
        """With `follower_choice`, consumers are redirected to an in-sync follower in their rack (KIP-392).

        With `zones`, a fetch selects the counter for its connection's bytes.
        """
        self.remote_reads = RemoteReads(clock, loop)
        self.failures = Failures()
        self.errors: ErrorCounts = Counter()
        self._resets = FetchResets(replicas)
        self._replica_handler = replica_handler
        self._held = held
        self._access = access
        self._quotas = quotas
        self._follower_service = follower_service
        self._follower_choice = follower_choice
        self._zones = zones
        self._replicas = replicas
        self._view = view
        self._sessions = sessions
        self._clock = clock
        self._loop = loop
        self._max_bytes = max_bytes
        self._max_parked = max_parked
        # Each connection has at most one parked fetch, because parking mutes the connection.
        self._parked: dict[Connection, FetchOperation] = {}
        # One timer for each connection, which its successive fetches reuse.
        self._deadlines: dict[Connection, Deadline] = {}
        # The parked fetches that have been woken, and respond in the next iteration of the loop.
        self._ready: list[FetchOperation] = []
        # An additional result of `_read`, which resets it at its start. `_note_cold_read` fills it in, and the
        # caller inspects it afterwards. No other fetch can interfere, because `_read` never awaits. It stays None if all
        # records were in the page cache.
        self._cold: _ColdScan | None = None

    @property
    def parked_count(self) -> int:
        """The number of parked fetches."""
        return len(self._parked)

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> Response | Pending:
        """Respond immediately if enough data is available, or park the fetch."""
        request = decode_fetch(frame, header.body_offset, header.api_version)
        version = header.api_version
        if self._zones is not None and connection.located_in_view != self._view.version:
            self._locate_peer(self._zones, connection, request)
        if request.replica_id >= 0:
            if connection.listener.internal:
                return self._replica_handler.handle(connection, header, request)
            # Only an authenticated inter-broker listener may move high watermarks (docs/design/network.md).
            denial = self._access.deny(connection, CLUSTER_ACTION)
            return encode_fetch_response(version, header.correlation_id, int(denial.code), 0, [])
        if request.session_epoch <= 0 and self._hold_if_early(connection, header, request):
            return HOLD
        if self._quotas.on_fetch:
            max_bytes = self._quotas.cap_fetch_bytes(connection, request.max_bytes)
            if max_bytes < request.max_bytes:
                request.max_bytes = max_bytes
                request.min_bytes = min(request.min_bytes, max_bytes)
        now = self._clock.monotonic()
        try:
            session, targets = self._sessions.open(request, version, now, connection.principal)
        except KafkaError as error:
            return encode_fetch_response(version, header.correlation_id, int(error.code), 0, [])
        # After OFFSET_OUT_OF_RANGE, the next fetch shows where the consumer has resumed, and so which records it missed.
        if self._resets.pending_by_connection:
            self._resets.note_fetch(connection, request, now)
        # A full fetch scans all its targets. An incremental fetch, whose session epoch is positive, scans fewer.
        watch, targets_to_scan = None, targets
        if session is not None and request.session_epoch > 0:
            watch = session.watch
            if watch is None:
                watch = session.watch = FetchWatch(request.isolation_level)
            targets_to_scan = watch.targets_to_scan(request, session.targets, now)
        reads: list[RemoteRead] = []
        topics, byte_count, must_respond = self._read(
            connection, request, session, targets_to_scan, version, reads
        )
        load = self._cold.first_load if self._cold is not None else None
        # Respond now, unless the first records are still being loaded or there is a reason and room to wait for more.
        if load is None and (
            byte_count >= request.min_bytes
            or self._cold is not None  # more records exist, and the next fetch can wait for the disk
            or must_respond
            or request.max_wait_ms <= 0
            or not targets
            or len(self._parked) >= self._max_parked
        ):
            if self._quotas.on_fetch:
                return self._encode_within_quota(
                    connection, version, header.correlation_id, request, session, topics, byte_count
                )
            if byte_count:
                self._note_sent(connection, topics)
            return encode_rows(
                self._view, connection, version, header.correlation_id, session, topics, byte_count
            )
        if watch is None:
            watch = FetchWatch(request.isolation_level)
            watch.begin_full_scan(targets, now)
        operation = FetchOperation(
            self, connection, header, request, session, targets, watch, reads, byte_count
        )
        return self._park(operation) if load is None else self._park_for_disk(operation, load)

    def _locate_peer(self, zones: Zones, connection: Connection, request: FetchRequest) -> None:
        """Select the counter for a connection's bytes. A later view may show a follower's Lease with another rack."""
        connection.located_in_view = self._view.version
        if connection.listener.internal:
            zones.locate_follower(connection, request.replica_id)
        elif request.rack_id:
            zones.locate_consumer(connection, request.rack_id)

    def _encode_within_quota(
        self,
        connection: Connection,
        version: int,
        correlation_id: int,
        request: FetchRequest,
        session: FetchSession | None,
        topics: dict[TopicKey, list[Row]],
        byte_count: int,
    ) -> Response:
        """Encode the response, or an empty one with a throttle time if the records would exceed the client's quota.

        An existing session advances its epoch but records nothing as sent, so the next response has the same rows.
        """
        admitted, throttle_ms = self._quotas.admit_fetch(connection, byte_count)
        if not admitted:
            # `_read` has counted these records as sent.
            for key, rows in topics.items():
                for row in rows:
                    partition = self._replicas.find(key, row.index)
                    if partition is not None:
                        partition.bytes_out -= row.record_bytes
            topics, byte_count = {}, 0
            if session is not None and request.session_epoch <= 0:
                # Clients repeat a throttled full fetch and expect no session from it.
                self._sessions.close(session)
                session = None
        self._note_sent(connection, topics)
        return encode_rows(
            self._view, connection, version, correlation_id, session, topics, byte_count, throttle_ms
        )

    def _note_sent(self, connection: Connection, topics: dict[TopicKey, list[Row]]) -> None:
        """Note the records of a response. `_read` cannot do that, because a parked fetch reads its records again."""
        for key, rows in topics.items():
            size = 0
            for row in rows:
                size += row.record_bytes
            if size:
                topic_id = key if isinstance(key, bytes) else self._replicas.by_key[key].topic_id.bytes
                connection.note_read(topic_id, size)

    def _hold_if_early(self, connection: Connection, header: RequestHeader, request: FetchRequest) -> bool:
        """Hold the request if none of its partitions is on this broker yet, and return whether it is held.

        A client can learn of a new partition before this broker has opened it. A held request is handled again later, which
        spares the client an error. An unauthorized client does not wait, because the delay would reveal that the topic is
        being created.
        """
        for key, parts in request.topics:
            for part in parts:
                if self._replicas.find(key, part[0]) is not None:
                    return False
        keys = [key for key, _ in request.topics]
        if self._access.is_on and self._access.denied_topics(connection, READ_TOPIC, keys):
            return False
        requested = [(key, part[0]) for key, parts in request.topics for part in parts]
        return self._held.hold(connection, header.correlation_id, requested, request.max_wait_ms / 1000)

    # -- parking -------------------------------------------------------------------------------------------------------

    def _park(self, operation: FetchOperation) -> Pending:
        """Park a fetch until enough records arrive, a read from the bucket ends, or its `max_wait_ms` has passed."""
        connection, watch = operation.connection, operation.watch
        for read in operation.reads:
            read.waiters[operation] = None
        self._parked[connection] = watch.parked = operation
        for target in watch.changed:  # the idle partitions are subscribed already
            partition = self._replicas.find(target.key, target.index)
            if partition is not None:
                watch.subscribe(target, partition)
        deadline = self._deadlines.get(connection) or self._add_deadline(connection)
        deadline.set(self._loop.time() + operation.request.max_wait_ms / 1000)
        return operation

    def _park_for_disk(self, operation: FetchOperation, load: Load) -> Pending:
        """Park a fetch until a load ends. All loads of one fetch share one deadline."""
        connection = operation.connection
        if operation.load is None:
            deadline = self._deadlines.get(connection) or self._add_deadline(connection)
            deadline.set(self._loop.time() + _MAX_DISK_WAIT_S)
        operation.load, operation.needs_full_scan = load, True
        load.waiters[operation] = partial(self._respond, operation)
        self._parked[connection] = operation
        return operation

    def _add_deadline(self, connection: Connection) -> Deadline:
        deadline = self._deadlines[connection] = Deadline(self._loop, partial(self._expire, connection))
        return deadline

    def _expire(self, connection: Connection) -> None:
        """Respond to the connection's parked fetch, because its time is up.

        A response does not cancel the connection's timer, so the timer may fire when no fetch is parked. A fetch that was
        waiting for the disk reads once more, but may not wait again.
        """
        operation = self._parked.get(connection)
        if operation is None:
            return
        if operation.load is None:
            self._respond(operation)
        else:
            self._respond(operation, _ColdScan(may_wait=False))

    def ready(self, operation: FetchOperation) -> None:
        """Schedule the response of a woken fetch for the next iteration of the loop.

        The producer that woke the fetch may have sent batches for further partitions. By then those are written too, so one
        response carries them all.
        """
        if not self._ready:
            self._loop.call_soon(self._respond_to_ready)
        self._ready.append(operation)

    def _respond_to_ready(self) -> None:
        ready, self._ready = self._ready, []
        for operation in ready:
            self._respond(operation)

    def _respond(self, operation: FetchOperation, cold: _ColdScan | None = None) -> None:
        """Read the partitions of a parked fetch again and respond, or park it again if it must wait for the disk."""
        connection, request, session = operation.connection, operation.request, operation.session
        if self._parked.get(connection) is not operation:
            return  # the response was sent already, or the connection has closed
        if operation.load is None:  # the latency metric includes the wait for the disk
            operation.since = self._loop.time()
        watch = operation.watch
        if operation.needs_full_scan:
            targets_to_scan = watch.begin_full_scan(operation.targets, self._clock.monotonic())
        else:
            targets_to_scan = [*watch.changed]
        self._unpark(operation)
        version, correlation_id = operation.version, operation.correlation_id
        topics, byte_count, _ = self._read(
            connection, request, session, targets_to_scan, version, [], cold, final=True
        )
        if self._cold is not None and self._cold.first_load is not None:
            self._park_for_disk(operation, self._cold.first_load)
            return
        if self._quotas.on_fetch:
            response = self._encode_within_quota(
                connection, version, correlation_id, request, session, topics, byte_count
            )
        else:
            if byte_count:
                self._note_sent(connection, topics)
            response = encode_rows(
                self._view, connection, version, correlation_id, session, topics, byte_count
            )
        operation.complete_now(response)

    def _unpark(self, operation: FetchOperation, *, lost: bool = False) -> None:
        """Remove a fetch from everything that could wake it. `lost` means that its connection has closed."""
        del self._parked[operation.connection]
        if operation.load is not None:
            operation.load.waiters.pop(operation, None)
        for read in operation.reads:
            self.remote_reads.remove_waiter(read, operation, lost=lost)
        if operation.watch.parked is operation:
            operation.watch.parked = None
        # The watch of a full fetch was created for this wait only. That of an incremental fetch belongs to the session.
        if operation.request.session_epoch <= 0:
            operation.watch.close()

    def connection_lost(self, connection: Connection) -> None:
        """Discard the parked fetch of a closed connection."""
        self._replica_handler.connection_lost(connection)
        self._resets.forget(connection)
        self._follower_service.forget(connection)
        if self._follower_choice is not None:
            self._follower_choice.forget(connection)
        operation = self._parked.get(connection)
        if operation is not None:
            self._unpark(operation, lost=True)
        deadline = self._deadlines.pop(connection, None)
        if deadline is not None:
            deadline.close()

    async def close(self) -> None:
        """Cancel all reads from the bucket."""
        await self.remote_reads.close()

    # -- reading -------------------------------------------------------------------------------------------------------

    def _denied_topics(
        self, connection: Connection, session: FetchSession | None, targets: Collection[FetchTarget]
    ) -> Mapping[TopicKey, KafkaError]:
        """Return the error for each topic that the client may not read.

        With a session, all its topics are checked, and not only `targets`, because a revoked permission also affects idle
        partitions. The session remembers the permissions that passed, so the check is repeated only after they change.
        """
        permissions = None
        if session is not None:
            permissions = self._access.permissions(connection)
            if permissions is None or session.readable_by is permissions:
                return _NO_ERRORS
            targets = session.targets.values()
        keys = [target.key for target in targets]
        denials = self._access.denied_topics(connection, READ_TOPIC, keys)
        # Cache the result only if all topics exist, because an unknown id may later belong to a forbidden topic.
        if session is not None and permissions is not None and permissions.readable.issuperset(keys):
            session.readable_by = permissions
        return denials

    def _authorized_targets(
        self,
        denials: Mapping[TopicKey, KafkaError],
        session: FetchSession | None,
        targets: Collection[FetchTarget],
        topics: dict[TopicKey, list[Row]],
    ) -> list[FetchTarget]:
        """Return the targets that the client may read, and add error rows for the others to `topics`.

        If the session has a watch, all the session's targets are considered, so that idle partitions get their errors too.
        """
        if session is not None and session.watch is not None:
            targets = session.watch.begin_full_scan(session.targets.values(), self._clock.monotonic())
        allowed = []
        for target in targets:
            if target.key not in denials:
                allowed.append(target)
                continue
            row = error_row(self._replicas, target, denials[target.key], None)
            topics.setdefault(target.key, []).append(row)
        return allowed

    def _read(
        self,
        connection: Connection,
        request: FetchRequest,
        session: FetchSession | None,
        targets: Collection[FetchTarget],
        version: int,
        reads: list[RemoteRead],
        cold: _ColdScan | None = None,
        *,
        final: bool = False,
    ) -> tuple[dict[TopicKey, list[Row]], int, bool]:
        """Return the response rows by topic, their record bytes, and whether the response must be sent immediately.

        An error, a redirect or a diverging epoch requires an immediate response, except for the redirects of `_send_back`.
        An incremental fetch omits unchanged partitions. Unfinished bucket reads are appended to `reads`. `final` means that
        the fetch will not wait for them.
        """
        self._cold = cold
        remaining_bytes = request.max_bytes if request.max_bytes < self._max_bytes else self._max_bytes
        topics: dict[TopicKey, list[Row]] = {}
        by_key = self._replicas.by_key
        byte_count = 0
        must_respond = False
        watch = session.watch if session is not None and request.session_epoch > 0 else None
        committed = request.isolation_level == READ_COMMITTED
        rack: str | None = None
        if self._follower_choice is not None and (request.rack_id or connection.subnet_rack is not None):
            rack = self._follower_choice.choose_rack(connection, request.rack_id, version)
        if self._access.is_on:
            denials = self._denied_topics(connection, session, targets)
            if denials:
                targets = self._authorized_targets(denials, session, targets, topics)
                must_respond = True
        for target in targets:
            topic = by_key.get(target.key)
            partition = topic.partitions.get(target.index) if topic is not None else None
            try:
                if partition is None:
                    partition = self._hidden_partition(connection, target)
                connection.note_read(partition.topic_id, 0)
                if partition.is_leader and rack is None and target.last_fetched_epoch < 0:
                    # The common case: there is no replica to redirect to, and no epoch to compare.
                    partition.check_leader(target.current_leader_epoch)
                else:
                    row = self._redirection(connection, request, partition, target, rack, version)
                    if row is not None:
                        must_respond = True
                        topics.setdefault(target.key, []).append(row)
                        continue
                high_watermark, offset = partition.high_watermark, target.fetch_offset
                start_offset = local_start = partition.log.start_offset
                if partition.tier is not None:
                    start_offset = partition.tier.log_start
                records: bytes | memoryview | FileRange = NO_RECORDS
                aborted: list[tuple[int, int]] | None = [] if committed else None
                is_at_end = offset == (partition.last_stable_offset if committed else high_watermark)
                if not is_at_end or offset < local_start:
                    if partition.probe is not None and not connection.listener.internal:
                        partition.probe.before_client_read(partition)
                    room = (remaining_bytes, byte_count == 0)
                    records, aborted = self._records(partition, target, request, reads, room, final=final)
                    if isinstance(records, FileRange) and not _verifies_batches(connection):
                        records = _verified(connection, partition, offset, records, byte_count)
            except KafkaError as error:
                row = self._send_back(connection, request, version, target, error, partition)
                if row is None:
                    must_respond = True
                    row = self._error_row(connection, target, error, partition)
                topics.setdefault(target.key, []).append(row)
                continue
            if records is not NO_RECORDS:
                size = len(records)
                remaining_bytes -= size
                byte_count += size
                partition.bytes_out += size
                partition.transfers += 1
            elif (
                watch is not None
                and target.sent_high_watermark == high_watermark
                and target.sent_start_offset == start_offset
            ):
                # An incremental fetch omits a partition that has no records and whose offsets the client knows.
                # The last stable offset needs no check, because it changes only together with these offsets.
                if is_at_end and offset >= local_start:
                    watch.mark_idle(target, partition)
                continue
            row = Row(target.index, high_watermark, partition.last_stable_offset, start_offset, records)
            row.aborted = aborted
            topics.setdefault(target.key, []).append(row)
        return topics, byte_count, must_respond

    def _redirection(
        self,
        connection: Connection,
        request: FetchRequest,
        partition: Partition,
        target: FetchTarget,
        rack: str | None,
        version: int,
    ) -> Row | None:
        """Return the row that sends a consumer to another replica or an earlier offset, or None. Raises KafkaError."""
        replica_id = self._replica_to_read_from(connection, request, partition, target, rack, version)
        if replica_id >= 0:
            return _redirect_row(partition, target, replica_id)
        if target.last_fetched_epoch >= 0:
            diverging = partition.diverging_epoch(target.last_fetched_epoch, target.fetch_offset)
            if diverging is not None:
                return _diverging_row(partition, target, diverging)
        return None

    def _send_back(
        self,
        connection: Connection,
        request: FetchRequest,
        version: int,
        target: FetchTarget,
        error: KafkaError,
        partition: Partition | None,
    ) -> Row | None:
        """Return a redirect to the leader and shorten the request's wait, or return None if the error must be sent."""
        if self._follower_choice is None or connection.listener.internal:
            return None
        if not self._follower_choice.expects_redirect(connection, request.rack_id, version, target):
            return None
        leader_id = self._follower_service.leader_instead_of(error.code, target)
        if leader_id < 0:
            return None
        request.max_wait_ms = min(request.max_wait_ms, _SEND_BACK_WAIT_MS)
        return _redirect_row(partition, target, leader_id)

    def _hidden_partition(self, connection: Connection, target: FetchTarget) -> Partition:
        """Look up a partition that is not among those served to clients. Raises KafkaError if it cannot be read.

        Clients cannot see a hidden partition. Another broker may still read it on the inter-broker listener, to repair its
        own copy.
        """
        partition = None
        if connection.listener.internal:
            partition = self._replicas.find_for_broker(target.key, target.index)
        if partition is None:
            raise self._replicas.absence_error(target.key, target.index)
        return partition

    def _error_row(
        self, connection: Connection, target: FetchTarget, error: KafkaError, partition: Partition | None
    ) -> Row:
        """Record a failure and return its row. OFFSET_OUT_OF_RANGE reports the first readable offset, for resets."""
        self.errors[ApiKey.FETCH, error.code] += 1
        if partition is not None:
            self.failures.fetch_failed(partition, target.fetch_offset, error.code, error.message)
        row = error_row(self._replicas, target, error, partition)
        if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE or partition is None:
            return row
        self._resets.note_out_of_range(connection, target, partition, self._clock.monotonic())
        if partition.tier is not None:
            row.log_start_offset = partition.tier.readable_from
        return row

    def _records(
        self,
        partition: Partition,
        target: FetchTarget,
        request: FetchRequest,
        reads: list[RemoteRead],
        room: tuple[int, bool],
        *,
        final: bool,
    ) -> tuple[bytes | memoryview | FileRange, list[tuple[int, int]] | None]:
        """Return local or tiered records, and for read committed the aborted transactions among them.

        `room` holds the bytes left in the response, and whether the response is still empty, in which case one oversized
        batch is allowed. Raises KafkaError.
        """
        remaining_bytes, is_first = room
        offset = target.fetch_offset
        cold = self._cold
        # A fetch that waits for the disk reads all partitions again afterwards, so it takes no records now.
        is_waiting = cold is not None and cold.first_load is not None
        committed = request.isolation_level == READ_COMMITTED
        if (
            offset < partition.log.start_offset
            and partition.tier is not None
            and partition.tier.holds(offset)
        ):
            # Records in the bucket normally lie below the last stable offset. A mirror topic that was restored is the
            # exception, because it can have an open transaction there until the marker is copied from its source again. A
            # read committed fetch must then stop at `stable_end`.
            stable_end = None
            if committed and partition.log.config.mirror_source:
                stable_end = partition.last_stable_offset
            if is_waiting or (stable_end is not None and offset >= stable_end):
                return NO_RECORDS, []
            size_limit = None if is_first else remaining_bytes
            read = self._read_remote(partition, target, request, reads, size_limit, final=final)
            if read is not None and read.data is not None:
                aborted = [(txn.producer_id, txn.first_offset) for txn in read.aborted]
                if stable_end is not None and stable_end < partition.log.start_offset:
                    return _batches_below(read.data, stable_end), aborted
                return read.data, aborted if committed else None
        elif (remaining_bytes > 0 or is_first) and (cold is None or cold.count < MAX_LOADS_PER_FETCH):
            max_bytes = remaining_bytes if remaining_bytes < target.max_bytes else target.max_bytes
            try:
                # In this block, a read that misses the page cache starts a load and raises ColdRead.
                with partition.log.files.cold_reads:
                    records = partition.read(offset, max_bytes, min_one_batch=is_first, committed=committed)
                    if records is not None and not is_waiting:
                        overlapping = partition.aborted_transactions(offset, records) if committed else None
                        partition.log.note_consumed(offset)
                        return records, overlapping
            except ColdRead as cold_read:
                self._note_cold_read(partition, cold_read, is_first=is_first)
        return NO_RECORDS, [] if committed else None

    def _note_cold_read(self, partition: Partition, read: ColdRead, *, is_first: bool) -> None:
        """Decide whether the fetch waits for a load. Raises KafkaError if the disk takes too long."""
        if self._cold is None:
            self._cold = _ColdScan()
        cold = self._cold
        if partition.log.files.cold_reads.is_overdue(read.load):
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(read))
        cold.count += 1
        if is_first and cold.first_load is None:
            if not cold.may_wait:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(read))
            cold.first_load = read.load

    def _read_remote(
        self,
        partition: Partition,
        target: FetchTarget,
        request: FetchRequest,
        reads: list[RemoteRead],
        room: int | None,
        *,
        final: bool,
    ) -> RemoteRead | None:
        """Return the finished bucket read for a target, or start the read and return None. Raises KafkaError.

        `room` is the bytes left in the response, or None to allow at least one batch of any size.
        """
        assert partition.tier is not None, "its log begins in the bucket"
        remote = partition.tier.remote
        if remote is None:
            self.failures.fetch_waits(partition, target.fetch_offset)
            return None  # the manifest is not loaded yet
        max_bytes = min(request.max_bytes, self._max_bytes, target.max_bytes)
        # `remote_reads` limits the memory of all reads, but a required read starts regardless. The first read of a fetch
        # that can still wait is required, so that every fetch makes progress. In the final pass, a read is required only
        # while the bucket is failing, so that the client gets the error below instead of an empty response.
        is_required = self.remote_reads.is_failing if final else not reads
        may_start = len(reads) < MAX_PER_FETCH and (is_required or self.remote_reads.has_room(max_bytes))
        read = self.remote_reads.get_or_start(
            partition, remote, target.fetch_offset, max_bytes, may_start=may_start
        )
        if read is None:
            return None
        if read.error is not None:
            self.remote_reads.consume(read)
            raise read.error
        if read.data is None:
            if final and self.remote_reads.is_failing:
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the bucket cannot be read")
            reads.append(read)
            self.failures.fetch_waits(partition, target.fetch_offset)
            return None
        self.failures.fetch_served(partition, target.fetch_offset)
        if room is not None and len(read.data) > room:
            return None  # the data does not fit, and stays available for the next fetch
        self.remote_reads.consume(read)
        return read

    def _replica_to_read_from(
        self,
        connection: Connection,
        request: FetchRequest,
        partition: Partition,
        target: FetchTarget,
        rack: str | None,
        version: int,
    ) -> int:
        """Return the replica to redirect the consumer to, or -1 to serve it here. Raises KafkaError."""
        if partition.is_leader:
            partition.check_leader(target.current_leader_epoch)
            if self._follower_choice is not None and rack is not None:
                return self._follower_choice.redirect(
                    connection, partition, rack, target.fetch_offset, is_inferred=not request.rack_id
                )
            return -1
        if version < FIRST_VERSION_WITH_RACK:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        partition.check_reader(target.current_leader_epoch)
        # Only the leader reads from the bucket.
        if partition.tier is not None and partition.tier.holds(target.fetch_offset):
            return partition.leader_id
        # A repair reads every replica, and needs its real errors (`replica.good_copies`).
        if connection.listener.internal:
            return -1
        self._follower_service.admit(connection, partition, target.fetch_offset)
        # A consumer without a leader epoch may know of a newer leader than this broker does.
        if rack is None or target.current_leader_epoch < 0:
            return -1
        return self._follower_service.send_back_from_wrong_rack(connection, partition, rack)


def _verifies_batches(connection: Connection) -> bool:
    """Return whether the client verifies checksums by default. Brokers and Java's consumer do, but librdkafka does not."""
    software = connection.client_software
    return connection.listener.internal or (software is not None and software[0] == JAVA_SOFTWARE)


def _verified(
    connection: Connection, partition: Partition, offset: int, records: FileRange, response_bytes: int
) -> bytes | FileRange:
    """Return the intact batches at the start of `records`, for a response of `response_bytes` so far. Raises KafkaError."""
    data = partition.log.verify_read(offset, records)
    if len(data) == records.length <= COPIED_RANGE_BYTES:
        return records  # It has the bytes, and the encoder of small responses takes only ranges.
    if connection.has_spare_memory(response_bytes + len(data)):
        return data
    return FileRange(records.file, records.offset, len(data))


def _batches_below(records: bytes | memoryview, end_offset: int) -> memoryview:
    """Return the batches that begin below an offset."""
    for position, header in iter_batches(records):
        if header.base_offset >= end_offset:
            return memoryview(records)[:position]
    return memoryview(records)


def _redirect_row(partition: Partition | None, target: FetchTarget, replica: int) -> Row:
    """Return the row that redirects a consumer to a preferred read replica (KIP-392)."""
    if partition is None:
        row = Row(target.index, high_watermark=-1, last_stable_offset=-1, log_start_offset=-1)
    else:
        row = Row(
            target.index, partition.high_watermark, partition.last_stable_offset, partition.log_start_offset
        )
    row.preferred_replica = replica
    return row


def _diverging_row(partition: Partition, target: FetchTarget, diverging: tuple[int, int]) -> Row:
    """Return the row that tells a consumer where its position diverges from this log (KIP-595)."""
    row = Row(
        target.index, partition.high_watermark, partition.last_stable_offset, partition.log_start_offset
    )
    row.tags = RowTags(diverging=diverging)
    return row
