"""Decides how long a replica waits at a replay gap, and reports the wait (design section 6.7).

A *replay gap* is a damaged range that was skipped when the producer state was rebuilt from the log. The range may hold the
batch that a producer is about to retry, or the first batch of an open transaction. The replica therefore rejects idempotent
writes, and its last stable offset stays at the gap. No timeout ends this wait:

| event | outcome |
|---|---|
| the range is repaired | the producer state is replayed, and is complete |
| the range is deleted | the gap no longer matters |
| every replica and the bucket have responded to the leader without a good copy | the leader gives up |
| the Cluster's annotation `strandline.io/accept` names the incident | every replica with these gaps gives up |

A replica that has given up uses its incomplete state, and still retries the repair. The decision is not stored, so it is
made again after a restart.
"""

from __future__ import annotations

import hashlib
import logging
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.problems import Kind
from strandline_cluster.model import ANNOTATION_ACCEPT
from strandline_cluster.recovery import is_accepted

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from strandline_broker.log.damage import DamagedRange
    from strandline_broker.log.log import Log
    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Partition
    from strandline_cluster.view import ClusterView

logger = logging.getLogger(__name__)

_PROBLEM_KEY: Final = "replay gap"


class GapWaits:
    """The waits of one broker's replicas. `Repairs` calls it after each attempt to repair a log."""

    def __init__(self, view: ClusterView, problems: Problems) -> None:
        self._view = view
        self._problems = problems

    def update(
        self, partition: Partition, lost: Collection[DamagedRange], unavailable: Sequence[str]
    ) -> None:
        """Give up if the module's table says so, and report whether a leader still waits.

        `lost` are the ranges without a good copy. `unavailable` names the sources that have not responded.
        """
        log = partition.log
        if log.awaits_repair and not log.failed:
            if _are_gaps_lost(log, lost):
                _give_up(partition, "no good copy exists")
            elif is_accepted(self._view.cluster, _incident(partition)):
                _give_up(partition, f"{ANNOTATION_ACCEPT} names {_incident(partition)}")
        partition_id = UUID(bytes=partition.topic_id), partition.index
        if log.awaits_repair and partition.is_leader and not log.failed:
            cause, next_step = describe_wait(partition, unavailable)
            self._problems.report(
                Kind.PARTITION_UNAVAILABLE, cause, partition_id, key=_PROBLEM_KEY, next_step=next_step
            )
        else:
            self._problems.clear(Kind.PARTITION_UNAVAILABLE, partition_id, key=_PROBLEM_KEY)


class WaitDescription(NamedTuple):
    """The texts of the problem that a waiting replica reports."""

    cause: str
    next_step: str


def describe_wait(partition: Partition, unavailable: Sequence[str]) -> WaitDescription:
    """Describe a replica's wait. `unavailable` names the sources that have not responded."""
    first_offset = partition.log.replay_gaps[0].first_offset
    if partition.is_leader:
        waiting = "idempotent producers and read_committed consumers"
    else:
        waiting = "read_committed consumers of this replica"
    cause = f"{waiting} wait for the repair of offset {first_offset}"
    remedy = "Keep the other replicas running"
    if unavailable:
        names = " and ".join(unavailable)
        cause += f", because {names} may have a good copy but cannot be read"
        remedy = f"Make {names} available"
    next_step = (
        f"{remedy}. To stop waiting, annotate the Cluster with {ANNOTATION_ACCEPT}={_incident(partition)}. "
        "A retried batch may then be stored twice, and consumers may pass an open transaction"
    )
    return WaitDescription(cause, next_step)


def _incident(partition: Partition) -> str:
    """Return the name under which exactly the current gaps are given up. It is the same after a restart."""
    offsets = [gap.first_offset for gap in partition.log.replay_gaps]
    identity = f"{partition.topic_id.hex()} {partition.index} {offsets}"
    return "gap-" + hashlib.sha256(identity.encode()).hexdigest()[:8]


def _are_gaps_lost(log: Log, lost: Collection[DamagedRange]) -> bool:
    """Return whether every gap is explained by damage, and none of that damage has a good copy."""
    for gap in log.replay_gaps:
        ranges = log.damage_in(gap)
        if not ranges or any(damaged not in lost for damaged in ranges):
            return False
    return True


def _give_up(partition: Partition, reason: str) -> None:
    log = partition.log
    first_offset = log.replay_gaps[0].first_offset
    logger.error("%r: no longer waiting for offset %d, because %s", partition, first_offset, reason)
    # A replay that stopped at a corrupt header has also skipped intact batches, which a verification has found since.
    try:
        log.replay_producers(first_offset, partition.high_watermark)
    except OSError as error:
        logger.error("%r: cannot replay the intact batches: %s", partition, error)
    log.producers.give_up_gaps()
