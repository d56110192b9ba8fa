"""Reads the one manifest that `strandline mirror` or `strandline table` runs."""

from pathlib import Path
from typing import Any, Final

import click

from strandline_cluster.validation import yaml_text

_MAX_BYTES: Final = 1 << 20


def read_manifest(path: Path, kind: str) -> dict[str, Any]:
    """Return the file's only manifest of a kind. Manifests of other kinds are ignored. Raises ClickException."""
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_BYTES + 1)
        if len(data) > _MAX_BYTES:
            raise yaml_text.TextError("is larger than 1 MiB")
        documents = yaml_text.load_documents(yaml_text.decode(data))
    except (OSError, yaml_text.TextError) as error:
        raise click.ClickException(f"{path}: {getattr(error, 'strerror', None) or error}") from None
    manifests = [entry for entry in documents if isinstance(entry, dict) and entry.get("kind") == kind]
    if len(manifests) != 1:
        raise click.ClickException(
            f"{path}: expected one manifest with `kind: {kind}`, found {len(manifests)}"
        )
    return manifests[0]
