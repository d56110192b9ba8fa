"""States that a Cluster is open, for the tests whose clients have no credentials."""

from collections.abc import Mapping
from typing import Any

NO_AUTHENTICATION = {"type": "none"}


def opened(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return a spec that is open wherever `spec` says nothing. Without listeners, it has PLAIN on port 9092."""
    given = spec.get("listeners") or [{"name": "PLAIN", "port": 9092}]
    listeners = [{"authentication": dict(NO_AUTHENTICATION), **listener} for listener in given]
    stated = {**spec, "listeners": listeners}
    if any(listener["authentication"] != NO_AUTHENTICATION for listener in listeners):
        stated.setdefault("authorization", {"type": "simple", "allowEveryoneIfNoAclFound": True})
    return stated
