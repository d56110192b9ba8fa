"""Requests descriptions of groups from librdkafka, with a timeout that is enforced outside librdkafka.

If a request times out while librdkafka waits for the group's coordinator, librdkafka aborts the process as soon as that
coordinator becomes reachable (https://github.com/confluentinc/librdkafka/issues/4605). Each request therefore gets the
longest timeout that librdkafka accepts, and this module stops waiting earlier. A late response is ignored.

A client with such an abandoned request is *stalled*. A long-running program must close it before that timeout passes.
"""

from collections.abc import Iterable, Mapping
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from strandline_cli.client.results import NoResponseError

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

LONGEST_TIMEOUT_S: Final = 3600.0
_stalled_clients: Final[WeakSet[AdminClient]] = WeakSet()


def request_descriptions(
    admin: AdminClient, names: Iterable[str], timeout_s: float, *, with_permissions: bool = False
) -> dict[str, Future[Any]]:
    """Return a finished future for each group. It holds NoResponseError if no response arrived within `timeout_s`."""
    futures: dict[str, Future[Any]] = {}
    # The futures of one call finish together, so a shared call would let one stalled coordinator fail all groups.
    for name in names:
        futures |= admin.describe_consumer_groups(
            [name], include_authorized_operations=with_permissions, request_timeout=LONGEST_TIMEOUT_S
        )
    return await_coordinators(admin, futures, timeout_s)


def await_coordinators(
    admin: AdminClient, futures: Mapping[str, Future[Any]], timeout_s: float
) -> dict[str, Future[Any]]:
    """Wait for requests that were sent with `LONGEST_TIMEOUT_S`, and replace each unfinished one with a failure."""
    if wait(futures.values(), timeout_s).not_done:
        _stalled_clients.add(admin)
    return {name: future if future.done() else _timed_out(timeout_s) for name, future in futures.items()}


def is_stalled(admin: AdminClient) -> bool:
    """Return whether a request of this client was abandoned."""
    return admin in _stalled_clients


def has_stalled_clients() -> bool:
    """Return whether any stalled client is still open."""
    return bool(_stalled_clients)


def _timed_out(timeout_s: float) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_exception(NoResponseError(f"no response from the group's coordinator within {timeout_s:g} s"))
    return future
