"""Records where a schedule has injected the faults that explain an error or an alarm.

A check accepts an error only if a fault has hit the same broker, topic or partition. Most causes end when the cluster has
recovered. Only the simulator writes this record, so a mistake of the product cannot excuse itself.
"""

from dataclasses import dataclass, field

from strandline_broker.replica.remote_reads import FAILURE_TIMEOUT_S

TopicPartition = tuple[str, int]

_BUCKET_AFTERMATH_S = 30.0
"""How long after a fault of the bucket a broker may still wait for a stalled request or for its backoff."""


@dataclass(slots=True)
class BucketFaults:
    """The start of the first fault between one host and the bucket, and the end of the last one."""

    began_at: float
    ends_at: float


@dataclass
class Causes:
    """The faults of one run so far. Topics are given by name, and brokers by id."""

    disk_errnos: set[int] = field(default_factory=set)
    """The error numbers that some disk was set up to return."""
    impaired_disks: set[int] = field(default_factory=set)
    """The brokers whose disk was full, failing, slow or hanging since the cluster was last healthy."""
    damaged_batches: set[tuple[int, str]] = field(default_factory=set)
    """The broker and the topic of each flipped bit that the cluster has to repair before it counts as healthy."""
    damaged_files: set[tuple[int, str | None]] = field(default_factory=set)
    """The same for other files, whose damage may be found at any time. The topic is None for a file of the whole broker."""
    damaged_objects: set[str] = field(default_factory=set)
    """The topics of which an object in the bucket was damaged or has vanished."""
    deleted_objects: set[TopicPartition] = field(default_factory=set)
    """The partitions of which a broker has deleted a segment or a page from the bucket."""
    leader_epochs: dict[TopicPartition, int] = field(default_factory=dict)
    """The highest epoch in which a broker has led each partition. A leader of a lower epoch is deposed."""
    bucket_faults: dict[str, BucketFaults] = field(default_factory=dict)
    """By host."""
    restored_volumes: set[int] = field(default_factory=set)
    """The brokers whose whole volume was restored from a backup."""
    restored_logs: set[tuple[int, TopicPartition]] = field(default_factory=set)
    """The broker and the partition of each directory that was removed or restored from a backup."""
    is_store_recovering: bool = False
    """Whether the cluster store was restored from a backup since the cluster was last healthy."""
    is_write_back_accepted: bool = False
    """Whether an administrator has asked for lost PartitionSets, which makes all brokers freeze once."""

    def note_disk_fault(self, broker_id: int, errno: int | None = None) -> None:
        """Record that a disk fails with `errno`, or without one that it is slow."""
        self.impaired_disks.add(broker_id)
        if errno is not None:
            self.disk_errnos.add(errno)

    def note_bucket_fault(self, hosts: list[str], now: float, duration_s: float) -> None:
        """Record that the requests of these hosts to the bucket may fail from now on."""
        for host in hosts:
            faults = self.bucket_faults.setdefault(host, BucketFaults(now, now))
            faults.ends_at = max(faults.ends_at, now + duration_s)

    def note_healthy(self) -> None:
        """End the causes that a healthy cluster has overcome."""
        self.impaired_disks.clear()
        self.damaged_batches.clear()
        self.is_store_recovering = False

    def is_disk_impaired(self, broker_id: int, topic: str) -> bool:
        """Whether a broker's disk has failed, or its log of a topic was damaged, since the cluster was last healthy."""
        return broker_id in self.impaired_disks or (broker_id, topic) in self.damaged_batches

    def has_damaged_file(self, broker_id: int, topic: str) -> bool:
        """Whether a file that a broker needs for a topic was ever damaged."""
        return (broker_id, topic) in self.damaged_files or (broker_id, None) in self.damaged_files

    def is_bucket_overdue(self, host: str, now: float) -> bool:
        """Whether a broker's reads from the bucket may have failed for so long that it reports an error to consumers."""
        faults = self.bucket_faults.get(host)
        if faults is None:
            return False
        return faults.began_at + FAILURE_TIMEOUT_S <= now <= faults.ends_at + _BUCKET_AFTERMATH_S

    def brokers_with_old_log(self, partition: TopicPartition) -> set[int]:
        """Return the brokers whose log of a partition was rolled back, alone or with its volume."""
        return self.restored_volumes | {
            broker_id for broker_id, log in self.restored_logs if log == partition
        }
