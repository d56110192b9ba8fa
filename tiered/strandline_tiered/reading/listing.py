"""Groups the flat listing of a bucket by partition and topic, for restores and the inspection tools.

A bucket can have too many objects to hold their keys in memory. But a listing is sorted by key, so the objects of a
partition are adjacent, and a topic's manifests follow its partitions. `Grouping` therefore holds only one partition at
a time, and yields it as soon as a key of something else arrives:

    key passed to `add`             result
    orders-<id>/0/...               nothing yet
    orders-<id>/1/...               the `PartitionListing` of partition 0
    orders-<id>/topic/...           the `PartitionListing` of partition 1
    payments-<id>/0/...             the `TopicListing` of orders
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from strandline_tiered.formats.keys import (
    ClaimName,
    ManifestName,
    Name,
    OffsetsName,
    PartitionKeys,
    TopicKeys,
    TopicManifestName,
    parse_key,
)


@dataclass(frozen=True, slots=True)
class PartitionListing:
    """The objects of one partition. `sizes` maps the name of each object to its size in bytes."""

    keys: PartitionKeys
    sizes: Mapping[Name, int]

    @property
    def manifest(self) -> ManifestName | None:
        """The newest manifest, or None if none was published."""
        return max((name for name in self.sizes if isinstance(name, ManifestName)), default=None)

    @property
    def offsets(self) -> OffsetsName | None:
        """The newest snapshot of group offsets."""
        return max((name for name in self.sizes if isinstance(name, OffsetsName)), default=None)

    @property
    def claims(self) -> tuple[int, ...]:
        """The leader epochs of claims, ascending."""
        return tuple(sorted(name.leader_epoch for name in self.sizes if isinstance(name, ClaimName)))

    @property
    def highest_epoch(self) -> int:
        """The greatest leader epoch in any name, or 0 if there is none."""
        return max((name.leader_epoch for name in self.sizes), default=0)


@dataclass(frozen=True, slots=True)
class TopicListing:
    """A topic: the numbers of the partitions that have objects, and its topic manifests."""

    keys: TopicKeys
    partitions: tuple[int, ...] = ()
    names: tuple[TopicManifestName, ...] = ()

    @property
    def manifest(self) -> TopicManifestName | None:
        """The newest topic manifest."""
        return max(self.names, default=None)

    @property
    def highest_epoch(self) -> int:
        """The greatest epoch in the name of a topic manifest, or 0 if there is none."""
        return max((name.leader_epoch for name in self.names), default=0)


type Listing = PartitionListing | TopicListing


class _OpenPartition(NamedTuple):
    """The partition that is currently being collected."""

    keys: PartitionKeys
    sizes: dict[Name, int]


@dataclass(slots=True)
class Grouping:
    """Groups the objects of a sorted listing. Call `add` for each object, and then `end`.

    Both methods are generators, so they have no effect unless the caller iterates over the result.
    """

    foreign: int = 0
    """The number of keys that were skipped because they are not recognized as objects of a topic."""
    _partition: _OpenPartition | None = None
    _topic: TopicKeys | None = None
    """The topic of the last recognized key. The next two fields collect its partition numbers and topic manifests."""
    _partition_numbers: list[int] = field(default_factory=list)
    _topic_manifests: list[TopicManifestName] = field(default_factory=list)

    def add(self, key: str, size: int) -> Iterator[Listing]:
        """Add the next object, and yield any listings that it completes."""
        parsed = parse_key(key)
        if parsed is None:
            self.foreign += 1
            return
        if parsed.topic != self._topic:
            yield from self.end()
            self._topic = parsed.topic
        if isinstance(parsed.name, TopicManifestName):
            yield from self._end_partition()
            self._topic_manifests.append(parsed.name)
            return
        assert parsed.partition is not None, "only topic manifests belong to no partition"
        if self._partition is None or self._partition.keys.partition != parsed.partition:
            yield from self._end_partition()
            self._partition = _OpenPartition(parsed.topic.partition(parsed.partition), {})
        self._partition.sizes[parsed.name] = size

    def end(self) -> Iterator[Listing]:
        """Yield the partition and the topic that are still being collected, and start afresh."""
        yield from self._end_partition()
        if self._topic is not None:
            yield TopicListing(self._topic, tuple(self._partition_numbers), tuple(self._topic_manifests))
        self._topic, self._partition_numbers, self._topic_manifests = None, [], []

    def _end_partition(self) -> Iterator[Listing]:
        if self._partition is not None:
            self._partition_numbers.append(self._partition.keys.partition)
            yield PartitionListing(*self._partition)
            self._partition = None
