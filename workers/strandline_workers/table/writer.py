"""The entry point of a Table's writer, which copies a topic into an Iceberg table.

The work is done in *sessions*. A session opens new connections, continues from the checkpoint that is stored in the
table, and ends at the first problem that it cannot handle. This module then reports the problem, waits, and starts the
next session. Recovery from every failure is thus the same as a restart.
"""

import dataclasses
import logging
import random
import threading
from collections.abc import Callable
from contextlib import closing
from typing import Final

from strandline_broker.seams.clock import SystemClock
from strandline_cluster.model.table import TableIdentity, TableSpec, TableStatus
from strandline_cluster.network.backoff import Backoff
from strandline_workers.table.access import Access
from strandline_workers.table.errors import ProblemError, SupersededError
from strandline_workers.table.iceberg_table import IcebergTable
from strandline_workers.table.session import REPORT_INTERVAL_S, Job, Session
from strandline_workers.table.source import Source
from strandline_workers.table.values import ValueDecoder

logger = logging.getLogger(__name__)

FIRST_PAUSE_S: Final = 1.0
"""The pause after a session that ended with a problem. It doubles with each further one, up to `MAX_PAUSE_S`."""
MAX_PAUSE_S: Final = 30.0


def write_table(
    spec: TableSpec,
    identity: TableIdentity,
    access: Access,
    stop: threading.Event,
    report: Callable[[TableStatus], None],
    *,
    once: bool = False,
) -> TableStatus:
    """Write the topic to the table until `stop` is set, and return the last status.

    The call blocks, and its thread must not have a running event loop. `report` is called in that thread after every
    commit and every problem, and otherwise every few seconds. No failure of another system raises an exception: the
    writer reports a problem and tries again. When `stop` is set, it commits the rows that it has read. To apply a
    changed spec, stop the call and make another one.

    With `once`, the call returns when the table has all records up to the topic's current end, or at the first problem.
    """
    return _Writer(spec, identity, access, stop, report, once=once).run()


class _Writer:
    """One call of `write_table`. It keeps the status and the backoff from one session to the next."""

    def __init__(
        self,
        spec: TableSpec,
        identity: TableIdentity,
        access: Access,
        stop: threading.Event,
        report: Callable[[TableStatus], None],
        *,
        once: bool,
    ) -> None:
        self._job = Job(spec, identity, SystemClock(), stop, self._publish, once)
        self._access = access
        self._report = report
        self._status = TableStatus()
        """The last reported status."""
        self._backoff = Backoff(random.SystemRandom(), first_s=FIRST_PAUSE_S, cap_s=MAX_PAUSE_S)

    def run(self) -> TableStatus:
        """Run sessions until the writer is stopped or, with `once`, is finished. Return the last status."""
        while not self._job.stop.is_set():
            try:
                self._run_session()
                break
            except SupersededError:
                logger.info(
                    "%s was changed by another program; continuing from its checkpoint", self._job.spec.table
                )
                self._job.stop.wait(FIRST_PAUSE_S)
            except ProblemError:
                if self._job.is_once:
                    break
                self._pause()
        return self._status

    def _run_session(self) -> None:
        """Run a session with new connections, and report how it ends."""
        job = self._job
        session: Session | None = None
        try:
            with (
                closing(IcebergTable(job.spec, job.identity, self._access)) as table,
                closing(Source(job.spec, self._access, job.clock, table.checkpoint)) as source,
                closing(ValueDecoder(job.spec, self._access.registry_properties)) as decoder,
            ):
                session = Session(job, table, source, decoder, self._status.problem)
                session.run()
        except ProblemError as error:
            if session is not None:
                status = session.status()
            else:
                # The table's counts are the last known ones, and nothing is known about the topic.
                status = dataclasses.replace(self._status, lag=None, open_transactions=())
            self._publish(dataclasses.replace(status, problem=error.problem))
            raise
        self._publish(session.status())

    def _pause(self) -> None:
        """Wait longer after each problem in a row, and keep reporting."""
        clock = self._job.clock
        deadline = clock.monotonic() + self._backoff.next_s()
        while True:
            remaining_s = deadline - clock.monotonic()
            if remaining_s <= 0:
                return
            is_stopped = self._job.stop.wait(min(remaining_s, REPORT_INTERVAL_S))
            if is_stopped:
                return
            self._report(self._status)

    def _publish(self, status: TableStatus) -> None:
        """Report a status, and log what has changed. A status without a problem also resets the pause."""
        previous, self._status = self._status, status
        if status.problem is None:
            self._backoff.reset()
            if previous.problem is not None:
                logger.info("writing %s again", self._job.spec.table)
        else:
            is_new_reason = previous.problem is None or previous.problem.reason != status.problem.reason
            if is_new_reason and not self._job.is_once:
                logger.warning("%s: %s", *status.problem)
        if status.warning is not None and status.warning != previous.warning:
            logger.warning("%s", status.warning)
        for note in status.notes:
            if note not in previous.notes and not self._job.is_once:
                logger.warning("%s: %s", *note)
        self._report(status)
