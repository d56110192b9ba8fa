"""Administers the cluster under test by calling kubectl and helm as users do, and reads objects through the API."""

import json
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Any

import urllib3

import kubernetes
from e2e.environment import Environment

GROUP, VERSION = "strandline.io", "v1alpha1"
# What a request raises while the API server is down or starts.
API_ERRORS = (kubernetes.client.ApiException, urllib3.exceptions.HTTPError)
_REQUEST_TIMEOUT_S = 15
_OUTAGE_TAINTS = frozenset({"node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"})
_NODES_READY_S = 180.0
_LOOK_INTERVAL_S = 0.2


_BROKER_HTTP_PORT = 10092
_PRINT_RESPONSE = """\
import sys, urllib.request
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
sys.stdout.buffer.write(direct.open(sys.argv[1], timeout=30).read())
"""


class Kube:
    """Performs all operations with the permissions of the kubeconfig."""

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        api = kubernetes.config.new_client_from_config(str(environment.kubeconfig))
        self.core = kubernetes.client.CoreV1Api(api)
        self.apps = kubernetes.client.AppsV1Api(api)
        self.custom_objects = kubernetes.client.CustomObjectsApi(api)

    def kubectl(self, *arguments: str, stdin: IO[bytes] | None = None, timeout_s: float = 120.0) -> str:
        """Run kubectl with `stdin` as its input, and return its output. Raises AssertionError with its error output."""
        return self._run(self.environment.kubectl, arguments, stdin, timeout_s)

    def get_from_broker(self, namespace: str, pod: str, path: str) -> str:
        """Return the response of a broker's HTTP port to a GET request.

        The request starts inside the pod, because an enforced NetworkPolicy can block the API server's pod proxy.
        """
        program = ("python3", "-c", _PRINT_RESPONSE, f"http://127.0.0.1:{_BROKER_HTTP_PORT}{path}")
        return self.kubectl("exec", "--namespace", namespace, pod, "--container=broker", "--", *program)

    def with_objects(self, objects: Sequence[dict[str, Any]], *arguments: str) -> str:
        """Run a kubectl command such as `apply` on these objects. Raises AssertionError with its error output."""
        with tempfile.TemporaryFile() as file:
            file.write(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}).encode())
            file.seek(0)
            return self.kubectl(*arguments, "--filename=-", stdin=file)

    def helm(self, *arguments: str, timeout_s: float = 300.0) -> str:
        """Run helm and return its output. Raises AssertionError with its error output."""
        return self._run(self.environment.helm, arguments, None, timeout_s)

    def start_kubectl(self, *arguments: str) -> subprocess.Popen[str]:
        """Start kubectl with its output as a pipe."""
        return subprocess.Popen(
            [self.environment.kubectl, *self._access(), *arguments],
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

    def _access(self) -> tuple[str, ...]:
        return ("--kubeconfig", str(self.environment.kubeconfig))

    def _run(
        self, program: str, arguments: tuple[str, ...], stdin: IO[bytes] | None, timeout_s: float
    ) -> str:
        done = subprocess.run(
            [program, *self._access(), *arguments],
            stdin=stdin if stdin is not None else subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        assert done.returncode == 0, f"{program} {' '.join(arguments)}: {done.stderr or done.stdout}"
        return done.stdout

    def custom(self, namespace: str, plural: str, name: str) -> dict[str, Any] | None:
        """Return a Cluster, Topic or ClusterState, or None if it does not exist."""
        try:
            found: dict[str, Any] = self.custom_objects.get_namespaced_custom_object(
                GROUP, VERSION, namespace, plural, name, _request_timeout=_REQUEST_TIMEOUT_S
            )
        except kubernetes.client.ApiException as error:
            if error.status == 404:
                return None
            raise
        return found

    def customs(self, namespace: str, plural: str, selector: str = "") -> list[dict[str, Any]]:
        """Return all objects of a Strandline kind."""
        found: list[dict[str, Any]] = self.custom_objects.list_namespaced_custom_object(
            GROUP, VERSION, namespace, plural, label_selector=selector, _request_timeout=_REQUEST_TIMEOUT_S
        )["items"]
        return found

    def patch(self, namespace: str, plural: str, name: str, patch: dict[str, Any]) -> None:
        """Merge a patch into a Strandline object."""
        self.custom_objects.patch_namespaced_custom_object(
            GROUP, VERSION, namespace, plural, name, patch, _request_timeout=_REQUEST_TIMEOUT_S
        )

    def wait_for_nodes(self) -> None:
        """Wait until every node is ready and has lost the taints of an outage, which would keep new pods away."""

        def has_recovered(node: Any) -> bool:
            conditions = {entry.type: entry.status for entry in node.status.conditions or ()}
            taint_keys = {taint.key for taint in node.spec.taints or ()}
            return conditions.get("Ready") == "True" and not taint_keys & _OUTAGE_TAINTS

        wait_for(lambda: all(map(has_recovered, self.core.list_node().items)), _NODES_READY_S, "the nodes")

    def events(self, namespace: str, name: str) -> list[tuple[str, str]]:
        """Return (reason, message) of the Events on an object, oldest first."""
        found = self.core.list_namespaced_event(
            namespace, field_selector=f"involvedObject.name={name}", _request_timeout=_REQUEST_TIMEOUT_S
        ).items
        found.sort(key=lambda event: event.metadata.creation_timestamp)
        return [(event.reason, event.message) for event in found]


def pack(folder: Path) -> Path:
    """Return an archive of a folder's content, to be extracted in a pod.

    It has no entry for the folder itself, because the pod's user may not change the mode or time of a volume's root.
    """
    path = folder.with_name(f"{folder.name}.tar")
    with tarfile.open(path, "w") as archive:
        for entry in sorted(folder.iterdir()):
            archive.add(entry, entry.name)
    return path


def condition(obj: dict[str, Any] | None, kind: str) -> dict[str, Any]:
    """Return a condition of an object, empty if it has none of that type."""
    conditions = ((obj or {}).get("status") or {}).get("conditions") or ()
    return next((one for one in conditions if one["type"] == kind), {})


def is_ready(obj: dict[str, Any] | None) -> bool:
    """Return whether an object is ready and its status reflects its latest spec."""
    if obj is None or (obj.get("status") or {}).get("observedGeneration") != obj["metadata"]["generation"]:
        return False
    return condition(obj, "Ready").get("status") == "True"


def wait_for[T](
    look: Callable[[], T], timeout_s: float, what: str, interval_s: float = _LOOK_INTERVAL_S
) -> T:
    """Return the first true result of `look`. On a timeout, raise an AssertionError that names `what`."""
    deadline = time.monotonic() + timeout_s
    while True:
        found = look()
        if found:
            return found
        assert time.monotonic() < deadline, f"after {timeout_s:.0f} s still waiting for {what}"
        time.sleep(interval_s)
