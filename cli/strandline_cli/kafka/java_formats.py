"""Parsers for two text formats of Java clients: properties files and the value of `sasl.jaas.config`.

`kafka.settings` uses them so that the configuration of an existing Java client works unchanged. The second format,
JAAS, holds the credentials, and is itself the value of a property:

    security.protocol=SASL_SSL
    sasl.jaas.config=ScramLoginModule required username="alice" password="secret";

Both may contain passwords, so errors never quote the input.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_BLANKS: Final = " \t\f"
# A key, which ends at the first unescaped `=`, `:` or blank; an optional separator; and the value.
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_PROPERTY_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_JAAS_ESCAPES: Final = {**_PROPERTY_ESCAPES, "a": "\a", "b": "\b", "v": "\v"}
# The alternatives, line by line: blanks or a comment; quoted text; punctuation or a bare word; a quote that is never
# closed.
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
    properties = {}
    for number, line in _logical_lines(text):
        entry = _ENTRY.fullmatch(line)
        assert entry is not None, "every part of the pattern is optional"
        try:
            properties[_unescape_property(entry[1])] = _unescape_property(entry[2])
        except ValueError:
            raise ValueError(
                rf"line {number} has a malformed \uXXXX escape; write a backslash as \\"
            ) from None
    return properties


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the text of each entry, with the number of its last line. Blank lines and comments are skipped.

    A line that ends with a backslash continues on the next line. Two backslashes are an escaped backslash, so only an
    odd number of them continues the line.
    """
    pending, number = "", 0
    for number, line in enumerate(re.split(r"\r\n|\r|\n", text), 1):
        line = line.lstrip(_BLANKS)
        if not pending and line[:1] in ("", "#", "!"):
            continue  # a blank line or a comment
        trailing_backslashes = len(line) - len(line.rstrip("\\"))
        if trailing_backslashes % 2 == 1:
            pending += line[:-1]
        else:
            yield number, pending + line
            pending = ""
    if pending:
        yield number, pending


def _unescape_property(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        escaped = escape[1]
        if escaped == "u":
            raise ValueError  # The four hexadecimal digits are missing.
        if escaped.startswith("u"):
            return chr(int(escaped[1:], 16))
        return _PROPERTY_ESCAPES.get(escaped, escaped)

    units = re.sub(r"\\(u[0-9a-fA-F]{4}|.)", character, text, flags=re.DOTALL)
    # Escapes are UTF-16 code units, so a pair of them can be one character.
    return units.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace")


class LoginModule(NamedTuple):
    """A JAAS login module: its class name and its options."""

    name: str
    options: dict[str, str]


class _Token(NamedTuple):
    """A word, a quoted text, `=` or `;`."""

    text: str
    is_punctuation: bool
    """True for `=` and `;`, unless they were quoted."""


def parse_jaas(text: str) -> LoginModule:
    """Parse `Module flag name=value ...;`. The final semicolon is optional. Raises ValueError."""
    tokens = _split_jaas(text)
    # To check the grammar with one regular expression, reduce the tokens to a string, their *shape*.
    # The shape has a `w` for each word. For example, `Module required user="a";` has the shape `www=w;`.
    shape = "".join(token.text if token.is_punctuation else "w" for token in tokens)
    match = re.fullmatch(r"(w{0,2})(?:w=w)*;*", shape)
    if match is None:
        raise ValueError(
            'must have one login module, such as: ScramLoginModule required username="a" password="b";'
        )
    words = [token.text for token in tokens if not token.is_punctuation]
    header_length = len(match[1])  # The module's name and its flag are optional.
    module_name = words[0] if header_length else ""
    option_words = words[header_length:]
    return LoginModule(module_name, dict(zip(option_words[::2], option_words[1::2], strict=True)))


def _split_jaas(text: str) -> list[_Token]:
    """Return the tokens, without blanks and comments. Raises ValueError."""
    tokens = []
    for match in _JAAS_TOKEN.finditer(text):
        if match["unclosed"]:
            raise ValueError("has a quote that is not closed")
        if match["quote"]:
            tokens.append(_Token(_unescape_jaas(match["quoted"]), is_punctuation=False))
        elif match["word"]:
            tokens.append(_Token(match["word"], is_punctuation=match["word"] in ("=", ";")))
    return tokens


def _unescape_jaas(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        octal_digits, letter = escape[1], escape[2]
        if octal_digits:
            return chr(int(octal_digits, 8))
        return _JAAS_ESCAPES.get(letter, letter)

    return re.sub(r"\\(?:([0-3][0-7]{0,2}|[4-7][0-7]?)|(.))", character, text, flags=re.DOTALL)
