"""`strandline get`, `describe` and `delete` for every kind in `KINDS`.

Topics, groups, brokers and the Cluster have commands of their own. Every other kind gets a generic command, which reads
the embedded store and takes its columns from the kind's CRD.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from strandline_cli.commands.words import Kinds
from strandline_cli.output import (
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
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import Conflict, NotFound
from strandline_cluster.tenancy import DEFAULT_NAMESPACE
from strandline_cluster.user_credentials import entries_of, read_credentials

_BUILT_IN = {
    "topics": "Topics.",
    "groups": "Consumer groups and share groups.",
    "brokers": "Brokers.",
    "clusters": "The cluster.",
}
_ACCESS = {"acls": "ACLs.", "quotas": "Client quotas."}
_DELETION_WARNINGS = {
    CLUSTER: "the brokers keep their records, but Topics and Users are not reconciled until you apply a Cluster again",
    TOPIC: "with deletionPolicy Delete, its records are purged after the grace period",
    USER: "its password and its ACLs, including Deny rules, are deleted with it",
}
_IN_NAMESPACE = "strandline.in_namespace"
_data_dir = click.option(
    "--data-dir", type=click.Path(path_type=Path), default=DEFAULT_DATA_DIR, show_default=True
)


def _kinds() -> dict[str, str]:
    """Return Strandline's own kinds by plural name."""
    return {info.plural: kind for kind, info in KINDS.items() if info.api_version == API_VERSION}


class _AllKinds(Kinds):
    """Adds the kinds of `KINDS` to those that have their own commands."""

    def names(self) -> Mapping[str, str]:
        kinds = {
            plural: kind for plural, kind in _kinds().items() if self.name != "delete" or KINDS[kind].declared
        }
        return {
            **self._table,
            **{plural: f"{kind} objects." for plural, kind in kinds.items() if plural not in self._table},
        }

    def load(self, ctx: click.Context, name: str) -> click.Command | None:
        kind, own = _kinds().get(name), super().load(ctx, name)
        if kind in (TOPIC, USER) and ctx.meta.get(_IN_NAMESPACE):
            own = None  # The other commands know only the Cluster's namespace.
        if kind is None or (own is not None and kind != USER):
            return own
        generic = {"get": _get, "describe": _describe, "delete": _delete}[str(self.name)](kind)
        return generic if own is None else _UsersCommand(generic, own)

    def unknown_message(self, word: str) -> str:
        listed = get.resolve_name(word) if isinstance(get, Kinds) else None
        if listed is None or listed in self.names():
            return super().unknown_message(word)
        return (
            f"{self.name} does not support {listed}; its kinds are {', '.join(self.names())}. "
            f"List {listed} with: strandline get {listed}"
        )

    def _default_params(self, ctx: click.Context, args: Sequence[str]) -> Mapping[str, Any]:
        params = super()._default_params(ctx, args)
        return {"words": params["names"] or (), **params} if ctx.meta.get(_IN_NAMESPACE) else params

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Treat the only name in `describe users` as a topic's if there may be such a topic."""
        ctx.meta[_IN_NAMESPACE] = any(word.partition("=")[0] in ("-n", "--namespace") for word in args)
        is_ambiguous = self._default and not ctx.meta[_IN_NAMESPACE]
        if is_ambiguous and not ctx.resilient_parsing and not set(args) & set(ctx.help_option_names):
            params = self._default_params(ctx, args)
            words: Sequence[str] = params["words"] or []
            if len(words) == 1 and self.resolve_name(words[0]) not in (None, *self._table):
                folder = Path(params["data_dir"] or DEFAULT_DATA_DIR)
                if params["server"] or params["properties"] or asyncio.run(_may_have_topic(folder, words[0])):
                    args = [self._default, *args]
        return super().parse_args(ctx, args)


class _UsersCommand(click.Command):
    """Chooses between User objects and the logins of `strandline users`, which share the word."""

    def __init__(self, objects: click.Command, logins: click.Command) -> None:
        super().__init__(objects.name, params=objects.params, help=objects.help)
        self._objects, self._logins = objects, logins

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: object
    ) -> click.Context:
        chosen = self._logins
        if not any(word.partition("=")[0] in ("--file", "--server", "--properties") for word in args):
            params = self._objects.make_context(info_name, list(args), parent, resilient_parsing=True).params
            folder = Path(params["data_dir"] or DEFAULT_DATA_DIR)
            if DataDir(folder).store_file.exists() and asyncio.run(self._means_objects(folder, params)):
                chosen = self._objects
        return chosen.make_context(info_name, args, parent, **extra)

    async def _means_objects(self, folder: Path, params: Mapping[str, Sequence[str]]) -> bool:
        names = params["names"] or ()
        async with open_store(folder) as store:
            usernames = {obj["metadata"]["name"]: _username(obj) for obj in (await store.list(USER))[0]}
            logins = await _logins(store)
        if self.name == "get":  # Programs read the logins from `get users -o json`.
            return bool(names) or (bool(usernames) and params["output"] not in ("json", "yaml", "name"))
        if len(names) != 1 or names[0] not in usernames:
            return len(names) > 1
        # A username takes precedence over an object's name, unless several Users claim it.
        claims = list(usernames.values()).count(names[0])
        return claims > 1 or (claims == 0 and names[0] not in logins)


def _get(kind: str) -> click.Command:
    @click.command("get", help=f"List {kind} objects: all, or those with these names.")
    @click.argument("names", nargs=-1, metavar="[NAME]...")
    @output_option
    @_data_dir
    @namespace_option
    def command(names: Sequence[str], output: str, data_dir: Path, namespace: str) -> None:
        from strandline_cli.commands.inspect import with_current_readiness
        from strandline_cli.store import summary

        async def show() -> None:
            async with open_store(data_dir) as store:
                place = store_in(store, namespace)
                found = {obj["metadata"]["name"]: obj for obj in await _find(place, kind, names, namespace)}
                logins = await _logins(place) if kind == USER and not names else set()
            shown = listed(list(found.values()), one=len(names) == 1)
            if print_object(output, shown, (f"{kind.lower()}/{name}" for name in found)):
                return
            columns, *rows = summary.object_table(
                kind, found.items(), time.time_ns() // 1_000_000, wide=output == WIDE
            )
            rows = with_current_readiness(data_dir, columns, rows)
            click.echo(format_table(columns, rows) if rows else f"there are no {kind} objects", err=not rows)
            if others := sorted(logins.difference(map(_username, found.values()))):
                click.echo(f"users without a User object: {printable(', '.join(others))}")

        asyncio.run(show())

    return command


def _describe(kind: str) -> click.Command:
    @click.command("describe", help=f"Show the spec, status and conditions of {kind} objects.")
    @click.argument("names", nargs=-1, metavar="[NAME]...")
    @output_option
    @_data_dir
    @namespace_option
    def command(names: Sequence[str], output: str, data_dir: Path, namespace: str) -> None:
        from strandline_cli.commands.inspect import describe_objects, with_store

        async def show(store: SqliteStore) -> None:
            found = await _find(store_in(store, namespace), kind, names, namespace)
            if not found:
                click.echo(f"there are no {kind} objects", err=True)
            describe_objects([(obj, []) for obj in found], output)

        with_store(data_dir, show)

    return command


def _delete(kind: str) -> click.Command:
    @click.command("delete", help=f"Delete {kind} objects.")
    @click.argument("names", nargs=-1, required=True, metavar="NAME...")
    @dry_run_option
    @yes_option
    @_data_dir
    @namespace_option
    def command(names: Sequence[str], dry_run: bool, yes: bool, data_dir: Path, namespace: str) -> None:
        from strandline_cli.store.apply_plan import manifest_warning

        async def read() -> list[Object]:
            async with open_store(data_dir) as store:
                return await _find(store_in(store, namespace), kind, names, namespace)

        async def remove(name: str, uid: str) -> None:
            async with open_store(data_dir) as store:
                with contextlib.suppress(NotFound, Conflict):  # The object was deleted concurrently.
                    await store_in(store, namespace).delete_if(kind, name, uid=uid)

        objects = asyncio.run(read())
        for metadata in (obj["metadata"] for obj in objects):
            if kind in _DELETION_WARNINGS:
                warn(f"{kind.lower()}/{metadata['name']}: {_DELETION_WARNINGS[kind]}")
            if warning := manifest_warning(metadata["name"], metadata.get("annotations") or {}):
                warn(warning)
        if kind == TOPIC:
            _confirm_topic_deletion(data_dir, objects, yes=yes or dry_run)
        for metadata in (obj["metadata"] for obj in objects):
            if not dry_run:
                asyncio.run(remove(metadata["name"], metadata["uid"]))
            click.echo(f"{kind.lower()}/{metadata['name']} deleted{' (dry run)' if dry_run else ''}")

    return command


def _confirm_topic_deletion(data_dir: Path, objects: Sequence[Object], *, yes: bool) -> None:
    """Report the records that are deleted with these Topics, and prompt on a terminal. Raises Abort."""
    from strandline_cli.client.connection import Target
    from strandline_cli.commands.loss_warnings import confirm_losses, preview_deletion
    from strandline_cli.store.summary import topic_name

    names = [topic_name(obj) for obj in objects if obj["spec"].get("deletionPolicy") == "Delete"]
    confirm_losses(preview_deletion(Target(None, data_dir, {}), names), "Delete these records?", yes=yes)


async def _find(store: SqliteStore, kind: str, names: Sequence[str], namespace: str) -> list[Object]:
    """Return the objects with these names, or all objects. Raises ClickException if a name is unknown."""
    from strandline_cluster.validation.schema import did_you_mean

    known = {obj["metadata"]["name"]: obj for obj in (await store.list(kind))[0]}
    wanted = dict.fromkeys(name.removeprefix(f"{kind.lower()}/") for name in names)
    for name in wanted:
        if name not in known:
            advice = f"list them with: strandline get {KINDS[kind].plural}"
            if namespace != DEFAULT_NAMESPACE:
                advice += f" --namespace {namespace}"
            raise click.ClickException(f"there is no {kind} {name}{did_you_mean(name, known)}; {advice}")
    return [known[name] for name in wanted or known]


def _username(user: Object) -> str:
    try:
        return User.from_object(user).username
    except MALFORMED:
        return ""


async def _logins(store: SqliteStore) -> set[str]:
    data = await read_credentials(store, await store.cluster_name(CLUSTER_NAME))
    return {entry.name for entry in entries_of(data).values()}


async def _may_have_topic(folder: Path, name: str) -> bool:
    if not DataDir(folder).store_file.exists():
        return True
    async with open_store(folder) as store:
        objects = [*(await store.list(TOPIC))[0], *(await store.list(PARTITION_SET))[0]]
    return any(name in (obj["metadata"]["name"], obj["spec"].get("topicName")) for obj in objects)


@click.group(cls=_AllKinds, table={**_BUILT_IN, **_ACCESS, "transactions": "Transactional ids."})
def get() -> None:
    """List objects of a kind: `get topics`, `get rebalances`, `get topic orders -o yaml`."""


@click.group(cls=_AllKinds, table=_BUILT_IN, default="topics")
def describe() -> None:
    """Show everything about an object: `describe orders`, `describe user alice`, `describe cluster`.

    A name without a kind is a topic's: the name that Kafka clients use, or the name of the Topic object.
    """


@click.group(cls=_AllKinds, table={"topics": "Topics.", "groups": _BUILT_IN["groups"], **_ACCESS})
def delete() -> None:
    """Delete objects of a kind: `delete topic orders`, `delete group readers`, `delete rebalance demo-1`."""
