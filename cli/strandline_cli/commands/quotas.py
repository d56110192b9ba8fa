"""`strandline quotas`: lists, sets and deletes client quotas."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.quotas import Entity, alter_quota, list_quotas
from strandline_cli.client.connection import Target, cluster_options
from strandline_cli.client.denials import needs
from strandline_cli.commands.words import Commands
from strandline_cli.output import WIDE, output_option, print_object, print_table, printable, warn
from strandline_cluster.validation.quantity import size

Command = Callable[..., Any]
_TYPES: Final = ("user", "client-id", "ip")
_KEYS: Final = (
    *("producer_byte_rate", "consumer_byte_rate", "request_percentage"),
    *("controller_mutation_rate", "connection_creation_rate"),
)


def _entity_options(command: Command) -> Command:
    """Add the options that name the clients of a quota, and pass them as `entity`."""

    @functools.wraps(command)
    def run(*args: Any, defaults: Sequence[str], **options: Any) -> Any:
        entity: dict[str, str | None] = {}
        for kind in _TYPES:
            name = options.pop(kind.replace("-", "_"))
            if name is not None and kind == "user":
                name = re.sub(r"(?i)^user:\s*", "", name.strip())
            if name in ("", "*", "<default>"):
                raise click.UsageError(f"--{kind} needs one name; for all others, use --default {kind}")
            if name is not None and kind in defaults:
                raise click.UsageError(f"--{kind} and --default {kind} cannot be combined")
            if name is not None or kind in defaults:
                entity[kind] = name
        return command(*args, entity=entity, **options)

    for option in (
        click.option(
            "--default",
            "defaults",
            multiple=True,
            type=click.Choice(_TYPES, case_sensitive=False),
            help="Each user, client id or address that has no quota of its own. Repeatable.",
        ),
        click.option("--ip", metavar="ADDRESS", help="Client address. Only Apache Kafka has such quotas."),
        click.option("--client-id", metavar="NAME", help="Client id."),
        click.option("--user", metavar="NAME", help="User, such as alice or User:alice."),
    ):
        run = option(run)
    return run


def parse_key(text: str) -> str:
    """Return Kafka's name of a quota, which may also be spelled as in a User. Raises UsageError."""
    for key in _KEYS:
        if key.replace("_", "") == re.sub(r"[-_.\s]", "", text.lower()):
            return key
    raise click.UsageError(f"there is no quota {text!r}; the quotas are {', '.join(_KEYS)}")


def parse_limit(assignment: str) -> tuple[str, float]:
    """Parse a limit such as `producer_byte_rate=1MiB/s` or `request_percentage=25%`. Raises UsageError."""
    from strandline_cluster.topic_config import Unit, parse_whole_number

    name, _, text = assignment.partition("=")
    key = parse_key(name)
    word = re.sub(r"(?i)\s*/\s*s(ec)?$", "", text.strip())
    is_bytes = key.endswith("byte_rate")
    if is_bytes and re.search(r"[KMGT]i?b$|(?i:bits?|bps)$", word):
        raise click.UsageError(
            f"{assignment}: this may mean bits, but the quota counts bytes; write MB or MiB"
        )
    try:
        if is_bytes:
            value = float(parse_whole_number(word, Unit.SIZE))
        else:
            value = float(word.removesuffix("%") if key == "request_percentage" else word)
    except (ValueError, OverflowError):
        example = (
            "bytes per second, such as 1048576, 1MiB or 10MB" if is_bytes else "a number, such as 25 or 0.5"
        )
        raise click.UsageError(f"{assignment}: expected {key}=VALUE with {example}") from None
    if not 0 < value < math.inf:
        raise click.UsageError(
            f"{assignment}: a limit must be above 0; to remove it: strandline quotas delete"
        )
    return key, value


def _name(entity: Entity) -> str:
    return ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity.items())


def _limit(key: str, value: float, *, exact: bool = False) -> str:
    if key.endswith("byte_rate") and not exact:
        return f"{size(int(value))}/s"
    return f"{value:.15g}{'%' if key == 'request_percentage' and not exact else ''}"


def _require(entity: Entity) -> None:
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
        found = list_quotas(admin, entity)
    items = [{"entity": quota.entity, "limits": quota.limits} for quota in found]
    if print_object(output, {"items": items}, (f"quota/{_name(quota.entity)}" for quota in found)):
        return
    rows = [
        (_name(quota.entity), key, _limit(key, value, exact=output == WIDE))
        for quota in found
        for key, value in quota.limits.items()
    ]
    if rows:
        print_table(("ENTITY", "QUOTA", "LIMIT"), rows)
    else:
        click.echo(
            "no quotas; set one with: strandline quotas alter --user NAME producer_byte_rate=1MiB", err=True
        )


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
    _require(entity)
    limits = dict(
        parse_limit(assignment) for text in assignments for assignment in re.split(r",(?=\s*[A-Za-z])", text)
    )
    with protocol_admin.connect(target) as admin:
        alter_quota(admin, entity, limits)
    shown = ", ".join(f"{key} {_limit(key, value)}" for key, value in limits.items())
    click.echo(f"quota/{printable(_name(entity))} configured: {shown}")


@quotas.command()
@click.argument("names", nargs=-1, metavar="[QUOTA]...")
@_entity_options
@cluster_options
@needs(cluster="AlterConfigs")
def delete(names: Sequence[str], entity: Entity, target: Target) -> None:
    """Delete the named limits of a user or client id, or all its limits."""
    _require(entity)
    keys = [parse_key(name) for text in names for name in text.split(",")]
    with protocol_admin.connect(target) as admin:
        current = {
            key: value
            for quota in list_quotas(admin, entity, exact=True)
            for key, value in quota.limits.items()
        }
        missing = [key for key in keys if key not in current]
        if missing or not current:
            raise click.ClickException(
                f"{_name(entity)} has no {missing[0] if missing else 'quota'}; list them with: strandline quotas"
            )
        warn(
            "a less specific quota applies afterwards, if there is one; otherwise these clients are not limited"
        )
        alter_quota(admin, entity, dict.fromkeys(keys or current))
    shown = ", ".join(f"{key} {_limit(key, current[key])}" for key in keys or current)
    click.echo(f"quota/{printable(_name(entity))} deleted: {shown}")
