"""Changes one slice of a large cluster every minute, so that brokers can test their watches (`views.watch_probe`)."""

import asyncio
import logging
from collections.abc import Callable

from strandline_cluster.model import PARTITION_SET
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.views.view import ClusterView
from strandline_cluster.views.watch_probe import ANNOTATION_WATCH_PROBE, PROBE_INTERVAL_S
from strandline_operator.controller.world import is_paused

logger = logging.getLogger(__name__)


async def write_probes(store: ClusterStore, view: ClusterView, now_ms: Callable[[], int]) -> None:
    """Write until cancelled. Only the change matters, and no reader uses the value."""
    while True:
        await view.wait_until(lambda _: view.probed_slice is not None)
        await asyncio.sleep(PROBE_INTERVAL_S)
        slice_, cluster = view.probed_slice, view.cluster
        if slice_ is None or cluster is None or is_paused(cluster.meta):
            continue
        try:
            obj = await store.get(PARTITION_SET, slice_.name)
            await swap_annotation(store, PARTITION_SET, obj, ANNOTATION_WATCH_PROBE, str(now_ms()))
        except StoreError as error:
            logger.info(
                "cannot write the watch probe, without which brokers list all PartitionSets: %s", error
            )
