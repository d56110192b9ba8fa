"""Watches the objects that a Cluster's controller needs from outside the Cluster's namespace.

The controller needs the Topics of every tenant. If the Cluster selects its tenants by label, the controller also needs the
Namespace objects. In each pass, it calls `follow_namespaces` and `follow_tenants` with what it needs now, and they start or
stop the watches accordingly.

Each namespace has its own *informer*, a cache that lists the objects once and then follows their changes. A namespace
that is slow or unreadable therefore delays neither elections nor other tenants.
"""

import asyncio
import random
from collections.abc import Callable, Collection, Iterator
from typing import Final, NamedTuple

from strandline_cluster.access.tenancy import Labels
from strandline_cluster.model import NAMESPACE, TOPIC, Namespace, Topic
from strandline_cluster.stores.store import ClusterStore
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import ClusterView

# How long the Cluster's status waits for a first list before it reports that list as missing.
_FIRST_LIST_S: Final = 5.0


class _Watch(NamedTuple):
    """An informer (`view`), the store that it reads, and the task that runs it."""

    store: ClusterStore
    view: ClusterView
    task: asyncio.Task[None]


class TenantWatches:
    """The informers outside the Cluster's namespace. Call `close` to stop them."""

    def __init__(
        self,
        store: ClusterStore,
        open_store: Callable[[str], ClusterStore] | None,
        rng: random.Random,
        *,
        on_topic: Callable[[Change], None],
        wake: Callable[[], None],
    ) -> None:
        """`on_topic` receives the changes of tenants' Topics.

        `wake` is called when a Namespace changes or a first list arrives or becomes overdue.
        """
        self._store = store
        self._open_store = open_store
        self._rng = rng
        self._on_topic = on_topic
        self._wake = wake
        # The watches of Topics, by namespace.
        self._tenants: dict[str, _Watch] = {}
        self._namespaces: _Watch | None = None
        # The number of informers whose first list is overdue.
        self._overdue_count = 0
        # The cancelled tasks that have not finished yet.
        self._stopping: set[asyncio.Task[None]] = set()

    @property
    def listed(self) -> frozenset[str]:
        """The tenants whose Topics have been listed."""
        return frozenset(name for name, watch in self._tenants.items() if watch.view.knows(TOPIC))

    @property
    def is_list_overdue(self) -> bool:
        """Whether a first list has not arrived in time, or cannot arrive because other namespaces are not accessible."""
        return self._overdue_count > 0 or self._open_store is None

    def labels(self) -> dict[str, Labels] | None:
        """Return the labels of all Namespaces, or None if they are unknown."""
        if self._namespaces is None or not self._namespaces.view.knows(NAMESPACE):
            return None
        namespaces = self._namespaces.view.objects(NAMESPACE).values()
        return {
            namespace.name: namespace.labels for namespace in namespaces if isinstance(namespace, Namespace)
        }

    def topics(self) -> Iterator[Topic]:
        """Yield the Topics of all tenants."""
        for watch in self._tenants.values():
            yield from watch.view.topic_objects()

    def store_of(self, namespace: str) -> ClusterStore:
        """Return the store of a watched namespace."""
        return self._tenants[namespace].store

    def follow_namespaces(self, *, is_needed: bool) -> None:
        """Watch the Namespaces only while a selector needs them, because the operator may lack that permission."""
        if is_needed and self._namespaces is None:
            self._namespaces = self._start(self._store, "", NAMESPACE, lambda _: self._wake())
        elif not is_needed and self._namespaces is not None:
            self._stop(self._namespaces)
            self._namespaces = None

    def follow_tenants(self, cluster_address: str, namespaces: Collection[str]) -> bool:
        """Watch the Topics of exactly these namespaces, and return whether a namespace was dropped.

        `cluster_address` names the Cluster as "namespace/name". The Topics of a dropped namespace are passed to
        `on_topic` as deleted, so after a result of True the caller has changes to process.
        """
        dropped = [name for name in self._tenants if name not in namespaces]
        for name in dropped:
            watch = self._tenants.pop(name)
            self._stop(watch)
            # A former tenant's Topics no longer concern the Cluster, so they are reported as deleted.
            for topic in watch.view.topic_objects():
                self._on_topic(Change(TOPIC, topic.name, topic, None, substantial=True))
        for name in namespaces:
            if name not in self._tenants and self._open_store is not None:
                self._tenants[name] = self._start(
                    self._open_store(name), cluster_address, TOPIC, self._on_topic
                )
        return bool(dropped)

    async def close(self) -> None:
        """Stop all informers."""
        self.follow_namespaces(is_needed=False)
        while self._tenants:
            _namespace, watch = self._tenants.popitem()
            self._stop(watch)
        if self._stopping:  # An empty gather() creates an event loop if none is running.
            await asyncio.gather(*self._stopping, return_exceptions=True)

    def _start(
        self, store: ClusterStore, cluster: str, kind: str, on_change: Callable[[Change], None]
    ) -> _Watch:
        view = ClusterView(store, cluster, kinds=(kind,), rng=self._rng)
        view.on_change(on_change)

        async def run() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(view.run())
                await self._wait_for_first_list(view)
                # A list without objects calls no listener, but the controller must learn that the list has arrived.
                self._wake()

        return _Watch(store, view, asyncio.create_task(run(), name=f"tenant-{kind}"))

    async def _wait_for_first_list(self, view: ClusterView) -> None:
        try:
            async with asyncio.timeout(_FIRST_LIST_S):
                await view.wait_fresh()
        except TimeoutError:
            self._overdue_count += 1
            self._wake()
            try:
                await view.wait_fresh()
            finally:
                self._overdue_count -= 1

    def _stop(self, watch: _Watch) -> None:
        watch.task.cancel()
        self._stopping.add(watch.task)
        watch.task.add_done_callback(self._stopping.discard)
