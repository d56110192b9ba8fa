"""Assigns every reason for closing a connection to the client or to the cluster, and counts the failures (design 4.1).

A closed connection counts as a failure unless this table lists its reason as the client's own, and a test fails for a
reason without an entry. An unauthenticated client can provoke most of the reasons, so none makes `Ready` False.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from strandline_broker.net.metrics import CloseReason


class Stage(Enum):
    """The part of a connection's life that has failed."""

    NONE = auto()
    """The connection ended normally, or the client's own behaviour ended it."""
    ADMISSION = auto()
    """The client was not admitted. That concerns the cluster only while the listener admits no other client."""
    SERVICE = auto()
    """The broker failed to serve a client. Such a client reconnects successfully, so new clients prove nothing."""


class CloseCause(NamedTuple):
    """What a reason for closing a connection means for the cluster's status."""

    stage: Stage
    cause: str = ""
    """A clause for the status."""
    next_step: str = ""
    """A sentence that tells the administrator what to do."""


_CLIENTS_OWN: Final = CloseCause(Stage.NONE)
_REPORT_BUG: Final = "Read the error in the broker's log, and report a bug."
_CHECK_PROTOCOL: Final = "Compare security.protocol of the clients in the broker's log with the listener."
_CHECK_NETWORK: Final = (
    "Check the broker's CPU usage, and the network and proxies between it and the clients."
)

CLOSE_CAUSES: Final[Mapping[CloseReason, CloseCause]] = {
    CloseReason.HANDLER_ERROR: CloseCause(Stage.SERVICE, "a request handler fails", _REPORT_BUG),
    CloseReason.INTERNAL_ERROR: CloseCause(
        Stage.SERVICE,
        "the broker has an internal error or no memory",
        "Read the error in the broker's log; give the broker more memory, or report a bug.",
    ),
    CloseReason.SEND_FAILED: CloseCause(
        Stage.SERVICE, "the records of a response cannot be read", "Check the volume and the broker's log."
    ),
    CloseReason.TLS_ON_PLAIN: CloseCause(
        Stage.ADMISSION, "clients use TLS, but the listener does not", _CHECK_PROTOCOL
    ),
    CloseReason.PLAIN_ON_TLS: CloseCause(
        Stage.ADMISSION, "the listener uses TLS, but clients do not", _CHECK_PROTOCOL
    ),
    CloseReason.UNAUTHENTICATED: CloseCause(
        Stage.ADMISSION, "the listener uses SASL, but clients do not", _CHECK_PROTOCOL
    ),
    CloseReason.TLS_FAILED: CloseCause(
        Stage.ADMISSION,
        "TLS handshakes fail",
        "Check that clients trust the listener's certificate, and that the listener trusts theirs.",
    ),
    CloseReason.TLS_TIMEOUT: CloseCause(Stage.ADMISSION, "TLS handshakes time out", _CHECK_NETWORK),
    CloseReason.AUTHENTICATION_FAILED: CloseCause(
        Stage.ADMISSION,
        "authentication fails",
        "Check the credentials and the mechanism of the clients; the broker's log has each address and reason.",
    ),
    CloseReason.AUTHENTICATION_TIMEOUT: CloseCause(
        Stage.ADMISSION, "authentication times out", _CHECK_NETWORK
    ),
    CloseReason.CONNECTION_LIMIT: CloseCause(
        Stage.ADMISSION,
        "the broker has reached max.connections",
        "Close unused connections, or raise the limit.",
    ),
    CloseReason.ADDRESS_LIMIT: CloseCause(
        Stage.ADMISSION,
        "an address has reached max.connections.per.ip",
        "Close unused connections, or raise the limit if the address in the broker's log belongs to a proxy.",
    ),
    CloseReason.LOGIN_LIMIT: CloseCause(
        Stage.ADMISSION,
        "too many connections wait for their authentication",
        "Block the addresses in the broker's log if they are not your clients; otherwise give the broker more CPU.",
    ),
    # The normal ends of a connection.
    CloseReason.PEER_CLOSED: _CLIENTS_OWN,
    CloseReason.BROKEN: _CLIENTS_OWN,
    CloseReason.SHUTDOWN: _CLIENTS_OWN,
    CloseReason.IDLE: _CLIENTS_OWN,
    CloseReason.HTTP_ANSWERED: _CLIENTS_OWN,
    CloseReason.USER_REMOVED: _CLIENTS_OWN,
    # The client breaks the protocol or a limit. A handler closes a connection for an unsupported version, for an
    # oversized response, and for a rejected batch with acks=0, whose error counts for its partition.
    CloseReason.HANDLER: _CLIENTS_OWN,
    CloseReason.BAD_LENGTH: _CLIENTS_OWN,
    CloseReason.TOO_LARGE: _CLIENTS_OWN,
    CloseReason.MALFORMED: _CLIENTS_OWN,
    CloseReason.HTTP_ON_PLAIN: _CLIENTS_OWN,
    CloseReason.SESSION_EXPIRED: _CLIENTS_OWN,
    CloseReason.SLOW_FRAME: _CLIENTS_OWN,
    CloseReason.SLOW_READER: _CLIENTS_OWN,
}


class ListenerReason(NamedTuple):
    """A client listener's name, and a reason for which it closes connections."""

    listener: str
    reason: CloseReason


class ListenerOutcomes:
    """The failed connections of the client listeners, and when each listener last admitted a client."""

    def __init__(self) -> None:
        self.failures: Counter[ListenerReason] = Counter()
        self.details: dict[ListenerReason, str] = {}
        """What is known about the last failure, such as OpenSSL's reason. It never contains a client's input."""
        self.admitted_at: dict[str, float] = {}
        """By listener, the loop time at which its newest served connection was opened. Only closed connections count."""

    def record_failure(self, listener: str, reason: CloseReason, detail: str = "") -> None:
        """Count a closed or rejected connection, unless its reason is the client's own."""
        if CLOSE_CAUSES[reason].stage is not Stage.NONE:
            key = ListenerReason(listener, reason)
            self.failures[key] += 1
            self.details[key] = detail

    def record_served(self, listener: str, opened_at: float) -> None:
        """Record that a connection was served before it closed."""
        self.admitted_at[listener] = max(opened_at, self.admitted_at.get(listener, opened_at))
