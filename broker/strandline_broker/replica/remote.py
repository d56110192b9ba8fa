"""The interfaces through which a partition reads its records in the bucket, and the errors of such reads.

Each *segment object* in the bucket contains a range of offsets, and the partition's manifest lists these objects. The
replication code knows neither format. It reads records through `RemoteLog`, and a new replica gets its initial state
through `TierBootstrap`.

The production implementations build on `strandline_tiered`, and tests substitute simpler ones. A `RemoteLog` does its own
chunking and caching (docs/design/tiering.md#reading-limits-faults). No method blocks the event loop, but each may be as
slow as the bucket.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from strandline_broker.log.producers import ProducerEntry
    from strandline_broker.log.state.transactions import AbortedTransaction


class RemoteError(Exception):
    """Base class of the expected errors of a read from the bucket."""


class RemoteUnavailable(RemoteError):  # noqa: N818 - names what was found
    """The bucket is unreachable, overloaded or too slow. A retry may succeed."""


class RemoteCorrupt(RemoteError):  # noqa: N818 - names what was found
    """An object in the bucket differs from what was uploaded. A retry is unlikely to succeed."""


class RemoteGone(RemoteCorrupt):
    """An object in the manifest is missing or damaged, but its records are not known to be lost.

    The object may be repaired, or a later leader has deleted it and can serve the request.
    """


class RemoteLost(RemoteGone):
    """The records are permanently lost.

    A listing of the bucket has confirmed that their object is gone, and that no later leader exists which could have
    deleted it. `is_first` means that no earlier record is readable either, for example because a lifecycle rule deleted
    the oldest objects. Consumers can then be treated as if the records had expired.
    """

    def __init__(self, message: str, *, is_first: bool) -> None:
        super().__init__(message)
        self.is_first = is_first


class NotRemote(RemoteError):  # noqa: N818 - names what was found
    """The offset is not in the manifest, because it is below the log start offset or was never uploaded."""


class OffsetAt(NamedTuple):
    """The result of a timestamp lookup: timestamp (ms), offset and leader epoch (-1 if unknown)."""

    timestamp: int
    offset: int
    leader_epoch: int


class RemoteLog(Protocol):
    """The records of one partition in the bucket, from the log start to `end_offset`, per the leader's manifest."""

    @property
    def log_start(self) -> int:
        """The first offset that retention or DeleteRecords has not deleted."""
        ...

    @property
    def end_offset(self) -> int:
        """The first offset that is not in the bucket. It never decreases."""
        ...

    async def read(self, offset: int, max_bytes: int) -> bytes | memoryview:
        """Return whole batches, starting with the one that contains `offset`: up to `max_bytes`, but at least one.

        The result may stop before `end_offset` and is never modified afterwards. Raises RemoteError.
        """
        ...

    async def read_with_aborts(
        self, offset: int, max_bytes: int
    ) -> tuple[bytes | memoryview, Sequence[AbortedTransaction]]:
        """Return the results of `read` and `aborted_transactions` from the same object. Raises RemoteError.

        Between two separate calls, a repair could replace the object with shorter ones, which list fewer transactions.
        """
        ...

    async def aborted_transactions(self, offset: int) -> Sequence[AbortedTransaction]:
        """Return the aborted transactions that overlap the range from `offset` to the end of its segment object.

        They may begin or end in other objects. Raises RemoteError.
        """
        ...

    async def offset_for_timestamp(self, timestamp: int, end: int) -> OffsetAt | None:
        """Return the first record below `end` whose timestamp (ms) is not below `timestamp`. Raises RemoteError."""
        ...

    async def max_timestamp(self, end: int) -> OffsetAt | None:
        """Return the first record with the highest timestamp among those below `end`. Raises RemoteError."""
        ...


class TrailerState(NamedTuple):
    """What a new replica must know about the records that it does not copy.

    A new replica copies only the tail of the log, and leaves the earlier records to the bucket. It still needs their
    leader epochs to detect a diverging log, and their producer state to detect duplicates once it leads.
    """

    epochs: Sequence[tuple[int, int]]
    """Pairs of a leader epoch and its first offset, in ascending order. All of them begin before the replica's start
    offset.
    """
    producers: Sequence[ProducerEntry]
    """The producers' state at the replica's start offset."""


class TierBootstrap(Protocol):
    """Provides a new replica with the state at the start offset that its leader chose.

    See docs/design/tiering.md#claim-then-read-write-then-look.
    """

    async def trailer_state(self, segment_key: str, offset: int) -> TrailerState:
        """Return the state at `offset`, the end of the segment object `segment_key`. Raises RemoteError."""
        ...
