"""Observes local segment deletions and log start offsets during a tiering schedule, and reports them to the `Ledger`.

Like `Probes`, these probes are installed for one run. They lower some limits: manifests spill into pages after a few
entries instead of a thousand, and in most schedules two or three objects are enough for a merge.
"""

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from tests.harness.brokers.partition_probes import probed
from tests.harness.mutation.patching import Patch, patched
from tests.simulation.excuses import Excuse
from tests.simulation.faults import CLOCK_OFF_MS
from tests.simulation.probes import read_batches
from tests.virtual.loop import current_process

from strandline_broker.log.housekeeping import retention
from strandline_broker.log.names import (
    LOG_SUFFIX,
    hidden_log_key,
    log_directory,
    parse_log_directory,
    split_name,
)
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.probe import PartitionProbe
from strandline_broker.seams.clock import MAX_DEVIATION_MS
from strandline_broker.tiering import archiver
from strandline_broker.tiering.merging import runs
from strandline_tiered.formats.manifest import PageRef
from strandline_tiered.protocol import machine
from strandline_tiered.protocol.machine import ArchiverState, Context
from strandline_tiered.protocol.messages import Repaired

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.journal import TopicPartition
    from tests.simulation.ledger import Ledger
    from tests.simulation.node import Node

    from strandline_broker.log.log import Log


TAIL_ENTRIES = 6
PAGE_ENTRIES = 4
_EAGER_MERGES: list[Patch] = [
    (runs, "small_below_bytes", lambda config: 1_600),
    (runs.RunRules, "max_bytes", 5_000),
    (runs, "_MIN_COMPLETE_ENTRIES", 2),
    (runs, "_MIN_GROWING_ENTRIES", 3),
    (runs, "_MIN_GROWTH", 2),
]


class TierProbes(PartitionProbe):
    """The tiering probes of one run."""

    def __init__(self, cluster: Cluster, ledger: Ledger) -> None:
        self.cluster = cluster
        self.ledger = ledger
        ledger.on_truth = self._compare

    @contextlib.contextmanager
    def installed(self, *, eager_merges: bool) -> Iterator[None]:
        """Watch all logs of this process's brokers."""
        remove_first = retention._remove_first

        def watched_remove_first(log: Log, count: int, *, is_urgent: bool) -> int:
            log.check_producer_history()
            self._gives_up(log, log.segments[count].base_offset)
            return remove_first(log, count, is_urgent=is_urgent)

        few_entries = partial(Context, tail_entries=TAIL_ENTRIES, page_entries=PAGE_ENTRIES)
        patches = [(archiver, "Context", few_entries), (retention, "_remove_first", watched_remove_first)]
        if eager_merges:
            patches += _EAGER_MERGES
        with probed(self), patched([*patches, self._counting_merges()]):
            yield

    def _counting_merges(self) -> Patch:
        """Return a patch that counts the merges whose results enter a draft."""
        finish_repair = machine._finish_repair

        def counted(state: ArchiverState, event: Repaired, context: Context) -> ArchiverState:
            after = finish_repair(state, event, context)
            if event.effect.is_merge and after.draft is not state.draft:
                self.ledger.journal.count("merges")
                self.ledger.journal.count("merges of pages", isinstance(event.parts[0], PageRef))
            return after

        return machine, "_finish_repair", counted

    # -- what replicas do ----------------------------------------------------------------------------------------------

    def _here(self) -> Node | None:
        process = current_process()
        return next((node for node in self.cluster.nodes if node.process is process), None)

    def _who(self) -> str:
        node = self._here()
        return node.host if node is not None else "?"

    def _name(self, partition: Partition) -> TopicPartition:
        return self.ledger.journal.label(partition.topic, partition.topic_id), partition.index

    def _name_of_log(self, log: Log) -> TopicPartition | None:
        """Return None for the log of a deletable topic that is not open as a partition, because its id is unknown."""
        node = self._here()
        if node is not None and node.broker is not None and node.ready:
            partition = node.broker.replicas.partition_of(log)
            if partition is not None:
                return self._name(partition)
        name = parse_log_directory(log.directory.rpartition("/")[2])
        return None if name is None or name[0] in self.ledger.journal.deletable else name

    def _gives_up(self, log: Log, offset: int) -> None:
        partition = self._name_of_log(log)
        if partition is None or log.tier is None:
            return
        journal = self.ledger.journal
        journal.count("local deletions")
        journal.event(f"{self._who()} gives up {partition[0]}-{partition[1]} below {offset}")
        self.ledger.begins_here(partition, offset, self._who())

    def after_start_over(self, partition: Partition, offset: int) -> None:
        """Check that the bucket has the records before the new start."""
        self.ledger.journal.count("replicas begun in the middle", offset > 0)
        self.ledger.begins_here(self._name(partition), offset, self._who())

    def after_lead(self, partition: Partition, *, is_new_epoch: bool) -> None:
        """Check the bucket at every election."""
        if is_new_epoch:
            self.check(self._name(partition))

    def before_authorize(self, log: Log, offset: int) -> None:
        """Report the released records of a topic with unclean elections."""
        name = parse_log_directory(log.directory.rpartition("/")[2])
        if name is not None and name[0] in self.ledger.journal.unclean:
            self.ledger.releases(name, offset)

    def before_request_log_start(self, log: Log, offset: int) -> None:
        """Report the request, so that the ledger can compare it with the retention settings."""
        node = self._here()
        partition = self._name_of_log(log)
        if partition is None or node is None or offset <= self.ledger.journal.log_starts[partition]:
            return
        found = node.broker.replicas.partition_of(log) if node.broker is not None else None
        if found is not None:
            self.note_local(found)
            uncommitted = sum(
                len(batch)
                for base, batch in read_batches(found, log.end_offset).items()
                if base >= found.high_watermark
            )
            # Several clocks can be off by `CLOCK_OFF_MS` together, but only one by more.
            latest_ms = node.cluster.clock.now_ms() + CLOCK_OFF_MS + MAX_DEVIATION_MS
            now_ms = min(node.broker.clock.now_ms(), latest_ms)
            self.ledger.asks_for_log_start(partition, offset, log.config, now_ms, uncommitted)

    def note_local(self, partition: Partition) -> None:
        """Report a leader's local batches to the ledger, because they may be deleted and may count towards retention."""
        for batch in read_batches(partition, partition.high_watermark).values():
            self.ledger.note(self._name(partition), batch, f"the log of {self._who()}")

    def before_raise_log_start(self, partition: Partition, offset: int) -> None:
        """Report the new log start of a tiered partition."""
        if partition.tier is None or offset <= partition.log_start_offset:
            return
        name = self._name(partition)
        if partition.is_leader:
            self.note_local(partition)
            self.ledger.journal.count("log starts raised")
            self.ledger.journal.event(f"{self._who()} lets {name[0]}-{name[1]} begin at {offset}")
        self.ledger.raises_log_start(name, offset, self._who())

    # -- all replicas --------------------------------------------------------------------------------------------------

    def check(self, name: TopicPartition) -> None:
        """Check that the bucket has every record that a replica of the partition lacks."""
        if name[0] in self.ledger.journal.purged:
            return
        self.ledger.entries(name)
        self._compare(name)

    def _compare(self, name: TopicPartition) -> None:
        ledger = self.ledger
        truth = ledger.truth(name)
        newest_epoch = truth.name.leader_epoch if truth else 0
        bucket_end = max(truth.end_offset if truth else 0, ledger.journal.log_starts[name])
        for node, partition in self._open_replicas(name):
            start = partition.log.start_offset
            is_newest_leader = partition.is_leader and partition.leader_epoch >= newest_epoch
            # A replica may have relied on a manifest that has vanished since. Another one must then have the records.
            may_have_relied = not is_newest_leader and bucket_end < start <= ledger.end_of_vanished_manifests(
                name
            )
            if may_have_relied and self._has_in_sync_copy(name, bucket_end):
                ledger.journal.excuse(Excuse.VANISHED_MANIFEST)
            else:
                ledger.begins_here(name, start, node.host)

    def _open_replicas(self, name: TopicPartition) -> Iterator[tuple[Node, Partition]]:
        topic_key = self.ledger.journal.topic_key(name[0])
        for node in self.cluster.nodes:
            if node.ready and node.broker is not None:
                partition = node.broker.replicas.find_for_broker(topic_key, name[1])
                if partition is not None and partition.tier is not None and not partition.log.failed:
                    yield node, partition

    def _has_in_sync_copy(self, name: TopicPartition, offset: int) -> bool:
        """Return whether the log of an in-sync replica begins at or before `offset`. Its broker need not be running."""
        for part in self.cluster.partition_sets():
            if self.ledger.journal.label(part.topic_name, part.topic_id.bytes) == name[0]:
                key = (part.topic_name, name[1])
                directory = log_directory(*(hidden_log_key(*key, part.topic_id) if part.deleting else key))
                nodes = map(self.cluster.node, part.partitions[name[1]].isr_ids)
                return any(base <= offset for node in nodes for base in _base_offsets(node, directory))
        return False


def _base_offsets(node: Node, directory: str) -> Iterator[int]:
    """Yield the base offsets of the segments that a node's volume has in a log's directory."""
    for path, _ in node.disk.files():
        parent, _, file = path.rpartition("/")
        if parent.rpartition("/")[2] == directory and file.endswith(LOG_SUFFIX):
            yield split_name(file)[0]
