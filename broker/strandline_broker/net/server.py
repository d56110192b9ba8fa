"""Accepts the connections of all listeners, enforces their timeouts, and closes them gracefully at shutdown.

The broker creates one `Server` with one request handler, and calls `Server.open` for each listener. The network delivers
each accepted socket as a `Stream`. The stream passes these stages, skipping those that do not apply, and then becomes a
`Connection` (see `net.connection`), which reads requests:

1. `_on_accepted` rejects the stream if there are too many client connections, in total or from its address.
2. The stream waits in `_delayed` if clients connect faster than the connection creation rate allows.
3. On a listener with TLS or SASL, it waits in `_queued` until its *login* (TLS handshake and authentication) may begin.
   Only a limited number of logins can be in progress, as `net.limits` explains.
4. It is in `_handshakes` during its TLS handshake.

A stream that fails at any stage is closed by `_reject`.

An established connection has no timer for its timeouts, because resetting a timer would add to the cost of every
request. Periodic checks instead find the connections that are idle, too slow, or overdue for closing.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from strandline_broker.audit import Actor, AuditLog
from strandline_broker.net.connection import Connection, Hub, Listener, Reload, RequestHandler, TopicUse
from strandline_broker.net.limits import Limits, LoginQueue
from strandline_broker.net.metrics import CloseReason, NetMetrics
from strandline_broker.net.tls import (
    LoadedFiles,
    NotTlsError,
    ReloadingContext,
    TlsConfig,
    TlsScratch,
    TlsSource,
    TlsStream,
    is_certificate_failure,
)
from strandline_broker.net.zones import Zones
from strandline_broker.seams.network import Address, ListenSocket, Network, Stream
from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.security.principals import principal_of

logger = logging.getLogger(__name__)

# No periodic check runs more often than this, however short the configured timeouts are.
_MIN_TICK_S = 0.05
# How often the pools free the cached request buffers that they have not needed.
_TRIM_INTERVAL_S = 10.0
_OWN_RACK_CHECK_INTERVAL_S = 5.0


@dataclass(frozen=True, slots=True)
class ListenerConfig:
    """A listener to open. An `internal` listener serves brokers, whose connections are counted separately from clients'.

    `connected` is called for each new connection before the first read, and may require authentication
    (`Connection.require_authentication`).
    """

    name: str
    host: str
    port: int
    internal: bool = False
    tls: TlsConfig | TlsSource | None = None
    connected: Callable[[Connection], None] | None = None


@dataclass(slots=True)
class _OpenListener:
    """A listener that `Server.open` has registered, with what is needed to set up its connections. See `ListenerConfig`."""

    listener: Listener
    tls: TlsSource | None
    connected: Callable[[Connection], None] | None
    socket: ListenSocket | None = None
    """None until the address is bound."""


class _TimedStream(NamedTuple):
    """The listener of a stream that is not a connection yet, and the timer that ends the stream's current stage."""

    listener: Listener
    timer: asyncio.TimerHandle


class Server:
    """Serves one request handler on several listeners, in one event loop. Create it in a running loop."""

    def __init__(
        self,
        network: Network,
        handler: RequestHandler,
        limits: Limits | None = None,
        *,
        metrics: NetMetrics | None = None,
        audit: AuditLog | None = None,
        reload: Reload | None = None,
        zones: Zones | None = None,
    ) -> None:
        self.limits = limits or Limits()
        self.metrics = metrics or NetMetrics()
        self._network = network
        self._zones = zones
        self._loop = asyncio.get_running_loop()
        self._hub = Hub(
            self._loop, handler, self.limits, self.metrics, self._on_connection_closed, audit, reload
        )
        self._on_closed: Callable[[Connection], None] | None = None
        self.turns = self._hub.turns
        self.outcomes = self._hub.outcomes
        self._listeners: dict[str, _OpenListener] = {}
        # Streams that are not connections yet: in their TLS handshake, or delayed by the connection rate limit.
        self._handshakes: dict[TlsStream, _TimedStream] = {}
        self._delayed: dict[Stream, _TimedStream] = {}
        # The loop time from which the connection creation rate allows the next connection.
        self._next_rate_slot_at = 0.0
        # The streams that wait in `_login_queues`. The queues hold only callbacks, so shutdown finds the streams here.
        self._queued: dict[Stream, Listener] = {}
        # One queue for client listeners (False) and one for the inter-broker listener (True). Each waiting stream uses a
        # file descriptor, and none are reserved for the inter-broker queue, so that queue has no capacity.
        self._login_queues = {
            internal: LoginQueue(self._loop, slots, capacity=0 if internal else 2 * slots.limit)
            for internal, slots in self._hub.unauthenticated.items()
        }
        # The buffers that all TLS streams share. They are allocated for the first TLS connection.
        self._scratch: TlsScratch | None = None
        # Open client connections including handshakes, in total and per address.
        self._client_count = 0
        self._address_counts: dict[str, int] = {}
        self._stopping = False
        # Set during shutdown, when the last connection has closed or the grace period is over. `close` waits for it.
        self._all_closed = asyncio.Event()
        self._tickers = self._start_periodic_checks()
        if zones is not None and zones.has_subnets:
            self._tickers.append(
                self._ticker(_OWN_RACK_CHECK_INTERVAL_S, lambda: zones.apply_own_rack(self._hub.connections))
            )

    def observe(
        self, *, on_write: TopicUse, on_read: TopicUse, on_closed: Callable[[Connection], None]
    ) -> None:
        """Report the topics that connections use, and each connection that has closed."""
        self._hub.on_write, self._hub.on_read = on_write, on_read
        self._on_closed = on_closed

    def _start_periodic_checks(self) -> list[Ticker]:
        limits = self.limits
        # Check four times per timeout, so that it is not enforced much too late. Dividing by 4000 also converts to
        # seconds.
        frame_check_s = min(limits.frame_timeout_ms, limits.slow_frame_grace_ms) / 4000
        time_check_s = min(limits.idle_timeout_ms, limits.half_close_timeout_ms) / 4000
        return [
            self._ticker(min(1.0, frame_check_s), self._check_frames),
            self._ticker(min(5.0, time_check_s), self._check_times),
            self._ticker(limits.certificate_check_interval_ms / 1000, self.reload_certificates),
            self._ticker(_TRIM_INTERVAL_S, self._trim),
        ]

    def _ticker(self, interval_s: float, callback: Callable[[], object]) -> Ticker:
        return Ticker(self._loop, max(_MIN_TICK_S, interval_s), callback)

    @property
    def connections(self) -> frozenset[Connection]:
        """The established connections (without those in a TLS handshake)."""
        return frozenset(self._hub.connections)

    def connections_by_age(self) -> Iterable[Connection]:
        """Return a live view of the established connections, oldest first."""
        return self._hub.connections.keys()

    def newest_client_at(self, name: str) -> float:
        """Return the loop time at which the newest successfully admitted client connected to the listener `name`.

        The caller uses this to tell a broken listener from a few misconfigured clients. Both open and closed connections
        count. The result is minus infinity if the listener has never admitted a client.
        """
        newest = self.outcomes.admitted_at.get(name, -math.inf)
        for connection in reversed(self._hub.connections):
            if connection.listener.name == name and connection.is_served:
                return max(newest, connection.opened_at)
        return newest

    async def open(self, config: ListenerConfig) -> Address:
        """Open a listener and return its bound address. Raises OSError (address or certificate files)."""
        if config.name in self._listeners:
            raise ValueError(f"listener {config.name} is open already")
        tls = ReloadingContext(config.tls) if isinstance(config.tls, TlsConfig) else config.tls
        listener = Listener(config.name, config.internal, tls is not None)
        entry = _OpenListener(listener, tls, config.connected)
        self._listeners[config.name] = entry
        self.metrics.open_by_listener[config.name] = 0
        try:
            entry.socket = await self._network.listen(
                config.host,
                config.port,
                lambda stream: self._on_accepted(entry, stream),
                failed=self._accept_failed,
            )
        except BaseException:
            del self._listeners[config.name], self.metrics.open_by_listener[config.name]
            raise
        return entry.socket.host, entry.socket.port

    def address(self, name: str) -> Address:
        """Return the bound address of a listener. Raises KeyError."""
        socket = self._listeners[name].socket
        if socket is None:
            raise KeyError(name)
        return socket.host, socket.port

    # --- admission ------------------------------------------------------------------------------------------

    def _accept_failed(self, error: OSError) -> None:
        self.metrics.accept_errors += 1
        hint = "; raise the limit of open files (ulimit -n)" if error.errno == errno.EMFILE else ""
        self._hub.log.log(logging.ERROR, "accept", f"cannot accept connections: {error}{hint}")

    def _on_accepted(self, entry: _OpenListener, stream: Stream) -> None:
        """Apply the connection limits to a new stream, and count it as open. The inter-broker listener is not limited."""
        listener = entry.listener
        self.metrics.connections_accepted += 1
        if self._stopping:
            self._reject(listener, stream, CloseReason.SHUTDOWN, "the broker is shutting down", counted=False)
            return
        address = stream.peer[0]
        delay_s = 0.0
        if not listener.internal:
            at_address = self._address_counts.get(address, 0)
            if self._client_count >= self.limits.max_connections:
                text = f"reached the limit of {self._client_count} connections (max.connections)"
                self._reject(listener, stream, CloseReason.CONNECTION_LIMIT, text, counted=False)
                return
            if at_address >= self.limits.max_connections_per_address:
                text = f"reached the limit of {at_address} connections from this address (max.connections.per.ip)"
                self._reject(listener, stream, CloseReason.ADDRESS_LIMIT, text, counted=False)
                return
            self._client_count += 1
            self._address_counts[address] = at_address + 1
            delay_s = self._reserve_rate_slot()
        self.metrics.connections_open += 1
        self.metrics.open_by_listener[listener.name] += 1
        if delay_s:
            timer = self._loop.call_later(delay_s, self._end_delay, entry, stream)
            self._delayed[stream] = _TimedStream(listener, timer)
        else:
            self._serve_or_queue_login(entry, stream)

    def _reserve_rate_slot(self) -> float:
        """Return how long a new connection must wait to stay within the connection creation rate.

        At 1,000 connections per second, for example, each connection reserves a start time 1 ms after the previous one.
        """
        now = self._loop.time()
        # Start times may lie up to a second in the past. After a quiet second, that many connections need not wait.
        slot_at = max(now - 1.0, self._next_rate_slot_at)
        self._next_rate_slot_at = slot_at + 1 / self.limits.max_connection_creation_rate
        return max(0.0, slot_at - now)

    def _end_delay(self, entry: _OpenListener, stream: Stream) -> None:
        del self._delayed[stream]
        self._serve_or_queue_login(entry, stream)

    def _serve_or_queue_login(self, entry: _OpenListener, stream: Stream) -> None:
        """Serve a stream at once if its listener has neither TLS nor SASL. Otherwise, queue it for its login."""
        listener = entry.listener
        if entry.tls is None and entry.connected is None:
            self._serve(entry, Connection(self._hub, stream, listener))
            return
        self._queued[stream] = listener
        login_queue = self._login_queues[listener.internal]
        is_admitted = login_queue.admit(stream.peer[0], lambda: self._start_login(entry, stream))
        if not is_admitted:
            del self._queued[stream]
            count = len(self._hub.unauthenticated[listener.internal])
            text = f"too many unauthenticated connections: {count} (max_connections_before_login)"
            self._reject(listener, stream, CloseReason.LOGIN_LIMIT, text)

    def _start_login(self, entry: _OpenListener, stream: Stream) -> None:
        listener = self._queued.pop(stream)
        if entry.tls is None:
            self._serve(entry, Connection(self._hub, stream, listener))
        else:
            self._start_handshake(entry, entry.tls, stream)

    def _serve(self, entry: _OpenListener, connection: Connection) -> None:
        """Register a connection and start reading. The listener's callback may first require authentication."""
        self._hub.connections[connection] = None
        if self._zones is not None:
            self._zones.locate_by_address(connection)
        if entry.connected is not None:
            entry.connected(connection)
        try:
            connection.start()
        except OSError as error:  # the selector is out of memory or watches
            connection.close(str(error), CloseReason.INTERNAL_ERROR)

    def _reject(
        self,
        listener: Listener,
        stream: Stream,
        kind: CloseReason,
        text: str,
        *,
        counted: bool = True,
        detail: str = "",
    ) -> None:
        """Close a stream that never became a connection. `text` is for the log, and `detail` for the status.

        `counted` is whether the stream was already added to the counts of open connections.
        """
        stream.close()
        if counted:
            self._remove_from_counts(listener, stream.peer)
        self.metrics.closed[kind] += 1
        # A TLS connection on which nothing was ever sent, as in a port scan, says nothing about the listener's health.
        is_silent = isinstance(stream, TlsStream) and not stream.has_received
        if not listener.internal and not is_silent:
            self.outcomes.record_failure(listener.name, kind, detail)
        level = logging.DEBUG if kind is CloseReason.SHUTDOWN else logging.WARNING
        host, port = stream.peer
        self._hub.log.log(level, kind, f"rejected {host}:{port} on listener {listener.name}: {text}")

    def _remove_from_counts(self, listener: Listener, peer: Address) -> None:
        if not listener.internal:
            self._client_count -= 1
            address = peer[0]
            self._address_counts[address] -= 1
            if self._address_counts[address] == 0:
                del self._address_counts[address]
        self.metrics.connections_open -= 1
        self.metrics.open_by_listener[listener.name] -= 1

    def _on_connection_closed(self, connection: Connection) -> None:
        """Remove a closed connection from the counts. The connection calls this through the hub."""
        self._hub.connections.pop(connection, None)
        self._remove_from_counts(connection.listener, connection.peer)
        if self._stopping and not self._hub.connections:
            self._all_closed.set()
        if self._on_closed is not None:
            self._on_closed(connection)

    # --- TLS ------------------------------------------------------------------------------------------------

    def _start_handshake(self, entry: _OpenListener, tls: TlsSource, raw: Stream) -> None:
        """Begin the TLS handshake of a stream that has a login slot.

        The handshake ends in one of three callbacks: `on_done` when it succeeds or fails, `on_timeout` when it takes too
        long, or `on_eviction` when it has stalled and a new connection needs its slot.
        """
        listener = entry.listener
        if self._scratch is None:
            self._scratch = TlsScratch()
        try:
            stream = TlsStream(raw, tls.current, self._scratch, self._loop)
        except OSError as error:
            self._reject(listener, raw, CloseReason.INTERNAL_ERROR, f"cannot begin TLS: {error}")
            return
        timeout_ms = self.limits.tls_handshake_timeout_ms
        unauthenticated = self._hub.unauthenticated[listener.internal]

        def start_deadlines() -> None:
            """Start or restart the handshake's timeout and its protection from eviction."""
            if stream in self._handshakes:
                self._handshakes[stream].timer.cancel()
            timer = self._loop.call_later(timeout_ms / 1000, on_timeout)
            self._handshakes[stream] = _TimedStream(listener, timer)
            unauthenticated.add(
                stream, stream.peer[0], self._loop.time(), on_eviction, stream.handshake_idle_s
            )

        def stop_deadlines() -> None:
            self._handshakes.pop(stream).timer.cancel()
            unauthenticated.forget(stream)

        def on_eviction(text: str) -> None:
            stop_deadlines()
            self._reject(listener, stream, CloseReason.LOGIN_LIMIT, text)

        def on_timeout() -> None:
            stop_deadlines()
            self._reject(
                listener, stream, CloseReason.TLS_TIMEOUT, f"no TLS handshake within {timeout_ms} ms"
            )

        def on_done(error: OSError | None) -> None:
            stop_deadlines()
            if error is None:
                self._serve_encrypted(entry, stream)
            elif not isinstance(error, NotTlsError):
                text = tls.handshake_failed(error)
                detail = getattr(error, "reason", None) or ""  # one of OpenSSL's constants
                self._fail_handshake(
                    listener, stream, text, detail, is_authentication=is_certificate_failure(error)
                )
            elif tls.accepts_plain:
                # The client does not use TLS, which this listener allows. Its first byte was only peeked at, so the raw
                # stream still has the whole request.
                self._serve(entry, Connection(self._hub, raw, replace(listener, tls=False)))
            elif stream.is_plain_kafka:
                self._reject(listener, stream, CloseReason.PLAIN_ON_TLS, tls.handshake_failed(error))
            else:
                text = "a client that uses neither TLS nor Kafka's protocol, such as an HTTP probe"
                self._reject(listener, stream, CloseReason.OTHER_ON_TLS, text)

        start_deadlines()
        try:
            stream.handshake_in_turns(on_done, start_deadlines, self.turns, internal=listener.internal)
        except OSError as error:
            on_done(error)

    def _serve_encrypted(self, entry: _OpenListener, stream: TlsStream) -> None:
        """Serve a stream whose handshake has succeeded. The client's certificate, if any, determines the principal."""
        listener = entry.listener
        try:
            principal = principal_of(stream.peer_certificate_bytes, stream.peer_certificate)
        except (ValueError, OSError) as error:
            text = f"cannot read the subject of the client certificate: {error}"
            self._fail_handshake(listener, stream, text, "unreadable subject", is_authentication=True)
            return
        self.metrics.tls_handshakes += 1
        self._serve(entry, Connection(self._hub, stream, listener, principal))

    def _fail_handshake(
        self, listener: Listener, stream: Stream, text: str, detail: str, *, is_authentication: bool
    ) -> None:
        """Reject a stream whose TLS handshake has failed.

        `is_authentication` means that the client's certificate was the cause, which is also recorded in the audit log.
        """
        if is_authentication and self._hub.audit is not None:
            actor = Actor("User:ANONYMOUS", stream.peer, listener.name, None)
            self._hub.audit.record_failed_authentication(actor, "TLS", text)
        self._reject(listener, stream, CloseReason.TLS_FAILED, text, detail=detail)

    def loaded_certificates(self) -> dict[str, LoadedFiles]:
        """Return the certificates that are in use, by listener name."""
        return {
            name: entry.tls.files
            for name, entry in self._listeners.items()
            if isinstance(entry.tls, ReloadingContext)
        }

    def reload_certificates(self) -> None:
        """Reload changed certificate files for new connections. This also runs periodically.

        If the new files are unusable, the error is logged and the current certificate stays in use.
        """
        for name, entry in self._listeners.items():
            if entry.tls is None:
                continue
            try:
                has_reloaded = entry.tls.check()
                if has_reloaded:
                    self.metrics.certificate_reloads += 1
                    self._hub.log.log(
                        logging.INFO, "certificate", f"listener {name} uses a new certificate from now on"
                    )
            except OSError as error:
                self.metrics.certificate_reload_failures += 1
                self._hub.log.log(
                    logging.ERROR,
                    "certificate_failed",
                    f"listener {name} keeps its certificate, the changed files cannot be used: {error}",
                )

    # --- deadlines ------------------------------------------------------------------------------------------

    def _check_frames(self) -> None:
        """Update the memory metrics, and close connections that hold memory because they send or read too slowly."""
        hub = self._hub
        now = self._loop.time()
        self.metrics.request_memory_in_use_bytes = sum(pool.in_use for pool in hub.pools)
        self.metrics.unsent_bytes = hub.unsent
        if hub.frame_started:
            contended = [pool for pool in hub.pools if pool.contended]
            for connection, started in list(hub.frame_started.items()):
                connection.check_frame(now, started, contended)
        is_response_memory_exhausted = hub.max_unsent == 0
        if is_response_memory_exhausted:
            for connection in list(hub.connections):
                connection.check_reader(now)

    def _trim(self) -> None:
        for pool in self._hub.pools:
            pool.trim()

    def _check_times(self) -> None:
        """Close connections that are idle or have passed their drain deadline."""
        now = self._loop.time()
        idle_timeout_s = self.limits.idle_timeout_ms / 1000
        for connection in list(self._hub.connections):
            connection.check_time(now, idle_timeout_s)

    # --- shutdown -------------------------------------------------------------------------------------------

    async def close(self, grace_ms: int = 5_000) -> None:
        """Stop accepting and reading, send outstanding responses for up to `grace_ms`, then close all connections.

        A second call waits until the first has finished.
        """
        if self._stopping:
            await self._all_closed.wait()
            return
        self._stopping = True
        for entry in self._listeners.values():
            if entry.socket is not None:
                entry.socket.close()
        for ticker in self._tickers:
            ticker.stop()
        self._reject_unserved_streams()
        for connection in list(self._hub.connections):
            connection.drain(grace_ms / 1000, CloseReason.SHUTDOWN, "the broker is shutting down")
        # A closing connection can have an earlier deadline than the grace period, and the regular checks have stopped.
        drain_check = Ticker(self._loop, _MIN_TICK_S, self._check_times)
        try:
            if self._hub.connections:
                await wait_for_event(self._all_closed, grace_ms / 1000)
        finally:
            drain_check.stop()
            for connection in list(self._hub.connections):
                connection.close("the broker is shutting down", CloseReason.SHUTDOWN)
            self._all_closed.set()

    def _reject_unserved_streams(self) -> None:
        """Close the streams that have not become connections yet."""
        for stream, (listener, timer) in [*self._handshakes.items(), *self._delayed.items()]:
            timer.cancel()
            self._reject(listener, stream, CloseReason.SHUTDOWN, "the broker is shutting down")
        for queue in self._login_queues.values():
            queue.stop()
        for stream, listener in self._queued.items():
            self._reject(listener, stream, CloseReason.SHUTDOWN, "the broker is shutting down")
        self._queued.clear()
        self._handshakes.clear()
        self._delayed.clear()


class Ticker:
    """Calls `callback` every `interval_s` seconds until `stop`."""

    __slots__ = ("_callback", "_interval_s", "_loop", "_timer")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, interval_s: float, callback: Callable[[], object]
    ) -> None:
        self._loop = loop
        self._interval_s = interval_s
        self._callback = callback
        self._timer: asyncio.TimerHandle | None = loop.call_later(interval_s, self._tick)

    def _tick(self) -> None:
        # Schedule the next tick first, so that the callback can cancel it with `stop`.
        self._timer = self._loop.call_later(self._interval_s, self._tick)
        try:
            self._callback()
        except Exception:  # logged; a periodic check must not end silently
            logger.exception("a periodic check failed and will be retried")

    def stop(self) -> None:
        """Stop calling the callback. Idempotent."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
