"""Reads the Cluster manifest before the first start of a data directory, for decisions that a later poll cannot undo."""

from __future__ import annotations

import re
from pathlib import Path

from strandline_broker.cluster.model import CLUSTER
from strandline_cli.store.layout import LayoutError
from strandline_operator.validation.manifests import MAX_FILE_BYTES, load_path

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
    for field, (keys, consequence) in _VITAL_FIELDS.items():
        if cluster is not None and field in cluster.given:
            continue
        pattern = re.compile(rb"(%b)[\"']?\s*:" % keys, re.IGNORECASE)
        if files := {file for file in content.bad_files if _mentions(manifests / file, pattern)}:
            problems = "\n".join(str(one) for one in content.problems if one.file in files)
            raise LayoutError(
                f"{problems}\nThe cluster was not started, because it would ignore spec.{field} and {consequence}. "
                "Correct the manifest, and run the command again"
            )
    if cluster is None or "replicas" not in cluster.given:
        return None
    return int(cluster.object["spec"]["replicas"])


def _mentions(path: Path, pattern: re.Pattern[bytes]) -> bool:
    try:
        with path.open("rb") as file:
            raw = file.read(MAX_FILE_BYTES)
    except OSError:
        return False  # The first poll of the directory reports the error.
    # Removing NUL bytes also finds the keys in UTF-16.
    return pattern.search(raw.replace(b"\0", b"")) is not None
