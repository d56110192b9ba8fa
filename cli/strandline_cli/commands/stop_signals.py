"""Lets a long command finish its work in order after Ctrl-C, or when Kubernetes stops its pod."""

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


@contextlib.contextmanager
def defer_interrupt() -> Iterator[None]:
    """Raise the KeyboardInterrupt of a Ctrl-C only after the block. A second Ctrl-C raises it at once."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    # A shell's background job ignores SIGINT, and must continue to do so.
    if not is_main_thread or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield
        return
    is_interrupted = False

    def handle(_number: int, _frame: FrameType | None) -> None:
        nonlocal is_interrupted
        is_interrupted = True
        signal.signal(signal.SIGINT, signal.default_int_handler)

    signal.signal(signal.SIGINT, handle)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if is_interrupted:
        raise KeyboardInterrupt
