"""Holds back the edits in the directory of `strandline dev --manifests` that would delete existing records.

`FolderSync` applies a manifest as soon as it is saved, and an editor can save a half-typed value. A retention of `6` on
the way to `604800000` would delete a topic's records. `strandline dev` cannot prompt while it runs, so the guard *holds
back* such an edit: the edit is not applied, and the user is told to confirm it with `strandline apply`, which prompts.

The check has two steps. A *hazard* is a change of settings that can delete records, such as a shorter retention. It
follows from the manifests alone. The brokers are then asked for the *loss*, the records that the hazard would delete
now. An edit passes if it would delete none.

The guard is used only on a terminal, so scripts are not affected.
"""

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
        """Return the manifests among `planned` that must be held back, with the lines to print about them.

        A manifest is held back if it would delete records, and also if the brokers cannot count the records now.
        """
        # Judge the changes together. If a Topic drops its retention while the Cluster gains the same value as a default,
        # the Topic's edit looks dangerous alone, but the two together change nothing.
        hazards = _deletion_hazards(planner, [change for _, change in planned])
        if not hazards:
            return HeldBack()
        losses = await asyncio.to_thread(count_losses, Target(None, self._data_dir, {}), hazards)
        losses = [loss for loss in losses if not loss.is_harmless]
        lines = [f"warning: {describe_loss(loss)}" for loss in losses]
        keys = set()
        for document, change in planned:
            if _endangers_any(planner, change, losses):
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


def _deletion_hazards(planner: ApplyPlanner, changes: Sequence[ObjectChange]) -> list[Hazard]:
    """Return the ways in which these changes, applied together, could delete records."""
    edits = [change for change in changes if change.outcome is not Applied.UNCHANGED]
    return [hazard for effect in planner.topic_changes(edits) for hazard in deletions_of(effect)]


def _endangers_any(planner: ApplyPlanner, change: ObjectChange, losses: Sequence[Loss]) -> bool:
    """Return whether a change endangers one of the topics that would lose records."""
    topics_at_risk = {loss.hazard.topic for loss in losses}
    return any(hazard.topic in topics_at_risk for hazard in _deletion_hazards(planner, [change]))
