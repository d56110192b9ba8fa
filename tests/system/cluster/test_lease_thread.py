"""A thread renews the Lease while the event loop is busy."""

import contextlib
import sqlite3
import time
from pathlib import Path

from tests.harness.cluster.lease_holder import Broker, read
from tests.harness.cluster.support import run_with_hang_timeout
from tests.real.waiting import wait_for

from strandline_broker.membership.lease_keeper import LeaseThread
from strandline_cluster.model import (
    LEASE,
)
from strandline_cluster.stores.sqlite_store import SqliteStore


def renewals(path: Path) -> int:
    """The test's keeper writes a counter in place of the time, as in `one-7`."""
    with contextlib.closing(sqlite3.connect(path)) as connection:
        query = "SELECT json_extract(body, '$.spec.renewTime') FROM objects WHERE kind=?"
        return int(connection.execute(query, (LEASE,)).fetchone()[0].removeprefix("one-"))


def test_a_thread_renews_the_lease_of_a_busy_loop_but_not_of_a_blocked_one(tmp_path: Path) -> None:
    path = tmp_path / "cluster.db"

    def renewals_have_stopped() -> bool:
        before = renewals(path)
        time.sleep(0.5)
        # The query itself uses CPU time, which allows a renewal or two. A busy loop would get sixteen.
        return renewals(path) - before <= 3

    async def open_store() -> SqliteStore:
        return SqliteStore(path)

    async def body() -> None:
        store = await open_store()
        broker = Broker(store, "one", renew_interval_ms=30, lease_duration_ms=600_000)
        thread = LeaseThread(open_store)
        thread.start(broker.keeper)
        try:
            await broker.keeper.acquire()
            acquired = renewals(path)
            # Polling without a pause keeps the loop busy: it uses CPU time and runs no callback.
            wait_for(lambda: renewals(path) >= acquired + 5, interval_s=0)
            wait_for(renewals_have_stopped)
            assert await read(store) != broker.keeper.lease
        finally:
            thread.stop()
            await store.close()

    run_with_hang_timeout(body())
