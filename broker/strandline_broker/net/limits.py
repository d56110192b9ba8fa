"""The limits that keep clients from exhausting the broker's memory, connections and time.

`Limits` holds all values of the network layer. When a limit is reached, the broker either stops reading from a
connection for a while, or closes it and logs the reason.

The rest of the module enforces one of them, `max_connections_before_login`. A *login* is a connection's TLS handshake
and SASL authentication. Any host that can reach the port can begin logins and never finish them, so only a fixed number
may be in progress. Each of these occupies a *slot* in `UnauthenticatedConnections`. For a new connection, the server
tries these steps in order:

1. If a slot is free, the connection takes it.
2. If another login has stalled, that connection is *evicted* (closed), and the new one takes its slot.
3. The connection waits in the `LoginQueue` until one of the above applies.
4. If the queue is full too, the connection is rejected.

Eviction keeps idle connections from locking real clients out. Evicting only stalled logins lets those in progress finish
when many real clients connect at once.
"""

import asyncio
from collections import Counter, deque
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
    """Requests handled in one burst. The end of the turn (`net.turns`) usually comes first."""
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
        # A pool uses 7/8 of its memory for buffers. One buffer must hold the largest frame and its length prefix.
        needed = capacity_for(self.max_frame_bytes + 4) * 8 // 7 + 8
        if self.request_memory_bytes < needed:
            raise ValueError(
                f"request_memory_bytes must be at least {needed} for max_frame_bytes {self.max_frame_bytes},"
                " or a request of that size could never be read"
            )


EVICTION_GRACE_S: Final = 2.0
"""How long an unauthenticated connection may be idle before a new one can evict it."""
MAX_PROTECTION_S: Final = 6.0
"""After this time, a connection can be evicted even if it is not idle, so that a trickle of bytes cannot keep a slot. The
time starts again when the connection moves from its TLS handshake to SASL."""
# A `LoginQueue` is not notified when a slot becomes free or a login stalls. It checks at this interval, and then admits
# at most this many connections.
_ADMISSION_INTERVAL_S: Final = 0.005
_ADMISSIONS_PER_INTERVAL: Final = 16


class _SlotHolder(NamedTuple):
    """A connection that occupies a slot."""

    address: str
    since: float
    """The loop time at which the connection got its slot."""
    close: Callable[[str], None]
    """Evicts the connection, with a reason for the log."""
    idle_s: Callable[[], float]
    """Returns how long the broker has been waiting for the client."""


class UnauthenticatedConnections:
    """Tracks the connections that occupy the `limit` slots for logins, and evicts stalled ones.

    One address may use at most half of the slots, so that a single host cannot take them all. The server has one
    instance for clients and one for other brokers, so neither can lock out the other. A connection is identified by any
    hashable object, because it is only a stream during its TLS handshake.
    """

    __slots__ = ("_address_counts", "_entries", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        # Ordered from the oldest to the newest, which `make_room` relies on.
        self._entries: dict[object, _SlotHolder] = {}
        self._address_counts: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._entries)

    def is_address_full(self, address: str) -> bool:
        """Return whether an address uses all the slots that it may."""
        return self._address_counts[address] >= max(1, self.limit // 2)

    def make_room(self, address: str, now: float) -> bool:
        """Return whether a new connection from `address` can have a slot, evicting the oldest stalled one if necessary.

        A connection has stalled if it has been idle for `EVICTION_GRACE_S`, or has held its slot for `MAX_PROTECTION_S`.
        The slot is not reserved until the caller calls `add`.
        """
        count = len(self)
        is_address_full = self.is_address_full(address)
        if count < self.limit and not is_address_full:
            return True
        for connection, entry in self._entries.items():
            age_s = now - entry.since
            if age_s < EVICTION_GRACE_S:
                break  # all further entries are younger
            if is_address_full and entry.address != address:
                continue  # only the eviction of one of its own connections makes room for this address
            if age_s >= MAX_PROTECTION_S or entry.idle_s() >= EVICTION_GRACE_S:
                self.forget(connection)
                entry.close(
                    f"stalled as one of {count} unauthenticated connections (max_connections_before_login)"
                )
                return True
        return False

    def add(
        self,
        connection: object,
        address: str,
        now: float,
        close: Callable[[str], None],
        idle_s: Callable[[], float],
    ) -> None:
        """Give a slot to a connection. If it already has one, its age starts again.

        `close` is called with a message for the log if the connection is evicted. `idle_s` returns how long the broker
        has been waiting for the client to send something.
        """
        self.forget(connection)
        self._entries[connection] = _SlotHolder(address, now, close, idle_s)
        self._address_counts[address] += 1

    def forget(self, connection: object) -> None:
        """Stop tracking a connection that has authenticated or closed."""
        entry = self._entries.pop(connection, None)
        if entry is None:
            return
        self._address_counts[entry.address] -= 1
        if self._address_counts[entry.address] == 0:
            del self._address_counts[entry.address]


class LoginQueue:
    """New connections that wait for a slot in `UnauthenticatedConnections`. Nothing is read from them meanwhile.

    The queue holds `capacity` connections, and one address may use half of it. Addresses take turns, so a host with many
    waiting connections does not delay a host with one.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, slots: UnauthenticatedConnections, capacity: int
    ) -> None:
        self._loop = loop
        self._slots = slots
        self._capacity = capacity
        # The `start` callbacks of the waiting connections. The first address has the next turn.
        self._by_address: dict[str, deque[Callable[[], None]]] = {}
        self._count = 0
        self._timer: asyncio.TimerHandle | None = None

    def admit(self, address: str, start: Callable[[], None]) -> bool:
        """Call `start` as soon as the connection can have a slot, which may be before this method returns.

        Return False if the queue has no room. `start` is then never called, and the caller must close the connection.
        """
        # A new connection must not overtake those that are already waiting.
        if self._count == 0:
            has_slot = self._slots.make_room(address, self._loop.time())
            if has_slot:
                start()
                return True
        queued_from_address = len(self._by_address.get(address, ()))
        if self._count >= self._capacity or queued_from_address >= self._capacity // 2:
            return False
        self._by_address.setdefault(address, deque()).append(start)
        self._count += 1
        if self._timer is None:
            self._timer = self._loop.call_later(_ADMISSION_INTERVAL_S, self._admit_waiting)
        return True

    def _admit_waiting(self) -> None:
        """Start some of the waiting connections. This runs periodically until the queue is empty."""
        if self._count:
            self._timer = self._loop.call_later(_ADMISSION_INTERVAL_S, self._admit_waiting)
        else:
            self._timer = None
        for _ in range(_ADMISSIONS_PER_INTERVAL):
            address = self._make_room_for_next_address()
            if address is None:
                break
            waiting = self._by_address.pop(address)
            start = waiting.popleft()
            self._count -= 1
            if waiting:
                self._by_address[address] = waiting  # now last in the rotation
            start()

    def _make_room_for_next_address(self) -> str | None:
        """Return the next address that can get a slot, or None. This may evict a stalled connection."""
        for address in self._by_address:
            has_slot = self._slots.make_room(address, self._loop.time())
            if has_slot:
                return address
            if not self._slots.is_address_full(address):
                break  # there is no slot for any address
        return None

    def stop(self) -> None:
        """Admit none of the waiting connections. The caller closes them."""
        if self._timer is not None:
            self._timer.cancel()
