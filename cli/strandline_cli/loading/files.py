"""Opens the input of `strandline produce --format`: decompresses it, and decodes it for the readers of CSV and JSON.

The first bytes reveal the compression and the encoding, so a pipe works like a file, and the file's name has no effect.
"""

import codecs
import gzip
import io
import json
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from strandline_cli.loading.lines import GZIP_SIGNATURE, HEAD_BYTES, reject_binary_file
from strandline_cli.loading.model import InputError, Splitter

MAX_ROW_CHARACTERS: Final = 16 << 20
"""The longest row. It limits the memory that a missing quote or bracket can take."""
BYTE_ORDER_MARK: Final = "\ufeff"
_MARKED_ENCODINGS: Final = ("utf-8-sig", "utf-16", "utf-32")
"""What `json.detect_encoding` returns for a stream that begins with a byte-order mark."""
_TAR_HEADER: Final = re.compile(rb".{257}ustar(  )?\0", re.DOTALL)

# Python decodes whole blocks, so its error would not identify the row. This handler instead replaces undecodable bytes
# with a character that valid text never has, and `check_decoded` finds the character in its row.
_UNDECODABLE: Final = "\udcff"
_MARK_UNDECODABLE: Final = "strandline-mark-undecodable"


def _mark_undecodable(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    return _UNDECODABLE, error.end


codecs.register_error(_MARK_UNDECODABLE, _mark_undecodable)


def split_decompressed(split: Splitter, stream: Any) -> Iterator[tuple[int, bytes]]:
    """Yield the records of `split` from a stream that may be compressed with gzip. Raises InputError."""
    if stream.isatty() or not stream.peek(HEAD_BYTES).startswith(GZIP_SIGNATURE):
        yield from split(stream)
        return
    number = 0
    try:
        with gzip.GzipFile(fileobj=stream, mode="rb") as content:
            if _TAR_HEADER.match(content.peek(HEAD_BYTES)):
                raise InputError("is a tar archive; extract the file first", None)
            for number, record in split(content):
                yield number, record
    except EOFError:
        raise InputError(
            "cannot be read, because the gzip data is truncated; copy the file again", number + 1
        ) from None
    except (gzip.BadGzipFile, zlib.error) as error:
        # gzip has its checksum at the end, so the damage may be in a record that was sent already.
        raise InputError(
            f"has damaged gzip data ({error}); copy the file again, and check any records that were written",
            None,
        ) from None


@contextmanager
def open_text(stream: Any, encoding: str | None, *, keeps_line_endings: bool = False) -> Iterator[TextIO]:
    """Yield a stream's text, by default with line feeds as line endings. The caller passes each row to `check_decoded`.

    A byte-order mark takes precedence over `encoding`, so one command can read files with and without a mark.
    """
    head = stream.peek(HEAD_BYTES)
    reject_binary_file(head)
    detected = json.detect_encoding(head)
    if encoding is None or detected in _MARKED_ENCODINGS:
        encoding = detected
    text = io.TextIOWrapper(stream, encoding, _MARK_UNDECODABLE, newline="" if keeps_line_endings else None)
    try:
        yield text
    except UnicodeError as error:
        raise InputError(f"cannot be read as {encoding} ({error}); name another --encoding", None) from None
    finally:
        if not text.closed:
            text.detach()  # The wrapper would otherwise close the caller's stream.


def check_decoded(text: str, row_number: int) -> None:
    """Raise InputError if a part of the text from `open_text` could not be decoded."""
    if "\0" in text:
        raise InputError(
            "has a NUL character; remove it, or name the file's --encoding, such as utf-16-le", row_number
        )
    if _UNDECODABLE in text:
        raise InputError(
            "has a byte that is not text in the expected encoding; save the file as UTF-8, or name its encoding, "
            "as in --encoding cp1252",
            row_number,
        )
