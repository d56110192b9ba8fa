"""The inter-broker request with which the writer of restore points runs an attempt. Both bodies are JSON objects."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple, TypeAlias
from uuid import UUID

import orjson

from strandline_broker.errors import DecodeError
from strandline_broker.net.peers import PeerError
from strandline_broker.wire.apis import RESTORE_POINT_KEY
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.restore_point import PartitionId, group_by_reason, reasons_of

if TYPE_CHECKING:
    from strandline_broker.net.peers import PeerConnection

REQUEST_TIMEOUT_S = 5.0
_MALFORMED = (ValueError, TypeError, KeyError, AttributeError)


class AttemptError(Exception):
    """The attempt cannot produce a point. The text is a clause that says why."""


class Step(StrEnum):
    """The steps of an attempt in their order, and the two requests that may come at any time."""

    PREPARE = "Prepare"
    HOLD = "Hold"
    OFFSETS = "Offsets"
    CUT = "Cut"
    RELEASE = "Release"
    COLLECT = "Collect"
    ABANDON = "Abandon"
    RENEW = "Renew"
    """From any broker to the writer: take a point now."""


class Request(NamedTuple):
    """A step of the attempt `name`. Only Prepare uses the fields with defaults."""

    step: Step
    name: PointName
    assigned: Mapping[PartitionId, int] = MappingProxyType({})
    """The leader epoch of each partition that the recipient must cover."""
    interval_ms: int = 0
    """The interval between points."""
    stored: PointName = PointName(0, 0)
    """The highest stored point."""

    def encode(self) -> bytes:
        """Return the request's body."""
        topics: dict[UUID, list[tuple[int, int]]] = {}
        for (topic_id, index), leader_epoch in self.assigned.items():
            topics.setdefault(topic_id, []).append((index, leader_epoch))
        return orjson.dumps(
            {
                "step": self.step,
                "name": list(self.name),
                "assigned": {str(topic_id): rows for topic_id, rows in topics.items()},
                "intervalMs": self.interval_ms,
                "stored": list(self.stored),
            }
        )

    @classmethod
    def decode(cls, body: memoryview) -> Request:
        """Decode a request's body. Raises DecodeError."""
        try:
            fields = orjson.loads(body)
            assigned: dict[PartitionId, int] = {}
            for text, rows in fields["assigned"].items():
                topic_id = UUID(text)
                assigned |= {(topic_id, int(index)): int(leader_epoch) for index, leader_epoch in rows}
            name = PointName(*map(int, fields["name"]))
            stored = PointName(*map(int, fields["stored"]))
            return cls(Step(fields["step"]), name, assigned, int(fields["intervalMs"]), stored)
        except _MALFORMED as error:
            raise DecodeError(f"malformed restore point request: {error!r}") from error


class Response(NamedTuple):
    """The outcome of a step."""

    uncovered: Mapping[PartitionId, str] = MappingProxyType({})
    """The partitions that the point cannot cover, each with the reason."""
    is_pending: bool = False
    """Whether Collect must be repeated, because uploads continue."""
    error: str = ""
    """Why the step failed, or an empty string."""

    def encode(self) -> bytes:
        """Return the response's body."""
        return orjson.dumps(
            {"uncovered": group_by_reason(self.uncovered), "pending": self.is_pending, "error": self.error}
        )

    @classmethod
    def decode(cls, body: memoryview) -> Response:
        """Decode a response's body. Raises DecodeError."""
        try:
            fields = orjson.loads(body)
            return cls(reasons_of(fields["uncovered"]), bool(fields["pending"]), str(fields["error"]))
        except _MALFORMED as error:
            raise DecodeError(f"malformed restore point response: {error!r}") from error


Serve: TypeAlias = Callable[[Request], Awaitable[Response]]
Connect: TypeAlias = "Callable[[int], Awaitable[PeerConnection]]"


class Links:
    """Sends requests to brokers, one at a time to each. Nothing is resent, so no step runs twice."""

    def __init__(self, own_id: int, serve: Serve, connect: Connect) -> None:
        """`serve` handles the requests to this broker."""
        self._own_id = own_id
        self._serve = serve
        self._connect = connect
        self._connections: dict[int, PeerConnection] = {}

    async def send(self, broker_id: int, request: Request) -> Response:
        """Return a broker's response. A failure to reach the broker becomes the response's `error`."""
        if broker_id == self._own_id:
            return await self._serve(request)
        encoded = request.encode()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                if broker_id not in self._connections:
                    self._connections[broker_id] = await self._connect(broker_id)
                body = await self._connections[broker_id].request(RESTORE_POINT_KEY, 0, encoded)
            return Response.decode(body)
        except (PeerError, TimeoutError, DecodeError):
            return Response(error="it does not respond")

    def close(self) -> None:
        """Close the connections."""
        for connection in self._connections.values():
            connection.close()
