r"""Matches the regular expressions in a JSON Schema with the library `regex`.

Authors write these patterns for JavaScript or Java. The `jsonschema` validator uses Python's `re`, which rejects Unicode
classes such as `\p{Lu}`, named groups and `[\w-.]`. `regex` accepts those, and `_translate` rewrites the few constructs
that it lacks or reads differently.
"""

import functools
import re
from types import SimpleNamespace
from typing import Final

import regex

from strandline_client.schemas.model import SchemaError

_POSIX_NAMES: Final = "Alnum|Alpha|ASCII|Blank|Cntrl|Digit|Graph|Lower|Print|Punct|Space|Upper|XDigit"
_TOKEN: Final = re.compile(
    rf"""
      (?P<before>-?) \\(?P<sign>[pP]) \{{ (?P<posix>{_POSIX_NAMES}) }} (?P<after>-?)
    | \\[pPN] \{{ [^}}]* }}
    | \\[ux] \{{ (?P<code_point>[0-9A-Fa-f]+) }}
    | \\c (?P<control>[A-Za-z])
    | \\k < (?P<group>\w+) >
    | \\Q (?P<literal>.*?) \\E
    | (?P<brace>\{{) (?![\d,]+}})
    | \\. | .
    """,
    re.VERBOSE | re.DOTALL,
)


def install() -> None:
    """Make every validator of this process match with `regex`. Only the worker process may call this.

    `jsonschema` has no setting for the engine. Four of its keywords match patterns, all by calling `re.search`.
    """
    from jsonschema import _keywords, _legacy_keywords, _utils

    for module in (_keywords, _legacy_keywords, _utils):
        vars(module)["re"] = SimpleNamespace(search=lambda pattern, text: _compile(pattern).search(text))


@functools.lru_cache(maxsize=1_000)
def _compile(pattern: str) -> regex.Pattern[str]:
    """Compile a schema's pattern. Raises SchemaError."""
    pieces, in_class = [], False
    for token in _TOKEN.finditer(pattern):
        if token[0] in ("[", "]"):
            in_class = token[0] == "["
        pieces.append(_translate(token, in_class=in_class))
    try:
        return regex.compile("".join(pieces))
    except regex.error as error:
        raise SchemaError(f"the pattern {pattern!r} is not supported ({error})") from None


def _translate(token: re.Match[str], *, in_class: bool) -> str:
    """Return a token as `regex` spells it. `in_class` is whether the token is between square brackets."""
    if token["posix"]:
        members = _ascii_members(token["posix"], is_negated=token["sign"] == "P")
        # A hyphen beside the class must not form a range with one of its members.
        return (
            re.escape(token["before"]) + (members if in_class else f"[{members}]") + re.escape(token["after"])
        )
    if token["code_point"]:
        return rf"\U{token['code_point']:0>8}"
    if token["control"]:
        return rf"\x{ord(token['control']) % 32:02x}"
    if token["group"]:
        return f"(?P={token['group']})"
    if token["literal"] is not None:
        return re.escape(token["literal"])
    if token["brace"]:
        return r"\{"  # `regex` would read the text `{id}` as a request for approximate matching.
    if token[0] == r"\z":
        return r"\Z"
    return token[0].replace("{Is", "{")  # Java writes `\p{IsL}` for `\p{L}`.


def _ascii_members(name: str, *, is_negated: bool) -> str:
    """Return the inside of a character class for a POSIX class, which in Java has only ASCII characters."""
    posix_class = regex.compile(f"[[:{name}:]]")
    codes = [code for code in range(128) if bool(posix_class.match(chr(code))) != is_negated]
    return "".join(rf"\x{code:02x}" for code in codes) + (r"\x80-\U0010ffff" if is_negated else "")
