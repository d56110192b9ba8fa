"""Decides how long a replica waits at a replay gap, and reports the wait (docs/design/log.md#damage-on-the-volume).

A replica needs its *producer state*, the sequence numbers and open transactions of its producers, to detect duplicates and
to serve `read_committed` consumers. After a restart or a truncation, it rebuilds that state by *replaying* the log. If the
replay meets damaged bytes, it skips them, and the skipped offsets are a *replay gap*.

The gap may hold a batch that a producer is about to retry, or the first batch of an open transaction. The replica would
then store a duplicate, or expose uncommitted records. It therefore rejects idempotent writes, and keeps its last stable
offset at the gap, while `replica.repair` looks for an intact (*good*) copy of the range. No timeout ends this wait:

| event | outcome |
|---|---|
| the range is repaired | the producer state is replayed, and is complete |
| the range is deleted | the gap no longer matters |
| every replica and the bucket have responded to the leader without a good copy | the leader gives up |
| the Cluster's annotation `strandline.io/accept` names the incident | every replica with these gaps gives up |

The reported problem names the gaps as an incident. A replica that has given up accepts the risks above and continues with
its incomplete state, but it still retries the repair. The decision is not stored, so it is made again after a restart.

Until the repair, the log writes no producer snapshot, and restore points do not cover the partition. A `read_committed`
fetch gets KAFKA_STORAGE_ERROR if it overlaps a transaction that was open at the gap, and a lookup of the end gets
OFFSET_NOT_AVAILABLE.
"""

import hashlib
import logging
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.problems import Kind, Problems
from strandline_cluster.lifecycle.recovery import is_accepted
from strandline_cluster.model import ANNOTATION_ACCEPT

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from strandline_broker.log.integrity.damage import DamagedRange
    from strandline_broker.log.log import Log
    from strandline_broker.replica.partition import Partition
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_PROBLEM_KEY: Final = "replay gap"
"""Distinguishes this problem from other reasons for which the same partition may be reported as unavailable."""


class GapWaits:
    """The waits of one broker's replicas. `Repairs` calls it after each attempt to repair a log."""

    def __init__(self, view: ClusterView, problems: Problems) -> None:
        self._view = view
        self._problems = problems

    def update(
        self, partition: Partition, lost: Collection[DamagedRange], unavailable: Sequence[str]
    ) -> None:
        """End a replica's wait if no repair can come or an administrator has accepted the risk, and update its problem.

        `lost` are the damaged ranges of which no source has a good copy. `unavailable` names the brokers, or the bucket,
        that may have one but have not responded. The problem is reported while a leader waits, and is cleared otherwise.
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
    """Return the name that an administrator puts in the annotation to end the wait, such as "gap-1a2b3c4d".

    The name is a hash of the partition and the offsets of its gaps. It is therefore the same after a restart, and an
    annotation that was left in place does not accept damage that appears later at other offsets.
    """
    offsets = [gap.first_offset for gap in partition.log.replay_gaps]
    identity = f"{partition.topic_id.hex()} {partition.index} {offsets}"
    return "gap-" + hashlib.sha256(identity.encode()).hexdigest()[:8]


def _are_gaps_lost(log: Log, lost: Collection[DamagedRange]) -> bool:
    """Return whether no gap can be repaired, because all damaged ranges in all gaps are in `lost`.

    A gap in which no damaged range has been identified does not count as lost.
    """
    for gap in log.replay_gaps:
        ranges = log.damage_in(gap)
        if not ranges or any(damaged not in lost for damaged in ranges):
            return False
    return True


def _give_up(partition: Partition, reason: str) -> None:
    """Stop waiting for a repair, and continue with the producer state that the intact batches provide."""
    log = partition.log
    first_offset = log.replay_gaps[0].first_offset
    logger.error("%r: no longer waiting for offset %d, because %s", partition, first_offset, reason)
    # If the first replay met a corrupt header, it could not find the next batch, so it skipped intact batches too. The
    # verification of the damage has located those batches since, so a second replay can include them.
    try:
        log.replay_producers(first_offset, partition.high_watermark)
    except OSError as error:
        logger.error("%r: cannot replay the intact batches: %s", partition, error)
    log.producers.give_up_gaps()
