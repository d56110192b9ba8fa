"""Remembers how far `strandline groups requeue` has got, so that the next run does not write the same jobs again.

The position in the dead-letter topic is stored as the committed offsets of a consumer group without members, the
*progress group*. Each queue of a share group has its own progress group, because a run skips the letters of the other
queues. Brokers recognize the name, and do not expire these offsets.

If the dead-letter topic is truncated, new letters get offsets below the committed one, and would never be handled. Each
commit therefore has `<topic id>:<leader epoch>` as its metadata. The next run asks the leader where that epoch ends,
and continues no later than there, as a consumer does (KIP-320).
"""

import re
from functools import partial

from strandline_broker.group.tool_groups import REQUEUE_INFIX
from strandline_cli.requeue.failures import failure
from strandline_client.kafka.apis import READ_APIS
from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.connections import Connections
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.groups import Committed, commit_offsets, fetch_offsets
from strandline_client.kafka.requests.offsets import LATEST, list_offset, read_epoch_end
from strandline_client.kafka.retry import retry
from strandline_client.reading.protocol_source import RETRIES
from strandline_client.reading.source import Snapshot
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


def progress_group(group: str, queue: str) -> str:
    """Return the name of a progress group. It starts with the share group's name, and so with its tenant's prefix."""
    return f"{group}{REQUEUE_INFIX}{queue}"


class Progress:
    """The offsets of one progress group in the dead-letter topic of `snapshot`. All coroutines raise CommandError."""

    def __init__(self, connections: Connections, name: str, snapshot: Snapshot) -> None:
        self._cluster = Cluster(connections, READ_APIS | {ApiKey.OFFSET_COMMIT}, snapshot.cluster_id)
        self._name = name
        self._snapshot = snapshot

    async def load(self) -> dict[int, int]:
        """Return the offset of the next letter to handle, for each partition that has a committed offset."""

        async def attempt() -> dict[int, int]:
            await self._refresh()
            keys = {(self._snapshot.topic, partition) for partition in self._snapshot.partitions}
            commits = await fetch_offsets(self._cluster, self._name, only=keys)
            return {
                partition: await self._resume_offset(partition, commit)
                for (_, partition), commit in commits.items()
            }

        try:
            return await retry(self._cluster, RETRIES, attempt)
        except RequestError as error:
            raise failure(f"read the offsets of the group {self._name}", error) from None

    async def _resume_offset(self, partition: int, commit: Committed) -> int:
        """Return the committed offset, or an earlier one if the log was truncated below it."""
        snapshot, offset = self._snapshot, commit.offset
        # The metadata does not match if a user has reset the offset or a mirror has copied it. The epoch is then unknown,
        # and only the log end can reveal a truncation.
        match = re.fullmatch(rf"{snapshot.topic_id}:([0-9]{{1,9}})", commit.metadata)
        if match:
            epoch_end = await read_epoch_end(self._cluster, (snapshot.topic, partition), int(match[1]))
            if epoch_end.end_offset >= 0:
                offset = min(offset, epoch_end.end_offset)
        # The end is read again, because another run may have committed an offset beyond the snapshot's end.
        log_end = await list_offset(self._cluster, (snapshot.topic, partition), LATEST)
        if offset > log_end:
            # The log was truncated at an unknown offset, so all letters are handled again.
            return snapshot.partitions[partition].extent.log_start
        return offset

    async def commit(self, partition: int, offset: int) -> None:
        """Store that the letters below `offset` are handled."""
        snapshot = self._snapshot
        metadata = f"{snapshot.topic_id}:{snapshot.partitions[partition].leader_epoch}"
        offsets = {(snapshot.topic, partition): Committed(offset, metadata)}
        attempt = partial(commit_offsets, self._cluster, self._name, offsets)
        try:
            await retry(self._cluster, RETRIES, attempt, self._refresh)
        except RequestError as error:
            # A coordinator rejects a commit from outside the group with this error while the group has members.
            has_members = error.code is ErrorCode.UNKNOWN_MEMBER_ID
            advice = "stop its consumers" if has_members else "see: strandline groups describe"
            raise failure(f"commit the offsets of the group {self._name}", error, advice) from None

    async def _refresh(self) -> None:
        await self._cluster.refresh([self._snapshot.topic])
