"""The task that reads other brokers' clocks, sets this broker's `AgreedClock`, and reports `ClockSkew`.

The clocks are at the end of the response to a probe. This task sends its own probes, because those of `server.slowness`
begin only after the start, and reach only brokers that share a partition. Leases cannot replace the probes, because a stale
Lease looks like a slow clock. A slow clock only delays deletions, so a broker that stays alone does fall back to a Lease.
"""

import asyncio
import logging
import struct
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.problems import Kind, Problems
from strandline_broker.seams.clock import MAX_DEVIATION_MS, AgreedClock
from strandline_broker.server.clocks.agreement import (
    MAX_CLOCKS,
    AgreedTime,
    Reading,
    continued_time,
    majority_lead_ms,
)
from strandline_broker.server.slowness.probes import CLOCKS_OFFSET
from strandline_cluster.reports.clock_skew import (
    MAX_SKEW_MS,
    REPORT_AFTER_S,
    describe_skew,
    newest_renewal_ms,
)
from strandline_protocol.apis import PROBE_KEY
from strandline_protocol.primitives import INT32, INT64

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_TICK_S: Final = 1.0
_PROBE_INTERVAL_S: Final = 5.0
"""The time between two probes of a broker. Without a majority, every tick sends one."""
_PROBE_TIMEOUT_S: Final = 10.0
_MAX_ROUND_TRIP_S: Final = 0.75 * MAX_DEVIATION_MS / 1000
"""A later response is ignored, because its delay would look like a slow clock."""
_MAX_READING_AGE_S: Final = 12.0
_REPORT_ALONE_AFTER_S: Final = 600.0
"""How long a starting broker may wait for a second clock before it reports that and uses a fallback."""
_REQUEST: Final = INT32.pack(-1)
"""The probe names no sender, so that it has no effect on the detection of slow brokers."""
_CLOCKS: Final = struct.Struct(">qq")
"""The machine's time and the earliest agreed time. The latest agreed time follows only if it differs."""
_NOT_AGREED: Final = -1


@dataclass(slots=True)
class _Peer:
    """One incarnation of another broker whose clock this broker reads."""

    broker_id: int
    incarnation: str
    reading: Reading | None = None
    connection: PeerConnection | None = None
    probe: asyncio.Task[None] | None = None
    probed_at: float = float("-inf")

    def disconnect(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.connection = None

    def close(self) -> None:
        if self.probe is not None:
            self.probe.cancel()
        self.disconnect()


class ClockWatch:
    """Sets one broker's clock. `connect` connects to a broker by id, and is None without an inter-broker listener."""

    def __init__(
        self,
        own_id: int,
        clock: AgreedClock,
        *,
        view: ClusterView,
        problems: Problems,
        connect: Callable[[int], Awaitable[PeerConnection]] | None,
    ) -> None:
        self._own_id = own_id
        self._clock = clock
        self._view = view
        self._problems = problems
        self._connect = connect
        self._peers: dict[int, _Peer] = {}
        self._has_majority = False
        # The last time that a majority has confirmed, to this broker or to another one.
        self._agreed: AgreedTime | None = None
        # Since when the machine's clock has awaited a majority without being contradicted by another clock.
        self._uncontradicted_since: float | None = None
        # The machine's clock at the last vote.
        self._own_lead_ms = clock.machine_lead_ms()
        # Since when the broker has had neither an agreed time nor a second clock.
        self._alone_since: float | None = None
        # The machine's clock when this broker last was the only voter.
        self._trusted_lead_ms: int | None = None
        # Replaces the second clock after a long wait, so that the volume does not fill.
        self._fallback_lead_ms: int | None = None
        self._skewed_since: float | None = None
        self._logged_cause = ""

    def encode_clocks(self) -> bytes:
        """Return the end of the response to a probe."""
        machine_ms, monotonic_ms = self._clock.machine.now_ms(), self._clock.monotonic_ms()
        if self._agreed is None:
            return _CLOCKS.pack(machine_ms, _NOT_AGREED)
        clocks = _CLOCKS.pack(machine_ms, self._agreed.earliest_lead_ms + monotonic_ms)
        if self._agreed.has_diverged:
            clocks += INT64.pack(self._agreed.latest_lead_ms + monotonic_ms)
        return clocks

    def is_jump_undecided(self) -> bool:
        """Return whether the machine's clock has jumped, and a majority has neither followed nor outvoted it yet."""
        is_skewed = abs(self._clock.machine.now_ms() - self._clock.now_ms()) > MAX_SKEW_MS
        return is_skewed and (self._has_jumped() or not self._has_majority)

    async def run(self) -> None:
        """Compare the clocks until cancelled."""
        try:
            async with asyncio.TaskGroup() as probes:
                while True:
                    self._update_peers()
                    self._vote()
                    self._report_skew()
                    self._report_long_wait()
                    self._send_probes(probes)
                    await self._wait_for_tick()
        finally:
            for peer in self._peers.values():
                peer.close()

    async def _wait_for_tick(self) -> None:
        """Wait for a second. Without a majority, a broker that starts ends the wait."""
        if self._has_majority:
            await asyncio.sleep(_TICK_S)
            return
        chosen = self._choose_peers()
        with suppress(TimeoutError):
            await self._view.wait_until(lambda _: self._choose_peers() != chosen, _TICK_S)

    def _other_voters(self) -> set[int]:
        """Return the other voters. Stopped brokers count, or the first broker to start would trust its own clock."""
        if self._connect is None:
            return set()
        cluster, leases = self._view.cluster, self._view.leases
        voter_ids = set(leases if cluster is None else range(cluster.replicas))
        voter_ids.update(broker_id for broker_id, lease in leases.items() if lease.held)
        return voter_ids - {self._own_id}

    def _choose_peers(self) -> dict[int, str]:
        """Return the incarnations of the voters to probe. These have the next higher ids, which spreads the probes."""
        leases, stale_ids = self._view.leases, self._view.stale_brokers()
        held_ids = [broker_id for broker_id in self._other_voters() & leases.keys() if leases[broker_id].held]
        held_ids.sort(key=lambda broker_id: (broker_id in stale_ids, broker_id < self._own_id, broker_id))
        return {broker_id: leases[broker_id].incarnation for broker_id in held_ids[: MAX_CLOCKS - 1]}

    def _update_peers(self) -> None:
        incarnations = self._choose_peers()
        for broker_id, peer in list(self._peers.items()):
            if incarnations.get(broker_id) != peer.incarnation:
                self._peers.pop(broker_id).close()
        for broker_id, incarnation in incarnations.items():
            if broker_id not in self._peers:
                self._peers[broker_id] = _Peer(broker_id, incarnation)

    def _send_probes(self, probes: asyncio.TaskGroup) -> None:
        now = self._clock.monotonic()
        for peer in self._peers.values():
            is_due = not self._has_majority or now >= peer.probed_at + _PROBE_INTERVAL_S
            if is_due and (peer.probe is None or peer.probe.done()):
                peer.probed_at = now
                peer.probe = probes.create_task(self._probe(peer))

    async def _probe(self, peer: _Peer) -> None:
        assert self._connect is not None, "a broker without an inter-broker listener has no peers"
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT_S):
                if peer.connection is None:
                    peer.connection = await self._connect(peer.broker_id)
                sent_at = self._clock.monotonic()
                body = await peer.connection.request(PROBE_KEY, 0, _REQUEST)
        except (PeerError, TimeoutError) as error:
            logger.debug("cannot read the clock of broker %d: %r", peer.broker_id, error)
            peer.disconnect()
            return
        is_complete = len(body) >= CLOCKS_OFFSET + _CLOCKS.size
        if is_complete and self._clock.monotonic() - sent_at <= _MAX_ROUND_TRIP_S:
            peer.reading = self._decode_reading(body)
        self._vote()

    def _decode_reading(self, body: memoryview) -> Reading:
        machine_ms, earliest_ms = _CLOCKS.unpack_from(body, CLOCKS_OFFSET)
        rest = body[CLOCKS_OFFSET + _CLOCKS.size :]
        latest_ms = INT64.unpack_from(rest)[0] if len(rest) >= INT64.size else earliest_ms
        monotonic_ms = self._clock.monotonic_ms()
        agreed = None
        if earliest_ms != _NOT_AGREED:
            agreed = AgreedTime(earliest_ms - monotonic_ms, latest_ms - monotonic_ms)
        return Reading(machine_ms - monotonic_ms, agreed, self._clock.monotonic())

    def _live_readings(self) -> dict[int, Reading]:
        oldest_at = self._clock.monotonic() - _MAX_READING_AGE_S
        return {
            broker_id: peer.reading
            for broker_id, peer in self._peers.items()
            if peer.reading is not None and peer.reading.received_at >= oldest_at
        }

    def _has_jumped(self) -> bool:
        return abs(self._clock.machine_lead_ms() - self._own_lead_ms) > MAX_DEVIATION_MS

    def _vote(self) -> None:
        """Set the clock from the live readings."""
        if self._has_jumped():
            # The other clocks may have jumped too, as when a laptop wakes up.
            for peer in self._peers.values():
                peer.reading = None
            self._uncontradicted_since = self._clock.monotonic()
        self._own_lead_ms = self._clock.machine_lead_ms()
        voter_count = len(self._other_voters()) + 1
        if voter_count == 1:
            self._has_majority, self._agreed = True, None
            self._trusted_lead_ms = self._own_lead_ms
            self._update_fallback(is_alone=False)
            self._clock.trust_machine()
            return

        readings = self._live_readings().values()
        other_leads_ms = [reading.machine_lead_ms for reading in readings]
        majority_ms = majority_lead_ms([self._own_lead_ms, *other_leads_ms], voter_count)
        self._has_majority = majority_ms is not None
        if majority_ms is not None:
            self._agreed = AgreedTime(majority_ms, majority_ms)
        else:
            self._agreed = continued_time(self._agreed, readings)

        if self._has_majority or self._contradicting_readings():
            self._uncontradicted_since = None
        elif readings and self._uncontradicted_since is None:
            self._uncontradicted_since = self._clock.monotonic()
        self._update_fallback(is_alone=self._agreed is None and not readings)
        self._set_clock(other_leads_ms)

    def _set_clock(self, other_leads_ms: list[int]) -> None:
        agreed, fallback_ms = self._agreed, self._fallback_lead_ms
        if agreed is None:
            self._clock.mark_unconfirmed(other_leads_ms if fallback_ms is None else [fallback_ms])
        elif self._may_have_slept(agreed):
            self._clock.agree_on_range(agreed.earliest_lead_ms, self._own_lead_ms)
        elif agreed.has_diverged:
            self._clock.agree_on_range(agreed.earliest_lead_ms, agreed.latest_lead_ms)
        else:
            self._clock.agree(agreed.latest_lead_ms)

    def _contradicting_readings(self) -> dict[int, Reading]:
        """Return the live readings that disagree with the machine's clock, by broker id."""
        return {
            broker_id: reading
            for broker_id, reading in self._live_readings().items()
            if abs(reading.machine_lead_ms - self._own_lead_ms) > MAX_SKEW_MS
        }

    def _may_have_slept(self, agreed: AgreedTime) -> bool:
        """Return whether the machine's clock is ahead, and the other brokers have had time to contradict it.

        The monotonic clock stops while a machine sleeps, so a correct wall clock then seems to jump ahead.
        """
        since = self._uncontradicted_since
        has_waited = since is not None and self._clock.monotonic() >= since + REPORT_AFTER_S
        return has_waited and self._own_lead_ms > agreed.latest_lead_ms + MAX_SKEW_MS

    def _update_fallback(self, *, is_alone: bool) -> None:
        if not is_alone:
            self._alone_since = self._fallback_lead_ms = None
        elif self._alone_since is None:
            self._alone_since = self._clock.monotonic()
        elif self._fallback_lead_ms is None and self._has_waited_long():
            self._fallback_lead_ms = self._last_known_lead_ms()

    def _has_waited_long(self) -> bool:
        since = self._alone_since
        return since is not None and self._clock.monotonic() >= since + _REPORT_ALONE_AFTER_S

    def _last_known_lead_ms(self) -> int | None:
        """Return a clock that continues from the other brokers' last renewal, or else from before a scale-up."""
        leases = [lease for broker_id, lease in self._view.leases.items() if broker_id != self._own_id]
        renewed_ms = newest_renewal_ms(leases)
        return renewed_ms - self._clock.monotonic_ms() if renewed_ms else self._trusted_lead_ms

    def _report_skew(self) -> None:
        now = self._clock.monotonic()
        cause = self._describe_skew()
        if cause is None:
            self._skewed_since, self._logged_cause = None, ""
            self._problems.clear(Kind.CLOCK_SKEW)
        elif self._skewed_since is None:
            self._skewed_since = now
        elif now >= self._skewed_since + REPORT_AFTER_S:
            self._problems.report(Kind.CLOCK_SKEW, cause)
            if cause != self._logged_cause:
                self._logged_cause = cause
                logger.warning("%s", cause)

    def _report_long_wait(self) -> None:
        if not self._has_waited_long():
            self._problems.clear(Kind.CLOCK_SKEW, key="alone")
            return
        effect = "deletion by age may be late"
        if self._fallback_lead_ms is None:
            effect = "compaction and deletion by age wait"
        cause = f"no other broker has confirmed the broker's clock, so {effect}"
        next_step = "start the other brokers, or repair the network between them"
        self._problems.report(Kind.CLOCK_SKEW, cause, key="alone", next_step=next_step)

    def _describe_skew(self) -> str | None:
        """Return how the machine's clock disagrees, or None if it does not."""
        agreed = self._agreed
        if agreed is None:
            return self._describe_tie("deletion by age follows the earlier clock")
        skew_ms = self._own_lead_ms - agreed.latest_lead_ms
        if self._may_have_slept(agreed):
            return (
                f"the broker's clock is {describe_skew(skew_ms)} the last agreed time, and its machine may have "
                "slept, so deletion by age is that much late until most brokers respond"
            )
        if agreed.has_diverged:
            return self._describe_tie("deletion by age follows the earlier clock") or (
                "the brokers' clocks have diverged, and no majority decides between them, so deletion by age "
                "follows the earlier clock"
            )
        if abs(skew_ms) > MAX_SKEW_MS:
            return f"the broker's clock is {describe_skew(skew_ms)} the brokers' agreed time, which it uses instead"
        return None if self._has_majority else self._describe_tie("the last agreed time applies")

    def _describe_tie(self, effect: str) -> str | None:
        """Name a broker whose clock disagrees with the machine's clock, or return None if there is none."""
        readings = self._contradicting_readings()
        if not readings:
            return None
        broker_id = min(readings)
        skew_ms = self._own_lead_ms - readings[broker_id].machine_lead_ms
        return (
            f"the broker's clock is {describe_skew(skew_ms)} that of broker {broker_id}, and no majority "
            f"decides between them, so {effect}"
        )
