"""Decides from the responses to probes which peers are slow. This module does no I/O.

A broker's *peers* are the running brokers that share a partition with it. Once a second, in a *tick*, `judge` examines each
peer's new response. The response adds *slow seconds* to the peer's history if all of these conditions are met:

1. Its volume time or its round trip exceeds `SLOW_S`.
2. That value is far above the *norm*: the median of the other peers, or this broker's own value if that is higher. Brokers
   that are equally slow thus report none of each other, and a slow broker does not report the healthy ones.
3. The peer is not overloaded. Moving its load would only overload another broker.

A peer is reported while it has enough slow seconds, and the last one is recent.

A peer is *unreachable* if the connections that either side has opened make no progress. Both probes and fetches count as
progress, so an overloaded peer whose probes are late is at most slow.

Durations are counted in ticks, so no time passes while this broker is paused.

CPU time measures whether a peer is overloaded, because busy time would excuse a throttled broker.
"""

import math
from collections import Counter, deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from strandline_broker.server.slowness.vitals import RECENT_TICKS, SLOW_S, Vitals, Work
from strandline_cluster.model.slow_peers import SlowCause

_NORM_FACTOR: Final = 5.0
_SLOW_SECONDS: Final = 6
_WINDOW_TICKS: Final = 30
"""A peer is reported after `_SLOW_SECONDS` within this many ticks."""
_QUIET_TICKS: Final = 10
"""The report ends after this many ticks without a slow second."""
_MAX_SECONDS_PER_RESPONSE: Final = 3
"""A late response counts for the seconds that it took, up to this limit. One pause of a peer thus causes no report."""
_UNREACHABLE_TICKS: Final = 6
_LOOP_SHARE: Final = 0.2
"""The peer's event loop is the cause of a slow round trip if its delay is at least this share of the round trip."""

_LIGHT_WORK: Final = Work(cores=0.2, volume_bytes_per_s=10e6, network_bytes_per_s=10e6)
"""Less work than this overloads no healthy broker."""
_HEAVY_WORK: Final = Work(cores=0.5, volume_bytes_per_s=50e6, network_bytes_per_s=100e6)
"""This much work may overload a broker even if the others do as much, because the queue forms at only one of them."""
_MORE_WORK_FACTOR: Final = 1.1
"""Between those two amounts, a broker is overloaded if it does this multiple of the work of every fast broker."""


class Recent:
    """The values that one delay had in the last ticks."""

    def __init__(self) -> None:
        self._values_s = deque([0.0], maxlen=RECENT_TICKS)

    def add(self, value_s: float) -> None:
        """Record the value of this tick."""
        self._values_s.append(value_s)

    @property
    def latest_s(self) -> float:
        """The value of the last tick."""
        return self._values_s[-1]

    @property
    def level_s(self) -> float:
        """A value for comparisons, which rises at once and falls slowly. One fast sample does not make a broker fast."""
        return max(self.latest_s, sum(self._values_s) / len(self._values_s))


class _SlowSecond(NamedTuple):
    tick: int
    cause: SlowCause


class PeerHistory:
    """What this broker has observed of one incarnation of a peer. `now` is in monotonic seconds."""

    def __init__(self, broker_id: int, incarnation: str) -> None:
        self.broker_id = broker_id
        self.incarnation = incarnation
        self.vitals = Vitals()
        """The content of the last response."""
        self.volume = Recent()
        self.round_trip = Recent()
        """In a tick without a response, this gets the age of the oldest unanswered probe."""
        self._tick = 0
        # The tick that has found the last response to a probe.
        self._responded_tick = 0
        # The last tick with progress on a connection that this broker has opened, and on one that the peer has opened.
        # None before the first progress.
        self._outgoing_tick: int | None = None
        self._incoming_tick: int | None = None
        # When the oldest unanswered probe was sent.
        self._waiting_since: float | None = None
        # The round trip of a response that has arrived since the last tick.
        self._new_round_trip_s: float | None = None
        self._slow_seconds: deque[_SlowSecond] = deque(maxlen=_SLOW_SECONDS)

    def note_sent(self, now: float) -> None:
        """Record that a probe was sent to the peer."""
        if self._waiting_since is None:
            self._waiting_since = now

    def note_response(self, vitals: Vitals, now: float) -> None:
        """Record the peer's response."""
        assert self._waiting_since is not None
        self.vitals = vitals
        self._new_round_trip_s = now - self._waiting_since
        self._waiting_since = None
        self.note_outgoing_progress()

    def note_outgoing_progress(self) -> None:
        """Record that the peer has responded to a request. Like a probe's response, this counts for the next tick."""
        self._outgoing_tick = self._tick + 1

    def note_incoming_progress(self) -> None:
        """Record that the peer has sent a request, which shows that its own connections work."""
        self._incoming_tick = self._tick

    def advance(self, now: float) -> None:
        """Begin the next tick."""
        self._tick += 1
        self.volume.add(self.vitals.volume_s)
        if self._new_round_trip_s is not None:
            self.round_trip.add(self._new_round_trip_s)
            self._responded_tick = self._tick
            self._new_round_trip_s = None
        elif self._waiting_since is not None:
            self.round_trip.add(now - self._waiting_since)

    def add_slow_seconds(self, cause: SlowCause) -> None:
        """Count the new response as slow."""
        seconds = min(max(math.ceil(self.round_trip.latest_s), 1), _MAX_SECONDS_PER_RESPONSE)
        self._slow_seconds.extend([_SlowSecond(self._tick, cause)] * seconds)

    @property
    def has_new_response(self) -> bool:
        """Whether a response has arrived between the last two ticks."""
        return self._responded_tick == self._tick

    @property
    def delay_s(self) -> float:
        """The round trip plus the volume time."""
        return self.round_trip.latest_s + self.volume.latest_s

    @property
    def slow_part(self) -> SlowCause | None:
        """What makes the peer slow now, without regard to other brokers. A slow volume can block the event loop too."""
        if self.volume.latest_s > SLOW_S:
            return SlowCause.VOLUME
        if self.round_trip.latest_s <= SLOW_S or not self.has_new_response:
            return None
        is_loop_delayed = self.vitals.loop_delay_s >= _LOOP_SHARE * self.round_trip.latest_s
        return SlowCause.EVENT_LOOP if is_loop_delayed else SlowCause.NETWORK

    @property
    def is_never_reached(self) -> bool:
        """See `SlowPeer.is_never_reached`."""
        stalled = self._stalled_directions()
        return bool(stalled) and all(last_tick is None for last_tick in stalled)

    def _stalled_directions(self) -> list[int | None]:
        """Return the tick of the last progress for each direction that has had none for too long."""
        last_ticks = (self._outgoing_tick, self._incoming_tick)
        return [tick for tick in last_ticks if self._tick - (tick or 0) >= _UNREACHABLE_TICKS]

    @property
    def verdict(self) -> SlowCause | None:
        """The cause with which the peer must be reported, or None."""
        if self._stalled_directions():
            return SlowCause.UNREACHABLE
        if len(self._slow_seconds) < _SLOW_SECONDS:
            return None
        oldest, newest = self._slow_seconds[0], self._slow_seconds[-1]
        if newest.tick - oldest.tick >= _WINDOW_TICKS or self._tick - newest.tick >= _QUIET_TICKS:
            return None
        causes = Counter(second.cause for second in self._slow_seconds)
        return max(causes, key=causes.__getitem__)


def judge(peers: Sequence[PeerHistory], own: Vitals, now: float) -> None:
    """Advance all histories by one tick, and add the slow seconds. `own` describes this broker."""
    for peer in peers:
        peer.advance(now)
    for peer in peers:
        cause = peer.slow_part
        if cause is None or not peer.has_new_response:
            continue
        others = [other for other in peers if other is not peer]
        if _exceeds_norm(peer, cause, others, own) and not _is_overloaded(peer, cause, others, own):
            peer.add_slow_seconds(cause)


def _exceeds_norm(peer: PeerHistory, cause: SlowCause, others: Sequence[PeerHistory], own: Vitals) -> bool:
    if cause is SlowCause.VOLUME:
        norm_s = max(own.volume_s, _median([other.volume.level_s for other in others]))
        return peer.volume.latest_s > _NORM_FACTOR * norm_s
    norm_s = max(own.loop_delay_s, _median([other.round_trip.level_s for other in others]))
    return peer.round_trip.latest_s > _NORM_FACTOR * norm_s


def _median(values: list[float]) -> float:
    """Return the median, which is the higher of two middle values, or 0 without values."""
    return sorted(values)[len(values) // 2] if values else 0.0


def _is_overloaded(peer: PeerHistory, cause: SlowCause, others: Sequence[PeerHistory], own: Vitals) -> bool:
    amount = _amount(peer.vitals.work, cause)
    if amount < _amount(_LIGHT_WORK, cause):
        return False
    if amount >= _amount(_HEAVY_WORK, cause):
        return True
    fast_brokers = [own, *(other.vitals for other in others if other.delay_s <= SLOW_S)]
    return all(amount > _MORE_WORK_FACTOR * _amount(vitals.work, cause) for vitals in fast_brokers)


def _amount(work: Work, cause: SlowCause) -> float:
    """Return the use of the resource that is slow."""
    if cause is SlowCause.VOLUME:
        return work.volume_bytes_per_s
    return work.cores if cause is SlowCause.EVENT_LOOP else work.network_bytes_per_s
