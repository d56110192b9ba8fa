"""The operator's pods: which one is active, and what they report."""

from dataclasses import dataclass

from e2e.kube import Kube, wait_for
from e2e.names import DEPLOYMENT, SYSTEM

REPLICAS = 2
_LEASE = "strandline-operator"
_PORT = 8080


@dataclass(frozen=True, slots=True)
class OperatorPod:
    """A ready operator."""

    name: str
    node: str


def active_and_standby(kube: Kube) -> tuple[OperatorPod, OperatorPod]:
    """Wait until two operators are ready and one of them holds the Lease."""

    def look() -> tuple[OperatorPod, OperatorPod] | None:
        pods = {
            pod.metadata.name: OperatorPod(pod.metadata.name, pod.spec.node_name)
            for pod in kube.core.list_namespaced_pod(SYSTEM, _request_timeout=15).items
            if pod.metadata.deletion_timestamp is None
            and any(one.type == "Ready" and one.status == "True" for one in pod.status.conditions or ())
        }
        active = pods.pop(lease_holder(kube), None)
        return (active, pods.popitem()[1]) if active is not None and len(pods) == 1 else None

    found = wait_for(look, 300.0, f"two ready pods of {DEPLOYMENT}", interval_s=1.0)
    assert found is not None
    return found


def restart(kube: Kube) -> None:
    """Delete the pods of all operators, and wait for their successors."""
    kube.kubectl("delete", "pods", "--namespace", SYSTEM, "--all", "--wait=true")
    kube.kubectl("rollout", "status", "--namespace", SYSTEM, f"deployment/{DEPLOYMENT}", "--timeout=120s")


def lease_holder(kube: Kube) -> str:
    """Return the name of the pod that holds the operator's Lease."""
    return kube.kubectl(
        "get", "lease", _LEASE, "--namespace", SYSTEM, "--output=jsonpath={.spec.holderIdentity}"
    )


def metrics(kube: Kube, pod: OperatorPod) -> list[str]:
    """Return the lines of an operator's metrics."""
    path = f"/api/v1/namespaces/{SYSTEM}/pods/{pod.name}:{_PORT}/proxy/metrics"
    return kube.kubectl("get", "--raw", path).splitlines()


def wait_for_passes(kube: Kube, pod: OperatorPod, namespace: str, cluster: str, *, count: int) -> None:
    """Wait until an operator has reconciled a Cluster's Kubernetes objects `count` times."""
    labels = f'cluster_name="{cluster}",cluster_namespace="{namespace}",loop="resources"'
    series = f"reconcile_duration_seconds_count{{{labels}}}"

    def passes() -> float:
        return sum(float(line.split()[-1]) for line in metrics(kube, pod) if series in line)

    wait_for(lambda: passes() >= count, 300.0, f"{pod.name} to reconcile Cluster {cluster}", interval_s=1.0)


def log(kube: Kube, pod: OperatorPod) -> list[str]:
    """Return the lines of an operator's log."""
    return kube.kubectl("logs", "--namespace", SYSTEM, pod.name).splitlines()
