"""Failure detection: decides which brokers are alive from their Leases and from reports of ended processes.

A broker is down when it releases its Lease, when the kubelet or `strandline dev` reports that its process ended, or when
its Lease has not *changed* for the lease duration on this process's monotonic clock. Timestamps in the Lease are never
read. A wrong verdict costs an election but no records (invariant 2).

Elapsed time is not enough, because a stalled store or a late watch looks like a missing renewal. A Lease expires only after
a consistent list that was requested after its deadline (design section 3.5). While no Lease changes at all, periodic lists
detect a stalled store, and the time that the store takes to respond does not count against any broker.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from strandline_cluster.model import BrokerIdentity, BrokerLease, BrokerPhase

# Fractions of a lease duration. Leases are renewed every 0.3, so the monitor lists them if none changes for 0.35.
_QUIET_SHARE: Final = 0.35
# A list that takes longer than this means that the store was stalled.
_SLOW_SHARE: Final = 0.1


@dataclass(slots=True)
class _Seen:
    """The last version of a Lease that this process has seen."""

    lease: BrokerLease
    # When that version was first seen. The deadline is one duration later, so extensions move this time forward.
    changed_at: float
    # The total extension of the deadline by `discount_gap` since the Lease last changed.
    granted_s: float = 0.0
    # A list has confirmed the expiry. Only a change of the Lease resets this.
    expired: bool = False

    @property
    def duration_s(self) -> float:
        return self.lease.lease_duration_ms / 1000


class LivenessTracker:
    """Tracks when each Lease last changed. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._seen: dict[int, _Seen] = {}
        # When the store last delivered Leases, and when the outstanding list was requested.
        self._responded_at = 0.0
        self._list_started_at: float | None = None
        # Incarnations known to have ended, at most one per broker.
        self._ended: dict[int, str] = {}

    def observe(self, leases: Iterable[BrokerLease], now: float) -> None:
        """Record all current Leases of the cluster. Call this after every change and before every verdict."""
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
            if broker_id in self._ended and self._ended[broker_id] != lease.incarnation:
                del self._ended[broker_id]  # A new process has taken the Lease.

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Mark a broker as down until a new incarnation appears. With `incarnation`, a successor is not affected."""
        seen = self._seen.get(broker_id)
        if seen is None:
            if incarnation is not None:
                self._ended[broker_id] = incarnation
        elif incarnation is None or seen.lease.incarnation == incarnation:
            self._ended[broker_id] = seen.lease.incarnation

    def list_started(self, now: float) -> None:
        """Record the start of a consistent list. `list_succeeded` or `list_failed` must follow."""
        self._list_started_at = now

    def list_succeeded(self, now: float) -> None:
        """Expire the Leases whose deadlines passed before the list started. Call `observe` with the list first."""
        started_at = self._list_started_at
        assert started_at is not None, "no list was started"
        self._record_response(now)
        self._list_started_at = None
        for seen in self._seen.values():
            if started_at >= seen.changed_at + seen.duration_s:
                seen.expired = True

    def list_failed(self) -> None:
        """Record that the list failed. The caller calls `reset_deadlines` when the store is available again."""
        self._list_started_at = None

    def reset_deadlines(self, now: float) -> None:
        """Give every Lease a full duration again, after a period in which renewals could not be seen."""
        self._responded_at = now
        for seen in self._seen.values():
            seen.changed_at = now

    def discount_gap(self, gap_s: float, now: float) -> None:
        """Extend the deadlines by the last `gap_s` seconds, in which this process could not see renewals.

        A Lease's deadline is `changed_at` plus its duration, and `left_s` is the time until then, or zero. Moving
        `changed_at` forward by the gap, but not beyond `now`, would add `wanted_s` to that time. The extensions of an
        unchanged Lease are limited to one duration in total, so that a process that is paused repeatedly still detects dead
        brokers. `more_s` is the part within that limit, and `changed_at` is set so that `left_s + more_s` remain.

        For example, a Lease of 10 s changed at 0, and the process was paused from 2 to 8. Then 2 s are left and 6 s are
        added, so the Lease counts as changed at 6 and expires at 16.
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
        """Return whether a broker's process is alive, in any phase."""
        seen = self._seen.get(broker_id)
        return seen is not None and self._alive(seen)

    def live(self) -> tuple[BrokerIdentity, ...]:
        """Return the brokers that may lead and follow: those that are alive and have finished recovery."""
        return tuple(
            seen.lease.identity
            for _, seen in sorted(self._seen.items())
            if self._alive(seen) and seen.lease.state is not BrokerPhase.STARTING
        )

    def list_due_s(self, now: float) -> float | None:
        """Return the seconds until a deadline or a quiet store requires a list, or None if no broker is alive."""
        due = [
            min(seen.changed_at + seen.duration_s, self._responded_at + _QUIET_SHARE * seen.duration_s)
            for seen in self._seen.values()
            if self._alive(seen)
        ]
        return max(0.0, min(due) - now) if due else None

    def _has_changed(self, lease: BrokerLease) -> bool:
        seen = self._seen.get(lease.broker_id)
        if seen is None:
            return True
        return seen.lease.uid != lease.uid or seen.lease.resource_version != lease.resource_version

    def _record_response(self, now: float) -> None:
        """Record a response.

        After a slow list, discount the time since the previous response, when renewals stalled too.
        """
        started_at, responded_at = self._list_started_at, self._responded_at
        if started_at is not None and self._seen:
            shortest_s = min(seen.duration_s for seen in self._seen.values())
            if now - max(started_at, responded_at) > _SLOW_SHARE * shortest_s:
                self.discount_gap(now - responded_at, now)
        self._responded_at = now

    def _alive(self, seen: _Seen) -> bool:
        lease = seen.lease
        return lease.held and self._ended.get(lease.broker_id) != lease.incarnation and not seen.expired
