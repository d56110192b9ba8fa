"""Restores a cluster from a bucket inside the `strandline dev` process.

A new cluster gets the topics and records that its predecessor left in the bucket. A Cluster manifest's `spec.bootstrap`
can select another cluster, or another bucket, which is called the *source*. On Kubernetes, the operator
starts a pod that runs `run_restore`. `strandline dev` has no pods, so this module calls the same function directly. It
supplies a `Platform` with the local cluster store, and with access to the buckets as the brokers' settings describe it.
"""

import time
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

from strandline_backup.restore.runner import Platform, open_source, run_restore
from strandline_backup.restore.source import StalledError
from strandline_cli.dev.processes import DevOptions, bucket_access, given_setting
from strandline_cli.store.layout import LayoutError
from strandline_cluster.stores.store import ClusterStore
from strandline_tiered.stores.bucket_location import DIRECTORY_SCHEME
from strandline_tiered.stores.encryption import Encryption
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.open_store import open_bucket


async def restore(options: DevOptions, store: ClusterStore) -> None:
    """Run the restore, and return when the cluster no longer waits for one. The brokers wait for that too.

    Raises LayoutError if the encryption settings are invalid, or if the data directory still has a broker's data. That
    data may be newer than the bucket, so a restore must not replace it.
    """
    access = bucket_access(options.assignments)
    volume = options.data_dir.any_broker_volume()
    if volume is not None:
        raise LayoutError(
            f"{volume} has the data of an earlier cluster, which may be newer than the bucket. Use a new --data-dir"
        )

    def open_remote_source(source: Mapping[str, Any]) -> AbstractAsyncContextManager[ObjectStore]:
        # If the cluster's bucket is a directory, its spec has only a placeholder as the bucket's name. A source with
        # that name cannot be opened as a remote bucket.
        if options.bucket.startswith(DIRECTORY_SCHEME) and source["bucket"] == options.tiering["bucket"]:
            raise StalledError(
                "InvalidSource", "this cluster's bucket is a directory, so set spec.bootstrap.source.bucket"
            )
        return open_source(
            source, credentials_directory=access.get("credentials_directory"), ca_file=access.get("ca_file")
        )

    try:
        encryption = Encryption.parse(
            options.bucket,
            given_setting(options.assignments, "tiering_encryption_type"),
            given_setting(options.assignments, "tiering_encryption_key_id"),
        )
    except ValueError as error:
        raise LayoutError(f"tiering_encryption_type and tiering_encryption_key_id: {error}") from error
    bucket = open_bucket(
        options.bucket.removeprefix(DIRECTORY_SCHEME),
        endpoint_url=options.endpoint_url,
        encryption=encryption,
        **access,
    ).store
    platform = Platform(
        store,
        bucket,
        open_remote_source,
        now_ms=lambda: time.time_ns() // 1_000_000,
        has_authorizer=given_setting(options.assignments, "authorizer_class_name") is not None,
        waits_for_source=not options.bucket.startswith(DIRECTORY_SCHEME),
    )
    try:
        await run_restore(platform, options.cluster)
    finally:
        await bucket.close()
