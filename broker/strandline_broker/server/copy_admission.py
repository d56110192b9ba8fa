"""Keeps new replicas from filling this broker's volume, and reports those that must wait.

`replica.copy_room` decides which new replicas may fetch. This module supplies the measurements for that decision.

A *copy* is a new replica that must fetch its partition from the leader, after a reassignment or on a replaced volume. It
starts only when it fits on the volume.

While this broker has new replicas, a round runs about once a second. It requests the sizes of the copies from their
leaders, measures the volume, and lets `CopyRoom` decide. Without new replicas, nothing runs. See
docs/design/log.md#room-for-new-replicas.
"""

import asyncio
import contextlib
import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Final, cast
from uuid import UUID

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.coordinator.offset_queries import request_body
from strandline_broker.log.housekeeping.sealing import measure_log
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.problems import Kind, PartitionId, Problems
from strandline_broker.replica.copy_room import Copy, CopyRoom, Room, Urgency
from strandline_broker.replica.copy_sizes import COPY_SIZE, bytes_from
from strandline_broker.replica.disk_pressure import NEVER
from strandline_broker.replica.replacements import Replacements
from strandline_broker.seams.waiting import wait_for_event
from strandline_cluster.model import NO_LEADER, PartitionState, ReplicaRef
from strandline_cluster.partitions.transitions import effective_min_isr
from strandline_cluster.validation.quantity import size
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

ROUND_INTERVAL_S: Final = 1.0
REPORT_AFTER_S: Final = 10.0
"""A shorter wait is not reported, because the upload or deletion that ends it may be under way."""
_PAUSE_PER_COPY_S: Final = 0.0001
"""The minimum pause between two rounds for each copy, which limits their cost on a broker with thousands of copies."""
_SIZE_AGE_PER_COPY_S: Final = 0.002
"""How long a size is reused, per copy. With 5,000 copies, for example, each size is requested every 10 s."""
_SIZES_PER_REQUEST: Final = 250
_REQUEST_TIMEOUT_S: Final = 2.0
_LIST_OFFSETS_VERSION: Final = 7
_REPORTED_PRECISION: Final = 0.1
"""The reported shortage changes only by more than this fraction, because each new text costs status writes."""


class CopyAdmission:
    """The rounds of one broker. `run_blocking` runs a job in the disk thread and may raise OSError."""

    def __init__(
        self,
        config: BrokerConfig,
        own: ReplicaRef,
        view: ClusterView,
        logs: LogManager,
        problems: Problems,
        disk: Disk,
        clock: Clock,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
        *,
        has_bucket: bool,
    ) -> None:
        self._own = own
        self._view = view
        self._logs = logs
        self._disk = disk
        self._clock = clock
        self._run_blocking = run_blocking
        # Without a bucket no producer is throttled, so copies only leave the space that is reserved for replication.
        self._threshold_percent = (
            config.tiering_disk_throttle_percent if has_bucket else config.tiering_disk_refuse_percent
        )
        self._deletes_uploaded = has_bucket and self._threshold_percent != NEVER
        # Starts the next round early, or resumes the rounds after an idle time. `note_created` and `CopyRoom` set the
        # event, and `run` clears it before each round.
        self._wake = asyncio.Event()
        # The copies that replace the replicas of a lost volume. They are saved, so that a restart does not end their
        # wait.
        self._replacements = Replacements(disk)
        # The connections on which sizes are requested, by the id of the leader.
        self._links: dict[int, BrokerLink] = {}
        self._report = ShortageReport(own.broker_id, problems)
        self.room = CopyRoom(self._urgency_of, self._wake.set)

    def note_created(self, partition: PartitionId) -> None:
        """Record that a replica's log was created, and remember the replica if it replaces a lost one.

        A new partition starts with its live replicas in the ISR, and a reassignment lists its new replicas in `adding`.
        Any other replica that needs a new log is taken to replace one on a lost volume. That includes a replica whose
        broker was down when the partition was created, because the state does not tell the two cases apart.
        """
        state = self._state_if_catching_up(partition)
        if state is not None and self._own.broker_id not in state.adding:
            self._replacements.add(partition)
            self._wake.set()

    def room_for_copies(self, free_bytes: int, total_bytes: int) -> int:
        """Return how many bytes of copies a volume with this usage admits."""
        room = Room.of(free_bytes, total_bytes, self._threshold_percent)
        return max(room.to_start_line + self._deletable_bytes(), 0)

    def _deletable_bytes(self) -> int:
        """Return the size of the uploaded segments that the broker deletes when its volume fills."""
        if not self._deletes_uploaded:
            return 0
        return sum(measure_log(log).released for log in self._logs)

    def _state_if_catching_up(self, partition: PartitionId) -> PartitionState | None:
        """Return a partition's state if this broker is one of its replicas, but in neither its ISR nor its ELR."""
        topic_id, index = partition
        topic = self._view.visible_or_hidden(topic_id)
        state = topic.partition(index) if topic is not None else None
        if state is None or self._own.broker_id not in state.replicas:
            return None
        if self._own in state.isr or self._own in state.elr:
            return None
        return state

    def _urgency_of(self, partition: Partition) -> Urgency | None:
        """Return how urgently a follower's copy is needed, or None if the replica is not a copy.

        A copy is most urgent if its partition has too few in-sync replicas to accept `acks=all` writes. Otherwise the
        urgency tells whether a reassignment added the replica, or whether it replaces one that this broker lost.
        """
        key = _id_of(partition)
        state = self._state_if_catching_up(key)
        if state is None:
            return None
        is_added = self._own.broker_id in state.adding
        if not is_added and key not in self._replacements:
            return None
        topic_id, _ = key
        topic = self._view.visible_or_hidden(topic_id)
        part = topic.partition_set(partition.index) if topic is not None else None
        if part is not None and len(state.isr) < effective_min_isr(part.min_insync_replicas, state):
            return Urgency.AWAITED
        return Urgency.ADDED if is_added else Urgency.REPLACEMENT

    async def run(self, connect: Callable[[int], Awaitable[PeerConnection]]) -> None:
        """Run rounds until cancelled. `connect` opens a connection to another broker."""
        try:
            while True:
                self._wake.clear()
                await self._round(connect)
                await asyncio.sleep(len(self.room) * _PAUSE_PER_COPY_S)
                is_idle = not self.room and self._replacements.is_settled
                if is_idle:
                    self._close_links()
                await wait_for_event(self._wake, None if is_idle else ROUND_INTERVAL_S)
        finally:
            self._close_links()

    def _close_links(self) -> None:
        while self._links:
            _, link = self._links.popitem()
            link.close()

    async def _round(self, connect: Callable[[int], Awaitable[PeerConnection]]) -> None:
        """Measure, let `CopyRoom` decide which copies may fetch, and report the copies that must wait."""
        self._replacements.retain(lambda partition: self._state_if_catching_up(partition) is not None)
        self.room.refresh()
        if self.room:
            await self._request_sizes(connect)
            copied_bytes = self.room.copied_bytes
            volume_room = await self._measure()
            self.room.decide(volume_room, self._deletable_bytes(), copied_bytes, self._clock.monotonic())
        now = self._clock.monotonic()
        waiting = [copy.partition for copy in self.room.waiting(now)]
        self._report.update(waiting, self.room.lacking_bytes, now)
        await self._replacements.save(self._run_blocking)

    async def _measure(self) -> Room | None:
        """Return the volume's room, or None if it cannot be measured."""
        try:
            measured = await self._run_blocking(lambda: (self._disk.free_bytes(), self._disk.total_bytes()))
        except OSError as error:
            logger.debug("cannot measure the room for new replicas: %s", error)
            return None
        free_bytes, total_bytes = cast("tuple[int, int]", measured)
        return Room.of(free_bytes, total_bytes, self._threshold_percent) if total_bytes > 0 else None

    async def _request_sizes(self, connect: Callable[[int], Awaitable[PeerConnection]]) -> None:
        """Update the sizes that are missing or old. A copy keeps its last size if its leader does not respond."""
        max_age_s = max(ROUND_INTERVAL_S, len(self.room) * _SIZE_AGE_PER_COPY_S)
        outdated_at = self._clock.monotonic() - max_age_s
        copies_by_leader: dict[int, list[Copy]] = defaultdict(list)
        for copy in self.room:
            leader_id = copy.partition.leader_id
            if leader_id in (NO_LEADER, self._own.broker_id):
                continue
            if copy.sized_at is None or copy.sized_at <= outdated_at:
                copies_by_leader[leader_id].append(copy)

        async def request_from(leader_id: int, copies: Sequence[Copy]) -> None:
            link = self._links.setdefault(leader_id, BrokerLink(leader_id, connect))
            try:
                for start in range(0, len(copies), _SIZES_PER_REQUEST):
                    await self._request_batch(link, copies[start : start + _SIZES_PER_REQUEST])
            except (PeerError, TimeoutError) as error:
                logger.debug("broker %d did not report the sizes of new replicas: %r", leader_id, error)

        await asyncio.gather(
            *(request_from(leader_id, copies) for leader_id, copies in copies_by_leader.items())
        )

    async def _request_batch(self, link: BrokerLink, copies: Sequence[Copy]) -> None:
        """Ask a leader how many bytes each of these copies still has to fetch.

        The request is a ListOffsets with the special timestamp `COPY_SIZE`. The leader responds with the offset at
        which a copy starts, and puts the size from that offset on into the field `timestamp`. The bytes that the copy
        already has are subtracted. A leader that does not support the query leaves the size unknown.
        """
        body = request_body(
            (copy.partition.topic_id.hex(), copy.partition.index, COPY_SIZE) for copy in copies
        )
        async with asyncio.timeout(_REQUEST_TIMEOUT_S):
            response = await link.request(ApiKey.LIST_OFFSETS, _LIST_OFFSETS_VERSION, body)
        rows = (row for topic in response.topics for row in topic.partitions)
        for copy, row in zip(copies, rows, strict=False):
            if row.error_code == ErrorCode.UNSUPPORTED_VERSION:
                copy.note_size(None, self._clock.monotonic())
            elif not row.error_code:
                with contextlib.suppress(KafkaError):  # the log has failed, so it copies nothing now
                    present_bytes = await bytes_from(copy.partition.log, row.offset)
                    copy.note_size(max(row.timestamp - present_bytes, 0), self._clock.monotonic())


class ShortageReport:
    """Keeps the problem `NoRoomForReplica` of each waiting copy up to date."""

    def __init__(self, broker_id: int, problems: Problems) -> None:
        self._broker_id = broker_id
        self._problems = problems
        self._waiting_since: dict[Partition, float] = {}
        # None stands for all hidden partitions. They have no status of their own, so the Cluster's status shows them.
        self._reported: set[PartitionId | None] = set()
        self._shown_bytes = 0

    def update(self, waiting: Sequence[Partition], lacking_bytes: int, now: float) -> None:
        """Report the partitions that have waited for `REPORT_AFTER_S`, and clear the problems of all others."""
        self._waiting_since = {partition: self._waiting_since.get(partition, now) for partition in waiting}
        # An ordered set of the problems to report.
        due: dict[PartitionId | None, None] = {}
        for partition, since in self._waiting_since.items():
            if now - since >= REPORT_AFTER_S:
                key = None if partition.hidden else _id_of(partition)
                due[key] = None
        if abs(lacking_bytes - self._shown_bytes) > _REPORTED_PRECISION * self._shown_bytes:
            self._shown_bytes = lacking_bytes
        cause = self._cause()
        if due and not self._reported:
            logger.warning("%s; they start when there is room", cause)
        elif self._reported and not due:
            logger.info("no new replica waits for room any more")
        for ended in self._reported.difference(due):
            self._problems.clear(Kind.NO_ROOM_FOR_REPLICA, ended)
        for key in due:
            note = ""
            if key is None:
                note = ", which include those of deleted topics that can still be undeleted"
            self._problems.report(Kind.NO_ROOM_FOR_REPLICA, cause + note, key)
        self._reported = set(due)

    def _cause(self) -> str:
        if not self._shown_bytes:
            return f"the volume of broker {self._broker_id} has no room left for its new replicas"
        return f"the volume of broker {self._broker_id} lacks {size(self._shown_bytes)} for its new replicas"


def _id_of(partition: Partition) -> PartitionId:
    return UUID(bytes=partition.topic_id), partition.index
