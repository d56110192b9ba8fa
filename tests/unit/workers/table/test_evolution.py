"""Schemas evolve compatibly at random. Each field keeps its value and its column, or the Table stalls and says why.

Every field has one value of its own in all versions. The test can therefore find a field's columns by searching a row
for that value, without knowing how the converter names them.
"""

import itertools
from dataclasses import dataclass, field
from random import Random

import pytest
from tests.harness.schemas.columns import open_decoder, rows
from tests.harness.search import seeds
from tests.harness.table.table_rows import MemoryTable, Producer, record

from strandline_workers.table.converter import IncompatibleRowError

VERSIONS = 6


@dataclass
class Field:
    number: int
    kind: str
    names: list[str]
    """All names that the field has had. The last one is current."""
    children: list[Field] = field(default_factory=list)
    is_list: bool = False
    is_optional: bool = False
    is_wide: bool = False
    other_branches: int = 0
    spelling: str = "type"
    """The keyword with which JSON Schema gives the type."""

    @property
    def scalar(self):
        return self.number if self.kind == "integer" else f"text {self.number}"

    def walk(self):
        yield self
        for child in self.children:
            yield from child.walk()

    def value(self):
        value = {child.names[-1]: child.value() for child in self.children} or self.scalar
        return [value] if self.is_list else value


def avro_type(node):
    kind = {"integer": "long" if node.is_wide else "int", "string": "string"}.get(node.kind)
    if kind is None:
        fields = [
            {"name": child.names[-1], "aliases": child.names[:-1], "type": avro_type(child)}
            for child in node.children
        ]
        kind = {"type": "record", "name": f"R{node.number}", "fields": fields}
    others = [record(f"Other{node.number}x{index}", flag="boolean") for index in range(node.other_branches)]
    if node.is_optional or others:
        kind = ["null", *others, kind]
    return {"type": "array", "items": kind} if node.is_list else kind


def json_type(node):
    if node.children:
        kind = {"properties": {child.names[-1]: json_type(child) for child in node.children}}
    else:
        name = "number" if node.kind == "integer" and node.is_wide else node.kind
        kind = {node.spelling: {"type": name, "enum": [node.scalar], "const": node.scalar}[node.spelling]}
    if node.is_optional or node.other_branches:
        kind = {"anyOf": [{"type": "null"}, kind, *[{"type": "boolean"}] * node.other_branches]}
    return {"type": "array", "items": kind} if node.is_list else kind


def proto_field(node):
    kind = {"integer": "int64" if node.is_wide else "int32", "string": "string", "object": f"R{node.number}"}[
        node.kind
    ]
    text = f"{kind} {node.names[-1]} = {node.number};"
    if node.is_list:
        return f"repeated {text}"
    if node.other_branches:
        return f"oneof choice{node.number} {{ {text} bool other{node.number} = {1000 + node.number}; }}"
    return f"optional {text}" if node.is_optional else text


def proto_text(root):
    messages = [node for node in root.walk() if node.children]
    return " ".join(
        f"message R{node.number} {{ {' '.join(map(proto_field, node.children))} }}" for node in messages
    )


SCHEMAS = {"avro": avro_type, "json": json_type, "protobuf": proto_text}


class Evolution:
    def __init__(self, format_name, rng, spellings):
        self._spellings = spellings
        self._format, self._rng, self._numbers = format_name, rng, itertools.count(2)
        self.root = Field(1, "object", ["root"], [self._new_field(depth=0) for _ in range(3)])
        self.may_stall: set[str] = set()
        """The fields whose type has changed in a way that an Iceberg column cannot follow."""

    def _new_field(self, depth):
        rng, number = self._rng, next(self._numbers)
        kind = rng.choice(["integer", "string", "object"] if depth < 2 else ["integer", "string"])
        children = [self._new_field(depth + 1) for _ in range(2)] if kind == "object" else []
        node = Field(number, kind, [f"f{number}x"], children, is_list=rng.random() < 0.2)
        node.other_branches, node.spelling = int(rng.random() < 0.2), rng.choice(self._spellings)
        return node

    def change(self):
        rng = self._rng
        parent = rng.choice([node for node in self.root.walk() if node.children])
        node = rng.choice(parent.children)
        match rng.choice(["add", "remove", "reorder", "optional", "widen", "grow", "rename"]):
            case "add":
                parent.children.append(self._new_field(depth=1))
            case "remove" if len(parent.children) > 1:
                parent.children.remove(node)
            case "reorder":
                rng.shuffle(parent.children)
            case "optional":
                node.is_optional = True
            case "widen":
                node.is_wide, node.spelling = True, "type"
                if node.kind == "integer" and (self._format == "json" or node.other_branches):
                    self.may_stall.add(node.names[0])
            case "grow":
                if node.kind != "object" and not node.other_branches:
                    self.may_stall.add(node.names[0])
                node.other_branches += 1
            case "rename" if self._format != "json":
                node.names.append(node.names[-1] + "x")


def leaves(value, path="value"):
    if isinstance(value, dict):
        for name, member in value.items():
            yield from leaves(member, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            yield from leaves(item, path)
    elif value is not None:
        yield path, value


def history(format_name, rng, producer, spellings=("type", "enum", "const")):
    """Return the scalars of one record for each version, and the fields that may stall a Table."""
    evolution, scalars_by_record = Evolution(format_name, rng, spellings), {}
    for _ in range(VERSIONS):
        root = evolution.root
        data = getattr(producer, format_name)(SCHEMAS[format_name](root), root.value())
        scalars_by_record[data] = {value for _, value in leaves(root.value())}
        evolution.change()
        evolution.change()
    return scalars_by_record, evolution.may_stall


@pytest.mark.parametrize("seed", seeds(150, in_slice=6))
@pytest.mark.parametrize("format_name", SCHEMAS)
def test_a_field_keeps_its_value_and_its_column(format_name, seed):
    rng, producer = Random(seed), Producer()
    scalars_by_record, may_stall = history(format_name, rng, producer)
    records = list(scalars_by_record) * 2
    if seed % 2:
        rng.shuffle(records)  # Old and new producers run side by side.
    table, scalar_by_column, stalls = MemoryTable(producer), {}, []
    while records:
        size = rng.randint(1, 4)
        batch, records = records[:size], records[size:]
        try:
            appended = table.append(*batch)
        except IncompatibleRowError as error:
            stalls.append(error.problem.message)
            records = batch[: error.row] + batch[error.row + 1 :] + records
            continue
        assert not any(appended["error"])
        for data, value in zip(batch, appended["value"], strict=True):
            row = dict(leaves(value))
            assert set(row.values()) == scalars_by_record[data]
            for column, scalar in scalar_by_column.items():
                assert row.get(column) == (scalar if scalar in scalars_by_record[data] else None), column
            scalar_by_column |= row
    for message in stalls:
        assert format_name != "protobuf"
        assert any(name in message for name in may_stall), message


@pytest.mark.parametrize("seed", seeds(50, in_slice=2))
@pytest.mark.parametrize("format_name", SCHEMAS)
def test_a_read_keeps_every_value(format_name, seed):
    producer = Producer()
    # If a field has both explicit and implied types, a read uses only the explicit ones.
    scalars_by_record, _ = history(format_name, Random(seed), producer, spellings=["type"])
    records = list(scalars_by_record)
    for data, row in zip(records, rows(open_decoder(None, records, registry=producer), records), strict=True):
        assert row.error is None
        assert {value for _, value in leaves(row.value)} == scalars_by_record[data]
