"""The two things that a broker does about slow brokers, apart from its ISR changes.

**A leader waits for a slow follower that should join the ISR.** A follower joins at the high watermark, which a slow one
never reaches while producers write. A rolling update would then wait forever, and a partition that needs its demoted
replica would not get it. The leader therefore stops the high watermark for such a follower, briefly and rarely. That is
always safe, because it only delays acknowledgements.

**A demoted leader steps down at once.** A broker normally saves a new cluster state before it acts on it, and a slow volume
would keep the producers waiting for that long.
"""

from typing import TYPE_CHECKING, Final

from strandline_broker.replica.isr_keeper import live_brokers
from strandline_cluster.model import ReplicaRef
from strandline_cluster.partitions.demotions import demoted_id
from strandline_cluster.partitions.transitions import Live, is_kept_out

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.replica.leadership import Leadership
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.model.slow_peers import SlowPeer
    from strandline_cluster.views.cache import ClusterCache

MAX_WAIT_S: Final = 5.0
"""The longest wait for a follower. The leader does not wait for one that lags by more than this."""
WAIT_INTERVAL_S: Final = 30.0
"""The least time between the beginnings of two waits of one partition."""


class SlowRoles:
    """Applies both rules to one broker."""

    def __init__(self, own_id: int, view: ClusterCache, manager: ReplicaManager, clock: Clock) -> None:
        self._clock = clock
        self._own_id = own_id
        self._view = view
        self._manager = manager
        self._resigned_version = -1
        # When each partition began its last wait, for `WAIT_INTERVAL_S`.
        self._waited_at: dict[Partition, float] = {}

    def tick(self, slow_peers: Iterable[SlowPeer]) -> None:
        """Call this once a second."""
        now = self._clock.monotonic()
        self._end_waits(now)
        slow_ids = {peer.broker_id for peer in slow_peers}
        demoted = demoted_id(self._view.state, self._view.leases)
        if demoted == self._own_id:
            self._resign()
        elif demoted is not None:
            slow_ids.add(demoted)
        if slow_ids:
            self._begin_waits(sorted(slow_ids), now)

    def _resign(self) -> None:
        if self._resigned_version != self._view.version:
            self._resigned_version = self._view.version
            self._manager.resign_deposed()

    def _begin_waits(self, slow_ids: list[int], now: float) -> None:
        live = live_brokers(self._view)
        for _, partition in self._manager.table.led():
            leadership = partition.leadership
            if leadership is None or partition in self._waited_at:
                continue
            for broker_id in slow_ids:
                if _should_wait(leadership, broker_id, partition.high_watermark, live, now):
                    leadership.wait_for(ReplicaRef(broker_id, live[broker_id].generation))
                    self._waited_at[partition] = now
                    break

    def _end_waits(self, now: float) -> None:
        for partition, began_at in list(self._waited_at.items()):
            if now - began_at >= MAX_WAIT_S:
                partition.stop_waiting_for_follower()
            if now - began_at >= WAIT_INTERVAL_S:
                del self._waited_at[partition]


def _should_wait(leadership: Leadership, broker_id: int, high_watermark: int, live: Live, now: float) -> bool:
    """Return whether only a small lag keeps a follower out of the ISR."""
    follower, broker = leadership.followers.get(broker_id), live.get(broker_id)
    if follower is None or broker is None or leadership.counts(broker_id):
        return False
    if follower.log_end >= high_watermark or now - follower.caught_up_at > MAX_WAIT_S:
        return False
    if (
        broker.draining
        or broker.generation != follower.generation
        or broker_id not in leadership.state.replicas
    ):
        return False
    return not is_kept_out(leadership.state, broker_id, live=live, min_isr=leadership.min_isr)
