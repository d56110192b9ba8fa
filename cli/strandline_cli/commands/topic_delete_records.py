"""`strandline topics delete-records`: deletes the oldest records of a topic, up to an offset or a time.

The command plans the deletion (`deletion_plan`), shows the plan on standard error, prompts as `topics delete` does, and
deletes exactly the offsets that it has shown (`record_deletion`).
"""

from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import TYPE_CHECKING

import click

from strandline_cli.client.admin.all_groups import AllGroups
from strandline_cli.client.admin.deletion_plan import DeletionPlan, UnreadOffsets, find_unread, plan_deletion
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.admin.record_deletion import Failure, delete_planned
from strandline_cli.client.admin.topics import count_ranges
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import find_older
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import permitted_topics
from strandline_cli.client.name_arguments import topic_argument
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.client.positions import Partition, PositionType
from strandline_cli.client.reset_command import ClusterOptions, current_cluster_options, quote
from strandline_cli.output import dry_run_option, yes_option
from strandline_client.offsets import name_offsets
from strandline_client.reading.positions import Kind, Position
from strandline_client.text import format_table, is_interactive, note, warn
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


@click.command("delete-records")
@topic_argument
@click.option(
    "--before",
    cls=Option,
    aliases=("--to",),
    required=True,
    type=PositionType(),
    metavar="end|OFFSET|TIME",
    help="The first record to keep; 15m is 15 minutes ago, and end keeps none.",
)
@click.option(
    "-p",
    "--partition",
    "numbers",
    multiple=True,
    type=click.IntRange(0),
    help="Only this partition. Repeatable.  [default: all]",
)
@dry_run_option
@yes_option
@cluster_options
@needs(topic="Delete")
def delete_records(
    topic: str,
    others: Sequence[str],
    before: Position,
    numbers: Sequence[int],
    dry_run: bool,
    yes: bool,
    target: Target,
) -> None:
    """Permanently delete all records before an offset or a time.

    The topic, its settings and the offsets of its groups stay. The command first reports the records that it deletes,
    and prompts on a terminal. Records that arrive after that report are kept.

    Records can be deleted only from the start of a partition. To keep the older records and drop the newer ones, use
    `strandline topics copy`.
    """
    if others:
        raise click.UsageError(
            f"unexpected argument {others[0]}; name one topic, and repeat -p for each partition"
        )
    admin = target.admin()
    protocol = click.get_current_context().with_resource(closing(ProtocolAdmin(target)))
    plan = plan_deletion(admin, protocol, topic, numbers, before)
    if before.kind is Kind.TIME:
        note(f"each partition is kept from its first record at or after {format_time(before.number)}")
        _warn_about_older_records(target, admin, plan, before.number)
    if not plan.new_starts:
        click.echo(f"topic/{topic} has no records to delete before that position")
        return
    _print_plan(plan, count_ranges(target, admin, plan.deleted))
    _warn_about_groups(find_unread(AllGroups(target, admin, protocol), plan))
    if not (dry_run or yes) and is_interactive():
        click.confirm("Delete these records?", abort=True, err=True)
    failures = {} if dry_run else delete_planned(protocol, plan)
    for (_, number), offset in plan.new_starts.items():
        if (topic, number) not in failures:
            click.echo(
                f"{topic}-{number}: records before offset {offset} deleted{' (dry run)' if dry_run else ''}"
            )
    if failures:
        raise click.ClickException(_describe_failures(plan, failures, current_cluster_options(target)))


def _print_plan(plan: DeletionPlan, record_counts: Mapping[Partition, int]) -> None:
    rows = []
    for partition, deleted in plan.deleted.items():
        _, number = partition
        rows.append((str(number), _span(deleted), str(record_counts[partition]), _span(plan.kept[partition])))
    click.echo(format_table(("PARTITION", "DELETED-OFFSETS", "RECORDS", "KEPT-OFFSETS"), rows), err=True)
    total = plural(sum(record_counts.values()), "record")
    warn(
        f"topic/{plan.topic}: this permanently deletes {total}, also from tiered storage; there is no undelete"
    )
    for (topic, number), (start, stop) in plan.unreadable.items():
        lost = (
            f"any lost records before offset {stop}"
            if start is None
            else f"the lost offsets {start}-{stop - 1}"
        )
        warn(f"{topic}-{number}: this gives up {lost}; restoring their objects will not bring them back")
    if plan.settings is None:
        warn(
            "without the permission DescribeConfigs, it is unknown whether the topic is compacted or mirrored"
        )
    elif "compact" in plan.settings.get("cleanup.policy", ""):
        warn("the topic is compacted, so a key without a later record loses its current value")


def _span(offsets: range) -> str:
    return f"{offsets.start}-{offsets.stop - 1}" if offsets else "none"


def _warn_about_groups(unread: UnreadOffsets) -> None:
    for group, count in unread.count_by_group.items():
        warn(f"group {group} loses up to {plural(count, 'record')} that it has not consumed")
    if unread.count_by_group:
        note(
            "a consumer with auto.offset.reset=latest then skips the kept records too; to prevent that, first move its "
            "group with: strandline groups reset"
        )
    for reason in unread.omissions:
        warn(f"other groups may lose records: {reason}")


def _warn_about_older_records(target: Target, admin: AdminClient, plan: DeletionPlan, time_ms: int) -> None:
    """Warn if records from before the time are kept, because they follow a newer record."""
    starts = {partition: offsets.start for partition, offsets in plan.kept.items() if offsets}
    if not starts:
        return
    unchecked = "older records stay if timestamps are out of order, which was not checked"
    if not permitted_topics(admin, [plan.topic], "READ"):
        warn(f"{unchecked} without the permission Read")
        return
    try:
        older = find_older(target, admin, starts, time_ms)
    except click.ClickException as error:
        warn(f"{unchecked}: {error.message}")
        return
    if older:
        warn(f"timestamps are out of order, so older records stay, as in {name_offsets(older)}")


def _describe_failures(
    plan: DeletionPlan, failures: Mapping[Partition, Failure], options: ClusterOptions
) -> str:
    """Return each failure, and commands with exact offsets. Repeating `--before end` would delete newer records too."""
    new_starts = plan.new_starts
    lines = [f"the deletion failed in {len(failures)} of {plural(len(new_starts), 'partition')}"]
    commands = []
    for (topic, number), failure in sorted(failures.items()):
        outcome = "may be deleted" if failure.may_be_deleted else "not deleted"
        lines.append(f"{topic}-{number}: {outcome}: {failure.reason}")
        words = [f"topic/{topic}", "--partition", str(number), "--before", str(new_starts[topic, number])]
        commands.append(
            f"  strandline topics delete-records {' '.join(map(quote, [*words, *options.words]))}"
        )
    additions = f", with your {', '.join(options.omitted)}" if options.omitted else ""
    return "\n  ".join(
        [*lines, f"to finish without deleting newer records, resolve that and run{additions}:", *commands]
    )
