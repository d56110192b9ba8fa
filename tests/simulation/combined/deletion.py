"""Topic deletion in the middle of transactions, followed by an undelete, a recreation or a purge.

The steps change Topic objects in the cluster store, as `kubectl` does.
"""

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.simulation import messages
from tests.simulation.combined.compaction import draw_compacted_config
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.tiering import tiered_config
from tests.simulation.frames import ChannelClosed
from tests.simulation.schedule import BROKERS, TopicPlan

from strandline_broker.group.offsets import OffsetStore
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET, TOPIC, PartitionSet, new_object
from strandline_cluster.stores.store import NotFound
from strandline_operator.controller.world import ANNOTATION_UNDELETE

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.client import SimClient
    from tests.simulation.seats import Seat

    from strandline_broker.group.outbox import Outbox
    from strandline_broker.group.records import OffsetKey, OffsetValue
    from strandline_cluster.model import Object

DELETABLE = "d"
LOCAL_CONFIG = {
    "remote.storage.enable": "false",
    "internal.segment.bytes": "1500",
}
_GROUP = "reader-of-d"
_POLL_S = 0.05
_TRANSACTION_WAIT_S = 4.0
_CONTROLLER_WAIT_S = 30.0


def _draw_deletion(rng: random.Random) -> dict[str, Any]:
    """Draw the details of a `delete-topic` step.

    The step waits for a transaction with a record in `partition`, stalls its writer for `stall` seconds and deletes the
    Topic. After `hidden` seconds the Topic is applied again as `then` says. With `restart`, the writer's coordinator
    restarts just before the writer resumes. With `commit`, a group tries to commit an offset in the topic first.
    """
    hidden_s = rng.choice((rng.uniform(0, 0.5), rng.uniform(1, 5)))
    return {
        "partition": rng.choice((0, 1, 1)),
        "stall": round(rng.choice((0, rng.uniform(0.2, 1), hidden_s + rng.uniform(0.1, 1), hidden_s + 1)), 3),
        "grace": rng.choice(("1s", "1h", "1h")),
        "hidden": round(hidden_s, 3),
        "then": rng.choice(("undelete", "undelete", "recreate", "recreate", "nothing")),
        "partitions": rng.choice((1, 1, 2)),
        "restart": rng.random() < 0.25,
        "commit": True,
    }


async def _try_commit(client: SimClient) -> None:
    """Try once to commit an offset in the deletable topic."""
    await client.refresh()
    with contextlib.suppress(ChannelClosed):
        response = await client.ask_any(lambda cid, name: messages.find_coordinator(cid, name, _GROUP), 0.5)
        error, coordinator = messages.read_coordinator(response)
        if not error:
            response = await client.ask(
                coordinator,
                lambda cid, name: messages.offset_commit(cid, name, _GROUP, -1, "", DELETABLE, {0: 0}),
                0.5,
            )
            client.journal.count(
                "offsets committed before a deletion", not messages.read_committed(response)[0]
            )


class Deletion(Feature):
    """Adds a topic that is deleted. At the end, it undeletes every hidden topic so that `Records` can replay it."""

    counts = (
        "topics deleted",
        "undeletes",
        "topics purged",
        "topics recreated",
        "topics recreated smaller",
        "transactions over deleted topics",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.journal.deletable.add(DELETABLE)
        self._lock = asyncio.Lock()
        self._committer: SimClient | None = None
        self._partition_counts: dict[UUID, int] = {}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a local, compacted or tiered topic, and its deletions."""
        config = rng.choice((LOCAL_CONFIG, draw_compacted_config(rng), tiered_config()))
        draft.topics.append(TopicPlan(DELETABLE, 2, config))
        for _ in range(rng.choice((1, 1, 2, 3))):
            draft.add_step(rng, "delete-topic", _draw_deletion(rng))

    def patches(self) -> list[Patch]:
        """Check that no coordinator removes a deleted topic's offset before the purge."""
        write = OffsetStore.write

        def checked(store: OffsetStore, key: OffsetKey, value: OffsetValue | None, out: Outbox) -> None:
            removed = store.newest(key) if value is None and key.topic == DELETABLE else None
            if removed is not None and store.deleted_topics.hides(removed):
                label = self.journal.label(DELETABLE, removed.topic_id.bytes)
                self.journal.count("offsets of deleted topics removed")
                if label not in self.journal.purged:
                    self.journal.violation("offset removed before the purge", f"{key} in {label}")
            write(store, key, value, out)

        return [(OffsetStore, "write", checked)]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"delete-topic": self._delete_during_transaction}

    async def _delete_during_transaction(self, details: dict[str, Any]) -> None:
        async with self._lock, asyncio.TaskGroup() as tasks:
            if details.get("commit"):
                client = self._committer = self._committer or self.world.new_client(_GROUP, 0)
                self.world.history.add_commit(_GROUP, (DELETABLE, 0), 0, client.loop.time())
                await client.process.spawn(_try_commit(client))
            seat = await self._wait_for_writer(details["partition"])
            if seat is not None:
                tasks.create_task(self._stall(seat, details["stall"], restart=details["restart"]))
            await self._delete(details["grace"])
            await asyncio.sleep(details["hidden"])
            if details["then"] == "undelete":
                await self._apply(self._plan.partitions, undelete="true")
            elif details["then"] == "recreate":
                await self._apply(details["partitions"])

    @property
    def _plan(self) -> TopicPlan:
        return next(topic for topic in self.world.schedule.topics if topic.name == DELETABLE)

    def _open_partitions(self, seat: Seat) -> set[int]:
        """Return the partitions of the deletable topic in which a seat's open transaction has a record."""
        written = seat.producer.written if seat.producer is not None and not seat.free else ()
        return {index for topic, index in written if topic == DELETABLE}

    async def _wait_for_writer(self, index: int) -> Seat | None:
        for _ in range(round(_TRANSACTION_WAIT_S / _POLL_S)):
            for seat in self.world.seats:
                if index in self._open_partitions(seat):
                    return seat
            await asyncio.sleep(_POLL_S)
        return None

    async def _stall(self, seat: Seat, stall_s: float, *, restart: bool) -> None:
        assert seat.client is not None
        process = seat.client.process
        process.pause()
        await asyncio.sleep(stall_s)
        if restart and (coordinator := self.world.seats.coordinator(seat.name)) is not None:
            coordinator.kill()
            coordinator.start()
        process.resume()

    async def _delete(self, grace_period: str) -> None:
        """Delete the Topic, and wait until the controller has removed its finalizer."""
        store = self.world.cluster.admin_store()
        with contextlib.suppress(NotFound):
            metadata = (await store.get(TOPIC, DELETABLE))["metadata"]
            if "deletionTimestamp" not in metadata:
                operations = [
                    {"op": "add", "path": "/spec/deletionPolicy", "value": "Delete"},
                    {"op": "add", "path": "/spec/deletionGracePeriod", "value": grace_period},
                ]
                await store.patch_if(TOPIC, DELETABLE, uid=metadata["uid"], tests=[], operations=operations)
                await store.delete_if(TOPIC, DELETABLE, uid=metadata["uid"])
            while True:
                await asyncio.sleep(_POLL_S)
                await store.get(TOPIC, DELETABLE)

    async def _apply(self, partitions: int, undelete: str = "") -> None:
        cluster = self.world.cluster
        spec = {
            "clusterRef": {"name": cluster.name},
            "partitions": partitions,
            "replicas": BROKERS,
            "config": self._plan.config,
        }
        annotations = {ANNOTATION_UNDELETE: undelete} if undelete else None
        self.journal.event(f"Topic {DELETABLE} is applied with {partitions} partitions, {annotations}")
        await cluster.admin_store().create(TOPIC, new_object(TOPIC, DELETABLE, spec, annotations=annotations))

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Count deletions, undeletes, recreations and purges."""
        if kind == CLUSTER_STATE and new is not None:
            for topic_id in new["spec"].get("purgedTopicIds", ()):
                label = self.journal.label(DELETABLE, UUID(topic_id).bytes)
                if label not in self.journal.purged:
                    self.journal.purged.add(label)
                    self._count("topics purged", label)
        if kind == PARTITION_SET and new is not None and new["spec"]["topicName"] == DELETABLE:
            self._count_change(old and PartitionSet.from_object(old), PartitionSet.from_object(new))

    def _count_change(self, old: PartitionSet | None, new: PartitionSet) -> None:
        label = self.journal.label(DELETABLE, new.topic_id.bytes)
        if old is None and self._partition_counts:
            self._count("topics recreated", label)
            if len(new.partitions) < list(self._partition_counts.values())[-1]:
                self._count("topics recreated smaller", label)
        elif old is not None and new.deleting != old.deleting:
            self._count("topics deleted" if new.deleting else "undeletes", label)
            open_count = sum(bool(self._open_partitions(seat)) for seat in self.world.seats)
            self.journal.count("transactions over deleted topics", open_count if new.deleting else 0)
        self._partition_counts[new.topic_id] = len(new.partitions)

    def _count(self, what: str, label: str) -> None:
        self.journal.count(what)
        self.journal.event(f"{what}: {label}")

    def _unseen(self) -> list[PartitionSet]:
        """Return the topics that are neither purged nor replayed."""
        done = self.journal.purged | {replay.log[0] for replay in self.world.history.replays}
        return [
            slice_
            for slice_ in self.world.cluster.partition_sets()
            if slice_.topic_name == DELETABLE
            and self.journal.label(DELETABLE, slice_.topic_id.bytes) not in done
        ]

    async def reveal(self) -> bool:
        """Undelete one topic that has not been replayed. The topic that has its name is deleted first."""
        unseen = self._unseen()
        if not unseen:
            return False
        wanted = unseen[0]
        async with asyncio.timeout(_CONTROLLER_WAIT_S):
            await self._delete("1h")
            await self._apply(len(wanted.partitions), undelete=str(wanted.topic_id))
            while any(slice_.topic_id == wanted.topic_id and slice_.deleting for slice_ in self._unseen()):
                await asyncio.sleep(_POLL_S)
        return True
