"""Checks on a broker's HTTP port whether the process that holds its Lease is still running.

A Lease stops changing if its broker has died, but also if the broker cannot write to the cluster store. A *probe* tells
the two cases apart, because it does not involve the store. `brokers.liveness` draws the conclusions.
"""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from strandline_cluster.model import BrokerLease, Endpoint
from strandline_operator.controller.runtime.broker_http import BrokerHttp, Fetch

logger = logging.getLogger(__name__)

Probe = Callable[[BrokerLease], Awaitable[bool]]
"""Returns whether the holder of a Lease responds. The caller sets the time limit."""

# Each broker has at most one probe in flight. Probes of dead brokers hang, and must not delay the others.
_CONCURRENCY: Final = 512


def http_probe(endpoint_of: Callable[[BrokerLease], Endpoint | None]) -> Probe:
    """Return a probe with its own client, so that it never waits behind the requests for reports."""
    return partial(is_holder_responding, BrokerHttp(endpoint_of, concurrency=_CONCURRENCY).fetch)


async def is_holder_responding(fetch: Fetch, lease: BrokerLease) -> bool:
    """Return whether the process at a Lease's HTTP address is the holder of that Lease."""
    try:
        identity = await fetch(lease, "/v1/identity")
    except (OSError, ValueError) as error:
        logger.debug("broker %d did not respond to a probe: %r", lease.broker_id, error)
        return False
    return bool(identity.get("incarnation") == lease.incarnation)
