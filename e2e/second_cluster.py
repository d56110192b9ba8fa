"""A second Kubernetes cluster, in which a Cluster can have the same namespace and name as one that runs in the first.

It is an API server without nodes. The operator and the restore pod's command run as processes of this machine.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.real.servers.with_server import own_api_server

from e2e.bucketed import Bucket
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.kube import Kube, wait_for

_PROGRAM = str(Path(sys.executable).with_name("strandline"))


@contextlib.contextmanager
def applied_elsewhere(first: Demo, manifests: Sequence[dict[str, Any]], bucket: Bucket) -> Iterator[Demo]:
    """Apply the manifests of `first` to a new Kubernetes cluster, and yield its Cluster once the restore runs."""
    with own_api_server() as kubeconfig:
        kube = Kube(replace(first.kube.environment, kubeconfig=kubeconfig))
        kube.kubectl("apply", "--server-side", "--filename", str(ROOT / "crds"))
        kube.kubectl("wait", "customresourcedefinitions", "--all", "--for=condition=Established")
        kube.kubectl("create", "namespace", first.namespace)
        kube.kubectl("config", "set-context", "--current", "--namespace", first.namespace)
        access = {"KUBECONFIG": str(kubeconfig)}
        with _running(["operator", "--liveness=", "--log-level=WARNING"], access):
            kube.with_objects(manifests, "apply")
            second = Demo(kube, first.namespace, first.name)
            container = wait_for(lambda: _restore_container(second), READY_S, "the restore's StatefulSet")
            with _running(container.command[1:], access | _bucket_variables(container, bucket)):
                yield second


def _restore_container(cluster: Demo) -> Any:
    stateful_sets = cluster.kube.apps.list_namespaced_stateful_set(cluster.namespace).items
    assert [obj.metadata.name for obj in stateful_sets] in ([], [f"{cluster.name}-restore"])
    return stateful_sets[0].spec.template.spec.containers[0] if stateful_sets else None


def _bucket_variables(container: Any, bucket: Bucket) -> dict[str, str]:
    """Return the container's settings for the bucket, with credentials in place of the Secret that it would mount."""
    settings = {
        entry.name: entry.value for entry in container.env if entry.name.startswith("STRANDLINE_TIERING_")
    }
    del settings["STRANDLINE_TIERING_CREDENTIALS_DIRECTORY"]
    return settings | {
        "AWS_ACCESS_KEY_ID": bucket["access_key"],
        "AWS_SECRET_ACCESS_KEY": bucket["secret_key"],
    }


@contextlib.contextmanager
def _running(arguments: Sequence[str], variables: Mapping[str, str]) -> Iterator[None]:
    with subprocess.Popen([_PROGRAM, *arguments], env={**os.environ, **variables}) as process:
        try:
            yield
            assert process.poll() is None, f"`strandline {arguments[0]}` has exited"
        finally:
            process.kill()
