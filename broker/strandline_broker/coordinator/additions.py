"""Lets the leaders that add partitions to one transaction at the same time share a record.

With transaction version 2, each leader adds its own partitions when it gets the producer's first batch. A shard has only
one uncommitted record for a transaction, and rejects the other leaders, which would retry one after another. Instead, they
wait here for the pending addition, and then add all their partitions together. Any number of leaders thus needs two
replicated writes.

To the shard, a request that has waited is only a late request, so its checks apply as usual. Requests wait for nothing but
an addition of the same producer epoch, and only briefly, because they block their connection from the other broker.
"""

import asyncio
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Final

from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from strandline_broker.machine import Body, ProducerEpoch
    from strandline_broker.txn_partition import TxnPartition

MAX_WAIT_S: Final = 0.1


@dataclass(slots=True)
class _Addition:
    """One request to the shard."""

    response: asyncio.Future[Body]
    waiting: list[Sequence[TxnPartition]] = field(default_factory=list)
    """The partitions of each leader that waits for this addition to end."""
    successor: _Addition | None = None
    """The addition of those partitions, once the first of their leaders has resumed."""


class SharedAdditions:
    """The pending additions of one coordinator."""

    def __init__(
        self, submit: Callable[[str, ProducerEpoch, Iterable[TxnPartition]], asyncio.Future[Body]]
    ) -> None:
        """`submit` passes an addition to the shard, and returns the future response."""
        self._submit = submit
        self._pending: dict[tuple[str, ProducerEpoch], _Addition] = {}

    async def add(
        self, transactional_id: str, producer: ProducerEpoch, partitions: Sequence[TxnPartition]
    ) -> ErrorCode:
        """Add a leader's partitions to the transaction, and return the error code once that is committed."""
        pending = self._pending.get((transactional_id, producer))
        # A finished addition stays in `_pending` until its callback runs. Its successor may start before that, and would
        # then confirm these partitions without having added them.
        if pending is None or pending.successor is not None:
            return await _result_of(self._start(transactional_id, producer, partitions))
        pending.waiting.append(partitions)
        try:
            await asyncio.wait([pending.response], timeout=MAX_WAIT_S)
            if not pending.response.done():
                return ErrorCode.CONCURRENT_TRANSACTIONS
            if pending.successor is None:
                pending.successor = self._start(transactional_id, producer, chain(*pending.waiting))
        finally:
            pending.waiting.remove(partitions)
        return await _result_of(pending.successor)

    def _start(
        self, transactional_id: str, producer: ProducerEpoch, partitions: Iterable[TxnPartition]
    ) -> _Addition:
        addition = _Addition(self._submit(transactional_id, producer, partitions))
        key = (transactional_id, producer)
        if not addition.response.done() and key not in self._pending:
            self._pending[key] = addition
            addition.response.add_done_callback(lambda _: self._pending.pop(key))
        return addition


async def _result_of(addition: _Addition) -> ErrorCode:
    # A leader whose connection closes must not cancel the response for the others.
    response = await asyncio.shield(addition.response)
    return ErrorCode(response["error_code"])
