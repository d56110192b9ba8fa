"""Allocates producer ids that are unique within a cluster.

Brokers claim blocks of 1,000 ids from the ClusterState by compare-and-swap. Each broker has one active block, and one in
reserve in case the cluster store is unavailable. The active block is kept only in memory, so a restart discards its
remainder and never reuses an id. The reserve is stored on disk, and is cleared there before it becomes active. A block
whose allocation was interrupted is never used.

Source: KIP-730.
"""

from __future__ import annotations

import asyncio
import logging
import random
from typing import TYPE_CHECKING, Final

import orjson

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.checksums import verified, with_checksum
from strandline_broker.wire.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_cluster.backoff import Backoff
from strandline_cluster.model import CLUSTER_STATE, ClusterState, cluster_state_name
from strandline_cluster.store import ClusterStore, Conflict, NotFound, Unavailable, retry_on_conflict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

BLOCK_SIZE: Final = 1_000
_MAX_ID: Final = MIRRORED_PRODUCER_BIT - 1
_MAX_ATTEMPTS: Final = 32
RESERVE_FILE = "producer-id-reserve.json"


def next_block(state: ClusterState) -> range:
    """Return the ids of the next block. Raises OverflowError if they would reach those of mirrors."""
    first = state.next_producer_id_block * BLOCK_SIZE
    if first + BLOCK_SIZE - 1 > _MAX_ID:
        raise OverflowError("all producer ids have been given out")
    return range(first, first + BLOCK_SIZE)


async def allocate_block(store: ClusterStore, cluster: str, *, rng: random.Random | None = None) -> range:
    """Claim the cluster's next block of producer ids and return it.

    Raises NotFound if the ClusterState is missing, because creating a new one would reuse ids. Raises Unavailable if the
    store is unreachable or too many brokers allocate at once.
    """
    name = cluster_state_name(cluster)

    async def attempt() -> range:
        state = ClusterState.from_object(await store.get(CLUSTER_STATE, name))
        block = next_block(state)
        path, number = "/spec/nextProducerIdBlock", state.next_producer_id_block
        operation = {"op": "replace", "path": path, "value": number + 1}
        await store.patch_if(
            CLUSTER_STATE, name, uid=state.uid, tests=[(path, number)], operations=[operation]
        )
        return block

    backoff = Backoff(rng if rng is not None else random.SystemRandom(), first_s=0.005, cap_s=0.5)
    try:
        return await retry_on_conflict(attempt, attempts=_MAX_ATTEMPTS, backoff=backoff)
    except Conflict as error:
        raise Unavailable("too many brokers are allocating producer ids at once") from error


class ProducerIds:
    """Hands out producer ids; `refill` should run once at start-up."""

    def __init__(
        self,
        store: ClusterStore,
        cluster: str,
        disk: Disk,
        rng: random.Random,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._store = store
        self._cluster = cluster
        self._disk = disk
        self._rng = rng
        self._run_blocking = run_blocking
        self._block = range(0)
        self._reserve = self._load()
        self._lock = asyncio.Lock()
        self._refilling: asyncio.Task[None] | None = None

    async def allocate(self) -> int:
        """Return an unused producer id. Raises KafkaError(COORDINATOR_LOAD_IN_PROGRESS) if none is available."""
        async with self._lock:
            if not self._block:
                await self._next_block()
            producer_id = self._block[0]
            self._block = self._block[1:]
        if not self._reserve and (self._refilling is None or self._refilling.done()):
            self._refilling = asyncio.get_running_loop().create_task(self.refill())
        return producer_id

    async def refill(self) -> None:
        """Try once to claim a reserve block if there is none. After a failure, the next allocation tries again."""
        if self._reserve:
            return
        try:
            block = await allocate_block(self._store, self._cluster, rng=self._rng)
        except (Unavailable, NotFound) as error:
            logger.info("no producer ids in reserve yet: %s", error)
            return
        await self._save(block)
        self._reserve = block

    async def close(self) -> None:
        """Cancel a running refill."""
        if self._refilling is not None:
            self._refilling.cancel()
            await asyncio.gather(self._refilling, return_exceptions=True)

    async def _next_block(self) -> None:
        if self._reserve:
            block, self._reserve = self._reserve, range(0)
            await self._save(range(0))
            self._block = block
            return
        try:
            self._block = await allocate_block(self._store, self._cluster, rng=self._rng)
        except (Unavailable, NotFound) as error:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"no producer ids: {error}") from error

    def _load(self) -> range:
        try:
            saved = orjson.loads(verified(self._disk.read_bytes(RESERVE_FILE)))
            return range(int(saved["first"]), int(saved["end"]))
        except FileNotFoundError:
            return range(0)
        except (ValueError, KeyError, TypeError) as error:
            logger.warning("%s is not readable, its ids are not used: %s", RESERVE_FILE, error)
            return range(0)

    async def _save(self, block: range) -> None:
        data = with_checksum(orjson.dumps({"first": block.start, "end": block.stop}))
        await self._run_blocking(lambda: self._disk.write_atomic(RESERVE_FILE, data))
