"""A thread renews the Lease while the event loop is busy."""

from __future__ import annotations

import contextlib
import sqlite3
import time
from pathlib import Path

from tests.harness.cluster.lease_holder import Broker, read
from tests.harness.cluster.support import run

from strandline_broker.cluster.lease_keeper import LeaseThread
from strandline_broker.cluster.model import (
    LEASE,
)
from strandline_broker.cluster.sqlite_store import SqliteStore


def _renewed_while_busy(path: Path, still_s: float, limit_s: float) -> int:
    """Block the event loop until no renewal comes for `still_s`; return how many came before."""
    renewals, seen, changed_at = 0, "", time.monotonic()
    deadline = changed_at + limit_s
    with contextlib.closing(sqlite3.connect(path)) as connection:
        while time.monotonic() < min(changed_at + still_s, deadline):
            (renewed,) = connection.execute(
                "SELECT json_extract(body, '$.spec.renewTime') FROM objects WHERE kind=?", (LEASE,)
            ).fetchone()
            if renewed != seen:
                renewals, seen, changed_at = renewals + 1, renewed, time.monotonic()
    assert time.monotonic() < deadline, "a loop that stands still is renewed for ever"
    return renewals - 1


def test_the_lease_of_a_busy_loop_is_renewed_in_a_thread_but_not_for_ever(tmp_path: Path) -> None:
    path = tmp_path / "cluster.db"

    async def open_store() -> SqliteStore:
        return SqliteStore(path)

    async def body() -> None:
        store = await open_store()
        broker = Broker(store, "one", renew_interval_ms=30, lease_duration_ms=200)
        thread = LeaseThread(open_store)
        thread.start(broker.keeper)
        try:
            await broker.keeper.acquire()
            assert _renewed_while_busy(path, still_s=0.5, limit_s=20.0) >= 2
            assert await read(store) != broker.keeper.lease
        finally:
            thread.stop()
            await store.close()

    run(body())
