"""Cuts the lines of a CSV file into rows and cells, by a given dialect.

Rows are numbered as in a spreadsheet: titles, the header and empty rows count, but line breaks within a cell do not.
"""

import csv
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_cli.loading.files import BYTE_ORDER_MARK, MAX_ROW_CHARACTERS, check_decoded
from strandline_cli.loading.model import InputError

MAX_COLUMNS: Final = 100_000
"""The most cells in a row. A spreadsheet has at most 16,384."""
NULL_MARKER: Final = r"\N"
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_CONTROL_CHARACTERS: Final = {"0": "\0", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_QUOTE_ADVICE: Final = (
    'within quotes, write a quote as "", or name the file\'s --quoting, such as none or backslash'
)


class Quoting(StrEnum):
    """How a cell contains a delimiter, a quote or a line break. The values are those of --quoting."""

    RFC4180 = "rfc4180"
    """The cell is in quotes, and its own quotes are doubled."""
    BACKSLASH = "backslash"
    """The cell may be in quotes, and a backslash protects the next character."""
    ESCAPED = "escaped"
    r"""Quotes are ordinary characters, and the cell has escapes such as `\t` and `\n`."""
    NONE = "none"
    """Quotes and backslashes are ordinary characters."""


class Dialect(NamedTuple):
    """The syntax of a file."""

    delimiter: str
    quoting: Quoting = Quoting.RFC4180
    is_spaced: bool = False
    """Whether the spaces after a delimiter are dropped, as in `id, item`."""


@dataclass(slots=True)  # A NamedTuple or a frozen class takes twice as long to create.
class Row:
    """A row's cells, and the lines from which they were read, with their endings."""

    number: int
    cells: list[str]
    lines: list[str]

    @property
    def names(self) -> list[str]:
        """The names of the columns, if this row is the header."""
        return [cell.strip() for cell in self.cells]

    @property
    def is_empty(self) -> bool:
        """Whether the cells have nothing but white space."""
        return not any(map(str.strip, self.cells))


class UnfinishedRowError(InputError):
    """The lines end within a cell, which is normal for a sample."""


class RowReader:
    """Iterates over all rows, including empty ones. Raises InputError with the row's number."""

    def __init__(self, lines: Iterable[str], dialect: Dialect) -> None:
        self._lines = lines
        self._dialect = dialect
        self._has_escapes = dialect.quoting in (Quoting.BACKSLASH, Quoting.ESCAPED)
        self._has_ended = False
        # The row that is being read:
        self._number = 1
        self._row_lines: list[str] = []
        self._row_characters = 0

    def __iter__(self) -> Iterator[Row]:
        """Read the lines, which is possible only once."""
        has_quotes = self._dialect.quoting in (Quoting.RFC4180, Quoting.BACKSLASH)
        csv.field_size_limit(MAX_ROW_CHARACTERS)
        reader = csv.reader(
            self._checked_lines(),
            delimiter=self._dialect.delimiter,
            quoting=csv.QUOTE_MINIMAL if has_quotes else csv.QUOTE_NONE,
            escapechar="\\" if self._has_escapes else None,
            skipinitialspace=self._dialect.is_spaced,
            strict=True,
        )
        try:
            for cells in reader:
                yield Row(self._number, cells, self._row_lines)
                self._number += 1
                self._row_lines, self._row_characters = [], 0
        except csv.Error:
            problem = f"has a quote that is not closed at the end of its cell; {_QUOTE_ADVICE}"
            if not has_quotes:
                problem = "ends with a backslash; if that is an ordinary character, use --quoting none"
            raise (UnfinishedRowError if self._has_ended else InputError)(problem, self._number) from None

    def _checked_lines(self) -> Iterator[str]:
        for text in self._lines:
            line = text
            if not text.isascii() or "\0" in text:
                # Concatenated files may have a byte-order mark before any row.
                line = text if self._row_lines else text.removeprefix(BYTE_ORDER_MARK)
                check_decoded(line, self._number)
            self._row_lines.append(line)
            self._row_characters += len(line)
            if self._row_characters > MAX_ROW_CHARACTERS:
                raise InputError(
                    f"is longer than {MAX_ROW_CHARACTERS >> 20} MiB; look for a quote that is not closed",
                    self._number,
                )
            if self._has_escapes:
                # After an escaped line break, Python's reader ends the row only at a line ending.
                line = _ESCAPE.sub(self._rewrite_escape, line if line.endswith(("\n", "\r")) else f"{line}\n")
            yield line
        self._has_ended = True

    def _rewrite_escape(self, escape: re.Match[str]) -> str:
        """Return an escape in the form of Python's reader, which only drops the backslash before any character."""
        character, boundaries = escape[1], ("", "\r", "\n", self._dialect.delimiter)
        if character in (*boundaries, "\\", '"', "'"):
            return escape[0]
        if self._dialect.quoting is Quoting.ESCAPED and character in _CONTROL_CHARACTERS:
            return f"\\{_CONTROL_CHARACTERS[character]}"
        start, end = escape.span()
        is_whole_cell = (
            escape.string[start - 1 : start] in boundaries and escape.string[end : end + 1] in boundaries
        )
        if escape[0] == NULL_MARKER and is_whole_cell:
            return ""
        return f"\\{escape[0]}"  # This is no escape, so the backslash is a part of the cell.
