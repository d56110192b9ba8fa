"""The one exception of the copier's requests, and the problem that a user sees for it."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

from strandline_broker.errors import ErrorCode
from strandline_cli.mirror.status import Problem, Reason

_MAX_MESSAGE_CHARACTERS: Final = 500
_DENIED: Final = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    }
)
_LOGIN_FAILED: Final = (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.UNSUPPORTED_SASL_MECHANISM)
_TEMPORARY: Final = frozenset(
    {
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.UNKNOWN_SERVER_ERROR,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.OFFSET_OUT_OF_RANGE,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.INCONSISTENT_TOPIC_ID,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
    }
)


class Side(StrEnum):
    """One of a mirror's two clusters."""

    SOURCE = "source"
    TARGET = "target"


class RequestError(Exception):
    """A request failed. A failure without a response has the code NETWORK_EXCEPTION."""

    def __init__(self, side: Side, message: str, code: ErrorCode = ErrorCode.NETWORK_EXCEPTION) -> None:
        super().__init__(message[:_MAX_MESSAGE_CHARACTERS])
        self.side = side
        self.code = code

    def problem(self, subject: str = "") -> Problem:
        """Return the problem to report. `subject` names what the request was for."""
        prefix = f"{subject}: " if subject else ""
        is_source = self.side is Side.SOURCE
        if self.code in _LOGIN_FAILED:
            return Problem(
                Reason.ACCESS_DENIED, f"{prefix}the login to the {self.side} failed: {self}; check sasl.*"
            )
        if self.code in _DENIED:
            return Problem(
                Reason.ACCESS_DENIED,
                f"{prefix}the {self.side} denies access: {self}; `strandline mirror plan` lists what is missing",
            )
        if self.code in _TEMPORARY:
            reason = Reason.SOURCE_UNAVAILABLE if is_source else Reason.TARGET_UNAVAILABLE
            return Problem(reason, f"{prefix}the {self.side} is unavailable: {self}")
        reason = Reason.SOURCE_REJECTED if is_source else Reason.TARGET_REJECTED
        return Problem(reason, f"{prefix}the {self.side} rejects the request: {self}")


def error_of(side: Side, row: Any) -> RequestError:
    """Return the exception for a response, or a part of one, that has an error code."""
    code = ErrorCode(row.error_code)
    message = (getattr(row, "error_message", None) or "").rstrip(".")
    if message.startswith("Request Request("):
        message = ""  # Kafka describes the whole request, and not the missing permission
    return RequestError(side, f"{code.name} ({message})" if message else code.name, code)


def check(side: Side, row: Any) -> None:
    """Raise RequestError if a response, or a part of one, has an error code."""
    if row.error_code:
        raise error_of(side, row)
