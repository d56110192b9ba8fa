"""Serves one accepted connection: reads its requests, passes them to a handler, and sends the responses in order.

`net.server` creates a `Connection` for each accepted socket, and one `Hub` for the state that they all share. The API
layer provides the `RequestHandler`. This code runs for every request, so it uses plain callbacks, with no task or future
per request. A *frame* is a request with its length prefix. When the socket is readable, the connection runs a *burst*:

1. It calls recv once.
2. It passes every complete frame to `RequestHandler.handle`. The handler returns either a response, or a `Pending` that
   it completes later on the event loop's thread.
3. It calls `RequestHandler.end_of_burst`, where the handler does work that it has collected, such as appending batches.
4. It sends all ready responses together.

**Pausing.** A connection can have several reasons at once to stop taking requests. Each is a bit in `_blocked`, and no
frame is read or handled while any bit is set. Responses are still sent.

    bit        set when                                      cleared when
    MUTED      a Pending with `mute` is incomplete           the Pending completes or unmutes
    IN_FLIGHT  too many responses are outstanding            half of them are complete
    BACKLOG    too many bytes are unsent                     they drop to half of `Hub.max_unsent`
    MEMORY     request memory is exhausted                   the pool grants memory
    YIELDED    the connection waits for a turn (`net.turns`) the turn starts
    THROTTLED  the handler throttles the client              the throttle time has passed
    HELD       the handler returned `HOLD`                   `resume` is called
    DRAINING   either side is ending the connection          never; it closes once all responses are sent
    CLOSING    `close` was called                            never; it closes after the burst

The socket stays in the selector during a pause, and is removed only if data arrives. A consumer that silently waits for
its long poll therefore costs no system calls. A paused connection resumes in a later iteration of the event loop, never
inside another connection's burst.

**Request memory.** All connections receive into one shared buffer, which the next recv overwrites. After a burst, the
connection's `Inbox` therefore copies any unhandled bytes, and a large frame gets a buffer of its own. Both count against
the limit of a `BufferPool`. If the pool has no memory, the connection pauses with MEMORY. See `net.buffers`.

**Response order.** Suppose that requests A, B and C arrive, and only B is not complete at once:

    _outbox: A                  may be sent now
    _queue:  Pending B, C       C must wait for B; `_queued_bytes` is the size of C

When B completes, B and C move to the outbox. If that happens during a burst, they are sent at its end. If it happens at
another time, for example after an fsync, they are sent in the next loop iteration, so that responses which complete
together share one write. `Pending.complete_now` skips that wait.

**Response memory.** Two limits protect the broker from clients that do not read their responses:

- A connection pauses with BACKLOG when its outbox and queue together exceed `Hub.max_unsent`. This includes records that
  are sent straight from a file (*file ranges*).
- The hub adds up the unsent memory of all connections. File ranges in the outbox use no memory and are excluded, but
  queued responses count in full. While the total is at `output_memory_bytes` or above, `Hub.max_unsent` is 0. A
  connection must then send its responses before it handles another request, and the server closes clients that have
  stopped reading.

Handlers may use a connection's public attributes, `throttle`, `resume`, `run_in_turn` and `close`. The methods `wake`,
`flush_collected`, `unmute`, `drain` and `completed` are internal to this package.
"""

import asyncio
import itertools
import logging
import struct
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from mypy_extensions import mypyc_attr

from strandline_broker.audit import Actor, AuditLog
from strandline_broker.limits import RateLimitedLog
from strandline_broker.net.buffers import (
    SMALL_FRAME_BYTES,
    BrokenRangeError,
    BufferPool,
    Inbox,
    MemoryRequest,
    PoolBuffer,
    ReceiveBuffer,
    Response,
    SendQueue,
    response_size,
)
from strandline_broker.net.close_causes import CLOSE_CAUSES, ListenerOutcomes, Stage
from strandline_broker.net.limits import LOGIN_FRAME_BYTES, Limits, UnauthenticatedConnections
from strandline_broker.net.metrics import CloseReason, Durations, NetMetrics, Zone
from strandline_broker.net.turns import ClientKey, Share, Turns
from strandline_broker.seams.network import Address, Stream
from strandline_protocol.errors import quoted
from strandline_protocol.file_range import FileRange

# The first byte that a TLS client sends, and the first four bytes of HTTP requests ("PRI " begins HTTP/2).
_TLS_HANDSHAKE: Final = 0x16
_HTTP_METHODS: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI ")

# The bits of `Connection._blocked`.
MUTED: Final = 1
IN_FLIGHT: Final = 2
BACKLOG: Final = 4
MEMORY: Final = 8
YIELDED: Final = 16
DRAINING: Final = 32
CLOSING: Final = 64
THROTTLED: Final = 128
HELD: Final = 256
# How long to wait for the client to close the connection after the last response was sent.
_LINGER_S: Final = 0.5
# If sending has been blocked for this long, the kernel may have dropped the response's records from the page cache.
# Sending them would then block the event loop on the disk. See `Connection._pause_if_evicted`.
_RELOAD_AFTER_S: Final = 1.0
# For these reasons, the broker waits for the client to close the connection. See `Connection._linger`.
_LINGERING_REASONS: Final = frozenset((CloseReason.SHUTDOWN, CloseReason.AUTHENTICATION_FAILED))
# The broker gave up waiting for a login. A connection that never sends anything also ends for one of these reasons.
_UNFINISHED_LOGIN_REASONS: Final = frozenset((CloseReason.AUTHENTICATION_TIMEOUT, CloseReason.LOGIN_LIMIT))

_unpack_length: Final = struct.Struct(">i").unpack_from
_ids: Final = itertools.count(1)

# The level at which a closed connection is logged. Any other reason is a warning.
_LOG_LEVELS: Final = {
    CloseReason.PEER_CLOSED: logging.DEBUG,
    CloseReason.BROKEN: logging.DEBUG,
    CloseReason.SHUTDOWN: logging.DEBUG,
    CloseReason.HTTP_ANSWERED: logging.DEBUG,
    CloseReason.IDLE: logging.INFO,
    CloseReason.SEND_FAILED: logging.ERROR,
}


_SPARE_MEMORY_DIVISOR: Final = 8
"""Optional copies of records may fill only this part of the response memory, so that they never pause a connection."""

Reload = Callable[[list[FileRange], Callable[[], None]], bool]
"""Checks whether file ranges are in the page cache. If one is not, it starts to load that range, returns True, and calls
the callback afterwards. See `ColdReads.reload`."""
TopicUse = Callable[["Connection", bytes], None]
"""Receives a connection and a topic id, at the first write or the first read of that topic after `take_topic_bytes`."""


def _ignore_topic_use(connection: Connection, topic_id: bytes) -> None:
    pass


class RequestHandler(Protocol):
    """Handles frames synchronously, in the loop's thread."""

    def handle(self, conn: Connection, frame: memoryview, /) -> Response | Pending | None:
        """Handle one request. `frame` excludes the length prefix, is writable, and is valid only during the burst.

        Return None if the request has no response (Produce with acks=0). Return `HOLD` to leave the request unhandled;
        the connection then pauses and passes the same frame again after `resume`. An exception closes the connection.
        ValueError indicates a malformed request, and any other exception is logged as a bug with its traceback.
        """
        ...

    def end_of_burst(self) -> None:
        """Do batched work. Called once after the frames of one read have been handled.

        Responses completed here are sent with those of the burst, in one write per connection.
        """
        ...

    def connection_lost(self, conn: Connection, /) -> None:
        """Release the state of a closed connection. Called exactly once per connection."""
        ...


@mypyc_attr(allow_interpreted_subclasses=True)
class Pending:
    """A response that is completed later. Later responses wait for it, because Kafka responds in request order.

    With `mute`, the connection handles no further frame until completion. Long polls and slow admin requests use this.
    The class may be subclassed.
    """

    __slots__ = ("_lost", "_owner", "done", "durations", "mute", "request_count", "response", "since")

    def __init__(self, mute: bool = False) -> None:
        self.mute = mute
        self.response: Response | None = None
        self.durations: Durations | None = None
        """The histogram for this response's latency, or None if the latency is not measured. The connection sets this and
        the next two fields."""
        self.request_count = 0
        """How many requests are recorded with this response's latency. See `Connection._record_latency`."""
        self.since = 0.0
        """Loop time at which the measurement starts. A handler resets it to exclude time spent waiting for an event."""
        # The connection that waits for this response. It is None until the handler has returned this object, and again
        # after the completion or after the connection has closed.
        self._owner: Connection | None = None
        self.done = False
        """Whether the response has been set."""
        self._lost = False

    @property
    def lost(self) -> bool:
        """Whether the connection has closed, so the response is no longer needed."""
        return self._lost

    def complete(self, response: Response | None) -> None:
        """Set the response, or None to send nothing. The response is discarded if the connection is `lost`.

        Raises RuntimeError if called twice.
        """
        if self.done:
            raise RuntimeError("a response was completed twice")
        self.done = True
        owner = self._owner
        if owner is not None:
            self._owner = None
            owner.completed(self, response)
        elif not self._lost:
            # Completed inside `handle`. The connection reads the response when the handler returns this object.
            self.response = response

    def complete_now(self, response: Response) -> None:
        """Like `complete`, but send without waiting for the next loop iteration.

        This suits a response that mutes its connection, because no other response can be sent together with it. Do not
        call this during a burst.
        """
        owner = self._owner
        if owner is None:
            self.complete(response)
        else:
            self.done, self._owner = True, None
            owner.completed(self, response, send_now=True)

    def unmute(self) -> None:
        """Let the connection handle further frames before this response is complete."""
        if self.mute:
            self.mute = False
            if self._owner is not None:
                self._owner.unmute()

    def attach(self, owner: Connection) -> None:
        """Set the connection that receives the response. Only the connection calls this."""
        self._owner = owner

    def detach(self) -> None:
        """Mark the response as no longer needed. Only the connection calls this."""
        self._owner = None
        self._lost = True
        self.response = None


HOLD: Final = Pending()
"""Returned by `RequestHandler.handle` to receive the same frame again later."""


@dataclass(frozen=True)
class Listener:
    """The listener that accepted a connection. An `internal` listener serves other brokers instead of clients."""

    name: str
    internal: bool = False
    tls: bool = False


@mypyc_attr(weakrefs=True)
class Connection:
    """One connection from a client or from another broker. The module's docstring describes how it works.

    The API layer keeps its own state for the connection in `context` (the SASL state), `permissions` (cached
    authorization) and `quotas` (the client's meters). This module never reads those. The API layer also fills in
    `client_id` and `client_software`, and replaces `principal` after authentication.
    """

    __slots__ = (
        "__weakref__",
        "_blocked",
        "_bursting",
        "_closed",
        "_closing_reason",
        "_drain_deadline",
        "_failure",
        "_hub",
        "_inbox",
        "_is_flush_pending",
        "_last_active",
        "_lingering",
        "_memory_request",
        "_outbox",
        "_pool",
        "_queue",
        "_queued_bytes",
        "_read_bytes",
        "_reading",
        "_reported_unsent_bytes",
        "_share",
        "_stream",
        "_writing",
        "_writing_since",
        "_written_bytes",
        "_zone_bytes",
        "client_id",
        "client_software",
        "context",
        "http",
        "id",
        "listener",
        "located_in_view",
        "max_frame_bytes",
        "opened_at",
        "peer",
        "permissions",
        "principal",
        "quotas",
        "requests",
        "subnet_rack",
        "turns",
    )

    def __init__(
        self, hub: Hub, stream: Stream, listener: Listener, principal: str = "User:ANONYMOUS"
    ) -> None:
        self._hub = hub
        self._stream = stream
        self._outbox = SendQueue()
        # The first incomplete Pending and all responses after it.
        self._queue: deque[Pending | Response] = deque()
        self._queued_bytes = 0
        # Unsent memory last reported to the hub. Zero while responses are sent immediately.
        self._reported_unsent_bytes = 0
        # The reasons for which the connection is paused. See the table at the top of this module.
        self._blocked = 0
        # Whether the socket is watched for reading, and whether sending waits for the socket to accept more bytes.
        self._reading = False
        self._writing = False
        self._writing_since = 0.0
        # Whether the hub will call `flush_collected`.
        self._is_flush_pending = False
        self._closed = False
        # Whether all responses are sent and the connection only waits for the client to close it. See `_linger`.
        self._lingering = False
        # The reason and the log message with which a CLOSING or DRAINING connection will close.
        self._closing_reason: tuple[CloseReason, str] = (CloseReason.HANDLER, "")
        self._drain_deadline = 0.0
        # The reason and the detail from `note_failure`.
        self._failure: tuple[CloseReason, str] | None = None
        self._last_active = self.opened_at = hub.now()
        self.id = next(_ids)
        self.listener = listener
        self.peer: Address = stream.peer
        self.subnet_rack: str | None = None
        """The rack of the peer's address, according to `rack_subnets` (`net.zones`)."""
        self.located_in_view = -1
        """The version of the view in which the Fetch handler last looked up the peer's rack."""
        self._zone_bytes = hub.metrics.zone_counter(Zone.UNKNOWN, internal=listener.internal)
        self.principal = principal
        self.client_id: str | None = None
        self.client_software: tuple[str, str] | None = None
        self.context: Any = None
        self.http: Callable[[bytes], bytes | None] | None = None
        """Optional HTTP handler. It maps the bytes received so far to a response, or to None if they are incomplete."""
        self.permissions: Any = None
        self.quotas: Any = None
        self.max_frame_bytes = hub.limits.max_broker_frame_bytes if listener.internal else hub.max_frame_bytes
        """Maximum request size. The API layer may lower it, which takes effect with the next burst."""
        self.requests = 0
        """Requests handled so far."""
        self._pool = hub.broker_pool if listener.internal else hub.pool
        self._inbox = Inbox(hub.receive_buffer, self._pool)
        # Whether this connection's burst is running, in which case `close` must wait for its end.
        self._bursting = False
        self._memory_request: MemoryRequest | None = None
        self.turns = hub.turns
        # Created when the connection first needs it.
        self._share: Share | None = None
        # The bytes of records since the last `take_topic_bytes`, by topic id.
        self._written_bytes: dict[bytes, int] = {}
        self._read_bytes: dict[bytes, int] = {}

    def __repr__(self) -> str:
        client = "" if self.client_id is None else f" client.id={quoted(self.client_id)}"
        return f"<Connection {self.id} {self.listener.name} {self.peer[0]}:{self.peer[1]}{client}>"

    @property
    def actor(self) -> Actor:
        """The client, as the audit log names it."""
        return Actor(self.principal, self.peer, self.listener.name, self.client_id)

    def record_failed_authentication(self, operation: str, reason: str, user: str | None = None) -> None:
        """See `AuditLog.record_failed_authentication`."""
        if self._hub.audit is not None:
            self._hub.audit.record_failed_authentication(self.actor, operation, reason, user)

    def count_bytes_in_zone(self, zone: Zone) -> None:
        """Add all further bytes of this connection to the counter of `zone`."""
        self._zone_bytes = self._hub.metrics.zone_counter(zone, internal=self.listener.internal)

    def note_write(self, topic_id: bytes, byte_count: int) -> None:
        """Note an authorized write to a topic, for the client history (`clients.recorder`)."""
        written = self._written_bytes
        if topic_id in written:
            written[topic_id] += byte_count
        else:
            written[topic_id] = byte_count
            self._hub.on_write(self, topic_id)

    def note_read(self, topic_id: bytes, byte_count: int) -> None:
        """Like `note_write`, for a fetch, which may return no records."""
        read = self._read_bytes
        if topic_id not in read:
            read[topic_id] = byte_count
            self._hub.on_read(self, topic_id)
        elif byte_count:
            read[topic_id] += byte_count

    @property
    def topic_count(self) -> int:
        """The number of entries that `take_topic_bytes` would return."""
        return len(self._written_bytes) + len(self._read_bytes)

    def take_topic_bytes(self) -> tuple[dict[bytes, int], dict[bytes, int]]:
        """Return the written and the read bytes by topic id, and start counting again."""
        counts = self._written_bytes, self._read_bytes
        self._written_bytes, self._read_bytes = {}, {}
        return counts

    def note_failure(self, kind: CloseReason, detail: str) -> None:
        """Remember a failure, so that the listener's status counts it when the connection closes.

        After a failed authentication, for example, the client may disconnect before the broker does, which would look
        like a normal end. `detail` is shown in the status.
        """
        self._failure = (kind, detail)

    @property
    def is_served(self) -> bool:
        """Whether the client has passed TLS and SASL, as far as the listener has them, and has sent a request."""
        return self.requests > 0 and self._pool is not self._hub.login_pool

    @property
    def is_idle(self) -> bool:
        """Whether no request is being received, handled or responded to."""
        is_receiving = self._inbox.end > self._inbox.start
        is_responding = len(self._queue) > 0 or self._writing or self._is_flush_pending
        return self._blocked == 0 and not is_receiving and not is_responding

    def start(self) -> None:
        """Start reading from the socket."""
        self._reading = True
        self._stream.set_reader(self._on_readable)

    def require_authentication(self) -> None:
        """Apply the limits for unauthenticated connections until `mark_authenticated` is called.

        Until then, the connection has a lower limit for the size of requests and uses the memory pool for logins. It
        also occupies one of the slots for unauthenticated connections, and may be evicted if it stalls (see
        `net.limits`).
        """
        hub = self._hub
        self.max_frame_bytes = min(self.max_frame_bytes, hub.limits.max_broker_frame_bytes)
        self._move_to_pool(hub.login_pool)
        unauthenticated = hub.unauthenticated[self.listener.internal]
        evict = partial(self.close, kind=CloseReason.LOGIN_LIMIT)
        unauthenticated.add(self, self.peer[0], hub.now(), evict, self._idle_s)

    def _idle_s(self) -> float:
        """Return how long the broker has been waiting for the client, or 0 if the client is waiting for the broker."""
        return 0.0 if self._blocked & (YIELDED | MUTED) else self._hub.now() - self._last_active

    def mark_authenticated(self) -> None:
        """Move the connection to its regular memory pool, because it has authenticated."""
        hub = self._hub
        internal = self.listener.internal
        self._move_to_pool(hub.broker_pool if internal else hub.pool)
        hub.unauthenticated[internal].forget(self)

    def _move_to_pool(self, pool: BufferPool) -> None:
        self._pool = pool
        self._inbox.move_to(pool)

    @property
    def closed(self) -> bool:
        """Whether the connection is closed."""
        return self._closed

    def close(self, reason: str, kind: CloseReason = CloseReason.HANDLER) -> None:
        """Close the connection and log `reason`.

        No further frame is handled. Ready responses are sent if the socket accepts them immediately. When called from
        `handle`, the connection closes after the burst, so the response that `handle` returns is included.
        """
        if self._closed or self._blocked & CLOSING:
            return
        self._blocked |= CLOSING
        self._closing_reason = (kind, reason)
        if not self._bursting:
            self._flush()
            self._tear_down(kind, reason)

    def throttle(self, seconds: float) -> None:
        """Pause requests for `seconds` (KIP-219), unless already throttled. Responses are still sent."""
        if not self._blocked & (THROTTLED | DRAINING | CLOSING):
            self._blocked |= THROTTLED
            self._hub.metrics.throttles += 1
            self._hub.loop.call_later(seconds, self._unblock, THROTTLED)

    def resume(self) -> None:
        """Pass the frame that is on `HOLD` to the handler again, in a later loop iteration."""
        self._unblock(HELD)

    # --- turns ----------------------------------------------------------------------------------------------

    async def run_in_turn(self, work: Callable[[], None]) -> None:
        """Call `work` in this connection's part of the event loop's time, even if the connection has closed."""
        await self.turns.run(self._get_or_create_share(), work)

    def _get_or_create_share(self) -> Share:
        """Return the share of the event loop's time that pays for this connection's work."""
        if self._share is None:
            # The principal and the client id are unknown until the authentication and the first request.
            if self._pool is self._hub.login_pool or not self.requests:
                return self.turns.logins[self.listener.internal]
            if self.listener.internal:
                return self.turns.brokers
            self._share = self.turns.new_share(ClientKey(self.peer[0], self.principal, self.client_id))
        return self._share

    def _wait_for_turn(self, work: Callable[[], None]) -> None:
        self._blocked |= YIELDED
        self.turns.wait(self._get_or_create_share(), partial(self._take_turn, work))

    def _take_turn(self, work: Callable[[], None]) -> None:
        """Call `work` and watch the socket again. While YIELDED is set, exactly one such call is outstanding."""
        self._blocked &= ~YIELDED
        if self._blocked & (DRAINING | CLOSING):
            return
        try:
            work()
            # Watch the socket again unless the work has paused the connection. MUTED does not count, because a muted
            # client usually sends nothing until it has its response.
            if not self._reading and not self._blocked & ~MUTED:
                self.start()
        except Exception as error:  # noqa: BLE001  # only this connection fails
            self.fail(error)

    # --- reading --------------------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        """Read and handle requests. The usual case, an empty inbox and enough memory, is inlined for speed."""
        try:
            if self.turns.is_contended and not self._blocked:
                self._wait_for_turn(self._read)
                return
            inbox = self._inbox
            if self._blocked or inbox.end or inbox.expects_large or self._pool.short:
                self._read()
                return
            buffer = self._hub.receive_buffer.whole
            try:
                received = self._stream.recv_into(buffer)
            except OSError as receive_error:
                self._on_receive_error(receive_error)
                return
            # Most reads return exactly one frame: a length prefix of 4 bytes, and then at least the 2 bytes of an API key.
            size = received - 4
            if size >= 2 and size == _unpack_length(buffer)[0] and size <= self.max_frame_bytes:
                self._burst_of_one(buffer[4:received], received)
            else:
                inbox.adopt_shared(received)
                self._on_received(received)
        except Exception as error:  # noqa: BLE001  # only this connection fails
            self.fail(error)

    def _read(self) -> None:
        """Call recv once and handle what has arrived. This is the general path, and `_on_readable` has a shortcut."""
        if self._blocked:
            # Data has arrived during a pause. Stop watching the socket, or the selector would report it in every pass.
            self._reading = False
            self._stream.set_reader(None)
            return
        # Begin no new frame while the pool is full. A frame that has begun may continue, because handling it frees
        # memory.
        if self._pool.full and not self._inbox.holding:
            self._wait_for_memory(0)
            return
        started_at = self._hub.now()
        try:
            received = self._inbox.receive(self._stream)
        except OSError as error:
            self._on_receive_error(error)
        else:
            self.turns.spend(self._hub.now() - started_at)
            self._on_received(received)

    def _on_receive_error(self, error: OSError) -> None:
        if not isinstance(error, (BlockingIOError, InterruptedError)):
            self._tear_down(CloseReason.BROKEN, str(error))

    def _on_received(self, received: int) -> None:
        if not received:
            self._on_end_of_stream()
            return
        self._hub.metrics.bytes_in += received
        self._zone_bytes.total += received
        if not self._inbox.large or self._inbox.complete:
            self._burst()

    def _burst_of_one(self, frame: memoryview, received: int) -> None:
        """Do what `_burst` does, for a read that has returned exactly one frame. The inbox stays empty."""
        hub = self._hub
        hub.metrics.bytes_in += received
        self._zone_bytes.total += received
        arrived = hub.now()
        hub.in_burst = self._bursting = True
        try:
            response = hub.handler.handle(self, frame)
            if response is HOLD:
                self._blocked |= HELD
                self._inbox.adopt_shared(received)
                self._end_burst(0, arrived)
                self._finish_read(0, 0, is_new_frame=False)
                return
            if response is not None:
                self._enqueue(response)
                if not self.listener.internal:
                    api_key = frame[1]  # the low byte is enough to tell APIs apart
                    self._record_latency(response, api_key, 1, arrived)
        except Exception as error:  # noqa: BLE001  # a failed request closes only its own connection
            self._reject_request(error)
        self._end_burst(1, arrived)
        # MUTED is the lowest bit, so the comparison tests for any other reason to pause.
        if self._outbox.size or self._queued_bytes or self._blocked > MUTED:
            self._flush()
        if hub.unflushed:
            hub.flush()
        if self._blocked & CLOSING:
            self._tear_down(*self._closing_reason)

    def _burst(self) -> None:
        """Handle the complete frames in the inbox, then send the ready responses of all connections.

        The burst stops early if the connection pauses, its turn is over, or it reaches `max_requests_per_burst`. The
        remaining frames then stay in the inbox.

        Measuring the latency of every request would be costly. Consecutive requests of one API therefore form a *run*,
        and the latency of its first request is recorded for all of them.
        """
        hub, inbox, outbox, queue = self._hub, self._inbox, self._outbox, self._queue
        handler, now = hub.handler, hub.now
        max_frame_bytes = self.max_frame_bytes
        max_unsent = hub.max_unsent
        arrived = now()
        turn_end = arrived + self.turns.turn_s
        # The first response of the current run, and the run's API key.
        run_response: Response | Pending | None = None
        run_api_key = -1
        view, position, end = inbox.view, inbox.start, inbox.end
        # `need` becomes the size of the incomplete frame at which the burst stops, if its length prefix has arrived.
        run_length = need = handled = 0
        hub.in_burst = self._bursting = True
        try:
            while handled < hub.max_requests_per_burst:
                if end - position < 4:
                    break
                size: int = _unpack_length(view, position)[0]
                if not 0 < size <= max_frame_bytes:
                    # This is no valid Kafka request. The first bytes of an HTTP request also read as too large a length.
                    is_http = self._try_serve_http(view, position, end)
                    if not is_http:
                        self._reject_length(size, view, position, end)
                    break
                frame_end = position + 4 + size
                if frame_end > end:
                    need = frame_end - position
                    break
                if handled and now() > turn_end:  # every turn handles at least one frame
                    self._wait_for_turn(self._handle_inbox)
                    break
                response = handler.handle(self, view[position + 4 : frame_end])
                # The low byte is enough to tell APIs apart.
                api_key = view[position + 5] if size > 1 else 0
                position = frame_end
                # The usual case is `SendQueue.add`, inlined.
                if type(response) is bytes and not queue:
                    outbox.parts.append(response)
                    outbox.size += len(response)
                    if outbox.size > max_unsent:
                        self._block_backlog()
                elif response is HOLD:
                    position = frame_end - 4 - size  # the frame stays in the inbox
                    self._blocked |= HELD
                    break
                elif response is not None:
                    self._enqueue(response)
                if response is not None:
                    if api_key != run_api_key:
                        self._record_latency(run_response, run_api_key, run_length, arrived)
                        run_response, run_api_key, run_length = response, api_key, 0
                    run_length += 1
                handled += 1
                if self._blocked:
                    break
            else:
                self._wait_for_turn(self._handle_inbox)
        except Exception as error:  # noqa: BLE001  # a failed request closes only its own connection
            handled += 1  # the failed frame counts too
            self._reject_request(error)
        finally:
            self._record_latency(run_response, run_api_key, run_length, arrived)
            self._end_burst(handled, arrived)
        has_begun_large_frame = self._finish_read(position, need, is_new_frame=handled > 0)
        if has_begun_large_frame and not self._blocked:
            self._read()  # the rest of a large frame has probably arrived already

    def _record_latency(
        self, response: Response | Pending | None, api_key: int, requests: int, arrived: float
    ) -> None:
        """Record the time from `arrived` until `response` is complete, for `requests` requests of one API.

        If the response is still pending, this only prepares it, and `completed` records the latency. Inter-broker
        requests are excluded, because they are mostly long polls and would hide the clients' latency.
        """
        if response is None or self.listener.internal:
            return
        durations = self._hub.metrics.durations[api_key]
        if isinstance(response, Pending) and not response.done:
            response.durations = durations
            response.request_count = requests
            response.since = arrived
        else:
            durations.add(self._hub.now() - arrived, requests)

    def _end_burst(self, handled: int, arrived: float) -> None:
        """Count the `handled` requests, let the handler do its collected work, and report the time to `net.turns`."""
        hub = self._hub
        if handled:
            self.requests += handled
            hub.metrics.requests += handled
            hub.metrics.bursts += 1
            try:
                hub.handler.end_of_burst()
            except Exception as error:  # noqa: BLE001  # a handler bug must not stop the read loop
                hub.log.log(logging.ERROR, "end_of_burst", f"end_of_burst failed for {self}", error=error)
                self.close("the request handler failed", CloseReason.HANDLER_ERROR)
        hub.in_burst = self._bursting = False
        self._last_active = now = hub.now()
        self.turns.spend(now - arrived)

    def _finish_read(self, position: int, need: int, *, is_new_frame: bool) -> bool:
        """Clean up after a burst: keep the unhandled bytes, send the responses, and close if that was requested.

        The unhandled bytes start at `position`, and must leave the shared buffer before the next recv. `need` is the
        size of their frame, or 0 if unknown. `is_new_frame` means that the burst has handled a frame, so the bytes
        belong to a later one, whose time limit starts now.

        Returns True if a large frame has just got its own buffer. The caller should then read again immediately.
        """
        hub = self._hub
        inbox = self._inbox
        has_begun_large_frame = False
        if self._blocked & CLOSING:
            inbox.clear()
        elif need and inbox.wants_large(need):
            buffer = self._pool.try_acquire(need)
            if buffer is not None:
                inbox.begin_large(buffer, position, need)
                has_begun_large_frame = True
            else:
                inbox.settle(position, need)
                self._wait_for_memory(need)
        else:
            inbox.settle(position, need)
        # The server closes connections whose frame arrives too slowly, so record when this one began. A paused connection
        # is not timed, because the broker is not reading from it.
        if inbox.holding and not self._blocked:
            if is_new_frame or self not in hub.frame_started:
                hub.frame_started.pop(self, None)
                hub.frame_started[self] = self._last_active
        elif hub.frame_started:
            hub.frame_started.pop(self, None)
        self._flush()
        hub.flush()
        if self._blocked & CLOSING:
            self._tear_down(*self._closing_reason)
        return has_begun_large_frame

    def _try_serve_http(self, view: memoryview, position: int, end: int) -> bool:
        """Serve the bytes as an HTTP request, if they are one and this listener offers HTTP. Otherwise, return False.

        Only the first request of a connection can be HTTP. A complete request gets its response, and the connection
        closes. An incomplete one stays in the inbox until more bytes arrive. Both cases return True.
        """
        if self.http is None or self.requests or bytes(view[position : position + 4]) not in _HTTP_METHODS:
            return False
        if end - position > LOGIN_FRAME_BYTES:
            self.close(f"an HTTP request of more than {LOGIN_FRAME_BYTES} bytes", CloseReason.TOO_LARGE)
            return True
        response = self.http(bytes(view[position:end]))
        if response is not None:
            self._outbox.add(response)
            self.close("an HTTP request was served", CloseReason.HTTP_ANSWERED)
        return True

    def _reject_length(self, size: int, view: memoryview, position: int, end: int) -> None:
        kind, text = describe_bad_length(
            size,
            bytes(view[position : min(end, position + 8)]),
            self.max_frame_bytes,
            self.requests == 0,
        )
        self.close(text, kind)

    def _reject_request(self, error: Exception) -> None:
        if isinstance(error, ValueError):
            self.close(f"malformed request: {quoted(error)}", CloseReason.MALFORMED)
        else:
            self._hub.log.log(
                logging.ERROR, "handler_error", f"handling a request of {self} failed", error=error
            )
            self.close("the request handler failed", CloseReason.HANDLER_ERROR)

    def _on_end_of_stream(self) -> None:
        """Stop reading but send the remaining responses, because the client may have closed only its sending side."""
        text = "closed by the client" + (" within a request" if self._inbox.holding else "")
        self._inbox.clear()
        self._hub.frame_started.pop(self, None)
        self.drain(self._hub.limits.half_close_timeout_ms / 1000, CloseReason.PEER_CLOSED, text)

    # --- sending -------------------------------------------------------------------------------------------

    def _enqueue(self, response: Response | Pending) -> None:
        """Add a response that is not plain bytes, or that must wait for an earlier response."""
        queue = self._queue
        if isinstance(response, Pending):
            if response.done:
                if response.response is None:
                    return
                response = response.response
            else:
                response.attach(self)
                queue.append(response)
                if response.mute:
                    self._blocked |= MUTED
                elif len(queue) >= self._hub.max_in_flight_requests:
                    self._block_in_flight()
                return
        if queue:
            queue.append(response)
            self._queued_bytes += response_size(response)
            if len(queue) >= self._hub.max_in_flight_requests:
                self._block_in_flight()
        else:
            self._outbox.add(response)
        if self._outbox.size + self._queued_bytes > self._hub.max_unsent:
            self._block_backlog()

    def _block_backlog(self) -> None:
        if not self._blocked & BACKLOG:
            self._blocked |= BACKLOG
            self._hub.metrics.backlog_pauses += 1

    def _block_in_flight(self) -> None:
        if not self._blocked & IN_FLIGHT:
            self._blocked |= IN_FLIGHT
            self._hub.metrics.in_flight_pauses += 1

    def completed(self, pending: Pending, response: Response | None, /, *, send_now: bool = False) -> None:
        """Accept the response of a `Pending`, and move all responses that are now ready to the outbox.

        `response` is None if the request has no response. The outbox is sent when the hub next flushes, or immediately
        with `send_now` (see `Pending.complete_now`).
        """
        queue = self._queue
        first = queue[0]
        if pending.durations is not None and response is not None:
            pending.durations.add(self._hub.now() - pending.since, pending.request_count)
        if pending.mute:
            self._unblock(MUTED)
        if send_now and type(response) is bytes and len(queue) == 1:
            is_handled = self._send_directly(response)
            if is_handled:
                return
        if first is not pending:
            # An earlier response is incomplete, so this one stays in the queue.
            pending.response = response
            if response is not None:
                self._queued_bytes += response_size(response)
                if self._outbox.size + self._queued_bytes > self._hub.max_unsent:
                    self._block_backlog()
            return
        queue.popleft()
        outbox = self._outbox
        if response is not None:
            outbox.add(response)
        # The first response was never added to `_queued_bytes`, so only the responses after it are subtracted.
        size_before = outbox.size
        while queue:
            head = queue[0]
            if isinstance(head, Pending):
                if not head.done:
                    break
                if head.response is not None:
                    outbox.add(head.response)
            else:
                outbox.add(head)
            queue.popleft()
        self._queued_bytes -= outbox.size - size_before
        assert self._queued_bytes >= 0, "queued bytes are counted when queued"
        if self._blocked & IN_FLIGHT and len(queue) <= self._hub.max_in_flight_requests // 2:
            self._unblock(IN_FLIGHT)
        if self._is_flush_pending:
            return
        if send_now:
            try:
                self.flush_collected()
            except Exception as error:  # noqa: BLE001  # only this connection fails
                self.fail(error)
        else:
            self._is_flush_pending = True
            self._hub.flush_later(self)

    def _send_directly(self, response: bytes) -> bool:
        """Send the only outstanding response straight to the socket, as a shortcut past the outbox.

        Return False if nothing was done, and the caller must take the general path. Return True if the response was
        sent, if its unsent rest is now in the outbox, or if the connection has failed.
        """
        if self._blocked or self._writing or self._outbox.size:
            return False
        stream, hub = self._stream, self._hub
        try:
            sent = stream.send((response,))
        except BlockingIOError:
            return False
        except OSError as send_error:
            self._tear_down(CloseReason.BROKEN, str(send_error))
            return True
        except Exception as error:  # noqa: BLE001  # only this connection fails
            self.fail(error)
            return True
        self._queue.clear()
        hub.metrics.bytes_out += sent
        self._zone_bytes.total += sent
        self._last_active = hub.now()
        if sent < len(response) or stream.unsent:
            self._outbox.add([memoryview(response)[sent:]])
            self._writing = True
            stream.set_writer(self._on_writable)
            self._report_unsent_memory()
        return True

    def flush_collected(self) -> None:
        """Send the responses that `completed` moved to the outbox. The hub calls this."""
        self._is_flush_pending = False
        self._last_active = self._hub.now()
        self._flush()

    def _flush(self) -> None:
        """Send what the socket accepts now, and register the writer callback for the rest."""
        if self._closed:
            return
        if not self._writing:
            is_all_sent = self._send()
            if is_all_sent:
                if self._queued_bytes or self._reported_unsent_bytes:
                    self._report_unsent_memory()
                return
            self._writing, self._writing_since = True, self._last_active
            self._stream.set_writer(self._on_writable)
        self._report_unsent_memory()

    def has_spare_memory(self, byte_count: int) -> bool:
        """Return whether a response may keep bytes in memory that it could also send from a file."""
        return self._hub.unsent + byte_count <= self._hub.limits.output_memory_bytes // _SPARE_MEMORY_DIVISOR

    def _report_unsent_memory(self) -> None:
        """Report the change in unsent memory to the hub. Queued responses count in full, including their file ranges."""
        outbox = self._outbox
        unsent_bytes = outbox.size - outbox.in_files + self._queued_bytes
        if unsent_bytes != self._reported_unsent_bytes:
            self._hub.count_unsent(unsent_bytes - self._reported_unsent_bytes)
            self._reported_unsent_bytes = unsent_bytes

    def _on_writable(self) -> None:
        try:
            if self._outbox.in_files:
                is_paused = self._pause_if_evicted()
                if is_paused:
                    return
            is_all_sent = self._send()
            if is_all_sent and not self._closed:
                self._writing = False
                self._stream.set_writer(None)
            if self._reported_unsent_bytes:
                self._report_unsent_memory()
        except Exception as error:  # noqa: BLE001  # only this connection fails
            self.fail(error)

    def _pause_if_evicted(self) -> bool:
        """Stop sending if the next records have left the page cache, and return whether sending has stopped.

        The records were cached when the response was built, but a slow client may take long to read it. If the kernel
        has evicted them since, they are loaded again in the background, and `_resume_sending` is called afterwards.
        """
        hub = self._hub
        if hub.reload is None or hub.now() - self._writing_since < _RELOAD_AFTER_S:
            return False
        try:
            is_loading = hub.reload(self._outbox.next_ranges(hub.send_quantum_bytes), self._resume_sending)
        except OSError as error:
            self._tear_down(CloseReason.SEND_FAILED, str(error))
            return True
        if is_loading:
            self._stream.set_writer(None)
        return is_loading

    def _resume_sending(self) -> None:
        if not self._closed:
            self._stream.set_writer(self._on_writable)

    def _send(self) -> bool:
        """Send from the outbox. Return True if everything was sent or the connection has closed."""
        hub = self._hub
        outbox = self._outbox
        size_before = outbox.size
        is_all_sent = True
        if size_before or self._writing:
            try:
                is_all_sent = outbox.send(self._stream, hub.send_quantum_bytes)
            except OSError as error:
                self._tear_down(CloseReason.BROKEN, str(error))
                return True
            except BrokenRangeError as range_error:
                self._tear_down(CloseReason.SEND_FAILED, str(range_error))
                return True
            sent = size_before - outbox.size
            if sent:
                hub.metrics.bytes_out += sent
                self._zone_bytes.total += sent
                if self._writing:
                    self._last_active = hub.now()
        if self._blocked:
            self._resume_or_close_after_send(is_all_sent=is_all_sent)
        return is_all_sent

    def _resume_or_close_after_send(self, *, is_all_sent: bool) -> None:
        """End a BACKLOG pause if enough bytes were sent, and close a DRAINING connection that has sent everything."""
        unsent = self._outbox.size + self._queued_bytes
        if self._blocked & BACKLOG and unsent <= self._hub.max_unsent // 2:
            self._unblock(BACKLOG)
        if self._blocked & DRAINING and is_all_sent and not self._queue and not self._lingering:
            if self._closing_reason[0] in _LINGERING_REASONS:
                self._linger()
            else:
                self._tear_down(*self._closing_reason)

    def drain(self, timeout_s: float, kind: CloseReason, reason: str) -> None:
        """Stop handling frames, and close once all outstanding responses are sent or `timeout_s` has passed."""
        if self._closed or self._blocked & CLOSING:
            return
        deadline = self._hub.now() + timeout_s
        if self._blocked & DRAINING:
            self._drain_deadline = min(self._drain_deadline, deadline)
        else:
            self._drain_deadline = deadline
            self._closing_reason = (kind, reason)
        self._blocked |= DRAINING
        if self._reading:
            self._reading = False
            self._stream.set_reader(None)
        if not self._writing:
            self._flush()

    def _linger(self) -> None:
        """Wait for the client to close the connection after the last response was sent.

        Calling close(2) with unread requests in the socket makes the kernel drop responses in transit. After a failed
        authentication the sending side stays open too, because some clients ignore a response that is followed by EOF.
        """
        self._lingering = True
        self._drain_deadline = min(self._drain_deadline, self._hub.now() + _LINGER_S)
        if self._closing_reason[0] is CloseReason.SHUTDOWN:
            self._stream.shutdown_write()
        self._reading = True
        self._stream.set_reader(self._on_discard)

    def _on_discard(self) -> None:
        """Discard what the client of a lingering connection sends, and close at the end of the stream."""
        try:
            if self._stream.recv_into(self._hub.receive_buffer.whole):
                return
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            pass  # an error is treated like EOF here
        self._tear_down(*self._closing_reason)

    # --- pausing and resuming -------------------------------------------------------------------------------

    def _wait_for_memory(self, size: int) -> None:
        """Pause until the pool grants a buffer of `size` bytes, or permission to read if `size` is 0."""
        if self._blocked & MEMORY:
            return
        self._blocked |= MEMORY
        self._hub.metrics.memory_waits += 1
        self._memory_request = self._pool.wait(size, self._on_memory)

    def _on_memory(self, buffer: PoolBuffer | None) -> None:
        """Resume after `_wait_for_memory`.

        `buffer` is None in two cases: the connection only waited for permission to read, or the system has no memory for
        the buffer that it requested. The size of the request tells them apart.
        """
        request = self._memory_request
        self._memory_request = None
        if buffer is not None:
            inbox = self._inbox
            inbox.begin_large(buffer, inbox.start, inbox.need)
        elif request is not None and request.size:
            self.close(f"no memory for a request of {request.size} bytes", CloseReason.INTERNAL_ERROR)
            return
        self._unblock(MEMORY)

    def _unblock(self, flag: int) -> None:
        """Clear one reason to pause. After the last one, schedule `wake` if bytes are kept or the reader was removed."""
        if self._blocked & flag:
            self._blocked &= ~flag
            if not self._blocked and (self._inbox.end or not self._reading):
                # The inbox may hold complete frames, which must be handled before the next recv. YIELDED keeps the
                # connection from reading until `wake` has done that.
                self._blocked |= YIELDED
                self._hub.wake_later(self)

    def unmute(self) -> None:
        """End the pause for a `Pending` that is still incomplete."""
        if len(self._queue) >= self._hub.max_in_flight_requests:
            self._block_in_flight()
        self._unblock(MUTED)

    def wake(self) -> None:
        """Resume reading and handling frames after a pause."""
        if self.turns.is_contended and self._inbox.holding:
            self._wait_for_turn(self._handle_inbox)
        else:
            self._take_turn(self._handle_inbox)

    def _handle_inbox(self) -> None:
        """Continue after a pause: handle the kept frames, or restart the time limit of a partly received large frame."""
        if self._blocked:
            return
        inbox = self._inbox
        if inbox.large and not inbox.complete:
            self._hub.frame_started[self] = self._hub.now()
        elif inbox.holding:
            self._burst()

    # --- closing --------------------------------------------------------------------------------------------

    def check_time(self, now: float, idle_timeout_s: float) -> None:
        """Close the connection if its idle timeout or drain deadline has passed. The server calls this periodically."""
        if self._blocked & DRAINING:
            if now >= self._drain_deadline:
                self._tear_down(*self._closing_reason)
        elif now - self._last_active > idle_timeout_s and not self._queue:
            self.close(f"idle for {now - self._last_active:.0f} s", CloseReason.IDLE)

    def check_reader(self, now: float) -> None:
        """Close the connection if the client has stopped reading. Called while response memory is exhausted."""
        if (
            self._reported_unsent_bytes
            and now - self._last_active > self._hub.limits.slow_reader_timeout_ms / 1000
        ):
            text = f"{self._reported_unsent_bytes} bytes are unsent while the broker's response memory is exhausted"
            self._tear_down(CloseReason.SLOW_READER, text)

    def check_frame(self, now: float, started: float, contended: Collection[BufferPool]) -> None:
        """Close the connection if the frame that began at `started` arrives too slowly.

        The server calls this periodically. An incomplete frame holds memory, so every frame must arrive within a timeout
        that grows with its size. In the `contended` pools, other connections are waiting for that memory, so after a
        short grace period the frame must also keep up a minimum rate.
        """
        limits = self._hub.limits
        inbox = self._inbox
        if self._blocked:
            self._hub.frame_started[self] = now  # the client is not to blame for time spent paused
            return
        elapsed_s = now - started
        allowed_s = limits.frame_timeout_ms / 1000 + inbox.need / limits.frame_min_bytes_per_s
        text = f"{inbox.end - inbox.start} of {inbox.need} bytes of a request in {elapsed_s:.0f} s"
        if elapsed_s > allowed_s:
            self.close(text, CloseReason.SLOW_FRAME)
        elif self._pool in contended:
            grace_ms = limits.slow_frame_grace_ms if inbox.large else limits.small_frame_grace_ms
            is_too_slow = inbox.end < elapsed_s * limits.frame_min_bytes_per_s
            if elapsed_s > grace_ms / 1000 and is_too_slow:
                self.close(f"{text} while others wait for its memory", CloseReason.SLOW_FRAME)

    def fail(self, error: Exception) -> None:
        """Close the connection after an unexpected exception, because its state may be inconsistent."""
        self._hub.log.log(logging.ERROR, "internal_error", f"serving {self} failed", error=error)
        self._tear_down(CloseReason.INTERNAL_ERROR, f"{type(error).__name__}: {error}")

    def _record_outcome(self, kind: CloseReason) -> None:
        """Count a closed client connection as failed or as served, for the listener's status."""
        outcomes, name = self._hub.outcomes, self.listener.name
        if self._failure is not None:
            outcomes.record_failure(name, *self._failure)
        elif CLOSE_CAUSES[kind].stage is Stage.NONE:
            if self.is_served:
                outcomes.record_served(name, self.opened_at)
        elif self.requests or kind not in _UNFINISHED_LOGIN_REASONS:
            # An unfinished login counts only if the client has sent a request. A silent connection, as in a port scan,
            # says nothing about the listener's health.
            outcomes.record_failure(name, kind)

    def _tear_down(self, kind: CloseReason, reason: str) -> None:
        """Close the socket now, drop unsent responses and release all memory. Idempotent."""
        if self._closed:
            return
        self._closed = True
        self._blocked |= CLOSING
        hub = self._hub
        self._stream.close()
        self._reading = self._writing = False
        if self._memory_request is not None:
            self._memory_request.cancel()
            self._memory_request = None
        self._inbox.clear()
        self._outbox.clear()
        self._queued_bytes = 0
        self._report_unsent_memory()
        for entry in self._queue:
            if isinstance(entry, Pending):
                entry.detach()
        self._queue.clear()
        hub.frame_started.pop(self, None)
        hub.unauthenticated[self.listener.internal].forget(self)
        hub.metrics.closed[kind] += 1
        if not self.listener.internal:
            self._record_outcome(kind)
        hub.log.log(_LOG_LEVELS.get(kind, logging.WARNING), kind, f"closed {self}: {reason}")
        hub.removed(self)
        try:
            hub.handler.connection_lost(self)
        except Exception as error:  # noqa: BLE001  # a handler bug must not affect other connections
            hub.log.log(logging.ERROR, "connection_lost", f"connection_lost failed for {self}", error=error)
        # Both refer to this connection, which would otherwise keep its stream until a garbage collection. No frame can
        # bypass the authentication afterwards, because CLOSING is never cleared.
        self.context = None
        self.http = None


class Hub:
    """The buffers, limits and deferred work that all connections of one server share."""

    __slots__ = (
        "_scheduled",
        "_waking",
        "audit",
        "broker_pool",
        "connections",
        "frame_started",
        "handler",
        "in_burst",
        "limits",
        "log",
        "login_pool",
        "loop",
        "max_frame_bytes",
        "max_in_flight_requests",
        "max_requests_per_burst",
        "max_unsent",
        "metrics",
        "now",
        "on_read",
        "on_write",
        "outcomes",
        "pool",
        "receive_buffer",
        "reload",
        "removed",
        "send_quantum_bytes",
        "turns",
        "unauthenticated",
        "unflushed",
        "unsent",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        handler: RequestHandler,
        limits: Limits,
        metrics: NetMetrics,
        removed: Callable[[Connection], None],
        audit: AuditLog | None = None,
        reload: Reload | None = None,
    ) -> None:
        """Create the shared state. `removed` is called with each connection that has closed."""
        self.loop = loop
        self.now = loop.time
        self.turns = Turns(loop)
        self.handler = handler
        self.limits = limits
        # Copies of the limits that every request needs, which compiled code reads without a lookup.
        self.max_frame_bytes = limits.max_frame_bytes
        self.max_in_flight_requests = limits.max_in_flight_requests
        self.max_requests_per_burst = limits.max_requests_per_burst
        self.send_quantum_bytes = limits.send_quantum_bytes
        self.metrics = metrics
        self.outcomes = ListenerOutcomes()
        self.audit = audit
        self.reload = reload
        self.removed = removed
        self.on_write: TopicUse = _ignore_topic_use
        self.on_read: TopicUse = _ignore_topic_use
        self.log = RateLimitedLog(logging.getLogger("strandline_broker.net"), loop.time)
        # Clients, brokers and unauthenticated connections have separate pools, so that none can exhaust another's memory.
        # The login pool has room for one login frame per slot, and there are two sets of slots (clients and brokers).
        self.pool = BufferPool(limits.request_memory_bytes, limits.request_memory_cache_bytes, loop.call_soon)
        self.broker_pool = BufferPool(limits.broker_memory_bytes, 0, loop.call_soon)
        login_frames_bytes = 2 * limits.max_connections_before_login * LOGIN_FRAME_BYTES
        self.login_pool = BufferPool(
            login_frames_bytes + limits.broker_memory_bytes, 0, loop.call_soon, small_bytes=login_frames_bytes
        )
        # The slots for logins, by whether the listener is internal.
        self.unauthenticated = {
            internal: UnauthenticatedConnections(limits.max_connections_before_login)
            for internal in (False, True)
        }
        self.unsent = 0
        """Memory used by the unsent responses of all connections, in bytes."""
        self.max_unsent = limits.output_backlog_bytes
        """Unsent bytes above which a connection pauses. It is 0 while response memory is exhausted."""
        # A pool reserves part of its memory for kept bytes, and switches to short reads when half of that part is used.
        # The receive buffer must fit into the other half. Otherwise, one full read could fill the pool and pause all of
        # its connections.
        headroom = max(min(limits.request_memory_bytes // 16, login_frames_bytes // 2), 4 * SMALL_FRAME_BYTES)
        self.receive_buffer = ReceiveBuffer(min(limits.receive_buffer_bytes, headroom))
        # The established connections, oldest first. The dict serves as an ordered set.
        self.connections: dict[Connection, None] = {}
        # The loop time at which each connection's incomplete frame began. The server closes slow senders.
        self.frame_started: dict[Connection, float] = {}
        self.in_burst = False
        """Whether any connection is in a burst. The end of that burst calls `flush`, so no call needs to be scheduled."""
        self.unflushed: list[Connection] = []
        """The connections that were passed to `flush_later`."""
        # The connections that were passed to `wake_later`, and whether a call of `_run` is scheduled.
        self._waking: list[Connection] = []
        self._scheduled = False

    @property
    def pools(self) -> tuple[BufferPool, ...]:
        """All pools of request memory."""
        return self.pool, self.broker_pool, self.login_pool

    def count_unsent(self, change: int) -> None:
        """Add `change` bytes to the unsent memory and update the per-connection limit."""
        self.unsent += change
        limits = self.limits
        self.max_unsent = limits.output_backlog_bytes if self.unsent < limits.output_memory_bytes else 0

    def flush_later(self, connection: Connection) -> None:
        """Send the ready responses of `connection` at the end of the burst or in the next loop iteration."""
        self.unflushed.append(connection)
        if not self.in_burst:
            self._schedule()

    def wake_later(self, connection: Connection) -> None:
        """Resume `connection` in a later loop iteration."""
        self._waking.append(connection)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self.loop.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False
        self.flush()
        if self._waking:
            waking = self._waking
            self._waking = []
            for connection in waking:
                connection.wake()

    def flush(self) -> None:
        """Send the responses of all connections passed to `flush_later`."""
        while self.unflushed:
            unflushed = self.unflushed
            self.unflushed = []
            for connection in unflushed:
                try:
                    connection.flush_collected()
                except Exception as error:  # noqa: BLE001  # only this connection fails
                    connection.fail(error)


def describe_bad_length(
    size: int, first_bytes: bytes, max_frame_bytes: int, is_first: bool
) -> tuple[CloseReason, str]:
    """Return the close reason and the log message for a frame whose length prefix `size` is out of range.

    If this is the first frame of the connection (`is_first`), the client may speak another protocol. `first_bytes`,
    which starts with the prefix, is then checked for TLS and HTTP, so that the message can name the real mistake.
    """
    if is_first:
        # The second byte of a TLS record is the major protocol version, which is always 3.
        if first_bytes[0] == _TLS_HANDSHAKE and first_bytes[1] == 3:
            return CloseReason.TLS_ON_PLAIN, (
                "a TLS client on a listener without TLS: check security.protocol and the port of the client"
            )
        if first_bytes[:4] in _HTTP_METHODS:
            return CloseReason.HTTP_ON_PLAIN, "an HTTP client on a Kafka listener"
    if size <= 0:
        return CloseReason.BAD_LENGTH, f"a request of {size} bytes"
    return CloseReason.TOO_LARGE, f"a request of {size} bytes, the limit is {max_frame_bytes}"


def is_tls(first_byte: int) -> bool:
    """Whether a connection that starts with this byte can be TLS (RFC 8446, 5.1: a handshake record)."""
    return first_byte == _TLS_HANDSHAKE
