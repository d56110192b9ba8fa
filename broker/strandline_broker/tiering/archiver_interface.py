"""Describes what the scrub, the repair and the merges of a partition's objects may use of their `Archiver`.

An `Archiver` keeps the bucket up to date with one partition. It owns a `BucketScrub`, which searches for missing or
damaged objects, a `BucketRepair`, which replaces them, and a `BucketMerger`. They need to call back into the archiver, and
depend on this protocol instead of the class. That avoids an import cycle and shows how much of the archiver they rely on.
"""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.tier import LeaderTier, PartitionTier
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
    from strandline_broker.tiering.uploader import SegmentUploader
    from strandline_tiered.formats.epochs import History
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.protocol.effects import BucketEffects
    from strandline_tiered.protocol.machine import ArchiverState
    from strandline_tiered.protocol.messages import Event


class ArchiverInterface(Protocol):
    """The archiver of one partition in one leader epoch. Only the archiver itself sets these fields."""

    partition: Partition
    leader_epoch: int
    keys: PartitionKeys
    """Builds the keys of this partition's objects in the bucket."""
    tier: PartitionTier
    leading: LeaderTier
    """What the partition knows about its tiered data, such as the offset up to which local segments may be deleted."""
    state: ArchiverState
    """The current state of the tiering protocol. Each event replaces it, so read it again after an `await`."""
    remote: BucketLog | None
    """Reads this partition's records from the bucket. None until the manifest, the list of its objects, is loaded."""
    bucket: BucketEffects
    """Executes the protocol's requests to the bucket, such as listings and deletions."""
    uploader: SegmentUploader
    reader: BucketReader
    has_scrubbed: bool
    """Whether a scrub has completed in this epoch."""
    clock: Clock
    problems: Problems
    """The conditions that the broker reports in its status."""

    @property
    def has_ended(self) -> bool:
        """Whether the leadership has ended or the archiver was closed."""
        ...

    @property
    def should_copy(self) -> bool:
        """Whether the topic's configuration sends new segments to the bucket."""
        ...

    @property
    def may_merge(self) -> bool:
        """Whether the partition's small objects may be merged now."""
        ...

    @property
    def local_epochs(self) -> History:
        """The leader epochs of the local log."""
        ...

    def precedes_takeover(self, epoch: int) -> bool:
        """Whether the other cluster of an accepted takeover may have written in this epoch."""
        ...

    def handle(self, event: Event) -> None:
        """Deliver an event to the tiering protocol, and start the work that the protocol requests in response."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` until it ends or the archiver is closed."""
        ...
