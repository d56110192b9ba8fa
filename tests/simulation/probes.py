"""Observes the brokers during a schedule: the leader of each epoch, log truncations, and whether replicas agree.

The probes are installed for one run, and do not change the product's behaviour.
"""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from tests.harness.brokers.partition_probes import probed
from tests.harness.mutation.patching import patched
from tests.simulation.excuses import Excuse
from tests.virtual.loop import current_process

from strandline_broker.replica.partition import Partition
from strandline_broker.replica.probe import PartitionProbe
from strandline_broker.server.volume import Volume
from strandline_cluster.model import SLICE_SIZE
from strandline_protocol.batch import iter_batches, read_header
from strandline_protocol.errors import DecodeError, KafkaError

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.node import Node

    from strandline_broker.log.log import Log

PartitionId = tuple[bytes, int]


class Probes(PartitionProbe):
    """The probes of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.journal = cluster.journal
        # The (broker, incarnation) that led each epoch.
        self._led: dict[tuple[PartitionId, int], tuple[int, int]] = {}
        self._clean_lives: set[tuple[int, int]] = set()

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Watch all partitions of this process's brokers."""
        mark_clean_stop = Volume.mark_clean_stop

        def watched_mark(volume: Volume) -> None:
            # After this point the broker writes nothing more to disk, however its process ends. It only releases its Lease.
            mark_clean_stop(volume)
            node = self._here()
            if node is not None:
                self.stopped_clean(node)

        with probed(self), patched([(Volume, "mark_clean_stop", watched_mark)]):
            yield

    def stopped_clean(self, node: Node) -> None:
        """Record that a broker's current incarnation stops cleanly, so the next one may resume its epochs."""
        self._clean_lives.add((node.id, node.lives))

    def _here(self) -> Node | None:
        process = current_process()
        return next((node for node in self.cluster.nodes if node.process is process), None)

    def after_start_over(self, partition: Partition, offset: int) -> None:
        """Count the discarded logs."""
        self.journal.count("logs started over")

    def after_lead(self, partition: Partition, *, is_new_epoch: bool) -> None:
        """Check that a new epoch has no other leader, and that the replicas agree."""
        node = self._here()
        if node is None or not is_new_epoch:
            return
        journal = self.journal
        name = f"{partition.topic}-{partition.index}"
        epoch = partition.leader_epoch
        journal.event(
            f"{node.host} leads {name} in epoch {epoch} from {partition.log.end_offset}, "
            f"high watermark {partition.high_watermark}"
        )
        journal.count("elections")
        epochs, place = journal.causes.leader_epochs, (partition.topic, partition.index)
        epochs[place] = max(epoch, epochs.get(place, 0))
        key = ((partition.topic_id, partition.index), epoch)
        before = self._led.get(key)
        now = (node.id, node.lives)
        if before is not None and before != now:
            # An incarnation in between may have died before it opened the volume.
            if before[0] == node.id and before in self._clean_lives:
                journal.excuse(Excuse.RESUMED_EPOCH)
            else:
                journal.violation("two leaders in one epoch", f"{name} epoch {epoch}: {before} and {now}")
        self._led[key] = now
        self.compare(partition.topic_id, partition.index)

    def before_truncate(self, partition: Partition, offset: int) -> None:
        """Check that no committed record is truncated."""
        node = self._here()
        journal = self.journal
        journal.count("truncations")
        name = f"{partition.topic}-{partition.index}"
        where = node.host if node is not None else "?"
        journal.event(f"{where} cuts {name} from {partition.log.end_offset} to {offset}")
        if offset >= partition.high_watermark:
            return
        # A follower whose records have all expired restarts at the leader's log start, unless it could be elected.
        is_empty = partition.log_start_offset == partition.log.end_offset
        if partition.topic in journal.unclean:
            journal.excuse(Excuse.UNCLEAN_ELECTION)
        elif is_empty and node is not None and not self._is_eligible(node, partition):
            journal.excuse(Excuse.EMPTY_LOG_TRUNCATED)
        else:
            journal.violation(
                "cut below the high watermark", f"{where} {name}: {partition.high_watermark} to {offset}"
            )

    def _is_eligible(self, node: Node, partition: Partition) -> bool:
        """Return whether the store has the broker in the partition's ISR or ELR."""
        slice_index, position = divmod(partition.index, SLICE_SIZE)
        for slice_ in self.cluster.partition_sets():
            if slice_.topic_id.bytes == partition.topic_id and slice_.slice_index == slice_index:
                state = slice_.partitions[position]
                return any(replica.broker_id == node.id for replica in (*state.isr, *state.elr))
        return False

    # -- replicas agree ------------------------------------------------------------------------------------------------

    def compare_all(self) -> None:
        """Compare all replicas of all partitions."""
        seen: dict[PartitionId, None] = {}
        for node in self.cluster.nodes:
            if node.ready and node.broker is not None:
                for partition in node.broker.replicas:
                    seen[partition.topic_id, partition.index] = None
        for topic_id, index in seen:
            self.compare(topic_id, index, finally_=True)

    def compare(self, topic_id: bytes, index: int, *, finally_: bool = False) -> None:
        """Compare each pair of a partition's replicas, up to the offset that both consider committed.

        With unclean elections, replicas may differ temporarily.
        """
        self.journal.count("comparisons")
        replicas: list[tuple[Node, Partition]] = []
        for node in self.cluster.nodes:
            if not node.ready or node.broker is None:
                continue
            partition = node.broker.replicas.find_for_broker(topic_id, index)
            if partition is not None and not partition.log.failed:
                replicas.append((node, partition))
        contents: list[dict[int, bytes]] = []
        for node, partition in replicas:
            try:
                contents.append(read_batches(partition, partition.high_watermark))
            except (DecodeError, KafkaError) as error:
                self.journal.violation("unreadable log", f"{node.host} {partition!r}: {error}")
                contents.append({})
        # A log stays cleaned after its topic has lost the policy `compact`.
        compacted = self.cluster.cleaner_enabled and any(
            one.log.config.compact or one.log.compaction.offsets.compacted_below for _, one in replicas
        )
        for second in range(1, len(replicas)):
            for first in range(second):
                one, other = replicas[first], replicas[second]
                problem = _difference(contents[first], contents[second])
                if problem and compacted:
                    problem = _origin_difference(contents[first], contents[second])
                    if not problem:
                        self.journal.excuse(Excuse.INDEPENDENT_COMPACTION)
                if problem and one[1].topic in self.journal.unclean and not finally_:
                    self.journal.excuse(Excuse.UNCLEAN_ELECTION)
                elif problem:
                    self.journal.violation(
                        "replicas differ",
                        f"{one[1].topic}-{index}: {one[0].host} and {other[0].host} at {problem}",
                    )


def without_damage(log: Log) -> contextlib.AbstractContextManager[None]:
    """Show a log as it was written. `combined/volumes.py` replaces this function while it flips bits."""
    return contextlib.nullcontext()


def read_batches(partition: Partition, end: int) -> dict[int, bytes]:
    """Return the batches below `end` by base offset."""
    with without_damage(partition.log):
        return _read_batches(partition.log, end)


def _read_batches(log: Log, end: int) -> dict[int, bytes]:
    batches: dict[int, bytes] = {}
    offset = log.start_offset
    while offset < end:
        found = log.read(offset, 1 << 20, end, min_one_batch=True)
        if found is None:
            break
        data, previous = found.read(), offset
        for start, header in iter_batches(data):
            if start + header.size > len(data):
                break
            batches[header.base_offset] = data[start : start + header.size]
            offset = header.next_offset
        if offset <= previous:
            raise DecodeError(f"a read at offset {previous} returned no whole batch at or after it")
    return batches


def _difference(first: dict[int, bytes], second: dict[int, bytes]) -> str:
    """Describe where two logs differ within their common range."""
    if not first or not second:
        return ""
    low = max(min(first), min(second))
    high = min(max(first), max(second))
    for offset in sorted(first.keys() | second.keys()):
        if low <= offset <= high and first.get(offset) != second.get(offset):
            return f"offset {offset}"
    return ""


def _origin_difference(first: dict[int, bytes], second: dict[int, bytes]) -> str:
    """Say where two compacted logs hold batches of different origin.

    Each replica compacts on its own, so their bytes differ. The combined mode compares their keys and values.
    """
    for offset in sorted(first.keys() & second.keys()):
        if _origin(first[offset]) != _origin(second[offset]):
            return f"offset {offset}"
    return ""


def _origin(batch: bytes) -> tuple[int, ...]:
    header = read_header(batch)
    return header.last_offset, header.leader_epoch, header.producer_id, header.producer_epoch
