"""The production manifest keeps its three brokers in three zones while every node is replaced."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.demo import READY_S, BrokerPod, Demo
from e2e.environment import Hooks
from e2e.installation import remove_namespace
from e2e.kube import Kube, wait_for
from e2e.production import CLUSTER, HOME, TENANT, ZONE, follow_guide, spare_node

pytestmark = pytest.mark.e2e


@pytest.fixture
def production(operator: Kube, hooks: Hooks, bucket: dict[str, str], tmp_path: Path) -> Iterator[Demo]:
    """The Cluster, and a free node in the first zone, which would attract any evicted broker."""
    if not operator.environment.is_lab:
        pytest.skip("only the lab can add nodes: `make e2e-lab`")
    try:
        follow_guide(operator, bucket, tmp_path, keep_placement=True)
        with spare_node(operator, hooks):
            yield Demo(operator, HOME, CLUSTER)
    finally:
        for namespace in (TENANT, HOME):
            remove_namespace(operator, namespace)


def _assert_separate_zones(cluster: Demo) -> None:
    zone_of = {node.metadata.name: node.metadata.labels[ZONE] for node in cluster.kube.core.list_node().items}
    zones = [zone_of[pod.node] for pod in cluster.brokers() if pod.node]
    print("zones of the scheduled brokers:", zones)
    assert len(set(zones)) == len(zones), f"two brokers share a zone: {zones}"


def _wait_for_scheduler(cluster: Demo, former: BrokerPod) -> None:
    """Wait until the scheduler has placed the successor of a pod, or has found no node for it."""

    def has_decided() -> bool:
        pods = cluster.kube.core.list_namespaced_pod(
            HOME, field_selector=f"metadata.name={former.name}"
        ).items
        return any(pod.metadata.uid != former.uid and pod.status.conditions for pod in pods)

    wait_for(has_decided, READY_S, f"the scheduler to see the new {former.name}")


def test_a_node_pool_upgrade_never_puts_two_brokers_in_one_zone(production: Demo, hooks: Hooks) -> None:
    kube = production.kube
    production.wait_until_ready()
    for pod in production.brokers():
        try:
            # The Clusters of other tests stay where they are.
            kube.kubectl(
                "drain", pod.node, "--delete-emptydir-data", f"--pod-selector=strandline.io/cluster={CLUSTER}"
            )
            _wait_for_scheduler(production, pod)
            _assert_separate_zones(production)

            hooks("node-off", pod.node)
            kube.kubectl("delete", "node", pod.node)
            # The zone may have no node now. A new pod makes the scheduler decide again without its backoff.
            successor = production.broker(pod.broker_id)
            if not successor.node:
                production.delete_pod(successor)
                _wait_for_scheduler(production, successor)
                _assert_separate_zones(production)
        finally:
            hooks("node-on", pod.node)
            kube.kubectl("uncordon", pod.node)
        production.wait_until_ready()
        _assert_separate_zones(production)
