"""Lets a long command finish its work in order after Ctrl-C, or when Kubernetes stops its pod."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Iterator
from types import FrameType
from typing import Final

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


@contextlib.contextmanager
def stop_on_signals(stop: threading.Event) -> Iterator[None]:
    """Set `stop` on SIGINT or SIGTERM while the block runs. A second signal of the same kind ends the process at once."""

    def handle(number: int, _frame: FrameType | None) -> None:
        signal.signal(number, signal.SIG_DFL)
        # A signal handler runs in the main thread, which may be holding the event's lock at this moment. Setting the
        # event here could then deadlock, so another thread sets it.
        threading.Thread(target=stop.set, name="stop").start()

    # Python allows only the main thread to install signal handlers.
    numbers = _STOP_SIGNALS if threading.current_thread() is threading.main_thread() else ()
    previous_handlers = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
