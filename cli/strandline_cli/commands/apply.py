"""`strandline apply` and `strandline diff`: the equivalents of kubectl's commands for a `strandline dev` cluster.

A local cluster has no Kubernetes API server. It keeps its objects, such as Topics and Users, in a SQLite store in its
data directory, and `apply` writes manifests to that store:

1. Load the manifests from the files.
2. Compare them with the store, which gives a `_Plan`. If any manifest is rejected, nothing is written.
3. Show how many records the changes would delete, and prompt on a terminal if there are any.
4. Write the objects.
5. If the user has confirmed the changes, write the *approvals*.

A shorter retention normally takes effect only after the Cluster's `retentionGracePeriod`, so that a mistake can be
undone before records are deleted. An approval is an annotation that lets one confirmed change skip this wait.

`diff` stops before the prompt, and prints the plan field by field.
"""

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
from strandline_cli.store.layout import INTERNAL_LISTENER, open_store
from strandline_cli.store.object_change import Applied, ObjectChange
from strandline_cli.store.opening import data_dir_option
from strandline_cli.store.passwords import FolderPasswords
from strandline_cli.store.summary import read_leases
from strandline_cli.topic_losses import TopicChange
from strandline_client.text import note
from strandline_cluster.model import LEASE, USER, User
from strandline_cluster.stores.sqlite_store import SqliteStore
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
    """Each accepted manifest with its change, including manifests that change nothing."""
    rejections: list[str]
    """A message for each manifest that is not accepted."""
    topic_changes: list[TopicChange]
    """The settings of each affected topic before and after the changes, from which the deleted records are counted."""
    approvals: list[Approval]
    """Written after the manifests if the user confirms them, so that a shorter retention skips the grace period."""


def _manifest_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that select the manifests and the cluster."""
    for option in (
        # The commands take no arguments. Collecting them lets `_load_all` explain a mistake such as `-f *.yaml`.
        click.argument("others", nargs=-1, metavar=""),
        click.option(
            "--force",
            is_flag=True,
            help="Let a Cluster manifest under another name remove brokers, access control or records.",
        ),
        data_dir_option,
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
    plan = asyncio.run(_make_plan(data_dir, content, force=force))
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
    asyncio.run(_write_manifests(data_dir, content, plan.accepted, force=force))
    if plan.approvals and is_confirmed:
        asyncio.run(_write_approvals(data_dir, plan.approvals))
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
        plan = asyncio.run(_make_plan(data_dir, content, force=force))
        has_changes = _show_changes(data_dir, plan)
    except click.ClickException as error:
        error.exit_code = 2  # type: ignore[misc]
        raise
    sys.exit(1 if has_changes else 0)


def _load_all(names: Sequence[str], others: Sequence[str]) -> FolderContent:
    """Load the manifests that the -f options name. Raises ClickException if any is invalid, or if there are none.

    `others` has the arguments without a -f, which are a usage error. They usually result from a pattern that the shell
    has expanded.
    """
    if others or not names:
        example_names = (*names, *others)[:3] or ("FILE",)
        example = " ".join(f"-f {name}" for name in example_names)
        raise click.UsageError(f"each file needs its own -f, as in {example}; or pass their directory")
    # Arguments may repeat or overlap, as in `-f . -f orders.yaml`.
    content = combined([_load_argument(name) for name in dict.fromkeys(names)])
    if content.problems:
        raise click.ClickException("\n".join(map(str, content.problems)))
    for line in content.skipped():
        click.echo(line, err=True)
    if not content.documents and not any(content.namespaces.values()):
        raise click.ClickException(f"{', '.join(names)}: no strandline.io manifests")
    return content


def _load_argument(name: str) -> FolderContent:
    """Load the manifests of one -f option, which names a file, a directory or standard input."""
    if name == _STDIN:
        # The extra byte lets `load_text` notice input that exceeds the limit.
        return load_text(sys.stdin.buffer.read(MAX_FILE_BYTES + 1), "standard input")
    if "://" in name:
        raise click.ClickException(
            f"{name}: URLs are not supported; review the content, then run: curl -fsSL {name} | strandline apply -f -"
        )
    try:
        return load_path(Path(name))
    except FileNotFoundError as error:
        raise click.ClickException(str(error)) from error


async def _make_plan(data_dir: Path, content: FolderContent, *, force: bool) -> _Plan:
    """Compare the manifests with the store, and return what they would change. Nothing is written."""
    async with open_store(data_dir) as store:
        planner = await ApplyPlanner.read(
            store, content.documents, force=force, namespaces=content.namespaces
        )
        accepted, rejections = await plan_checked(planner, content.documents)
    changes = [change for _, change in accepted]
    affected_topics = planner.topic_changes(changes)
    period_ms = planner.current_grace_period_ms
    approvals = plan_approvals(changes, affected_topics, period_ms) if planner.has_grace_period else []
    return _Plan(accepted, rejections, affected_topics, approvals)


def _show_changes(data_dir: Path, plan: _Plan) -> bool:
    """Print the output of `diff`, and return whether anything would change.

    If a manifest is rejected, the changes of the others are printed first, and then ClickException is raised.
    """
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


async def _write_manifests(
    data_dir: Path, content: FolderContent, planned: Sequence[Planned], *, force: bool
) -> None:
    """Write the planned changes, and print the outcome of each.

    A write can still fail, for example if the store has changed since the plan. The other changes are then written
    nevertheless, and ClickException reports the failures at the end.
    """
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


async def _write_approvals(data_dir: Path, approvals: Sequence[Approval]) -> None:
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
    # Only a running broker holds its Lease. If no broker runs, the listeners are unknown, so there is no warning.
    if not user.has_password or not listener_names:
        return False
    # None of these listeners authenticates clients with SASL.
    return listener_names <= {"PLAINTEXT", "SSL", INTERNAL_LISTENER}


def _print_warnings(document: Document, change: ObjectChange) -> None:
    """Print the warnings and notes about one change to standard error."""
    for warning in change.warnings:
        click.echo(safe(f"warning: {label_of(document)}: {warning}"), err=True)
    for sentence in change.retention_notes():
        note(f"{label_of(document)}: {sentence}")
    if change.outcome is not Applied.CONFIGURED:
        return
    # If a file in the directory of `strandline dev --manifests` declares the object too, that file will undo this
    # change.
    annotations = change.new["metadata"].get("annotations") or {}
    if reminder := manifest_warning(document.key.path, annotations):
        warn(reminder)
