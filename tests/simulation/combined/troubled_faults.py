"""Runs the topics of `troubled_clients` during the random faults, and restores the bucket of one moment.

The other features check their own topics beside these. Here, a restore to a point must have the ledger's transactions
whole, or stall because of them. No topic has a single replica, because the faults may wipe a volume.
"""

import asyncio
import random
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation.combined.feature import FIRST_STEP_S, Action, Draft, Feature, World
from tests.simulation.combined.points import has_tails
from tests.simulation.combined.restored_cluster import restore_and_read
from tests.simulation.combined.troubled_clients import (
    BACKFILL,
    EAGER,
    LONG_TRANSACTION,
    UNREPLICATED,
    TroubledClients,
)
from tests.simulation.schedule import Step
from tests.virtual.memory_store import DatedCopy
from tests.virtual.seams import EPOCH_MS
from tests.virtual.virtual_run import run_on_virtual_time

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

STEP = "troubles-during-faults"
TROUBLES = (BACKFILL, LONG_TRANSACTION, EAGER, UNREPLICATED)


class TroublesDuringFaults(Feature):
    """Adds the topics to half of the schedules of the mode `tails`, and to some others that take tails."""

    counts = ("ledgers restored during faults",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._clients = TroubledClients(world, prefix="early-")
        self._objects: Mapping[str, bytes] = {}
        self._lost_at_ms = 0
        self._cluster_id = UUID(int=0)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the troubles, except in schedules that restore a backup, which may lack their topics."""
        if (
            has_tails(draft.settings)
            and not draft.rollbacks
            and rng.random() < (0.5 if draft.needs_tails else 0.15)
        ):
            troubles = sorted(rng.sample(TROUBLES, rng.randint(2, len(TROUBLES))))
            details = {"troubles": troubles, "loss_after": round(rng.uniform(5, 25), 3)}
            draft.steps.append(Step(FIRST_STEP_S - 1, STEP, details))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {STEP: self._run}

    async def _run(self, details: dict[str, Any]) -> None:
        cluster = self.world.cluster
        await cluster.accepts_changes.wait()
        await self._clients.create_topics(details["troubles"])
        self._clients.start(details["troubles"])
        await asyncio.sleep(details["loss_after"])
        self._cluster_id = UUID(cluster._state().cluster_id)
        self._objects = dict(self.world.tiers.ledger.bucket.objects)
        self._lost_at_ms = EPOCH_MS + int(cluster.loop.time() * 1000)

    def faults_ended(self) -> None:
        """Stop the clients."""
        self._clients.stop()

    def pending(self) -> Iterator[Finding]:
        """Wait for the end of their transactions."""
        if not self._clients.has_stopped:
            yield "stuck", "a client of the troubled topics has not stopped"

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore the copy of the bucket."""
        findings: list[Finding] = []
        if self._objects:
            run_on_virtual_time(self._check_restore(findings))
        yield from findings

    async def _check_restore(self, findings: list[Finding]) -> None:
        bucket = DatedCopy(self._objects, self._lost_at_ms)
        restored = await restore_and_read(self.world, bucket, self._cluster_id, "Point")
        # `Points` checks when a restore may stall.
        if restored.status["phase"] == "Completed" and restored.status.get("point"):
            self.journal.count("ledgers restored during faults")
            findings += self._clients.check_ledger(restored)
