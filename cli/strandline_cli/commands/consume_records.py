"""Selects the records that `strandline consume` prints, and formats each as a line of text or JSON.

`record_filter` implements --key and --header. `Formatter` creates the lines. A line of text has the columns that --show
names and then the value, separated by tabs. With `--show offset,key`, for example, the cells of a line are:

    41    order-7    {"total": 12}

A `Decoder` can turn keys and values that have a schema into JSON. If that fails for a record, the line has the stored
bytes, and a warning gives the reason.

A record may contain control characters that a terminal would execute, so text for a terminal is escaped. Text for a
file or a pipe is *exact*: it has the record's bytes unchanged, because another program will read them.
"""

import functools
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

import click

from strandline_cli.client.results import read_headers
from strandline_cli.output import printable, warn
from strandline_client.schemas import key_types
from strandline_client.schemas.records import Decoder, Part, json_line
from strandline_cluster.validation.quantity import MAX_TIME_MS, format_time

if TYPE_CHECKING:
    from confluent_kafka import Message


COLUMNS = ("partition", "offset", "time", "key", "headers")
"""The columns that --show accepts, in the order in which they are printed."""
_MAX_WARNINGS = 20
"""The most warnings about keys and values that cannot be decoded. One more warning then says that there are others."""
_CHUNK_BYTES = 1 << 20
"""Decoded lines are written once they reach this size, because a small record can expand to huge JSON."""

RecordFilter = Callable[[Sequence["Message"]], Iterable["Message"]]


class _HeaderFilter(NamedTuple):
    """The value of one --header option."""

    name: str
    value: bytes | None
    """None accepts any value."""

    @classmethod
    def parse(cls, text: str) -> _HeaderFilter:
        name, equals, value = text.partition("=")
        return cls(name, value.encode() if equals else None)

    def matches_any(self, headers: Sequence[tuple[str, bytes | None]]) -> bool:
        return any(name == self.name and self.value in (None, value) for name, value in headers)


def _headers_or_warn(message: Message) -> list[tuple[str, bytes | None]]:
    """Return a record's headers. If librdkafka cannot return them, print a warning and return an empty list."""
    headers = read_headers(message)
    if headers is None:
        warn(
            f"the headers of offset {message.offset()} in partition {message.partition()} are omitted, because a "
            "header's name is not UTF-8"
        )
    return headers or []


def record_filter(decoder: Decoder, key: str | None, headers: Sequence[str]) -> RecordFilter:
    """Return a function that selects the records with the key and all headers. Raises UsageError."""
    header_filters = [_HeaderFilter.parse(text) for text in headers]
    try:
        wanted_key = None if key is None else key_types.to_bytes(key, decoder.key_type)
    except ValueError as error:
        raise click.UsageError(f"--key: {error}") from None

    def with_key(messages: Sequence[Message], wanted: bytes) -> Iterator[Message]:
        # If the decoder cannot decode a key, it stores the reason in `key_failure`. A reason that is already there has
        # been reported for an earlier record, and one warning is enough.
        has_warned = decoder.key_failure is not None
        try:
            yield from decoder.with_key(messages, wanted)
        finally:
            if decoder.key_failure is not None and not has_warned:
                warn(
                    printable(f"--key may miss records, because a key is not decoded: {decoder.key_failure}")
                )

    def has_headers(message: Message) -> bool:
        record_headers = _headers_or_warn(message)
        return all(header_filter.matches_any(record_headers) for header_filter in header_filters)

    def select(messages: Sequence[Message]) -> Iterable[Message]:
        selected = messages if wanted_key is None else with_key(messages, wanted_key)
        return filter(has_headers, selected) if header_filters else selected

    return select


@functools.lru_cache(maxsize=1)  # Neighbouring records often have the same timestamp.
def _format_timestamp(ms: int) -> bytes:
    """Format a record timestamp with milliseconds, in a form that `--from` accepts.

    A timestamp after the year 9999, which is usually in microseconds by mistake, is shown as its number instead.
    """
    return (str(ms) if ms > MAX_TIME_MS else format_time(ms, "milliseconds")).encode()


class Formatter:
    """Formats records, and explains on standard error why a key or value is not decoded."""

    def __init__(self, decoder: Decoder, show: Sequence[str], *, as_json: bool) -> None:
        self._decoder = decoder
        self._show = show
        self._as_json = as_json
        # Escaping protects terminals. Programs need the exact bytes.
        self._exact = not sys.stdout.isatty()
        self._warning_count = 0

    def format(self, messages: Sequence[Message]) -> Iterator[bytes]:
        """Yield the lines of records in chunks, each of which ends with a newline."""
        if not self._as_json and not self._decoder.is_active:
            yield b"\n".join([*text_lines(messages, self._show, exact=self._exact), b""])
            return
        chunk = bytearray()
        for line in self._decoded_lines(messages):
            chunk += line
            chunk += b"\n"
            if len(chunk) >= _CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
        yield bytes(chunk)

    def _decoded_lines(self, messages: Sequence[Message]) -> Iterable[bytes]:
        # Both are lazy. A key that is not printed is not decoded, so it cannot cause a warning.
        keys = self._decoder.keys([message.key() for message in messages])
        values = self._decoder.values([message.value() for message in messages])
        if self._as_json:
            return map(json_line, messages, keys, values, map(_headers_or_warn, messages), strict=False)
        shown_keys = (key.shown for key in self._with_warnings(messages, "key", keys))
        shown_values = (value.json or value.data for value in self._with_warnings(messages, "value", values))
        return text_lines(messages, self._show, exact=self._exact, decoded=(shown_keys, shown_values))

    def _with_warnings(self, messages: Sequence[Message], name: str, parts: Iterable[Part]) -> Iterator[Part]:
        for message, part in zip(messages, parts, strict=True):
            if part.error is not None:
                self._warn_about_undecoded(message, name, part)
            yield part

    def _warn_about_undecoded(self, message: Message, name: str, part: Part) -> None:
        if self._warning_count > _MAX_WARNINGS:
            return
        self._warning_count += 1
        if self._warning_count > _MAX_WARNINGS:
            warn("more records cannot be decoded; --json prints the reason with each of them")
        else:
            position = f"offset {message.offset()} in partition {message.partition()}"
            warn(printable(f"the {name} of {position} is printed as it is stored: {part.error}"))


def text_lines(
    messages: Sequence[Message],
    show: Sequence[str],
    *,
    exact: bool,
    decoded: tuple[Iterable[bytes | None], Iterable[bytes | None]] | None = None,
) -> Iterable[bytes]:
    """Format each record as a line with the columns in `show`, followed by the value.

    With `exact`, keys, headers and values are copied unchanged. Otherwise they are escaped for a terminal. `decoded` has
    keys and values to print instead of those that the records have.
    """
    keys, values = decoded or ((record.key() for record in messages), [record.value() for record in messages])

    def texts(column: Iterable[bytes | None]) -> Iterator[bytes]:
        if exact:
            # A null has no bytes, so even exact output shows it as `null`.
            return (b"null" if data is None else data for data in column)
        return (printable(data).encode() for data in column)

    def cells(column: Iterable[bytes | None]) -> Iterator[bytes]:
        # Tabs separate the columns, so on a terminal a tab inside a cell is shown as an escape sequence.
        return texts(column) if exact else (text.replace(b"\t", rb"\t") for text in texts(column))

    def headers_cell(message: Message) -> bytes:
        headers = _headers_or_warn(message)
        pairs = (name.encode() + b"=" + (b"null" if data is None else data) for name, data in headers)
        return b",".join(pairs)

    if not show:
        return texts(values)
    # The columns are lazy, so only the requested ones are computed.
    columns: dict[str, Iterator[bytes]] = {
        "partition": (b"%a" % message.partition() for message in messages),
        "offset": (b"%a" % message.offset() for message in messages),
        "time": (_format_timestamp(max(message.timestamp()[1], 0)) for message in messages),
        "key": cells(keys),
        "headers": cells(map(headers_cell, messages)),
    }
    return map(b"\t".join, zip(*(columns[name] for name in show), texts(values), strict=True))
