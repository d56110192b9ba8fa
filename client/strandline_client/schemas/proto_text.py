"""Rewrites `.proto` text so that the compiler protoc accepts it, without changing how its messages are encoded.

Registries accept schemas that protoc rejects, so `proto_compiler` first has this module *reduce* each file:

- Most options, all services and reserved names, and unavailable imports are removed, because no record depends on them.
- Each field, oneof and enum value gets a unique suffix, because protoc rejects names that would collide in generated
  code, such as `order_id` and `orderId`. `proto_compiler` removes the suffixes after compiling.

For example:

    string id = 1 [deprecated = true];    becomes    string idZq0Zq = 1 ;

The text is split into tokens, and the tokens into statements. Reducing a statement gives one replacement for each of
its tokens, and an empty replacement removes the token. Each replacement is written at its token's position, so the line
numbers in protoc's messages still match the user's schema.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

SUFFIX: Final = re.compile(r"Zq\d+Zq")
"""Matches the suffix of a name. It has no underscore, so it stays the same when protoc derives the field's JSON name."""
# A comment, a string, a word, or any other visible character.
_TOKEN: Final = re.compile(
    r"""//[^\n]*|/\*.*?\*/|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|\w+|\S""", re.DOTALL
)
_NEEDED_OPTION: Final = re.compile(
    r"(packed|json_name|message_set_wire_format|features(\.(?!enforce_naming_style)\w+)?)=|allow_alias=true"
)
"""Matches the options that are kept, because the bytes, the JSON or the validity of the schema depend on them."""
# A map is encoded as a list of entry messages. Confluent's registry writes those messages out, with the option
# `map_entry`, which protoc rejects in text. This option has no effect on the encoding, and marks them until they are
# compiled.
_MAP_MARKER: Final = "no_standard_descriptor_accessor"
_OPTIONS_EXTENSION: Final = re.compile(r"extend\.?google\.protobuf\.\w+Options\{")
"""Matches the start of a block that declares custom options."""
# From edition 2024 on, protoc checks the style of names, which the suffixes violate.
_ANY_NAMING_STYLE: Final = "option features.enforce_naming_style = STYLE_LEGACY;"
_NESTING: Final = {"{": 1, "[": 1, "}": -1, "]": -1}
"""How each bracket changes the depth of nesting."""


class Reduced(NamedTuple):
    """The text of a file for protoc, and the names of all files that the original imports."""

    text: str
    imports: list[str]


def reduce(text: str, is_available: Callable[[str], bool], numbers: Iterator[int]) -> Reduced:
    """Return the reduced text of one file, and the names that it imports.

    `is_available` returns whether an imported file can be supplied. `numbers` provides the numbers for the suffixes.
    All files of a schema must share that iterator, so that no suffix repeats.
    """
    text = text.removeprefix("\ufeff")
    matches = [match for match in _TOKEN.finditer(text) if not match[0].startswith(("//", "/*"))]
    edited: list[str] = []
    imports: list[str] = []
    for statement in _statements([match[0] for match in matches]):
        if statement[0] == "import" and "=" not in statement:
            # Adjacent strings form one name.
            name = "".join(token[1:-1] for token in statement if token[0] in "\"'")
            # An import is dropped if it is a repetition, if it only serves options (`import option`), or if its file is
            # missing.
            is_kept = name not in imports and "option" not in statement and is_available(name)
            edited += statement if is_kept else _removed(statement)
            imports.append(name)
        else:
            edited += _reduce_statement(statement, numbers)
    return Reduced(_replace_tokens(text, matches, edited), imports)


def _replace_tokens(text: str, matches: list[re.Match[str]], replacements: list[str]) -> str:
    """Return the text with its tokens replaced and its comments blanked. Every token stays on its line."""
    pieces = []
    position = 0
    for match, replacement in zip(matches, replacements, strict=True):
        gap = text[position : match.start()]
        pieces.append(re.sub(r"[^\n]", " ", gap))
        pieces.append(replacement.ljust(len(match[0])))
        position = match.end()
    return "".join(pieces)


def _statements(tokens: list[str]) -> Iterator[list[str]]:
    """Split tokens into statements, each of which ends with `;`, `{` or `}`.

    So `message A { int32 id = 1; }` gives three statements. An option's value in braces and a block that will be
    removed each stay within one statement, so that they can be removed as a whole.
    """
    statement: list[str] = []
    depth = 0  # The number of open brackets and braces within the current statement.
    for token in tokens:
        statement.append(token)
        opens_block = token == "{" and not depth and statement[0] != "option"  # noqa: S105 - not a password
        if not opens_block or _is_unneeded_block(statement):
            depth = max(depth + _NESTING.get(token, 0), 0)
        if not depth and token in (";", "{", "}"):
            yield statement
            statement = []
    if statement:
        yield statement


def _is_unneeded_block(statement: list[str]) -> bool:
    """Return whether a statement begins a service or a declaration of custom options."""
    is_service = statement[0] == "service" and statement[2:3] == ["{"]
    return is_service or _OPTIONS_EXTENSION.match("".join(statement[:8])) is not None


def _removed(tokens: list[str]) -> list[str]:
    return [""] * len(tokens)


def _next_suffix(numbers: Iterator[int]) -> str:
    return f"Zq{next(numbers)}Zq"


def _reduce_statement(statement: list[str], numbers: Iterator[int]) -> list[str]:
    """Return one replacement for each token of a statement other than an import."""
    keyword = statement[0]
    if keyword == ";":
        # After an option with a value in braces, `;` is a statement of its own, which protoc rejects in a oneof.
        return _removed(statement)
    if _is_unneeded_block(statement):
        return _removed(statement)
    # An enum value may be named like a keyword, as in `reserved = 1;` or `option = 2;`. The checks for `=` keep those.
    if keyword == "reserved" and "=" not in statement:
        return _removed(statement)
    if keyword == "option" and statement[1:2] != ["="]:
        return _reduce_option(statement)
    if _is_edition_after_2023(statement):
        return [*statement[:-1], f"; {_ANY_NAMING_STYLE}"]
    if keyword == "oneof" and statement[2:] == ["{"]:
        return [keyword, statement[1] + _next_suffix(numbers), "{"]
    return _reduce_declaration(statement, numbers)


def _is_edition_after_2023(statement: list[str]) -> bool:
    if statement[:2] != ["edition", "="]:
        return False
    return re.fullmatch(r"""["'](?!2023)\d+["'];""", "".join(statement[2:])) is not None


def _reduce_option(statement: list[str]) -> list[str]:
    """Reduce a statement of the form `option name = value;`."""
    if statement[1:3] == ["map_entry", "="]:
        return ["option", _MAP_MARKER, *statement[2:]]
    if not _NEEDED_OPTION.match("".join(statement[1:])):
        return _removed(statement)
    if statement[-1] == "}":
        return [*statement[:-1], "};"]  # The original `;` is a statement of its own, and is removed.
    return statement


def _reduce_declaration(statement: list[str], numbers: Iterator[int]) -> list[str]:
    """Add a suffix to the name in `... name = number [options];`, and reduce the options. Other statements stay."""
    bracket = statement.index("[") if "[" in statement else len(statement)
    head, tail = statement[:bracket], statement[bracket:]
    if "=" in head[1:-1] and statement[-1] == ";":
        equals = head.index("=", 1)
        # `syntax` and `edition` have a string, and declarations have a number.
        is_string = head[equals + 1].startswith(('"', "'"))
        if not is_string:
            head[equals - 1] += _next_suffix(numbers)
    has_options = tail[-2:-1] == ["]"]
    if not has_options:
        return head + tail
    # The opening bracket is replaced by all options that are kept, and the tokens up to the last one are removed.
    return [*head, _needed_options(tail[1:-2]), *_removed(tail[1:-1]), tail[-1]]


def _needed_options(tokens: list[str]) -> str:
    """Return the options to keep, in brackets, given the tokens between a field's brackets. The result may be empty."""
    options: list[list[str]] = [[]]
    depth = 0
    for word in tokens:
        depth += _NESTING.get(word, 0)
        if word == "," and not depth:
            options.append([])
        else:
            options[-1].append(word)
    needed = [" ".join(option) for option in options if _NEEDED_OPTION.match("".join(option))]
    return f"[{', '.join(needed)}]" if needed else ""
