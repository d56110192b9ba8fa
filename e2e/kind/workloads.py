"""Applies manifests/examples/minio to a kind cluster, and waits for pods."""

import base64
import json
import os
import secrets
import time
from collections.abc import Callable, Iterable
from typing import Any

import yaml

from e2e.kind.cluster import KindCluster, has_image
from e2e.kind.ports import S3_NODE_PORT
from e2e.kind.programs import ProgramError, SetupError, announce

Object = dict[str, Any]

EXAMPLE = "manifests/examples/minio"
BUCKET = "records"
S3_ENDPOINT = "http://s3.default.svc:9000"
_SECRET = "records-credentials"
_SERVER_POD = "s3-server-0"
_TIMEOUT_S = 600
_POLL_INTERVAL_S = 2
_PULL_FAILURES = ("ImagePullBackOff", "InvalidImageName")
# The kubelet retries a failed pull, so a short network problem is not a reason to stop.
_PULL_TIMEOUT_S = 45


def render_example(cluster: KindCluster) -> dict[str, Object]:
    """Return the objects of the example by kind."""
    return {obj["kind"]: obj for obj in yaml.safe_load_all(cluster.kubectl("kustomize", EXAMPLE))}


def apply(cluster: KindCluster, *objects: Object) -> None:
    cluster.kubectl("apply", "--filename", "-", stdin=yaml.safe_dump_all(objects))


def get(cluster: KindCluster, *arguments: str) -> Object:
    """Return what `kubectl get` finds, or an empty object."""
    return json.loads(cluster.kubectl("get", *arguments, "--ignore-not-found", "--output", "json") or "{}")


def image_of(pod: Object) -> str:
    return pod["spec"]["containers"][0]["image"]


def is_ready(obj: Object) -> bool:
    """Return whether a pod, Cluster or Topic is ready in its current generation."""
    status, metadata = obj.get("status") or {}, obj["metadata"]
    outdated = obj["kind"] != "Pod" and status.get("observedGeneration") != metadata["generation"]
    if outdated or metadata.get("deletionTimestamp"):
        return False
    return any(one["type"] == "Ready" and one["status"] == "True" for one in status.get("conditions", ()))


def node_port_service(name: str, selector: dict[str, str], target_port: str, node_port: int) -> Object:
    port = {"port": 80, "targetPort": target_port, "nodePort": node_port}
    spec = {"type": "NodePort", "selector": selector, "ports": [port]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def wait(cluster: KindCluster, pending: Callable[[], str]) -> None:
    """Poll until `pending` returns an empty string, and print each new state. Raises SetupError."""
    deadline = time.monotonic() + _TIMEOUT_S
    shown = ""
    while state := _poll(pending):
        if state != shown:
            print(f"       {state}", flush=True)
            shown = state
        if time.monotonic() > deadline:
            raise SetupError(
                f"no success after {_TIMEOUT_S} s: {state}. Look for the cause with: "
                f"kubectl --kubeconfig {cluster.kubeconfig} get pods,events --all-namespaces"
            )
        time.sleep(_POLL_INTERVAL_S)


def _poll(pending: Callable[[], str]) -> str:
    try:
        return pending()
    except ProgramError as error:  # The API server of a busy machine fails now and then.
        return str(error)


def describe_pods(pods: Iterable[Object], image: str | None = None) -> str:
    """Return the states of pods in one line. Pods that do not run `image` are outdated."""
    return ", ".join(f"{pod['metadata']['name']} {_state(pod, image)}" for pod in pods) or "no pods yet"


def _state(pod: Object, image: str | None) -> str:
    if pod["metadata"].get("deletionTimestamp"):
        return "Terminating"
    if image not in (None, image_of(pod)):
        return "Outdated"
    return "Ready" if is_ready(pod) else _waiting(pod).get("reason") or pod["status"]["phase"]


def _waiting(pod: Object) -> dict[str, str]:
    containers = pod.get("status", {}).get("containerStatuses") or [{}]
    return containers[0].get("state", {}).get("waiting", {})


def start_s3_server(cluster: KindCluster, example: dict[str, Object]) -> None:
    """Apply the S3 server and the Job that creates the bucket. The variable S3_IMAGE replaces the example's image."""
    server, job, service = example["StatefulSet"], example["Job"], example["Service"]
    image = os.environ.get("S3_IMAGE", "").strip() or image_of(server["spec"]["template"])
    # A loaded image loses its digest, so the node pulls a pinned image itself.
    if "@" not in image and has_image(image):
        try:
            cluster.load_image(image)
        except SetupError as error:
            # kind cannot load a multi-platform image from Docker's containerd image store.
            print(f"{error}\nThe node pulls the image instead.", flush=True)
    announce(f"Starting the S3 server ({image.partition('@')[0]})")
    for obj in (server, job):
        obj["spec"]["template"]["spec"]["containers"][0]["image"] = image
    if not get(cluster, "secret", _SECRET):
        keys = {"AWS_ACCESS_KEY_ID": "strandline", "AWS_SECRET_ACCESS_KEY": secrets.token_hex(20)}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": _SECRET}, "stringData": keys}
        cluster.kubectl("create", "--filename", "-", stdin=json.dumps(secret))
    # The pod template of a Job is immutable.
    cluster.kubectl("delete", "job", job["metadata"]["name"], "--ignore-not-found")
    for_host = node_port_service("s3-host", service["spec"]["selector"], "s3", S3_NODE_PORT)
    apply(cluster, service, for_host, server, job)
    # A StatefulSet never replaces a pod that is not ready, such as one whose image cannot be pulled.
    pod = get(cluster, "pod", _SERVER_POD)
    if pod and image_of(pod) != image:
        cluster.kubectl("delete", "pod", _SERVER_POD, "--ignore-not-found")


def wait_for_bucket(cluster: KindCluster) -> None:
    """Wait until the server of `start_s3_server` has the bucket. Raises SetupError."""
    announce("Waiting for the bucket")
    pull_deadline = time.monotonic() + _PULL_TIMEOUT_S

    def pending() -> str:
        if get(cluster, "job", "make-bucket").get("status", {}).get("succeeded"):
            return ""
        pod = get(cluster, "pod", _SERVER_POD)
        waiting = _waiting(pod)
        if waiting.get("reason") in _PULL_FAILURES and time.monotonic() > pull_deadline:
            raise SetupError(
                f"the node cannot pull {image_of(pod)}: {waiting.get('message', waiting['reason'])}\n"
                "Run the command again with S3_IMAGE=NAME:TAG. Any MinIO image with sh and mc works, also a local one."
            )
        return describe_pods([pod] if pod else [])

    wait(cluster, pending)


def s3_credentials(cluster: KindCluster) -> dict[str, str]:
    return {
        key: base64.b64decode(text).decode() for key, text in get(cluster, "secret", _SECRET)["data"].items()
    }
