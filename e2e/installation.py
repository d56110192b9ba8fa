"""Installs the operator and the examples as docs/guides/install.md describes, and uninstalls them."""

import json
import time
from pathlib import Path
from typing import IO, Any

import yaml

import kubernetes
from e2e import api_faults, documented, metrics_adapter, operators
from e2e.environment import CHART, INSIDE_LISTENER, ROOT
from e2e.kube import Kube, wait_for
from e2e.names import DEPLOYMENT, SYSTEM, TEST_NAMESPACES

RELEASE = "strandline"
CLIENT_POD = "client"
EXAMPLES = (ROOT / "examples" / "cluster.yaml", ROOT / "examples" / "topic.yaml")
FIRST_ACK = ROOT / "e2e" / "client" / "first_ack.py"
# The default would add a minute to each restart of a broker. The tests that use `install_image` keep the default.
SHORT_ADDRESS_WAIT = {"name": "STRANDLINE_OPERATOR_ADDRESS_WAIT_S", "value": "2"}
_GONE_S = 180.0


def install(kube: Kube) -> list[str]:
    """Run the documented installation with the chart's default values, then set the values that this cluster needs.

    Returns what the operators logged with the default values.
    """
    environment = kube.environment
    documented.run(environment, "install")
    log = [line for pod in operators.active_and_standby(kube) for line in operators.log(kube, pod)]
    kube.helm(
        "upgrade", RELEASE, str(CHART), "--namespace", SYSTEM, "--reset-then-reuse-values", "--wait",
        "--set", f"image.pullPolicy={environment.pull_policy}", *environment.helm_arguments,
        "--set-string", f"tables.image={environment.table_image}",
        "--set-json", f"operator.env={json.dumps([SHORT_ADDRESS_WAIT])}",
    )  # fmt: skip
    return log


def install_image(kube: Kube, image: str, chart: Path = CHART, *helm_arguments: str) -> None:
    """Install a version of the operator in one step, with the values that this cluster needs."""
    repository, _, tag = image.rpartition(":")
    kube.helm(
        "install", RELEASE, str(chart), "--namespace", SYSTEM, "--create-namespace", "--wait",
        "--set-string", f"image.repository={repository},image.tag={tag}", *kube.environment.helm_arguments,
        *helm_arguments,
    )  # fmt: skip


def reset(kube: Kube) -> None:
    """Remove what earlier runs left, including the CRDs, so that the next installation is a first one."""
    if _kind_exists(kube, "clusters"):
        found = kube.kubectl(
            "get", "clusters.strandline.io,topics.strandline.io,partitionsets.strandline.io",
            "--all-namespaces", "--output=jsonpath={.items[*].metadata.namespace}",
        )  # fmt: skip
        others = sorted(set(found.split()) - set(TEST_NAMESPACES))
        assert not others, (
            f"the tests delete Strandline's CRDs, but {others} use them; use another Kubernetes cluster"
        )
    kube.kubectl("delete", "--ignore-not-found", api_faults.KINDS, api_faults.NAME)
    # An API without a server would block the deletion of namespaces.
    kube.kubectl("delete", "apiservices.apiregistration.k8s.io", "--selector", metrics_adapter.LABEL)
    clean_up(kube, SYSTEM, *TEST_NAMESPACES)
    remove_namespace(kube, SYSTEM)
    # An installation from manifests/install.yaml leaves these behind, and Helm does not adopt them.
    kube.kubectl("delete", "--ignore-not-found", "clusterrole,clusterrolebinding", DEPLOYMENT)
    kube.kubectl("delete", "--ignore-not-found", "--filename", str(ROOT / "crds"))


def clean_up(kube: Kube, system: str, *namespaces: str) -> None:
    """Remove the objects of a run, even an interrupted one. The CRDs stay, as after `helm uninstall`."""
    kube.helm("uninstall", RELEASE, "--namespace", system, "--ignore-not-found", "--wait")
    for namespace in namespaces:
        remove_namespace(kube, namespace)


def remove_namespace(kube: Kube, namespace: str, *, by_force: bool = True) -> None:
    """Delete a namespace and its contents. With `by_force`, this works even if no operator removes the finalizers."""
    for plural in ("topics", "clusters") if by_force else ():
        if _kind_exists(kube, plural):
            for obj in kube.customs(namespace, plural):
                # Without an operator, the finalizers would never be removed.
                kube.patch(namespace, plural, obj["metadata"]["name"], {"metadata": {"finalizers": None}})
    kube.kubectl("delete", "namespace", namespace, "--ignore-not-found", "--wait=false")
    wait_for(lambda: not _namespace_exists(kube, namespace), _GONE_S, f"namespace {namespace} to be gone")


def wait_for_deleted_volumes(kube: Kube, namespace: str) -> None:
    """Wait until Kubernetes has deleted the volumes of a deleted namespace."""

    def has_volumes() -> bool:
        claims = (volume.spec.claim_ref for volume in kube.core.list_persistent_volume().items)
        return any(claim and claim.namespace == namespace for claim in claims)

    wait_for(lambda: not has_volumes(), _GONE_S, f"the volumes of {namespace} to be deleted")


def _kind_exists(kube: Kube, plural: str) -> bool:
    return f"{plural}.strandline.io" in kube.kubectl(
        "get", "customresourcedefinitions", "--output", "name", "--ignore-not-found"
    )


def _namespace_exists(kube: Kube, namespace: str) -> bool:
    try:
        kube.core.read_namespace(namespace, _request_timeout=15)
    except kubernetes.client.ApiException as error:
        if error.status == 404:
            return False
        raise
    return True


def start_client(kube: Kube, namespace: str) -> None:
    """Create the namespace and an idle pod with Kafka clients."""
    kube.kubectl("create", "namespace", namespace)
    start_client_pod(kube, namespace)


def start_client_pod(kube: Kube, namespace: str, secret: str = "", node: str = "") -> None:
    """Create an idle pod with Kafka clients, on `node` if that is set. It mounts `secret` at `/var/run/kafka`."""
    container: dict[str, Any] = {
        "name": "client",
        "image": kube.environment.client_image,
        "imagePullPolicy": kube.environment.pull_policy,
        "command": ["sleep", "infinity"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod: dict[str, Any] = {
        "metadata": {"name": CLIENT_POD},
        "spec": {
            "nodeName": node,
            "containers": [container],
            "volumes": [{"name": "data", "emptyDir": {}}],
            "terminationGracePeriodSeconds": 0,
        },
    }
    if secret:
        container["volumeMounts"].append({"name": "kafka", "mountPath": "/var/run/kafka"})
        container["resources"] = {"requests": {"cpu": "500m"}}
        pod["spec"]["volumes"].append({"name": "kafka", "secret": {"secretName": secret}})
    kube.core.create_namespaced_pod(namespace, pod, _request_timeout=15)
    kube.kubectl(
        "wait", "--namespace", namespace, f"pod/{CLIENT_POD}", "--for=condition=Ready", "--timeout=180s"
    )


def in_client(
    kube: Kube, namespace: str, *command: str, stdin: IO[bytes] | None = None, timeout_s: float = 600
) -> str:
    """Run a program in the client pod and return its output. Raises AssertionError with its error output."""
    options = ("--stdin",) if stdin is not None else ()
    return kube.kubectl(
        "exec",
        "--namespace",
        namespace,
        *options,
        CLIENT_POD,
        "--",
        *command,
        stdin=stdin,
        timeout_s=timeout_s,
    )


def copy_to_client(kube: Kube, namespace: str, path: Path) -> None:
    """Copy a file into the client pod's `/data` directory."""
    with path.open("rb") as content:
        in_client(kube, namespace, "sh", "-c", f"cat > /data/{path.name}", stdin=content)


def apply_examples(kube: Kube, namespace: str) -> float:
    """Apply the examples with an open listener, and return the seconds until a client's first record is acknowledged.

    Only the client's pod exists in advance, so the time covers the operator, the scheduler, the kubelets and the brokers.
    """
    cluster, topic = (yaml.safe_load(path.read_text()) for path in EXAMPLES)
    cluster["spec"]["listeners"] = [INSIDE_LISTENER]
    copy_to_client(kube, namespace, FIRST_ACK)
    program = ("python3", f"/data/{FIRST_ACK.name}", "demo-bootstrap:9092", "hello")
    with kube.start_kubectl("exec", "--namespace", namespace, CLIENT_POD, "--", *program) as client:
        assert client.stdout is not None
        assert client.stdout.readline().strip() == "waiting"
        began = time.monotonic()
        kube.with_objects([cluster, topic], "apply", "--namespace", namespace)
        line = client.stdout.readline().strip()
        took_s = time.monotonic() - began
    assert line.startswith("acknowledged "), line
    return took_s
