r"""Translates the regular expressions in a JSON Schema into the syntax of Python's `re`.

Authors write these patterns for JavaScript or Java, but the `jsonschema` validator always uses `re`, which rejects some
of their constructs. `json_schema` therefore passes each schema through `translate_patterns`. For example:

    (?<year>...)    becomes    (?P<year>...)
    [\w-.]          becomes    [\w\-.]
    \p{Lu}          becomes    a class that lists the ranges of all uppercase letters

The library RE2 knows Unicode classes such as the last one, and is used only to list their characters. It cannot replace
`re`, because it lacks lookarounds and the validator has no setting for another engine.
"""

from __future__ import annotations

import functools
import re
import sys
from typing import Any, Final

# One token of a pattern: an escape with its argument, a quotation, the start of a named group, or any other character.
_TOKEN: Final = re.compile(
    r"\\[pPux]\{[^}]*}|\\[pPc][A-Za-z]|\\k<\w+>|\\Q.*?\\E|\\.|\(\?<(?=\w)|.", re.DOTALL
)
_SPELLINGS: Final = {"(?<": "(?P<", r"\z": r"\Z"}
"""Tokens that Python only spells differently: the start of a named group, and the end of the text."""
_PROPERTY_PREFIX: Final = re.compile(r"^(Is|(?i:script|sc|general_category|gc)=)")
"""The prefixes of a Unicode class that RE2 does not accept, as in "IsGreek" or "Script=Greek" for "Greek"."""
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
"""RE2 knows Unicode's general categories only by their short names."""
# The values of these keywords are data, in which "pattern" is not a keyword.
_DATA_KEYWORDS: Final = ("const", "default", "enum", "examples")
# The keys under these keywords are names that the author chose, so a key such as "pattern" or "enum" is no keyword there.
_NAMING_KEYWORDS: Final = ("$defs", "definitions", "dependencies", "dependentSchemas", "properties")


class _Pattern(str):
    """A translated pattern that appears in the validator's messages as its author wrote it."""

    __slots__ = ("original",)
    original: str

    def __repr__(self) -> str:
        return repr(self.original)


def translate_patterns(schema: Any) -> Any:
    """Return a copy of a parsed schema in which each `pattern`, and each key of `patternProperties`, is translated."""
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
    # Python accepts flags only at the very beginning, but `^(?i)` is common in Java.
    flags_first = re.sub(r"\A\^(\(\?[is]+\))", r"\1^", original)
    tokens: list[str] = _TOKEN.findall(flags_first)
    pieces: list[str] = []
    in_class = False
    for index, token in enumerate(tokens):
        if token in ("[", "]"):
            in_class = token == "["  # noqa: S105 - not a password
            pieces.append(token)
        elif in_class and _is_hyphen_beside_set(tokens, index):
            pieces.append(r"\-")
        else:
            pieces.append(_translate_token(token, in_class=in_class))
    pattern = _Pattern("".join(pieces))
    pattern.original = original
    return pattern


def _is_hyphen_beside_set(tokens: list[str], index: int) -> bool:
    r"""Return whether a token in a class is a literal hyphen that Python would read as a range: `[\w-.]` or `[+-\d]`."""
    if tokens[index] != "-":
        return False
    neighbours = tokens[index - 1 : index + 2]
    return any(re.match(r"\\[pPdDsSwW]", neighbour) for neighbour in neighbours)


def _translate_token(token: str, *, in_class: bool) -> str:
    """Return Python's spelling of a token. `in_class` is whether the token is between square brackets."""
    if re.match(r"\\[pP].", token):  # a Unicode class, such as \p{Lu}
        ranges = _unicode_class_ranges(token[2:].strip("{}"), is_negated=token[1] == "P")
        if not ranges:
            return token
        return ranges if in_class else f"[{ranges}]"
    if re.fullmatch(r"\\[ux]\{[0-9A-Fa-f]+}", token):  # a code point, such as \u{1F600}
        return rf"\U{token[3:-1]:0>8}"
    if re.fullmatch(r"\\c.", token):  # a control character, such as \cJ
        return rf"\x{ord(token[2]) % 32:02x}"
    if token.startswith(r"\k<"):  # a reference to a named group
        return f"(?P={token[3:-1]})"
    if re.match(r"\\Q.", token):  # literal text between \Q and \E
        return re.escape(token[2:-2])
    if in_class:
        return token
    return _SPELLINGS.get(token, token)


@functools.lru_cache(maxsize=100)
def _unicode_class_ranges(name: str, *, is_negated: bool) -> str:
    """Return a Unicode class as the ranges of a character class, or an empty string if the name is unknown."""
    import re2

    if _POSIX_CLASS.fullmatch(name):
        members = f"[:{name.lower()}:]"
    else:
        name = _PROPERTY_PREFIX.sub("", name)
        members = rf"\p{{{_CATEGORIES.get(name, name)}}}"
    negation = "^" if is_negated else ""
    try:
        # The searched text has every character in the order of the code points. So each match is a run of consecutive
        # members of the class, and its first and last characters give one range.
        runs = re2.findall(f"[{negation}{members}]+".encode(), _all_characters())
    except re2.error:
        return ""
    ranges = []
    for run in runs:
        characters = run.decode()
        ranges.append(rf"\U{ord(characters[0]):08x}-\U{ord(characters[-1]):08x}")
    return "".join(ranges)


@functools.cache
def _all_characters() -> bytes:
    """Return every Unicode character in ascending order, as UTF-8. Surrogates cannot be encoded, and are left out."""
    return "".join(map(chr, range(sys.maxunicode + 1))).encode(errors="ignore")
