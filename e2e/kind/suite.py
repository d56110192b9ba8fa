"""`make e2e-kind`: the end-to-end tests on a kind cluster of their own, with the S3 server of `make kind`."""

import os
import shutil
import subprocess
import sys

from e2e import shards
from e2e.environment import PORTS_PER_CLUSTER
from e2e.kind import workloads
from e2e.kind.cluster import KindCluster, has_image
from e2e.kind.ports import KAFKA_NODE_PORT, LOOPBACK, HostPorts
from e2e.kind.programs import ROOT, SetupError, announce, clean_environment, run

# The tests run two Clusters at a time.
_DEFAULT_PORTS = HostPorts(29092, 3 * PORTS_PER_CLUSTER)
_CLUSTER = "strandline-e2e"
_PREVIOUS = ROOT / ".cache" / "kind" / "previous"
_CONTEXTS = {"strandline": ".", "strandline-client": "e2e/client", "strandline-previous": str(_PREVIOUS)}
# For test_openshift.py: the check of owner references that OpenShift enables, and policies that assign user ids.
_ADMISSION_PATCH = """\
kind: ClusterConfiguration
apiServer:
  extraArgs:
    enable-admission-plugins: NodeRestriction,OwnerReferencesPermissionEnforcement
"""
_OPENSHIFT_SETTINGS = {
    "featureGates": {"MutatingAdmissionPolicy": True},
    "runtimeConfig": {"admissionregistration.k8s.io/v1beta1": "true"},
    "kubeadmConfigPatches": [_ADMISSION_PATCH],
}


def save_images(archive: str) -> None:
    """Build all images of the tests into an archive for `docker load`. Raises SetupError."""
    cluster = KindCluster(_CLUSTER)
    _extract_previous()
    for repository, context in _CONTEXTS.items():
        cluster.build_image(repository, context)
    run("docker", "save", "--output", archive, *map(cluster.built_name, _CONTEXTS))


def run_tests(port: int | None, pytest_arguments: list[str]) -> int:
    """Return pytest's exit status. Raises SetupError."""
    workers = os.environ.get("E2E_WORKERS") or "3"
    if not workers.isdecimal():
        raise SetupError(f"E2E_WORKERS must be a number of worker nodes, not {workers}")
    try:
        modules = shards.selected_modules(os.environ)
    except shards.ShardError as error:
        raise SetupError(str(error)) from None
    cluster = KindCluster(_CLUSTER)
    ports = cluster.choose_ports(port, _DEFAULT_PORTS)
    try:
        variables = _prepare(cluster, ports, int(workers), modules)
        announce("Running the tests")
        command = [sys.executable, "-m", "pytest", "e2e", "-m", "e2e", *pytest_arguments]
        return subprocess.run(command, cwd=ROOT, env=clean_environment() | variables, check=False).returncode
    finally:
        if os.environ.get("E2E_KEEP"):
            announce(f"Keeping the cluster; its kubeconfig is {cluster.kubeconfig}")
        else:
            cluster.delete()


def _extract_previous() -> None:
    """Write the files of the version from which the upgrade tests start."""
    commit = os.environ.get("E2E_PREVIOUS_COMMIT") or (ROOT / "e2e" / "previous-commit").read_text().strip()
    archive = _PREVIOUS.with_suffix(".tar")
    shutil.rmtree(_PREVIOUS, ignore_errors=True)
    _PREVIOUS.mkdir(parents=True)
    try:
        run("git", "archive", f"--output={archive}", commit)
    except SetupError as error:
        raise SetupError(f"{error}\nRun `git fetch --unshallow`, or set E2E_PREVIOUS_COMMIT") from None
    run("tar", "-xf", str(archive), "-C", str(_PREVIOUS))
    archive.unlink()


def _provide_image(cluster: KindCluster, repository: str) -> None:
    if not os.environ.get("E2E_SKIP_IMAGES"):
        cluster.build_image(repository, _CONTEXTS[repository])
    elif not has_image(name := cluster.built_name(repository)):
        raise SetupError(
            f"Docker lacks {name}; load the archive of `e2e.kind images`, or unset E2E_SKIP_IMAGES"
        )


def _provide_previous(cluster: KindCluster) -> dict[str, str]:
    """Load the earlier version's image into the nodes, and return the variables that name it and its chart."""
    _extract_previous()
    _provide_image(cluster, "strandline-previous")
    return {
        "E2E_PREVIOUS_IMAGE": cluster.load_built_image("strandline-previous"),
        "E2E_PREVIOUS_CHART": str(_PREVIOUS / "charts" / "strandline"),
    }


def _prepare(
    cluster: KindCluster, ports: HostPorts, workers: int, modules: tuple[str, ...]
) -> dict[str, str]:
    """Start the cluster and the S3 server, and return the variables that `e2e.environment` reads."""
    _provide_image(cluster, "strandline")
    _provide_image(cluster, "strandline-client")
    cluster.start(ports, workers, _OPENSHIFT_SETTINGS if "test_openshift" in modules else {})
    example = workloads.render_example(cluster)
    # Tests power the workers off, and the bucket must stay available.
    example["StatefulSet"]["spec"]["template"]["spec"] |= {
        "nodeSelector": {"node-role.kubernetes.io/control-plane": ""},
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
    }
    workloads.start_s3_server(cluster, example)
    image, client_image = map(cluster.load_built_image, ("strandline", "strandline-client"))
    previous = _provide_previous(cluster) if "test_upgrade" in modules else {}
    workloads.wait_for_bucket(cluster)
    credentials = workloads.s3_credentials(cluster)
    return previous | {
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
