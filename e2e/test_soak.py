"""The production Cluster, with its own intervals and 300 active partitions, runs for hours without an incident.

    E2E_SOAK_MINUTES   the duration after the warm-up; without it, this module is not collected
    E2E_OLD_CLUSTER    not empty: the coordinators' logs are those of a week-old cluster

The tests judge one shared run. `python -m e2e.soak` summarizes and plots its recording.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from e2e import installation
from e2e.demo import READY_S, Demo
from e2e.kube import Kube, wait_for
from e2e.live.applications import ROLES, Applications, Workload
from e2e.live.cluster import NEAREST_BROKER, own_installation, wait_until_stable
from e2e.live.old_logs import write_old_logs
from e2e.names import SYSTEM
from e2e.production import CLUSTER, HOME, ZONE, follow_guide
from e2e.prometheus import monitoring
from e2e.soak.changes import recording_changes
from e2e.soak.observer import observe
from e2e.soak.recording import INTERVAL_S, RECORDINGS, Recorder, Recording
from e2e.soak.sources import lab_sources

pytestmark = pytest.mark.e2e

# Each producer reaches all partitions of its topic within a minute.
WORKLOAD = Workload(
    partition_count=150, round_size=2, transaction_pause_ms=500, roles=(*ROLES, "commits"), topic_config={}
)
# A merge needs 17 objects of a partition, and each restore point adds one.
POINTS_UNTIL_MERGE = 20
# The writer announces a tail once a minute, and a new point may take the place of one announcement.
MAX_WAIT_FOR_TAIL_S = 150


@dataclass(frozen=True, slots=True)
class Soak:
    """A finished run, whose Cluster and applications are still running."""

    recording: Recording
    applications: Applications
    point_interval_s: int


@pytest.fixture(scope="module")
def soak(kube: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Soak]:
    minutes = os.environ.get("E2E_SOAK_MINUTES", "")
    assert minutes.isdecimal(), "set E2E_SOAK_MINUTES to a whole number, such as 120"
    cluster, applications = Demo(kube, HOME, CLUSTER), Applications(kube, WORKLOAD)
    folder = tmp_path_factory.mktemp("soak")
    with own_installation(kube):
        installation.install_image(kube, kube.environment.image)
        follow_guide(kube, bucket, folder, keep_placement=True)
        if os.environ.get("E2E_OLD_CLUSTER"):
            write_old_logs(cluster)
        point_interval_ms = cluster.cluster()["spec"]["brokerConfig"]["tiering_restore_point_interval_ms"]
        recorder = Recorder(RECORDINGS / time.strftime("%Y%m%d-%H%M%S", time.gmtime()))
        with recording_changes(kube, recorder):
            node = cluster.broker(NEAREST_BROKER).node
            rack = kube.core.read_node(node).metadata.labels[ZONE]
            applications.start(folder, node=node, racks={"java": rack, "librdkafka": rack})
            wait_until_stable(cluster)
            _record(cluster, recorder, 60 * int(minutes))
        yield Soak(Recording(recorder.folder), applications, int(point_interval_ms) // 1000)


def _record(cluster: Demo, recorder: Recorder, duration_s: float) -> None:
    # Prometheus starts after the warm-up, which would otherwise stay in the alerts' windows for up to 30 minutes.
    with monitoring(cluster.kube, (SYSTEM, HOME), recorder.folder, INTERVAL_S) as prometheus:
        wait_for(lambda: prometheus.value("sum(up)") == 5, READY_S, "three brokers and two operators", 1.0)
        time.sleep(INTERVAL_S)  # An alert about the warm-up must become pending before the start.
        print("brokers:", *(series["metric"]["form"] for series in prometheus.query("strandline_build_info")))
        with lab_sources(cluster, prometheus, recorder) as sources:
            observe(sources, recorder, duration_s)


def test_no_problem_occurred(soak: Soak) -> None:
    problems = soak.recording.problems()
    assert not problems, "\n".join(map(str, problems[:50]))


def test_no_acknowledged_record_is_lost(soak: Soak) -> None:
    soak.applications.assert_stored()
    soak.applications.wait_for_progress(soak.recording.ended)


def test_every_partition_was_active_between_any_two_restore_points(soak: Soak) -> None:
    soak.applications.refresh()
    for name, client in soak.applications.clients.items():
        pause = client.longest_pause(soak.recording.began, soak.recording.ended)
        assert pause.duration_s < soak.point_interval_s, name


def test_restore_points_and_merges_took_place(soak: Soak) -> None:
    recording = soak.recording
    due_count = (recording.ended - recording.began) // soak.point_interval_s
    assert sum(at >= recording.began for at in recording.point_times()) >= due_count - 1
    if due_count >= POINTS_UNTIL_MERGE:
        assert any(sample.value for sample in recording.samples["strandline_tier_merges_total"])


def test_tails_were_taken_throughout(soak: Soak) -> None:
    assert soak.recording.longest_wait_for_tail_s() < MAX_WAIT_FOR_TAIL_S
    assert any(sample.labels["kind"] == ".tail" for sample in soak.recording.samples["bucket_objects"])
