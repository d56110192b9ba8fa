"""The problem that a user sees for a failed request. The copier also imports the client's errors from here."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from strandline_broker.errors import ErrorCode
from strandline_cli.client.protocol.errors import RequestError as RequestError
from strandline_cli.client.protocol.errors import check as check
from strandline_cli.client.protocol.errors import error_of as error_of
from strandline_cli.mirror.status import Problem, Reason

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


def problem_of(error: RequestError, subject: str = "") -> Problem:
    """Return the problem to report. `subject` names what the request was for."""
    prefix = f"{subject}: " if subject else ""
    is_source = error.side is Side.SOURCE
    if error.code in _LOGIN_FAILED:
        return Problem(
            Reason.ACCESS_DENIED, f"{prefix}the login to the {error.side} failed: {error}; check sasl.*"
        )
    if error.code in _DENIED:
        return Problem(
            Reason.ACCESS_DENIED,
            f"{prefix}the {error.side} denies access: {error}; `strandline mirror plan` lists what is missing",
        )
    if error.code in _TEMPORARY:
        reason = Reason.SOURCE_UNAVAILABLE if is_source else Reason.TARGET_UNAVAILABLE
        return Problem(reason, f"{prefix}the {error.side} is unavailable: {error}")
    reason = Reason.SOURCE_REJECTED if is_source else Reason.TARGET_REJECTED
    return Problem(reason, f"{prefix}the {error.side} rejects the request: {error}")
