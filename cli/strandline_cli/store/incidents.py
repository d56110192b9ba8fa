"""Finds the incidents in a status that wait for a user's decision, for `strandline recover`.

If the cluster cannot finish a recovery by itself, the user must either accept the remaining differences, or choose the
broker whose history the recovery follows.

The user decides by setting an annotation of the Cluster. The status has no field that says which annotation is
expected, but its messages contain the text `ANNOTATION=NAME`, which this module extracts.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.model import ANNOTATION_ACCEPT, ANNOTATION_RECOVER_FROM

# Matches `ANNOTATION=NAME`. The name must end with a word character, so that it excludes a sentence's period.
_SUGGESTED_ANNOTATION: Final = re.compile(
    rf"({re.escape(ANNOTATION_ACCEPT)}|{re.escape(ANNOTATION_RECOVER_FROM)})=([\w.:-]*\w)"
)


class Incident(NamedTuple):
    """An annotation of the Cluster, and the name of the incident that it would resolve."""

    annotation: str
    name: str


def incidents_of(*statuses: Mapping[str, Any]) -> dict[Incident, str]:
    """Return the open incidents in statuses, each with the message that describes it."""
    messages = {}
    for status in statuses:
        # Several entries may mention one incident, and the last one wins. Summary conditions such as Ready come first,
        # so the more specific message of the problem itself replaces theirs.
        entries = [*(status.get("conditions") or ()), *(status.get("problems") or ())]
        for entry in entries:
            text = f"{entry.get('reason')}: {entry.get('message', '')}"
            if entry.get("nextStep"):
                text += f". {entry['nextStep']}"
            for annotation, name in _SUGGESTED_ANNOTATION.findall(text):
                messages[Incident(annotation, name.lower())] = text
    return messages


def awaited_actions(incidents: Mapping[Incident, str]) -> list[str]:
    """Return a line for each open incident, with the command that resolves it."""
    lines = []
    for (annotation, name), message in incidents.items():
        option = f"--accept {name}" if annotation == ANNOTATION_ACCEPT else f"--from {name}/BROKER"
        lines.append(f"{message} (strandline recover {option})")
    return lines
