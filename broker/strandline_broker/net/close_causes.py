"""Decides which closed connections point to a problem of the cluster, and counts them.

Connections close all the time, and most reasons are harmless: the client has disconnected, was idle, or broke the
protocol. Other reasons deserve an administrator's attention. If every TLS handshake on a listener fails, for example,
its certificate is probably wrong.

`CLOSE_CAUSES` classifies every `CloseReason`, and has the text for the cluster's status. A test fails if a reason has no
entry. The network layer records closed client connections in `ListenerOutcomes`, from which `server.listener_watch`
decides whether to report a problem.

Such a problem never makes the cluster's `Ready` condition False, because any host that can reach the port can provoke
most of these failures without authenticating. See docs/design/control-loop.md#status-from-outcomes.
"""

from collections import Counter
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from strandline_broker.net.metrics import CloseReason


class Stage(Enum):
    """At which point a connection has failed. That determines whether other, successful clients disprove the problem."""

    NONE = auto()
    """The connection ended normally, or the client's own behaviour ended it."""
    ADMISSION = auto()
    """The client did not get past the connection limits, TLS or SASL. If the listener admits other clients meanwhile, the
    fault is probably this client's, so it is a problem of the cluster only while the listener admits none."""
    SERVICE = auto()
    """The broker failed while it served an admitted client. That client can reconnect and fail again, so successful new
    connections do not show that the problem is over."""


class CloseCause(NamedTuple):
    """What a reason for closing a connection means for the cluster's status."""

    stage: Stage
    cause: str = ""
    """A clause that describes the failure in the cluster's status."""
    next_step: str = ""
    """A sentence that tells the administrator what to do."""


_NO_FAILURE: Final = CloseCause(Stage.NONE)
"""The entry for a normal end and for a client's own fault. Neither is counted or reported."""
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
    CloseReason.PEER_CLOSED: _NO_FAILURE,
    CloseReason.BROKEN: _NO_FAILURE,
    CloseReason.SHUTDOWN: _NO_FAILURE,
    CloseReason.IDLE: _NO_FAILURE,
    CloseReason.HTTP_ANSWERED: _NO_FAILURE,
    CloseReason.USER_REMOVED: _NO_FAILURE,
    # The client breaks the protocol or a limit. A handler closes a connection for an unsupported version, for an
    # oversized response, and for a rejected batch with acks=0, whose error counts for its partition.
    CloseReason.HANDLER: _NO_FAILURE,
    CloseReason.BAD_LENGTH: _NO_FAILURE,
    CloseReason.TOO_LARGE: _NO_FAILURE,
    CloseReason.MALFORMED: _NO_FAILURE,
    CloseReason.HTTP_ON_PLAIN: _NO_FAILURE,
    CloseReason.OTHER_ON_TLS: _NO_FAILURE,
    CloseReason.SESSION_EXPIRED: _NO_FAILURE,
    CloseReason.SLOW_FRAME: _NO_FAILURE,
    CloseReason.SLOW_READER: _NO_FAILURE,
}


class ListenerReason(NamedTuple):
    """A client listener's name, and a reason for which it closes connections."""

    listener: str
    reason: CloseReason


class ListenerOutcomes:
    """The failed connections of the client listeners, and when each listener last admitted a client."""

    def __init__(self) -> None:
        self.failures: Counter[ListenerReason] = Counter()
        """The number of failed connections since the broker started."""
        self.details: dict[ListenerReason, str] = {}
        """What is known about the last failure, such as OpenSSL's reason. It never contains a client's input."""
        self.admitted_at: dict[str, float] = {}
        """By listener, the loop time at which its newest successfully admitted connection was opened. A connection is
        recorded only when it closes, so `Server.newest_client_at` also looks at the open ones."""

    def record_failure(self, listener: str, reason: CloseReason, detail: str = "") -> None:
        """Count a closed or rejected connection, unless `CLOSE_CAUSES` says that its reason is no failure."""
        if CLOSE_CAUSES[reason].stage is not Stage.NONE:
            key = ListenerReason(listener, reason)
            self.failures[key] += 1
            self.details[key] = detail

    def record_served(self, listener: str, opened_at: float) -> None:
        """Record that a connection, now closed, had been admitted. This shows that the listener worked at `opened_at`."""
        self.admitted_at[listener] = max(opened_at, self.admitted_at.get(listener, opened_at))
