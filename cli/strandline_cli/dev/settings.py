"""Warns when `strandline dev` starts without a protective broker setting that its last start had.

A broker setting from `--config` applies to one start only. A user who forgets `ssl_client_auth` at the next start would
therefore silently get a cluster that requires no client certificates. A setting is *protective* if omitting it has such
an effect on security or data. Each start records the names of its protective settings in `settings.json`, so that the
next start can compare.
"""

import json
import os
from collections.abc import Sequence

from strandline_cli.dev.processes import normalize_key
from strandline_cli.store.layout import DataDir

# The protective settings, and what happens without each.
_EFFECTS_OF_OMISSION = {
    "authorizer_class_name": "ACLs are not enforced unless the Cluster has spec.authorization",
    "ssl_client_auth": "clients need no certificate",
    "offsets_retention_minutes": "committed offsets expire after the default time",
    "tiering_region": "the bucket's region comes from the AWS environment",
    "tiering_path_style": "the bucket is addressed in the default style",
    "tiering_encryption_type": "new objects get the bucket's default encryption",
    "tiering_encryption_key_id": "new objects are not encrypted with that KMS key",
    "tiering_ca_file": "the bucket's certificate must come from a public CA",
    "tiering_credentials_directory": "the bucket's credentials come from the AWS environment",
}


def omitted_settings(layout: DataDir, assignments: Sequence[str]) -> list[str]:
    """Return a warning for each protective setting that this start omits, and record those that it has."""
    given = {normalize_key(assignment.partition("=")[0]) for assignment in assignments}
    current = [
        name for name in _EFFECTS_OF_OMISSION if name in given or f"STRANDLINE_{name.upper()}" in os.environ
    ]
    try:
        last = json.loads(layout.settings_file.read_bytes()) if layout.settings_file.exists() else []
        if last != current:
            temporary = layout.settings_file.with_suffix(".tmp")
            temporary.write_text(f"{json.dumps(current)}\n", encoding="utf-8")
            temporary.replace(layout.settings_file)
    except (OSError, ValueError) as error:
        # A full disk must not prevent the start, because only a running cluster can free space.
        return [
            f"the settings cannot be compared with those of the last start: {layout.settings_file}: {error}"
        ]
    return [
        f"the last start had --config {name} and this one does not, so {effect}"
        for name, effect in _EFFECTS_OF_OMISSION.items()
        if name in last and name not in current
    ]
