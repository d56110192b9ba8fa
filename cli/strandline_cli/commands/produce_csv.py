"""Reads CSV for `strandline produce --format csv`, and turns each row into a JSON object whose values are strings.

Spreadsheets save the same table in many ways. All that this file has in addition to its table is dropped:

    sep=;               Excel's declaration of the delimiter; without it, the first lines reveal the delimiter
    Orders of May;;     a title
    ;;                  an empty row
    id;item;            the header, with an unused column
    7;boots;            becomes {"id":"7","item":"boots"}

A single record cannot be withdrawn from a topic, so a file that has two plausible readings is rejected. Rows are numbered
as in a spreadsheet: titles, the header and empty rows count, but `sep=` and line breaks within a cell do not.
"""

from __future__ import annotations

import contextlib
import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, count, zip_longest
from typing import Any, Final, NamedTuple, TextIO

from strandline_cli.client import exact_json
from strandline_cli.commands.produce_files import (
    BYTE_ORDER_MARK,
    MAX_ROW_CHARACTERS,
    check_decoded,
    open_text,
)
from strandline_cli.commands.produce_input import InputError
from strandline_cli.text import note, warn
from strandline_cluster.wording import plural

_DELIMITERS: Final = ",;\t|"
_DECLARATION: Final = re.compile(r'"?sep=([^"\n])"?[,;\s]*', re.IGNORECASE)
_DECLARE_DELIMITER: Final = "declare the delimiter in a first line such as sep=;"
_SAMPLE_LINES: Final = 30
"""The lines with content from which the delimiter and the header are detected."""
_SAMPLE_CHARACTERS: Final = 1 << 20
_INDEX_NAME: Final = "index"
_NUMBER: Final = re.compile(r"[-+]?\.?\d[\d.,]*([eE][-+]?\d+)?")
_YEAR: Final = re.compile(r"(19|20)\d\d")
_VALUE_KINDS: Final = {
    "year": _YEAR,
    "boolean": re.compile(r"true|false", re.IGNORECASE),
    "email address": re.compile(r"[^@\s]+@[^@\s]+"),
    "URL": re.compile(r"https?://\S+"),
    "UUID or hash": re.compile(r"[0-9a-fA-F-]{32,}"),
}
_UNIT: Final = re.compile(r"[$€£¥%]|°[CF]|kg|[kcm]m|ms|EUR|USD|GBP|\([^\d]+\)|\[[^\d]+\]")
_TOTAL: Final = re.compile(r"((grand )?totals?|sum):?", re.IGNORECASE)
_JSON_START: Final = re.compile(r'\s*(\[\s*[\[{"]|\{\s*")')


class _Row(NamedTuple):
    number: int
    cells: list[str]

    @property
    def names(self) -> list[str]:
        """The names of the columns, if this row is the header."""
        return [cell.strip() for cell in self.cells]

    @property
    def filled_count(self) -> int:
        return sum(map(bool, self.names))

    @property
    def numbers(self) -> list[str]:
        """The cells with a number, which suggest data. A year does not count, because it often names a column."""
        return [name for name in self.names if _NUMBER.fullmatch(name) and not _YEAR.fullmatch(name)]


class _Fit(NamedTuple):
    """The largest table that a delimiter finds in a sample. A better fit compares as greater."""

    row_count: int
    column_count: int


def read_csv(stream: Any, encoding: str | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the JSON of each row after the header. Raises InputError with the row's number."""
    with open_text(stream, encoding) as text:
        lines = _read_lines(text)
        sample = _take_sample(lines)
        if sample and (declaration := _DECLARATION.fullmatch(sample[0])):
            delimiter = declaration[1]
            del sample[0]
        else:
            delimiter = _detect_delimiter(sample)
        sample_rows = _sample_rows(sample, delimiter)
        header_number = _find_header(sample_rows)
        rows = _parse(chain(sample, lines), delimiter, is_spaced=_is_spaced(sample, delimiter))
        for row in rows:
            if row.number >= header_number:
                later_rows = [later for later in sample_rows if later.number > row.number]
                _check_header(row, later_rows)
                _warn_about_recurring_name(row, later_rows)
                yield from _records(row, _column_names(row, later_rows), rows)
                return
            warn(f"row {row.number} is skipped as a title: {''.join(row.names)[:60]}")


def _read_lines(text: TextIO) -> Iterator[str]:
    while line := text.readline(MAX_ROW_CHARACTERS + 2):
        # Concatenated files may have a byte-order mark on any line.
        yield line.removeprefix(BYTE_ORDER_MARK)


def _take_sample(lines: Iterator[str]) -> list[str]:
    """Consume and return the first lines. Raises InputError if they are JSON."""
    sample = []
    characters_left, lines_left = _SAMPLE_CHARACTERS, _SAMPLE_LINES
    for line in lines:
        sample.append(line)
        characters_left -= len(line)
        if line.strip(f"{_DELIMITERS} \n"):
            lines_left -= 1
        if characters_left <= 0 or lines_left == 0:
            break
    if _JSON_START.match("".join(sample)):
        raise InputError("is JSON, not CSV; use --format json", None)
    return sample


def _parse(lines: Iterable[str], delimiter: str, *, is_spaced: bool) -> Iterator[_Row]:
    """Yield the rows that are not empty. `is_spaced` drops the spaces after each delimiter. Raises InputError."""
    row_characters = 0

    def checked_lines() -> Iterator[str]:
        nonlocal row_characters
        for line in lines:
            check_decoded(line, number)
            row_characters += len(line)
            if row_characters > MAX_ROW_CHARACTERS:
                raise InputError(
                    f"is longer than {MAX_ROW_CHARACTERS >> 20} MiB; look for a quote that is not closed",
                    number,
                )
            yield line

    csv.field_size_limit(MAX_ROW_CHARACTERS)
    reader = csv.reader(checked_lines(), delimiter=delimiter, skipinitialspace=is_spaced, strict=True)
    for number in count(1):
        row_characters = 0
        try:
            cells = next(reader, None)
        except csv.Error:
            raise InputError(
                'has a quote that is not closed at the end of its cell; within quotes, write a quote as ""',
                number,
            ) from None
        if cells is None:
            return
        if any(map(str.strip, cells)):
            yield _Row(number, cells)


def _sample_rows(sample: Sequence[str], delimiter: str) -> list[_Row]:
    """Return the rows before the sample's first error. The delimiter may be wrong, or the sample may end in a cell."""
    rows: list[_Row] = []
    with contextlib.suppress(InputError):
        rows.extend(_parse(sample, delimiter, is_spaced=_is_spaced(sample, delimiter)))
    return rows


def _is_spaced(sample: Sequence[str], delimiter: str) -> bool:
    """Return whether the file was typed with a space after each delimiter, as in `id, item`."""
    for line in sample:
        unquoted = re.sub(r'"[^"]*"', "", line)
        if delimiter in unquoted:
            return unquoted.count(delimiter) == unquoted.count(f"{delimiter} ")
    return False


def _detect_delimiter(sample: Sequence[str]) -> str:
    """Return the delimiter that gives the most rows the same number of cells. Raises InputError if two are equal.

    `csv.Sniffer` cannot report such a tie, and a title or a decimal comma misleads it.
    """
    fits = {}
    for delimiter in _DELIMITERS:
        widths = Counter(len(row.cells) for row in _sample_rows(sample, delimiter) if len(row.cells) > 1)
        if widths:
            fits[delimiter] = max(_Fit(row_count, width) for width, row_count in widths.items())
    if not fits:
        return ","  # The file has one column.
    best, *equals = (delimiter for delimiter, fit in fits.items() if fit == max(fits.values()))
    if equals:
        raise InputError(f"may be separated by {best!r} or by {equals[0]!r}; {_DECLARE_DELIMITER}", None)
    return best


def _find_header(rows: Sequence[_Row]) -> int:
    """Return the number of the row before which all rows are titles. Raises InputError if that is unclear.

    A title has one filled cell, but so has a header that lacks names. The first wider row therefore counts as the header
    only if it has no numbers, and if it follows an empty row or precedes a row with numbers.
    """
    index = next((index for index, row in enumerate(rows) if row.filled_count > 1), 0)
    if index == 0:
        return 1
    header = rows[index]
    follows_empty_row = header.number > rows[index - 1].number + 1
    precedes_numbers = index + 1 < len(rows) and bool(rows[index + 1].numbers)
    if not header.numbers and (follows_empty_row or precedes_numbers):
        return header.number
    raise InputError(
        f"names one column, but row {header.number} has {header.filled_count} values; remove the row if it is a title, "
        f"name every column if it is the header, or {_DECLARE_DELIMITER}",
        rows[0].number,
    )


def _records(header: _Row, names: Sequence[str], rows: Iterable[_Row]) -> Iterator[tuple[int, bytes]]:
    listed_names = ", ".join(filter(None, names))[:200]
    note(
        f"row {header.number} names the fields and is not sent: {listed_names}; if it is data, add a header above it"
    )
    last_row = None
    for row in rows:
        if last_row is None and all(_UNIT.fullmatch(cell) for cell in row.names if cell):
            warn(f"row {row.number} looks like a row of units, but is sent like any other row")
        last_row = row
        if len(names) > 1 and row.cells == header.cells:
            warn(f"row {row.number} is skipped, because it repeats the header")
        else:
            yield row.number, exact_json.dumps(_fields(row, names, header.number))
    if last_row is not None and any(map(_TOTAL.fullmatch, last_row.names)):
        warn(f"row {last_row.number} looks like a row of totals, but was sent like any other row")


def _check_header(header: _Row, later_rows: Sequence[_Row]) -> None:
    """Raise InputError if the header looks like data: it has a number, or a cell with the form of all cells below it."""
    advice = "begin the file with a header that names every column"
    if header.numbers:
        raise InputError(
            f"has the number {header.numbers[0]} instead of a column's name; {advice}", header.number
        )
    for name, *cells in zip_longest(header.names, *(row.names for row in later_rows), fillvalue=""):
        form = _form_of(name)
        if form is not None and {_form_of(cell) for cell in cells if cell} == {form}:
            raise InputError(
                f"has the value {name[:60]!r} instead of a column's name; {advice}", header.number
            )


def _warn_about_recurring_name(header: _Row, later_rows: Sequence[_Row]) -> None:
    """Warn if a column has its own name as a value. That is no error, because a list of fields may include "name"."""
    for row in later_rows:
        if row.cells == header.cells:
            continue
        for name, cell in zip(header.names, row.names, strict=False):
            if name and name == cell:
                warn(
                    f"row {header.number} may be data, because row {row.number} also has {name[:60]!r}, but it names "
                    "the fields and is not sent; if the file has no header, add one"
                )
                return


def _form_of(cell: str) -> str | None:
    """Return what similar values have in common, such as `0-0-0` for dates. Return None for plain text."""
    for kind, pattern in _VALUE_KINDS.items():
        if pattern.fullmatch(cell):
            return kind
    form, number_count = re.subn(r"\d+", "0", cell)
    return form if number_count else None


def _column_names(header: _Row, later_rows: Sequence[_Row]) -> list[str]:
    """Return the header's names, up to the last column that has one. Raises InputError."""
    names = header.names
    while not names[-1]:
        names.pop()
    if not names[0] and _INDEX_NAME not in names and _has_row_labels(later_rows):
        names[0] = _INDEX_NAME
    for name, uses in Counter(filter(None, names)).items():
        if uses > 1:
            raise InputError(f"has {uses} columns named {name!r}; give each its own name", header.number)
    return names


def _has_row_labels(rows: Sequence[_Row]) -> bool:
    """Return whether the first column identifies each row. pandas and R write such a column without a name."""
    labels = {row.names[0] for row in rows} - {""}
    return bool(rows) and len(labels) == len(rows)


def _fields(row: _Row, names: Sequence[str], header_number: int) -> dict[str, str]:
    """Return a row's cells by their names. Raises InputError if a cell is missing or would be dropped."""
    if len(row.cells) < len(names):
        raise InputError(
            f"has {plural(len(row.cells), 'cell')}, but the header in row {header_number} has {len(names)}; add the "
            "missing cells, or remove the row if it is a comment or a footer",
            row.number,
        )
    fields = {}
    for column, (name, cell) in enumerate(zip_longest(names, row.cells), 1):
        if name:
            fields[name] = cell
        elif cell.strip():
            raise InputError(
                f"has a value in column {column}, which has no name in row {header_number}; name the column, quote a "
                f"value that contains the delimiter, or remove row {header_number} if it is a title",
                row.number,
            )
    return fields
