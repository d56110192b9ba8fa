"""Routine operations, each as fast as Kubernetes and the operator permit. They can be repeated in any order."""

import time
from typing import Any

from e2e import operators
from e2e.demo import READY_S
from e2e.kube import wait_for
from e2e.live.cluster import NEAREST_BROKER, LiveCluster
from e2e.production import CLUSTER, HOME, WORKING_S

# Longer than the brokers' and the operator's Leases.
_API_OUTAGE_S = 15.0
_ROLL_S = 600.0


def drain_nodes(live: LiveCluster) -> None:
    """Drain and uncordon each node. As in a cloud's upgrade, only the disruption budgets delay the next drain."""
    # The applications stay, because their restart would hide a pause.
    options = (
        "--delete-emptydir-data",
        "--pod-selector=app.kubernetes.io/component",
        f"--timeout={WORKING_S}s",
    )
    for node in sorted(node.metadata.name for node in live.kube.core.list_node().items):
        live.timeline.note(f"draining {node}")
        try:
            live.kube.kubectl("drain", node, *options, timeout_s=READY_S)
        finally:
            live.kube.kubectl("uncordon", node)


def delete_pod(live: LiveCluster) -> None:
    """Delete the pod from which the consumers read."""
    live.kube.kubectl("delete", "pod", "--namespace", HOME, live.cluster.broker(NEAREST_BROKER).name)


def change_setting(live: LiveCluster) -> None:
    """Change a setting that restarts the brokers."""
    name = "connections_max_idle_ms"
    current_ms = live.cluster.cluster()["spec"]["brokerConfig"].get(name, 600_000)
    roll(live, {"brokerConfig": {name: current_ms + 1000}})


def roll(live: LiveCluster, spec: dict[str, Any]) -> None:
    """Patch the Cluster's spec, and wait until the operator has replaced every pod."""
    old_uids = {pod.uid for pod in live.cluster.brokers()}
    live.cluster.patch(spec)
    wait_for(lambda: old_uids.isdisjoint(pod.uid for pod in live.cluster.brokers()), _ROLL_S, "new pods", 1.0)


def renew_certificates(live: LiveCluster) -> None:
    """Make the operator issue a new certificate, and wait until every broker has loaded it."""
    expiry = 'strandline_certificate_expiry_timestamp_seconds{use="server"}'
    renewed = f"count({expiry} > {live.prometheus.value(f'max({expiry})')})"
    live.kube.kubectl("delete", "secret", "--namespace", HOME, f"{CLUSTER}-tls")
    broker_count = len(live.cluster.brokers())
    wait_for(lambda: live.prometheus.value(renewed) == broker_count, WORKING_S, "the new certificate", 1.0)


def rotate_bucket_keys(live: LiveCluster) -> None:
    """Put new keys into the Secret, and revoke the old ones when every broker has reloaded it."""

    def reload_count(pod: str) -> int:
        log = live.kube.core.read_namespaced_pod_log(pod, HOME, container="broker")
        return int(log.count("reloaded the bucket's credentials"))

    counts = {pod.name: reload_count(pod.name) for pod in live.cluster.brokers()}
    keys = live.bucket_keys.add()
    content = {"AWS_ACCESS_KEY_ID": keys["access_key"], "AWS_SECRET_ACCESS_KEY": keys["secret_key"]}
    live.kube.core.patch_namespaced_secret("bucket-credentials", HOME, {"stringData": content})
    wait_for(lambda: all(reload_count(pod) > counts[pod] for pod in counts), WORKING_S, "the new keys", 2.0)
    live.bucket_keys.revoke_older()


def restart_operator(live: LiveCluster) -> None:
    """Restart both operators at once."""
    operators.restart(live.kube)
    operators.active_and_standby(live.kube)


def restart_api_server(live: LiveCluster) -> None:
    """Kill the only API server, and start it again."""
    live.hooks("api-down")
    try:
        time.sleep(_API_OUTAGE_S)
    finally:
        live.hooks("api-up")
    operators.active_and_standby(live.kube)


def scale_up_and_down(live: LiveCluster) -> None:
    """Add a broker, and remove it when it has its replicas and leaderships."""
    count = len(live.cluster.brokers())
    try:
        _scale(live, count + 1)
        live.wait_until_stable()
    finally:
        _scale(live, count)


def _scale(live: LiveCluster, count: int) -> None:
    def is_spread() -> bool:
        used = {broker_id for state in live.partitions() for broker_id in state["replicas"]}
        return used == set(range(count)) and live.cluster.is_well()

    live.timeline.note(f"scaling to {count} brokers")
    live.kube.kubectl(
        "scale", "--namespace", HOME, f"clusters.strandline.io/{CLUSTER}", f"--replicas={count}"
    )
    wait_for(is_spread, READY_S, f"replicas on {count} brokers", 1.0)


STEPS = (
    drain_nodes,
    delete_pod,
    change_setting,
    renew_certificates,
    rotate_bucket_keys,
    restart_operator,
    restart_api_server,
    scale_up_and_down,
)
