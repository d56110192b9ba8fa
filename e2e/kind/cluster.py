"""A kind cluster and the images on its nodes.

Every program gets the cluster's own kubeconfig file, so the user's contexts are never read or changed.
"""

import hashlib
import json
import os
import shutil
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from e2e.kind.ports import KAFKA_NODE_PORT, LOOPBACK, S3_NODE_PORT, HostPorts
from e2e.kind.programs import ROOT, SetupError, announce, run, succeeds

QUICKSTART = "strandline"
# The image is pinned, because kind's own default changes with each release.
# The digest is from pkg/apis/config/defaults/image.go in kind v0.32.0.
NODE_IMAGE = "kindest/node:v1.36.1@sha256:3489c7674813ba5d8b1a9977baea8a6e553784dab7b84759d1014dbd78f7ebd5"
_INSTALL_HINTS = {
    "docker": "https://docs.docker.com/get-started/get-docker/",
    "kind": "brew install kind, or https://kind.sigs.k8s.io/docs/user/quick-start/#installation",
    "kubectl": "brew install kubectl, or https://kubernetes.io/docs/tasks/tools/",
    "helm": "brew install helm, or https://helm.sh/docs/intro/install/",
}
_API_TIMEOUT_S = 180


def require_tools(*names: str) -> None:
    """Raise SetupError if a program is missing or Docker is not running."""
    missing = [f"  {name}: {_INSTALL_HINTS[name]}" for name in names if shutil.which(name) is None]
    if missing:
        raise SetupError("\n".join(["install these programs first:", *missing]))
    try:
        run("docker", "ps", "--quiet")
    except SetupError as error:
        raise SetupError(f"start Docker, and check that your user may use it. {error}") from None


class KindCluster:
    """A kind cluster that may not exist yet. All methods raise SetupError."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.kubeconfig = ROOT / ".cache" / "kind" / f"{name}.kubeconfig"
        self._control_plane = f"{name}-control-plane"

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self._run("kubectl", *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        return self._run("helm", *arguments)

    def choose_ports(self, wanted: int | None, default: HostPorts) -> HostPorts:
        """Return the ports of the existing cluster, or else free ports that start at `wanted`."""
        existing = self._mapped_port()
        if existing is not None and wanted not in (None, existing):
            raise SetupError(
                f"the kind cluster {self.name} uses PORT={existing}, and kind cannot change its ports. Omit PORT, or "
                f"delete the cluster and its records first: {self._delete_command()}"
            )
        first = existing or wanted
        ports = default if first is None else replace(default, kafka=first)
        running = existing is not None and self._inspect("State")["Running"]
        busy = [] if running else ports.busy()
        if busy:
            other = "" if existing else f", or choose other ports with PORT={ports.kafka % 50000 + 10000}"
            raise SetupError(
                f"these ports of {LOOPBACK} are in use: {', '.join(map(str, busy))}. Stop the program that uses "
                f"them, such as `make run`{other}"
            )
        return ports

    def start(self, ports: HostPorts, workers: int = 0, settings: Mapping[str, Any] = {}) -> None:
        """Create the cluster or start its stopped nodes, and write its kubeconfig file. `settings` extend kind's."""
        self.kubeconfig.parent.mkdir(parents=True, exist_ok=True)
        if nodes := self._nodes():
            announce(f"Using the existing kind cluster {self.name}")
            run("docker", "start", *nodes)
        else:
            announce(f"Creating the kind cluster {self.name}")
            config = json.dumps({**kind_config(ports, workers), **settings})
            self._run("kind", "create", "cluster", "--name", self.name, "--config", "-", stdin=config)
        deadline = time.monotonic() + _API_TIMEOUT_S
        while True:
            try:
                self._run("kind", "export", "kubeconfig", "--name", self.name)
                # Pods are rejected until this ServiceAccount exists.
                self.kubectl("get", "serviceaccount", "default", "--request-timeout=10s")
            except SetupError as error:
                if time.monotonic() > deadline:
                    raise SetupError(
                        f"{error}\nTo start again from scratch: {self._delete_command()}"
                    ) from None
                time.sleep(1)
            else:
                return

    def built_name(self, repository: str) -> str:
        """Return Docker's name for an image of `build_image`."""
        return f"{repository}:kind-{self.name}"

    def build_image(self, repository: str, context: str, *options: str) -> None:
        announce(f"Building the image {repository}")
        run("docker", "build", "--tag", self.built_name(repository), *options, context, show=True)

    def load_built_image(self, repository: str) -> str:
        """Load an image of `build_image` into the nodes, and return its name there.

        The tag is a hash of the content, so pods restart exactly when the image has changed. The image id cannot be the
        tag, because it can include the time of the build.
        """
        built = self.built_name(repository)
        content = run("docker", "image", "inspect", "--format", "{{json .RootFS}}{{json .Config}}", built)
        image = f"docker.io/library/{repository}:kind-{hashlib.sha256(content.encode()).hexdigest()[:12]}"
        list_images = ("ctr", "--namespace", "k8s.io", "images", "list", "--quiet")
        if all(image in run("docker", "exec", node, *list_images).split() for node in self._nodes()):
            announce(f"The cluster already has {image}")
            return image
        run("docker", "tag", built, image)
        try:
            self.load_image(image)
        finally:
            run("docker", "rmi", image)  # removes only the second tag
        return image

    def load_image(self, image: str) -> None:
        announce(f"Loading {image} into the cluster")
        run("kind", "load", "docker-image", "--name", self.name, image)

    def delete(self) -> None:
        """Delete the cluster, its kubeconfig file and the images that were built for it."""
        if self._mapped_port() is None and not self._nodes():
            announce(f"There is no kind cluster {self.name}")
        else:
            announce(f"Deleting the kind cluster {self.name} with all its records and its bucket")
            self.kubeconfig.parent.mkdir(parents=True, exist_ok=True)
            self._run("kind", "delete", "cluster", "--name", self.name)
        self.kubeconfig.unlink(missing_ok=True)
        for image in map(self.built_name, ("strandline", "strandline-client", "strandline-previous")):
            if has_image(image):
                run("docker", "rmi", image)

    def _run(self, program: str, *arguments: str, stdin: str = "") -> str:
        return run(program, *arguments, stdin=stdin, variables={"KUBECONFIG": str(self.kubeconfig)})

    def _delete_command(self) -> str:
        return "make kind-down" if self.name == QUICKSTART else f"kind delete cluster --name {self.name}"

    def _nodes(self) -> list[str]:
        label = f"label=io.x-k8s.kind.cluster={self.name}"
        return run("docker", "ps", "--all", "--filter", label, "--format", "{{.Names}}").split()

    def _inspect(self, field: str) -> Any:
        template = f"{{{{json .{field}}}}}"
        return json.loads(run("docker", "container", "inspect", "--format", template, self._control_plane))

    def _mapped_port(self) -> int | None:
        """Return the first Kafka port of the existing cluster. A cluster without our mappings belongs to the user."""
        if self._control_plane not in self._nodes():
            return None
        bindings = self._inspect("HostConfig.PortBindings") or {}
        if not {f"{KAFKA_NODE_PORT}/tcp", f"{S3_NODE_PORT}/tcp"} <= bindings.keys():
            raise SetupError(
                f"a kind cluster named {self.name} exists, but make did not create it, so it is left alone. If you no "
                f"longer need it: kind delete cluster --name {self.name}"
            )
        return int(bindings[f"{KAFKA_NODE_PORT}/tcp"][0]["HostPort"])


def has_image(image: str) -> bool:
    """Return whether Docker has this image locally."""
    return succeeds("docker", "image", "inspect", image)


def kind_config(ports: HostPorts, workers: int) -> dict[str, Any]:
    """Return kind's configuration. The control plane has the mappings, because tests power the workers off.

    The variable NODE_IMAGE replaces the nodes' image.
    """
    image = os.environ.get("NODE_IMAGE", "").strip() or NODE_IMAGE
    mappings = [
        {"containerPort": node_port, "hostPort": port, "listenAddress": LOOPBACK}
        for node_port, port in ports.by_node_port().items()
    ]
    control_plane = {"role": "control-plane", "image": image, "extraPortMappings": mappings}
    worker = {"role": "worker", "image": image}
    return {
        "apiVersion": "kind.x-k8s.io/v1alpha4",
        "kind": "Cluster",
        "networking": {"apiServerAddress": LOOPBACK},
        "nodes": [control_plane, *[worker] * workers],
    }
