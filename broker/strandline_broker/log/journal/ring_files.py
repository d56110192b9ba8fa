"""The rings on a volume: creates them, replays logs from them, and deletes them when no token names them.

A token whose ring is missing means a lost log, so a ring must outlive its tokens even after a power failure. A log
therefore holds a ring until its token is durably gone. At startup, every log holds every ring until its replay.

The event loop may use `ids`, `unused_ids` and `take_replay_error`. Everything else runs in threads and may raise DiskError.
Several threads may replay different logs at the same time.
"""

import errno
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.journal.layout import (
    DAMAGED_RING,
    PAGE_BYTES,
    TokenId,
    parse_ring_name,
    parse_token_name,
    ring_name,
    token_name,
)
from strandline_broker.log.journal.replay import RingReader, apply_entries
from strandline_broker.log.journal.ring import Ring
from strandline_broker.log.journal.tokens import Journal
from strandline_broker.seams.disk import DiskError, is_out_of_space

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.log.disk.files import FileCache


class Replay(NamedTuple):
    """The result of replaying one log."""

    had_token: bool
    loss: str | None = None
    """Why the log may lack acknowledged records. It then keeps its token until the caller calls `delete_tokens`."""


class RingFiles:
    """All rings of one data directory."""

    def __init__(self, files: FileCache, root: str) -> None:
        self.ids: set[int] = set()
        """The rings whose files may exist."""
        self._files = files
        self._disk = files.disk
        self._root = root
        # The rings that this process has put into use, by id.
        self._journals: dict[int, Journal] = {}
        # The rings of earlier processes that each log directory still holds.
        self._inherited: dict[str, set[int]] = {}
        self._replay_error: OSError | None = None
        self._readers: dict[int, RingReader] = {}
        self._readers_lock = threading.Lock()

    def _path(self, name: str) -> str:
        return f"{self._root}/{name}" if self._root else name

    def find(self, log_directories: Iterable[str]) -> None:
        """Find the rings of earlier processes. Call this before any log is opened."""
        ids = map(parse_ring_name, self._disk.listdir(self._root))
        self.ids = {ring_id for ring_id in ids if ring_id is not None}
        if self.ids:
            self._inherited = {directory: set(self.ids) for directory in log_directories}

    # -- creating and deleting rings ---------------------------------------------------------------------------

    def create(self, ring_id: int, size_bytes: int) -> Ring:
        """Create the file of a ring, which the caller fills and passes to `activate`. Until then it counts as unused."""
        self.ids.add(ring_id)
        file = self._disk.open(self._path(ring_name(ring_id)), create=True)
        return Ring(file, ring_id, size_bytes // PAGE_BYTES)

    def activate(self, ring: Ring, now_s: float) -> Journal:
        """Make a filled ring durable, and return its journal."""
        assert ring.is_filled
        ring.write(0, b"")
        self._disk.sync_dir(self._root)
        journal = self._journals[ring.id] = Journal(ring, self._files, now_s)
        return journal

    @property
    def unused_ids(self) -> set[int]:
        """The rings that no log holds or may come to hold."""
        unused = self.ids.copy().difference(*self._inherited.copy().values())
        for ring_id, journal in self._journals.copy().items():
            if not journal.is_retired or journal.tokens:
                unused.discard(ring_id)
        return unused

    def retire_all(self) -> None:
        """Stop using every ring. All logs must be closed."""
        for journal in self._journals.values():
            journal.retire()

    def delete_unused(self) -> None:
        """Delete the unused rings. A damaged one is renamed instead, for an examination."""
        for ring_id in sorted(self.unused_ids):
            self._seal(ring_id)
            path = self._path(ring_name(ring_id))
            reader = self._readers.get(ring_id)
            if reader is not None and reader.is_damaged and self._disk.exists(path):
                self._disk.rename(path, self._path(DAMAGED_RING))
            else:
                self._disk.remove(path)
            self._disk.sync_dir(self._root)
            self._readers.pop(ring_id, None)
            self._journals.pop(ring_id, None)
            self.ids.discard(ring_id)

    def _seal(self, ring_id: int) -> None:
        journal = self._journals.get(ring_id)
        if journal is not None:
            journal.ring.seal()

    # -- replaying logs ----------------------------------------------------------------------------------------

    def take_replay_error(self) -> OSError | None:
        """Return the error of the last replay that has failed since the previous call."""
        error, self._replay_error = self._replay_error, None
        return error

    def replay_before_shared_sync(self) -> None:
        """At startup, replay all logs and delete their tokens without a sync. The caller then syncs the file system.

        This saves a sync for each log. An error or a loss leaves the token, so that `replay` finds it again.
        """
        for directory in sorted(self._inherited):
            with suppress(OSError):
                tokens = self._list_tokens(directory)
                if tokens and self._apply(directory, tokens) is None:
                    self._disk.remove(f"{directory}/{token_name(tokens[0])}")

    def replay(self, directory: str, *, names_synced: bool = False) -> Replay:
        """Make a log independent of the journal, before it is opened. After an error, its token and ring remain.

        `names_synced` means that the directory's entries are known to be durable.
        """
        tokens = self._list_tokens(directory)
        if not tokens:
            if self._holds_ring(directory) and not names_synced:
                # The deletion of the token or of the whole log may not be durable yet.
                self._disk.sync_dir(directory if self._disk.exists(directory) else self._root)
            self.release(directory)
            return Replay(had_token=False)
        if directory in self._inherited:
            self._inherited[directory] = {token.ring_id for token in tokens}
        try:
            loss = self._apply(directory, tokens)
        except OSError as error:
            self._replay_error = error
            raise _with_advice(error, directory, tokens[0]) from error
        if loss is None:
            self.delete_tokens(directory)
        return Replay(had_token=True, loss=loss)

    def _apply(self, directory: str, tokens: list[TokenId]) -> str | None:
        """Write a log's entries into its segments. Return the reason if the log may still lack records."""
        if len(tokens) > 1:
            return "its directory has the journal tokens of several copies"
        (token,) = tokens
        name = ring_name(token.ring_id)
        try:
            reader = self._open_reader(token.ring_id)
        except FileNotFoundError:
            return f"{name} is missing"
        is_complete = apply_entries(self._disk, directory, reader.entries(token.number))
        if reader.is_damaged:
            return f"{name} is damaged, and will be kept as {DAMAGED_RING}"
        return None if is_complete else f"a segment ends before its entries in {name} begin"

    def _open_reader(self, ring_id: int) -> RingReader:
        with self._readers_lock:
            if ring_id not in self._readers or self._readers[ring_id].is_outdated:
                self._seal(ring_id)
                self._readers[ring_id] = RingReader(self._disk.open(self._path(ring_name(ring_id))), ring_id)
            return self._readers[ring_id]

    def _list_tokens(self, directory: str) -> list[TokenId]:
        try:
            names = self._disk.listdir(directory)
        except FileNotFoundError:
            return []
        return [token for token in map(parse_token_name, names) if token is not None]

    def delete_tokens(self, directory: str) -> None:
        """Durably delete the tokens of a log that has been replayed."""
        for token in self._list_tokens(directory):
            self._disk.remove(f"{directory}/{token_name(token)}")
        self._disk.sync_dir(directory)
        self.release(directory)

    # -- following the logs' directories -----------------------------------------------------------------------

    def _holds_ring(self, directory: str) -> bool:
        journals = self._journals.copy().values()
        return directory in self._inherited or any(directory in journal.tokens for journal in journals)

    def release(self, directory: str) -> None:
        """Record that a log's token, or its whole directory, is durably gone."""
        self._inherited.pop(directory, None)
        for journal in self._journals.copy().values():
            journal.release(directory)

    def note_renamed(self, old: str, new: str) -> None:
        """Record that the directory of a closed log has a new name."""
        # Add the new name first, so that no other thread finds the ring unused in between.
        if old in self._inherited:
            self._inherited[new] = self._inherited[old]
            del self._inherited[old]
        for journal in self._journals.copy().values():
            if old in journal.tokens:
                journal.tokens[new] = journal.tokens[old]
                del journal.tokens[old]


def _with_advice(error: OSError, directory: str, token: TokenId) -> DiskError:
    remedy = "expand the volume" if is_out_of_space(error) else "repair or replace the volume"
    return DiskError(
        error.errno or errno.EIO,
        f"cannot replay {ring_name(token.ring_id)} into {directory}: {error}; that file may have the only copy of "
        f"acknowledged records on this broker, so keep it and {remedy}",
    )
