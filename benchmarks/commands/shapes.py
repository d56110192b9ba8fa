"""The data of the benchmark. A *shape* is a format of the records, and is derived from `export_loads.order`."""

import json
import random
from collections.abc import Callable
from itertools import cycle, islice
from pathlib import Path
from typing import Any, Final

from tests.harness.schemas.schema_registry import FakeRegistry

from benchmarks import export_schemas
from benchmarks.export_loads import Encode, order

_DISTINCT_ROWS: Final = 20_000
_LARGE_NOTE_BYTES: Final = 10_000


def _object(**properties: Any) -> dict[str, Any]:
    members = {name: {"type": kind} if isinstance(kind, str) else kind for name, kind in properties.items()}
    return {"type": "object", "properties": members, "required": list(members)}


_JSON_SCHEMA: Final = _object(
    id="integer",
    status="string",
    total="number",
    customer=_object(name="string", country="string"),
    items={"type": "array", "items": _object(sku="string", quantity="integer")},
    note="string",
)


def _compact(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _flat(nested: dict[str, Any]) -> dict[str, Any]:
    """Return an order without nested values, which has about 160 bytes as JSON."""
    scalars = {name: nested[name] for name in ("id", "status", "total", "note")}
    return scalars | nested["customer"] | nested["items"][0]


def _json_schema_encoder(registry: FakeRegistry) -> Encode:
    header = b"\0" + registry.register("jsonschema-value", _JSON_SCHEMA, "JSON").to_bytes(4)
    return lambda nested: header + _compact(nested)


_TEXT_SHAPES: Final[dict[str, Encode]] = {
    "flat": lambda nested: _compact(_flat(nested)),
    "nested": _compact,
    "spaced": lambda nested: json.dumps(_flat(nested)).encode(),
    "large": lambda nested: _compact(
        nested | {"note": random.Random(nested["id"]).randbytes(_LARGE_NOTE_BYTES // 2).hex()}
    ),
    "csv": lambda nested: ",".join(map(str, _flat(nested).values())).encode(),
    "envelope": lambda nested: _compact({"key": f"order-{nested['id']}", "value": _flat(nested)}),
}
SCHEMA_SHAPES: Final[dict[str, Callable[[FakeRegistry], Encode]]] = {
    "avro": lambda registry: export_schemas.avro_encoder(registry.url),
    "protobuf": lambda registry: export_schemas.protobuf_encoder(registry.url),
    "jsonschema": _json_schema_encoder,
}


def encoder_of(shape: str, registry: FakeRegistry) -> Encode:
    """Return the function that writes an order in a shape. A schema is registered under the subject SHAPE-value."""
    if shape not in SCHEMA_SHAPES:
        return _TEXT_SHAPES[shape]
    encode = SCHEMA_SHAPES[shape](registry)
    encode(order(0, random.Random(0)))  # Confluent's serializer registers its schema on first use.
    return encode


def write_file(path: Path, shape: str, count: int) -> None:
    """Write the input of `produce`. For a shape with a schema, that is the nested JSON."""
    rng, encode = random.Random(0), _TEXT_SHAPES.get(shape, _compact)
    lines = [encode(order(number, rng)) + b"\n" for number in range(1, min(count, _DISTINCT_ROWS) + 1)]
    with path.open("wb") as file:
        if shape == "csv":
            file.write(",".join(_flat(order(0, rng))).encode() + b"\n")
        file.writelines(islice(cycle(lines), count))
