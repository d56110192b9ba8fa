"""The reference of the custom resources, generated from the schemas in crds/."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

import yaml
from docs.generators.markdown import ROOT, code, one_of, page, table

_SOURCE: Final = "the descriptions in crds/"
# The operator and the brokers write these kinds. The design describes them.
_INTERNAL_KINDS: Final = ("AccessRules", "ClusterState", "PartitionSet")
_HEADER: Final = ("field", "type", "default", "description")

Schema = dict[str, Any]


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    result, rows = {}, []
    for path in sorted((ROOT / "crds").glob("*.yaml")):
        definition = yaml.load(path.read_text(encoding="utf-8"), Loader=yaml.CSafeLoader)["spec"]
        kind, version = definition["names"]["kind"], definition["versions"][-1]
        if kind in _INTERNAL_KINDS:
            continue
        schema = version["schema"]["openAPIV3Schema"]
        description = schema.get("description", "")
        api_version = f"`apiVersion: {definition['group']}/{version['name']}`"
        blocks = [
            block
            for part in ("spec", "status")
            for block in _sections(part, schema["properties"].get(part, {}))
        ]
        result[f"resources/{kind.lower()}.md"] = page(kind, _SOURCE, description, api_version, *blocks)
        rows.append((f"[{kind}]({kind.lower()}.md)", description))
    introduction = (
        "`kubectl explain` shows the same descriptions, for example `kubectl explain cluster.spec.storage`."
    )
    result["resources/README.md"] = page("Resources", _SOURCE, introduction, table(("kind", "purpose"), rows))
    return result


def _sections(path: str, schema: Schema) -> Iterator[str]:
    """Yield a table of the direct fields, and a section for each field that has fields of its own."""
    if not _properties(schema):
        return
    yield f"## {path}"
    yield table(_HEADER, _rows(schema, "", recursive=False))
    for name, field in _properties(schema).items():
        if _properties(field):
            yield f"### {path}.{name}"
            yield table(_HEADER, _rows(field, "", recursive=True))


def _properties(schema: Schema) -> dict[str, Schema]:
    properties: dict[str, Schema] = schema.get("items", schema).get("properties", {})
    return properties


def _rows(schema: Schema, prefix: str, *, recursive: bool) -> Iterator[tuple[str, ...]]:
    required = schema.get("items", schema).get("required", ())
    for name, field in _properties(schema).items():
        default = (
            code(json.dumps(field["default"])) if "default" in field else "required" * (name in required)
        )
        description = field.get("description", "") + one_of(field.get("items", field).get("enum", ()))
        yield code(prefix + name), _type(field), default, description
        if recursive:
            yield from _rows(field, f"{prefix}{name}{'[]' * ('items' in field)}.", recursive=True)


def _type(schema: Schema) -> str:
    if "items" in schema:
        return f"list of {_type(schema['items'])}"
    if schema.get("x-kubernetes-int-or-string"):
        return "integer or string"
    return "map" if "additionalProperties" in schema else str(schema.get("type", "any"))
