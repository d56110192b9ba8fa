"""Translates the patterns of a JSON Schema, which are written for JavaScript or Java, for Python's `re`.

The validator has no setting for another engine, and RE2 lacks lookarounds. RE2 only supplies the Unicode classes.
"""

from __future__ import annotations

import functools
import re
import sys
from typing import Any, Final

_TOKEN: Final = re.compile(
    r"\\[pPux]\{[^}]*}|\\[pPc][A-Za-z]|\\k<\w+>|\\Q.*?\\E|\\.|\(\?<(?=\w)|.", re.DOTALL
)
_SPELLINGS: Final = {"(?<": "(?P<", r"\z": r"\Z"}
_PROPERTY_PREFIX: Final = re.compile(r"^(Is|(?i:script|sc|general_category|gc)=)")
_POSIX_CLASS: Final = re.compile(
    "Alnum|Alpha|ASCII|Blank|Cntrl|Digit|Graph|Lower|Print|Punct|Space|Upper|XDigit"
)
_CATEGORIES: Final = {
    "Letter": "L",
    "Lowercase_Letter": "Ll",
    "Uppercase_Letter": "Lu",
    "Mark": "M",
    "Number": "N",
    "Decimal_Number": "Nd",
    "Punctuation": "P",
    "Symbol": "S",
    "Separator": "Z",
}
_DATA_KEYWORDS: Final = ("const", "default", "enum", "examples")
# The members of these keywords have names that the author chose.
_NAMING_KEYWORDS: Final = ("$defs", "definitions", "dependencies", "dependentSchemas", "properties")


class _Pattern(str):
    """A translated pattern that appears in the validator's messages as its author wrote it."""

    __slots__ = ("original",)
    original: str

    def __repr__(self) -> str:
        return repr(self.original)


def translate_patterns(schema: Any) -> Any:
    """Return a schema with its patterns translated."""
    if isinstance(schema, list):
        return [translate_patterns(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    translated = dict(schema)
    for keyword, value in schema.items():
        if keyword == "pattern" and isinstance(value, str):
            translated[keyword] = _translate(value)
        elif keyword == "patternProperties" and isinstance(value, dict):
            translated[keyword] = {
                _translate(name): translate_patterns(child) for name, child in value.items()
            }
        elif keyword in _NAMING_KEYWORDS and isinstance(value, dict):
            translated[keyword] = {name: translate_patterns(child) for name, child in value.items()}
        elif keyword not in _DATA_KEYWORDS:
            translated[keyword] = translate_patterns(value)
    return translated


def _translate(original: str) -> str:
    """Translate the constructs that Python lacks. An unknown one stays, and fails when a value needs the pattern."""
    pieces: list[str] = []
    in_class = follows_set = False
    # Python accepts flags only at the very beginning, but `^(?i)` is common in Java.
    for piece in _TOKEN.findall(re.sub(r"\A\^(\(\?[is]+\))", r"\1^", original)):
        is_set = re.match(r"\\[pPdDsSwW]", piece) is not None
        if in_class and is_set and pieces[-1] == "-":
            pieces[-1] = r"\-"  # as in `[+-\d]`
        if re.match(r"\\[pP].", piece) and (
            ranges := _ranges(piece[2:].strip("{}"), is_negated=piece[1] == "P")
        ):
            piece = ranges if in_class else f"[{ranges}]"
        elif re.fullmatch(r"\\[ux]\{[0-9A-Fa-f]+}", piece):
            piece = rf"\U{piece[3:-1]:0>8}"
        elif re.fullmatch(r"\\c.", piece):
            piece = rf"\x{ord(piece[2]) % 32:02x}"
        elif piece.startswith(r"\k<"):
            piece = f"(?P={piece[3:-1]})"
        elif re.match(r"\\Q.", piece):
            piece = re.escape(piece[2:-2])
        elif in_class and follows_set and piece == "-":
            piece = r"\-"  # as in `[\w-.]`, which Python reads as a range
        elif piece in ("[", "]"):
            in_class = piece == "["
        elif not in_class:
            piece = _SPELLINGS.get(piece, piece)
        follows_set = is_set
        pieces.append(piece)
    pattern = _Pattern("".join(pieces))
    pattern.original = original
    return pattern


@functools.lru_cache(maxsize=100)
def _ranges(name: str, *, is_negated: bool) -> str:
    """Return a Unicode class as the ranges of a character class, or an empty string if the name is unknown."""
    import re2

    if _POSIX_CLASS.fullmatch(name):
        members = f"[:{name.lower()}:]"
    else:
        name = _PROPERTY_PREFIX.sub("", name)
        members = rf"\p{{{_CATEGORIES.get(name, name)}}}"
    try:
        runs = re2.findall(f"[{'^' * is_negated}{members}]+".encode(), _all_characters())
    except re2.error:
        return ""
    return "".join(rf"\U{ord(run[0]):08x}-\U{ord(run[-1]):08x}" for run in map(bytes.decode, runs))


@functools.cache
def _all_characters() -> bytes:
    return "".join(map(chr, range(sys.maxunicode + 1))).encode(errors="ignore")
