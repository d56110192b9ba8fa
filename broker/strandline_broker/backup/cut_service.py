"""Assembles everything that one broker does for restore points and tails, and runs its background tasks.

Every broker has the same components:

- `PointWriter` and `TailWriter` send the steps of each attempt to all brokers. They are active only on the *writer*, the
  broker that leads partition 0 of `__consumer_offsets`. The package `writer` describes their helpers.
- `Participant` runs those steps for the partitions that this broker leads.
- `PinKeeper` delays the deletion of objects that the newest point still needs.

`CutService` also receives the requests of other brokers from the inter-broker listener.
"""

import asyncio
import contextlib
import logging
import struct
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.links import Connect, Links
from strandline_broker.backup.cuts.messages import Done, Failed, Request, Response, Step
from strandline_broker.backup.participant import Participant
from strandline_broker.backup.points.deletions import PinKeeper
from strandline_broker.backup.tails.leaders import LeaderDigests
from strandline_broker.backup.writer.announcer import TailAnnouncer
from strandline_broker.backup.writer.order import AttemptOrder
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.backup.writer.publisher import PointPublisher
from strandline_broker.backup.writer.tails import TailWriter
from strandline_broker.backup.writer.terms import Terms
from strandline_broker.net.connection import Pending
from strandline_broker.problems import Tier
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import NO_LEADER
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_tiered.formats.keys import PointName
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from strandline_broker.backup.offset_snapshots import OffsetsSlot
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView
    from strandline_protocol.apis import RequestHeader

logger = logging.getLogger(__name__)

RENEWAL_INTERVAL_S = 5.0
"""How often a broker checks whether it has repaired objects. However many it has, it requests one new point per check."""
_RESPONSE_HEADER = struct.Struct(">ii")
"""The size of the rest of the frame, and the correlation id."""
_CORRELATION_ID_BYTES = 4


class CutService:
    """The service with which one broker takes part in restore points and tails.

    Create it before the broker leads a partition, because it must pin a partition's objects before any can be deleted.
    """

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        *,
        view: ClusterView,
        store: ClusterStore,
        transactions: TransactionCoordinator,
        offset_slots: Callable[[], Iterable[OffsetsSlot]],
        writer_epoch: Callable[[], int | None],
        connect: Connect,
        tasks: Tasks,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """`writer_epoch` returns this broker's epoch as the writer, or None while another broker is the writer."""
        self._tiering = tiering
        self._view = view
        self._tasks = tasks
        self._open_links = partial(Links, config.broker_id, self._serve, connect)
        self._scrub_interval_s = config.tiering_scrub_interval_ms / 1000
        # The count of repairs in the bucket that the writer of the points has heard about.
        self._reported_repairs = 0
        self._pins = PinKeeper(tiering, view, store)
        order, digests = AttemptOrder(), LeaderDigests(view)
        self.participant = Participant(
            config.broker_id,
            tiering,
            self._pins,
            view=view,
            digests=digests,
            transactions=transactions,
            offset_slots=offset_slots,
            clock=clock,
        )
        self.terms = Terms(config, view, writer_epoch, clock, rng)
        self._are_tails_on = config.tail_interval_ms > 0
        self._tail_writer = TailWriter(
            self.terms,
            tiering,
            view=view,
            store=store,
            digests=digests,
            order=order,
            links=self._open_links(),
            clock=clock,
        )
        self._announcer = TailAnnouncer(self.terms, view, store)
        publisher = PointPublisher(
            config, tiering, self.terms, order=order, view=view, store=store, clock=clock
        )
        self.writer = PointWriter(
            self.terms,
            publisher,
            tiering,
            clock=clock,
            tasks=tasks,
            order=order,
            view=view,
            open_links=self._open_links,
        )

    def start(self) -> None:
        """Start the background work, which runs until the broker's tasks are cancelled."""
        self._tasks.keep(self._pins.run)
        self._tasks.keep(self.writer.run)
        if self._are_tails_on:
            self._tasks.keep(self._tail_writer.run)
            self._tasks.keep(self._tail_writer.watch_chain)
        self._tasks.keep(self._announcer.run)
        self._tasks.keep(self._scrub_points)
        self._tasks.every(RENEWAL_INTERVAL_S, self._renew_after_repairs)

    def handle(self, header: RequestHeader, frame: memoryview) -> Pending:
        """Start serving another broker's request, and return the placeholder for its response. Raises DecodeError."""
        pending = Pending(mute=True)
        request = Request.decode(frame[header.body_offset :])
        self._tasks.spawn(self._respond(request, header.correlation_id, pending))
        return pending

    async def _respond(self, request: Request, correlation_id: int, pending: Pending) -> None:
        response = await self._serve(request)
        body = response.encode()
        pending.complete(_RESPONSE_HEADER.pack(_CORRELATION_ID_BYTES + len(body), correlation_id) + body)

    async def _serve(self, request: Request) -> Response:
        """Pass Renew, which asks for a new point, to the writer, and every other request to the participant."""
        if request.step is not Step.RENEW:
            return await self.participant.serve(request)
        self.writer.request()
        return Response(Done())

    async def _scrub_points(self) -> None:
        """Periodically check that a restore could still use the newest point. Only the writer does anything."""
        while True:
            await asyncio.sleep(self._scrub_interval_s)
            try:
                await self.writer.verify()
                await self.writer.sweep()
            except ObjectStoreError as error:
                logger.warning("the scrub of the restore point and the tails has failed: %s", error)

    async def _renew_after_repairs(self) -> None:
        """Request a point after a repair in the bucket, because the newest point may name the lost object."""
        repairs = self._tiering.problems.repairs[Tier.BUCKET]
        writer = self._view.partition(CONSUMER_OFFSETS, 0)
        if repairs == self._reported_repairs or writer is None or writer.leader == NO_LEADER:
            return
        if points_of(self._view.state).protects:
            with contextlib.closing(self._open_links()) as links:
                response = await links.send(writer.leader, Request(Step.RENEW, PointName(0, 0)))
            if isinstance(response.outcome, Failed):
                return  # the next call repeats the request
        self._reported_repairs = repairs
