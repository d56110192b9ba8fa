"""Namespaces in `strandline dev`, so that tenants can be tried without Kubernetes.

The Cluster's own namespace is `default`. Every other namespace has a store of its own, which brokers never open, and a
Namespace object in the Cluster's store for its labels. A Cluster without tenants ignores `metadata.namespace`.

A namespace that declares Topics or Users without being a tenant is an *outsider*.
"""

import asyncio
import contextlib
import time
from collections.abc import Mapping
from typing import Final

import click

from strandline_cluster.access.tenancy import DEFAULT_NAMESPACE
from strandline_cluster.model import NAMESPACE, TOPIC, USER, Object, is_object_name, new_object
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import AlreadyExists, Operation
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.users.outsiders import reject_outsiders

# Kubernetes gives every Namespace this label, so that a label selector can select it by name.
_NAME_LABEL: Final = "kubernetes.io/metadata.name"
_MAX_NAME_LENGTH: Final = 63
_POLL_INTERVAL_S: Final = 1.0
namespace_option = click.option(
    "-n",
    "--namespace",
    default=DEFAULT_NAMESPACE,
    metavar="NAME",
    help="Namespace of a tenant, instead of the Cluster's own.",
)


def is_namespace_name(name: object) -> bool:
    """Return whether Kubernetes allows this name for a namespace."""
    return (
        isinstance(name, str) and is_object_name(name) and "." not in name and len(name) <= _MAX_NAME_LENGTH
    )


def store_in(store: SqliteStore, namespace: str) -> SqliteStore:
    """Return the store with a namespace's objects. Raises ClickException if the namespace does not exist.

    Both `default` and an empty string mean the Cluster's own namespace.
    """
    if namespace in ("", DEFAULT_NAMESPACE):
        return store
    if not (is_namespace_name(namespace) and store.has_namespace(namespace)):
        raise click.ClickException(
            f"there is no namespace {namespace}; apply a manifest with that metadata.namespace to a Cluster with tenants"
        )
    return store.in_namespace(namespace)


async def namespaced_objects(store: SqliteStore) -> list[Object]:
    """Return the Topics and Users outside the Cluster's namespace. Raises StoreError."""
    namespaces, _ = await store.list(NAMESPACE)
    objects: list[Object] = []
    for namespace in namespaces:
        name = namespace["metadata"]["name"]
        if not store.has_namespace(name):
            continue
        for kind in (TOPIC, USER):
            listed, _ = await store.in_namespace(name).list(kind)
            objects += listed
    return objects


async def put_namespace(store: SqliteStore, name: str, labels: Mapping[str, str] | None = None) -> None:
    """Create a Namespace unless it exists. Raises StoreError.

    If `labels` is given, even as an empty mapping, it replaces the labels of an existing Namespace. None keeps them.
    """
    wanted = {**(labels or {}), _NAME_LABEL: name}
    with contextlib.suppress(AlreadyExists):
        await store.create(NAMESPACE, new_object(NAMESPACE, name, {}, labels=wanted))
    if labels is not None:
        uid = (await store.get(NAMESPACE, name))["metadata"]["uid"]
        operation: Operation = {"op": "add", "path": "/metadata/labels", "value": wanted}
        await store.patch_if(NAMESPACE, name, uid=uid, tests=[], operations=[operation])


async def keep_rejecting_outsiders(store: SqliteStore, view: ClusterView) -> None:
    """Keep rejecting the objects of namespaces that are not tenants, until cancelled. Raises StoreError."""
    # A Cluster without tenants ignores namespaces, so polling starts only when it has tenants.
    await view.wait_until(lambda seen: seen.cluster is not None and "tenants" in seen.cluster.spec)
    while True:
        await asyncio.sleep(_POLL_INTERVAL_S)
        namespaces, _ = await store.list(NAMESPACE)
        for namespace in namespaces:
            name = namespace["metadata"]["name"]
            if not store.has_namespace(name):
                continue
            reference = (DEFAULT_NAMESPACE, view.cluster_name)
            now_ms = time.time_ns() // 1_000_000
            labels = namespace["metadata"].get("labels") or {}
            await reject_outsiders(
                store.in_namespace(name), name, reference, view.cluster, view.state, now_ms, labels
            )
