"""All limits of the network layer.

Reaching a limit applies back-pressure or closes a connection with a logged reason.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_broker.net.buffers import SMALL_FRAME_BYTES, capacity_for

# The first four bytes of a TLS hello or an HTTP request exceed this when read as a length. Such clients are therefore
# always rejected, with a message that names their protocol.
MAX_FRAME_BYTES_CEILING = 256 * 1024 * 1024
# Large enough for the authentication messages of every supported mechanism.
LOGIN_FRAME_BYTES = 16 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits of one server. Sizes in bytes, times in milliseconds; the defaults suit a broker of a few GB.

    The equivalent Kafka settings are in parentheses. Raises ValueError for invalid values.
    """

    max_frame_bytes: int = 100 * 1024 * 1024
    """Largest request (socket.request.max.bytes), at most 256 MiB; a longer one closes its connection."""
    max_connections: int = 10_000
    """Open client connections (max.connections). Authenticated brokers on internal listeners are not limited."""
    max_connections_per_address: int = 5_000
    """Open connections per client address (max.connections.per.ip). Internal listeners are not limited."""
    max_connections_before_login: int = 1_000
    """Connections in their TLS handshake or not yet authenticated, counted separately for clients and brokers."""
    max_connection_creation_rate: int = 1_000
    """New client connections per second (max.connection.creation.rate). Additional connections are delayed."""
    max_in_flight_requests: int = 1_000
    """Outstanding requests per connection. At the limit, the connection is paused."""
    max_requests_per_burst: int = 2_000
    """Requests handled in one burst before other connections are served."""
    request_memory_bytes: int = 256 * 1024 * 1024
    """Memory for incomplete and waiting requests (queued.max.request.bytes). At the limit, connections queue for
    memory. One eighth is reserved for small requests, so that large ones cannot block all clients."""
    broker_memory_bytes: int = 64 * 1024 * 1024
    """Separate request memory for other brokers, which clients cannot exhaust."""
    max_broker_frame_bytes: int = 16 * 1024 * 1024
    """Largest inter-broker request. The default fits a fetch of 200,000 partitions."""
    request_memory_cache_bytes: int = 32 * 1024 * 1024
    """Idle buffers kept for reuse. A buffer that is unused for ten to twenty seconds is freed."""
    receive_buffer_bytes: int = 1024 * 1024
    """The one buffer that all connections read into; at least 128 KiB. It shrinks to 256 KiB if request memory is small."""
    output_backlog_bytes: int = 8 * 1024 * 1024
    """Unsent response bytes per connection. Above the limit, the connection is paused until they drop to half."""
    output_memory_bytes: int = 256 * 1024 * 1024
    """Unsent response bytes of all connections, without file ranges. Above it, connections with unsent bytes pause."""
    slow_reader_timeout_ms: int = 10_000
    """While `output_memory_bytes` is exhausted, a client that reads no response for this long is disconnected."""
    send_quantum_bytes: int = 4 * 1024 * 1024
    """Bytes sent to one connection before other connections are served."""
    idle_timeout_ms: int = 600_000
    """A connection without traffic and without a waiting request is closed (connections.max.idle.ms)."""
    frame_timeout_ms: int = 30_000
    """A request must arrive within this time plus its size divided by `frame_min_bytes_per_s`."""
    frame_min_bytes_per_s: int = 64 * 1024
    """While connections wait for memory, a request that arrives more slowly is aborted after its grace period."""
    slow_frame_grace_ms: int = 5_000
    """Grace period of a large request while other connections wait for memory."""
    small_frame_grace_ms: int = 1_000
    """Grace period of a request of up to 64 KiB while other connections wait for memory."""
    tls_handshake_timeout_ms: int = 10_000
    """A TLS handshake must be complete after this time."""
    half_close_timeout_ms: int = 10_000
    """Time to send the remaining responses after a client has closed its sending side."""
    certificate_check_interval_ms: int = 10_000
    """How often certificate files are checked for changes."""

    def __post_init__(self) -> None:
        for name in self.__slots__:
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} must be positive, is {getattr(self, name)}")
        if self.max_frame_bytes > MAX_FRAME_BYTES_CEILING:
            raise ValueError(f"max_frame_bytes must be at most {MAX_FRAME_BYTES_CEILING}")
        if self.receive_buffer_bytes < 2 * SMALL_FRAME_BYTES:
            raise ValueError(f"receive_buffer_bytes must be at least {2 * SMALL_FRAME_BYTES}")
        needed = capacity_for(self.max_frame_bytes + 4) * 8 // 7 + 8
        if self.request_memory_bytes < needed:
            raise ValueError(
                f"request_memory_bytes must be at least {needed} for max_frame_bytes {self.max_frame_bytes},"
                " or a request of that size could never be read"
            )


EVICTION_GRACE_S: Final = 2.0
"""How long an unauthenticated connection is protected from eviction by a new one."""


class _Unauthenticated(NamedTuple):
    address: str
    since: float
    close: Callable[[str], None]


class UnauthenticatedConnections:
    """Limits the connections that are in their TLS handshake or not yet authenticated to `limit`.

    Any host that can reach the port can open such connections, so they get a small share of all connections, and one
    address may use half of that share. At the limit, a new connection evicts the oldest. If the oldest is younger than
    `EVICTION_GRACE_S`, the new connection is rejected instead. A legitimate client authenticates long before it can be
    evicted. Clients and brokers have separate instances, so neither can lock out the other. Any hashable can identify a
    connection.
    """

    __slots__ = ("_waiting", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._waiting: dict[object, _Unauthenticated] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def make_room(self, address: str, now: float) -> bool:
        """Evict a connection if necessary. Return whether a new connection from `address` can be admitted."""
        waiting = self._waiting
        share = max(1, self.limit // 2)
        candidates = (
            [connection for connection, entry in waiting.items() if entry.address == address]
            if len(waiting) >= share
            else []
        )
        if len(candidates) < share:
            if len(waiting) < self.limit:
                return True
            candidates = [next(iter(waiting))]
        oldest = waiting[candidates[0]]
        if now - oldest.since < EVICTION_GRACE_S:
            return False
        self.forget(candidates[0])
        oldest.close(
            f"evicted as the oldest of {len(waiting) + 1} unauthenticated connections (max_connections_before_login)"
        )
        return True

    def add(self, connection: object, address: str, now: float, close: Callable[[str], None]) -> None:
        """Track a connection. If it is evicted, `close` is called with the reason."""
        self._waiting[connection] = _Unauthenticated(address, now, close)

    def forget(self, connection: object) -> None:
        """Stop tracking a connection that has authenticated or closed."""
        self._waiting.pop(connection, None)
