"""A cluster store that cannot be reached."""

from collections.abc import AsyncIterator
from typing import Any

from strandline_cluster.stores.store import Unavailable


class UnavailableStore:
    """A cluster store that cannot be reached."""

    def __getattr__(self, name: str) -> Any:
        async def refuse(*arguments: object, **keywords: object) -> None:
            raise Unavailable("the test took the store away")

        return refuse

    def watch(self, kind: str, version: str) -> AsyncIterator[object]:
        return _FailingWatch()


class _FailingWatch:
    """A watch on an unavailable store."""

    def __aiter__(self) -> AsyncIterator[object]:
        return self

    async def __anext__(self) -> object:
        raise Unavailable("the test took the store away")

    async def aclose(self) -> None:
        """Do nothing, because the watch holds no resources."""


class BrokerStore:
    """One broker's connection to the cluster store."""

    def __init__(self, store):
        self._store = store

    def __getattr__(self, name):
        return getattr(self._store, name)

    def cut_off(self):
        """Fail all requests from now on. Watches end, so the broker learns of no further change."""
        connected, self._store = self._store, UnavailableStore()
        connected.end_watches()
