"""The record of a cluster's current or last demotion, which is an annotation of ClusterState.

A *demoted* broker is much slower than the others. It keeps its replicas, but gives up the leaderships and the ISR
memberships that its partitions can spare. There is only one record, so at most one broker is demoted.

See docs/design/control-loop.md#slow-brokers.
"""

import json
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_cluster.model.objects import GROUP
from strandline_cluster.model.slow_peers import SlowCause

if TYPE_CHECKING:
    from strandline_cluster.model.lease import BrokerIdentity, BrokerLease

ANNOTATION_DEMOTION: Final = f"{GROUP}/demotion"


class Demotion(NamedTuple):
    """One demotion. It applies to one incarnation, so a restart ends it even without a controller."""

    number: int
    """How many demotions the cluster has had, including this one."""
    broker_id: int
    incarnation: str
    cause: SlowCause
    hold_ms: int
    """How long the broker must be healthy before it returns. It is 0 for a process that its peers have never reached."""
    ended_at_ms: int = 0
    """The wall-clock time of the end, or 0 while the demotion lasts."""
    has_recovered: bool = False
    """Whether it ended because the broker was healthy for `hold_ms`."""

    def applies_to(self, broker: BrokerIdentity | BrokerLease) -> bool:
        """Return whether this process is demoted."""
        is_same_process = (broker.broker_id, broker.incarnation) == (self.broker_id, self.incarnation)
        return is_same_process and not self.ended_at_ms

    def to_annotation(self) -> str:
        """Return the annotation's text."""
        fields = {
            "number": self.number,
            "broker": self.broker_id,
            "incarnation": self.incarnation,
            "cause": self.cause,
            "holdMs": self.hold_ms,
            "endedAtMs": self.ended_at_ms,
            "recovered": self.has_recovered,
        }
        return json.dumps(fields, separators=(",", ":"))


@lru_cache(maxsize=64)
def parse_demotion(text: str) -> Demotion | None:
    """Parse the annotation. A missing or malformed one demotes no broker, and the next demotion replaces it."""
    try:
        fields = json.loads(text)
        return Demotion(
            number=int(fields["number"]),
            broker_id=int(fields["broker"]),
            incarnation=str(fields["incarnation"]),
            cause=SlowCause(fields["cause"]),
            hold_ms=int(fields["holdMs"]),
            ended_at_ms=int(fields["endedAtMs"]),
            has_recovered=bool(fields["recovered"]),
        )
    except KeyError, TypeError, ValueError:
        return None
