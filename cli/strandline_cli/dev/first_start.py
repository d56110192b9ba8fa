"""Stops `strandline dev` from starting if an invalid Cluster manifest would make the start harmful.

`strandline dev --manifests DIR` normally reports an invalid manifest and continues without it, because it applies the
corrected file as soon as the user saves it. For two fields of the Cluster's spec, called *vital* here, that would be too
late:

- Without `authorization`, every client could do everything until the manifest is corrected.
- Without `bootstrap`, which selects what is restored from the bucket, the cluster would restore its newest predecessor
  or start empty. It would then ignore the corrected manifest.

An invalid file may not even be YAML, so this module searches its text for the keys of these fields. It also reads the
number of brokers from the manifest, which the command needs before it starts any.
"""

import re
from pathlib import Path
from typing import NamedTuple

from strandline_cli.store.layout import LayoutError
from strandline_cluster.model import CLUSTER
from strandline_cluster.validation.manifests import MAX_FILE_BYTES, FolderContent, load_path


class _VitalField(NamedTuple):
    """A field of the Cluster's spec that must not be ignored just because its manifest is invalid."""

    key_pattern: bytes
    """Matches the field's key or a key inside it. Either is enough, because the other may be misspelled."""
    consequence: str
    """What the cluster would do without the field."""


_VITAL_FIELDS = {
    "bootstrap": _VitalField(rb"bootstrap|from[_-]?bucket", "start empty or with other records"),
    "authorization": _VitalField(rb"authori[sz]ation|super[_-]?users", "let every client do everything"),
}


def declared_brokers(manifests: Path) -> int | None:
    """Return `spec.replicas` of the first Cluster manifest in `manifests`, or None if it is not given.

    This also checks the vital fields. It raises LayoutError if the valid Cluster manifest lacks one, or there is no such
    manifest, and an invalid file seems to set that field.
    """
    content = load_path(manifests)
    cluster = next((document for document in content.documents if document.key.kind == CLUSTER), None)
    # `cluster.given` has the fields that the manifest sets itself, as opposed to those filled in with defaults.
    for field in _VITAL_FIELDS:
        if cluster is None or field not in cluster.given:
            _reject_invalid_request(manifests, content, field)
    if cluster is None or "replicas" not in cluster.given:
        return None
    return int(cluster.object["spec"]["replicas"])


def require_no_authorization(manifests: Path, content: FolderContent) -> None:
    """Raise LayoutError if the manifests request authorization.

    The caller has applied the manifests and found that authorization is off. That is safe only if no manifest asked for
    it. A request can have been lost because its file is invalid, or because a valid Cluster manifest was rejected or
    replaced.
    """
    _reject_invalid_request(manifests, content, "authorization")
    for document in content.documents:
        if document.key.kind == CLUSTER and "authorization" in document.given:
            raise _not_started(
                f"{document.file}: Cluster {document.key.name} was rejected or replaced", "authorization"
            )


def _reject_invalid_request(manifests: Path, content: FolderContent, field: str) -> None:
    """Raise LayoutError if a file with an invalid manifest seems to set `field`.

    Such a file may not even be YAML, so its text is searched for the field's keys.
    """
    pattern = re.compile(rb"(%b)[\"']?\s*:" % _VITAL_FIELDS[field].key_pattern, re.IGNORECASE)
    # Ignore invalid Users and Topics. A User has a field `authorization` too, but ignoring a User grants no permission.
    problems = [
        problem for problem in content.problems if not problem.object_name.startswith(("User ", "Topic "))
    ]
    invalid_files = {problem.file for problem in problems}
    requesting_files = {file for file in invalid_files if _file_matches(manifests / file, pattern)}
    if requesting_files:
        causes = [str(problem) for problem in problems if problem.file in requesting_files]
        raise _not_started("\n".join(causes), field)


def _not_started(cause: str, field: str) -> LayoutError:
    consequence = _VITAL_FIELDS[field].consequence
    return LayoutError(
        f"{cause}\nThe cluster was not started, because it would ignore spec.{field} and {consequence}. "
        "Correct the manifest, and run the command again"
    )


def _file_matches(path: Path, pattern: re.Pattern[bytes]) -> bool:
    try:
        with path.open("rb") as file:
            raw = file.read(MAX_FILE_BYTES)
    except OSError:
        return False  # The first poll of the directory reports the error.
    # In a UTF-16 file, each ASCII letter comes with a zero byte. Without those bytes, the pattern matches there too.
    return pattern.search(raw.replace(b"\0", b"")) is not None
