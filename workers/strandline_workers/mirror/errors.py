"""The problem that a user sees for a failed request.

A request of a mirror's copier fails with a `RequestError`, which has a Kafka error code and names the cluster. The
mirror's status shows a `Problem` instead, whose reason tells the user what to do: fix the credentials or ACLs, wait for
an unavailable cluster, or examine a rejected request. `problem_of` makes that translation.
"""

from enum import StrEnum
from typing import Final

from strandline_client.kafka.errors import TEMPORARY_ERRORS, RequestError
from strandline_protocol.errors import ErrorCode
from strandline_workers.mirror.status import Problem, Reason

_DENIED: Final = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    }
)
_LOGIN_FAILED: Final = (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.UNSUPPORTED_SASL_MECHANISM)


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
    if error.code in TEMPORARY_ERRORS:
        reason = Reason.SOURCE_UNAVAILABLE if is_source else Reason.TARGET_UNAVAILABLE
        return Problem(reason, f"{prefix}the {error.side} is unavailable: {error}")
    reason = Reason.SOURCE_REJECTED if is_source else Reason.TARGET_REJECTED
    return Problem(reason, f"{prefix}the {error.side} rejects the request: {error}")
