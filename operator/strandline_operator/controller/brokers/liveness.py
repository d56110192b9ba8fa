"""The controller's failure detector, which decides which brokers are alive.

Each broker renews a Lease in the cluster store. A broker is down in any of three cases:

- It has released its Lease, as it does when it stops cleanly.
- The kubelet or `strandline dev` reports that its process has ended.
- Its Lease has not *changed* for the lease duration, measured on this process's monotonic clock. The timestamps inside the
  Lease are never read, so the clocks of the machines need not agree.

The third case needs care, because a stalled store or a lagging watch looks exactly like a broker that has stopped renewing.
A wrong verdict loses no records (invariant 2 of the design), but it causes needless elections. Two rules prevent most wrong
verdicts (docs/design/cluster.md#kubernetes-as-the-store):

1. Time alone expires no Lease. The caller must request a *consistent list* of the Leases after the deadline, which is a
   read that reflects all completed writes. The Lease expires only if that list still shows the old version.
2. If no Lease changes for a while, the caller lists them early to test the store. A slow response means that the brokers
   could not renew either, so the deadlines are extended by the lost time.

A store that serves this process may still reject or delay the brokers' writes. A Lease is *overdue* after about half its
duration, and the caller then *probes* the broker on its HTTP port. No verdict waits for a probe.

| the broker | the other brokers | at the deadline, the broker is |
|---|---|---|
| does not respond | - | down |
| responds | mostly renew in time | *disconnected*: it keeps only the roles that others cannot take |
| responds | are mostly overdue too | alive, because the store is *impaired* |

`LivenessTracker` performs no I/O and reads no clock. Its caller passes every change of the Leases to `observe`, and lists
them when `list_due_s` says so:

    tracker.list_started(now)
    leases = ...                   # If the list fails, call `list_failed` instead of the next two steps.
    tracker.observe(leases, now)
    tracker.list_succeeded(now)

A broker that responds with its incarnation is treated as follows:

- If most running brokers were overdue within the last duration, the store is impaired for two more durations. Preferred
  elections, demotions, moves and restarts wait meanwhile.
- If its previous renewal was late, its deadline is longer by the time of that renewal, up to 35 s.
- A disconnected broker leaves only the ISRs that keep their minimum without it, or that get a new leader.
- A disconnected leader is replaced only by a clean election. While it can commit, the other brokers must also reach the
  minimum ISR, because it would not follow them.
- If an election could not be written, a disconnected broker is live for one more duration, once for each version of its
  Lease.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_cluster.model import BrokerIdentity, BrokerLease, BrokerPhase
from strandline_cluster.stores.write_timeout import SLOW_WRITE_TIMEOUT_S

# A broker renews its Lease after 0.3 of the lease duration. If no Lease has changed for this slightly larger fraction, a
# renewal is overdue and the store may be stalled, so a list is due.
_QUIET_STORE_FRACTION: Final = 0.35
# If a list takes longer than this fraction of the lease duration, the store counts as having been stalled.
_SLOW_LIST_FRACTION: Final = 0.1
# A Lease that has not changed for this fraction of its duration is overdue. The renewal interval may be set to half.
_OVERDUE_FRACTION: Final = 0.55
# A broker no longer counts as responding when its probes have failed for this fraction of the lease duration.
_SILENT_FRACTION: Final = 0.6
# The store counts as impaired for this many more lease durations, because the brokers retry at different times.
_RECOVERY_DURATIONS: Final = 2


class Verdicts(NamedTuple):
    """The tracker's conclusions at one moment. The controller decides again when they change."""

    live: tuple[BrokerIdentity, ...]
    disconnected: tuple[BrokerIdentity, ...]
    """The brokers that respond, although their Leases have expired."""
    is_store_impaired: bool
    """Whether most brokers that run cannot renew their Leases in time, or recently could not."""
    has_late_broker: bool
    """Whether any live broker responds while its Lease is overdue."""


@dataclass(slots=True)
class _SeenLease:
    """The last version of a Lease that this process has seen."""

    lease: BrokerLease
    # When that version was first seen. The deadline is one duration later, so extensions move this time forward.
    changed_at: float
    # How long this version took to arrive if it was overdue, and otherwise 0. A responding broker gets that much more time,
    # because a broker with slow writes would otherwise leave and join the ISRs with every renewal.
    slow_renewal_s: float = 0.0
    # The total extension of the deadline by `discount_gap` since the Lease last changed.
    granted_s: float = 0.0
    # A list has confirmed the expiry. A change of the Lease resets this, and so does `withdraw_verdicts`.
    expired: bool = False
    # Whether `withdraw_verdicts` has reset the expiry of this version.
    was_verdict_withdrawn: bool = False
    # Whether the Lease's holder responds to probes. False until the Lease is overdue, because no probe is sent before.
    responds: bool = False
    # The start of the first failed probe since the last response.
    failing_since: float | None = None

    @property
    def duration_s(self) -> float:
        return self.lease.lease_duration_ms / 1000

    @property
    def is_silent(self) -> bool:
        """Whether probes have shown that the broker does not respond."""
        return self.failing_since is not None and not self.responds


class LivenessTracker:
    """Tracks when each Lease last changed. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._seen: dict[int, _SeenLease] = {}
        # When the store last showed that it works, by delivering a changed Lease or a list.
        self._responded_at = 0.0
        # When the outstanding list was requested, or None if no list is outstanding.
        self._list_started_at: float | None = None
        # By broker id, the process that was reported to have ended.
        self._ended_incarnations: dict[int, str] = {}
        # By broker id, when the broker last responded while its Lease was overdue. A renewal does not reset this.
        self._late_at: dict[int, float] = {}
        # No Lease of a responding broker expires before this time.
        self._impaired_until = float("-inf")

    def observe(self, leases: Iterable[BrokerLease], now: float) -> None:
        """Record all current Leases of the cluster. Call this after every change and before every verdict."""
        current = {lease.broker_id: lease for lease in leases}
        changed = [lease for lease in current.values() if self._has_changed(lease)]
        if changed:
            self._record_response(now)
        for broker_id in self._seen.keys() - current.keys():
            del self._seen[broker_id]
            self._late_at.pop(broker_id, None)
            self._ended_incarnations.pop(broker_id, None)
        for lease in changed:
            self._seen[lease.broker_id] = _SeenLease(lease, now, self._slow_renewal_s(lease, now))
        for broker_id, lease in current.items():
            if (
                broker_id in self._ended_incarnations
                and self._ended_incarnations[broker_id] != lease.incarnation
            ):
                del self._ended_incarnations[broker_id]  # A new process has taken the Lease.

    def process_ended(self, broker_id: int, incarnation: str | None = None) -> None:
        """Mark a broker as down at once, without waiting for its Lease to expire.

        The broker stays down until a new process takes the Lease. If the caller knows which `incarnation` has ended, a late
        report cannot affect a successor that already holds the Lease. Without it, the report applies to the current holder.
        """
        seen = self._seen.get(broker_id)
        if seen is None:
            if incarnation is not None:
                self._ended_incarnations[broker_id] = incarnation
        elif incarnation is None or seen.lease.incarnation == incarnation:
            self._ended_incarnations[broker_id] = seen.lease.incarnation

    def overdue(self, now: float) -> list[BrokerLease]:
        """Return the Leases whose brokers the caller should probe. These include the expired ones."""
        return [
            seen.lease
            for seen in self._seen.values()
            if self._is_held(seen)
            and (seen.expired or seen.responds or now > seen.changed_at + _OVERDUE_FRACTION * seen.duration_s)
        ]

    def probe_succeeded(self, lease: BrokerLease, now: float) -> None:
        """Record that the holder of an overdue Lease has responded."""
        if self._has_changed(lease):
            return
        seen = self._seen[lease.broker_id]
        seen.responds = True
        seen.failing_since = None
        self._late_at[lease.broker_id] = now
        if self._are_most_late(now):
            self._impaired_until = max(self._impaired_until, now + _RECOVERY_DURATIONS * seen.duration_s)

    def probe_failed(self, lease: BrokerLease, started_at: float, now: float) -> None:
        """Record that the holder of an overdue Lease has not responded. A single failure is tolerated."""
        if self._has_changed(lease):
            return
        seen = self._seen[lease.broker_id]
        if seen.failing_since is None:
            seen.failing_since = started_at
        elif now - seen.failing_since >= _SILENT_FRACTION * seen.duration_s:
            seen.responds = False

    def withdraw_verdicts(self, now: float) -> None:
        """Give each disconnected broker a new duration, because an election could not be written.

        Whatever has stopped that write has probably stopped the broker's renewals too. Each version of a Lease gets only
        one such extension, so that a write that always fails cannot prevent the other elections.
        """
        for seen in self._seen.values():
            if seen.expired and seen.responds and not seen.was_verdict_withdrawn:
                seen.expired = False
                seen.was_verdict_withdrawn = True
                seen.changed_at = now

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
            if started_at >= self._deadline(seen):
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

        For example, a Lease of 10 s changed at 0, and this process was paused from 2 to 8. Only 2 s are left, and the 6 s
        of the pause are added. The Lease then counts as changed at 6, and expires at 16.

        Two limits apply. A Lease never has more than a full duration left. The extensions of an unchanged Lease also add up
        to at most one duration, so that a process that is paused again and again still detects dead brokers.
        """
        self._responded_at = min(now, self._responded_at + gap_s)
        for seen in self._seen.values():
            duration_s = seen.duration_s
            left_s = max(0.0, seen.changed_at + duration_s - now)
            # The time that the Lease would gain if `changed_at` moved forward by the gap, but not beyond `now`.
            wanted_s = max(0.0, min(now, seen.changed_at + gap_s) + duration_s - now) - left_s
            extension_s = min(wanted_s, duration_s - seen.granted_s)
            if extension_s > 0.0:
                # Place the deadline `left_s + extension_s` after `now`.
                seen.changed_at = now - duration_s + left_s + extension_s
                seen.granted_s += extension_s

    def observed_until(self, now: float) -> float:
        """Return the time up to which this tracker's knowledge of the Leases can be trusted.

        That is normally `now`. While a list is outstanding, the store may be stalled, so it is the time of the last
        response.
        """
        return now if self._list_started_at is None else self._responded_at

    def holds(self, broker_id: int) -> bool:
        """Return whether a running process holds a broker's Lease.

        Unlike `live`, this includes a broker that is starting.
        """
        seen = self._seen.get(broker_id)
        return seen is not None and self._is_alive(seen)

    def live(self) -> tuple[BrokerIdentity, ...]:
        """Return the brokers that may lead and follow: those that are alive and have finished recovery."""
        return tuple(
            seen.lease.identity
            for _, seen in sorted(self._seen.items())
            if self._is_alive(seen) and seen.lease.state is not BrokerPhase.STARTING
        )

    def verdicts(self, now: float) -> Verdicts:
        """Return the live brokers, and what the probes have shown."""
        responding = [seen for _, seen in sorted(self._seen.items()) if seen.responds and self._is_held(seen)]
        disconnected = tuple(
            seen.lease.identity
            for seen in responding
            if seen.expired and seen.lease.state is not BrokerPhase.STARTING
        )
        return Verdicts(
            live=self.live(),
            disconnected=disconnected,
            is_store_impaired=now < self._impaired_until,
            has_late_broker=any(not seen.expired for seen in responding),
        )

    def list_due_s(self, now: float) -> float | None:
        """Return the seconds until the caller should list the Leases, or None if no broker is alive.

        A list is due when a Lease reaches its deadline, or when the store has been silent for suspiciously long.
        """
        due = [
            min(
                self._deadline(seen),
                self._responded_at + _QUIET_STORE_FRACTION * seen.duration_s,
            )
            for seen in self._seen.values()
            if self._is_alive(seen)
        ]
        return max(0.0, min(due) - now) if due else None

    def _slow_renewal_s(self, renewed: BrokerLease, now: float) -> float:
        previous = self._seen.get(renewed.broker_id)
        if previous is None or not previous.responds:
            return 0.0
        return min(now - previous.changed_at, SLOW_WRITE_TIMEOUT_S)

    def _deadline(self, seen: _SeenLease) -> float:
        deadline = seen.changed_at + seen.duration_s
        return max(deadline + seen.slow_renewal_s, self._impaired_until) if seen.responds else deadline

    def _are_most_late(self, now: float) -> bool:
        """Return whether most brokers that run were overdue within the last lease duration.

        Slow renewals make the brokers overdue at different moments. Dead brokers prove nothing about the store.
        """
        running = [seen for seen in self._seen.values() if self._is_held(seen) and not seen.is_silent]
        late_count = sum(
            now - self._late_at.get(seen.lease.broker_id, float("-inf")) <= seen.duration_s
            for seen in running
        )
        return 2 * late_count > len(running)

    def _has_changed(self, lease: BrokerLease) -> bool:
        seen = self._seen.get(lease.broker_id)
        if seen is None:
            return True
        return seen.lease.uid != lease.uid or seen.lease.resource_version != lease.resource_version

    def _record_response(self, now: float) -> None:
        """Record that the store has responded, and extend the deadlines if it had been stalled.

        The store was stalled if an outstanding list has waited long without any response. The brokers could not renew
        during the stall, which may have begun right after the previous response, so all the time since then is discounted.
        """
        started_at, responded_at = self._list_started_at, self._responded_at
        if started_at is not None and self._seen:
            shortest_s = min(seen.duration_s for seen in self._seen.values())
            if now - max(started_at, responded_at) > _SLOW_LIST_FRACTION * shortest_s:
                self.discount_gap(now - responded_at, now)
        self._responded_at = now

    def _is_alive(self, seen: _SeenLease) -> bool:
        return self._is_held(seen) and not seen.expired

    def _is_held(self, seen: _SeenLease) -> bool:
        """Return whether a Lease has a holder that is not known to have ended."""
        lease = seen.lease
        return lease.held and self._ended_incarnations.get(lease.broker_id) != lease.incarnation
