"""`strandline groups`: lists, describes, configures and deletes consumer groups and share groups.

A consumer group stores one committed offset for each partition. A share group stores a start offset and a delivery
count for the records in progress. For both types, the *lag* is the number of records that the group has yet to
consume.

The commands use Kafka's admin API, so they work with any cluster. This module defines `list`, `describe`, `alter` and
`delete`. The first two leave the reading and printing to `group_listing` and `group_description`. The last two check
all named groups before they change the first, so that a mistake in one name leaves every group as it was. The commands
`reset` and `requeue` are defined in `group_reset` and `group_requeue`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import click

from strandline_cli.client.admin.all_groups import AllGroups, connect
from strandline_cli.client.admin.group_configs import alter_configs, describe_configs
from strandline_cli.client.admin.groups import SHARE, Group, no_group, request_deletion
from strandline_cli.client.completion import names_of
from strandline_cli.client.config_options import config_option, parse_changes, unset_option
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import is_permitted_on_cluster, lookup_topic
from strandline_cli.client.name_arguments import check_name, names_argument
from strandline_cli.client.options import cluster_options
from strandline_cli.client.results import result_of
from strandline_cli.commands.group_description import (
    GroupDescription,
    description_json,
    print_description,
    read_description,
)
from strandline_cli.commands.group_listing import print_summaries, read_summaries
from strandline_cli.commands.group_requeue import requeue
from strandline_cli.commands.group_reset import reset
from strandline_cli.commands.words import Commands
from strandline_cli.output import NAME, WIDE, output_option, plural, print_object, printable, warn
from strandline_client.kafka.settings import user_of
from strandline_client.text import format_table
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


@click.group(cls=Commands, default="list")
def groups() -> None:
    """Show consumer groups and share groups with their lag, change their configs, reset offsets, or delete groups.

    Without a subcommand this lists groups, with the options of `list`: strandline groups -o json.
    """


groups.add_command(reset)
groups.add_command(requeue)


@groups.command("list")
@names_argument("group")
@output_option
@cluster_options
def list_groups(names: Sequence[str], output: str, target: Target) -> None:
    """List all groups, or the named groups, with their lag.

    Groups with FINDINGS, such as a stuck partition, come first, and `describe` explains them. With -o wide, IDLE is the
    time since the last commit of a group without members.

    The column LOST appears if records were deleted before a group read them. SKIPPED appears if its consumers then
    jumped over records that still existed.
    """
    admin, cluster = connect(target)
    summaries = read_summaries(cluster, names)
    items = [summary.to_json() for summary in summaries]
    document = items[0] if len(names) == 1 else {"items": items}
    if print_object(output, document, (f"group/{summary.name}" for summary in summaries)):
        return
    if summaries:
        print_summaries(summaries, wide=output == WIDE)
        return
    # Brokers list all groups only for a user who may describe the cluster. Any other user sees just the groups that it
    # may describe, so an empty list does not prove that the cluster has none.
    if is_permitted_on_cluster(admin, "DESCRIBE"):
        click.echo("no groups; a consumer creates one: strandline consume TOPIC --group NAME", err=True)
    else:
        click.echo(printable(f"no groups that {user_of(target.settings)} may describe"), err=True)


@groups.command()
@names_argument("group")
@output_option
@cluster_options
def describe(names: Sequence[str], output: str, target: Target) -> None:
    """Show the offset, lag and consumers of each partition, for all groups or the named groups.

    ADVANCED is the time since the committed offset last changed. Recent rebalances and throttling follow the table. If a
    group is behind, the output then names the cause, in the cluster or in the application, with its evidence.

    The configs that a group sets come last. If a named group does not exist, the error lists its configs.
    """
    admin, cluster = connect(target)
    selected_names = names or sorted(cluster.listings())
    groups_by_name = {name: cluster.get(name) for name in selected_names}
    configs, omission_reasons = describe_configs(admin, selected_names)
    descriptions: list[GroupDescription] = []
    for name, group in groups_by_name.items():
        if group is None:
            raise _missing_group(cluster, name, configs.get(name))
        descriptions.append(read_description(cluster, group, configs.get(name)))

    if output != NAME:
        # Many groups usually share one reason, such as a missing permission, so each reason gets a single warning.
        for reason, count in Counter(omission_reasons.values()).items():
            warn(f"the configs of {plural(count, 'group')} are omitted, because {reason}")
        for topic in sorted({config.get(DEAD_LETTER_TOPIC, "") for config in configs.values()}):
            _warn_about_missing_letter_topic(admin, topic)
    items = [description_json(description) for description in descriptions]
    document = items[0] if len(names) == 1 else {"items": items}
    if print_object(output, document, (f"group/{name}" for name in selected_names)):
        return
    for description in descriptions:
        print_description(description)


def _missing_group(cluster: AllGroups, name: str, config: Mapping[str, str] | None) -> click.ClickException:
    """Return the error for a group that does not exist.

    `groups alter` can set configs before a group's first consumer creates the group. If `config` has such entries, the
    error lists them, so that the user can still check what was set.
    """
    if config:
        pairs = ", ".join(f"{key}={value}" for key, value in config.items())
        return click.ClickException(
            printable(f"there is no group {name}; its configs apply once it is created: {pairs}")
        )
    listings, _ = cluster.list_consuming()
    return no_group(name, listings)


@groups.command()
@names_argument("group", required=True)
@config_option("Group config, such as share.delivery.count.limit=10.")
@unset_option
@cluster_options
@needs(group="AlterConfigs")
def alter(names: Sequence[str], assignments: Sequence[str], unset: Sequence[str], target: Target) -> None:
    """Set or remove group configs. Other configs of the groups stay, and `describe` shows them.

    A group need not exist yet. A share group's share.auto.offset.reset applies only to partitions without a start
    offset, so change it before the first consumer starts.
    """
    changes = parse_changes(assignments, unset)
    if not changes:
        raise click.UsageError(
            f"no change given; for example: strandline groups alter {names[0]} --config share.delivery.count.limit=10"
        )
    admin = target.admin()
    # All groups are validated first, so that a rejected command changes nothing.
    _raise_failures(alter_configs(admin, names, changes, validate_only=True))
    removed_keys = [key for key, value in changes.items() if value is None]
    _warn_about_absent_configs(admin, names, removed_keys)
    failures = alter_configs(admin, names, changes, validate_only=False)
    for name in names:
        if name not in failures:
            click.echo(f"group/{printable(name)} configured")
    _raise_failures(failures)
    _warn_about_missing_letter_topic(admin, changes.get(DEAD_LETTER_TOPIC))


def _warn_about_missing_letter_topic(admin: AdminClient, topic: str | None) -> None:
    """Warn if a group's dead-letter topic is set but does not exist. Brokers accept that, and never create the topic."""
    if not topic:
        return
    try:
        exists = lookup_topic(admin, topic) is not None
    except click.ClickException as error:
        warn(f"cannot check that the dead-letter topic exists: {error.message}")
        return
    if not exists:
        warn(
            f"the dead-letter topic {topic} does not exist, so the first failed record stops the queue; create it: "
            f"strandline topics create {topic} --config errors.deadletterqueue.group.enable=true"
        )


def _raise_failures(failures: Mapping[str, object]) -> None:
    """Raise one ClickException that lists all `failures`, which are errors by group name. Do nothing if there are none."""
    if failures:
        raise click.ClickException("\n".join(f"group {name}: {error}" for name, error in failures.items()))


def _warn_about_absent_configs(admin: AdminClient, names: Sequence[str], removed_keys: Sequence[str]) -> None:
    """Warn about each key that the user removes from a group that does not set it.

    Brokers accept the removal of any key, so a misspelled key would go unnoticed and the intended config would stay.
    """
    # The caller has just validated the change, which needs the permission AlterConfigs. That permission implies
    # DescribeConfigs, so no separate check is needed.
    configs, _ = describe_configs(admin, names if removed_keys else (), check_permission=False)
    for name, config in configs.items():
        for key in removed_keys:
            if key not in config:
                warn(f"group {name} does not set {key}{did_you_mean(key, config)}")


@groups.command()
@names_argument("group", required=True)
@click.option(
    "--topic",
    "-t",
    shell_complete=names_of("topics"),
    help="Keep the groups, and delete only their offsets in this topic.",
)
@cluster_options
@needs(group="Delete", topic="Read")
def delete(names: Sequence[str], topic: str | None, target: Target) -> None:
    """Delete groups and their offsets. Their consumers must be stopped.

    The offsets are first printed on standard error, so that `groups reset` can set them again.
    """
    check_name("topic", topic)
    _, cluster = connect(target)
    selected_groups = [cluster.find(name) for name in names]
    _check_deletable(cluster, selected_groups, topic)
    _warn_about_deletion(selected_groups)
    _print_offsets(cluster, selected_groups, topic)
    if topic is None:
        _delete_groups(cluster.admin, names)
        return
    for group in selected_groups:
        cluster.delete_offsets(group, topic)
        click.echo(f"offsets of group/{printable(group.name)} in {topic} deleted")


def _check_deletable(cluster: AllGroups, selected_groups: Sequence[Group], topic: str | None) -> None:
    """Raise ClickException if any of the groups still has members.

    `topic` is the value of --topic. If it is given, only the offsets in that topic are to be deleted, so each group
    must also have offsets there.
    """
    for group in selected_groups:
        if group.members:
            raise click.ClickException(
                f"group {group.name} is not empty; stop its consumers first. No group was deleted"
            )
        if topic is None:
            continue
        topics_with_offsets = {name for name, _ in cluster.partitions(group)}
        if topic not in topics_with_offsets:
            raise click.ClickException(
                f"group {group.name} has no offsets in {topic}; see: strandline groups describe {group.name}"
            )


def _warn_about_deletion(selected_groups: Sequence[Group]) -> None:
    """Tell the user where consumers will start afterwards. Each type of group has its own setting for that."""
    if any(group.type != SHARE for group in selected_groups):
        warn("committed offsets are deleted permanently; consumers then start according to auto.offset.reset")
    if any(group.type == SHARE for group in selected_groups):
        warn(
            "start offsets and delivery counts are deleted permanently; share consumers then start according to the "
            "group's share.auto.offset.reset"
        )


def _print_offsets(cluster: AllGroups, selected_groups: Sequence[Group], only_topic: str | None) -> None:
    """Print the offsets that are about to be deleted. A group whose offsets cannot be read can still be deleted."""
    rows = []
    for group in selected_groups:
        try:
            offsets = cluster.offsets(group)
        except click.ClickException as error:
            warn(f"cannot read the offsets of group {group.name}: {error.message}")
            continue
        for (topic, number), offset in sorted(offsets.items()):
            if only_topic in (None, topic):
                rows.append((group.name, topic, str(number), "-" if offset is None else str(offset)))
    if rows:
        click.echo(format_table(("GROUP", "TOPIC", "PARTITION", "OFFSET"), rows), err=True)


def _delete_groups(admin: AdminClient, names: Sequence[str]) -> None:
    """Delete groups and print each success. Raises ClickException for the failures, after all groups were tried."""
    failures = {}
    for name, future in request_deletion(admin, names).items():
        try:
            result_of(future)
        except click.ClickException as error:
            failures[name] = error.message
        else:
            click.echo(f"group/{printable(name)} deleted")
    _raise_failures(failures)
