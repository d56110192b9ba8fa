"""Two producers commit and abort offsets in transactions, while the markers of `__consumer_offsets` expire quickly.

Each producer has its own group, and sends a higher offset in each transaction. An offset therefore names its transaction.
"""

import asyncio
import contextlib
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from tests.simulation import messages
from tests.simulation.combined.feature import Action, Draft, Feature, LivePartition, World
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed
from tests.simulation.probes import read_batches
from tests.simulation.schedule import Step
from tests.simulation.transactional_producer import ProducerFenced, TransactionalProducer, TransactionFailed

from strandline_broker.group.records import OffsetKey, decode_key, decode_offset_value
from strandline_broker.log.compaction import coordinator_cleaner, early_seals, marker_retention
from strandline_broker.log.state.transactions import ALL_SETTLED
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_records, read_end_txn_marker, read_header

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.client import SimClient
    from tests.simulation.combined.checks import Finding

    from strandline_broker.replica.partition import Partition

STEP = "commit-offsets-in-transactions"
ABORTED_RULE = "aborted offset"
LOST_RULE = "transactional offset lost"
_NO_OFFSET = -1
_AMPLE_BYTES = 1 << 30
_COMMITTED_INDEX = 0
"""The partition of the schedule's first topic for which the groups commit."""
_ABORTED_SUFFIX = "-aborted"
"""Ends the name of a second group, which gets only aborted offsets. No later commit can hide one of them."""


@dataclass
class GroupHistory:
    """What a group's producer knows about its transactions."""

    name: str
    maybe_committed: set[int] = field(default_factory=lambda: {_NO_OFFSET})
    """The offsets of the transactions whose commit was requested."""
    confirmed: int = _NO_OFFSET
    """The offset of the last transaction whose commit was confirmed."""


def replay_offsets(replica: Partition) -> dict[str, int]:
    """Return each group's last committed offset in any partition, as a coordinator would load it from this replica."""
    committed: dict[str, int] = {}
    pending: dict[int, dict[str, int]] = {}
    for batch in read_batches(replica, replica.high_watermark).values():
        header = read_header(batch)
        if not header.is_transactional:
            continue
        for record in iter_records(batch):
            if header.is_control:
                is_commit, _ = read_end_txn_marker(record)
                offsets = pending.pop(header.producer_id, {})
                if is_commit:
                    committed |= offsets
            elif isinstance(key := decode_key(record.key), OffsetKey):
                offset = decode_offset_value(record.value).offset
                pending.setdefault(header.producer_id, {})[key.group_id] = offset
    return committed


class TransactionalOffsets(Feature):
    """Checks the offsets that the coordinator returns during the faults, and those in each in-sync replica afterwards."""

    counts = (
        "offsets committed in transactions",
        "transactional offsets checked",
        "offsets log markers removed",
        "offsets logs copied again",
    )

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._topic = world.schedule.topics[0].name
        self._step = next((step for step in world.schedule.steps if step.kind == STEP), None)
        self._groups: list[GroupHistory] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._marker_offsets: set[int] = set()

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Run the producers in most schedules, with a retention that is far shorter than an outage."""
        if rng.random() < 0.7:
            draft.steps.append(Step(0.5, STEP, {"retention_ms": rng.choice((1, 300, 2_000))}))

    def patches(self) -> list[Patch]:
        """Scale the retention of markers and the cleaner's minimums down to a schedule."""
        if self._step is None:
            return []
        return [
            (coordinator_cleaner, "MARKER_RETENTION_MS", self._step.details["retention_ms"]),
            (marker_retention, "MIN_MARKERS", 6),
            (marker_retention, "RUN_MARKERS", 2),
            (early_seals, "MIN_SEAL_BYTES", 2_000),
        ]

    def after_marker(self, partition: Partition, offset: int) -> None:
        """Record where markers were written."""
        if partition.topic == CONSUMER_OFFSETS:
            self._marker_offsets.add(offset)

    def after_start_over(self, partition: Partition, offset: int) -> None:
        """Count the discarded logs."""
        if partition.topic == CONSUMER_OFFSETS:
            self.journal.count("offsets logs copied again")

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {STEP: self._start_producers}

    async def _start_producers(self, details: dict[str, Any]) -> None:
        for version in (1, 2):
            group = GroupHistory(f"exactly-once-{version}")
            self._groups += (group, GroupHistory(group.name + _ABORTED_SUFFIX))
            client = self.world.new_client(group.name, 0)
            self._tasks.append(client.process.spawn(self._produce(client, group, version)))

    async def _produce(self, client: SimClient, group: GroupHistory, version: int) -> None:
        """Run transactions until the faults end. A new producer replaces one whose transaction has timed out."""
        offsets = itertools.count()
        while True:
            producer = TransactionalProducer(client, group.name, version=version, timeout_ms=8_000)
            with contextlib.suppress(ProducerFenced, TransactionFailed):
                await producer.start()
                while not self.world.is_healed:
                    await self._run_transaction(producer, group, next(offsets))
                    await asyncio.sleep(client.rng.uniform(0.05, 0.4))
                    await self._read_offset(client, client.rng.choice(self._groups))
                return

    async def _run_transaction(
        self, producer: TransactionalProducer, group: GroupHistory, offset: int
    ) -> None:
        client = producer.client
        commits = client.rng.random() < 0.6
        name = group.name if commits else group.name + client.rng.choice(("", _ABORTED_SUFFIX))
        await producer.send_offsets(name, -1, "", self._topic, {_COMMITTED_INDEX: offset})
        # An outage should often begin during a transaction.
        await asyncio.sleep(client.rng.uniform(0.0, 0.4))
        if not commits:
            await producer.end(commit=False)
            return
        group.maybe_committed.add(offset)
        partition = (self._topic, _COMMITTED_INDEX)
        commit = self.world.history.add_commit(name, partition, offset, client.loop.time())
        await producer.end(commit=True)
        commit.transaction_confirmed_at = client.loop.time()
        group.confirmed = offset
        self.journal.count("offsets committed in transactions")

    async def _read_offset(self, client: SimClient, group: GroupHistory) -> None:
        """Try once to read a group's stable offset, and check it."""
        key, confirmed = ApiKey.OFFSET_FETCH, group.confirmed
        topics = [{"name": self._topic, "partition_indexes": [_COMMITTED_INDEX]}]
        body = {"group_id": group.name, "topics": topics, "require_stable": True}
        try:
            found = await client.ask_any(
                lambda cid, name: messages.find_coordinator(cid, name, group.name), 1.0
            )
            error, coordinator = messages.read_coordinator(found)
            if error:
                return
            is_deposed = self._is_deposed(coordinator)
            could_prove = self._can_prove_leadership(coordinator)
            # The client gives up before `PROOF_TIMEOUT_S`, after which any coordinator responds without a proof.
            data = await client.ask(
                coordinator, lambda cid, name: cold.encode_request(key, 7, cid, name, body), 1.0
            )
        except ChannelClosed:
            return
        _, response = cold.decode_response(key, 7, data)
        if response.error_code:
            return
        (row,) = response.topics[0].partitions
        if not row.error_code:
            has_proof = could_prove and self._can_prove_leadership(coordinator)
            at_least = confirmed
            if row.committed_offset < confirmed and is_deposed and not has_proof:
                self.journal.excuse(Excuse.STALE_GROUP_OFFSET)
                at_least = _NO_OFFSET
            self._check(group, row.committed_offset, at_least, f"broker {coordinator}")

    def _is_deposed(self, broker_id: int) -> bool:
        """Return whether the store names another coordinator."""
        return any(partition.state.leader != broker_id for partition in self._partitions())

    def _can_prove_leadership(self, broker_id: int) -> bool:
        """Return whether a broker has room for a record, and believes that it leads with a follower in the ISR."""
        node = self.world.cluster.node(broker_id)
        if node.broker is None or not node.ready:
            return False
        if node.broker.storage.health.full or node.disk.free_bytes() < _AMPLE_BYTES:
            return False
        partitions = [slot.partition for slot in node.broker.groups.active_slots()]
        return all(partition.isr_size >= max(2, partition.min_isr) for partition in partitions)

    def _check(self, group: GroupHistory, offset: int, at_least: int, where: str) -> None:
        self.journal.count("transactional offsets checked")
        if offset not in group.maybe_committed:
            self.journal.violation(ABORTED_RULE, f"{group.name} has {offset} on {where}")
        elif offset < at_least:
            self.journal.violation(LOST_RULE, f"{group.name} has {offset} on {where}, after {at_least}")

    def _partitions(self) -> Iterator[LivePartition]:
        return self.world.live_partitions((CONSUMER_OFFSETS,))

    def pending(self) -> Iterator[Finding]:
        """The producers must finish, and every in-sync replica must have the markers of their transactions."""
        for task in self._tasks:
            if task.done():
                task.result()
            else:
                yield "unfinished transaction", "a producer of offsets has not finished"
        for partition in self._partitions() if self._tasks else ():
            for host, replica in partition.in_sync.items():
                if self._is_unsettled(replica, partition.leader):
                    yield "unfinished transaction", f"{partition.log} on {host} waits for a marker"

    def _is_unsettled(self, replica: Partition, leader: Partition | None) -> bool:
        """Return whether a replica has an open transaction, or has yet to learn that the newest marker is committed."""
        if leader is None or replica.log.first_unstable_offset != ALL_SETTLED:
            return True
        # A marker that a leader change has truncated may lie beyond the log end.
        last_marker = max(
            (offset for offset in self._marker_offsets if offset < leader.log.end_offset), default=-1
        )
        return replica.high_watermark <= last_marker

    async def inspect(self) -> None:
        """Replay every in-sync replica, and count the markers that the leader no longer has."""
        for partition in self._partitions() if self._tasks else ():
            for host, replica in partition.in_sync.items():
                offsets = replay_offsets(replica)
                for group in self._groups:
                    self._check(group, offsets.get(group.name, _NO_OFFSET), group.confirmed, host)
            if partition.leader is not None:
                self._count_removed_markers(partition.leader)

    def _count_removed_markers(self, leader: Partition) -> None:
        removed_below = leader.log.compaction.offsets.removed_below
        batches = read_batches(leader, leader.high_watermark)
        present = {offset for offset, batch in batches.items() if read_header(batch).record_count}
        removed = {offset for offset in self._marker_offsets - present if offset < removed_below}
        self._marker_offsets -= removed
        self.journal.count("offsets log markers removed", len(removed))
