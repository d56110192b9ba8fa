"""A standalone controller that supervises no processes: `python -m tests.crash.lone_controller STORE_FILE`.

It runs on a shared cluster store until it is killed. Two concurrent controllers must be safe (design invariant 2).
"""

import asyncio
import logging
import sys
import time

from strandline_cli.store.layout import CLUSTER_NAME
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller


async def control(store_file: str) -> None:
    """Run a controller until it is cancelled."""
    store = SqliteStore(store_file)
    try:
        await Controller(
            store,
            CLUSTER_NAME,
            monotonic=time.monotonic,
            now_ms=lambda: time.time_ns() // 1_000_000,
            hooks=Hooks(
                notify=lambda notice: logging.getLogger(__name__).warning(
                    "%s: %s", notice.reason, notice.message
                )
            ),
        ).run()
    finally:
        await store.close()


def main() -> None:
    """Run from the command line."""
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    asyncio.run(control(sys.argv[1]))


if __name__ == "__main__":
    main()
