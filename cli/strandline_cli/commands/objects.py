"""`strandline get`, `describe` and `delete`: kubectl's verbs for every kind of object.

Each verb is a click group whose subcommands are the kinds. `_AllKinds` chooses one of two implementations for a kind:

- A *dedicated* command exists for kinds such as topics, groups and brokers. `get topics` simply runs `topics list`.
- A *generic* command is built here for every other kind in `KINDS`, as in `get rebalances`. It reads the objects from
  the store in the data directory of `strandline dev`, and takes its columns from the kind's CRD. It cannot reach a
  remote cluster, but it supports --namespace.

Two ambiguities need a look at the store before a command can be chosen:

- `describe` takes a topic's name without a kind, so `describe users` may mean a topic that is called "users".
  `_AllKinds.parse_args` prefers the topic if it may exist.
- The kind `users` has two meanings. A *User object* is a declared resource. A *login* is a username with stored
  credentials, which may come from a User object, from `strandline users add` or from a Kafka client. `_UsersCommand`
  decides which of them the user means.
"""

import asyncio
import contextlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from strandline_cli.commands.words import Kinds, asks_for_help
from strandline_cli.output import (
    MACHINE_FORMATS,
    WIDE,
    dry_run_option,
    format_table,
    listed,
    output_option,
    print_object,
    printable,
    warn,
    yes_option,
)
from strandline_cli.store.layout import CLUSTER_NAME, DEFAULT_DATA_DIR, DataDir, open_store
from strandline_cli.store.namespaces import namespace_option, store_in
from strandline_cli.store.opening import data_dir_option
from strandline_cluster.access.tenancy import DEFAULT_NAMESPACE
from strandline_cluster.access.user_credentials import entries_of, read_credentials
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    KINDS,
    MALFORMED,
    PARTITION_SET,
    TOPIC,
    USER,
    Object,
    User,
)
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.stores.store import Conflict, NotFound

# The kinds that have dedicated commands, each with its line in --help. `describe` does not support the access kinds.
_DEDICATED_KINDS = {
    "topics": "Topics.",
    "groups": "Consumer groups and share groups.",
    "brokers": "Brokers.",
    "clusters": "The cluster.",
}
_ACCESS_KINDS = {"acls": "ACLs.", "quotas": "Client quotas."}
# What else happens when an object of a kind is deleted. The generic `delete` prints this first.
_DELETION_WARNINGS = {
    CLUSTER: "the brokers keep their records, but Topics and Users are not reconciled until you apply a Cluster again",
    TOPIC: "with deletionPolicy Delete, its records are purged after the grace period",
    USER: "its password and its ACLs, including Deny rules, are deleted with it",
}
# The key in click's `Context.meta` that says whether the command line has --namespace.
_IN_NAMESPACE = "strandline.in_namespace"


@dataclass(frozen=True, slots=True)
class _Scope:
    """The objects of one kind in one namespace of a data directory."""

    data_dir: Path
    namespace: str
    kind: str


@dataclass(frozen=True, slots=True)
class _Users:
    """The User objects and the logins of a namespace."""

    usernames: Mapping[str, str]
    """The username that each User object declares, by the object's name."""
    logins: frozenset[str]

    @property
    def undeclared_logins(self) -> list[str]:
        return sorted(self.logins.difference(self.usernames.values()))

    def means_object(self, name: str) -> bool:
        """Return whether `name`, as in `delete user NAME`, means the User object of that name and not a login.

        An object's name can differ from the username that it declares. A name that is a username normally means the
        login. But if several objects declare that username, it means the object, so that the user can address one of
        them.
        """
        if name not in self.usernames:
            return False
        claim_count = list(self.usernames.values()).count(name)
        if claim_count == 0:
            return name not in self.logins
        return claim_count > 1


def _kinds_by_plural() -> dict[str, str]:
    """Return Strandline's own kinds by their plural name, such as "Rebalance" for "rebalances"."""
    return {info.plural: kind for kind, info in KINDS.items() if info.api_version == API_VERSION}


class _AllKinds(Kinds):
    """One verb, with a subcommand for each kind that supports it.

    `self.name` is the verb. The inherited `_table` has the kinds with dedicated commands, and `_default` is the kind
    that applies if the user names none. Only `describe` has such a default.
    """

    def names(self) -> Mapping[str, str]:
        names = dict(self._table)
        for plural, kind in _kinds_by_plural().items():
            # Users may delete only the kinds that they declare. The cluster itself maintains the others.
            supports_verb = self.name != "delete" or KINDS[kind].declared
            if supports_verb:
                names.setdefault(plural, f"{kind} objects.")
        return names

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        """Return the kind's dedicated command, such as `topics list`, or else a generic one."""
        kind = _kinds_by_plural().get(name)
        dedicated = super().load(ctx, name)
        if kind is None:
            return dedicated
        # The dedicated commands know only the Cluster's namespace.
        is_in_other_namespace = kind in (TOPIC, USER) and ctx.meta.get(_IN_NAMESPACE)
        if dedicated is None or is_in_other_namespace:
            return self._generic_command(kind)
        if kind == USER:
            return _UsersCommand(self._generic_command(kind), dedicated)
        return dedicated

    def _generic_command(self, kind: str) -> click.Command:
        builders = {"get": _get_command, "describe": _describe_command, "delete": _delete_command}
        return builders[str(self.name)](kind)

    def unknown_message(self, word: str) -> str:
        """Return the error for an unknown kind. If `get` knows the kind, explain that only this verb lacks it."""
        plural = get.resolve_name(word) if isinstance(get, Kinds) else None
        if plural is None or plural in self.names():
            return super().unknown_message(word)
        return (
            f"{self.name} does not support {plural}; its kinds are {', '.join(self.names())}. "
            f"List {plural} with: strandline get {plural}"
        )

    def _default_params(self, ctx: click.Context, args: Sequence[str]) -> Mapping[str, Any]:
        """Parse the arguments as the default kind's command would, with the positional ones under "words"."""
        params = super()._default_params(ctx, args)
        if ctx.meta.get(_IN_NAMESPACE):
            # With --namespace, the default kind has the generic command, which calls these arguments "names".
            return {"words": params["names"] or (), **params}
        return params

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Note whether --namespace is given, which `load` needs, and resolve a topic that is named like a kind.

        For example, `describe users` becomes `describe topics users` if the cluster may have a topic of that name.
        """
        ctx.meta[_IN_NAMESPACE] = _has_any_option(args, ("-n", "--namespace"))
        if self._names_topic_like_kind(ctx, args):
            args = [self._default, *args]
        return super().parse_args(ctx, args)

    def _names_topic_like_kind(self, ctx: click.Context, args: Sequence[str]) -> bool:
        """Return whether the only argument is the name of a generic kind, and may also be that of a topic."""
        if not self._default or ctx.meta[_IN_NAMESPACE]:
            return False
        if ctx.resilient_parsing or asks_for_help(ctx, args):
            return False
        params = self._default_params(ctx, args)
        words: Sequence[str] = params["words"] or []
        if len(words) != 1:
            return False
        plural = self.resolve_name(words[0])
        if plural is None or plural in self._table:
            return False
        if params["server"] or params["properties"]:
            return True  # The generic commands cannot read a remote cluster.
        data_dir = Path(params["data_dir"] or DEFAULT_DATA_DIR)
        return asyncio.run(_may_have_topic(data_dir, words[0]))


def _has_any_option(args: Sequence[str], names: Sequence[str]) -> bool:
    return any(word.partition("=")[0] in names for word in args)


class _UsersCommand(click.Command):
    """Stands in for `get users`, `describe users` or `delete users` until the arguments show which command is meant.

    `objects` is the generic command for User objects, and `logins` is the dedicated one of `strandline users`. Click
    runs the command that its context belongs to, so `make_context` hands over by returning the context of the chosen
    command.
    """

    def __init__(self, objects: click.Command, logins: click.Command) -> None:
        super().__init__(objects.name, params=objects.params, help=objects.help)
        self._objects, self._logins = objects, logins

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: object
    ) -> click.Context:
        chosen = self._choose_command(info_name, args, parent)
        return chosen.make_context(info_name, args, parent, **extra)

    def _choose_command(
        self, info_name: str | None, args: list[str], parent: click.Context | None
    ) -> click.Command:
        # User objects exist only in the store of a data directory.
        if _has_any_option(args, ("--file", "--server", "--properties")):
            return self._logins
        params = self._objects.make_context(info_name, list(args), parent, resilient_parsing=True).params
        data_dir = Path(params["data_dir"] or DEFAULT_DATA_DIR)
        if not DataDir(data_dir).store_file.exists():
            return self._logins
        users = asyncio.run(_read_users(data_dir, DEFAULT_NAMESPACE))
        return self._objects if self._means_objects(users, params) else self._logins

    def _means_objects(self, users: _Users, params: Mapping[str, Sequence[str]]) -> bool:
        """Return whether the parsed arguments refer to User objects, and not to logins."""
        names = params["names"] or ()
        if self.name != "get":
            # The commands that describe or delete a login take exactly one name, so several names must be objects.
            return users.means_object(names[0]) if len(names) == 1 else len(names) > 1
        if names:
            return True
        # A plain `get users` shows the objects if there are any. Machine-readable output always has the logins, because
        # programs depend on that format.
        return bool(users.usernames) and params["output"] not in MACHINE_FORMATS


def _get_command(kind: str) -> click.Command:
    @click.command("get", help=f"List {kind} objects: all, or those with these names.")
    @click.argument("names", nargs=-1, metavar="[NAME]...")
    @output_option
    @data_dir_option
    @namespace_option
    def command(names: Sequence[str], output: str, data_dir: Path, namespace: str) -> None:
        scope = _Scope(data_dir, namespace, kind)
        objects = asyncio.run(_read_objects(scope, names))
        if print_object(output, listed(objects, one=len(names) == 1), map(_resource_name, objects)):
            return
        _print_table(scope, objects, wide=output == WIDE)
        if kind == USER and not names:
            _print_undeclared_logins(asyncio.run(_read_users(data_dir, namespace)))

    return command


def _describe_command(kind: str) -> click.Command:
    @click.command("describe", help=f"Show the spec, status and conditions of {kind} objects.")
    @click.argument("names", nargs=-1, metavar="[NAME]...")
    @output_option
    @data_dir_option
    @namespace_option
    def command(names: Sequence[str], output: str, data_dir: Path, namespace: str) -> None:
        from strandline_cli.commands.inspect import Description, describe_objects

        objects = asyncio.run(_read_objects(_Scope(data_dir, namespace, kind), names))
        if not objects:
            click.echo(f"there are no {kind} objects", err=True)
        describe_objects([Description(obj) for obj in objects], output)

    return command


def _delete_command(kind: str) -> click.Command:
    @click.command("delete", help=f"Delete {kind} objects.")
    @click.argument("names", nargs=-1, required=True, metavar="NAME...")
    @dry_run_option
    @yes_option
    @data_dir_option
    @namespace_option
    def command(names: Sequence[str], dry_run: bool, yes: bool, data_dir: Path, namespace: str) -> None:
        scope = _Scope(data_dir, namespace, kind)
        objects = asyncio.run(_read_objects(scope, names))
        for obj in objects:
            _warn_about_deleting(obj)
        if kind == TOPIC:
            _confirm_topic_deletion(data_dir, objects, yes=yes or dry_run)
        for obj in objects:
            if not dry_run:
                asyncio.run(_delete_object(scope, obj))
            click.echo(f"{_resource_name(obj)} deleted{' (dry run)' if dry_run else ''}")

    return command


# -- output ------------------------------------------------------------------------------------------------------------


def _resource_name(obj: Object) -> str:
    return f"{obj['kind'].lower()}/{obj['metadata']['name']}"


def _print_table(scope: _Scope, objects: Sequence[Object], *, wide: bool) -> None:
    from strandline_cli.commands.inspect import with_current_readiness
    from strandline_cli.store import summary

    by_name = {obj["metadata"]["name"]: obj for obj in objects}
    now_ms = time.time_ns() // 1_000_000
    columns, *rows = summary.object_table(scope.kind, by_name.items(), now_ms, wide=wide)
    rows = with_current_readiness(scope.data_dir, columns, rows)
    if rows:
        click.echo(format_table(columns, rows))
    else:
        click.echo(f"there are no {scope.kind} objects", err=True)


def _print_undeclared_logins(users: _Users) -> None:
    if users.undeclared_logins:
        click.echo(f"users without a User object: {printable(', '.join(users.undeclared_logins))}")


def _warn_about_deleting(obj: Object) -> None:
    """Print the consequences of deleting an object that the user may not expect."""
    from strandline_cli.store.declarations import declared_groups_warning, manifest_warning

    if consequence := _DELETION_WARNINGS.get(obj["kind"]):
        warn(f"{_resource_name(obj)}: {consequence}")
    groups = obj["spec"].get("groups") if obj["kind"] == USER else None
    if warning := declared_groups_warning(obj["metadata"]["name"], groups or ()):
        warn(warning)
    if warning := manifest_warning(obj["metadata"]["name"], obj["metadata"].get("annotations") or {}):
        warn(warning)


def _confirm_topic_deletion(data_dir: Path, objects: Sequence[Object], *, yes: bool) -> None:
    """Report the records that are deleted with these Topics, and prompt on a terminal. Raises Abort."""
    from strandline_cli.client.connection import Target
    from strandline_cli.commands.loss_warnings import preview_deletion
    from strandline_cli.store.summary import topic_name

    # With any other policy, only the object is deleted and the records stay.
    names = [topic_name(obj) for obj in objects if obj["spec"].get("deletionPolicy") == "Delete"]
    preview_deletion(Target(None, data_dir, {}), names).confirm("Delete these records?", yes=yes)


# -- store access ------------------------------------------------------------------------------------------------------


async def _read_objects(scope: _Scope, names: Sequence[str]) -> list[Object]:
    """Return the objects with these names, or all objects. Raises ClickException if a name is unknown."""
    async with open_store(scope.data_dir) as store:
        objects, _ = await store_in(store, scope.namespace).list(scope.kind)
    return _select_by_name(scope, objects, names) if names else objects


def _select_by_name(scope: _Scope, objects: Sequence[Object], names: Sequence[str]) -> list[Object]:
    by_name = {obj["metadata"]["name"]: obj for obj in objects}
    unique_names = dict.fromkeys(name.removeprefix(f"{scope.kind.lower()}/") for name in names)
    for name in unique_names:
        if name not in by_name:
            advice = f"list them with: strandline get {KINDS[scope.kind].plural}"
            if scope.namespace != DEFAULT_NAMESPACE:
                advice += f" --namespace {scope.namespace}"
            raise click.ClickException(
                f"there is no {scope.kind} {name}{did_you_mean(name, by_name)}; {advice}"
            )
    return [by_name[name] for name in unique_names]


async def _delete_object(scope: _Scope, obj: Object) -> None:
    name, uid = obj["metadata"]["name"], obj["metadata"]["uid"]
    if scope.kind == CLUSTER:
        _save_cluster_settings(scope.data_dir, obj)
    async with open_store(scope.data_dir) as store:
        with contextlib.suppress(NotFound, Conflict):  # The object was deleted concurrently.
            # The uid protects a new object that has taken the same name since the user saw the warnings.
            await store_in(store, scope.namespace).delete_if(scope.kind, name, uid=uid)


def _save_cluster_settings(data_dir: Path, cluster: Object) -> None:
    """Save a Cluster in the data directory before it is deleted, so that the next start still has its settings."""
    from strandline_cli.store.deleted_cluster import keep_deleted_cluster

    try:
        keep_deleted_cluster(DataDir(data_dir), cluster)
    except OSError as error:
        warn(f"the Cluster's settings cannot be saved, so apply its manifest before the next start: {error}")


def _username(user: Object) -> str:
    """Return the username that a User object declares, or an empty string if the object is malformed."""
    try:
        return User.from_object(user).username
    except MALFORMED:
        return ""


async def _read_users(data_dir: Path, namespace: str) -> _Users:
    async with open_store(data_dir) as cluster_store:
        store = store_in(cluster_store, namespace)
        objects, _ = await store.list(USER)
        credentials = await read_credentials(store, await store.cluster_name(CLUSTER_NAME))
    return _Users(
        usernames={obj["metadata"]["name"]: _username(obj) for obj in objects},
        logins=frozenset(entry.name for entry in entries_of(credentials).values()),
    )


async def _may_have_topic(data_dir: Path, name: str) -> bool:
    """Return whether a topic or a Topic object may have this name. Without a store, that cannot be ruled out.

    A topic can exist without a Topic object, so the PartitionSets, which hold the partitions of every topic, are
    searched too.
    """
    if not DataDir(data_dir).store_file.exists():
        return True
    async with open_store(data_dir) as store:
        topics, _ = await store.list(TOPIC)
        partition_sets, _ = await store.list(PARTITION_SET)
    objects = [*topics, *partition_sets]
    return any(name in (obj["metadata"]["name"], obj["spec"].get("topicName")) for obj in objects)


@click.group(cls=_AllKinds, table={**_DEDICATED_KINDS, **_ACCESS_KINDS, "transactions": "Transactional ids."})
def get() -> None:
    """List objects of a kind: `get topics`, `get rebalances`, `get topic orders -o yaml`."""


@click.group(cls=_AllKinds, table=_DEDICATED_KINDS, default="topics")
def describe() -> None:
    """Show everything about an object: `describe orders`, `describe user alice`, `describe cluster`.

    A name without a kind is a topic's: the name that Kafka clients use, or the name of the Topic object.
    """


@click.group(
    cls=_AllKinds, table={"topics": "Topics.", "groups": _DEDICATED_KINDS["groups"], **_ACCESS_KINDS}
)
def delete() -> None:
    """Delete objects of a kind: `delete topic orders`, `delete group readers`, `delete rebalance demo-1`."""
