"""A plan for moving partitions between brokers, with its progress.

A user or the operator requests it, and brokers do not read it.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import GROUP, DeclaredObject, Object, ObjectMeta

LABEL_CAUSE: Final = f"{GROUP}/cause"
CAUSE_OVERLOAD: Final = "overload"


class Move(NamedTuple):
    """The reassignment of one partition in a plan. Replica lists start with the preferred leader.

    `before` is the partition's target when the plan was made (`transitions.target_of`). `reason` is informational.
    """

    topic: str
    partition: int
    before: tuple[int, ...]
    after: tuple[int, ...]
    reason: str = ""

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
    RUN = "Run"
    CANCEL = "Cancel"


@dataclass(frozen=True, slots=True)
class Rebalance(DeclaredObject):
    """A Rebalance object."""

    cluster: str
    mode: RebalanceMode
    leaving: frozenset[int]
    """The brokers to empty."""
    status: dict[str, Any]
    plan: tuple[Move, ...] | None
    """None until the plan is computed. It is immutable after that."""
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
