"""Parses hand-written YAML and JSON, and reports errors with their line and cause.

This module reads manifests and a broker's configuration and users files. It accepts byte-order marks, UTF-16 and any line
endings. It detects common mistakes that the YAML parser would misread or report obscurely: tabs, no-break spaces, Markdown
fences, Latin-1 and unrendered templates.

Values are interpreted as in `kubectl`: a duplicate key is an error, and dates and times of day are strings. Nesting depth
and alias expansion are limited. The YAML parser is imported on first use, because a broker may start without it.
"""

from __future__ import annotations

import codecs
import json
import re
from functools import cache
from typing import Any, Final

MAX_DEPTH: Final = 100
MAX_ALIASED_NODES: Final = 1_000_000
"""Maximum nodes that all aliases together may expand to. A few lines of aliases can expand to billions of values."""

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # must precede UTF-16 LE, whose mark is a prefix of it
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_BREAK: Final = re.compile("\r\n|[\r\n\x85\u2028\u2029]")
# Unicode spaces that YAML treats as ordinary characters, and invisible characters.
_ODD: Final = "\u00a0\u00ad\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff"
_ODD_SCALAR: Final = re.compile(rf"[{_ODD}]|[^\s:]+:([{_ODD}])|.*([{_ODD}])\Z", re.DOTALL)
_ODD_LINE: Final = re.compile(rf" *(?:- *)*([{_ODD}])| *(?:- *)*[^\s:'\"#]+:([{_ODD}])")
_UNPRINTABLE: Final = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
# Patterns of lines that the parser rejects, and the explanation for each.
_CAUSES: Final = (
    (re.compile(r"\s*(```|~~~)"), "is the fence of a Markdown code block; delete it"),
    (re.compile(r"(<{7}|={7}|>{7}|\|{7})( |$)"), "is a merge conflict marker; resolve the conflict first"),
    (re.compile(r"[^#]*\{\{"), "belongs to a template; render it first, with `helm template` for example"),
    (re.compile(r" *\t"), "is indented with a tab; YAML allows only spaces"),
)
_NO_COLON: Final = 'needs a ":" and a space after its key'
_HAS_COLON: Final = re.compile(r"[^#]*:( |$)| *(#|-|$)")
# Prefixes of the parser's error messages, and the explanation for each.
_MEANINGS: Final = (
    ("mapping values are not allowed", 'has an extra ": ", or is indented too far; text with ": " needs quotes'),
    ("did not find expected key", "is indented differently from the lines that it belongs to"),
    ("did not find expected '-'", "is indented differently from the lines that it belongs to"),
    ("did not find expected ',' or", "opens a bracket that is not closed, or lacks a comma"),
    ("could not find expected ':'", _NO_COLON),
    ("did not find expected node content", "opens a bracket that is not closed, or has an extra comma"),
    ("found unexpected end of stream", "opens a quote that is not closed"),
    ("found character that cannot start any token", "has a character that YAML reserves; put the text in quotes"),
    ("found undefined alias", "has a value that begins with *; put it in quotes"),
    ("found unhashable key", "has a list or a mapping as a key; text with brackets needs quotes"),
    ("found unknown escape character", 'has a "\\" in double quotes that means nothing; use single quotes'),
)  # fmt: skip


class TextError(ValueError):
    """The text cannot be parsed. The message gives the line, if known, and quotes only keys, never values."""

    def __init__(self, reason: str, line: int = 0) -> None:
        self.reason = reason
        self.line = line
        super().__init__(f"line {line} {reason}" if line else reason)


def decode(data: bytes) -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without byte-order marks. Raises TextError."""
    encoding = "utf-8"
    for mark, name in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            data, encoding = data.removeprefix(mark), name
            break
    else:
        # YAML and JSON begin with an ASCII character, so the position of a zero byte reveals the UTF-16 byte order.
        if len(data) % 2 == 0 and 0 in data[:2] and data[:2] != b"\0\0":
            encoding = "utf-16-be" if data[0] == 0 else "utf-16-le"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding != "utf-8":
            raise TextError(f"cannot be read as {encoding.upper()}; save the file as UTF-8") from None
        line = _line_at(data[: error.start].decode(), error.start)
        raise TextError(
            "has a byte that is not UTF-8, which suggests Latin-1 or Windows-1252; save the file as UTF-8", line
        ) from None  # fmt: skip
    # Concatenated files contain the byte-order mark of each part.
    return re.sub("(^|[\r\n])\ufeff", r"\1", text) if "\ufeff" in text else text


def load_documents(text: str, *, quote: bool = True) -> list[Any]:
    """Return every document of a YAML text, or of JSON. Raises TextError.

    With `quote=False`, error messages do not quote keys either.
    """
    if text.lstrip()[:1] in ("{", "["):
        try:
            return _load_json(text, quote=quote)
        except json.JSONDecodeError:
            pass  # it may be YAML in flow style
    import yaml

    try:
        if re.search(f"[{_ODD}]", text):
            _reject_odd_spaces(text)
        _check_size(text)
        return list(yaml.load_all(text, _loader(quote)))
    except yaml.MarkedYAMLError as error:
        raise _explain(text, error) from None
    except yaml.YAMLError:
        found = _UNPRINTABLE.search(text)
        line = _line_at(text, found.start()) if found else 0
        raise TextError("has a control character; delete it" if found else "is not YAML", line) from None
    except TextError:
        raise
    except (ValueError, TypeError, AttributeError, KeyError, RecursionError):
        # The parser raises these for values such as `!!int x` or `!!bool y`.
        raise TextError("has a value that does not match its YAML tag, such as `!!int x`") from None


def written_values(text: str) -> dict[str, Any]:
    """Return the mapping of a text that `load_documents` accepts, with every scalar as text. It is empty for JSON."""
    if text.lstrip()[:1] in ("{", "["):
        return {}
    import yaml

    documents = yaml.load_all(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
    return next((document for document in documents if isinstance(document, dict)), {})


def load_json(text: str, *, quote: bool = True) -> Any:
    """Return the one value that a JSON text holds. Raises TextError."""
    try:
        (value,) = _load_json(text, quote=quote) or [None]
    except json.JSONDecodeError as error:
        raise TextError(f"is not JSON at column {error.colno}", error.lineno) from None
    except ValueError as error:
        raise error if isinstance(error, TextError) else TextError("more than one value") from None
    return value


def _load_json(text: str, *, quote: bool) -> list[Any]:
    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        result = dict(pairs)
        if len(result) < len(pairs):
            names = [name for name, _ in pairs]
            twice = next(name for name in names if names.count(name) > 1)
            raise TextError(
                f'has the key "{twice}" twice in one object' if quote else "has a key twice in one object"
            )
        return result

    decoder = json.JSONDecoder(object_pairs_hook=unique)
    values = []
    position = len(text) - len(text.lstrip())
    try:
        while position < len(text):
            value, end = decoder.raw_decode(text, position)
            values.append(value)
            position = len(text) - len(text[end:].lstrip())
    except RecursionError:
        raise TextError(f"is nested more than {MAX_DEPTH} deep") from None
    if _too_deep(values):
        raise TextError(f"is nested more than {MAX_DEPTH} deep")
    return values


def _too_deep(values: list[Any]) -> bool:
    level: list[Any] = values
    for _ in range(MAX_DEPTH + 1):
        level = [
            item
            for value in level
            if isinstance(value, dict | list)
            for item in (value.values() if isinstance(value, dict) else value)
        ]
        if not level:
            return False
    return True


def _line_at(text: str, position: int) -> int:
    return len(_BREAK.findall(text[:position])) + 1


def _line_of(marked: Any) -> int:
    line: int = marked.start_mark.line
    return line + 1


def _name_of(character: str) -> str:
    import unicodedata

    name = unicodedata.name(character, "control character").lower()
    return f"{name} (U+{ord(character):04X})"


def _odd(match: re.Match[str]) -> str:
    character = next((group for group in match.groups() if group), match[0][-1])
    return f"has a {_name_of(character)} where YAML needs a plain space or nothing; it may have been pasted from a web page"


def _reject_odd_spaces(text: str) -> None:
    """Reject a Unicode space at either end of an unquoted scalar or after `key:`, as it would become part of the value."""
    import yaml

    for token in yaml.scan(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        if isinstance(token, yaml.ScalarToken) and token.plain:
            found = _ODD_SCALAR.match(token.value)
            if found:
                raise TextError(_odd(found), _line_of(token))


def _check_size(text: str) -> None:
    """Reject nesting that is too deep for the parser, and aliases that are recursive or expand too far."""
    import yaml

    open_: list[tuple[str | None, int]] = []  # the anchor of each open collection, and the nodes before it
    sizes: dict[str | None, int] = {}
    nodes = aliased = 0
    for event in yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        if isinstance(event, yaml.ScalarEvent):
            nodes += 1
            if event.anchor:
                sizes[event.anchor] = 1
        elif isinstance(event, yaml.CollectionStartEvent):
            nodes += 1
            open_.append((event.anchor, nodes))
            sizes.pop(event.anchor, None)
            if len(open_) > MAX_DEPTH:
                raise TextError(f"is nested more than {MAX_DEPTH} deep", _line_of(event))
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, before = open_.pop()
            if anchor:
                sizes[anchor] = nodes - before + 1
        elif isinstance(event, yaml.AliasEvent):
            if any(anchor == event.anchor for anchor, _ in open_):
                raise TextError("has a recursive alias", _line_of(event))
            aliased += sizes.get(event.anchor, 0)
            nodes += sizes.get(event.anchor, 0)
            if aliased > MAX_ALIASED_NODES:
                raise TextError("has aliases that expand to too many values", _line_of(event))


@cache
def _loader(quote: bool) -> Any:
    """Return a safe loader that interprets values as `kubectl` does."""
    import yaml

    base: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

    class Loader(base):  # type: ignore[misc]
        def construct_mapping(self, node: Any, deep: bool = False) -> Any:
            first: dict[str, int] = {}
            for key, _ in node.value if isinstance(node, yaml.MappingNode) else ():
                if not isinstance(key, yaml.ScalarNode) or key.value == "<<":
                    continue
                line = key.start_mark.line + 1
                if key.value in first:
                    name = f'the key "{key.value}"' if quote else "a key"
                    raise TextError(
                        f"has {name} a second time; the first is on line {first[key.value]}", line
                    )
                first[key.value] = line
            return super().construct_mapping(node, deep=deep)

    def integer(loader: Any, node: Any) -> Any:
        # 12:30 is a time of day, not the base-60 number 750 as in YAML 1.1.
        return node.value if ":" in node.value else loader.construct_yaml_int(node)

    def text(loader: Any, node: Any) -> Any:
        return loader.construct_yaml_str(node)

    Loader.add_constructor("tag:yaml.org,2002:int", integer)
    Loader.add_constructor("tag:yaml.org,2002:timestamp", text)
    return Loader


def _explain(text: str, error: Any) -> TextError:
    """Explain a parser error, based on the line at which the parser stopped and the line before it."""
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return TextError("is not YAML")
    lines = _BREAK.split(text)
    at = min(mark.line, len(lines) - 1)
    for number in (at, at - 1):
        line = lines[number] if number >= 0 else ""
        for pattern, meaning in _CAUSES:
            if pattern.match(line):
                return TextError(meaning, number + 1)
        found = _ODD_LINE.match(line)
        if found:
            return TextError(_odd(found), number + 1)
    problem = str(error.problem)
    if (
        problem.startswith(("mapping values", "could not find expected ':'"))
        and at
        and not _HAS_COLON.match(lines[at - 1])
    ):
        return TextError(_NO_COLON, at)
    if (
        problem.startswith(("found unexpected end of stream", "did not find expected ',' or"))
        and error.context_mark
    ):
        at = error.context_mark.line
    meaning = next((explanation for start, explanation in _MEANINGS if problem.startswith(start)), "")
    return TextError(meaning or f"is not valid YAML at column {mark.column + 1}", at + 1)
