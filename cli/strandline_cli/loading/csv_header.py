"""Finds the header among the first rows of a CSV file, and derives the names of the fields from it."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final

from strandline_cli.loading.csv_rows import Row
from strandline_cli.loading.model import InputError, Remarks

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
_COMPARED_ROWS: Final = 29
"""How many of the rows below the header show what the values of a column look like."""


def find_header(rows: Sequence[Row], remarks: Remarks) -> int:
    """Return the number of the row before which all rows are titles. Raises InputError if that is unclear.

    A title has one filled cell, but so has a header that lacks names. The rows around the first wider row decide:

        an empty row precedes the wider row         the wider row is the header
        the single cell is above the last column    the single cell is the header, and the other columns label the rows
        a row with numbers follows the wider row    the wider row is the header
        both of the last two apply                  either row may be the header, which is an error
    """
    index = _first_wide_index(rows)
    if index == 0:
        return 1
    narrow, wide = rows[index - 1], rows[index]
    follows_empty_row = wide.number > narrow.number + 1
    names_last_column = len(narrow.cells) == len(wide.cells) and bool(narrow.names[-1])
    precedes_numbers = index + 1 < len(rows) and bool(_numbers(rows[index + 1]))
    may_be_title = not _numbers(wide) and (follows_empty_row or precedes_numbers)
    if names_last_column and not follows_empty_row:
        if may_be_title:
            raise InputError(
                f"may be a title or the header; add --header-row {wide.number} if it is a title, or else "
                f"--header-row {narrow.number}",
                narrow.number,
            )
        remarks.warn(
            "header",
            f"row {narrow.number} is read as the header, although it has only one name; if it is a title, add "
            f"--header-row {wide.number}",
        )
        return narrow.number
    if may_be_title:
        return wide.number
    raise InputError(
        f"names one column, but row {wide.number} has {_filled_count(wide)} values; add --header-row {wide.number} if "
        "it is a title, name every column if it is the header, or name another --delimiter",
        rows[0].number,
    )


def _first_wide_index(rows: Sequence[Row]) -> int:
    """Return the index of the first row with several filled cells, or 0 if there is none."""
    return next((index for index, row in enumerate(rows) if _filled_count(row) > 1), 0)


def _filled_count(row: Row) -> int:
    return sum(map(bool, row.names))


def _numbers(row: Row) -> list[str]:
    """Return the cells with a number, which suggest data. A year does not count, because it often names a column."""
    return [name for name in row.names if _NUMBER.fullmatch(name) and not _YEAR.fullmatch(name)]


def check_header(header: Row, later_rows: Sequence[Row], remarks: Remarks) -> None:
    """Raise InputError if the header looks like data."""
    later_rows = later_rows[:_COMPARED_ROWS]
    if value := _sign_of_data(header, later_rows):
        raise InputError(
            f"has {value} instead of a column's name; add --columns if the file has no header, or confirm this one "
            f"with --header-row {header.number}",
            header.number,
        )
    _warn_about_recurring_name(header, later_rows, remarks)


def check_no_header(rows: Sequence[Row], columns: Sequence[str], remarks: Remarks) -> None:
    """Check the first rows of a file that should have no header, because --columns names its fields.

    The first row after any titles decides, by the first of these rules that applies:

        it has at least half of the names in --columns      InputError
        it would be rejected as a header                    it is data
        it has text above a column of numbers or dates      InputError
        otherwise, as in a table with only text             a warning
    """
    index = _first_wide_index(rows)
    row, later_rows = rows[index], rows[index + 1 :][:_COMPARED_ROWS]
    advice = f"add --header-row {row.number} to replace its names, or --header-row 0 if it is data"
    if not _has_names(row, columns) and _sign_of_data(row, later_rows):
        return
    if _has_names(row, columns) or _has_text_above_values(row, later_rows):
        raise InputError(f"looks like a header, but --columns would send it; {advice}", row.number)
    remarks.warn("header", f"row {row.number} may be a header, but is sent because of --columns; {advice}")


def _has_names(row: Row, columns: Sequence[str]) -> bool:
    """Return whether a row has at least half of the names, in any spelling, such as "Order ID" for `order_id`."""

    def letters(name: str) -> str:
        return "".join(filter(str.isalnum, name.casefold()))

    pairs = zip(row.names, columns, strict=False)
    return 2 * sum(letters(cell) == letters(name) for cell, name in pairs) >= len(columns)


def _sign_of_data(row: Row, later_rows: Sequence[Row]) -> str | None:
    """Describe a cell that suggests data: a number, or a cell with the form of all cells below it."""
    if numbers := _numbers(row):
        return f"the number {numbers[0]}"
    for name, cells in _columns(row, later_rows):
        form = _form_of(name)
        if form is not None and set(map(_form_of, cells)) == {form}:
            return f"the value {name[:60]!r}"
    return None


def _has_text_above_values(row: Row, later_rows: Sequence[Row]) -> bool:
    """Return whether a row has plain text in a column whose other cells are all numbers, or all have one form."""
    for name, cells in _columns(row, later_rows):
        if not name or not cells or _form_of(name) is not None:
            continue
        forms = set(map(_form_of, cells))
        has_one_form = len(forms) == 1 and None not in forms
        if has_one_form or all(map(_NUMBER.fullmatch, cells)):
            return True
    return False


def _columns(row: Row, later_rows: Sequence[Row]) -> Iterator[tuple[str, list[str]]]:
    """Yield each cell of a row with the filled cells below it."""
    for name, *cells in zip_longest(row.names, *(later.names for later in later_rows), fillvalue=""):
        yield name, [cell for cell in cells if cell]


def _warn_about_recurring_name(header: Row, later_rows: Sequence[Row], remarks: Remarks) -> None:
    """Warn if a column has its own name as a value. That is no error, because a list of fields may include "name"."""
    for row in later_rows:
        if row.cells == header.cells:
            continue
        for name, cell in zip(header.names, row.names, strict=False):
            if name and name == cell:
                remarks.warn(
                    "header",
                    f"row {header.number} may be data, because row {row.number} also has {name[:60]!r}, but it names "
                    "the fields and is not sent; if the file has no header, add --columns",
                )
                return


def _form_of(cell: str) -> str | None:
    """Return what similar values have in common, such as `0-0-0` for dates. Return None for plain text."""
    for kind, pattern in _VALUE_KINDS.items():
        if pattern.fullmatch(cell):
            return kind
    form, number_count = re.subn(r"\d+", "0", cell)
    return form if number_count else None


def column_names(header: Row, later_rows: Sequence[Row]) -> list[str]:
    """Return the header's names, up to the last column that has one. Raises InputError."""
    names = header.names
    while not names[-1]:
        names.pop()
    if not names[0] and _INDEX_NAME not in names and _has_row_labels(later_rows[:_COMPARED_ROWS]):
        names[0] = _INDEX_NAME
    for name, uses in Counter(filter(None, names)).items():
        if uses > 1:
            raise InputError(
                f"has {uses} columns named {name!r}; rename them with --header-row {header.number} --columns NAMES",
                header.number,
            )
    return names


def _has_row_labels(rows: Sequence[Row]) -> bool:
    """Return whether the first column labels each row. pandas and R write such a column without a name."""
    return bool(rows) and all(row.names[0] for row in rows)
