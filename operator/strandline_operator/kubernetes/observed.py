"""Reads the facts that a `Blueprint` needs from a Cluster's existing objects and pods. It makes no requests.

The spec alone does not tell which change is safe now. For example, a broker that has not restarted yet runs with the
previous spec, and keeps the permissions that it needs for that spec. `observe` collects such facts into an `Observed`,
which says nothing about what the spec wants.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.access.user_credentials import credentials_secret_name
from strandline_cluster.model import Object
from strandline_operator.kubernetes.client_listeners import LOAD_BALANCER
from strandline_operator.kubernetes.config_maps import mounted_config
from strandline_operator.kubernetes.images import satisfies
from strandline_operator.kubernetes.names import CONTAINER, HOST_KEY, broker_set_name

_POD_INDEX_LABEL: Final = "apps.kubernetes.io/pod-index"


@dataclass(frozen=True, slots=True, kw_only=True)
class Observed:
    """What exists of one Cluster."""

    stateful_set: Object | None
    """The brokers' StatefulSet."""
    brokers: Mapping[int, Object]
    """The brokers' pods, by broker id."""
    template: Mapping[str, Any]
    """The StatefulSet's pod template, or else a pod that has outlived the StatefulSet. Empty for a new Cluster."""
    config_map: Object | None
    """The ConfigMap with the broker configuration that `template` mounts."""
    policy: Object | None
    """The brokers' NetworkPolicy."""
    traffic_policies: Mapping[str, str]
    """The `externalTrafficPolicy` of each LoadBalancer Service, by name."""
    accounts_in_use: frozenset[str]
    """The bound ServiceAccounts that the pods or the template run as."""
    credentials_in_use: bool
    """Whether a pod or the template mounts the credentials of users."""

    @property
    def pod_spec(self) -> Mapping[str, Any]:
        """The pod spec of `template`."""
        return self.template.get("spec") or {}

    @property
    def pod_count(self) -> int:
        """The highest id of a broker that has a pod, plus one."""
        return max(self.brokers, default=-1) + 1

    @property
    def size(self) -> int:
        """The number of brokers. Pods count too, so that the number survives a deletion of the StatefulSet."""
        set_replicas: int = self.stateful_set["spec"].get("replicas", 0) if self.stateful_set else 0
        return max(set_replicas, self.pod_count)

    @property
    def claim_size(self) -> str | None:
        """The size in the volume claim template. The template is immutable, so each claim is resized directly."""
        if self.stateful_set is None:
            return None
        templates = self.stateful_set["spec"].get("volumeClaimTemplates") or ()
        return next((template["spec"]["resources"]["requests"]["storage"] for template in templates), None)

    @property
    def rack_keys(self) -> list[str]:
        """The node labels that the Cluster may keep as racks, even if the operator's settings do not list them.

        They are read from the StatefulSet's topology spread constraints. The operator writes the constraint for the rack
        first, and then the one for the host. Any later constraint comes from the user's `spec.pod`, and must not make a
        label allowed. Neither must a pod without a StatefulSet, because any pod can have a broker's labels.
        """
        if self.stateful_set is None:
            return []
        constraints = self.pod_spec.get("topologySpreadConstraints") or ()
        keys = [constraint["topologyKey"] for constraint in constraints]
        return keys[: keys.index(HOST_KEY) + 1] if HOST_KEY in keys else keys

    def has_variable(self, name: str) -> bool:
        """Return whether a container of the template has this environment variable."""
        containers = self.pod_spec.get("containers") or ()
        return any(
            variable["name"] == name for container in containers for variable in container.get("env") or ()
        )

    def are_all_ready_with(self, broker_ids: Iterable[int], image: str) -> bool:
        """Return whether these brokers are ready with `image`. Pods that are not scheduled yet are ignored."""
        started = []
        for broker_id in broker_ids:
            pod = self.brokers.get(broker_id)
            if pod is None:
                return False
            if (pod.get("status") or {}).get("containerStatuses"):
                started.append(pod)
        return bool(started) and all(_is_ready_with(pod, image) for pod in started)


def observe(
    cluster_name: str, namespace: str, objects: Mapping[tuple[str, str], Object], pods: Iterable[Object]
) -> Observed:
    """Return what exists of a Cluster. `objects` has its objects by kind and name."""
    set_name = broker_set_name(cluster_name)
    stateful_set = objects.get(("StatefulSet", set_name))
    brokers = _pods_by_broker_id(pods)
    template = _template_of(stateful_set, brokers)
    specs = [pod.get("spec") or {} for pod in (*brokers.values(), template)]
    # Only an account that is already bound counts, because any pod can have a broker's labels.
    bound_accounts = _bound_accounts(objects.get(("RoleBinding", set_name), {}), namespace)
    volumes = (volume for spec in specs for volume in spec.get("volumes") or ())
    mounted_secrets = {(volume.get("secret") or {}).get("secretName") for volume in volumes}
    return Observed(
        stateful_set=stateful_set,
        brokers=brokers,
        template=template,
        config_map=objects.get(("ConfigMap", mounted_config(template))),
        policy=objects.get(("NetworkPolicy", set_name)),
        traffic_policies=_traffic_policies(objects),
        accounts_in_use=bound_accounts.intersection(spec.get("serviceAccountName") for spec in specs),
        credentials_in_use=credentials_secret_name(cluster_name) in mounted_secrets,
    )


def _pods_by_broker_id(pods: Iterable[Object]) -> dict[int, Object]:
    brokers = {}
    for pod in pods:
        labels = pod["metadata"].get("labels") or {}
        if _POD_INDEX_LABEL in labels:
            brokers[int(labels[_POD_INDEX_LABEL])] = pod
    return brokers


def _template_of(stateful_set: Object | None, brokers: Mapping[int, Object]) -> Object:
    if stateful_set is not None:
        return stateful_set["spec"].get("template") or {}
    pods = (brokers[broker_id] for broker_id in sorted(brokers))
    return next((pod for pod in pods if broker_image(pod.get("spec") or {})), {})


def _bound_accounts(role_binding: Object, namespace: str) -> frozenset[str]:
    return frozenset(
        subject["name"]
        for subject in role_binding.get("subjects") or ()
        if subject["kind"] == "ServiceAccount" and subject.get("namespace") == namespace
    )


def _traffic_policies(objects: Mapping[tuple[str, str], Object]) -> dict[str, str]:
    return {
        name: obj["spec"].get("externalTrafficPolicy", "Cluster")
        for (kind, name), obj in objects.items()
        if kind == "Service" and obj["spec"].get("type") == LOAD_BALANCER
    }


def broker_image(spec: Mapping[str, Any]) -> str:
    """Return the image of the broker's container in a pod spec, or an empty string."""
    for container in spec.get("containers") or ():
        if container.get("name") == CONTAINER:
            return str(container.get("image", ""))
    return ""


def _is_ready_with(pod: Object, image: str) -> bool:
    statuses = (pod.get("status") or {}).get("containerStatuses") or ()
    ready = any(status.get("name") == CONTAINER and status.get("ready") for status in statuses)
    return ready and satisfies(broker_image(pod.get("spec") or {}), image)
