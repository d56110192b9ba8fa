"""Splits the input of `strandline produce` into lines, and turns a line of text into a record.

The same text should give the same records, whichever editor or shell has saved it. `read_lines` therefore converts
UTF-16 and UTF-32 to UTF-8, accepts all styles of line endings, and drops byte-order marks and blank lines. It rejects a
line that it cannot decode instead of guessing, because a corrupt record cannot be withdrawn from a topic.

The command combines one function of each type:

- A *splitter* yields the bytes of each record of a stream. `read_lines` yields each line, and `read_whole` all bytes.
  `produce_formats` has the splitters for --format.
- A *parser* turns those bytes into a `Record`. `line_reader` builds the parser for plain text, and `encoding_reader`
  adds the encoding with a schema. The parser for --json is in `produce_json`.
"""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import click

from strandline_cli.client import exact_json
from strandline_cli.output import warn
from strandline_cli.schemas.encoding import Encoder

Headers = list[tuple[str, str | bytes | None]]
Splitter = Callable[[Any], Iterator[tuple[int, bytes]]]
"""Yields the number of the line or row and the bytes of each record of a stream."""

MAX_RECORD_BYTES = 64 << 20
"""The largest record that the command sends. It also limits the memory that input without line ends can take."""
BINARY = "binary"
"""The value of --encoding that sends each line undecoded."""
HEAD_BYTES = 4096
"""How much of a stream's start is examined to recognize its kind."""
GZIP_SIGNATURE = b"\x1f\x8b"
# The first bytes of files that are not text, and the message for each.
_BINARY_FILES = {
    GZIP_SIGNATURE: "is compressed with gzip; add --format lines, csv or json to read its content",
    b"\x28\xb5\x2f\xfd": "is compressed with zstd; pipe it through `zstd -dc`",
    b"\xfd7zXZ\0": "is compressed with xz; pipe it through `xz -dc`",
    b"BZh91AY&SY": "is compressed with bzip2; pipe it through `bzip2 -dc`",
    b"PK\x03\x04": "is a workbook or a ZIP archive; save the sheet as CSV or extract the file",
    b"\xd0\xcf\x11\xe0": "is an Office document; save the sheet as CSV",
    b"PAR1\x15": "is a Parquet file; convert it to CSV or JSON",
}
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
    """The input has a line that cannot become a record.

    The first argument is the message without its subject, such as "has no ':' between key and value". The command puts
    the location, such as "line 3", in front of it.

    A splitter passes the line's number as a second argument, because it fails before it has yielded that number. A
    parser omits the number, because the command already knows which line it is parsing. The number None means
    the whole file.
    """


def read_whole(stream: Any) -> Iterator[tuple[int, bytes]]:
    """Yield all bytes of a stream as one record, even if there are none. Raises InputError."""
    data = stream.read(MAX_RECORD_BYTES + 1)
    if len(data) > MAX_RECORD_BYTES:
        raise InputError(f"is longer than {MAX_RECORD_BYTES >> 20} MiB, the largest record")
    yield 1, data


def read_lines(stream: Any, encoding: str | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the UTF-8 text of each line that is not blank, without its line ending.

    `encoding` is the value of --encoding. None expects UTF-8, but also recognizes UTF-16 and UTF-32. `BINARY` yields
    each line without decoding it. Blank lines count in the numbering, so that the numbers match those of an editor.
    Raises InputError with the line's number.
    """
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
        # In binary data, the bytes that look like line ends may be content. Warn when the first of them is dropped.
        if warn_about_loss and (line.endswith((b"\n", b"\r")) or line.isspace()):
            warn_about_loss = False
            warn(_BINARY_LOSS)
        line = line.removesuffix(b"\n").removesuffix(b"\r")
        if encoding != BINARY:
            # Concatenated files may have a byte-order mark on any line.
            line = line.removeprefix(codecs.BOM_UTF8)
            _check_utf8(line, number)
        if line.strip():
            yield number, line


def reject_binary_file(head: bytes) -> None:
    """Raise InputError if the first bytes of a stream are those of a well-known format that is not text."""
    for signature, message in _BINARY_FILES.items():
        if head.startswith(signature):
            raise InputError(f"{message}, or use --whole-file to send it as one record", None)


def _check_utf8(line: bytes, number: int) -> None:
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
    """Return a function that reads the next line, up to a maximum length, and returns b"" at the end of the stream.

    Usually that is the stream's own `readline`. It handles only bytes that need no conversion and lines that end with a
    line feed, so any other input is read through a text wrapper. The choice depends on the first bytes of the stream,
    which are not consumed.
    """
    readline: Callable[[int], bytes] = stream.readline
    if encoding == BINARY:
        return readline
    head = stream.peek(HEAD_BYTES)
    if encoding is None:
        reject_binary_file(head)
        encoding = detect_wide_encoding(head)
    if encoding is None:
        # A carriage return at the very end may be followed by a line feed that has not arrived yet.
        has_lone_carriage_returns = b"\r" in head[:-1] and b"\n" not in head
        if not has_lone_carriage_returns:
            return readline
    # The input needs converting, or its lines end with a lone carriage return. In the second case, "surrogateescape"
    # passes invalid bytes through unchanged, so that `_check_utf8` can report the exact line.
    errors = "strict" if encoding else "surrogateescape"
    text = io.TextIOWrapper(stream, encoding or "utf-8", errors, newline=None)
    return lambda limit: text.readline(limit).encode("utf-8", errors)


def detect_wide_encoding(head: bytes) -> str | None:
    """Return the variant of UTF-16 or UTF-32 that the first bytes of a stream reveal, if any."""
    # UTF-32 comes first, because its little-endian byte-order mark starts with that of UTF-16.
    if head.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    # Without a mark, assume that the text starts with an ASCII character. In UTF-16, one of its two bytes is zero: "a"
    # is 00 61 in big-endian order and 61 00 in little-endian order.
    if 0 in head[:2] and head[:2] != b"\0\0":
        return "utf-16-be" if head[0] == 0 else "utf-16-le"
    return None


def line_reader(key: str | None, separator: str | None, headers: Headers) -> Callable[[bytes], Record]:
    """Return the parser for lines of plain text. All its records get `headers`.

    Without a `separator`, the whole line is the value, and `key` is the key of every record. With a `separator`, the
    line is split at its first occurrence into key and value. Raises UsageError if the separator is empty.
    """
    if separator is None:
        fixed_key = None if key is None else key.encode()
        return lambda line: Record(line, fixed_key, headers)
    # A tab is hard to type in a shell, so a backslash followed by "t" stands for it.
    separator_bytes = separator.replace("\\t", "\t").encode()
    if not separator_bytes:
        raise click.UsageError("--key-separator is empty; give the text between key and value, such as :")

    def split(line: bytes) -> Record:
        record_key, delimiter, value = line.partition(separator_bytes)
        if not delimiter:
            raise InputError(f"has no {separator!r} between key and value")
        return Record(value, record_key, headers)

    return split


def key_field_reader(name: str, headers: Headers) -> Callable[[bytes], Record]:
    """Return the parser for JSON objects whose field `name` is the key. The value is the whole object, unchanged."""
    return lambda line: Record(line, _key_of(line, name), headers)


def _key_of(line: bytes, name: str) -> bytes:
    """Return the text of a string field, or the JSON of any other field. Raises InputError."""
    try:
        fields = exact_json.loads(line, unique_names=True)
    except ValueError as error:
        raise InputError(
            f"is not JSON ({error}); --key-field needs one object per line, or --format csv or json"
        ) from None
    if not isinstance(fields, dict):
        raise InputError("is not a JSON object, so it has no fields; remove --key-field")
    if name not in fields:
        raise InputError(f"has no field {name!r} for --key-field; it has {', '.join(fields)[:200] or 'none'}")
    key = fields[name]
    if key is None or key == "":
        raise InputError(f"has an empty {name!r}; give it a value, or choose another --key-field")
    try:
        return key.encode() if isinstance(key, str) else exact_json.dumps(key)
    except ValueError as error:
        raise InputError(f"has a key that cannot be written as UTF-8 ({error}); correct it") from None


def encoding_reader(read: Callable[[bytes], Record], encoder: Encoder) -> Callable[[bytes], Record]:
    """Return a parser that calls `read`, and then encodes the record's key and value, for example with a schema.

    If the user has chosen no such encoding, the result is `read` itself.
    """

    def encode(line: bytes) -> Record:
        record = read(line)
        return record._replace(key=encoder.key(record.key), value=encoder.value(record.value))

    return encode if encoder.is_active else read
