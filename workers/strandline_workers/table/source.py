"""Gives a Table's writer blocking access to the topic that it copies.

The writer is synchronous, because the Iceberg and Arrow libraries block, but the Kafka client is asynchronous. `Source`
owns a private event loop and runs it only for the duration of each call. Decoding and commits happen between the calls,
so they never delay a request that is in flight.
"""

import asyncio
import bisect
from collections.abc import Mapping
from functools import partial
from typing import Final

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot

from strandline_broker.seams.clock import Clock
from strandline_client.kafka.apis import READ_APIS
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import open_connections
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.groups import Committed, commit_offsets
from strandline_client.kafka.retry import RetryPolicy, retry
from strandline_cluster.model.table import TableReason, TableSpec
from strandline_cluster.settings import tool_clients
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_workers.table import lineage
from strandline_workers.table.access import Access
from strandline_workers.table.checkpoint import KEY, Checkpoint
from strandline_workers.table.errors import NEW_TABLE, ProblemError
from strandline_workers.table.follower import DivergedError, Follower

_COORDINATOR_MOVED: Final = (ErrorCode.NOT_COORDINATOR, ErrorCode.NETWORK_EXCEPTION)
_ONE_RETRY: Final = RetryPolicy(timeout_s=0, codes=_COORDINATOR_MOVED, min_attempts=2)


async def commit_group_offsets(cluster: Cluster, spec: TableSpec, offsets: Mapping[int, int]) -> str | None:
    """Commit the table's offsets to its consumer group. Return a warning if that fails, and otherwise None.

    The writer never resumes from these offsets, because the table has its own checkpoint. They exist so that tools
    which monitor consumer lag also cover the table.
    """
    committed = {(spec.topic, partition): Committed(offset) for partition, offset in offsets.items()}
    try:
        await retry(cluster, _ONE_RETRY, partial(commit_offsets, cluster, spec.group, committed))
    except RequestError as error:
        is_denied = error.code is ErrorCode.GROUP_AUTHORIZATION_FAILED
        next_step = "the user needs the permission Read on that group" if is_denied else "the writer retries"
        return (
            f"cannot commit the offsets of the group {spec.group} ({error}), so alerts on lag do not cover the "
            f"table; {next_step}"
        )
    return None


class Source:
    """The connections to the cluster, and the `Follower` that reads the topic from a checkpoint."""

    def __init__(self, spec: TableSpec, access: Access, clock: Clock, checkpoint: Checkpoint | None) -> None:
        self._spec = spec
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._connections = open_connections(access.source, tool_clients.TABLE)
        self._cluster = Cluster(self._connections, READ_APIS | {ApiKey.OFFSET_COMMIT})
        self.follower = Follower(self._cluster, clock, spec, checkpoint)

    def close(self) -> None:
        """Close the connections."""

        async def close_connections() -> None:
            self._connections.close()

        with self._runner:
            self._runner.run(close_connections())

    def poll(self) -> bool:
        """Fetch once into the follower's backlog, and return whether more records are ready. See `Follower.poll`."""
        return self._runner.run(self.follower.poll())

    def commit_offsets(self, offsets: Mapping[int, int]) -> str | None:
        """Commit the offsets of the table's group. Return a warning if that fails."""
        return self._runner.run(commit_group_offsets(self._cluster, self._spec, offsets))

    def explain(self, divergence: DivergedError, metadata: TableMetadata) -> ProblemError:
        """Return the error for a topic that has lost or replaced records which the table contains.

        A user can continue by rolling the table back. This method therefore queries the cluster for the newest snapshot
        whose records the topic still has, and names it in the message.
        """
        spec = self._spec
        try:
            snapshot = self._last_agreeing_snapshot(metadata)
        except RequestError as error:
            step = f"the last snapshot that agrees with the topic is not yet known ({error})"
        else:
            if snapshot is None:
                step = f"no snapshot that the table still has agrees with the topic, so {NEW_TABLE}"
            else:
                step = (
                    f"save them, and then roll the table back to snapshot {snapshot.snapshot_id} to continue"
                )
        first, *others = divergence.partitions
        others_note = f" (and {len(others)} more partitions)" if others else ""
        return ProblemError(
            TableReason.DIVERGED,
            f"{spec.topic}-{first}{others_note} has lost or replaced records that {spec.table} has, as after a "
            f"restore or an unclean election. The table's later rows may be their only copy; {step}",
        )

    def _last_agreeing_snapshot(self, metadata: TableMetadata) -> Snapshot | None:
        """Return the newest of the writer's snapshots whose checkpoint the logs still continue. Raises RequestError."""

        def agrees(snapshot: Snapshot) -> bool:
            checkpoint = lineage.parse(self._spec.table, lineage.summary_value(snapshot, KEY) or "")
            return self._runner.run(self.follower.agrees_with(checkpoint))

        # The newest snapshot is the first. If a snapshot agrees, all older ones do, so a binary search finds it.
        own_snapshots = [
            snapshot for snapshot in lineage.ancestors(metadata) if lineage.summary_value(snapshot, KEY)
        ]
        index = bisect.bisect_left(own_snapshots, x=True, key=agrees)
        return own_snapshots[index] if index < len(own_snapshots) else None
