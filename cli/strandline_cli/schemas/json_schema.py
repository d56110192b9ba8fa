"""JSON Schema. The data is JSON already, so only encoding checks it against the schema, as in Confluent's Java client."""

from __future__ import annotations

import functools
import json
from decimal import Decimal
from typing import Any
from urllib.parse import urljoin

from strandline_cli.client import exact_json
from strandline_cli.schemas.model import Schema, SchemaError


class JsonSchema:
    """See `Format`."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """Return the data on one line, with every digit of its numbers."""
        return _compact(data), ""

    def encode(self, text: bytes, message: str) -> bytes:
        """Return the text if the schema accepts it."""
        from jsonschema.exceptions import best_match
        from referencing.exceptions import Unresolvable

        data = _compact(text)
        try:
            error = best_match(self._validator.iter_errors(_loads(data)))
        except Unresolvable as unresolvable:
            raise SchemaError(
                f"$ref {unresolvable.ref} is not among the schema's references, and URLs are not fetched"
            ) from None
        if error is not None:
            path = ".".join(map(str, error.absolute_path))
            raise SchemaError(f"{path}: {error.message}" if path else error.message)
        return data

    @functools.cached_property
    def _validator(self) -> Any:
        from jsonschema import Draft7Validator, validators
        from referencing import Registry, Resource
        from referencing.jsonschema import DRAFT7, specification_with

        def resource(contents: Any) -> Resource[Any]:
            dialect = contents.get("$schema", "") if isinstance(contents, dict) else ""
            return specification_with(dialect, default=DRAFT7).create_resource(contents)

        root = _loads(self._schema.text)
        base = resource(root).id() or ""
        # A registry without a `retrieve` function never opens a URL or a file.
        registry: Registry[Any] = Registry().with_resources(
            (uri, resource(_loads(text)))
            for name, text in self._schema.references
            for uri in {name, urljoin(base, name)}
        )
        return validators.validator_for(root, default=Draft7Validator)(root, registry=registry)


def _compact(text: bytes) -> bytes:
    try:
        return exact_json.dumps(exact_json.loads(text))
    except ValueError as error:
        raise SchemaError(f"it is not valid JSON ({error})") from None


def _loads(text: str | bytes) -> Any:
    """Parse JSON without floats, in which 19.99 is not a multiple of 0.01."""

    def number(digits: str) -> Decimal | int:
        value = Decimal(digits)
        return int(value) if value.adjusted() < 100 and value == value.to_integral_value() else value

    return json.loads(text, parse_float=number)
