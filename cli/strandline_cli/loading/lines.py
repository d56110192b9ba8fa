"""Splits the input of `strandline produce` into lines.

The same text should give the same records, whichever editor or shell has saved it. `read_lines` therefore converts
UTF-16 and UTF-32 to UTF-8, accepts all styles of line endings, and drops byte-order marks and blank lines. It rejects a
line that it cannot decode instead of guessing, because a corrupt record cannot be withdrawn from a topic.
"""

import codecs
import io
import json
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, compress
from typing import Any

from strandline_cli.loading.model import InputError
from strandline_cli.output import warn

MAX_RECORD_BYTES = 64 << 20
"""The largest record that the command sends. It also limits the memory that input without line ends can take."""
BINARY = "binary"
"""The value of --encoding that sends each line undecoded."""
HEAD_BYTES = 4096
"""How much of a stream's start is examined to recognize its kind."""
_MAX_RUN_BYTES = 1 << 20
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
# Lines in these encodings are sent as they are. UTF-32 without a mark looks like any small big-endian number.
_UNCONVERTED = ("utf-8", "utf-8-sig", "utf-32-be")
_NOT_UTF8 = (
    "has a byte that is not UTF-8, as files in Latin-1 and Windows-1252 have; use --encoding cp1252, or "
    "--whole-file to send a binary file as one record"
)
_BINARY_LOSS = (
    "--encoding binary sends one record per line, and drops line ends (0x0a, 0x0d 0x0a) and blank lines; to send every "
    "byte as one record, use --whole-file"
)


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
    return chain.from_iterable(_numbered_runs(stream, encoding))


def _numbered_runs(stream: Any, encoding: str | None) -> Iterator[Iterator[tuple[int, bytes]]]:
    """Yield the results of `read_lines` for each *run*, which is the complete lines that have arrived together."""
    read_run = _run_source(stream, encoding)
    number = 1
    warn_about_loss = encoding == BINARY
    while True:
        try:
            run = read_run()
        except UnicodeError:
            raise InputError(
                f"cannot be read as {encoding or 'UTF-16'}; name another --encoding", number
            ) from None
        if not run:
            return
        if len(run) >= MAX_RECORD_BYTES:  # Only a single line can be this long.
            raise InputError(f"is longer than {MAX_RECORD_BYTES >> 20} MiB, the largest record", number)
        # In binary data, the bytes that look like line ends may be content. Warn when the first of them is dropped.
        if warn_about_loss and (run.endswith((b"\n", b"\r")) or run.isspace()):
            warn_about_loss = False
            warn(_BINARY_LOSS)
        lines = _split_run(run, is_text=encoding != BINARY)
        valid_count = len(lines) if encoding == BINARY else _count_utf8_lines(run, len(lines))
        yield compress(enumerate(lines, number), map(bytes.strip, lines[:valid_count]))
        number += valid_count
        if valid_count < len(lines):
            raise InputError(_NOT_UTF8, number)


def _split_run(run: bytes, *, is_text: bool) -> list[bytes]:
    """Return the lines without their endings."""
    run = run.removesuffix(b"\n").removesuffix(b"\r")
    if b"\r" in run:
        run = run.replace(b"\r\n", b"\n")
    if is_text and not run.isascii():
        # Concatenated files may have a byte-order mark on any line.
        run = run.removeprefix(codecs.BOM_UTF8).replace(b"\n" + codecs.BOM_UTF8, b"\n")
    return run.split(b"\n")


def _count_utf8_lines(run: bytes, line_count: int) -> int:
    """Return the number of lines before the first one that is not UTF-8."""
    try:
        run.decode()
    except UnicodeDecodeError as error:
        return run.count(b"\n", 0, error.start)
    return line_count


def reject_binary_file(head: bytes) -> None:
    """Raise InputError if the first bytes of a stream are those of a well-known format that is not text."""
    for signature, message in _BINARY_FILES.items():
        if head.startswith(signature):
            raise InputError(f"{message}, or use --whole-file to send it as one record", None)


def _read_ready_lines(stream: Any) -> bytes:
    """Return the complete lines in the stream's buffer. If there are none, wait for one line or the end of the stream."""
    buffered = stream.peek(1)
    if not buffered:
        return b""  # Another read would make a terminal wait for a second Ctrl-D.
    size_bytes = buffered.rfind(b"\n", 0, _MAX_RUN_BYTES) + 1
    run: bytes = stream.read(size_bytes) if size_bytes else stream.readline(MAX_RECORD_BYTES)
    return run


def _run_source(stream: Any, encoding: str | None) -> Callable[[], bytes]:
    """Return a function that reads the next run, up to a maximum length, and returns b"" at the end of the stream.

    Usually that is `_read_ready_lines`. It handles only bytes that need no conversion and lines that end with a line
    feed, so any other input is read through a text wrapper, line by line. The choice depends on the first bytes of the
    stream, which are not consumed.
    """
    read_unconverted = partial(_read_ready_lines, stream)
    if encoding == BINARY:
        return read_unconverted
    head = stream.peek(HEAD_BYTES)[:HEAD_BYTES]
    if encoding is None:
        reject_binary_file(head)
        detected = json.detect_encoding(head)
        encoding = None if detected in _UNCONVERTED else detected
    if encoding is None:
        # A carriage return at the very end may be followed by a line feed that has not arrived yet.
        has_lone_carriage_returns = b"\r" in head[:-1] and b"\n" not in head
        if not has_lone_carriage_returns:
            return read_unconverted
    # The input needs converting, or its lines end with a lone carriage return. In the second case, "surrogateescape"
    # passes invalid bytes through unchanged, so that `_count_utf8_lines` can find the exact line.
    errors = "strict" if encoding else "surrogateescape"
    text = io.TextIOWrapper(stream, encoding or "utf-8", errors, newline=None)
    return lambda: text.readline(MAX_RECORD_BYTES).encode("utf-8", errors)
