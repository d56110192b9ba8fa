"""`strandline groups requeue`: gives the jobs that a share group has failed to process another try.

A *queue* is a topic that a share group reads, and a *job* is one of its records. If the group gives up on a job, the
broker writes a letter about it to the group's dead-letter topic. Without such a topic, the broker lists the offsets of the
jobs that it drops at the delivery limit. Once the cause is fixed, this command reads the letters and the lists, and
writes their jobs to the end of the queue again.

The command remembers which letters it has handled as the committed offsets of a consumer group, the *progress group*. A
second run therefore continues where the first one stopped. A letter whose job cannot simply be written again gives a
`Finding`, which the command prints as a warning.

This module checks the arguments, warns about side effects, and prints the report. `strandline_cli.requeue` reads the
letters and writes the jobs.
"""

import contextlib
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.admin.all_groups import AllGroups, connect
from strandline_cli.client.admin.group_configs import describe_configs
from strandline_cli.client.admin.groups import SHARE
from strandline_cli.client.admin.topics import describe_settings
from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.denials import advice, needs
from strandline_cli.client.lookups import find_topic, is_permitted_on_cluster, permitted_topics
from strandline_cli.client.name_arguments import check_name
from strandline_cli.client.options import cluster_options
from strandline_cli.client.reset_command import ClusterOptions, current_cluster_options, reset_command
from strandline_cli.output import dry_run_option, output_option, plural, print_object, printable, warn
from strandline_cli.progress_line import ProgressLine
from strandline_cli.requeue.report import MAX_LISTED, Finding, Outcome, Report
from strandline_client.errors import CommandError
from strandline_client.text import note
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC
from strandline_cluster.settings.topic_config import is_compacted

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

    from strandline_cli.requeue.run import Request

_PROGRESS_INTERVAL_S: Final = 0.25
_LABELS: Final = {
    Outcome.SKIPPED: "skipped",
    Outcome.GONE: "gone",
    Outcome.WITHOUT_HEADERS: "requeued without the job's headers",
    Outcome.BLOCKED: "blocked",
}
"""How a warning names the outcome of a letter. `Outcome` explains each."""


@click.command()
@click.argument("group", shell_complete=names_of("groups"))
@click.option(
    "--topic",
    "-t",
    "queue",
    required=True,
    metavar="QUEUE",
    shell_complete=names_of("topics"),
    help="The topic in which the jobs failed. No other topic is written.",
)
@click.option(
    "--repeat-finished",
    is_flag=True,
    help="Where the brokers know only a range that has dropped jobs, write all of its jobs, including finished ones.",
)
@dry_run_option
@output_option
@cluster_options
@needs(group="Read", topic="Write")
def requeue(
    group: str, queue: str, repeat_finished: bool, dry_run: bool, output: str, target: Target
) -> None:
    """Write a share group's failed jobs to their queue again, at least once.

    These are the jobs that were dropped at the delivery limit, and those that have a dead letter. Each keeps its
    partition, key, value and headers. It is read from QUEUE, unless a letter has all of these. Letters of other groups
    or topics are skipped. Every group that reads QUEUE gets the jobs again.

    The next run handles only newer failures. For letters, the consumer group GROUP.requeue.QUEUE stores the progress.
    The exit code is 1 if a job is gone, lacks its headers, or cannot be read or written now.
    """
    from strandline_cli.requeue.run import Request

    group, queue = group.removeprefix("group/"), queue.removeprefix("topic/")
    check_name("group", group)
    check_name("topic", queue)
    admin, cluster = connect(target)
    request = Request(group, queue, _letter_topic(admin, group), dry_run, repeat_finished)
    if not request.letter_topic:
        _check_share_group(cluster, group)
    if queue == request.letter_topic:
        raise click.UsageError(f"{queue} has the letters; give --topic the topic that the workers read")
    _check_queue(admin, queue)
    _warn_about_other_readers(admin, cluster, request)

    def print_finding(finding: Finding) -> None:
        # Many groups can share one dead-letter topic, and all letters of the others are skipped. The warnings about
        # skipped letters are therefore limited, so that they do not bury the other warnings.
        if finding.outcome is not Outcome.SKIPPED or report.counts[Outcome.SKIPPED] <= MAX_LISTED:
            warn(f"{_name_letters(request, finding)}: {_LABELS[finding.outcome]}: {finding.message}")

    report = Report(print_finding)
    failure = _run_requeue(request, target, report)
    _print_report(request, report, failure, output)
    if failure:
        raise click.ClickException(failure)
    if not report.is_complete:
        raise click.ClickException(_explain_incomplete(request, report, current_cluster_options(target)))


def _letter_topic(admin: AdminClient, group: str) -> str:
    """Return the name of a group's dead-letter topic, which is empty if it has none. Raises ClickException."""
    configs, omitted = describe_configs(admin, [group], check_permission=False)
    if group in omitted:
        raise click.ClickException(f"the configs of the group {group} are unknown, because {omitted[group]}")
    return configs[group].get(DEAD_LETTER_TOPIC, "")


def _check_share_group(cluster: AllGroups, name: str) -> None:
    """Raise ClickException unless a share group exists, so that a misspelled name does not pass for a healthy queue."""
    group = cluster.get(name)
    if group is None or group.type != SHARE:
        raise click.ClickException(f"there is no share group {name}; see: strandline groups")


def _check_queue(admin: AdminClient, queue: str) -> None:
    """Raise ClickException unless the user may write to the queue, and warn if the queue is compacted."""
    find_topic(admin, queue)
    if not permitted_topics(admin, [queue], "WRITE"):
        raise click.ClickException(f"cannot write to {queue}: {advice('TOPIC_AUTHORIZATION_FAILED')}")
    settings = describe_settings(admin, queue)
    if settings is None:
        note(
            f"you cannot read the settings of {queue}; if it is compacted, each job replaces any newer record with its key"
        )
    elif is_compacted({setting.name: setting.value or "" for setting in settings}):
        warn(f"{queue} is compacted, so each job replaces any newer record with its key")


def _warn_about_other_readers(admin: AdminClient, cluster: AllGroups, request: Request) -> None:
    """Warn that the queue's other groups will get the jobs again, even if they have already processed them."""
    listings = [listing for name, listing in cluster.listings().items() if name != request.group]
    progress = cluster.topic_progress(cluster.describe(listings, skip_failed=True), [request.queue])
    readers = sorted(name for name, topics in progress.items() if request.queue in topics)
    if readers:
        names = first_names(readers, limit=10)
        warn(
            f"{request.queue} has {plural(len(readers), 'other group')}, which will get the jobs again too: {names}"
        )
    # The list of readers may be incomplete. Some groups could not be read, or the user lacks Describe on the cluster,
    # in which case brokers list only the groups that the user may describe.
    if len(progress) < len(listings) or not is_permitted_on_cluster(admin, "DESCRIBE"):
        note(f"groups that you cannot describe may read {request.queue}, and would get the jobs again too")


def _run_requeue(request: Request, target: Target, report: Report) -> str | None:
    """Write the jobs again, and record the results in `report`. Return why the run ended early, or None if it did not.

    A failure or Ctrl-C is returned instead of raised, so that the caller can still print how many jobs were written.
    """
    import asyncio

    from strandline_broker.seams.clock import SystemClock
    from strandline_cli.requeue import run
    from strandline_client.kafka.connections import open_connections
    from strandline_client.kafka.endpoint import Endpoint

    endpoint = Endpoint(target.addresses, target.settings)
    clock = SystemClock()
    line = ProgressLine()

    async def show_progress() -> None:
        while line.is_enabled:
            if line.is_due():
                line.show(plural(report.requeued, "job"))
            await asyncio.sleep(_PROGRESS_INTERVAL_S)

    async def connect_and_run() -> None:
        connections = open_connections(lambda: endpoint)
        display = asyncio.create_task(show_progress())
        try:
            with contextlib.closing(connections):
                await run.requeue(request, connections, endpoint, clock, report)
        finally:
            display.cancel()
            line.clear()

    try:
        asyncio.run(connect_and_run())
    except KeyboardInterrupt:
        return "interrupted; run the command again to continue"
    except CommandError as error:
        return error.message
    return None


def _name_letters(request: Request, finding: Finding) -> str:
    """Return the location of a finding's letters or jobs for a message, such as `letters 4 to 7 of dlq.mailers-0`."""
    first, last = finding.offsets[0], finding.offsets[-1]
    noun, topic = ("job", request.queue) if finding.exhausted_jobs else ("letter", request.letter_topic)
    offsets = f"{noun} {first}" if first == last else f"{noun}s {first} to {last}"
    return f"{offsets} of {topic}-{finding.partition}"


def _print_report(request: Request, report: Report, failure: str | None, output: str) -> None:
    has_printed = print_object(output, _report_json(request, report, failure), [f"group/{request.group}"])
    if has_printed:
        return
    text = f"{plural(report.requeued, 'job')} written to {request.queue}"
    if skipped := report.counts[Outcome.SKIPPED]:
        text += f", {plural(skipped, 'letter')} skipped"
    click.echo(printable(f"{text} (dry run)" if request.is_dry_run else text))


def _report_json(request: Request, report: Report, failure: str | None) -> dict[str, Any]:
    from strandline_cli.requeue.progress import progress_group

    return {
        "group": request.group,
        "topic": request.queue,
        "deadLetterTopic": request.letter_topic or None,
        "progressGroup": progress_group(request.group, request.queue) if request.letter_topic else None,
        "dryRun": request.is_dry_run,
        "complete": report.is_complete and not failure,
        "requeued": report.requeued,
        **{outcome.value: report.counts[outcome] for outcome in Outcome},
        "letters": [_finding_json(finding) for finding in report.findings if not finding.exhausted_jobs],
        "jobs": [_finding_json(finding) for finding in report.findings if finding.exhausted_jobs],
    }


def _finding_json(finding: Finding) -> dict[str, Any]:
    return {
        "outcome": finding.outcome.value,
        "partition": finding.partition,
        "offset": finding.offsets.start,
        "count": len(finding.offsets),
        "message": finding.message,
    }


def _explain_incomplete(request: Request, report: Report, options: ClusterOptions) -> str:
    """Return the error message for a run that could not write every job in full.

    A blocked letter stops its partition in every run. The message therefore includes the command that gives up on this
    letter, by moving the progress group past it.
    """
    from strandline_cli.requeue.progress import progress_group

    lines = []
    if gone := report.counts[Outcome.GONE]:
        lines.append(f"{plural(gone, 'job')} cannot be recovered; see the warnings")
    if without_headers := report.counts[Outcome.WITHOUT_HEADERS]:
        lines.append(f"the headers of {plural(without_headers, 'job')} cannot be recovered")
    progress_group_name = progress_group(request.group, request.queue)
    # The suggested command omits any option that could contain a secret, so the user is told to add those.
    additions = f" (add your {', '.join(options.omitted)})" if options.omitted else ""
    if any(finding.outcome is Outcome.BLOCKED and finding.exhausted_jobs for finding in report.findings):
        lines.append("some dropped jobs still wait for a requeue; see the warnings")
    for finding in report.findings:
        if finding.outcome is Outcome.BLOCKED and not finding.exhausted_jobs:
            reset = reset_command(
                progress_group_name, request.letter_topic, [finding.partition], finding.offsets.stop, options
            )
            lines.append(
                f"the run stopped at {_name_letters(request, finding)}; remove the cause and run the command again, or "
                f"give up that job{additions} with: {reset}"
            )
    return "\n".join(lines)
