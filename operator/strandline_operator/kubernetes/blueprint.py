"""Collects everything that decides what a Cluster's Kubernetes objects look like into one value, the `Blueprint`.

Each time the operator reconciles a Cluster, it calls `blueprint_of` and passes the result to the functions that build
the StatefulSet, the Services and the other objects (see `objects`). A blueprint has three sources:

- The Cluster's spec. Each of its listeners is parsed into a `ClientListener`.
- The `OperatorSettings`, which apply to all Clusters.
- The objects and pods that exist (`Observed`), because the spec alone does not tell which change is safe now.

The existing objects matter in three ways.

**Upgrading the operator must not restart brokers.** The pod template may therefore be kept as it is (see `origin`).

**A broker must not be removed while it has replicas.** The StatefulSet shrinks only as far as `scaling.broker_count`
allows, so only drained brokers are removed. Suspending a Cluster shrinks it to zero, and keeps every other object.

**A broker that has not restarted yet runs with the previous spec.** It keeps the permissions that it needs for that
spec.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from strandline_cluster.lifecycle.recovery import recovery_of
from strandline_cluster.lifecycle.suspension import must_wake_for_deletion
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    LABEL_CLUSTER,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
)
from strandline_operator.controller.brokers.scaling import broker_count, member_count
from strandline_operator.kubernetes.chosen_settings import ChosenSettings, chosen_settings
from strandline_operator.kubernetes.client_listeners import (
    SCRAM,
    ClientListener,
    client_listeners,
    internal_ports,
)
from strandline_operator.kubernetes.images import is_same_version
from strandline_operator.kubernetes.names import COMPONENT, FIELD_MANAGER, KEEP_ANNOTATIONS, broker_set_name
from strandline_operator.kubernetes.observed import Observed, broker_image, observe
from strandline_operator.kubernetes.origin import (
    Keep,
    Origin,
    current_origin,
    decide_template,
    next_origin,
    recorded_origin,
)
from strandline_operator.kubernetes.settings import OperatorSettings


@dataclass(frozen=True, slots=True)
class Blueprint:
    """Everything that is needed to build one Cluster's objects."""

    cluster: Cluster
    namespace: str
    settings: OperatorSettings
    replicas: int
    """The size of the StatefulSet."""
    template_size: str | None = None
    """The volume size in the claim template of an existing StatefulSet, which is immutable."""
    running_image: str = ""
    """The brokers' current image, or empty for a new Cluster."""
    retained: Keep | None = None
    """The existing pod template and configuration if they must be kept, or None if they are generated from the spec."""
    origin: str = ""
    """The value for the StatefulSet's `ANNOTATION_ORIGIN`, which is a serialized `Origin`."""
    pods: int = 0
    """The highest id of a broker that has a pod or is suspended, plus one.

    It can exceed `replicas`, because a terminating broker still needs its permissions and Services.
    """
    traffic_policies: Mapping[str, str] = field(default_factory=dict)
    """The `externalTrafficPolicy` of each existing LoadBalancer Service, by name."""
    writes_back: bool = False
    """Whether the Kubernetes API was rolled back to an older state, and the cluster is recovering from that.

    Brokers then write the lost objects back, for which they need additional permissions.
    """
    blocks_evictions: bool = False
    """Whether no broker may be evicted now (see `controller.brokers.stops`)."""
    accounts_in_use: frozenset[str] = frozenset()
    """The bound ServiceAccounts that brokers still run as. They stay bound until the brokers have restarted."""
    credentials_in_use: bool = False
    """Whether some broker still checks passwords. It keeps its access to the credentials until it has restarted."""

    @property
    def broker_ids(self) -> range:
        """The ids of the brokers that are in the StatefulSet or still have a pod."""
        return range(max(self.replicas, self.pods))

    @property
    def name(self) -> str:
        """Name of the Cluster."""
        return self.cluster.name

    @property
    def image(self) -> str:
        """The brokers' image: `spec.image`, or else their running image, or else the operator's image.

        The running image comes before the operator's, so that upgrading the operator does not upgrade the brokers. It
        is skipped if the Cluster has chosen to follow the operator.
        """
        requested: str = self.cluster.spec.get("image") or ""
        running = "" if _follows_operator(self.cluster) else self.running_image
        return requested or running or self.settings.image

    @property
    def same_version(self) -> bool:
        """Whether brokers run the operator's version, judged by the image's name and tag without its registry."""
        return is_same_version(self.image, self.settings.image)

    @property
    def chosen_settings(self) -> ChosenSettings:
        """The settings of `spec.brokerConfig` that the brokers get, and the problems of the others."""
        return chosen_settings(self.cluster.spec)

    @property
    def listeners(self) -> tuple[ClientListener, ...]:
        """Listeners for clients."""
        return client_listeners(self.cluster)

    @property
    def has_users(self) -> bool:
        """Whether any listener uses password authentication, so that brokers need user credentials."""
        return any(listener.authentication == SCRAM for listener in self.listeners)

    @property
    def internal_port(self) -> int:
        """Port of the inter-broker listener."""
        return internal_ports(self.listeners)[0]

    @property
    def http_port(self) -> int:
        """Port of health, metrics and reports."""
        return internal_ports(self.listeners)[1]

    @property
    def set_name(self) -> str:
        """Name of the StatefulSet; pod i, broker i and the broker's Lease are called `<set_name>-i`."""
        return broker_set_name(self.name)

    @property
    def headless_service(self) -> str:
        """Name of the Service that gives pods their DNS names."""
        return f"{self.name}-brokers"

    @property
    def bootstrap_service(self) -> str:
        """Name of the bootstrap Service for clients inside the Kubernetes cluster."""
        return f"{self.name}-bootstrap"

    @property
    def config_map(self) -> str:
        """The prefix of the names of the brokers' ConfigMaps (see `config_maps`)."""
        return f"{self.name}-broker-config"

    @property
    def token_secret(self) -> str:
        """Name of the Secret with which brokers authenticate each other."""
        return f"{self.name}-inter-broker"

    @property
    def ca_secret(self) -> str:
        """Name of the Secret with the CA that signs listener certificates."""
        supplied: str = (self.cluster.spec.get("certificateAuthority") or {}).get("secretName", "")
        return supplied or f"{self.name}-ca"

    @property
    def ca_config_map(self) -> str:
        """Name of the ConfigMap that publishes the CA's certificate."""
        return f"{self.name}-ca"

    def pod_name(self, broker_id: int) -> str:
        """Return the name of a broker's pod, which is also its Lease's."""
        return f"{self.set_name}-{broker_id}"

    def service_host(self, service: str) -> str:
        """Return the DNS name of a Service."""
        return f"{service}.{self.namespace}.svc.{self.settings.cluster_domain}"

    def selector(self) -> dict[str, str]:
        """Return the selector of the broker pods. Never change it, because a StatefulSet's selector is immutable."""
        return {
            "app.kubernetes.io/name": "strandline",
            "app.kubernetes.io/component": COMPONENT,
            LABEL_CLUSTER: self.name,
        }

    def labels(self) -> dict[str, str]:
        """Return the labels of every object.

        `app.kubernetes.io/instance` is omitted on purpose, because Argo CD would treat the object as its own and prune
        it.
        """
        return {
            **self.selector(),
            "app.kubernetes.io/part-of": "strandline",
            "app.kubernetes.io/managed-by": FIELD_MANAGER,
        }

    def object(self, api_version: str, kind: str, name: str, **parts: Any) -> Object:
        """Return an object that the Cluster owns, and that is therefore garbage-collected with it."""
        metadata: dict[str, Any] = {
            "name": name,
            "namespace": self.namespace,
            "labels": self.labels(),
            "annotations": dict(KEEP_ANNOTATIONS),
            "ownerReferences": [self.owner_reference()],
        }
        return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **parts}

    def owner_reference(self) -> dict[str, Any]:
        """Return the owner reference to the Cluster."""
        return {
            "apiVersion": API_VERSION,
            "kind": CLUSTER,
            "name": self.name,
            "uid": self.cluster.uid,
            "controller": True,
            # Blocking would delay a foreground deletion, and would require permission on the Cluster's finalizers.
            "blockOwnerDeletion": False,
        }


def blueprint_of(
    cluster: Cluster,
    namespace: str,
    settings: OperatorSettings,
    objects: Mapping[tuple[str, str], Object],
    pods: Iterable[Object],
    state: ClusterState | None = None,
    leases: Mapping[int, BrokerLease] = {},
) -> Blueprint:
    """Return the blueprint of a Cluster. `objects` has the Cluster's existing objects, by kind and name.

    `state` and `leases` decide how far the StatefulSet may shrink. The caller must read `state` after `objects`.
    Otherwise a broker could be removed although its removal was cancelled between the two reads.
    """
    observed = observe(cluster.name, namespace, objects, pods)
    size = _size(cluster, observed, state, leases)
    current = current_origin(cluster, settings)
    recorded = recorded_origin(observed, cluster, current)
    running_image = _running_image(observed, recorded, size.replicas, state)
    decision = decide_template(observed, recorded, current, follows_operator=_follows_operator(cluster))
    return Blueprint(
        cluster,
        namespace,
        # A Cluster may keep the rack label that it already uses, even if the settings no longer allow that label.
        replace(settings, rack_keys=(*settings.rack_keys, *observed.rack_keys)),
        size.replicas,
        template_size=observed.claim_size,
        running_image=running_image,
        retained=decision if isinstance(decision, Keep) else None,
        origin=str(next_origin(decision, recorded, current, running_image or settings.image)),
        pods=size.pods,
        traffic_policies=observed.traffic_policies,
        writes_back=recovery_of(state).is_frozen,
        accounts_in_use=observed.accounts_in_use,
        credentials_in_use=observed.credentials_in_use,
    )


def _follows_operator(cluster: Cluster) -> bool:
    """Return whether brokers are upgraded together with the operator."""
    return cluster.spec.get("upgradePolicy") == "WithOperator"


class _Size(NamedTuple):
    """The fields of a `Blueprint` with the same names."""

    replicas: int
    pods: int


def _size(
    cluster: Cluster, observed: Observed, state: ClusterState | None, leases: Mapping[int, BrokerLease]
) -> _Size:
    # A Cluster that is created suspended starts no broker before the controller has recorded the suspension.
    stays_empty = cluster.suspended and not observed.size and not must_wake_for_deletion(cluster)
    replicas = 0 if stays_empty else broker_count(state, cluster.replicas, observed.size, leases)
    if replicas:
        return _Size(replicas, observed.pod_count)
    # Suspended brokers have no pods, but they keep their permissions and Services.
    return _Size(0, max(observed.pod_count, member_count(state, cluster.replicas, observed.size)))


def _running_image(
    observed: Observed, recorded: Origin | None, replicas: int, state: ClusterState | None
) -> str:
    """Return the brokers' current image. Pods that have outlived their StatefulSet keep theirs.

    The template's image counts only after all brokers have become ready with it. If a new `spec.image` does not start,
    removing that field thus returns to the last image that worked.
    """
    template_image = broker_image(observed.pod_spec)
    staying_ids = set(range(replicas)).difference(state.leaving if state is not None else ())
    if recorded is None or observed.are_all_ready_with(staying_ids, template_image):
        return template_image
    return recorded.image or template_image
