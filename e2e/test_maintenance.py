"""Routine maintenance of the production Cluster causes no lost record, error, stall, demotion or firing alert.

    E2E_MAINTENANCE_ROUNDS   how often all steps run (default 1)
    E2E_BROKER_CONFIG        additions to `spec.brokerConfig`, as a JSON object
    E2E_OLD_CLUSTER          not empty: the coordinators' logs are those of a week-old cluster

Each step is a test, so `-k` selects steps. They share the Cluster and its applications.
"""

import json
import os
from collections.abc import Callable, Iterator

import pytest

from e2e import installation
from e2e.kube import Kube
from e2e.live.cluster import LiveCluster, own_installation, running
from e2e.live.maintenance import STEPS
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

ROUNDS = int(os.environ.get("E2E_MAINTENANCE_ROUNDS") or 1)
TRAFFIC_METRICS = {
    "strandline_zone_bytes_total": "traffic, zone",
    "strandline_topic_sent_bytes_total": "pod",
    "strandline_replication_compression_input_bytes_total": "namespace",
    "strandline_replication_compression_output_bytes_total": "namespace",
}


@pytest.fixture(scope="module")
def live(
    kube: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LiveCluster]:
    broker_config = json.loads(os.environ.get("E2E_BROKER_CONFIG") or "{}")
    with own_installation(kube):
        installation.install_image(kube, kube.environment.image)
        folder, is_old = tmp_path_factory.mktemp("maintenance"), bool(os.environ.get("E2E_OLD_CLUSTER"))
        with running(kube, bucket, folder, broker_config, is_old=is_old) as cluster:
            cluster.wait_for_follower_reads(is_rack_inferred="rack_subnets" in broker_config)
            yield cluster


@pytest.mark.parametrize("step", STEPS * ROUNDS)
def test_a_step_goes_unnoticed(
    live: LiveCluster, step: Callable[[LiveCluster], None], measured: Measured
) -> None:
    with live.observing(step.__name__) as report:
        step(live)
        live.wait_for_aftermath()
    measured.saw(report.name, str(report).splitlines())
    _print_traffic(live, report.duration_s)
    report.assert_unnoticed()


def _print_traffic(live: LiveCluster, window_s: float) -> None:
    """Print the bytes of a step, which show whether follower reads and compressed replication were in effect."""
    for metric, labels in TRAFFIC_METRICS.items():
        for series in live.prometheus.query(f"sum by ({labels}) (increase({metric}[{window_s:.0f}s]))"):
            print(" ", metric, *series["metric"].values(), f"{float(series['value'][1]):.0f}")


def test_objects_were_merged_meanwhile(live: LiveCluster) -> None:
    live.wait_for_merge()
