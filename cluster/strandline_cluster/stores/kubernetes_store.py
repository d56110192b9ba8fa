"""A cluster store backed by one namespace of a Kubernetes API server.

The cluster's objects are custom resources, and brokers register in `coordination.k8s.io/v1` Leases. Each broker and the
operator has its own store instance. The methods of `ClusterStore` map to the API as follows:

- `get` and `list` are consistent reads, because they never send a `resourceVersion`.
- `patch_if` is a JSON patch that tests the UID and the given fields. A failed test, an inapplicable operation and a schema
  violation all return 422, so the store rereads the object to tell them apart and to report the difference.
- `delete_if` sends the UID as a precondition. With further tests, it also sends the version at which they passed.
- A watch resumes from a version. The server reports expired history with 410, usually inside a stream that began with 200.

See docs/design/cluster.md#objects and docs/design/cluster.md#kubernetes-as-the-store.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from typing import Any, Final

from strandline_cluster.model import LEASE, PARTITION_SET, SLICE_SIZE, Object, is_object_name
from strandline_cluster.stores import kubernetes_api, object_rules
from strandline_cluster.stores.json_patch import PatchError, parse
from strandline_cluster.stores.kubernetes_access import find_access
from strandline_cluster.stores.kubernetes_api import (
    JSON_PATCH,
    ApiRejection,
    KubernetesApi,
    LineSplitter,
    event_of,
    watch_error,
)
from strandline_cluster.stores.store import (
    AlreadyExists,
    Conflict,
    Event,
    Gone,
    Invalid,
    Label,
    NotFound,
    Operation,
    Subresource,
    Test,
    Unavailable,
)

logger = logging.getLogger(__name__)

_List = list  # inside the class, `list` is a method

_MAX_PAGE_OBJECTS: Final = 100
# Parsing a page blocks the event loop, so a page of PartitionSets should have about this many partitions (300 KiB).
_PAGE_PARTITIONS: Final = 1_000
# Objects that are converted before other tasks get a turn.
_CONVERSIONS_PER_STEP: Final = 4
# Generous, because the API server may read the whole page from etcd.
_PAGE_TIMEOUT_S: Final = 30.0
# Attempts for a throttled page, a list whose continue token expired, and a delete whose object changed concurrently.
_ATTEMPTS: Final = 5
# Server-side watch timeout. It is drawn from a range so that watches that start together do not end together.
_WATCH_TIMEOUT_RANGE_S: Final = (240, 360)

# Reject unknown fields instead of pruning them, so that an outdated CRD cannot silently drop part of a write.
_STRICT: Final = {"fieldValidation": "Strict"}
# Writes of a status drop unknown fields instead. If an outdated CRD rejected the write, the previous status would stay
# in place, and could report a healthy object that is no longer healthy.
_PRUNING: Final = {"fieldValidation": "Ignore"}


class KubernetesStore:
    """A `ClusterStore` on Kubernetes. An instance is bound to one event loop.

    Several Clusters may share `namespace`. Only Leases with the label `strandline.io/cluster` are listed and watched.
    """

    def __init__(self, api: KubernetesApi, namespace: str, *, rng: random.Random | None = None) -> None:
        self._api = api
        self._namespace = namespace
        self._rng = rng if rng is not None else random.SystemRandom()

    @property
    def namespace(self) -> str:
        """The namespace that holds the objects."""
        return self._namespace

    async def get(self, kind: str, name: str) -> Object:
        """See `ClusterStore.get`."""
        path = self._path(kind, name)
        try:
            return kubernetes_api.received(kind, await self._api.request("GET", path))
        except ApiRejection as rejection:
            raise _store_error_for(kind, name, rejection) from None

    async def list(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """See `ClusterStore.list`."""
        return await self.list_converted(kind, lambda obj: obj, label)

    async def list_converted[Item](
        self, kind: str, convert: Callable[[Object], Item], label: Label | None = None
    ) -> tuple[_List[Item], str]:
        """See `PagedStore.list_converted`."""
        object_rules.check_kind(kind)
        for _ in range(_ATTEMPTS):
            try:
                return await self._list_pages(kind, convert, label)
            except ApiRejection as rejection:
                if not rejection.history_expired:
                    raise Unavailable(f"{kind} cannot be listed: {rejection}") from None
                logger.info("restarting the list of %s because its continue token expired", kind)
        raise Unavailable(f"the list of {kind} expired {_ATTEMPTS} times before its end")

    async def _list_pages[Item](
        self, kind: str, convert: Callable[[Object], Item], label: Label | None
    ) -> tuple[_List[Item], str]:
        """Read all pages of a list. Return the converted objects, sorted by name, and the list's resource version.

        Objects are converted page by page, so the raw JSON of a large list is never in memory all at once. Raises
        ApiRejection if the server's token for the next page has expired.
        """
        items_by_name: dict[str, Item] = {}
        query = {"limit": str(_page_size(kind, ())), **kubernetes_api.selector(kind)}
        if label is not None:
            label_selector = "=".join(label)
            if "labelSelector" in query:
                query["labelSelector"] += f",{label_selector}"
            else:
                query["labelSelector"] = label_selector
        while True:
            page = await self._read_page(kind, query)
            for count, obj in enumerate(page["items"]):
                if count % _CONVERSIONS_PER_STEP == 0:
                    await asyncio.sleep(0)
                items_by_name[obj["metadata"]["name"]] = convert(kubernetes_api.received(kind, obj))
            # All pages show the state at one version.
            version: str = page["metadata"]["resourceVersion"]
            continuation = page["metadata"].get("continue")
            if not continuation:
                return [items_by_name[name] for name in sorted(items_by_name)], version
            query |= {"continue": continuation, "limit": str(_page_size(kind, page["items"]))}

    async def _read_page(self, kind: str, query: Mapping[str, str]) -> Any:
        """Return one page. If the server throttles a later page, retry it, because a new list would repeat all pages."""
        path = kubernetes_api.collection_path(kind, self._namespace)
        for _ in range(_ATTEMPTS - 1):
            try:
                return await self._api.request("GET", path, query=query, timeout_s=_PAGE_TIMEOUT_S)
            except Unavailable as error:
                is_first_page = "continue" not in query
                if is_first_page or error.retry_after_s is None:
                    raise
                await asyncio.sleep(error.retry_after_s)
        return await self._api.request("GET", path, query=query, timeout_s=_PAGE_TIMEOUT_S)

    async def watch(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """See `ClusterStore.watch`.

        The watch ends after a few minutes, when the connection breaks, or after the idle timeout in `ApiLimits`.
        """
        object_rules.check_kind(kind)
        if not (version.isascii() and version.isdigit()):
            raise Gone(f"{version!r} is not a resource version of an API server")
        query = {
            "watch": "1",
            "resourceVersion": version,
            # Bookmarks only keep quiet connections from timing out. The watch never resumes from one.
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(self._rng.randint(*_WATCH_TIMEOUT_RANGE_S)),
            **kubernetes_api.selector(kind),
        }
        lines = LineSplitter()
        limits = self._api.limits
        idle_timeout_s = limits.lease_idle_timeout_s if kind == LEASE else limits.watch_idle_timeout_s
        chunks = self._api.stream(
            kubernetes_api.collection_path(kind, self._namespace), query, idle_timeout_s=idle_timeout_s
        )
        try:
            async with contextlib.aclosing(chunks):
                async for chunk in chunks:
                    for line in lines.feed(chunk):
                        event = event_of(kind, line)
                        if event is not None:
                            yield event
        except ApiRejection as rejection:
            raise watch_error(kind, rejection) from None

    async def create(self, kind: str, obj: Object) -> Object:
        """See `ClusterStore.create`."""
        object_rules.check_new(kind, obj)
        name = obj["metadata"]["name"]
        path = kubernetes_api.collection_path(kind, self._namespace)
        try:
            created = await self._api.request("POST", path, query=_STRICT, body=kubernetes_api.encode(obj))
        except ApiRejection as rejection:
            if rejection.reason == "AlreadyExists":
                raise AlreadyExists(f"{kind} {name} exists already") from None
            if rejection.code in (404, 409):
                raise Unavailable(f"{kind} {name} cannot be created now: {rejection}") from None
            raise Invalid(str(rejection)) from None
        return kubernetes_api.received(kind, created)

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
        path = self._path(kind, name, subresource)
        _check_pointers(tests)
        body = kubernetes_api.patch_body(uid, tests, operations)
        query = _PRUNING if subresource == "status" else _STRICT
        try:
            patched = await self._api.request("PATCH", path, query=query, body=body, content_type=JSON_PATCH)
        except ApiRejection as rejection:
            # A concurrent write gives 409. A failed test, an inapplicable operation and a schema violation give 422.
            if rejection.code not in (409, 422):
                raise _store_error_for(kind, name, rejection) from None
            # Find the cause. These calls raise NotFound, Conflict with the differences, or Invalid.
            current = await self.get(kind, name)
            object_rules.check_tests(kind, current, uid, tests)
            # The result is discarded. Applying the operations locally raises the error that names the bad path.
            if rejection.not_applied:
                object_rules.apply_operations(kind, current, operations)
            if rejection.code == 409 or rejection.not_applied:
                # The tests pass now, so the object differed only briefly, or other writers kept winning the race.
                raise Conflict(kind, name, ()) from None
            raise Invalid(str(rejection)) from None
        return kubernetes_api.received(kind, patched)

    async def delete_if(self, kind: str, name: str, *, uid: str, tests: Sequence[Test] = ()) -> None:
        """See `ClusterStore.delete_if`."""
        path = self._path(kind, name)
        _check_pointers(tests)
        for _ in range(_ATTEMPTS):
            # A DELETE can test only the UID and the resource version. The other tests are therefore checked here, and
            # the DELETE requires the version at which they passed.
            version = None
            if tests:
                current = await self.get(kind, name)
                object_rules.check_tests(kind, current, uid, tests)
                version = current["metadata"]["resourceVersion"]
            try:
                await self._api.request("DELETE", path, body=kubernetes_api.delete_body(uid, version))
            except ApiRejection as rejection:
                if rejection.code != 409:
                    raise _store_error_for(kind, name, rejection) from None
                # Either the UID or the version changed. Retry if the tests still pass on the new version.
                current = await self.get(kind, name)
                object_rules.check_tests(kind, current, uid, tests)
            else:
                return
        raise Conflict(kind, name, ())

    async def close(self) -> None:
        """See `ClusterStore.close`."""
        await self._api.close()

    def _path(self, kind: str, name: str, subresource: Subresource | None = None) -> str:
        object_rules.check_kind(kind)
        object_rules.check_subresource(kind, subresource)
        if not is_object_name(name):
            raise NotFound(f"there is no {kind} {name!r}: no object can have that name")
        return kubernetes_api.object_path(kind, self._namespace, name, subresource)


async def open_kubernetes_store(namespace: str | None, kubeconfig: str | None = None) -> KubernetesStore:
    """Return a store for `namespace`, which defaults to that of the service account or the kubeconfig context.

    `kubernetes_access.find_access` locates the API server, which need not be reachable yet. Raises AccessError.
    """
    access = find_access(kubeconfig)
    return KubernetesStore(KubernetesApi(access), namespace or access.namespace)


def _store_error_for(kind: str, name: str, rejection: ApiRejection) -> NotFound | Conflict | Invalid:
    """Return the `ClusterStore` error that corresponds to a rejected request for one object."""
    if rejection.code == 404:
        return NotFound(f"there is no {kind} {name}")
    if rejection.code == 409:
        return Conflict(kind, name, ())
    return Invalid(str(rejection))


def _check_pointers(tests: Sequence[Test]) -> None:
    """Raise Invalid if a test has a malformed JSON pointer."""
    try:
        for path, _ in tests:
            parse(path)
    except PatchError as error:
        raise Invalid(str(error)) from error


def _page_size(kind: str, previous: Sequence[Object]) -> int:
    """Return the number of objects to request, assuming that they are as large as those of the previous page."""
    if kind != PARTITION_SET:
        return _MAX_PAGE_OBJECTS
    partition_counts = [len((obj.get("spec") or {}).get("partitions") or ()) for obj in previous]
    largest_slice = max(partition_counts, default=SLICE_SIZE)
    slices_per_page = _PAGE_PARTITIONS // max(1, largest_slice)
    return max(1, min(_MAX_PAGE_OBJECTS, slices_per_page))
