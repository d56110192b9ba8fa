"""The Rebalance resource: a request to move partitions between brokers, together with its plan and its progress.

A user creates a Rebalance, or the operator does, for example when brokers are added, removed or overloaded. The spec says
what is wanted, and the controller records the rest in the status:

1. It computes the *plan*, a list of moves, and stores it in `status.plan`. The plan never changes afterwards, so two
   controllers cannot follow different plans.
2. It starts a few moves at a time, because every move affects producers. `status.begun` counts how far it has come.
3. It sets `status.completionTime` when the Rebalance has ended.

Brokers do not read Rebalances. They see each move as an ordinary reassignment of a partition.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import GROUP, DeclaredObject, Object, ObjectMeta

LABEL_CAUSE: Final = f"{GROUP}/cause"
"""The operator sets this label to `CAUSE_OVERLOAD` on a Rebalance that it creates to relieve overloaded brokers."""
CAUSE_OVERLOAD: Final = "overload"


class Move(NamedTuple):
    """The reassignment of one partition in a plan. Both replica lists start with the preferred leader."""

    topic: str
    partition: int
    before: tuple[int, ...]
    """The brokers that the partition had when the plan was made.

    If a reassignment was already under way, these are the brokers that it was moving to (`transitions.target_of`).
    """
    after: tuple[int, ...]
    """The brokers that the partition has once the move is complete."""
    reason: str = ""
    """An explanation for users, such as "broker 3 is emptied"."""

    @classmethod
    def from_object(cls, obj: dict[str, Any]) -> Move:
        """Read one element of `status.plan`. Raises `MALFORMED`."""
        return cls(
            obj["topic"], obj["partition"], tuple(obj["from"]), tuple(obj["to"]), obj.get("reason", "")
        )

    def to_object(self) -> dict[str, Any]:
        """Return the JSON shape of one element of `status.plan`."""
        obj: dict[str, Any] = {
            "topic": self.topic,
            "partition": self.partition,
            "from": list(self.before),
            "to": list(self.after),
        }
        if self.reason:
            obj["reason"] = self.reason
        return obj


class RebalanceMode(StrEnum):
    """The requested action for a Rebalance."""

    DRY_RUN = "DryRun"
    """Compute and show the plan, but move nothing."""
    RUN = "Run"
    CANCEL = "Cancel"


@dataclass(frozen=True, slots=True)
class Rebalance(DeclaredObject):
    """A read-only view of a Rebalance object."""

    cluster: str
    mode: RebalanceMode
    leaving: frozenset[int]
    """The ids of the brokers that must end without replicas (`spec.leavingBrokers`)."""
    status: dict[str, Any]
    plan: tuple[Move, ...] | None
    """The moves, or None until the controller has computed them. An empty plan means that nothing moves."""
    begun: int
    """How many moves at the start of `plan` have been started or skipped."""

    @property
    def ended(self) -> bool:
        """Whether the Rebalance has reached a final state."""
        return bool(self.status.get("completionTime"))

    @property
    def is_for_overload(self) -> bool:
        """Whether the operator created the Rebalance because brokers were overloaded."""
        return self.meta.labels.get(LABEL_CAUSE) == CAUSE_OVERLOAD

    @classmethod
    def from_object(cls, obj: Object) -> Rebalance:
        """Read a Rebalance. Raises `MALFORMED`."""
        spec, status = obj["spec"], obj.get("status") or {}
        plan = status.get("plan")
        return cls(
            meta=ObjectMeta.from_object(obj),
            cluster=spec["clusterRef"]["name"],
            mode=RebalanceMode(spec.get("mode", RebalanceMode.DRY_RUN)),
            leaving=frozenset(spec.get("leavingBrokers") or ()),
            status=status,
            plan=tuple(map(Move.from_object, plan)) if plan is not None else None,
            begun=status.get("begun", 0),
        )
