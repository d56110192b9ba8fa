"""Parses hand-written YAML and JSON: manifests, a broker's configuration and its users file.

A caller passes the file's bytes to `decode`, and the text to `load_documents`. Both raise `TextError`, which names the
line. A syntax error has the parser's own message.

The module adds three things to the YAML parser:

- It names the mistakes that an editor does not show: a tab in the indentation, and a no-break space, which the parser
  would silently add to a key or a value.
- It interprets values as `kubectl` does: a duplicate key is an error, and dates and times of day are strings.
- It limits the depth of nesting and the expansion of aliases, so that a small file cannot exhaust the stack or the memory.

Files may contain passwords, so no message quotes a value. That is why the parser is always libyaml: PyYAML's parser in
Python quotes its input. Each function imports the parser itself, so that a broker that reads no YAML never loads it.
"""

import json
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final, NamedTuple

MAX_DEPTH: Final = 100
"""The deepest nesting of lists and mappings. Parsers recurse for each level."""
MAX_ALIASED_NODES: Final = 1_000_000
"""Maximum nodes that all aliases together may expand to. A few lines of aliases can expand to billions of values."""

_NOT_SPACE: Final = re.compile(r"\S")
# Everything that YAML counts as a line break, so that our line numbers agree with the parser's.
_LINE_BREAK: Final = re.compile("\r\n|[\r\n\x85\u2028\u2029]")
# *Odd spaces* look like a space or like nothing, but YAML treats them as ordinary characters. The no-break space in text
# from a web page is the usual one.
_ODD_SPACE: Final = "[\u00a0\u00ad\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff]"
# An odd space at the start of a text, after a colon or at the end. One between two words may be intended.
_MISPLACED_SPACE: Final = re.compile(rf"(?:\A[ -]*|\A[ -]*+[^\s:]+:|(?=.\Z))({_ODD_SPACE})")


class TextError(ValueError):
    """The text cannot be parsed. The message may quote keys, but never values.

    `reason` is a sentence without its subject, such as "has a recursive alias". `line` counts from 1, and is 0 if the line
    is unknown. The message is then only the reason.
    """

    def __init__(self, reason: str, line: int = 0) -> None:
        self.reason = reason
        self.line = line
        super().__init__(f"line {line} {reason}" if line else reason)


class ManifestLimits(NamedTuple):
    """Limits for a text of Kubernetes objects. An *object* is a document, or an entry of a document's `items`."""

    objects: int
    nodes_per_object: int
    """The most scalars, lists and mappings. Keys count too."""

    def check(self, objects: int, nodes: int, line: int = 0) -> None:
        """Raise TextError if a text has too many objects, or one of them has too many nodes."""
        if objects > self.objects:
            raise TextError(
                f"exceeds the limit of {self.objects:,} manifests in a file; split the file", line
            )
        if nodes > self.nodes_per_object:
            raise TextError(
                f"exceeds the limit of {self.nodes_per_object:,} keys and values in a manifest; check that the file is one",
                line,
            )


def decode(data: bytes) -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without byte-order marks. Raises TextError."""
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        valid_text = error.object[: error.start].decode(encoding)
        name = encoding.upper().removesuffix("-SIG")
        raise TextError(
            f"has a byte that is not {name}; save the file as UTF-8", _line_at(valid_text, len(valid_text))
        ) from None
    # Concatenated files contain the byte-order mark of each part.
    return re.sub("(^|[\r\n])\ufeff", r"\1", text) if "\ufeff" in text else text


def load_documents(text: str, *, quote: bool = True, limits: ManifestLimits | None = None) -> list[Any]:
    """Return every document of a YAML text, or every value of a JSON text. Raises TextError.

    Pass `quote=False` for a file with secrets. Error messages then have neither keys nor the parser's message, because a
    typing mistake can turn a password into a key.

    `limits` reject a large data file before the slow work of building its values.
    """
    if text.lstrip()[:1] in ("{", "["):
        try:
            return _load_json_values(text, quote=quote, limits=limits)
        except json.JSONDecodeError:
            pass  # it may be YAML in flow style
    import yaml

    try:
        events = yaml.parse(text, yaml.CSafeLoader)
        _check_events(_limited_events(events, limits) if limits else events)
        return list(yaml.load_all(text, _loader_class(quote)))
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(text, error, quote=quote) from None
    except yaml.reader.ReaderError as error:
        line = _line_at(text, text.find(chr(error.character)))
        raise TextError("has a control character; delete it", line) from None
    except TextError:
        raise  # a TextError is also a ValueError, which the next clause would replace
    except ValueError, TypeError, AttributeError, KeyError, RecursionError:
        # The parser raises these for values such as `!!int x` or `!!bool y`.
        raise TextError("has a value that does not match its YAML tag, such as `!!int x`") from None


def written_values(text: str) -> dict[str, Any]:
    """Return the first mapping of a YAML text with every scalar as it was written, without conversion to a type.

    YAML silently changes some unquoted values: it reads `1.10` as 1.1, for example. A caller compares this result with that
    of `load_documents` to warn about such changes. The text must be one that `load_documents` accepts. For JSON, the result
    is empty.
    """
    if text.lstrip()[:1] in ("{", "["):
        return {}
    import yaml

    documents = yaml.load_all(text, yaml.CBaseLoader)
    return next((document for document in documents if isinstance(document, dict)), {})


def load_json(text: str, *, quote: bool = True) -> Any:
    """Return the one value of a JSON text, or None if the text is blank. `quote` is as in `load_documents`.

    Raises TextError.
    """
    try:
        (value,) = _load_json_values(text, quote=quote) or [None]
    except json.JSONDecodeError as error:
        raise TextError(f"is not JSON at column {error.colno}", error.lineno) from None
    except TextError as error:
        raise error from None
    except ValueError:
        # The assignment above could not unpack the list. The two errors before this clause are ValueErrors too.
        raise TextError("more than one value") from None
    return value


def _load_json_values(text: str, *, quote: bool, limits: ManifestLimits | None = None) -> list[Any]:
    """Return the values of a text that holds any number of JSON values, separated by whitespace."""

    def object_without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        result = dict(pairs)
        if len(result) < len(pairs):
            [(duplicate, _)] = Counter(name for name, _ in pairs).most_common(1)
            raise TextError(
                f'has the key "{duplicate}" twice in one object' if quote else "has a key twice in one object"
            )
        return result

    decoder = json.JSONDecoder(object_pairs_hook=object_without_duplicates)
    values = []
    end = object_count = 0
    try:
        while start := _NOT_SPACE.search(text, end):
            value, end = decoder.raw_decode(text, start.start())
            values.append(value)
            if limits:
                for obj in _objects_in(value):
                    object_count += 1
                    limits.check(object_count, _count_nodes(obj, limits.nodes_per_object))
    except RecursionError:
        raise TextError(f"is nested more than {MAX_DEPTH} deep") from None
    if _is_too_deep(values):
        raise TextError(f"is nested more than {MAX_DEPTH} deep")
    return values


def _objects_in(document: Any) -> Iterator[Any]:
    """Yield a parsed document without its `items`, and then each of the items."""
    if isinstance(document, dict) and isinstance(document.get("items"), list):
        yield document | {"items": []}
        yield from document["items"]
    else:
        yield document


def _count_nodes(value: Any, limit: int) -> int:
    """Return the number of nodes in a parsed value. The count stops once it exceeds `limit`."""
    count, waiting = 1, [value]
    while waiting and count <= limit:
        node = waiting.pop()
        if isinstance(node, dict):
            count += 2 * len(node)
            waiting.extend(node.values())
        elif isinstance(node, list):
            count += len(node)
            waiting.extend(node)
    return count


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
    """Return the number of the line, counted from 1, that contains the character at `position`."""
    return len(_LINE_BREAK.findall(text[:position])) + 1


def _line_of(marked: Any) -> int:
    """Return the number of the line, counted from 1, on which one of the parser's tokens, events or nodes starts."""
    line: int = marked.start_mark.line
    return line + 1


def _odd_space_error(text: str, line: int) -> TextError | None:
    """Return the error for an unquoted scalar or a line that has an odd space where it cannot be intended."""
    match = None if text.isascii() else _MISPLACED_SPACE.search(text)
    if match is None:
        return None
    name = f"{unicodedata.name(match[1]).lower()} (U+{ord(match[1]):04X})"
    return TextError(f"has a {name} where YAML needs a plain space or nothing; type that part again", line)


def _limited_events(events: Iterable[Any], limits: ManifestLimits) -> Iterator[Any]:
    """Yield the parser's events until they exceed a limit. Raises TextError."""
    import yaml

    depth = object_count = document_nodes = item_nodes = 0
    is_in_items = follows_items_key = False
    for event in events:
        if isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        elif isinstance(event, yaml.NodeEvent):
            if depth <= 1:
                is_in_items = follows_items_key and isinstance(event, yaml.SequenceStartEvent)
                follows_items_key = isinstance(event, yaml.ScalarEvent) and event.value == "items"
            is_in_item = is_in_items and depth >= 2
            if is_in_item:
                item_nodes = 1 if depth == 2 else item_nodes + 1
            else:
                document_nodes = 1 if depth == 0 else document_nodes + 1
            if depth == (2 if is_in_item else 0):
                object_count += 1
            limits.check(object_count, max(document_nodes, item_nodes), _line_of(event))
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
        yield event


class _OpenCollection(NamedTuple):
    """A list or a mapping whose end the parser has not reached."""

    anchor: str | None
    """The name that `&name` gives to the collection, or None if it has none."""
    nodes_before: int
    """The number of nodes in the text before this one."""


def _check_events(events: Iterable[Any]) -> None:
    """Reject odd spaces, nesting that is too deep for the parser, and aliases that are recursive or expand too far.

    In YAML, an *anchor* (`&name`) names a value, and an *alias* (`*name`) repeats it. If each of nine lines repeats the
    line before it ten times, the last one stands for a billion values. This function reads only the parser's events and
    counts the *nodes* (scalars, lists and mappings) that each alias stands for, without building any of them.
    """
    import yaml

    open_collections: list[_OpenCollection] = []
    # The size of each anchored value, with the aliases inside it expanded.
    nodes_by_anchor: dict[str | None, int] = {}
    # The nodes so far with all aliases expanded, and those among them that come from aliases.
    nodes = 0
    aliased_nodes = 0
    for event in events:
        if isinstance(event, yaml.ScalarEvent):
            if not event.style and (error := _odd_space_error(event.value, _line_of(event))):
                raise error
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
def _loader_class(quote: bool) -> Any:
    """Return a safe loader that interprets values as `kubectl` does."""
    import yaml

    class Loader(yaml.CSafeLoader):
        def construct_mapping(self, node: Any, deep: bool = False) -> Any:
            if isinstance(node, yaml.MappingNode):
                _reject_duplicate_keys(node, quote=quote)
            return super().construct_mapping(node, deep=deep)

    def construct_integer(loader: Any, node: Any) -> Any:
        # 12:30 is a time of day, not the base-60 number 750 as in YAML 1.1.
        return node.value if ":" in node.value else loader.construct_yaml_int(node)

    def construct_text(loader: Any, node: Any) -> Any:
        return loader.construct_yaml_str(node)

    def reject_tag(loader: Any, tag: str, node: Any) -> Any:
        # The parser's own error quotes the tag, which may be a password.
        raise TextError('has a value that begins with "!"; put it in quotes', _line_of(node))

    Loader.add_multi_constructor("", reject_tag)
    Loader.add_constructor("tag:yaml.org,2002:int", construct_integer)
    Loader.add_constructor("tag:yaml.org,2002:timestamp", construct_text)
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


def _syntax_error(text: str, error: Any, *, quote: bool) -> TextError:
    """Return the parser's error with its position, unless an invisible character there is the likely cause."""
    lines = _LINE_BREAK.split(text)
    # The parser counts lines from 0, and puts the end of the text on a line of its own.
    number = min(error.problem_mark.line + 1, len(lines))
    # The parser often gives up one line after the mistake.
    for suspect in (number, max(number - 1, 1)):
        line = lines[suspect - 1]
        if re.match(r" *\t", line):
            return TextError("is indented with a tab; YAML allows only spaces", suspect)
        if odd_space := _odd_space_error(line, suspect):
            return odd_space
    reason = f"is not valid YAML at column {error.problem_mark.column + 1}"
    if quote:
        reason += f": {error.problem}"
    if error.context_mark and error.context_mark.line + 1 < number:
        reason += f", in the part that begins on line {error.context_mark.line + 1}"
    return TextError(reason, number)
