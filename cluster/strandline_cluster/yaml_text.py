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
from typing import Any, Final, NamedTuple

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
_LINE_BREAK: Final = re.compile("\r\n|[\r\n\x85\u2028\u2029]")
# Unicode spaces that YAML treats as ordinary characters, and invisible characters.
_ODD: Final = "\u00a0\u00ad\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff"
# Such a character at the start of a scalar, after `key:`, or at the end.
_ODD_SCALAR: Final = re.compile(rf"[{_ODD}]|[^\s:]+:([{_ODD}])|.*([{_ODD}])\Z", re.DOTALL)
# Such a character in a line's indentation, or after its `key:`.
_ODD_LINE: Final = re.compile(rf" *(?:- *)*([{_ODD}])| *(?:- *)*[^\s:'\"#]+:([{_ODD}])")
_UNPRINTABLE: Final = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
# Patterns of lines that the parser rejects, and the explanation for each.
_LINE_CAUSES: Final = (
    (re.compile(r"\s*(```|~~~)"), "is the fence of a Markdown code block; delete it"),
    (re.compile(r"(<{7}|={7}|>{7}|\|{7})( |$)"), "is a merge conflict marker; resolve the conflict first"),
    (re.compile(r"[^#]*\{\{"), "belongs to a template; render it first, with `helm template` for example"),
    (re.compile(r" *\t"), "is indented with a tab; YAML allows only spaces"),
)
_NO_COLON: Final = 'needs a ":" and a space after its key'
# A line that has a key, or needs none because it is a comment, a list item or empty.
_HAS_COLON: Final = re.compile(r"[^#]*:( |$)| *(#|-|$)")
# Prefixes of the parser's error messages, and the explanation for each.
_PARSER_MESSAGES: Final = (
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
    data, encoding = _detect_encoding(data)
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


def _detect_encoding(data: bytes) -> tuple[bytes, str]:
    """Return the data without its byte-order mark, and the name of its encoding."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return data.removeprefix(mark), encoding
    # YAML and JSON begin with an ASCII character, so the position of a zero byte reveals the UTF-16 byte order.
    if len(data) % 2 == 0 and data[:2].count(0) == 1:
        return data, "utf-16-be" if data[0] == 0 else "utf-16-le"
    return data, "utf-8"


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
        unprintable = _UNPRINTABLE.search(text)
        if unprintable is None:
            raise TextError("is not YAML") from None
        raise TextError("has a control character; delete it", _line_at(text, unprintable.start())) from None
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
    except TextError as error:
        raise error from None
    except ValueError:
        raise TextError("more than one value") from None
    return value


def _load_json(text: str, *, quote: bool) -> list[Any]:
    """Return the values of a text that holds any number of JSON values, separated by whitespace."""

    def object_without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        result = dict(pairs)
        if len(result) < len(pairs):
            names = [name for name, _ in pairs]
            duplicate = next(name for name in names if names.count(name) > 1)
            raise TextError(
                f'has the key "{duplicate}" twice in one object' if quote else "has a key twice in one object"
            )
        return result

    decoder = json.JSONDecoder(object_pairs_hook=object_without_duplicates)
    values = []
    position = len(text) - len(text.lstrip())
    try:
        while position < len(text):
            value, end = decoder.raw_decode(text, position)
            values.append(value)
            position = len(text) - len(text[end:].lstrip())
    except RecursionError:
        raise TextError(f"is nested more than {MAX_DEPTH} deep") from None
    if _is_too_deep(values):
        raise TextError(f"is nested more than {MAX_DEPTH} deep")
    return values


def _is_too_deep(values: list[Any]) -> bool:
    """Whether the values have more than `MAX_DEPTH` levels of nesting."""
    level = values
    for _ in range(MAX_DEPTH + 1):
        children: list[Any] = []
        for value in level:
            if isinstance(value, dict):
                children.extend(value.values())
            elif isinstance(value, list):
                children.extend(value)
        if not children:
            return False
        level = children
    return True


def _line_at(text: str, position: int) -> int:
    return len(_LINE_BREAK.findall(text[:position])) + 1


def _line_of(marked: Any) -> int:
    line: int = marked.start_mark.line
    return line + 1


def _name_of(character: str) -> str:
    import unicodedata

    name = unicodedata.name(character, "control character").lower()
    return f"{name} (U+{ord(character):04X})"


def _describe_odd_space(match: re.Match[str]) -> str:
    character = next((group for group in match.groups() if group), match[0][-1])
    return f"has a {_name_of(character)} where YAML needs a plain space or nothing; it may have been pasted from a web page"


def _reject_odd_spaces(text: str) -> None:
    """Reject a Unicode space at either end of an unquoted scalar or after `key:`, as it would become part of the value."""
    import yaml

    for token in yaml.scan(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        if isinstance(token, yaml.ScalarToken) and token.plain:
            odd_space = _ODD_SCALAR.match(token.value)
            if odd_space:
                raise TextError(_describe_odd_space(odd_space), _line_of(token))


class _OpenCollection(NamedTuple):
    """A list or a mapping whose end the parser has not reached."""

    anchor: str | None
    nodes_before: int
    """The number of nodes in the text before this one."""


def _check_size(text: str) -> None:
    """Reject nesting that is too deep for the parser, and aliases that are recursive or expand too far."""
    import yaml

    open_collections: list[_OpenCollection] = []
    nodes_by_anchor: dict[str | None, int] = {}
    # The nodes so far with all aliases expanded, and those among them that come from aliases.
    nodes = 0
    aliased_nodes = 0
    for event in yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
        if isinstance(event, yaml.ScalarEvent):
            nodes += 1
            if event.anchor:
                nodes_by_anchor[event.anchor] = 1
        elif isinstance(event, yaml.CollectionStartEvent):
            open_collections.append(_OpenCollection(event.anchor, nodes))
            nodes += 1
            nodes_by_anchor.pop(event.anchor, None)
            if len(open_collections) > MAX_DEPTH:
                raise TextError(f"is nested more than {MAX_DEPTH} deep", _line_of(event))
        elif isinstance(event, yaml.CollectionEndEvent):
            closed = open_collections.pop()
            if closed.anchor:
                nodes_by_anchor[closed.anchor] = nodes - closed.nodes_before
        elif isinstance(event, yaml.AliasEvent):
            if any(collection.anchor == event.anchor for collection in open_collections):
                raise TextError("has a recursive alias", _line_of(event))
            expanded_nodes = nodes_by_anchor.get(event.anchor, 0)
            aliased_nodes += expanded_nodes
            nodes += expanded_nodes
            if aliased_nodes > MAX_ALIASED_NODES:
                raise TextError("has aliases that expand to too many values", _line_of(event))


@cache
def _loader(quote: bool) -> Any:
    """Return a safe loader that interprets values as `kubectl` does."""
    import yaml

    base: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

    class Loader(base):  # type: ignore[misc]
        def construct_mapping(self, node: Any, deep: bool = False) -> Any:
            if isinstance(node, yaml.MappingNode):
                _reject_duplicate_keys(node, quote=quote)
            return super().construct_mapping(node, deep=deep)

    def integer(loader: Any, node: Any) -> Any:
        # 12:30 is a time of day, not the base-60 number 750 as in YAML 1.1.
        return node.value if ":" in node.value else loader.construct_yaml_int(node)

    def text(loader: Any, node: Any) -> Any:
        return loader.construct_yaml_str(node)

    Loader.add_constructor("tag:yaml.org,2002:int", integer)
    Loader.add_constructor("tag:yaml.org,2002:timestamp", text)
    return Loader


def _reject_duplicate_keys(mapping_node: Any, *, quote: bool) -> None:
    import yaml

    first_lines: dict[str, int] = {}
    for key, _ in mapping_node.value:
        if not isinstance(key, yaml.ScalarNode) or key.value == "<<":  # `<<` merges another mapping
            continue
        line = _line_of(key)
        if key.value in first_lines:
            name = f'the key "{key.value}"' if quote else "a key"
            raise TextError(f"has {name} a second time; the first is on line {first_lines[key.value]}", line)
        first_lines[key.value] = line


def _explain(text: str, error: Any) -> TextError:
    """Explain a parser error, based on the line at which the parser stopped and the line before it."""
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return TextError("is not YAML")
    lines = _LINE_BREAK.split(text)
    # The parser counts lines from 0, and messages count them from 1.
    line_index = min(mark.line, len(lines) - 1)
    for index in (line_index, line_index - 1):
        cause = _cause_in_line(lines[index]) if index >= 0 else None
        if cause is not None:
            return TextError(cause, index + 1)
    problem = str(error.problem)
    # The parser notices a missing colon only on the next line.
    may_lack_colon = problem.startswith(("mapping values", "could not find expected ':'"))
    if may_lack_colon and line_index > 0 and not _HAS_COLON.match(lines[line_index - 1]):
        return TextError(_NO_COLON, line_index)
    is_unclosed = problem.startswith(("found unexpected end of stream", "did not find expected ',' or"))
    if is_unclosed and error.context_mark:
        line_index = error.context_mark.line  # the line that opens the quote or the bracket
    for prefix, explanation in _PARSER_MESSAGES:
        if problem.startswith(prefix):
            return TextError(explanation, line_index + 1)
    return TextError(f"is not valid YAML at column {mark.column + 1}", line_index + 1)


def _cause_in_line(line: str) -> str | None:
    """Return the explanation of a common mistake that the line itself shows, if any."""
    for pattern, explanation in _LINE_CAUSES:
        if pattern.match(line):
            return explanation
    odd_space = _ODD_LINE.match(line)
    return _describe_odd_space(odd_space) if odd_space else None
