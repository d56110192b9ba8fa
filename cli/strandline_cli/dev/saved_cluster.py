"""Recovers the settings of a deleted Cluster object, so that `strandline dev` can create it again safely.

The Cluster object can be missing from a data directory that still has topics and records. `strandline dev` then creates
a new one. With default settings it would have no authorization, and every client could read data that ACLs used to
protect. `former_cluster` therefore looks for a copy of the old object, and enables authorization when in doubt. It uses
the first of these sources that exists:

1. The copy that `strandline delete` saved when it deleted the Cluster. Its settings are used as they are.
2. The newest copy that a broker saved on its volume. This copy may be outdated, so authorization is also enabled if ACLs
   exist.
3. No copy. Authorization is enabled if anything suggests that access was restricted: ACLs, users, tenants, a listener
   with SASL or TLS, or a copy from `strandline delete` that cannot be read.
"""

import contextlib
from typing import Any, Final, NamedTuple

from strandline_broker.server.volume import STATE_FILE
from strandline_cli.store.declarations import ANNOTATION_MANIFEST_NAME, ANNOTATION_SOURCE
from strandline_cli.store.deleted_cluster import read_deleted_cluster
from strandline_cli.store.dev_defaults import ANNOTATION_DEV_DEFAULTS
from strandline_cli.store.layout import DataDir
from strandline_cli.store.stored_cluster import inherited_defaults
from strandline_cluster.access.tenancy import recorded_tenants
from strandline_cluster.access.user_credentials import entries_of, read_credentials
from strandline_cluster.model import MALFORMED, USER, Cluster
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.controller.world import World

# These fields of the spec asked the old Cluster to stop or to restore itself. The new Cluster must do neither.
_OMITTED_FIELDS: Final = ("suspended", "bootstrap")
_KEPT_ANNOTATIONS: Final = (ANNOTATION_MANIFEST_NAME, ANNOTATION_SOURCE, ANNOTATION_DEV_DEFAULTS)


class FormerCluster(NamedTuple):
    """The spec and the annotations with which a deleted Cluster is created again."""

    spec: dict[str, Any]
    annotations: dict[str, str]
    message: str
    """Tells the user where the settings come from."""


async def former_cluster(
    layout: DataDir, store: ClusterStore, world: World, *, has_acls: bool, authenticates_clients: bool
) -> FormerCluster:
    """Return the settings of the deleted Cluster of `world`, as far as they are known. Raises StoreError.

    `authenticates_clients` is True if this start has a listener with SASL or TLS.
    """
    name = world.cluster_name
    deleted = read_deleted_cluster(layout)
    if deleted is not None:
        return _from_copy(deleted, f"Cluster {name} was deleted, and is created again with its settings")
    saved = _newest_broker_copy(layout, name)
    # If the file from `strandline delete` exists at this point, it is damaged, and it may have had authorization.
    may_restrict = has_acls or authenticates_clients or layout.deleted_cluster_file.exists()
    if saved is None and not may_restrict and not await _has_identities(store, world):
        message = (
            f"warning: Cluster {name} was missing, and is created without spec.authorization; "
            "if it had a manifest, apply that again"
        )
        former = FormerCluster({}, {}, message)
    elif saved is None:
        message = (
            f"warning: Cluster {name} was missing and its settings are unknown, so authorization is on and clients "
            "may do only what ACLs allow. Apply a Cluster manifest with: strandline apply --force -f FILE"
        )
        former = FormerCluster({"authorization": {"type": "simple"}}, {}, message)
    elif has_acls and saved.authorization is None:
        message = f"Cluster {name} was deleted but has ACLs, so authorization is on: apply the Cluster again"
        former = _from_copy(saved, message)
        former.spec["authorization"] = {"type": "simple"}
    else:
        former = _from_copy(saved, f"Cluster {name} was missing, and is created again from the brokers' copy")
    # Keep the defaults that existing topics inherited from the deleted Cluster. Otherwise Kafka's default retention
    # would apply to those topics, and could delete their records.
    config = inherited_defaults(world) | (former.spec.get("config") or {})
    if config:
        former.spec["config"] = config
    return former


async def _has_identities(store: ClusterStore, world: World) -> bool:
    """Return whether the store has users or tenants, or was restored from a cluster with authorization."""
    if world.state is not None and (world.state.needs_authorization or recorded_tenants(world.state)):
        return True
    users, _ = await store.list(USER)
    if users:
        return True
    credentials = await read_credentials(store, world.cluster_name)
    return bool(entries_of(credentials))


def _from_copy(cluster: Cluster, message: str) -> FormerCluster:
    spec = {field: value for field, value in cluster.spec.items() if field not in _OMITTED_FIELDS}
    annotations = {key: text for key, text in cluster.meta.annotations.items() if key in _KEPT_ANNOTATIONS}
    return FormerCluster(spec, annotations, message)


def _newest_broker_copy(layout: DataDir, name: str) -> Cluster | None:
    """Return the newest Cluster object that any broker has saved, or None if no broker has a readable one.

    Each broker saves its view of the cluster's objects in a file on its volume. Missing and damaged files are skipped.
    """
    newest: Cluster | None = None
    newest_version: tuple[int, int] | None = None
    for broker_id in layout.broker_ids():
        view = ClusterCache(name, broker_id)
        with contextlib.suppress(OSError, *MALFORMED):
            view.from_bytes((layout.broker_dir(broker_id) / "data" / STATE_FILE).read_bytes())
            cluster = view.last_cluster
            if view.state is None or cluster is None:
                continue
            # Resource versions are comparable only within one era, which is the time between two recoveries of the
            # store.
            version = (view.state.recovery.era, int(cluster.meta.resource_version))
            if newest_version is None or version > newest_version:
                newest, newest_version = cluster, version
    return newest
