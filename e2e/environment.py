"""The configuration of the end-to-end tests, which is read once from these environment variables.

KUBECONFIG            the cluster, in which CRDs, ClusterRoles and namespaces may be created
E2E_IMAGE             the image of the operator and the brokers, by its name on the nodes
E2E_CLIENT_IMAGE      the image of `e2e/client`
E2E_TABLE_IMAGE       the image with the extra `iceberg`; without it Tables are not tested
E2E_PREVIOUS_IMAGE, E2E_PREVIOUS_CHART
                      the image and the chart's directory of an earlier version; without them upgrades are not tested
E2E_HOST_ADDRESS      an address of this machine that pods can reach, for the catalog of the Tables' test
E2E_PULL_POLICY       the pull policy of all images (default IfNotPresent)
E2E_HELM_ARGUMENTS    additional arguments for `helm install`, separated by spaces
E2E_HOOKS             an optional program for node operations that the Kubernetes API lacks; see `Hooks`
E2E_S3_ENDPOINT, E2E_S3_BUCKET, E2E_S3_ACCESS_KEY, E2E_S3_SECRET_KEY
                      a bucket that pods can reach; without it tiered storage is not tested
E2E_S3_HOST_ENDPOINT  the S3 server's address for this machine, if it differs from E2E_S3_ENDPOINT
E2E_GIT_TREE, E2E_GIT_URL
                      a disposable Git work tree on `main`, and the URL at which an Argo CD in the namespace argocd reads
                      it; without them GitOps is not tested. All Applications of that Argo CD are removed
E2E_PORT_MAPPING      HOST_PORT:NODE_PORT, the start of a range of ports that 127.0.0.1 forwards to node ports; without
                      it, clients connect to the nodes' addresses
E2E_RESULTS           the file in which measured seconds are kept (default .cache/e2e/measured.json)
E2E_SHARD             the shard or the module to run; see `e2e.shards`
E2E_KEEP              not empty: leave everything running at the end
KUBECTL, HELM         programs, if they are not on the PATH
"""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
CHART = ROOT / "charts" / "strandline"
PORTS_PER_CLUSTER = 8
# Most tests are not about access, so their Clusters state that clients need no credentials.
OPEN: dict[str, Any] = {"authentication": {"type": "none"}}
INSIDE_LISTENER: dict[str, Any] = {"name": "PLAIN", "port": 9092, **OPEN}
NO_ACLS: dict[str, Any] = {"type": "simple", "allowEveryoneIfNoAclFound": True}
EVERY_SOURCE: list[dict[str, Any]] = [{"namespaceSelector": {}}, {"ipBlock": {"cidr": "0.0.0.0/0"}}]


class MissingError(Exception):
    """A prerequisite of the tests is missing. The message names it."""


@dataclass(frozen=True, slots=True)
class Hooks:
    """A program for the lab or for kind, called as `PROGRAM VERB ARGUMENT...`. It fails if it cannot perform the verb.

    - `node-off NODE` cuts a node's power. `node-on NODE` restores it and returns when the kubelet responds.
    - `signal NODE CONTAINER SIGNAL` signals the first process of a container, identified by its id in the pod's status.
    - `api-down` kills the API server. `api-up` restarts it and returns when it responds.
    - `make-volume PATH GROUP` creates a directory for a hostPath volume that the group may write to. Only the lab has it.
    - `etcd-save FILE` takes a snapshot of etcd, and `etcd-restore FILE [--no-bump]` restores it. Only the lab has them.
    - `cut-api NODE` drops a node's packets to the API server. `cut-pods NODE ADDRESS...` drops those between its pods and
      these addresses. `heal NODE` ends both. Only the lab has them.
    - `dns-ttl [SECONDS]` sets or resets the time for which DNS caches names. `dns-cache NAME` caches a name afresh, and
      prints its address. `dns-pause` lets DNS hang until `dns-resume`. Only the lab has them.
    - `s3-add-key ID SECRET` creates keys for the bucket, and `s3-remove-key ID` revokes them. Only the lab has them.
    """

    program: str

    def __call__(self, verb: str, *arguments: str, timeout_s: float = 300.0) -> str:
        """Run the program, and return its output. Raises CalledProcessError or TimeoutExpired."""
        return subprocess.check_output([self.program, verb, *arguments], text=True, timeout=timeout_s).strip()


@dataclass(frozen=True, slots=True)
class Release:
    """An earlier version of Strandline."""

    image: str
    chart: Path

    @property
    def production_manifest(self) -> Path:
        """That version's production.yaml. Only the lab has it."""
        return self.chart.parents[1] / "manifests/examples/production.yaml"


@dataclass(frozen=True, slots=True)
class Environment:
    """All settings. `hooks` is None if node operations are unavailable."""

    kubeconfig: Path
    image: str
    client_image: str
    pull_policy: str
    helm_arguments: tuple[str, ...]
    hooks: Hooks | None
    results: Path
    keep: bool
    kubectl: str
    helm: str
    port_mapping: tuple[int, int] | None = None
    table_image: str = ""
    host_address: str = ""

    @classmethod
    def read(cls, variables: Mapping[str, str] = os.environ) -> Environment:
        """Read the settings from the environment. Raises MissingError."""
        missing = [
            name for name in ("KUBECONFIG", "E2E_IMAGE", "E2E_CLIENT_IMAGE") if not variables.get(name)
        ]
        if missing:
            raise MissingError(f"set {', '.join(missing)}; `make e2e-lab` and `make e2e-kind` do")
        hooks = variables.get("E2E_HOOKS")
        host_port, _, node_port = variables.get("E2E_PORT_MAPPING", "").partition(":")
        return cls(
            kubeconfig=Path(variables["KUBECONFIG"]),
            image=variables["E2E_IMAGE"],
            client_image=variables["E2E_CLIENT_IMAGE"],
            pull_policy=variables.get("E2E_PULL_POLICY") or "IfNotPresent",
            helm_arguments=tuple(shlex.split(variables.get("E2E_HELM_ARGUMENTS", ""))),
            hooks=Hooks(hooks) if hooks else None,
            results=Path(variables.get("E2E_RESULTS") or ROOT / ".cache" / "e2e" / "measured.json"),
            keep=bool(variables.get("E2E_KEEP")),
            kubectl=_program(variables, "KUBECTL", "kubectl"),
            helm=_program(variables, "HELM", "helm"),
            port_mapping=(int(host_port), int(node_port)) if host_port else None,
            table_image=variables.get("E2E_TABLE_IMAGE", ""),
            host_address=variables.get("E2E_HOST_ADDRESS", ""),
        )

    def outside_listener(self, slot: int = 0) -> dict[str, Any]:
        """Return an open listener for clients on this machine. Clusters that coexist need different slots."""
        listener = {"name": "OUTSIDE", "port": 9094, "type": "NodePort", **OPEN}
        if self.port_mapping is None:
            return listener
        host_port, node_port = (first + slot * PORTS_PER_CLUSTER for first in self.port_mapping)
        return listener | {"advertisedHost": "127.0.0.1", "advertisedPort": host_port, "nodePort": node_port}

    @property
    def is_lab(self) -> bool:
        """Whether the cluster is the lab, whose API server runs on this machine and whose hooks have every verb."""
        return self.hooks is not None and Path(self.hooks.program).resolve().parent == ROOT / "e2e" / "lab"

    @property
    def repository_and_tag(self) -> tuple[str, str]:
        """The image's repository and tag, as the chart's values need them."""
        repository, _, tag = self.image.rpartition(":")
        return repository, tag


def _program(variables: Mapping[str, str], variable: str, name: str) -> str:
    found = variables.get(variable) or shutil.which(name)
    if not found:
        raise MissingError(f"{name} is not on the PATH: install it, or set {variable}")
    return found
