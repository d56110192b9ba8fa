"""Detects the delimiter of a CSV file from its first lines, the *sample*.

The sample is read with each delimiter, and the reading that leaves the fewest lines outside its table is chosen. A
valid table has no such line with its own delimiter. Another delimiter can therefore at best be equal, which is an
error. The numbers of rows and columns are no evidence, because a wrong delimiter often finds more of both.

`csv.Sniffer` cannot report a tie, and a title or a decimal comma misleads it.
"""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import dropwhile
from typing import Final, NamedTuple

from strandline_cli.loading.csv_rows import MAX_COLUMNS, Dialect, Quoting, Row, RowReader, UnfinishedRowError
from strandline_cli.loading.model import SAMPLE_ROWS, SAMPLE_SIZE, InputError, Remarks

_DELIMITERS: Final = ",;\t|"
_MAX_TITLE_ROWS: Final = 30


class Sample(NamedTuple):
    """The first lines of a file."""

    lines: list[str]
    is_whole_file: bool


class Reading(NamedTuple):
    """What a dialect finds in a sample."""

    dialect: Dialect
    rows: list[Row]
    """The rows that are not empty, up to the first syntax error."""
    unreadable_lines: int
    """The number of lines from that error on."""


class _Defects(NamedTuple):
    """The evidence against a reading, with the strongest first. The better reading compares as less."""

    lines_outside_table: int
    is_table_broken: bool
    """Whether such a line follows the table's first row, so that it cannot be a title."""
    has_other_width: bool
    """Whether --columns has more names than the table has cells, or fewer than it has values."""
    has_stray_quote: bool
    """Whether an unquoted cell has a quote. Spreadsheets tolerate that, but do not write it."""
    has_mixed_spacing: bool
    """Whether a space follows the delimiters of the first row but not all others, as in `weight, kg` above `2,5`."""


def take_sample(lines: Iterator[str], header_row: int) -> Sample:
    """Consume and return the first lines."""
    sample = []
    characters_left, lines_left = SAMPLE_SIZE, header_row + SAMPLE_ROWS
    for line in lines:
        sample.append(line)
        characters_left -= len(line)
        if line.strip(f"{_DELIMITERS} \r\n"):
            lines_left -= 1
        if characters_left <= 0 or lines_left == 0:
            return Sample(sample, is_whole_file=False)
    return Sample(sample, is_whole_file=True)


def read_sample(sample: Sample, dialect: Dialect, first_row: int) -> Reading:
    """Read a sample, and ignore the rows before `first_row`."""
    rows, unread_lines = [], len(sample.lines)
    try:
        for row in RowReader(sample.lines, dialect):
            unread_lines -= len(row.lines)
            if row.number >= first_row and not row.is_empty:
                # A longer row is rejected once the delimiter is known, so its other cells need no examination.
                rows.append(replace(row, cells=row.cells[:MAX_COLUMNS]))
    except InputError as error:
        if isinstance(error, UnfinishedRowError) and not sample.is_whole_file:
            unread_lines = 0
    return Reading(dialect, rows, unread_lines)


def detect_spacing(sample: Sample, dialect: Dialect, first_row: int) -> Dialect:
    """Return the dialect with `is_spaced` if the first row with delimiters has a space after each of them."""
    unquoted = _without_quoted_text(sample.lines)
    for line in re.split(r"\r\n?|\n", unquoted)[first_row - 1 :]:
        if count := line.count(dialect.delimiter):
            return dialect._replace(is_spaced=count == line.count(f"{dialect.delimiter} "))
    return dialect


def detect_dialect(
    sample: Sample, quoting: Quoting, first_row: int, name_count: int, remarks: Remarks
) -> Dialect:
    """Return the dialect of the best reading. Raises InputError if two are equal.

    `name_count` is the number of names in --columns, or 0 without that option.
    """
    dialects = [detect_spacing(sample, Dialect(delimiter, quoting), first_row) for delimiter in _DELIMITERS]
    readings = [read_sample(sample, dialect, first_row) for dialect in dialects]
    candidates = [reading for reading in readings if _has_columns(reading)]
    if not candidates:
        return Dialect(",", quoting)  # The file has one column.
    defects = {reading.dialect: _defects(reading, name_count) for reading in candidates}
    best, *rivals = sorted(candidates, key=lambda reading: defects[reading.dialect])
    for rival in rivals:
        chosen, other = best.dialect.delimiter, rival.dialect.delimiter
        if defects[rival.dialect] == defects[best.dialect]:
            raise InputError(
                f"may be separated by {chosen!r} or by {other!r}; add --delimiter {chosen!r} or --delimiter {other!r}",
                None,
            )
        if not rival.unreadable_lines and all(len(row.cells) > 1 for row in rival.rows):
            remarks.warn(
                "delimiter",
                f"the cells are split at {chosen!r}, but the rows also have {other!r}; --delimiter decides",
            )
    return best.dialect


def _has_columns(reading: Reading) -> bool:
    """Return whether a reading splits rows, other than a few late values of a file with one column."""
    table = list(dropwhile(lambda row: len(row.cells) == 1, reading.rows))
    split_count = sum(len(row.cells) > 1 for row in table)
    if len(reading.rows) - len(table) < _MAX_TITLE_ROWS:
        return split_count > 0
    return split_count > max(1, len(table) / 2)


def _without_unused_columns(rows: list[Row]) -> list[Row]:
    """Drop trailing empty columns, because some programs end only the header or only the data with a delimiter."""
    last_used = max(number for row in rows for number, name in enumerate(row.names, 1) if name)
    return [replace(row, cells=row.cells[: max(last_used, 2)]) for row in rows]


def _defects(reading: Reading, name_count: int) -> _Defects:
    rows = _without_unused_columns(reading.rows)
    lines_by_width: Counter[int] = Counter()
    for row in rows:
        lines_by_width[len(row.cells)] += len(row.lines)
    table_width = next(width for width, _ in lines_by_width.most_common() if width > 1)
    table = dropwhile(lambda row: len(row.cells) != table_width, rows)
    most_cells = max(len(row.cells) for row in reading.rows)
    return _Defects(
        lines_outside_table=lines_by_width.total() - lines_by_width[table_width] + reading.unreadable_lines,
        is_table_broken=reading.unreadable_lines > 0 or any(len(row.cells) != table_width for row in table),
        has_other_width=name_count > 0 and not table_width <= name_count <= most_cells,
        has_stray_quote=reading.dialect.quoting is Quoting.RFC4180 and any(map(_has_stray_quote, rows)),
        has_mixed_spacing=reading.dialect.is_spaced and _has_unspaced_delimiter(reading),
    )


def _has_unspaced_delimiter(reading: Reading) -> bool:
    pattern = re.compile(rf"{re.escape(reading.dialect.delimiter)}\S")
    return any(pattern.search(_without_quoted_text(row.lines)) for row in reading.rows)


def _without_quoted_text(lines: list[str]) -> str:
    return re.sub(r'"[^"]*"', '""', "".join(lines))


def _has_stray_quote(row: Row) -> bool:
    text, position = "".join(row.lines), 0
    for cell in row.cells:
        if '"' in cell:
            position = text.find('"' + cell.replace('"', '""') + '"', position)
            if position < 0:
                return True
    return False
