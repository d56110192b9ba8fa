"""Chooses the role of a local replica. This module is pure: `ReplicaManager` gathers the facts and acts on the choice.

The cluster state names a partition's leader, but a replica cannot always do what the state says. Its log may be newer
than the state, or may lack records on which other brokers rely. Such a replica must not lead, because its followers
would truncate acknowledged records to match it.

The table uses these terms:

- A log is *overruled* if the cluster store was restored from a backup, and the recovery chose another history than the
  one that this log followed (`rollback.histories`).
- A log is *proven* once it has caught up with a leader, or once all other ISR members have reported that their
  logs are no longer than it is.

The first row that applies decides:

| condition | role | the replica |
|---|---|---|
| a rollback has overruled the log in the state's epoch or a later one | OVERRULED | waits for a higher epoch |
| the replica has seen a later epoch than the state has | STALE_STATE | keeps its current role |
| the log has failed, and lacks records that it had reported | OUT_OF_SERVICE | waits for the broker's restart |
| the log was found to have lost records when it was opened | LOST_LOG | waits until it has left the ISR |
| this broker is named as the leader, but had deleted its replica | DELETED_REPLICA | neither leads nor follows |
| this incarnation is elected, and has not stepped down in this epoch | LEADER | leads, once its log is proven |
| otherwise | FOLLOWER | follows, if another broker leads |

`replica.old_logs` explains lost and proven logs, and `replica.former_copies` explains deleted replicas.
"""

from enum import Enum, auto
from typing import NamedTuple


class Role(Enum):
    """What a replica does in one cluster state. The module's table explains each member."""

    OVERRULED = auto()
    STALE_STATE = auto()
    OUT_OF_SERVICE = auto()
    LOST_LOG = auto()
    DELETED_REPLICA = auto()
    LEADER = auto()
    FOLLOWER = auto()


class RoleFacts(NamedTuple):
    """Everything on which the choice of a role depends."""

    state_epoch: int
    """The leader epoch in the cluster state."""
    local_epoch: int
    """The highest leader epoch that the partition or its log has seen."""
    overruled_epoch: int
    """The leader epoch in which a rollback overruled the log, or -1."""
    lacks_reported_records: bool
    """Whether the log has failed, and lacks records that this process had reported to other brokers."""
    is_log_lost: bool
    """Whether the log, when it was opened, ended below its recovery point, the offset up to which it had been synced."""
    is_named_leader: bool
    """Whether the state names this broker as the leader, in any incarnation."""
    was_deleted: bool
    """Whether this broker has deleted an earlier replica of the partition, on which the state may still rely."""
    is_elected: bool
    """Whether the state lets this incarnation lead with this log generation."""
    has_stepped_down: bool
    """Whether this broker has stepped down in the state's epoch or a later one."""


def choose_role(facts: RoleFacts) -> Role:
    """Return the role from the first row of the module's table that applies."""
    if facts.state_epoch <= facts.overruled_epoch:
        return Role.OVERRULED
    if facts.state_epoch < facts.local_epoch:
        return Role.STALE_STATE
    if facts.lacks_reported_records:
        return Role.OUT_OF_SERVICE
    if facts.is_log_lost:
        return Role.LOST_LOG
    if facts.is_named_leader and facts.was_deleted:
        return Role.DELETED_REPLICA
    if facts.is_elected and not facts.has_stepped_down:
        return Role.LEADER
    return Role.FOLLOWER


def is_expected_to_lead(facts: RoleFacts) -> bool:
    """Return whether the replica is the named leader, and lacks at most a newer cluster state in order to lead.

    For example, the state may still elect the previous incarnation. The controller then begins a new epoch for this one.
    """
    after_election = facts._replace(is_elected=facts.is_named_leader, local_epoch=-1, overruled_epoch=-1)
    return choose_role(after_election) is Role.LEADER
