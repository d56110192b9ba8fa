"""Decides which bucket `strandline dev` starts with, and prevents a start with the wrong one.

Brokers move older records to the bucket, and then delete their own copies. A cluster that starts with another bucket cannot
read those records. The data directory therefore records its bucket in the file `bucket.json`, and `choose_bucket` takes the
first of these that exists:

1. The *given* bucket, from --bucket.
2. The *recorded* bucket, from `bucket.json`.
3. The bucket in the Cluster's `spec.tiering`. This covers data directories of versions that recorded nothing.
4. The default, which is a directory inside the data directory.

The second or third of these is the *known* bucket. If the cluster has partitions and the choice differs from the known
bucket, the new location is first checked for this cluster's data. --force-bucket skips that check.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.store.bucket import record_bucket, recorded_bucket
from strandline_cli.store.layout import DataDir, LayoutError
from strandline_cluster.bucket.bucket_spec import url_of
from strandline_tiered.stores.bucket_location import DIRECTORY_SCHEME, BucketLocation

if TYPE_CHECKING:
    from strandline_cli.dev.processes import Stored

_FORCE_HINT = "--force-bucket starts anyway, without the records that are only in the former bucket"


def choose_bucket(
    layout: DataDir, given: BucketLocation | None, stored: Stored, *, force: bool, access: Mapping[str, Any]
) -> BucketLocation:
    """Return the bucket to start with. Raises LayoutError if it is not the cluster's bucket, unless `force` is set.

    `given` is the bucket on the command line, and `access` has further arguments of `open_bucket`, such as the region. A
    new choice is recorded in the data directory. If the cluster already has partitions, a new choice also lets restored
    partitions that are still empty recover again (see `repair`).
    """
    recorded = recorded_bucket(layout)
    default = BucketLocation.of(str(layout.bucket_dir))
    known = recorded or _bucket_in_spec(stored.tiering)
    if known is not None and known.endpoint_url and given == BucketLocation(known.bucket):
        given = known  # The endpoint need not be repeated.
    chosen = given or known or default
    # The id is empty until the cluster has partitions. Before that it has nothing to lose, so any bucket will do.
    must_verify = bool(stored.cluster_id) and not force
    if must_verify:
        if chosen != known:
            _check_move(layout, recorded, chosen, stored.cluster_id, access)
        elif chosen != default and chosen.directory is not None and not os.path.lexists(chosen.directory):
            # The directory may be on a disk that is not mounted. Starting now would use a new, empty bucket.
            raise LayoutError(
                f"the bucket of {layout.path} is {chosen}, which does not exist. Mount it, or name its new location with "
                f"--bucket; {_FORCE_HINT}"
            )
    # If no bucket is given or known, the default directory is used but not recorded. Finding the cluster's objects there
    # does not prove that it is the right bucket, because versions that recorded nothing also wrote there whenever the
    # user forgot --bucket.
    if must_verify and given is None and known is None:
        click.echo(
            f"{layout.path} has no record of its bucket, so {chosen} is used; start once with --bucket to confirm that "
            "or to name the right one",
            err=True,
        )
    elif chosen != recorded:
        if stored.cluster_id:
            from strandline_cli.dev.repair import recover_empty_partitions

            recover_empty_partitions(layout)
            click.echo(f"the bucket of {layout.path} is {chosen} from now on", err=True)
        record_bucket(layout, chosen)
    return chosen


def is_empty_directory(bucket: str) -> bool:
    """Return whether a `tiering_bucket` is a directory without entries. A first start then skips the restore's imports."""
    if not bucket.startswith(DIRECTORY_SCHEME):
        return False
    try:
        return not any(Path(bucket.removeprefix(DIRECTORY_SCHEME)).iterdir())
    except FileNotFoundError:
        return True
    except OSError:
        return False  # The restore reports the error.


def _bucket_in_spec(tiering: Mapping[str, str]) -> BucketLocation | None:
    """Return the bucket that the Cluster's `spec.tiering` names, or None if it names none.

    If the bucket is a directory, the spec has the placeholder "directory" instead of a path, so the result is None too.
    """
    if tiering.get("bucket", "directory") == "directory":
        return None
    return BucketLocation.of(url_of(tiering), tiering.get("endpointUrl"))


def _check_move(
    layout: DataDir,
    old: BucketLocation | None,
    new: BucketLocation,
    cluster_id: str,
    access: Mapping[str, Any],
) -> None:
    """Raise LayoutError unless `new` can replace `old`, which is None if the data directory has no record."""
    import asyncio
    from uuid import UUID

    from strandline_tiered.reading.bucket_move import move_problem

    problem = asyncio.run(move_problem(old, new, UUID(cluster_id), **access))
    if not problem:
        return
    if old is None:
        raise LayoutError(
            f"{problem}. Name the bucket that {layout.path} was used with: --bucket BUCKET; {_FORCE_HINT}"
        )
    raise LayoutError(
        f"the bucket of {layout.path} is {old}, and {problem}. Start without --bucket, or copy the whole bucket to "
        f"the new location first; {_FORCE_HINT}"
    )
