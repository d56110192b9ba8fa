"""The DNS caches between a broker's name and the address of its pod.

Every start of a broker stands for a new pod with a new address. The model takes the worst case, in which each cache has
stored the old address just before. A connection to that address gets no response.
"""

from collections.abc import Callable
from math import inf

CONNECT_TIMEOUT_S = 10.0
"""How long Java waits for a connection."""


class Names:
    """Decides who still resolves a broker's name to an old address."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.ttl_s = 0.0
        """How long the cluster's DNS keeps an address. Clients keep its response for as long again, as the JVM does."""
        self._replaced_at: dict[str, float] = {}

    def note_start(self, host: str) -> None:
        """Record that a broker starts. No cache has the name of its first pod."""
        self._replaced_at[host] = self._now() if host in self._replaced_at else -inf

    def is_stale(self, source: str, target: str) -> bool:
        """Return whether `source` resolves `target` to a former pod."""
        is_broker = source in self._replaced_at
        return self._now() < self._replaced_at.get(target, -inf) + self.ttl_s * (1 if is_broker else 2)

    @property
    def hang_s(self) -> float:
        """How long a connection to a former pod takes to fail. Schedules with a short TTL have short timeouts too."""
        return min(CONNECT_TIMEOUT_S, self.ttl_s)
