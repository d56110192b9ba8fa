"""`strandline tier bootstrap`: the process of the restore pod. It is hidden, because only the operator starts it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
import time
from functools import partial

import click

from strandline_cli.commands.tier_bucket import BucketChoice, bucket_options, encryption_options, opened


@click.command(hidden=True)
@bucket_options
@encryption_options
@click.option("--cluster-name", required=True, metavar="NAME", help="The Cluster, in the pod's namespace.")
@click.option("--source-credentials-directory", metavar="DIR", help="Credentials for spec.bootstrap.source.")
@click.option("--source-ca-file", metavar="FILE", help="CA certificates for spec.bootstrap.source.")
@click.option(
    "--as-of", expose_value=False, help="Only stops an image that would ignore spec.bootstrap.asOf."
)
def bootstrap(
    choice: BucketChoice,
    cluster_name: str,
    source_credentials_directory: str | None,
    source_ca_file: str | None,
) -> None:
    """Perform the restore that a Cluster's spec.bootstrap requests, and then wait for SIGTERM."""
    from strandline_cli.restore.runner import Platform, open_source, run_restore
    from strandline_cluster.kubernetes_store import open_kubernetes_store
    from strandline_cluster.store import StoreError
    from strandline_operator.kubernetes.blueprint import SCRAM, client_listeners

    logging.basicConfig(
        level=logging.WARNING, format="%(asctime)s %(levelname)s %(message)s", stream=sys.stderr
    )
    logging.getLogger("strandline_cli").setLevel(logging.INFO)

    async def run() -> None:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        async with opened(choice) as bucket, contextlib.AsyncExitStack() as stack:
            store = await open_kubernetes_store(None)
            stack.push_async_callback(store.close)
            platform = Platform(
                store,
                bucket,
                partial(
                    open_source, credentials_directory=source_credentials_directory, ca_file=source_ca_file
                ),
                now_ms=lambda: time.time_ns() // 1_000_000,
                has_users=lambda cluster: any(
                    one.authentication == SCRAM for one in client_listeners(cluster.spec)
                ),
            )
            await run_restore(platform, cluster_name)
        # The kubelet would restart a process that exits. The operator deletes the pod.
        await asyncio.Event().wait()

    try:
        with contextlib.suppress(asyncio.CancelledError):
            asyncio.run(run())
    except StoreError as error:
        raise click.ClickException(str(error)) from error
