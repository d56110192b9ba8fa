"""Remembers why groups have rebalanced, so that a rebalance loop is visible outside the broker's log.

A group that rebalances every few minutes is stable whenever an operator looks at it. The coordinator therefore keeps each
group's latest *triggers*: the changes of a member that start a rebalance or become part of a running one. The history is
only in memory, so it starts again when the group gets another coordinator.

A deployment of many members has more triggers than a loop of one, and a restarted client may have a new id and address.
Loops are therefore counted in *cycles*. A cycle starts when a member departs that has joined during the previous cycle, or
when a member rejoins twice although no member has come or gone. Replacing every member once is one cycle, in any group.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

HISTORY_MS: Final = 30 * 60_000
"""How long a trigger is reported. This covers several rounds of a loop with the default `max.poll.interval.ms`."""
MAX_GROUPS: Final = 2_000
"""The most groups with a history. The group whose last trigger is the oldest is forgotten first."""
MAX_TRIGGERS: Final = 50
"""The most triggers that are kept for one group."""
_MAX_CYCLES: Final = 20
_MAX_CYCLE_MEMBERS: Final = 1_000
"""The most members whose join or rejoin is remembered for one group."""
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
    RESTARTED = "restarted"
    """A new process has replaced a static member that had not left. The other members may notice nothing."""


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
    detection_ms: int = 0
    """How long before the trigger the member had failed, which is the timeout of an expired session."""


class _Event(NamedTuple):
    time_ms: int
    trigger: Trigger


def _recent(events: Iterable[_Event], now_ms: int) -> list[Trigger]:
    triggers = (event.trigger._replace(age_ms=now_ms - event.time_ms) for event in events)
    return [trigger for trigger in triggers if trigger.age_ms <= HISTORY_MS]


class Cycles:
    """Finds the cycles in one group's triggers. A departure counts only once a member has taken its place."""

    def __init__(self) -> None:
        self._starts: deque[_Event] = deque(maxlen=_MAX_CYCLES)
        # The last departure that has started a cycle, and whether it is in `_starts`.
        self._departure: _Event | None = None
        self._is_replaced = False
        # When each member has joined, for the joins since that departure.
        self._joined_ms: dict[str, int] = {}
        # The members that have rejoined since the last change. Cooperative members rejoin once after every change.
        self._rejoined: set[str] = set()

    def add(self, trigger: Trigger, now_ms: int) -> None:
        """Add the next trigger."""
        event = _Event(now_ms, trigger)
        if trigger.cause == Cause.REJOINED:
            self._add_rejoin(event)
            return
        self._rejoined.clear()
        if trigger.cause != Cause.JOINED:
            self._add_departure(event)
        elif len(self._joined_ms) < _MAX_CYCLE_MEMBERS:
            self._joined_ms[trigger.member_id_suffix] = now_ms
        if self._departure and self._joined_ms and not self._is_replaced:
            self._starts.append(self._departure)
            self._is_replaced = True

    def _add_rejoin(self, event: _Event) -> None:
        if event.trigger.member_id_suffix in self._rejoined:
            self._starts.append(event)
            self._rejoined.clear()
        if len(self._rejoined) < _MAX_CYCLE_MEMBERS:
            self._rejoined.add(event.trigger.member_id_suffix)

    def _add_departure(self, event: _Event) -> None:
        is_first = self._departure is None or event.time_ms - self._departure.time_ms > HISTORY_MS
        if is_first or event.trigger.member_id_suffix in self._joined_ms:
            self._departure, self._is_replaced = event, False
            # The successor of a crashed member usually joins before the old session expires.
            failed_ms = event.time_ms - event.trigger.detection_ms
            self._joined_ms.pop(event.trigger.member_id_suffix, None)
            self._joined_ms = {
                member: time_ms for member, time_ms in self._joined_ms.items() if time_ms > failed_ms
            }

    def recent(self, now_ms: int) -> list[Trigger]:
        """Return the first trigger of each cycle of the last `HISTORY_MS`, oldest first."""
        return _recent(sorted(self._starts), now_ms)


@dataclass(slots=True)
class _History:
    counts: Counter[str] = field(default_factory=Counter)
    """The number of all triggers, by cause."""
    latest: deque[_Event] = field(default_factory=lambda: deque(maxlen=MAX_TRIGGERS))
    """The latest triggers with their times, oldest first."""
    cycles: Cycles = field(default_factory=Cycles)


class RebalanceHistory:
    """The triggers of the groups that one broker coordinates."""

    def __init__(self) -> None:
        self._groups: dict[str, _History] = {}

    def add(self, group_id: str, trigger: Trigger, now_ms: int) -> None:
        """Record a trigger that has just occurred."""
        history = self._groups.pop(group_id, None) or _History()
        self._groups[group_id] = history
        history.counts[str(trigger.cause)] += 1
        history.latest.append(_Event(now_ms, trigger))
        history.cycles.add(trigger, now_ms)
        if len(self._groups) > MAX_GROUPS:
            del self._groups[next(iter(self._groups))]

    def retain(self, is_coordinated: Callable[[str], bool]) -> None:
        """Forget the groups that were deleted or have moved to another broker."""
        self._groups = {name: history for name, history in self._groups.items() if is_coordinated(name)}

    def recent(self, group_id: str, now_ms: int) -> list[Trigger]:
        """Return a group's triggers of the last `HISTORY_MS`, oldest first."""
        history = self._groups.get(group_id) or _History()
        return _recent(history.latest, now_ms)

    def cycles(self, group_id: str, now_ms: int) -> list[Trigger]:
        """See `Cycles.recent`."""
        history = self._groups.get(group_id) or _History()
        return history.cycles.recent(now_ms)

    def counts(self) -> dict[tuple[str, ...], int]:
        """Return the number of triggers by group and cause."""
        return {
            (group_id, cause): count
            for group_id, history in self._groups.items()
            for cause, count in history.counts.items()
        }
