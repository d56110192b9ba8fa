"""Reads CSV for `strandline produce --format csv`, and turns each row into a JSON object whose values are strings.

Spreadsheets save the same table in many ways. All that this file has in addition to its table is dropped:

    sep=;               Excel's declaration of the delimiter; without it, the first lines reveal the delimiter
    Orders of May;;     a title
    ;;                  an empty row
    id;item;            the header, with an unused column
    7;boots;            becomes {"id":"7","item":"boots"}

A single record cannot be withdrawn from a topic. A file with two equally good readings is therefore rejected, and a
doubtful reading causes a warning. Both name the option that decides, and an option turns off the guesses that it replaces.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, zip_longest
from typing import Any, Final, NamedTuple

from strandline_cli.loading.csv_delimiter import (
    Sample,
    detect_dialect,
    detect_spacing,
    read_sample,
    take_sample,
)
from strandline_cli.loading.csv_header import check_header, check_no_header, column_names, find_header
from strandline_cli.loading.csv_rows import MAX_COLUMNS, NULL_MARKER, Dialect, Quoting, Row, RowReader
from strandline_cli.loading.files import BYTE_ORDER_MARK, MAX_ROW_CHARACTERS, open_text
from strandline_cli.loading.model import InputError, Remarks
from strandline_cluster.reports.wording import plural

_DECLARATION: Final = re.compile(r'\ufeff?"?sep=([^"\r\n])"?[,;\s]*', re.IGNORECASE)
_UNIT: Final = re.compile(r"[$€£¥%]|°[CF]|kg|[kcm]m|ms|EUR|USD|GBP|--+|\([^\d]+\)|\[[^\d]+\]")
_TOTAL: Final = re.compile(r"((grand )?totals?|sum):?", re.IGNORECASE)
_JSON_START: Final = re.compile(r'\s*(\[\s*[\[{"]|\{\s*")')


class CsvOptions(NamedTuple):
    """What the user has stated about a file. None leaves a property to detection."""

    delimiter: str | None = None
    """One character, which may be followed by a space."""
    quoting: Quoting | None = None
    header_row: int | None = None
    """The header's number. 0 confirms that the file has no header, and requires `columns`."""
    columns: tuple[str, ...] | None = None
    """The names of the columns. They replace those in `header_row`, and without that row the file has no header."""


def read_csv(
    stream: Any, encoding: str | None, options: CsvOptions, remarks: Remarks
) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the JSON of each row after the header. Raises InputError with the row's number."""
    with open_text(stream, encoding, keeps_line_endings=True) as text:
        lines: Iterator[str] = iter(partial(text.readline, MAX_ROW_CHARACTERS + 2), "")
        first_line = next(lines, "")
        declaration = _DECLARATION.fullmatch(first_line)
        if declaration is None:
            lines = chain([first_line], lines)
        sample = take_sample(lines, options.header_row or 1)
        dialect = _choose_dialect(sample, declaration[1] if declaration else None, options, remarks)
        rows = _within_limit(RowReader(chain(sample.lines, lines), dialect))
        if options.quoting is None:
            rows = _with_line_feeds(rows)
        sample_rows = read_sample(sample, dialect, options.header_row or 1).rows
        yield from _Table(dialect, options, remarks).records(rows, sample_rows)


def _choose_dialect(
    sample: Sample, declared_delimiter: str | None, options: CsvOptions, remarks: Remarks
) -> Dialect:
    quoting, first_row = options.quoting or Quoting.RFC4180, options.header_row or 1
    if options.delimiter is not None:
        return Dialect(options.delimiter[0], quoting, is_spaced=len(options.delimiter) > 1)
    if declared_delimiter is not None:
        return detect_spacing(sample, Dialect(declared_delimiter, quoting), first_row)
    if _JSON_START.match("".join(sample.lines).removeprefix(BYTE_ORDER_MARK)):
        raise InputError("is JSON, not CSV; use --format json", None)
    return detect_dialect(sample, quoting, first_row, len(options.columns or ()), remarks)


def _within_limit(rows: Iterable[Row]) -> Iterator[Row]:
    for row in rows:
        if len(row.cells) > MAX_COLUMNS:
            raise InputError(
                f"has more than {MAX_COLUMNS:,} cells; check the file's line endings, or name another --delimiter",
                row.number,
            )
        yield row


def _with_line_feeds(rows: Iterable[Row]) -> Iterator[Row]:
    """Replace the file's own line ending within cells, because editors and Git convert it there too."""
    previous_line = "\n"
    for row in rows:
        if len(row.lines) > 1:
            # Only the file's last line can lack an ending.
            ending = _ending_of(row.lines[-1]) or _ending_of(previous_line)
            yield replace(row, cells=[cell.replace(ending, "\n") for cell in row.cells])
        else:
            yield row
        previous_line = row.lines[-1]


def _ending_of(line: str) -> str:
    return line[len(line.rstrip("\r\n")) :]


class _Table:
    """Turns the rows of a file into records."""

    def __init__(self, dialect: Dialect, options: CsvOptions, remarks: Remarks) -> None:
        self._dialect = dialect
        self._options = options
        self._remarks = remarks

    def records(self, rows: Iterator[Row], sample_rows: Sequence[Row]) -> Iterator[tuple[int, bytes]]:
        import orjson

        columns = self._options.columns
        if columns is not None and not self._options.header_row:
            if sample_rows and self._options.header_row is None:
                check_no_header(sample_rows, columns, self._remarks)
            header: Row | None = Row(0, list(columns), [""])  # The option stands in for a header.
        else:
            header = self._skip_to_header(rows, sample_rows)
        if header is None:
            return
        names = columns or self._names_in(header, sample_rows)
        header_number = None if columns else header.number
        width_if_all_named = len(names) if all(names) else None
        for row in self._data_rows(rows, header, has_one_column=len(names) == 1):
            if self._options.quoting is None and (
                doubt := _quoting_doubt(row, header, self._dialect.delimiter)
            ):
                self._remarks.warn("quoting", f"row {row.number} {doubt}, or else --quoting rfc4180")
            if len(row.cells) == width_if_all_named:
                fields = dict(zip(names, row.cells))  # noqa: B905 - the lengths are equal, and the keyword is slow
            else:
                fields = _fields(row, names, header_number)
            yield row.number, orjson.dumps(fields)

    def _names_in(self, header: Row, sample_rows: Sequence[Row]) -> list[str]:
        """Check the file's own header, and report and return its names."""
        later_rows = [row for row in sample_rows if row.number > header.number]
        if self._options.header_row is None:
            check_header(header, later_rows, self._remarks)
        names = column_names(header, later_rows)
        listed_names = ", ".join(filter(None, names))[:200]
        self._remarks.note(
            "names",
            f"row {header.number} names the fields and is not sent: {listed_names}; if it is data, add --columns",
        )
        return names

    def _skip_to_header(self, rows: Iterator[Row], sample_rows: Sequence[Row]) -> Row | None:
        """Consume the rows up to the header, and return the header. An empty file has none."""
        if (stated_number := self._options.header_row) is not None:
            header = next((row for row in rows if row.number == stated_number), None)
            if header is None or header.is_empty:
                raise InputError(
                    "is empty or missing; name another --header-row, counting from 1", stated_number
                )
            return header
        header_number = find_header(sample_rows, self._remarks)
        for row in rows:
            if row.is_empty:
                continue
            if row.number >= header_number:
                return row
            self._remarks.warn(
                f"title {row.number}",
                f"row {row.number} is skipped as a title: {''.join(row.names)[:60]}; --header-row decides",
            )
        return None

    def _data_rows(self, rows: Iterable[Row], header: Row, *, has_one_column: bool) -> Iterator[Row]:
        warn, last_row = self._remarks.warn, None
        for row in rows:
            if row.is_empty:
                if len(row.cells) == len(header.cells):
                    self._remarks.note(
                        "empty", f"rows without any value are skipped, such as row {row.number}"
                    )
                continue
            if row.cells == header.cells and not has_one_column:
                if self._options.header_row is None and self._options.columns is None:
                    warn("repeat", f"rows that repeat the header are skipped, such as row {row.number}")
                    continue
                option = "--header-row" if self._options.header_row else "--columns"
                warn("repeat", f"row {row.number} repeats the header, but is sent because of {option}")
            if last_row is None and all(_UNIT.fullmatch(cell) for cell in row.names if cell):
                warn("units", f"row {row.number} looks like a row of units, but is sent like any other row")
            last_row = row
            yield row
        if last_row is not None and any(map(_TOTAL.fullmatch, last_row.names)):
            warn(
                "totals", f"row {last_row.number} looks like a row of totals, but is sent like any other row"
            )


def _quoting_doubt(row: Row, header: Row, delimiter: str) -> str | None:
    """Return why a row that is valid by RFC 4180 may have been written with another quoting."""
    if NULL_MARKER in row.cells:
        return f"has {NULL_MARKER}, which stays text; if it means null, add --quoting escaped or --quoting backslash"
    if '"' not in row.lines[0] or '"' in header.lines[0]:
        return None
    advice = "if quotes are ordinary characters in this file, add --quoting none"
    if len(row.lines) > 1:
        is_each_line_a_row = all(line.count(delimiter) + 1 == len(header.cells) for line in row.lines)
        return (
            f"joins {len(row.lines)} lines that each look like a row; {advice}"
            if is_each_line_a_row
            else None
        )
    # Many programs quote needlessly between commas, whereas files with tabs often have no quoting at all.
    if delimiter == "\t" and not any('"' in cell or delimiter in cell for cell in row.cells):
        return f"loses the quotes around a cell; {advice}"
    return None


def _fields(row: Row, names: Sequence[str], header_number: int | None) -> dict[str, str]:
    """Return a row's cells by their names. Raises InputError if a cell is missing or would be dropped.

    `header_number` is None if the names come from --columns.
    """
    if len(row.cells) < len(names):
        origin = "--columns" if header_number is None else f"the header in row {header_number}"
        raise InputError(
            f"has {plural(len(row.cells), 'cell')}, but {origin} has {len(names)}; add the "
            "missing cells, or remove the row if it is a comment or a footer",
            row.number,
        )
    fields = {}
    for column, (name, cell) in enumerate(zip_longest(names, row.cells), 1):
        if name:
            fields[name] = cell
        elif cell.strip():
            raise InputError(_explain_unnamed_value(column, header_number), row.number)
    return fields


def _explain_unnamed_value(column: int, header_number: int | None) -> str:
    if header_number is None:
        return (
            f"has a value in column {column}, which has no name in --columns; name every column, or quote a value that "
            "contains the delimiter"
        )
    return (
        f"has a value in column {column}, which has no name in row {header_number}; name the column, quote a "
        f"value that contains the delimiter, or add --header-row if row {header_number} is a title"
    )
