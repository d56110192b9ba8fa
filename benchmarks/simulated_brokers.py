"""Brokers that load an API server as real ones do, but hold no records. `benchmarks.fleet` runs them.

Every broker has a real `LeaseKeeper` with connections of its own. `REAL_VIEWS` brokers also have a real
`ClusterView`. The others send the same lists, watches and probes, but only count the bytes of the responses. The Leases
and the watches run in separate processes, so that draining the watches delays no renewal.
"""

import asyncio
import base64
import contextlib
import ctypes
import logging
import multiprocessing
import random
import re
import ssl
import uuid
from collections.abc import AsyncGenerator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import orjson

from strandline_broker.authentication.peer_tls import make_key
from strandline_broker.membership.lease_keeper import LeaseKeeper
from strandline_cluster.formats import FORMAT_VERSION
from strandline_cluster.model import PARTITION_SET, BrokerLease, BrokerPhase, Endpoint, StorageReport
from strandline_cluster.stores.kubernetes_access import from_kubeconfig
from strandline_cluster.stores.kubernetes_api import ApiRejection, KubernetesApi, collection_path, selector
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.view import BROKER_KINDS, ClusterView
from strandline_cluster.views.watch_probe import PROBE_INTERVAL_S

CLUSTER_NAME = "fleet"
RACKS = 3
REAL_VIEWS = 3
STARTING_AT_ONCE = 2
# What `KubernetesStore` and `ClusterView` use for slices of 100 partitions.
_PAGE = {kind: "10" if kind == PARTITION_SET else "100" for kind in BROKER_KINDS}
_RELIST_INTERVAL_S = 300.0
_VERSION = re.compile(rb'"resourceVersion":"(\d+)"')


class Counters(ctypes.Structure):
    """The totals of one process, in shared memory. `slice_lists` counts the lists of all PartitionSets by real clients."""

    _fields_ = [
        (name, ctypes.c_int64) for name in ("requests", "failures", "bytes", "slice_lists", "started")
    ]


class Fleet(NamedTuple):
    """What the processes share.

    `failed` holds the id of the broker that must stop, or -1. The last `listing` brokers list all slices when they start,
    when the API server is busiest, and the others read one page.
    `probed` is the name of the slice for the watch probe, if any.
    """

    kubeconfig: str
    namespace: str
    size: int
    failed: Any
    listing: int = 0
    probed: str = ""


class CountingApi(KubernetesApi):
    """Counts requests, those without a response or with a transient error, and the bytes of response bodies."""

    def __init__(self, kubeconfig: str, counters: Counters) -> None:
        super().__init__(from_kubeconfig(Path(kubeconfig)))
        self._counters = counters

    async def request(self, method: str, path: str, **options: Any) -> Any:
        """See `KubernetesApi.request`."""
        self._counters.requests += 1
        if method == "GET" and path.endswith("/partitionsets"):
            self._counters.slice_lists += options["query"].keys() == {"limit"}
        try:
            return await super().request(method, path, **options)
        except Unavailable:
            self._counters.failures += 1
            raise

    async def stream(
        self, path: str, query: Mapping[str, str], *, idle_timeout_s: float
    ) -> AsyncGenerator[bytes]:
        """See `KubernetesApi.stream`."""
        self._counters.requests += 1
        try:
            async with contextlib.aclosing(
                super().stream(path, query, idle_timeout_s=idle_timeout_s)
            ) as chunks:
                async for chunk in chunks:
                    self._counters.bytes += len(chunk)
                    yield chunk
        except Unavailable:
            self._counters.failures += 1
            raise

    async def _read(self, response: Any) -> bytes:
        body = await super()._read(response)
        self._counters.bytes += len(body)
        return body


class _ByteCountingView:
    """Sends the requests of a `ClusterView` whose probes succeed, and parses no object."""

    def __init__(self, api: KubernetesApi, fleet: Fleet, *, lists_slices: bool) -> None:
        self._api = api
        self._namespace = fleet.namespace
        self._probed = fleet.probed
        self._lists_slices = lists_slices
        self._listed = {kind: asyncio.Event() for kind in BROKER_KINDS}

    async def run(self) -> None:
        await asyncio.gather(*map(self._follow, BROKER_KINDS), self._probe())

    async def wait_fresh(self) -> None:
        for listed in self._listed.values():
            await listed.wait()

    async def _probe(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S * random.uniform(0.5, 1.0))
            if name := self._probed:
                with contextlib.suppress(Unavailable):
                    await self._get(f"{collection_path(PARTITION_SET, self._namespace)}/{name}", {})

    async def _follow(self, kind: str) -> None:
        while True:
            try:
                version = await self._list(kind)
                self._listed[kind].set()
                is_probed = kind == PARTITION_SET and self._probed
                async with asyncio.timeout(
                    None if is_probed else _RELIST_INTERVAL_S * random.uniform(0.8, 1.2)
                ):
                    while version:
                        version = await self._watch(kind, version)
            except TimeoutError:
                pass
            except Unavailable, ApiRejection, ValueError:  # ValueError: a truncated page
                await asyncio.sleep(random.uniform(1, 5))

    async def _get(self, path: str, query: Mapping[str, str]) -> bytes:
        return b"".join([chunk async for chunk in self._api.stream(path, query, idle_timeout_s=30)])

    async def _list(self, kind: str) -> str:
        query = {"limit": _PAGE[kind], **selector(kind)}
        while True:
            body = await self._get(collection_path(kind, self._namespace), query)
            # A list of custom resources ends with its own metadata.
            tail = b"{" + body[body.rindex(b'"metadata":') :] if kind == PARTITION_SET else body
            metadata = orjson.loads(tail)["metadata"]
            if not metadata.get("continue") or (kind == PARTITION_SET and not self._lists_slices):
                self._lists_slices |= kind == PARTITION_SET
                return str(metadata["resourceVersion"])
            query["continue"] = metadata["continue"]

    async def _watch(self, kind: str, version: str) -> str:
        """Drain one watch. Return the version to resume from, or an empty string after an error event."""
        query = {"watch": "1", "resourceVersion": version, "allowWatchBookmarks": "true", **selector(kind)}
        query["timeoutSeconds"] = str(random.randint(240, 360))
        earlier = last = b""
        async for chunk in self._api.stream(collection_path(kind, self._namespace), query, idle_timeout_s=75):
            earlier, last = last, chunk
        if b'"type":"ERROR"' in last:
            return ""
        versions = _VERSION.findall(earlier + last)
        return str(versions[-1].decode()) if versions else version


def _healthy_lease(broker_id: int, namespace: str) -> BrokerLease:
    """Return what a healthy broker with TLS and a bucket announces. Every renewal sends all of it to every broker."""
    host = f"{CLUSTER_NAME}-{broker_id}.{CLUSTER_NAME}-brokers.{namespace}.svc"
    pem = make_key(f"broker-{broker_id}").decode()
    certificate = ssl.PEM_cert_to_DER_cert(pem[pem.index(ssl.PEM_HEADER) :])
    return BrokerLease(
        broker_id=broker_id,
        incarnation=uuid.uuid4().hex,
        generation=random.randrange(1, 2**53),
        listeners={"PLAIN": Endpoint(host, 9092), "INTERNAL": Endpoint(host, 9091)},
        rack=f"zone-{broker_id % RACKS}",
        state=BrokerPhase.RUNNING,
        http=Endpoint(host, 8080),
        storage=StorageReport(bucket="Ready", conditional_writes=True),
        node=f"node-{broker_id}",
        format_version=FORMAT_VERSION,
        certificate=base64.b64encode(certificate).decode(),
        stamp=1,
        volume_id=uuid.uuid4().hex,
        default_replication_factor=3,
        has_waited=True,
        cluster=CLUSTER_NAME,
    )


async def _keep_leases(fleet: Fleet, counters: Counters) -> None:
    renewals = []
    for broker_id in range(fleet.size):
        store = KubernetesStore(CountingApi(fleet.kubeconfig, counters), fleet.namespace)
        keeper = LeaseKeeper(store, _healthy_lease(broker_id, fleet.namespace), on_lost=lambda _: None)
        await keeper.acquire()
        renewals.append(asyncio.create_task(keeper.run()))
        counters.started += 1
    await _stop_failed(fleet, renewals)


async def _follow_store(fleet: Fleet, counters: Counters) -> None:
    tasks: list[asyncio.Task[None]] = []
    first_listing = fleet.size - fleet.listing

    async def start_brokers() -> None:
        while (broker_id := len(tasks)) < fleet.size:
            api = CountingApi(fleet.kubeconfig, counters)
            view: ClusterView | _ByteCountingView
            if broker_id - first_listing in range(REAL_VIEWS):
                view = ClusterView(KubernetesStore(api, fleet.namespace), CLUSTER_NAME, broker_id=broker_id)
            else:
                view = _ByteCountingView(api, fleet, lists_slices=broker_id >= first_listing)
            tasks.append(asyncio.create_task(view.run()))
            await view.wait_fresh()
            counters.started += 1

    await asyncio.gather(_stop_failed(fleet, tasks), *(start_brokers() for _ in range(STARTING_AT_ONCE)))


async def _stop_failed(fleet: Fleet, tasks: list[asyncio.Task[None]]) -> None:
    """Cancel the task of the failed broker, and raise the exception of any other."""
    while True:
        await asyncio.sleep(0.2)
        for broker_id, task in enumerate(tasks):
            if broker_id == fleet.failed.value:
                task.cancel()
            elif task.done():
                task.result()


def _run(role: str, fleet: Fleet, counters: Counters) -> None:
    logging.basicConfig(level=logging.ERROR)
    asyncio.run({"leases": _keep_leases, "watches": _follow_store}[role](fleet, counters))


def spawn(role: str, fleet: Fleet, counters: Counters) -> multiprocessing.process.BaseProcess:
    """Start the process for the brokers' `leases` or for their `watches`. It runs until it is killed."""
    process = multiprocessing.get_context("spawn").Process(
        target=_run, args=(role, fleet, counters), daemon=True
    )
    process.start()
    return process
