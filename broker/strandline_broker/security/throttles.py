"""Remembers for how long quotas have recently paused each client, so that a throttled consumer is not called slow.

A fetch names no group. Clients are therefore identified by their client id and host, which a group's description also has.
A tenant's pauses are also kept under its namespace, because its users must not see those of other clients.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from itertools import product
from typing import Final, NamedTuple

from strandline_cluster.access.quotas import Limit

WINDOW_MS: Final = 120_000
"""How long a pause is reported. This is the longest period over which the rate of a member is measured."""
ANY_HOST: Final = ""
"""Selects the pauses of a client id on all hosts together."""
ANY_TENANT: Final = ""
"""Selects the pauses of all clients, including those without a tenant."""
MAX_ENTRIES: Final = 20_000
"""The entry that was throttled longest ago is forgotten first."""
MAX_CLIENT_ID_LENGTH: Final = 255
"""Longer ids are compared by their ends."""
_SLOT_MS: Final = 10_000


class Throttle(NamedTuple):
    """How one quota has slowed down one client on one broker."""

    limit: str
    """A value of `Limit`."""
    paused_ms: int
    """The sum of the pauses in the last `WINDOW_MS`."""


@dataclass(slots=True)
class _Pauses:
    until_ms: int = 0
    by_slot_ms: dict[int, int] = field(default_factory=dict)
    """The duration of the pauses, by the start of the time slot in which they end."""

    def add(self, pause_ms: int, now_ms: int) -> None:
        # Pipelined requests and parallel connections get overlapping pauses, which count once.
        end_ms = now_ms + pause_ms
        added_ms = end_ms - max(now_ms, self.until_ms)
        if added_ms <= 0:
            return
        self.until_ms = end_ms
        slot_ms = end_ms - end_ms % _SLOT_MS
        self.by_slot_ms[slot_ms] = self.by_slot_ms.get(slot_ms, 0) + added_ms
        if len(self.by_slot_ms) > WINDOW_MS // _SLOT_MS + 1:
            del self.by_slot_ms[next(iter(self.by_slot_ms))]

    def recent_ms(self, now_ms: int) -> int:
        recent = (
            paused_ms for slot_ms, paused_ms in self.by_slot_ms.items() if slot_ms >= now_ms - WINDOW_MS
        )
        remaining_ms = max(0, self.until_ms - now_ms)
        return max(0, min(sum(recent) - remaining_ms, WINDOW_MS))


class ThrottleHistory:
    """The recent pauses on one broker. Times are monotonic."""

    def __init__(self) -> None:
        self._pauses: OrderedDict[tuple[str, str, str, Limit], _Pauses] = OrderedDict()

    def add(self, client_id: str, host: str, limit: Limit, pause_s: float, now_s: float, tenant: str) -> None:
        """Record a pause that starts now."""
        for selected_host, selected_tenant in product((host, ANY_HOST), dict.fromkeys((tenant, ANY_TENANT))):
            key = client_id[-MAX_CLIENT_ID_LENGTH:], selected_host, selected_tenant, limit
            pauses = self._pauses.pop(key, None) or _Pauses()
            pauses.add(round(1000 * pause_s), round(1000 * now_s))
            self._pauses[key] = pauses
            if len(self._pauses) > MAX_ENTRIES:
                self._pauses.popitem(last=False)

    def longest(self, client_id: str, host: str, now_s: float, tenant: str) -> Throttle | None:
        """Return the quota that has paused a client the longest, or None if the client was not paused recently."""
        throttles = []
        for limit in Limit:
            pauses = self._pauses.get((client_id[-MAX_CLIENT_ID_LENGTH:], host, tenant, limit))
            if pauses and (paused_ms := pauses.recent_ms(round(1000 * now_s))):
                throttles.append(Throttle(limit, paused_ms))
        return max(throttles, key=lambda throttle: throttle.paused_ms, default=None)
