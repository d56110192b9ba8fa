"""Names of the operator's namespace and Deployment."""

from __future__ import annotations

SYSTEM = "strandline-system"
DEPLOYMENT = "strandline-operator"
