"""One ShareFetch or ShareAcknowledge request, from its acknowledgements to its response.

    acknowledging ──all writes finished──▶ fetching ──records, a new error, or the deadline──▶ responded

A share consumer *acquires* records, which locks them for a limited time, and *acknowledges* them in a later request. The
share coordinator stores the acknowledgements. A request that cannot respond at once is parked, and `retry` runs whenever
something that it waits for has happened.

A fetch acquires records only after its own acknowledgements are committed, for two reasons. The acknowledgements make room
among the records in flight, and no lock duration is used up while the response waits for the share coordinator.

A `SharePartitionLeader` manages a share partition on the partition's leader, and is called `leader` in this module. The
share coordinator, which may be another broker, stores its state. A share partition delivers nothing until it has loaded
its state from the coordinator, and only while it has a *lease*, a period for which a recent write to the coordinator allows
it to deliver.

A *row* is one partition's entry in the response. It has separate errors for the acknowledgements and for the fetch.

Source: Apache Kafka 4.2, `KafkaApis.handleShareFetchRequest`, `DelayedShareFetch`.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.api.authorization import READ_GROUP, READ_TOPIC
from strandline_broker.api.brokers import leader_endpoints
from strandline_broker.api.share_delivery.sessions import FINAL_EPOCH, INITIAL_EPOCH
from strandline_broker.limits import note_reached
from strandline_broker.log.disk.cold_reads import ColdRead
from strandline_broker.log.segments.scan import CorruptBatch
from strandline_broker.net.connection import Pending
from strandline_broker.share.partition import AcknowledgeType, Demand, check_acknowledgements
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.share import PartitionResult, ShareResponse

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Collection, Mapping, Sequence

    from strandline_broker.api.fetch_sessions import TopicKey
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.api.share_delivery.sessions import SessionPartition, ShareSession
    from strandline_broker.net.buffers import Response
    from strandline_broker.net.connection import Connection
    from strandline_broker.share_delivery.leader import SharePartitionLeader
    from strandline_protocol.apis import RequestHeader
    from strandline_protocol.share import AcknowledgementBatch, ShareRequest, TopicIdPartition

    Encoder = Callable[[int, int, ShareResponse], Response]

RECORD_LIMIT_MODE: Final = 1
"""The acquire mode in which `max_records` is a strict limit, even in the middle of a batch (KIP-1206)."""
LOAD_WAIT_S: Final = 5.0
"""How long a fetch waits for the share coordinator, if its own maximum wait is shorter."""
MAX_WAITING_ROWS: Final = 200_000
"""Most rows that all waiting requests may hold together, which limits their memory.

A request that would exceed it responds at once, and reports its uncommitted acknowledgements as timed out.
"""
_UNCONFIRMED: Final = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The acknowledgements are not committed yet.")
"""The result of acknowledgements until the share coordinator commits them. An early response reports it."""
_NONE_DENIED: Final[Mapping[TopicKey, KafkaError]] = {}


class ShareOperation(Pending):
    """One share request, which may have to wait for the share coordinator or for records.

    The handler calls either `run` or `reject`, once. Afterwards, three events call `retry`: the last acknowledgement is
    committed, a watched share partition changes, or the timer fires. No further request of the connection is handled until
    this one has responded.
    """

    def __init__(
        self,
        service: ShareDelivery,
        connection: Connection,
        header: RequestHeader,
        request: ShareRequest,
        encode: Encoder,
    ) -> None:
        super().__init__(mute=True)
        self._service = service
        self._loop = service.env.loop
        self._connection = connection
        self._header = header
        self._request = request
        self._encode = encode
        self._arrived_at = self._loop.time()
        max_wait_ms = min(request.max_wait_ms, service.env.config.request_timeout_max_ms)
        self._deadline = self._arrived_at + max_wait_ms / 1000

        # `run` sets these four. A rejected request has no session.
        self._session: ShareSession
        self._session_revision = 0
        """The session's `revision` when this request arrived. If that has risen, this request is outdated."""
        self._lock_duration_ms = 0
        self._is_committed_only = False

        self._results: dict[TopicIdPartition, PartitionResult] = {}
        self._unconfirmed_count = 0
        """The number of partitions whose acknowledgements the share coordinator has not committed yet."""
        self._has_new_error = False
        """Whether a partition has a fetch error that the member does not know yet. That ends the wait."""

        self._is_parked = False
        """Whether the handler has returned without a response. A response must then be sent through `complete_now`."""
        self._is_finished = False
        """Whether the request has responded or was abandoned. Later calls of `retry` do nothing."""
        self._has_timer_fired = False
        """Whether the timer has fired."""
        self._may_wait_for_load = True
        """Whether `LOAD_WAIT_S` has yet to pass."""
        self._waiting_rows = 0
        """This request's part of the service's `waiting_rows`."""
        self._watched: list[SharePartitionLeader] = []
        """The share partitions that have this request as a waiter."""
        self._timer: asyncio.TimerHandle | None = None

    def run(self, session: ShareSession) -> Response | Pending:
        """Apply the request's acknowledgements, then fetch. Return the response, or this operation if it waits."""
        env = self._service.env
        self._session, self._session_revision = session, session.revision
        self._is_committed_only = env.reads_committed(session.group_id)
        self._lock_duration_ms = env.lock_duration_ms(session.group_id)
        self._acknowledge()
        if self._request.session_epoch == FINAL_EPOCH:
            self._service.sessions.close(session, "the member closed it")
        if self._service.waiting_rows + len(self._results) > MAX_WAITING_ROWS:
            note_reached(
                "share_waiting_rows", f"waiting share requests have {self._service.waiting_rows} results"
            )
            self._finish()
        elif not self._unconfirmed_count:
            self.retry()
        return self._response_or_park()

    def reject(self, error: KafkaError) -> Response | Pending:
        """Return an error response. At the session limit it is delayed, as in Kafka, because clients retry at once."""
        self._count_error(error)
        response = ShareResponse({}, error=error)
        if error.code is ErrorCode.SHARE_SESSION_LIMIT_REACHED:
            self._timer = self._loop.call_at(self._deadline, self._respond, response)
        else:
            self._respond(response)
        return self._response_or_park()

    def _count_error(self, error: KafkaError) -> None:
        self._service.errors[ApiKey(self._header.api_key), error.code] += 1

    def _response_or_park(self) -> Response | Pending:
        """Return the response if it is ready. Otherwise register this request as waiting, and return it."""
        if self.response is not None:
            return self.response
        # The acknowledgements and the changes of the session have been applied, so free their memory before the wait.
        self._request = self._request._replace(partitions={}, forgotten=())
        self._is_parked, self._waiting_rows = True, len(self._results)
        self._service.waiting_rows += self._waiting_rows
        self._service.waiting[self._connection] = self._stop_waiting
        return self

    def _row(self, name: TopicIdPartition) -> PartitionResult:
        """Return the result of a partition, and add the partition to the response if it is not in it yet."""
        row = self._results.get(name)
        if row is None:
            row = self._results[name] = PartitionResult()
        return row

    def _denied_topics(self, names: Collection[TopicIdPartition]) -> Mapping[TopicKey, KafkaError]:
        access = self._service.access
        if not access.is_on:
            return _NONE_DENIED
        return access.denied_topics(self._connection, READ_TOPIC, [topic_id for topic_id, _ in names])

    # -- acknowledging -------------------------------------------------------------------------------------------------

    def _acknowledge(self) -> None:
        """Apply the acknowledgements of each partition, and count those that wait for the share coordinator."""
        request, session = self._request, self._session
        denied = self._denied_topics(request.partitions)
        renewed_deadline = self._arrived_at + self._lock_duration_ms / 1000
        for name, batches in request.partitions.items():
            topic_id, _ = name
            if not batches:
                # A request that fetches nothing still responds for each partition that it names.
                if not self._wants_records:
                    self._row(name).acknowledge_error = denied.get(topic_id)
                continue
            row = self._row(name)
            row.acknowledge_error = denied.get(topic_id)
            if row.acknowledge_error is not None:
                continue
            try:
                check_acknowledgements(batches, may_renew=request.is_renewal)
                if request.is_renewal and not self._service.env.may_renew(session.group_id):
                    _reject_renewals(batches)
                leader = self._service.partitions.get(session.group_id, name)
                confirm = partial(self._on_confirmed, row)
                awaits_commit = leader.acknowledge(session.member_id, batches, renewed_deadline, confirm)
                if awaits_commit:
                    row.acknowledge_error = _UNCONFIRMED  # until `_on_confirmed` replaces it
                    self._unconfirmed_count += 1
            except KafkaError as error:
                row.acknowledge_error = error.with_traceback(None)

    def _on_confirmed(self, row: PartitionResult, error: KafkaError | None) -> None:
        row.acknowledge_error = error
        self._unconfirmed_count -= 1
        if not self._unconfirmed_count:
            self.retry()

    # -- fetching ------------------------------------------------------------------------------------------------------

    @property
    def _wants_records(self) -> bool:
        request = self._request
        return request.max_records > 0 and request.max_bytes > 0 and request.session_epoch != FINAL_EPOCH

    def retry(self) -> None:
        """Respond if there are records or new errors, or if the time is up. Otherwise wait, or continue to wait."""
        if self._is_finished:
            return
        try:
            self._fetch()
        except Exception as error:
            if not self._is_parked:
                raise
            # A parked request is woken by code that also serves other requests, so the exception must not propagate.
            # Closing the connection releases the records that this request has acquired.
            self._stop_waiting()
            self._connection.fail(error)

    def _fetch(self) -> None:
        """Try to acquire records, and then either respond or wait.

        The first case that applies decides:

        1. Records were acquired. The request responds with them.
        2. There is a new error, or no partition to wait for. The request responds.
        3. The maximum wait has not passed. The request waits.
        4. A partition waits for the share coordinator. The request waits until `LOAD_WAIT_S` after its arrival.
        5. The request responds without records, and reports the partitions that are unavailable.
        """
        session, access = self._session, self._service.access
        is_outdated = session.revision != self._session_revision
        if not self._wants_records or is_outdated:
            self._finish()
            return
        if access.is_on and not access.may(self._connection, READ_GROUP, session.group_id):
            self._finish()  # the permission was revoked while the request waited
            return
        leaders = self._attach_partitions()
        for topic_id, _ in leaders:
            self._connection.note_read(topic_id, 0)
        now = self._loop.time()
        is_due = self._has_timer_fired or now >= self._deadline or self._has_new_error
        byte_count, awaits_coordinator = self._acquire(leaders, now, ignore_min_bytes=is_due)
        if byte_count:
            throttle_ms = self._charge_or_withdraw(leaders, byte_count)
            self._finish(throttle_ms)
        elif self._has_new_error or not leaders:
            self._finish()
        elif not is_due:
            self._wait(leaders, self._deadline)
        elif awaits_coordinator and self._may_wait_for_load:
            self._wait(leaders, self._arrived_at + LOAD_WAIT_S)
        else:
            self._report_unavailable(leaders)
            self._finish()

    def _attach_partitions(self) -> dict[TopicIdPartition, SharePartitionLeader]:
        """Return the share partition for each partition of the session, and attach the session to it where needed.

        A partition that cannot be served, for example because this broker no longer leads it, is omitted and gets an error
        in its row.
        """
        session, results = self._session, self._results
        denied = self._denied_topics(session.partitions)
        leaders = {}
        for name, entry in session.partitions.items():
            leader = entry.leader
            if name in results and results[name].error is not None:
                continue  # an earlier attempt of this request has failed for the partition
            if leader is not None and not denied and leader.is_current:
                leaders[name] = leader
            else:
                try:
                    leaders[name] = self._replace_leader(name, entry, denied.get(name[0]))
                except KafkaError as error:
                    self._set_fetch_error(name, error)
        return leaders

    def _replace_leader(
        self, name: TopicIdPartition, entry: SessionPartition, denial: KafkaError | None
    ) -> SharePartitionLeader:
        """Return the partition's current share partition, and attach the session to it if needed. Raises KafkaError."""
        leader = entry.leader
        if leader is not None and leader.is_current and denial is None:
            return leader
        entry.detach()
        if denial is not None:
            raise denial
        if leader is not None and leader.is_closed and leader.error is not None:
            raise KafkaError(leader.error.code, leader.error.message)
        leader = self._service.partitions.get_or_load(self._session.group_id, name)
        entry.attach(leader)
        return leader

    def _set_fetch_error(self, name: TopicIdPartition, error: KafkaError) -> None:
        """Set the fetch error of a partition. An error that the member already knows does not end the wait."""
        self._row(name).error = error.with_traceback(None)
        if error.code is not self._session.partitions[name].reported:
            self._has_new_error = True

    def _acquire(
        self, leaders: Mapping[TopicIdPartition, SharePartitionLeader], now: float, *, ignore_min_bytes: bool
    ) -> tuple[int, bool]:
        """Acquire records. Return their bytes, and whether a partition waits for the share coordinator."""
        request, service, committed = self._request, self._service, self._is_committed_only
        max_bytes = min(request.max_bytes, service.env.config.fetch_max_bytes)
        if service.quotas.on_fetch:
            max_bytes = service.quotas.cap_fetch_bytes(self._connection, max_bytes)
        min_bytes = min(request.min_bytes, max_bytes)
        if min_bytes > 1 and not ignore_min_bytes and not self._has_bytes(leaders.values(), min_bytes):
            return 0, False
        demand = Demand(
            self._session.member_id,
            request.max_records,
            request.batch_size if request.batch_size > 0 else request.max_records,
            request.acquire_mode == RECORD_LIMIT_MODE,
            now + self._lock_duration_ms / 1000,
        )
        byte_count, awaits_coordinator = 0, False
        for name, leader in leaders.items():
            if not self._session.partitions[name].is_served:
                awaits_coordinator = True  # the share partition's state is not loaded or not verified yet
                continue
            offset = leader.next_offset(committed=committed)
            if offset is None or not service.partitions.has_room(leader, offset):
                continue  # the partition cannot deliver a record now
            has_lease = leader.request_lease(self._arrived_at)
            if not has_lease:
                awaits_coordinator = True
                continue
            try:
                acquired, records = leader.acquire(
                    offset, demand, max_bytes - byte_count, committed=committed
                )
            except KafkaError as error:
                self._set_fetch_error(name, error)
                continue
            if acquired:
                row = self._row(name)
                row.acquired, row.records = acquired, records
                byte_count += sum(map(len, records))
                self._session.partitions.move_to_end(name)  # the next fetch tries the other partitions first
                if demand.records <= 0 or byte_count >= max_bytes:
                    break
        return byte_count, awaits_coordinator

    def _has_bytes(self, leaders: Collection[SharePartitionLeader], wanted: int) -> bool:
        """Estimate whether the partitions have `wanted` bytes to deliver, to decide whether `min_bytes` is reached.

        Only the active segment is measured. A partition whose next record is in an older segment counts as having enough,
        as in Kafka's `DelayedShareFetch.isMinBytesSatisfied`.
        """
        committed = self._is_committed_only
        available = 0
        for leader in leaders:
            offset, partition = leader.next_offset(committed=committed), leader.partition
            if offset is None:
                continue
            active = partition.log.active
            if offset < active.base_offset or active.damage:
                return True
            end = partition.last_stable_offset if committed else partition.high_watermark
            try:
                with partition.log.files.cold_reads:
                    end_position = active.size if end >= active.next_offset else active.position_of(end)
                    available += end_position - active.position_of(offset)
            except ColdRead, CorruptBatch, OSError:
                return True  # the acquisition reports the error, or waits for the disk
        return available >= wanted

    def _charge_or_withdraw(
        self, leaders: Mapping[TopicIdPartition, SharePartitionLeader], byte_count: int
    ) -> int:
        """Charge the records to the client's quota, or withdraw them if they exceed it. Return the throttle time."""
        quotas = self._service.quotas
        is_admitted, throttle_ms = True, 0
        if quotas.on_fetch:
            is_admitted, throttle_ms = quotas.admit_fetch(self._connection, byte_count)
        for name, row in self._results.items():
            if not row.acquired:
                continue
            if is_admitted:
                partition, size = leaders[name].partition, sum(map(len, row.records))
                partition.bytes_out += size
                partition.transfers += 1
                self._connection.note_read(partition.topic_id, size)
                continue
            for first, last, _ in row.acquired:
                leaders[name].withdraw(self._session.member_id, first, last + 1)
            row.acquired, row.records = (), ()
        return throttle_ms

    def _report_unavailable(self, leaders: Mapping[TopicIdPartition, SharePartitionLeader]) -> None:
        """Report the partitions for which an empty response would wrongly suggest that the group is up to date."""
        is_bucket_failing = self._service.env.remote_reads.is_failing
        for name, leader in leaders.items():
            tier = leader.partition.tier
            if not self._session.partitions[name].is_served:
                # The Java consumer fails on coordinator errors in this field, but retries after this one.
                message = (
                    f"The state of the share partition is not available: {leader.error or 'it is loading'}"
                )
                self._set_fetch_error(name, KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, message))
            elif is_bucket_failing and tier is not None:
                offset = leader.next_offset(committed=self._is_committed_only)
                if offset is not None and tier.holds(offset):
                    self._set_fetch_error(
                        name, KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The bucket cannot be read.")
                    )

    # -- waiting and responding ----------------------------------------------------------------------------------------

    def _wait(self, leaders: Mapping[TopicIdPartition, SharePartitionLeader], until: float) -> None:
        """Wait for a change of these share partitions, or until the loop time `until` if no timer is running yet."""
        watched = list(leaders.values())
        if watched != self._watched:
            for leader in set(self._watched).difference(watched):
                leader.remove_waiter(self)
            for leader in watched:
                leader.add_waiter(self)
            self._watched = watched
        if self._timer is None:
            self._timer = self._loop.call_at(until, self._time_out, until)

    def _time_out(self, until: float) -> None:
        # A timer may fire slightly early, so the flags decide instead of the clock.
        self._timer, self._has_timer_fired = None, True
        self._may_wait_for_load = until < self._arrived_at + LOAD_WAIT_S
        self.retry()

    def _finish(self, throttle_ms: int = 0) -> None:
        """Respond with the results so far. The response to a session's first request names every served partition."""
        service, partitions = self._service, self._session.partitions
        if self._request.session_epoch == INITIAL_EPOCH:
            for name, entry in partitions.items():
                if entry.is_served:
                    self._row(name)
        leader_ids = set()
        for name, row in self._results.items():
            session_partition = partitions.get(name)
            if session_partition is not None:
                session_partition.reported = row.error.code if row.error is not None else None
            for error in (row.error, row.acknowledge_error):
                if error is None:
                    continue
                self._count_error(error)
                if error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
                    row.leader = service.replicas.current_leader(*name)
            if row.leader is not None:
                leader_id, _ = row.leader
                leader_ids.add(leader_id)
        listener = self._connection.listener.name
        endpoints = leader_endpoints(service.env.view, listener, leader_ids) if leader_ids else ()
        self._respond(ShareResponse(self._results, self._lock_duration_ms, throttle_ms, endpoints))

    def _respond(self, body: ShareResponse) -> None:
        response = self._encode(self._header.api_version, self._header.correlation_id, body)
        if self._watched:
            self.since = self._loop.time()  # the latency metric excludes the long poll
        self._stop_waiting()
        if self._is_parked:
            self.complete_now(response)
        else:
            self.response = response

    def _stop_waiting(self) -> None:
        """Leave all queues. Acknowledgements that were applied are still written."""
        self._is_finished = True
        if self._is_parked:
            self._service.waiting.pop(self._connection, None)
            self._service.waiting_rows -= self._waiting_rows
        self._results, self._waiting_rows = {}, 0
        for leader in self._watched:
            leader.remove_waiter(self)
        if self._timer is not None:
            self._timer.cancel()


def _reject_renewals(batches: Sequence[AcknowledgementBatch]) -> None:
    """Raise KafkaError if any acknowledgement renews a lock. It is called for groups that do not allow renewals."""
    if any(AcknowledgeType.RENEW in types for _, _, types in batches):
        raise KafkaError(
            ErrorCode.INVALID_RECORD_STATE,
            "The group does not renew locks. Set share.renew.acknowledge.enable=true.",
        )
