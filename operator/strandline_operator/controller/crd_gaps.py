"""Finds what the installed CRDs lack, and decides what follows from that. Pure.

Helm does not upgrade CRDs, and the API server drops the fields that its CRDs lack. A *gap* is a kind or a field that this
version's CRDs have and the installed ones do not. Gaps are a warning, and statuses leave out the missing fields.

Only a new Cluster with a bucket waits, and only for a field in `UNSAFE_TO_LOSE`. The controller then creates no
ClusterState, so neither brokers nor a restore start.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from strandline_cluster.model import CLUSTER, Cluster
from strandline_cluster.reasons import Effect, Reason
from strandline_operator.controller.conditions import Problem, first_names

if TYPE_CHECKING:
    from strandline_operator.controller.world import World

Schema = Mapping[str, Any]
FieldPath = tuple[str, ...]
"""The names from the object's root to a field. `EACH` stands for the items of a list or the values of a map."""
EACH: Final = "*"
REMEDY: Final = "kubectl apply --server-side --force-conflicts -f crds/"
# Without these fields, a Cluster would upload unencrypted records, start empty, or restore other records than requested.
# The fields are listed one by one, so that a field which a later version adds does not stop what worked before.
UNSAFE_TO_LOSE: Final = frozenset(
    {
        "spec.tiering.encryption",
        "spec.bootstrap",
        "spec.bootstrap.allowGaps",
        "spec.bootstrap.asOf",
        "spec.bootstrap.clusterId",
        "spec.bootstrap.fromBucket",
        "spec.bootstrap.recoveryTarget",
        "spec.bootstrap.replaces",
        "spec.bootstrap.skipTopics",
        "spec.bootstrap.source",
    }
)
_MAX_NAMED: Final = 20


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
        paths = [(kind, path) for kind in sorted(self.fields) for path in self.fields[kind]]
        paths.sort(key=lambda entry: entry[1][0] == "status")
        names += (f"{kind}.{_dotted(path)}" for kind, path in paths)
        if not names:
            return ""
        return (
            f"the installed CRDs are older than the operator, and lack {first_names(names, _MAX_NAMED)}. The API server "
            f"drops unknown fields. Run {REMEDY}, and then apply the manifests that use them again"
        )

    def storable_status(self, kind: str, status: dict[str, Any]) -> dict[str, Any]:
        """Return a status without the fields that the API server would drop. It would otherwise be written forever."""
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


def first_start_obstacle(world: World) -> Problem | None:
    """Return why a new Cluster must not start: the API server may have dropped a field whose loss is unsafe."""
    cluster = world.cluster
    if cluster is None or world.state is not None or not cluster.spec.get("tiering"):
        return None
    if cluster.status.get("clusterId") or world.inventory.by_id or world.leases or world.has_volumes:
        return None  # The cluster has run before.
    unsafe = sorted(UNSAFE_TO_LOSE.intersection(map(_dotted, world.crd_gaps.fields.get(CLUSTER, ()))))
    if unsafe:
        message = (
            f"the Cluster does not start, because the installed CRD lacks {', '.join(unsafe)}, which the API server "
            f"would drop from its manifest. Run {REMEDY}, and then apply the Cluster again"
        )
    elif _was_stored_with_gaps(cluster):
        # A newer CRD does not bring back the fields that were dropped.
        message = (
            "the Cluster does not start, because it was stored while its CRD lacked fields of spec.tiering or "
            "spec.bootstrap. Apply its manifest again; if that changes nothing, delete the Cluster first"
        )
    else:
        return None
    return Problem(Reason.CRDS_OUTDATED, message, Effect.BLOCKED)


def crd_problems(world: World) -> list[Problem]:
    """Return the Cluster's problem with the installed CRDs, if it has one."""
    if obstacle := first_start_obstacle(world):
        return [obstacle]
    message = world.crd_gaps.describe()
    return [Problem(Reason.CRDS_OUTDATED, message)] if message else []


def _was_stored_with_gaps(cluster: Cluster) -> bool:
    """Return whether the Cluster's current spec has already been refused a start."""
    if cluster.status.get("observedGeneration") != cluster.meta.generation:
        return False
    return any(
        condition.get("type") == "Stalled" and condition.get("reason") == Reason.CRDS_OUTDATED
        for condition in cluster.status.get("conditions") or ()
    )


def _dotted(path: FieldPath) -> str:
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
