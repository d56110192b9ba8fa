"""The production Cluster, with TLS between its brokers, is upgraded from the earlier version and rolled back.

The steps are those of docs/guides/upgrade.md.
The tests share the Cluster, and run in this order.
"""

from collections.abc import Iterator

import pytest

from e2e import documented, installation, operators
from e2e.bucketed import Bucket, list_keys
from e2e.environment import Release
from e2e.kube import Kube, wait_for
from e2e.live.cluster import LiveCluster, own_installation, running
from e2e.live.maintenance import roll
from e2e.names import SYSTEM
from e2e.production import CLUSTER, HOME, WORKING_S

pytestmark = pytest.mark.e2e

WITH_TAILS = {"tiering_tail_interval_ms": 10_000}


@pytest.fixture(scope="module")
def live(
    kube: Kube, bucket: Bucket, previous_release: Release, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LiveCluster]:
    with own_installation(kube):
        installation.install_image(kube, previous_release.image, previous_release.chart)
        folder, manifest = tmp_path_factory.mktemp("upgrade"), previous_release.production_manifest
        with running(kube, bucket, folder, WITH_TAILS, manifest=manifest) as cluster:
            yield cluster


def _containers(live: LiveCluster) -> set[str]:
    return {pod.container_id for pod in live.cluster.brokers()}


def _wait_for_operator(live: LiveCluster) -> None:
    active, _ = operators.active_and_standby(live.kube)
    operators.wait_for_passes(live.kube, active, HOME, CLUSTER, count=2)
    live.cluster.wait_until_ready()


def _has_tails(live: LiveCluster, bucket: Bucket) -> bool:
    prefix = live.cluster.cluster()["spec"]["tiering"]["prefix"]
    return any(key.endswith(".tail") for key in list_keys(bucket, f"{prefix}/"))


def _roll_to(live: LiveCluster, image: str) -> None:
    assert live.cluster.cluster()["spec"].get("interBrokerEncryption", "Tls") == "Tls"
    roll(live, {"image": image})
    live.wait_for_aftermath()
    assert {pod.image for pod in live.cluster.brokers()} == {image}


def test_the_upgrade_causes_no_error(live: LiveCluster, bucket: Bucket) -> None:
    with live.observing("upgrade") as report:
        containers = _containers(live)
        documented.run(live.kube.environment, "upgrade-operator")
        _wait_for_operator(live)
        assert _containers(live) == containers, "the new operator has restarted a broker"
        _roll_to(live, live.kube.environment.image)
        wait_for(lambda: _has_tails(live, bucket), WORKING_S, "a tail", interval_s=2.0)
    report.assert_unnoticed()


def test_the_way_back_causes_no_error(live: LiveCluster, previous_release: Release) -> None:
    with live.observing("rollback") as report:
        _roll_to(live, previous_release.image)
        containers = _containers(live)
        live.kube.helm("rollback", installation.RELEASE, "1", "--namespace", SYSTEM, "--wait")
        _wait_for_operator(live)
        assert _containers(live) == containers, "the earlier operator has restarted a broker"
    report.assert_unnoticed()
