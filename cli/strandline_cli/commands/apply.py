"""`strandline apply` and `diff`: write manifests to the store of a `strandline dev` cluster, or preview that.

`apply_plan` decides what each manifest changes. `strandline diff` prints the changes, and `strandline apply` writes
them only if every manifest is accepted.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from strandline_cli.commands.words import files
from strandline_cli.output import safe, warn
from strandline_cli.store.apply_plan import ANNOTATION_SOURCE, Applied, ApplyPlanner, ObjectChange
from strandline_cli.store.applying import (
    label_namespaces,
    label_of,
    plan_checked,
    write_each,
)
from strandline_cli.store.layout import DEFAULT_DATA_DIR, INTERNAL_LISTENER, open_store
from strandline_cli.store.passwords import FolderPasswords
from strandline_cli.store.summary import read_leases
from strandline_cluster.model import LEASE, TOPIC, USER, User
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.validation.manifests import (
    MAX_FILE_BYTES,
    Document,
    FolderContent,
    combined,
    load_path,
    load_text,
)

_STDIN = "-"


def _manifest_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select the manifests and the cluster."""
    for option in (
        click.argument("others", nargs=-1, metavar=""),
        click.option(
            "--force",
            is_flag=True,
            help="Let a Cluster manifest under another name remove brokers, access control or records.",
        ),
        click.option(
            "--data-dir", type=click.Path(path_type=Path), default=DEFAULT_DATA_DIR, show_default=True
        ),
        click.option(
            "-f",
            "--filename",
            "names",
            multiple=True,
            metavar="FILE|FOLDER|-",
            shell_complete=files,
            help="Manifest file, directory (read recursively), or - for standard input. Repeatable.",
        ),
    ):
        command = option(command)
    return command


@click.command()
@_manifest_options
@click.option(
    "--dry-run",
    is_flag=False,
    flag_value="server",
    default="none",
    # The same values as in kubectl.
    type=click.Choice(["none", "server", "client"]),
    metavar="",
    help="Show the result without changing anything.",
)
def apply(names: Sequence[str], data_dir: Path, others: Sequence[str], dry_run: str, force: bool) -> None:
    """Create or update objects from manifests. Nothing is applied if any manifest is invalid."""
    content = _load_all(names, others)
    asyncio.run(_apply_all(data_dir, content, dry_run=dry_run != "none", force=force))


@click.command()
@_manifest_options
def diff(names: Sequence[str], data_dir: Path, others: Sequence[str], force: bool) -> None:
    """Show what `apply` would change, field by field, and change nothing.

    The exit code is 0 if there are no changes, 1 if there are changes, and 2 on an error.
    """
    try:
        changed = asyncio.run(_show_changes(data_dir, _load_all(names, others), force=force))
    except click.ClickException as error:
        error.exit_code = 2  # type: ignore[misc]
        raise
    sys.exit(1 if changed else 0)


def _load_all(names: Sequence[str], others: Sequence[str]) -> FolderContent:
    """Load the manifests of files and directories. Raises ClickException if any is invalid or there are none."""
    if others or not names:
        wanted = " ".join(f"-f {name}" for name in (*names, *others)[:3]) or "-f FILE"
        raise click.UsageError(f"each file needs its own -f, as in {wanted}; or pass their directory")
    # Arguments may repeat or overlap, as in `-f . -f orders.yaml`.
    content = combined([_load(name) for name in dict.fromkeys(names)])
    if content.problems:
        raise click.ClickException("\n".join(map(str, content.problems)))
    for line in content.skipped():
        click.echo(line, err=True)
    if not content.documents and not any(content.namespaces.values()):
        raise click.ClickException(f"{', '.join(names)}: no strandline.io manifests")
    return content


def _load(name: str) -> FolderContent:
    if name == _STDIN:
        return load_text(sys.stdin.buffer.read(MAX_FILE_BYTES + 1), "standard input")
    if "://" in name:
        raise click.ClickException(
            f"{name}: URLs are not supported; review the content, then run: curl -fsSL {name} | strandline apply -f -"
        )
    try:
        return load_path(Path(name))
    except FileNotFoundError as error:
        raise click.ClickException(str(error)) from error


async def _show_changes(data_dir: Path, content: FolderContent, *, force: bool) -> bool:
    """Print the changes, and return whether there are any."""
    documents = content.documents
    async with open_store(data_dir) as store:
        planner = await ApplyPlanner.read(store, documents, force=force, namespaces=content.namespaces)
        planned, rejections = await plan_checked(planner, documents)
    changes = [(document, change) for document, change in planned if change.outcome is not Applied.UNCHANGED]
    for document, change in changes:
        click.echo("\n".join(change.lines()))
        _print_warnings(document, change)
    if rejections:
        raise click.ClickException("\n".join(rejections))
    return bool(changes)


async def _apply_all(data_dir: Path, content: FolderContent, *, dry_run: bool, force: bool) -> None:
    documents = content.documents
    async with open_store(data_dir) as store:
        planner = await ApplyPlanner.read(store, documents, force=force, namespaces=content.namespaces)
        planned, rejections = await plan_checked(planner, documents)
        if rejections:
            raise click.ClickException("\n".join((*rejections, "nothing was applied")))
        for document, change in planned:
            _print_warnings(document, change)
        if dry_run:
            for document, change in planned:
                click.echo(f"{label_of(document)} {change.outcome} (dry run)")
            return
        await label_namespaces(store, content)
        async for document, written in write_each(planner, planned):
            if isinstance(written, Exception):
                rejections.append(str(written))
                continue
            click.echo(f"{label_of(document)} {written.outcome}")
            if written.new["kind"] == USER and await _lacks_listener(store, User.from_object(written.new)):
                warn(
                    f"{label_of(document)} cannot authenticate without a SASL listener; {FolderPasswords.advice}"
                )
            if written.outcome is Applied.CONFIGURED and (source := _watched_file(written, document)):
                click.echo(
                    f"warning: {source} in the --manifests directory declares {document.key.path} too, and takes effect "
                    "at the next start: change it there",
                    err=True,
                )
    if rejections:
        raise click.ClickException("\n".join(rejections))


async def _lacks_listener(store: SqliteStore, user: User) -> bool:
    """Return whether a User has a password, but the running brokers have no listener that could accept it."""
    leases = read_leases((await store.list(LEASE))[0])
    names = {name for lease in leases if lease.held for name in lease.listeners}
    return user.has_password and bool(names) and names <= {"PLAINTEXT", "SSL", INTERNAL_LISTENER}


def _print_warnings(document: Document, change: ObjectChange) -> None:
    for warning in change.warnings:
        click.echo(safe(f"warning: {label_of(document)}: {warning}"), err=True)


def _watched_file(change: ObjectChange, document: Document) -> str:
    """Return the file of `strandline dev --manifests` that also declares a Topic, unless it is this one."""
    if document.key.kind != TOPIC:
        return ""
    source: str = (change.new["metadata"].get("annotations") or {}).get(ANNOTATION_SOURCE, "")
    return "" if source and document.file.endswith(source) else source
