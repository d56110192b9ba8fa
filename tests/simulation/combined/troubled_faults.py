"""Runs the topics of `troubled_clients` during the random faults, and restores the bucket of one moment.

The other features check their own topics beside these. Here, a restore to a point must have the ledger's transactions
whole, or stall because of them. No topic has a single replica, because the faults may wipe a volume.
"""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import FIRST_STEP_S, Action, Draft, Feature, World
from tests.simulation.combined.lost_cluster import LostCluster
from tests.simulation.combined.points import has_tails
from tests.simulation.combined.troubled_clients import (
    BACKFILL,
    EAGER,
    LONG_TRANSACTION,
    UNREPLICATED,
    TroubledClients,
)
from tests.simulation.schedule import Step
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
        self._loss: LostCluster | None = None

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
        self._loss = LostCluster(self.world, has_tails=True)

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
        if self._loss is not None:
            run_on_virtual_time(self._check_restore(self._loss, findings))
        yield from findings

    async def _check_restore(self, loss: LostCluster, findings: list[Finding]) -> None:
        restored = await loss.restore_to_point(findings)
        if not restored.is_stalled:
            self.journal.count("ledgers restored during faults")
            findings += self._clients.check_ledger(restored, loss.described_topics.values())
