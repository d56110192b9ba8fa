"""Splits the input of `strandline produce` into lines, and turns a line of text into a record.

Byte-order marks, UTF-16, line ending style, a missing final newline and blank lines do not affect the records. A line
that cannot be decoded is rejected with its line number, because a corrupt record cannot be withdrawn.
"""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import click

from strandline_cli.output import warn
from strandline_cli.schemas.encoding import Encoder

Headers = list[tuple[str, str | bytes | None]]
Splitter = Callable[[Any], Iterator[tuple[int, bytes]]]
"""Yields the line number and the bytes of each record of a stream."""

MAX_RECORD_BYTES = 64 << 20
BINARY = "binary"
"""The value of --encoding that sends each line undecoded."""
_BINARY_LOSS = (
    "--encoding binary sends one record per line, and drops line ends (0x0a, 0x0d 0x0a) and blank lines; to send every "
    "byte as one record, use --whole-file"
)


class Record(NamedTuple):
    """A parsed input line."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers | None = None
    timestamp: int = 0
    """Milliseconds since 1970. librdkafka replaces 0 with the current time."""
    names_partition: bool = False
    """Whether the line has a `partition` field, which is ignored."""


class InputError(ValueError):
    """An input line is invalid.

    The first argument is a message that continues "line 3 ..." and includes the next step. The optional second argument
    is the line's number.
    """


def read_whole(stream: Any) -> Iterator[tuple[int, bytes]]:
    """Yield all bytes of a stream as one record, even if there are none. Raises InputError."""
    data = stream.read(MAX_RECORD_BYTES + 1)
    if len(data) > MAX_RECORD_BYTES:
        raise InputError(f"is longer than {MAX_RECORD_BYTES >> 20} MiB, the largest record")
    yield 1, data


def read_lines(stream: Any, encoding: str | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield the number and UTF-8 text of each non-blank line. Raises InputError(reason, line number)."""
    readline = _line_source(stream, encoding)
    number = 0
    warn_about_loss = encoding == BINARY
    while True:
        number += 1
        try:
            line = readline(MAX_RECORD_BYTES)
        except UnicodeError:
            raise InputError(
                f"cannot be read as {encoding or 'UTF-16'}; name another --encoding", number
            ) from None
        if not line:
            return
        if len(line) >= MAX_RECORD_BYTES:
            raise InputError(f"is longer than {MAX_RECORD_BYTES >> 20} MiB, the largest record", number)
        if warn_about_loss and (line.endswith((b"\n", b"\r")) or line.isspace()):
            warn_about_loss = False
            warn(_BINARY_LOSS)
        line = line.removesuffix(b"\n").removesuffix(b"\r")
        if encoding != BINARY:
            # Concatenated files may have a byte-order mark on any line.
            line = line.removeprefix(codecs.BOM_UTF8)
            _check_text(line, number)
        if line.strip():
            yield number, line


def _check_text(line: bytes, number: int) -> None:
    if line.isascii():
        return
    try:
        line.decode()
    except UnicodeDecodeError:
        raise InputError(
            "has a byte that is not UTF-8, as files in Latin-1 and Windows-1252 have; use --encoding cp1252, or "
            "--whole-file to send a binary file as one record",
            number,
        ) from None


def _line_source(stream: Any, encoding: str | None) -> Callable[[int], bytes]:
    """Return a `readline` function for the stream's encoding and line endings."""
    readline: Callable[[int], bytes] = stream.readline
    if encoding == BINARY:
        return readline
    head = stream.peek()
    if encoding is None:
        encoding = _detect_wide_encoding(head)
    if encoding is None:
        # A carriage return at the very end may be followed by a line feed that has not arrived yet.
        has_lone_carriage_returns = b"\r" in head[:-1] and b"\n" not in head
        if not has_lone_carriage_returns:
            return readline
    # The input needs transcoding, or its lines end with a lone carriage return.
    errors = "strict" if encoding else "surrogateescape"
    text = io.TextIOWrapper(stream, encoding or "utf-8", errors, newline=None)
    return lambda limit: text.readline(limit).encode("utf-8", errors)


def _detect_wide_encoding(head: bytes) -> str | None:
    """Return the variant of UTF-16 or UTF-32 that the first bytes of a stream reveal, if any."""
    # UTF-32 comes first, because its little-endian byte-order mark starts with that of UTF-16.
    if head.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    # Without a mark, the zero byte of a first ASCII character shows the byte order.
    if 0 in head[:2] and head[:2] != b"\0\0":
        return "utf-16-be" if head[0] == 0 else "utf-16-le"
    return None


def line_reader(key: str | None, separator: str | None, headers: Headers) -> Callable[[bytes], Record]:
    """Return a function that turns a line into a record, with a fixed key or the text before `separator`."""
    if separator is None:
        fixed_key = None if key is None else key.encode()
        return lambda line: Record(line, fixed_key, headers)
    separator_bytes = separator.replace("\\t", "\t").encode()
    if not separator_bytes:
        raise click.UsageError("--key-separator is empty; give the text between key and value, such as :")

    def split(line: bytes) -> Record:
        record_key, delimiter, value = line.partition(separator_bytes)
        if not delimiter:
            raise InputError(f"has no {separator!r} between key and value")
        return Record(value, record_key, headers)

    return split


def encoding_reader(read: Callable[[bytes], Record], encoder: Encoder) -> Callable[[bytes], Record]:
    """Return a function that also encodes the key and the value of each record, if the encoder is active."""

    def encode(line: bytes) -> Record:
        record = read(line)
        return record._replace(key=encoder.key(record.key), value=encoder.value(record.value))

    return encode if encoder.is_active else read
