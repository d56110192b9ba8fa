"""The failures of the guide "When a broker fails", a hanging DNS and an unsafe downgrade, on the production Cluster.

Each test prints the status and the pauses that the guide quotes. The failing broker is usually the one from which the
consumers read. Its volume is a small simulated device.

    E2E_INCOMPATIBLE_IMAGE   an image of version 0.4.0, which must reject the volumes
"""

import contextlib
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.real import slow_volume

from e2e import installation, operators
from e2e.demo import READY_S, BrokerPod
from e2e.kube import Kube, condition, wait_for
from e2e.live.applications import TOPIC
from e2e.live.cluster import DNS_TTL_S, NEAREST_BROKER, LiveCluster, own_installation, running
from e2e.live.maintenance import delete_pod
from e2e.names import SYSTEM
from e2e.production import CLUSTER, HOME, SPARE_NODE, WORKING_S, ZONE

pytestmark = pytest.mark.e2e

# Below replica.lag.time.max.ms, after which the ISRs would shrink without any detection.
FAILOVER_S = 25.0
DEVICE_DELAY_S = 0.5
OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"


@dataclass(frozen=True, slots=True)
class Volume:
    """The failing broker's volume, and the process that simulates its device."""

    path: Path
    server_pid: int

    @contextlib.contextmanager
    def slowed(self) -> Iterator[None]:
        """Let the device work only for a moment after each `DEVICE_DELAY_S`."""
        stop = threading.Event()

        def interrupt() -> None:
            while not stop.wait(0.001):
                os.kill(self.server_pid, signal.SIGSTOP)
                stop.wait(DEVICE_DELAY_S)
                os.kill(self.server_pid, signal.SIGCONT)

        thread = threading.Thread(target=interrupt)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    @contextlib.contextmanager
    def filled(self) -> Iterator[None]:
        """Take all space that the broker's user can allocate."""
        ballast = self.path.with_name("ballast")
        try:
            subprocess.run(
                ["fallocate", f"--length={shutil.disk_usage(self.path).free}", ballast], check=True
            )
            yield
        finally:
            ballast.unlink()


@pytest.fixture(scope="module")
def volume(kube: Kube, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Volume]:
    if not kube.environment.is_lab:
        pytest.skip("these faults need the lab: `make e2e-lab`")
    folder = tmp_path_factory.mktemp("device")
    path = folder / "mounted" / "data"
    spec = {
        "capacity": {"storage": "1Ti"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "standard",
        "hostPath": {"path": str(path), "type": "DirectoryOrCreate"},
        "claimRef": {"namespace": HOME, "name": f"data-{CLUSTER}-broker-{NEAREST_BROKER}"},
    }
    with slow_volume.mount(folder / "image", path.parent, size_bytes=4 << 30) as device:
        created = kube.core.create_persistent_volume({"metadata": {"generateName": "device-"}, "spec": spec})
        yield Volume(path, device.server_pid)
        kube.core.delete_persistent_volume(created.metadata.name)


@pytest.fixture(scope="module")
def live(
    kube: Kube, bucket: dict[str, str], volume: Volume, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LiveCluster]:
    with own_installation(kube):
        installation.install_image(kube, kube.environment.image)
        with running(kube, bucket, tmp_path_factory.mktemp("failures")) as cluster:
            kube.kubectl("cordon", SPARE_NODE)  # A node's fault must not affect the applications.
            assert any(volume.path.iterdir()), "the broker has another volume"
            yield cluster


@pytest.fixture
def victim(live: LiveCluster) -> BrokerPod:
    """The broker that will fail, once it has its leaderships."""
    live.wait_until_stable()
    live.wait_for_follower_reads()
    return live.cluster.broker(NEAREST_BROKER)


@pytest.fixture
def leader(live: LiveCluster) -> BrokerPod:
    """The broker that leads the most partitions. Unlike `victim`, it needs no wait after an earlier test's restart."""
    live.cluster.wait_until_ready()
    pod, _ = live.cluster.victim(TOPIC)
    return pod


def _wait_for_failover(live: LiveCluster, broker: BrokerPod, since: float) -> None:
    """Wait until other brokers lead every partition, and all clients have resumed. Then print the status."""

    def has_failed_over() -> bool:
        return all(state["leader"] not in (-1, broker.broker_id) for state in live.partitions())

    wait_for(has_failed_over, FAILOVER_S, "the failover")
    live.timeline.note(f"the failover took {time.time() - since:.1f} s")
    live.applications.wait_for_progress(time.time())
    _print_status(live)


def _print_status(live: LiveCluster) -> None:
    print(live.kube.kubectl("get", "clusters.strandline.io", "--namespace", HOME, "--output=wide"))
    print(live.kube.kubectl("get", "pods", "--namespace", HOME))


def _wait_for_status(live: LiveCluster, since: float, *words: str) -> None:
    wait_for(lambda: live.timeline.find(since, *words), WORKING_S, f"a status with {words}")


def test_a_full_volume(live: LiveCluster, victim: BrokerPod, volume: Volume) -> None:
    with live.observing("full") as report, volume.filled():
        _wait_for_failover(live, victim, report.began)
        _wait_for_status(live, report.began, "DiskPressure")
    assert not report.errors


def test_a_slow_volume(live: LiveCluster, victim: BrokerPod, volume: Volume) -> None:
    live.wait_for_aftermath()  # No broker is demoted shortly after a start.
    with live.observing("slow") as report, volume.slowed():
        _wait_for_failover(live, victim, report.began)
        _wait_for_status(live, report.began, "BrokerDemoted", f"volume of broker {victim.broker_id}")
    assert not report.errors


def test_a_cut_broker(live: LiveCluster, victim: BrokerPod) -> None:
    peers = [pod.ip for pod in live.cluster.brokers() if pod.name != victim.name]
    try:
        with live.observing("cut") as report:
            live.hooks("cut-pods", victim.node, *peers)
            _wait_for_failover(live, victim, report.began)
            _wait_for_status(live, report.began, "BrokerDemoted", "network")
    finally:
        live.hooks("heal", victim.node)
        live.hooks("signal", victim.node, victim.container_id, "TERM")  # A restart ends the demotion.
    assert not report.errors
    assert max(report.pauses.values()).duration_s < 2 * FAILOVER_S


def test_a_hanging_dns_stops_neither_metrics_nor_restore_points(live: LiveCluster) -> None:
    live.cluster.wait_until_ready()
    victim = live.cluster.broker(NEAREST_BROKER)
    with live.observing("hanging DNS") as report:
        live.hooks("dns-pause")
        try:
            time.sleep(DNS_TTL_S + 10)
            delete_pod(live)
            time.sleep(DNS_TTL_S)
            _wait_for_status(live, report.began, "DnsFailing")
            live.wait_for_point(time.time())
            _print_status(live)
            scrapes = f'up{{job="broker", pod!="{victim.name}"}}[{time.time() - report.began:.0f}s]'
            assert live.prometheus.value(f"min(min_over_time({scrapes}))") == 1
        finally:
            live.hooks("dns-resume")
    assert not report.demotions


def test_an_unsafe_downgrade_stops_at_the_first_broker(live: LiveCluster) -> None:
    old_image, image = os.environ.get("E2E_INCOMPATIBLE_IMAGE"), live.kube.environment.image
    if not old_image:
        pytest.skip("E2E_INCOMPATIBLE_IMAGE is not set; `make e2e-lab` sets it")
    live.cluster.wait_until_ready()
    containers = {pod.container_id for pod in live.cluster.brokers()}
    with live.observing("unsafe downgrade") as report:
        live.cluster.patch({"image": old_image})
        try:
            _wait_for_status(live, report.began, "DowngradeRejected=True")
            _print_status(live)
            assert image in condition(live.cluster.cluster(), "Stalled")["message"]
            assert len(containers - {pod.container_id for pod in live.cluster.brokers()}) == 1
        finally:
            live.cluster.patch({"image": image})
        live.cluster.wait_until_ready()
    assert not report.errors


def test_a_lost_node_needs_another_in_its_zone(live: LiveCluster, victim: BrokerPod) -> None:
    kube = live.kube
    active, _ = operators.active_and_standby(kube)
    if active.node == victim.node:  # test_faults.py measures the loss of both.
        kube.kubectl("delete", "pod", "--namespace", SYSTEM, active.name)
        live.wait_for_aftermath()
    zone = kube.core.read_node(victim.node).metadata.labels[ZONE]
    try:
        with live.observing("lost node") as report:
            live.hooks("node-off", victim.node)
            _wait_for_failover(live, victim, report.began)
        with live.observing("replaced node") as report:
            kube.kubectl("taint", "node", victim.node, f"{OUT_OF_SERVICE}=nodeshutdown:NoExecute")
            _wait_for_status(live, report.began, "nodes are available")
            _print_status(live)
            kube.kubectl("label", "--overwrite", "node", SPARE_NODE, f"{ZONE}={zone}")
            kube.kubectl("uncordon", SPARE_NODE)
            wait_for(lambda: all(len(state["isr"]) == 3 for state in live.partitions()), READY_S, "full ISRs")
            assert live.cluster.broker(victim.broker_id).node == SPARE_NODE
    finally:
        kube.kubectl("delete", "node", victim.node)
        live.hooks("node-on", victim.node)


def test_a_killed_broker(live: LiveCluster, leader: BrokerPod) -> None:
    with live.observing("killed") as report:
        live.hooks("signal", leader.node, leader.container_id, "KILL")
        _wait_for_failover(live, leader, report.began)
    assert not report.errors


def test_a_hung_broker(live: LiveCluster, leader: BrokerPod) -> None:
    with live.observing("hung") as report:
        live.hooks("signal", leader.node, leader.container_id, "STOP")
        try:
            _wait_for_failover(live, leader, report.began)
        finally:
            with contextlib.suppress(subprocess.CalledProcessError):  # The kubelet may have killed it.
                live.hooks("signal", leader.node, leader.container_id, "CONT")
