"""The additional parts of a tiering schedule: the bucket, its probes, consumers of old records, and the final checks."""

import random
from typing import TYPE_CHECKING

from tests.checks.history import Read
from tests.simulation.bucket import Bucket
from tests.simulation.cold_reader import ColdReader
from tests.simulation.excuses import Excuse
from tests.simulation.journal import parse_value
from tests.simulation.ledger import Ledger
from tests.simulation.probes import read_batches
from tests.simulation.tier_probes import TierProbes

from strandline_protocol.batch import iter_records, read_header
from strandline_tiered.protocol.machine import ArchiverPhase

if TYPE_CHECKING:
    from tests.simulation.client import SimClient
    from tests.simulation.cluster import Cluster
    from tests.simulation.journal import TopicPartition

    from strandline_broker.replica.partition import Partition
    from strandline_broker.tiering.archiver import Archiver

_JUMP_CHANCE = 0.04


class Tiers:
    """The tiering parts of one run. Create this before any broker starts."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.journal = cluster.journal
        self._bucket = cluster.bucket = Bucket(cluster.loop, cluster.network.links, rng, cluster.journal)
        self.ledger = Ledger(cluster.journal, cluster.bucket)
        self.probes = TierProbes(cluster, self.ledger)

    def cold_reader(self, client: SimClient, partitions: list[TopicPartition]) -> ColdReader:
        """Return a consumer of old records."""
        return ColdReader(client, partitions, jump_chance=_JUMP_CHANCE, epoch_of=self._epoch_of)

    def _epoch_of(self, partition: TopicPartition) -> int:
        topic, index = partition
        for slice_ in self.cluster.partition_sets():
            if slice_.topic_name == topic:
                return slice_.partitions[index].leader_epoch
        return -1

    # -- final checks --

    def missing(self, leader: Partition, reader: ColdReader) -> list[str]:
        """Describe why a partition's tiers are not healthy yet or its consumer is not done."""
        name = (leader.topic, leader.index)
        position = reader.follower.positions.get(name)
        missing = []
        if position is not None and (name not in reader.finishing or position.offset < leader.high_watermark):
            missing.append(
                f"{reader.client.name} is at {position.offset} of {leader.high_watermark} in {name}"
            )
        return missing + self.unhealthy(leader)

    def unhealthy(self, leader: Partition) -> list[str]:
        """Describe what keeps a leader from uploading, and the sealed segments that it has not uploaded."""
        name = (leader.topic, leader.index)
        missing = []
        archiver = self._archiver(leader)
        if archiver is None:
            return [f"{name} has no archiver"] if leader.tier is not None else []
        state = archiver.state
        if state.phase is not ArchiverPhase.READY or state.problem:
            missing.append(f"the tiering of {name} is {state.phase.value}: {state.problem}")
        elif state.may_write and state.published is not None:
            sealed = leader.log.active.base_offset
            if leader.high_watermark >= sealed > state.published.upload_from:
                missing.append(f"{name} is uploaded to {state.published.upload_from} of {sealed}")
        return missing

    def failing(self, leader: Partition) -> bool:
        """Whether a leader's archiver is starting, waits for a new leader epoch, or is retrying a failed request."""
        archiver = self._archiver(leader)
        if archiver is None or archiver.state.phase is not ArchiverPhase.READY:
            return True
        if not archiver.state.may_write:
            return True
        # The store client waits for a Retry-After within one call, so the archiver sees no failure.
        if self._bucket.is_throttled(archiver.keys.prefix):
            return True
        return bool(archiver.state.problem or archiver.aligner.problem or archiver._retries._failing)

    def _archiver(self, leader: Partition) -> Archiver | None:
        for node in self.cluster.nodes:
            tiering = node.broker.tiering if node.broker is not None else None
            # Iterating over `tiering` would leave out hidden partitions.
            for archiver in tiering._archivers.values() if tiering is not None else ():
                if archiver.partition is leader:
                    return archiver
        return None

    def batches_before(self, leader: Partition) -> dict[int, bytes]:
        """Return the batches that a leader has in the bucket only, by base offset."""
        local_start = leader.log.start_offset
        found = self.ledger.batches((leader.topic, leader.index), 0, local_start)
        offsets = ((read_header(batch).base_offset, batch) for _, batch in found)
        return {offset: batch for offset, batch in offsets if offset < local_start}

    def everything(self, leader: Partition) -> list[Read]:
        """Return every record that was ever committed: the legitimately deleted, the uploaded and the local ones.

        This also checks that the tiers fit together.
        """
        name = (self.journal.label(leader.topic, leader.topic_id), leader.index)
        number = self.journal.number_of(name)
        self.probes.check(name)
        if leader.topic in self.journal.unclean:
            self.journal.excuse(Excuse.UNCLEAN_ELECTION)
        else:
            self.probes.note_local(leader)
        truth = self.ledger.truth(name)
        local_start = leader.log.start_offset
        # Until the leader has confirmed a manifest, that manifest may have a higher log start offset than the leader
        # reports.
        log_start = max(leader.log_start_offset, truth.log_start if truth is not None else 0)
        if log_start < self.journal.deleted[name]:
            self.journal.violation(
                "deletion forgotten",
                f"{name} begins at {log_start}, {self.journal.deleted[name]} was answered",
            )
        seen = self.journal.seen
        values = {offset: seen.get((number, offset)) for offset in range(log_start)}
        in_bucket = self.ledger.read(name, log_start, leader.high_watermark)
        values |= {offset: value for offset, value in in_bucket.items() if offset < local_start}
        for batch in read_batches(leader, leader.high_watermark).values():
            for record in iter_records(batch):
                if record.offset >= log_start:
                    values[record.offset] = record.value or b""
        for offset, stored in in_bucket.items():
            if values.get(offset) != stored:
                self.journal.violation(
                    "tiers differ", f"{name} offset {offset}: {stored!r}, here {values.get(offset)!r}"
                )
        holes = [offset for offset in range(log_start, leader.high_watermark) if values.get(offset) is None]
        if holes:
            self.journal.violation("hole", f"{name} offset {holes[0]} is in no tier")
        self.ledger.holds_released(name, {k: v for k, v in values.items() if v is not None})
        for offset, value in values.items():
            if value is not None and seen.get((number, offset), value) != value:
                self.journal.violation("one offset, two values", f"{name} offset {offset} in the end")
        return [
            Read(number, offset, parse_value(value)) for offset, value in values.items() if value is not None
        ]
