"""Names of the operator's namespace and Deployment."""

from __future__ import annotations

SYSTEM = "strandline-system"
DEPLOYMENT = "strandline-operator"
# The tests delete these namespaces. The upgrade test uses `shop`, as the docs do.
TEST_NAMESPACES = (
    "strandline-e2e",
    "strandline-mistakes",
    "strandline-pods",
    "strandline-recovery",
    "strandline-staging",
    "shop",
)
