"""Retries, partition names and error codes that the handlers of transactional requests share.

A transaction ends in two steps. The coordinator first stores the decision to commit or abort, and responds to EndTxn. It
then writes a marker with that decision to each partition of the transaction. Until all markers are written, the coordinator
rejects the producer's next transaction with CONCURRENT_TRANSACTIONS.

A producer usually begins that transaction at once, and sleeps for 20 ms or more after the error. `retry_while_concurrent`
hides the short gap from it. The gap shows when the producer announces a partition, or when Produce and TxnOffsetCommit
*verify* a write, which means that they ask the coordinator whether the partition belongs to the open transaction.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn_partition import TxnPartition
from strandline_protocol.errors import ErrorCode

Codes = Mapping[TxnPartition, ErrorCode]
"""The coordinator's result for each partition. NONE means that the producer may write to it."""
RETRY_TIMEOUT_S: Final = 0.1
"""How long the broker retries before it returns CONCURRENT_TRANSACTIONS and leaves the retry to the client."""
_MIN_PAUSE_S: Final = 0.001
_PAUSE_SHARE: Final = 0.25
"""A pause is this share of the time waited so far, so a short wait ends promptly and a long one has few retries."""


async def retry_while_concurrent(verify: Callable[[], Awaitable[Codes]]) -> Codes:
    """Call `verify` until no partition has CONCURRENT_TRANSACTIONS or `RETRY_TIMEOUT_S` passes. Return the last result.

    `verify` must start a new verification each time, because a marker that arrives at the partition invalidates the
    verifications that began before it.
    """
    loop = asyncio.get_running_loop()
    started = loop.time()
    while True:
        codes = await verify()
        waited_s = loop.time() - started
        if ErrorCode.CONCURRENT_TRANSACTIONS not in codes.values() or waited_s >= RETRY_TIMEOUT_S:
            return codes
        await asyncio.sleep(max(_MIN_PAUSE_S, waited_s * _PAUSE_SHARE))


async def add_announced_partitions(
    broker: BrokerApi, transactional_id: str, producer: ProducerEpoch, partitions: Sequence[TxnPartition]
) -> ErrorCode:
    """Add the partitions that a producer announces, which it does only in version 0 of the transaction protocol."""

    async def add() -> Codes:
        code = await broker.transactions.add_partitions(
            transactional_id, producer, partitions, client_version=0
        )
        return dict.fromkeys(partitions, code)

    codes = await retry_while_concurrent(add)
    return next(iter(codes.values()), ErrorCode.NONE)


def partition_named(request: Request, topic: str, index: int) -> TxnPartition:
    """Return the partition that a request means by a topic name and an index.

    Kafka's transaction APIs have no field for a topic id, so brokers append the id to the name. With an id, a request can
    reach a deleted topic that is hidden from clients. The name is therefore parsed only on the inter-broker listener.
    """
    if request.connection.listener.internal:
        return TxnPartition.parse(topic, index)
    return TxnPartition(topic, index)


def error_for_version(code: ErrorCode, version: int, first_with_fenced: int) -> ErrorCode:
    """Return `code`, or its older equivalent if a client with this request version would not know it.

    `first_with_fenced` is the first version of the API that has PRODUCER_FENCED. Earlier versions report a fenced producer
    as INVALID_PRODUCER_EPOCH.
    """
    if code is ErrorCode.PRODUCER_FENCED and version < first_with_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return code
