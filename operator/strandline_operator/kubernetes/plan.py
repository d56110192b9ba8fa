"""Computes the writes that bring a Cluster's Kubernetes objects to their desired state.

`plan` compares the objects that the operator wants with those that exist, and returns a list of steps for the caller to
carry out. It does no I/O and remembers nothing, so a step that fails is planned again the next time.

Two checks find differences. An annotation with the digest of the last applied object detects changes of the desired
state, including removed fields. A comparison of each desired field with the stored value detects changes by other
writers. Fields that the API server adds, such as defaults and status, are not compared.

Backup tools restore objects without their owner references. Such an object is adopted if it has the name and the labels
of a desired object, and the digest shows that an operator created it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.validation.quantity import parse_quantity
from strandline_operator.kubernetes.images import satisfies
from strandline_operator.kubernetes.names import checksum

ANNOTATION_APPLIED: Final = "strandline.io/applied"
# Kinds whose objects can become obsolete. All other objects exist as long as the Cluster does.
REMOVABLE: Final = ("Service", "NetworkPolicy", "TLSRoute")

# An object's kind and name.
Key = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Apply:
    """Apply an object. `reason` describes the difference, for the log."""

    object: Object
    reason: str


@dataclass(frozen=True, slots=True)
class Remove:
    """Delete an object that the Cluster no longer needs."""

    kind: str
    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class Blocked:
    """An object has the name of a desired object, but the Cluster does not own it and must not overwrite it."""

    kind: str
    name: str
    leaving: bool
    """Whether the object belonged to a deleted Cluster of the same name, and will thus be garbage-collected soon."""


Step = Apply | Remove | Blocked


def key_of(obj: Object) -> Key:
    """Return the kind and name, which identify an object within its namespace."""
    return obj["kind"], obj["metadata"]["name"]


def plan(desired: Sequence[Object], observed: Mapping[Key, Object], owner_uid: str) -> list[Step]:
    """Return the steps in the order of `desired`, followed by removals.

    `observed` has the existing objects that have the Cluster's label or the name of a desired object.
    """
    steps: list[Step] = []
    for obj in desired:
        existing = observed.get(key_of(obj))
        if existing is not None and not _may_overwrite(existing, obj, owner_uid):
            steps.append(Blocked(*key_of(obj), leaving=_was_owned_by_cluster(existing)))
            continue
        wanted = stamped(obj)
        reason = difference(wanted, existing)
        if reason:
            steps.append(Apply(wanted, reason))
    wanted_keys = {key_of(obj) for obj in desired}
    steps += surplus(observed.values(), wanted_keys, owner_uid)
    return steps


def _may_overwrite(existing: Object, desired: Object, owner_uid: str) -> bool:
    """Return whether the Cluster owns the existing object, or may adopt it because a backup has restored it."""
    return is_owned(existing, owner_uid) or is_restored(existing, desired["metadata"]["labels"])


def surplus(observed: Iterable[Object], wanted: Iterable[Key], owner_uid: str) -> list[Step]:
    """Return the removal steps for objects that the Cluster owns and no longer needs."""
    keep = set(wanted)
    return [
        Remove(obj["kind"], obj["metadata"]["name"], obj["metadata"]["uid"])
        for obj in observed
        if obj["kind"] in REMOVABLE
        and key_of(obj) not in keep
        and is_owned(obj, owner_uid)
        and not obj["metadata"].get("deletionTimestamp")
    ]


def stamped(obj: Object) -> Object:
    """Return a copy of the object with its digest in `ANNOTATION_APPLIED`. Objects are always applied in this form."""
    metadata = obj["metadata"]
    annotations = {**metadata.get("annotations", {}), ANNOTATION_APPLIED: checksum(obj)}
    return {**obj, "metadata": {**metadata, "annotations": annotations}}


def difference(wanted: Object, existing: Object | None) -> str:
    """Describe how `existing` differs from a stamped object. Returns an empty string if they match."""
    if existing is None:
        return "missing"
    annotations = existing["metadata"].get("annotations") or {}
    if annotations.get(ANNOTATION_APPLIED) != wanted["metadata"]["annotations"][ANNOTATION_APPLIED]:
        return "desired state changed"
    path = _first_difference(wanted, existing)
    return f"changed by another writer: {path}" if path else ""


def _first_difference(wanted: Any, existing: Any, path: str = "") -> str:
    """Return the path of the first wanted value that differs, or an empty string. Extra fields are ignored."""
    if isinstance(wanted, dict):
        if not isinstance(existing, dict):
            return path if wanted else ""
        for name, value in wanted.items():
            differing_path = _first_difference(value, existing.get(name), f"{path}.{name}" if path else name)
            if differing_path:
                return differing_path
        return ""
    if isinstance(wanted, list):
        if not isinstance(existing, list) or len(wanted) != len(existing):
            return path if wanted or existing else ""
        for index, (wanted_item, existing_item) in enumerate(zip(wanted, existing, strict=True)):
            differing_path = _first_difference(wanted_item, existing_item, f"{path}[{index}]")
            if differing_path:
                return differing_path
        return ""
    if path.endswith("].image") and isinstance(wanted, str) and isinstance(existing, str):
        return "" if satisfies(existing, wanted) else path
    # The API server may omit empty values.
    if wanted == existing or (not wanted and existing is None) or _same_quantity(wanted, existing):
        return ""
    return path


def _same_quantity(wanted: Any, existing: Any) -> bool:
    """Return whether two values are equal quantities. The API server normalizes 1024Mi to 1Gi."""
    if not (isinstance(wanted, str | int | float) and isinstance(existing, str)):
        return False
    try:
        return parse_quantity(str(wanted)) == parse_quantity(existing)
    except ValueError:
        return False


def is_owned(obj: Object, owner_uid: str) -> bool:
    """Return whether the Cluster with this UID owns the object."""
    return any(owner.get("uid") == owner_uid for owner in obj["metadata"].get("ownerReferences") or ())


def is_orphan(obj: Object, labels: Mapping[str, str]) -> bool:
    """Return whether an object has these labels and no owner, as after a restore from a backup."""
    metadata = obj["metadata"]
    if metadata.get("ownerReferences") or metadata.get("deletionTimestamp"):
        return False
    return labels.items() <= dict(metadata.get("labels") or {}).items()


def is_restored(obj: Object, labels: Mapping[str, str]) -> bool:
    """Return whether an object looks like one of the operator's that a backup tool has restored without its owner.

    It must be an orphan with these labels, and have the annotation that the operator adds to everything it applies.
    """
    was_applied = ANNOTATION_APPLIED in (obj["metadata"].get("annotations") or {})
    return was_applied and is_orphan(obj, labels)


def _was_owned_by_cluster(obj: Object) -> bool:
    return any(owner.get("kind") == CLUSTER for owner in obj["metadata"].get("ownerReferences") or ())
