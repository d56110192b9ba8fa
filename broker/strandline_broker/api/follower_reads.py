"""Decides which replica serves a consumer with a rack (KIP-392, docs/design/network.md#follower-reads).

A *redirect* is a row of a Fetch response that has no records, and names the replica to read from. A client stays with that
replica for minutes, even if it receives nothing there. Both sides therefore have a duty:

- Only a leader chooses a follower (`FollowerChoice`). It serves the consumer itself if its redirects have no effect.
- A follower only *sends consumers back* to the leader (`FollowerService`), as soon as the leader may have records for them
  that the follower cannot deliver. It also sends back a consumer that has come to the wrong rack.

A rack is *explicit* if the Fetch names it. Otherwise `api.rack_inference` may take it from the consumer's address.

Each class runs a timer only while it has such consumers, so other brokers pay nothing.

A leader chooses an ISR member in the consumer's rack that has the offset, is `running`, and is listed in Metadata. Its
pod must be 60 s old, so that clients resolve its name. A follower sends the consumer back in these cases:

- It is outside the ISR, or no longer has the replica, so the leader commits records without it.
- The leader's response is 2 s overdue and the follower's view is not current, so it would not learn that it has left the
  ISR. With a view that looks current, it waits 15 s, because an earlier redirect could name a dead leader.
- The read fails or the log awaits a repair, because only leaders report failing fetches.
- The offset is outside the log, because coordinators query only leaders for skipped records.
- It is outside the consumer's rack, and an ISR member is inside. That happens because librdkafka can move to the former
  leader when its follower becomes the leader.
- The broker is stopping. It keeps its connections open for 3 s, so that a consumer that is busy between two fetches also
  gets the redirect.

Further rules keep particular clients moving:

- A leader never redirects librdkafka before 2.6.1, whatever its rack. These versions send ListOffsets to their follower,
  stall, and can then skip records.
- The way back is a redirect, because kafka-python and kafkajs stay with a follower that returns errors. A consumer
  without a rack, or with another leader epoch, gets an error, which makes it refresh its metadata.
- No loop is fast or endless. A redirect to the leader waits up to 100 ms. After two redirects of a connection for the
  same existing record, the leader serves that partition itself for 10 s.
- A redirect out of the wrong rack only saves traffic, so the follower skips it if the Fetch has no leader epoch, an
  election is not applied yet, or the leader's response is 2 s overdue. This redirect does not wait, and brokers behind a
  load balancer can infer different racks. A follower therefore repeats it for a connection and partition only after five
  minutes or an election.
- The inter-broker listener is exempt, because a repair reads replicas outside the ISR and needs their errors.
- A leader recalls the consumers of a dead follower. 1 to 2.5 s after Metadata has dropped a broker, the leader closes the
  connections that it has redirected there, once they have no request in flight. Java then refreshes its metadata on
  another open connection, so the leaders use different delays.
"""

import asyncio
import logging
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from strandline_broker.api.rack_inference import ConsumedPartition, RackInference, stalls_at_followers
from strandline_broker.net.deadline import Deadline
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.model import NO_LEADER, BrokerLease, BrokerPhase
from strandline_cluster.settings.rack_subnets import NO_RACK
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline_broker.api.fetch_sessions import FetchTarget
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

_CHECK_INTERVAL_S: Final = 0.25

MAX_FRUITLESS_REDIRECTS: Final = 2
"""How often a consumer is redirected for the same record. One return is normal, because a follower shows records later."""
REDIRECT_PAUSE_S: Final = 10.0
"""How long the leader then serves the consumer itself."""
_MAX_REMEMBERED_REDIRECTS: Final = 50_000
CLOSE_AFTER_FENCED_S: Final = 1.0
"""The time in which the other brokers also drop a fenced broker from Metadata. The client may query any of them."""
CLOSE_STAGGER_S: Final = 0.5
"""Leaders close their connections this far apart, in four groups. Java requests metadata on a connection that is still
open, so it would query the dead broker if it lost all other connections at once."""

OVERDUE_S: Final = 2.0
"""How late the leader's response may be, on a follower that would not learn of its removal from the ISR."""
OVERDUE_WITH_STORE_S: Final = 15.0
"""The same on a follower whose view is current. This outlasts a failover, so that no consumer is sent to a dead leader."""
STOP_NOTICE_S: Final = 3.0
"""How long a stopping follower sends consumers back before it closes their connections. A consumer that is busy for
longer misses the redirect, and may wait for its connection timeout at the address of the former pod."""
WRONG_RACK_PAUSE_S: Final = 300.0
"""How long a follower serves a consumer from another rack after it has sent it back. The pause ends because a
redirect can be lost, for example if the response is throttled or the fetch waits for the disk."""

_ERRORS_OF_ONE_REPLICA: Final = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.OFFSET_OUT_OF_RANGE,
)


@dataclass(slots=True)
class _Redirects:
    """The latest redirects of one connection for one partition."""

    offset: int = -1
    count: int = 0
    """The number of redirects at `offset` while the leader had a record there."""
    paused_until: float = 0.0
    """The loop time before which the leader serves the consumer itself."""


@dataclass(frozen=True, slots=True)
class _WrongRackPause:
    """The time in which a follower does not send a consumer from another rack back again."""

    leader_epoch: int
    """The pause applies only in this epoch, because each election can bring the consumer back."""
    until: float
    """The loop time at which the pause ends."""


class FollowerChoice:
    """The leader's side: chooses followers, and recalls the consumers of a follower that has died."""

    def __init__(self, broker_id: int, view: ClusterView, loop: asyncio.AbstractEventLoop) -> None:
        self._broker_id = broker_id
        self._inference = RackInference()
        self._close_after_s = CLOSE_AFTER_FENCED_S + CLOSE_STAGGER_S * (broker_id % 4)
        self._view = view
        self._loop = loop
        # The oldest entry is first.
        self._redirects: OrderedDict[ConsumedPartition, _Redirects] = OrderedDict()
        # The brokers to which each open connection has been redirected.
        self._sent_to: dict[Connection, set[int]] = {}
        self._fenced_since: dict[int, float] = {}
        self._next_check = Deadline(loop, self._recall_from_fenced)
        self._has_reported_ignored_rack = False

    def choose_rack(self, connection: Connection, explicit_rack: str, version: int) -> str | None:
        """Register a fetch. Return the rack in which to look for followers, or None if this broker is the best choice."""
        rack = explicit_rack or self._inference.infer_rack(connection, version, self._loop.time())
        own_lease = self._view.leases.get(self._broker_id)
        is_nearest = own_lease is not None and own_lease.rack == rack
        if rack is None or rack == NO_RACK or is_nearest:
            return None
        software = connection.client_software
        if software is not None and stalls_at_followers(*software):
            self._report_ignored_rack(connection, software)
            return None
        return rack

    def expects_redirect(
        self, connection: Connection, explicit_rack: str, version: int, target: FetchTarget
    ) -> bool:
        """Return whether a follower may send a consumer back with a redirect instead of an error."""
        if explicit_rack:
            return explicit_rack != NO_RACK
        # A consumer without a leader epoch may take this broker for the leader, and ignore redirects forever.
        return target.current_leader_epoch >= 0 and self._inference.applies_to(connection, version)

    def redirect(
        self, connection: Connection, partition: Partition, rack: str, offset: int, *, is_inferred: bool
    ) -> int:
        """Choose and remember the follower that serves a consumer. Return its id, or -1 if the leader serves."""
        follower_id = self._nearest_follower(partition, rack, offset)
        if follower_id < 0:
            return -1
        consumed = ConsumedPartition(connection.id, partition.topic_id, partition.index)
        if is_inferred and not self._inference.admit_redirect(consumed, self._loop.time()):
            return -1
        if not self._admit_redirect(consumed, partition, offset):
            return -1
        if not self._sent_to:
            self._fenced_since.clear()
            self._next_check.set(self._loop.time() + _CHECK_INTERVAL_S)
        self._sent_to.setdefault(connection, set()).add(follower_id)
        return follower_id

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self._sent_to.pop(connection, None)
        self._inference.forget(connection)

    def _report_ignored_rack(self, connection: Connection, software: tuple[str, str]) -> None:
        """Log the first consumer whose rack is ignored, because its traffic between zones needs an explanation."""
        if self._has_reported_ignored_rack:
            return
        self._has_reported_ignored_rack = True
        logger.warning(
            "client %r (%s %s) reads from leaders despite its client.rack, because librdkafka before 2.6.1 can skip "
            "records at a follower; upgrade it and all similar clients, which are not logged",
            connection.client_id,
            *software,
        )

    def _nearest_follower(self, partition: Partition, rack: str, offset: int) -> int:
        """Return an in-sync follower in the consumer's rack that has `offset`, or -1 to use the leader.

        Like Kafka's `RackAwareReplicaSelector`, this prefers the follower with the highest log end offset.
        """
        leadership, tier = partition.leadership, partition.tier
        if leadership is None or offset < partition.log_start_offset:
            return -1
        if tier is not None and offset < tier.tiered_through:
            return -1  # a follower may have deleted its copy of tiered records
        leases = self._view.leases
        best_id, best_log_end = -1, -1
        for broker_id, generation in leadership.state.isr:
            lease, follower = leases.get(broker_id), leadership.followers.get(broker_id)
            if lease is None or lease.rack != rack:
                continue
            if follower is None or follower.generation != generation:
                continue  # the leader does not know the progress of this ISR member's log
            has_offset = follower.log_start <= offset <= follower.log_end
            if has_offset and follower.log_end > best_log_end and self._accepts_consumers(lease):
                best_id, best_log_end = broker_id, follower.log_end
        return best_id

    def _accepts_consumers(self, lease: BrokerLease) -> bool:
        """Return whether clients can reach a broker, and the broker is not about to stop."""
        if not lease.held or lease.state != BrokerPhase.RUNNING:
            return False
        if lease.has_recent_address:
            return False  # the client may still resolve its name to the previous pod
        return lease.broker_id not in self._view.fenced_brokers()  # Metadata omits those

    def _admit_redirect(self, consumed: ConsumedPartition, partition: Partition, offset: int) -> bool:
        """Count a redirect. Return False instead if the consumer keeps returning without the record at `offset`.

        The leader does not know every reason for which a follower sends consumers back, such as a damaged batch.
        """
        redirects = self._redirects.get(consumed)
        if redirects is None:
            if len(self._redirects) >= _MAX_REMEMBERED_REDIRECTS:
                self._redirects.popitem(last=False)
            redirects = self._redirects[consumed] = _Redirects()
        now = self._loop.time()
        if now < redirects.paused_until:
            return False
        if offset != redirects.offset:
            redirects.offset, redirects.count = offset, 0
        if redirects.count >= MAX_FRUITLESS_REDIRECTS:
            redirects.count, redirects.paused_until = 0, now + REDIRECT_PAUSE_S
            return False
        if offset < partition.high_watermark:
            redirects.count += 1
        return True

    def _recall_from_fenced(self) -> None:
        """Close the idle connections that were redirected to a fenced broker.

        A Java consumer waits 30 s for a broker whose machine has died. The loss of any connection makes the consumer
        refresh its metadata, which no longer lists that broker.
        """
        now = self._loop.time()
        if self._sent_to:
            self._next_check.set(now + _CHECK_INTERVAL_S)
        self._fenced_since = {
            broker_id: self._fenced_since.get(broker_id, now) for broker_id in self._view.fenced_brokers()
        }
        for broker_id, since in self._fenced_since.items():
            if now - since < self._close_after_s:
                continue
            for connection, follower_ids in list(self._sent_to.items()):
                if broker_id in follower_ids and connection.is_idle:
                    reason = f"the consumer was redirected to broker {broker_id}, which is unavailable"
                    connection.close(reason, CloseReason.IDLE)


class FollowerService:
    """The follower's side: decides when consumers must return to the leader. It does not apply to other brokers' reads."""

    def __init__(
        self,
        broker_id: int,
        replicas: PartitionTable,
        view: ClusterView,
        unresponsive_leaders: Callable[[float], Collection[int]],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """See `Fetchers.unresponsive_leaders` for that argument."""
        self._broker_id = broker_id
        self._replicas = replicas
        self._view = view
        self._unresponsive_leaders = unresponsive_leaders
        self._loop = loop
        # The open connections that have fetched a followed partition.
        self._consumers: set[Connection] = set()
        # The oldest entry is first.
        self._wrong_rack_pauses: OrderedDict[ConsumedPartition, _WrongRackPause] = OrderedDict()
        self._overdue_leader_ids: set[int] = set()
        self._stopping_since: float | None = None
        self._next_check = Deadline(loop, self._check_leaders)

    def admit(self, connection: Connection, partition: Partition, offset: int) -> None:
        """Register a consumer's fetch. Raises KafkaError(NOT_LEADER_OR_FOLLOWER) if the leader must serve it."""
        is_first = not self._consumers
        self._consumers.add(connection)
        if is_first:
            self._check_leaders()
        log = partition.log
        # The view has the ISR even while a full or hung disk keeps the replica manager from applying it.
        state = self._view.partition(partition.topic, partition.index)
        is_in_isr = state is not None and self._broker_id in state.isr_ids
        is_current = is_in_isr and partition.leader_id not in self._overdue_leader_ids
        is_intact = not log.failed and not log.awaits_repair
        # Only the leader may report an offset as out of range, because coordinators query it for skipped records.
        has_offset = log.start_offset <= offset <= log.end_offset
        if self._stopping_since is not None or not (is_current and is_intact and has_offset):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def send_back_from_wrong_rack(self, connection: Connection, partition: Partition, rack: str) -> int:
        """Remember that a consumer from another rack is sent back, and return the leader. Return -1 if it stays here.

        No leader chooses such a follower. However, librdkafka can move to the former leader when its own follower becomes
        the leader, and then stays there indefinitely.

        A pause follows each redirect. Behind a load balancer, the leader may infer another rack than this broker does, and
        return the consumer.
        """
        consumed = ConsumedPartition(connection.id, partition.topic_id, partition.index)
        pauses, now = self._wrong_rack_pauses, self._loop.time()
        pause = pauses.get(consumed)
        is_paused = pause is not None and pause.leader_epoch == partition.leader_epoch and now < pause.until
        if is_paused or not self._has_in_sync_replica(partition, rack):
            return -1
        if not self._is_leader_available(partition):
            return -1
        pauses[consumed] = _WrongRackPause(partition.leader_epoch, now + WRONG_RACK_PAUSE_S)
        pauses.move_to_end(consumed)
        if len(pauses) > _MAX_REMEMBERED_REDIRECTS:
            pauses.popitem(last=False)
        return partition.leader_id

    def _has_in_sync_replica(self, partition: Partition, rack: str) -> bool:
        state = self._view.partition(partition.topic, partition.index)
        if state is None:
            return False
        leases = self._view.leases
        return any(broker_id in leases and leases[broker_id].rack == rack for broker_id in state.isr_ids)

    def _is_leader_available(self, partition: Partition) -> bool:
        """Return whether the replica's leader responds, and is still the leader in the view."""
        state = self._view.partition(partition.topic, partition.index)
        if state is None or state.leader_epoch != partition.leader_epoch:
            return False
        return partition.leader_id not in self._unresponsive_leaders(OVERDUE_S)

    def leader_instead_of(self, code: ErrorCode, target: FetchTarget) -> int:
        """Return the leader to which a consumer is redirected in place of an error, or -1 if it must get the error.

        kafka-python and kafkajs stay with a follower that returns errors.
        """
        leader = self._replicas.current_leader(target.key, target.index)
        if leader is None or code not in _ERRORS_OF_ONE_REPLICA:
            return -1
        leader_id, leader_epoch = leader
        if target.current_leader_epoch not in (-1, leader_epoch):
            return -1  # only the error makes the client refresh its metadata
        return -1 if leader_id in (NO_LEADER, self._broker_id) else leader_id

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self._consumers.discard(connection)

    def begin_stop(self) -> None:
        """Send all consumers back from now on, because this broker is about to stop."""
        self._stopping_since = self._loop.time()
        for partition in self._replicas:
            if not partition.is_leader:
                partition.wake_consumers()

    async def wait_for_consumers(self) -> None:
        """Give the consumers that were between two fetches at `begin_stop` the time to fetch once more."""
        if self._consumers and self._stopping_since is not None:
            await asyncio.sleep(self._stopping_since + STOP_NOTICE_S - self._loop.time())

    def _check_leaders(self) -> None:
        """Find the leaders whose responses are overdue, and wake the consumers of their partitions."""
        if self._consumers:
            self._next_check.set(self._loop.time() + _CHECK_INTERVAL_S)
        view = self._view
        # A view that does not even show this broker's own renewals has lost the store without noticing.
        is_view_current = view.fresh_since is not None and self._broker_id not in view.stale_brokers()
        overdue_ids = set(self._unresponsive_leaders(OVERDUE_WITH_STORE_S if is_view_current else OVERDUE_S))
        new_ids = overdue_ids - self._overdue_leader_ids
        self._overdue_leader_ids = overdue_ids
        if new_ids:
            for partition in self._replicas:
                if partition.leader_id in new_ids:
                    partition.wake_consumers()
