"""The metrics of the network layer: connections, traffic, request latency and back-pressure.

The server and its connections update one `NetMetrics` object on the event loop's thread. Many updates happen for every
request, so the values are plain attributes. The monitoring package reads them when Prometheus requests `/metrics`.
"""

from collections import defaultdict
from enum import StrEnum
from typing import Final


class CloseReason(StrEnum):
    """Why a connection was closed or rejected. The values are metric labels, so the set is small and fixed.

    `net.close_causes` decides which of these reasons indicate a problem of the cluster.
    """

    PEER_CLOSED = "peer_closed"  # the client closed the connection
    BROKEN = "broken"  # a socket error, such as a reset or a timeout
    HANDLER = "handler"  # closed by the request handler
    SHUTDOWN = "shutdown"
    IDLE = "idle"
    BAD_LENGTH = "bad_length"  # the length prefix of a request is zero or negative
    TOO_LARGE = "too_large"  # a request exceeds the size limit
    MALFORMED = "malformed"  # a request cannot be decoded
    HANDLER_ERROR = "handler_error"  # the request handler raised an unexpected exception
    INTERNAL_ERROR = "internal_error"  # a bug in this package, or no memory
    SLOW_FRAME = "slow_frame"  # a request began, but its rest arrived too slowly
    SEND_FAILED = "send_failed"  # the file of a response is too short or unreadable
    TLS_ON_PLAIN = "tls_on_plain"  # a TLS client on a listener without TLS
    HTTP_ON_PLAIN = "http_on_plain"  # an HTTP client on a listener that serves no HTTP
    HTTP_ANSWERED = "http_answered"  # an HTTP request for a token was served, which ends its connection
    PLAIN_ON_TLS = "plain_on_tls"  # a client without TLS on a TLS listener
    OTHER_ON_TLS = "other_on_tls"  # neither TLS nor Kafka on a TLS listener, such as an HTTP probe
    TLS_FAILED = "tls_failed"
    TLS_TIMEOUT = "tls_timeout"
    UNAUTHENTICATED = "unauthenticated"  # a request that only authenticated clients may send
    AUTHENTICATION_FAILED = "authentication_failed"
    AUTHENTICATION_TIMEOUT = "authentication_timeout"
    SESSION_EXPIRED = "session_expired"  # the client did not authenticate again before its SASL session ended
    USER_REMOVED = "user_removed"
    CONNECTION_LIMIT = "connection_limit"  # max.connections
    ADDRESS_LIMIT = "address_limit"  # max.connections.per.ip
    LOGIN_LIMIT = "login_limit"  # too many unauthenticated connections
    SLOW_READER = "slow_reader"  # the client stopped reading while the memory for responses was exhausted


class Zone(StrEnum):
    """Where the peer of a connection is, relative to this broker's rack. The values are metric labels."""

    SAME = "same"
    OTHER = "other"
    UNKNOWN = "unknown"


class ByteCounter:
    """A total that several connections share, so that each can add to it without a lookup."""

    __slots__ = ("total",)

    def __init__(self) -> None:
        self.total = 0


# Six steps per power of ten, from 0.1 ms to 10 s: 0.1, 0.15, 0.2, 0.3, 0.5, 0.7, 1, 1.5 ms, and so on.
DURATION_BOUNDS_S: Final[tuple[float, ...]] = (
    *(round(step * 10.0**decade, 6) for decade in range(-4, 1) for step in (1, 1.5, 2, 3, 5, 7)),
    10.0,
)
"""Upper bounds of the `Durations` buckets, in seconds. They are fine enough to show a 50% increase of the p99."""


class Durations:
    """A histogram of request latency."""

    __slots__ = ("counts", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(DURATION_BOUNDS_S) + 1)
        """One count per bucket of `DURATION_BOUNDS_S`, followed by the overflow count."""
        self.total_s = 0.0

    def add(self, seconds: float, requests: int = 1) -> None:
        """Record `requests` requests that took `seconds` each."""
        bucket = 0
        for bound_s in DURATION_BOUNDS_S:  # most requests fall into the first buckets
            if seconds <= bound_s:
                break
            bucket += 1
        self.counts[bucket] += requests
        self.total_s += seconds * requests


class NetMetrics:
    """The metrics of one server. A value is a total since the start, unless its description says "now"."""

    __slots__ = (
        "accept_errors",
        "backlog_pauses",
        "bursts",
        "bytes_in",
        "bytes_out",
        "certificate_reload_failures",
        "certificate_reloads",
        "client_bytes",
        "closed",
        "connections_accepted",
        "connections_open",
        "durations",
        "in_flight_pauses",
        "memory_waits",
        "open_by_listener",
        "replication_bytes",
        "request_memory_in_use_bytes",
        "requests",
        "throttles",
        "tls_handshakes",
        "unsent_bytes",
    )

    def __init__(self) -> None:
        self.connections_accepted = 0
        self.connections_open = 0
        """The connections that are open now, including those that still wait for or perform their TLS handshake."""
        self.open_by_listener: dict[str, int] = {}
        """The connections that are open now, by listener name."""
        self.closed: dict[CloseReason, int] = dict.fromkeys(CloseReason, 0)
        """Connections closed or rejected, by reason."""
        self.accept_errors = 0
        """Failures to accept a connection, for example because the process has no file descriptor left."""
        self.bytes_in = 0
        self.bytes_out = 0
        self.client_bytes: dict[Zone, ByteCounter] = {zone: ByteCounter() for zone in Zone}
        """The bytes in both directions on the listeners for clients."""
        self.replication_bytes: dict[Zone, ByteCounter] = {zone: ByteCounter() for zone in Zone}
        """The same for the inter-broker listener."""
        self.requests = 0
        self.bursts = 0
        """Groups of requests handled together. The ratio requests / bursts shows how much clients pipeline."""
        self.durations: defaultdict[int, Durations] = defaultdict(Durations)
        """Client latency by API key, from the complete request (or `Pending.since`) to the complete response."""
        self.memory_waits = 0
        """How often a connection paused because there was no memory for its requests."""
        self.backlog_pauses = 0
        """How often a connection paused because too many bytes of its responses were unsent."""
        self.in_flight_pauses = 0
        """How often a connection paused because too many of its requests were waiting for their responses."""
        self.throttles = 0
        """How often the request handler paused a connection to throttle its client."""
        self.request_memory_in_use_bytes = 0
        """The memory that incomplete and waiting requests use now. The server refreshes the value every second."""
        self.unsent_bytes = 0
        """The memory that unsent responses use now. The server refreshes the value every second."""
        self.tls_handshakes = 0
        """Successful handshakes. Failed ones are counted in `closed`."""
        self.certificate_reloads = 0
        self.certificate_reload_failures = 0

    def zone_counter(self, zone: Zone, *, internal: bool) -> ByteCounter:
        """Return the counter for a connection from `zone`. `internal` selects the inter-broker listener."""
        return self.replication_bytes[zone] if internal else self.client_bytes[zone]
