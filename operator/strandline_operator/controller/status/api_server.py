"""Reports an API server that works only in part, as problems of the Cluster. The module does no I/O.

The messages contain no measured times, because every change of a message is another write to that API server.
"""

from collections.abc import Iterator
from typing import Final

from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World

SLOW_WRITE_S: Final = 4.0
"""A write that takes longer is reported."""


def api_server_problems(world: World) -> Iterator[Problem]:
    """Yield the problems that the brokers and the controller have with the API server."""
    if world.disconnected:
        brokers = name_brokers([broker.broker_id for broker in world.disconnected])
        yield _with_advice(
            Reason.API_SERVER_UNREACHABLE,
            f"{brokers}: the process responds, but does not renew its Lease at the API server",
        )
    if world.is_store_impaired:
        yield _with_advice(
            Reason.LEASES_OVERDUE,
            "most brokers respond, but cannot renew their Leases at the API server in time, so moves and restarts wait",
        )
    if world.has_slow_writes:
        yield _with_advice(
            Reason.API_SERVER_SLOW,
            f"writes to the API server take more than {SLOW_WRITE_S:.0f} s, which delays failovers",
        )


def _with_advice(reason: Reason, cause: str) -> Problem:
    return Problem(reason, f"{cause}. {reason.advice}")


def clock_problems(world: World) -> list[Problem]:
    """Return the problem of an operator whose clock disagrees with the API server's."""
    return [] if world.clock_skew is None else [Problem(Reason.OPERATOR_CLOCK_SKEW, world.clock_skew)]
