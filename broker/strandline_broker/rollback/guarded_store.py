"""Hides the cluster store from a broker's components while the store is an outdated copy.

When `rollback.guard` finds that the store was restored from a backup, it freezes the broker's view of the cluster.
Until the brokers have written their newer objects back, a read would return old objects, and a write would be
overwritten. Components already cope with a store that is down, so `GuardedStore` reports the store as unavailable for
that time.

Leases remain accessible, because brokers use them to show that they are alive and to coordinate the recovery.
"""

from collections.abc import AsyncGenerator, Sequence

from strandline_cluster.model import LEASE, Object
from strandline_cluster.stores.store import (
    ClusterStore,
    Event,
    Label,
    Operation,
    Subresource,
    Test,
    Unavailable,
)
from strandline_cluster.views.cache import ClusterCache


class GuardedStore:
    """A `ClusterStore` that forwards requests to `store`, but raises Unavailable while `view` is frozen."""

    def __init__(self, store: ClusterStore, view: ClusterCache) -> None:
        self._store = store
        self._view = view

    def _store_for(self, kind: str) -> ClusterStore:
        """Return the real store if objects of this kind may be accessed now. Otherwise, raise Unavailable."""
        if self._view.is_frozen and kind != LEASE:
            raise Unavailable(
                "the cluster store is older than the brokers' state; see the status of the Cluster"
            )
        return self._store

    async def get(self, kind: str, name: str) -> Object:
        """See `ClusterStore.get`."""
        return await self._store_for(kind).get(kind, name)

    async def list(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """See `ClusterStore.list`."""
        return await self._store_for(kind).list(kind, label)

    def watch(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """See `ClusterStore.watch`."""
        return self._store_for(kind).watch(kind, version)

    async def create(self, kind: str, obj: Object) -> Object:
        """See `ClusterStore.create`."""
        return await self._store_for(kind).create(kind, obj)

    async def patch_if(
        self,
        kind: str,
        name: str,
        *,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None = None,
    ) -> Object:
        """See `ClusterStore.patch_if`."""
        return await self._store_for(kind).patch_if(
            kind, name, uid=uid, tests=tests, operations=operations, subresource=subresource
        )

    async def delete_if(self, kind: str, name: str, *, uid: str, tests: Sequence[Test] = ()) -> None:
        """See `ClusterStore.delete_if`."""
        await self._store_for(kind).delete_if(kind, name, uid=uid, tests=tests)

    async def close(self) -> None:
        """See `ClusterStore.close`."""
        await self._store.close()
