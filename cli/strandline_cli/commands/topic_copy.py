"""`strandline topics copy`: creates a topic with the records that another topic had at a time, at the same offsets.

A user runs this to get back the state before a mistake, such as bad records written at 14:00, without changing the
original topic. The *source* is the topic that is read. It is in the same cluster as the copy, unless --source-server or
--source-properties names another one. For a source in a bucket, `topic_copy_bucket` runs a temporary cluster.

This module is the command's user interface. It checks the options and the connections, and then `copy_topic` leads a
`TopicCopier` from `mirror.topic_copy` through three steps and prints the outcome of each:

1. Plan: find the offset at which the copy of each partition ends, or resume with the offsets of an interrupted run.
2. Run: copy the records up to these offsets.
3. Check the source for compaction and for timestamps that are out of order, and warn about them.
"""

import random
import re
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import click
from click.core import ParameterSource

from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import Target
from strandline_cli.client.name_arguments import check_name
from strandline_cli.client.options import cluster_options
from strandline_cli.client.positions import PositionType
from strandline_cli.commands.restore_options import parse_recovery, recovery_options
from strandline_cli.commands.tier_bucket import access_options
from strandline_cli.output import plural, print_table, printable, warn, warn_each
from strandline_cli.progress_line import ProgressLine
from strandline_cli.retention_text import retention_notes
from strandline_cli.store.bucket import BucketChoice
from strandline_client.kafka import settings as client_settings
from strandline_client.reading.positions import Kind, Position
from strandline_client.text import note
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.stores.bucket_url import URL_FORMS

if TYPE_CHECKING:
    from strandline_client.kafka.endpoint import Endpoint
    from strandline_workers.mirror.status import MirrorStatus
    from strandline_workers.mirror.topic_copy import CopyRequest, TopicCopier

_PROGRESS_INTERVAL_S: Final = 5.0
"""The time between progress messages if the output cannot show a line that updates in place."""
_BUCKET_PARAMETERS: Final = (
    *("bucket", "endpoint_url", "region", "path_style", "ca_file", "credentials_directory"),
    *("cluster_id", "as_of_ms", "recovery_target", "point_time", "allow_gaps"),
)


@click.command("copy")
@click.argument("source", shell_complete=names_of("topics"))
@click.argument("name")
@click.option(
    "--until",
    type=PositionType(),
    default="end",
    show_default=True,
    metavar="TIME",
    help="Stop before the first record at or after this time, such as 2026-12-26T13:59:00Z, 14:30 or 15m (ago).",
)
@click.option(
    "--group",
    "groups",
    multiple=True,
    metavar="GROUP=NEW",
    help="Copy a group's offsets to the group NEW, at most up to the end of the copy. Repeatable.",
)
@click.option(
    "--allow-incomplete",
    is_flag=True,
    help="Copy even if compaction has removed older values or tombstones, or if the oldest records are unavailable.",
)
@click.option(
    "--source-server",
    metavar="HOST:PORT,...",
    help="Bootstrap servers of the cluster that has SOURCE.  [default: the cluster of the copy]",
)
@click.option(
    "--source-properties",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Properties file for that cluster. --properties and --property never apply to it.",
)
@click.option(
    "--bucket",
    envvar="STRANDLINE_TIERING_BUCKET",
    metavar="DIR|URL",
    help=f"Read SOURCE from this bucket: a directory, {URL_FORMS}.",
)
@access_options
@click.option(
    "--from",
    "--cluster",
    "cluster_id",
    type=click.UUID,
    metavar="ID",
    help="The cluster in the bucket. Default: the only one, or the one that has replaced the others.",
)
@recovery_options
@click.option("--dry-run", is_flag=True, help="Only print what the bucket has of SOURCE and of the groups.")
@cluster_options
def copy(
    source: str,
    name: str,
    until: Position,
    groups: Sequence[str],
    allow_incomplete: bool,
    source_server: str | None,
    source_properties: Path | None,
    target: Target,
    dry_run: bool,
    **bucket_options: Any,
) -> None:
    """Create the topic NAME with the records that SOURCE had at a time, at the same offsets.

    The copy becomes writable when it is complete. Transactions that were open at that time are aborted in it. Run the
    command again to resume an interrupted copy. If SOURCE is in another cluster, NAME may equal it.

    With --bucket or --as-of, SOURCE comes from a bucket, as `tier restore` would restore it, and NAME may equal it too.
    The bucket is only read. It defaults to STRANDLINE_TIERING_BUCKET, or else to that of --data-dir. TMPDIR needs space
    for the topic, or twice that if it is compacted.
    """
    import asyncio

    from strandline_broker.seams.clock import SystemClock
    from strandline_broker.seams.local_network import LocalNetwork
    from strandline_workers.mirror.topic_copy import CopyRequest, TopicCopier

    source, name = source.removeprefix("topic/"), name.removeprefix("topic/")
    for topic in (source, name):
        check_name("topic", topic)
    is_remote = source_server is not None or source_properties is not None
    is_from_bucket = _is_from_bucket(is_remote=is_remote, dry_run=dry_run)
    if source == name and not is_remote and not is_from_bucket:
        raise click.UsageError("the copy needs a name of its own")
    if until.kind not in (Kind.TIME, Kind.END):
        raise click.UsageError("--until takes a time or `end`; write a Unix time with @, as in @1766757540")
    until_ms = until.number if until.kind is Kind.TIME else None
    request = CopyRequest(source, name, until_ms, _parse_groups(groups), allow_incomplete)
    if is_from_bucket:
        _copy_from_bucket(request, target, dry_run=dry_run, **bucket_options)
        return
    source_endpoint = _connect_to_source(source_server, source_properties) if is_remote else None
    endpoint = _connect_to_target(target, name)

    async def run() -> None:
        copier = TopicCopier(
            request, endpoint, LocalNetwork(), SystemClock(), random.SystemRandom(), source_endpoint
        )
        await copy_topic(request, copier)

    asyncio.run(run())


def _is_from_bucket(*, is_remote: bool, dry_run: bool) -> bool:
    """Return whether the command line selects a source in a bucket. Raises UsageError.

    A broker's pod has the bucket in its environment, which alone must not turn a copy into a restore.
    """
    source_of = click.get_current_context().get_parameter_source
    is_from_bucket = any(source_of(name) is ParameterSource.COMMANDLINE for name in _BUCKET_PARAMETERS)
    if is_from_bucket and is_remote:
        raise click.UsageError(
            "the source is either in a bucket or at --source-server; remove the options of one"
        )
    if dry_run and not is_from_bucket:
        raise click.UsageError("--dry-run needs --bucket or --as-of")
    return is_from_bucket


def _copy_from_bucket(
    request: CopyRequest,
    target: Target,
    *,
    dry_run: bool,
    bucket: str | None,
    cluster_id: UUID | None,
    as_of_ms: int | None,
    recovery_target: str,
    point_time: str | None,
    allow_gaps: bool,
    **access: Any,
) -> None:
    """Check the options of a copy from a bucket, and make that copy. `access` has the values of `access_options`."""
    from strandline_backup.single_topic.restore import Selection
    from strandline_cli.commands.topic_copy_bucket import BucketCopy

    if bucket is not None and not bucket.strip():
        raise click.UsageError("--bucket is empty; give a directory or a URL")
    # The bucket of the local data directory has nothing to do with a cluster elsewhere.
    if bucket is None and target.server:
        raise click.UsageError("name the bucket with --bucket or STRANDLINE_TIERING_BUCKET")
    recovery, selected_time = parse_recovery(recovery_target, point_time)
    selection = Selection(
        request.source, cluster_id, as_of_ms, recovery, selected_time, allow_gaps, bool(request.groups)
    )
    choice = BucketChoice(bucket, data_dir=target.data_dir, **access)
    endpoint = None if dry_run else _connect_to_target(target, request.name)
    BucketCopy(choice, selection, request, endpoint, copy_topic).run()


def _connect_to_target(target: Target, name: str) -> Endpoint:
    """Return the address and settings of the cluster that gets the topic `name`, after checking that it responds."""
    target.metadata()  # If the connection fails, this raises an error with an explanation at once.
    target.warn_about_deleted([name])
    return target.endpoint()


def _connect_to_source(server: str | None, properties: Path | None) -> Endpoint:
    """Return the address and settings of a source in another cluster, after checking that it responds.

    `server` takes precedence over bootstrap.servers in the file `properties`. No setting of the target cluster applies,
    so its credentials are never sent to the source. Raises ClickException.
    """
    settings, optional = client_settings.load(properties)
    if server is None:
        client_settings.reject_misspelling(settings, "bootstrap.servers")
    server_in_file = settings.pop("bootstrap.servers", "")
    servers = server_in_file if server is None else server
    if not servers.replace(",", "").strip():
        raise click.UsageError(
            "the source has no address; give --source-server HOST:PORT, or bootstrap.servers in --source-properties"
        )
    source = Target(servers, Path(), settings, optional=optional)
    endpoint = source.endpoint()
    endpoint.validate()
    try:
        source.metadata()
    except click.ClickException as error:
        # The error's advice names options such as --server, which belong to the target cluster. For the source, the
        # user must change --source-server or --source-properties instead.
        message = re.sub(r"(?:--property and )?--(server|properties)\b", r"--source-\1", error.message)
        raise click.ClickException(f"the source cluster: {message}") from None
    return endpoint


def _parse_groups(assignments: Sequence[str]) -> dict[str, str]:
    """Parse the `GROUP=NEW` values of --group, and return the new name by the old one. Raises UsageError."""
    groups: dict[str, str] = {}
    for assignment in assignments:
        old, _, new = (part.strip() for part in assignment.partition("="))
        if not (old and new):
            raise click.UsageError(f"--group {assignment}: expected GROUP=NEW, as in billing=billing-replay")
        if old in groups or new in groups.values():
            raise click.UsageError(f"--group {assignment}: name each group only once")
        groups[old] = new
    return groups


async def copy_topic(request: CopyRequest, copier: TopicCopier) -> None:
    """Make the copy, and print its progress and its result. Raises ClickException."""
    progress = ProgressLine()
    shown_at = time.monotonic()

    def show_progress(status: MirrorStatus) -> None:
        nonlocal shown_at
        if progress.is_due():
            progress.show("starting" if status.lag is None else f"{plural(status.lag, 'offset')} left")
            return
        if progress.is_enabled or status.lag is None:
            return  # The progress line is not due for an update, or there is no number to print yet.
        # The output cannot update a line in place, so print a new line at longer intervals.
        if time.monotonic() >= shown_at + _PROGRESS_INTERVAL_S:
            shown_at = time.monotonic()
            click.echo(f"{plural(status.lag, 'offset')} left", err=True)

    try:
        plan = await copier.plan()
        warn_each(plan.warnings)
        if plan.is_resumed:
            click.echo(f"resuming {printable(request.name)} with the end offsets of its first run", err=True)
        elif request.until_ms is not None and plan.cut_ms is not None:
            click.echo(f"copying the records before {format_time(plan.cut_ms)}", err=True)
        status = await copier.run(plan, show_progress)
        if progress.is_due():
            progress.show("checking the source for compaction and timestamps that are out of order")
        result_warnings = await copier.result_warnings(plan)
        progress.clear()
        warn_each(result_warnings)
    finally:
        progress.clear()
        copier.close()
    _print_result(request, status, plan.settings)


def _print_result(request: CopyRequest, status: MirrorStatus, settings: Mapping[str, str]) -> None:
    """Print where each partition of the copy ends, any warnings, and the `settings` that the copy was created with."""
    # The status has the format of a mirror, which can copy many topics. A copy has one.
    (topic,) = status.topics
    print_table(("PARTITION", "END"), ((row.partition, row.copied) for row in topic.partitions))
    warn_each((*topic.given_up, *topic.differences))
    if status.groups < len(request.groups) - request.groups_without_offsets:
        warn(f"only {status.groups} of the groups had offsets in {request.source}; see: strandline groups")
    for sentence in retention_notes(settings):
        note(sentence)
    suffix = "".join(f", with {key}={value}" for key, value in settings.items())
    click.echo(f"topic/{printable(request.name)} created{suffix}")
