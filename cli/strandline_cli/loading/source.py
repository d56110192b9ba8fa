"""Reads the records of one file or pipe, and checks rows before the first is sent.

A single record cannot be withdrawn from a topic. A regular file of CSV or JSON is therefore checked as a whole first.
Its records are then sent from a `Spool`, or read again if they do not fit into it. A pipe can be read only once, so its
first rows are held back until all of them have proved valid. Plain lines are never held back, because they may be a
live stream.

Records are parsed and passed on in *blocks*, because each step has a cost for each call. A block ends before each read
from the stream, which may wait, so no record waits for later input.
"""

import io
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

from strandline_cli.loading.lines import read_whole
from strandline_cli.loading.model import (
    SAMPLE_ROWS,
    SAMPLE_SIZE,
    Block,
    Entry,
    InputError,
    Line,
    Parser,
    Splitter,
)
from strandline_cli.loading.spool import SPOOL_BYTES, Spool
from strandline_cli.progress_line import ProgressLine
from strandline_client.schemas.model import SchemaError

STDIN: Final = "-"
_READ_BYTES: Final = 64 << 10
_BLOCK_RECORDS: Final = 1000
_BLOCK_BYTES: Final = 1 << 20
"""A block also ends at these limits, because one read of compressed input can have many records."""


class Checked(NamedTuple):
    """The result of `Source.check`."""

    oldest: Entry | None = None
    """The row with the oldest timestamp, if any row has a timestamp."""
    spool: Spool | None = None
    """All records of the source. With None, the caller must get them from `Source.read`."""


class _LocatedError(InputError):
    """An InputError whose message already begins with the location."""


@dataclass(frozen=True, slots=True)
class Source:
    """A file, or standard input. The methods raise OSError, and InputError with the location in its message."""

    name: str
    split: Splitter
    parse: Parser
    has_rows: bool = False
    """Whether the splitter numbers the rows of CSV or JSON, instead of lines."""

    @property
    def prompt(self) -> str | None:
        """What the user should type, or None if the source is not a terminal."""
        if self.name != STDIN or not sys.stdin.isatty():
            return None
        wanted = "the record" if self.split is read_whole else "one record per line"
        return f"enter {'the rows' if self.has_rows else wanted}; press Ctrl-D to finish"

    def open(self) -> AbstractContextManager[BinaryIO]:
        """Return the stream for `read`."""
        return nullcontext(sys.stdin.buffer) if self.name == STDIN else open(self.name, "rb")

    def check(self, progress: ProgressLine, spool_bytes: int = SPOOL_BYTES) -> Checked:
        """Parse all rows, if the source has rows and can be read again."""
        if not self.has_rows or not self._is_regular_file():
            return Checked()
        spool = Spool(self._location, spool_bytes)
        oldest: Entry | None = None
        count = 0

        def examine(block: Block) -> None:
            nonlocal oldest, count
            spool.add(block)
            count += len(block.records)
            if any(map(attrgetter("timestamp"), block.records)):
                candidates = [
                    entry for entry in (oldest, *block.entries()) if entry and entry.record.timestamp
                ]
                oldest = min(candidates, key=lambda entry: entry.record.timestamp)
            if progress.is_due():
                progress.show(f"{count:,} rows checked")

        with self.open() as stream:
            start = stream.tell()
            self._read(stream, examine)
            if spool.has_overflowed:
                stream.seek(start)
                return Checked(oldest)
        return Checked(oldest, spool)

    def read(self, stream: BinaryIO, deliver: Callable[[Block], None]) -> None:
        """Pass the records to `deliver` in their order. If `deliver` raises InputError, it must name the location."""
        if not self.has_rows:
            self._read(stream, deliver)
            return
        sample = _Sample(deliver)
        self._read(stream, sample.add)
        sample.release()

    def _is_regular_file(self) -> bool:
        if self.name == STDIN:
            return sys.stdin.buffer.seekable() and not sys.stdin.isatty()
        return Path(self.name).is_file()  # Opening and closing a named pipe would stop its writer.

    def _read(self, stream: BinaryIO, deliver: Callable[[Block], None]) -> None:
        numbers: list[int] = []
        texts: list[bytes] = []
        size_bytes = 0

        def end_block() -> None:
            nonlocal numbers, texts, size_bytes
            block = Block(self._location, numbers, texts, [])
            numbers, texts, size_bytes = [], [], 0
            _parse_and_deliver(block, self.parse, deliver)

        try:
            for number, text in self.split(
                io.BufferedReader(_NotifyingStream(stream, end_block), _READ_BYTES)
            ):
                numbers.append(number)
                texts.append(text)
                size_bytes += len(text)
                if len(texts) == _BLOCK_RECORDS or size_bytes >= _BLOCK_BYTES:
                    end_block()
        except _LocatedError:
            raise
        except InputError as error:
            end_block()
            # Only the splitter for a whole file names no line.
            failed_number = error.args[1] if len(error.args) > 1 else None
            raise InputError(f"{self._location(failed_number)} {error.args[0]}") from None
        end_block()

    def _location(self, number: int | None) -> Line:
        file = None if self.name == STDIN else self.name
        return Line(file, None if self.split is read_whole else number, "row" if self.has_rows else "line")


def _parse_and_deliver(block: Block, parse: Parser, deliver: Callable[[Block], None]) -> None:
    """Fill in a block's records and deliver it. If a line is invalid, deliver the records before it, and then raise."""
    problem = None
    try:
        block.records.extend(parse(block.texts))  # After an error, the list has the records before it.
    except (InputError, SchemaError) as error:
        valid_count = len(block.records)
        problem = f"{block.locate(block.numbers[valid_count])} {error.args[0]}"
        del block.numbers[valid_count:], block.texts[valid_count:]
    try:
        if block.records:
            deliver(block)
    except InputError as error:
        raise _LocatedError(*error.args) from None
    if problem is not None:
        raise _LocatedError(problem)


class _NotifyingStream(io.RawIOBase):
    """Reads what another stream has ready, and calls a function before each read. Closing leaves that stream open."""

    def __init__(self, stream: Any, before_read: Callable[[], None]) -> None:
        self._stream = stream
        self._before_read = before_read
        self.name = getattr(stream, "name", "")

    def readable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return bool(self._stream.isatty())

    def readinto(self, buffer: Any) -> int:
        self._before_read()
        # `readinto1` can wait for more input although it has copied some.
        data = self._stream.read1(len(buffer))
        buffer[: len(data)] = data
        return len(data)


class _Sample:
    """Holds back the first blocks, until they have `SAMPLE_ROWS` rows or `SAMPLE_SIZE` bytes."""

    def __init__(self, deliver: Callable[[Block], None]) -> None:
        self._deliver = deliver
        self._held: list[Block] = []
        self._row_count = self._size_bytes = 0

    def add(self, block: Block) -> None:
        self._held.append(block)
        self._row_count += len(block.texts)
        self._size_bytes += sum(map(len, block.texts))
        if self._row_count >= SAMPLE_ROWS or self._size_bytes >= SAMPLE_SIZE:
            self.release()

    def release(self) -> None:
        held, self._held = self._held, []
        for block in held:
            self._deliver(block)
