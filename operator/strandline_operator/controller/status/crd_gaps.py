"""Finds the kinds and fields that this operator needs, but that the installed CRDs lack. The module does no I/O.

Helm does not upgrade CRDs, so a new operator may run with the CRDs of an older version. The API server then drops every
field that those CRDs do not define. A *gap* is a kind or a field that the CRDs packaged with this operator have and the
installed ones do not. `missing_fields` compares the two schemas. `CrdGaps` describes the result for the administrator,
and removes the missing fields from a status before the status is written.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from strandline_cluster.reports.wording import first_names

Schema = Mapping[str, Any]
FieldPath = tuple[str, ...]
"""The names from the object's root to a field. `EACH` stands for the items of a list or the values of a map."""
EACH: Final = "*"
REMEDY: Final = "kubectl apply --server-side --force-conflicts -f crds/"
_MAX_NAMED: Final = 20
"""The number of gaps that a message lists by name."""


@dataclass(frozen=True, slots=True)
class CrdGaps:
    """What the installed CRDs lack. It is empty if they are current, or if their schemas could never be read."""

    kinds: tuple[str, ...] = ()
    """The kinds that have no CRD."""
    fields: Mapping[str, tuple[FieldPath, ...]] = field(default_factory=dict)
    """The missing fields, by kind. The children of a missing field are not listed."""

    def describe(self) -> str:
        """Return the gaps and their remedy, or an empty string if there are no gaps."""
        names = [f"the kind {kind}" for kind in self.kinds]
        fields = [(kind, path) for kind in sorted(self.fields) for path in self.fields[kind]]
        # Status fields go last, because the list may be cut short.
        names += [f"{kind}.{dotted(path)}" for kind, path in fields if path[0] != "status"]
        names += [f"{kind}.{dotted(path)}" for kind, path in fields if path[0] == "status"]
        if not names:
            return ""
        return (
            f"the installed CRDs are older than the operator, and lack {first_names(names, _MAX_NAMED)}. The API server "
            f"drops unknown fields. Run {REMEDY}, and then apply the manifests that use them again"
        )

    def storable_status(self, kind: str, status: dict[str, Any]) -> dict[str, Any]:
        """Return a status without the fields that the API server would drop.

        The operator writes a status whenever it differs from the stored one. With a dropped field the two would always
        differ, and the operator would repeat the write forever.
        """
        for path in self.fields.get(kind, ()):
            if path[0] == "status" and len(path) > 1:
                status = _without(status, path[1:])
        return status


def missing_fields(packaged: Schema, served: Schema, path: FieldPath = ()) -> Iterator[FieldPath]:
    """Yield the fields of the `packaged` schema that an API server with the `served` schema drops."""
    served_fields = served.get("properties") or {}
    keeps_unknown = served.get("x-kubernetes-preserve-unknown-fields") or served.get("additionalProperties")
    for name, child in (packaged.get("properties") or {}).items():
        if not path and name == "metadata":
            continue  # The API server defines the metadata.
        if name in served_fields:
            yield from missing_fields(child, served_fields[name], (*path, name))
        elif not keeps_unknown:
            yield (*path, name)
    for keyword in ("items", "additionalProperties"):
        if isinstance(packaged.get(keyword), Mapping) and isinstance(served.get(keyword), Mapping):
            yield from missing_fields(packaged[keyword], served[keyword], (*path, EACH))


def dotted(path: FieldPath) -> str:
    """Return a field's name as `kubectl explain` writes it."""
    return ".".join(name for name in path if name != EACH)


def _without(value: Any, path: FieldPath) -> Any:
    """Return a copy of `value` without the field at `path`."""
    name, rest = path[0], path[1:]
    if name == EACH and isinstance(value, list):
        return [_without(item, rest) for item in value]
    if not isinstance(value, dict):
        return value
    if name == EACH:
        return {key: _without(item, rest) for key, item in value.items()}
    if rest and name in value:
        return value | {name: _without(value[name], rest)}
    return {key: item for key, item in value.items() if key != name}
