"""Good and damaged values of each format are mixed at random, and no value moves to another row.

A good row must have the value that the generator chose. A damaged row may still be valid, so it must have the result
that it has in a column of its own.
"""

import io
import json
import struct
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import fastavro
import pytest
from google.protobuf import json_format
from tests.harness.schemas.columns import SUBJECT, MemoryRegistry, open_decoder, rows
from tests.harness.schemas.random_schemas import Generator
from tests.harness.schemas.schema_registry import framed
from tests.harness.search import seeds

from strandline_client.schemas.columnar import client
from strandline_client.schemas.model import PROTOBUF, Schema
from strandline_client.schemas.protobuf import Protobuf

ROWS = 60
FRAGMENTS = [
    b"",
    b"\n",
    b"}",
    b'"',
    b"\0",
    b"\xff",
    b'}\n{"v":',
    b',"v":',
    b"e-999",
    b".5",
    b"\xff" * 9 + b"\1",
]


class Case(NamedTuple):
    format_name: str | None
    draw: Callable[[int], tuple[bytes, Any]]
    """Returns the record and the value for a row's number."""


def text(generator, registry, folder) -> Case:
    return Case("text", lambda number: (f"é{number}".encode(), f"é{number}"))


def long(generator, registry, folder) -> Case:
    return Case("long", lambda number: (number.to_bytes(8), number))


def plain_json(generator, registry, folder) -> Case:
    _, draw_member = generator.json_schema()

    def draw(number):
        value = {"row": number, "member": draw_member()}
        return json.dumps(value, indent=generator.rng.choice([None, 1])).encode(), value

    return Case("json", draw)


def json_schema(generator, registry, folder) -> Case:
    member, draw_member = generator.json_schema()
    schema_id = registry.register(
        SUBJECT, {"properties": {"row": {"type": "integer"}, "member": member}}, "JSON"
    )

    def draw(number):
        value = {"row": number, "member": draw_member()}
        return framed(schema_id, json.dumps(value).encode()), value

    return Case(None, draw)


def avro(generator, registry, folder) -> Case:
    """Two versions, which have unrelated types for the same field."""
    versions = []
    for member in (generator.avro(), Generator(generator.rng.getrandbits(32)).avro()):
        fields = [{"name": "row", "type": "int"}, {"name": "member", "type": member.schema}]
        schema = {"type": "record", "name": "Row", "fields": fields}
        versions.append((registry.register(SUBJECT, schema), fastavro.parse_schema(schema), member))

    def draw(number):
        schema_id, schema, member = generator.rng.choice(versions)
        value, stream = {"row": number, "member": member.draw().native}, io.BytesIO()
        fastavro.schemaless_writer(stream, schema, value)
        return framed(schema_id, stream.getvalue()), value

    return Case(None, draw)


def protobuf(generator, registry, folder) -> Case:
    source, names = generator.proto()
    schema_id = registry.register(SUBJECT, source, PROTOBUF)
    name = generator.rng.choice(names)
    compiled = Protobuf(Schema(schema_id, PROTOBUF, source), folder)
    indexes = compiled.encode(b"{}", name)

    def draw(number):
        message = generator.fill(compiled.message_class(name)(), depth=2)
        return framed(schema_id, indexes + message.SerializeToString()), message

    return Case(None, draw)


def is_same(found: Any, written: Any) -> bool:
    """Compare a decoded value with the one that was written. Absent fields are null, and a union has one field."""
    if hasattr(written, "DESCRIPTOR"):
        return is_same_message(found, written)
    if isinstance(found, dict) and written is not None:
        if isinstance(written, dict) and all(
            is_same(found.get(name), written.get(name)) for name in found | written
        ):
            return True
        members = [member for member in found.values() if member is not None]
        return len(members) == 1 and is_same(members[0], written)
    if isinstance(found, list):
        return (
            isinstance(written, list)
            and len(found) == len(written)
            and all(map(is_same, found, written, strict=True))
        )
    if isinstance(written, float) and found != written and abs(written) < 1e6:
        return found == struct.unpack("f", struct.pack("f", written))[0]
    if isinstance(written, UUID):
        written = str(written)
    if isinstance(written, str) and isinstance(found, bytes):
        return found == written.encode()
    is_json_text = isinstance(found, str) and isinstance(written, dict | list)
    return (json.loads(found) if is_json_text else found) == written


def is_same_message(found: Any, message: Any) -> bool:
    if isinstance(found, str):
        options = {"always_print_fields_with_no_presence": True, "preserving_proto_field_name": True}
        return json.loads(found) == json_format.MessageToDict(message, **options)
    if message.DESCRIPTOR.name in ("Timestamp", "Duration"):
        return found == message.seconds * 10**9 + message.nanos
    if message.DESCRIPTOR.file.name.endswith("wrappers.proto"):
        return found == message.value
    for field in message.DESCRIPTOR.fields:
        member, item = getattr(message, field.name), field
        if field.message_type and field.message_type.GetOptions().map_entry:
            item = field.message_type.fields[1]
            if found[field.name].keys() != set(member):
                return False
            pairs = [(found[field.name][key], member[key]) for key in member]
        elif field.is_repeated:
            pairs = list(zip(found[field.name], member, strict=True))
        else:
            pairs = [
                (
                    found[field.name],
                    None if field.has_presence and not message.HasField(field.name) else member,
                )
            ]
        for value, written in pairs:
            is_enum = item.enum_type and written is not None
            if not is_same(value, item.enum_type.values_by_number[written].name if is_enum else written):
                return False
    return True


def damage(rng: Random, record: bytes) -> bytes:
    start = rng.randint(0, len(record))
    end = rng.choice([start, start + 1, len(record)])
    return record[:start] + rng.choice([*FRAGMENTS, rng.randbytes(1), record]) + record[end:]


@pytest.mark.parametrize("seed", seeds(150, in_slice=4))
@pytest.mark.parametrize("generate", [text, long, plain_json, json_schema, avro, protobuf])
def test_no_value_moves_to_another_row(generate, seed, tmp_path, monkeypatch):
    generator, registry = Generator(seed), MemoryRegistry()
    rng, case = generator.rng, generate(generator, registry, tmp_path)
    monkeypatch.setattr(client, "BLOCK_ROWS", rng.choice([4, ROWS]))
    good, written = zip(*map(case.draw, range(ROWS)), strict=True)
    decoder = open_decoder(case.format_name, good, registry=registry)
    bad_share = rng.choice([0.03, 0.3, 0.9])
    records = [
        rng.choice([None, b"\xff", *[damage(rng, record)] * 6]) if rng.random() < bad_share else record
        for record in good
    ]
    for record, original, value, row in zip(records, good, written, rows(decoder, records), strict=True):
        if record == original:
            assert row.error is None
            assert is_same(row.value, value), (row.value, value)
        else:
            assert repr([row]) == repr(rows(decoder, [record])), "NaN is not equal to itself"
            assert row.error or record != b"\xff"
