"""`strandline tier purge`: removes one stopped cluster from a bucket.

`guards` decides whether the cluster may go, and `deletion` deletes its objects. This module connects the two, and words
their results.
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from uuid import UUID

import click

from strandline_backup.purge.deletion import purge_cluster
from strandline_backup.purge.guards import (
    MIN_IDLE_MS,
    ChangesPredecessor,
    HoldsAccessState,
    MayBeNeeded,
    Obstacle,
    PurgePlan,
    StillWriting,
    find_uncopied_topics,
    plan_purge,
    read_bucket_clock,
)
from strandline_backup.restore.source import describe
from strandline_cli.commands.tier_bucket import bucket_options, encryption_options
from strandline_cli.commands.tier_restore import PROGRESS_INTERVAL_S
from strandline_cli.output import format_table, plural
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import format_time, size
from strandline_tiered.reading.lineage import StoredCluster
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError

_READERS_WARNING = (
    "warning: readers cannot be detected. Check that no export, drill or restore reads this cluster, and that it is not "
    "just suspended or cut off from the bucket"
)


@click.command()
@bucket_options
@encryption_options
@click.option(
    "--cluster",
    "cluster_id",
    type=click.UUID,
    metavar="ID",
    required=True,
    help="Id of the cluster, as `strandline tier ls` shows it.",
)
@click.option(
    "--abandoned",
    is_flag=True,
    help="Accept a cluster that is not deleted, superseded or temporary, such as an unfinished restore.",
)
@click.option("--execute", is_flag=True, help="Delete the objects. Default: only list what would be deleted.")
def purge(choice: BucketChoice, cluster_id: UUID, abandoned: bool, execute: bool) -> None:
    """Permanently delete one stopped cluster from the bucket. Without --execute, only list what would be deleted.

    The cluster must be deleted, superseded or temporary, and must have written nothing for 15 minutes. The purge is
    rejected if it would change what a new Cluster restores, or if another cluster needs this one's ACLs. Readers,
    such as exports, cannot be detected.

    Once a purge has begun, the cluster cannot be restored. If the purge is interrupted, run it again.
    """

    async def run() -> None:
        async with opened(choice) as store:
            plan = await plan_purge(
                store, cluster_id, now_ms=time.time_ns() // 1_000_000, is_abandoned=abandoned
            )
            if not plan.footprint.total.objects:
                raise click.ClickException(
                    f"the bucket has no objects of cluster {cluster_id}; `strandline tier ls` shows its clusters"
                )
            click.echo("\n".join(_plan_lines(plan)))
            _reject_obstacles(plan)
            click.echo(_READERS_WARNING, err=True)
            if not execute:
                if names := ", ".join(await find_uncopied_topics(store, plan)):
                    click.echo(f"warning: no other cluster in the bucket has these topics: {names}", err=True)
                click.echo("nothing was deleted; add --execute to delete these objects permanently")
                return
            await _execute(store, plan)
            click.echo(f"purged cluster {cluster_id}")

    asyncio.run(run())


def _reject_obstacles(plan: PurgePlan) -> None:
    if plan.obstacles:
        reasons = [f"- {_explain(obstacle, plan.cluster)}" for obstacle in plan.obstacles]
        raise click.ClickException("\n".join(["the cluster cannot be purged:", *reasons]))


async def _execute(store: ObjectStore, plan: PurgePlan) -> None:
    try:
        await _confirm_idle_time(store, plan)
        await purge_cluster(store, plan.cluster.cluster_id, on_deleted=_progress_printer(plan))
    except ObjectStoreError as error:
        raise click.ClickException(
            f"the purge is unfinished: {error}. Correct that, and run the same command again"
        ) from error


async def _confirm_idle_time(store: ObjectStore, plan: PurgePlan) -> None:
    """Raise ClickException if the cluster only seems to have stopped, because this machine's clock is ahead."""
    written_at_ms = plan.footprint.written_at_ms
    if written_at_ms is None:
        return
    bucket_now_ms = await read_bucket_clock(store, plan.cluster.cluster_id)
    if bucket_now_ms is None or bucket_now_ms - written_at_ms < MIN_IDLE_MS:
        raise click.ClickException(
            "the bucket's clock does not confirm that the cluster has stopped, so nothing was deleted. Check this "
            "machine's clock, and retry later"
        )


def _progress_printer(plan: PurgePlan) -> Callable[[int], None]:
    deleted, printed_at = 0, time.monotonic()

    def add(count: int) -> None:
        nonlocal deleted, printed_at
        deleted += count
        if time.monotonic() - printed_at >= PROGRESS_INTERVAL_S:
            printed_at = time.monotonic()
            click.echo(f"deleted {deleted} of {plural(plan.footprint.total.objects, 'object')}", err=True)

    return add


def _plan_lines(plan: PurgePlan) -> Iterator[str]:
    yield f"cluster {describe(plan.cluster)}"
    yield f"state: {plan.state}"
    total, topics = plan.footprint.total, plan.footprint.topics
    if topics:
        rows = [(name, str(usage.objects), size(usage.bytes)) for name, usage in sorted(topics.items())]
        yield format_table(("TOPIC", "OBJECTS", "BYTES"), rows)
    yield f"in all, with the cluster's metadata: {plural(total.objects, 'object')}, {size(total.bytes)}"


def _explain(obstacle: Obstacle, cluster: StoredCluster) -> str:
    match obstacle:
        case StillWriting(written_at_ms):
            return (
                f"It wrote to the bucket at {format_time(written_at_ms)}, so it may still run. If it has stopped, retry "
                f"after {format_time(written_at_ms + MIN_IDLE_MS)}."
            )
        case ChangesPredecessor():
            return _explain_changed_predecessor(obstacle, cluster)
        case HoldsAccessState(dependent):
            return (
                f"Cluster {describe(dependent)} needs its ACLs. Let that cluster finish its restore and start, or purge "
                "that cluster first."
            )
        case MayBeNeeded():
            return "The bucket does not show it as deleted, superseded or temporary. If it is not needed, add --abandoned."


def _explain_changed_predecessor(change: ChangesPredecessor, cluster: StoredCluster) -> str:
    name = "/".join(filter(None, change.identity)) or "of any name"
    if cluster in change.before:
        return (
            f"It is a backup that a new Cluster {name} could restore. Replace it by a restore first, or delete its "
            "Cluster with `deletionPolicy: Delete`. If that Cluster is gone and you will never restore it, delete the "
            f"prefix {cluster.cluster_id}/ with the tools of the bucket's provider."
        )
    exposed = [other for other in change.after if other not in change.before] or change.after
    return f"Without it, a new Cluster {name} could restore {_ids(exposed)}. Purge older clusters first."


def _ids(clusters: Sequence[StoredCluster]) -> str:
    return first_names([str(cluster.cluster_id) for cluster in clusters])
