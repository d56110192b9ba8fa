"""`strandline acls`: lists, creates and deletes ACLs, with the options of Redpanda's command line, rpk.

An ACL allows or denies a principal one operation on a resource. Its *pattern type* says whether the resource's name is
literal or a prefix. All three commands parse their options into a `Selection`, and use it in two ways:

- `create` creates every combination of the values. Two principals and three topics give six ACLs per operation.
- `list` and `delete` use the selection as a filter. An ACL must match one of the values of each kind that is given.

A filter has a pattern type too, which decides what `--topic orders` selects:

    literal    the ACLs for exactly the topic orders
    prefixed   the ACLs for exactly the prefix orders
    any        both of these
    match      every ACL that affects the topic orders, also one for the prefix ord or for all topics

`list` uses `match` by default, because its user wants to know who has access. `delete` does not offer `match`, so
deleting the ACLs of one topic cannot remove a wildcard that other topics rely on.
"""

import asyncio
import functools
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import astuple, dataclass, replace
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.acls import Acl, create_acls, delete_acls, list_acls
from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import needs
from strandline_cli.client.name_arguments import check_encoding
from strandline_cli.client.options import cluster_options
from strandline_cli.commands.words import Commands, is_spelled
from strandline_cli.output import (
    Command,
    confirm,
    output_option,
    print_object,
    print_table,
    printable,
    warn,
    yes_option,
)
from strandline_cluster.access.acl import CLUSTER_NAME, OPERATIONS, Operation, ResourceType, normal_host

_COLUMNS: Final = ("PRINCIPAL", "RESOURCE", "NAME", "PATTERN", "OPERATION", "PERMISSION", "HOST")
"""The headings of the table. Like `_JSON_FIELDS`, they are in the order of the fields of `Acl`."""
_JSON_FIELDS: Final = (
    "principal",
    "resourceType",
    "resourceName",
    "patternType",
    "operation",
    "permission",
    "host",
)
_PATTERNS: Final = ("literal", "prefixed")
_SELECTION_OPTIONS: Final = (
    ("--allow-principal", "NAME", "Principal of an Allow rule, such as alice or User:alice."),
    ("--deny-principal", "NAME", "Principal of a Deny rule."),
    ("--operation", "NAME,...", "Operation, such as read, write, describe-configs or all."),
    ("--topic", "NAME,...", "Topic, or * for all topics."),
    ("--group", "NAME", "Group, or * for all groups."),
    ("--transactional-id", "NAME", "Transactional id, or * for all ids."),
    ("--host", "ADDRESS,...", "IP address of the clients, or * for all addresses."),
)
"""The flag, the metavar and the help text of each repeatable option that all three commands have."""


class Subject(NamedTuple):
    """A principal, and whether its rule is `Allow` or `Deny`."""

    permission: str
    principal: str


class Resource(NamedTuple):
    """A resource, such as the `Topic` named `orders`."""

    type: str
    name: str


@dataclass(frozen=True, slots=True)
class Selection:
    """The values of the options. As a filter, an empty list matches everything."""

    principals: list[Subject]
    resources: list[Resource]
    operations: list[str]
    hosts: list[str]

    @property
    def is_empty(self) -> bool:
        """Whether no option was given, so that the filter would match every ACL."""
        return not (self.principals or self.resources or self.operations or self.hosts)

    def matches(self, acl: Acl, pattern: str) -> bool:
        """Return whether the filter selects an ACL. The module's docstring explains the values of `pattern`."""
        if pattern == "match":
            return self._affects(acl)
        return pattern in ("any", acl.pattern_type.lower()) and self._names_exactly(acl)

    def _affects(self, acl: Acl) -> bool:
        """Return whether an ACL influences the access that the filter describes.

        The ACL need not name the filter's values. It may cover them with a prefix or a wildcard, or its operation may
        imply the filter's, as allowing Read also allows Describe.
        """
        return (
            _any_or_empty(acl.applies_to(resource.type, resource.name) for resource in self.resources)
            and _any_or_empty(
                acl.permission == subject.permission and acl.principal in (subject.principal, "User:*")
                for subject in self.principals
            )
            and _any_or_empty(acl.affects(operation) for operation in self.operations)
            and _any_or_empty(normal_host(acl.host) in (normal_host(host), "*") for host in self.hosts)
        )

    def _names_exactly(self, acl: Acl) -> bool:
        """Return whether each field of an ACL equals one of the filter's values."""
        return (
            _any_or_empty(resource == (acl.resource_type, acl.resource_name) for resource in self.resources)
            and _any_or_empty(subject == (acl.permission, acl.principal) for subject in self.principals)
            and _any_or_empty(operation == acl.operation for operation in self.operations)
            and _any_or_empty(normal_host(host) == normal_host(acl.host) for host in self.hosts)
        )


@dataclass(frozen=True, slots=True)
class _AccessState:
    """Everything that grants or denies access to a cluster."""

    acls: Sequence[Acl]
    super_users: frozenset[str]
    """The principals that may do everything regardless of ACLs. Empty unless `is_known_to_authorize` is True."""
    is_known_to_authorize: bool
    """Whether the cluster is known to enforce ACLs. False can also mean that this is unknown.

    Kafka's protocol reports neither this nor the super users. Both are known only for a local cluster, whose Cluster
    object the command can read from the data directory.
    """


def _any_or_empty(matches: Iterable[bool]) -> bool:
    """Return whether one field of an ACL passes the filter, given its comparison with each of the filter's values.

    If the user gave no value for the field, there are no comparisons, and every ACL passes.
    """
    results = list(matches)
    return not results or any(results)


def principal(text: str) -> str:
    """Return a principal in the form `Type:name`, so that `alice` and `user:alice` both become `User:alice`.

    Only a capitalized word before a colon counts as another type, as in `Group:admins`. A name such as
    `system:serviceaccount:a:b` is therefore a user's.
    """
    text = text.strip()
    name = re.sub(r"(?i)^user:\s*", "", text)
    if not name:
        raise click.UsageError(f"the principal {text!r} has no name; write for example User:alice")
    has_other_type = name == text and re.match(r"[A-Z][A-Za-z]*:", text) is not None
    return text if has_other_type else f"User:{name}"


def _parse_operation(text: str) -> str:
    """Return Kafka's spelling of an operation, such as `DescribeConfigs` for `describe-configs`. Raises UsageError."""
    try:
        return Operation.parse(re.sub(r"[-_ ]", "", text)).text
    except ValueError as error:
        raise click.UsageError(f"--operation {error}") from None


def _split_lists(values: Iterable[str]) -> list[str]:
    """Split the values of a repeatable option at their commas.

    A value with an equals sign stays whole, because it is the subject of a certificate, such as `CN=alice,O=shop`.
    """
    parts = []
    for text in values:
        is_certificate_subject = "=" in text
        if is_certificate_subject:
            parts.append(text)
        else:
            parts.extend(text.split(","))
    return [part.strip() for part in parts]


def _selection_options(command: Command) -> Command:
    """Add the options that describe ACLs to a command, which receives their values as one argument, `selection`."""

    @functools.wraps(command)
    def run(*args: Any, cluster: bool, principal_: Sequence[str] = (), **options: Any) -> Any:
        # `principal_` has the values of --principal, which selects the rules of both permissions.
        principals = []
        for permission in ("Allow", "Deny"):
            names = _split_lists([*options.pop(f"{permission.lower()}_principal"), *principal_])
            principals += [Subject(permission, principal(name)) for name in names]
        resources = [Resource("Topic", name) for name in _split_lists(options.pop("topic"))]
        resources += [Resource("Group", name) for name in options.pop("group")]
        resources += [Resource("TransactionalId", name) for name in options.pop("transactional_id")]
        if cluster:
            resources.append(Resource("Cluster", CLUSTER_NAME))
        for _, name in (*principals, *resources):
            check_encoding(name)
        operations = [_parse_operation(name) for name in _split_lists(options.pop("operation"))]
        hosts = _split_lists(options.pop("host"))
        return command(*args, selection=Selection(principals, resources, operations, hosts), **options)

    run = click.option("--cluster", is_flag=True, help="The cluster itself.")(run)
    for flag, metavar, text in reversed(_SELECTION_OPTIONS):
        # The shell completes --topic with the names of topics, and --group with those of groups.
        complete = names_of(f"{flag[2:]}s") if flag in ("--topic", "--group") else None
        run = click.option(
            flag, multiple=True, metavar=metavar, shell_complete=complete, help=f"{text} Repeatable."
        )(run)
    return run


class _Pattern(click.Choice[str]):
    """A pattern type. It also accepts `prefix` for `prefixed`, because User manifests have that spelling."""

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


_any_principal_option = click.option(
    "--principal", "principal_", multiple=True, metavar="NAME", help="Principal of any rule. Repeatable."
)


@click.group(cls=Commands, default="list")
def acls() -> None:
    """List, create and delete ACLs.

    Without a subcommand this lists ACLs, with the options of `list`: strandline acls --topic orders.
    """


@acls.command("list")
@_any_principal_option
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
    state = _read_access_state(target)
    matching = _filter_state(state, selection, pattern)
    _print_listing(matching, output, if_empty=_explain_no_match(state, selection, pattern))


def _read_access_state(target: Target) -> _AccessState:
    """Read all ACLs from the brokers. For a local cluster, also read the super users from its store."""
    all_acls = list_acls(target.admin())
    if not target.server:
        super_users = asyncio.run(_stored_super_users(target.existing_data_dir))
        if super_users is not None:
            return _AccessState(all_acls, super_users, is_known_to_authorize=True)
    return _AccessState(all_acls, frozenset(), is_known_to_authorize=False)


async def _stored_super_users(data_dir: Path) -> frozenset[str] | None:
    """Return the Cluster's super users, or None if it has no `spec.authorization`."""
    from strandline_cli.store.layout import open_store
    from strandline_cluster.model import CLUSTER, Cluster

    async with open_store(data_dir) as store:
        clusters, _ = await store.list(CLUSTER)
    authorization = Cluster.from_object(clusters[0]).authorization if clusters else None
    return None if authorization is None else authorization.super_users


def _filter_state(state: _AccessState, selection: Selection, pattern: str) -> _AccessState:
    """Return the ACLs and super users that the options select."""
    principals = {subject.principal for subject in selection.principals}
    return replace(
        state,
        acls=[acl for acl in state.acls if selection.matches(acl, pattern)],
        super_users=state.super_users & principals if principals else state.super_users,
    )


def _explain_no_match(state: _AccessState, selection: Selection, pattern: str) -> str:
    """Return what an empty listing means for the clients' access."""
    default_access = "only super users have access, unless allowEveryoneIfNoAclFound is set"
    if not state.acls and state.is_known_to_authorize:
        return f"no ACLs; {default_access}"
    if not state.acls:
        return "no ACLs; if authorization is off, every client may do everything"
    explanation = "no ACL matches; list all with: strandline acls"
    has_other_filters = selection.principals or selection.operations or selection.hosts
    if selection.resources and pattern == "match" and not has_other_filters:
        explanation += f"\nwithout an ACL, {default_access}"
    return explanation


def _print_listing(state: _AccessState, output: str, *, if_empty: str) -> None:
    """Print ACLs and super users in the format `output`. The message `if_empty` replaces a table without rows."""
    super_users = sorted(state.super_users)
    items = [dict(zip(_JSON_FIELDS, astuple(acl), strict=True)) for acl in state.acls]
    document: dict[str, Any] = {"items": items}
    if state.is_known_to_authorize:
        document["superUsers"] = super_users
    resource_names = (f"acl/{':'.join(astuple(acl))}" for acl in state.acls)
    has_printed = print_object(output, document, resource_names)
    if has_printed:
        return
    if state.acls:
        _print_acls(state.acls)
    else:
        click.echo(if_empty, err=True)
    if super_users:
        names = printable(", ".join(super_users))
        click.echo(f"super users, who may do everything regardless of ACLs: {names}", err=True)


@acls.command()
@_selection_options
@_pattern_option(_PATTERNS, "literal", "prefixed matches all names that start with the given name.")
@cluster_options
@needs(cluster="Alter")
def create(selection: Selection, pattern: str, target: Target) -> None:
    """Create an ACL for each combination of principal, resource, operation and host.

    For example: strandline acls create --allow-principal alice --operation read --topic orders --group billing
    """
    new_acls = combinations(selection, pattern)
    admin = target.admin()
    if denied := _principals_with("Deny", new_acls):
        warn(f"Deny overrides every Allow rule, so this takes access from {', '.join(denied)} immediately")
    _report_changes(new_acls, create_acls(admin, new_acls), "created")


def combinations(selection: Selection, pattern: str) -> list[Acl]:
    """Return an ACL for each combination of the selected principals, resources, operations and hosts.

    Each resource gets only the operations that its type has. For example, Read and Write on a topic and a group give
    the group only Read. Raises UsageError if a resource or an operation would end up in no ACL, which suggests a
    mistake.
    """
    if not selection.principals:
        raise click.UsageError("an ACL needs --allow-principal or --deny-principal")
    if not selection.resources:
        raise click.UsageError("an ACL needs --topic, --group, --transactional-id or --cluster")
    if not selection.operations:
        raise click.UsageError("an ACL needs --operation")
    new_acls = set()
    for resource in selection.resources:
        _check_wildcard(resource, pattern)
        operations = _applicable_operations(resource, selection.operations)
        for subject, operation, host in product(selection.principals, operations, selection.hosts or ["*"]):
            acl = Acl(
                principal=subject.principal,
                resource_type=resource.type,
                resource_name=resource.name,
                pattern_type="Literal" if resource.type == "Cluster" else pattern.title(),
                operation=operation,
                permission=subject.permission,
                host=host,
            )
            new_acls.add(acl)
    if unused := set(selection.operations) - {acl.operation for acl in new_acls}:
        raise click.UsageError(f"none of these resources has the operation {min(unused)}")
    return sorted(new_acls)


def _check_wildcard(resource: Resource, pattern: str) -> None:
    """Raise UsageError for a `*` that Kafka would treat as an ordinary character."""
    is_star_prefix = resource.name == "*" and pattern == "prefixed"
    is_topic_glob = resource.type == "Topic" and resource.name != "*" and "*" in resource.name
    if is_star_prefix or is_topic_glob:
        raise click.UsageError(
            f"{resource.name} would match nothing: use * alone for all names, or a prefix without * and "
            "--resource-pattern-type prefixed"
        )


def _applicable_operations(resource: Resource, requested: Iterable[str]) -> set[str]:
    """Return the requested operations that the resource's type has. Raises UsageError if it has none of them."""
    operations = (*OPERATIONS[ResourceType.parse(resource.type)], Operation.ALL)
    supported = sorted(operation.text for operation in operations)
    if applicable := set(requested).intersection(supported):
        return applicable
    raise click.UsageError(
        f"the operations of a {resource.type} are {', '.join(supported)}; name one of them"
    )


@acls.command()
@_any_principal_option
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
    if selection.is_empty:
        raise click.UsageError("select the ACLs, for example with --principal NAME or --topic NAME")
    # The user typed --remove, as with kafka-acls.sh. For a principal, that script removes exactly the ACLs that --add
    # would create with the same options. A missing operation or host then means All or *, and not any value.
    if is_spelled("--remove") and selection.principals:
        # For a principal, kafka-acls.sh removes exactly the ACLs that --add would create with the same options.
        selection = replace(
            selection, operations=selection.operations or ["All"], hosts=selection.hosts or ["*"]
        )
    if pattern is None:
        pattern = "literal" if selection.resources else "any"
    matching_acls = [acl for acl in list_acls(target.admin()) if selection.matches(acl, pattern)]
    if not matching_acls:
        raise click.ClickException(
            "no ACL matches; list them with: strandline acls, and select a prefix with --resource-pattern-type prefixed"
        )
    if dry_run:
        _print_acls(matching_acls)
        return
    if allowed := _principals_with("Allow", matching_acls):
        warn(f"{', '.join(allowed)} will lose the access that these ACLs allow")
    if denied := _principals_with("Deny", matching_acls):
        warn(f"{', '.join(denied)} may gain the access that these ACLs deny")
    confirm("Delete these ACLs?", yes=yes, preview=lambda: _print_acls(matching_acls))
    with protocol_admin.connect(target) as admin:
        _report_changes(matching_acls, delete_acls(admin, matching_acls), "deleted")


def _principals_with(permission: str, rules: Iterable[Acl]) -> list[str]:
    return sorted({acl.principal for acl in rules if acl.permission == permission})


def _report_changes(requested: Sequence[Acl], failures: dict[Acl, str], outcome: str) -> None:
    """Print the requested ACLs that were changed, and then raise ClickException if any has failed.

    `failures` has the error message of each ACL that failed. `outcome` is `created` or `deleted`.
    """
    if changed := [acl for acl in requested if acl not in failures]:
        print_table((*_COLUMNS, "RESULT"), [(*astuple(acl), outcome) for acl in changed])
    if failures:
        count = f"{len(failures)} of {len(requested)} ACLs" if len(requested) > 1 else "ACL"
        raise click.ClickException(f"{count} not {outcome}: " + "\n".join(dict.fromkeys(failures.values())))


def _print_acls(rules: Iterable[Acl]) -> None:
    print_table(_COLUMNS, map(astuple, rules))
