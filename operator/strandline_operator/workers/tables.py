"""Runs a writer pod for each Table.

A Table asks for a topic's records to be written to an Apache Iceberg table. The pod that does so is the *writer*.
`WorkerController` in `workers` manages the pod and the Table's status. This module supplies what is specific to Tables:
the check of the spec, the pod's image and arguments, and the situations in which no writer may run.

If a node is lost, an old writer may still run while its replacement starts. That is safe, because the Iceberg catalog
rejects a commit that builds on an outdated snapshot. Deleting a Table leaves its Iceberg table as it is.

A temporary cluster has no writer, because it has the topic ids of the cluster that it copies. A cluster that is being
restored has none either, because only the end of the restore marks it as temporary.

A Cluster with `bootstrap.source`, such as a staging copy, has those topic ids too, and often the same Tables. Its writers
get the source's id, and stall at an Iceberg table that the source has written.

A changed spec or Secret restarts the writer inside its pod, after the old writer has committed its rows. A report has the
time of the writer's last status, so a writer that hangs counts as not reporting.
"""

from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.bucket.bucket_spec import url_of
from strandline_cluster.bucket.restore_status import BootstrapSpec, RestoreStatus
from strandline_cluster.model import CLUSTER_STATE, TABLE, Cluster, ClusterState, Resource, cluster_state_name
from strandline_cluster.model.table import TableSpec, TableSpecError
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.workers import WRITER
from strandline_cluster.stores.store import ClusterStore, NotFound
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.objects import LABEL_READS_FROM
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.kubernetes.worker_pod import (
    ANNOTATION_AZURE_CLIENT,
    COPIED_FROM_VARIABLE,
    WorkerPod,
    open_address,
    secret_names,
)
from strandline_operator.workers.workers import WorkerController, no_open_listener

# The fields of a Table's spec that can name a Secret for the writer.
_SECRET_FIELDS: Final = ("source", "catalog", "values.schemaRegistry")
# The annotations of a ServiceAccount that name its identity on AWS, Azure and Google Cloud.
_IDENTITY_ANNOTATIONS: Final = (
    "eks.amazonaws.com/role-arn",
    ANNOTATION_AZURE_CLIENT,
    "iam.gke.io/gcp-service-account",
)
# The writer's image has the tag of the brokers' image with this suffix, which `make image-iceberg` and the release add.
_TAG_SUFFIX: Final = "-iceberg"


class Tables(WorkerController):
    """The controller of all Tables that the operator watches."""

    worker = WRITER

    def spec_problem(self, resource: Resource, cluster: Cluster, namespace: str) -> Problem | None:
        """Return a problem if the spec is invalid, the image is unknown, or the writer cannot reach the Cluster."""
        mistake = _spec_mistake(resource, cluster)
        if mistake:
            return Problem(Reason.INVALID_CONFIG, mistake)
        if writer_image(self.settings) is None:
            message = (
                "the operator's image is pinned by its digest, so the writer's image is unknown; set the chart's "
                "value tables.image to the image with the extra `iceberg`"
            )
            return Problem(Reason.INVALID_CONFIG, message)
        if not resource.spec.get("source") and open_address(cluster, namespace, self.settings) is None:
            return no_open_listener(cluster, "source")
        return None

    def pod(self, resource: Resource, cluster: Cluster, namespace: str) -> WorkerPod:
        """Return the writer's pod.

        The writer is told the location of the Cluster's own bucket, but only so that it can keep the table out of that
        location.
        """
        arguments = []
        if not resource.spec.get("source"):
            arguments.append(f"--server={open_address(cluster, namespace, self.settings)}")
        tiering = cluster.spec.get("tiering")
        if tiering:
            arguments.append(f"--reserved-location={url_of(tiering)}")
        image = writer_image(self.settings)
        assert image is not None
        source_id = _reported_source_id(cluster) if _is_copy(cluster) else ""
        return WorkerPod(
            worker=WRITER,
            image=image,
            arguments=arguments,
            secrets=secret_names(resource.spec, _SECRET_FIELDS),
            cluster_labels={LABEL_READS_FROM: cluster.name},
            account_annotations=_account_annotations(resource.spec),
            environment={COPIED_FROM_VARIABLE: source_id} if source_id else {},
        )

    async def stop_reason(self, cluster: Cluster, store: ClusterStore) -> Problem | None:
        """Return why the Cluster's writers must not run now, or None. Raises StoreError.

        Besides a suspension, the reason can be that the Cluster is a *temporary* copy of another cluster, restored from
        that cluster's bucket. Such a copy runs no writers, because its topics have the same ids as those of the
        original.
        """
        try:
            state = ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(cluster.name)))
        except NotFound:
            return await super().stop_reason(cluster, store)
        if state.is_temporary:
            message = (
                f"Cluster {cluster.name} is a temporary copy, so it runs no writer; delete this Table, or create "
                "it for the original Cluster"
            )
            return Problem(Reason.TEMPORARY_CLUSTER, message)
        # A restore marks its cluster as temporary only at its end, so any unfinished restore may turn out to be a copy.
        if state.restore is not None and _must_wait_for(state.restore, cluster):
            message = f"Cluster {cluster.name} is being restored; the writer starts afterwards"
            return Problem(Reason.RESTORING, message)
        return await super().stop_reason(cluster, store)


def _is_copy(cluster: Cluster) -> bool:
    """Return whether a Cluster restores from another cluster's bucket, so that the original may still run."""
    return BootstrapSpec.of(cluster.spec).source is not None


def _reported_source_id(cluster: Cluster) -> str:
    """Return the id of the restored cluster according to the Cluster's status, or an empty string."""
    return str((cluster.status.get("restore") or {}).get("sourceClusterId", ""))


def _must_wait_for(restore: RestoreStatus, cluster: Cluster) -> bool:
    """Return whether a restore is unfinished, or a copy's status does not have the id that its writers need yet."""
    lacks_source_id = _is_copy(cluster) and _reported_source_id(cluster) != restore.source_cluster_id
    return not restore.is_finished or lacks_source_id


def writer_image(settings: OperatorSettings) -> str | None:
    """Return the writer's image, which includes the optional dependencies `iceberg`, or None if it is unknown.

    Unless the settings name the image, it is derived from the tag of the operator's image. That is impossible if the
    operator's image is pinned by a digest.
    """
    if settings.table_image:
        return settings.table_image
    if "@" in settings.image:
        return None
    # A colon before the last slash belongs to the registry's port.
    _, _, name_and_tag = settings.image.rpartition("/")
    if ":" in name_and_tag:
        return f"{settings.image}{_TAG_SUFFIX}"
    return f"{settings.image}:latest{_TAG_SUFFIX}"


def _spec_mistake(table: Resource, cluster: Cluster) -> str | None:
    """Return what is wrong with a spec that the CRD accepts, or None."""
    try:
        TableSpec.from_manifest({"kind": TABLE, "spec": table.spec})
    except TableSpecError as error:
        return str(error)
    if not table.spec.get("catalog"):
        return "spec.catalog is missing; set catalog.secretName to a Secret with the key catalog.properties"
    tiering = cluster.spec.get("tiering") or {}
    bucket_secret = (tiering.get("credentialsSecret") or {}).get("name")
    for field, secret in secret_names(table.spec, _SECRET_FIELDS).items():
        if secret == bucket_secret:
            return (
                f"spec.{field} names the Secret of the Cluster's bucket, whose keys open all topics; give the "
                "writer a Secret of its own"
            )
    broker_annotations = _account_annotations(cluster.spec)
    for name, value in _account_annotations(table.spec).items():
        if name in _IDENTITY_ANNOTATIONS and value == broker_annotations.get(name):
            return (
                f"spec.serviceAccount has the brokers' {name}, whose permissions open all topics; give the writer an "
                "identity of its own"
            )
    return None


def _account_annotations(spec: Mapping[str, Any]) -> Mapping[str, str]:
    """Return `serviceAccount.annotations` of a Table's or a Cluster's spec."""
    return (spec.get("serviceAccount") or {}).get("annotations") or {}
