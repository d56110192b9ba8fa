"""Three in-process brokers in three racks, for consumers that fetch from followers (KIP-392)."""

import contextlib
from pathlib import Path

from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import Trio, trio

from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR
from strandline_broker.server.broker import Broker

RACKS = ("a", "b", "c")
MIN_ISR_2 = {"min.insync.replicas": "2"}


def in_racks(
    directory: Path, *, wait_max_ms: int = 500, **settings: str
) -> contextlib.AbstractAsyncContextManager[Trio]:
    """Three brokers in separate racks, with the given maximum wait for replica fetches."""
    return trio(
        directory,
        RACKS,
        replica_selector_class=RACK_AWARE_REPLICA_SELECTOR,
        replica_fetch_wait_max_ms=str(wait_max_ms),
        **settings,
    )


async def leader_and_follower(three: Trio) -> tuple[Broker, Broker]:
    """Wait until all replicas are in sync, and return the leader and a follower that is fetching."""
    leader = await three.in_sync(3)
    near = next(broker for broker in three.brokers.values() if broker is not leader)
    await until(
        lambda: (partition := three.partition(near.config.broker_id)) is not None and partition.lag == 0
    )
    return leader, near


async def everywhere(three: Trio, count: int) -> None:
    """Wait until every replica has the given number of records and the leader has seen that."""

    def known() -> bool:
        leader = three.leader()
        partition = three.partition(leader.config.broker_id) if leader is not None else None
        if partition is None or partition.leadership is None:
            return False
        ends = [follower.log_end for follower in partition.leadership.followers.values()]
        return ends == [count] * (len(three.brokers) - 1)

    await until(known)
