"""Lets a long compiled loop hand over the GIL. This module must stay uncompiled.

Only the interpreter checks whether another thread is waiting for the GIL. A compiled loop in a thread therefore stalls
the event loop until it ends, unless it runs some interpreted code.
"""

from collections.abc import Iterable, Iterator


def preemptible[T](items: Iterable[T]) -> Iterator[T]:
    """Yield `items` through the interpreter. Unlike `threads.sharing_gil`, this is cheap enough for the event loop."""
    for item in items:  # noqa: UP028 # `yield from` skips the interpreter's check
        yield item
