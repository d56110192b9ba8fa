"""Parsers for two text formats of Java clients: properties files and the value of `sasl.jaas.config`. Pure.

Both may contain passwords, so errors never quote the input.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_BLANKS: Final = " \t\f"
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_PROPERTY_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_JAAS_ESCAPES: Final = {**_PROPERTY_ESCAPES, "a": "\a", "b": "\b", "v": "\v"}
_JAAS_TOKEN: Final = re.compile(
    r"""
    \s+ | //[^\r\n]* | /\*.*?\*/
    | (?P<quote>["']) (?P<quoted>(?:\\.|(?!(?P=quote))[^\\])*) (?P=quote)
    | (?P<word>[=;] | [^\s=;"']+)
    | (?P<unclosed>["'])
    """,
    re.VERBOSE | re.DOTALL,
)


def parse_properties(text: str) -> dict[str, str]:
    """Return what `java.util.Properties.load` reads. Raises ValueError for a malformed Unicode escape."""
    found = {}
    for number, line in _logical_lines(text):
        entry = _ENTRY.fullmatch(line)
        assert entry is not None, "every part of the pattern is optional"
        try:
            found[_unescape_property(entry[1])] = _unescape_property(entry[2])
        except ValueError:
            raise ValueError(
                rf"line {number} has a malformed \uXXXX escape; write a backslash as \\"
            ) from None
    return found


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each entry with its last line number. An odd number of trailing backslashes continues a line."""
    pending, number = "", 0
    for number, line in enumerate(re.split(r"\r\n|\r|\n", text), 1):
        line = line.lstrip(_BLANKS)
        if not pending and line[:1] in ("", "#", "!"):
            continue
        if (len(line) - len(line.rstrip("\\"))) % 2:
            pending += line[:-1]
        else:
            yield number, pending + line
            pending = ""
    if pending:
        yield number, pending


def _unescape_property(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[1] == "u":
            raise ValueError
        return (
            chr(int(escape[1][1:], 16)) if len(escape[1]) > 1 else _PROPERTY_ESCAPES.get(escape[1], escape[1])
        )

    units = re.sub(r"\\(u[0-9a-fA-F]{4}|.)", character, text, flags=re.DOTALL)
    # Escapes are UTF-16 code units, so a pair of them can be one character.
    return units.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


class LoginModule(NamedTuple):
    """A JAAS login module: its class name and its options."""

    name: str
    options: dict[str, str]


def parse_jaas(text: str) -> LoginModule:
    """Parse `Module flag name=value ...;`. The final semicolon is optional. Raises ValueError."""
    # Punctuation is kept apart from quoted text, which may consist of the same character.
    tokens: list[tuple[bool, str]] = []
    for token in _JAAS_TOKEN.finditer(text):
        if token["unclosed"]:
            raise ValueError("has a quote that is not closed")
        if token["quote"]:
            tokens.append((False, _unescape_jaas(token["quoted"])))
        elif token["word"]:
            tokens.append((token["word"] in ("=", ";"), token["word"]))
    shape = "".join(value if is_punctuation else "w" for is_punctuation, value in tokens)
    parts = re.fullmatch(r"(w{0,2})(?:w=w)*;*", shape)
    if parts is None:
        raise ValueError(
            'must have one login module, such as: ScramLoginModule required username="a" password="b";'
        )
    values = [value for is_punctuation, value in tokens if not is_punctuation]
    options = values[len(parts[1]) :]
    return LoginModule(values[0] if parts[1] else "", dict(zip(options[::2], options[1::2], strict=True)))


def _unescape_jaas(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 8)) if escape[1] else _JAAS_ESCAPES.get(escape[2], escape[2])

    return re.sub(r"\\(?:([0-3][0-7]{0,2}|[4-7][0-7]?)|(.))", character, text, flags=re.DOTALL)
