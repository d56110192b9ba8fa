"""Takes tails between the restore points, and checks their objects and the announced time during the whole run.

`Points` loses the cluster, and `LostCluster` checks the restores, with or without tails. See docs/design/backup.md#tails.
"""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation.bucket import TAIL_REQUESTS
from tests.simulation.chain_ends import observe_chain_ends
from tests.simulation.combined.feature import Draft, Feature, World
from tests.simulation.combined.points import INTERVAL, SPAN, TAIL_INTERVAL, has_tails
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import draw_step
from tests.simulation.tiering_schedule import TIER_FAULTS

from strandline_broker.backup.writer import announcer
from strandline_cluster.bucket.restore_points import PointState, points_of
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_tiered.formats.keys import (
    POINT_SUFFIX,
    TAIL_SUFFIX,
    PointName,
    parse_pieces_key,
    parse_point_key,
    parse_tail_key,
)
from strandline_tiered.formats.restore_point import Point, decode_point
from strandline_tiered.tails.batches import decode_batches
from strandline_tiered.tails.chain import FoundTails, chain_of
from strandline_tiered.tails.tail import StoredTail, TailHead, decode_tail

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

SPAN_RENEWAL_S = 2.0
"""How often a schedule with a span announces a tail. Otherwise each announcement would outlast the upload deadline."""
ANNOUNCED_TOO_LATE = "announced time too late"
_NO_NAME = PointName(0, 0)


class Tails(Feature):
    """Turns tails on in most schedules with frequent points, and aims faults of the bucket at their objects."""

    counts = (
        "tails stored",
        "tails deleted",
        "tails announced",
        "tails with a lag",
        "objects with pieces stored",
        "deadlines extended by the span",
        "restores that used tails",
        "records only in tails",
        "share offsets restored from tails",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._is_on = has_tails(world.schedule.settings)
        self._bucket = world.tiers.ledger.bucket
        self._bucket.on_cluster_object = self._object_changed
        self._cluster_id = UUID(int=0)
        self._heads = world.history.tails
        self._highest_point: Point | None = None
        self._announced = PointState()
        self._name_at_recovery = _NO_NAME
        """The highest name of any attempt during the faults."""
        self._has_resumed = False
        self._has_reported_announcement = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the interval, a span in half of the schedules, up to two faults, and one more loss of the cluster."""
        if draft.needs_tails:
            draft.settings.setdefault(INTERVAL, "12000")
        elif INTERVAL not in draft.settings:
            return  # Points and tails keep their default intervals.
        elif rng.random() < 0.15:
            draft.settings[TAIL_INTERVAL] = "0"
            return
        draft.settings[TAIL_INTERVAL] = str(rng.choice((1_000, 1_000, 2_000)))
        if rng.random() < 0.5:
            draft.settings[SPAN] = str(rng.choice((10_000, 20_000)))
        for _ in range(rng.randint(0, 2)):
            kind, field = rng.choice((("trap", "request"), ("bucket", "requests")))
            step = draw_step(rng, {kind: TIER_FAULTS[kind]})
            draft.add_step(rng, kind, step.details | {field: rng.choice(TAIL_REQUESTS)})
        draft.add_step(rng, "lose-cluster", {})

    def patches(self) -> list[Patch]:
        """Count the chains that end, and scale the announcements down to a schedule."""
        patches = [observe_chain_ends(self.journal)]
        if SPAN in self.world.schedule.settings:
            patches.append((announcer, "RENEWAL_S", SPAN_RENEWAL_S))
        return patches

    # -- the bucket --

    def _object_changed(self, key: str, data: bytes | None) -> None:
        self._cluster_id = UUID(key.partition("/")[0])
        if (name := parse_tail_key(key)) is not None:
            if data is None:
                self._check_deletion(key, name)
            elif key.endswith(TAIL_SUFFIX):
                tail = decode_tail(name, data)
                self._check_tail(tail.head)
                self._note_coverage(tail)
            else:
                self._check_batches(key, name, data)
        elif (name := parse_pieces_key(key)) is not None:
            self.journal.count("objects with pieces stored", data is not None)
            if data is not None:
                self._check_batches(key, name, data)
            self._check_pieces()
        elif parse_point_key(key) is not None and key.endswith(POINT_SUFFIX) and data is not None:
            self._note_point(decode_point(data))
        self._check_announcement()

    def _note_point(self, point: Point) -> None:
        self.world.history.covered_logs[point.name] = {
            (self.journal.label(topic.name, topic_id.bytes), index)
            for topic_id, topic in point.topics.items()
            for index in range(topic.partitions)
            if (topic_id, index) not in point.uncovered
        }
        if self._highest_point is None or self._highest_point.name < point.name:
            self._highest_point = point
            self._check_pieces()

    def _check_pieces(self) -> None:
        for ref in self._highest_point.piece_refs() if self._highest_point else ():
            if ref.key(self._cluster_id) not in self._bucket.objects:
                self.journal.violation("piece of the point missing", ref.key(self._cluster_id))

    def _note_coverage(self, tail: StoredTail) -> None:
        self.journal.count("tails with a lag", bool(tail.lagging))
        covering = self.world.history.covering_tails
        for topic_id, index in tail.ends.keys() - tail.lagging.keys():
            if topic_id in tail.topics:
                log = self.journal.label(tail.topics[topic_id].name, topic_id.bytes), index
                covering[log] = max(covering.get(log, _NO_NAME), tail.head.name)

    def _check_batches(self, key: str, name: PointName, data: bytes) -> None:
        if not self._is_on:
            self.journal.violation("unknown key", f"{key}, although tails are off")
        for piece in decode_batches(name, data).pieces:
            topic_id, index = piece.partition
            label = self.journal.label(self.world.topic_name(topic_id), topic_id.bytes)
            if label and label not in self.journal.purged:
                self.world.tiers.ledger.check_upload((label, index), bytes(piece.data), key)

    def _check_tail(self, head: TailHead) -> None:
        self.journal.count("tails stored", head.name not in self._heads)
        self._heads[head.name] = head
        if head.taken_at_ms > (clock_ms := self.world.history.promises[head.name].latest_clock_ms):
            text = f"{head.name} claims {head.taken_at_ms}, but its pause began at {clock_ms}"
            self.journal.violation("wrong restored time", text)
        # A higher point may have collected the objects of a tail that is completed late.
        is_superseded = self._highest_point is not None and head.name < self._highest_point.name
        if not is_superseded and not self._is_whole(head):
            self.journal.violation("dangling tail", f"{head.name} is stored before its objects")
        if self.world.is_healed and head.name > self._name_at_recovery and self._highest_point is not None:
            self._has_resumed |= head in self._chain(self._highest_point)

    def _is_whole(self, head: TailHead) -> bool:
        objects = self._bucket.objects
        return head.name.tail_key(self._cluster_id) in objects and all(
            len(objects.get(head.key_of(self._cluster_id, ref), b"")) == ref.size for ref in head.objects
        )

    def _check_deletion(self, key: str, name: PointName) -> None:
        self.journal.count("tails deleted", key.endswith(TAIL_SUFFIX))
        if self._highest_point is None or self._highest_point.name <= name:
            self.journal.violation("tail deleted too early", f"no stored point is higher than {key}")

    def _chain(self, point: Point) -> tuple[TailHead, ...]:
        heads = (self._heads[name] for name in sorted(self._heads) if name > point.name)
        found = FoundTails({head.name: head for head in heads if self._is_whole(head)}, {})
        return chain_of(found, self._cluster_id, point.name).heads

    # -- the announcement --

    def store_changed(self, kind: str, old: Any, new: Any) -> None:
        """Check each announced time."""
        if kind != CLUSTER_STATE or new is None:
            return
        former, self._announced = self._announced, points_of(ClusterState.from_object(new))
        if self._announced.tail_at_ms not in (0, former.tail_at_ms):
            self.journal.count("tails announced")
            history = self.world.history
            times = (history.promises[name].at for name in self._announced_names())
            history.announced_tail_at = max((history.announced_tail_at, *times))
        self._check_announcement()

    def _announced_names(self) -> list[PointName]:
        return [head.name for head in self._heads.values() if head.taken_at_ms == self._announced.tail_at_ms]

    def _check_announcement(self) -> None:
        """Check that a restore reaches the announced tail. Names give the order, because clocks may be wrong."""
        point, announced_ms = self._highest_point, self._announced.tail_at_ms
        # The writer stores a withdrawn point before it can change the annotation.
        if not announced_ms or point is None or point.withdrawn or self._has_reported_announcement:
            return
        names = self._announced_names()
        reached = max((head.name for head in self._chain(point)), default=point.name)
        if not names or reached < min(names):
            self._has_reported_announcement = True
            text = f"{announced_ms} is the time of the tails {names}, and a restore reaches {reached}"
            self.journal.violation(ANNOUNCED_TOO_LATE, text)

    # -- the end --

    def faults_ended(self) -> None:
        """Note the last attempt of the faults."""
        self._name_at_recovery = max(self.world.history.promises, default=_NO_NAME)

    def pending(self) -> Iterator[Finding]:
        """Wait until tails have resumed, and the tails and leftovers of the faults are deleted."""
        if not self._is_on:
            return
        if not self._has_resumed or self._announced.tail_problem or not self._announced.tail_interval_ms:
            yield (
                "tails do not resume",
                f"the last one is {max(self._heads, default=None)}: {self._announced}",
            )
        if kept := self._obsolete_keys() - self._deferred_keys():
            yield "tails not collected", min(kept)

    async def inspect(self) -> None:
        """Count the obsolete tails for which `pending` has not waited."""
        if self._obsolete_keys() & self._deferred_keys():
            self.journal.excuse(Excuse.OBSOLETE_TAIL_KEPT)

    def _obsolete_keys(self) -> set[str]:
        names = {key: parse_tail_key(key) for key in self._bucket.objects}
        return {key for key, name in names.items() if name is not None and name <= self._name_at_recovery}

    def _deferred_keys(self) -> set[str]:
        """Return the objects whose deletion waits for a contest, which takes longer than a recovery may."""
        gates = (node.broker.tiering.store for node in self.world.cluster.nodes if node.ready)
        return {key for gate in gates if not gate.ownership.may_remove_objects for key in gate._deferred}
