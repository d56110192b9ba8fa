"""The part of a restore's report that tells the user which records were lost. This module does no I/O.

If the user allows it, a restore continues although objects in the bucket are missing or damaged. The offsets of those
objects become *gaps* in the restored partitions (`gaps.py`). `GapReport` lists the gaps, and warns about their less
obvious effects on transactions, compacted topics and mirrored topics.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from strandline_backup.restore.plan import FoundPartition, FoundTopic, Gap
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.settings.mirroring import is_following
from strandline_tiered.formats.keys import PartitionKeys


class MissingRange(NamedTuple):
    """A gap in one partition. Its string form is a line of the report."""

    keys: PartitionKeys
    gap: Gap
    is_at_end: bool
    """Whether the restored partition ends where the gap begins, so that new records will get the lost offsets."""

    def __str__(self) -> str:
        start_offset, end_offset, open_transactions = self.gap
        effect = "new records reuse these offsets" if self.is_at_end else "consumers skip them"
        if open_transactions:
            effect += (
                f"; {plural(open_transactions, 'committed transaction')} began earlier and may be incomplete"
            )
        return f"{_name(self.keys)}: offsets {start_offset} to {end_offset - 1} are missing; {effect}"

    def to_object(self) -> dict[str, Any]:
        """Return an item of `missingRanges`."""
        return {
            "topic": self.keys.topic,
            "partition": self.keys.partition,
            "startOffset": self.gap.start_offset,
            "endOffset": self.gap.end_offset,
            "openTransactions": self.gap.open_transactions,
        }


class GapReport:
    """The gaps of the restored `topics`. `undescribed` names the topics that were left out for lack of a topic manifest."""

    def __init__(self, topics: Sequence[FoundTopic], undescribed: Sequence[str]) -> None:
        self._undescribed = undescribed
        self.ranges: list[MissingRange] = []
        self.stale_partitions: list[str] = []
        """The compacted partitions in which a key may have an outdated value."""
        for topic in topics:
            for partition in topic.partitions:
                self._add_partition(partition)
        # A mirror continues to copy at the end of a partition. It therefore fetches a gap at the end again, but never one
        # that later records follow.
        with_inner_gap = {missing.keys.topic_id for missing in self.ranges if not missing.is_at_end}
        self._incomplete_mirrors = [
            topic.keys.topic
            for topic in topics
            if topic.keys.topic_id in with_inner_gap
            and topic.manifest
            and is_following(topic.manifest.config)
        ]

    def _add_partition(self, partition: FoundPartition) -> None:
        manifest = partition.manifest
        if manifest is None:
            return
        for gap in partition.gaps:
            self.ranges.append(
                MissingRange(partition.keys, gap, is_at_end=gap.end_offset > manifest.end_offset)
            )
        # A gap may have had the newest value or the tombstone of a key. An older object that replaces a lost one may have
        # values that compaction had removed.
        if partition.has_older_copy or (partition.gaps and manifest.compacted):
            self.stale_partitions.append(_name(partition.keys))

    def warnings(self) -> Iterator[str]:
        """Yield one warning for each kind of loss that has occurred."""
        if self.ranges:
            offsets = sum(missing.gap.end_offset - missing.gap.start_offset for missing in self.ranges)
            names = list(dict.fromkeys(_name(missing.keys) for missing in self.ranges))
            yield (
                f"missing or damaged objects left {plural(len(self.ranges), 'gap')} with {plural(offsets, 'offset')} "
                f"({first_names(names)}). A committed transaction with records in a gap is incomplete, and its other "
                "records and group offsets stay committed. Aborted records stay hidden"
            )
        if self.stale_partitions:
            names = self.stale_partitions
            yield (
                f"in {plural(len(names), 'compacted partition')}, keys may be missing, have an older value or return "
                f"after their deletion: {first_names(names)}"
            )
        if self._incomplete_mirrors:
            names = self._incomplete_mirrors
            yield (
                f"the copier does not fill the gaps of {plural(len(names), 'mirrored topic')}, and a promotion does not "
                f"report them: {first_names(names)}. If the mirror's source still has the records, delete these topics "
                "to copy them again"
            )
        if self._undescribed:
            yield f"{plural(len(self._undescribed), 'topic')} had no topic manifest: {first_names(self._undescribed)}"


def _name(keys: PartitionKeys) -> str:
    return f"{keys.topic}-{keys.partition}"
