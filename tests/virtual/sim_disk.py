"""An in-memory disk that loses, on power failure, exactly the data that `seams.disk` does not promise to keep.

The log runs on it unchanged. A test can cut the power with `crash`, kill only the process with `kill`, fail single
operations with `fail_next`, fill the disk through `capacity`, and stop the machine at any step through `on_operation`.

A crash follows these rules. Every choice comes from the caller's `rng`, so a seed replays the crash.

- A prefix of a file's writes and truncations since its last successful `datasync` survives, cut at any byte. With `torn`,
  each 512-byte sector is kept or lost independently, and a new sector may also hold zeros or garbage. An overwritten sector
  holds either the old or the new bytes, because disks write sectors atomically.
- Any subset of the creations, renames and removals since the last `sync_dir` of their directory survives. A rename is
  atomic, so a file never loses both names.
- A file is lost if its directory is lost. Syncing the file or the directory does not make the directory's own name durable.
- Sometimes all or none of the unsynced changes survive, because random subsets would rarely produce these cases.

A failed `datasync` drops the pending writes, as Linux does. The data stays readable and later syncs succeed, but the next
crash loses it.

File contents and names each have a visible and a durable version, which differ by an ordered list of changes. A sync
applies its part of that list to the durable version, and a crash applies a random part (see `Survival`).
"""

import contextlib
import errno
import functools
import os
import random
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from tests.virtual.loop import process_on_event_loop

from strandline_broker.seams.disk import Buffer, DiskError, Inodes

SECTOR_BYTES = 512
PAGE_BYTES = 4096


class _Fate(Enum):
    """What a crash does to the unsynced changes of one file or of the namespace."""

    LOST = "lost"
    KEPT = "kept"
    PREFIX = "prefix"
    SUBSET = "subset"


class Survival:
    """The random choices of one crash."""

    __slots__ = ("rng", "torn")

    def __init__(self, rng: random.Random, *, torn: bool) -> None:
        self.rng = rng
        self.torn = torn

    def file_fate(self) -> _Fate:
        """Draw the outcome for one file."""
        some = _Fate.SUBSET if self.torn else _Fate.PREFIX
        return self.rng.choice((_Fate.LOST, _Fate.KEPT, some, some, some))

    def names_fate(self) -> _Fate:
        """Draw the outcome for the namespace."""
        return self.rng.choice((_Fate.LOST, _Fate.KEPT, _Fate.PREFIX, _Fate.SUBSET, _Fate.SUBSET))


class Inode:
    """A file. `data` is the visible content, `durable` is the synced content, and `pending` lists the changes between them.

    A pending change is (offset, bytes) for a write and (length, None) for a truncation.
    """

    __slots__ = ("cold_pages", "data", "durable", "is_name_cold", "pending")

    def __init__(self, content: bytes | bytearray = b"") -> None:
        self.data = bytearray(content)
        self.durable = bytearray(content)
        self.pending: list[tuple[int, bytes | None]] = []
        self.cold_pages: set[int] = set()
        """The pages that are not in the page cache."""
        self.is_name_cold = False

    def write(self, offset: int, data: bytes) -> None:
        """Write at an offset, and fill any gap with zeros."""
        if data:
            _apply(self.data, offset, data)
            self.pending.append((offset, data))
            self.is_name_cold = False  # a kernel keeps the name of an open file
            if self.cold_pages:
                self.cold_pages.difference_update(self.pages(offset, len(data)))

    def pages(self, offset: int, length: int) -> range:
        """Return the numbers of the pages that a read of this range touches."""
        end = min(offset + length, len(self.data))
        return range(offset // PAGE_BYTES, -(-end // PAGE_BYTES)) if offset < end else range(0)

    def flip(self, position: int, mask: int = 1) -> None:
        """Flip the bits of `mask` in one byte, as a faulty medium does."""
        self.data[position] ^= mask
        if position < len(self.durable):
            self.durable[position] ^= mask

    def truncate(self, length: int) -> None:
        """Truncate the file, or extend it with zeros."""
        if length != len(self.data):
            _apply(self.data, length, None)
            self.pending.append((length, None))

    def settle(self) -> None:
        """Make everything durable."""
        pending, self.pending = self.pending, []
        for offset, data in pending:
            _apply(self.durable, offset, data)

    def forget_pending(self) -> None:
        """Drop the pending changes, as a failed fsync does. They stay readable but never become durable."""
        self.pending = []

    def pending_bytes(self) -> int:
        """Return how many written bytes are not durable."""
        return sum(len(data) for _, data in self.pending if data is not None)

    def survivor(self, survival: Survival) -> Inode:
        """Return the file as found after a crash."""
        image = bytearray(self.durable)
        rng = survival.rng
        fate = survival.file_fate() if self.pending else _Fate.LOST
        if fate is _Fate.KEPT:
            for offset, data in self.pending:
                _apply(image, offset, data)
        elif fate is _Fate.PREFIX:
            whole = rng.randrange(len(self.pending))
            for offset, data in self.pending[:whole]:
                _apply(image, offset, data)
            offset, data = self.pending[whole]
            if data is not None:
                _apply(image, offset, data[: rng.randrange(len(data) + 1)])
        elif fate is _Fate.SUBSET:
            for offset, data in self.pending:
                if data is not None:
                    _tear(image, offset, data, rng, len(self.durable))
                elif rng.random() < 0.5:
                    _apply(image, offset, None)
        return Inode(image)


class Directory:
    """A directory. `entries` holds the visible names, and `durable` holds the synced names."""

    __slots__ = ("durable", "entries")

    def __init__(self) -> None:
        self.entries: dict[str, Directory | Inode] = {}
        self.durable: dict[str, Directory | Inode] = {}


Effect = tuple[Directory, str, "Directory | Inode | None"]


class Journal:
    """The name changes that are not yet durable, oldest first. Each change survives a crash entirely or not at all."""

    __slots__ = ("changes",)

    def __init__(self) -> None:
        self.changes: list[tuple[Effect, ...]] = []

    def change(self, *effects: Effect) -> None:
        """Make a change visible and remember that it is volatile."""
        for directory, name, node in effects:
            _assign(directory.entries, name, node)
        self.changes.append(effects)

    def settle(self, directory: Directory) -> None:
        """Make the names in `directory` durable, including the new names of files that were moved out of it."""
        kept: list[tuple[Effect, ...]] = []
        moved_to: list[Directory] = []
        for effects in self.changes:
            # A change has one effect, or two if it is a rename.
            if effects[0][0] is not directory and effects[-1][0] is not directory:
                kept.append(effects)
                continue
            for where, name, node in effects:
                if where is directory:
                    _assign(directory.durable, name, node)
            rest = tuple(effect for effect in effects if effect[0] is not directory)
            moved_to += [where for where, _, node in rest if node is not None]
            if rest:
                kept.append(rest)
        self.changes = kept
        for target in moved_to:
            self.settle(target)

    def survivors(self, root: Directory, survival: Survival) -> Directory:
        """Return the tree as found after a crash."""
        rng = survival.rng
        fate = survival.names_fate()
        if fate is _Fate.PREFIX:
            chosen = self.changes[: rng.randrange(len(self.changes) + 1)]
        elif fate is _Fate.SUBSET:
            chosen = [effects for effects in self.changes if rng.random() < 0.5]
        else:
            chosen = self.changes if fate is _Fate.KEPT else []
        tables: dict[Directory, dict[str, Directory | Inode]] = {}
        for effects in chosen:
            for where, name, node in effects:
                _assign(tables.setdefault(where, dict(where.durable)), name, node)
        return _rebuild(root, tables, survival, {})


def _rebuild(
    directory: Directory,
    tables: dict[Directory, dict[str, Directory | Inode]],
    survival: Survival,
    done: dict[Directory | Inode, Directory | Inode],
) -> Directory:
    """Copy a tree. If a file kept both names of an incomplete move, both names refer to one copy."""
    copy = Directory()
    done[directory] = copy
    for name, node in sorted(tables.get(directory, directory.durable).items()):
        found = done.get(node)
        if found is None:
            if isinstance(node, Directory):
                found = _rebuild(node, tables, survival, done)
            else:
                found = done[node] = node.survivor(survival)
        copy.entries[name] = found
    copy.durable = dict(copy.entries)
    return copy


def _used_bytes(directory: Directory) -> int:
    nodes = directory.entries.values()
    return sum([len(node.data) if isinstance(node, Inode) else _used_bytes(node) for node in nodes])


def _used_inodes(directory: Directory) -> int:
    return 1 + sum(
        1 if isinstance(node, Inode) else _used_inodes(node) for node in directory.entries.values()
    )


def _assign(table: dict[str, Directory | Inode], name: str, node: Directory | Inode | None) -> None:
    if node is None:
        table.pop(name, None)
    else:
        table[name] = node


def _apply(image: bytearray, offset: int, data: bytes | None) -> None:
    """Apply one change: write `data` at `offset`, or truncate to `offset` bytes."""
    if offset > len(image):
        image.extend(bytes(offset - len(image)))
    if data is None:
        del image[offset:]
    else:
        image[offset : offset + len(data)] = data


def _tear(image: bytearray, offset: int, data: bytes, rng: random.Random, durable_bytes: int) -> None:
    """Write `data` with an independent outcome for each sector. Other bytes in the same sector stay intact.

    The first `durable_bytes` of the file are already durable, and overwriting them never produces garbage.
    """
    position = 0
    while position < len(data):
        length = SECTOR_BYTES - (offset + position) % SECTOR_BYTES
        piece = data[position : position + length]
        fate = rng.randrange(10)
        if fate < 5:
            _apply(image, offset + position, piece)
        elif offset + position < durable_bytes:
            pass
        elif fate == 5:
            _apply(image, offset + position, bytes(len(piece)))
        elif fate == 6:
            _apply(image, offset + position, rng.randbytes(len(piece)))
        position += length


DEFAULT_CAPACITY_BYTES = 1 << 40
# The operations that `on_operation` sees. Reads are omitted, because a crash before a read is equivalent to a crash before
# the next mutation.
MUTATIONS = frozenset(
    {
        "append",
        "create",
        "datasync",
        "makedirs",
        "pwrite",
        "remove",
        "rename",
        "sync_all",
        "sync_dir",
        "truncate",
    }
)
BLOCKING = (MUTATIONS - {"append"}) | {"allocate", "load"}
"""The operations that only threads may perform (docs/design/log.md#the-event-loop-never-waits-for-the-disk)."""


class BlockedEventLoopError(AssertionError):
    """The event loop of a simulated process made a call that waits for the disk."""


class PowerLoss(BaseException):
    """The machine has lost power. This is not an `Exception`, so the code under test does not catch it."""


@dataclass(slots=True)
class _Fault:
    operation: str
    errno: int
    path_part: str
    skip: int
    times: int


class SimFile:
    """An open file of a `SimDisk`; see `disk.File`.

    Like a local file, a handle tracks the end of the file from its own writes only. Two handles that append to the same
    path therefore overwrite each other.
    """

    __slots__ = ("_closed", "_disk", "_inode", "_size", "path")

    def __init__(self, disk: SimDisk, inode: Inode, path: str) -> None:
        self._disk = disk
        self._inode = inode
        self._size = len(inode.data)
        self._closed = False
        self.path = path

    def _use(self, operation: str) -> Inode:
        if self._closed:
            raise _error(errno.EBADF, self.path)
        self._disk._step(operation, self.path)
        return self._inode

    def fileno(self) -> int:
        """Return -1, because there is no file descriptor."""
        return -1

    def size(self) -> int:
        """Return the current length in bytes."""
        self._use("size")
        return self._size

    def modified_ms(self) -> int:
        """Return the latest possible time, because this disk has no clock."""
        return (1 << 63) - 1

    def append(self, buffers: Sequence[Buffer]) -> int:
        """Append to the file. On a full disk, write as much as fits and then raise ENOSPC."""
        inode = self._use("append")
        data = b"".join(buffers)
        room = self._disk.free_bytes() if self._disk.capacity < DEFAULT_CAPACITY_BYTES else len(data)
        inode.write(self._size, data[:room])
        self._size += min(room, len(data))
        if room < len(data):
            raise _error(errno.ENOSPC, self.path)
        return len(data)

    def pread(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes."""
        return bytes(self._read(offset, length))

    def pread_into(self, buffer: bytearray | memoryview, offset: int) -> int:
        """Read into `buffer`; return the number of bytes."""
        data = self._read(offset, len(buffer))
        memoryview(buffer)[: len(data)] = data
        return len(data)

    def _read(self, offset: int, length: int) -> bytearray:
        inode = self._use("pread")
        if inode.cold_pages and not inode.cold_pages.isdisjoint(inode.pages(offset, length)):
            self._disk._note_cold_access(self.path)
            inode.cold_pages.difference_update(inode.pages(offset, length))
        return inode.data[offset : offset + length]

    def is_cached(self, offset: int, length: int) -> bool:
        """Return whether no page of the range is evicted."""
        inode = self._inode
        return not inode.cold_pages or inode.cold_pages.isdisjoint(inode.pages(offset, length))

    def pwrite(self, data: Buffer, offset: int) -> None:
        """Overwrite in place; on a full disk nothing is written beyond the end."""
        inode = self._use("pwrite")
        grows = max(0, offset + len(data) - len(inode.data))
        if grows and self._disk.capacity < DEFAULT_CAPACITY_BYTES and grows > self._disk.free_bytes():
            raise _error(errno.ENOSPC, self.path)
        inode.write(offset, bytes(data))
        self._size = max(self._size, offset + len(data))

    def pwrite_durably(self, data: bytes, offset: int) -> None:
        """Overwrite and sync in two steps, so that a crash can tear the write."""
        self.pwrite(data, offset)
        self.datasync()

    def truncate(self, length: int) -> None:
        """Truncate the file to `length` bytes, or extend it with zeros."""
        self._use("truncate").truncate(length)
        self._size = length

    def allocate(self, length: int) -> None:
        """Do nothing, because preallocation is best effort."""
        self._use("allocate")

    def start_writing(self) -> None:
        """Do nothing, because a power failure may already keep any of the pending writes."""

    def datasync(self) -> None:
        """Make the contents durable. After an injected failure, the pending writes never become durable."""
        try:
            inode = self._use("datasync")
        except DiskError:
            self._inode.forget_pending()
            raise
        inode.settle()

    def close(self) -> None:
        """Close the file. Closing twice or after a power loss is allowed."""
        self._closed = True


class SimDisk:
    """An in-memory `Disk`. An instance represents one uptime, and `crash` and `kill` return the instance for the next."""

    __slots__ = (
        "_faults",
        "_journal",
        "_off",
        "_root",
        "capacity",
        "cold_on_loop",
        "max_inodes",
        "on_operation",
        "operations",
    )

    def __init__(self, *, capacity: int = DEFAULT_CAPACITY_BYTES, max_inodes: int | None = None) -> None:
        self.capacity = capacity
        self.max_inodes = max_inodes
        self.on_operation: Callable[[int, str, str], None] | None = None
        """Called before every mutation with (count, name, path); PowerLoss raised by it stops the machine."""
        self.operations = 0
        self.cold_on_loop: list[tuple[str, list[str]]] = []
        """The path and the calling functions of each read or open for which an event loop has waited."""
        self._faults: list[_Fault] = []
        self._journal = Journal()
        self._off = False
        self._root = Directory()

    # ---- Test controls

    def crash(self, rng: random.Random, *, torn: bool = False) -> SimDisk:
        """Cut the power and return the disk as it is found afterwards. This instance raises PowerLoss from now on."""
        self._off = True
        after = SimDisk(capacity=self.capacity, max_inodes=self.max_inodes)
        after._root = self._journal.survivors(self._root, Survival(rng, torn=torn))
        return after

    def kill(self) -> SimDisk:
        """Kill only the process. Unsynced data stays in the page cache, so a later crash can still lose it."""
        self._off = True
        after = SimDisk(capacity=self.capacity, max_inodes=self.max_inodes)
        after._root, after._journal = self._root, self._journal
        return after

    def backup(self, under: str = "") -> dict[str, bytes]:
        """Return the contents of all files, or of those under one directory, as an atomic snapshot has them."""
        return {path: bytes(inode.data) for path, inode in self.files(under)}

    def restore(self, files: Mapping[str, bytes], under: str = "") -> None:
        """Durably replace the whole volume, or one directory at its top, with a `backup`. No injected fault applies."""
        self._journal.settle(self._root)
        for name in [under] if under else list(self._root.entries):
            self._root.entries.pop(name, None)
            self._root.durable.pop(name, None)
        for path, content in files.items():
            *parents, name = path.split("/")
            directory = self._root
            for parent in parents:
                child = directory.durable[parent] = directory.entries.setdefault(parent, Directory())
                assert isinstance(child, Directory)
                directory = child
            directory.entries[name] = directory.durable[name] = Inode(content)

    def fail_next(
        self, operation: str, error: int, *, path_part: str = "", skip: int = 0, times: int = 1
    ) -> None:
        """Fail `times` calls of `operation` on paths that contain `path_part`, after `skip` successful calls."""
        self._faults.append(_Fault(operation, error, path_part, skip, times))

    def evict(self, rng: random.Random | None = None) -> None:
        """Drop all names and pages from the kernel's caches, or with `rng` about half of the pages."""
        for _, inode in self.files():
            inode.is_name_cold = True
            pages = inode.pages(0, len(inode.data))
            inode.cold_pages.update(page for page in pages if rng is None or rng.random() < 0.5)

    def _note_cold_access(self, path: str) -> None:
        if process_on_event_loop() is not None:
            callers = [frame.f_code.co_qualname for frame, _ in traceback.walk_stack(None)]
            self.cold_on_loop.append((path, callers))

    def clear_faults(self) -> None:
        """Remove all injected faults."""
        self._faults.clear()

    def unsynced(self) -> tuple[int, int]:
        """Return what a crash could lose now: (bytes in files, names)."""
        return sum(inode.pending_bytes() for _, inode in self.files()), len(self._journal.changes)

    def files(self, under: str = "") -> Iterator[tuple[str, Inode]]:
        """Walk all files, or those under one directory, for assertions and for corrupting them on purpose."""
        top = self._find(under)
        stack = [(f"{under}/" if under else "", top)] if isinstance(top, Directory) else []
        while stack:
            prefix, directory = stack.pop()
            for name, node in directory.entries.items():
                if isinstance(node, Directory):
                    stack.append((f"{prefix}{name}/", node))
                else:
                    yield prefix + name, node

    def _step(self, operation: str, path: str) -> None:
        """Count one operation. Raise if the machine is off, if it must stop at this step, or if a fault is due."""
        if self._off:
            raise PowerLoss(f"{operation} {path} after the power was lost")
        if operation in BLOCKING and (process := process_on_event_loop()) is not None:
            message = f"the event loop of {process.name} waits for the disk: {operation} {path}"
            error = BlockedEventLoopError(f"{message}\n{''.join(traceback.format_stack(limit=12))}")
            # Raising the error is not enough, because the broker survives and logs most exceptions.
            process.loop.call_exception_handler({"message": message, "exception": error})
        if operation in MUTATIONS:
            self.operations += 1
            if self.on_operation is not None:
                try:
                    self.on_operation(self.operations, operation, path)
                except PowerLoss:
                    self._off = True
                    raise
        for fault in self._faults:
            if fault.operation == operation and fault.path_part in path:
                if fault.skip:
                    fault.skip -= 1
                    continue
                fault.times -= 1
                if fault.times <= 0:
                    self._faults.remove(fault)
                raise _error(fault.errno, path)

    # ---- Disk

    @property
    def open_files(self) -> int:
        """Return 0, because files in memory need no descriptors."""
        return 0

    def open(self, path: str, *, create: bool = False) -> SimFile:
        """Open a file; see `disk.Disk`."""
        parent, name = self._parent(path)
        node = parent.entries.get(name)
        if node is None:
            if not create:
                self._step("open", path)
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            self._step("create", path)
            self._require_inode(path)
            node = Inode()
            self._journal.change((parent, name, node))
        elif isinstance(node, Directory):
            raise _error(errno.EISDIR, path)
        else:
            self._step("open", path)
        if node.is_name_cold:
            node.is_name_cold = False
            self._note_cold_access(path)
        return SimFile(self, node, path)

    def is_cached(self, path: str) -> bool:
        """Return whether the file was opened since the last eviction."""
        node = self._find(path)
        return not (isinstance(node, Inode) and node.is_name_cold)

    def load(self, path: str, offset: int, length: int) -> None:
        """Bring a name and a range back into the caches."""
        self._step("load", path)
        self.open(path).pread(length, offset)

    def exists(self, path: str) -> bool:
        """Return whether a file or directory has this name."""
        self._step("exists", path)
        return self._find(path) is not None

    def listdir(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        self._step("listdir", path)
        return sorted(self._directory(path).entries)

    def makedirs(self, path: str) -> None:
        """Create a directory and its parents."""
        directory = self._root
        for name in _parts(path):
            node = directory.entries.get(name)
            if node is None:
                self._step("makedirs", path)
                self._require_inode(path)
                node = Directory()
                self._journal.change((directory, name, node))
            if not isinstance(node, Directory):
                raise _error(errno.EEXIST, path)
            directory = node

    def rename(self, source: str, target: str) -> None:
        """Rename a file or directory atomically."""
        self._step("rename", target)
        source_parent, source_name = self._parent(source)
        target_parent, target_name = self._parent(target)
        node = source_parent.entries.get(source_name)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), source)
        old = target_parent.entries.get(target_name)
        if old is node:
            return
        if isinstance(old, Directory):
            code = errno.ENOTEMPTY if old.entries else 0
            if not isinstance(node, Directory):
                code = errno.EISDIR
            if code:
                raise _error(code, target)
        elif old is not None and isinstance(node, Directory):
            raise _error(errno.ENOTDIR, target)
        self._journal.change((target_parent, target_name, node), (source_parent, source_name, None))

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        self._step("remove", path)
        node = self._find(path)
        if isinstance(node, Directory):
            raise _error(errno.EISDIR, path)
        if node is not None:
            parent, name = self._parent(path)
            self._journal.change((parent, name, None))

    def gradual_removal(self, path: str) -> Callable[[], None]:
        """Return a plain removal, because simulated files have no blocks."""
        return lambda: self.remove(path)

    def remove_tree(self, path: str) -> None:
        """Remove a directory tree one entry at a time, as a real file system does."""
        node = self._find(path)
        if node is None:
            self._step("remove", path)
            return
        if not isinstance(node, Directory):
            raise _error(errno.ENOTDIR, path)
        for name, child in list(node.entries.items()):
            if isinstance(child, Directory):
                self.remove_tree(f"{path}/{name}")
            else:
                self.remove(f"{path}/{name}")
        self._step("remove", path)
        parent, name = self._parent(path)
        self._journal.change((parent, name, None))

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable. Raises DiskError, also when it does not exist."""
        self._step("sync_dir", path)
        try:
            directory = self._directory(path)
        except FileNotFoundError:
            raise _error(errno.ENOENT, path) from None
        self._journal.settle(directory)

    def is_system_disk(self) -> bool:
        """Return False, as for a broker's own volume."""
        return False

    def sync_all(self) -> None:
        """Make all contents and names durable."""
        self._step("sync_all", "")
        for _, inode in self.files():
            inode.settle()
        while self._journal.changes:
            self._journal.settle(self._journal.changes[0][0][0])

    def read_bytes(self, path: str) -> bytes:
        """Return the whole content of a file."""
        return self.open(path).pread(1 << 62, 0)

    def write_atomic(self, path: str, data: bytes) -> None:
        """Replace a file durably, in the steps that the contract specifies. Each step may crash or fail."""
        temporary = path + ".tmp"
        file = self.open(temporary, create=True)
        try:
            file.truncate(0)
            file.append([data])
            file.datasync()
        except OSError:
            with contextlib.suppress(OSError):
                self.remove(temporary)
            raise
        self.rename(temporary, path)
        self.sync_dir("/".join(_parts(path)[:-1]))

    def free_bytes(self) -> int:
        """Return the bytes that may still be written."""
        return max(0, self.capacity - _used_bytes(self._root))

    def total_bytes(self) -> int:
        """Return the capacity."""
        return self.capacity

    def inodes(self) -> Inodes | None:
        """Count the files and directories, if `max_inodes` limits them."""
        if self.max_inodes is None:
            return None
        used = min(_used_inodes(self._root), self.max_inodes)
        return Inodes(self.max_inodes - used, used, self.max_inodes)

    def _require_inode(self, path: str) -> None:
        inodes = self.inodes()
        if inodes is not None and not inodes.free:
            raise _error(errno.ENOSPC, path)

    def _find(self, path: str) -> Directory | Inode | None:
        node: Directory | Inode | None = self._root
        for name in _parts(path):
            if not isinstance(node, Directory):
                return None
            node = node.entries.get(name)
        return node

    def _directory(self, path: str) -> Directory:
        node = self._find(path)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        if not isinstance(node, Directory):
            raise _error(errno.ENOTDIR, path)
        return node

    def _parent(self, path: str) -> tuple[Directory, str]:
        parts = _parts(path)
        if not parts:
            raise _error(errno.EISDIR, path)
        return self._directory("/".join(parts[:-1])), parts[-1]


def _error(code: int, path: str) -> DiskError:
    return DiskError(code, os.strerror(code), path)


@functools.lru_cache(maxsize=4096)
def _parts(path: str) -> tuple[str, ...]:
    parts = tuple(part for part in path.split("/") if part not in ("", "."))
    assert ".." not in parts, f"{path} leaves the disk's root"
    return parts
