"""`strandline quotas`: lists, sets and deletes the quotas with which brokers throttle clients.

A quota consists of an entity and its limits:

- The entity says which clients the quota applies to: a user, a client id, both, or an IP address. It is a mapping
  such as `{"user": "alice", "client-id": None}`. The name None is the *default*, which stands for every name that has
  no quota of its own. A type that the mapping lacks is not part of the entity at all.
- The *limits* are numbers under Kafka's *keys*, such as `{"producer_byte_rate": 1048576}`.

For example, `strandline quotas alter --user alice --default client-id producer_byte_rate=1MiB` sets that quota. Most of
this module translates between the forms that people type and Kafka's keys and plain numbers.
"""

import functools
import math
import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import click

from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.quotas import Entity, Quota, alter_quota, list_quotas
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.options import cluster_options
from strandline_cli.commands.words import Commands
from strandline_cli.output import WIDE, Command, output_option, print_object, print_table, printable, warn
from strandline_cluster.validation.quantity import size

_ENTITY_TYPES: Final = ("user", "client-id", "ip")
_KEYS: Final = (
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
)


class Limit(NamedTuple):
    """One limit of a quota, in Kafka's unit for its key."""

    key: str
    value: float


def _entity_options(command: Command) -> Command:
    """Add --user, --client-id, --ip and --default, and pass them to the command as one `entity`.

    The entity is empty if the user gave none of these options.
    """

    @functools.wraps(command)
    def run(*args: Any, defaults: Sequence[str], **options: Any) -> Any:
        entity: dict[str, str | None] = {}
        for kind in _ENTITY_TYPES:
            name = options.pop(kind.replace("-", "_"))
            # ACLs name a user as "User:alice", but quotas use the bare name.
            if name is not None and kind == "user":
                name = re.sub(r"(?i)^user:\s*", "", name.strip())
            # The user probably means the default, but these values would be taken as the literal name of one client.
            if name in ("", "*", "<default>"):
                raise click.UsageError(f"--{kind} needs one name; for all others, use --default {kind}")
            if name is not None and kind in defaults:
                raise click.UsageError(f"--{kind} and --default {kind} cannot be combined")
            if name is not None:
                entity[kind] = name
            elif kind in defaults:
                entity[kind] = None
        return command(*args, entity=entity, **options)

    for option in (
        click.option(
            "--default",
            "defaults",
            multiple=True,
            type=click.Choice(_ENTITY_TYPES, case_sensitive=False),
            help="Each user, client id or address that has no quota of its own. Repeatable.",
        ),
        click.option("--ip", metavar="ADDRESS", help="Client address. Only Apache Kafka has such quotas."),
        click.option("--client-id", metavar="NAME", help="Client id."),
        click.option("--user", metavar="NAME", help="User, such as alice or User:alice."),
    ):
        run = option(run)
    return run


def parse_key(text: str) -> str:
    """Return Kafka's key for the name of a limit. Raises UsageError if there is none.

    Letter case and separators are ignored, so that the spelling of a User object, "producerByteRate", works too.
    """
    letters = re.sub(r"[-_.\s]", "", text.lower())
    for key in _KEYS:
        if key.replace("_", "") == letters:
            return key
    raise click.UsageError(f"there is no quota {text!r}; the quotas are {', '.join(_KEYS)}")


def parse_limit(assignment: str) -> Limit:
    """Parse a limit such as `producer_byte_rate=1MiB/s` or `request_percentage=25%`. Raises UsageError."""
    from strandline_cluster.settings.topic_config import Unit, parse_whole_number

    name, _, text = assignment.partition("=")
    key = parse_key(name)
    # A rate may end with `/s` or `/sec`.
    amount = re.sub(r"(?i)\s*/\s*s(ec)?$", "", text.strip())
    is_bytes = key.endswith("byte_rate")
    # "10Mb", "10Mbit" and "10Mbps" usually mean bits. Reading them as bytes would allow eight times as much.
    if is_bytes and re.search(r"[KMGT]i?b$|(?i:bits?|bps)$", amount):
        raise click.UsageError(
            f"{assignment}: this may mean bits, but the quota counts bytes; write MB or MiB"
        )
    try:
        if is_bytes:
            value = float(parse_whole_number(amount, Unit.SIZE))
        elif key == "request_percentage":
            value = float(amount.removesuffix("%"))
        else:
            value = float(amount)
    except ValueError, OverflowError:
        example = (
            "bytes per second, such as 1048576, 1MiB or 10MB" if is_bytes else "a number, such as 25 or 0.5"
        )
        raise click.UsageError(f"{assignment}: expected {key}=VALUE with {example}") from None
    if not 0 < value < math.inf:
        raise click.UsageError(
            f"{assignment}: a limit must be above 0; to remove it: strandline quotas delete"
        )
    return Limit(key, value)


def _parse_limits(arguments: Sequence[str]) -> dict[str, float]:
    """Return the limits by key. Each argument has one assignment, or several that are separated by commas."""
    limits = {}
    for argument in arguments:
        # Only a comma before a key separates two limits. Any other comma belongs to a number.
        for assignment in re.split(r",(?=\s*[A-Za-z])", argument):
            limit = parse_limit(assignment)
            limits[limit.key] = limit.value
    return limits


def _parse_keys(arguments: Sequence[str]) -> list[str]:
    keys: list[str] = []
    for argument in arguments:
        keys += map(parse_key, argument.split(","))
    return keys


def _require_entity(entity: Entity) -> None:
    if not entity:
        raise click.UsageError("name the clients with --user NAME, --client-id NAME or --default user")


@click.group(cls=Commands, default="list")
def quotas() -> None:
    """List, set and delete client quotas.

    Without a subcommand this lists quotas, with the options of `list`: strandline quotas --user alice.
    """


@quotas.command("list")
@_entity_options
@output_option
@cluster_options
@needs(cluster="DescribeConfigs")
def list_(entity: Entity, output: str, target: Target) -> None:
    """List all quotas, or those of a user or client id. -o wide shows exact numbers."""
    with protocol_admin.connect(target) as admin:
        matching_quotas = list_quotas(admin, entity)
    _print_quotas(matching_quotas, output)


@quotas.command()
@click.argument("assignments", nargs=-1, required=True, metavar="QUOTA=LIMIT...")
@_entity_options
@cluster_options
@needs(cluster="AlterConfigs")
def alter(assignments: Sequence[str], entity: Entity, target: Target) -> None:
    """Set limits, which apply to each broker separately. Other limits of the same clients stay.

    The quotas are producer_byte_rate and consumer_byte_rate (such as 1MiB), request_percentage and
    controller_mutation_rate.
    """
    _require_entity(entity)
    limits = _parse_limits(assignments)
    with protocol_admin.connect(target) as admin:
        alter_quota(admin, entity, limits)
    _print_change(Quota(entity, limits), "configured")


@quotas.command()
@click.argument("names", nargs=-1, metavar="[QUOTA]...")
@_entity_options
@cluster_options
@needs(cluster="AlterConfigs")
def delete(names: Sequence[str], entity: Entity, target: Target) -> None:
    """Delete the named limits of a user or client id, or all its limits."""
    _require_entity(entity)
    keys = _parse_keys(names)
    with protocol_admin.connect(target) as admin:
        to_delete = _select_limits(_read_quota(admin, entity), keys)
        warn(
            "a less specific quota applies afterwards, if there is one; otherwise these clients are not limited"
        )
        alter_quota(admin, entity, dict.fromkeys(to_delete.limits))  # The value None deletes a limit.
    _print_change(to_delete, "deleted")


def _read_quota(admin: protocol_admin.ProtocolAdmin, entity: Entity) -> Quota:
    """Return the quota of exactly this entity. Its limits may be empty."""
    limits: dict[str, float] = {}
    for quota in list_quotas(admin, entity, exact=True):
        limits.update(quota.limits)
    return Quota(entity, limits)


def _select_limits(quota: Quota, keys: Sequence[str]) -> Quota:
    """Return a copy of the quota with only the limits to delete: those with `keys`, or all if `keys` is empty.

    Raises ClickException if the quota lacks one of the keys or has no limits at all, so that the command does not
    report a deletion that had no effect.
    """
    unset_keys = [key for key in keys if key not in quota.limits]
    if unset_keys or not quota.limits:
        missing = unset_keys[0] if unset_keys else "quota"
        raise click.ClickException(
            f"{_entity_name(quota.entity)} has no {missing}; list them with: strandline quotas"
        )
    selected_keys = keys or list(quota.limits)
    return Quota(quota.entity, {key: quota.limits[key] for key in selected_keys})


# -- output ------------------------------------------------------------------------------------------------------------


def _print_quotas(matching_quotas: Sequence[Quota], output: str) -> None:
    items = [{"entity": quota.entity, "limits": quota.limits} for quota in matching_quotas]
    names = [f"quota/{_entity_name(quota.entity)}" for quota in matching_quotas]
    if print_object(output, {"items": items}, names):
        return
    rows = []
    for quota in matching_quotas:
        for key, value in quota.limits.items():
            limit_text = f"{value:.15g}" if output == WIDE else _with_unit(key, value)
            rows.append((_entity_name(quota.entity), key, limit_text))
    if rows:
        print_table(("ENTITY", "QUOTA", "LIMIT"), rows)
    else:
        click.echo(
            "no quotas; set one with: strandline quotas alter --user NAME producer_byte_rate=1MiB", err=True
        )


def _print_change(quota: Quota, outcome: str) -> None:
    limits = ", ".join(f"{key} {_with_unit(key, value)}" for key, value in quota.limits.items())
    click.echo(f"quota/{printable(_entity_name(quota.entity))} {outcome}: {limits}")


def _with_unit(key: str, value: float) -> str:
    """Format a limit for people. A byte rate gets a unit such as MiB/s, and may be rounded."""
    if key.endswith("byte_rate"):
        return f"{size(int(value))}/s"
    return f"{value:.15g}%" if key == "request_percentage" else f"{value:.15g}"


def _entity_name(entity: Entity) -> str:
    """Return an entity as text, such as "user=alice,client-id=<default>"."""
    return ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity.items())
