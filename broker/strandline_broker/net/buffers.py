"""Memory of connections: for requests that are not complete yet, and for answers on their way out.

*Requests.* Small ones live in the one buffer that all connections receive into (`ReceiveBuffer`) and need no memory of
their own. A large one is received straight into a buffer from a `BufferPool`. These come in size classes and are kept for
a while, because the page faults of a fresh megabyte cost more than receiving into one that is already mapped.

A pool's bound is split in two, so that neither kind of request can starve the other, and waiting ends by itself:

- 7/8 of it for large requests (`try_acquire`), first come first served, each with its whole size reserved at once, so
  that two half-received requests never wait for each other. A quarter of that is for requests of about a megabyte, as
  producers send them, and these have a line of their own: whoever announces the largest request there is and is slow to
  send it holds up only others of that kind. While one of that kind waits, the others keep to their quarter;
- 1/8 of it for received bytes that cannot be handled now (`charge`). When half of that is used (`short`), connections that
  hold nothing read a kilobyte first: what is small and complete needs no memory, and what is large then waits without
  keeping much. When all is used up, `full` tells them not to read at all; it can be exceeded by one receive buffer.

There is one pool for clients, one for other brokers, and one for who is not logged in yet: what one of them uses up, the
others still have.

An `Inbox` knows where the received bytes of one connection are: in the shared buffer, kept, or in a buffer of their own.

    EMPTY   the next recv goes to the shared buffer; after the burst
              nothing is left                                           -> EMPTY
              bytes that cannot be handled now, or half a small frame   -> KEPT
              the start of a large frame, and a buffer is granted       -> LARGE
    KEPT    handled once the connection may go on; half a small frame is put before the next recv in
            the shared buffer, and so is EMPTY again
    LARGE   recv goes straight to its place, exactly up to the frame's end; handled when complete -> EMPTY

A small frame's rest is copied once more (at most 64 KiB) so that one recv still brings as many following frames as it
can; a large frame is never copied except for the bytes that came with its length prefix, and those are kept few by
receiving only 16 KiB first when the last frame was larger than the shared buffer. Several frames that fit into it are
worth the copy: handled together, they reach followers in one answer. Frames handed out are slices of `view` and die with
the burst.

*Answers.* A `SendQueue` has those of one connection: buffers are coalesced, and file ranges go out through sendfile.

Everything runs in the loop's thread.
"""

from __future__ import annotations

import mmap
from collections import deque
from collections.abc import Callable, Sequence

from strandline_broker.seams.disk import Buffer, FileSlice
from strandline_broker.seams.network import Stream

Part = bytes | memoryview | FileSlice
# A complete frame, length prefix included. The memory must stay unchanged until it is sent, so it must not be
# a slice of a request frame.
Response = bytes | Sequence[Part]
# A frame up to this size is put together in the shared receive buffer, a larger one in a buffer of its own.
SMALL_FRAME_BYTES = 64 * 1024
# sendmsg(2) takes 1,024 parts (IOV_MAX).
_MAX_PARTS = 1000
# Below this a file range is cheaper read and sent together with its neighbours than through a sendfile of its
# own.
COPIED_SLICE_BYTES = 32 * 1024
_MAX_GATHERED_BYTES = 1024 * 1024

_SMALLEST_CLASS = 256 * 1024
_LARGEST_CLASS = 16 * 1024 * 1024
_PAGE = mmap.PAGESIZE

_FIRST_RECV_BYTES = 16 * 1024
_SHORT_RECV_BYTES = 1024
_MODEST_BYTES = 1024 * 1024 + 64 * 1024
"""The largest size class that has a part of the memory, and a line, of its own."""
_EMPTY = memoryview(b"")


def capacity_for(size: int) -> int:
    """Return the size class: a power of two and a sixteenth: 1 MiB of records plus headers is no 2 MiB."""
    if size > _LARGEST_CLASS:
        return -(-size // _PAGE) * _PAGE
    capacity = _SMALLEST_CLASS
    while capacity + capacity // 16 < size:
        capacity *= 2
    return capacity + capacity // 16


class PoolBuffer:
    """A writable buffer of a pool; `capacity` bytes of the pool's limit are its."""

    __slots__ = ("_pool", "capacity", "view")

    def __init__(self, capacity: int, pool: BufferPool) -> None:
        self._pool = pool
        # Anonymous mapping: page-aligned, pages appear as they are touched, and go back to the system at the
        # end.
        self.view = memoryview(mmap.mmap(-1, capacity))
        self.capacity = capacity

    def release(self) -> None:
        """Give it back to its pool; whoever still holds a view of it sees other bytes soon."""
        self._pool.release(self)


class MemoryRequest:
    """A place in the line for memory."""

    __slots__ = ("granted", "size")

    def __init__(self, size: int, granted: Callable[[PoolBuffer | None], None]) -> None:
        self.size = size
        self.granted: Callable[[PoolBuffer | None], None] | None = granted

    def cancel(self) -> None:
        """Leave the line."""
        self.granted = None


class BufferPool:
    """Buffers for large requests, and the account of small ones that wait.

    `call_soon` runs grants outside of whatever released the memory.
    """

    __slots__ = (
        "_cache_limit",
        "_cached",
        "_call_soon",
        "_charge_limit",
        "_charged",
        "_free",
        "_granting",
        "_huge",
        "_huge_limit",
        "_large",
        "_large_limit",
        "_lines",
        "_low",
    )

    def __init__(
        self,
        limit_bytes: int,
        cache_bytes: int,
        call_soon: Callable[[Callable[[], None]], object],
        *,
        small_bytes: int | None = None,
    ) -> None:
        """`small_bytes` of the limit are for what is charged; unset: one eighth."""
        self._charge_limit = limit_bytes // 8 if small_bytes is None else small_bytes
        self._large_limit = limit_bytes - self._charge_limit
        self._huge_limit = self._large_limit * 3 // 4
        self._charged = 0
        self._large = 0
        self._cache_limit = cache_bytes
        self._cached = 0
        self._call_soon = call_soon
        self._granting = False
        self._free: dict[int, list[PoolBuffer]] = {}
        self._low: dict[
            int, int
        ] = {}  # fewest free buffers of a class since the last trim: those nobody needed
        self._huge = 0
        # Three lines: for a buffer of about a megabyte, for a larger one, and for permission to read at all.
        self._lines: tuple[deque[MemoryRequest], ...] = (deque(), deque(), deque())

    @property
    def in_use(self) -> int:
        """Bytes that requests hold now."""
        return self._large + self._charged

    @property
    def full(self) -> bool:
        """Whether nothing more should be read that does not complete what is here already."""
        return self._charged >= self._charge_limit

    @property
    def short(self) -> bool:
        """Whether little should be read at once of what may have to be kept."""
        return self._charged * 2 >= self._charge_limit

    @property
    def contended(self) -> bool:
        """Whether somebody waits, for a large buffer or to be read at all."""
        return any(ticket.granted is not None for line in self._lines for ticket in line)

    def try_acquire(self, size: int) -> PoolBuffer | None:
        """Return a buffer of at least `size` bytes, or None: then `wait`. Who waits already comes first.

        Raises OSError when the system has no memory.
        """
        line = self._lines[capacity_for(size) > _MODEST_BYTES]
        if _is_waited_in(line):
            return None
        return self._take(size)

    def _take(self, size: int) -> PoolBuffer | None:
        capacity = capacity_for(size)
        is_huge = capacity > _MODEST_BYTES
        if self._large + capacity > self._large_limit:
            return None
        if is_huge:
            if self._huge and self._huge + capacity > self._huge_limit:
                return None
        elif (
            _is_waited_in(self._lines[1])
            and self._large - self._huge + capacity > self._large_limit - self._huge_limit
        ):
            return None
        free = self._free.get(capacity)
        if free:
            self._cached -= capacity
            buffer = free.pop()
            if len(free) < self._low[capacity]:
                self._low[capacity] = len(free)
        else:
            buffer = PoolBuffer(capacity, self)
        self._large += capacity
        self._huge += capacity * is_huge
        return buffer

    def release(self, buffer: PoolBuffer) -> None:
        """Take a buffer back; whoever still holds a view of it sees other bytes soon."""
        capacity = buffer.capacity
        if capacity <= _LARGEST_CLASS + _LARGEST_CLASS // 16 and self._cached + capacity <= self._cache_limit:
            self._free.setdefault(capacity, []).append(buffer)
            self._low.setdefault(capacity, 0)
            self._cached += capacity
        self._large -= capacity
        self._huge -= capacity * (capacity > _MODEST_BYTES)
        assert self._large >= 0, "a buffer was given back twice"
        self._wake_line()

    def charge(self, size: int) -> None:
        """Count bytes that were received already and have to stay somewhere."""
        self._charged += size

    def refund(self, size: int) -> None:
        """Give back what was charged."""
        self._charged -= size
        assert self._charged >= 0, "more memory given back than taken"
        self._wake_line()

    def _wake_line(self) -> None:
        if not self._granting and any(self._lines):
            self._granting = True
            self._call_soon(self._grant)

    def wait(self, size: int, granted: Callable[[PoolBuffer | None], None]) -> MemoryRequest:
        """Wait in line for a buffer of `size` bytes, or with size 0 until the pool is not `full`.

        `granted` gets the buffer (None for size 0, or when the system has no memory), in a later turn of the loop.
        """
        ticket = MemoryRequest(size, granted)
        self._lines[capacity_for(size) > _MODEST_BYTES if size else 2].append(ticket)
        return ticket

    def _grant(self) -> None:
        self._granting = False
        modest, huge, gate = self._lines
        self._grant_buffers(modest)
        self._grant_buffers(huge)
        for _ in range(len(gate)):
            if self.full:
                break
            ticket = gate.popleft()
            if ticket.granted is not None:
                ticket.granted(None)

    def _grant_buffers(self, large: deque[MemoryRequest]) -> None:
        while large:
            ticket = large[0]
            buffer = None
            if ticket.granted is not None:
                try:
                    buffer = self._take(ticket.size)
                except OSError:
                    pass  # no memory: the one who waits is told so by getting no buffer
                else:
                    if buffer is None:
                        break
            large.popleft()
            if ticket.granted is not None:
                ticket.granted(buffer)

    def trim(self) -> None:
        """Give back the idle buffers that were not needed since the last call."""
        for capacity, unused in self._low.items():
            free = self._free[capacity]
            del free[:unused]
            self._cached -= unused * capacity
            self._low[capacity] = len(free)


def _is_waited_in(line: deque[MemoryRequest]) -> bool:
    """Say whether somebody waits in a line, and forget those at its head who have left."""
    while line and line[0].granted is None:
        line.popleft()
    return bool(line)


class ReceiveBuffer:
    """The one buffer that all connections of a loop read into."""

    __slots__ = ("first", "short", "whole")

    def __init__(self, size: int) -> None:
        self.whole = memoryview(bytearray(size))
        self.first = self.whole[:_FIRST_RECV_BYTES]
        self.short = self.whole[:_SHORT_RECV_BYTES]


class Inbox:
    """Bytes [start, end) of `view` are received and not handled."""

    __slots__ = ("_charged", "_expect_large", "_large", "_pool", "_shared", "end", "need", "start", "view")

    def __init__(self, shared: ReceiveBuffer, pool: BufferPool) -> None:
        self._shared = shared
        self._pool = pool
        self.view = _EMPTY
        self.start = 0
        self.end = 0
        self.need = 0
        """Size of the incomplete frame at `start`, prefix included; 0 when unknown."""
        self._charged = 0
        self._large: PoolBuffer | None = None
        self._expect_large = False

    def move_to(self, pool: BufferPool) -> None:
        """Take memory from another pool from now on, also for what is kept now; a large frame stays where it is."""
        charged = self._charged
        self._pool.refund(charged)
        self._pool = pool
        pool.charge(charged)

    @property
    def holding(self) -> bool:
        """Whether received bytes are kept."""
        return self.end > self.start

    @property
    def large(self) -> bool:
        """Whether a large frame is under way in its own buffer."""
        return self._large is not None

    @property
    def complete(self) -> bool:
        """Whether a large frame has all its bytes (small ones are found by parsing)."""
        return self.end >= self.need

    def receive(self, stream: Stream) -> int:
        """Do one recv and return its result, 0 at the end of the stream; errors as `Stream.recv_into`.

        Precondition: what is kept holds no complete frame.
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
                received = stream.recv_into(self._shared.first if self._expect_large else whole)
            self.view = whole
            self.start = 0
            self.end = received
            return received
        assert kept < len(whole), "a complete frame was kept"
        # When memory is short, read what completes the frame and nothing beyond it.
        stop = self.need if self.need and self._pool.full else len(whole)
        received = stream.recv_into(whole[kept:stop])
        whole[:kept] = self.view[self.start : self.end]
        self._refund()
        self.view = whole
        self.start = 0
        self.end = kept + received
        return received

    def settle(self, position: int, need: int) -> None:
        """Keep what follows `position` after a burst; `need` is the size of the frame begun there."""
        self.need = need
        if self._large is not None:
            if position:
                self._large.release()
                self._large = None
                self._clear()
            return
        rest = self.end - position
        if rest == 0:
            self._expect_large = False
            self._clear()
        elif self._charged:
            self.start = position
        else:
            data = bytearray(self.view[position : self.end])
            self._charged = rest
            self._pool.charge(rest)
            self.view = memoryview(data)
            self.start = 0
            self.end = rest

    def wants_large(self, need: int) -> bool:
        """Say whether a frame of this size (prefix included) needs a buffer of its own."""
        return need > SMALL_FRAME_BYTES and self._large is None

    def begin_large(self, buffer: PoolBuffer, position: int, need: int) -> None:
        """Move the start of a large frame from `position` into `buffer`."""
        have = self.end - position
        buffer.view[:have] = self.view[position : self.end]
        self._refund()
        self._large = buffer
        self._expect_large = need > len(self._shared.whole)
        self.view = buffer.view
        self.start = 0
        self.end = have
        self.need = need

    def clear(self) -> None:
        """Drop everything; the connection is gone."""
        if self._large is not None:
            self._large.release()
            self._large = None
        self._clear()

    def _clear(self) -> None:
        if self._charged:
            self._refund()
        self.view = _EMPTY
        self.start = self.end = self.need = 0

    def _refund(self) -> None:
        if self._charged:
            self._pool.refund(self._charged)
            self._charged = 0


class BrokenSliceError(Exception):
    """The file behind an answer ended early or cannot be read, so the stream cannot go on."""


def response_size(response: Response) -> int:
    """Return the bytes of an answer."""
    if isinstance(response, bytes):
        return len(response)
    return sum(map(len, response))


class SendQueue:
    """Parts in sending order. `size` counts all bytes, `in_files` those of file ranges, which take no memory."""

    __slots__ = ("in_files", "parts", "size")

    def __init__(self) -> None:
        self.parts: list[Part] = []
        self.size = 0
        self.in_files = 0

    def add(self, response: Response) -> None:
        """Append an answer."""
        if isinstance(response, bytes):
            self.parts.append(response)
            self.size += len(response)
            return
        for part in response:
            length = len(part)
            if length:
                self.parts.append(part)
                self.size += length
                if type(part) is FileSlice:
                    self.in_files += length

    def clear(self) -> None:
        """Drop everything."""
        self.parts = []
        self.size = 0
        self.in_files = 0

    def send(self, stream: Stream, quantum: int) -> bool:
        """Send what the stream takes, up to about `quantum` bytes; return whether everything is gone.

        Raises OSError when the connection broke and BrokenSliceError when an answer cannot be completed.
        """
        parts = self.parts
        left = quantum
        try:
            if not self.in_files and 0 < len(parts) <= _MAX_PARTS:
                sent = stream.send(parts)  # type: ignore[arg-type]  # no file ranges among them
                if sent == self.size:
                    parts.clear()
                    self.size = 0
                else:
                    self._drop(sent)
                    left -= sent
            while parts and left > 0:
                left -= self._send_some(stream)
        except BlockingIOError:
            return False
        return not parts and not stream.unsent

    def _send_some(self, stream: Stream) -> int:
        """Send the buffers up to the next large file range, or some of that range; return the bytes sent."""
        head = self.parts[0]
        if type(head) is FileSlice and head.length > COPIED_SLICE_BYTES:
            return self._send_file(stream, head)
        buffers, more = self._gather()
        sent = stream.send(buffers, more=more)
        self._drop(sent)
        return sent

    def _send_file(self, stream: Stream, head: FileSlice) -> int:
        try:
            sent = stream.sendfile(head.file, head.offset, head.length)
        except BlockingIOError:
            raise
        except OSError as error:
            if isinstance(error, ConnectionError | TimeoutError):
                raise
            raise BrokenSliceError(f"cannot send from {head.file.path}: {error}") from error
        if sent <= 0:
            raise BrokenSliceError(f"{head.file.path} ends before offset {head.offset + head.length}")
        self._drop(sent)
        return sent

    def _gather(self) -> tuple[list[Buffer], bool]:
        """Return the buffers to send in one call (small file ranges read), and whether more follows."""
        parts = self.parts
        buffers: list[Buffer] = []
        gathered = 0
        for index, part in enumerate(parts):
            if type(part) is FileSlice:
                if part.length > COPIED_SLICE_BYTES:
                    return buffers, True
                self.in_files -= part.length
                part = parts[index] = _read_slice(part)
            buffers.append(part)  # type: ignore[arg-type]  # file ranges were replaced above
            gathered += len(part)
            if len(buffers) >= _MAX_PARTS or gathered >= _MAX_GATHERED_BYTES:
                return buffers, index + 1 < len(parts)
        return buffers, False

    def _drop(self, sent: int) -> None:
        """Remove `sent` bytes from the front."""
        parts = self.parts
        self.size -= sent
        done = 0
        for part in parts:
            length = len(part)
            if sent < length:
                break
            sent -= length
            done += 1
            if type(part) is FileSlice:
                self.in_files -= length
        del parts[:done]
        if sent:
            head = parts[0]
            if type(head) is FileSlice:
                self.in_files -= sent
                parts[0] = FileSlice(head.file, head.offset + sent, head.length - sent)
            else:
                parts[0] = memoryview(head)[sent:]  # type: ignore[arg-type]


def _read_slice(part: FileSlice) -> bytes:
    try:
        data = part.read()
    except OSError as error:
        raise BrokenSliceError(f"cannot read {part.file.path}: {error}") from error
    if len(data) != part.length:
        raise BrokenSliceError(f"{part.file.path} ends before offset {part.offset + part.length}")
    return data
