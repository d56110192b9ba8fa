"""The task that measures this broker and probes its peers once a second, and publishes the results."""

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from strandline_broker.net.metrics import Durations
from strandline_broker.replica.write_waits import SLOW_WRITE_S
from strandline_broker.server.slowness.acknowledgements import (
    WINDOW_S,
    AcknowledgementReport,
    WriteCounter,
    is_slow_window,
)
from strandline_broker.server.slowness.headroom_meter import HeadroomMeter
from strandline_broker.server.slowness.peers import PeerHistory, Recent, judge
from strandline_broker.server.slowness.probes import Prober, decode_sender, encode_response
from strandline_broker.server.slowness.roles import SlowRoles
from strandline_broker.server.slowness.vitals import RECENT_TICKS, SLOW_S, Vitals, VolumeTimer, WorkMeter
from strandline_cluster.model import BrokerPhase
from strandline_cluster.model.slow_peers import SlowPeer
from strandline_cluster.views.lazy_partitions import may_list

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.log.disk.flusher import Flusher
    from strandline_broker.net.peers import PeerConnection
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.loop_time import LoopTime
    from strandline_broker.server.loop_delay import LoopDelay
    from strandline_cluster.views.view import ClusterView
    from strandline_protocol.apis import RequestHeader

logger = logging.getLogger(__name__)

TICK_S: Final = 1.0
_DOUBTFUL_SYNC_S: Final = SLOW_S / 4
"""A longer sync starts trial writes. A trial makes about three requests to the volume, and a sync may make only one."""
_PEER_SCAN_INTERVAL_S: Final = 3.0
"""Finding the peers visits every PartitionSet, so it is repeated at most this often, and only after a change."""


class SlownessWatch:
    """Watches one broker and its peers.

    `may_time_volume` returns whether producers wait for the volume, and the volume is writable. `connect` connects to a
    broker by id. `announce` publishes the slow peers in the Lease, without waiting.

    `take_responding_ids` and `take_fetching_ids` return the leaders and the followers that were active since the last call.
    """

    def __init__(
        self,
        own_id: int,
        *,
        view: ClusterView,
        manager: ReplicaManager,
        clock: Clock,
        flusher: Flusher,
        loop_delay: LoopDelay,
        loop_time: Callable[[], LoopTime],
        meter: WorkMeter,
        timer: VolumeTimer,
        may_time_volume: Callable[[], bool],
        connect: Callable[[int], Awaitable[PeerConnection]],
        take_responding_ids: Callable[[], set[int]],
        take_fetching_ids: Callable[[], set[int]],
        announce: Callable[[tuple[SlowPeer, ...]], None],
    ) -> None:
        self._own_id = own_id
        self._view = view
        self._manager = manager
        self._flusher = flusher
        self._loop_delay = loop_delay
        self._meter = meter
        self._timer = timer
        self._may_time_volume = may_time_volume
        self._connect = connect
        self._take_responding_ids = take_responding_ids
        self._take_fetching_ids = take_fetching_ids
        self._announce = announce
        self._loop = asyncio.get_running_loop()
        self.sync_durations = Durations()
        flusher.on_duration = self.sync_durations.add
        self.headroom = HeadroomMeter(loop_time, self.sync_durations)
        self._own_volume = Recent()
        self._loop_delays_s = deque([0.0], maxlen=RECENT_TICKS)
        self._next_tick_at = float("inf")

        self._roles = SlowRoles(own_id, view, manager, clock)
        self._probers: dict[int, Prober] = {}
        self.slow_peers: tuple[SlowPeer, ...] = ()
        # The brokers that share a partition with this one, and the view's version and the time of that result.
        self._sharing_ids: list[int] = []
        self._scanned_version = -1
        self._scanned_at = float("-inf")

        self._writes = WriteCounter(own_id, manager.write_waits)
        self._report = AcknowledgementReport(own_id, manager.problems)
        # The sum of the long loop delays in the current window.
        self._blocked_s = 0.0

    def peer_delays_s(self) -> dict[str, float]:
        """Return the delay of each peer by its id, for metrics."""
        return {str(broker_id): prober.history.delay_s for broker_id, prober in self._probers.items()}

    def handle_probe(self, header: RequestHeader, frame: memoryview, clocks: bytes) -> bytes:
        """Return the response to another broker's probe, which ends with `clocks`. Raises DecodeError."""
        prober = self._probers.get(decode_sender(frame[header.body_offset :]))
        if prober is not None:
            prober.history.note_incoming_progress()
        return encode_response(header.correlation_id, self._vitals(self._loop.time()), clocks)

    async def run(self) -> None:
        """Measure and probe until cancelled."""
        try:
            async with asyncio.TaskGroup() as probes:
                while True:
                    self._next_tick_at = self._loop.time() + TICK_S
                    await asyncio.sleep(TICK_S)
                    self._tick(probes, self._loop.time())
        finally:
            for prober in self._probers.values():
                prober.close()

    async def report_acknowledgements(self) -> None:
        """Examine one window of writes after another, until cancelled."""
        while True:
            incarnations = self._peer_incarnations()
            self._blocked_s = 0.0
            await asyncio.sleep(WINDOW_S)
            writes = self._writes.take(partition for _, partition in self._manager.table.led())
            # Writes are expected to wait when a peer starts or stops. A fast window still helps to end the problem.
            if incarnations != self._peer_incarnations() and is_slow_window(writes, self._blocked_s):
                continue
            peer_causes = {
                broker_id: prober.history.verdict or prober.history.slow_part
                for broker_id, prober in self._probers.items()
            }
            self._report.add_window(writes, self._blocked_s, self._vitals(self._loop.time()), peer_causes)

    def _peer_incarnations(self) -> list[str]:
        leases = self._view.leases
        return [leases[broker_id].incarnation for broker_id in self._sharing_ids if broker_id in leases]

    def _tick(self, probes: asyncio.TaskGroup, now: float) -> None:
        self._measure(now)
        self._note_replication()
        self._find_sharing_brokers(now)
        self._update_probers()
        histories = [prober.history for prober in self._probers.values()]
        if histories:
            judge(histories, self._vitals(now)._replace(volume_s=self._own_volume.level_s), now)
        self._publish(histories)
        self._roles.tick(self.slow_peers)
        for prober in self._probers.values():
            prober.tick(probes, now)

    def _vitals(self, now: float) -> Vitals:
        # After a pause, the loop may read a probe before it runs the overdue timers.
        overdue_s = max(now - self._next_tick_at, self._loop_delay.longest_s(now))
        return Vitals(self._timer.volume_s, max(overdue_s, *self._loop_delays_s), self._meter.work(now))

    def _measure(self, now: float) -> None:
        delay_s = max(now - self._next_tick_at, self._loop_delay.take_longest_s())
        self._loop_delays_s.append(delay_s)
        if delay_s > SLOW_WRITE_S:
            self._blocked_s += delay_s
        self._meter.tick(now)
        self.headroom.tick()
        has_slow_sync = self._flusher.take_longest_sync_s() > _DOUBTFUL_SYNC_S
        has_slow_peer = any(prober.history.vitals.volume_s > SLOW_S for prober in self._probers.values())
        if self._may_time_volume():
            self._timer.tick(is_in_doubt=has_slow_sync or has_slow_peer)
        self._own_volume.add(self._timer.volume_s)

    def _note_replication(self) -> None:
        for broker_id in self._take_responding_ids() & self._probers.keys():
            self._probers[broker_id].history.note_outgoing_progress()
        for broker_id in self._take_fetching_ids() & self._probers.keys():
            self._probers[broker_id].history.note_incoming_progress()

    def _find_sharing_brokers(self, now: float) -> None:
        if self._scanned_version == self._view.version or now < self._scanned_at + _PEER_SCAN_INTERVAL_S:
            return
        self._scanned_version, self._scanned_at = self._view.version, now
        sharing_ids: set[int] = set()
        for slice_ in self._view.partition_sets():
            if not may_list(slice_, self._own_id):
                continue
            for state, _ in slice_.groups:
                if self._own_id in state.replicas:
                    sharing_ids.update(state.replicas)
        self._sharing_ids = sorted(sharing_ids - {self._own_id})

    def _running_peers(self) -> dict[int, str]:
        """Return the incarnation of each peer. A broker that hands over or is dead already loses its roles."""
        if not self._sharing_ids:
            return {}
        stale_ids = self._view.stale_brokers()
        incarnations = {}
        for broker_id in self._sharing_ids:
            lease = self._view.leases.get(broker_id)
            if lease is None or broker_id in stale_ids:
                continue
            if lease.held and lease.state is BrokerPhase.RUNNING and lease.writable:
                incarnations[broker_id] = lease.incarnation
        return incarnations

    def _update_probers(self) -> None:
        incarnations = self._running_peers()
        for broker_id, prober in list(self._probers.items()):
            if incarnations.get(broker_id) != prober.history.incarnation:
                self._probers.pop(broker_id).close()
        for broker_id, incarnation in incarnations.items():
            if broker_id not in self._probers:
                history = PeerHistory(broker_id, incarnation)
                self._probers[broker_id] = Prober(self._own_id, history, self._connect)

    def _publish(self, histories: list[PeerHistory]) -> None:
        slow_peers = tuple(
            SlowPeer(history.broker_id, history.incarnation, history.verdict, history.is_never_reached)
            for history in histories
            if history.verdict is not None
        )
        if slow_peers != self.slow_peers:
            self.slow_peers = slow_peers
            names = ", ".join(f"broker {peer.broker_id} ({peer.cause})" for peer in slow_peers)
            logger.info("slow peers: %s", names or "none")
            self._announce(slow_peers)
