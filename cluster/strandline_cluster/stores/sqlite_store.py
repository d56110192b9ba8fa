"""A cluster store in one SQLite file, shared by the processes on one host.

It is the default store of `strandline dev`. Reads and writes run in separate worker threads, so the event loop never waits
for the disk and a watch is never delayed by a write. Watches see this process's writes immediately. They detect other
processes' writes by polling SQLite's change counter every few milliseconds, which only reads shared memory.

`Engine` is the synchronous part. It runs transactions on one connection, from one thread at a time, over these tables:

- `objects`: the JSON of each object.
- `events`: the recent history of every kind, with the object after each change.
- `kinds`: per kind, the version of the last change (`head`), the version up to which the history was trimmed (`floor`), and
  the number of events.
- `counter`: the last version assigned. All kinds share one sequence.

`SqliteStore` is the asynchronous part. It queues each operation for a `_Worker`, which is a thread with its own
`Engine`. A watch reads the events after its position, and then sleeps on its `_Watcher` until there may be more.
"""

import asyncio
import functools
import sqlite3
import time
import uuid
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import orjson

from strandline_cluster.model import CLUSTER, CLUSTER_STATE, KINDS, LABEL_TOPIC, LEASE, SECRET, Object
from strandline_cluster.stores import object_rules
from strandline_cluster.stores.store import (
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
from strandline_cluster.validation.quantity import format_time

# The file format, stored in `PRAGMA user_version`.
_FORMAT: Final = 1
_PAGE_BYTES: Final = 4096
# The number of pages that `reserve_space` sets aside so that writes succeed on a full disk. SQLite reuses its
# write-ahead log (WAL) after a checkpoint, which happens at 1,000 pages, so slightly more than that is enough.
_RESERVED_PAGES: Final = 1_200
_RESERVE_BYTES: Final = _RESERVED_PAGES * _PAGE_BYTES
_BUSY_TIMEOUT_MS: Final = 5_000
# Retry interval for the write lock. SQLite's own backoff grows to 100 ms, which lets a busy writer starve other processes
# for seconds.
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
# The controller lists by this label before it creates a topic. SQLite also maintains the index when older versions write.
_TOPIC_LABEL_SQL: Final = f"""json_extract(CAST(body AS TEXT), '$.metadata.labels."{LABEL_TOPIC}"')"""
_CREATE_TOPIC_INDEX: Final = f"CREATE INDEX IF NOT EXISTS by_topic ON objects (kind, {_TOPIC_LABEL_SQL})"
_SELECT_BY_TOPIC: Final = (
    f"SELECT body FROM objects INDEXED BY by_topic WHERE kind=? AND {_TOPIC_LABEL_SQL}=? ORDER BY name"  # noqa: S608
)
_SELECT_BY_KIND: Final = "SELECT body FROM objects WHERE kind=? ORDER BY name"

# The number of events kept for the ClusterState. It is small because each event holds the whole object, which grows to
# hundreds of kilobytes. A watch that misses events recovers cheaply, because it has only one object to list.
_CLUSTER_STATE_HISTORY: Final = 16
_EVENTS_PER_READ: Final = 256
# Limits on the writes that share one transaction and one fsync. The time limit keeps other processes from waiting long.
_MAX_BATCH_WRITES: Final = 64
_MAX_BATCH_S: Final = 0.05
# Polling slows down by this factor after this many polls that found only Lease changes, because wakeups dominate the CPU
# use of an idle process.
_IDLE_POLLS_BEFORE_SLOWDOWN: Final = 100
_IDLE_POLL_FACTOR: Final = 3


def connect(path: str, *, durable: bool = True) -> sqlite3.Connection:
    """Open a connection without implicit transactions. Any thread may use it, but only one at a time."""
    connection = sqlite3.connect(
        path, isolation_level=None, check_same_thread=False, timeout=_BUSY_TIMEOUT_MS / 1000
    )
    # With FULL, an acknowledged write survives a power failure. An ISR or an epoch must never be rolled back.
    try:
        connection.execute("PRAGMA fullfsync=ON")  # takes effect only where F_FULLFSYNC exists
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
        (file_format,) = connection.execute("PRAGMA user_version").fetchone()
        if file_format == 0:
            for statement in _SCHEMA:
                connection.execute(statement)
            connection.execute(f"PRAGMA user_version={_FORMAT}")
        elif file_format != _FORMAT:
            raise Unavailable(
                f"the cluster store has format {file_format}; this version reads format {_FORMAT}"
            )
        # Run on every open, because this version may have more kinds than the version that created the file.
        connection.executemany("INSERT OR IGNORE INTO kinds VALUES (?, 0, 0, 0)", [(kind,) for kind in KINDS])
        connection.execute(_CREATE_TOPIC_INDEX)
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

    `history` is the number of events kept per kind, except for ClusterState, which keeps fewer. Up to a quarter more
    accumulate before they are trimmed.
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
        """Run operations in one transaction, and return the result or exception of each.

        If the batch would hold the write lock too long, only a prefix of at least one operation runs. A failed operation is
        rolled back on its own. A sqlite3.Error fails the whole batch: nothing was written, or, if the commit failed, the
        outcome is unknown.
        """
        if len(operations) == 1:
            return [self._outcome(operations[0])]
        outcomes: list[object] = []
        with self._transaction("IMMEDIATE"):
            deadline = time.monotonic() + _MAX_BATCH_S
            for operation in operations:
                outcomes.append(self._outcome(operation))
                if time.monotonic() >= deadline:
                    break
        return outcomes

    def _outcome(self, operation: Callable[[Engine], object]) -> object:
        try:
            return operation(self)
        except sqlite3.Error:
            raise
        except Exception as error:  # noqa: BLE001 - passed to the caller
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
                rows = self._connection.execute(_SELECT_BY_TOPIC, (kind, label[1])).fetchall()
            else:
                rows = self._connection.execute(_SELECT_BY_KIND, (kind,)).fetchall()
        objects = [_load(body) for (body,) in rows]
        return [obj for obj in objects if object_rules.has_label(obj, label)], str(version)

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
            existing = self._connection.execute(
                "SELECT 1 FROM objects WHERE kind=? AND name=?", (kind, name)
            ).fetchone()
            if existing is not None:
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
        """Preallocate space so that writes still succeed when the disk is full.

        The database file never returns freed pages, and the WAL never shrinks. Writing and dropping a filler table
        therefore leaves both with more space than they need between two checkpoints.
        """
        execute = self._connection.execute
        if self._connection.in_transaction:  # part of a batch, so leave it to the next call
            return
        (free_pages,) = execute("PRAGMA freelist_count").fetchone()
        (_, _, path) = execute("PRAGMA database_list").fetchone()
        wal_file = Path(f"{path}-wal")
        if (
            free_pages >= _RESERVED_PAGES // 2
            and wal_file.exists()
            and wal_file.stat().st_size > _RESERVE_BYTES
        ):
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
        """Make the database and its WAL files readable only by their owner.

        SQLite creates later ones with the same mode.
        """
        (_, _, path) = self._connection.execute("PRAGMA database_list").fetchone()
        if not path:
            return  # the database is in memory
        for file in (Path(path), Path(f"{path}-wal"), Path(f"{path}-shm")):
            try:
                file.chmod(0o600)
            except FileNotFoundError:
                pass
            except OSError as error:
                raise Unavailable(f"{file} cannot be made private to its owner: {error}") from error

    def _store(self, kind: str, obj: Object, type_: EventType) -> Object:
        """Give `obj` the next version, write or delete it, and record the event. A transaction must be open."""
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
            # Secrets are never watched, and a removed credential must not survive in the history.
            execute("UPDATE kinds SET head=?, floor=? WHERE kind=?", (version, version, kind))
            return obj
        execute("INSERT INTO events VALUES (?, ?, ?, ?)", (kind, version, type_.value, body))
        (event_count,) = execute(
            "UPDATE kinds SET head=?, events=events+1 WHERE kind=? RETURNING events", (version, kind)
        ).fetchone()
        history = min(self._history, _CLUSTER_STATE_HISTORY) if kind == CLUSTER_STATE else self._history
        if event_count > history + history // 4:
            self._trim_history(kind, history)
        return obj

    def _trim_history(self, kind: str, history: int) -> None:
        """Delete all but the newest `history` events of a kind."""
        execute = self._connection.execute
        (floor,) = execute(
            "SELECT version FROM events WHERE kind=? ORDER BY version DESC LIMIT 1 OFFSET ?",
            (kind, history),
        ).fetchone()
        execute("DELETE FROM events WHERE kind=? AND version<=?", (kind, floor))
        execute("UPDATE kinds SET floor=?, events=? WHERE kind=?", (floor, history, kind))

    @contextmanager
    def _transaction(self, mode: str) -> Iterator[None]:
        """Run a transaction in SQLite's `mode`, IMMEDIATE or DEFERRED. Inside another transaction, use a savepoint."""
        if self._connection.in_transaction:
            self._connection.execute("SAVEPOINT one")
            commit, rollback = "RELEASE one", ["ROLLBACK TO one", "RELEASE one"]
        else:
            if mode == "IMMEDIATE":
                self._begin_write()
            else:
                self._connection.execute(f"BEGIN {mode}")
            commit, rollback = "COMMIT", ["ROLLBACK"]
        try:
            yield
            self._connection.execute(commit)
        except BaseException:
            # After some errors, SQLite has already rolled the transaction back.
            if self._connection.in_transaction:
                for statement in rollback:
                    self._connection.execute(statement)
            raise

    def _begin_write(self) -> None:
        """Acquire the write lock. Raises sqlite3.OperationalError on timeout."""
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
        return format_time(self._now_ms())


def _load(body: bytes) -> Object:
    obj: Object = orjson.loads(body)
    return obj


class _Watcher:
    """The state of one running watch. `position` is the version of the last event that the watch has yielded.

    `wake` means that there may be new events. The watch clears it before each read, and waits for it after it has read
    everything. Three methods of `SqliteStore` set it: `_written` after a write of this process, `_poll` after a write of
    another process, and `close` to end the watch. A needless wakeup costs only an empty read.
    """

    __slots__ = ("kind", "position", "wake")

    def __init__(self, kind: str, position: int) -> None:
        self.kind = kind
        self.position = position
        self.wake = asyncio.Event()


class _Job(NamedTuple):
    """A queued operation, and the future that receives its result."""

    operation: Callable[[Engine], Any]
    future: Future[Any]


class _Worker:
    """A thread with one connection, which is opened on first use.

    Up to `batch_size` queued operations run in one transaction, so the write rate is not limited by the fsync rate.
    """

    __slots__ = ("_batch_size", "_engine", "_executor", "_is_work_scheduled", "_open", "_waiting")

    def __init__(self, open_engine: Callable[[], Engine], name: str, *, batch_size: int) -> None:
        self._open = open_engine
        self._batch_size = batch_size
        self._engine: Engine | None = None
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix=name)
        self._waiting: deque[_Job] = deque()
        self._is_work_scheduled = False

    def submit[T](self, operation: Callable[[Engine], T]) -> asyncio.Future[T]:
        """Queue `operation` for the thread. The future raises the operation's error, or Unavailable."""
        done: Future[T] = Future()
        done.set_running_or_notify_cancel()  # A cancelled future would reject its result and stop the worker.
        self._waiting.append(_Job(operation, done))
        if not self._is_work_scheduled:
            self._is_work_scheduled = True
            self._executor.submit(self._work)
        return asyncio.wrap_future(done)

    def _work(self) -> None:
        # The flag is cleared first, so an operation is either seen by this loop or schedules another call.
        self._is_work_scheduled = False
        while self._waiting:
            self._run_batch()

    def _run_batch(self) -> None:
        """Run one batch of queued operations, and requeue the rest of it if the write lock would be held too long."""
        batch = [self._waiting.popleft() for _ in range(min(len(self._waiting), self._batch_size))]
        outcomes: Sequence[object]
        try:
            if self._engine is None:
                self._engine = self._open()
            outcomes = self._engine.run_batch([job.operation for job in batch])
        except sqlite3.Error as error:
            outcomes = [Unavailable(f"the cluster store: {error}") for _ in batch]
        except Exception as error:  # noqa: BLE001 - passed to the caller
            outcomes = [error] * len(batch)
        # The engine returns outcomes only for the operations that it ran. The others return to the front of the queue.
        postponed = batch[len(outcomes) :]
        self._waiting.extendleft(reversed(postponed))
        for job, outcome in zip(batch, outcomes, strict=False):
            if isinstance(outcome, Exception):
                job.future.set_exception(outcome)
            else:
                job.future.set_result(outcome)
        if postponed:
            time.sleep(_LOCK_RETRY_MS / 1000)  # let waiting processes take the write lock

    async def close(self) -> None:
        """Close the connection after all queued operations have finished."""
        await asyncio.wrap_future(self._executor.submit(self._close))
        self._executor.shutdown(wait=False)

    def _close(self) -> None:
        if self._engine is not None:
            self._engine.close()


class SqliteStore:
    """A `ClusterStore` in SQLite. An instance is bound to one event loop and opens the file on first use.

    `path` may be ":memory:" for a private store. `history` limits the events kept per kind. Without `durable`, writes do
    not wait for the disk and a power failure may lose the latest ones, which is acceptable for Lease renewals. Tests and
    the simulator override `new_uid` and `now_ms` (wall clock).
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
        self._is_file = self._path != ":memory:"
        self._engine_options: dict[str, Any] = {
            "validator": validator,
            "history": history,
            "new_uid": new_uid,
            "now_ms": now_ms,
        }
        self._poll_interval_s = poll_interval_s
        self._writer = _Worker(self._open, "cluster-store-writes", batch_size=_MAX_BATCH_WRITES)
        # An in-memory database has only one connection.
        self._reader = (
            _Worker(self._open, "cluster-store-reads", batch_size=1) if self._is_file else self._writer
        )
        self._watchers: set[_Watcher] = set()
        self._poll_connection: sqlite3.Connection | None = None
        self._poll_timer: asyncio.TimerHandle | None = None
        # SQLite's change counter at the last poll, or -1 before the first poll.
        self._seen_data_version = -1
        # Polls since a watch last received an event of any kind but Lease.
        self._idle_polls = 0
        self._closed = False
        self._namespaces: dict[str, SqliteStore] = {}

    def in_namespace(self, name: str) -> SqliteStore:
        """Return the store of another namespace, which is a file beside this one and is closed with this store."""
        if name not in self._namespaces:
            path = self._namespace_file(name) if self._is_file else self._path
            self._namespaces[name] = SqliteStore(path, durable=self._durable, **self._engine_options)
        return self._namespaces[name]

    def has_namespace(self, name: str) -> bool:
        """Return whether the store of a namespace has been used."""
        return name in self._namespaces or (self._is_file and self._namespace_file(name).exists())

    def _namespace_file(self, name: str) -> Path:
        return Path(self._path).with_name(f"namespace-{name}.db")

    async def cluster_name(self, wanted: str) -> str:
        """Return the name of the only cluster in this store, or `wanted` if there are none or several."""
        names: set[str] = set()
        for kind in (CLUSTER, CLUSTER_STATE):
            objects, _ = await self.list(kind)
            names.update(obj["metadata"]["name"] for obj in objects)
        return names.pop() if len(names) == 1 else wanted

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

    async def watch(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """See `ClusterStore.watch`."""
        object_rules.check_kind(kind)
        if not (version.isascii() and version.isdigit()):
            raise Gone(f"{version!r} is not a resource version of this store")
        watcher = _Watcher(kind, int(version))
        self._watchers.add(watcher)
        try:
            while not self._closed:
                # Clear before reading, so that a write after the read wakes the watch again.
                watcher.wake.clear()
                events = await self._read(
                    lambda engine: engine.events_after(watcher.kind, watcher.position, _EVENTS_PER_READ)
                )
                if events and kind != LEASE:
                    self._idle_polls = 0
                for event in events:
                    watcher.position = int(event.version)
                    yield event
                if len(events) < _EVENTS_PER_READ:
                    self._start_polling()
                    await watcher.wake.wait()
        finally:
            self._watchers.discard(watcher)
            if not self._watchers:
                self._stop_polling()

    async def reserve_space(self) -> None:
        """Preallocate space so that writes succeed on a full disk. Call this periodically. Raises Unavailable."""
        if self._is_file:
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
        for other in self._namespaces.values():
            await other.close()
        await self._writer.close()
        if self._reader is not self._writer:
            await self._reader.close()

    # -- worker threads --

    async def _read[T](self, operation: Callable[[Engine], T]) -> T:
        if self._closed:
            raise Unavailable("the cluster store is closed")
        return await asyncio.shield(self._reader.submit(operation))

    async def _write[T](self, kind: str, operation: Callable[[Engine], T]) -> T:
        """Run `operation`, which writes objects of `kind`, and then wake the watches of that kind."""
        if self._closed:
            raise Unavailable("the cluster store is closed")
        future = self._writer.submit(operation)
        # Use a callback, because the write still happens if the caller is cancelled.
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
        """Schedule a check for writes of other processes, unless one is scheduled or the store is in memory or closed."""
        if self._is_file and self._poll_timer is None and not self._closed:
            factor = _IDLE_POLL_FACTOR if self._idle_polls > _IDLE_POLLS_BEFORE_SLOWDOWN else 1
            self._poll_timer = asyncio.get_running_loop().call_later(
                factor * self._poll_interval_s, self._poll
            )

    def _stop_polling(self) -> None:
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _poll(self) -> None:
        """Wake the watches whose kind another connection has changed, and schedule the next poll."""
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
                # Record this only after reading the heads, so that an error leads to another check.
                self._seen_data_version = data_version
                for watcher in self._watchers:
                    if heads[watcher.kind] > watcher.position:
                        watcher.wake.set()
        except sqlite3.Error:
            # The database is briefly locked or is broken. The watches find out which when they read.
            for watcher in self._watchers:
                watcher.wake.set()
        self._start_polling()
