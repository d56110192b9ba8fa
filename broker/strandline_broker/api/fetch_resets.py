"""Finds the offset at which a consumer resumes after a fetch below the log start (`replica.skips`).

A consumer that fetches deleted records receives OFFSET_OUT_OF_RANGE. That is a *skip*, and the offset of the failed fetch
is its start. The client then chooses where to resume, usually by `auto.offset.reset`. The leader sees the chosen offset in
the connection's next fetch of the partition. Only connections that have just received the error are examined.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.api.fetch_sessions import FetchTarget, TopicKey
    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.wire.fetch import FetchRequest

_RESET_TIMEOUT_S: Final = 60.0
"""A fetch after this time is not the result of the error."""


class _AwaitedResets(NamedTuple):
    """The resets that one connection has yet to complete."""

    skip_starts: dict[tuple[TopicKey, int], int]
    """The offset of the failed fetch, by topic and partition."""
    until: float
    """Seconds on the monotonic clock."""


class FetchResets:
    """Records skips and the fetches that follow them."""

    __slots__ = ("_replicas", "awaited")

    def __init__(self, replicas: ReplicaManager) -> None:
        self._replicas = replicas
        self.awaited: dict[Connection, _AwaitedResets] = {}
        """Usually empty. The fetch handler calls `note_fetch` only if it is not."""

    def note_out_of_range(
        self, connection: Connection, target: FetchTarget, partition: Partition, now: float
    ) -> None:
        """Note a fetch that was out of range, unless it was beyond the log end."""
        log_start = _readable_from(partition)
        if not 0 <= target.fetch_offset < log_start:
            return
        partition.skips.add(target.fetch_offset, log_start, now)
        earlier = self.awaited.get(connection)
        skip_starts = {} if earlier is None else earlier.skip_starts
        skip_starts[target.key, target.index] = target.fetch_offset
        self.awaited[connection] = _AwaitedResets(skip_starts, now + _RESET_TIMEOUT_S)

    def note_fetch(self, connection: Connection, request: FetchRequest, now: float) -> None:
        """Note the new offsets in a request. An incremental fetch names each partition whose offset has changed."""
        awaited = self.awaited.get(connection)
        if awaited is None:
            return
        if now > awaited.until:
            del self.awaited[connection]
            return
        for key, parts in request.topics:
            for index, _, fetch_offset, *_ in parts:
                skip_start = awaited.skip_starts.pop((key, index), None)
                if skip_start is None or fetch_offset <= skip_start:
                    continue  # the consumer has not jumped over anything
                partition = self._replicas.find(key, index)
                if partition is not None and fetch_offset <= partition.log.end_offset:
                    partition.skips.add_resumption(skip_start, fetch_offset, _readable_from(partition), now)
        if not awaited.skip_starts:
            del self.awaited[connection]

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has closed."""
        self.awaited.pop(connection, None)


def _readable_from(partition: Partition) -> int:
    return partition.log.start_offset if partition.tier is None else partition.tier.readable_from
