"""Kernels that evict file names and pages, so that readers wait for loads while the other features change the logs."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.excuses import Excuse
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.segments.segment import Segment
from strandline_broker.server import upkeep

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch


_INTERVAL_S = 0.7
_READERS = frozenset(
    {"FetchHandler._read", "ReplicaFetchHandler._read", "PartitionReader.acquire", "ColdReads.run"}
)
"""The functions that must not wait. A compiled function has no frame, so only its `with cold_reads:` block reveals it."""


class ColdPages(Feature):
    """Checks that no fetch or lookup makes its event loop wait for the disk."""

    counts = ("cold reads",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a series of evictions on all machines."""
        if rng.random() < 0.5:
            draft.add_step(rng, "evict-pages", {"times": rng.randint(1, 20), "seed": rng.randrange(1 << 30)})

    def patches(self) -> list[Patch]:
        """Count the loads, and observe the reads that wait. Each sweep closes the idle files, which readers reopen."""
        load, note_access = SimDisk.load, SimDisk._note_cold_access

        def counted_load(disk: SimDisk, path: str, offset: int, length: int) -> None:
            self.journal.count("cold reads")
            load(disk, path, offset, length)

        def checked_access(disk: SimDisk, path: str) -> None:
            note_access(disk, path)
            if disk.cold_on_loop:
                self._check_wait(disk, *disk.cold_on_loop.pop())

        return [
            (SimDisk, "load", counted_load),
            (SimDisk, "_note_cold_access", checked_access),
            (upkeep, "_MIN_FILE_IDLE_S", 0.0),
        ]

    def _check_wait(self, disk: SimDisk, path: str, callers: list[str]) -> None:
        brokers = [node.broker for node in self.world.cluster.nodes if node.disk is disk and node.broker]
        cold_reads = [broker.logs.cold_reads for broker in brokers]
        is_reader = not _READERS.isdisjoint(callers) or any(reads._depth for reads in cold_reads)
        # A broker may rely on a recent load, even if the pages were evicted again.
        was_just_loaded = any(
            path.startswith(loaded) for reads in cold_reads for loaded, _ in reads._outcomes
        )
        if is_reader and was_just_loaded:
            self.journal.excuse(Excuse.PAGE_EVICTED_AGAIN)
        elif is_reader:
            self.journal.violation("event loop waits for a read", f"{path} in {' < '.join(callers[:12])}")

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"evict-pages": self._evict}

    async def _evict(self, details: dict[str, Any]) -> None:
        rng = random.Random(details["seed"])
        for _ in range(details["times"]):
            for node in self.world.cluster.nodes:
                node.disk.evict(rng.choice((rng, None)))
                for log in node.broker.logs if node.broker is not None else ():
                    for segment in log.segments:
                        _age(segment)
            await asyncio.sleep(_INTERVAL_S)


def _age(segment: Segment) -> None:
    """Make the last appends count as old. A run is too short for many readers to fall behind by seconds."""
    segment._append_tick -= 2
    segment.forget_shared_read()
