"""A ticket that lets a coroutine wait for the response of a coordinator's shard."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from strandline_broker.errors import ErrorCode
from strandline_broker.machine import Body


class AwaitedTicket:
    """A `machine.Ticket` that a coroutine can await."""

    __slots__ = ("_answer", "_refusal")

    def __init__(self, refusal: Callable[[ErrorCode], Body]) -> None:
        """`refusal` builds the response for an error code."""
        self._answer: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._refusal = refusal

    def answer(self, body: Body) -> None:
        """Complete the ticket with a response. Later calls have no effect."""
        if not self._answer.done():
            self._answer.set_result(body)

    def refuse(self, code: ErrorCode) -> None:
        """Complete the ticket with the error response for `code`."""
        self.answer(self._refusal(code))

    def __await__(self) -> Generator[Any, None, Body]:
        return self._answer.__await__()
