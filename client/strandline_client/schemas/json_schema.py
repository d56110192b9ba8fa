"""Decodes and encodes records whose registered schema is a JSON Schema. It runs in the worker process.

After the schema id, such a record is ordinary JSON. Decoding therefore only checks the syntax and removes whitespace.
Encoding also validates the value against the schema, so that `produce` writes no record that violates it. Confluent's
Java client likewise validates only when it writes.
"""

import functools
import json
from collections.abc import Collection, Iterable, Mapping
from decimal import Decimal, localcontext
from typing import Any, Final
from urllib.parse import urljoin

from strandline_client import exact_json
from strandline_client.schemas import json_patterns
from strandline_client.schemas.model import Schema, SchemaError

_MAX_QUOTIENT_DIGITS: Final = 1000
"""`multipleOf` divides exactly, which fails if the quotient has more digits than this."""
_TEXT_KEYWORDS: Final = ("pattern", "minLength", "maxLength")
"""A value that violates one of these has the right type."""


class JsonSchema:
    """A JSON Schema, which implements `Format`. Its validator is built when the first value is encoded."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """Return the data on one line, with every digit of its numbers."""
        return _compact(data), ""

    def encode(self, text: bytes, message: str) -> bytes:
        """Return the text if the schema accepts it."""
        from jsonschema.exceptions import best_match

        data = _compact(text, unique_names=True)
        error = best_match(self._validate(data))
        if error is not None:
            path = ".".join(map(str, error.absolute_path))
            raise SchemaError(f"{path}: {error.message}" if path else error.message)
        return data

    def mistyped_fields(self, row: Mapping[str, Any], names: Collection[str], message: str) -> set[str]:
        """See `Format.mistyped_fields`."""
        return _mistyped_properties(self._validate(exact_json.dumps(row)), set(names)) & set(names)

    def _validate(self, data: bytes) -> list[Any]:
        """Return the validator's errors for a JSON text. Raises SchemaError if the schema cannot be applied."""
        from referencing.exceptions import Unresolvable

        try:
            with localcontext(prec=_MAX_QUOTIENT_DIGITS):
                return list(self._validator.iter_errors(_parse_with_decimals(data)))
        except Unresolvable as unresolvable:
            raise SchemaError(
                f"$ref {unresolvable.ref} is not among the schema's references, and URLs are not fetched"
            ) from None

    @functools.cached_property
    def _validator(self) -> Any:
        """The validator for the schema and its references. A schema that names no dialect is read as draft 7."""
        from jsonschema import Draft7Validator, validators
        from referencing import Registry, Resource
        from referencing.jsonschema import DRAFT7, specification_with

        def resource(contents: Any) -> Resource[Any]:
            dialect = contents.get("$schema", "") if isinstance(contents, dict) else ""
            return specification_with(dialect, default=DRAFT7).create_resource(contents)

        json_patterns.install()
        root = _parse_with_decimals(self._schema.text)
        base = resource(root).id() or ""
        resources = []
        for name, text in self._schema.references:
            # A `$ref` may use the reference's name as it is, or resolved against the root's `$id`.
            reference = resource(_parse_with_decimals(text))
            resources += [(name, reference), (urljoin(base, name), reference)]
        # A registry without a `retrieve` function never opens a URL or a file.
        registry: Registry[Any] = Registry().with_resources(resources)
        validator_class = validators.validator_for(root, default=Draft7Validator)
        return validator_class(root, registry=registry)


def _mistyped_properties(errors: Iterable[Any], convertible: set[str]) -> set[str]:
    """Return the top-level properties that the errors of a CSV row concern. Only `convertible` ones can change type."""
    names: set[str] = set()
    for error in errors:
        if error.absolute_path:
            if error.validator not in _TEXT_KEYWORDS or error.instance == "":
                names.add(error.absolute_path[0])
        elif error.context:
            # The row fits no branch of an anyOf or oneOf. Use the first branch that other types could satisfy.
            errors_by_branch: dict[int, list[Any]] = {}
            for inner in error.context:
                errors_by_branch.setdefault(inner.relative_schema_path[0], []).append(inner)
            for branch_errors in errors_by_branch.values():
                per_error = [_mistyped_properties([inner], convertible) for inner in branch_errors]
                if all(mistyped & convertible for mistyped in per_error):
                    names.update(*per_error)
                    break
    return names


def _compact(text: bytes, *, unique_names: bool = False) -> bytes:
    """Return JSON without whitespace. With `unique_names`, an object that repeats a name is an error."""
    try:
        return exact_json.try_compact(text) or exact_json.dumps(
            exact_json.loads(text, unique_names=unique_names)
        )
    except ValueError as error:
        raise SchemaError(f"it is not valid JSON ({error})") from None


def _parse_with_decimals(text: str | bytes) -> Any:
    """Parse JSON for the validator, with Decimal instead of float. As floats, 19.99 is not a multiple of 0.01."""

    def number(digits: str) -> Decimal | int:
        value = Decimal(digits)
        # In JSON Schema, 2.0 and 1e3 are integers, but the validator does not take a Decimal for one. The limit on the
        # exponent keeps a number such as 1e999999999 from being expanded.
        return int(value) if value.adjusted() < 100 and value == value.to_integral_value() else value

    return json.loads(text, parse_float=number)
