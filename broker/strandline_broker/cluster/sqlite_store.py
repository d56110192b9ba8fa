"""SqliteStore: a cluster store in one file, shared by processes on one host.

It is the embedded default of `strandline dev`. Operations run in two worker threads, one for reads and one for
writes, so that the event loop never waits for the disk, and a watch never waits behind a write: who decides from old
news decides wrongly. Watches learn of this process's writes at once, and of other processes' writes by looking at
SQLite's change counter every few milliseconds (a read of shared memory).

`Engine` is the synchronous half: transactions on one connection, used by one thread at a time. Its tables: `objects`
holds each object's JSON; `events` the recent history of every kind, with the object after each change; `kinds` per
kind the version of its last change (`head`), the version up to which its history was cut (`floor`), and how many
events it has; `counter` the last version given. Versions are one sequence over all kinds.
"""

from __future__ import annotations

import asyncio
import functools
import sqlite3
import time
import uuid
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, TypeVar

import orjson

from strandline_broker.cluster import object_rules
from strandline_broker.cluster.model import CLUSTER, CLUSTER_STATE, KINDS, LABEL_TOPIC, LEASE, SECRET, Object
from strandline_broker.cluster.store import (
    AlreadyExists,
    Event,
    EventType,
    Gone,
    Invalid,
    Label,
    NotFound,
    Operation,
    Subresource,
    Test,
    Unavailable,
    Validator,
)

# Of the file, as `PRAGMA user_version` has it.
_FORMAT: Final = 1
_PAGE_BYTES: Final = 4096
# SQLite's log starts over after a checkpoint, which comes when it has 1000 pages.
_RESERVED_PAGES: Final = 1_200
_RESERVE_BYTES: Final = _RESERVED_PAGES * _PAGE_BYTES
_BUSY_TIMEOUT_MS: Final = 5_000
# Who waits to write asks again after so long. SQLite asks every 100 ms in the end: beside a process that writes all the
# time, others would not get their turn for seconds.
_LOCK_RETRY_MS: Final = 10
_SCHEMA: Final = (
    "CREATE TABLE counter (only INTEGER PRIMARY KEY CHECK (only = 1), version INTEGER NOT NULL)",
    "INSERT INTO counter VALUES (1, 0)",
    """CREATE TABLE kinds (
        kind TEXT PRIMARY KEY, head INTEGER NOT NULL, floor INTEGER NOT NULL, events INTEGER NOT NULL
    ) WITHOUT ROWID""",
    """CREATE TABLE objects (
        kind TEXT NOT NULL, name TEXT NOT NULL, body BLOB NOT NULL, PRIMARY KEY (kind, name)
    ) WITHOUT ROWID""",
    """CREATE TABLE events (
        kind TEXT NOT NULL, version INTEGER NOT NULL, type TEXT NOT NULL, body BLOB NOT NULL,
        PRIMARY KEY (kind, version)
    ) WITHOUT ROWID""",
)
# The controller lists by this label before it makes a topic. SQLite keeps the index also for versions that do not know it.
_TOPIC: Final = f"""json_extract(CAST(body AS TEXT), '$.metadata.labels."{LABEL_TOPIC}"')"""
_INDEX: Final = f"CREATE INDEX IF NOT EXISTS by_topic ON objects (kind, {_TOPIC})"
_OF_TOPIC: Final = f"SELECT body FROM objects INDEXED BY by_topic WHERE kind=? AND {_TOPIC}=? ORDER BY name"  # noqa: S608
_OF_KIND: Final = "SELECT body FROM objects WHERE kind=? ORDER BY name"

T = TypeVar("T")
# Events that a watch reads at once.
_BATCH: Final = 256
# Writes of this process that share one transaction, and with it one sync of the disk; fewer where they take longer than
# others should wait.
_MAX_BATCH_WRITES: Final = 64
_MAX_BATCH_S: Final = 0.05
# After so many looks that found nothing but Leases, watches look so many times as rarely: to wake up is most of what an
# idle process does.
_IDLE_POLLS_BEFORE_SLOWDOWN: Final = 100
_IDLE_POLL_FACTOR: Final = 3


def connect(path: str, *, durable: bool = True) -> sqlite3.Connection:
    """Open a connection that commits only on request. Any thread may use it, one at a time."""
    connection = sqlite3.connect(
        path, isolation_level=None, check_same_thread=False, timeout=_BUSY_TIMEOUT_MS / 1000
    )
    # FULL: a write that was acknowledged is on disk, also after a power cut. An ISR or an epoch must never
    # step back.
    try:
        connection.execute(f"PRAGMA synchronous={'FULL' if durable else 'NORMAL'}")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def prepare(connection: sqlite3.Connection) -> None:
    """Switch to WAL and create the tables if the file is new.

    Raises Unavailable on a file of another format.
    """
    _switch_to_wal(connection)
    connection.execute("BEGIN IMMEDIATE")
    try:
        (found,) = connection.execute("PRAGMA user_version").fetchone()
        if found == 0:
            for statement in _SCHEMA:
                connection.execute(statement)
            connection.execute(f"PRAGMA user_version={_FORMAT}")
        elif found != _FORMAT:
            raise Unavailable(f"the cluster store has format {found}; this version reads format {_FORMAT}")
        # On every open: a newer version may know more kinds than the one that made the file.
        connection.executemany("INSERT OR IGNORE INTO kinds VALUES (?, 0, 0, 0)", [(kind,) for kind in KINDS])
        connection.execute(_INDEX)
        connection.execute("COMMIT")
    except BaseException:
        connection.execute("ROLLBACK")
        raise


def _switch_to_wal(connection: sqlite3.Connection) -> None:
    # SQLite does not wait here when several processes open a new file at once.
    deadline = time.monotonic() + _BUSY_TIMEOUT_MS / 1000
    while True:
        try:
            connection.execute("PRAGMA journal_mode=WAL")
        except sqlite3.OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.01)
        else:
            return


class Engine:
    """The store's operations as transactions. Raises the store's errors and `sqlite3.Error`.

    `history`: events kept per kind; up to a quarter more are there before they are cut.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        *,
        history: int,
        validator: Validator | None,
        new_uid: Callable[[], str],
        now_ms: Callable[[], int],
    ) -> None:
        assert history > 0
        self._connection = connection
        self._history = history
        self._validator = validator
        self._new_uid = new_uid
        self._now_ms = now_ms

    def run_batch(self, operations: Sequence[Callable[[Engine], object]]) -> list[object]:
        """Run operations of this engine in one transaction; return what each returned, or the error that it raised.

        These are the first ones only, at least one, where all would keep other processes from writing for long. One
        that fails leaves no trace. Raises sqlite3.Error for all of them: none happened then, or, where the commit
        failed, nobody knows.
        """
        if len(operations) == 1:
            return [self._outcome(operations[0])]
        outcomes: list[object] = []
        with self._transaction("IMMEDIATE"):
            until = time.monotonic() + _MAX_BATCH_S
            for operation in operations:
                outcomes.append(self._outcome(operation))
                if time.monotonic() >= until:
                    break
        return outcomes

    def _outcome(self, operation: Callable[[Engine], object]) -> object:
        try:
            return operation(self)
        except sqlite3.Error:
            raise
        except Exception as error:  # noqa: BLE001 - whoever asked gets it
            return error

    # -- reads --

    def get(self, kind: str, name: str) -> Object:
        """See `ClusterStore.get`."""
        object_rules.check_kind(kind)
        row = self._connection.execute(
            "SELECT body FROM objects WHERE kind=? AND name=?", (kind, name)
        ).fetchone()
        if row is None:
            raise NotFound(f"there is no {kind} {name}")
        return _load(row[0])

    def list_objects(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """See `ClusterStore.list`."""
        object_rules.check_kind(kind)
        with self._transaction("DEFERRED"):
            (version,) = self._connection.execute("SELECT version FROM counter").fetchone()
            if label is not None and label[0] == LABEL_TOPIC:
                rows = self._connection.execute(_OF_TOPIC, (kind, label[1])).fetchall()
            else:
                rows = self._connection.execute(_OF_KIND, (kind,)).fetchall()
        found = [_load(body) for (body,) in rows]
        return [obj for obj in found if object_rules.has_label(obj, label)], str(version)

    def events_after(self, kind: str, version: int, limit: int) -> list[Event]:
        """Return at most `limit` events of a kind after `version`, oldest first. Raises Gone."""
        with self._transaction("DEFERRED"):
            (newest,) = self._connection.execute("SELECT version FROM counter").fetchone()
            (floor,) = self._connection.execute("SELECT floor FROM kinds WHERE kind=?", (kind,)).fetchone()
            if not floor <= version <= newest:
                raise Gone(f"{kind} events after version {version} are not kept; {floor} to {newest} are")
            rows = self._connection.execute(
                "SELECT type, body FROM events WHERE kind=? AND version>? ORDER BY version LIMIT ?",
                (kind, version, limit),
            ).fetchall()
        return [Event(EventType(type_), _load(body)) for type_, body in rows]

    # -- writes --

    def create(self, kind: str, obj: Object) -> Object:
        """See `ClusterStore.create`."""
        new = object_rules.created(
            kind, obj, uid=self._new_uid(), now=self._timestamp(), validator=self._validator
        )
        name = new["metadata"]["name"]
        if kind == SECRET:
            self._restrict_permissions()
        with self._transaction("IMMEDIATE"):
            if self._connection.execute(
                "SELECT 1 FROM objects WHERE kind=? AND name=?", (kind, name)
            ).fetchone():
                raise AlreadyExists(f"{kind} {name} exists already")
            return self._store(kind, new, EventType.ADDED)

    def patch_if(
        self,
        kind: str,
        name: str,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None,
    ) -> Object:
        """See `ClusterStore.patch_if`."""
        with self._transaction("IMMEDIATE"):
            old = self.get(kind, name)
            object_rules.check_tests(kind, old, uid, tests)
            new = object_rules.patched(kind, old, operations, subresource, self._validator)
            if new is None:
                return old
            if object_rules.is_finished(new):
                return self._store(kind, new, EventType.DELETED)
            return self._store(kind, new, EventType.MODIFIED)

    def delete_if(self, kind: str, name: str, uid: str, tests: Sequence[Test]) -> None:
        """See `ClusterStore.delete_if`."""
        with self._transaction("IMMEDIATE"):
            old = self.get(kind, name)
            object_rules.check_tests(kind, old, uid, tests)
            if not old["metadata"].get("finalizers"):
                self._store(kind, old, EventType.DELETED)
                return
            marked = object_rules.marked_for_deletion(kind, old, self._timestamp())
            if marked is not None:
                self._store(kind, marked, EventType.MODIFIED)

    def reserve_space(self) -> None:
        """Let the file have room for writes that come when the disk is full.

        Pages that were used once belong to the file for good, and so does what the log beside it grew to: more than it
        needs from one checkpoint to the next.
        """
        execute = self._connection.execute
        if self._connection.in_transaction:  # together with others: next time
            return
        (free_pages,) = execute("PRAGMA freelist_count").fetchone()
        (_, _, path) = execute("PRAGMA database_list").fetchone()
        log = Path(f"{path}-wal")
        if free_pages >= _RESERVED_PAGES // 2 and log.exists() and log.stat().st_size > _RESERVE_BYTES:
            return
        execute("DROP TABLE IF EXISTS space_reserve")
        execute("CREATE TABLE space_reserve (filler BLOB)")
        try:
            execute("INSERT INTO space_reserve VALUES (zeroblob(?))", (_RESERVE_BYTES,))
        finally:
            execute("DROP TABLE space_reserve")

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _restrict_permissions(self) -> None:
        """Let only the owner of the file read it from now on; SQLite gives the files beside it the same mode."""
        (_, _, path) = self._connection.execute("PRAGMA database_list").fetchone()
        for file in map(Path, (path, f"{path}-wal", f"{path}-shm") if path else ()):
            try:
                file.chmod(0o600)
            except FileNotFoundError:
                pass
            except OSError as error:
                raise Unavailable(
                    f"{file} cannot be kept from other users of this machine: {error}"
                ) from error

    def _store(self, kind: str, obj: Object, type_: EventType) -> Object:
        execute = self._connection.execute
        (version,) = execute("UPDATE counter SET version=version+1 RETURNING version").fetchone()
        name = obj["metadata"]["name"]
        obj["metadata"]["resourceVersion"] = str(version)
        body = orjson.dumps(obj)
        if len(body) > object_rules.MAX_OBJECT_BYTES:
            raise Invalid(
                f"{kind} {name} has {len(body)} bytes; {object_rules.MAX_OBJECT_BYTES} is the limit"
            )
        if type_ is EventType.DELETED:
            execute("DELETE FROM objects WHERE kind=? AND name=?", (kind, name))
        else:
            execute("INSERT OR REPLACE INTO objects VALUES (?, ?, ?)", (kind, name, body))
        if kind == SECRET:
            # Nobody watches them, and what was removed must not live on in a history.
            execute("UPDATE kinds SET head=?, floor=? WHERE kind=?", (version, version, kind))
            return obj
        execute("INSERT INTO events VALUES (?, ?, ?, ?)", (kind, version, type_.value, body))
        (events,) = execute(
            "UPDATE kinds SET head=?, events=events+1 WHERE kind=? RETURNING events", (version, kind)
        ).fetchone()
        if events > self._history + self._history // 4:
            self._trim_history(kind)
        return obj

    def _trim_history(self, kind: str) -> None:
        execute = self._connection.execute
        (floor,) = execute(
            "SELECT version FROM events WHERE kind=? ORDER BY version DESC LIMIT 1 OFFSET ?",
            (kind, self._history),
        ).fetchone()
        execute("DELETE FROM events WHERE kind=? AND version<=?", (kind, floor))
        execute("UPDATE kinds SET floor=?, events=? WHERE kind=?", (floor, self._history, kind))

    @contextmanager
    def _transaction(self, mode: str) -> Iterator[None]:
        if self._connection.in_transaction:
            begin, end, undo = "SAVEPOINT one", "RELEASE one", "ROLLBACK TO one; RELEASE one"
        else:
            begin, end, undo = f"BEGIN {mode}", "COMMIT", "ROLLBACK"
        if begin == "BEGIN IMMEDIATE":
            self._begin_write()
        else:
            self._connection.execute(begin)
        try:
            yield
            self._connection.execute(end)
        except BaseException:
            if self._connection.in_transaction:
                for statement in undo.split("; "):
                    self._connection.execute(statement)
            raise

    def _begin_write(self) -> None:
        """Wait for this connection's turn. Raises sqlite3.OperationalError when it does not come."""
        execute = self._connection.execute
        deadline = time.monotonic() + _BUSY_TIMEOUT_MS / 1000
        execute(f"PRAGMA busy_timeout={_LOCK_RETRY_MS}")
        try:
            while True:
                try:
                    execute("BEGIN IMMEDIATE")
                except sqlite3.OperationalError as error:
                    if error.sqlite_errorcode != sqlite3.SQLITE_BUSY or time.monotonic() >= deadline:
                        raise
                else:
                    return
        finally:
            execute(f"PRAGMA busy_timeout={_BUSY_TIMEOUT_MS}")

    def _timestamp(self) -> str:
        moment = datetime.fromtimestamp(self._now_ms() // 1000, tz=UTC)
        return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def _load(body: bytes) -> Object:
    obj: Object = orjson.loads(body)
    return obj


class _Watcher:
    """One running watch: how far it got, and what wakes it."""

    __slots__ = ("kind", "position", "wake")

    def __init__(self, kind: str, position: int) -> None:
        self.kind = kind
        self.position = position
        self.wake = asyncio.Event()


class _Worker:
    """One thread with one connection, opened at first use.

    Up to `batch_size` operations that wait while the thread is busy run in one transaction: a disk that syncs a hundred
    times a second takes more than a hundred writes.
    """

    __slots__ = ("_batch_size", "_engine", "_executor", "_open", "_waiting")

    def __init__(self, open_engine: Callable[[], Engine], name: str, *, batch_size: int) -> None:
        self._open = open_engine
        self._batch_size = batch_size
        self._engine: Engine | None = None
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix=name)
        self._waiting: deque[tuple[Callable[[Engine], Any], Future[Any]]] = deque()

    def submit(self, operation: Callable[[Engine], T]) -> asyncio.Future[T]:
        """Run `operation` in the thread, after all that was submitted before. Raises what it raises, and Unavailable."""
        done: Future[T] = Future()
        self._waiting.append((operation, done))
        self._executor.submit(self._work)
        return asyncio.wrap_future(done)

    def _work(self) -> None:
        """Run what waits; there is one call for each operation, and most find that an earlier one took theirs along."""
        batch = [self._waiting.popleft() for _ in range(min(len(self._waiting), self._batch_size))]
        if not batch:
            return
        outcomes: Sequence[object]
        try:
            if self._engine is None:
                self._engine = self._open()
            outcomes = self._engine.run_batch([operation for operation, _ in batch])
        except sqlite3.Error as error:
            outcomes = [Unavailable(f"the cluster store: {error}") for _ in batch]
        except Exception as error:  # noqa: BLE001 - whoever asked gets it
            outcomes = [error] * len(batch)
        left = batch[len(outcomes) :]
        self._waiting.extendleft(reversed(left))  # they are next: every operation has a call of this
        for (_, done), outcome in zip(batch, outcomes, strict=False):
            if isinstance(outcome, Exception):
                done.set_exception(outcome)
            else:
                done.set_result(outcome)
        if left:
            time.sleep(_LOCK_RETRY_MS / 1000)  # other processes, which asked meanwhile, have their turn

    async def close(self) -> None:
        """Close the connection when everything before is done."""
        await asyncio.wrap_future(self._executor.submit(self._close))
        self._executor.shutdown(wait=False)

    def _close(self) -> None:
        if self._engine is not None:
            self._engine.close()


class SqliteStore:
    """See `ClusterStore` for the contract.

    One instance belongs to one event loop; the file is opened at first use.

    `path` may be ":memory:" for a store of this instance alone. `history` bounds the events kept per kind.
    Without `durable`, writes do not wait for the disk, and a power cut may take the last ones back: for renewals
    of Leases. `new_uid` and `now_ms` (wall clock) are there for tests and the simulator.
    """

    def __init__(
        self,
        path: str | Path,
        *,
        validator: Validator | None = None,
        durable: bool = True,
        history: int = 1_000,
        poll_interval_s: float = 0.01,
        new_uid: Callable[[], str] = lambda: str(uuid.uuid4()),
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._path = str(path)
        self._durable = durable
        self._shared = self._path != ":memory:"
        self._engine_options: dict[str, Any] = {
            "validator": validator,
            "history": history,
            "new_uid": new_uid,
            "now_ms": now_ms,
        }
        self._poll_interval_s = poll_interval_s
        self._writer = _Worker(self._open, "cluster-store-writes", batch_size=_MAX_BATCH_WRITES)
        # One connection is all that a store in memory has.
        self._reader = (
            _Worker(self._open, "cluster-store-reads", batch_size=1) if self._shared else self._writer
        )
        self._watchers: set[_Watcher] = set()
        self._poll_connection: sqlite3.Connection | None = None
        self._poll_timer: asyncio.TimerHandle | None = None
        self._seen_data_version = -1
        self._idle_polls = 0
        self._closed = False

    async def cluster_name(self, wanted: str) -> str:
        """Return the name of the one cluster that is kept here; `wanted` where there is none yet, or several."""
        names = {
            obj["metadata"]["name"] for kind in (CLUSTER, CLUSTER_STATE) for obj in (await self.list(kind))[0]
        }
        return names.pop() if wanted not in names and len(names) == 1 else wanted

    async def get(self, kind: str, name: str) -> Object:
        """See `ClusterStore.get`."""
        return await self._read(lambda engine: engine.get(kind, name))

    async def list(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """See `ClusterStore.list`."""
        return await self._read(lambda engine: engine.list_objects(kind, label))

    async def create(self, kind: str, obj: Object) -> Object:
        """See `ClusterStore.create`."""
        return await self._write(kind, lambda engine: engine.create(kind, obj))

    async def patch_if(
        self,
        kind: str,
        name: str,
        *,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None = None,
    ) -> Object:
        """See `ClusterStore.patch_if`."""
        return await self._write(
            kind, lambda engine: engine.patch_if(kind, name, uid, tests, operations, subresource)
        )

    async def delete_if(self, kind: str, name: str, *, uid: str, tests: Sequence[Test] = ()) -> None:
        """See `ClusterStore.delete_if`."""
        await self._write(kind, lambda engine: engine.delete_if(kind, name, uid, tests))

    async def watch(self, kind: str, version: str) -> AsyncGenerator[Event, None]:
        """See `ClusterStore.watch`."""
        object_rules.check_kind(kind)
        if not (version.isascii() and version.isdigit()):
            raise Gone(f"{version!r} is no version of this store")
        watcher = _Watcher(kind, int(version))
        self._watchers.add(watcher)
        try:
            while not self._closed:
                # Cleared before reading: what is written after the read sets it again.
                watcher.wake.clear()
                events = await self._read(
                    lambda engine: engine.events_after(watcher.kind, watcher.position, _BATCH)
                )
                if events and kind != LEASE:
                    self._idle_polls = 0
                for event in events:
                    watcher.position = int(event.version)
                    yield event
                if len(events) < _BATCH:
                    self._start_polling()
                    await watcher.wake.wait()
        finally:
            self._watchers.discard(watcher)
            if not self._watchers:
                self._stop_polling()

    async def reserve_space(self) -> None:
        """Let the store take writes also when its disk is full; to be called now and then. Raises Unavailable."""
        if self._shared:
            await self._writer.submit(lambda engine: engine.reserve_space())

    async def close(self) -> None:
        """See `ClusterStore.close`."""
        if self._closed:
            return
        self._closed = True
        self._stop_polling()
        if self._poll_connection is not None:
            self._poll_connection.close()
        for watcher in self._watchers:
            watcher.wake.set()
        await self._writer.close()
        if self._reader is not self._writer:
            await self._reader.close()

    # -- worker threads --

    async def _read(self, operation: Callable[[Engine], T]) -> T:
        if self._closed:
            raise Unavailable("the cluster store is closed")
        return await asyncio.shield(self._reader.submit(operation))

    async def _write(self, kind: str, operation: Callable[[Engine], T]) -> T:
        """Run `operation`, which writes objects of a kind; that kind's watches wake afterwards."""
        if self._closed:
            raise Unavailable("the cluster store is closed")
        future = self._writer.submit(operation)
        # Also when the caller is cancelled meanwhile: the write still happens.
        future.add_done_callback(functools.partial(self._written, kind))
        return await asyncio.shield(future)

    def _open(self) -> Engine:
        connection = connect(self._path, durable=self._durable)
        try:
            prepare(connection)
        except BaseException:
            connection.close()
            raise
        return Engine(connection, **self._engine_options)

    # -- waking watches --

    def _written(self, kind: str, future: asyncio.Future[Any]) -> None:
        if future.cancelled() or future.exception() is not None:
            return
        for watcher in self._watchers:
            if watcher.kind == kind:
                watcher.wake.set()

    def _start_polling(self) -> None:
        if self._shared and self._poll_timer is None and not self._closed:
            factor = _IDLE_POLL_FACTOR if self._idle_polls > _IDLE_POLLS_BEFORE_SLOWDOWN else 1
            self._poll_timer = asyncio.get_running_loop().call_later(
                factor * self._poll_interval_s, self._poll
            )

    def _stop_polling(self) -> None:
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _poll(self) -> None:
        self._poll_timer = None
        self._idle_polls += 1
        try:
            if self._poll_connection is None:
                self._poll_connection = connect(self._path)
                self._poll_connection.execute("PRAGMA query_only=1")
                self._poll_connection.execute("PRAGMA busy_timeout=0")
            (data_version,) = self._poll_connection.execute("PRAGMA data_version").fetchone()
            if data_version != self._seen_data_version:
                heads = dict(self._poll_connection.execute("SELECT kind, head FROM kinds"))
                # Remembered only after the heads were read: an error in between means to look again.
                self._seen_data_version = data_version
                for watcher in self._watchers:
                    if heads[watcher.kind] > watcher.position:
                        watcher.wake.set()
        except sqlite3.Error:
            # Locked for a moment, or broken: the watches find out which when they read.
            for watcher in self._watchers:
                watcher.wake.set()
        self._start_polling()
