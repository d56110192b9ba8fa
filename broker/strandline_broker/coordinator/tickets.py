"""A ticket that lets a coroutine wait for the response of a coordinator's shard."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from strandline_broker.errors import ErrorCode
from strandline_broker.machine import Body


class AwaitedTicket:
    """A `machine.Ticket` whose answer a coroutine waits for."""

    __slots__ = ("_answer", "_refusal")

    def __init__(self, refusal: Callable[[ErrorCode], Body]) -> None:
        """`refusal` makes the body that says an error."""
        self._answer: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._refusal = refusal

    def answer(self, body: Body) -> None:
        """Take the answer; does nothing the second time."""
        if not self._answer.done():
            self._answer.set_result(body)

    def refuse(self, code: ErrorCode) -> None:
        """Take the answer that says `code`."""
        self.answer(self._refusal(code))

    def __await__(self) -> Generator[Any, None, Body]:
        return self._answer.__await__()
