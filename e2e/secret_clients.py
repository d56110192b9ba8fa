"""Runs `client/secret_client.py` in the client pod, with copies of Secrets."""

import base64
import json
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from e2e.demo import READY_S
from e2e.environment import ROOT
from e2e.installation import copy_to_client, in_client, start_client_pod
from e2e.kube import Kube, pack, wait_for

_SOURCE = ROOT / "e2e" / "client" / "secret_client.py"
_PROGRAM = ("python3", f"/data/{_SOURCE.name}")


def resource(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    """Return a manifest of one of Strandline's kinds."""
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def user(name: str, cluster: str, *acls: dict[str, Any]) -> dict[str, Any]:
    """Return a User with a password."""
    spec: dict[str, Any] = {"clusterRef": {"name": cluster}, "authentication": {"type": "scram-sha-512"}}
    if acls:
        spec["authorization"] = {"type": "simple", "acls": list(acls)}
    return resource("User", name, **spec)


def allow(kind: str, name: str, *operations: str) -> dict[str, Any]:
    """Return an entry of a User's `acls`."""
    return {"resource": {"type": kind, "name": name}, "operations": list(operations)}


@dataclass(frozen=True, slots=True)
class SecretClients:
    """The client pod of one namespace."""

    kube: Kube
    namespace: str

    def start(self) -> None:
        """Create the pod."""
        start_client_pod(self.kube, self.namespace)
        copy_to_client(self.kube, self.namespace, _SOURCE)

    def copy_secret(self, name: str, namespace: str = "") -> str:
        """Copy a Secret into the pod, and return its folder. Unlike a mount, the copy shows a changed password or CA."""
        command = ("get", "secret", name, "--namespace", namespace or self.namespace, "--ignore-not-found")
        data = wait_for(
            lambda: self.kube.kubectl(*command, "--output=jsonpath={.data}"), READY_S, f"Secret {name}"
        )
        return self.store_files(name, {key: base64.b64decode(text) for key, text in json.loads(data).items()})

    def store_files(self, name: str, files: Mapping[str, bytes]) -> str:
        """Create a folder in the pod, and return its path."""
        with tempfile.TemporaryDirectory() as scratch:
            folder = Path(scratch, "content", name)
            folder.mkdir(parents=True)
            for key, content in files.items():
                (folder / key).write_bytes(content)
            self.copy_folder(folder.parent)
        return f"/data/{name}"

    def copy_folder(self, folder: Path) -> None:
        """Copy the content of a folder to the pod's `/data`."""
        with pack(folder).open("rb") as archive:
            in_client(self.kube, self.namespace, "tar", "-x", "--no-same-owner", "-C", "/data", stdin=archive)

    def run(self, *arguments: str) -> Any:
        """Run a command of the program, and return its result."""
        return json.loads(in_client(self.kube, self.namespace, *_PROGRAM, *arguments))
