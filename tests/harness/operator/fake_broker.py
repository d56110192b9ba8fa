"""A fake broker process that renews a Lease like a real broker and serves no requests.

Usage: `fake_broker.py [--fail CODE] broker --set key=value ...`

On SIGUSR1 it shortens its Lease and stops renewing it, like a broker that hangs. SIGSTOP cannot simulate that, because it
may suspend the process while it holds the write lock of the cluster store.
"""

import asyncio
import random
import signal
import sys
import uuid

from strandline_broker.membership.lease_keeper import LeaseKeeper
from strandline_cluster.model import LEASE, BrokerLease, BrokerPhase, Endpoint
from strandline_cluster.stores.sqlite_store import SqliteStore

# A fake broker never rejoins an ISR, so its Lease must not expire because the machine is busy.
LEASE_DURATION_MS = 600_000


def main() -> int:
    if sys.argv[1] == "--fail":
        print("fake broker: listeners: port 99999 does not exist", file=sys.stderr)  # noqa: T201
        return int(sys.argv[2])
    settings = dict(argument.split("=", 1) for argument in sys.argv[1:] if "=" in argument)
    return asyncio.run(serve(settings))


async def renew_until(hang: asyncio.Event, keeper: LeaseKeeper, store: SqliteStore) -> None:
    async with asyncio.TaskGroup() as group:
        renewals = group.create_task(keeper.run())
        await hang.wait()
        renewals.cancel()
    shorten = {"op": "add", "path": "/spec/leaseDurationSeconds", "value": 1}
    await store.patch_if(LEASE, keeper.lease.name, uid=keeper.lease.uid, tests=[], operations=[shorten])


async def serve(settings: dict[str, str]) -> int:
    end, hang = asyncio.Event(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, hang.set)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, end.set)
    store = SqliteStore(settings["store"].removeprefix("sqlite:"))
    host, _, port = settings["advertised_listeners"].partition("://")[2].rpartition(":")
    lease = BrokerLease(
        int(settings["broker_id"]),
        uuid.uuid4().hex[:12],
        7,
        {"PLAINTEXT": Endpoint(host, int(port))},
        http=Endpoint(settings["http_host"], int(settings["http_port"])),
        cluster=settings["cluster_name"],
        lease_duration_ms=LEASE_DURATION_MS,
    )
    keeper = LeaseKeeper(store, lease, on_lost=lambda _: end.set(), rng=random.Random())
    await keeper.acquire()
    task = asyncio.create_task(renew_until(hang, keeper, store))
    await keeper.set_state(BrokerPhase.RUNNING)
    await end.wait()
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await keeper.release()
    await store.close()
    return 0


if __name__ == "__main__":
    sys.exit(main())
