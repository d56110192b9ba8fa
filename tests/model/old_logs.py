"""The steps and properties for worlds with `Bounds.old_copies`.

The rules are in docs/design/cluster.md#an-older-copy-never-overwrites-a-newer-one.

A backup is a prefix of the log. A restored *directory* ends below its recovery point, so no acknowledged record may be
lost. A restored *volume* leaves no evidence here, as if its stamp had missed it. It may cause a loss only if it leads
*unwitnessed*, as the whole ISR. Even then, no follower may erase a record below its own high watermark.

A write of these rules reads and swaps the stored state in one step, because its broker does nothing until it succeeds.
"""

from collections.abc import Iterator
from dataclasses import replace

from tests.model.broker import Attempt, BrokerMoves, identity, shortened
from tests.model.shared import Leases
from tests.model.state import NO_VIEW, Broker, Fetch

from strandline_broker.replica.old_logs import LogPosition, Truncation, judge_truncation
from strandline_cluster.model import PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import disqualify, yield_leadership


def report_log(moves: BrokerMoves, candidate: Broker, fetch: Fetch) -> Broker | None:
    """Return a candidate after a follower's fetch, or None if the fetch tells it nothing."""
    if candidate.reports is None:
        return None
    view, ref = moves.partitions[candidate.view], ReplicaRef(fetch.broker, fetch.generation)
    if fetch.epoch != view.leader_epoch or ref not in view.isr:
        return None
    reports = dict(candidate.reports) | {ref: LogPosition(fetch.last_epoch, fetch.log_end)}
    after = moves.take_view(candidate._replace(reports=tuple(sorted(reports.items()))), candidate.view)
    return after if after != candidate else None


def guard_truncation(moves: BrokerMoves, follower: Broker, truncated: Broker, leader: Broker) -> Broker:
    """Return a follower after its leader has told it to become `truncated`."""
    offset = len(truncated.log)
    if not moves.bounds.old_copies or offset >= follower.high_watermark:
        return truncated
    if not moves.switches.keeps_committed_records:
        return truncated._replace(has_erased=True)
    return follower._replace(objection=leader.high_watermark > offset)


def writes(moves: BrokerMoves, broker: Broker, stored: PartitionState, leases: Leases) -> Iterator[Attempt]:
    """Yield the write that a check requires, with the broker before it learns the result."""
    number, min_isr = broker.number, moves.bounds.min_isr
    if broker.is_lost:
        target = disqualify(stored, number, min_isr=min_isr)
        if not moves.switches.disqualifies_in_new_epoch and stored.leader != number:
            target = replace(target, leader_epoch=stored.leader_epoch)
        yield Attempt(f"broker {number} disqualifies its lost log", broker._replace(is_lost=False), target)
    elif broker.view == NO_VIEW or moves.partitions[broker.view].leader_epoch != stored.leader_epoch:
        return
    elif broker.objection is not None:
        own = ReplicaRef(number, broker.generation)
        verdict = judge_truncation(stored, own, allows_loss=False, leader_has_committed=broker.objection)
        if verdict is Truncation.DISQUALIFY_LEADER:
            target = disqualify(stored, stored.leader, min_isr=min_isr)
            yield Attempt(f"broker {number} disqualifies its leader", broker, target)
        else:
            target = disqualify(stored, number, min_isr=min_isr)
            yield Attempt(f"broker {number} sets its log aside", shortened(broker, 0), target)
    elif (successor := moves.candidacy(broker, stored).successor(stored)) is not None:
        live = {successor: identity(successor, len(leases[successor]), leases[successor][-1])}
        target = yield_leadership(stored, successor, live=live, min_isr=min_isr)
        if target is not stored:
            yield Attempt(f"broker {number} yields to the longer log of broker {successor}", broker, target)


def violation(brokers: list[Broker]) -> str:
    """Return the violation of a property that holds even after an unwitnessed leader, or nothing."""
    for broker in brokers:
        if broker.has_erased:
            return f"broker {broker.number} erased acknowledged records below its high watermark"
        if broker.objection is not None and not any(other.was_restored for other in brokers):
            return f"broker {broker.number} objects to its leader, although no volume was restored"
    return ""
