"""The types that splitters, parsers and the command share."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final, NamedTuple

from strandline_client import text

SAMPLE_ROWS: Final = 100
"""How many rows are examined before the first record of a pipe is sent, and to detect the form of a CSV file."""
SAMPLE_SIZE: Final = 1 << 20
"""A sample ends earlier if it reaches this many characters or bytes."""

Headers = list[tuple[str, str | bytes | None]]
Splitter = Callable[[Any], Iterator[tuple[int, bytes]]]
"""Yields the number of the line or row and the bytes of each record of a stream."""


class Record(NamedTuple):
    """A parsed input line."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers | None = None
    timestamp: int = 0
    """Milliseconds since 1970. librdkafka replaces 0 with the current time."""
    names_partition: bool = False
    """Whether the line has a `partition` field, which is ignored."""


def records_of(*columns: Iterable[Any]) -> Iterator[Record]:
    """Yield records from a column for each field, until the shortest ends. This is much faster than calling `Record`."""
    assert len(columns) == len(Record._fields)
    return map(tuple.__new__, repeat(Record), zip(*columns, strict=False))


Parser = Callable[[Sequence[bytes]], Iterator[Record]]
"""Yields the record of each line or row. It raises an error only after it has yielded the records before that line."""


class Line(NamedTuple):
    """Where a record is in the input."""

    file: str | None
    """None for standard input."""
    number: int | None
    """None if the record is the whole file."""
    unit: str = "line"
    """What `number` counts. CSV and JSON arrays have rows, which can span lines."""

    def __str__(self) -> str:
        if self.number is None:
            return self.file or "standard input"
        return f"{self.file}: {self.unit} {self.number}" if self.file else f"{self.unit} {self.number}"


class Entry(NamedTuple):
    """A record with its origin."""

    location: Line
    text: bytes
    """The line, or the row as JSON, before it was parsed."""
    record: Record


class Block(NamedTuple):
    """Consecutive records of one source. The three lists have an item for each record."""

    locate: Callable[[int], Line]
    """Returns the location for an item of `numbers`."""
    numbers: list[int]
    texts: list[bytes]
    records: list[Record]

    def entries(self) -> Iterator[Entry]:
        """Yield each record with its origin."""
        return map(Entry, map(self.locate, self.numbers), self.texts, self.records, strict=True)


class InputError(ValueError):
    """The input has a line that cannot become a record.

    The first argument is the message without its subject, such as "has no ':' between key and value". `Source` puts
    the location, such as "line 3", in front of it.

    A splitter passes the line's number as a second argument, because it fails before it has yielded that number. A
    parser omits the number, because `Source` already knows which line it is parsing. The number None means
    the whole file.
    """


class Remarks:
    """Prints only the first remark on each subject, because many rows may have it, and a file may be read twice."""

    def __init__(self) -> None:
        self._subjects: set[str] = set()

    def warn(self, subject: str, message: str) -> None:
        """Print a warning, unless the subject has had a remark."""
        self._print_once(text.warn, subject, message)

    def note(self, subject: str, message: str) -> None:
        """Print a note, unless the subject has had a remark."""
        self._print_once(text.note, subject, message)

    def _print_once(self, show: Callable[[str], None], subject: str, message: str) -> None:
        if subject not in self._subjects:
            self._subjects.add(subject)
            show(message)
