"""What a broker reports in its Lease about the other brokers that it finds slow (docs/design/control-loop.md#slow-brokers).

A report contains no measurement, so it changes only when a fault begins or ends.
"""

import json
from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_cluster.model.objects import GROUP

ANNOTATION_SLOW_PEERS: Final = f"{GROUP}/slow-peers"


class SlowCause(StrEnum):
    """The part of a broker that is slow."""

    VOLUME = "volume"
    EVENT_LOOP = "event-loop"
    NETWORK = "network"
    UNREACHABLE = "unreachable"
    """Requests get no response in at least one direction. A dead or frozen broker looks the same."""

    def describe(self, broker_id: int) -> str:
        """Return the cause as a clause for the user."""
        if self is SlowCause.UNREACHABLE:
            return f"the network of broker {broker_id} does not reach all its peers"
        if self is SlowCause.NETWORK:
            return f"the network of broker {broker_id} is slow or unreliable"
        return f"the {self.value.replace('-', ' ')} of broker {broker_id} is slow"


class SlowPeer(NamedTuple):
    """One process that the reporting broker finds slow."""

    broker_id: int
    incarnation: str
    cause: SlowCause
    is_never_reached: bool = False
    """Whether the peer is unreachable only in directions that have never worked between these two processes.

    A name that still resolves to the previous pod has this effect. A cut breaks connections that have worked.
    """


def format_slow_peers(peers: Iterable[SlowPeer]) -> str:
    """Return the annotation's text, which is empty if no peer is slow."""
    rows = []
    for peer in peers:
        row = {"broker": peer.broker_id, "incarnation": peer.incarnation, "cause": peer.cause}
        if peer.is_never_reached:
            row["neverReached"] = True
        rows.append(row)
    return json.dumps(rows, separators=(",", ":")) if rows else ""


def parse_slow_peers(text: str) -> tuple[SlowPeer, ...]:
    """Parse the annotation. Malformed text names no peer, because it must not make the whole Lease unreadable."""
    if not text:
        return ()
    try:
        return tuple(
            SlowPeer(
                int(row["broker"]), str(row["incarnation"]), SlowCause(row["cause"]), "neverReached" in row
            )
            for row in json.loads(text)
        )
    except KeyError, TypeError, ValueError:
        return ()
