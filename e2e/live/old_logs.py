"""Gives the lab's Cluster the coordinators' logs of a week-old cluster, which `tests/real/old_cluster` calculates.

The Cluster is suspended meanwhile. It does not get that cluster's topics, so the old offsets belong to unknown topic ids.
"""

import os
import uuid
from pathlib import Path

from tests.real.old_cluster import workload
from tests.real.old_cluster.cleanings import RULES
from tests.real.old_cluster.commits import Layout
from tests.real.old_cluster.history import History
from tests.real.old_cluster.segments import Volumes, read_layout

from e2e.demo import READY_S, Demo
from e2e.kube import wait_for
from e2e.production import CLUSTER, HOME, volume_path
from strandline_cluster.model.cluster_state import ANNOTATION_USES_SHARE_GROUPS, ANNOTATION_USES_TRANSACTIONS
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS

_INTERNAL_PARTITIONS = 50


def write_old_logs(cluster: Demo) -> None:
    """Create all internal topics, stop the brokers, write the logs, and start the brokers again."""
    uses = dict.fromkeys((ANNOTATION_USES_TRANSACTIONS, ANNOTATION_USES_SHARE_GROUPS), "true")
    cluster.kube.patch(HOME, "clusterstates", CLUSTER, {"metadata": {"annotations": uses}})
    paths = [_data_directory(cluster, pod.name) for pod in cluster.brokers()]

    def have_all_logs() -> bool:
        counts = [read_layout(path).partition_counts for path in paths]
        return all(count.get(topic) == _INTERNAL_PARTITIONS for count in counts for topic in INTERNAL_TOPICS)

    wait_for(have_all_logs, READY_S, "the internal topics")
    cluster.patch({"suspended": True})
    wait_for(lambda: not cluster.brokers(), READY_S, "the brokers to stop")
    volumes = Volumes(paths)
    topic_ids = {topic.name: uuid.uuid4() for topic in workload.TOPICS}
    volumes.layout = Layout(topic_ids, volumes.layout.partition_counts)
    History(volumes, workload.WEEK_MS).write_coordinators(RULES["current"])
    volumes.save_checkpoints()
    for path in paths:
        owner = (path / "meta.json").stat()
        for file in path.rglob("*"):
            os.chown(file, owner.st_uid, owner.st_gid)
    cluster.patch({"suspended": False})
    wait_for(cluster.is_well, READY_S, "the brokers to start")


def _data_directory(cluster: Demo, pod: str) -> Path:
    return volume_path(cluster.kube, f"data-{pod}") / "data"
