"""Tracks which logs depend on a ring, and which of its groups they still need.

An append always goes to its segment. A small append is also copied into the ring, and the sync of the ring then stands in
for the sync of the segment. Two rules make that safe:

1. Every byte below a log's `synced_end` is durable in its segment, or in an entry that a replay would apply.
2. No journaled byte of a segment changes while a replay would apply its entry.

A replay applies an entry if its group is not below the ring's tail, and if its *token* exists. A token is an empty file in
the log's directory, so it follows the log through every rename and deletion.

For the first rule, the tail passes an entry only when the entry is *settled*, which means that its segment was synced after
all. For the second rule, a log *revokes* its token before it changes stored bytes. It gets a new token later.

    granted ──the file is durable──▶ usable ──revoke──▶ revoked ──all is settled, the file is deleted──▶ released

Creating, settling and revoking are steps of the log (`changes.py`), so they keep their order with its other file changes.
A log that goes offline keeps its token until `RingFiles` has replayed or deleted the log.

The methods run on the event loop, unless their docstring says otherwise.

Settling is a background step, so no acknowledgement through the ring waits for it. A log is also settled after every 256
KiB, because the ring's next write would wait behind a larger sync in the volume's queue. A direct sync of a segment
settles nothing.
"""

import logging
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.log.disk.files import ClosedFile, FileCache
from strandline_broker.log.journal.layout import ENTRY_HEADER_BYTES, TokenId, encode_entry_header, token_name

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.journal.ring import Ring
    from strandline_broker.log.segments.segment import Batch, Segment
    from strandline_broker.seams.disk import File

logger = logging.getLogger(__name__)

MAX_ENTRY_BYTES: Final = 64 << 10
"""A larger sync is not journaled, because writing its bytes twice would cost more than its own requests."""
MAX_COPIED_BYTES: Final = 8 << 20
"""The limit for the copies of all logs that wait for a group."""
SETTLE_AFTER_S: Final = 20.0
SETTLE_AFTER_BYTES: Final = 256 << 10
"""A larger sync would fill the volume's queue, in which the ring's next write must wait."""
REVOKE_IDLE_AFTER_S: Final = 600.0
"""A log without a token needs no replay, and does not suffer if the ring is damaged."""
_MAX_PARALLEL_SETTLES: Final = 4
MAX_TOKEN_CHANGES: Final = 16
"""The grants and revocations that may wait for a thread. Thousands of them would delay the other steps of all logs."""


class Group:
    """The entries that one write makes durable."""

    def __init__(self, ring: Ring, tail: int) -> None:
        self._ring = ring
        self._tail = tail
        self._room_bytes = ring.room_bytes
        self._parts: list[bytes] = []

    @property
    def is_useful(self) -> bool:
        """Whether the group has an entry, or frees space by naming a later tail."""
        return bool(self._parts) or self._tail > self._ring.tail

    def has_room(self, byte_count: int) -> bool:
        """Return whether an entry with `byte_count` bytes of a segment fits."""
        return ENTRY_HEADER_BYTES + byte_count <= self._room_bytes

    def add(self, header: bytes, copies: list[bytes], byte_count: int) -> None:
        """Add an entry whose `copies` have `byte_count` bytes in all."""
        self._parts.append(header)
        self._parts.extend(copies)
        self._room_bytes -= ENTRY_HEADER_BYTES + byte_count

    def write(self) -> None:
        """Make the group durable. Blocks. Raises DiskError."""
        self._ring.write(self._tail, b"".join(self._parts))


class Span:
    """Consecutive entries of one segment, which one sync of that segment settles."""

    def __init__(self, token: Token, segment: Segment, file: File, first_page: int, started_s: float) -> None:
        self.token = token
        self.segment = segment
        self.file: File | None = file
        """None once the span is settled. The file stays open, because Linux can forget a closed file's write error."""
        self.first_page = first_page
        self.started_s = started_s
        self.byte_count = 0


class Token:
    """One log's use of one ring. A log has at most one token that is not released."""

    def __init__(
        self,
        journal: Journal,
        number: int,
        directory: str,
        changes: FileChanges,
        is_log_offline: Callable[[], bool],
    ) -> None:
        self.changes = changes
        self.is_log_offline = is_log_offline
        self.is_released = False
        self.copied_bytes = 0
        """The size of the copies that were made since the log's last sync began."""
        self.used_s = journal.now_s
        """The time of the grant or of the newest entry."""
        self.open_span: Span | None = None
        """The span that the next entry joins. Its sync has not been scheduled."""
        self._journal = journal
        self._number = number
        self._directory = directory
        self._path = f"{directory}/{token_name(TokenId(journal.ring.id, number))}"
        self._is_durable = False
        self._is_revoked = False
        self._copies: list[bytes] = []
        # The unsettled spans, including the open one.
        self._spans: set[Span] = set()

    @property
    def is_usable(self) -> bool:
        """Whether the log may add entries."""
        return self._is_durable and not self._is_revoked and not self._journal.is_retired

    def create(self) -> None:
        """Add the step that makes the token durable."""
        self.changes.add(self._create_file, background=True)

    def _create_file(self) -> None:
        if self._is_revoked:
            return  # the deletion may have run already
        disk = self._journal.files.disk
        try:
            disk.open(self._path, create=True).close()
        except OSError as error:
            # A full disk must not take the log offline. The token counts as idle, so it is revoked and granted again.
            logger.info("%s is synced without the journal for now: %s", self._directory, error)
            self.used_s -= REVOKE_IDLE_AFTER_S
            return
        disk.sync_dir(self._directory)
        self._is_durable = True

    def copy(self, batches: list[Batch], byte_count: int) -> None:
        """Keep appended batches for the next entry, unless the token is unusable or there are too many copies."""
        journal = self._journal
        if not self.is_usable or journal.copied_bytes + byte_count > MAX_COPIED_BYTES:
            return
        for data, _, _, _, _ in batches:
            self._copies.append(bytes(data))
        self.copied_bytes += byte_count
        journal.copied_bytes += byte_count

    def drop_copies(self) -> None:
        """Forget the copies, because a sync has captured their bytes."""
        self._journal.copied_bytes -= self.copied_bytes
        self.copied_bytes = 0
        self._copies.clear()

    def add_entry(self, group: Group, segment: Segment) -> bool:
        """Add the copies, which are the end of `segment`, to a group. Return False if a limit prevents that."""
        length = self.copied_bytes
        if not group.has_room(length):
            self._journal.overflows += 1
            return False
        if not self._join_span(segment):
            return False
        header = encode_entry_header(self._number, segment.base_offset, segment.size - length, length)
        group.add(header, self._copies, length)
        self.used_s = self._journal.now_s
        span = self.open_span
        if span is not None:
            self._journal.grow_span(span, length)
        return True

    def _join_span(self, segment: Segment) -> bool:
        """Make sure that a span is open for `segment`. Return False if its file cannot stay open."""
        if self.open_span is not None:
            return self.open_span.segment is segment
        journal = self._journal
        file = segment.unsynced_file
        if isinstance(file, ClosedFile) or not journal.files.pin(segment):
            return False
        span = Span(self, segment, file, journal.ring.head, journal.now_s)
        self.open_span = span
        self._spans.add(span)
        journal.add_span(span)
        return True

    def settle(self) -> None:
        """Add a step that settles the entries so far. Later entries do not wait for it. Raises DiskError."""
        span = self._close_span()
        if span is not None:
            self.changes.add(partial(self._sync, span), background=True)

    def _close_span(self) -> Span | None:
        span, self.open_span = self.open_span, None
        if span is not None:
            self._journal.files.unpin(span.segment)
        return span

    def _sync(self, span: Span) -> None:
        file = span.file
        if file is not None:
            self.changes.sync_segment(file)
        span.file = None
        self._spans.discard(span)

    def revoke(self) -> None:
        """Stop journaling, and add the steps after which no replay applies this token's entries. Raises DiskError.

        A thread that closes the log may call this too.
        """
        if not self._is_revoked:
            self._is_revoked = True
            self.settle()
            self.changes.add(self._delete_file, background=True)

    def _delete_file(self) -> None:
        # A failed step stops the log's queue. An inline queue only raises the error, so its span may still be unsettled.
        for span in self._spans.copy():
            self._sync(span)
        disk = self._journal.files.disk
        disk.remove(self._path)
        disk.sync_dir(self._directory)
        self._journal.release(self._directory)

    def release(self) -> None:
        """Let the tail pass all entries. Only `Journal.release` calls this."""
        self._is_revoked = True
        self._close_span()
        for span in self._spans.copy():
            span.file = None
        self._spans.clear()
        self.drop_copies()
        self.is_released = True


class Journal:
    """A ring and the tokens that name it."""

    def __init__(self, ring: Ring, files: FileCache, now_s: float) -> None:
        self.ring = ring
        self.files = files
        self.now_s = now_s
        """The monotonic time of the last `advance`."""
        self.tokens: dict[str, Token] = {}
        """The tokens that are not released, by the directory of their log."""
        self.is_retired = False
        self.copied_bytes = 0
        self.overflows = 0
        """The number of entries that did not fit in the ring."""
        self._granted = 0
        # The tokens that wait for their turn to be created or revoked, and the number whose turn has come.
        self._to_create: deque[Token] = deque()
        self._to_revoke: deque[Token] = deque()
        self._token_changes = 0
        # Both queues have the spans by age. A span leaves the first when it is settled, and the second when its sync is
        # scheduled. Spans leave only at the front. Each has an entry in the ring, which limits their number.
        self._unsettled: deque[Span] = deque()
        self._unscheduled: deque[Span] = deque()
        # The spans that have reached `SETTLE_AFTER_BYTES`, and are therefore settled before their turn.
        self._large: deque[Span] = deque()
        self._running_settles = 0
        # How many spans must be settled now to keep an even pace.
        self._paced_settles = 0.0

    def grant(self, directory: str, changes: FileChanges, is_log_offline: Callable[[], bool]) -> Token:
        """Return a new token for a log, which becomes usable soon."""
        assert not self.is_retired
        self._granted += 1
        token = Token(self, self._granted, directory, changes, is_log_offline)
        self.tokens[directory] = token
        self._to_create.append(token)
        self._change_tokens()
        return token

    def release(self, directory: str) -> None:
        """Record that a log's token, if it has one, is durably gone. Any thread may call this."""
        token = self.tokens.pop(directory, None)
        if token is not None:
            token.release()

    def begin_group(self) -> Group:
        """Return an empty group. The previous group must have been written or dropped."""
        oldest = self._oldest_unsettled()
        return Group(self.ring, oldest.first_page if oldest is not None else self.ring.head)

    def add_span(self, span: Span) -> None:
        """Hold the tail at a new span until the span is settled."""
        self._unsettled.append(span)
        self._unscheduled.append(span)

    def grow_span(self, span: Span, byte_count: int) -> None:
        """Count the bytes of a span's new entry."""
        was_small = span.byte_count < SETTLE_AFTER_BYTES
        span.byte_count += byte_count
        if was_small and span.byte_count >= SETTLE_AFTER_BYTES:
            self._large.append(span)

    def _oldest_unsettled(self) -> Span | None:
        spans = self._unsettled
        while spans and spans[0].file is None:
            spans.popleft()
        return spans[0] if spans else None

    def _holds_half(self, span: Span) -> bool:
        return 2 * (self.ring.head - span.first_page) > self.ring.page_count

    @property
    def has_unsettled_entries(self) -> bool:
        """Whether any log needs the ring after a power failure."""
        return self._oldest_unsettled() is not None

    @property
    def is_blocked(self) -> bool:
        """Whether the ring is sealed, or will fill up because an offline log holds its tail."""
        oldest = self._oldest_unsettled()
        is_tail_stuck = oldest is not None and self._holds_half(oldest) and oldest.token.is_log_offline()
        return is_tail_stuck or self.ring.is_sealed

    def advance(self, now_s: float) -> None:
        """Set the time, and settle the share of the spans that corresponds to the elapsed time."""
        waiting = len(self._unscheduled)
        share = (now_s - self.now_s) / SETTLE_AFTER_S
        self._paced_settles = min(self._paced_settles + share * waiting, float(waiting))
        self.now_s = now_s
        self.settle_due()

    def settle_due(self) -> None:
        """Settle the spans that are due, a few at a time."""
        while self._running_settles < _MAX_PARALLEL_SETTLES:
            span = self._take_due_span()
            if span is None:
                return
            token = span.token
            if token.open_span is span and not token.is_log_offline():
                token.settle()
                self._running_settles += 1
                token.changes.after(self._end_settle)

    def _take_due_span(self) -> Span | None:
        """Take the oldest span if the pace, its age or the ring's space requires that, and otherwise a large span."""
        while self._large and self._large[0].file is None:
            self._large.popleft()
        if self._unscheduled:
            oldest = self._unscheduled[0]
            is_old = self.now_s - oldest.started_s >= SETTLE_AFTER_S
            if self._paced_settles >= 1 or is_old or self._holds_half(oldest):
                self._paced_settles = max(0.0, self._paced_settles - 1)
                return self._unscheduled.popleft()
        return self._large.popleft() if self._large else None

    def _end_settle(self) -> None:
        self._running_settles -= 1
        self.settle_due()

    def revoke_idle(self) -> None:
        """Revoke the tokens that have not been used for a long time."""
        tokens = self.tokens.copy().values()
        self._to_revoke = deque(token for token in tokens if self.now_s - token.used_s >= REVOKE_IDLE_AFTER_S)
        self._change_tokens()

    def retire(self) -> None:
        """Stop using the ring, and revoke the tokens of all logs that are online."""
        self.is_retired = True
        self._to_create.clear()
        self._to_revoke = deque(self.tokens.copy().values())
        self._change_tokens()

    def _change_tokens(self) -> None:
        """Add the steps of the next waiting tokens."""
        while self._to_create and self._token_changes < MAX_TOKEN_CHANGES:
            token = self._to_create.popleft()
            if not token.is_log_offline():
                token.create()
                self._count_token_change(token)
        while self._to_revoke and self._token_changes < MAX_TOKEN_CHANGES:
            token = self._to_revoke.popleft()
            if not token.is_log_offline():
                token.revoke()
                self._count_token_change(token)

    def _count_token_change(self, token: Token) -> None:
        if token.changes.pending:
            self._token_changes += 1
            token.changes.after(self._end_token_change)

    def _end_token_change(self) -> None:
        self._token_changes -= 1
        self._change_tokens()
