"""Generates schemas with values, for comparing the commands with Confluent's serializers.

Each value has two forms: the one that Confluent's serializer takes, and the JSON that the reference prescribes for it.
Neither comes from Strandline's code.
"""

import base64
import itertools
import math
import struct
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
PROTO_INTEGERS = [f"{kind}{bits}" for kind in ("int", "uint", "sint", "fixed", "sfixed") for bits in (32, 64)]
WELL_KNOWN = ("Timestamp", "Duration", "Int64Value", "BytesValue", "FloatValue", "Struct")


class Value(NamedTuple):
    native: Any
    shown: Any


class AvroType(NamedTuple):
    schema: Any
    json_kind: str
    """The branches of a union differ in this, because JSON could not otherwise tell which one a value has."""
    draw: Callable[[], Value]


class Generator:
    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self._numbers = itertools.count()
        self._named: list[AvroType] = []

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def _few(self, least: int = 0) -> range:
        return range(self.rng.randint(least, 4))

    def _between(self, low: int, high: int) -> int:
        return self.rng.choice(
            [low, high, 0, self.rng.randint(low, high), self.rng.randint(low, high) // 1000]
        )

    def _integer(self, bits: int, *, signed: bool = True) -> int:
        return (
            self._between(-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)
            if signed
            else self._between(0, 2**bits - 1)
        )

    def _text(self) -> str:
        return "".join(self.rng.choices('aZ7 "\\\n\0é\u2028😀', k=self.rng.randrange(6)))

    def _float(self, code: str) -> float:
        (number,) = struct.unpack(code, self.rng.randbytes(struct.calcsize(code)))
        return self.rng.choice([number, number, 0.1, 3.0]) if math.isfinite(number) else 0.0

    def _bytes(self, size: int | None = None) -> Value:
        data = self.rng.randbytes(size or self.rng.randint(1, 8))
        return Value(data, base64.b64encode(data).decode())

    def avro(self, depth: int = 3) -> AvroType:
        if self._named and self.rng.random() < 0.1:
            return self.rng.choice(self._named)
        nested = [self._avro_record, self._avro_record, self._avro_collection, self._avro_union]
        if self.rng.random() < depth / 4:
            return self.rng.choice(nested)(depth - 1)
        return self.rng.choice([self._avro_plain, self._avro_plain, self._avro_decimal, self._avro_time])()

    def _avro_plain(self) -> AvroType:
        def same(schema, json_kind, draw):
            return AvroType(schema, json_kind, lambda: Value(*[draw()] * 2))

        def uuid():
            drawn = UUID(bytes=self.rng.randbytes(16))
            return Value(drawn, str(drawn))

        enum = {"type": "enum", "name": self._name("E"), "symbols": ["A", "b"]}
        return self.rng.choice(
            [
                same("boolean", "boolean", lambda: self.rng.random() < 0.5),
                same({"type": "int", "connect.type": "int16"}, "number", lambda: self._integer(32)),
                same({"type": "long", "logicalType": "unknown"}, "number", lambda: self._integer(64)),
                same("float", "number", lambda: self._integer(20) / 100),
                same("double", "number", lambda: self._float("d")),
                same("string", "string", self._text),
                same(enum, "string", lambda: self.rng.choice("Ab")),
                AvroType({"type": "string", "logicalType": "uuid"}, "string", uuid),
                AvroType({"type": "bytes", "connect.version": 1}, "string", self._bytes),
                AvroType(
                    {"type": "fixed", "name": self._name("F"), "size": 3}, "string", lambda: self._bytes(3)
                ),
            ]
        )

    def _avro_decimal(self) -> AvroType:
        precision = self.rng.randint(1, 38)
        scale, limit = self.rng.randint(0, precision), 10**precision - 1
        base = self.rng.choice([{"type": "bytes"}, {"type": "fixed", "name": self._name("D"), "size": 16}])
        schema = base | {"logicalType": "decimal", "precision": precision, "scale": scale}
        return AvroType(
            schema, "any", lambda: Value(*[Decimal(f"{self._between(-limit, limit)}e-{scale}")] * 2)
        )

    def _avro_time(self) -> AvroType:
        kind = self.rng.choice(["date", "time", "timestamp", "local-timestamp"])
        unit, step = self.rng.choice([("millis", 1000), ("micros", 1)])
        logical = kind if kind == "date" else f"{kind}-{unit}"

        def draw():
            moment = EPOCH + timedelta(microseconds=self._between(-6 * 10**16, 25 * 10**16) // step * step)
            forms = {
                "date": moment.date(),
                "time": moment.time(),
                "local-timestamp": moment.replace(tzinfo=None),
            }
            native = forms.get(kind, moment)
            return Value(native, native.isoformat().replace("+00:00", "Z"))

        return AvroType(
            {"type": "int" if logical in ("date", "time-millis") else "long", "logicalType": logical},
            "any",
            draw,
        )

    def _avro_record(self, depth: int) -> AvroType:
        name = self._name(self.rng.choice(["shop.R", "db.rooms.R"]))
        types = {self._name("f"): self.avro(depth) for _ in self._few(1)}

        def draw():
            return _object({field: kind.draw() for field, kind in types.items()})

        self._named.append(AvroType(name, "object", draw))
        fields = [{"name": field, "type": kind.schema} for field, kind in types.items()]
        return AvroType({"type": "record", "name": name, "fields": fields}, "object", draw)

    def _avro_collection(self, depth: int) -> AvroType:
        item = self.avro(depth)

        def array():
            items = [item.draw() for _ in self._few()]
            return Value([value.native for value in items], [value.shown for value in items])

        if self.rng.random() < 0.5:
            return AvroType({"type": "array", "items": item.schema}, "array", array)
        return AvroType(
            {"type": "map", "values": item.schema},
            "object",
            lambda: _object({self._text(): item.draw() for _ in self._few()}),
        )

    def _avro_union(self, depth: int) -> AvroType:
        if self.rng.random() < 0.3:
            records = [self._avro_record(depth) for _ in range(2)]

            def wrapped():
                record = self.rng.choice(records)
                native, shown = record.draw()
                return Value(native, {record.schema["name"]: shown})

            return AvroType([record.schema for record in records], "any", wrapped)
        branch, other = self.avro(depth), self._avro_plain()
        if isinstance(branch.schema, list):
            return branch
        branches = [branch, AvroType("null", "null", lambda: Value(None, None))]
        # fastavro would take bytes for an array of numbers.
        branches += [other] if branch.json_kind not in ("any", "array", other.json_kind) else []
        self.rng.shuffle(branches)
        return AvroType([kind.schema for kind in branches], "any", lambda: self.rng.choice(branches).draw())

    def proto(self) -> tuple[str, list[str]]:
        """Return `.proto` text and its messages. `/*option*/` marks where a field may have an option."""
        syntax = self.rng.choice(["proto2", "proto3"])
        names = [self._name("M") for _ in self._few(1)]
        messages = [*names, *(f"{name}.Inner" for name in names)]
        lines = [f'syntax = "{syntax}"; package shop; enum State {{ NEW = 0; DONE = 1; LOST = -3; }}']
        lines += [
            f'import "google/protobuf/{file}.proto";'
            for file in ("timestamp", "duration", "wrappers", "struct")
        ]
        for name in names:
            inner, own = (self._proto_fields(syntax, messages) for _ in range(2))
            lines.append(f"message {name} {{ message Inner {{ {inner} }} {own} }}")
        return "\n".join(lines), [f"shop.{name}" for name in messages]

    def _proto_fields(self, syntax: str, messages: list[str]) -> str:
        plain = ["float", "double", "bool", "string", "bytes", "State"]
        families = [
            PROTO_INTEGERS,
            plain,
            plain,
            messages,
            [f"google.protobuf.{name}" for name in WELL_KNOWN],
        ]
        fields = []
        for number in self.rng.sample(range(1, 3000), self.rng.randint(2, 8)):
            kind, name = (
                self.rng.choice(self.rng.choice(families)),
                self._name(self.rng.choice(["a_b", "aB"])),
            )
            rest = f"{name} = {number} /*option*/;"
            forms = [
                f"optional {kind} {rest}",
                f"repeated {kind} {rest}",
                f"repeated sint32 {name} = {number} [packed = {self.rng.choice(['true', 'false'])}];",
                f"map<{self.rng.choice(['string', 'bool', 'sint64', 'uint32'])}, {kind}> {rest}",
                f"oneof {name}_choice {{ {kind} {rest} string {name}_text = {number + 3000}; }}",
            ]
            fields.append(self.rng.choice(forms + [f"{kind} {rest}"] * 2 * (syntax == "proto3")))
        return "\n".join(fields)

    def fill(self, message: Any, depth: int = 3) -> Any:
        """Set random fields of a Protobuf message, and return it."""
        message.SetInParent()
        if message.DESCRIPTOR.name in ("Timestamp", "Duration"):
            message.FromNanoseconds(self._integer(64))
            return message
        if message.DESCRIPTOR.name == "Struct":
            message.update({self._text(): [None, True, self._float("d"), {"a": self._text()}]})
            return message
        for field in message.DESCRIPTOR.fields:
            member, kind = getattr(message, field.name), field.message_type
            for _ in range(self.rng.randrange(3) if depth else 0):
                if kind and kind.GetOptions().map_entry:
                    key, item = self._proto_scalar(kind.fields[0]), kind.fields[1]
                    if item.message_type:
                        self.fill(member[key], depth - 1)
                    else:
                        member[key] = self._proto_scalar(item)
                elif kind:
                    self.fill(member.add() if field.is_repeated else member, depth - 1)
                elif field.is_repeated:
                    member.append(self._proto_scalar(field))
                else:
                    setattr(message, field.name, self._proto_scalar(field))
        return message

    def _proto_scalar(self, field: Any) -> Any:
        return {
            field.CPPTYPE_INT32: self._integer(32),
            field.CPPTYPE_INT64: self._integer(64),
            field.CPPTYPE_UINT32: self._integer(32, signed=False),
            field.CPPTYPE_UINT64: self._integer(64, signed=False),
            field.CPPTYPE_FLOAT: self.rng.choice([self._float("f"), -math.inf, 3.4028234663852886e38, 1e-45]),
            field.CPPTYPE_DOUBLE: self._float("d"),
            field.CPPTYPE_BOOL: self.rng.random() < 0.5,
            field.CPPTYPE_ENUM: self.rng.choice([0, 1, -3]),
            field.CPPTYPE_STRING: self._bytes().native if field.type == field.TYPE_BYTES else self._text(),
        }[field.cpp_type]

    def json_schema(self, depth: int = 2) -> tuple[Any, Callable[[], Any]]:
        """Return a JSON Schema, and a function that draws values. Some of them are invalid."""
        if self.rng.random() < depth / 2:
            members = {self._name("p"): self.json_schema(depth - 1) for _ in self._few(1)}
            schema = {
                "type": "object",
                "properties": {name: member[0] for name, member in members.items()},
                "required": list(members)[:1],
            }
            return schema, lambda: {
                name: draw() for name, (_, draw) in members.items() if self.rng.random() < 0.9
            }
        return self.rng.choice(
            [
                ({"type": "integer", "maximum": 2**63 - 2}, lambda: self._integer(64)),
                ({"type": "string", "pattern": r'^(?!a)[\w\s"\\-]?[^7]*$'}, self._text),
                (
                    {"type": "array", "items": {"type": "number"}},
                    lambda: [self._float("d") for _ in self._few()],
                ),
                (
                    {"oneOf": [{"type": "null"}, {"type": "string", "maxLength": 4}]},
                    lambda: self._text() or None,
                ),
            ]
        )


def _object(members: dict[str, Value]) -> Value:
    return Value(
        {name: value.native for name, value in members.items()},
        {name: value.shown for name, value in members.items()},
    )
