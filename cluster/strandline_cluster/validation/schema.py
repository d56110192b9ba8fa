"""Validates an object against the CustomResourceDefinitions (CRDs) in `crds/`, as the Kubernetes API server would.

The command line and `strandline dev` must check manifests without an API server. Reading the same CRDs keeps them in
agreement with it. This module provides the steps, and `manifests.validate` runs them:

1. `unknown_fields` finds the fields that the schema lacks. The API server silently drops such fields. This module
   deliberately rejects them, as kubectl does.
2. `apply_defaults` fills in the fields that are missing or null and have a default.
3. `schema_problems` checks types, ranges and patterns. A CRD's *structural schema* is a dialect of JSON Schema, so it is
   translated and given to the `jsonschema` library. `duplicate_items` adds a check that JSON Schema lacks.
4. `rule_problems` evaluates the rules in `x-kubernetes-validations`, which are written in the Common Expression Language
   (CEL). As in Kubernetes, a rule that cannot be evaluated rejects the object.

In a rule, `self` is the value of the field. A *transition rule* also mentions `oldSelf`, the field's value in the object
that is being replaced, as in `self >= oldSelf`. Such a rule runs only if there is an old value, unless it sets
`optionalOldSelf`. An item of a list has an old value only in a *`map` list*, whose items are identified by key fields such
as a name, and not by their position.

Source: k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from strandline_cluster.model import API_VERSION, GROUP, KINDS
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.validation.quantity import parse_quantity

Schema = Mapping[str, Any]
_TYPE_NAMES = {
    "string": "a string",
    "integer": "a whole number",
    "number": "a number",
    "boolean": "true or false",
    "object": "a mapping",
    "array": "a list",
}
_INT_OR_STRING = ["integer", "string"]
# Keywords that mean the same in a structural schema and in JSON Schema.
_SHARED_KEYWORDS = (
    "type", "enum", "pattern", "required",
    "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties",
)  # fmt: skip

# What the CEL library raises for a failed evaluation: a missing key, a wrong type, a number that does not parse.
EVALUATION_ERRORS = (RuntimeError, ValueError, TypeError, LookupError, ArithmeticError)
_OLD_SELF = re.compile(r"\boldSelf\b")
# Stands for a value that the old object does not have. None would be a JSON null.
_ABSENT: Any = object()

# The kinds that users write. The other kinds are internal.
USER_KINDS = tuple(kind for kind, info in KINDS.items() if info.declared)


@dataclass(frozen=True, slots=True)
class Problem:
    """A validation error in a manifest.

    A check fills in `message` and `field`. Its callers add the object, the file and the line as far as they know them, and
    the parts that stay empty are left out of the text.
    """

    message: str
    """What is wrong, and what the user should do about it."""
    field: str = ""
    """The path of the field, such as `spec.listeners[0].port`."""
    object_name: str = ""
    file: str = ""
    line: int = 0

    def __str__(self) -> str:
        line = f"line {self.line}" if self.line else ""
        text = ": ".join(
            part for part in (self.file, line, self.object_name, self.field, self.message) if part
        )
        return visible(text)

    def of(self, object_name: str) -> Problem:
        """Return the problem with the object it belongs to."""
        return replace(self, object_name=object_name)

    def at(self, file: str) -> Problem:
        """Return the problem with the file it was found in."""
        return replace(self, file=file)


def visible(text: str) -> str:
    """Escape invisible characters and terminal control characters, except newlines.

    Messages quote the user's files. A character that cannot be seen would make such a message baffling, and a control
    character could alter the terminal.
    """
    return "".join(map(_visible_character, text))


def _visible_character(character: str) -> str:
    if character.isprintable() or character == "\n":
        return character
    return character.encode("unicode_escape").decode()


class ManifestError(ValueError):
    """A manifest was rejected. `problems` lists every reason and is never empty."""

    def __init__(self, problems: Sequence[Problem]) -> None:
        assert problems, "an error without a problem explains nothing"
        self.problems = tuple(problems)
        super().__init__("\n".join(str(problem) for problem in self.problems))


def child_path(parent: str, key: str | int) -> str:
    """Return the path of a child field as Kubernetes writes it: `spec.config[retention.ms]`, `spec.listeners[0]`."""
    if isinstance(key, int):
        return f"{parent}[{key}]"
    if not key.replace("_", "").replace("-", "").isalnum():
        return f"{parent}[{key}]"
    return f"{parent}.{key}" if parent else key


@dataclass(frozen=True, slots=True)
class Definition:
    """A CustomResourceDefinition, with the structural schema and printer columns of its served version."""

    kind: str
    plural: str
    schema: dict[str, Any]
    has_status: bool
    columns: tuple[dict[str, Any], ...]
    """The columns that `kubectl get` prints after the name (`additionalPrinterColumns`)."""


def definitions_directory() -> Path:
    """Return the directory with the CRDs. Raises FileNotFoundError if the installation lacks them."""
    package = Path(__file__).resolve().parent.parent
    # An installed package contains the CRDs. In a source checkout, they are at the top of the repository.
    for candidate in (package / "crds", package.parent.parent / "crds"):
        if (candidate / "topics.yaml").is_file():
            return candidate
    raise FileNotFoundError(
        f"the CustomResourceDefinitions are missing from the installation at {package}; reinstall strandline"
    )


def parse_definition(document: dict[str, Any]) -> Definition:
    """Return the definition of a parsed CRD. Raises KeyError or StopIteration if it is not a Strandline CRD."""
    spec = document["spec"]
    version = next(entry for entry in spec["versions"] if f"{GROUP}/{entry['name']}" == API_VERSION)
    return Definition(
        kind=spec["names"]["kind"],
        plural=spec["names"]["plural"],
        schema=version["schema"]["openAPIV3Schema"],
        has_status="status" in version.get("subresources", {}),
        columns=tuple(version.get("additionalPrinterColumns", ())),
    )


@cache
def definitions() -> dict[str, Definition]:
    """Return the definitions by kind; read once per process."""
    import yaml

    loader = yaml.CSafeLoader
    by_kind: dict[str, Definition] = {}
    for path in sorted(definitions_directory().glob("*.yaml")):
        # A safe loader either way; the C one is ten times as fast.
        definition = parse_definition(yaml.load(path.read_bytes(), Loader=loader))  # noqa: S506
        by_kind[definition.kind] = definition
    return by_kind


def apply_defaults(value: Any, schema: Schema) -> Any:
    """Return `value` with the schema's defaults filled in; the argument is not changed."""
    if isinstance(value, dict) and schema.get("type") == "object":
        return _object_with_defaults(value, schema)
    if isinstance(value, list) and "items" in schema:
        return [apply_defaults(item, schema["items"]) for item in value]
    return value


def _object_with_defaults(value: dict[str, Any], schema: Schema) -> dict[str, Any]:
    properties: Schema = schema.get("properties", {})
    extra = schema.get("additionalProperties")
    result: dict[str, Any] = {}
    for key, item in value.items():
        if key in properties:
            if item is None and "default" in properties[key]:
                continue  # A null counts as unset, so the loop below supplies the default.
            result[key] = apply_defaults(item, properties[key])
        else:
            result[key] = apply_defaults(item, extra) if isinstance(extra, Mapping) else item
    for key, child in properties.items():
        if key not in result and "default" in child:
            result[key] = apply_defaults(child["default"], child)
    return result


def unknown_fields(value: Any, schema: Schema, path: str = "") -> Iterator[Problem]:
    """Yield a problem for every field that the schema does not have."""
    if isinstance(value, dict):
        properties: Schema = schema.get("properties", {})
        extra = schema.get("additionalProperties")
        # Two schemas do not list all valid fields. That of `metadata` only restricts the name, because the API server
        # defines the rest. A schema with neither `properties` nor `additionalProperties` leaves the content open.
        if path == "metadata" or (not properties and extra is None):
            return
        for key, item in value.items():
            field = child_path(path, str(key))
            if key in properties:
                yield from unknown_fields(item, properties[key], field)
            elif isinstance(extra, Mapping):
                yield from unknown_fields(item, extra, field)
            elif extra is None and not schema.get("x-kubernetes-preserve-unknown-fields"):
                yield Problem(f"unknown field{_field_hint(str(key), properties, path)}", field)
    elif isinstance(value, list) and "items" in schema:
        for index, item in enumerate(value):
            yield from unknown_fields(item, schema["items"], child_path(path, index))


_DEFAULT_FACTOR_HINT = "; set replicas on each Topic, or default.replication.factor in spec.brokerConfig"


def _field_hint(key: str, properties: Schema, path: str) -> str:
    """Return advice for the unknown field `key`, to be appended to the message. `properties` are its valid siblings.

    The likeliest cause is tried first: Kafka's term "replication factor" for `replicas`, then a field that is indented one
    level too little, then a misspelling. If none fits, the advice lists the valid fields.
    """
    if "replicas" in properties and re.fullmatch(r"replication[-._]?factor", key.lower()):
        return " (did you mean replicas?)" if "partitions" in properties else _DEFAULT_FACTOR_HINT
    parents = [
        name for name, child in properties.items() if name != "status" and key in child.get("properties", {})
    ]
    # A name with dots, such as `retention.ms`, is a Kafka setting.
    if re.fullmatch(r"[a-z]+(\.[a-z]+)+", key) and "config" in properties:
        parents = ["config"]
    if len(parents) == 1:
        return f"; indent it under {child_path(path, parents[0])}"
    return did_you_mean(key, properties) or f"; known fields: {', '.join(sorted(properties))}"


def to_json_schema(schema: Schema) -> dict[str, Any]:
    """Translate a structural schema to plain JSON Schema; extensions that need code (CEL, list types) are left out."""
    result: dict[str, Any] = {key: schema[key] for key in _SHARED_KEYWORDS if key in schema}
    if "pattern" in schema and "description" in schema:
        result["description"] = schema["description"]  # Included in the error message.
    if schema.get("x-kubernetes-int-or-string"):
        result["type"] = _INT_OR_STRING
    if schema.get("nullable") and "type" in result:
        result["type"] = ["null", result["type"]]
    if "properties" in schema:
        result["properties"] = {key: to_json_schema(child) for key, child in schema["properties"].items()}
    if isinstance(schema.get("additionalProperties"), Mapping):
        result["additionalProperties"] = to_json_schema(schema["additionalProperties"])
    if "items" in schema:
        result["items"] = to_json_schema(schema["items"])
    return result


def duplicate_items(value: Any, schema: Schema, path: str = "") -> Iterator[Problem]:
    """Yield a problem for every item of a `map` list whose keys an earlier item has."""
    if isinstance(value, dict):
        for key, child in schema.get("properties", {}).items():
            if key in value:
                yield from duplicate_items(value[key], child, child_path(path, key))
    elif isinstance(value, list) and schema.get("x-kubernetes-list-type") == "map":
        keys = schema["x-kubernetes-list-map-keys"]
        seen: set[tuple[str, ...]] = set()
        for index, item in enumerate(value):
            identity = tuple(str(item.get(key)) for key in keys) if isinstance(item, dict) else (str(index),)
            if identity in seen:
                yield Problem(f"another item has the same {', '.join(keys)}", child_path(path, index))
            seen.add(identity)


@cache
def _validator(kind: str) -> Any:
    # jsonschema costs 0.1 s to import, and a start without manifests never needs it.
    import jsonschema

    return jsonschema.Draft202012Validator(to_json_schema(definitions()[kind].schema))


def schema_problems(kind: str, value: Any) -> Iterator[Problem]:
    """Yield the schema violations in `value`, one problem per field and keyword."""
    errors = _validator(kind).iter_errors(value)
    for error in sorted(errors, key=lambda error: [str(part) for part in error.absolute_path]):
        path = ""
        for key in error.absolute_path:
            path = child_path(path, key)
        yield _explain(error.validator, error.validator_value, error.instance, path, error.schema)


def _explain(keyword: str, expected: Any, value: Any, path: str, schema: Schema) -> Problem:
    """Return the problem of a value that violates a JSON Schema keyword. `expected` is the keyword's value."""
    shown = _value_for_message(value)
    match keyword:
        case "type":
            return Problem(_explain_type(expected, value), path)
        case "required":
            missing = [name for name in expected if name not in value]
            # jsonschema reports one error per missing field. They yield identical problems, which `validate` merges.
            return Problem(f"missing; add {', '.join(child_path(path, name) for name in missing)}", path)
        case "enum":
            return Problem(
                f"{shown} is not one of {', '.join(map(str, expected))}{did_you_mean(str(value), expected)}",
                path,
            )
        case "minimum":
            return Problem(f"{shown} is too small; use {expected} or more", path)
        case "maximum":
            return Problem(f"{shown} is too large; use {expected} or less", path)
        case "pattern":
            return Problem(
                f"{shown} does not match {expected}. {schema.get('description', '')}".rstrip(), path
            )
        case "minLength" | "minItems" | "minProperties":
            return Problem(f"is too short; at least {expected} needed", path)
        case "maxLength" | "maxItems" | "maxProperties":
            return Problem(f"is too long ({len(value)}); at most {expected} allowed", path)
        case _:
            pass
    raise AssertionError(f"the translation never emits the keyword {keyword}")


def _explain_type(expected: Any, value: Any) -> str:
    # `expected` is one type, or a list such as ["null", "string"] whose last type is the one to recommend.
    wanted = _TYPE_NAMES[expected if isinstance(expected, str) else expected[-1]]
    if expected in ("string", _INT_OR_STRING) and isinstance(value, (bool, int, float)):
        text = str(value).lower() if isinstance(value, bool) else str(value)
        return f'must be a string; put it in quotes: "{text}"'
    if expected in ("integer", "number") and isinstance(value, str) and value.strip().lstrip("-").isdigit():
        return f"must be {wanted}; remove the quotes: {value.strip()}"
    if value is None:
        return f"must be {wanted}, not empty; give a value or remove the field"
    return f"must be {wanted}, not {_value_for_message(value)}"


def _value_for_message(value: Any) -> str:
    """Return a value as a message quotes it, shortened to 80 characters."""
    text = f'"{value}"' if isinstance(value, str) else repr(value)
    return text if len(text) <= 80 else text[:77] + "..."


def rule_problems(value: Any, schema: Schema, old: Any = _ABSENT, path: str = "") -> Iterator[Problem]:
    """Yield a problem for every rule of `schema` that `value` breaks, given the object it replaces (if any).

    `value` must already be valid by the schema and defaulted: rules rely on types.
    """
    rules = schema.get("x-kubernetes-validations")
    if rules:
        has_old = old is not _ABSENT
        context = _context({"self": value, "oldSelf": old} if has_old else {"self": value})
        for rule in rules:
            yield from _broken_rule_problems(rule, context, path, has_old=has_old)
    if isinstance(value, dict):
        old_map = old if isinstance(old, dict) else {}
        properties: Schema = schema.get("properties", {})
        extra = schema.get("additionalProperties")
        for key, item in value.items():
            child = properties.get(key, extra)
            if isinstance(child, Mapping):
                yield from rule_problems(item, child, old_map.get(key, _ABSENT), child_path(path, key))
    elif isinstance(value, list) and "items" in schema:
        old_items = _old_items_by_key(old, schema)
        for index, item in enumerate(value):
            old_item = old_items.get(_list_key(item, schema), _ABSENT)
            yield from rule_problems(item, schema["items"], old_item, child_path(path, index))


def _old_items_by_key(old: Any, schema: Schema) -> dict[tuple[Any, ...], Any]:
    """Index the items of the old list by key, so that each new item can find its `oldSelf`.

    The result is empty unless the list is a `map` list, because the items of other lists have no identity.
    """
    if not isinstance(old, list) or schema.get("x-kubernetes-list-type") != "map":
        return {}
    return {_list_key(item, schema): item for item in old}


def _list_key(item: Any, schema: Schema) -> tuple[Any, ...]:
    """Return the values of the key fields that identify an item of a `map` list."""
    if not isinstance(item, dict):
        return ()
    return tuple(item.get(key) for key in schema.get("x-kubernetes-list-map-keys", ()))


def _broken_rule_problems(
    rule: Mapping[str, Any], context: Any, path: str, *, has_old: bool
) -> Iterator[Problem]:
    """Yield a problem if a CEL rule is broken or cannot be evaluated."""
    expression = rule["rule"]
    if rule.get("optionalOldSelf"):
        expression = with_optional(expression, has_value=has_old)
    elif not has_old and _OLD_SELF.search(expression):
        return  # A transition rule needs an old value.
    field = (path + rule.get("fieldPath", "")).lstrip(".")
    message = rule.get("message", f"breaks the rule {expression}")
    try:
        holds = _compiled(expression).execute(context)
    except EVALUATION_ERRORS as error:
        yield Problem(f"{error} evaluating rule: {message}", field)
        return
    if holds is not True:
        yield Problem(message, field)


@cache
def with_optional(expression: str, *, has_value: bool) -> str:
    """Rewrite a rule that sets `optionalOldSelf`, so that it can be evaluated with plain values.

    Such a rule expects `oldSelf` to be a CEL optional, and calls methods such as `orValue` on it. Each `oldSelf` is
    therefore replaced with an expression that builds the optional. `has_value` says whether there is an old value.
    """
    return _OLD_SELF.sub("optional.of(oldSelf)" if has_value else "optional.none()", expression)


def evaluate(expression: str, bindings: Mapping[str, Any]) -> Any:
    """Return the value of a CEL expression, given its variables in `bindings`.

    Raises ValueError if the syntax is invalid, and one of `EVALUATION_ERRORS` if the evaluation fails.
    """
    return _compiled(expression).execute(_context(bindings))


def _context(bindings: Mapping[str, Any]) -> Any:
    import cel

    context = cel.Context(dict(bindings))
    for name, function in _KUBERNETES_FUNCTIONS.items():
        context.add_function(name, function)
    return context


@cache
def _compiled(expression: str) -> Any:
    # The import takes 0.2 s, and only manifest validation needs it.
    import cel

    # Kubernetes escapes field names that are reserved words of CEL. This library accepts them as they are.
    return cel.compile(expression.replace(".__namespace__", ".namespace"))


def _checked_quantity(text: str) -> str:
    """Implement CEL's `quantity()`. Raises ValueError if the text is not a quantity."""
    parse_quantity(text)
    return text


def _compare_quantities(left: str, right: str) -> int:
    left_value, right_value = parse_quantity(left), parse_quantity(right)
    return (left_value > right_value) - (left_value < right_value)


def _is_quantity(text: str) -> bool:
    try:
        parse_quantity(text)
    except ValueError:
        return False
    return True


# The functions of the Kubernetes CEL libraries that the CRDs use. Quantities remain strings, because CEL has no exact
# fractions.
_KUBERNETES_FUNCTIONS: dict[str, Callable[..., Any]] = {
    "lowerAscii": str.lower,
    "replace": str.replace,
    "substring": lambda text, start, end: text[start:end],
    "trim": str.strip,
    "sum": sum,
    "quantity": _checked_quantity,
    "isQuantity": _is_quantity,
    "compareTo": _compare_quantities,
}
