"""Helpers for the transaction handlers: retries while markers are in flight, and error codes for older clients."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from strandline_broker.api.context import Request
from strandline_broker.errors import ErrorCode
from strandline_broker.machine import TxnPartition

Codes = Mapping[TxnPartition, ErrorCode]
RETRY_TIMEOUT_S: Final = 0.1
RETRY_INTERVAL_S: Final = 0.01


async def retry_while_concurrent(verify: Callable[[], Awaitable[Codes]]) -> Codes:
    """Call `verify` until it no longer returns CONCURRENT_TRANSACTIONS, for at most `RETRY_TIMEOUT_S`.

    With transaction version 2, a client continues immediately after EndTxn, while the markers are still in flight. Waiting
    here saves the client a retry. `verify` must start a new verification each time, because a marker invalidates earlier
    ones.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + RETRY_TIMEOUT_S
    while True:
        codes = await verify()
        if ErrorCode.CONCURRENT_TRANSACTIONS not in codes.values() or loop.time() >= deadline:
            return codes
        await asyncio.sleep(RETRY_INTERVAL_S)


def partition_named(request: Request, topic: str, index: int) -> TxnPartition:
    """Return the partition that a request names. Only brokers may include a topic id, which reaches hidden partitions."""
    if request.connection.listener.internal:
        return TxnPartition.parse(topic, index)
    return TxnPartition(topic, index)


def error_for_version(code: ErrorCode, version: int, first_with_fenced: int) -> ErrorCode:
    """Map PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for request versions before `first_with_fenced`."""
    if code is ErrorCode.PRODUCER_FENCED and version < first_with_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return code
