"""Finds the actions that a status asks for. Messages name each action as an annotation with its value."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import chain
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
    # A problem's own condition follows the summary conditions, so its message wins.
    for entry in chain.from_iterable(
        status.get(key) or () for status in statuses for key in ("conditions", "problems")
    ):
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
