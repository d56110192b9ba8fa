"""`strandline mirror`: copies topics from another cluster with the same offsets, and promotes them."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import re
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from strandline_cli.client.connection import Command, Target, cluster_options, target_of
from strandline_cli.client.protocol.endpoint import Endpoint
from strandline_cli.commands.manifest_file import read_manifest
from strandline_cli.commands.mirror_resource import MirrorResource, serve
from strandline_cli.commands.words import Commands
from strandline_cli.errors import CommandError
from strandline_cli.mirror import report, rules
from strandline_cli.mirror.copier import Copier
from strandline_cli.mirror.errors import RequestError, problem_of
from strandline_cli.mirror.plan import Plan, PlannedTopic, make_plan
from strandline_cli.mirror.spec import MirrorSpec, Selector, SpecError
from strandline_cli.mirror.state import Topic
from strandline_cli.mirror.status import MirrorStatus, Reason, TopicState, TopicStatus
from strandline_cli.output import (
    WIDE,
    confirm,
    output_option,
    plural,
    print_object,
    print_table,
    printable,
    to_yaml,
    warn,
    yes_option,
)
from strandline_cluster.model import API_VERSION
from strandline_cluster.validation.quantity import size as format_bytes

T = TypeVar("T")
logger = logging.getLogger("strandline_cli.mirror")
_POLL_S: Final = 0.25
_REPORT_S: Final = 2.0
_PROGRESS_S: Final = 60.0
_FORCE_TIMEOUT_S: Final = 120


@dataclass(frozen=True)
class _Arguments:
    """The manifest and the two clusters."""

    file: Path
    source: Callable[[], Endpoint]
    target: Callable[[], Endpoint]

    def manifest(self) -> Any:
        return read_manifest(self.file, "Mirror")

    def spec(self) -> MirrorSpec:
        try:
            return MirrorSpec.from_manifest(self.manifest())
        except SpecError as error:
            raise click.ClickException(f"{self.file}: {error}") from None

    def call(self, work: Callable[[Copier], Awaitable[T]]) -> T:
        """Run a coroutine function with a new copier."""
        spec = self.spec()

        async def main() -> T:
            with contextlib.closing(Copier(spec, self.source, self.target)) as copier:
                return await work(copier)

        try:
            return asyncio.run(main())
        except RequestError as error:
            raise click.ClickException(problem_of(error).message) from None


def _mirror_options(command: Command) -> Command:
    """Add the options that name the manifest and the two clusters, and pass them as `arguments`."""

    @click.option("-f", "--filename", type=click.Path(path_type=Path), help="The Mirror manifest.")
    @click.option(
        "--source",
        metavar="FILE|HOST:PORT",
        help="The cluster to copy from: a client's properties file with bootstrap.servers, or an address.",
    )
    @cluster_options
    @functools.wraps(command)
    def run(filename: Path | None, source: str | None, target: Target, **options: Any) -> Any:
        context = click.get_current_context()
        alternative = ", or only --name for a Mirror on Kubernetes" if "name" in options else ""
        name, namespace = options.pop("name", None), options.pop("namespace", None)
        if name and not (filename or source):
            return command(arguments=MirrorResource(name, namespace), **options)
        if name or namespace or filename is None or not source:
            raise click.UsageError(f"pass --filename and --source{alternative}")
        is_address = re.search(r":[0-9]+$", source) and not Path(source).exists()

        def load_source() -> Endpoint:
            return Endpoint(source) if is_address else Endpoint.from_file(Path(source))

        load_source().validate()
        # The addresses of a local cluster come from its store, which cannot be read inside an event loop.
        first = Endpoint(target.addresses, target.settings)
        first.validate()

        def load_target() -> Endpoint:
            try:
                return Endpoint(first.servers, target_of(context).settings)
            except click.UsageError as error:
                raise CommandError(error.message) from None

        arguments = _Arguments(filename, load_source, load_target)
        return command(arguments=arguments, **options)

    return run


def _resource_options(command: Command) -> Command:
    """Add the options with which `_mirror_options` passes a Mirror on Kubernetes instead."""
    name = click.option("--name", help="A Mirror on Kubernetes, instead of --filename and --source.")
    namespace = click.option(
        "-n", "--namespace", help="Its namespace.  [default: that of the kubeconfig's context]"
    )
    return name(namespace(command))


@click.group(cls=Commands)
def mirror() -> None:
    """Copy topics from Kafka or Strandline with the same offsets.

    --source names the cluster to copy from. The other connection options name the Strandline cluster to copy to.
    """


mirror.add_command(serve)


@mirror.command()
@click.option(
    "--topic-manifests", is_flag=True, help="Print only Topic manifests, for topics that Git manages."
)
@output_option
@_mirror_options
def plan(topic_manifests: bool, output: str, arguments: _Arguments) -> None:
    """Show what a mirror would copy and skip, which permissions it lacks and where it would stall. This changes nothing."""
    found = arguments.call(make_plan)
    if topic_manifests:
        reference = arguments.manifest()["spec"].get("clusterRef")
        click.echo("\n---\n".join(to_yaml(_topic_manifest(topic, reference)) for topic in found.topics))
    elif not print_object(output, found.to_json(), (topic.name for topic in found.topics)):
        _print_plan(found, wide=output == WIDE)
    for warning in found.warnings:
        warn(warning)
    if found.problems:
        lines = [
            f"  {problem.reason}: {printable(problem.message)}" for problem in dict.fromkeys(found.problems)
        ]
        raise click.ClickException("\n".join(["the mirror cannot copy everything:", *lines]))


def _topic_manifest(topic: PlannedTopic, reference: object) -> dict[str, Any]:
    from strandline_cluster.model.names import topic_object_name

    name = topic_object_name(topic.name)
    spec = {"clusterRef": reference} if reference else {}
    spec |= {"topicName": topic.name} if name != topic.name else {}
    spec |= {"partitions": topic.partitions, "config": topic.settings}
    return {"apiVersion": API_VERSION, "kind": "Topic", "metadata": {"name": name}, "spec": spec}


def _print_plan(found: Plan, *, wide: bool) -> None:
    if not found.topics:
        return
    print_table(
        ("TOPIC", "PARTITIONS", "SIZE", "ACTION", "SKIPPED-SETTINGS"),
        (
            (
                topic.name,
                topic.partitions,
                "unknown" if topic.size_bytes is None else format_bytes(topic.size_bytes),
                "continue" if topic.exists else "create",
                ",".join(topic.skipped) or None,
            )
            for topic in found.topics
        ),
    )
    click.echo(printable(f"Groups: {', '.join(found.groups) or 'none'}"))
    if found.acls or found.skipped_acls:
        click.echo(
            f"ACLs: {len(found.acls)} to copy, {found.skipped_acls} on the cluster or on other names to skip"
        )
    for rule in found.acls if wide else ():
        click.echo(printable(f"  {rule}"))
    if found.deleted_acls:
        click.echo("ACLs to delete, unless a User declares them:")
    for rule in found.deleted_acls:
        click.echo(printable(f"  {rule}"))
    if found.users:
        click.echo(
            printable(f"Users that need a password, a certificate or a token: {', '.join(found.users)}")
        )


@mirror.command()
@_mirror_options
def run(arguments: _Arguments) -> None:
    """Copy until interrupted. Changes to the manifest and to the properties files take effect while it runs."""
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s", "%Y-%m-%d %H:%M:%S"))
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)

    async def main(copier: Copier) -> None:
        stopped = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stopped.set)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(copier.run()), group.create_task(_supervise(copier, arguments))]
            await stopped.wait()
            for task in tasks:
                task.cancel()

    arguments.call(main)


async def _supervise(copier: Copier, arguments: _Arguments) -> None:
    """Apply changes of the manifest, and log new problems and the progress."""
    known: set[tuple[str, str]] = set()
    progress_at, manifest_error = 0.0, ""
    while True:
        await asyncio.sleep(_REPORT_S)
        status = copier.status()
        problems = status.all_problems()
        try:
            copier.update(arguments.spec())
            manifest_error = ""
        except (click.ClickException, CommandError) as error:
            if error.message != manifest_error:
                logger.warning("%s; the previous manifest still applies", printable(error.message))
            manifest_error = error.message
        # A message begins with its subject. The rest may change with every retry.
        current = {(problem.reason.value, problem.message.partition(":")[0]): problem for problem in problems}
        for key in sorted(current.keys() - known):
            logger.warning("%s: %s", key[0], printable(current[key].message))
        if copier.ready and (time.monotonic() >= progress_at or (known and not current)):
            progress_at = time.monotonic() + _PROGRESS_S
            lag = "unknown" if status.lag is None else status.lag
            topics, size = plural(len(status.topics), "topic"), format_bytes(status.copied_bytes)
            logger.info("%s, lag %s, %s copied, %s", topics, lag, size, plural(len(current), "problem"))
        known = set(current)


@mirror.command()
@output_option
@_resource_options
@_mirror_options
def status(output: str, arguments: _Arguments | MirrorResource) -> None:
    """Show the lag, the problems, the differences, and what blocks a promotion. -o wide lists every partition."""
    if isinstance(arguments, MirrorResource):
        arguments.show(output)
        return
    found = arguments.call(_inspect)
    if not print_object(output, found.to_json(), (topic.name for topic in found.topics)):
        click.echo(report.render(found.to_json(), partitions=output == WIDE))


async def _inspect(copier: Copier) -> MirrorStatus:
    found = await copier.inspect()
    if problem := copier.mirror.problem("target") or copier.mirror.problem("promotions"):
        raise click.ClickException(problem.message)
    return found


@mirror.command()
@click.argument("names", nargs=-1, metavar="[TOPIC|PREFIX]...")
@click.option("--all", "everything", is_flag=True, help="Promote every topic of the mirror.")
@click.option("--wait", is_flag=True, help="Wait until the topics are promoted.")
@click.option("--timeout", type=click.IntRange(1), metavar="SECONDS", help="Stop waiting after this time.")
@click.option("--force", is_flag=True, help="Promote now, and give up the records that are not copied.")
@click.option("--cancel", is_flag=True, help="Withdraw a promotion that is still waiting.")
@yes_option
@_resource_options
@_mirror_options
def promote(
    names: Sequence[str],
    everything: bool,
    wait: bool,
    timeout: int | None,
    force: bool,
    cancel: bool,
    yes: bool,
    arguments: _Arguments | MirrorResource,
) -> None:
    """Make mirrored topics writable, once the source has been idle for 10 s and everything is copied.

    The topics of one prefix are promoted together. A promotion cannot be undone.
    """
    if bool(names) == everything or "" in names:
        raise click.UsageError("name the topics or their prefix, or pass --all")
    if cancel and (force or wait):
        raise click.UsageError("--cancel cannot be combined with --force or --wait")
    limit_s = timeout or (_FORCE_TIMEOUT_S if force else None)
    if isinstance(arguments, MirrorResource):
        if cancel:
            arguments.cancel(names)
        else:
            arguments.promote(
                names, force=force, yes=yes, wait=wait or limit_s is not None, timeout_s=limit_s
            )
        return
    if force:
        losses = arguments.call(lambda copier: _preview(copier, names))
        click.echo(
            "\n".join(["A forced promotion gives up:", *(f"  {printable(text)}" for text in losses)]),
            err=True,
        )
        confirm("Promote?", yes=yes)
    selected = arguments.call(lambda copier: _request(copier, names, force=force, cancel=cancel))
    if cancel:
        click.echo(f"promotion of {plural(len(selected), 'topic')} cancelled")
    elif wait or force or timeout:
        for topic in arguments.call(lambda copier: _wait(copier, selected, limit_s)):
            click.echo(printable(f"topic {topic.name} promoted"))
            for text in topic.given_up:
                click.echo(printable(f"  {text}"))
    else:
        click.echo(
            f"promotion of {plural(len(selected), 'topic')} requested; follow it with: strandline mirror status"
        )


def _select(copier: Copier, names: Sequence[str], *, force: bool) -> dict[Topic, Selector]:
    """Return the request for each named topic. A name that no topic has is a prefix."""
    topics = copier.mirror.topics
    found = {}
    for name in names or [""]:
        request = Selector(name, name not in topics, force)
        matching = [topic for topic in topics.values() if request.matches(topic.name)]
        if not matching:
            raise click.ClickException(
                f"the mirror has no topic {name}; list them with: strandline mirror status"
            )
        for topic in matching:
            if topic.partitions:
                found[topic] = request
                continue
            problems = [
                tracked.problem
                for tracked in (topic.mismatch, *topic.step_problems.values())
                if tracked.problem
            ]
            message = (
                problems[0].message
                if problems
                else f"{topic.name} is not copied yet; use: strandline mirror run"
            )
            if not force or topic.follows or not any(other.partitions for other in matching):
                raise click.ClickException(message)
            warn(f"{message}; it is left out")
    return found


async def _preview(copier: Copier, names: Sequence[str]) -> list[str]:
    found = await _inspect(copier)
    selected = {topic.name for topic in _select(copier, names, force=True) if not topic.promoted}
    return [
        text
        for topic in found.topics
        if topic.name in selected
        for text in (*rules.losses(topic.name, topic.partitions), *topic.differences)
    ]


async def _request(copier: Copier, names: Sequence[str], *, force: bool, cancel: bool) -> set[str]:
    """Store or delete the requests, and return the names of the topics."""
    await copier.discover()
    if problem := copier.mirror.problem("target"):
        raise click.ClickException(problem.message)
    # Like `force`, a cancellation leaves out topics that the target lacks, because no request can be stored for them.
    selected = _select(copier, names, force=force or cancel)
    pending = {topic: request for topic, request in selected.items() if not topic.promoted}
    if not cancel:
        if pending:
            await copier.promotions.store_requests(pending)
        return {topic.name for topic in selected}
    for topic in selected:
        if topic.promoted and not pending:
            raise click.ClickException(f"{topic.name} is already promoted")
        if topic.promoted:
            warn(f"{topic.name} is already promoted")
        elif any(entry.matches(topic.name) for entry in copier.mirror.spec.promote):
            raise click.ClickException(f"{topic.name} is listed in spec.promote; remove it there")
    await copier.promotions.cancel_requests(list(pending))
    return {topic.name for topic in pending}


async def _wait(copier: Copier, names: set[str], timeout_s: int | None) -> list[TopicStatus]:
    """Run a second copier for these topics until they are promoted, because the first may have been lost."""
    copier.restrict(names)
    started = time.monotonic()
    shown: set[Reason] = set()
    warned: set[str] = set()
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(copier.run())
        while timeout_s is None or time.monotonic() < started + timeout_s:
            await asyncio.sleep(_POLL_S)
            found = copier.status()
            topics = [topic for topic in found.topics if topic.name in names]
            if (
                copier.ready
                and len(topics) == len(names)
                and all(topic.state is TopicState.PROMOTED for topic in topics)
            ):
                with contextlib.suppress(RequestError):  # the next round retries
                    topics = [topic for topic in (await copier.outcome()).topics if topic.name in names]
                    task.cancel()
                    for text in (text for topic in topics for text in topic.differences):
                        warn(text)
                    return topics
            # A promotion does not wait for this problem, and ends it.
            for topic in topics:
                for problem in topic.problems:
                    if problem.reason is Reason.SETTINGS_DIFFER and topic.name not in warned:
                        warned.add(topic.name)
                        warn(problem.message)
            waiting = [*found.problems, *(blocker for topic in topics for blocker in topic.blockers)]
            for problem in waiting if time.monotonic() > started + _REPORT_S else ():
                if problem.reason not in shown:
                    shown.add(problem.reason)
                    click.echo(printable(f"waiting: {problem.message}"), err=True)
        task.cancel()
    raise click.ClickException(
        f"not promoted within {timeout_s} s; the request still applies until you repeat the command with --cancel"
    )
