"""The change that a manifest makes to one object, and how commands show it. `apply_plan` decides on the change."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from strandline_cli.output import escape_json
from strandline_cli.retention_text import limit_in_words, retention_notes
from strandline_cluster.model import Object
from strandline_cluster.settings import topic_config
from strandline_cluster.stores.store import Operation
from strandline_cluster.validation.schema import child_path


class Applied(StrEnum):
    """The outcome of applying a manifest."""

    CREATED = "created"
    CONFIGURED = "configured"
    UNCHANGED = "unchanged"


@dataclass(frozen=True, slots=True)
class ObjectChange:
    """The change that a manifest makes to an object."""

    old: Object | None
    """The stored object, or None if the object does not exist yet."""
    new: Object
    """The object as it will be after the change."""
    operations: Sequence[Operation] = ()
    """The JSON patch that turns `old` into `new`. It is empty for a new object and for an unchanged one."""
    warnings: Sequence[str] = ()
    """The data or protection that the change removes. Commands print these before they write the change."""

    @property
    def outcome(self) -> Applied:
        """Whether the object is created, configured or unchanged."""
        if self.old is None:
            return Applied.CREATED
        return Applied.CONFIGURED if self.operations else Applied.UNCHANGED

    @property
    def namespace(self) -> str:
        """The object's namespace, or an empty string for the Cluster's."""
        return str(self.new["metadata"].get("namespace", ""))

    def retention_notes(self) -> Iterator[str]:
        """Yield a sentence for each new or changed retention limit, so that the user can check its size in plain units.

        For a Topic, these are its own limits. For a Cluster, they are the topic defaults and the limits for tenants.
        """
        before, after = config_of(self.old), config_of(self.new)
        yield from retention_notes(dict(after.items() - before.items()))
        former_limits = set(_tenant_retention(self.old))
        yield from (sentence for sentence in _tenant_retention(self.new) if sentence not in former_limits)

    def lines(self) -> list[str]:
        """Return a diff with the old and new value of each changed field."""
        kind, name = self.new["kind"].lower(), self.new["metadata"]["name"]
        label = "/".join(part for part in (kind, self.namespace, name) if part)
        before, after = _fields(self.old or {}), _fields(self.new)
        lines = ["--- /dev/null" if self.old is None else f"--- {label}", f"+++ {label}"]
        for path in sorted({*before, *after}):
            if before.get(path) == after.get(path):
                continue
            if path in before:
                lines.append(f"-{path}: {before[path]}")
            if path in after:
                lines.append(f"+{path}: {after[path]}")
        return lines


def config_of(obj: Object | None) -> dict[str, str]:
    """Return an object's `spec.config` with its values as strings. An object that does not exist has no settings."""
    return topic_config.config_strings(obj["spec"].get("config")) if obj else {}


def _tenant_retention(obj: Object | None) -> Iterator[str]:
    """Yield each retention limit in a Cluster's `spec.tenants` in words."""
    if not obj:
        return
    for entry in obj["spec"].get("tenants") or ():
        tenant = f"tenant {entry['namespace']}" if "namespace" in entry else "the selected tenants"
        limits = entry.get("limits") or {}
        for field, setting in (("retentionMs", "retention.ms"), ("retentionBytes", "retention.bytes")):
            limit = limits.get(field)
            if limit is not None:
                yield f"limits.{field}={limit} of {tenant} is {limit_in_words(setting, limit)}"


def _fields(obj: Object) -> dict[str, str]:
    """Flatten spec, labels and annotations into a map from field path to JSON value.

    For example, `{"spec": {"replicas": 3}}` becomes `{"spec.replicas": "3"}`. A list counts as a single value.
    """
    values_by_path: dict[str, str] = {}
    metadata = obj.get("metadata") or {}
    unvisited: list[tuple[str, Any]] = [
        ("spec", obj.get("spec")),
        ("metadata.labels", metadata.get("labels")),
        ("metadata.annotations", metadata.get("annotations")),
    ]
    while unvisited:
        path, value = unvisited.pop()
        if isinstance(value, dict) and value:
            unvisited += [(child_path(path, key), inner) for key, inner in value.items()]
        elif value is not None:
            values_by_path[path] = escape_json(json.dumps(value, ensure_ascii=False))
    return values_by_path
