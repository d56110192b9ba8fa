"""`strandline tier flush`: makes a running cluster upload everything to its bucket now, and waits for the result.

Brokers upload in the background, so the bucket normally lacks the newest records. A flush closes that gap, for example
before the cluster is deleted and restored elsewhere. The command requests it with an annotation on the Cluster. The brokers
do the work and report their progress in the cluster's store, where the command reads it.

A complete flush has everything that was committed before the request. But a restore preserves exactly-once processing
only if two more conditions hold, so the result reports both:

- The flush was *quiescent*, which means that no client wrote while it ran. Partitions are flushed at different moments,
  so otherwise the bucket can hold a part of a transaction.
- No topic has *opted out*, which means that it is configured to keep its records out of the bucket.
"""

import asyncio
import secrets
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.output import plural, print_json, safe
from strandline_cli.store.layout import DataDir
from strandline_cli.store.opening import dir_option, open_cluster_store
from strandline_cluster.validation.quantity import parse_duration_ms

if TYPE_CHECKING:
    from strandline_operator.controller.bucket.flush import FlushStatus


class _Seconds(click.ParamType[float]):
    """A duration such as `90s` or `5m`. A plain number is in seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value).strip().lower()
        try:
            seconds = parse_duration_ms(f"{text}s" if text.isdecimal() else text) / 1000
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if not seconds:
            self.fail("the duration must be positive", param, ctx)
        return seconds


@click.command()
@dir_option
@click.option(
    "--cluster-name", metavar="NAME", help="Flush this Cluster in Kubernetes instead of --data-dir."
)
@click.option("--namespace", "-n", metavar="NAME", help="Namespace of the Cluster; default: the current one.")
@click.option("--timeout", type=_Seconds(), default="10m", show_default=True, help="Maximum time to wait.")
@click.option(
    "--blocked-timeout",
    type=_Seconds(),
    default="15s",
    show_default=True,
    help="Maximum time to wait while a problem, such as an open transaction, prevents all progress.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, as in the Cluster's status.flush.")
def flush(
    data_dir: Path,
    cluster_name: str | None,
    namespace: str | None,
    timeout: float,
    blocked_timeout: float,
    as_json: bool,
) -> None:
    """Upload all records, group offsets, topic definitions and access state of a running cluster now.

    Exits with 0 when everything that was committed before the request is in the bucket. Otherwise it names what is missing
    and exits with 1, and the brokers keep trying. Stop your applications first if a restore must preserve exactly-once.
    """
    from strandline_cluster.model import CLUSTER, Cluster
    from strandline_cluster.stores.store import NotFound, StoreError
    from strandline_operator.controller.bucket.flush import request_flush

    if namespace is not None and cluster_name is None:
        raise click.UsageError("Kubernetes needs --cluster-name")
    # Brokers start a flush when the annotation gets a new value. The random part keeps two requests of the same second
    # apart.
    request_id = f"{datetime.now(tz=UTC):%Y-%m-%dT%H:%M:%SZ}-{secrets.token_hex(4)}"

    async def run() -> FlushStatus:
        async with open_cluster_store(data_dir, cluster_name, namespace) as (store, name):
            if cluster_name is None and not DataDir(data_dir).in_use():
                raise click.ClickException(
                    f"the cluster is not running; start it with: strandline dev --data-dir {data_dir}"
                )
            cluster = Cluster.from_object(await store.get(CLUSTER, name))
            if cluster_name is not None and not cluster.spec.get("tiering"):
                raise click.ClickException(f"the Cluster {name} has no bucket to flush to; set spec.tiering")
            if cluster.suspended:
                raise click.ClickException(
                    f"the Cluster {name} is suspended; its condition Suspended says what the bucket holds"
                )
            return await request_flush(
                store,
                name,
                request_id,
                timeout_s=timeout,
                blocked_timeout_s=blocked_timeout,
                on_progress=_ProgressPrinter(),
            )

    try:
        status = asyncio.run(run())
    except NotFound as error:
        raise click.ClickException(f"the Cluster does not exist or has never started: {error}") from error
    except StoreError as error:
        raise click.ClickException(f"cannot request a flush: {error}") from error
    if as_json:
        print_json(status.to_object())
    else:
        for line in result_lines(status):
            click.echo(safe(line))
    if not status.is_complete:
        raise click.ClickException(failure_message(status))


class _ProgressPrinter:
    """Prints the number of pending partitions on standard error when it changes."""

    def __init__(self) -> None:
        self._pending = 0

    def __call__(self, status: FlushStatus) -> None:
        if status.pending and status.pending != self._pending:
            click.echo(f"flushing: {plural(status.pending, 'partition')} left", err=True)
        self._pending = status.pending


def result_lines(status: FlushStatus) -> Iterator[str]:
    """Yield what a flush achieved, and the topics that it does not cover."""
    result = status.flush
    if status.is_complete:
        yield "flushed: everything that was committed before the request is in the bucket"
        if result.quiescent and result.opted_out_count:
            yield "nothing was written during the flush, but exactly-once needs the topics that opted out too"
        elif result.quiescent:
            yield "nothing was written during the flush, so a restore of this state preserves exactly-once"
        else:
            yield "clients wrote during the flush; for a restore with exactly-once, stop them and flush again"
    if result.opted_out:
        names = ", ".join(result.opted_out)
        # The status lists only a limited number of names, but counts all topics.
        unlisted_count = result.opted_out_count - len(result.opted_out)
        if unlisted_count:
            names += f" and {unlisted_count} more"
        yield f"topics that opted out, whose records are not uploaded: {names}"
    if result.skipped_deleted:
        names = ", ".join(result.skipped_deleted)
        yield f"deleted topics with offline partitions, whose newest records may not be uploaded: {names}"


def failure_message(status: FlushStatus) -> str:
    """Return why a flush is incomplete."""
    lines = ("the flush is incomplete; the brokers keep trying", *map(safe, status.reasons))
    return "\n  ".join(lines)
