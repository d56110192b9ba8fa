"""Keeps a copy of a deleted local Cluster, from which the next `strandline dev` creates it again.

The brokers' copies are not enough. They lack changes made while the brokers were stopped, and a broker that starts without
a Cluster drops its copy.
"""

import json

from strandline_cli.store.layout import DataDir
from strandline_cluster.model import MALFORMED, Cluster, Object


def keep_deleted_cluster(layout: DataDir, cluster: Object) -> None:
    """Save a Cluster before it is deleted. Raises OSError."""
    layout.deleted_cluster_file.write_text(f"{json.dumps(cluster)}\n", encoding="utf-8")


def read_deleted_cluster(layout: DataDir) -> Cluster | None:
    """Return the saved Cluster, or None if the file is missing, incomplete or unreadable."""
    try:
        return Cluster.from_object(json.loads(layout.deleted_cluster_file.read_bytes()))
    except (OSError, *MALFORMED):
        return None
