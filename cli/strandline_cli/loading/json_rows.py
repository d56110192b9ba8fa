"""Reads JSON for `strandline produce --format json`, without holding the file in memory.

Each element of an array is a *row*, and becomes one record. An object outside an array is a row too. A file may have
several arrays and objects with any indentation, so JSON Lines and the output of `jq` also work.

This module reads only the brackets and commas between the rows. Python's parser reads each row, through `exact_json`,
which keeps the digits of every number. Objects that each have their own line usually take a faster path.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, TextIO

from strandline_cli.loading.files import (
    BYTE_ORDER_MARK,
    MAX_ROW_CHARACTERS,
    check_decoded,
    open_text,
)
from strandline_cli.loading.model import InputError, Remarks
from strandline_client import exact_json

_BLOCK_CHARACTERS: Final = 64 << 10
_TOKEN_CHARACTERS: Final = 16
"""If the parser stops this close to the end of the buffer, the cause may be an incomplete token such as `tru` or `1e`."""
_CONTENT: Final = re.compile(f"[^ \t\n{BYTE_ORDER_MARK}]")
# A line break, and a whole line with one object: of JSON Lines, and of an array.
_OBJECT_LINE: Final = re.compile(r"\n *+(\{.*\})(?=\n)")
_ARRAY_LINE: Final = re.compile(r"\n *+(\{.*\}),(?=\n)")
_TRUNCATED: Final = "the input ends too early, so it may be truncated"
_EXTRACT_ARRAY: Final = (
    "to send the elements of an array within an object, extract them with: jq -c '.NAME[]'"
)


def read_json(stream: Any, encoding: str | None, remarks: Remarks) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the compact JSON of each row. Raises InputError with the row's number."""
    with open_text(stream, encoding) as text:
        yield from _Reader(text).rows(remarks)


class _Reader:
    """Parses a text through a buffer, which holds about one block or one row."""

    def __init__(self, text: TextIO) -> None:
        self._text = text
        self._buffer = ""
        self._position = 0
        """The index of the buffer's first character that is not consumed."""
        self._first_line = 1
        """The line of the file on which the buffer begins."""
        self._row_number = 1
        """The row that is being read."""

    def rows(self, remarks: Remarks) -> Iterator[tuple[int, bytes]]:
        while character := self._skip_space():
            if character == "[":
                yield from self._array_rows()
            elif character == "{":
                members = self._read_value()
                if self._row_number == 1 and not self._skip_space():
                    _warn_about_inner_array(members, remarks)
                yield self._finish_row(members)
                yield from self._single_line_rows(_OBJECT_LINE)
            else:
                raise self._syntax_error("expected an array or an object", self._position)

    def _array_rows(self) -> Iterator[tuple[int, bytes]]:
        self._consume("[")
        if self._consume("]"):
            return
        while True:
            value = self._read_value()
            # Only the next character shows that a number is complete.
            if isinstance(value, exact_json.Number) and self._skip_space() not in (",", "]"):
                raise self._syntax_error("expected ',' or ']'", self._position)
            yield self._finish_row(value)
            if self._consume("]"):
                return
            if not self._consume(","):
                raise self._syntax_error("expected ',' or ']'", self._position)
            yield from self._single_line_rows(_ARRAY_LINE)

    def _single_line_rows(self, pattern: re.Pattern[str]) -> Iterator[tuple[int, bytes]]:
        """Consume and yield the buffer's next lines, as long as each is an ordinary object that fits `pattern`.

        This begins only at the end of a line. The first line that is anything else is left to the general parser.
        """
        while line := pattern.match(self._buffer, self._position):
            # orjson rejects the character that marks undecodable bytes.
            row = exact_json.try_compact(line[1].encode("utf-8", "surrogatepass"))
            if row is None:
                return
            self._position = line.end()
            self._row_number += 1
            yield self._row_number - 1, row

    def _finish_row(self, value: Any) -> tuple[int, bytes]:
        number = self._row_number
        self._row_number += 1
        try:
            return number, exact_json.dumps(value)
        except ValueError as error:
            raise InputError(f"cannot be written as UTF-8 JSON ({error}); correct the row", number) from None

    def _read_value(self) -> Any:
        """Consume and return the next value. If the buffer ends within the value, extend it and parse again."""
        self._skip_space()
        while True:
            try:
                value, end = exact_json.load_at(self._buffer, self._position)
            except json.JSONDecodeError as error:
                is_in_string = error.msg.startswith("Unterminated string")
                position = len(self._buffer) if is_in_string else error.pos
                if self._is_near_end(position) and self._extend_buffer():
                    continue
                raise self._syntax_error(error.msg.removesuffix(" at"), position) from None
            except ValueError as error:
                raise InputError(f"is not valid JSON ({error}); correct the row", self._row_number) from None
            if self._is_near_end(end) and self._extend_buffer():
                continue
            check_decoded(self._buffer[self._position : end], self._row_number)
            self._position = end
            return value

    def _is_near_end(self, position: int) -> bool:
        return len(self._buffer) - position < _TOKEN_CHARACTERS

    def _consume(self, character: str) -> bool:
        """Consume this character if it comes next, and return whether it did."""
        if self._skip_space() != character:
            return False
        self._position += 1
        return True

    def _skip_space(self) -> str:
        """Advance to the next character that is not white space, and return it. The end of the text gives ""."""
        while (content := _CONTENT.search(self._buffer, self._position)) is None:
            self._position = len(self._buffer)
            if not self._extend_buffer():
                return ""
        self._position = content.start()
        return content[0]

    def _extend_buffer(self) -> bool:
        """Replace the consumed text with new text. At the end of the text, change nothing and return False."""
        unconsumed = self._buffer[self._position :]
        if len(unconsumed) >= MAX_ROW_CHARACTERS:
            raise InputError(
                f"is longer than {MAX_ROW_CHARACTERS >> 20} MiB; {_EXTRACT_ARRAY}", self._row_number
            )
        # The buffer doubles, so that a long row is parsed only a few times.
        block = self._text.read(max(_BLOCK_CHARACTERS, len(unconsumed)))
        if not block:
            return False
        self._first_line += self._buffer.count("\n", 0, self._position)
        self._buffer, self._position = unconsumed + block, 0
        return True

    def _syntax_error(self, reason: str, position: int) -> InputError:
        line = self._first_line + self._buffer.count("\n", 0, position)
        excerpt = self._buffer[position : position + 20]
        if not excerpt.strip() and self._is_near_end(position):
            reason = _TRUNCATED
        elif excerpt.startswith(("//", "/*", "#")):
            reason = "JSON has no comments"
        elif excerpt.startswith(("]", "}")) and self._buffer[:position].rstrip().endswith(","):
            reason = f"remove the comma before {excerpt[0]!r}"
        else:
            reason = f"{reason}, at {excerpt!r}"
        return InputError(f"is not valid JSON in line {line}: {reason}", self._row_number)


def _warn_about_inner_array(members: dict[str, Any], remarks: Remarks) -> None:
    """Warn if a file's only object wraps the rows, as the response of an API often does."""
    for name, member in members.items():
        if isinstance(member, list) and member and isinstance(member[0], dict):
            remarks.warn(
                "array",
                f"the input is one object, so it becomes one record; {_EXTRACT_ARRAY.replace('NAME', name)}",
            )
            return
