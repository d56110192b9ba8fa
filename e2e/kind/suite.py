"""`make e2e-kind`: the end-to-end tests on a kind cluster of their own, with the S3 server of `make kind`."""

from __future__ import annotations

import os
import subprocess
import sys

from e2e.environment import PORTS_PER_CLUSTER
from e2e.kind import workloads
from e2e.kind.cluster import KindCluster
from e2e.kind.ports import KAFKA_NODE_PORT, LOOPBACK, HostPorts
from e2e.kind.programs import ROOT, SetupError, announce, clean_environment

# The tests run two Clusters at a time.
_DEFAULT_PORTS = HostPorts(29092, 3 * PORTS_PER_CLUSTER)


def run_tests(port: int | None, pytest_arguments: list[str]) -> int:
    """Return pytest's exit status. Raises SetupError."""
    workers = os.environ.get("E2E_WORKERS") or "3"
    if not workers.isdecimal():
        raise SetupError(f"E2E_WORKERS must be a number of worker nodes, not {workers}")
    cluster = KindCluster("strandline-e2e")
    ports = cluster.choose_ports(port, _DEFAULT_PORTS)
    try:
        variables = _prepare(cluster, ports, int(workers))
        announce("Running the tests")
        command = [sys.executable, "-m", "pytest", "e2e", "-m", "e2e", *pytest_arguments]
        return subprocess.run(command, cwd=ROOT, env=clean_environment() | variables, check=False).returncode
    finally:
        if os.environ.get("E2E_KEEP"):
            announce(f"Keeping the cluster; its kubeconfig is {cluster.kubeconfig}")
        else:
            cluster.delete()


def _prepare(cluster: KindCluster, ports: HostPorts, workers: int) -> dict[str, str]:
    """Start the cluster and the S3 server, and return the variables that `e2e.environment` reads."""
    cluster.build_image("strandline", ".")
    cluster.build_image("strandline-client", "e2e/client")
    cluster.start(ports, workers)
    example = workloads.render_example(cluster)
    # Tests power the workers off, and the bucket must stay available.
    example["StatefulSet"]["spec"]["template"]["spec"] |= {
        "nodeSelector": {"node-role.kubernetes.io/control-plane": ""},
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
    }
    workloads.start_s3_server(cluster, example)
    image, client_image = map(cluster.load_built_image, ("strandline", "strandline-client"))
    workloads.wait_for_bucket(cluster)
    credentials = workloads.s3_credentials(cluster)
    return {
        "KUBECONFIG": str(cluster.kubeconfig),
        "KIND_CLUSTER": cluster.name,
        "E2E_HOOKS": str(ROOT / "e2e" / "kind" / "hooks"),
        "E2E_IMAGE": image,
        "E2E_CLIENT_IMAGE": client_image,
        "E2E_PULL_POLICY": "Never",
        "E2E_PORT_MAPPING": f"{ports.kafka}:{KAFKA_NODE_PORT}",
        "E2E_S3_ENDPOINT": workloads.S3_ENDPOINT,
        "E2E_S3_HOST_ENDPOINT": f"http://{LOOPBACK}:{ports.s3}",
        "E2E_S3_BUCKET": workloads.BUCKET,
        "E2E_S3_ACCESS_KEY": credentials["AWS_ACCESS_KEY_ID"],
        "E2E_S3_SECRET_KEY": credentials["AWS_SECRET_ACCESS_KEY"],
    }
