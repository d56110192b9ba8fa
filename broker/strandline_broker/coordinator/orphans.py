"""Aborts transactions that are open in a partition although no coordinator knows them.

Such a transaction is an *orphan*. If a topic is deleted or may have been undeleted, each new leader of its partitions
*inherits* the transactions that are open in the log at that moment, and examines them periodically. Each is a *suspect*
until the coordinators have been queried. A check has four steps:

1. Query all transaction coordinators, and drop the suspects that one of them knows.
2. Refresh the view to learn the current coordinators.
3. Query the coordinators again about the remaining suspects.
4. Abort the suspects that are still unknown.

Coordinators before format version 5 completed transactions without writing markers to deleted topics. Such an orphan would
block `read_committed` consumers after undelete, and its producer's next marker would decide its outcome.

A transaction is an orphan only if *every* coordinator reports that it does not have it. A broker that was deposed, or has
not seen its election yet, would report the same, so each broker must lead its partitions of `__transaction_state` in the
epochs of a fresh view, both before and after it lists its transactions. Older brokers support all requests used here. See
docs/design/log.md#hidden-partitions.

After an undelete, the check runs within 2 s. A producer of transaction version 1 that adds the partition again in that
time continues the orphan.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.machine import ProducerEpoch
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.replica import uncoordinated
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.model import PARTITION_SET
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.log.producers import ProducerEntry
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
ORPHAN_CHECK_INTERVAL_S: Final = 2.0
MAX_SUSPECTS: Final = 1_000
"""Transactions that one check covers."""
_TIMEOUT_S: Final = 10.0


class _Unfinished(NamedTuple):
    """A transaction that its coordinator has not completed, and the partitions that lack its marker."""

    producer: ProducerEpoch
    is_prepared: bool
    partitions: Collection[TxnPartition]


class _Suspect(NamedTuple):
    """An inherited transaction of a partition that this broker leads."""

    partition: Partition
    entry: ProducerEntry

    def belongs_to(self, known: _Unfinished) -> bool:
        """Whether the markers of `known` will end this transaction."""
        # The Prepare state may have raised the epoch by one. Any higher epoch belongs to a later transaction.
        highest_epoch = self.entry.epoch + known.is_prepared
        if known.producer.producer_id != self.entry.producer_id or known.producer.epoch > highest_epoch:
            return False
        here = TxnPartition(self.partition.topic, self.partition.index, UUID(bytes=self.partition.topic_id))
        return here in known.partitions or here.by_name in known.partitions


class OrphanAborter:
    """Checks the inherited transactions of the partitions that this broker leads."""

    def __init__(
        self,
        own_id: int,
        view: ClusterView,
        manager: ReplicaManager,
        coordinator: TransactionCoordinator,
        connect: Callable[[int], Awaitable[PeerConnection]],
        clock: Clock,
    ) -> None:
        self._own_id = own_id
        self._view = view
        self._manager = manager
        self._coordinator = coordinator
        self._connect = connect
        self._clock = clock

    async def check(self) -> None:
        """Abort the current orphans. If any coordinator is unavailable, they stay until a later check."""
        suspects: list[_Suspect] = []
        for partition in self._manager.take_inheriting():
            suspects += [_Suspect(partition, entry) for entry in partition.inherited_transactions()]
        suspects = suspects[:MAX_SUSPECTS]
        if not suspects:
            return
        try:
            async with asyncio.timeout(_TIMEOUT_S + self._view.list_allowance_s):
                # Most suspects are ordinary transactions. Exclude them first, which often saves refreshing the view.
                suspects = await self._unknown(suspects)
                if not suspects:
                    return
                is_view_fresh = await self._view.refresh(PARTITION_SET)
                if not is_view_fresh:
                    return
                suspects = await self._unknown(suspects)
            for partition, entry in suspects:
                uncoordinated.abort_orphan(partition, entry, self._clock.now_ms())
        except (KafkaError, PeerError, TimeoutError) as error:
            logger.info(
                "cannot check %d open transactions with their coordinators yet: %r", len(suspects), error
            )

    async def _unknown(self, suspects: list[_Suspect]) -> list[_Suspect]:
        """Return the suspects that no coordinator has. Raises KafkaError, PeerError."""
        topic = self._view.topic_by_name(TRANSACTION_STATE)
        if topic is None:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        epochs_by_leader: dict[int, dict[int, int]] = {}
        for index, state in topic.partitions():
            epochs_by_leader.setdefault(state.leader, {})[index] = state.leader_epoch
        producer_ids = {suspect.entry.producer_id for suspect in suspects}
        known: dict[int, list[_Unfinished]] = {}
        for leader, epochs in epochs_by_leader.items():
            if leader == self._own_id:
                transactions = self._list_here(epochs)
            else:
                transactions = await self._list_at(leader, epochs, producer_ids)
            for transaction in transactions:
                known.setdefault(transaction.producer.producer_id, []).append(transaction)
        unknown = []
        for suspect in suspects:
            of_producer = known.get(suspect.entry.producer_id, ())
            if not any(suspect.belongs_to(transaction) for transaction in of_producer):
                unknown.append(suspect)
        return unknown

    def _list_here(self, epochs: Mapping[int, int]) -> list[_Unfinished]:
        """Return this broker's unfinished transactions. It must lead the partitions in `epochs` in those epochs."""
        for index, epoch in epochs.items():
            self._manager.table.partition(TRANSACTION_STATE, index).check_leader(epoch)
        if self._coordinator.is_loading:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return [
            _Unfinished(transaction.producer, transaction.is_prepared, frozenset(partitions))
            for shard in self._coordinator.shards()
            for _, transaction, partitions in shard.unfinished()
        ]

    async def _list_at(
        self, leader: int, epochs: Mapping[int, int], producer_ids: Collection[int]
    ) -> list[_Unfinished]:
        """Like `_list_here`, for these producers at another broker. Raises KafkaError, PeerError."""
        link = BrokerLink(leader, self._connect)
        try:
            await _check_epochs(link, epochs)
            listed = await link.request(
                ApiKey.LIST_TRANSACTIONS, 0, {"producer_id_filters": sorted(producer_ids)}
            )
            _raise_for(listed.error_code)
            names = [state.transactional_id for state in listed.transaction_states]
            described = await link.request(ApiKey.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": names})
            await _check_epochs(link, epochs)
        finally:
            link.close()
        unfinished = []
        for state in described.transaction_states:
            _raise_for(state.error_code)
            partitions = {
                TxnPartition.parse(topic.topic, index) for topic in state.topics for index in topic.partitions
            }
            producer = ProducerEpoch(state.producer_id, state.producer_epoch)
            is_prepared = state.transaction_state.startswith("Prepare")
            unfinished.append(_Unfinished(producer, is_prepared, partitions))
        return unfinished


async def _check_epochs(link: BrokerLink, epochs: Mapping[int, int]) -> None:
    """Raise KafkaError unless the broker leads these partitions of `__transaction_state` in exactly these epochs."""
    partitions = [
        {"partition": index, "current_leader_epoch": epoch, "leader_epoch": epoch}
        for index, epoch in epochs.items()
    ]
    body = {"topics": [{"topic": TRANSACTION_STATE, "partitions": partitions}]}
    response = await link.request(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, body)
    (topic,) = response.topics
    for partition in topic.partitions:
        _raise_for(partition.error_code)


def _raise_for(code: ErrorCode) -> None:
    if code is not ErrorCode.NONE:
        raise KafkaError(code)
