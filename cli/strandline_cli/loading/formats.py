"""Chooses how `strandline produce` splits its input into records.

Without --format, each line is a record, whatever the input contains. Scripts rely on that, so input that looks like CSV
or like a JSON document causes only a warning.
"""

import functools
import re
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from strandline_cli.loading.csv_table import CsvOptions, read_csv
from strandline_cli.loading.files import split_decompressed
from strandline_cli.loading.json_rows import read_json
from strandline_cli.loading.lines import BINARY, read_lines
from strandline_cli.loading.model import Remarks, Splitter
from strandline_client.text import warn

LINES: Final = "lines"
CSV: Final = "csv"
JSON: Final = "json"

# The first line of a document: a lone bracket, the start of an array of objects, or a value that is not closed.
_JSON_DOCUMENT: Final = re.compile(rb'[\[{]|\[\s*\{.*|(\{\s*"|\[\s*["\[]).*[,\[{]')
# Excel's declaration of a delimiter, or several names with delimiters between them.
_CSV_HEADER: Final = re.compile(rb'sep=.|"?[A-Za-z_][\w ]*"?([,;\t]"?[A-Za-z_][\w ]*"?){1,1000}')


def choose_splitter(
    input_format: str | None,
    encoding: str | None,
    *,
    has_key_separator: bool,
    csv_options: CsvOptions | None = None,
) -> Splitter:
    """Return the splitter for one file, by the values of --format and --encoding."""
    split: Splitter
    if input_format == CSV:
        split = functools.partial(
            read_csv, encoding=encoding, options=csv_options or CsvOptions(), remarks=Remarks()
        )
    elif input_format == JSON:
        split = functools.partial(read_json, encoding=encoding, remarks=Remarks())
    else:
        split = functools.partial(read_lines, encoding=encoding)
    if input_format is not None:
        return functools.partial(split_decompressed, split)
    if has_key_separator or encoding == BINARY:
        return split  # These options show that the user means lines.
    return functools.partial(_split_with_warning, split)


def _split_with_warning(split: Splitter, stream: Any) -> Iterator[tuple[int, bytes]]:
    lines = split(stream)
    for number, first_line in islice(lines, 1):
        if likely := _likely_format(str(getattr(stream, "name", "")), first_line.strip()):
            warn(
                f"the input looks like {likely.upper()}, but each line becomes a record; use --format {likely} for one "
                "JSON record per row, or keep this with --format lines"
            )
        yield number, first_line
    yield from lines


def _likely_format(file_name: str, first_line: bytes) -> str | None:
    if _JSON_DOCUMENT.fullmatch(first_line):
        return JSON
    if file_name.lower().endswith((".csv", ".tsv")) or _CSV_HEADER.fullmatch(first_line):
        return CSV
    return None
