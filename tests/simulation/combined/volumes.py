"""Volumes that hang, slow down, or flip a bit in any kind of file.

A batch is damaged only while another in-sync replica has a good copy, so every flip must be repaired and no record may be
lost. Brokers send records without verifying them. A client's read of a damaged log therefore fails here, like that of a
consumer which checks CRCs and retries. Brokers get the damaged bytes, from their own volume and from each other.
"""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from tests.simulation import probes
from tests.simulation.combined.feature import DURATION_S, Action, Draft, Feature, World
from tests.simulation.excuses import Excuse
from tests.simulation.schedule import BROKERS, VOLUME_ROLLBACKS, Step

from strandline_broker.log.state.small_files import SMALL_FILES
from strandline_broker.problems import Kind, Problems, Tier
from strandline_broker.share_delivery.batches import PartitionReader
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from strandline_protocol.batch import (
    HEADER_SIZE,
    LEADER_EPOCH_OFFSET,
    LENGTH_OFFSET,
    MAGIC_OFFSET,
    iter_batches,
)
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.feature import LivePartition
    from tests.simulation.node import Node
    from tests.virtual.sim_disk import Inode

    from strandline_broker.log.log import Log
    from strandline_broker.replica.partition import Partition

PARTITION_FILES = (
    ".index",
    ".timeindex",
    ".txnindex",
    ".snapshot",
    *(file.name for file in SMALL_FILES),
)
BROKER_FILES = (
    "meta.json",
    "cluster-state.json",
    "isr-attempts.json",
    "given-up.json",
    "recovery-point-offset-checkpoint",
    "log-start-offset-checkpoint",
    "replication-offset-checkpoint",
    "cleaner-offset-checkpoint",
)
SCRUB_SETTINGS = {"log_scrub_interval_ms": "3000"}
NOTICED_WITHIN_S = 14.0
"""An idle broker writes a checkpoint within 5 s, starts a trial write 2 s later, and gives it 5 s."""
_POLL_S = 0.5
_DAMAGE_COUNTS = ("batches damaged", "files damaged", "segments misread")
_ABORTED_SIZE, _ABORTED_PRODUCER_ID = 34, range(2, 10)


@dataclass(frozen=True)
class Flip:
    """A damaged batch or aborted transaction. Renames and crashes replace files, so it is found by its bytes."""

    node: Node
    log: tuple[bytes, int]
    intact: bytes
    damaged: bytes
    end_offset: int


class Volumes(Feature):
    """Checks that a hung disk is noticed in time, and that all damage is repaired."""

    counts = ("hung disks noticed", "batches damaged", "files damaged", "volume repairs")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._flips: list[Flip] = []
        self._damaged_files: set[tuple[int, str]] = set()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a hanging disk or slow disks, and flipped bits, some of them just before a restart."""
        draft.settings |= SCRUB_SETTINGS
        if rng.random() < 0.3:
            at = round(rng.uniform(3, 15), 3)
            details = {"node": rng.randrange(BROKERS), "lasts": round(rng.uniform(6, DURATION_S - at), 3)}
            draft.steps.append(Step(at, "hang-disk", details))
        elif rng.random() < 0.15:
            at, stall = round(rng.uniform(3, 12), 3), round(rng.uniform(3, 8), 3)
            draft.steps += (
                Step(at, "slow-disk", {"node": node, "stall": stall, "lasts": 10.0})
                for node in range(BROKERS)
            )
        topics = [*(topic.name for topic in draft.topics), CONSUMER_OFFSETS, TRANSACTION_STATE]
        for _ in range(rng.randint(0, 5)):
            details = {
                "topic": rng.choice(topics),
                "seed": rng.randrange(1 << 30),
                "then": rng.choice(("", "", "kill", "power")),
            }
            if rng.random() < 0.5:
                draft.add_step(rng, "flip-batches", details | {"replicas": rng.randint(1, BROKERS)})
            else:
                draft.add_step(
                    rng, "flip-file", details | {"kind": rng.choice(PARTITION_FILES + BROKER_FILES)}
                )
        if "store" in draft.rollbacks and "directory" in draft.rollbacks:
            # A broker without its saved view is overruled and leaves ISRs, so the older log may be their last member.
            draft.steps[:] = [
                step for step in draft.steps if step.details.get("kind") != "cluster-state.json"
            ]

    def before_client_read(self, partition: Partition) -> None:
        """Make consumers retry on damaged logs."""
        self._reject_if_damaged(partition.log)

    def patches(self) -> list[Patch]:
        """Make workers retry on damaged logs, let the other probes see through the damage, and observe the reports."""
        acquire = PartitionReader._acquire_local
        record_repair, record_loss = Problems.record_repair, Problems.record_loss

        def checked_acquire(reader: PartitionReader, *rest: Any, **keywords: Any) -> Any:
            self._reject_if_damaged(reader._partition.log)
            return acquire(reader, *rest, **keywords)

        def noted_repair(problems: Problems, partition: Any, tier: Tier, what: str) -> None:
            if tier is Tier.VOLUME:
                self.journal.count("volume repairs")
                self.journal.event(f"repaired {what}")
                if not any(self.journal.counts[name] for name in _DAMAGE_COUNTS):
                    self.journal.violation("repair without damage", what)
            record_repair(problems, partition, tier, what)

        def noted_loss(problems: Problems, partition: Any, tier: Tier, what: str) -> None:
            if tier is Tier.VOLUME and self.world.topic_name(partition[0]) in self.journal.unclean:
                self.journal.excuse(Excuse.UNCLEAN_ELECTION)
            elif tier is Tier.VOLUME:
                self.journal.violation("loss reported despite a good copy", what)
            record_loss(problems, partition, tier, what)

        return [
            (PartitionReader, "_acquire_local", checked_acquire),
            (Problems, "record_repair", noted_repair),
            (Problems, "record_loss", noted_loss),
            (probes, "without_damage", self._without_damage),
        ]

    def _damage_in(self, log: Log) -> Iterator[tuple[Flip, Inode, int]]:
        """Yield the flips that are still in a log, each with its file and position."""
        for flip in self._flips:
            if flip.node.disk is log.disk and flip.end_offset > log.start_offset:
                for path, inode in flip.node.disk.files(log.directory):
                    if not path.endswith(".deleted") and (position := inode.data.find(flip.damaged)) >= 0:
                        yield flip, inode, position

    def _reject_if_damaged(self, log: Log) -> None:
        if any(self._damage_in(log)):
            self.journal.excuse(Excuse.DAMAGED_BATCH_READ)
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the client has found a damaged batch")

    @contextlib.contextmanager
    def _without_damage(self, log: Log) -> Iterator[None]:
        found = list(self._damage_in(log))
        known = [(segment, segment.damage) for segment in log.segments if segment.damage]
        for flip, inode, position in found:
            inode.data[position : position + len(flip.intact)] = flip.intact
        for segment, _ in known:
            segment.damage = ()
        try:
            yield
        finally:
            for flip, inode, position in found:
                inode.data[position : position + len(flip.intact)] = flip.damaged
            for segment, damage in known:
                segment.damage = damage

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"hang-disk": self._hang, "flip-batches": self._flip_batches, "flip-file": self._flip_file}

    async def _hang(self, details: dict[str, Any]) -> None:
        node, loop = self.world.cluster.nodes[details["node"]], self.world.cluster.loop
        node.speed.hangs_until = loop.time() + details["lasts"]
        self.journal.causes.note_disk_fault(node.id)
        broker, process, waited_s = node.broker, node.process, 0.0
        if broker is None or process is None:
            return
        while broker.ready and node.process is process and loop.time() < node.speed.hangs_until:
            if not broker._registration.keeper.lease.writable:
                self.journal.count("hung disks noticed")
                return
            if waited_s > NOTICED_WITHIN_S:
                self.journal.violation("hung disk keeps its partitions", f"{node.host} after {waited_s} s")
                return
            await asyncio.sleep(_POLL_S)
            waited_s = 0.0 if process.paused else waited_s + _POLL_S

    def _partition(self, details: dict[str, Any]) -> LivePartition | None:
        return next(self.world.live_partitions([details["topic"]], hidden=True), None)

    def _nodes(self, partition: LivePartition, rng: random.Random) -> list[Node]:
        nodes = [node for node in self.world.cluster.nodes if node.host in partition.in_sync]
        return rng.sample(nodes, len(nodes))

    async def _flip_batches(self, details: dict[str, Any]) -> None:
        """Damage a different committed batch on each of several replicas."""
        rng, partition = random.Random(details["seed"]), self._partition(details)
        has_wipe = any(
            step.kind == "wipe" or step.kind in VOLUME_ROLLBACKS for step in self.world.schedule.steps
        )
        if partition is None or len(partition.in_sync) < 2 + has_wipe:
            return
        replicas = list(partition.in_sync.values())
        if any(replica.log.failed for replica in replicas):
            return
        end = min(min(replica.high_watermark, replica.log.synced_end) for replica in replicas)
        copies = [probes.read_batches(replica, end) for replica in replicas]
        key = (replicas[0].topic_id, replicas[0].index)
        taken = {flip.intact for flip in self._flips}
        shared = [
            b for base, b in copies[0].items() if b not in taken and all(c.get(base) == b for c in copies)
        ]
        nodes = self._nodes(partition, rng)[: min(details["replicas"], len(shared))]
        if details.get("newest"):
            shared = shared[-len(nodes) :]
        for node, batch in zip(nodes, rng.sample(shared, len(nodes)), strict=True):
            log = partition.in_sync[node.host].log
            header = next(iter_batches(batch))[1]
            position = rng.randrange(rng.choice((HEADER_SIZE, len(batch))))
            # Nothing contradicts an offset that moves within a gap, or a higher epoch in the last batch after a crash.
            is_epoch = LEADER_EPOCH_OFFSET <= position < MAGIC_OFFSET
            if (position < LENGTH_OFFSET and log.gaps_below > header.base_offset) or (
                is_epoch and batch is shared[-1]
            ):
                position = len(batch) - 1
            if self._flip(node, log, key, batch, (position, rng.randrange(8)), header.next_offset):
                self.journal.count("batches damaged")
                self.journal.causes.damaged_batches.add((node.id, details["topic"]))
        await self._restart(nodes, details["then"])

    def _flip(
        self, node: Node, log: Log, key: tuple[bytes, int], intact: bytes, bit: tuple[int, int], end: int
    ) -> bool:
        """Flip one bit, given by its byte and its number, of the bytes `intact` in a log's files."""
        for path, inode in sorted(node.disk.files()):
            is_current = path.startswith(f"{log.directory}/") and path.endswith((".log", ".txnindex"))
            if is_current and not inode.pending and (start := inode.data.find(intact)) >= 0:
                inode.flip(start + bit[0], 1 << bit[1])
                self._flips.append(
                    Flip(node, key, intact, bytes(inode.data[start : start + len(intact)]), end)
                )
                self.journal.event(
                    f"{node.host} flips bit {bit} at byte {start} of {path}, below offset {end}"
                )
                return True
        return False

    async def _flip_file(self, details: dict[str, Any]) -> None:
        rng, partition, kind = random.Random(details["seed"]), self._partition(details), details["kind"]
        if partition is None or not partition.in_sync:
            return
        nodes = self._nodes(partition, rng)[: details.get("replicas", 1)]
        for node in nodes:
            replica = partition.in_sync[node.host]
            prefix = f"{replica.log.directory}/" if kind in PARTITION_FILES else kind
            files = [
                (p, i)
                for p, i in sorted(node.disk.files())
                if p.startswith(prefix) and p.endswith(kind) and i.data
            ]
            if not files:
                continue
            path, inode = rng.choice(files)
            if kind == ".txnindex":
                # A flip in most other fields is harmless and stays, but clients wait here until a flip is gone.
                entry, bit = (
                    bytes(inode.data[:_ABORTED_SIZE]),
                    (rng.choice(_ABORTED_PRODUCER_ID), rng.randrange(8)),
                )
                self._flip(
                    node,
                    replica.log,
                    (replica.topic_id, replica.index),
                    entry,
                    bit,
                    int.from_bytes(entry[18:26]),
                )
            elif (node.id, path) not in self._damaged_files:  # a checksum corrects only one bit
                self._damaged_files.add((node.id, path))
                inode.flip(
                    details.get("position", rng.randrange(len(inode.data))),
                    details.get("mask", 1 << rng.randrange(8)),
                )
                self.journal.event(f"{node.host} flips a bit of {path}")
            self.journal.count("files damaged")
            topic = details["topic"] if kind in PARTITION_FILES else None
            self.journal.causes.damaged_files.add((node.id, topic))
        await self._restart(nodes, details["then"])

    async def _restart(self, nodes: list[Node], how: str) -> None:
        if not how:
            return
        for node in nodes:
            if how == "power" and self.world.schedule.flush == "Fsync":
                node.power_off(torn=True)
            else:
                node.kill()
        await asyncio.sleep(0.5)
        for node in nodes:
            node.start()

    def pending(self) -> Iterator[Finding]:
        """Wait until no replica is damaged or reported as damaged."""
        for node in self.world.cluster.nodes:
            if node.broker is None or not node.ready:
                continue
            for key in dict.fromkeys(flip.log for flip in self._flips):
                replica = node.broker.replicas.find_for_broker(*key)
                if replica is not None and any(self._damage_in(replica.log)):
                    yield "damage not repaired", f"{replica!r} on {node.host}"
            for problem in node.broker.problems:
                if problem.kind in (Kind.REPLICA_DAMAGED, Kind.DISK_STALLED):
                    yield "damage not repaired", f"{node.host} reports that {problem.cause}"
