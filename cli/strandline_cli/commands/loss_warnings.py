"""Shows the user which records a command is about to delete, and asks for confirmation.

Deleting a topic is not the only way to lose records. A shorter retention, for example, deletes them too. The commands
that make such changes, including `apply`, `topics alter` and `topics delete`, therefore take two steps first:

1. `preview_changes` or `preview_deletion` finds the *hazards*, which are the ways in which the change can affect a
   topic's existing records. It asks the brokers how many records each hazard affects, and prints each result as a
   warning. Such a result is a `Loss`.
2. `confirm_losses` takes those results and prompts the user, unless no record is affected. A deletion also prompts
   if the topic had clients recently.

All output goes to standard error, so that it does not mix with the command's result.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import click

from strandline_cli.client.admin.loss_counts import (
    GroupOffsets,
    count_losses,
    read_clients_in_time,
    read_group_offsets,
)
from strandline_cli.client.connection import Target
from strandline_cli.client.positions import Partition
from strandline_cli.client.reset_command import ClusterOptions, current_cluster_options, reset_command
from strandline_cli.commands.client_table import warn_about_recent_clients
from strandline_cli.progress_line import ProgressLine
from strandline_cli.retention_text import describe_loss
from strandline_cli.topic_losses import Cause, Hazard, Loss, TopicChange, hazards_of
from strandline_client.text import is_interactive, note, warn


def _count_and_warn(target: Target, hazards: Sequence[Hazard]) -> list[Loss]:
    """Ask the brokers how many records the hazards affect, print a warning for each loss, and return the losses."""
    progress = ProgressLine()
    if hazards and progress.is_enabled:
        progress.show("counting records")
    losses = count_losses(target, hazards)
    progress.clear()
    for loss in losses:
        warn(describe_loss(loss))
    return losses


def preview_changes(target: Target, changes: Iterable[TopicChange]) -> list[Loss]:
    """Warn about the records that new settings or partition counts affect. Return the losses for `confirm_losses`."""
    return _count_and_warn(target, [hazard for change in changes for hazard in hazards_of(change)])


class DeletionPreview(NamedTuple):
    """What a deletion affects. Group offsets alone cause no prompt, so they are not part of it."""

    losses: Sequence[Loss]
    has_recent_clients: bool

    def confirm(self, question: str, *, yes: bool) -> None:
        """Like `confirm_losses`, but also prompt for an empty topic that has clients."""
        if self.has_recent_clients and not yes and is_interactive():
            click.confirm(question, abort=True, err=True)
        else:
            confirm_losses(self.losses, question, yes=yes)


def preview_deletion(target: Target, names: Sequence[str]) -> DeletionPreview:
    """Warn about the records and group offsets that would be deleted with the named topics, and about their clients."""
    if not names:
        return DeletionPreview((), has_recent_clients=False)
    losses = _count_and_warn(target, [Hazard(name, Cause.DELETION) for name in names])
    _warn_about_group_offsets(read_group_offsets(target, names), current_cluster_options(target))
    clients = read_clients_in_time(target, names)
    used = [name for name in names if warn_about_recent_clients(name, clients.of_topic(name))]
    return DeletionPreview(losses, has_recent_clients=bool(used))


def _reset_commands(group: str, offsets: Mapping[Partition, int], options: ClusterOptions) -> Iterator[str]:
    """Yield the commands that give a group these offsets. Partitions with the same offset share a command."""
    partitions_by_position: dict[tuple[str, int], list[int]] = {}
    for (topic, number), offset in sorted(offsets.items()):
        partitions_by_position.setdefault((topic, offset), []).append(number)
    for (topic, offset), numbers in partitions_by_position.items():
        yield reset_command(group, topic, numbers, offset, options)


def _warn_about_group_offsets(group_offsets: GroupOffsets, options: ClusterOptions) -> None:
    """Print the offsets that are deleted with the topics, and the commands that set these offsets again.

    An undelete normally brings the offsets back. This output is their only copy if older brokers have stored them
    without a topic id.
    """
    for group, offsets in sorted(group_offsets.by_group.items()):
        listed = ", ".join(
            f"{topic}-{number} at {offset}" for (topic, number), offset in sorted(offsets.items())
        )
        warn(f"group {group} loses its offsets, unless the topic is undeleted: {listed}")
    if group_offsets.by_group:
        # The printed commands leave out some of the connection options, so the user is told to add them.
        additions = f", with your {', '.join(options.omitted)}" if options.omitted else ""
        note(f"if the offsets are missing after an undelete, run these commands{additions}:")
        for group, offsets in sorted(group_offsets.by_group.items()):
            for command in _reset_commands(group, offsets, options):
                click.echo(f"  {command}", err=True)
    if not group_offsets.is_complete:
        warn("the offsets of consumer groups are deleted with a topic, and not all of those could be read")


def confirm_losses(losses: Iterable[Loss], question: str, *, yes: bool) -> bool:
    """Ask `question` if records may be affected. Raises Abort if the user declines.

    There is no prompt with `yes`, without a terminal, or if all losses are known to be harmless. Whenever this function
    returns, the command may continue.

    The result is True only if the user has explicitly agreed, with `yes` or at the prompt. `apply` needs that
    distinction, because a shorter retention that was not confirmed first waits for a grace period.
    """
    if yes:
        return True
    if is_interactive() and not all(loss.is_harmless for loss in losses):
        return click.confirm(question, abort=True, err=True)
    return False
