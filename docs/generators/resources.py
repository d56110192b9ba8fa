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
# Fields with enough content for a page of their own, by kind.
_SEPARATE_FIELDS: Final = {"Cluster": ("spec.pod", "spec.listeners", "spec.networkPolicy")}

Schema = dict[str, Any]


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    result, rows = {}, []
    for path in sorted((ROOT / "crds").glob("*.yaml")):
        definition = yaml.load(path.read_text(encoding="utf-8"), Loader=yaml.CSafeLoader)["spec"]
        if definition["names"]["kind"] in _INTERNAL_KINDS:
            continue
        for name, title, description, blocks in _pages_of_kind(definition):
            result[f"resources/{name}"] = page(title, _SOURCE, description, *blocks)
            rows.append((f"[{title}]({name})", description))
    introduction = (
        "`kubectl explain` shows the same descriptions, for example `kubectl explain slc.spec.storage`."
    )
    result["resources/README.md"] = page("Resources", _SOURCE, introduction, table(("page", "content"), rows))
    return result


def _pages_of_kind(definition: Schema) -> list[tuple[str, str, str, list[str]]]:
    """Return the file name, title, description and blocks of a kind's main page, and of its separate pages."""
    kind, version = definition["names"]["kind"], definition["versions"][-1]
    schema = version["schema"]["openAPIV3Schema"]
    blocks = [f"`apiVersion: {definition['group']}/{version['name']}`"]
    result = [(f"{kind.lower()}.md", kind, schema.get("description", ""), blocks)]
    for part in ("spec", "status"):
        parent = schema["properties"].get(part, {})
        blocks += [f"## {part}", table(_HEADER, _rows(parent, "", recursive=False))]
        for name, field in _properties(parent).items():
            path, fields = f"{part}.{name}", table(_HEADER, _rows(field, "", recursive=True))
            if path in _SEPARATE_FIELDS.get(kind, ()):
                file_name = f"{kind}-{name}.md".lower()
                result.append((file_name, f"{kind}: {path}", field.get("description", ""), [fields]))
                blocks += [f"### {path}", f"See [{kind}: {path}]({file_name})."]
            elif fields:
                blocks += [f"### {path}", fields]
    return result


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
