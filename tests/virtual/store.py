"""One process's client of the simulated cluster store, with the faults of a real API server and its network.

- The store is unavailable. Requests fail immediately or after a timeout, and nothing is written.
- A response is lost. The write takes effect, but the caller gets an unknown outcome.
- A write is delayed. It takes effect after the caller has given up, whatever happened meanwhile.
- A watch lags, ends, or finds that its history has expired.
- The store works in part for one host (`Impairment`).
"""

import asyncio
import contextvars
import random
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from tests.virtual.network import Links
from tests.virtual.store_server import Change, StoreServer, event_of

from strandline_cluster.model import Object
from strandline_cluster.stores.object_rules import check_kind
from strandline_cluster.stores.store import (
    Event,
    Gone,
    Label,
    Operation,
    StoreError,
    Subresource,
    Test,
    Unavailable,
)
from strandline_cluster.stores.write_timeout import WriteTimeout

STORE_HOST = "store"
TIMEOUT_S = 2.0
MAX_LATE_S = 8.0
SLOW_WRITE_S = 2 * TIMEOUT_S


class Impairment(StrEnum):
    """How the store fails one host, while it may serve the others."""

    SLOW = "slow"
    """Each write takes `SLOW_WRITE_S`, as with a webhook that hangs. It is dropped if the client gives up before."""
    THROTTLED = "throttled"
    """Each request is rejected with 429. Open watches continue."""
    READ_ONLY = "read-only"
    """Each write is rejected, as with a webhook that fails."""
    UNREACHABLE = "unreachable"
    """No packet arrives in either direction."""


@dataclass(slots=True)
class StoreFaults:
    """The store's current faults, which affect all clients. Probabilities are per request."""

    away: bool = False
    refused: float = 0.0
    lost_answer: float = 0.0
    late_write: float = 0.0


class StorePath:
    """The network path from one host to the store."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        links: Links,
        host: str,
        rng: random.Random,
        faults: StoreFaults,
    ) -> None:
        self.loop = loop
        self.links = links
        self.host = host
        self.rng = rng
        self.faults = faults
        self.lag_s = 0.0
        """The lag of this host's watches."""
        self.impairment: Impairment | None = None
        self.neutral = contextvars.Context()

    @property
    def out(self) -> bool:
        """Whether requests arrive."""
        return self.impairment is not Impairment.UNREACHABLE and not self.links.is_cut(self.host, STORE_HOST)

    @property
    def back(self) -> bool:
        """Whether responses arrive."""
        return self.impairment is not Impairment.UNREACHABLE and not self.links.is_cut(STORE_HOST, self.host)


class _Watcher:
    __slots__ = ("ending", "kind", "wake")

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.wake = asyncio.Event()
        self.ending: StoreError | bool = False

    def end(self, error: StoreError | None = None) -> None:
        self.ending = error or True
        self.wake.set()


class MemoryStore:
    """A client of a `StoreServer`; see `ClusterStore`. Without a path, it calls the server directly."""

    def __init__(self, server: StoreServer, path: StorePath | None = None) -> None:
        self._server = server
        self._path = path
        self._write_timeout = WriteTimeout(TIMEOUT_S)
        self._watchers: dict[_Watcher, None] = {}
        self._closed = False
        server.wakers[self._written] = None

    def _written(self, kind: str) -> None:
        for watcher in self._watchers:
            if watcher.kind == kind:
                watcher.wake.set()

    async def get(self, kind: str, name: str) -> Object:
        """See `ClusterStore.get`."""
        return await self._call(lambda: self._server.get(kind, name))

    async def list(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """See `ClusterStore.list`."""
        return await self._call(lambda: self._server.list_objects(kind, label))

    async def create(self, kind: str, obj: Object) -> Object:
        """See `ClusterStore.create`."""
        return await self._call(lambda: self._server.create(kind, obj), writes=True)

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
        return await self._call(
            lambda: self._server.patch_if(kind, name, uid, tests, operations, subresource), writes=True
        )

    async def delete_if(self, kind: str, name: str, *, uid: str, tests: Sequence[Test] = ()) -> None:
        """See `ClusterStore.delete_if`."""
        await self._call(lambda: self._server.delete_if(kind, name, uid, tests), writes=True)

    async def close(self) -> None:
        """See `ClusterStore.close`."""
        self._closed = True
        self._server.wakers.pop(self._written, None)
        self.end_watches()

    def forget(self) -> None:
        """Detach this client, because its process has died."""
        self._closed = True
        self._server.wakers.pop(self._written, None)
        self._watchers.clear()

    def end_watches(self, error: StoreError | None = None) -> None:
        """End all watches, optionally with `error`, as a server may do at any time."""
        for watcher in self._watchers:
            watcher.end(error)

    # -- requests --

    async def _call[T](self, operation: Callable[[], T], *, writes: bool = False) -> T:
        if self._closed:
            raise Unavailable("the cluster store is closed")
        path = self._path
        if path is None:
            await asyncio.sleep(0)
            return operation()
        rng = path.rng
        faults = path.faults
        if not path.out:
            if writes and path.impairment is not Impairment.UNREACHABLE and rng.random() < 0.5:
                self._land_later(path, operation)
            await asyncio.sleep(TIMEOUT_S)
            raise Unavailable("the cluster store does not answer")
        await asyncio.sleep(path.links.delay_s(path.host, STORE_HOST))
        if faults.away or (faults.refused and rng.random() < faults.refused):
            raise Unavailable("the cluster store is away")
        self._reject_if_throttled()
        if writes:
            await self._admit_write(path)
        if writes and faults.late_write and rng.random() < faults.late_write:
            self._land_later(path, operation)
            await asyncio.sleep(TIMEOUT_S)
            raise Unavailable("the cluster store does not answer")
        failure: StoreError | None = None
        try:
            result = operation()
        except StoreError as error:
            failure = error
        if not path.back or (faults.lost_answer and rng.random() < faults.lost_answer):
            await asyncio.sleep(TIMEOUT_S)
            raise Unavailable("the cluster store does not answer")
        await asyncio.sleep(path.links.delay_s(STORE_HOST, path.host))
        if failure is not None:
            raise failure
        return result

    def _reject_if_throttled(self) -> None:
        if self._path is not None and self._path.impairment is Impairment.THROTTLED:
            raise Unavailable("too many requests", retry_after_s=1.0)

    async def _admit_write(self, path: StorePath) -> None:
        """Reject or delay a write as an admission webhook does. The timeout is that of the real client."""
        if path.impairment is Impairment.READ_ONLY:
            raise Unavailable("a webhook has failed")
        if path.impairment is Impairment.SLOW:
            waited_s = min(SLOW_WRITE_S, self._write_timeout.seconds)
            await asyncio.sleep(waited_s)
            self._write_timeout.record(waited_s, path.loop.time())
            if waited_s < SLOW_WRITE_S:
                raise Unavailable("the write has timed out")

    def _land_later(self, path: StorePath, operation: Callable[[], object]) -> None:
        """Apply an abandoned write later, even if its sender has died."""

        def land() -> None:
            try:
                operation()
            except StoreError:
                pass  # the sender no longer waits for the result

        path.loop.call_later(path.rng.uniform(0.1, MAX_LATE_S), land, context=path.neutral)

    # -- watches --

    async def watch(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """See `ClusterStore.watch`."""
        check_kind(kind)
        self._reject_if_throttled()
        if not (version.isascii() and version.isdigit()):
            raise Gone(f"{version!r} is no version of this store")
        position, restores = int(version), self._server.restores
        watcher = _Watcher(kind)
        self._watchers[watcher] = None
        try:
            while not self._closed and restores == self._server.restores:
                watcher.wake.clear()
                changes = self._server.changes_after(kind, position)
                for change in changes:
                    if not await self._travel(watcher, change):
                        return
                    position = change.version
                    yield event_of(change)
                if not changes:
                    await watcher.wake.wait()
                if watcher.ending:
                    if isinstance(watcher.ending, StoreError):
                        raise watcher.ending
                    return
        finally:
            self._watchers.pop(watcher, None)

    async def _travel(self, watcher: _Watcher, change: Change) -> bool:
        """Wait until an event has arrived, and return whether the watch continues. Raises StoreError."""
        path = self._path
        if path is None:
            return True
        started = path.loop.time()
        due = change.at + path.lag_s + path.links.delay_s(STORE_HOST, path.host)
        while not watcher.ending:
            now = path.loop.time()
            if path.back and not path.faults.away:
                if now >= due:
                    return True
                await asyncio.sleep(min(due - now, 0.5))
                continue
            if now > started + 5 * TIMEOUT_S:
                raise Unavailable("the watch is silent")
            await asyncio.sleep(0.1)
        if isinstance(watcher.ending, StoreError):
            raise watcher.ending
        return False
