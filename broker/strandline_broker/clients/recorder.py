"""Keeps a broker's client history up to date, in memory and on the volume.

Produce and Fetch only add bytes to two dicts of their connection, after the authorization. A *fold* moves these notes
into the history. It runs periodically, before a report, and for a connection that closes. The inter-broker listener is
ignored.

The whole history is saved periodically and at a stop. A use that the topic's reservation (`clients.file`) does not cover is
appended at once, and so is a gap. Requests never wait for that write, so a kill can lose a use whose write was still
running. A client that is new, or returns after a pause, is appended within `FOLD_INTERVAL_S` of its fold, so that a kill
does not hide a rare job. If the history cannot be saved, the file is removed, because the next start would take it for
complete.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.clients import file
from strandline_broker.clients.gaps import MAX_CLOCK_JUMP_MS, Observation
from strandline_broker.clients.history import (
    MAX_NAME_LENGTH,
    NO_TOPIC,
    RETENTION_MS,
    Client,
    ClientHistory,
    Role,
    Row,
    TopicHistory,
    rate_of,
)
from strandline_cluster.model import LEASE, ReplicaRef
from strandline_cluster.settings.tool_clients import TOOL_CLIENT_IDS

if TYPE_CHECKING:
    from concurrent.futures import Executor

    from strandline_broker.net.connection import Connection
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

FOLD_INTERVAL_S: Final = 10.0
SAVE_INTERVAL_S: Final = 300.0
RESERVATION_MS: Final = 3_600_000
"""This exceeds `SAVE_INTERVAL_S`, so the periodic saves renew the reservations of busy topics."""
SAVE_PAUSE_S: Final = 0.1
"""The shortest time between two writes. The first uses of many topics thereby share a write."""
MAX_APPENDED_BYTES: Final = 1 << 20
"""Once the appended lines exceed this, the next write replaces the file."""
_LONG_PAUSE_MS: Final = 3_600_000
"""A client that was not seen for this long is saved like a new one."""
_ROWS_PER_STEP: Final = 200


async def in_steps[Item](items: Iterable[Item], count_rows: Callable[[Item], int]) -> AsyncIterator[Item]:
    """Yield a copy of the items, and let other tasks run whenever the caller has handled enough rows."""
    rows = 0
    for item in list(items):
        if rows >= _ROWS_PER_STEP:
            rows = 0
            await asyncio.sleep(0)
        rows += 1 + count_rows(item)
        yield item


def _client_of(connection: Connection, role: Role) -> Client:
    software = " ".join(connection.client_software or ())[:MAX_NAME_LENGTH]
    tool = connection.client_id if connection.client_id in TOOL_CLIENT_IDS else None
    principal = connection.principal[:MAX_NAME_LENGTH]
    return Client(role, connection.listener.name, principal, software, tool or "")


class ClientRecorder:
    """The client history of one broker. Call `load` before the broker serves clients, and `close` afterwards."""

    def __init__(
        self,
        own: ReplicaRef,
        *,
        view: ClusterView,
        clock: Clock,
        disk: Disk,
        executor: Executor,
        connections: Callable[[], Iterable[Connection]],
        is_admitted: Callable[[Connection], bool],
        is_writable: Callable[[], bool],
    ) -> None:
        """`is_admitted` returns whether the ACLs have allowed a connection anything. `executor` has one thread."""
        self._own = own
        self._view = view
        self._clock = clock
        self._disk = disk
        self._executor = executor
        self._connections = connections
        self._is_admitted = is_admitted
        self._is_writable = is_writable
        self.history = ClientHistory()
        self.observation = Observation(clock.now_ms())
        self._clock_lead_ms = self._read_clock_lead_ms()
        # The reservations that this process has made, by topic id.
        self._reserved_ms: dict[bytes, int] = {}
        # The topics with a reservation or a client that the file lacks, as an ordered set.
        self._unsaved: dict[bytes, None] = {}
        # The observation in the file. None if the file must be written as a whole, as at the start or after a failure.
        self._saved_observation: Observation | None = None
        self._has_unsaved_rows = False
        self._appended_bytes = 0
        self._must_save = asyncio.Event()

    async def load(self) -> None:
        """Read the saved history. The view must be loaded, and this process must not have taken its Lease yet."""
        loop = asyncio.get_running_loop()
        saved = await loop.run_in_executor(self._executor, file.load, self._disk, self._clock.now_ms())
        self.history = ClientHistory(saved.topics.items())
        self.observation = saved.observation or Observation(self._clock.now_ms())
        is_new_broker = self._view.knows(LEASE) and self._own.broker_id not in self._view.leases
        if saved.is_damaged:
            logger.warning("%s is damaged, so the observation of idle topics starts again", file.FILE)
        if saved.is_damaged or (saved.observation is None and not is_new_broker):
            self.observation.add_gap(self._clock.now_ms())
        self._view.on_change(self._on_change)
        self._observe()

    # -- noting --------------------------------------------------------------------------------------------------------

    def note_topic(self, role: Role, connection: Connection, topic_id: bytes) -> None:
        """Reserve a topic if needed. A connection calls this when it first uses the topic after a fold."""
        now_ms = self._clock.now_ms()
        # The connection does not call again before the next fold, so the reservation must last well beyond that.
        is_reserved = now_ms + 1000 * SAVE_INTERVAL_S < self._reserved_ms.get(topic_id, 0)
        if is_reserved or connection.listener.internal:
            return
        client = _client_of(connection, role)
        if client.is_use:
            self._record(connection, client, {topic_id: 0})
            self._reserved_ms[topic_id] = now_ms + RESERVATION_MS
            self._unsaved[topic_id] = None
            self._must_save.set()

    def fold_connection(self, connection: Connection) -> None:
        """Move the notes of one connection into the history."""
        written, read = connection.take_topic_bytes()
        if connection.listener.internal:
            return
        if written:
            self._record(connection, _client_of(connection, Role.WRITE), written)
        if read:
            self._record(connection, _client_of(connection, Role.READ), read)
        if not written and not read and connection.is_served and self._is_admitted(connection):
            self._record(connection, _client_of(connection, Role.OTHER), {NO_TOPIC: 0})

    def _record(self, connection: Connection, client: Client, bytes_by_topic: dict[bytes, int]) -> None:
        now_ms = self._clock.now_ms()
        client_ids = (connection.client_id[:MAX_NAME_LENGTH],) if connection.client_id else ()
        addresses = (connection.peer[0],)
        for topic_id, byte_count in bytes_by_topic.items():
            if not self.history.has_seen(topic_id, client, now_ms - _LONG_PAUSE_MS):
                self._unsaved[topic_id] = None
            self.history.record(topic_id, client, Row(now_ms, client_ids, addresses, rate_of(byte_count)))
        self._has_unsaved_rows = True

    async def fold(self) -> None:
        """Bring the history and the observation up to date."""
        async for connection in in_steps(self._connections(), lambda connection: connection.topic_count):
            if not connection.closed:
                self.fold_connection(connection)
        self._observe()

    # -- gaps ----------------------------------------------------------------------------------------------------------

    def _on_change(self, change: Change) -> None:
        if change.kind == LEASE and change.substantial:
            self._observe()

    def _read_clock_lead_ms(self) -> int:
        return self._clock.now_ms() - int(1000 * self._clock.monotonic())

    def _observe(self) -> None:
        now_ms, lead_ms = self._clock.now_ms(), self._read_clock_lead_ms()
        if lead_ms > self._clock_lead_ms + MAX_CLOCK_JUMP_MS:
            self.observation.add_gap(now_ms)
        self._clock_lead_ms = lead_ms
        self.observation.observe(self._view.leases, {self._own.broker_id: self._own.generation}, now_ms)
        if self.observation != self._saved_observation:
            self._must_save.set()

    # -- saving --------------------------------------------------------------------------------------------------------

    async def save_continuously(self) -> None:
        """Save the history until cancelled."""
        loop = asyncio.get_running_loop()
        rewrite_at = loop.time() + SAVE_INTERVAL_S
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(min(rewrite_at, loop.time() + FOLD_INTERVAL_S)):
                    await self._must_save.wait()
            self._must_save.clear()
            if loop.time() >= rewrite_at - SAVE_PAUSE_S:
                rewrite_at = loop.time() + SAVE_INTERVAL_S
                await self._expire()
                if self._has_unsaved_rows:
                    self._saved_observation = None
            is_saved = await self._save()
            await asyncio.sleep(SAVE_PAUSE_S if is_saved else FOLD_INTERVAL_S)

    async def close(self) -> None:
        """Save the history without reservations. All connections must be closed, and `save_continuously` cancelled."""
        self._reserved_ms.clear()
        self._saved_observation = None
        await self._save()

    async def _save(self) -> bool:
        """Write what the file lacks, or else remove the file. Return whether the file is complete."""
        loop = asyncio.get_running_loop()
        try:
            if self._is_writable():
                await self._write()
                return True
        except OSError as error:
            logger.warning("cannot save %s, which only reports of clients need: %s", file.FILE, error)
        self._saved_observation = None
        try:
            await loop.run_in_executor(self._executor, file.remove, self._disk)
        except OSError as error:
            logger.warning("cannot remove the outdated %s: %s", file.FILE, error)
        return False

    async def _write(self) -> None:
        """Append the unsaved lines, or write the whole file if `_saved_observation` is None. Raises OSError."""
        if self._appended_bytes > MAX_APPENDED_BYTES:
            self._saved_observation = None
        is_whole = self._saved_observation is None
        observation = replace(self.observation)
        lines = [] if observation == self._saved_observation else [file.observation_line(observation)]
        topic_ids, self._unsaved = self.history.topics if is_whole else self._unsaved, {}
        if is_whole:
            self._has_unsaved_rows = False
        # If this call fails or is cancelled, the content of the file is unknown.
        self._saved_observation = None
        async for topic_id, topic in self._topics_in_steps(topic_ids):
            if topic_id in self._reserved_ms:
                self._reserved_ms[topic_id] = max(self._reserved_ms[topic_id], topic.used_ms + RESERVATION_MS)
            lines.append(file.topic_line(topic_id, topic, self._reserved_ms.get(topic_id, 0)))
        if lines:
            write = file.replace if is_whole else file.append
            await asyncio.get_running_loop().run_in_executor(self._executor, write, self._disk, lines)
        self._appended_bytes = 0 if is_whole else self._appended_bytes + sum(map(len, lines))
        self._saved_observation = observation

    def _topics_in_steps(self, topic_ids: Iterable[bytes]) -> AsyncIterator[tuple[bytes, TopicHistory]]:
        topics = self.history.topics
        known = [(topic_id, topics[topic_id]) for topic_id in topic_ids if topic_id in topics]
        return in_steps(known, lambda entry: len(entry[1].rows))

    async def _expire(self) -> None:
        """Remove old rows, and the topics that were purged."""
        before_ms = self._clock.earliest_ms() - RETENTION_MS
        row_count = self.history.row_count
        async for topic_id, topic in self._topics_in_steps(self.history.topics):
            self.history.expire(topic_id, before_ms)
            if topic_id == NO_TOPIC or self._view.visible_or_hidden(UUID(bytes=topic_id)) is not None:
                continue
            # A topic that is missing without a known purge may only be lost, and can come back.
            if UUID(bytes=topic_id) in self._view.purged_ids or (
                not topic.rows and topic.used_ms < before_ms
            ):
                self.history.forget(topic_id)
                self._reserved_ms.pop(topic_id, None)
        self._has_unsaved_rows |= self.history.row_count != row_count
