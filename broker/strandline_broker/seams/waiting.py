"""Two ways in which a task lets other tasks run: it waits for an event with a timeout, or it pauses during a long loop."""

import asyncio


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until `event` is set, and return False if the timeout passes first. None waits without a limit.

    The event is not cleared. If it is already set, the caller is not suspended.
    """
    deadline = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
    return await wait_for_event_until(event, deadline)


async def wait_for_event_until(event: asyncio.Event, deadline: float | None) -> bool:
    """Like `wait_for_event`, but with a deadline in the event loop's time."""
    try:
        async with asyncio.timeout_at(deadline):
            await event.wait()
    except TimeoutError:
        return False
    return True


class Pacer:
    """Divides a long loop into steps, and lets other tasks run between the steps.

    A coroutine that never suspends blocks every request on the event loop, but suspending for each item is slow. With a
    pacer, this loop suspends once per 100 partitions:

        pacer = Pacer(100)
        for partition in partitions:
            update(partition)
            await pacer.advance()
    """

    __slots__ = ("_items_in_step", "_items_per_step")

    def __init__(self, items_per_step: int) -> None:
        self._items_per_step = items_per_step
        self._items_in_step = 0

    async def advance(self, item_count: int = 1) -> None:
        """Count items toward the current step, and let other tasks run if that completes the step."""
        self._items_in_step += item_count
        if self._items_in_step >= self._items_per_step:
            self._items_in_step = 0
            await asyncio.sleep(0)
