"""Parks commit requests before their decision, while a point or tail is cut (docs/design/backup.md#restore-points)."""

import asyncio


class CommitPause:
    """The pause of one broker. It lapses by itself, so that a failed writer cannot block commits."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lapse: asyncio.TimerHandle | None = None
        self._released = asyncio.Event()
        self._began = 0.0
        self._has_parked_commit = False
        self.last_s = 0.0
        """How long the last pause lasted."""
        self.delaying_s = 0.0
        """The total duration of the pauses in which a commit has waited."""

    def begin(self, limit_s: float) -> None:
        """Park commits until `end` is called, for at most `limit_s`."""
        assert self._lapse is None, "pauses do not overlap"
        self._released.clear()
        self._has_parked_commit = False
        self._began = self._loop.time()
        self._lapse = self._loop.call_later(limit_s, self.end)

    def end(self) -> bool:
        """Let commits continue. Return whether they were parked without a break until now."""
        lapse, self._lapse = self._lapse, None
        if lapse is not None:
            lapse.cancel()
            self.last_s = self._loop.time() - self._began
            if self._has_parked_commit:
                self.delaying_s += self.last_s
        self._released.set()
        return lapse is not None

    async def wait(self) -> None:
        """Return when there is no pause. The caller must decide its commit without yielding to the event loop."""
        while self._lapse is not None:
            self._has_parked_commit = True
            await self._released.wait()
