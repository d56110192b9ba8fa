"""Parses the text of an Avro schema into the form that fastavro reads and writes with.

Registries accept schemas that fastavro rejects, for example for a default of the wrong type or for an enum symbol that
is not an identifier. Records with such schemas exist, and must be readable. So `Parser` first *reduces* a schema to the
parts that determine how its values are encoded. It drops the rest, or moves it to attributes that fastavro does not
check.
"""

import json
import math
from typing import Any, Final

import fastavro

from strandline_client.schemas.model import SchemaError

DEFAULT: Final = "uncheckedDefault"
"""The attribute of a parsed field that has its default. A default is checked only when a record needs it."""
ALIASES: Final = "uncheckedAliases"
"""The attribute of a parsed record or field that has its former names."""
COLUMN_TYPE: Final = "columnType"
"""The attribute for a logical type that only Arrow columns interpret. As JSON, its values are bytes."""
_SYMBOLS: Final = "uncheckedSymbols"
"""The attribute that holds an enum's symbols while fastavro parses the schema."""
_PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
_NAMED_KINDS: Final = ("record", "error", "enum", "fixed")
_TIMESTAMPS: Final = [
    f"{zone}timestamp-{unit}" for zone in ("", "local-") for unit in ("millis", "micros", "nanos")
]
_LOGICAL_TYPES: Final = {
    "int": ["date", "time-millis"],
    "long": ["time-micros", *_TIMESTAMPS],
    "string": ["uuid"],
}
"""The logical types that each primitive type may have. `_logical_type` handles those of `bytes` and `fixed`."""


class Parser:
    """Parses one schema. Call `parse` for each schema that it references first, so that their named types are known."""

    def __init__(self) -> None:
        self.named: dict[str, Any] = {}
        """The parsed records, enums and fixed types by their full names."""
        self._declared: set[str] = set()
        """The full names that `_reduce` has seen so far. Unlike `named`, it includes those of the current text."""

    def parse(self, text: str) -> Any:
        """Parse a schema, and return it wrapped in a record whose only field is `value`.

        fastavro attaches the definitions of named types only to a parsed record, and a schema may also be a union or an
        array. The wrapping changes no data, because Avro encodes a record as just its fields.
        """
        # JSON has no NaN, but Java's parser accepts it as a default. `parse_constant` turns it into the string "NaN",
        # which is how the encoder expects that value.
        field = {"name": "value", "type": self._reduce(json.loads(text, parse_constant=str), "")}
        wrapper = fastavro.parse_schema(
            {"type": "record", "name": "strandline_wrapper", "fields": [field]}, self.named
        )
        for definition in self.named.values():
            if _SYMBOLS in definition:
                definition["symbols"] = definition[_SYMBOLS]
        return wrapper

    def _reduce(self, schema: Any, namespace: str) -> Any:
        """Return a schema with full names, and without the attributes that the encoding does not need."""
        if isinstance(schema, list):
            return [self._reduce(branch, namespace) for branch in schema]
        schema = schema if isinstance(schema, dict) else {"type": schema}
        kind = schema["type"]
        if isinstance(kind, dict | list):
            return self._reduce(kind, namespace)
        if kind in _PRIMITIVES:
            logical = _logical_type(schema)
            return {"type": kind, **logical} if logical else kind
        if kind == "array":
            return {"type": kind, "items": self._reduce(schema["items"], namespace)}
        if kind == "map":
            return {"type": kind, "values": self._reduce(schema["values"], namespace)}
        if kind in _NAMED_KINDS and "name" in schema:
            return self._reduce_definition(schema, namespace)
        # Any other type refers to a named type. As in Java, a short name means the type in the enclosing namespace if
        # there is one, and otherwise a type without a namespace.
        for name in (_full_name(kind, namespace), _full_name(kind, "")):
            if name in self._declared:
                return name
        if kind in _NAMED_KINDS:
            raise SchemaError(f"a definition of the type {kind!r} has no name")
        raise SchemaError(f"the type {kind!r} is not defined before its use or in a referenced schema")

    def _reduce_definition(self, schema: dict[str, Any], namespace: str) -> dict[str, Any]:
        """Reduce the definition of a record, enum or fixed type, and remember that its name is declared."""
        own_namespace = schema.get("namespace")
        name = _full_name(schema["name"], namespace if own_namespace is None else own_namespace)
        self._declared.add(name)
        reduced = {"type": schema["type"], "name": name}
        if schema["type"] == "enum":
            # fastavro allows only ASCII identifiers as symbols, so `parse` inserts them afterwards.
            return reduced | {"symbols": [], _SYMBOLS: schema["symbols"]}
        if schema["type"] == "fixed":
            return reduced | {"size": schema["size"], **_logical_type(schema)}
        fields = []
        record_namespace, _, _ = name.rpartition(".")
        for field in schema.get("fields", ()):
            default = {DEFAULT: field["default"]} if "default" in field else {}
            field_type = self._reduce(field["type"], record_namespace)
            fields.append({"name": field["name"], "type": field_type, ALIASES: _aliases(field), **default})
        return reduced | {"fields": fields, ALIASES: _aliases(schema)}


def _aliases(definition: dict[str, Any]) -> list[str]:
    aliases = definition.get("aliases")
    return [alias for alias in aliases if isinstance(alias, str)] if isinstance(aliases, list) else []


def _full_name(name: str, namespace: str) -> str:
    """Return the name with its namespace. Without a namespace, `Order` becomes `.Order`.

    The leading dot keeps fastavro from adding the enclosing namespace. `shown_name` removes it again.
    """
    return name if "." in name else f"{namespace}.{name}"


def shown_name(full_name: str) -> str:
    """Return the name of a parsed type as users write it."""
    return full_name.removeprefix(".")


def _logical_type(schema: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of a logical type. As the specification requires, an unknown or invalid one is ignored."""
    kind, logical = schema["type"], schema.get("logicalType")
    if kind == "float":
        return {"logicalType": "float"}  # selects the reader that prints 19.99 instead of 19.989999771118164
    is_binary_uuid = kind == "fixed" and logical == "uuid" and schema["size"] == 16
    if is_binary_uuid or logical in _LOGICAL_TYPES.get(kind, ()):
        return {"logicalType": logical}
    is_duration = kind == "fixed" and logical == "duration" and schema.get("size") == 12
    is_big_decimal = kind == "bytes" and logical == "big-decimal" and schema.get("size") is None
    if is_duration or is_big_decimal:
        return {COLUMN_TYPE: logical}
    if logical == "decimal" and kind in ("bytes", "fixed"):
        return _decimal_type(schema)
    return {}


def _decimal_type(schema: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes of a decimal, or none if its precision or scale is invalid."""
    precision, scale = schema.get("precision"), schema.get("scale", 0)
    if type(scale) is not int or scale < 0:
        return {}
    if not precision:
        return {"logicalType": "decimal", "scale": scale}  # the scale alone determines the value
    max_digits = math.inf
    if schema["type"] == "fixed":
        value_bits = 8 * schema["size"] - 1  # One bit is the sign.
        max_digits = math.log10(2) * value_bits
    if type(precision) is not int or not scale <= precision <= max_digits:
        return {}
    return {"logicalType": "decimal", "scale": scale, "precision": precision}
