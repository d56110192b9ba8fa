"""Finds the incidents in a status that wait for a user's decision, for `strandline recover`.

The user resolves an incident by setting an annotation of the Cluster. The status has no field for that annotation. Its
messages contain the text `ANNOTATION=NAME`, which this module extracts.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.model import ANNOTATION_ACCEPT, ANNOTATION_RECOVER_FROM

_ACTION: Final = re.compile(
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
        # A problem's own condition follows the summary conditions, so its message replaces theirs.
        entries = [*(status.get("conditions") or ()), *(status.get("problems") or ())]
        for entry in entries:
            text = f"{entry.get('reason')}: {entry.get('message', '')} {entry.get('nextStep', '')}".rstrip()
            for annotation, name in _ACTION.findall(text):
                messages[Incident(annotation, name.lower())] = text
    return messages


def awaited_actions(incidents: Mapping[Incident, str]) -> list[str]:
    """Return a line for each open incident, with the command that resolves it."""
    lines = []
    for (annotation, name), message in incidents.items():
        option = f"--accept {name}" if annotation == ANNOTATION_ACCEPT else f"--from {name}/BROKER"
        lines.append(f"{message} (strandline recover {option})")
    return lines
