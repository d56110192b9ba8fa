"""Observes where a consumer resumes after it has tried to fetch deleted records.

Strandline counts the records that a group never read, but a consumer resets its offset without telling the broker. The
leader can only infer the reset from two fetches. Suppose that a log holds the offsets from 150 to 400:

1. A consumer fetches offset 100 and receives OFFSET_OUT_OF_RANGE. This is a *miss*, and 100 is its *start*. The fetch
   handler calls `FetchResets.note_out_of_range`.
2. The client chooses a new offset, usually according to `auto.offset.reset`.
3. The same connection fetches the partition again, say at offset 400. The fetch handler calls `FetchResets.note_fetch`,
   which concludes that the consumer has also jumped over the existing records from 150 on.

Both facts are stored with the partition (`replica.misses`), where the group coordinators look them up. Only the fetches of
connections that have just received the error are examined, so other fetches pay nothing for this.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.api.fetch_sessions import FetchTarget, TopicKey
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_protocol.fetch import FetchRequest

_RESET_TIMEOUT_S: Final = 60.0
"""How long to wait for the fetch that follows the error. A later fetch is assumed to be unrelated to the error."""


class _PendingResets(NamedTuple):
    """The resets that one connection has yet to complete."""

    miss_starts: dict[tuple[TopicKey, int], int]
    """The offset of the failed fetch, by topic and partition."""
    expires_at: float
    """When to stop waiting for these resets, in seconds on the monotonic clock."""


class FetchResets:
    """Records misses and the fetches that follow them."""

    __slots__ = ("_replicas", "pending_by_connection")

    def __init__(self, replicas: PartitionTable) -> None:
        self._replicas = replicas
        self.pending_by_connection: dict[Connection, _PendingResets] = {}
        """The connections between steps 1 and 3. Usually there are none, and the fetch handler then skips `note_fetch`."""

    def note_out_of_range(
        self, connection: Connection, target: FetchTarget, partition: Partition, now: float
    ) -> None:
        """Record a miss, and wait for the connection's next fetch. A fetch beyond the log end is ignored."""
        log_start = _readable_from(partition)
        if not 0 <= target.fetch_offset < log_start:
            return
        partition.misses.add(target.fetch_offset, log_start, now)
        earlier = self.pending_by_connection.get(connection)
        miss_starts = {} if earlier is None else earlier.miss_starts
        miss_starts[target.key, target.index] = target.fetch_offset
        self.pending_by_connection[connection] = _PendingResets(miss_starts, now + _RESET_TIMEOUT_S)

    def note_fetch(self, connection: Connection, request: FetchRequest, now: float) -> None:
        """Record where a connection resumes the partitions for which it has just received OFFSET_OUT_OF_RANGE.

        It is enough to look at the request, because even an incremental fetch names each partition whose offset has
        changed.
        """
        pending = self.pending_by_connection.get(connection)
        if pending is None:
            return
        if now > pending.expires_at:
            del self.pending_by_connection[connection]
            return
        for key, parts in request.topics:
            for index, _, fetch_offset, *_ in parts:
                miss_start = pending.miss_starts.pop((key, index), None)
                if miss_start is None or fetch_offset <= miss_start:
                    continue  # the consumer has not jumped over anything
                partition = self._replicas.find(key, index)
                if partition is not None and fetch_offset <= partition.log.end_offset:
                    partition.misses.add_resumption(miss_start, fetch_offset, _readable_from(partition), now)
        if not pending.miss_starts:
            del self.pending_by_connection[connection]

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self.pending_by_connection.pop(connection, None)


def _readable_from(partition: Partition) -> int:
    """Return the first offset that consumers can read. With tiered storage, that offset can be in the bucket."""
    return partition.log.start_offset if partition.tier is None else partition.tier.readable_from
