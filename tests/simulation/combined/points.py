"""Notes what each attempt to take a restore point or a tail promises, and loses the cluster at random moments.

`LostCluster` restores the bucket of such a moment, which no flush has prepared, and compares the result with the promises.
"""

import math
import random
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.checks.committed_reads import id_of
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.history import Outcome, Promise
from tests.simulation.combined.lost_cluster import LostCluster
from tests.simulation.combined.views import topic_in_views
from tests.simulation.faults import CLOCK_OFF_MS
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.cuts.links import Links
from strandline_broker.backup.cuts.messages import Request, Response, Step
from strandline_cluster.bucket import restore_points
from strandline_cluster.bucket.flush import is_opted_out
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET, ClusterState, PartitionSet
from strandline_protocol.batch import iter_records
from strandline_tiered.formats.keys import PointName

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

    from strandline_broker.replica.partition import Partition

INTERVAL = "tiering_restore_point_interval_ms"
TAIL_INTERVAL = "tiering_tail_interval_ms"
SPAN = "tiering_tail_span_ms"


def has_tails(settings: Mapping[str, str]) -> bool:
    """Return whether brokers with these settings store tails, which they do by default."""
    return settings.get(TAIL_INTERVAL) != "0"


class Points(Feature):
    """Takes restore points every few seconds in most schedules, and at the default interval in the others."""

    counts = (
        "restore points stored",
        "restores to a point",
        "restores as of a time",
        "records restored at a point",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._has_tails = has_tails(world.schedule.settings)
        self._losses: list[LostCluster] = []
        self._topics = {topic.name: topic for topic in world.schedule.topics}
        self._topic_names: dict[UUID, str] = {}
        """The ids that the schedule's topics have had so far."""
        self._first_clocks_ms: dict[PointName, int] = {}
        """The highest time on a broker's clock when each attempt sent its first request."""
        self._name_at_recovery: tuple[int, ...] = ()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the interval, and the moment of the loss."""
        if rng.random() < 0.8:
            draft.settings[INTERVAL] = str(rng.choice((2_000, 4_000, 7_000)))
        draft.add_step(rng, "lose-cluster", {})

    def patches(self) -> list[Patch]:
        """Note what each attempt promises."""
        send = Links.send

        async def observed(links: Links, broker_id: int, request: Request) -> Response:
            self._note_request(request)
            return await send(links, broker_id, request)

        # Clocks may differ by two hours. A point would then count as expired, which correctly stalls its restore.
        return [(Links, "send", observed), (restore_points, "MIN_LIFETIME_MS", 3 * CLOCK_OFF_MS)]

    def _note_request(self, request: Request) -> None:
        cluster, history = self.world.cluster, self.world.history
        clock_ms = max(node.clock.now_ms() for node in cluster.nodes)
        first_clock_ms = self._first_clocks_ms.setdefault(request.name, clock_ms)
        self._note_views(request.name)
        if request.step is Step.HOLD:
            history.promises[request.name] = Promise(
                cluster.loop.time(),
                frozenset(txn for txn in history.transactions if txn.outcome is Outcome.COMMITTED),
                dict(self.journal.delete_requests),
                self.world.stored_start_offsets(),
                max(first_clock_ms, clock_ms),
            )
        elif request.step is Step.CUT:
            history.promises[request.name] = history.promises[request.name]._replace(
                cut_at=cluster.loop.time()
            )

    def _note_views(self, attempt: PointName) -> None:
        """Note the topics that an attempt has a reason to leave out."""
        history = self.world.history
        for topic_id, name in self._topic_names.items():
            label = self.journal.label(name, topic_id.bytes)
            for topic in topic_in_views(self.world, name):
                if topic is None or topic.topic_id != topic_id:
                    history.seen_deleted[attempt].add(label)
                elif is_opted_out(topic.config):
                    history.seen_opted_out[attempt].add(label)

    def after_stage(self, partition: Partition, records: memoryview, base_offset: int) -> None:
        """Note the offsets of tombstones, because a client that gets no response does not learn them."""
        if partition.topic not in self._topics or not self._topics[partition.topic].compacted:
            return
        log = self.journal.label(partition.topic, partition.topic_id), partition.index
        for offset, record in enumerate(iter_records(records), base_offset):
            if record.value is None:
                self.world.history.writes[id_of(record)].appended_at.append((log, offset))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"lose-cluster": self._lose}

    async def _lose(self, _: dict[str, Any]) -> None:
        """Keep the bucket as it is now. The schedule continues, as if this were another history."""
        await self.world.cluster.accepts_changes.wait()
        self._losses.append(LostCluster(self.world, has_tails=self._has_tails))

    def store_changed(self, kind: str, old: Any, new: Any) -> None:
        """Count the points, and note deletions and undeletes."""
        if kind == PARTITION_SET and new is not None and new["spec"]["topicName"] in self._topics:
            self._note_topic(PartitionSet.from_object(new))
        if kind == CLUSTER_STATE and old is not None and new is not None:
            former, current = (points_of(ClusterState.from_object(obj)) for obj in (old, new))
            self.journal.count("restore points stored", former.name != current.name)

    def _note_topic(self, part: PartitionSet) -> None:
        self._topic_names[part.topic_id] = part.topic_name
        label = self.journal.label(part.topic_name, part.topic_id.bytes)
        deleted_until = self.world.history.deleted_until
        if part.deleting:
            deleted_until[label] = math.inf
        elif deleted_until.get(label) == math.inf:
            deleted_until[label] = self.world.cluster.loop.time()

    def faults_ended(self) -> None:
        """Note the last point of the faults."""
        self._name_at_recovery = points_of(self.world.cluster._state()).name

    def pending(self) -> Iterator[Finding]:
        """Wait for a new point that covers every partition."""
        points = points_of(self.world.cluster._state())
        if INTERVAL in self.world.schedule.settings and (
            points.name == self._name_at_recovery or points.uncovered
        ):
            yield "no restore point", str(points)

    def check_afterwards(self) -> Iterator[Finding]:
        """Restore the buckets that were kept."""
        findings: list[Finding] = []
        for loss in self._losses:
            run_on_virtual_time(loss.restore_to_point(findings))
            run_on_virtual_time(loss.restore_newest(findings))
        if self._losses:
            run_on_virtual_time(self._losses[0].restore_as_of_next_second(findings))
        yield from findings
