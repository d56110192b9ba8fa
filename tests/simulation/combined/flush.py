"""Flushes under faults. Everything that was committed before the request must be in the bucket when a flush completes."""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed

from strandline_cluster.bucket.flush import (
    ANNOTATION_REQUEST,
    FlushPhase,
    FlushState,
    flush_of,
    is_opted_out,
    request_of,
)
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    NO_LEADER,
    PARTITION_SET,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
)
from strandline_cluster.stores.patches import swap_annotation
from strandline_operator.controller.bucket.flush import request_flush
from strandline_tiered.formats.cluster_record import decode_record
from strandline_tiered.formats.flush_digest import contents_digest
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot, TopicPartition, decode_offsets

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding

GROUP = "flushed"
_COMMIT_ATTEMPTS = 3
_FINAL_TIMEOUT_S = 120.0


def _skippable(part: PartitionSet) -> dict[tuple[UUID, int], Excuse]:
    """Return the offline partitions of a deleted topic, and all partitions of a topic whose uploads are off."""
    if is_opted_out(part.config):
        return {(part.topic_id, index): Excuse.FLUSH_OMITS_RECORDS for index in range(len(part.partitions))}
    states = enumerate(part.partitions if part.deleting else ())
    offline = [(part.topic_id, index) for index, state in states if state.leader == NO_LEADER]
    return dict.fromkeys(offline, Excuse.FLUSH_OMITS_DELETED_TOPIC)


class _Skippable(NamedTuple):
    """When a flush could last skip a partition, and why."""

    at: float
    excuse: Excuse


class Flush(Feature):
    """Requests flushes during the faults, and one more after the clients have stopped."""

    counts = ("flushes completed", "flushed records checked", "flushed offsets checked", "quiescent flushes")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._client: SimClient | None = None
        self._requesting = asyncio.Lock()
        self._topic = world.schedule.topics[0].name
        self._last_offset = self._committed = 0
        # The time of each request, and the offset that was committed by then.
        self._requests: dict[str, tuple[float, int]] = {}
        self._last_skippable: dict[tuple[UUID, int], _Skippable] = {}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw up to three requests. Many schedules have none, because a flush hides a missed upload deadline."""
        for _ in range(rng.choice((0, 0, 1, 2, 3))):
            draft.add_step(rng, "flush", {})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"flush": self._request}

    async def _request(self, details: dict[str, Any]) -> None:
        if self._client is None:
            self._client = self.world.new_client("flush", 0)
        await self._commit_offset(self._client)
        cluster = self.world.cluster
        store = cluster.admin_store()
        async with self._requesting:  # requests that have waited for a recovery continue together
            obj = await store.get(CLUSTER, cluster.name)
            await swap_annotation(store, CLUSTER, obj, ANNOTATION_REQUEST, f"step-{len(self._requests)}")

    async def _commit_offset(self, client: SimClient) -> None:
        for _ in range(_COMMIT_ATTEMPTS):
            self._last_offset += 1
            if await self._try_commit(client, self._last_offset):
                return
            await asyncio.sleep(0.2)

    async def _try_commit(self, client: SimClient, offset: int) -> bool:
        # Each offset has its own group, so that a delayed commit cannot replace a newer one.
        group = f"{GROUP}-{offset}"
        commit = self.world.history.add_commit(group, (self._topic, 0), offset, client.loop.time())
        try:
            await client.refresh()
            error, broker = messages.read_coordinator(
                await client.ask_any(lambda cid, name: messages.find_coordinator(cid, name, group))
            )
            if error:
                return False
            answer = await client.ask(
                broker,
                lambda cid, name: messages.offset_commit(cid, name, group, -1, "", self._topic, {0: offset}),
            )
        except ChannelClosed:
            return False
        if messages.read_committed(answer)[0]:
            return False
        self._committed, commit.acknowledged_at = offset, client.loop.time()
        return True

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Note requests, and check the bucket at the instant at which a flush completes."""
        now = self.world.cluster.loop.time()
        if kind == PARTITION_SET:
            for obj in (old, new):
                if obj is not None:
                    for key, excuse in _skippable(PartitionSet.from_object(obj)).items():
                        self._last_skippable[key] = _Skippable(now, excuse)
        elif kind == CLUSTER and new is not None and (request := request_of(Cluster.from_object(new))):
            self._requests.setdefault(request, (now, self._committed))
        elif kind == CLUSTER_STATE and old is not None and new is not None:
            former, flush = (flush_of(ClusterState.from_object(obj)) for obj in (old, new))
            if flush.phase == FlushPhase.COMPLETE and former.phase != FlushPhase.COMPLETE:
                self.journal.count("flushes completed")
                self.world.history.flushed_before = self._requests[flush.request][0]
                for text in self._missing(flush):
                    self.journal.violation("not flushed", f"flush {flush.request}: {text}")

    def _missing(self, flush: FlushState) -> Iterator[str]:
        requested_at, offset = self._requests[flush.request]
        for part, log in self._logs():
            acks = [ack.offset for ack, _ in self.world.history.acknowledged(log) if ack.at < requested_at]
            manifest = self.world.tiers.ledger.truth(log)
            end = manifest.upload_from if manifest else 0
            self.journal.count("flushed records checked", len(acks))
            if not acks or acks[-1] < end:
                continue
            if acks[-1] < self.journal.delete_requests[log]:
                self.journal.excuse(Excuse.FLUSH_OMITS_RECORDS)
            elif excuse := self._excuse_for_skipping(part, log[1], requested_at):
                self.journal.excuse(excuse)
            else:
                yield f"{log} ({part.topic_id}) is uploaded to {end}, and offset {acks[-1]} was acknowledged"
        if offset:
            self.journal.count("flushed offsets checked")
            groups = [one.groups.get(f"{GROUP}-{offset}", {}) for one in self._snapshots()]
            if not any(TopicPartition(self._topic, 0) in offsets for offsets in groups):
                yield f"no snapshot has the offset of group {GROUP}-{offset}"
        records = self._newest(".cluster")
        recorded = decode_record(records[0]).flush if records else None
        if recorded is None or recorded.completed_at_ms != flush.completed_at_ms:
            yield f"the cluster record has {recorded}"

    def _excuse_for_skipping(self, part: PartitionSet, index: int, requested_at: float) -> Excuse | None:
        """Return why a flush could skip a partition at some time since its request, if it could."""
        last = self._last_skippable.get((part.topic_id, index))
        if last is not None and last.at >= requested_at:
            return last.excuse
        return _skippable(part).get((part.topic_id, index))

    def _logs(self) -> Iterator[tuple[PartitionSet, tuple[str, int]]]:
        """Yield the slice and log of every partition that is not purged."""
        for part in self.world.cluster.partition_sets():
            label = self.journal.label(part.topic_name, part.topic_id.bytes)
            if label not in self.journal.purged:
                yield from ((part, (label, index)) for index in range(len(part.partitions)))

    def _newest(self, suffix: str) -> list[bytes]:
        """Return the last object with this suffix in each folder of the bucket."""
        objects = self.world.tiers.ledger.bucket.objects
        keys = {key.rpartition("/")[0]: key for key in sorted(objects) if key.endswith(suffix)}
        return [objects[key] for key in keys.values()]

    def _snapshots(self) -> list[OffsetsSnapshot]:
        return [decode_offsets(data) for data in self._newest(".offsets")]

    def pending(self) -> Iterator[Finding]:
        """Wait until the last request is served."""
        cluster = self.world.cluster
        flush = flush_of(cluster._state())
        last = next(reversed(self._requests), "")
        if last and (flush.request, flush.phase) != (last, FlushPhase.COMPLETE):
            yield "unfinished flush", f"{last} is requested, and the state is {flush}"

    async def inspect(self) -> None:
        """Flush the idle cluster, and compare the digest with the bucket as a restore would."""
        if not self._requests:
            return
        cluster = self.world.cluster
        status = await request_flush(
            cluster.admin_store(),
            cluster.name,
            f"idle-{len(self._requests)}",
            timeout_s=_FINAL_TIMEOUT_S,
            blocked_timeout_s=_FINAL_TIMEOUT_S,
        )
        if not status.is_complete:
            self.journal.violation("unfinished flush", "; ".join(status.reasons))
        elif status.flush.quiescent:
            self.journal.count("quiescent flushes")
            ends = [
                (part.topic_id, log[1], manifest.upload_from)
                for part, log in self._logs()
                if not part.deleting
                and not is_opted_out(part.config)
                and (manifest := self.world.tiers.ledger.truth(log)) is not None
            ]
            if contents_digest(ends, self._snapshots()) != status.flush.contents:
                self.journal.violation("flush digest differs", f"the bucket has {ends}")
