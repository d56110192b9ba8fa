"""Flipped bits and vanished objects in the bucket, and a bucket that is slow, hangs or denies one operation.

Damage is injected only while a good copy exists, so all of it must be repaired. If another fault or a move takes the copy
away, the damage is undone, as by an administrator who puts the object back. Local retention must never take it away,
except on a full volume that has not learned of the damage.
"""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.bucket import short
from tests.simulation.combined.feature import Action, Draft, Feature, LivePartition, World
from tests.simulation.excuses import Excuse
from tests.simulation.faults import USUAL_CAPACITY
from tests.simulation.schedule import TopicPlan
from tests.virtual.loop import current_process

from strandline_broker.log.housekeeping import retention
from strandline_broker.tiering import scrub
from strandline_broker.tiering.uploader import FileSource
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_tiered.formats.keys import ClaimName, ManifestName, PartitionKeys, parse_key
from strandline_tiered.formats.manifest import Entry, PageRef

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding
    from tests.simulation.journal import Journal

    from strandline_broker.log.log import Log
    from strandline_broker.replica.partition import Partition

KEPT = "k"
KEPT_TOPIC = TopicPlan(
    KEPT,
    1,
    {
        "min.insync.replicas": "2",
        "remote.storage.enable": "true",
        "internal.segment.bytes": "500",
        "local.retention.ms": "8000",
    },
)
"""Its records stay on the volumes for a few seconds after their upload."""
KINDS = ("segment", "page", "manifest", "claim", "topic", "offsets", "cluster")
_PUTS = ("put segment", "put manifest", "put page", "put other")
_OPERATIONS = ("put", "get", "list", "delete")
_WAIT_S = 5.0


class _Misreads:
    """Flips the last bit of the next uploaded segment whenever that upload reads it.

    Every other read of the file is intact, so the upload must verify the very bytes that it sends.
    """

    def __init__(self, journal: Journal, world: World) -> None:
        self._journal = journal
        self._world = world
        self.is_armed = False
        self._source: FileSource | None = None

    def patches(self) -> list[Patch]:
        read = FileSource.read

        def misread(source: FileSource, start: int, length: int) -> bytes:
            if self.is_armed and f"{KEPT}-0/" in source._file.path:
                self.is_armed, self._source = False, source
                self._note_misread()
            data = read(source, start, length)
            return _flipped(data, source.size - 1 - start) if source is self._source else data

        return [(FileSource, "read", misread)]

    def _note_misread(self) -> None:
        """Record the fault. Its broker rejects fetches of the batch until a repair has read the batch again."""
        for node in self._world.cluster.nodes:
            if node.process is current_process():
                self._journal.causes.damaged_batches.add((node.id, KEPT))
        self._journal.count("segments misread")


def _flipped(data: bytes, position: int) -> bytes:
    if not 0 <= position < len(data):
        return data
    return data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :]


def _is_offloaded_after_compaction(replica: Partition) -> bool:
    log, log_start = replica.log, replica.log_start_offset
    return log.compaction.superseded_below > log_start and not (
        log.config.compact and log.start_offset <= log_start
    )


class BucketDamage(Feature):
    """Damages one object at a time, and checks that it is replaced before any replica deletes its copy."""

    counts = ("objects damaged", "uploads corrupted", "segments misread")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._ledger = world.tiers.ledger
        self._bucket = self._ledger.bucket
        self._bucket.before_read = self._undo_hopeless_damage
        # The kind of each object that was damaged at rest, and the entries of the segments among them.
        self._kinds: dict[str, str] = {}
        self._entries: dict[str, Entry] = {}
        self._misreads = _Misreads(self.journal, world)
        kinds = {step.kind for step in world.schedule.steps}
        self._bucket.checks_checksums = not kinds & {"damage-object", "corrupt-upload"}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw damage in half of the schedules, and a fault of one operation in a third."""
        if rng.random() < 0.5:
            draft.topics.append(KEPT_TOPIC)
            for _ in range(rng.randint(1, 4)):
                kind = rng.choice(("segment", "segment", *KINDS))
                draft.add_step(rng, "damage-object", {"object": kind, "vanishes": rng.random() < 0.5})
            draft.add_step(rng, "corrupt-upload", {"request": rng.choice(_PUTS)})
            draft.add_step(rng, "misread-segment", {})
        if rng.random() < 0.33:
            details = {
                "hosts": [f"broker-{number}" for number in range(draft.machines)],
                "rates": {rng.choice(("REFUSED", "REFUSED", "SLOW", "STALLED")): 1.0},
                "requests": rng.choice(_OPERATIONS),
                "lasts": round(rng.uniform(5, 20), 3),
            }
            draft.add_step(rng, "bucket", details)

    def patches(self) -> list[Patch]:
        """Watch local retention. Objects are damaged right after their upload, so none may skip its last check."""
        remove_first = retention._remove_first

        def watched(log: Log, count: int, *, is_urgent: bool) -> int:
            if log.directory.rpartition("/")[2] == f"{KEPT}-0" and log.tier is not None:
                end = log.segments[count].base_offset
                # A full volume does not wait for the last check, but it must keep a guarded range.
                may_skip_check = is_urgent and end <= log.tier.guarded_from and self._is_volume_full()
                self._check_deletion(end, log.tier.log_start, may_skip_check=may_skip_check)
            return remove_first(log, count, is_urgent=is_urgent)

        return [(retention, "_remove_first", watched), (scrub, "FRESH_S", 0.0), *self._misreads.patches()]

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {
            "damage-object": self._damage,
            "corrupt-upload": self._corrupt_upload,
            "misread-segment": self._misread_segment,
        }

    async def _misread_segment(self, details: dict[str, Any]) -> None:
        self._misreads.is_armed = True

    async def _corrupt_upload(self, details: dict[str, Any]) -> None:
        self._bucket.corrupting.append(details["request"])

    async def _damage(self, details: dict[str, Any]) -> None:
        kind, loop = details["object"], self.world.cluster.loop
        until = loop.time() + _WAIT_S
        while loop.time() < until and not self.world.is_healed:
            # A manifest or page is rebuilt from the segments, so only one object is damaged at a time.
            key = None if any(self._unrepaired()) else self._choose(kind)
            if key is not None and key in self._bucket.objects:
                self._kinds[key] = kind
                if details["vanishes"] or kind == "claim":
                    self._bucket.hide(key)
                else:
                    self._bucket.flip_bit(key)
                self.journal.count("objects damaged")
                self.journal.event(f"{short(key)} {'vanishes' if details['vanishes'] else 'is damaged'}")
                return
            await asyncio.sleep(0.25)

    def _partition(self) -> LivePartition | None:
        return next(self.world.live_partitions({KEPT}), None)

    def _keys(self) -> PartitionKeys:
        return self._ledger._keys[KEPT, 0].topic.partition(0)

    def _choose(self, kind: str) -> str | None:
        partition, truth = self._partition(), self._ledger.truth((KEPT, 0))
        if partition is None or truth is None or truth.name.leader_epoch != partition.state.leader_epoch:
            return None
        keys = self._keys()
        if kind == "segment":
            tiers = [replica.tier for replica in partition.in_sync.values() if replica.tier is not None]
            # An object that has passed its last check, or is being checked, no longer has a copy that can be relied on.
            checked = max((max(t.guard.checked_through, t._bounds.wanted_check) for t in tiers), default=0)
            entries = [entry for entry in self._ledger.entries((KEPT, 0)) if entry.start_offset >= checked]
            if not entries or partition.leader is None:
                return None
            self._entries[entries[-1].key(keys)] = entries[-1]
            return entries[-1].key(keys)
        if kind == "page":
            return next((part.key(keys) for part in truth.parts if isinstance(part, PageRef)), None)
        if kind in ("manifest", "claim"):
            return keys.key(truth.name if kind == "manifest" else ClaimName(truth.name.leader_epoch))
        marker = {"topic": f"/{KEPT}-", "offsets": f"/{CONSUMER_OFFSETS}-", "cluster": "/cluster/"}[kind]
        return max(
            (key for key in self._bucket.objects if key.endswith(f".{kind}") and marker in key), default=None
        )

    def _undo_hopeless_damage(self) -> None:
        for key in [key for key in self._kinds if key in self._bucket.damaged]:
            entry, parsed = self._entries.get(key), parse_key(key)
            partitions = list(self.world.live_partitions({parsed.topic.topic})) if parsed is not None else []
            replicas = [replica for partition in partitions for replica in partition.in_sync.values()]
            # A recovering leader has no state of its own from which it could repair anything.
            if any(partition.state.recovering for partition in partitions) or (
                entry is not None
                and any(replica.log.start_offset > entry.start_offset for replica in replicas)
            ):
                self._put_back(key)
        for key in [key for key in self._bucket.damaged if self._is_only_description(key)]:
            self._put_back(key)

    def _put_back(self, key: str) -> None:
        self.journal.event(f"{short(key)} is put back")
        self.journal.excuse(Excuse.OBJECT_NOT_REPAIRED)
        del self._bucket.damaged[key]

    def _is_only_description(self, key: str) -> bool:
        """Whether this is a manifest that its leader can no longer write again, and that no successor can rebuild.

        Neither a recovering leader nor one whose log was offloaded after compaction rebuilds it
        (docs/design/tiering.md#damage-and-repair).
        """
        parsed = parse_key(key)
        if parsed is None or not isinstance(parsed.name, ManifestName):
            return False
        return any(
            partition.state.recovering or _is_offloaded_after_compaction(replica)
            for partition in self.world.live_partitions({parsed.topic.topic}, hidden=True)
            if partition.name[1] == parsed.partition
            and partition.state.leader_epoch > parsed.name.leader_epoch
            for replica in partition.in_sync.values()
        )

    def _unrepaired(self) -> Iterator[str]:
        """Yield the damaged objects that a reader or a restore would still need."""
        self._undo_hopeless_damage()
        for key in self._kinds.keys() & self._bucket.damaged.keys():
            directory, _, name = key.rpartition("/")
            if self._kinds[key] in ("segment", "page"):
                is_needed = self._keys().parse(key) in self._ledger._named[KEPT, 0]
            else:
                others = (other for other in self._bucket.objects if other.startswith(f"{directory}/"))
                suffix = name.rpartition(".")[2]
                is_needed = not any(other > key and other.endswith(suffix) for other in others)
            if is_needed:
                yield key

    def _is_volume_full(self) -> bool:
        """Whether a fault has taken the free space of the broker whose code is running."""
        nodes = self.world.cluster.nodes
        return any(
            node.process is current_process() and node.disk.capacity < USUAL_CAPACITY for node in nodes
        )

    def _check_deletion(self, end: int, log_start: int, *, may_skip_check: bool) -> None:
        for key in self._unrepaired():
            entry = self._entries.get(key)
            if entry is None or max(entry.start_offset, log_start) >= min(end, entry.end_offset):
                continue
            if may_skip_check:
                self.journal.excuse(Excuse.FULL_VOLUME_DELETES_COPY)
            else:
                self.journal.violation("good copy deleted", f"retention deletes the records of {short(key)}")

    def pending(self) -> Iterator[Finding]:
        """Wait until no damaged object is needed."""
        for key in sorted(self._unrepaired()):
            yield "not repaired", short(key)
