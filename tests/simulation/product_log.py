"""Receives the product's log during a run, reports its unexplained exceptions, and adds its lines to a trace.

The log level is the same with and without a trace. Code that asks for the level could otherwise start a timer in only one
of the two runs, and the trace would show another schedule than the one that failed.
"""

import contextlib
import logging
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.simulation.excuses import Excuse
from tests.simulation.journal import Journal
from tests.virtual.sim_disk import PowerLoss


@contextlib.contextmanager
def captured_log(journal: Journal) -> Iterator[None]:
    """Send the log to the journal, and to no other handler.

    pytest's handlers keep their records. A record's arguments would keep the run's coroutines alive beyond
    `no_collections`, and their finalization would then fail an unrelated test.
    """
    root = logging.root
    handlers, level = root.handlers, root.level
    root.handlers = [LoggedErrors(journal)]
    if journal.show is not None:
        root.handlers.insert(0, _TraceLines(journal.show))
    root.setLevel(logging.INFO)
    try:
        yield
    finally:
        root.handlers = handlers
        root.setLevel(level)


class _TraceLines(logging.Handler):
    def __init__(self, show: Callable[[str], None]) -> None:
        super().__init__()
        self._show = show
        self.setFormatter(logging.Formatter("             . %(name)s: %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        self._show(self.format(record))


class LoggedErrors(logging.Handler):
    """Reports an exception in the product's log as a violation, unless the schedule has injected it."""

    def __init__(self, journal: Journal) -> None:
        super().__init__(logging.ERROR)
        self._journal = journal

    def emit(self, record: logging.LogRecord) -> None:
        """See `logging.Handler`."""
        error = record.exc_info[1] if record.exc_info else None
        if error is None or isinstance(error, PowerLoss):  # `PowerLoss` is how a simulated machine stops.
            return
        # A timeout, a lost connection and a missing file are OSErrors too, but the product must handle them.
        if isinstance(error, OSError) and error.errno in self._journal.causes.disk_errnos:
            self._journal.excuse(Excuse.INJECTED_EXCEPTION)
        else:
            self._journal.violation("logged error", f"{record.getMessage()}: {error!r} at {place_of(error)}")


def place_of(error: BaseException) -> str:
    """Return the innermost source locations of an exception."""
    frames = traceback.extract_tb(error.__traceback__)
    return (
        " from ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in reversed(frames[-4:])) or "?"
    )
