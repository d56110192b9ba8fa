"""After each kind of broker failure, its partitions must accept writes again soon and lose no acknowledged record."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from e2e import operators
from e2e.demo import BrokerPod, Demo
from e2e.environment import Hooks
from e2e.kube import Kube, wait_for
from e2e.load import Underway
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

TIMEOUT_S = 120.0


class Fault:
    """Breaks the broker that leads most partitions of a loaded topic, and measures their longest write outage."""

    def __init__(self, demo: Demo, measured: Measured, measure: str) -> None:
        self._demo = demo
        self._measured = measured
        self._measure = measure

    @contextmanager
    def at(self, break_it: Callable[[BrokerPod], None], spared_node: str = "") -> Iterator[None]:
        """Inject the fault. The block runs once the partitions accept writes again, and then the cluster must recover."""
        with Underway(self._demo) as load:
            pod, partitions = self._demo.victim(load.topic, spared_node)
            before = self._demo.leaderships(load.topic)
            began = time.monotonic()
            break_it(pod)
            wait_for(lambda: self._moved(load.topic, before, partitions), TIMEOUT_S, "leaders to change")
            load.recovery(partitions, time.monotonic())
            yield
            self._demo.wait_until_ready()
            # Measure up to the end, because the fault may take effect late and the recovery may interrupt writes too.
            gap_s = load.longest_gap(began, load.recovery(partitions, time.monotonic()), partitions)
        remark = f"{pod.name}, leader of {len(partitions)} partitions; {load.summary}"
        self._measured.note(self._measure, gap_s, remark)

    def _moved(self, topic: str, before: dict[int, tuple[int, int]], partitions: list[int]) -> bool:
        now = self._demo.leaderships(topic)
        return all(now[partition] != before[partition] for partition in partitions)


def test_a_container_is_killed(demo: Demo, hooks: Hooks, measured: Measured) -> None:
    fault = Fault(demo, measured, "kill")
    with fault.at(lambda pod: hooks("signal", pod.node, pod.container_id, "KILL")):
        pass


def test_a_pod_is_deleted(demo: Demo, measured: Measured) -> None:
    fault = Fault(demo, measured, "delete-pod")
    with fault.at(demo.delete_pod):
        pass


def test_a_pod_is_deleted_without_grace(demo: Demo, measured: Measured) -> None:
    fault = Fault(demo, measured, "force-delete")
    with fault.at(lambda pod: demo.delete_pod(pod, "--force", "--grace-period=0")):
        pass


def test_a_node_loses_its_power(demo: Demo, hooks: Hooks, measured: Measured, operator_node: str) -> None:
    off: list[str] = []

    def power_off(pod: BrokerPod) -> None:
        off.append(pod.node)
        hooks("node-off", pod.node)

    fault = Fault(demo, measured, "node-off")
    try:
        with fault.at(power_off, spared_node=operator_node):
            hooks("node-on", off.pop())
    finally:
        for node in off:
            hooks("node-on", node)


def test_the_active_operators_node_loses_its_power(
    demo: Demo, kube: Kube, hooks: Hooks, measured: Measured
) -> None:
    with Underway(demo) as load:
        active, standby = operators.active_and_standby(kube)
        assert standby.node != active.node
        lost = {pod.broker_id for pod in demo.brokers() if pod.node == active.node}

        def leaders() -> set[int]:
            return {leader for leader, _ in demo.leaderships(load.topic).values()}

        assert lost & leaders(), f"{active.node} hosts no leader"
        began = time.monotonic()
        hooks("node-off", active.node)
        try:
            wait_for(lambda: leaders().isdisjoint({-1, *lost}), TIMEOUT_S, "leaders on the other nodes", 0.5)
            elected_s = time.monotonic() - began
            gap_s = load.longest_gap(began, load.recovery(range(load.partitions), time.monotonic()))
            assert operators.lease_holder(kube) == standby.name
        finally:
            hooks("node-on", active.node)
        demo.wait_until_ready()
    operators.active_and_standby(kube)
    measured.note("operator-node-off", gap_s, f"new leaders after {elected_s:.1f} s; {load.summary}")
