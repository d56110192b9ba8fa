"""A short workload for brokers and topics with extreme settings."""

import logging

import pytest
from tests.harness.brokers.raw_client import PRODUCE_V, Client, produce, row

from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch

LONG_MAX = (1 << 63) - 1


async def write_keys(client: Client, topic: str, now_ms: int) -> list[int]:
    """Write values and tombstones of a few keys, and return the error codes."""
    codes = []
    for number in range(8):
        value = None if number % 3 == 1 else bytes(300)
        data = build_batch([Record(-1, now_ms, b"key %d" % (number % 5), value, ())])
        response = await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(topic, {0: data}))
        codes.append(int(row(response).error_code))
    return codes


def logged_exceptions(caplog: pytest.LogCaptureFixture) -> set[str]:
    """Return the unexpected exceptions that the product has logged."""
    errors = (record for record in caplog.records if record.levelno >= logging.ERROR and record.exc_info)
    return {f"{record.getMessage()}: {record.exc_info[1]!r}" for record in errors if record.exc_info}
