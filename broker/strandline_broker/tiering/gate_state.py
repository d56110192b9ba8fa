"""Decides what a broker may do while another copy of its cluster may be using the bucket.

A clone or a restored backup has the id and the bucket of its original. Every write to the bucket therefore passes a
*gate*, which is shut while the bucket may belong to the other copy. These terms describe the situation:

- The *stamp* is a counter that a cluster keeps both in its ClusterState and in the bucket. The bucket is *newer* if its
  stamp is the higher one, which means that the other copy has written to it.
- A broker that finds the bucket newer records an incident in ClusterState. An administrator can end the incident by
  accepting a *takeover*, with which this cluster claims the bucket.
- A broker's view is *frozen* while the cluster's objects seem to have been rolled back. After their recovery, a hold
  prevents deletions until an administrator accepts the result.

| situation                                                    | gate | records are deleted | producers |
|--------------------------------------------------------------|------|---------------------|-----------|
| incident: the bucket was newer when the brokers started      | shut | no                  | rejected  |
| incident: the bucket became newer while a broker was running | shut | no                  | served    |
| the ClusterState has a new UID, and its hold is not accepted | shut | no                  | served    |
| this broker's last check could not rule out a newer bucket   | shut | no                  | served    |
| the view is frozen or held                                   | open | no                  | served    |
| none of these                                                | open | yes                 | served    |

The first matching row applies. Without an incident, a broker also rejects producers in two periods, because its logs may
lack records that the bucket has:

- It found the bucket newer at its start, and the store has neither that stamp nor an incident yet.
- It rejected producers until a takeover, and its leaders are still comparing their logs with the bucket.

The functions here do no I/O. `stamps.BucketStamps` collects the facts, and `gate.BucketGate` applies the result.

See docs/design/tiering.md#a-newer-bucket.
"""

from typing import NamedTuple


class GateFacts(NamedTuple):
    """What one broker knows. The defaults describe a cluster that owns its bucket."""

    has_incident: bool = False
    """Whether ClusterState records that the bucket is newer."""
    started_behind: bool = False
    """The result of `has_started_behind` that is recorded with the incident. It has no effect without an incident."""
    is_recreated: bool = False
    """Whether the cluster's objects were created again from a backup, and no administrator has accepted that yet."""
    is_check_inconclusive: bool = False
    """Whether this broker's last check of the stamp ended without proof that the cluster owns the bucket."""
    is_frozen_or_held: bool = False
    """Whether the cluster's objects may have been rolled back, so that their retention settings may be outdated."""
    lacks_startup_stamp: bool = False
    """Whether the store's stamp is still below the stamp that the bucket had when this broker started."""
    is_comparing_logs: bool = False
    """The last result of `must_compare_logs`."""


class GateState(NamedTuple):
    """What the broker may do."""

    is_shut: bool
    """Whether writes to the bucket are barred."""
    may_delete_records: bool
    """Whether retention may raise log start offsets."""
    rejects_writes: bool
    """Whether producers are rejected. Transaction markers then wait too."""


def decide_gate(facts: GateFacts) -> GateState:
    """Apply the table in the module's docstring."""
    if facts.has_incident:
        return GateState(is_shut=True, may_delete_records=False, rejects_writes=facts.started_behind)
    rejects_writes = facts.lacks_startup_stamp or facts.is_comparing_logs
    if facts.is_recreated or facts.is_check_inconclusive:
        return GateState(is_shut=True, may_delete_records=False, rejects_writes=rejects_writes)
    return GateState(
        is_shut=False, may_delete_records=not facts.is_frozen_or_held, rejects_writes=rejects_writes
    )


def has_started_behind(*, recorded: bool | None, has_been_open: bool) -> bool:
    """Return whether the cluster was already behind its bucket when it started, so that it must reject producers.

    Such a cluster may run on volumes from a backup, and would assign offsets that the bucket already has. A broker that
    finds the bucket newer stores the result in the incident. `recorded` is the value stored so far, or None for a new
    incident.

    `has_been_open` means that this broker has passed a check since its start, which proves that the volumes are not from
    a backup. That proof lasts for the whole incident, so a broker that restarts afterwards does not make the cluster
    reject producers.
    """
    if has_been_open:
        return False
    return True if recorded is None else recorded


def must_compare_logs(
    *, was_rejecting: bool, has_taken_over: bool, is_recreated: bool, has_uncompared_logs: bool
) -> bool:
    """Return whether a broker without an incident continues to reject producers after a takeover.

    A record that is appended before its log is compared with the manifest would make the two diverge. A broker that already
    serves producers never starts to reject them for this reason, because every later election causes a comparison too.
    """
    follows_takeover = was_rejecting and has_taken_over and not is_recreated
    return follows_takeover and has_uncompared_logs
