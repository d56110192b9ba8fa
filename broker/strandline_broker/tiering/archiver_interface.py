"""The part of an `Archiver` that its scrub and its repair use."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Any

    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.tier import PartitionTier
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
    from strandline_broker.tiering.uploader import SegmentUploader
    from strandline_tiered.formats.epochs import History
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.protocol.effects import BucketEffects
    from strandline_tiered.protocol.machine import ArchiverState
    from strandline_tiered.protocol.messages import Event


class ArchiverInterface(Protocol):
    """One partition in one leader epoch. `remote` is None until the manifest is loaded. Only the archiver sets fields."""

    partition: Partition
    leader_epoch: int
    keys: PartitionKeys
    tier: PartitionTier
    state: ArchiverState
    remote: BucketLog | None
    bucket: BucketEffects
    uploader: SegmentUploader
    reader: BucketReader
    clock: Clock
    problems: Problems

    @property
    def has_ended(self) -> bool:
        """Whether the leadership has ended or the archiver was closed."""
        ...

    @property
    def should_copy(self) -> bool:
        """Whether the topic's configuration sends new segments to the bucket."""
        ...

    @property
    def local_epochs(self) -> History:
        """The leader epochs of the local log."""
        ...

    def handle(self, event: Event) -> None:
        """Deliver an event to the protocol."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` until it ends or the archiver is closed."""
        ...
