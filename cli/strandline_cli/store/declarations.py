"""The annotations that record which manifest declares an object, and the warnings for commands that undo a declaration."""

from collections.abc import Mapping, Sequence
from typing import Any

ANNOTATION_SOURCE = "strandline.io/manifest"
"""The file in the directory of `strandline dev --manifests` that declares an object."""
ANNOTATION_MANIFEST_NAME = "strandline.io/manifest-name"
"""The name in the manifest that configured the Cluster last."""


def declared_groups_warning(name: str, groups: Sequence[Mapping[str, Any]]) -> str | None:
    """Return what the deletion of a User does to the groups in its `spec.groups`, or None if it has none."""
    names = [str(group.get("name")) for group in groups]
    if not names:
        return None
    return (
        f"user/{name} declares the configs of {', '.join(names)}; without them, the groups return to their defaults, "
        "and failed records get no dead letter"
    )


def manifest_warning(name: str, annotations: Mapping[str, str]) -> str | None:
    """Return the warning for a change to an object that `strandline dev --manifests` has applied."""
    source = annotations.get(ANNOTATION_SOURCE)
    if not source:
        return None
    return (
        f"{source} in the --manifests directory declares {name} too, so the next start undoes this change unless that "
        "file has it"
    )
