"""Requests descriptions of groups from librdkafka, with a timeout that is enforced outside librdkafka.

If a request times out while librdkafka waits for the group's coordinator, librdkafka aborts the process as soon as that
coordinator becomes reachable (https://github.com/confluentinc/librdkafka/issues/4605). Each request therefore gets the
longest timeout that librdkafka accepts, and this module stops waiting earlier. A late response is ignored.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any, Final

from strandline_cli.client.results import NoResponseError

if TYPE_CHECKING:
    from confluent_kafka.admin import AdminClient

_LONGEST_TIMEOUT_S: Final = 3600.0


def request_descriptions(
    admin: AdminClient, names: Iterable[str], timeout_s: float, *, with_permissions: bool = False
) -> dict[str, Future[Any]]:
    """Return a finished future for each group. It holds NoResponseError if no response arrived within `timeout_s`."""
    futures: dict[str, Future[Any]] = {}
    # The futures of one call finish together, so a shared call would let one stalled coordinator fail all groups.
    for name in names:
        futures |= admin.describe_consumer_groups(
            [name], include_authorized_operations=with_permissions, request_timeout=_LONGEST_TIMEOUT_S
        )
    wait(futures.values(), timeout_s)
    return {name: future if future.done() else _timed_out(timeout_s) for name, future in futures.items()}


def _timed_out(timeout_s: float) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_exception(NoResponseError(f"no response from the group's coordinator within {timeout_s:g} s"))
    return future
