"""Counters of the network layer. The event loop's thread updates them, and `/metrics` reads them."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from enum import StrEnum
from typing import Final


class CloseReason(StrEnum):
    """Why a connection was closed or rejected. The values are metric labels, so the set is small and fixed."""

    PEER_CLOSED = "peer_closed"
    BROKEN = "broken"  # reset, timed out, ...
    HANDLER = "handler"  # closed by the request handler
    SHUTDOWN = "shutdown"
    IDLE = "idle"
    BAD_LENGTH = "bad_length"
    TOO_LARGE = "too_large"
    MALFORMED = "malformed"
    HANDLER_ERROR = "handler_error"
    INTERNAL_ERROR = "internal_error"  # a bug in this package, or no memory
    SLOW_FRAME = "slow_frame"
    SEND_FAILED = "send_failed"  # the file of a response is too short or unreadable
    TLS_ON_PLAIN = "tls_on_plain"
    HTTP_ON_PLAIN = "http_on_plain"
    HTTP_ANSWERED = "http_answered"  # a request for a token
    PLAIN_ON_TLS = "plain_on_tls"
    TLS_FAILED = "tls_failed"
    TLS_TIMEOUT = "tls_timeout"
    UNAUTHENTICATED = "unauthenticated"  # a request that only authenticated clients may send
    AUTHENTICATION_FAILED = "authentication_failed"
    AUTHENTICATION_TIMEOUT = "authentication_timeout"
    SESSION_EXPIRED = "session_expired"
    USER_REMOVED = "user_removed"
    CONNECTION_LIMIT = "connection_limit"
    ADDRESS_LIMIT = "address_limit"
    LOGIN_LIMIT = "login_limit"  # too many unauthenticated connections
    SLOW_READER = "slow_reader"


DURATION_BOUNDS_S: Final = (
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
        self.counts[bisect_left(DURATION_BOUNDS_S, seconds)] += requests
        self.total_s += seconds * requests


class NetMetrics:
    """Totals since the start, and gauges where the name says `open` or `in_use`."""

    __slots__ = (
        "accept_errors",
        "backlog_pauses",
        "bursts",
        "bytes_in",
        "bytes_out",
        "certificate_reload_failures",
        "certificate_reloads",
        "closed",
        "connections_accepted",
        "connections_open",
        "durations",
        "in_flight_pauses",
        "memory_waits",
        "open_by_listener",
        "request_memory_in_use_bytes",
        "requests",
        "throttles",
        "tls_handshakes",
        "unsent_bytes",
    )

    def __init__(self) -> None:
        self.connections_accepted = 0
        self.connections_open = 0
        self.open_by_listener: dict[str, int] = {}
        self.closed: dict[CloseReason, int] = dict.fromkeys(CloseReason, 0)
        """Connections closed or rejected, by reason."""
        self.accept_errors = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.requests = 0
        self.bursts = 0
        """Groups of requests handled together. The ratio requests / bursts shows how much clients pipeline."""
        self.durations: defaultdict[int, Durations] = defaultdict(Durations)
        """Client latency by API key, from the complete request (or `Pending.since`) to the complete response."""
        self.memory_waits = 0
        self.backlog_pauses = 0
        self.in_flight_pauses = 0
        self.throttles = 0
        self.request_memory_in_use_bytes = 0
        """Refreshed every second."""
        self.unsent_bytes = 0
        """Refreshed every second."""
        self.tls_handshakes = 0
        self.certificate_reloads = 0
        self.certificate_reload_failures = 0
