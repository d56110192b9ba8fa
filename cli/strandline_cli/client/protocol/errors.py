"""The exception of the client's requests."""

from typing import Any, Final

from strandline_broker.errors import ErrorCode

_MAX_MESSAGE_CHARACTERS: Final = 500
TEMPORARY_ERRORS: Final = frozenset(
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
"""The errors after which the same request may succeed, perhaps with newer metadata."""


class RequestError(Exception):
    """A request failed. A failure without a response has the code NETWORK_EXCEPTION."""

    def __init__(self, side: str, message: str, code: ErrorCode = ErrorCode.NETWORK_EXCEPTION) -> None:
        super().__init__(message[:_MAX_MESSAGE_CHARACTERS])
        self.side = side
        """Names the cluster for a caller that uses several, such as `source`."""
        self.code = code


def error_of(side: str, row: Any) -> RequestError:
    """Return the exception for a response, or a part of one, that has an error code."""
    code = ErrorCode(row.error_code)
    message = (getattr(row, "error_message", None) or "").rstrip(".")
    if message.startswith("Request Request("):
        message = ""  # Kafka describes the whole request, and not the missing permission
    return RequestError(side, f"{code.name} ({message})" if message else code.name, code)


def check(side: str, row: Any) -> None:
    """Raise RequestError if a response, or a part of one, has an error code."""
    if row.error_code:
        raise error_of(side, row)
