"""Looks up host names without letting an unresponsive DNS server hold up other work.

asyncio runs `getaddrinfo` in the loop's default thread pool. That call cannot be cancelled, and it can block for a minute.
A caller that times out and retries would soon fill the pool, and the process could not even exit.

`NameLookups` replaces the `getaddrinfo` of a loop, so it also serves aiohttp, and with it the clients of S3 and Kubernetes.
Each lookup has a daemon thread of its own, and callers with the same query share a lookup. Results are not cached, because
Kubernetes gives a deleted pod's address to other pods.
"""

import asyncio
import contextlib
import copy
import ipaddress
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

MAX_LOOKUPS: Final = 512
"""The limit of running lookups, and thus of threads. A further query fails at once."""
MAX_LOOKUPS_PER_QUERY: Final = 2
SECOND_LOOKUP_AFTER_S: Final = 1.0
"""A retry after this time gets a new lookup, because the C library waits 5 s before it repeats a lost packet."""
FORGET_AFTER_S: Final = 60.0
"""A name's outage ends if no lookup of the name has run for this long."""
_MAX_OUTAGES: Final = 1024
# "No such name" is not among these errors, because only a working server gives that response.
_SERVER_FAILURES: Final = (socket.EAI_AGAIN, socket.EAI_FAIL)

type _Outcome = list[Any] | Exception


class _Query(NamedTuple):
    """The arguments of `socket.getaddrinfo`."""

    host: str
    port: str | int | None
    family: int
    type: int
    proto: int
    flags: int


@dataclass(frozen=True, slots=True, eq=False)
class _Lookup:
    """One running call of `socket.getaddrinfo`."""

    query: _Query
    started_at: float
    outcome: asyncio.Future[_Outcome]
    """An error is also set as the result, because all callers may have left, and asyncio would log an unread exception."""


@dataclass(slots=True)
class _Outage:
    """A period in which DNS has responded to no lookup of one name. It begins with each lookup, and a response ends it."""

    began_at: float
    last_failed_at: float


def _start_daemon_thread(work: Callable[[], None]) -> None:
    threading.Thread(target=work, name="dns", daemon=True).start()


class NameLookups:
    """The lookups of the running event loop."""

    def __init__(self, start_thread: Callable[[Callable[[], None]], None] = _start_daemon_thread) -> None:
        self._loop = asyncio.get_running_loop()
        self._start_thread = start_thread
        self._running: list[_Lookup] = []  # oldest first
        self._outages: dict[str, _Outage] = {}

    def install(self) -> None:
        """Handle all further lookups of the loop."""
        vars(self._loop)["getaddrinfo"] = self.getaddrinfo

    async def getaddrinfo(
        self,
        host: str | None,
        port: str | int | None,
        *,
        family: int = 0,
        type: int = 0,  # noqa: A002 - asyncio's name
        proto: int = 0,
        flags: int = 0,
    ) -> list[Any]:
        """See `socket.getaddrinfo`. There is no timeout, so cancel the call if needed."""
        if host is None or _is_address(host):
            return socket.getaddrinfo(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)
        query = _Query(host, port, family, type, proto, flags)
        lookup = self._lookup_to_share(query) or self._start(query)
        outcome = await asyncio.shield(lookup.outcome)
        if isinstance(outcome, Exception):
            raise copy.copy(outcome)  # each caller adds its own traceback
        return list(outcome)

    def failing_names(self, duration_s: float) -> list[str]:
        """Return the sorted names whose lookups have all hung or failed for at least `duration_s`."""
        now = self._loop.time()
        pending_names = self._pending_names()
        names = []
        for name, outage in self._current_outages().items():
            confirmed_at = now if name in pending_names else outage.last_failed_at
            if confirmed_at - outage.began_at >= duration_s:
                names.append(name)
        return sorted(names)

    def _pending_names(self) -> set[str]:
        return {lookup.query.host for lookup in self._running}

    def _current_outages(self) -> dict[str, _Outage]:
        pending_names = self._pending_names()
        forget_before = self._loop.time() - FORGET_AFTER_S
        return {
            name: outage
            for name, outage in self._outages.items()
            if name in pending_names or outage.last_failed_at > forget_before
        }

    def _lookup_to_share(self, query: _Query) -> _Lookup | None:
        lookups = [lookup for lookup in self._running if lookup.query == query]
        if not lookups:
            return None
        newest = lookups[-1]
        is_overdue = self._loop.time() - newest.started_at >= SECOND_LOOKUP_AFTER_S
        return None if is_overdue and len(lookups) < MAX_LOOKUPS_PER_QUERY else newest

    def _start(self, query: _Query) -> _Lookup:
        if len(self._running) >= MAX_LOOKUPS:
            raise socket.gaierror(socket.EAI_AGAIN, f"DNS has not responded to {MAX_LOOKUPS} earlier lookups")
        now = self._loop.time()
        lookup = _Lookup(query, now, self._loop.create_future())
        self._start_thread(lambda: self._resolve_in_thread(lookup))
        self._outages = self._current_outages()
        if len(self._outages) < _MAX_OUTAGES:
            self._outages.setdefault(query.host, _Outage(now, now))
        self._running.append(lookup)
        return lookup

    def _resolve_in_thread(self, lookup: _Lookup) -> None:
        outcome: _Outcome
        try:
            outcome = socket.getaddrinfo(*lookup.query)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            outcome = error
        with contextlib.suppress(RuntimeError):  # the loop has closed
            self._loop.call_soon_threadsafe(self._finish, lookup, outcome)

    def _finish(self, lookup: _Lookup, outcome: _Outcome) -> None:
        self._running.remove(lookup)
        lookup.outcome.set_result(outcome)
        name = lookup.query.host
        has_server_failed = isinstance(outcome, socket.gaierror) and outcome.errno in _SERVER_FAILURES
        if not has_server_failed:
            self._outages.pop(name, None)
        elif name in self._outages:
            self._outages[name].last_failed_at = self._loop.time()


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
