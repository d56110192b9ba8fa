"""What the handlers of transactions share: retries while markers are in flight, and error codes for older clients."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from strandline_broker.api.context import Request
from strandline_broker.errors import ErrorCode
from strandline_broker.machine import TxnPartition

Codes = Mapping[TxnPartition, ErrorCode]
PATIENCE_S: Final = 0.1
RETRY_S: Final = 0.01


async def ask_patiently(ask: Callable[[], Awaitable[Codes]]) -> Codes:
    """Return what `ask` does, once the producer's last transaction has ended, or after `PATIENCE_S`.

    A client of transaction version 2 goes on at once after EndTxn, while markers are still under way. To wait for them here
    spares it a retry. `ask` has to verify anew each time: a marker ends what was verified before it.
    """
    loop = asyncio.get_running_loop()
    patient_until = loop.time() + PATIENCE_S
    while True:
        codes = await ask()
        if ErrorCode.CONCURRENT_TRANSACTIONS not in codes.values() or loop.time() >= patient_until:
            return codes
        await asyncio.sleep(RETRY_S)


def partition_named(request: Request, topic: str, index: int) -> TxnPartition:
    """Return the partition that a request names. Only brokers may include a topic id, which reaches hidden partitions."""
    return (
        TxnPartition.parse(topic, index)
        if request.connection.listener.internal
        else TxnPartition(topic, index)
    )


def known_code(code: ErrorCode, version: int, first_with_fenced: int) -> ErrorCode:
    """Return an error as a client of this version knows it: before `first_with_fenced` there was no PRODUCER_FENCED."""
    if code is ErrorCode.PRODUCER_FENCED and version < first_with_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return code
