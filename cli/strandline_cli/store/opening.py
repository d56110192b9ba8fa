"""Selects and opens the cluster store of a command: the Kubernetes API, or the file in a data directory."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from strandline_cli.output import Command, output_option
from strandline_cli.store.layout import CLUSTER_NAME, DEFAULT_DATA_DIR, open_store

if TYPE_CHECKING:
    from strandline_cluster.stores.kubernetes_store import KubernetesStore
    from strandline_cluster.stores.store import ClusterStore

data_dir_option = click.option(
    "--data-dir", type=click.Path(path_type=Path), default=DEFAULT_DATA_DIR, show_default=True
)
dir_option = click.option(
    "--data-dir",
    "--dir",
    "data_dir",
    type=click.Path(file_okay=False, path_type=Path),
    default=DEFAULT_DATA_DIR,
    show_default=True,
    help="Data directory of `strandline dev`.",
)
"""The form of --data-dir for `tier` and `recover`, which also accept --dir."""


@contextlib.asynccontextmanager
async def open_kubernetes(namespace: str | None) -> AsyncIterator[KubernetesStore]:
    """Yield the store of a namespace, by default the current one. Raises StoreError."""
    from strandline_cluster.stores.kubernetes_store import open_kubernetes_store

    store = await open_kubernetes_store(namespace)
    try:
        yield store
    finally:
        await store.close()


@contextlib.asynccontextmanager
async def open_cluster_store(
    data_dir: Path, cluster_name: str | None, namespace: str | None
) -> AsyncIterator[tuple[ClusterStore, str]]:
    """Yield the store that holds the Cluster, and the Cluster's name.

    With a `cluster_name`, the store is the Kubernetes API server. Without one, it is the store of the local cluster in
    `data_dir`, which knows the name of its only Cluster.
    """
    if cluster_name is None:
        async with open_store(data_dir) as local:
            yield local, await local.cluster_name(CLUSTER_NAME)
    else:
        async with open_kubernetes(namespace) as store:
            yield store, cluster_name


def store_options(command: Command) -> Command:
    """Add --data-dir and --output to a command that works only with a local cluster."""
    return output_option(data_dir_option(command))
