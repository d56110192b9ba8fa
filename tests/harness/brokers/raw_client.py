"""A Kafka client that sends exactly the requests that a test builds, and helpers for Produce and Fetch."""

import asyncio
import contextlib
import struct
from collections.abc import Mapping
from typing import Any

from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch, iter_batches, iter_records

TIMEOUT_S = 60.0
"""Detects a hang; no test measures anything with it."""
PRODUCE_V = 9
FETCH_V = 12


def row(response: Any) -> Any:
    """Return the only partition of a response."""
    topics = response.responses
    assert len(topics) == 1
    partitions = getattr(topics[0], "partition_responses", None) or topics[0].partitions
    assert len(partitions) == 1
    return partitions[0]


def values(partition: Any) -> list[tuple[int, bytes | None]]:
    data = memoryview(bytes(partition.records or b""))
    return [
        (record.offset, record.value)
        for position, header in iter_batches(data)
        for record in iter_records(data[position : position + header.size])
    ]


class Client:
    """One connection that uses the Kafka protocol."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._correlation_id = 0
        self.client_id = "test"

    async def ask(self, key: ApiKey, version: int, body: Mapping[str, Any]) -> Any:
        """Send one request and return the decoded response."""
        self.send(key, version, body)
        return await self.receive(key, version)

    def send(self, key: ApiKey, version: int, body: Mapping[str, Any]) -> None:
        """Send one request."""
        self._correlation_id += 1
        self._writer.write(cold.encode_request(key, version, self._correlation_id, self.client_id, body))

    async def receive(self, key: ApiKey, version: int) -> Any:
        """Return the next response. Raises IncompleteReadError when the broker closed the connection."""
        async with asyncio.timeout(TIMEOUT_S):
            (size,) = struct.unpack(">i", await self._reader.readexactly(4))
            frame = await self._reader.readexactly(size)
        _, body = cold.decode_response(key, version, frame)
        return body

    async def exchange(self, key: int, version: int, body: bytes) -> bytes:
        """Send an encoded request with header version 1, and return the body of the response."""
        self._writer.write(struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body)
        async with asyncio.timeout(TIMEOUT_S):
            (size,) = struct.unpack(">i", await self._reader.readexactly(4))
            return (await self._reader.readexactly(size))[4:]

    async def closed(self) -> bool:
        """Return whether the broker closes this connection without sending another byte."""
        async with asyncio.timeout(TIMEOUT_S):
            return await self._reader.read(1) == b""

    def abort(self) -> None:
        """Reset the connection, as happens when a process dies with unread data."""
        self._writer.transport.abort()

    async def close(self) -> None:
        """Close the connection."""
        self._writer.close()
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()


def batch(*values: bytes, producer_id: int = -1, producer_epoch: int = -1, base_sequence: int = -1) -> bytes:
    """Return a record batch with these values."""
    records = [Record(-1, 1_700_000_000_000, None, value, ()) for value in values]
    return bytes(
        build_batch(
            records, producer_id=producer_id, producer_epoch=producer_epoch, base_sequence=base_sequence
        )
    )


def produce(
    topic: str, records: Mapping[int, bytes], *, acks: int = -1, timeout_ms: int = 5000
) -> dict[str, Any]:
    """Return a Produce body for one topic."""
    return {
        "transactional_id": None,
        "acks": acks,
        "timeout": timeout_ms,
        "topic_data": [
            {
                "name": topic,
                "partition_data": [{"index": index, "records": data} for index, data in records.items()],
            }
        ],
    }


def fetch(
    topic: str,
    offsets: Mapping[int, int],
    *,
    max_wait_ms: int = 0,
    min_bytes: int = 1,
    session_id: int = 0,
    session_epoch: int = -1,
    replica_id: int = -1,
) -> dict[str, Any]:
    """Return a Fetch body for one topic."""
    return {
        "replica_id": replica_id,
        "max_wait": max_wait_ms,
        "min_bytes": min_bytes,
        "max_bytes": 1 << 24,
        "isolation_level": 0,
        "session_id": session_id,
        "session_epoch": session_epoch,
        "topics": [
            {
                "topic": topic,
                "partitions": [
                    {"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
                    for index, offset in offsets.items()
                ],
            }
        ],
        "forgotten_topics_data": [],
    }
