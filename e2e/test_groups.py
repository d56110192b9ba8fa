"""Share groups and KIP-848 consumer groups keep their progress when every broker's pod is replaced."""

import pytest

from e2e.demo import READY_S, Demo
from e2e.jobs import Jobs
from e2e.kube import wait_for

pytestmark = pytest.mark.e2e


def test_groups_continue_after_all_pods_are_replaced_at_once(demo: Demo) -> None:
    jobs, first, second = Jobs(demo), range(300), range(300, 600)
    jobs.produce(first)
    assert jobs.consume(len(first)) == jobs.work(len(first)) == list(first)
    jobs.produce(second)

    pods = demo.brokers()
    for pod in pods:
        demo.delete_pod(pod, "--force", "--grace-period=0")
    old = {pod.uid for pod in pods}
    wait_for(lambda: old.isdisjoint(pod.uid for pod in demo.brokers()), READY_S, "all pods to be new")
    demo.wait_until_ready()

    assert jobs.consume(len(second)) == jobs.work(len(second)) == list(second)
