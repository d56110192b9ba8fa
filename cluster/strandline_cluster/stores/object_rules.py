"""The API server's rules for storing objects, as pure functions.

Stores that run without Kubernetes, such as `SqliteStore`, apply these rules so that they behave like the API server. The
rules cover server-set metadata, generations, the status subresource, finalizers and the size limit.

For each write, a store calls the function that returns the object to save: `created`, `patched` or
`marked_for_deletion`. The store then assigns the resource version itself, and removes an object that `is_finished`.

The Kubernetes store runs the `check_` functions too, so all stores reject the same input with the same message. Callers
of a store do not need this module.
"""

from collections.abc import Sequence
from typing import Any, Final

from strandline_cluster.model import KINDS, LEASE, Object, is_object_name
from strandline_cluster.stores import json_patch
from strandline_cluster.stores.store import (
    Conflict,
    Difference,
    Invalid,
    Label,
    Operation,
    Subresource,
    Test,
    Validator,
)

# etcd rejects requests above 1.5 MiB, and an object must leave room for managedFields.
MAX_OBJECT_BYTES: Final = 1_000_000
# Metadata that only the server sets.
_SERVER_FIELDS: Final = (
    "name",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
)


def check_kind(kind: str) -> None:
    """Raise Invalid for an unknown kind."""
    if kind not in KINDS:
        raise Invalid(f"there is no kind {kind}; known are {', '.join(KINDS)}")


def has_label(obj: Object, label: Label | None) -> bool:
    """Return whether an object has the label. None matches every object."""
    if label is None:
        return True
    key, value = label
    labels = obj["metadata"].get("labels") or {}
    return bool(labels.get(key) == value)


def check_tests(kind: str, obj: Object, uid: str, tests: Sequence[Test]) -> None:
    """Raise Conflict if the UID differs or a test fails, and Invalid if a test has a malformed JSON pointer."""
    metadata = obj["metadata"]
    if metadata["uid"] != uid:
        # This is a different object with the same name, so the tests are irrelevant.
        raise Conflict(kind, metadata["name"], [Difference("/metadata/uid", uid, metadata["uid"])])
    try:
        failed = json_patch.failed_tests(obj, tests)
    except json_patch.PatchError as error:
        raise Invalid(str(error)) from error
    if failed:
        raise Conflict(kind, metadata["name"], [Difference(*difference) for difference in failed])


def check_subresource(kind: str, subresource: Subresource | None) -> None:
    """Raise Invalid for a subresource that the kind does not have."""
    if subresource is not None and not (subresource == "status" and KINDS[kind].status):
        raise Invalid(f"{kind} has no subresource {subresource}")


def check_new(kind: str, obj: Object) -> None:
    """Raise Invalid if every server would reject `obj` as a new object of `kind`, regardless of the schema."""
    check_kind(kind)
    _check_envelope(kind, obj)
    metadata = obj["metadata"]
    if not is_object_name(metadata["name"]):
        raise Invalid(
            f"{metadata['name']!r} is not a valid object name: lower case letters, digits, '-' and '.' only"
        )
    if metadata.get("resourceVersion"):
        raise Invalid("resourceVersion must not be set on an object to be created")


def created(kind: str, obj: Object, *, uid: str, now: str, validator: Validator | None) -> Object:
    """Return the object to store for a create, without its version. Raises Invalid."""
    check_new(kind, obj)
    try:
        result: Object = json_patch.copied(obj)
    except json_patch.PatchError as error:
        raise Invalid(f"{kind} {obj['metadata']['name']}: {error}") from error
    info = KINDS[kind]
    metadata = result["metadata"]
    for field in _SERVER_FIELDS:
        if field not in ("name", "namespace"):
            metadata.pop(field, None)
    metadata["uid"] = uid
    metadata["creationTimestamp"] = now
    if info.generation:
        metadata["generation"] = 1
    if info.status:
        # A kind with a status subresource gets its status only through that subresource, never on creation.
        result.pop("status", None)
    if kind == LEASE:
        # Lease is a built-in kind, so the API server always serializes its `spec`.
        result.setdefault("spec", {})
    if validator is not None:
        validator(kind, result, None)
    return result


def apply_operations(kind: str, obj: Object, operations: Sequence[Operation]) -> Object:
    """Return `obj` with the operations applied. Raises Invalid, and Conflict for a `test` among them."""
    try:
        result: Object = json_patch.apply(obj, operations)
    except json_patch.FailedTestError as error:
        difference = Difference(error.path, error.expected, error.actual)
        raise Conflict(kind, obj["metadata"]["name"], [difference]) from error
    except json_patch.PatchError as error:
        raise Invalid(str(error)) from error
    return result


def patched(
    kind: str,
    old: Object,
    operations: Sequence[Operation],
    subresource: Subresource | None,
    validator: Validator | None,
) -> Object | None:
    """Return the object to store for a patch whose tests passed, or None if the patch changes nothing.

    The result has its own metadata and shares other unchanged values with `old`. Raises Invalid, and Conflict for a failed
    `test` operation.
    """
    info = KINDS[kind]
    check_subresource(kind, subresource)
    result = apply_operations(kind, old, operations)
    # A patch of the status subresource changes only the status. Any other patch changes everything but the status.
    if subresource == "status":
        status = result.get("status")
        result = dict(old)
        _set_or_drop(result, "status", status)
    elif info.status:
        _set_or_drop(result, "status", old.get("status"))
    _check_envelope(kind, result)
    # The API server drops an empty map of annotations, so writers test for its absence.
    result["metadata"] = dict(result["metadata"])
    _set_or_drop(result["metadata"], "annotations", result["metadata"].get("annotations") or None)
    _check_metadata_change(old["metadata"], result["metadata"])
    if validator is not None:
        result = json_patch.copied(result)  # the validator may fill in defaults
        validator(kind, result, old)
    if not _differ(old, result):
        return None
    if info.generation and _differ(_generation_fields(kind, old), _generation_fields(kind, result)):
        result["metadata"]["generation"] = old["metadata"]["generation"] + 1
    return result


def marked_for_deletion(kind: str, old: Object, now: str) -> Object | None:
    """Return the object with a deletion timestamp, or None if it already has one."""
    if old["metadata"].get("deletionTimestamp"):
        return None
    result: Object = json_patch.copied(old)
    result["metadata"]["deletionTimestamp"] = now
    if KINDS[kind].generation:
        # The API server does this too, so that controllers notice the deletion.
        result["metadata"]["generation"] += 1
    return result


def is_finished(obj: Object) -> bool:
    """Return whether an object is marked for deletion and has no finalizers left."""
    metadata = obj["metadata"]
    return bool(metadata.get("deletionTimestamp")) and not metadata.get("finalizers")


def _differ(old: Object, new: Object) -> bool:
    # Python's comparison is much faster and finds nearly every difference, but it treats `true` as equal to 1.
    return old != new or not json_patch.equal(old, new)


def _set_or_drop(obj: Object, key: str, value: Any) -> None:
    if value is None:
        obj.pop(key, None)
    else:
        obj[key] = value


def _generation_fields(kind: str, obj: Object) -> Object:
    """Return the fields of an object whose change raises its generation."""
    skipped = {"metadata", "status"} if KINDS[kind].status else {"metadata"}
    return {key: value for key, value in obj.items() if key not in skipped}


def _check_envelope(kind: str, obj: Object) -> None:
    """Raise Invalid unless the kind, the API version and the metadata are well formed."""
    if obj.get("kind") != kind or obj.get("apiVersion") != KINDS[kind].api_version:
        actual = f"{obj.get('apiVersion')} {obj.get('kind')}"
        raise Invalid(f"expected {KINDS[kind].api_version} {kind}, found {actual}")
    metadata = obj.get("metadata")
    if not isinstance(metadata, dict) or not isinstance(metadata.get("name"), str):
        raise Invalid(f"a {kind} needs metadata.name")
    for field in ("labels", "annotations"):
        values = metadata.get(field) or {}
        if not isinstance(values, dict) or not all(isinstance(value, str) for value in values.values()):
            raise Invalid(f"metadata.{field} must map strings to strings; put numbers in quotes")
    finalizers = metadata.get("finalizers") or []
    if not isinstance(finalizers, list) or not all(isinstance(entry, str) for entry in finalizers):
        raise Invalid("metadata.finalizers must be a list of strings")


def _check_metadata_change(old: dict[str, Any], new: dict[str, Any]) -> None:
    """Raise Invalid if a patch changes metadata that only the store may set, or adds a finalizer during a deletion."""
    for field in _SERVER_FIELDS:
        if old.get(field) != new.get(field):
            raise Invalid(f"metadata.{field} can only be set by the store")
    if old.get("deletionTimestamp"):
        added_finalizers = set(new.get("finalizers") or ()) - set(old.get("finalizers") or ())
        if added_finalizers:
            raise Invalid("no finalizer can be added to an object that is being deleted")
