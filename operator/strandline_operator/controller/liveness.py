"""Which brokers live, judged by Leases that change and by processes that were seen to end.

A broker is down when its Lease has not *changed* for the lease duration by this process's own monotonic clock (what the
Lease says about time is never read), when it let its Lease go, or when somebody who can know (a kubelet, the supervisor
of `strandline dev`) says that the process ended. Safety never depends on it (invariant 2): a wrong verdict costs an
election, not a record.

Time alone judges nobody: a store that stands still, or whose watches are late, looks as if no broker renewed. The verdict
needs a consistent list of the Leases that was asked for after the duration was over (design section 3.5). And while no
Lease changes at all, a list now and then tells a store that stands still from brokers that do: what it takes the store
to answer counts against nobody.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from strandline_broker.cluster.model import BrokerIdentity, BrokerLease, BrokerPhase

# Shares of a lease duration. Leases are renewed every 0.3 of it: when none has changed for longer than this, look.
_QUIET_SHARE: Final = 0.35
# A store that takes longer than this for a list stood still meanwhile.
_SLOW_SHARE: Final = 0.1


@dataclass(slots=True)
class _Seen:
    lease: BrokerLease
    changed_at: float
    # Time granted on top since then, because nobody looked.
    granted_s: float = 0.0
    # A list has confirmed that the duration is over; only a change of the Lease takes it back.
    expired: bool = False

    @property
    def duration_s(self) -> float:
        return self.lease.lease_duration_ms / 1000


class LivenessTracker:
    """Remembers when each Lease last changed; all times are seconds of one monotonic clock."""

    def __init__(self) -> None:
        self._seen: dict[int, _Seen] = {}
        # When the store last said something about Leases, and since when it owes an answer.
        self._responded_at = 0.0
        self._list_started_at: float | None = None
        # Incarnations known to have ended, at most one per broker.
        self._ended: dict[int, str] = {}

    def observe(self, leases: Iterable[BrokerLease], now: float) -> None:
        """Take the current Leases of the cluster, all of them; call it after every change and before every verdict."""
        current = {lease.broker_id: lease for lease in leases}
        changed = [lease for lease in current.values() if self._has_changed(lease)]
        if changed:
            self._record_response(now)
        for broker_id in self._seen.keys() - current.keys():
            del self._seen[broker_id]
            self._ended.pop(broker_id, None)
        for lease in changed:
            self._seen[lease.broker_id] = _Seen(lease, now)
        for broker_id, lease in current.items():
            if self._ended.get(broker_id, lease.incarnation) != lease.incarnation:
                del self._ended[broker_id]

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Note that the process behind the broker's current Lease is gone; a new incarnation clears it.

        With `incarnation`, the one that ended, nothing happens to a successor that holds the Lease already.
        """
        seen = self._seen.get(broker_id)
        if seen is None:
            if incarnation is not None:
                self._ended[broker_id] = incarnation
        elif incarnation is None or seen.lease.incarnation == incarnation:
            self._ended[broker_id] = seen.lease.incarnation

    def list_started(self, now: float) -> None:
        """Note that a consistent list of the Leases is asked for; `list_succeeded` or `list_failed` says how that ended."""
        self._list_started_at = now

    def list_succeeded(self, now: float) -> None:
        """Judge, after `observe` got the list that was asked for."""
        started_at = self._list_started_at
        assert started_at is not None, "nobody asked"
        self._record_response(now)
        self._list_started_at = None
        for seen in self._seen.values():
            seen.expired |= started_at >= seen.changed_at + seen.duration_s

    def list_failed(self) -> None:
        """Note that the store failed to answer; `reset_deadlines` follows when it is back."""
        self._list_started_at = None

    def reset_deadlines(self, now: float) -> None:
        """Start all waiting times again: for a while nobody would have noticed a renewal."""
        self._responded_at = now
        for seen in self._seen.values():
            seen.changed_at = now

    def discount_gap(self, gap_s: float, now: float) -> None:
        """Leave out of all waiting times a while until `now` in which this process itself did not run.

        Example: a Lease of 10 s changed at 0, and the process stood still from 2 to 8. The Lease then counts as changed at
        6, so its broker is judged at 16 instead of 10.

        No more than one lease duration is granted to a Lease that does not change: a process that is held up again and
        again must find out who is dead, too.
        """
        self._responded_at = min(now, self._responded_at + gap_s)
        for seen in self._seen.values():
            duration_s = seen.duration_s
            left_s = max(0.0, seen.changed_at + duration_s - now)
            wanted_s = max(0.0, min(now, seen.changed_at + gap_s) + duration_s - now) - left_s
            more_s = min(wanted_s, duration_s - seen.granted_s)
            if more_s > 0.0:
                seen.changed_at = now - duration_s + left_s + more_s
                seen.granted_s += more_s

    def observed_until(self, now: float) -> float:
        """Return until when the store is known to have worked. It may be stalled while a list is outstanding."""
        return now if self._list_started_at is None else self._responded_at

    def holds(self, broker_id: int) -> bool:
        """Say whether the broker's process counts as alive, in whatever phase."""
        seen = self._seen.get(broker_id)
        return seen is not None and self._alive(seen)

    def live(self) -> tuple[BrokerIdentity, ...]:
        """Return the brokers that may lead and follow: alive, and past recovery."""
        return tuple(
            seen.lease.identity
            for _, seen in sorted(self._seen.items())
            if self._alive(seen) and seen.lease.state is not BrokerPhase.STARTING
        )

    def list_due_s(self, now: float) -> float | None:
        """Return the seconds until the Leases should be listed, because a duration is over or no Lease changes at all.

        None while nobody is alive about whom it could say something.
        """
        due = [
            min(seen.changed_at + seen.duration_s, self._responded_at + _QUIET_SHARE * seen.duration_s)
            for seen in self._seen.values()
            if self._alive(seen)
        ]
        return max(0.0, min(due) - now) if due else None

    def _has_changed(self, lease: BrokerLease) -> bool:
        seen = self._seen.get(lease.broker_id)
        return seen is None or (seen.lease.uid, seen.lease.resource_version) != (
            lease.uid,
            lease.resource_version,
        )

    def _record_response(self, now: float) -> None:
        """Note that the store speaks. If it owed an answer for long, no renewal could be stored since it spoke last."""
        started_at, responded_at = self._list_started_at, self._responded_at
        if started_at is not None and self._seen:
            shortest_s = min(seen.duration_s for seen in self._seen.values())
            if now - max(started_at, responded_at) > _SLOW_SHARE * shortest_s:
                self.discount_gap(now - responded_at, now)
        self._responded_at = now

    def _alive(self, seen: _Seen) -> bool:
        lease = seen.lease
        return lease.held and self._ended.get(lease.broker_id) != lease.incarnation and not seen.expired
