"""The seam through which tests observe a partition and inject faults into it.

Compiled code calls methods directly, so a test cannot wrap those of `Partition`. It passes a *probe* to the constructor
instead. A broker in production has no probe, and pays one comparison with None at each place that would call it.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strandline_broker.log.log import Log


class TierProbe:
    """Receives the events of the partitions' remote tiers. This base class ignores them."""

    def before_request_log_start(self, log: Log, offset: int) -> None:
        """Observe a leader that requests a log start offset from the bucket."""

    def before_authorize(self, log: Log, offset: int) -> None:
        """Observe a leader that allows the replicas to delete their local records below `offset`."""


class PartitionProbe[Partition](TierProbe):
    """Receives the events of partitions. This base class ignores them and injects no fault.

    `Partition` is a type parameter, because the module of that class imports this one.
    """

    def after_lead(self, partition: Partition, *, is_new_epoch: bool) -> None:
        """Observe a leader that has begun an epoch, or has applied a change within its epoch."""

    def before_stage(self, partition: Partition) -> None:
        """Raise KafkaError to reject a batch."""

    def after_stage(self, partition: Partition, records: memoryview, base_offset: int) -> None:
        """Observe a batch that has got its offsets."""

    def after_marker(self, partition: Partition, offset: int) -> None:
        """Observe a coordinator's transaction marker that has got its offset."""

    def holds_high_watermark(self, partition: Partition) -> bool:
        """Return True to keep the high watermark unchanged. Called at every attempt to advance it."""
        return False

    def after_advance(self, partition: Partition) -> None:
        """Observe a leader whose high watermark has advanced."""

    def before_client_read(self, partition: Partition) -> None:
        """Raise KafkaError to fail a Fetch on a client listener that is about to read records."""

    def follower_delay_s(self, partition: Partition, replica_id: int) -> float:
        """Return how long the leader withholds records from a follower, even if the follower is in sync."""
        return 0.0

    def before_truncate(self, partition: Partition, offset: int) -> None:
        """Observe a log that is about to be truncated to `offset`."""

    def after_start_over(self, partition: Partition, offset: int) -> None:
        """Observe a log that was discarded, and now starts at `offset`."""

    def before_raise_log_start(self, partition: Partition, offset: int) -> None:
        """Observe a replica that is about to raise its log start offset in both tiers."""
