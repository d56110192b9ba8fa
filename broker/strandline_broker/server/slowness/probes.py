"""Sends and encodes *probes*, the requests with which a broker fetches another broker's vitals.

A probe has Strandline's own API key, `PROBE_KEY`, which only the inter-broker listener serves. It uses a connection of its
own, so it never waits for a fetch. The receiver's event loop responds at once. `docs/formats.md` has the layout.
"""

import asyncio
import logging
import struct
from typing import TYPE_CHECKING, Final

from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.server.slowness.vitals import Vitals, Work
from strandline_protocol.apis import PROBE_KEY
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import INT32

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.server.slowness.peers import PeerHistory

logger = logging.getLogger(__name__)

_VITALS: Final = struct.Struct(">5d")
CLOCKS_OFFSET: Final = _VITALS.size
"""Where the clocks begin in the body of a response (`server.clocks`)."""
_TIMEOUT_S: Final = 3.0
"""After this time, a probe is repeated on a new connection, because TCP retransmits ever more rarely on the old one."""


def decode_sender(body: memoryview) -> int:
    """Return the id of the broker that has sent a probe. Raises DecodeError."""
    if len(body) < INT32.size:
        raise DecodeError("a probe lacks the id of its sender")
    return int(INT32.unpack_from(body)[0])


def encode_response(correlation_id: int, vitals: Vitals, clocks: bytes = b"") -> bytes:
    """Return the complete response frame."""
    payload = INT32.pack(correlation_id) + _VITALS.pack(vitals.volume_s, vitals.loop_delay_s, *vitals.work)
    return INT32.pack(len(payload) + len(clocks)) + payload + clocks


def _decode_vitals(body: memoryview) -> Vitals:
    if len(body) < _VITALS.size:
        raise PeerError("the response to a probe is too short")
    volume_s, loop_delay_s, *work = _VITALS.unpack_from(body)
    return Vitals(volume_s, loop_delay_s, Work(*work))


class Prober:
    """Probes one peer, and records the responses in `history`.

    A late probe is repeated on a new connection, but its oldest attempt continues, because an overloaded peer would never
    finish a login and a probe in time. At most two attempts run, and the first response ends both.
    """

    def __init__(
        self, own_id: int, history: PeerHistory, connect: Callable[[int], Awaitable[PeerConnection]]
    ) -> None:
        self.history = history
        self._request = INT32.pack(own_id)
        self._connect = connect
        self._idle_connection: PeerConnection | None = None
        # Oldest first. Each attempt owns its connection.
        self._attempts: list[asyncio.Task[None]] = []
        self._timeout_at = 0.0

    def tick(self, group: asyncio.TaskGroup, now: float) -> None:
        """Send a probe in a task of `group`, unless one is in flight and is not late. `now` is the loop's time."""
        running = [attempt for attempt in self._attempts if not attempt.done()]
        if running and now < self._timeout_at:
            return
        for retry in running[1:]:
            retry.cancel()
        self._timeout_at = now + _TIMEOUT_S
        self.history.note_sent(now)
        self._attempts = [*running[:1], group.create_task(self._probe())]

    def close(self) -> None:
        """Cancel the probe in flight, and close the connections."""
        for attempt in self._attempts:
            attempt.cancel()
        self._attempts.clear()
        if self._idle_connection is not None:
            self._idle_connection.close()
            self._idle_connection = None

    async def _probe(self) -> None:
        connection, self._idle_connection = self._idle_connection, None
        try:
            if connection is None:
                connection = await self._connect(self.history.broker_id)
            vitals = _decode_vitals(await connection.request(PROBE_KEY, 0, self._request))
        except PeerError as error:
            logger.debug("a probe of broker %d failed: %s", self.history.broker_id, error)
        else:
            self._attempts = [attempt for attempt in self._attempts if attempt is not asyncio.current_task()]
            self.close()  # This ends the other attempt.
            self._idle_connection = connection
            self.history.note_response(vitals, asyncio.get_running_loop().time())
        finally:
            if connection is not None and connection is not self._idle_connection:
                connection.close()
