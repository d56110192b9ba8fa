"""`strandline apply` and `diff`: write manifests to the store of a `strandline dev` cluster, or preview that.

`apply_plan` decides what each manifest changes. `strandline diff` prints the changes, and `strandline apply` writes
them only if every manifest is accepted.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from strandline_cli.client.connection import Target
from strandline_cli.commands.loss_warnings import confirm_losses, preview_changes
from strandline_cli.commands.words import files
from strandline_cli.output import safe, warn, yes_option
from strandline_cli.store.apply_plan import ApplyPlanner
from strandline_cli.store.applying import (
    Planned,
    label_namespaces,
    label_of,
    plan_checked,
    write_each,
)
from strandline_cli.store.approvals import Approval, plan_approvals, write_approval
from strandline_cli.store.declarations import manifest_warning
from strandline_cli.store.layout import DEFAULT_DATA_DIR, INTERNAL_LISTENER, open_store
from strandline_cli.store.object_change import Applied, ObjectChange
from strandline_cli.store.passwords import FolderPasswords
from strandline_cli.store.summary import read_leases
from strandline_cli.text import note
from strandline_cli.topic_losses import TopicChange
from strandline_cluster.model import LEASE, USER, User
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


@dataclass(frozen=True, slots=True)
class _Plan:
    """What a set of manifests would change."""

    accepted: list[Planned]
    rejections: list[str]
    """A message for each manifest that is not accepted."""
    topic_changes: list[TopicChange]
    approvals: list[Approval]
    """Written after the manifests if the user confirms them, so that a shorter retention skips the grace period."""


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
@yes_option
def apply(
    names: Sequence[str], data_dir: Path, others: Sequence[str], dry_run: str, force: bool, yes: bool
) -> None:
    """Create or update objects from manifests. Nothing is applied if any manifest is invalid.

    A change that deletes records reports how many, and prompts on a terminal. A change that is confirmed at the prompt
    or with --yes does not wait for the Cluster's retentionGracePeriod.
    """
    content = _load_all(names, others)
    plan = asyncio.run(_plan(data_dir, content, force=force))
    if plan.rejections:
        raise click.ClickException("\n".join((*plan.rejections, "nothing was applied")))
    for document, change in plan.accepted:
        _print_warnings(document, change)
    losses = preview_changes(Target(None, data_dir, {}), plan.topic_changes)
    if dry_run != "none":
        for document, change in plan.accepted:
            click.echo(f"{label_of(document)} {change.outcome} (dry run)")
        return
    is_confirmed = confirm_losses(losses, "Apply these manifests?", yes=yes)
    asyncio.run(_write(data_dir, content, plan.accepted, force=force))
    if plan.approvals and is_confirmed:
        asyncio.run(_approve(data_dir, plan.approvals))
    elif plan.approvals:
        note("a shorter retention waits for the Cluster's retentionGracePeriod; --yes applies it at once")


@click.command()
@_manifest_options
def diff(names: Sequence[str], data_dir: Path, others: Sequence[str], force: bool) -> None:
    """Show what `apply` would change, field by field, and change nothing.

    The exit code is 0 if there are no changes, 1 if there are changes, and 2 on an error.
    """
    try:
        content = _load_all(names, others)
        plan = asyncio.run(_plan(data_dir, content, force=force))
        has_changes = _show_changes(data_dir, plan)
    except click.ClickException as error:
        error.exit_code = 2  # type: ignore[misc]
        raise
    sys.exit(1 if has_changes else 0)


def _load_all(names: Sequence[str], others: Sequence[str]) -> FolderContent:
    """Load the manifests of files and directories. Raises ClickException if any is invalid or there are none."""
    if others or not names:
        example_names = (*names, *others)[:3] or ("FILE",)
        example = " ".join(f"-f {name}" for name in example_names)
        raise click.UsageError(f"each file needs its own -f, as in {example}; or pass their directory")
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


async def _plan(data_dir: Path, content: FolderContent, *, force: bool) -> _Plan:
    async with open_store(data_dir) as store:
        planner = await ApplyPlanner.read(
            store, content.documents, force=force, namespaces=content.namespaces
        )
        accepted, rejections = await plan_checked(planner, content.documents)
    changes = [change for _, change in accepted]
    effects = planner.topic_changes(changes)
    period_ms = planner.current_grace_period_ms
    approvals = plan_approvals(changes, effects, period_ms) if planner.has_grace_period else []
    return _Plan(accepted, rejections, effects, approvals)


def _show_changes(data_dir: Path, plan: _Plan) -> bool:
    """Print the changes, and return whether there are any."""
    changes = [
        (document, change) for document, change in plan.accepted if change.outcome is not Applied.UNCHANGED
    ]
    for document, change in changes:
        click.echo("\n".join(change.lines()))
        _print_warnings(document, change)
    if plan.rejections:
        raise click.ClickException("\n".join(plan.rejections))
    preview_changes(Target(None, data_dir, {}), plan.topic_changes)
    return bool(changes)


async def _write(data_dir: Path, content: FolderContent, planned: Sequence[Planned], *, force: bool) -> None:
    rejections = []
    async with open_store(data_dir) as store:
        planner = await ApplyPlanner.read(
            store, content.documents, force=force, namespaces=content.namespaces
        )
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
    if rejections:
        raise click.ClickException("\n".join(rejections))


async def _approve(data_dir: Path, approvals: Sequence[Approval]) -> None:
    async with open_store(data_dir) as store:
        for approval in approvals:
            await write_approval(store, approval)


async def _lacks_listener(store: SqliteStore, user: User) -> bool:
    """Return whether a User has a password, but the running brokers have no listener that could accept it."""
    lease_objects, _ = await store.list(LEASE)
    listener_names: set[str] = set()
    for lease in read_leases(lease_objects):
        if lease.held:
            listener_names.update(lease.listeners)
    if not user.has_password or not listener_names:
        return False
    return listener_names <= {"PLAINTEXT", "SSL", INTERNAL_LISTENER}


def _print_warnings(document: Document, change: ObjectChange) -> None:
    for warning in change.warnings:
        click.echo(safe(f"warning: {label_of(document)}: {warning}"), err=True)
    for sentence in change.retention_notes():
        note(f"{label_of(document)}: {sentence}")
    if change.outcome is not Applied.CONFIGURED:
        return
    annotations = change.new["metadata"].get("annotations") or {}
    if reminder := manifest_warning(document.key.path, annotations):
        warn(reminder)
