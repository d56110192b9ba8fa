"""Holds back the edits in the directory of `strandline dev --manifests` that would delete existing records.

An editor saves a half-typed value as readily as a finished one, and `dev` cannot prompt while it runs. The user confirms
such an edit with `strandline apply`, which prompts. The guard is used only on a terminal, so scripts are not affected.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from strandline_cli.client.admin.loss_counts import count_losses
from strandline_cli.client.connection import Target
from strandline_cli.retention_text import describe_loss
from strandline_cli.store.apply_plan import ApplyPlanner
from strandline_cli.store.applying import Planned, label_of
from strandline_cli.store.layout import DEFAULT_DATA_DIR
from strandline_cli.store.object_change import Applied, ObjectChange
from strandline_cli.topic_losses import Hazard, Loss, deletions_of
from strandline_cluster.validation.manifests import ManifestKey


class HeldBack(NamedTuple):
    """The manifests that must not be applied, and the lines that say why and how to confirm them."""

    keys: frozenset[ManifestKey] = frozenset()
    lines: Sequence[str] = ()


class LossGuard:
    """Checks the planned changes of the cluster in `data_dir`, whose manifests are in the directory `manifests`."""

    def __init__(self, data_dir: Path, manifests: Path) -> None:
        self._data_dir = data_dir
        self._manifests = manifests

    async def check(self, planner: ApplyPlanner, planned: Sequence[Planned]) -> HeldBack:
        """Return the changes that delete records, or may do so because the brokers cannot count the records now."""
        # The changes are judged together, because a new default may replace a setting that a Topic gives up.
        hazards = _deletions(planner, [change for _, change in planned])
        if not hazards:
            return HeldBack()
        losses = await asyncio.to_thread(count_losses, Target(None, self._data_dir, {}), hazards)
        losses = [loss for loss in losses if not loss.is_harmless]
        lines = [f"warning: {describe_loss(loss)}" for loss in losses]
        keys = set()
        for document, change in planned:
            if _contributes(planner, change, losses):
                keys.add(document.key)
                lines.append(
                    f"{label_of(document)} is held back; correct {document.file}, or confirm it with: {self._command}"
                )
        return HeldBack(frozenset(keys), lines)

    @property
    def _command(self) -> str:
        """The command that confirms. It applies the whole directory, because a manifest may depend on another."""
        words = ["strandline", "apply", "-f", str(self._manifests)]
        if self._data_dir.resolve() != Path(DEFAULT_DATA_DIR).resolve():
            words += ["--data-dir", str(self._data_dir)]
        return shlex.join(words)


def _deletions(planner: ApplyPlanner, changes: Sequence[ObjectChange]) -> list[Hazard]:
    edits = [change for change in changes if change.outcome is not Applied.UNCHANGED]
    return [hazard for effect in planner.topic_changes(edits) for hazard in deletions_of(effect)]


def _contributes(planner: ApplyPlanner, change: ObjectChange, losses: Sequence[Loss]) -> bool:
    """Return whether a change endangers one of the topics that would lose records."""
    topics_at_risk = {loss.hazard.topic for loss in losses}
    return any(hazard.topic in topics_at_risk for hazard in _deletions(planner, [change]))
