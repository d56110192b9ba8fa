"""`strandline groups`: lists, describes and deletes consumer groups, and resets their offsets."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from strandline_operator.cli.admin import groups as queries
from strandline_operator.cli.client import (
    Option,
    Target,
    cluster_options,
    explain,
    find_topic,
    names_argument,
    names_of,
    result_of,
)
from strandline_operator.cli.counting import locate
from strandline_operator.cli.denials import needs
from strandline_operator.cli.output import (
    WIDE,
    output_option,
    plural,
    print_object,
    print_table,
    printable,
    warn,
)
from strandline_operator.cli.positions import (
    Partition,
    Position,
    PositionType,
)
from strandline_operator.cli.words import Commands

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


@click.group(cls=Commands, default="list")
def groups() -> None:
    """Show consumer groups and their lag, reset offsets, or delete groups.

    Without a subcommand this lists groups, with the options of `list`: strandline groups -o json.
    """


@groups.command("list")
@names_argument("group")
@output_option
@cluster_options
def list_groups(names: Sequence[str], output: str, target: Target) -> None:
    """List all groups, or the named groups, with their lag."""
    admin = target.admin()
    known = _all_groups(admin)
    for name in names:
        if name not in known:
            raise queries.no_group(name, known)
    chosen = sorted(names or known)
    described = queries.describe_groups(admin, chosen, skip_denied=not names)
    if denied := len(chosen) - len(described):
        warn(
            f"the lag of {plural(denied, 'group')} is omitted, because it needs the permission Describe on the group"
        )
    lags = queries.topic_lags(target, admin, described)
    found: list[dict[str, Any]] = [
        {
            "group": name,
            "type": known[name].type,
            "state": known[name].state,
            "topics": list(lags.get(name, ())),
            "lag": sum(filter(None, lags[name].values())) if name in lags else None,
        }
        for name in chosen
    ]
    items = found[0] if len(names) == 1 else {"items": found}
    if print_object(output, items, (f"group/{name}" for name in chosen)):
        return
    if not found:
        click.echo("no groups; a consumer creates one: strandline consume TOPIC --group NAME", err=True)
        return
    columns = ["GROUP", "STATE", "LAG", "TOPICS"]
    more: dict[str, tuple[str | None, ...]] = {}
    if output == WIDE:
        columns += ["MEMBERS", "COORDINATOR", "TYPE"]
        more = {name: (None, None, known[name].type) for name in chosen}
        for name, group in described.items():
            coordinator = "" if group.coordinator is None else str(group.coordinator)
            more[name] = str(len(group.members)), coordinator, group.type
    rows = [
        (row["group"], row["state"], row["lag"], ",".join(row["topics"]), *more.get(row["group"], ()))
        for row in found
    ]
    print_table(columns, rows)


@groups.command()
@names_argument("group")
@output_option
@cluster_options
def describe(names: Sequence[str], output: str, target: Target) -> None:
    """Show the committed offset, lag and consumer of each partition, for all groups or the named groups."""
    admin = target.admin()
    listed = names or sorted(_all_groups(admin))
    found = [_described(target, admin, name) for name in listed]
    items = found[0] if len(names) == 1 else {"items": found}
    if print_object(output, items, (f"group/{name}" for name in listed)):
        return
    for group in found:
        click.echo(
            f"group {printable(group['group'])}: {group['state']}, {plural(group['members'], 'member')}"
        )
        # Kafka reports a host in Java's notation, as in `/10.0.0.1`.
        rows = [
            {**part, "host": part["host"] and part["host"].removeprefix("/")}.values()
            for part in group["partitions"]
        ]
        if rows:
            print_table(("TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "CLIENT", "HOST"), rows)


def _all_groups(admin: AdminClient) -> dict[str, queries.GroupListing]:
    """Return the listing of each group by name, and warn about brokers that did not list theirs."""
    found, errors = queries.list_groups(admin)
    for error in errors:
        click.echo(f"some groups may be missing: {error}", err=True)
    return found


def _described(target: Target, admin: AdminClient, name: str) -> dict[str, Any]:
    group = queries.find_group(admin, name)
    partitions = [
        {
            "topic": progress.topic,
            "partition": progress.partition,
            "committed": progress.committed,
            "end": progress.end,
            "lag": progress.lag,
            "client": progress.member.client_id if progress.member else None,
            "host": progress.member.host if progress.member else None,
        }
        for progress in queries.partition_lags(target, admin, group)
    ]
    return {
        "group": name,
        "type": group.type,
        "state": group.state,
        "members": len(group.members),
        "partitions": partitions,
    }


@groups.command()
@names_argument("group", required=True)
@click.option(
    "--topic",
    "-t",
    shell_complete=names_of("topics"),
    help="Only this topic.  [default: all that the group has read]",
)
@click.option(
    "--to",
    "position",
    cls=Option,
    aliases=("--to-offset", "--to-datetime", "--by-duration"),
    type=PositionType(),
    metavar="beginning|end|OFFSET|TIME",
    help="New position of the group; 15m is 15 minutes ago.",
)
@click.option("--to-earliest", "position", flag_value="beginning", type=PositionType(), hidden=True)
@click.option("--to-latest", "position", flag_value="end", type=PositionType(), hidden=True)
@click.option("--dry-run", is_flag=True, help="Show what would change, and change nothing.")
@click.option(
    "-y",
    "--yes",
    cls=Option,
    aliases=("--execute",),
    is_flag=True,
    help="Skip the confirmation prompt that is shown on a terminal.",
)
@click.option("--all-topics", is_flag=True, hidden=True)
@cluster_options
@needs(group="Read", topic="Read")
def reset(
    names: Sequence[str],
    topic: str | None,
    position: Position | None,
    dry_run: bool,
    yes: bool,
    all_topics: bool,
    target: Target,
) -> None:
    """Reset the committed offsets of groups. Their consumers must be stopped."""
    if position is None:
        raise click.UsageError(f"--to is required: strandline groups reset {names[0]} --to beginning")
    admin = target.admin()
    prompts = not (yes or dry_run) and sys.stdin.isatty()
    # Validate every group before changing any.
    planned = [(group, *_plan(target, admin, group, topic, position, dry_run=dry_run)) for group in names]
    for group, before, after in planned:
        if prompts:
            _print_moves(before, after, "WOULD BE")
            click.confirm(f"Move group {printable(group)}?", abort=True)
        if not dry_run:
            _commit_offsets(admin, group, after)
        if not prompts:
            _print_moves(before, after, "WOULD BE" if dry_run else "NOW")


def _plan(
    target: Target, admin: AdminClient, group: str, topic: str | None, position: Position, *, dry_run: bool
) -> tuple[dict[Partition, int], dict[Partition, int]]:
    """Return a group's current offsets and its offsets after the reset. Raises ClickException."""
    description = queries.find_group(admin, group)
    if description.members and not dry_run:
        clients = ", ".join(sorted({printable(member.client_id) for member in description.members})[:5])
        raise click.ClickException(
            f"group {group} has {plural(len(description.members), 'member')} ({clients}); stop them first, "
            "or preview with --dry-run"
        )
    before = queries.committed_offsets(admin, [group])[group]
    partitions = (
        [(topic, partition.id) for partition in find_topic(admin, topic).partitions]
        if topic
        else sorted(before)
    )
    after = locate(target, admin, partitions, position)
    if not after:
        raise click.ClickException(f"group {group} has read no topic that exists; name one with --topic")
    return before, after


def _commit_offsets(admin: AdminClient, group: str, after: dict[Partition, int]) -> None:
    from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition

    moved = [TopicPartition(*topic_partition, offset) for topic_partition, offset in after.items()]
    futures = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, moved)])
    for partition in result_of(futures[group]).topic_partitions:
        if partition.error:
            raise click.ClickException(f"{partition.topic}-{partition.partition}: {explain(partition.error)}")


def _print_moves(before: dict[Partition, int], after: dict[Partition, int], column: str) -> None:
    rows = [
        (topic_partition[0], str(topic_partition[1]), str(before.get(topic_partition, "-")), str(offset))
        for topic_partition, offset in sorted(after.items())
    ]
    print_table(("TOPIC", "PARTITION", "BEFORE", column), rows)


@groups.command()
@names_argument("group", required=True)
@cluster_options
@needs(group="Delete")
def delete(names: Sequence[str], target: Target) -> None:
    """Delete groups and their committed offsets. Their consumers must be stopped."""
    admin = target.admin()
    for name in names:
        if queries.find_group(admin, name).members:
            raise click.ClickException(
                f"group {name} is not empty; stop its consumers first. No group was deleted"
            )
    click.echo(
        "warning: committed offsets are deleted permanently; consumers then start according to auto.offset.reset",
        err=True,
    )
    failures = []
    for name, future in admin.delete_consumer_groups(list(names), request_timeout=30).items():
        try:
            result_of(future)
        except click.ClickException as error:
            failures.append(f"group {name}: {error.message}")
        else:
            click.echo(f"group/{printable(name)} deleted")
    if failures:
        raise click.ClickException("\n".join(failures))
