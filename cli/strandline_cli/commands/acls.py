"""`strandline acls`: lists, creates and deletes ACLs, with the options of rpk."""

from __future__ import annotations

import asyncio
import functools
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Any, Final

import click

from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.acls import Acl, create_acls, delete_acls, list_acls
from strandline_cli.client.connection import Target, cluster_options, names_of
from strandline_cli.client.denials import needs
from strandline_cli.commands.words import Commands, is_spelled
from strandline_cli.output import (
    confirm,
    output_option,
    print_object,
    print_table,
    printable,
    warn,
    yes_option,
)
from strandline_cluster.acl import CLUSTER_NAME, OPERATIONS, Operation, ResourceType, normal_host

Command = Callable[..., Any]
_COLUMNS: Final = ("PRINCIPAL", "RESOURCE", "NAME", "PATTERN", "OPERATION", "PERMISSION", "HOST")
_FIELDS: Final = (
    "principal",
    "resourceType",
    "resourceName",
    "patternType",
    "operation",
    "permission",
    "host",
)
_PATTERNS: Final = ("literal", "prefixed")
_OPTIONS: Final = (
    ("--allow-principal", "NAME", "Principal of an Allow rule, such as alice or User:alice."),
    ("--deny-principal", "NAME", "Principal of a Deny rule."),
    ("--operation", "NAME,...", "Operation, such as read, write, describe-configs or all."),
    ("--topic", "NAME,...", "Topic, or * for all topics."),
    ("--group", "NAME", "Group, or * for all groups."),
    ("--transactional-id", "NAME", "Transactional id, or * for all ids."),
    ("--host", "ADDRESS,...", "IP address of the clients, or * for all addresses."),
)


@dataclass(frozen=True, slots=True)
class Selection:
    """The values of the options. As a filter, an empty list matches everything."""

    principals: list[tuple[str, str]]
    """Pairs of permission and principal."""
    resources: list[tuple[str, str]]
    """Pairs of resource type and name."""
    operations: list[str]
    hosts: list[str]

    def matches(self, acl: Acl, pattern: str) -> bool:
        """Return whether the filter selects an ACL. The pattern `match` selects every ACL that affects a resource."""
        wildcards = pattern == "match"
        return (
            pattern in ("any", "match", acl.pattern_type.lower())
            and _any(
                acl.applies_to(*resource) if wildcards else resource == (acl.resource_type, acl.resource_name)
                for resource in self.resources
            )
            and _any(
                permission == acl.permission and acl.principal in (name, "User:*" if wildcards else name)
                for permission, name in self.principals
            )
            and _any(
                acl.affects(operation) if wildcards else acl.operation == operation
                for operation in self.operations
            )
            and _any(
                normal_host(acl.host) in (normal_host(host), "*" if wildcards else None)
                for host in self.hosts
            )
        )


def _any(matches: Iterable[bool]) -> bool:
    """Return whether a filter has a matching value, or has no values."""
    found = list(matches)
    return not found or any(found)


def principal(text: str) -> str:
    """Return a principal with its type. A name without a type, such as `system:serviceaccount:a:b`, is a user's."""
    text = text.strip()
    name = re.sub(r"(?i)^user:\s*", "", text)
    if not name:
        raise click.UsageError(f"the principal {text!r} has no name; write for example User:alice")
    return text if name == text and re.match(r"[A-Z][A-Za-z]*:", text) else f"User:{name}"


def _operation(text: str) -> str:
    try:
        return Operation.parse(re.sub(r"[-_ ]", "", text)).text
    except ValueError as error:
        raise click.UsageError(f"--operation {error}") from None


def _split(values: Iterable[str]) -> list[str]:
    """Split comma-separated lists. The subject of a certificate contains commas, and stays whole."""
    return [part.strip() for text in values for part in ([text] if "=" in text else text.split(","))]


def _selection_options(command: Command) -> Command:
    """Add the options that describe ACLs, and pass them as `selection`."""

    @functools.wraps(command)
    def run(*args: Any, cluster: bool, principal_: Sequence[str] = (), **options: Any) -> Any:
        principals = [
            (permission, principal(name))
            for permission in ("Allow", "Deny")
            for name in _split([*options.pop(f"{permission.lower()}_principal"), *principal_])
        ]
        resources = [
            *(("Topic", name) for name in _split(options.pop("topic"))),
            *(("Group", name) for name in options.pop("group")),
            *(("TransactionalId", name) for name in options.pop("transactional_id")),
            *([("Cluster", CLUSTER_NAME)] if cluster else []),
        ]
        operations = [_operation(name) for name in _split(options.pop("operation"))]
        hosts = _split(options.pop("host"))
        return command(*args, selection=Selection(principals, resources, operations, hosts), **options)

    run = click.option("--cluster", is_flag=True, help="The cluster itself.")(run)
    for flag, metavar, text in reversed(_OPTIONS):
        complete = names_of(f"{flag[2:]}s") if flag in ("--topic", "--group") else None
        run = click.option(
            flag, multiple=True, metavar=metavar, shell_complete=complete, help=f"{text} Repeatable."
        )(run)
    return run


class _Pattern(click.Choice[str]):
    """A pattern type. Accepts `prefix`, the spelling of a User."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Parse the option's value."""
        return str(super().convert("prefixed" if str(value).lower() == "prefix" else value, param, ctx))


def _pattern_option(choices: Sequence[str], default: str | None, text: str) -> Callable[[Command], Command]:
    return click.option(
        "--resource-pattern-type",
        "pattern",
        type=_Pattern(choices, case_sensitive=False),
        default=default,
        show_default=default is not None,
        help=text,
    )


_any_principal = click.option(
    "--principal", "principal_", multiple=True, metavar="NAME", help="Principal of any rule. Repeatable."
)


@click.group(cls=Commands, default="list")
def acls() -> None:
    """List, create and delete ACLs.

    Without a subcommand this lists ACLs, with the options of `list`: strandline acls --topic orders.
    """


@acls.command("list")
@_any_principal
@_selection_options
@_pattern_option(
    (*_PATTERNS, "any", "match"), "match", "match includes the prefixes and wildcards that apply."
)
@output_option
@cluster_options
def list_(selection: Selection, pattern: str, output: str, target: Target) -> None:
    """List all ACLs, or those that affect the named principals, resources and operations.

    For the cluster of a data directory, this also names the super users, which Kafka's protocol does not report.
    """
    all_acls = list_acls(target.admin())
    found = [acl for acl in all_acls if selection.matches(acl, pattern)]
    items = [dict(zip(_FIELDS, astuple(acl), strict=True)) for acl in found]
    super_users = None if target.server else asyncio.run(_stored_super_users(target.existing_data_dir))
    named = {name for _, name in selection.principals}
    shown = sorted(user for user in super_users or () if not named or user in named)
    listing = {"items": items} if super_users is None else {"items": items, "superUsers": shown}
    if print_object(output, listing, (f"acl/{':'.join(astuple(acl))}" for acl in found)):
        return
    if found:
        _print(found)
    elif all_acls:
        click.echo("no ACL matches; list all with: strandline acls", err=True)
        if (
            selection.resources
            and pattern == "match"
            and not (selection.principals or selection.operations or selection.hosts)
        ):
            click.echo(
                "without an ACL, only super users have access, unless allowEveryoneIfNoAclFound is set",
                err=True,
            )
    elif super_users is not None:
        click.echo("no ACLs; only super users have access, unless allowEveryoneIfNoAclFound is set", err=True)
    else:
        click.echo("no ACLs; if authorization is off, every client may do everything", err=True)
    if shown:
        click.echo(
            f"super users, who may do everything regardless of ACLs: {printable(', '.join(shown))}", err=True
        )


async def _stored_super_users(data_dir: Path) -> frozenset[str] | None:
    """Return the Cluster's super users, or None if it has no `spec.authorization`."""
    from strandline_cli.store.layout import open_store
    from strandline_cluster.model import CLUSTER, Cluster

    async with open_store(data_dir) as store:
        clusters, _ = await store.list(CLUSTER)
    authorization = Cluster.from_object(clusters[0]).authorization if clusters else None
    return None if authorization is None else authorization.super_users


@acls.command()
@_selection_options
@_pattern_option(_PATTERNS, "literal", "prefixed matches all names that start with the given name.")
@cluster_options
@needs(cluster="Alter")
def create(selection: Selection, pattern: str, target: Target) -> None:
    """Create an ACL for each combination of principal, resource, operation and host.

    For example: strandline acls create --allow-principal alice --operation read --topic orders --group billing
    """
    wanted = combinations(selection, pattern)
    admin = target.admin()
    if denied := sorted({acl.principal for acl in wanted if acl.permission == "Deny"}):
        warn(f"Deny overrides every Allow rule, so this takes access from {', '.join(denied)} immediately")
    _report(wanted, create_acls(admin, wanted), "created")


def combinations(selection: Selection, pattern: str) -> list[Acl]:
    """Return the ACLs to create. Each resource gets the operations that its type has. Raises UsageError."""
    for given, options in (
        (selection.principals, "--allow-principal or --deny-principal"),
        (selection.resources, "--topic, --group, --transactional-id or --cluster"),
        (selection.operations, "--operation"),
    ):
        if not given:
            raise click.UsageError(f"an ACL needs {options}")
    pairs = []
    for kind, name in selection.resources:
        if (name == "*" and pattern == "prefixed") or (kind == "Topic" and name != "*" and "*" in name):
            raise click.UsageError(
                f"{name} would match nothing: use * alone for all names, or a prefix without * and "
                "--resource-pattern-type prefixed"
            )
        known = sorted(allowed.text for allowed in (*OPERATIONS[ResourceType.parse(kind)], Operation.ALL))
        if set(known).isdisjoint(selection.operations):
            raise click.UsageError(f"the operations of a {kind} are {', '.join(known)}; name one of them")
        pairs += [(kind, name, operation) for operation in selection.operations if operation in known]
    if unused := set(selection.operations).difference(operation for _, _, operation in pairs):
        raise click.UsageError(f"none of these resources has the operation {min(unused)}")
    return sorted(
        {
            Acl(
                principal_name,
                kind,
                name,
                "Literal" if kind == "Cluster" else pattern.title(),
                operation,
                permission,
                host,
            )
            for permission, principal_name in selection.principals
            for kind, name, operation in pairs
            for host in selection.hosts or ["*"]
        }
    )


@acls.command()
@_any_principal
@_selection_options
@_pattern_option(
    (*_PATTERNS, "any"), None, "Pattern type.  [default: literal if a resource is named, or else any]"
)
@click.option("--dry-run", is_flag=True, help="Show the matching ACLs, and delete nothing.")
@yes_option
@cluster_options
@needs(cluster="Alter")
def delete(selection: Selection, pattern: str | None, dry_run: bool, yes: bool, target: Target) -> None:
    """Delete the ACLs that match all the options. An ACL that a User declares can be removed only from that User."""
    if not any(astuple(selection)):
        raise click.UsageError("select the ACLs, for example with --principal NAME or --topic NAME")
    if is_spelled("--remove") and selection.principals:
        # For a principal, kafka-acls.sh removes exactly the ACLs that --add would create with the same options.
        selection = replace(
            selection, operations=selection.operations or ["All"], hosts=selection.hosts or ["*"]
        )
    pattern = pattern or ("literal" if selection.resources else "any")
    found = [acl for acl in list_acls(target.admin()) if selection.matches(acl, pattern)]
    if not found:
        raise click.ClickException(
            "no ACL matches; list them with: strandline acls, and select a prefix with --resource-pattern-type prefixed"
        )
    if dry_run:
        _print(found)
        return
    for permission, effect in (
        ("Allow", "{} will lose the access that these ACLs allow"),
        ("Deny", "{} may gain the access that these ACLs deny"),
    ):
        if affected := sorted({acl.principal for acl in found if acl.permission == permission}):
            warn(effect.format(", ".join(affected)))
    confirm("Delete these ACLs?", yes=yes, preview=lambda: _print(found))
    with protocol_admin.connect(target) as admin:
        _report(found, delete_acls(admin, found), "deleted")


def _report(wanted: Sequence[Acl], failures: dict[Acl, str], done: str) -> None:
    """Print the ACLs that were changed. Raises ClickException for the others."""
    if changed := [acl for acl in wanted if acl not in failures]:
        print_table((*_COLUMNS, "RESULT"), [(*astuple(acl), done) for acl in changed])
    if failures:
        count = f"{len(failures)} of {len(wanted)} ACLs" if len(wanted) > 1 else "ACL"
        raise click.ClickException(f"{count} not {done}: " + "\n".join(dict.fromkeys(failures.values())))


def _print(found: Iterable[Acl]) -> None:
    print_table(_COLUMNS, map(astuple, found))
