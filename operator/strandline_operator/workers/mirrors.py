"""Runs a copier pod for each Mirror.

A Mirror asks for topics of another Kafka cluster, the *source*, to be copied into a Strandline Cluster, the *target*.
The pod that does so is the copier. `WorkerController` in `workers` manages the pod and the Mirror's status. This
module supplies what is specific to Mirrors: the check of the spec, and the pod's arguments.

The copier reaches its Cluster with the client settings in the Secret that `spec.target` names. Without that field, it
uses a listener of the Cluster that needs neither TLS nor credentials.

If a node is lost, an old copier may still run while its replacement starts. That is safe, because brokers reject the
appends of a second copier. Deleting a Mirror leaves its topics as they are.

The copier's pod has only the two named Secrets, and its Role can only read the Mirror and write its status. The Secrets
are optional mounts, so a Mirror can be promoted after the source's Secret is gone. A suspended Cluster has no copier, so
that its flush can end.
"""

from strandline_cluster.model import Cluster, Resource
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.workers import COPIER
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.objects import LABEL_MIRRORS_INTO
from strandline_operator.kubernetes.worker_pod import WorkerPod, open_address, secret_names
from strandline_operator.workers.workers import WorkerController, no_open_listener


class Mirrors(WorkerController):
    """The controller of all Mirrors that the operator watches."""

    worker = COPIER

    def spec_problem(self, resource: Resource, cluster: Cluster, namespace: str) -> Problem | None:
        """Return a problem if the Mirror names no source, or if its copier has no way to reach the Cluster."""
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
