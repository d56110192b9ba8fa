"""Reads what Kafka's protocol cannot tell the console: Users, tenants, Rebalances and brokers' HTTP addresses.

This data is in the cluster store. The console reads the store with the access of the person who started it. `server` sends
the returned dictionaries to the browser as JSON, and `status` uses the HTTP addresses.
"""

from typing import TYPE_CHECKING, Any, Final

from strandline_cli.client.advertised import format_address
from strandline_cli.store import summary
from strandline_cli.store.layout import INTERNAL_LISTENER
from strandline_cluster.model import CLUSTER, LEASE, REBALANCE, USER, Object, http_endpoint

if TYPE_CHECKING:
    from strandline_cluster.stores.store import ClusterStore

# The fields of a Rebalance's status that the browser receives unchanged.
_REBALANCE_FIELDS: Final = ("phase", "message", "moves", "moved", "toCopy", "startTime", "completionTime")


class StoreObjects:
    """Reads the objects that belong to the Cluster named `cluster`. All methods raise StoreError.

    A namespace can hold several Clusters, so the methods omit the objects of the other ones.
    """

    def __init__(self, store: ClusterStore, cluster: str) -> None:
        self._store = store
        self.cluster = cluster

    async def users(self) -> list[dict[str, Any]]:
        """Return the Users in the store's namespace. A User object contains no password."""
        return [_user_json(obj) for obj in await self._list(USER)]

    async def tenants(self) -> list[dict[str, Any]]:
        """Return each tenant's namespace, prefix, usage and limits."""
        status = (await self._store.get(CLUSTER, self.cluster)).get("status") or {}
        return list(status.get("tenants") or ())

    async def rebalances(self) -> list[dict[str, Any]]:
        """Return all Rebalances, including finished ones and dry runs, without their plans."""
        return [
            {
                "name": obj["metadata"]["name"],
                "created": obj["metadata"].get("creationTimestamp"),
                "mode": obj["spec"].get("mode"),
                "leaving": obj["spec"].get("leavingBrokers") or [],
                **{name: (obj.get("status") or {}).get(name) for name in _REBALANCE_FIELDS},
            }
            for obj in await self._list(REBALANCE)
        ]

    async def status_urls(self) -> list[str]:
        """Return the URLs of the running brokers' HTTP ports.

        Each broker publishes its addresses in its Lease object, and holds that Lease while it runs.
        """
        objects, _ = await self._store.list(LEASE)
        urls = []
        for lease in summary.read_leases(objects):
            if not lease.held or lease.cluster != self.cluster:
                continue
            endpoint = http_endpoint(lease, INTERNAL_LISTENER)
            if endpoint is not None:
                host, port = endpoint
                urls.append(f"http://{format_address(host, port)}")
        return urls

    async def _list(self, kind: str) -> list[Object]:
        """Return the objects of a kind that belong to this Cluster."""
        objects, _ = await self._store.list(kind)
        return [obj for obj in objects if _cluster_of(obj) == self.cluster]


def _cluster_of(obj: Object) -> str | None:
    """Return the name of the Cluster that an object refers to, or None if it refers to none."""
    spec = obj.get("spec") or {}
    reference = spec.get("clusterRef") or {}
    name: str | None = reference.get("name")
    return name


def _user_json(obj: Object) -> dict[str, Any]:
    """Return a User object as a row of the console's list of users."""
    spec, status = obj["spec"], obj.get("status") or {}
    authentication = (spec.get("authentication") or {}).get("type")
    if not authentication:
        # A User that names a Kubernetes service account authenticates with that account's token.
        authentication = "oauth" if spec.get("serviceAccountName") else None
    return {
        "name": obj["metadata"]["name"],
        "namespace": obj["metadata"].get("namespace"),
        "username": status.get("username") or spec.get("username") or obj["metadata"]["name"],
        "authentication": authentication,
        "quotas": spec.get("quotas") or {},
        "ready": summary.condition(status, "Ready").get("status", "Unknown"),
        "message": summary.reason(status),
    }
