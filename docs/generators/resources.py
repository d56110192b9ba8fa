"""The reference of the custom resources, generated from the schemas in crds/."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import yaml
from docs.generators.markdown import ROOT, code, one_of, page, table

_SOURCE: Final = "the descriptions in crds/"
# The operator and the brokers write these kinds. The design describes them.
_INTERNAL_KINDS: Final = ("AccessRules", "ClusterState", "PartitionSet")
# Fields with enough content for a page of their own, by kind.
_SEPARATE_FIELDS: Final = {"Cluster": ("spec.pod", "spec.listeners", "spec.networkPolicy")}

Schema = dict[str, Any]


class _Row(NamedTuple):
    field: str
    type: str
    default: str
    description: str


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    result, rows = {}, []
    condition = _condition_schema()
    for path in sorted((ROOT / "crds").glob("*.yaml")):
        definition = _definition(path)
        if definition["names"]["kind"] in _INTERNAL_KINDS:
            continue
        for name, title, description, blocks in _pages_of_kind(definition, condition):
            result[f"resources/{name}"] = page(title, _SOURCE, description, *blocks)
            first_sentence = description.partition(". ")[0].removesuffix(".")
            rows.append((f"[{title}]({name})", f"{first_sentence}."))
    introduction = (
        "`kubectl explain` shows the same descriptions, for example `kubectl explain slc.spec.storage`."
    )
    result["resources/README.md"] = page(
        "Resources",
        _SOURCE,
        introduction,
        table(("page", "content"), rows),
        "## Conditions",
        _nested_table(condition),
    )
    return result


def _definition(path: Path) -> Schema:
    definition: Schema = yaml.load(path.read_text(encoding="utf-8"), Loader=yaml.CSafeLoader)["spec"]
    return definition


def _condition_schema() -> Schema:
    """Return the schema of `status.conditions`, which the kinds have in common."""
    schema = _definition(ROOT / "crds/clusters.yaml")["versions"][-1]["schema"]["openAPIV3Schema"]
    return _properties(_properties(schema)["status"])["conditions"]


def _pages_of_kind(definition: Schema, condition: Schema) -> list[tuple[str, str, str, list[str]]]:
    """Return the file name, title, description and blocks of a kind's main page, and of its separate pages."""
    kind, version = definition["names"]["kind"], definition["versions"][-1]
    schema = version["schema"]["openAPIV3Schema"]
    blocks = [f"`apiVersion: {definition['group']}/{version['name']}`"]
    result = [(f"{kind.lower()}.md", kind, schema.get("description", ""), blocks)]
    for part in ("spec", "status"):
        parent = schema["properties"].get(part, {})
        blocks += [f"## {part}", _table([_row(parent, name) for name in _properties(parent)])]
        for name, field in _properties(parent).items():
            path, fields = f"{part}.{name}", _nested_table(field)
            if path in _SEPARATE_FIELDS.get(kind, ()):
                file_name = f"{kind}-{name}.md".lower()
                result.append((file_name, f"{kind}: {path}", field.get("description", ""), [fields]))
                blocks += [f"### {path}", f"See [{kind}: {path}]({file_name})."]
            elif _properties(field) == _properties(condition):
                blocks += [f"### {path}", "See [Conditions](README.md#conditions)."]
            elif fields:
                blocks += [f"### {path}", fields]
    return result


def _properties(schema: Schema) -> dict[str, Schema]:
    properties: dict[str, Schema] = schema.get("items", schema).get("properties", {})
    return properties


def _table(rows: list[_Row]) -> str:
    if any(row.default for row in rows):
        return table(_Row._fields, rows)
    return table(("field", "type", "description"), [(row.field, row.type, row.description) for row in rows])


def _nested_table(schema: Schema) -> str:
    return _table(list(_nested_rows(schema, prefix="", listed={})))


def _nested_rows(schema: Schema, prefix: str, listed: dict[str, str]) -> Iterator[_Row]:
    """Yield the fields at all depths. `listed` maps the JSON of each listed structure to its first field."""
    for name, field in _properties(schema).items():
        row, children = _row(schema, name, prefix), _properties(field)
        first_field = listed.setdefault(json.dumps(children), row.field)
        if children and first_field != row.field:
            yield row._replace(description=f"{row.description} It has the fields of {first_field}.")
        else:
            yield row
            yield from _nested_rows(field, f"{prefix}{name}{'[]' * ('items' in field)}.", listed)


def _row(parent: Schema, name: str, prefix: str = "") -> _Row:
    field = _properties(parent)[name]
    required = parent.get("items", parent).get("required", ())
    default = code(json.dumps(field["default"])) if "default" in field else "required" * (name in required)
    description = field.get("description", "") + one_of(field.get("items", field).get("enum", ()))
    return _Row(code(prefix + name), _type(field), default, description)


def _type(schema: Schema) -> str:
    if "items" in schema:
        return f"list of {_type(schema['items'])}"
    if schema.get("x-kubernetes-int-or-string"):
        return "integer or string"
    return "map" if "additionalProperties" in schema else str(schema.get("type", "any"))
