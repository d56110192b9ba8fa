"""`strandline groups`: lists, describes, configures and deletes consumer and share groups, and shows their lag."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.admin.all_groups import AllGroups, connect
from strandline_cli.client.admin.group_configs import alter_configs, describe_configs
from strandline_cli.client.admin.groups import SHARE, Group, no_group, total_lag
from strandline_cli.client.admin.losses import total_lost
from strandline_cli.client.config_options import config_option, parse_changes, unset_option
from strandline_cli.client.connection import (
    Target,
    check_name,
    cluster_options,
    is_permitted_on_cluster,
    names_argument,
    names_of,
    result_of,
)
from strandline_cli.client.denials import needs, user_of
from strandline_cli.commands.group_requeue import requeue
from strandline_cli.commands.group_reset import reset
from strandline_cli.commands.lag_table import print_recovery, print_with_losses
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    NAME,
    WIDE,
    output_option,
    plural,
    print_object,
    print_table,
    printable,
    warn,
)
from strandline_cluster.group_config import DEAD_LETTER_TOPIC

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient


@click.group(cls=Commands, default="list")
def groups() -> None:
    """Show consumer groups and share groups with their lag, change their configs, reset offsets, or delete groups.

    Without a subcommand this lists groups, with the options of `list`: strandline groups -o json.
    """


@groups.command("list")
@names_argument("group")
@output_option
@cluster_options
def list_groups(names: Sequence[str], output: str, target: Target) -> None:
    """List all groups, or the named groups, with their lag.

    The column LOST appears if records were deleted before a group read them. SKIPPED appears if its consumers then
    jumped over records that still existed.
    """
    admin, cluster = connect(target)
    known = cluster.listings()
    for name in names:
        if name not in known:
            raise no_group(name, known)
    chosen = sorted(names or known)
    described = cluster.describe([known[name] for name in chosen], skip_failed=not names)
    progress = cluster.topic_progress(described)
    if omitted := len(chosen) - len(progress):
        warn(
            f"the lag of {plural(omitted, 'group')} is omitted, because it needs the permission Describe on the group "
            "and a response from the group's coordinator"
        )
    found: list[dict[str, Any]] = [
        {
            "group": name,
            "type": known[name].type,
            "state": known[name].state,
            "topics": list(progress.get(name, ())),
            "lag": total_lag([topic.lag for topic in progress[name].values()]) if name in progress else None,
            "lost": total_lost(topic.lost for topic in progress[name].values()) if name in progress else None,
            "skipped": total_lost(topic.skipped for topic in progress[name].values())
            if name in progress
            else None,
        }
        for name in chosen
    ]
    items = found[0] if len(names) == 1 else {"items": found}
    if print_object(output, items, (f"group/{name}" for name in chosen)):
        return
    if not found:
        if is_permitted_on_cluster(admin, "DESCRIBE"):
            click.echo("no groups; a consumer creates one: strandline consume TOPIC --group NAME", err=True)
        else:
            click.echo(printable(f"no groups that {user_of(target.settings)} may describe"), err=True)
        return
    columns = ["GROUP", "STATE", "LAG", "TOPICS"]
    more: dict[str, tuple[str | None, ...]] = {}
    if output == WIDE:
        columns += ["MEMBERS", "COORDINATOR", "TYPE"]
        more = {name: (None, None, known[name].type) for name in chosen}
        for name, group in described.items():
            coordinator = "" if group.coordinator is None else str(group.coordinator)
            more[name] = str(len(group.members)), coordinator, group.type
    elif any(row["type"] == SHARE for row in found):
        columns.append("TYPE")
        more = {name: (known[name].type,) for name in chosen}
    rows = [
        (row["group"], row["state"], row["lag"], ",".join(row["topics"]), *more.get(row["group"], ()))
        for row in found
    ]
    print_with_losses(columns, rows, [row["lost"] for row in found], [row["skipped"] for row in found])
    if unknown := [row["group"] for row in found if row["group"] in progress and row["lag"] is None]:
        warn(
            f"the lag of {plural(len(unknown), 'group')} is unknown in some partitions; for the others, see: "
            f"strandline groups describe {shlex.quote(min(unknown))}"
        )


@groups.command()
@names_argument("group")
@output_option
@cluster_options
def describe(names: Sequence[str], output: str, target: Target) -> None:
    """Show the offset, lag and consumers of each partition, for all groups or the named groups.

    The configs that a group sets come last. If a named group does not exist, the error lists its configs.
    """
    admin, cluster = connect(target)
    listed = names or sorted(cluster.listings())
    existing = {name: cluster.get(name) for name in listed}
    configs, omitted = describe_configs(admin, listed)
    found: list[dict[str, Any]] = []
    for name, described in existing.items():
        if described is None and configs.get(name):
            pairs = ", ".join(f"{key}={value}" for key, value in configs[name].items())
            raise click.ClickException(
                printable(f"there is no group {name}; its configs apply once it is created: {pairs}")
            )
        if described is None:
            raise no_group(name, cluster.list_consuming()[0])
        found.append(_described(cluster, described) | {"config": configs.get(name)})
    if output != NAME:
        for reason, count in Counter(omitted.values()).items():
            warn(f"the configs of {plural(count, 'group')} are omitted, because {reason}")
    items = found[0] if len(names) == 1 else {"items": found}
    if print_object(output, items, (f"group/{name}" for name in listed)):
        return
    for group in found:
        (_print_share_group if group["type"] == SHARE else _print_consumer_group)(group)
        for key, value in (group["config"] or {}).items():
            click.echo(printable(f"{key}={value}"))


def _print_consumer_group(group: dict[str, Any]) -> None:
    click.echo(f"group {printable(group['group'])}: {group['state']}, {plural(group['members'], 'member')}")
    keys = ("topic", "partition", "committed", "end", "lag", "client")
    if rows := [(*(part[key] for key in keys), _host(part["host"])) for part in group["partitions"]]:
        columns = ("TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "CLIENT", "HOST")
        parts = group["partitions"]
        print_with_losses(
            columns, rows, [part["lost"] for part in parts], [part["skipped"] for part in parts]
        )
        recoverable = [part for part in parts if part["recoverFrom"] is not None]
        print_recovery(
            group["group"], {(part["topic"], part["partition"]): part["recoverFrom"] for part in recoverable}
        )


def _print_share_group(group: dict[str, Any]) -> None:
    click.echo(
        f"share group {printable(group['group'])}: {group['state']}, {plural(group['members'], 'member')}"
    )
    rows = [
        (*(part[key] for key in ("topic", "partition", "committed", "end", "lag")), len(part["memberIds"]))
        for part in group["partitions"]
    ]
    if rows:
        columns = ("TOPIC", "PARTITION", "START", "END", "LAG", "MEMBERS")
        print_with_losses(columns, rows, [part["lost"] for part in group["partitions"]])
        counts = [part["dropped"] for part in group["partitions"]]
        click.echo(
            f"records dropped since the leaders started: {'unknown' if None in counts else sum(counts)}"
        )
        if group["config"] is not None:
            click.echo(printable(f"dead-letter topic: {group['config'].get(DEAD_LETTER_TOPIC) or 'none'}"))
    if group["consumers"]:
        click.echo()
        members = [{**member, "host": _host(member["host"])}.values() for member in group["consumers"]]
        print_table(("MEMBER", "CLIENT", "HOST", "PARTITIONS"), members)


def _host(host: str | None) -> str | None:
    """Kafka reports a host in Java's notation, as in `/10.0.0.1`."""
    return host and host.removeprefix("/")


def _described(cluster: AllGroups, group: Group) -> dict[str, Any]:
    is_share = group.type == SHARE
    partitions: list[dict[str, Any]] = []
    for progress in cluster.partition_lags(group):
        owner = progress.members[0] if progress.members and not is_share else None
        partitions.append(
            {
                "topic": progress.topic,
                "partition": progress.partition,
                "committed": progress.committed,
                "end": progress.end,
                "lag": progress.lag,
                "lost": progress.lost,
                "skipped": progress.skipped,
                "recoverFrom": progress.recover_from,
                "client": owner.client_id if owner else None,
                "host": owner.host if owner else None,
                **({"memberIds": [member.member_id for member in progress.members]} if is_share else {}),
            }
        )
    if is_share:
        dropped = cluster.dropped_records(group, [(part["topic"], part["partition"]) for part in partitions])
        for part in partitions:
            part["dropped"] = dropped.get((part["topic"], part["partition"]))
    consumers = [
        {
            "memberId": member.member_id,
            "client": member.client_id,
            "host": member.host,
            "partitions": len(member.partitions),
        }
        for member in sorted(group.members, key=lambda member: (member.client_id, member.member_id))
    ]
    return {
        "group": group.name,
        "type": group.type,
        "state": group.state,
        "members": len(group.members),
        "partitions": partitions,
        **({"consumers": consumers} if is_share else {}),
    }


@groups.command()
@names_argument("group", required=True)
@config_option("Group config, such as share.auto.offset.reset=earliest.")
@unset_option
@cluster_options
@needs(group="AlterConfigs")
def alter(names: Sequence[str], assignments: Sequence[str], unset: Sequence[str], target: Target) -> None:
    """Set or remove group configs. Other configs of the groups stay, and `describe` shows them.

    A group need not exist yet. Set share.auto.offset.reset before a share group's first consumer starts, because it
    applies only to partitions without a start offset.
    """
    wanted = parse_changes(assignments, unset)
    if not wanted:
        raise click.UsageError(
            f"no change given; for example: strandline groups alter {names[0]} --config share.auto.offset.reset=earliest"
        )
    admin = target.admin()
    # All groups are validated first, so that a rejected command changes nothing.
    failures = alter_configs(admin, names, wanted, validate_only=True)
    if not failures:
        _warn_about_absent_configs(admin, names, [key for key, value in wanted.items() if value is None])
        failures = alter_configs(admin, names, wanted, validate_only=False)
        for name in names:
            if name not in failures:
                click.echo(f"group/{printable(name)} configured")
    if failures:
        raise click.ClickException("\n".join(f"group {name}: {error}" for name, error in failures.items()))


def _warn_about_absent_configs(admin: AdminClient, names: Sequence[str], removed: Sequence[str]) -> None:
    """Brokers accept the removal of any key, so a misspelled one would go unnoticed."""
    from strandline_cluster.validation.schema import did_you_mean

    # AlterConfigs implies DescribeConfigs.
    configs, _ = describe_configs(admin, names if removed else (), check_permission=False)
    for name, config in configs.items():
        for key in removed:
            if key not in config:
                warn(f"group {name} does not set {key}{did_you_mean(key, config)}")


groups.add_command(reset)
groups.add_command(requeue)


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
    """Delete groups and their offsets. Their consumers must be stopped."""
    check_name("topic", topic)
    admin, cluster = connect(target)
    found = [cluster.find(name) for name in names]
    for group in found:
        if group.members:
            raise click.ClickException(
                f"group {group.name} is not empty; stop its consumers first. No group was deleted"
            )
        if topic is not None and topic not in {name for name, _ in cluster.offsets(group)}:
            raise click.ClickException(
                f"group {group.name} has no offsets in {topic}; see: strandline groups describe {group.name}"
            )
    if any(group.type != SHARE for group in found):
        warn("committed offsets are deleted permanently; consumers then start according to auto.offset.reset")
    if any(group.type == SHARE for group in found):
        warn(
            "start offsets and delivery counts are deleted permanently; share consumers then start according to the "
            "group's share.auto.offset.reset"
        )
    if topic is None:
        _delete_groups(admin, names)
        return
    for group in found:
        cluster.delete_offsets(group, topic)
        click.echo(f"offsets of group/{printable(group.name)} in {topic} deleted")


def _delete_groups(admin: AdminClient, names: Sequence[str]) -> None:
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
