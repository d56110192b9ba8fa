"""`strandline mirror`: copies topics from another cluster with the same offsets, so that applications can move over.

A Mirror manifest selects topics in the *source* cluster. A copier (`strandline_workers.mirror.copier`) copies them into the
*target*, a Strandline cluster, where they are read-only for other clients. A migration uses the commands in this order:

1. `plan` shows what would be copied.
2. `run` runs a copier until it is interrupted.
3. `status` shows how far the target lags.
4. `promote` stores a *promotion request* in the target. A copier finds the request, and promotes the topics once the
   source is idle and everything is copied. A *forced* promotion does not wait, and gives up what is not copied.

The commands never talk to the process of `run`. With --filename and --source, each command creates a copier of its own,
which learns the mirror's state from the two clusters. With --name, `status` and `promote` instead use a Mirror on
Kubernetes, whose pod runs the copier. `mirror_resource` implements that case.
"""

import asyncio
import contextlib
import functools
import logging
import re
import signal
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.options import cluster_options, endpoint_loader
from strandline_cli.commands.manifest_file import read_manifest
from strandline_cli.commands.mirror_resource import MirrorResource, serve
from strandline_cli.commands.words import Commands
from strandline_cli.output import (
    WIDE,
    Command,
    confirm,
    output_option,
    plural,
    print_object,
    print_table,
    printable,
    to_yaml,
    warn,
    warn_each,
    yes_option,
)
from strandline_client.errors import CommandError
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError
from strandline_cluster.model import API_VERSION
from strandline_cluster.validation.quantity import size as format_bytes
from strandline_workers.mirror import report, rules
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.errors import problem_of
from strandline_workers.mirror.plan import Plan, PlannedTopic, make_plan
from strandline_workers.mirror.promoted_file import PromotedFile
from strandline_workers.mirror.spec import MirrorSpec, Selector, SpecError
from strandline_workers.mirror.state import Topic
from strandline_workers.mirror.status import MirrorStatus, Problem, Reason, TopicState, TopicStatus

logger = logging.getLogger("strandline_workers.mirror")
_PROMOTION_POLL_S: Final = 0.25
"""How often `promote --wait` checks whether the topics are promoted."""
_REPORT_S: Final = 2.0
"""How often `run` reloads the manifest and logs new problems. `promote --wait` explains a delay after the same time."""
_PROGRESS_LOG_INTERVAL_S: Final = 60.0
_FORCE_TIMEOUT_S: Final = 120
"""How long `promote --force` waits for the promotion, unless --timeout is given."""


@dataclass(frozen=True)
class _LocalMirror:
    """A mirror whose copier runs in this process, as --filename, --source and the connection options describe it."""

    file: Path
    """The Mirror manifest. `manifest` and `spec` read it on every call, so that `run` notices changes."""
    source: Callable[[], Endpoint]
    """Loads the source's settings. Each call reads the properties file again, because it may have changed."""
    target: Callable[[], Endpoint]
    """Loads the target's settings in the same way. Its addresses stay those that the command started with."""
    promoted: PromotedFile

    def record_promotions(self, copier: Copier) -> None:
        """Record the promoted topics, so that no later command copies one of them again after its deletion."""
        if copier.mirror.target.id is not None:
            self.promoted.add(copier.mirror.target.id, copier.promoted_names())

    def manifest(self) -> Any:
        return read_manifest(self.file, "Mirror")

    def spec(self) -> MirrorSpec:
        try:
            return MirrorSpec.from_manifest(self.manifest())
        except SpecError as error:
            raise click.ClickException(f"{self.file}: {error}") from None

    def with_copier[T](self, work: Callable[[Copier], Awaitable[T]], *, may_promote: bool = False) -> T:
        """Create a copier, run `work` with it in a new event loop, and return the result.

        The copier is not started, so it copies nothing unless `work` runs it. A failed request raises ClickException.
        """
        spec = self.spec()

        async def main() -> T:
            with contextlib.closing(Copier(spec, self.source, self.target)) as copier:
                copier.remember_promoted_by_target(self.promoted.names_by_target)
                try:
                    return await work(copier)
                finally:
                    if may_promote:
                        self.record_promotions(copier)

        try:
            return asyncio.run(main())
        except RequestError as error:
            raise click.ClickException(problem_of(error).message) from None


def _mirror_options(command: Command) -> Command:
    """Add the options that name the manifest and the two clusters, and pass the chosen mirror as `arguments`.

    The value is normally a `_LocalMirror`. A command that also has `_resource_options` gets a `MirrorResource` instead
    if the user gave --name. For a local mirror, the settings of both clusters are validated before the command runs.
    """

    @click.option("-f", "--filename", type=click.Path(path_type=Path), help="The Mirror manifest.")
    @click.option(
        "--source",
        metavar="FILE|HOST:PORT",
        help="The cluster to copy from: a client's properties file with bootstrap.servers, or an address.",
    )
    @cluster_options
    @functools.wraps(command)
    def run(filename: Path | None, source: str | None, target: Target, **options: Any) -> Any:
        # `options` has the key "name" only for a command with `_resource_options`. Only then may the error suggest it.
        alternative = ", or only --name for a Mirror on Kubernetes" if "name" in options else ""
        name = options.pop("name", None)
        namespace = options.pop("namespace", None)
        if name and not (filename or source):
            return command(arguments=MirrorResource(name, namespace), **options)
        if name or namespace or filename is None or not source:
            raise click.UsageError(f"pass --filename and --source{alternative}")
        # --source is an address if it ends with a port, unless a file has that very name.
        is_address = re.search(r":[0-9]+$", source) is not None and not Path(source).exists()

        def load_source() -> Endpoint:
            return Endpoint(source) if is_address else Endpoint.from_file(Path(source))

        load_source().validate()
        arguments = _LocalMirror(filename, load_source, endpoint_loader(target), PromotedFile(filename))
        return command(arguments=arguments, **options)

    return run


def _resource_options(command: Command) -> Command:
    """Add --name and --namespace, which select a Mirror on Kubernetes. `_mirror_options` must be applied below it."""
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
def plan(topic_manifests: bool, output: str, arguments: _LocalMirror) -> None:
    """Show what a mirror would copy and skip, which permissions it lacks and where it would stall. This changes nothing."""
    mirror_plan = arguments.with_copier(make_plan)
    if topic_manifests:
        cluster_ref = arguments.manifest()["spec"].get("clusterRef")
        click.echo(
            "\n---\n".join(to_yaml(_topic_manifest(topic, cluster_ref)) for topic in mirror_plan.topics)
        )
    else:
        is_printed = print_object(output, mirror_plan.to_json(), (topic.name for topic in mirror_plan.topics))
        if not is_printed:
            _print_plan(mirror_plan, wide=output == WIDE)
    warn_each(mirror_plan.warnings)
    if mirror_plan.problems:
        lines = [
            f"  {problem.reason}: {printable(problem.message)}"
            for problem in dict.fromkeys(mirror_plan.problems)
        ]
        raise click.ClickException("\n".join(["the mirror cannot copy everything:", *lines]))


def _topic_manifest(topic: PlannedTopic, cluster_ref: object) -> dict[str, Any]:
    """Return a Topic manifest that declares a mirrored topic, for users who keep their topics in Git."""
    from strandline_cluster.model.names import topic_object_name

    name = topic_object_name(topic.name)
    spec: dict[str, Any] = {}
    if cluster_ref:
        spec["clusterRef"] = cluster_ref
    # Kafka allows names that Kubernetes does not. The object then has another name, and its spec has the real one.
    if name != topic.name:
        spec["topicName"] = topic.name
    spec["partitions"] = topic.partitions
    spec["config"] = topic.settings
    return {"apiVersion": API_VERSION, "kind": "Topic", "metadata": {"name": name}, "spec": spec}


def _plan_row(topic: PlannedTopic) -> tuple[object, ...]:
    size = "unknown" if topic.size_bytes is None else format_bytes(topic.size_bytes)
    action = "continue" if topic.exists else "create"
    return topic.name, topic.partitions, size, action, ",".join(topic.skipped) or None


def _print_plan(mirror_plan: Plan, *, wide: bool) -> None:
    if not mirror_plan.topics:
        return
    print_table(
        ("TOPIC", "PARTITIONS", "SIZE", "ACTION", "SKIPPED-SETTINGS"), map(_plan_row, mirror_plan.topics)
    )
    click.echo(printable(f"Groups: {', '.join(mirror_plan.groups) or 'none'}"))
    if mirror_plan.acls or mirror_plan.skipped_acls:
        click.echo(
            f"ACLs: {len(mirror_plan.acls)} to copy, {mirror_plan.skipped_acls} on the cluster or on other names to skip"
        )
    if wide:
        for rule in mirror_plan.acls:
            click.echo(printable(f"  {rule}"))
    if mirror_plan.deleted_acls:
        click.echo("ACLs to delete, unless a User declares them:")
    for rule in mirror_plan.deleted_acls:
        click.echo(printable(f"  {rule}"))
    if mirror_plan.users:
        click.echo(
            printable(f"Users that need a password, a certificate or a token: {', '.join(mirror_plan.users)}")
        )


@mirror.command()
@_mirror_options
def run(arguments: _LocalMirror) -> None:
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

    arguments.with_copier(main, may_promote=True)


async def _supervise(copier: Copier, arguments: _LocalMirror) -> None:
    """Keep a running copier in step with its manifest, and log its problems and progress, until cancelled.

    An invalid manifest does not stop the copier. The previous one stays in effect, and the error is logged once.
    """
    progress_log = _ProgressLog()
    logged_deletions: set[str] = set()
    last_manifest_error = ""
    while True:
        await asyncio.sleep(_REPORT_S)
        arguments.record_promotions(copier)
        deletions = {topic.name for topic in copier.mirror.handled() if topic.is_deleted_after_promotion}
        for name in sorted(deletions - logged_deletions):
            logger.info(
                "%s: promoted and deleted; to copy it again, remove its line from %s and restart",
                printable(name),
                arguments.promoted.path,
            )
        logged_deletions = deletions
        mirror_status = copier.status()
        problems = mirror_status.all_problems()
        try:
            copier.update(arguments.spec())
            last_manifest_error = ""
        except (click.ClickException, CommandError) as error:
            if error.message != last_manifest_error:
                logger.warning("%s; the previous manifest still applies", printable(error.message))
            last_manifest_error = error.message
        progress_log.update(mirror_status, problems, is_ready=copier.ready)


class _ProblemKey(NamedTuple):
    """Identifies a problem across retries, which may change the rest of its message."""

    reason: str
    subject: str
    """The part of the message before the first colon."""


class _ProgressLog:
    """Logs each problem when it appears. Logs the progress at intervals, and when the last problem has ended."""

    def __init__(self) -> None:
        self._logged_problems: set[_ProblemKey] = set()
        self._next_progress_at = 0.0

    def update(self, mirror_status: MirrorStatus, problems: Iterable[Problem], *, is_ready: bool) -> None:
        """Log what has changed since the previous call.

        `is_ready` is whether the copier has tried both clusters. Before that, its status is incomplete, so no progress
        is logged.
        """
        messages = {}
        for problem in problems:
            subject, _, _ = problem.message.partition(":")
            messages[_ProblemKey(problem.reason.value, subject)] = problem.message
        for key in sorted(messages.keys() - self._logged_problems):
            logger.warning("%s: %s", key.reason, printable(messages[key]))
        has_recovered = bool(self._logged_problems) and not messages
        if is_ready and (time.monotonic() >= self._next_progress_at or has_recovered):
            self._next_progress_at = time.monotonic() + _PROGRESS_LOG_INTERVAL_S
            logger.info(
                "%s, lag %s, %s copied, %s",
                plural(len(mirror_status.topics), "topic"),
                "unknown" if mirror_status.lag is None else mirror_status.lag,
                format_bytes(mirror_status.copied_bytes),
                plural(len(messages), "problem"),
            )
        self._logged_problems = set(messages)


@mirror.command()
@output_option
@_resource_options
@_mirror_options
def status(output: str, arguments: _LocalMirror | MirrorResource) -> None:
    """Show the lag, the problems, the differences, and what blocks a promotion. -o wide lists every partition."""
    if isinstance(arguments, MirrorResource):
        arguments.show(output)
        return
    mirror_status = arguments.with_copier(_inspect)
    is_printed = print_object(output, mirror_status.to_json(), (topic.name for topic in mirror_status.topics))
    if not is_printed:
        click.echo(report.render(mirror_status.to_json(), partitions=output == WIDE))


async def _inspect(copier: Copier) -> MirrorStatus:
    """Read the mirror's status from both clusters, without copying.

    Raises ClickException if the target or its promotion requests cannot be read. Other problems, such as an unavailable
    source, are part of the status.
    """
    mirror_status = await copier.inspect()
    problem = copier.mirror.problem("target") or copier.mirror.problem("promotions")
    if problem:
        raise click.ClickException(problem.message)
    return mirror_status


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
    arguments: _LocalMirror | MirrorResource,
) -> None:
    """Make mirrored topics writable, once the source has been idle for 10 s and everything is copied.

    The topics of one prefix are promoted together. A promotion cannot be undone.
    """
    has_one_selection = bool(names) != everything
    if not has_one_selection or "" in names:
        raise click.UsageError("name the topics or their prefix, or pass --all")
    if cancel and (force or wait):
        raise click.UsageError("--cancel cannot be combined with --force or --wait")
    timeout_s = timeout
    if timeout_s is None and force:
        timeout_s = _FORCE_TIMEOUT_S
    should_wait = wait or timeout_s is not None
    if isinstance(arguments, MirrorResource):
        if cancel:
            arguments.cancel(names)
        else:
            arguments.promote(names, force=force, yes=yes, wait=should_wait, timeout_s=timeout_s)
    elif cancel:
        cancelled_names = arguments.with_copier(lambda copier: _cancel_requests(copier, names))
        click.echo(f"promotion of {plural(len(cancelled_names), 'topic')} cancelled")
    else:
        _promote(arguments, names, force=force, yes=yes, wait=should_wait, timeout_s=timeout_s)


def _promote(
    arguments: _LocalMirror,
    names: Sequence[str],
    *,
    force: bool,
    yes: bool,
    wait: bool,
    timeout_s: int | None,
) -> None:
    """Request the promotion of topics of a local mirror. With `force`, show the losses and ask for confirmation first."""
    if force:
        losses = arguments.with_copier(lambda copier: _forced_losses(copier, names))
        lines = [f"  {printable(text)}" for text in losses]
        click.echo("\n".join(["A forced promotion gives up:", *lines]), err=True)
        confirm("Promote?", yes=yes)
    selected_names = arguments.with_copier(lambda copier: _store_requests(copier, names, force=force))
    if not wait:
        click.echo(
            f"promotion of {plural(len(selected_names), 'topic')} requested; follow it with: strandline mirror status"
        )
        return
    promoted_topics = arguments.with_copier(
        lambda copier: _wait(copier, selected_names, timeout_s), may_promote=True
    )
    for topic in promoted_topics:
        click.echo(printable(f"topic {topic.name} promoted"))
        for text in topic.given_up:
            click.echo(printable(f"  {text}"))


def _select_topics(copier: Copier, names: Sequence[str], *, force: bool) -> dict[Topic, Selector]:
    """Return the topics that `names` select, each with the promotion request to store for it.

    A name selects the topic of that name if there is one, and otherwise all topics with that prefix. Empty `names`
    select all topics.

    A topic whose copying has not begun cannot be promoted, and normally raises ClickException. With `force`, such a
    topic is left out with a warning, provided that the target has no mirrored topic of that name and that the same name
    selects another topic that can be promoted.
    """
    topics = copier.mirror.topics
    requests = {}
    selected_names = names or [""]  # The empty prefix matches every topic.
    for name in selected_names:
        is_prefix = name not in topics
        request = Selector(name, is_prefix, force)
        matching = [topic for topic in topics.values() if request.matches(topic.name)]
        if not matching:
            raise click.ClickException(
                f"the mirror has no topic {name}; list them with: strandline mirror status"
            )
        # A topic has `partitions` only after the copier has loaded the positions up to which they are copied.
        has_copied_topic = any(topic.partitions for topic in matching)
        for topic in matching:
            if topic.partitions or topic.is_deleted_after_promotion:
                requests[topic] = request
            elif force and has_copied_topic and not topic.follows:
                warn(f"{_why_not_copied(topic)}; it is left out")
            else:
                raise click.ClickException(_why_not_copied(topic))
    return requests


def _why_not_copied(topic: Topic) -> str:
    """Return the first problem that keeps a topic from being copied, or else the advice to start a copier."""
    for tracked in (topic.mismatch, *topic.step_problems.values()):
        if tracked.problem:
            return tracked.problem.message
    return f"{topic.name} is not copied yet; use: strandline mirror run"


async def _forced_losses(copier: Copier, names: Sequence[str]) -> list[str]:
    """Return a sentence for each thing that a forced promotion of these topics would give up."""
    mirror_status = await _inspect(copier)
    selected_names = {topic.name for topic in _select_topics(copier, names, force=True) if not topic.promoted}
    losses: list[str] = []
    for topic in mirror_status.topics:
        if topic.name in selected_names:
            losses.extend(rules.losses(topic.name, topic.partitions))
            losses.extend(topic.differences)
    return losses


async def _discover(copier: Copier) -> None:
    """Let the copier find its topics. Raises ClickException if it has a problem with the target."""
    await copier.discover()
    if problem := copier.mirror.problem("target"):
        raise click.ClickException(problem.message)


async def _store_requests(copier: Copier, names: Sequence[str], *, force: bool) -> set[str]:
    """Request the promotion of topics, and return their names, including those that are already promoted."""
    await _discover(copier)
    selected = _select_topics(copier, names, force=force)
    pending = {topic: request for topic, request in selected.items() if not topic.promoted}
    if pending:
        await copier.promotions.store_requests(pending)
    return {topic.name for topic in selected}


async def _cancel_requests(copier: Copier, names: Sequence[str]) -> set[str]:
    """Delete the requests of the topics that are not promoted yet, and return their names."""
    await _discover(copier)
    # No request can be stored for a topic that the target lacks, so there is none to cancel. `force=True` leaves such
    # topics out instead of failing. It forces nothing here, because only the topics of the result are used.
    selected = _select_topics(copier, names, force=True)
    pending = [topic for topic in selected if not topic.promoted]
    for topic in selected:
        # A promoted topic is an error only if nothing at all is left to cancel.
        if topic.promoted and not pending:
            raise click.ClickException(f"{topic.name} is already promoted")
        if topic.promoted:
            warn(f"{topic.name} is already promoted")
        elif any(entry.matches(topic.name) for entry in copier.mirror.spec.promote):
            raise click.ClickException(f"{topic.name} is listed in spec.promote; remove it there")
    await copier.promotions.cancel_requests(pending)
    return {topic.name for topic in pending}


async def _wait(copier: Copier, names: set[str], timeout_s: int | None) -> list[TopicStatus]:
    """Run the copier for the named topics until all of them are promoted, and return their final status.

    A stored request takes effect only while some copier runs, and the process of `mirror run` may have been lost. This
    command therefore copies and promotes the topics itself, possibly alongside that process.

    A `timeout_s` of None waits without a limit. A timeout raises ClickException and leaves the request stored.
    """
    copier.restrict(names)
    started = time.monotonic()
    notices = _WaitNotices()
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(copier.run())
        while timeout_s is None or time.monotonic() < started + timeout_s:
            await asyncio.sleep(_PROMOTION_POLL_S)
            mirror_status = copier.status()
            topics = [topic for topic in mirror_status.topics if topic.name in names]
            promoted_count = sum(topic.state is TopicState.PROMOTED for topic in topics)
            if copier.ready and promoted_count == len(names):
                with contextlib.suppress(RequestError):  # The next pass of the loop reads the outcome again.
                    outcome = await copier.outcome()
                    task.cancel()
                    promoted_topics = [topic for topic in outcome.topics if topic.name in names]
                    for topic in promoted_topics:
                        warn_each(topic.differences)
                    return promoted_topics
            notices.warn_about_settings(topics)
            if time.monotonic() > started + _REPORT_S:
                notices.show_blockers(mirror_status, topics)
        task.cancel()
    raise click.ClickException(
        f"not promoted within {timeout_s} s; the request still applies until you repeat the command with --cancel"
    )


class _WaitNotices:
    """Prints the problems that appear while a promotion is awaited, without repeating them."""

    def __init__(self) -> None:
        self._warned_topics: set[str] = set()
        self._shown_reasons: set[Reason] = set()

    def warn_about_settings(self, topics: Sequence[TopicStatus]) -> None:
        """Warn once for each topic whose settings differ between the source and the target.

        The difference does not delay the promotion, and it is no longer reported afterwards. The user would miss it
        without this warning.
        """
        for topic in topics:
            for problem in topic.problems:
                if problem.reason is Reason.SETTINGS_DIFFER and topic.name not in self._warned_topics:
                    self._warned_topics.add(topic.name)
                    warn(problem.message)

    def show_blockers(self, mirror_status: MirrorStatus, topics: Sequence[TopicStatus]) -> None:
        """Print what the promotion is waiting for, once for each reason."""
        blockers = list(mirror_status.problems)
        for topic in topics:
            blockers.extend(topic.blockers)
        for blocker in blockers:
            if blocker.reason not in self._shown_reasons:
                self._shown_reasons.add(blocker.reason)
                click.echo(printable(f"waiting: {blocker.message}"), err=True)
