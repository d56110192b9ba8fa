"""Reads the Cluster that the brokers have saved with their views, so that a deleted one returns with its settings."""

from __future__ import annotations

import contextlib
from typing import Any, Final

from strandline_broker.server.volume import STATE_FILE
from strandline_cli.store.layout import DataDir
from strandline_cluster.model import MALFORMED, Cluster
from strandline_cluster.view import ClusterCache

# These fields are requests to an earlier start, and not settings.
_OMITTED_FIELDS: Final = ("suspended", "bootstrap")


def saved_cluster_spec(layout: DataDir, name: str) -> dict[str, Any]:
    """Return the newest spec that a broker has saved, or an empty one. Missing and damaged files are skipped."""
    copies: list[tuple[tuple[int, int], Cluster]] = []
    for broker_id in layout.broker_ids():
        view = ClusterCache(name, broker_id)
        with contextlib.suppress(OSError, *MALFORMED):
            view.from_bytes((layout.broker_dir(broker_id) / "data" / STATE_FILE).read_bytes())
            if view.state is not None and (cluster := view.last_cluster) is not None:
                copies.append(((view.state.recovery.era, int(cluster.meta.resource_version)), cluster))
    if not copies:
        return {}
    _, newest = max(copies, key=lambda copy: copy[0])
    return {field: value for field, value in newest.spec.items() if field not in _OMITTED_FIELDS}
