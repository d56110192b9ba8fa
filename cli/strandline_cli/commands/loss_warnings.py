"""The warnings and the prompt of the commands that delete records. All of them go to standard error."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

import click

from strandline_cli.client.admin.loss_counts import GroupOffsets, count_losses, read_group_offsets
from strandline_cli.client.connection import Target
from strandline_cli.client.positions import Partition
from strandline_cli.client.reset_command import ClusterOptions, current_cluster_options, reset_command
from strandline_cli.progress_line import ProgressLine
from strandline_cli.retention_text import describe_loss
from strandline_cli.text import is_interactive, note, warn
from strandline_cli.topic_losses import Cause, Hazard, Loss, TopicChange, hazards_of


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
    """Print the records and group offsets that are deleted with topics, and return the losses of records."""
    losses = _preview(target, [Hazard(name, Cause.DELETION) for name in names])
    if names:
        _print_offsets(read_group_offsets(target, names), current_cluster_options(target))
    return losses


def _reset_commands(group: str, offsets: Mapping[Partition, int], options: ClusterOptions) -> Iterator[str]:
    """Yield the commands that give a group these offsets. Partitions with the same offset share a command."""
    partitions_by_position: dict[tuple[str, int], list[int]] = {}
    for (topic, number), offset in sorted(offsets.items()):
        partitions_by_position.setdefault((topic, offset), []).append(number)
    for (topic, offset), numbers in partitions_by_position.items():
        yield reset_command(group, topic, numbers, offset, options)


def _print_offsets(group_offsets: GroupOffsets, options: ClusterOptions) -> None:
    for group, offsets in sorted(group_offsets.by_group.items()):
        listed = ", ".join(
            f"{topic}-{number} at {offset}" for (topic, number), offset in sorted(offsets.items())
        )
        warn(f"group {group} loses its offsets, which an undelete does not restore: {listed}")
    if group_offsets.by_group:
        additions = f", with your {', '.join(options.omitted)}" if options.omitted else ""
        note(f"keep these commands; after an undelete, run them before the consumers start{additions}:")
        for group, offsets in sorted(group_offsets.by_group.items()):
            for command in _reset_commands(group, offsets, options):
                click.echo(f"  {command}", err=True)
    if not group_offsets.is_complete:
        warn("consumer groups lose their offsets in a deleted topic, and not all of those could be read")


def confirm_losses(losses: Iterable[Loss], question: str, *, yes: bool) -> bool:
    """Prompt on a terminal if records may be affected, unless `yes` is set. Raises Abort.

    Return whether the user has confirmed the change, with `yes` or at the prompt.
    """
    if yes:
        return True
    if is_interactive() and not all(loss.is_harmless for loss in losses):
        return click.confirm(question, abort=True, err=True)
    return False
