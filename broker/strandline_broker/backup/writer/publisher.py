"""Keeps the newest restore point in the bucket, and the annotation on ClusterState that *announces* it.

`point_schedule` decides when each of these changes happens:

| change | in the bucket | in the annotation |
|---|---|---|
| protect | nothing | turns *protection* on, so that brokers delete no object that the newest point needs |
| store, announce | stores a point, and then deletes the lower points | names the point |
| withdraw | stores a point that covers nothing | turns protection off |
| retract | nothing | stops naming a damaged point, but protection stays on |

Tails continue the newest point, so a retraction or a withdrawal ends their chain.
See docs/design/backup.md#restore-points.

If the bucket denies the withdrawn point after points were turned off, the writer deletes all points instead. The model
checker does not cover this exception. A point that a deposed writer stores later is still consistent, and a restore stalls
if its objects are gone.
"""

import logging
from typing import TYPE_CHECKING, Any

from strandline_broker.backup.cuts.messages import AttemptError
from strandline_broker.backup.writer.annotation import annotate
from strandline_broker.backup.writer.tail_schedule import Ended
from strandline_broker.problems import Tier
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH
from strandline_cluster.bucket.restore_points import MAX_UNCOVERED_TEXTS, PointState, points_of
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.restore_point import (
    Point,
    collect_points,
    encode_part,
    encode_point,
    load_newest_point,
)
from strandline_tiered.reading.verify import Finding, Verifier
from strandline_tiered.stores.object_store import ObjectStoreError, Rejected, put_verified

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.backup.writer.order import AttemptOrder
    from strandline_broker.backup.writer.terms import Term, Terms
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

BEFORE_FIRST_POINT = PointName(0, 0)
_NO_POINT: dict[str, Any] = {
    "name": (),
    "taken_at_ms": 0,
    "uncovered_count": 0,
    "uncovered": (),
    "tail_at_ms": 0,
}
"""The fields of `PointState` while no point is announced."""


class PointPublisher:
    """Changes the points for the writer. Methods raise ObjectStoreError, StoreError, or AttemptError if it is deposed."""

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        terms: Terms,
        *,
        order: AttemptOrder,
        view: ClusterView,
        store: ClusterStore,
        clock: Clock,
    ) -> None:
        self._broker_id = config.broker_id
        self._tiering = tiering
        self._terms = terms
        self._order = order
        self._view = view
        self._store = store
        self._clock = clock
        # Why the last point was unusable, until a new one replaces it.
        self._damage = ""

    # -- a new point --

    async def load_previous(self, term: Term) -> Point:
        """Return the newest point in the bucket, or an empty point if there is none or it is damaged.

        If the announced point turns out to be lost or damaged, it is retracted. This read comes first in a turn, so an
        unavailable bucket fails the turn before any transaction commit is made to wait. Also raises UnsupportedVersion.
        """
        announced = points_of(self._view.state).name
        try:
            previous = await load_newest_point(self._tiering.store, self._tiering.cluster_id)
            damage = self._describe_loss(announced, previous.name if previous else None)
        except UnsupportedVersion:
            raise
        except FormatError as error:
            previous, damage = None, f"it is damaged ({error})"
        if damage and announced:
            await self.retract(term, announced, damage)
        if previous is not None and previous.name > PointName(term.epoch, self._order.sequence):
            raise AttemptError(
                f"the bucket has a point of epoch {previous.name.epoch}, which outranks this broker's"
            )
        return previous or Point(BEFORE_FIRST_POINT, 0)

    async def protect(self, epoch: int, interval_ms: int) -> PointState:
        """Turn protection on, and return the annotation. This must precede each attempt."""
        points = points_of(self._view.state)
        since_ms = points.since_ms if points.interval_ms else self._clock.now_ms()
        # A point that is still announced keeps its own interval, by which it expires.
        shown_ms = points.interval_ms if points.taken_at_ms else interval_ms
        return await self._annotate(epoch, protects=True, interval_ms=shown_ms, since_ms=since_ms)

    async def store(self, point: Point) -> None:
        """Store a point whose parts are in the bucket."""
        await put_verified(
            self._tiering.store, point.name.key(self._tiering.cluster_id), (encode_point(point),)
        )

    async def store_proof_of_first_point(self, first: PointName) -> None:
        """Store an empty part that names the cluster's first point as its predecessor.

        If the first point were lost, its remaining parts would look like those of an abandoned attempt. This part shows
        that the point did exist.
        """
        name = self._order.next_name(first.epoch)
        key = name.part_key(self._tiering.cluster_id, self._broker_id)
        await put_verified(self._tiering.store, key, encode_part(name, first, {}, {}))

    async def announce(
        self, point: Point, interval_ms: int, uncovered_count: int, uncovered: Sequence[str]
    ) -> None:
        """Name a stored point in the annotation. `uncovered` describes the partitions that it does not cover."""
        await self._annotate(
            point.name.epoch,
            interval_ms=interval_ms,
            name=tuple(point.name),
            taken_at_ms=point.taken_at_ms,
            uncovered_count=uncovered_count,
            uncovered=tuple(uncovered[:MAX_UNCOVERED_TEXTS]),
            problem="",
        )
        self._note_repair()
        if uncovered_count:
            logger.warning("the restore point does not cover these partitions: %s", "; ".join(uncovered))

    async def delete_older(self, stored: PointName) -> None:
        """Delete the lower points."""
        try:
            await collect_points(self._tiering.store, self._tiering.cluster_id, stored)
        except ObjectStoreError as error:
            logger.warning("cannot delete older restore points; the next point retries: %s", error)

    # -- no new point --

    async def announce_problem(self, epoch: int, problem: str) -> PointState:
        """Announce why the attempts fail, and return the annotation."""
        return await self._annotate(epoch, problem=problem[:MAX_PROBLEM_LENGTH])

    async def withdraw(self, term: Term, reason: str, *, are_points_off: bool, **changes: Any) -> None:
        """Store a point that covers nothing, and then turn protection off.

        The order matters. Once protection is off, brokers delete objects of the former point, so no restore may choose
        it. `changes` are further fields to set in the annotation.
        """
        await self.load_previous(term)
        self._terms.end_chain(term, Ended("the restore point is withdrawn", has_lost_point=True))
        name = self._order.next_name(term.epoch)
        try:
            await self.store(Point(name, self._clock.now_ms(), withdrawn=reason))
        except Rejected:
            # The bucket denies the write. If points were turned off, flushes and deletions must not wait forever, so the
            # stored points are deleted instead. That is no option while deletions are deferred (see `gate`), because the
            # former point would stay in the bucket.
            if not are_points_off or not self._tiering.store.ownership.may_remove_objects:
                raise
            await collect_points(self._tiering.store, self._tiering.cluster_id, name)
        await self._annotate(term.epoch, protects=False, **_NO_POINT, **changes)
        logger.warning("the restore point is withdrawn, because %s", reason)
        await self.delete_older(name)

    # -- damage --

    async def find_damage(self, announced: tuple[int, ...]) -> str:
        """Return why a restore could not use the announced point, or an empty string if no damage is confirmed."""
        findings: list[Finding] = []
        check = await Verifier(self._tiering.store, findings.append).check_point(self._tiering.cluster_id)
        if findings:
            first = findings[0]
            return f"{first.key}: {first.meaning}"
        if not check.is_confirmed:
            # The checked points are all replaced, so retracting the announced one would repair nothing.
            logger.warning(
                "the scrub could not verify the restore point, because a new one was stored during every attempt; "
                "the next scrub retries"
            )
        return self._describe_loss(announced, check.name)

    def _describe_loss(self, announced: tuple[int, ...], highest: PointName | None) -> str:
        """Return a clause if the highest point in the bucket is below the announced one, or an empty string."""
        if not announced or (highest is not None and highest >= announced):
            return ""
        return f"{PointName(*announced).key(self._tiering.cluster_id)} is missing from the bucket"

    async def retract(self, term: Term, announced: tuple[int, ...], damage: str) -> None:
        """Stop announcing an unusable point, so that the status promises nothing until a new one is stored."""
        logger.error("replacing the restore point, because %s", damage)
        self._damage = damage
        if points_of(self._view.state).name == announced:
            self._terms.end_chain(term, Ended("the restore point is unusable", has_lost_point=True))
        await self._annotate(term.epoch, if_name=announced, **_NO_POINT)

    def _note_repair(self) -> None:
        """Record a repair if the point that was just stored replaces a damaged one.

        Repairs are recorded per partition, so this one is attributed to the partition whose leader is the writer.
        """
        topic = self._view.topic_by_name(CONSUMER_OFFSETS)
        if self._damage and topic is not None:
            what = f"replaced because {self._damage}"
            self._tiering.problems.record_repair((topic.topic_id, 0), Tier.BUCKET, what)
        self._damage = ""

    async def _annotate(self, epoch: int, **changes: Any) -> PointState:
        return await annotate(self._store, self._view.cluster_name, epoch, **changes)
