"""The rules by which a broker chooses its time from several wall clocks. Pure.

A clock is represented by its *lead*: its time minus this broker's monotonic clock. A lead stays the same until the clock is
set, so readings from different moments can be compared. A *voter* is a broker of the cluster that can report its clock,
whether or not it is running.

A broker that is the only voter trusts its own clock. Otherwise these rules apply:

- The *agreed time* is the median of the live clocks, including the broker's own. It needs most voters, or three. If the
  two middle clocks of an even number disagree, there is no majority. Clocks that agree may jump together.
- `now_ms` is the machine's clock, limited to 2 s around the agreed time. A healthy broker thus uses exactly its own
  clock.
- The agreed time advances with the monotonic clock until the next majority, so a jump deletes nothing before a vote
  confirms it.
- A monotonic clock can pause or drift too, so without a majority the agreed time may become a range. `now_ms` then
  follows its latest time, and `earliest_ms` is its earliest. The range includes each other broker's agreed time that lies
  more than 30 s outside it. It also includes the machine's clock if that is ahead and no other clock has contradicted it
  within 10 s, because the machine may have slept.
- A broker that starts without a majority inherits the agreed time of a running broker.
- In unconfirmed time, `now_ms` is the machine's clock. `earliest_ms` and `latest_ms` are the extremes of the live clocks,
  and `earliest_ms` is 0 without a second clock. After ten minutes alone, the second clock continues from the newest
  renewal of another broker's Lease, or else from the time that the broker trusted as the only voter.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from strandline_cluster.reports.clock_skew import MAX_SKEW_MS

MAX_CLOCKS: Final = 5
"""A broker compares at most this many clocks, including its own, so the cost does not grow with the cluster."""


class AgreedTime(NamedTuple):
    """The last time that a majority has confirmed, as the brokers' monotonic clocks have continued it.

    The two leads are equal unless those clocks have diverged since, because a machine was paused or its clock drifts.
    """

    earliest_lead_ms: int
    latest_lead_ms: int

    @property
    def has_diverged(self) -> bool:
        """Whether the true time is only known to lie between the two leads."""
        return self.earliest_lead_ms != self.latest_lead_ms


class Reading(NamedTuple):
    """Another broker's response."""

    machine_lead_ms: int
    """The clock of that broker's machine. Only these vote, because agreed times would confirm each other forever."""
    agreed: AgreedTime | None
    """The last time that a majority has confirmed to that broker, if any."""
    received_at: float


def majority_lead_ms(leads_ms: Collection[int], voter_count: int) -> int | None:
    """Return the median of the clocks, or None if they are too few to outvote a wrong one."""
    if 2 * len(leads_ms) <= min(voter_count, MAX_CLOCKS):
        return None
    ordered = sorted(leads_ms)
    lower_ms, upper_ms = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    # An even number of clocks has two in the middle. If these disagree, the vote is a tie.
    return lower_ms if upper_ms - lower_ms <= MAX_SKEW_MS else None


def continued_time(own: AgreedTime | None, readings: Collection[Reading]) -> AgreedTime | None:
    """Return the agreed time without a majority. A broker that has none of its own inherits that of the others."""
    others = [reading.agreed for reading in readings if reading.agreed is not None]
    if not others:
        return own
    earliest_ms, latest_ms = own or min(others)
    # Small differences are ignored, or the delay of each response would widen the range further.
    for other in others:
        if other.earliest_lead_ms < earliest_ms - MAX_SKEW_MS:
            earliest_ms = other.earliest_lead_ms
        if other.latest_lead_ms > latest_ms + MAX_SKEW_MS:
            latest_ms = other.latest_lead_ms
    return AgreedTime(earliest_ms, latest_ms)
