"""`strandline groups`: lists, describes and deletes consumer groups, and resets their offsets."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

import click

from strandline_operator.cli.client import (
    TIMEOUT_S,
    Option,
    Target,
    cluster_options,
    explain,
    find_topic,
    names_argument,
    names_of,
    result_of,
)
from strandline_operator.cli.counting import lags, locate
from strandline_operator.cli.output import WIDE, output_option, print_object, printable
from strandline_operator.cli.positions import (
    Partition,
    Position,
    PositionType,
    list_offsets,
)
from strandline_operator.cli.words import Commands

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_NO_OFFSET = -1001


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
            raise _unknown(name, known)
    chosen = sorted(names or known)
    committed = _committed(admin, chosen)
    positions = {position for offsets in committed.values() for position in offsets.items()}
    lag_by_position = lags(
        target,
        admin,
        positions,
        list_offsets(admin, {topic_partition for topic_partition, _ in positions}, "latest"),
    )
    found: list[dict[str, Any]] = [
        {
            "group": name,
            "state": _state(known[name]),
            "topics": sorted({topic for topic, _ in committed[name]}),
            "lag": sum(lag_by_position.get(position, 0) for position in committed[name].items()),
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
    more: dict[str, tuple[str, ...]] = {}
    if output == WIDE:
        columns += ["MEMBERS", "COORDINATOR"]
        for name, future in admin.describe_consumer_groups(chosen, request_timeout=30).items():
            description = result_of(future)
            more[name] = (
                str(len(description.members)),
                str(description.coordinator.id if description.coordinator else ""),
            )
    rows = [
        (one["group"], one["state"], str(one["lag"]), ",".join(one["topics"]), *more.get(one["group"], ()))
        for one in found
    ]
    _print_table(columns, rows)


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
    for one in found:
        click.echo(f"group {printable(one['group'])}: {one['state']}, {one['members']} members")
        rows = [
            ["-" if value is None else str(value) for value in part.values()] for part in one["partitions"]
        ]
        if rows:
            _print_table(("TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "CLIENT", "HOST"), rows)


def _all_groups(admin: AdminClient) -> dict[str, Any]:
    """Return the listing of each group by name, and warn about brokers that did not list theirs."""
    listed = result_of(admin.list_consumer_groups(request_timeout=TIMEOUT_S))
    for error in listed.errors:
        click.echo(f"some groups may be missing: {explain(error)}", err=True)
    return {one.group_id: one for one in listed.valid}


def _described(target: Target, admin: AdminClient, group: str) -> dict[str, Any]:
    description = _find(admin, group)
    committed = _committed(admin, [group])[group]
    readers = {
        (topic_partition.topic, topic_partition.partition): member
        for member in description.members
        for topic_partition in member.assignment.topic_partitions
    }
    places = sorted(committed.keys() | readers.keys())
    # Members may read topics that this user may not describe. OffsetFetch and a list of all topics omit those.
    visible = {topic for topic, _ in committed}
    if any(topic not in visible for topic, _ in readers):
        visible.update(admin.list_topics(timeout=30).topics)
    ends = list_offsets(
        admin, [topic_partition for topic_partition in places if topic_partition[0] in visible], "latest"
    )
    lag_by_position = lags(
        target,
        admin,
        [(topic_partition, committed.get(topic_partition, 0)) for topic_partition in ends],
        ends,
    )
    partitions = [
        {
            "topic": topic_partition[0],
            "partition": topic_partition[1],
            "committed": committed.get(topic_partition),
            "end": ends.get(topic_partition),
            "lag": lag_by_position.get((topic_partition, committed.get(topic_partition, 0))),
            "client": readers[topic_partition].client_id if topic_partition in readers else None,
            "host": readers[topic_partition].host if topic_partition in readers else None,
        }
        for topic_partition in places
    ]
    return {
        "group": group,
        "state": _state(description),
        "members": len(description.members),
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
    description = _find(admin, group)
    if description.members and not dry_run:
        clients = ", ".join(sorted({printable(member.client_id) for member in description.members})[:5])
        raise click.ClickException(
            f"group {group} has {len(description.members)} members ({clients}); stop them first, or preview with --dry-run"
        )
    before = _committed(admin, [group])[group]
    places = [(topic, one.id) for one in find_topic(admin, topic).partitions] if topic else sorted(before)
    after = locate(target, admin, places, position)
    if not after:
        raise click.ClickException(f"group {group} has read no topic that exists; name one with --topic")
    return before, after


def _commit_offsets(admin: AdminClient, group: str, after: dict[Partition, int]) -> None:
    from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition

    moved = [TopicPartition(*topic_partition, offset) for topic_partition, offset in after.items()]
    futures = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, moved)])
    for one in result_of(futures[group]).topic_partitions:
        if one.error:
            raise click.ClickException(f"{one.topic}-{one.partition}: {explain(one.error)}")


def _print_moves(before: dict[Partition, int], after: dict[Partition, int], column: str) -> None:
    rows = [
        (topic_partition[0], str(topic_partition[1]), str(before.get(topic_partition, "-")), str(offset))
        for topic_partition, offset in sorted(after.items())
    ]
    _print_table(("TOPIC", "PARTITION", "BEFORE", column), rows)


@groups.command()
@names_argument("group", required=True)
@cluster_options
def delete(names: Sequence[str], target: Target) -> None:
    """Delete groups and their committed offsets. Their consumers must be stopped."""
    admin = target.admin()
    for name in names:
        if _find(admin, name).members:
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


def _find(admin: AdminClient, group: str) -> Any:
    """Return the description of a group. Raises ClickException if the group does not exist."""
    description = result_of(admin.describe_consumer_groups([group], request_timeout=30)[group])
    if description.members or _state(description) != "dead":
        return description
    raise _unknown(group, _all_groups(admin))


def _unknown(group: str, known: Iterable[str]) -> click.ClickException:
    from strandline_operator.validation.schema import did_you_mean

    return click.ClickException(
        f"there is no group {group}{did_you_mean(group, known)}; list them with: strandline groups"
    )


def _committed(admin: AdminClient, names: Iterable[str]) -> dict[str, dict[Partition, int]]:
    """Return the committed offsets of each group. librdkafka accepts only one group per request."""
    from confluent_kafka import ConsumerGroupTopicPartitions

    asked = {
        name: admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)])[name] for name in names
    }
    return {
        name: {
            (one.topic, one.partition): one.offset
            for one in result_of(future).topic_partitions
            if one.offset != _NO_OFFSET
        }
        for name, future in asked.items()
    }


def _state(group: Any) -> str:
    return str(group.state.name).lower().replace("_", " ")


def _print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    from strandline_operator.cli.summary import format_table

    click.echo(format_table(columns, [tuple(row) for row in rows]))
