"""Reconciles the two histories that a partition can have after the cluster store was restored from a backup.

One history is what really happened after the backup. It survives in the brokers' views of the cluster, and the donor
writes it back to the store. The other history starts from the backup and continues in the restored store, if brokers
have acted on that store. The functions here compare the two, and do no I/O.

A *witness* is a broker that shares the donor's history. It froze before it acted on the restored store. Every other broker
is *overruled*. It may have accepted the restored store, and may have led partitions in epochs that the donor's history has
also used (docs/design/cluster.md#the-newest-view-is-written-back).

For example, broker 2 is down from the time of a backup until the store is restored. If it then starts before the others, it
finds nothing wrong with the store, and may become a leader there.

In this module, `known` is a state from the donor's view, and `stored` is the same partition's state in the restored store.

The outcome depends on what an overruled broker can have done:

- If it cannot have acknowledged records, the recovery continues. Where the broker is in neither the ISR nor the ELR, it
  truncates its log to the high watermark, because later records may be in an epoch that both histories have used.
- Otherwise the recovery stops with `HistoriesDiverged`. That is the case if overruled brokers alone formed a sufficient
  ISR, and the view has other eligible replicas. The recovery also stops for volumes of two clusters, and if the witnesses
  are a minority and would undo changes of topics or ACLs.
- After an administrator chooses a history, overruled brokers, including those that return later, rename contradicting
  logs to `-diverged`.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace
from itertools import zip_longest
from typing import Final, NamedTuple

from strandline_broker.problems import PartitionId
from strandline_cluster.model import NO_LEADER, PartitionSet, PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import effective_min_isr
from strandline_cluster.views.lazy_partitions import may_list

EPOCH_GAP: Final = 1000
"""How far a write-back raises each epoch above both histories.

A delayed write or a broker that is down may have a higher epoch than both copies show. The gap fences those too.
"""


def _eligible(state: PartitionState) -> frozenset[ReplicaRef]:
    """Return the replicas that may be elected: those in the ISR, and the eligible leader replicas (ELR)."""
    return frozenset((*state.isr, *state.elr))


def _store_continues_view(known: PartitionState, stored: PartitionState, witnesses: Collection[int]) -> bool:
    """Return whether the stored state merely continues the donor's state, so that it can be kept.

    That is so if the same overruled broker leads in both histories, and has since changed the state in the store
    without making any further replica eligible.
    """
    has_same_leader = stored.leader == known.leader and stored.leader != NO_LEADER
    return (
        has_same_leader
        and stored.leader not in witnesses
        and stored.partition_epoch > known.partition_epoch
        and _eligible(stored) <= _eligible(known)
    )


def has_diverged(
    known: PartitionState,
    stored: PartitionState,
    min_isr: int,
    witnesses: Collection[int],
    running: Collection[ReplicaRef],
) -> bool:
    """Return whether writing back the donor's state could lose records that overruled brokers have acknowledged.

    The recovery then stops until an administrator chooses a history. `running` has the replicas of the brokers that run
    now. Only these count, because an old store also lists brokers and volumes that were removed since.
    """
    # A record is acknowledged only once the whole ISR has it, and a witness has copied nothing in the other history.
    has_witness_in_isr = any(broker_id in witnesses for broker_id in stored.isr_ids)
    if has_witness_in_isr or _store_continues_view(known, stored, witnesses):
        return False
    overruled = [ref for ref in _eligible(stored) if ref.broker_id not in witnesses and ref in running]
    if len(overruled) < effective_min_isr(min_isr, stored):
        return False  # too few replicas to acknowledge a record
    # The records are at risk only if the donor's history can elect a replica that need not have them.
    return bool(_eligible(known) - _eligible(stored))


def recovered_partition(
    known: PartitionState, stored: PartitionState, witnesses: Collection[int]
) -> PartitionState:
    """Return the state to write back, in epochs above both histories."""
    state = known
    if _store_continues_view(known, stored, witnesses):
        state = stored
    elif stored.leader != known.leader and known.leader in witnesses:
        # The overruled replicas in the stored ISR may have followed another leader, in an epoch that both histories have
        # used. They must truncate those records, which is safe only for a replica that cannot be elected. They therefore
        # leave the ISR and the ELR.
        state = replace(
            known,
            isr=tuple(ref for ref in known.isr if ref.broker_id in witnesses or ref not in stored.isr),
            elr=tuple(ref for ref in known.elr if ref.broker_id in witnesses or ref not in stored.isr),
        )
    return replace(
        state,
        leader_epoch=max(known.leader_epoch, stored.leader_epoch) + EPOCH_GAP,
        partition_epoch=max(known.partition_epoch, stored.partition_epoch) + EPOCH_GAP,
    )


def recovered_slice(known: PartitionSet, stored: PartitionSet, witnesses: Collection[int]) -> PartitionSet:
    """Return the slice to write back. Partitions that only the store has are kept."""
    partitions = []
    for in_view, in_store in zip_longest(known.partitions, stored.partitions):
        # A partition that only one side has is compared with itself, which only raises its epochs.
        partitions.append(recovered_partition(in_view or in_store, in_store or in_view, witnesses))
    topic_epoch = max(known.topic_epoch, stored.topic_epoch) + EPOCH_GAP
    return replace(known, partitions=tuple(partitions), topic_epoch=topic_epoch)


class OverruledLogs(NamedTuple):
    """The replicas of an overruled broker that may contradict the recovered history, by topic id and partition."""

    truncate: list[PartitionId]
    """The logs in which only unacknowledged records may differ. They are truncated to the high watermark."""
    set_aside: list[PartitionId]
    """The logs in which acknowledged records may differ. They are renamed, so that those records are not destroyed."""


def overruled_logs(
    broker_id: int,
    known: Iterable[PartitionSet],
    recovered: Iterable[PartitionSet],
    witnesses: Collection[int],
) -> OverruledLogs:
    """Return the logs that an overruled broker must truncate or set aside before it follows the recovered store.

    Unlike elsewhere in this module, `known` is the overruled broker's own view. `recovered` has the PartitionSets after
    the write-back. Replicas that may still be elected stay as they are.
    """
    logs = OverruledLogs(truncate=[], set_aside=[])
    recovered_by_name = {part.name: part for part in recovered}
    for part in known:
        if part.name not in recovered_by_name or not may_list(part, broker_id):
            continue
        pairs = zip(part.partitions, recovered_by_name[part.name].partitions, strict=False)
        for index, (own_state, recovered_state) in enumerate(pairs, part.first_partition):
            if broker_id not in own_state.replicas:
                continue
            if any(ref.broker_id == broker_id for ref in _eligible(recovered_state)):
                continue  # the replica may still be elected
            # Here the recovered store has the donor's history, and this broker's view has the overruled one.
            has_acknowledged = has_diverged(
                known=recovered_state,
                stored=own_state,
                min_isr=part.min_insync_replicas,
                witnesses=witnesses,
                running=_eligible(own_state),
            )
            if has_acknowledged:
                logs.set_aside.append((part.topic_id, index))
            else:
                logs.truncate.append((part.topic_id, index))
    return logs
