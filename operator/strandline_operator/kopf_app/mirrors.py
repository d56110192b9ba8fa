"""Runs the copier of each Mirror (see `workers`).

A second copier on a lost node is safe, because brokers reject its appends. Deleting a Mirror leaves its topics as they are.
"""

from __future__ import annotations

from strandline_cluster.model import Cluster, Resource
from strandline_cluster.reasons import Reason
from strandline_cluster.workers import COPIER
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kopf_app.workers import WorkerController, no_open_listener
from strandline_operator.kubernetes.objects import LABEL_MIRRORS_INTO
from strandline_operator.kubernetes.worker_pod import WorkerPod, open_address, secret_names


class Mirrors(WorkerController):
    """The controller of all Mirrors that the operator watches."""

    worker = COPIER

    def spec_problem(self, resource: Resource, cluster: Cluster, namespace: str) -> Problem | None:
        """Require a source, and a way to reach the Cluster."""
        if not resource.spec.get("source"):
            message = (
                "spec.source is missing; set source.secretName to a Secret with the key client.properties"
            )
            return Problem(Reason.INVALID_CONFIG, message)
        if not resource.spec.get("target") and open_address(cluster, namespace, self.settings) is None:
            return no_open_listener(cluster, "target")
        return None

    def pod(self, resource: Resource, cluster: Cluster, namespace: str) -> WorkerPod:
        """Return the copier's pod."""
        arguments = [f"--cluster-id={cluster.status['clusterId']}"]
        if not resource.spec.get("target"):
            arguments.append(f"--server={open_address(cluster, namespace, self.settings)}")
        return WorkerPod(
            worker=COPIER,
            image=self.settings.image,
            arguments=arguments,
            secrets=secret_names(resource.spec, ("source", "target")),
            cluster_labels={LABEL_MIRRORS_INTO: cluster.name},
        )
