"""Retries, partition names and error codes that the handlers of transactional requests share.

A transaction ends in two steps. The coordinator first stores the decision to commit or abort, and responds to EndTxn. It
then writes a marker with that decision to each partition of the transaction. Until all markers are written, the coordinator
rejects the producer's next transaction with CONCURRENT_TRANSACTIONS.

Produce and TxnOffsetCommit meet that error when they *verify* a write, which means that they ask the coordinator whether
the partition belongs to the producer's open transaction. `retry_while_concurrent` hides the short gap from the client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from strandline_broker.api.context import Request
from strandline_broker.errors import ErrorCode
from strandline_broker.machine import TxnPartition

Codes = Mapping[TxnPartition, ErrorCode]
"""The coordinator's result for each partition. NONE means that the producer may write to it."""
RETRY_TIMEOUT_S: Final = 0.1
"""How long the broker retries before it returns CONCURRENT_TRANSACTIONS and leaves the retry to the client."""
RETRY_INTERVAL_S: Final = 0.01


async def retry_while_concurrent(verify: Callable[[], Awaitable[Codes]]) -> Codes:
    """Call `verify` until no partition has CONCURRENT_TRANSACTIONS or `RETRY_TIMEOUT_S` passes. Return the last result.

    With transaction version 2 (KIP-890), a producer writes again immediately after EndTxn, while the markers are still in
    flight. Waiting here saves the producer a retry. `verify` must start a new verification each time, because a marker that
    arrives at the partition invalidates the verifications that began before it.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + RETRY_TIMEOUT_S
    while True:
        codes = await verify()
        if ErrorCode.CONCURRENT_TRANSACTIONS not in codes.values() or loop.time() >= deadline:
            return codes
        await asyncio.sleep(RETRY_INTERVAL_S)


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
