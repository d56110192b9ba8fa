"""Finds a Cluster's volumes, expands them, and replaces claims that cannot get a volume.

Each broker stores its logs on a volume, which it requests with a PersistentVolumeClaim, or *claim* for short. The
StatefulSet creates the claims from a template, and that template is immutable. When a user raises `spec.storage.size`,
`grow_volumes` therefore patches each claim individually. That includes the claims of brokers that are added later, which
still start with the old size. Volumes never shrink, because the CRD rejects a smaller size.

Three functions list claims, for different purposes:

    function          returns                                          used to
    read_claims       the claims of the current brokers                expand volumes and notice deleted claims
    list_claims       also the claims that removed brokers have left   tell whether a new Cluster has old data
    list_own_claims   those claims that are certainly the Cluster's    delete volumes with the Cluster
"""

import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from strandline_cluster.model import CLUSTER, LABEL_CLUSTER, Object
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.validation.quantity import parse_quantity
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.names import DATA_VOLUME
from strandline_operator.kubernetes.objects import DEFAULT_SIZE

logger = logging.getLogger(__name__)

# The number of claims that a message names.
_MAX_NAMED_CLAIMS: Final = 3
# The types of the conditions with which Kubernetes reports a failed expansion on a claim.
_RESIZE_ERRORS: Final = ("ControllerResizeError", "NodeResizeError")
_MAX_ERROR_LENGTH: Final = 300


async def has_claims(client: KubernetesClient, namespace: str, cluster_name: str) -> bool:
    """Return whether a Cluster's brokers would start on existing claims. Raises Unavailable."""
    try:
        claims = await list_claims(client, namespace, cluster_name)
    except ApiRejection as error:
        raise Unavailable(f"the PersistentVolumeClaims cannot be listed: {error}") from error
    return any(not claim["metadata"].get("deletionTimestamp") for claim in claims)


async def list_claims(client: KubernetesClient, namespace: str, cluster_name: str) -> list[Object]:
    """Return the claims of a Cluster's present and former brokers. Raises ApiRejection, Unavailable.

    A StatefulSet finds its claims by name. Labels prove nothing, because a copy of a claim has them too, and a claim that
    an administrator has created may lack them.
    """
    claims, _ = await client.list("PersistentVolumeClaim", namespace)
    pattern = re.compile(rf"{DATA_VOLUME}-{re.escape(cluster_name)}-broker-(0|[1-9][0-9]*)")
    return [claim for claim in claims if pattern.fullmatch(claim["metadata"]["name"])]


async def list_own_claims(client: KubernetesClient, namespace: str, cluster_name: str) -> list[Object]:
    """Return the claims that a Cluster's deletion may remove. Raises ApiRejection, Unavailable.

    Another application's StatefulSet may have the name of the brokers' StatefulSet, and so have claims of the same names.

    In that case the name proves nothing, and only the claims with the Cluster's label are returned.
    """
    claims = await list_claims(client, namespace, cluster_name)
    stateful_set = await client.get("StatefulSet", namespace, f"{cluster_name}-broker")
    if stateful_set is None or _belongs_to(stateful_set, cluster_name):
        return claims
    return [claim for claim in claims if _belongs_to(claim, cluster_name)]


def _belongs_to(obj: Object, cluster_name: str) -> bool:
    labels: Mapping[str, str] = obj["metadata"].get("labels") or {}
    return labels.get(LABEL_CLUSTER) == cluster_name


async def grow_volumes(
    client: KubernetesClient, blueprint: Blueprint, claims: Sequence[Object], notify: Callable[[Notice], None]
) -> tuple[Problem, ...]:
    """Bring the claims in line with `spec.storage`, and return the problems. Raises ApiRejection, Unavailable.

    A claim that is too small is expanded if its StorageClass allows that, and is reported otherwise. A claim that never
    got a volume is deleted if it has the wrong class, so that the StatefulSet creates it again.
    """
    # Usually no claim needs a change, so the first comparison is made without reading any StorageClass. It counts every
    # claim that is too small as `fixed`. Only if it finds work are the classes read and the comparison repeated.
    classes: dict[str, Object | None] = {}
    needed = growth(blueprint, claims, classes)
    if needed.fixed or needed.unbound:
        class_names = {_class_name(claim) for claim in claims} - {""}
        for class_name in sorted(class_names):
            classes[class_name] = await client.get("StorageClass", "", class_name)
        needed = growth(blueprint, claims, classes)
    for claim in needed.enlarge:
        patch = {
            "metadata": {"uid": claim["metadata"]["uid"]},
            "spec": {"resources": {"requests": {"storage": needed.size}}},
        }
        name = claim["metadata"]["name"]
        await client.merge("PersistentVolumeClaim", blueprint.namespace, name, patch)
        logger.info("enlarged PersistentVolumeClaim %s/%s to %s", blueprint.namespace, name, needed.size)
    if needed.enlarge:
        message = f"expanding volumes to {needed.size}: {names_of(needed.enlarge)}"
        notify(Notice(CLUSTER, blueprint.name, "VolumesGrow", message))
    problems = [
        *await _reconcile_unbound(client, blueprint, needed.unbound, classes),
        *_expansion_failures(needed.pending),
    ]
    if needed.fixed:
        message = (
            f"the storage class cannot expand volumes to {needed.size}: {names_of(needed.fixed)}; set "
            "its allowVolumeExpansion if its driver supports that"
        )
        problems.append(Problem(Reason.VOLUMES_CANNOT_GROW, message))
    if needed.pending or needed.enlarge:
        message = f"expanding volumes to {needed.size}: {names_of((*needed.pending, *needed.enlarge))}"
        problems.append(Problem(Reason.VOLUMES_GROWING, message))
    return tuple(problems)


async def read_claims(client: KubernetesClient, blueprint: Blueprint) -> list[Object]:
    """Return the brokers' claims, including those that an administrator has created without the Cluster's label."""
    names = _claim_names(blueprint)
    claims, _ = await client.list(
        "PersistentVolumeClaim", blueprint.namespace, {LABEL_CLUSTER: blueprint.name}
    )
    labelled_names = {claim["metadata"]["name"] for claim in claims}
    # Some claim is missing or lacks the label, so all claims of the namespace must be searched by name.
    if not names.issubset(labelled_names):
        claims, _ = await client.list("PersistentVolumeClaim", blueprint.namespace)
    return [claim for claim in claims if claim["metadata"]["name"] in names]


def _claim_names(blueprint: Blueprint) -> set[str]:
    # The claims of removed brokers are skipped, because a volume expands only while a pod uses it.
    return {f"{DATA_VOLUME}-{blueprint.pod_name(broker_id)}" for broker_id in blueprint.broker_ids}


def deletion_problems(claims: Iterable[Object]) -> Iterator[Problem]:
    """Yield a problem if claims that have a volume are being deleted.

    Kubernetes delays the deletion of a claim until its pod ends. The broker therefore works normally, and loses its data
    at its next restart.
    """
    deleted = [
        claim for claim in claims if claim["metadata"].get("deletionTimestamp") and not _is_unbound(claim)
    ]
    if deleted:
        message = (
            f"these claims are deleted, so a restart loses their volumes: {names_of(deleted)}; give "
            "every topic at least two replicas, then delete one pod at a time while all replicas are in sync"
        )
        yield Problem(Reason.VOLUMES_DELETED, message)


def _expansion_failures(claims: Iterable[Object]) -> Iterator[Problem]:
    for claim in claims:
        for condition in claim["status"].get("conditions") or ():
            if condition["type"] in _RESIZE_ERRORS and condition["status"] == "True":
                error = condition.get("message", condition["type"])[:_MAX_ERROR_LENGTH]
                message = f"the storage driver cannot expand {claim['metadata']['name']}: {error}"
                yield Problem(Reason.VOLUMES_CANNOT_GROW, message)


def _class_name(claim: Object) -> str:
    """Return the name of a claim's StorageClass, or an empty string if it has none."""
    return claim["spec"].get("storageClassName") or ""


def _is_unbound(claim: Object) -> bool:
    """Return whether a claim is still waiting for its first volume, and so holds no data."""
    return not claim["spec"].get("volumeName") and (claim.get("status") or {}).get("phase") == "Pending"


def _is_from_template(claim: Object) -> bool:
    """Return whether a claim looks as if the StatefulSet created it, so that deleting it while unbound loses nothing.

    A claim that an administrator has created, for example from a snapshot, may be unbound because its data is still
    being restored.
    """
    has_source = any(claim["spec"].get(field) for field in ("dataSource", "dataSourceRef", "selector"))
    return LABEL_CLUSTER in (claim["metadata"].get("labels") or {}) and not has_source


async def _reconcile_unbound(
    client: KubernetesClient,
    blueprint: Blueprint,
    claims: Sequence[Object],
    classes: Mapping[str, Object | None],
) -> list[Problem]:
    """Delete unbound claims of an outdated class, which the StatefulSet recreates, and report missing classes."""
    missing_classes = set()
    for claim in filter(_is_from_template, claims):
        metadata = claim["metadata"]
        class_name = _class_name(claim)
        if is_misplaced(blueprint, claim, classes):
            # The deletion names the version that was read, so it fails if the claim has been bound to a volume since.
            version = metadata["resourceVersion"]
            await client.delete(
                "PersistentVolumeClaim", blueprint.namespace, metadata["name"], metadata["uid"], version
            )
            logger.info(
                "removed PersistentVolumeClaim %s/%s: it never got a volume of class %s",
                blueprint.namespace,
                metadata["name"],
                class_name,
            )
        elif class_name and classes.get(class_name) is None:
            missing_classes.add(class_name)
    message = (
        "there is no StorageClass {}: create it, or delete the Cluster with deletionPolicy Retain and apply it with "
        "another className"
    )
    return [
        Problem(Reason.PODS_NOT_RUNNING, message.format(name), Effect.BLOCKED)
        for name in sorted(missing_classes)
    ]


@dataclass(frozen=True, slots=True)
class Growth:
    """The changes that a Cluster's claims need."""

    size: str
    """The desired size, as a Kubernetes quantity."""
    enlarge: tuple[Object, ...] = ()
    """Claims that are too small, and whose class allows expansion."""
    fixed: tuple[Object, ...] = ()
    """Claims that are too small, and whose class does not allow expansion."""
    pending: tuple[Object, ...] = ()
    """Claims that request enough, and whose volumes are still being expanded."""
    unbound: tuple[Object, ...] = ()
    """Claims that never had a volume."""


def wanted_size(blueprint: Blueprint) -> str:
    """Return the desired volume size as a Kubernetes quantity."""
    size: str = (blueprint.cluster.spec.get("storage") or {}).get("size", DEFAULT_SIZE)
    return size


def growth(blueprint: Blueprint, claims: Iterable[Object], classes: Mapping[str, Object | None]) -> Growth:
    """Compare the claims with the desired size. `classes` are their StorageClasses by name."""
    size = wanted_size(blueprint)
    wanted = parse_quantity(size)
    enlarge, fixed, pending, unbound = [], [], [], []
    names = _claim_names(blueprint)
    for claim in claims:
        if claim["metadata"]["name"] not in names or claim["metadata"].get("deletionTimestamp"):
            continue
        if _is_unbound(claim):
            unbound.append(claim)  # It is expanded after it is bound.
            continue
        requested = parse_quantity(claim["spec"]["resources"]["requests"]["storage"])
        capacity = ((claim.get("status") or {}).get("capacity") or {}).get("storage")
        if requested >= wanted:
            if capacity is not None and parse_quantity(capacity) < requested:
                pending.append(claim)
        elif _may_grow(classes.get(_class_name(claim))):
            enlarge.append(claim)
        elif capacity is None or parse_quantity(capacity) < wanted:  # A static volume can exceed its claim.
            fixed.append(claim)
    return Growth(size, tuple(enlarge), tuple(fixed), tuple(pending), tuple(unbound))


def is_misplaced(blueprint: Blueprint, claim: Object, classes: Mapping[str, Object | None]) -> bool:
    """Return whether an unbound claim has a StorageClass that the Cluster does not want.

    Claims outlive their Cluster. If a user deletes a Cluster with a misspelled class and applies a corrected one, the
    new StatefulSet would otherwise wait forever for the old claims.
    """
    wanted: str | None = (blueprint.cluster.spec.get("storage") or {}).get("className")
    class_name = _class_name(claim)
    if wanted:
        return class_name != wanted
    # The Cluster wants no particular class, so only a class that does not exist is wrong.
    return bool(class_name) and classes.get(class_name) is None


def names_of(claims: Iterable[Object]) -> str:
    """Return the names of the first claims, and how many more there are."""
    names = [str(claim["metadata"]["name"]) for claim in claims]
    return first_names(names, _MAX_NAMED_CLAIMS)


def _may_grow(storage_class: Object | None) -> bool:
    return storage_class is not None and bool(storage_class.get("allowVolumeExpansion"))
