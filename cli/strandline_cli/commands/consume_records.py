"""Selects the records that `strandline consume` prints, and formats each as a line of text or JSON.

`record_filter` implements --key and --header. `Formatter` creates the lines. A line of text has the columns that --show
names and then the value, separated by tabs. With `--show offset,key`, for example, the cells of a line are:

    41    order-7    {"total": 12}

A `Decoder` can turn keys and values that have a schema into JSON. If that fails for a record, the line has the stored
bytes, and a warning gives the reason.

A record may contain control characters that a terminal would execute, so text for a terminal is escaped. Text for a
file or a pipe is *exact*: it has the record's bytes unchanged, because another program will read them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import click

from strandline_cli.client.results import read_headers
from strandline_cli.output import printable, warn
from strandline_cli.schemas import key_types
from strandline_cli.schemas.records import Decoder, Part, json_line
from strandline_cluster.validation.quantity import MAX_TIME_MS, format_time

if TYPE_CHECKING:
    from confluent_kafka import Message


COLUMNS = ("partition", "offset", "time", "key", "headers")
"""The columns that --show accepts, in the order in which they are printed."""
_MAX_WARNINGS = 20
"""The most warnings about keys and values that cannot be decoded. One more warning then says that there are others."""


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


def record_filter(decoder: Decoder, key: str | None, headers: Sequence[str]) -> Callable[[Message], bool]:
    """Return a test for whether a record matches the key filter and all header filters. Raises UsageError."""
    header_filters = [_HeaderFilter.parse(text) for text in headers]
    try:
        wanted_key = None if key is None else key_types.to_bytes(key, decoder.key_type)
    except ValueError as error:
        raise click.UsageError(f"--key: {error}") from None

    def is_wanted(message: Message) -> bool:
        # If `has_key` cannot decode a key, it stores the reason in `key_failure`. A reason that is already there has
        # been reported for an earlier record, and one warning is enough.
        has_warned = decoder.key_failure is not None
        if wanted_key is not None and not decoder.has_key(message.key(), wanted_key):
            if decoder.key_failure is not None and not has_warned:
                warn(
                    printable(f"--key may miss records, because a key is not decoded: {decoder.key_failure}")
                )
            return False
        if not header_filters:
            return True
        record_headers = _headers_or_warn(message)
        return all(header_filter.matches_any(record_headers) for header_filter in header_filters)

    return is_wanted


def _exact_bytes(data: bytes | str | None) -> bytes | None:
    """Return the stored bytes of a key, a value or a header. Header names arrive as text, and are encoded again."""
    return data.encode("utf-8", "surrogateescape") if isinstance(data, str) else data


def _format_timestamp(ms: int) -> str:
    """Format a record timestamp with milliseconds, in a form that `--from` accepts.

    A timestamp after the year 9999, which is usually in microseconds by mistake, is shown as its number instead.
    """
    if ms > MAX_TIME_MS:
        return str(ms)
    # `format_time` ends with whole seconds and a Z, so the milliseconds go before the Z.
    return f"{format_time(ms)[:-1]}.{ms % 1000:03}Z"


class Formatter:
    """Formats records, and explains on standard error why a key or value is not decoded."""

    def __init__(self, decoder: Decoder, show: Sequence[str], *, as_json: bool) -> None:
        self._decoder = decoder
        self._show = show
        self._as_json = as_json
        # Escaping protects terminals. Programs need the exact bytes.
        self._exact = not sys.stdout.isatty()
        self._warning_count = 0

    def format(self, message: Message) -> bytes:
        """Return a record's line, without the newline."""
        if not self._as_json and not self._decoder.is_active:
            return format_text(message, self._show, exact=self._exact)
        # A key that is not printed is not decoded, so it cannot cause a warning.
        needs_key = self._as_json or "key" in self._show
        key = self._decoder.key(message.key() if needs_key else None)
        value = self._decoder.value(message.value())
        if self._as_json:
            return json_line(message, key, value, _headers_or_warn(message))
        self._warn_if_undecoded(message, "key", key)
        self._warn_if_undecoded(message, "value", value)
        return format_text(
            message, self._show, exact=self._exact, decoded=(key.shown, value.json or value.data)
        )

    def _warn_if_undecoded(self, message: Message, name: str, part: Part) -> None:
        if part.error is None or self._warning_count > _MAX_WARNINGS:
            return
        self._warning_count += 1
        if self._warning_count > _MAX_WARNINGS:
            warn("more records cannot be decoded; --json prints the reason with each of them")
        else:
            position = f"offset {message.offset()} in partition {message.partition()}"
            warn(printable(f"the {name} of {position} is printed as it is stored: {part.error}"))


def format_text(
    message: Message,
    show: Sequence[str],
    *,
    exact: bool,
    decoded: tuple[bytes | None, bytes | None] | None = None,
) -> bytes:
    """Format a record as a line with the columns in `show`, followed by the value.

    With `exact`, keys, headers and values are copied unchanged. Otherwise they are escaped for a terminal. `decoded` is
    a key and a value to print instead of those that the record has.
    """
    key, value = decoded or (message.key(), message.value())

    def text(data: bytes | str | None) -> bytes:
        exact_bytes = _exact_bytes(data) if exact else None
        # A null has no bytes, so even exact output shows it as `null`.
        return exact_bytes or printable(data).encode("utf-8", "backslashreplace")

    if not show:
        return text(value)

    def cell(data: bytes | str | None) -> bytes:
        # Tabs separate the columns, so on a terminal a tab inside a cell is shown as an escape sequence.
        return text(data) if exact else text(data).replace(b"\t", rb"\t")

    # The cells are functions, so that only the requested columns are computed.
    cells: dict[str, Callable[[], bytes]] = {
        "partition": lambda: str(message.partition()).encode(),
        "offset": lambda: str(message.offset()).encode(),
        "time": lambda: _format_timestamp(max(message.timestamp()[1], 0)).encode(),
        "key": lambda: cell(key),
        "headers": lambda: b",".join(
            cell(name) + b"=" + cell(data) for name, data in _headers_or_warn(message)
        ),
    }
    return b"\t".join([*(cells[column]() for column in show), text(value)])
