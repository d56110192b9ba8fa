"""The shape of a load. A record's value is its id, followed by random bytes."""

from dataclasses import dataclass
from typing import Final

ID_BYTES: Final = 8
_OVERHEAD_BYTES: Final = 80
"""The most that a log stores in addition to a value, which is when the record has a batch of its own."""
_QUEUE_BYTES: Final = 64 << 20
"""The size of all producers' queues together."""


@dataclass(frozen=True, slots=True)
class Load:
    """The properties of a load that all trials of a run share."""

    topic: str
    partitions: int
    producers: int
    record_bytes: int

    def stored_bytes(self, record_count: int) -> int:
        """Return an upper limit on what a run of so many records adds to one replica, including the warm-up."""
        warm_up_bytes = self.producers * self.partitions * (ID_BYTES + _OVERHEAD_BYTES)
        return warm_up_bytes + record_count * (self.record_bytes + _OVERHEAD_BYTES)

    def records_within(self, max_bytes: int) -> int:
        """Return the most records for which `stored_bytes` stays within a limit."""
        return (max_bytes - self.stored_bytes(0)) // (self.record_bytes + _OVERHEAD_BYTES)

    @property
    def queue_bytes(self) -> int:
        """The size of one producer's queue."""
        return max(_QUEUE_BYTES // self.producers, 2 * self.record_bytes)


def id_of(value: bytes | None) -> int:
    """Return the id of the record that has this value."""
    return int.from_bytes((value or b"")[:ID_BYTES])
