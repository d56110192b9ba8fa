"""Manages the memory in which connections hold requests that are not handled yet and responses that are not sent yet.

Thousands of connections must share a limited amount of memory, and copying or allocating for each request would be slow.
`net.connection` solves both problems with the classes here. All of them run on the event loop's thread.

A *frame* is a request with its length prefix of 4 bytes. It is *small* up to 64 KiB, and *large* above that. A *burst*
is one recv call and the handling of the frames that it completes.

**Receiving.** All connections receive into one `ReceiveBuffer`, and complete frames are handled right there, without a
copy. The next recv of any connection overwrites that buffer, so whatever is left after a burst must move elsewhere. Each
connection has an `Inbox` that tracks where its bytes are:

    EMPTY   The next recv goes to the shared buffer. After the burst:
              no bytes are left                                         -> EMPTY
              unhandled frames or part of a small frame are left        -> KEPT
              a large frame has begun, and a buffer is granted          -> LARGE
    KEPT    The bytes are in a private copy until the connection resumes. A partial frame is copied back to the
            start of the shared buffer, so that one recv can return its rest and the frames after it.   -> EMPTY
    LARGE   recv writes into the frame's own buffer, up to the end of the frame, which is then handled. -> EMPTY

A frame is a slice of one of these buffers, so it is valid only during its burst.

**Limiting memory.** A `BufferPool` limits the memory of the states KEPT and LARGE. Clients, other brokers and
unauthenticated connections have separate pools, so they cannot exhaust each other's memory. A pool's limit is divided,
so that no kind of request can starve another:

- 7/8 is for the buffers of large frames, which are granted in arrival order. A frame reserves its full size at once.
  Otherwise, two half-received frames could each wait forever for the memory that the other holds.
- A quarter of that is reserved for *typical* frames of up to about 1 MiB, which is what producers usually send. They
  also have their own queue, so a slow sender of a *huge* frame delays only other huge frames.
- 1/8 is for kept bytes, which are *charged* to the pool. These bytes have already been received, so the pool cannot
  reject them. It slows the readers down instead. Once half of this part is used (`short`), a connection first reads only
  1 KiB, so that little is left to keep. Once all of it is used (`full`), connections with an empty inbox stop reading.
  The limit can be exceeded by one receive buffer.

**Sending.** Each connection has a `SendQueue`. It combines many small responses into one system call, and sends records
straight from the log's files with sendfile.
"""

import errno
import mmap
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, cast

from strandline_broker.seams.disk import Buffer
from strandline_broker.seams.network import Stream
from strandline_protocol.file_range import FileRange

# A piece of a response: bytes in memory, or a range of a log file that is read only when it is sent.
Part = bytes | memoryview | FileRange
# A complete frame, length prefix included. The memory must stay unchanged until it is sent, so it must not be
# a slice of a request frame.
Response = bytes | Sequence[Part]
# Frames up to this size are assembled in the shared receive buffer. Larger frames get their own buffer.
SMALL_FRAME_BYTES: Final = 64 * 1024
# sendmsg(2) accepts at most 1,024 parts (IOV_MAX).
_MAX_PARTS: Final = 1000
# Up to this size, reading a file range and sending it with its neighbours is cheaper than a separate sendfile.
COPIED_RANGE_BYTES: Final = 32 * 1024
# No further part is added to a send call that has this many bytes. That limits how much is read from files at a time.
_MAX_GATHERED_BYTES: Final = 1024 * 1024

# Pool buffers come in a few fixed sizes (size classes), so that a released buffer fits later frames. See `capacity_for`.
_SMALLEST_CLASS: Final = 256 * 1024
_LARGEST_CLASS: Final = 16 * 1024 * 1024
_PAGE: Final = mmap.PAGESIZE

_FIRST_RECV_BYTES: Final = 16 * 1024
"""The size of the first recv when a large frame is expected. The bytes that arrive with the length prefix must be copied
into the frame's own buffer, so they should be few."""
_SHORT_RECV_BYTES: Final = 1024
"""The size of a recv while a pool is `short`. A small request still arrives whole, and a large one leaves little to
keep."""
_EXPECT_LARGE_ABOVE_BYTES: Final = 256 * 1024
"""After a frame above this size, the next recv is limited to `_FIRST_RECV_BYTES`. Smaller frames are worth copying,
because frames that arrive in one recv are handled together and reach the followers in one response."""
_TYPICAL_REQUEST_BYTES: Final = 1024 * 1024 + 64 * 1024
"""The largest size class that uses the reserved memory and the queue for typical produce requests."""
_EMPTY: Final = memoryview(b"")


def capacity_for(size: int) -> int:
    """Return the size of the buffer that a pool uses for a frame of `size` bytes.

    The size classes are powers of two plus a sixteenth. The extra sixteenth leaves room for headers, so that a request
    with 1 MiB of records does not need a buffer of 2 MiB. A frame above `_LARGEST_CLASS` gets just the pages that it
    needs.
    """
    if size > _LARGEST_CLASS:
        return -(-size // _PAGE) * _PAGE  # no size class; round up to whole pages
    capacity = _SMALLEST_CLASS
    while capacity + capacity // 16 < size:
        capacity *= 2
    return capacity + capacity // 16


class PoolBuffer:
    """A writable buffer that uses `capacity` bytes of its pool's limit."""

    __slots__ = ("_pool", "capacity", "view")

    def __init__(self, capacity: int, pool: BufferPool) -> None:
        self._pool = pool
        # An anonymous mapping is page-aligned, allocated on first access, and returned to the system when freed.
        self.view = memoryview(mmap.mmap(-1, capacity))
        self.capacity = capacity

    def release(self) -> None:
        """Return the buffer to its pool. Views of the buffer must no longer be used."""
        self._pool.release(self)


class MemoryRequest:
    """A queued request for a buffer of `size` bytes, or for permission to read if `size` is 0."""

    __slots__ = ("granted", "size")

    def __init__(self, size: int, granted: Callable[[PoolBuffer | None], None]) -> None:
        self.size = size
        self.granted: Callable[[PoolBuffer | None], None] | None = granted
        """The waiter's callback, or None if the request was cancelled."""

    def cancel(self) -> None:
        """Withdraw the request."""
        self.granted = None


class BufferPool:
    """Limits the request memory of a set of connections, as the module's docstring describes.

    For a large frame, a connection calls `try_acquire`, and `wait` if that returns None. For kept bytes, it calls
    `charge` and later `refund`. Released buffers are cached, because the page faults of a fresh megabyte cost more than
    receiving the data.

    When memory becomes free, waiters are served through `call_soon`. A waiter's callback thus never runs in the middle
    of the work of the connection that released the memory.
    """

    __slots__ = (
        "_buffer_limit",
        "_buffers_in_use",
        "_cache_limit",
        "_cached_bytes",
        "_call_soon",
        "_charge_limit",
        "_charged_bytes",
        "_fewest_free",
        "_free",
        "_huge_in_use",
        "_huge_limit",
        "_huge_queue",
        "_is_grant_scheduled",
        "_queues",
        "_read_queue",
        "_typical_queue",
        "short",
    )

    def __init__(
        self,
        limit_bytes: int,
        cache_bytes: int,
        call_soon: Callable[[Callable[[], None]], object],
        *,
        small_bytes: int | None = None,
    ) -> None:
        """Create a pool of `limit_bytes` that also caches up to `cache_bytes` of released buffers.

        `small_bytes` is the part of the limit that is reserved for `charge`. The default is one eighth.
        """
        self._call_soon = call_soon

        # Received bytes that connections keep outside the pool's buffers.
        self._charged_bytes = 0
        self._charge_limit = limit_bytes // 8 if small_bytes is None else small_bytes
        self.short = self._charge_limit <= 0
        """Whether connections should start with small reads, because the bytes may have to be kept."""

        # The bytes of all acquired buffers, and of the huge ones among them.
        self._buffers_in_use = 0
        self._buffer_limit = limit_bytes - self._charge_limit
        self._huge_in_use = 0
        self._huge_limit = self._buffer_limit * 3 // 4

        # Released buffers by size class, and their total bytes.
        self._free: dict[int, list[PoolBuffer]] = {}
        self._cached_bytes = 0
        self._cache_limit = cache_bytes
        # For each size class, the lowest number of free buffers since the last `trim`. If there were always at least
        # three, then three buffers were never needed, and `trim` frees them.
        self._fewest_free: dict[int, int] = {}

        # Connections that wait for a typical buffer, for a huge buffer, and for permission to read.
        self._typical_queue: deque[MemoryRequest] = deque()
        self._huge_queue: deque[MemoryRequest] = deque()
        self._read_queue: deque[MemoryRequest] = deque()
        self._queues = (self._typical_queue, self._huge_queue, self._read_queue)
        self._is_grant_scheduled = False

    @property
    def in_use(self) -> int:
        """Bytes that requests hold now."""
        return self._buffers_in_use + self._charged_bytes

    @property
    def full(self) -> bool:
        """Whether connections should read only to complete a frame that has already begun."""
        return self._charged_bytes >= self._charge_limit

    @property
    def contended(self) -> bool:
        """Whether any connection is waiting for a buffer or for permission to read."""
        return any(request.granted is not None for queue in self._queues for request in queue)

    def try_acquire(self, size: int) -> PoolBuffer | None:
        """Return a buffer of at least `size` bytes, or None if the caller must `wait`. Queued requests have priority.

        Raises OSError when the system has no memory.
        """
        is_huge = capacity_for(size) > _TYPICAL_REQUEST_BYTES
        queue = self._huge_queue if is_huge else self._typical_queue
        if _has_waiters(queue):
            return None
        return self._acquire_if_room(size)

    def _acquire_if_room(self, size: int) -> PoolBuffer | None:
        """Return a cached or a new buffer, or None if it would exceed a limit."""
        capacity = capacity_for(size)
        is_huge = capacity > _TYPICAL_REQUEST_BYTES
        if self._buffers_in_use + capacity > self._buffer_limit:
            return None
        if is_huge:
            # A single huge buffer may exceed the limit for huge buffers, or the largest requests could never be read.
            if self._huge_in_use and self._huge_in_use + capacity > self._huge_limit:
                return None
        elif _has_waiters(self._huge_queue):
            # Typical requests stay within their reserved quarter, so that memory becomes free for the huge request.
            typical_in_use = self._buffers_in_use - self._huge_in_use
            if typical_in_use + capacity > self._buffer_limit - self._huge_limit:
                return None
        free = self._free.get(capacity)
        if free:
            self._cached_bytes -= capacity
            buffer = free.pop()
            if len(free) < self._fewest_free[capacity]:
                self._fewest_free[capacity] = len(free)
        else:
            buffer = PoolBuffer(capacity, self)
        self._buffers_in_use += capacity
        if is_huge:
            self._huge_in_use += capacity
        return buffer

    def release(self, buffer: PoolBuffer) -> None:
        """Take a buffer back. Views of the buffer must no longer be used."""
        capacity = buffer.capacity
        has_size_class = capacity <= _LARGEST_CLASS + _LARGEST_CLASS // 16
        if has_size_class and self._cached_bytes + capacity <= self._cache_limit:
            self._free.setdefault(capacity, []).append(buffer)
            self._fewest_free.setdefault(capacity, 0)
            self._cached_bytes += capacity
        self._buffers_in_use -= capacity
        if capacity > _TYPICAL_REQUEST_BYTES:
            self._huge_in_use -= capacity
        assert self._buffers_in_use >= 0, "a buffer was given back twice"
        self._schedule_grants()

    def charge(self, size: int) -> None:
        """Account for received bytes that a connection must keep. This cannot fail, even above the limit."""
        self._charged_bytes += size
        self.short = self._charged_bytes * 2 >= self._charge_limit

    def refund(self, size: int) -> None:
        """Release bytes that were charged."""
        self._charged_bytes -= size
        self.short = self._charged_bytes * 2 >= self._charge_limit
        assert self._charged_bytes >= 0, "more memory given back than taken"
        self._schedule_grants()

    def _schedule_grants(self) -> None:
        if not self._is_grant_scheduled and any(self._queues):
            self._is_grant_scheduled = True
            self._call_soon(self._grant)

    def wait(self, size: int, granted: Callable[[PoolBuffer | None], None]) -> MemoryRequest:
        """Queue for a buffer of `size` bytes. With size 0, wait until the pool is no longer `full`.

        `granted` gets the buffer (None for size 0, or when the system has no memory), in a later turn of the loop.
        """
        request = MemoryRequest(size, granted)
        if size == 0:
            self._read_queue.append(request)
        elif capacity_for(size) > _TYPICAL_REQUEST_BYTES:
            self._huge_queue.append(request)
        else:
            self._typical_queue.append(request)
        return request

    def _grant(self) -> None:
        """Serve the waiters for whom there is memory now."""
        self._is_grant_scheduled = False
        self._grant_buffers(self._typical_queue)
        self._grant_buffers(self._huge_queue)
        self._grant_reads()

    def _grant_buffers(self, queue: deque[MemoryRequest]) -> None:
        """Grant buffers in arrival order, until a request does not fit."""
        while queue:
            request = queue[0]
            if request.granted is None:
                queue.popleft()  # cancelled
                continue
            try:
                buffer = self._acquire_if_room(request.size)
            except OSError:
                buffer = None  # tells the waiter that the system has no memory
            else:
                if buffer is None:
                    return
            queue.popleft()
            request.granted(buffer)

    def _grant_reads(self) -> None:
        """Let the waiting connections read again, until the pool is `full`."""
        for _ in range(len(self._read_queue)):
            if self.full:
                return
            request = self._read_queue.popleft()
            if request.granted is not None:
                request.granted(None)

    def trim(self) -> None:
        """Free the cached buffers that were not needed since the last call."""
        for capacity, unused in self._fewest_free.items():
            free = self._free[capacity]
            del free[:unused]
            self._cached_bytes -= unused * capacity
            self._fewest_free[capacity] = len(free)


def _has_waiters(queue: deque[MemoryRequest]) -> bool:
    """Drop cancelled requests from the head of a queue, and return whether any request is still waiting."""
    while queue and queue[0].granted is None:
        queue.popleft()
    return bool(queue)


class ReceiveBuffer:
    """The one buffer that all connections of a loop read into."""

    __slots__ = ("first", "short", "whole")

    def __init__(self, size: int) -> None:
        self.whole = memoryview(bytearray(size))
        self.first = self.whole[:_FIRST_RECV_BYTES]
        """The part to read into if another large frame is expected (`Inbox.expects_large`)."""
        self.short = self.whole[:_SHORT_RECV_BYTES]
        """The part to read into while request memory is scarce (`BufferPool.short`)."""


class Inbox:
    """The bytes that one connection has received and not handled yet. They are `view[start:end]`.

    The connection calls `receive`, handles the complete frames, and then calls `settle` or `begin_large` to move the
    rest out of the shared buffer. `end` is 0 while the inbox is empty. The module's docstring shows the states.
    """

    __slots__ = (
        "_charged_bytes",
        "_large",
        "_pool",
        "_shared",
        "end",
        "expects_large",
        "need",
        "start",
        "view",
    )

    def __init__(self, shared: ReceiveBuffer, pool: BufferPool) -> None:
        self._shared = shared
        self._pool = pool
        self.view = _EMPTY
        self.start = 0
        self.end = 0
        self.need = 0
        """Size of the incomplete frame at `start`, prefix included; 0 when unknown."""
        # The bytes charged to the pool for the private copy. Not 0 only in state KEPT.
        self._charged_bytes = 0
        # The frame's own buffer. Set only in state LARGE.
        self._large: PoolBuffer | None = None
        self.expects_large = False
        """Whether the last frame was so large that the next recv is limited to `_FIRST_RECV_BYTES`."""

    def move_to(self, pool: BufferPool) -> None:
        """Switch to another pool and transfer the charged bytes. A large frame's buffer stays in the old pool."""
        charged = self._charged_bytes
        self._pool.refund(charged)
        self._pool = pool
        pool.charge(charged)

    @property
    def holding(self) -> bool:
        """Whether received bytes are kept."""
        return self.end > self.start

    @property
    def large(self) -> bool:
        """Whether a large frame is being received into its own buffer."""
        return self._large is not None

    @property
    def complete(self) -> bool:
        """Whether a large frame has all its bytes (small ones are found by parsing)."""
        return self.end >= self.need

    def receive(self, stream: Stream) -> int:
        """Call recv once, and return the number of new bytes, or 0 at the end of the stream.

        The caller must have handled all complete frames first. Raises the errors of `Stream.recv_into`.
        """
        if self._large is not None:
            received = stream.recv_into(self.view[self.end : self.need])
            self.end += received
            return received
        kept = self.end - self.start
        whole = self._shared.whole
        if not kept:
            if self._pool.short:
                received = stream.recv_into(self._shared.short)
            else:
                received = stream.recv_into(self._shared.first if self.expects_large else whole)
            self.adopt_shared(received)
            return received
        # Receive after a gap of `kept` bytes, and fill the gap only then. If recv raises, the inbox is thus unchanged.
        assert kept < len(whole), "a complete frame was kept"
        stop = len(whole)
        if self.need and self._pool.full:
            stop = self.need  # only the rest of the current frame
        elif self._pool.short:
            # Frames that do not fit into the turn are kept, so long reads would fill the pool.
            stop = max(self.need, kept) + _SHORT_RECV_BYTES
        received = stream.recv_into(whole[kept:stop])
        whole[:kept] = self.view[self.start : self.end]
        self._refund()
        self.view = whole
        self.start = 0
        self.end = kept + received
        return received

    def adopt_shared(self, received: int) -> None:
        """Make the first `received` bytes of the shared buffer the content of an empty inbox. Nothing is copied."""
        self.view = self._shared.whole
        self.start = 0
        self.end = received

    def settle(self, position: int, need: int) -> None:
        """End a burst that has handled everything before `position`, and keep the rest safe from the next recv.

        `need` is the size of the incomplete frame at `position`, with its prefix, or 0 if that is unknown.
        """
        self.need = need
        if self._large is not None:
            if position:  # the large frame was handled
                self._large.release()
                self._large = None
                self._clear()
            return
        rest = self.end - position
        if rest == 0:
            self.expects_large = False
            self._clear()
        elif self._charged_bytes:
            self.start = position  # the bytes are already in a private copy
        else:
            # The next recv of any connection overwrites the shared buffer.
            data = bytearray(self.view[position : self.end])
            self._charged_bytes = rest
            self._pool.charge(rest)
            self.view = memoryview(data)
            self.start = 0
            self.end = rest

    def wants_large(self, need: int) -> bool:
        """Return whether a frame of this size, including its prefix, needs its own buffer."""
        return need > SMALL_FRAME_BYTES and self._large is None

    def begin_large(self, buffer: PoolBuffer, position: int, need: int) -> None:
        """Copy the start of a large frame from `position` into `buffer`, which will receive all of its `need` bytes."""
        received = self.end - position
        buffer.view[:received] = self.view[position : self.end]
        self._refund()
        self._large = buffer
        self.expects_large = need > _EXPECT_LARGE_ABOVE_BYTES
        self.view = buffer.view
        self.start = 0
        self.end = received
        self.need = need

    def clear(self) -> None:
        """Release all memory, because the connection no longer reads."""
        if self._large is not None:
            self._large.release()
            self._large = None
        self._clear()

    def _clear(self) -> None:
        if self._charged_bytes:
            self._refund()
        self.view = _EMPTY
        self.start = self.end = self.need = 0

    def _refund(self) -> None:
        if self._charged_bytes:
            self._pool.refund(self._charged_bytes)
            self._charged_bytes = 0


class BrokenRangeError(Exception):
    """The file of a response is too short or unreadable, so the connection cannot continue."""


def response_size(response: Response) -> int:
    """Return the size of a response in bytes."""
    if isinstance(response, bytes):
        return len(response)
    return sum(map(len, response))


class SendQueue:
    """The parts of one connection's responses that are ready but not sent yet, in sending order.

    `size` is the number of unsent bytes. `in_files` is how many of those are in file ranges, and so use no memory.
    """

    __slots__ = ("in_files", "parts", "size")

    def __init__(self) -> None:
        self.parts: list[Part] = []
        self.size = 0
        self.in_files = 0

    def add(self, response: Response) -> None:
        """Append a response."""
        if isinstance(response, bytes):
            self.parts.append(response)
            self.size += len(response)
            return
        for part in response:
            if isinstance(part, FileRange):
                length = part.length
                self.in_files += length
            else:
                length = len(part)
            if length:
                self.parts.append(part)
                self.size += length

    def clear(self) -> None:
        """Drop everything."""
        self.parts = []
        self.size = 0
        self.in_files = 0

    def next_ranges(self, quantum: int) -> list[FileRange]:
        """Return the file ranges that a `send` with this `quantum` may read, so that the caller can load them first."""
        # `send` checks its quantum only between system calls, so it can exceed it by one call's gathered bytes.
        ranges = []
        for part in self.parts:
            if isinstance(part, FileRange):
                ranges.append(part)
            quantum -= len(part)
            if quantum <= -_MAX_GATHERED_BYTES:
                break
        return ranges

    def send(self, stream: Stream, quantum: int) -> bool:
        """Send as much as the stream accepts, up to about `quantum` bytes. Return whether everything was sent.

        Raises OSError if the connection is broken, and BrokenRangeError if a response cannot be completed.
        """
        parts = self.parts
        quantum_left = quantum
        try:
            # The usual case: all parts are in memory, and one system call sends them.
            if not self.in_files and 0 < len(parts) <= _MAX_PARTS:
                sent = stream.send(cast("list[Buffer]", parts))  # `in_files` shows that none is a file range
                if sent == self.size:
                    parts.clear()
                    self.size = 0
                else:
                    self._remove_sent(sent)
                    quantum_left -= sent
            while parts and quantum_left > 0:
                quantum_left -= self._send_some(stream)
        except BlockingIOError:
            return False
        return not parts and not stream.unsent

    def _send_some(self, stream: Stream) -> int:
        """Make one system call for the parts at the front, and return the number of bytes sent.

        A large file range goes out with sendfile. Anything else is gathered into one call, up to the next large range.
        """
        parts = self.parts
        head = parts[0]
        if isinstance(head, FileRange) and head.length > COPIED_RANGE_BYTES:
            size = head.length
            sent = _send_file(stream, head)
            if sent == size:
                self.in_files -= size
        elif (
            type(head) is bytes
            and len(parts) > 1
            and type(second := parts[1]) is FileRange
            and second.length > COPIED_RANGE_BYTES
        ):
            # These are the response's fields before a partition's records. They are the only part before the next large
            # range, so skip the gathering. `more` tells the kernel that further bytes follow at once.
            size = len(head)
            sent = stream.send((head,), more=True)
        else:
            buffers, more = self._gather()
            sent = stream.send(buffers, more=more)
            self._remove_sent(sent)
            return sent
        if sent == size:
            self.size -= size
            del parts[0]
        else:
            self._remove_sent(sent)
        return sent

    def _gather(self) -> tuple[list[Buffer], bool]:
        """Return the buffers for one send call, and whether more parts follow. Small file ranges are read into memory."""
        parts = self.parts
        buffers: list[Buffer] = []
        gathered = 0
        for index, part in enumerate(parts):
            if isinstance(part, FileRange):
                if part.length > COPIED_RANGE_BYTES:
                    return buffers, True
                self.in_files -= part.length
                part = parts[index] = _read_range(part)
            buffers.append(part)
            gathered += len(part)
            if len(buffers) >= _MAX_PARTS or gathered >= _MAX_GATHERED_BYTES:
                return buffers, index + 1 < len(parts)
        return buffers, False

    def _remove_sent(self, sent: int) -> None:
        """Remove `sent` bytes from the front."""
        parts = self.parts
        self.size -= sent
        sent_parts = 0
        for part in parts:
            length = len(part)
            if sent < length:
                break
            sent -= length
            sent_parts += 1
            if isinstance(part, FileRange):
                self.in_files -= length
        del parts[:sent_parts]
        if sent:  # the next part was sent partly
            head = parts[0]
            if isinstance(head, FileRange):
                self.in_files -= sent
                parts[0] = FileRange(head.file, head.offset + sent, head.length - sent)
            else:
                parts[0] = memoryview(head)[sent:]


def _send_file(stream: Stream, part: FileRange) -> int:
    """Send some of a file range, and return the number of bytes sent.

    sendfile can fail because of the socket or because of the file. A socket's error stays an OSError, while a file's
    error becomes BrokenRangeError, so that a broker's fault is not mistaken for a client that has disconnected.
    """
    try:
        sent = stream.sendfile(part.file, part.offset, part.length)
    except BlockingIOError, ConnectionError, TimeoutError:
        raise
    except OSError as error:
        if error.errno == errno.ENOTCONN:  # how macOS reports a client that has disconnected
            raise ConnectionResetError(*error.args) from error
        raise BrokenRangeError(f"cannot send from {part.file.path}: {error}") from error
    if sent <= 0:
        raise BrokenRangeError(f"{part.file.path} ends before offset {part.offset + part.length}")
    return sent


def _read_range(part: FileRange) -> bytes:
    try:
        data = part.data or part.read()
    except OSError as error:
        raise BrokenRangeError(f"cannot read {part.file.path}: {error}") from error
    if len(data) != part.length:
        raise BrokenRangeError(f"{part.file.path} ends before offset {part.offset + part.length}")
    return data
