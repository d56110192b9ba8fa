"""Has the brokers store a last tail before `strandline dev` stops them (docs/design/backup.md#tails).

Brokers store their new records in the bucket every few seconds, as a *tail*. A tail needs all leaders, so brokers that stop
together cannot take one. The supervisor therefore first sets an annotation on the ClusterState. The writer of the tails
takes one at once, and then removes the annotation. The wait is short, because a failing bucket must not delay the stop.
"""

import asyncio
from collections.abc import Callable
from typing import Final
from uuid import uuid4

from strandline_cli.dev.processes import given_setting
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import ANNOTATION_TAIL_REQUEST, CLUSTER_STATE, ClusterState, cluster_state_name
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.store import ClusterStore, StoreError

WAIT_S: Final = 3.0
NOT_STORED: Final = (
    "warning: the last tail is incomplete, so the bucket may lack the newest records until the next start"
)
_POLL_INTERVAL_S: Final = 0.02
_INTERVAL_SETTINGS: Final = ("tiering_tail_interval_ms", "tiering_restore_point_interval_ms")


def can_take_tail(state: ClusterState | None, assignments: tuple[str, ...]) -> bool:
    """Return whether brokers with these `--config` values take tails, and have begun the point that tails continue."""
    are_tails_on = all(given_setting(assignments, name) != "0" for name in _INTERVAL_SETTINGS)
    return are_tails_on and points_of(state).protects and not suspension_of(state).is_stopped


async def store_last_tail(store: ClusterStore, cluster: str, do_brokers_run: Callable[[], bool]) -> bool:
    """Request a tail, and return whether it is stored within `WAIT_S`, while brokers still run."""
    try:
        async with asyncio.timeout(WAIT_S):
            await annotate_state(store, cluster, ANNOTATION_TAIL_REQUEST, uuid4().hex)
            while do_brokers_run():
                await asyncio.sleep(_POLL_INTERVAL_S)
                state = ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(cluster)))
                if not state.tail_request:
                    return True
    except StoreError, TimeoutError:
        return False
    return False
