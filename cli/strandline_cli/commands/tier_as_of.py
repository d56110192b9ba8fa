"""The option `--as-of` of `strandline tier`, which reads the bucket as it was at an earlier time.

An S3 bucket with versioning keeps the objects that were deleted. `Past` presents the versions of one moment as an
ordinary object store, so the commands can read it like the present bucket. That lets a user return to the time before a
mistake, such as a retention that was too short.

`ls` and `verify` call `opened_as_of`, which gives them the right store with or without the option.

A restore to an earlier time normally uses the restore point of that time. `verify` therefore also calls `history_findings`,
which checks that such a restore could begin.
"""

import contextlib
import time
from collections.abc import AsyncIterator
from typing import NamedTuple
from uuid import UUID

import click

from strandline_backup.restore.as_of import Past
from strandline_backup.restore.source import StalledError
from strandline_backup.restore.target import read_source
from strandline_cli.output import plural
from strandline_cli.store.bucket import BucketChoice, opened
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.validation.quantity import format_time, size
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import root_prefix
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.reading.cluster_catalog import read_clusters
from strandline_tiered.reading.tail_check import ChainOverview, check_tails
from strandline_tiered.reading.verify import Finding
from strandline_tiered.stores.object_store import ObjectStore


class BucketView(NamedTuple):
    """The bucket as it is now, or as it was at the time of `--as-of`."""

    store: ObjectStore
    past: Past | None = None
    """The earlier state of the bucket that `store` shows, or None without `--as-of`."""
    cluster_ids: tuple[UUID, ...] = ()
    """The clusters whose earlier state the user is asking about. Empty without `--as-of`."""


@contextlib.asynccontextmanager
async def opened_as_of(
    choice: BucketChoice, as_of_ms: int | None, cluster_id: UUID | None
) -> AsyncIterator[BucketView]:
    """Open the bucket, and yield it as it was at `as_of_ms`, or as it is now if that is None.

    For an earlier time, the restore point of each cluster is also printed on standard error, because a restore would
    return to that point or its last tail, and not to the exact time. `cluster_id` selects one cluster. Raises
    ClickException if the bucket has no usable history for that time.
    """
    async with opened(choice) as present:
        if as_of_ms is None:
            yield BucketView(present)
            return
        try:
            past = Past(present, as_of_ms, time.time_ns() // 1_000_000)
            for warning in await past.check(cluster_id):
                click.echo(f"warning: {warning}", err=True)
            await past.load(cluster_id)
        except StalledError as error:
            raise click.ClickException(error.problem) from error
        if cluster_id is not None:
            cluster_ids = [cluster_id]
        else:
            # Leave out the copies that restores have made, if they never started or are only temporary.
            clusters = await read_clusters(past.bucket)
            cluster_ids = [
                cluster.cluster_id for cluster in clusters if cluster.is_complete and not cluster.is_temporary
            ]
        if not cluster_ids:
            raise click.ClickException(
                f"the bucket has no cluster as of {format_time(as_of_ms)}. Choose another time"
            )
        for selected in cluster_ids:
            point = await _describe_point(past.bucket, selected)
            click.echo(f"as of {format_time(as_of_ms)}, cluster {selected} has {point}", err=True)
        yield BucketView(past.bucket, past, tuple(cluster_ids))


async def _describe_point(store: ObjectStore, cluster_id: UUID) -> str:
    try:
        point = await load_newest_point(store, cluster_id)
    except FormatError as error:
        return f"an unreadable restore point: {error}"
    # A cluster that stops taking points stores a withdrawn point, which covers nothing.
    if point is None or point.withdrawn:
        return "no restore point"
    chain = await check_tails(store, cluster_id)
    return describe_chain(chain) if chain else f"the restore point of {format_time(point.taken_at_ms)}"


def describe_chain(chain: ChainOverview) -> str:
    """Name a restore point, and the time up to which its tails reach."""
    point = f"the restore point of {format_time(chain.point_at_ms)}"
    if not chain.tails:
        return f"{point}, and no usable tail after it"
    return f"{point}, and {plural(chain.tails, 'tail')} ({size(chain.size)}) up to {format_time(chain.restorable_at_ms)}"


async def history_findings(view: BucketView, topic_name: str | None) -> AsyncIterator[Finding]:
    """Yield the problems that would stop a restore to the view's time. Without `--as-of`, there are none.

    An object version that has expired looks like an object that never existed, so checking the listed objects cannot
    reveal it. This function instead reads each cluster as a restore would, and reports what that fails on. With a
    `topic_name`, the problems of other topics are left out.
    """
    for cluster_id in view.cluster_ids:
        assert view.past is not None
        try:
            source = await view.past.source(cluster_id)
            # Gaps are allowed here, because `tier_inventory` reports the missing objects. The verifier checks the tails.
            state = await read_source(source, RecoveryTarget.POINT, allows_gaps=True, with_tails=False)
        except StalledError as error:
            yield Finding(root_prefix(cluster_id), error.problem)
            continue
        for topic in state.topics:
            if topic.problem and topic_name in (None, topic.keys.topic):
                yield Finding(topic.keys.prefix, topic.problem)
