"""`strandline tier bootstrap`: the process of the pod that restores a new Cluster from a bucket.

A Cluster's `spec.bootstrap` can request the data of a lost cluster. The operator then starts a *restore pod* with this
command, and starts no broker until the restore has ended. The command is hidden from --help, because users restore by
hand with `tier restore` instead.

The restore itself is in `strandline_backup.restore.runner`. This module supplies its `Platform`: the Kubernetes store, the
new cluster's bucket, a way to open the bucket of `spec.bootstrap.source`, and the clock.
"""

import time
from functools import partial
from typing import TYPE_CHECKING

import click

from strandline_cli.commands.tier_bucket import bucket_options, encryption_options
from strandline_cli.store.bucket import BucketChoice, opened

if TYPE_CHECKING:
    from strandline_cluster.stores.store import ClusterStore


@click.command(hidden=True)
@bucket_options
@encryption_options
@click.option("--cluster-name", required=True, metavar="NAME", help="The Cluster, in the pod's namespace.")
@click.option("--source-credentials-directory", metavar="DIR", help="Credentials for spec.bootstrap.source.")
@click.option("--source-ca-file", metavar="FILE", help="CA certificates for spec.bootstrap.source.")
def bootstrap(
    choice: BucketChoice,
    cluster_name: str,
    source_credentials_directory: str | None,
    source_ca_file: str | None,
) -> None:
    """Perform the restore that a Cluster's spec.bootstrap requests, and then wait for SIGTERM."""
    from strandline_backup.restore.runner import Platform, open_source, run_restore
    from strandline_operator.kubernetes.access import with_access_defaults
    from strandline_operator.kubernetes.client_listeners import SCRAM, client_listeners
    from strandline_workers.pod import serve_in_pod

    async def restore(store: ClusterStore) -> None:
        async with opened(choice) as bucket:
            platform = Platform(
                store,
                bucket,
                partial(
                    open_source, credentials_directory=source_credentials_directory, ca_file=source_ca_file
                ),
                now_ms=lambda: time.time_ns() // 1_000_000,
                # Only a cluster with a SCRAM listener stores passwords.
                has_users=lambda cluster: any(
                    listener.authentication == SCRAM for listener in client_listeners(cluster)
                ),
                with_defaults=with_access_defaults,
            )
            await run_restore(platform, cluster_name)

    serve_in_pod(restore)
