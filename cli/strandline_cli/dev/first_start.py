"""Reads the Cluster manifest at the start of `strandline dev`, for decisions that a later poll cannot undo."""

from __future__ import annotations

import re
from pathlib import Path

from strandline_cli.store.layout import LayoutError
from strandline_cluster.model import CLUSTER
from strandline_cluster.validation.manifests import MAX_FILE_BYTES, FolderContent, load_path

# For each field that must not be ignored: the keys that suggest it, and the consequence of ignoring it. Either key is
# enough, because the other one may be the misspelled one.
_VITAL_FIELDS = {
    "bootstrap": (rb"bootstrap|from[_-]?bucket", "start empty"),
    "authorization": (rb"authori[sz]ation|super[_-]?users", "let every client do everything"),
}


def declared_brokers(manifests: Path) -> int | None:
    """Return `spec.replicas` of the first Cluster manifest, or None if it is not given.

    Raises LayoutError if an invalid manifest may request authorization or a restore. Without the restore, the cluster would
    start empty, ignore the corrected manifest, and add itself to the bucket as a second candidate for the next restore.
    """
    content = load_path(manifests)
    cluster = next((one for one in content.documents if one.key.kind == CLUSTER), None)
    for field in _VITAL_FIELDS:
        if cluster is None or field not in cluster.given:
            _reject_invalid_request(manifests, content, field)
    if cluster is None or "replicas" not in cluster.given:
        return None
    return int(cluster.object["spec"]["replicas"])


def require_no_authorization(manifests: Path, content: FolderContent) -> None:
    """Raise LayoutError if the manifests request authorization. Call this if applying them has not enabled it."""
    _reject_invalid_request(manifests, content, "authorization")
    for document in content.documents:
        if document.key[0] == CLUSTER and "authorization" in document.given:
            raise _not_started(
                f"{document.file}: Cluster {document.key[1]} was rejected or replaced", "authorization"
            )


def _reject_invalid_request(manifests: Path, content: FolderContent, field: str) -> None:
    pattern = re.compile(rb"(%b)[\"']?\s*:" % _VITAL_FIELDS[field][0], re.IGNORECASE)
    # A User has `authorization` too, but its rejection grants nothing.
    problems = [
        problem for problem in content.problems if not problem.object_name.startswith(("User ", "Topic "))
    ]
    if files := {
        file for file in {problem.file for problem in problems} if _mentions(manifests / file, pattern)
    }:
        raise _not_started("\n".join(str(problem) for problem in problems if problem.file in files), field)


def _not_started(cause: str, field: str) -> LayoutError:
    return LayoutError(
        f"{cause}\nThe cluster was not started, because it would ignore spec.{field} and {_VITAL_FIELDS[field][1]}. "
        "Correct the manifest, and run the command again"
    )


def _mentions(path: Path, pattern: re.Pattern[bytes]) -> bool:
    try:
        with path.open("rb") as file:
            raw = file.read(MAX_FILE_BYTES)
    except OSError:
        return False  # The first poll of the directory reports the error.
    # Removing NUL bytes also finds the keys in UTF-16.
    return pattern.search(raw.replace(b"\0", b"")) is not None
