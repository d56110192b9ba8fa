"""Polls an epoll instance directly, which saves translating each event into the objects of the `selectors` module."""

import os
from collections.abc import Callable
from typing import Final

from strandline_broker.seams import system

# Only Linux's `select` module defines these.
EPOLLIN: Final = 1
EPOLLOUT: Final = 4
_EPOLLONESHOT: Final = 1 << 30
_MAX_EVENTS: Final = 512
"""The most events that one poll returns. Further ready descriptors are reported by the next poll."""
_MAX_WAIT_S: Final = 3600.0
"""The longest single wait. A loop without timers has an infinite deadline, but epoll rejects timeouts of over 24 days."""


class Poller:
    """A second handle of a selector's epoll instance. The selector still registers the descriptors."""

    def __init__(self, epoll_fd: int, monotonic: Callable[[], float]) -> None:
        self._epoll = system.epoll.fromfd(os.dup(epoll_fd))
        self._poll: Callable[[float, int], list[tuple[int, int]]] = self._epoll.poll
        self._monotonic = monotonic
        self._waited_s = 0.0

    def wait(self, deadline: float) -> tuple[list[tuple[int, int]], float]:
        """Wait until a descriptor is ready or the clock reaches `deadline`. Return epoll's own events and the time."""
        started_at = self._monotonic()
        if deadline <= started_at:
            return self._poll(0.0, _MAX_EVENTS), started_at
        events = self._poll(min(deadline - started_at, _MAX_WAIT_S), _MAX_EVENTS)
        now = self._monotonic()
        self._waited_s += now - started_at
        return events, now

    def take_waited_s(self) -> float:
        """Return the time spent waiting since the last call."""
        waited_s, self._waited_s = self._waited_s, 0.0
        return waited_s

    def set_paused(self, fd: int, *, is_paused: bool) -> None:
        """Stop or resume the events of a descriptor that is registered only for reading."""
        # epoll reports a hang-up even with an empty mask. With EPOLLONESHOT, it does so only once.
        self._epoll.modify(fd, _EPOLLONESHOT if is_paused else EPOLLIN)

    def close(self) -> None:
        """Release the descriptor."""
        self._epoll.close()
