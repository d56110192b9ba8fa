"""Brokers and clients are unaffected while the operator or the API server is unavailable."""

import os
import time

import pytest

from e2e import operators
from e2e.demo import Demo
from e2e.environment import Hooks
from e2e.kube import Kube, wait_for
from e2e.load import Underway
from e2e.measured import Measured
from e2e.names import DEPLOYMENT, SYSTEM

pytestmark = pytest.mark.e2e

OUTAGE_S = float(os.environ.get("E2E_OUTAGE_SECONDS", "120"))


def test_the_operator_is_restarted(demo: Demo, kube: Kube, measured: Measured) -> None:
    with Underway(demo) as load:
        before = demo.leaderships(load.topic)
        began = time.monotonic()
        operators.restart(kube)
        demo.wait_until_ready()
        # Wait longer than a Lease duration, so that a new operator has had time to wrongly declare brokers dead.
        _run_on(load, 15.0)
        gap_s = load.longest_gap(began, time.monotonic())
        assert demo.leaderships(load.topic) == before
    measured.note("operator-restart", gap_s, load.summary)


def test_a_two_minute_operator_outage_changes_no_leader(demo: Demo, kube: Kube, measured: Measured) -> None:
    with Underway(demo) as load:
        before = demo.leaderships(load.topic)
        began = time.monotonic()
        _scale(kube, 0)
        try:
            _run_on(load, OUTAGE_S)
        finally:
            _scale(kube, operators.REPLICAS)
        assert demo.leaderships(load.topic) == before
        demo.wait_until_ready()
        _run_on(load, 15.0)
        gap_s = load.longest_gap(began, time.monotonic())
    measured.note("operator-down", gap_s, load.summary)


def test_clients_survive_a_two_minute_api_server_outage(demo: Demo, hooks: Hooks, measured: Measured) -> None:
    _renew_restarted(demo)
    with Underway(demo) as load:
        pod, partitions = demo.victim(load.topic)
        began = time.monotonic()
        hooks("api-down")
        try:
            _run_on(load, OUTAGE_S / 4)
            unaffected_s = load.longest_gap(began, time.monotonic())
            restarted = time.monotonic()
            hooks("signal", pod.node, pod.container_id, "TERM")
            _run_on(load, OUTAGE_S * 3 / 4)
            load.recovery(partitions, time.monotonic())
            restart_s = load.longest_gap(restarted, time.monotonic(), partitions)
            others = sorted(set(range(load.partitions)) - set(partitions))
            others_s = load.longest_gap(restarted, time.monotonic(), others)
        finally:
            hooks("api-up")
        wait_for(lambda: demo.broker(pod.broker_id).restarts > pod.restarts, 60.0, "the restart to be seen")
        demo.wait_until_ready()
        _run_on(load, 15.0)
        gap_s = load.longest_gap(began, time.monotonic())
    remark = (
        f"{pod.name} and its {len(partitions)} partitions were away {restart_s:.1f} s, the others at most "
        f"{others_s:.1f} s; before it {unaffected_s:.1f} s; {load.summary}"
    )
    measured.note("api-down", gap_s, remark)


def _renew_restarted(demo: Demo) -> None:
    """Replace the pods whose container has already restarted.

    A kubelet waits at least ten seconds before it restarts a container that exits for the second time within ten minutes.
    """
    for broker in demo.brokers():
        if broker.restarts:
            demo.delete_pod(broker)
            wait_for(
                lambda uid=broker.uid: uid not in {one.uid for one in demo.brokers()}, 120.0, "a new pod"
            )
            demo.wait_until_ready()


def _run_on(load: Underway, seconds: float) -> None:
    """Let the load run. Fail early if it cannot write for 30 seconds."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(1.0)
        load.recovery(range(load.partitions), time.monotonic(), timeout_s=60.0)


def _scale(kube: Kube, replicas: int) -> None:
    kube.kubectl("scale", "--namespace", SYSTEM, f"deployment/{DEPLOYMENT}", f"--replicas={replicas}")
    if replicas:
        kube.kubectl("rollout", "status", "--namespace", SYSTEM, f"deployment/{DEPLOYMENT}", "--timeout=180s")
    else:
        kube.kubectl("wait", "--namespace", SYSTEM, "pods", "--all", "--for=delete", "--timeout=60s")
