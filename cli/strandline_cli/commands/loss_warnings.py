"""The warnings and the prompt of the commands that delete records. All of them go to standard error."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence

import click

from strandline_cli.client.admin.loss_counts import GroupOffsets, count_losses, read_group_offsets
from strandline_cli.client.connection import Target
from strandline_cli.progress_line import ProgressLine
from strandline_cli.text import duration, warn
from strandline_cli.topic_losses import Cause, Hazard, Loss, TopicChange, hazards_of
from strandline_cluster.validation.quantity import size


def _preview(target: Target, hazards: Sequence[Hazard]) -> list[Loss]:
    progress = ProgressLine()
    if hazards and progress.is_enabled:
        progress.show("counting records")
    losses = count_losses(target, hazards)
    progress.clear()
    for loss in losses:
        warn(describe_loss(loss))
    return losses


def preview_changes(target: Target, changes: Iterable[TopicChange]) -> list[Loss]:
    """Print and return the records that changes of settings or partitions affect."""
    return _preview(target, [hazard for change in changes for hazard in hazards_of(change)])


def preview_deletion(target: Target, names: Sequence[str]) -> list[Loss]:
    """Print the records and group offsets that are deleted with topics, and return the former."""
    losses = _preview(target, [Hazard(name, Cause.DELETION) for name in names])
    if names:
        _print_offsets(read_group_offsets(target, names))
    return losses


def _print_offsets(lost: GroupOffsets) -> None:
    for group, offsets in sorted(lost.by_group.items()):
        listed = ", ".join(
            f"{topic}-{number} at {offset}" for (topic, number), offset in sorted(offsets.items())
        )
        warn(f"group {group} loses its offsets, which an undelete does not restore: {listed}")
    if not lost.is_complete:
        warn("consumer groups lose their offsets in a deleted topic, and not all of those could be read")


def confirm_losses(losses: Iterable[Loss], question: str, *, yes: bool) -> None:
    """Prompt on a terminal if records may be affected, unless `yes` is set. Raises Abort."""
    # A script that redirects standard error would wait at an invisible prompt.
    is_interactive = sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()
    if is_interactive and not yes and not all(loss.is_harmless for loss in losses):
        click.confirm(question, abort=True, err=True)


def describe_loss(loss: Loss) -> str:
    """Return the warning for a loss."""
    hazard = loss.hazard
    match hazard.cause:
        case Cause.DELETION:
            effect = f"this deletes {_amount(loss)}"
        case Cause.AGE:
            effect = f"a retention of {duration(hazard.limit)} deletes {_amount(loss)}"
        case Cause.SIZE:
            effect = f"a retention of {size(hazard.limit)} per partition deletes {_amount(loss)}"
        case Cause.COMPACTION:
            effect = f"compaction removes records without a key and older values of a key, so it deletes {_amount(loss)}"
        case Cause.MOVED_KEYS:
            effect = (
                "more partitions move keys of this compacted topic to other partitions, where new values and "
                "tombstones do not replace the old values"
            )
    is_permanent = hazard.cause is not Cause.DELETION and not loss.is_harmless
    return f"topic/{hazard.topic}: {effect}{'; this cannot be undone' if is_permanent else ''}"


def _amount(loss: Loss) -> str:
    if loss.total is None:
        return "an unknown number of records"
    if loss.is_harmless:
        return "no existing record"
    records = f"{loss.total:,} record{'' if loss.total == 1 else 's'}"
    if not loss.affected:
        return f"an unknown part of its {records}"
    if loss.affected >= loss.total:
        return "its only record" if loss.total == 1 else f"all {records}"
    qualifier = "at least " if loss.is_partial else "about " if loss.hazard.cause is Cause.SIZE else ""
    return f"{qualifier}{loss.affected:,} of its {records}"
