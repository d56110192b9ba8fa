"""A ticket that lets a coroutine wait for the response of a coordinator's shard."""

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from strandline_broker.machine import Body
from strandline_protocol.errors import ErrorCode


class AwaitedTicket:
    """A `machine.Ticket` that a coroutine can await."""

    __slots__ = ("_error_response", "response")

    def __init__(self, error_response: Callable[[ErrorCode], Body]) -> None:
        """`error_response` builds the response for an error code."""
        self.response: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._error_response = error_response

    def respond(self, body: Body) -> None:
        """Complete the ticket with a response. Later calls have no effect."""
        if not self.response.done():
            self.response.set_result(body)

    def reject(self, code: ErrorCode) -> None:
        """Complete the ticket with the error response for `code`."""
        self.respond(self._error_response(code))

    def __await__(self) -> Generator[Any, None, Body]:
        return self.response.__await__()
