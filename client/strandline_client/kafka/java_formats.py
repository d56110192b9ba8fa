"""Parsers for two text formats of Java clients: properties files and the value of `sasl.jaas.config`.

`kafka.settings` uses them so that the configuration of an existing Java client works unchanged. The second format,
JAAS, holds the credentials, and is itself the value of a property:

    security.protocol=SASL_SSL
    sasl.jaas.config=ScramLoginModule required username="alice" password="secret";

Both may contain passwords, so errors never quote the input.
"""

import re
from typing import Final, NamedTuple

# An entry that continues over several lines. Each line but the last ends with a backslash that is not escaped.
_CONTINUED_ENTRY: Final = re.compile(r"^(?![ \t\f]*[#!])(?:(?:[^\\\n]|\\.)*+\\\n)++.*", re.MULTILINE)
_JAAS_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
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
    import javaproperties

    properties, line = {}, 1
    try:
        for element in javaproperties.parse(_join_continued_lines(text)):
            if isinstance(element, javaproperties.KeyValue):
                (element.key + element.value).encode()  # This fails for half of a surrogate pair.
                properties[element.key] = element.value
            line += 1
    except javaproperties.InvalidUEscapeError, UnicodeEncodeError:
        # Both errors quote a part of the value.
        raise ValueError(rf"line {line} has a malformed \uXXXX escape; write a backslash as \\") from None
    return properties


def _join_continued_lines(text: str) -> str:
    """Put each entry on one line, followed by a blank line for each joined one, so that the line numbers stay.

    `javaproperties` would join them in quadratic time, which is over ten seconds for an inline bundle of certificates.
    """
    return _CONTINUED_ENTRY.sub(
        lambda entry: re.sub(r"\\\n[ \t\f]*", "", entry[0]) + "\n" * entry[0].count("\n"),
        re.sub(r"\r\n?", "\n", text),
    )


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
