"""The exception of the client's requests."""

from typing import Any, Final

from strandline_broker.errors import ErrorCode

_MAX_MESSAGE_CHARACTERS: Final = 500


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
