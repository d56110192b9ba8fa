"""Remembers why groups have rebalanced, so that a rebalance loop is visible outside the broker's log.

A group that rebalances every few minutes is stable whenever an operator looks at it. The coordinator therefore keeps each
group's latest *triggers*: the changes of a member that start a rebalance or become part of a running one. The history is
only in memory, so it starts again when the group gets another coordinator.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

HISTORY_MS: Final = 30 * 60_000
"""How long a trigger is reported. This covers several rounds of a loop with the default `max.poll.interval.ms`."""
MAX_GROUPS: Final = 2_000
"""The most groups with a history. The group whose last trigger is the oldest is forgotten first."""
MAX_TRIGGERS: Final = 50
"""The most triggers that are kept for one group."""
MAX_TEXT_LENGTH: Final = 120
"""Texts from clients are truncated to this many characters."""


class Cause(StrEnum):
    """What a member did. The values are labels of a metric."""

    JOINED = "joined"
    REJOINED = "rejoined"
    """A member requested a new assignment, as after a change of its subscription."""
    LEFT = "left"
    """Clients leave when they close, and when the application exceeds `max.poll.interval.ms`."""
    SESSION_TIMEOUT = "session_timeout"
    REBALANCE_TIMEOUT = "rebalance_timeout"


class Trigger(NamedTuple):
    """A change of one member."""

    cause: str
    """A value of `Cause`. A newer broker may report others."""
    client_id: str
    host: str
    client_reason: str = ""
    """The client's own explanation (KIP-800), if it sent one."""
    age_ms: int = 0
    member_id_suffix: str = ""
    """The end of the member's id, which distinguishes members with the same client id and host."""


@dataclass(slots=True)
class _History:
    counts: Counter[str] = field(default_factory=Counter)
    """The number of all triggers, by cause."""
    latest: deque[tuple[int, Trigger]] = field(default_factory=lambda: deque(maxlen=MAX_TRIGGERS))
    """The latest triggers with their times, oldest first."""


class RebalanceHistory:
    """The triggers of the groups that one broker coordinates."""

    def __init__(self) -> None:
        self._groups: dict[str, _History] = {}

    def add(self, group_id: str, trigger: Trigger, now_ms: int) -> None:
        """Record a trigger that has just occurred."""
        history = self._groups.pop(group_id, None) or _History()
        self._groups[group_id] = history
        history.counts[str(trigger.cause)] += 1
        history.latest.append((now_ms, trigger))
        if len(self._groups) > MAX_GROUPS:
            del self._groups[next(iter(self._groups))]

    def retain(self, is_coordinated: Callable[[str], bool]) -> None:
        """Forget the groups that were deleted or have moved to another broker."""
        self._groups = {name: history for name, history in self._groups.items() if is_coordinated(name)}

    def recent(self, group_id: str, now_ms: int) -> list[Trigger]:
        """Return a group's triggers of the last `HISTORY_MS`, oldest first."""
        history = self._groups.get(group_id) or _History()
        triggers = (trigger._replace(age_ms=now_ms - time_ms) for time_ms, trigger in history.latest)
        return [trigger for trigger in triggers if trigger.age_ms <= HISTORY_MS]

    def counts(self) -> dict[tuple[str, ...], int]:
        """Return the number of triggers by group and cause."""
        return {
            (group_id, cause): count
            for group_id, history in self._groups.items()
            for cause, count in history.counts.items()
        }
