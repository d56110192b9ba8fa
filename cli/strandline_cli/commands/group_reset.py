"""`strandline groups reset`: moves the offsets of consumer groups and share groups, to repeat or to skip records.

The command first plans the reset of every named group, which checks that the group has no members and finds its new
offsets. Only then does it change anything, so a mistake in the last name does not leave the first group moved.

The command can also be typed as in Kafka's kafka-consumer-groups.sh and in Redpanda's rpk, and `is_spelled` tells which
*spelling* the user chose. A command that is copied from one of these tools must not do something else here, so each
spelling keeps the meaning that it has there:

- Kafka's `--reset-offsets` only previews unless `--execute` is given. `--to-datetime` is in UTC, and `--to-offset` is
  always an absolute offset.
- rpk's `seek` reads a long number, such as 1700000000, as a time since 1970 instead of an offset. It also moves all
  partitions of the group's topics, including those in which the group has no offset.
"""

import functools
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from strandline_cli.client.admin.all_groups import AllGroups, connect
from strandline_cli.client.admin.committed import Offsets
from strandline_cli.client.admin.groups import DEAD, SHARE, Group, no_group
from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.counting import locate
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import all_topics, find_topic
from strandline_cli.client.name_arguments import check_name, names_argument
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.client.positions import Partition, PositionType
from strandline_cli.commands.words import is_spelled
from strandline_cli.output import plural, print_table, printable, warn
from strandline_client.offsets import describe_lost_partitions
from strandline_client.reading.positions import (
    Kind,
    Position,
    number_as_time,
    parse_kafka_offset,
    parse_kafka_time,
)
from strandline_cluster.reports.wording import did_you_mean, first_names

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

Command = Callable[..., Any]
_KAFKA_SPELLINGS = ("--reset-offsets", "--reset-offset", "reset-offsets", "reset-offset")
"""The names of this command that select the behavior of Kafka's script."""


class _Reset(NamedTuple):
    """A planned change of a group's offsets. A group that does not exist yet has the state DEAD."""

    group: Group
    before: Mapping[Partition, int | None]
    """The current offsets. A share group's start offset is None if it is unknown."""
    after: Offsets
    """The new offsets, for only the partitions that the reset moves."""


def _position_options(command: Command) -> Command:
    """Add --to, and the hidden options with which Kafka's script gives a position.

    The command receives one argument, `position`. It is a usage error if the options give no position, or different
    ones.
    """

    @functools.wraps(command)
    def run(*, to: Position | None, to_earliest: bool, to_latest: bool, **options: Any) -> Any:
        if to is not None and is_spelled("seek"):
            to = number_as_time(to)
        candidates = [to, options.pop("to_offset"), options.pop("to_datetime"), options.pop("by_duration")]
        positions = {position for position in candidates if position is not None}
        if to_earliest:
            positions.add(Position(Kind.BEGINNING))
        if to_latest:
            positions.add(Position(Kind.END))
        if not positions:
            raise click.UsageError(
                f"--to is required: strandline groups reset {options['names'][0]} --to beginning"
            )
        if len(positions) > 1:
            raise click.UsageError("several positions are given; keep one of them")
        return command(position=positions.pop(), **options)

    for option in (
        click.option(
            "--to",
            type=PositionType(),
            metavar="beginning|end|OFFSET|TIME",
            help="New position of the group; 15m is 15 minutes ago.",
        ),
        click.option("--to-offset", type=PositionType(parse_kafka_offset), hidden=True),
        click.option("--to-datetime", type=PositionType(parse_kafka_time), hidden=True),
        click.option("--by-duration", type=PositionType(parse_kafka_time), hidden=True),
        click.option("--to-earliest", is_flag=True, hidden=True),
        click.option("--to-latest", is_flag=True, hidden=True),
    ):
        run = option(run)
    return run


@click.command()
@names_argument("group", required=True)
@click.option(
    "--topic",
    "-t",
    "topics",
    multiple=True,
    shell_complete=names_of("topics"),
    help="Only this topic. Repeatable.  [default: all that the group has read]",
)
@click.option(
    "--partition",
    "-p",
    "numbers",
    multiple=True,
    type=click.IntRange(0),
    help="Only this partition of the --topic. Repeatable.",
)
@_position_options
@click.option(
    "--type",
    "group_type",
    type=click.Choice(("consumer", SHARE), case_sensitive=False),
    help="Type of a group that does not exist yet.  [default: consumer]",
)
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
    topics: Sequence[str],
    numbers: Sequence[int],
    position: Position,
    group_type: str | None,
    dry_run: bool,
    yes: bool,
    all_topics: bool,
    target: Target,
) -> None:
    """Reset the committed offsets of consumer groups, or the start offsets of share groups.

    Their consumers must be stopped. With --topic, a group that does not exist is created, so that its first consumer starts
    at this position. To skip the record at offset 41 of partition 2: --topic NAME --partition 2 --to 42.
    """
    for topic in topics:
        check_name("topic", topic)
    if topics and all_topics:
        raise click.UsageError("--topic and --all-topics cannot be combined; remove one of them")
    if numbers and len(topics) != 1:
        raise click.UsageError("--partition needs exactly one --topic")
    has_kafka_spelling = any(is_spelled(spelling) for spelling in _KAFKA_SPELLINGS)
    if has_kafka_spelling and not yes and not dry_run:
        warn("this is a preview, and no offset changes; add --execute to reset the offsets")
        dry_run = True
    admin, cluster = connect(target)
    # A script has no terminal and cannot respond to a prompt, so its reset proceeds without one.
    should_prompt = not yes and not dry_run and sys.stdin.isatty()
    selected = _selected_partitions(admin, topics, numbers)
    # Validate every group before changing any.
    plans = []
    for name in names:
        group = _find_group_to_reset(cluster, name, group_type, may_create=bool(topics), dry_run=dry_run)
        before = {} if group.state == DEAD else cluster.offsets(group)
        partitions = selected or _default_partitions(admin, before)
        _reject_lost_partitions(admin, partitions)
        after = locate(target, admin, partitions, position, warn)
        if not after:
            raise click.ClickException(f"group {name} has read no topic that exists; name one with --topic")
        plans.append(_Reset(group, before, after))
    for plan in plans:
        _warn_about_reset(cluster, plan.group)
        if dry_run:
            _print_moves(plan, "WOULD BE")
        elif should_prompt:
            _print_moves(plan, "WOULD BE")
            verb = "Create" if plan.group.state == DEAD else "Move"
            click.confirm(f"{verb} group {printable(plan.group.name)}?", abort=True)
            cluster.set_offsets(plan.group, plan.after)
        else:
            cluster.set_offsets(plan.group, plan.after)
            _print_moves(plan, "NOW")


def _selected_partitions(admin: AdminClient, topics: Sequence[str], numbers: Sequence[int]) -> set[Partition]:
    """Return the partitions that --topic and --partition name, or an empty set without --topic.

    Raises ClickException if a topic or a partition does not exist.
    """
    selected = set()
    for topic in topics:
        count = len(find_topic(admin, topic).partitions)
        if numbers and max(numbers) >= count:
            raise click.ClickException(f"{topic} has no partition {max(numbers)}, only 0 to {count - 1}")
        selected_numbers = numbers or range(count)
        selected |= {(topic, number) for number in selected_numbers}
    return selected


def _default_partitions(admin: AdminClient, offsets: Mapping[Partition, int | None]) -> set[Partition]:
    """Return the partitions to reset if no topic is named.

    These are the partitions in which the group has offsets. `seek` also resets the other partitions of the same topics.
    """
    if not is_spelled("seek"):
        return set(offsets)
    existing = all_topics(admin)
    read_topics = {topic for topic, _ in offsets if topic in existing}
    return {(topic, number) for topic in read_topics for number in existing[topic].partitions}


def _reject_lost_partitions(admin: AdminClient, partitions: Collection[Partition]) -> None:
    """Raise ClickException if one of the partitions has lost all its replicas.

    No broker can report the offsets of such a partition, so without this check the user would get only a timeout.
    """
    topics = all_topics(admin)
    for name in sorted({topic for topic, _ in partitions} & topics.keys()):
        lost = [
            number
            for number, metadata in topics[name].partitions.items()
            if not metadata.replicas and (name, number) in partitions
        ]
        if lost:
            raise click.ClickException(describe_lost_partitions(name, lost))


def _find_group_to_reset(
    cluster: AllGroups, name: str, group_type: str | None, *, may_create: bool, dry_run: bool
) -> Group:
    """Return the named group. Raises ClickException if it cannot be reset.

    If the group does not exist and `may_create` is set, the result is a placeholder with the state DEAD and the type
    from --type. Setting the placeholder's offsets creates the group.

    Brokers reject a reset while a group has members, so that is an error here too, except in a `dry_run`.
    """
    group = cluster.get(name)
    if group is None:
        if not may_create:
            raise click.ClickException(
                f"{no_group(name, cluster.listings()).message}, or create it with --topic"
            )
        return Group(
            name, type=group_type or "consumer", state=DEAD, coordinator=None, assignor="", members=[]
        )
    actual_type = SHARE if group.type == SHARE else "consumer"
    if group_type not in (None, actual_type):
        raise click.ClickException(
            f"group {name} is a {actual_type} group; omit --type, or choose another name"
        )
    if group.members and not dry_run:
        client_ids = sorted({printable(member.client_id) for member in group.members})
        clients = first_names(client_ids)
        raise click.ClickException(
            f"group {name} has {plural(len(group.members), 'member')} ({clients}); stop them first, "
            "or preview with --dry-run. A consumer that was killed or has a group.instance.id remains a member "
            "until its session expires, after 45 s by default"
        )
    return group


def _warn_about_reset(cluster: AllGroups, group: Group) -> None:
    """Warn if the reset does more than move offsets: if it creates a group, or discards a share group's delivery state."""
    if group.state == DEAD:
        suggestion = did_you_mean(group.name, cluster.listings())
        warn(f"there is no group {group.name}{suggestion}, so the reset creates it as a {group.type} group")
    elif group.type == SHARE:
        warn(
            f"the reset discards the acknowledgements and delivery counts of {group.name} in these partitions"
        )


def _print_moves(plan: _Reset, column: str) -> None:
    """Print the old and the new offset of each partition. `column` is the heading of the new offsets."""
    rows = [
        (*partition, plan.before.get(partition), offset) for partition, offset in sorted(plan.after.items())
    ]
    print_table(("TOPIC", "PARTITION", "BEFORE", column), rows)
