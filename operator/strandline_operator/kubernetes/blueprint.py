"""What all builders of one Cluster's objects work from: its spec, its listeners, the installation's settings, its past.

`OperatorSettings` is what the person who installs the operator decides for all Clusters alike. It is read once, from
the environment that the Helm chart sets.

`ClientListener`: listeners of type ClusterIP advertise each pod's DNS name. What NodePort and LoadBalancer listeners
advertise is known only when node and Service have an address: brokers start with the DNS name, and take the rest from
the annotation of `addresses.placement` as soon as the operator has written it.

`blueprint_of` looks at what is there. An upgrade of the operator must not restart the brokers of every Cluster. So a
Cluster keeps the image that it runs, and its pod template and configuration, which another version might write
otherwise, until its spec or the installation's values change. An annotation of the StatefulSet (`Origin`) remembers
what these were made from. Scaling changes none of it, so it restarts no broker either.

The StatefulSet loses places only as far as `scaling.broker_count` says: those above are empty and may go.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final

from strandline_broker.cluster.model import (
    API_VERSION,
    CLUSTER,
    LABEL_CLUSTER,
    Cluster,
    ClusterState,
    Object,
)
from strandline_operator.controller.scaling import broker_count
from strandline_operator.kubernetes.pod_security import PodPermissions

CONTAINER: Final = "broker"
PERMISSIONS_CONTAINER: Final = "volume-permissions"
DATA_VOLUME: Final = "data"
TMP_VOLUME: Final = "tmp"
HOST_KEY: Final = "kubernetes.io/hostname"
# Of the StatefulSet: what its pod template was made from, see `Origin`.
ANNOTATION_ORIGIN: Final = "strandline.io/built-from"
ENVIRONMENT_PREFIX = "STRANDLINE_OPERATOR_"
_PULL_POLICIES = ("Always", "IfNotPresent", "Never")
# Enough to start and to be scheduled anywhere; what a busy broker needs is for the installation to say.
_DEFAULT_RESOURCES = {"requests": {"cpu": "100m", "memory": "256Mi"}}

# A hyphen keeps the name apart from what users may choose.
INTERNAL_LISTENER: Final = "INTER-BROKER"
CLUSTER_IP: Final = "ClusterIP"
NODE_PORT: Final = "NodePort"
LOAD_BALANCER: Final = "LoadBalancer"
NO_LOGIN: Final = "none"
SCRAM: Final = "scram-sha-512"
CLIENT_CERTIFICATE: Final = "tls"
OAUTH: Final = "oauth"
_DEFAULT_LISTENER: Final[dict[str, Any]] = {"name": "PLAIN", "port": 9092}
# Usual ports, and what is tried next when a listener of the user has taken one.
_INTERNAL_PORTS: Final = (9091, 9191, 9291, 9391, 9491, 9591, 9691, 9791, 9891, 9991)
_HTTP_PORTS: Final = (10092, 10192, 10292, 10392, 10492, 10592, 10692, 10792, 10892, 10992)

FIELD_MANAGER: Final = "strandline-operator"
COMPONENT: Final = "broker"
# Argo CD and Flux must not remove what they did not make, though it carries no label of theirs.
KEEP_ANNOTATIONS: Final = {
    "argocd.argoproj.io/sync-options": "Prune=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
_MAX_LABEL_LENGTH: Final = 63

# `kubectl rollout restart` writes it; it stays kubectl's.
_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"
# They say which operator it is, not how brokers should be.
_OWN_SETTINGS = ("image", "identity", "namespace", "own_namespace", "clusters_at_once")
# These decide whether a pod template is accepted, and never change an accepted one.
_PERMISSION_SWITCHES = ("allow_host_path", "allow_privileged", "allow_root")
_PERMISSIONS = (*_PERMISSION_SWITCHES, "allowed_capabilities")
# Of a Cluster's spec: nothing in pods or their configuration is made from these.
NOT_IN_PODS: Final = frozenset(
    {
        "replicas",
        "rebalance",
        "cordonedBrokers",
        "drainedBrokers",
        "config",
        "kafkaAdmin",
        "deletionPolicy",
        "networkPolicy",
        "storage",
    }
)
_BY_OPERATOR = "operator"
_BY_CLUSTER = "cluster"


class SettingsError(ValueError):
    """The environment holds a value that cannot be used; the text says which."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorSettings:
    """`image` runs the brokers (the same image runs the operator).

    `namespace` is the only one whose Clusters are served; empty means all. `own_namespace` is where the operator itself
    runs and keeps its Lease. `cluster_domain` is the DNS domain of Services. `volume_permissions`: a root init container
    gives each volume to the brokers' user, for storage that ignores fsGroup (hostPath volumes). `rack_keys` are the labels
    of nodes that Clusters may take racks from. `clusters_at_once`: so many restart brokers at the same time because the
    operator or its settings changed. The `allow` fields are the `pod_permissions`.
    """

    image: str = "ghcr.io/strandline/strandline:0.1.0"
    image_pull_policy: str = "IfNotPresent"
    image_pull_secrets: tuple[str, ...] = ()
    namespace: str = ""
    own_namespace: str = "default"
    identity: str = "strandline-operator"
    cluster_domain: str = "cluster.local"
    resources: dict[str, Any] = field(default_factory=lambda: dict(_DEFAULT_RESOURCES))
    volume_permissions: bool = False
    network_policy: bool = True
    rack_keys: tuple[str, ...] = ("topology.kubernetes.io/*", "kubernetes.io/hostname")
    clusters_at_once: int = 1
    allow_host_path: bool = False
    allow_privileged: bool = False
    allow_root: bool = False
    allowed_capabilities: tuple[str, ...] = ()

    @property
    def pod_permissions(self) -> PodPermissions:
        """What `Cluster.spec.pod` may request beyond the restricted Pod Security Standard."""
        return PodPermissions(
            host_path=self.allow_host_path,
            privileged=self.allow_privileged,
            root=self.allow_root,
            capabilities=self.allowed_capabilities,
        )

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> OperatorSettings:
        """Read `STRANDLINE_OPERATOR_<FIELD>`; what is unset or empty keeps its default. Raises SettingsError."""
        given = {
            name.removeprefix(ENVIRONMENT_PREFIX).lower(): text.strip()
            for name, text in environment.items()
            if name.startswith(ENVIRONMENT_PREFIX) and text.strip()
        }
        values: dict[str, Any] = {}
        for name, text in given.items():
            if name not in cls.__dataclass_fields__:
                raise SettingsError(f"{ENVIRONMENT_PREFIX}{name.upper()}: there is no such setting")
            values[name] = _converted(name, text)
        if values.get("image_pull_policy", "Never") not in _PULL_POLICIES:
            raise SettingsError(
                f"{ENVIRONMENT_PREFIX}IMAGE_PULL_POLICY: {values['image_pull_policy']!r} is not one of "
                f"{', '.join(_PULL_POLICIES)}"
            )
        return cls(**values)


def _converted(name: str, text: str) -> Any:
    key = f"{ENVIRONMENT_PREFIX}{name.upper()}"
    if name in ("volume_permissions", "network_policy", *_PERMISSION_SWITCHES):
        if text.lower() not in ("true", "false"):
            raise SettingsError(f"{key}: {text!r} is neither true nor false")
        return text.lower() == "true"
    if name == "clusters_at_once":
        if not (text.isascii() and text.isdigit() and int(text) > 0):
            raise SettingsError(f"{key}: {text!r} is not a number above 0")
        return int(text)
    if name in ("image_pull_secrets", "rack_keys", "allowed_capabilities"):
        return tuple(part.strip() for part in text.split(",") if part.strip())
    if name == "resources":
        try:
            parsed = json.loads(text)
        except ValueError as error:
            raise SettingsError(f"{key}: not JSON: {error}") from error
        if not isinstance(parsed, dict):
            raise SettingsError(f"{key}: expected an object as in a container's `resources`")
        return parsed
    return text


@dataclass(frozen=True, slots=True)
class ClientListener:
    """One entry of `spec.listeners`. `tls_secret` is set if connections are encrypted.

    `authentication` is how clients show who they are; `client_ca_secret` has the authority that signs their certificates,
    and `issuer` signs their tokens, unless Kubernetes does. `node_port` and `advertised_port` are those of broker 0.
    `audience` and `issuer_ca_bundle` apply to an external issuer.
    """

    name: str
    port: int
    type: str = CLUSTER_IP
    advertised_host: str | None = None
    tls_secret: str | None = None
    authentication: str = NO_LOGIN
    client_ca_secret: str | None = None
    issuer: str | None = None
    node_port: int | None = None
    advertised_port: int | None = None
    audience: str | None = None
    issuer_ca_bundle: Mapping[str, str] | None = field(default=None, hash=False)
    traffic_policy: str | None = None

    @property
    def slug(self) -> str:
        """The name as Kubernetes allows it in names of objects and ports: they do not end with a dash."""
        last = f"{zlib.crc32(self.name.encode()):x}" if self.name.endswith("_") else ""
        return self.name.lower().replace("_", "-") + last

    @property
    def external(self) -> bool:
        """Whether each broker has a Service of its own for it."""
        return self.type in (NODE_PORT, LOAD_BALANCER)

    @property
    def security_protocol(self) -> str:
        """Kafka's name for what is spoken on it."""
        encrypted = "SSL" if self.tls_secret else "PLAINTEXT"
        return f"SASL_{encrypted}" if self.authentication in (SCRAM, OAUTH) else encrypted

    @property
    def secrets(self) -> tuple[str, ...]:
        """The Secrets of the user's own without which brokers do not start."""
        return tuple(name for name in (self.tls_secret, self.client_ca_secret) if name)

    def advertised_host_of(self, broker_id: int | str) -> str | None:
        """Return the host that the user wants to be advertised for one broker, None for the usual one."""
        return self.advertised_host.replace("%d", str(broker_id)) if self.advertised_host else None


def client_listeners(spec: Mapping[str, Any]) -> tuple[ClientListener, ...]:
    """Return the listeners of a Cluster's spec, in their order; unset means one plain-text listener on port 9092."""
    return tuple(
        ClientListener(
            name=entry["name"],
            port=entry["port"],
            type=entry.get("type", CLUSTER_IP),
            advertised_host=entry.get("advertisedHost"),
            tls_secret=(entry.get("tls") or {}).get("secretName"),
            authentication=(entry.get("authentication") or {}).get("type", NO_LOGIN),
            client_ca_secret=((entry.get("authentication") or {}).get("clientCa") or {}).get("secretName"),
            issuer=(entry.get("authentication") or {}).get("issuer"),
            traffic_policy=entry.get("externalTrafficPolicy"),
            node_port=entry.get("nodePort"),
            advertised_port=entry.get("advertisedPort"),
            audience=(entry.get("authentication") or {}).get("audience"),
            issuer_ca_bundle=(entry.get("authentication") or {}).get("caBundle"),
        )
        for entry in spec.get("listeners") or (_DEFAULT_LISTENER,)
    )


def internal_ports(listeners: tuple[ClientListener, ...]) -> tuple[int, int]:
    """Return the ports between brokers and of HTTP: the usual ones, or the next that no listener has.

    There are at most 8 listeners and 10 candidates of each.
    """
    taken = {listener.port for listener in listeners}
    internal = next(port for port in _INTERNAL_PORTS if port not in taken)
    http = next(port for port in _HTTP_PORTS if port not in taken)
    return internal, http


@dataclass(frozen=True, slots=True)
class Kept:
    """A pod template and a ConfigMap's data that stay as they are, because only the operator's version is another."""

    template: dict[str, Any]
    config: dict[str, str]


@dataclass(frozen=True, slots=True)
class Blueprint:
    """One Cluster as it is to be built.

    `replicas` is the number of places in the StatefulSet. `pods` is one above the highest broker that has a pod:
    one that ends needs its rights and its Services until it has. `template_size` is the size of new volumes where the
    StatefulSet has it already and cannot change it. `running_image` is what brokers were started with, empty if there are
    none. `origin` says what the pod template is made from (`Origin`). `traffic_policies` has the `externalTrafficPolicy` of
    each existing LoadBalancer Service by name.
    """

    cluster: Cluster
    namespace: str
    settings: OperatorSettings
    replicas: int
    template_size: str | None = None
    running_image: str = ""
    kept: Kept | None = None
    origin: str = ""
    pods: int = 0
    traffic_policies: Mapping[str, str] = field(default_factory=dict)

    @property
    def broker_ids(self) -> range:
        """The brokers that have a place or a pod."""
        return range(max(self.replicas, self.pods))

    @property
    def name(self) -> str:
        """Name of the Cluster."""
        return self.cluster.name

    @property
    def follows_operator(self) -> bool:
        """Whether brokers take up the image of each new operator."""
        return self.cluster.spec.get("upgradePolicy") == "WithOperator"

    @property
    def image(self) -> str:
        """What brokers are to run: what the spec names, else what they run already, else the operator's own image."""
        named: str = self.cluster.spec.get("image") or ""
        running = "" if self.follows_operator else self.running_image
        return named or running or self.settings.image

    @property
    def same_version(self) -> bool:
        """Whether brokers run the operator's version: another may not know every setting, and not start because of it."""
        return self.image.rpartition("/")[2] == self.settings.image.rpartition("/")[2]

    @property
    def listeners(self) -> tuple[ClientListener, ...]:
        """Listeners for clients."""
        return client_listeners(self.cluster.spec)

    @property
    def has_users(self) -> bool:
        """Whether clients log in by a password, so that brokers need to know users."""
        return any(listener.authentication == SCRAM for listener in self.listeners)

    @property
    def internal_port(self) -> int:
        """Port of the listener between brokers."""
        return internal_ports(self.listeners)[0]

    @property
    def http_port(self) -> int:
        """Port of health, metrics and reports."""
        return internal_ports(self.listeners)[1]

    @property
    def set_name(self) -> str:
        """Name of the StatefulSet; pod i, broker i and the broker's Lease are called `<set_name>-i`."""
        return f"{self.name}-broker"

    @property
    def headless_service(self) -> str:
        """Name of the Service that gives pods their DNS names."""
        return f"{self.name}-brokers"

    @property
    def bootstrap_service(self) -> str:
        """Name of the Service that clients inside the Kubernetes cluster connect to first."""
        return f"{self.name}-bootstrap"

    @property
    def config_map(self) -> str:
        """Name of the ConfigMap with the brokers' configuration."""
        return f"{self.name}-broker-config"

    @property
    def token_secret(self) -> str:
        """Name of the Secret by which the brokers know each other."""
        return f"{self.name}-inter-broker"

    def pod_name(self, broker_id: int) -> str:
        """Return the name of a broker's pod, which is also its Lease's."""
        return f"{self.set_name}-{broker_id}"

    def service_host(self, service: str) -> str:
        """Return the DNS name of a Service."""
        return f"{service}.{self.namespace}.svc.{self.settings.cluster_domain}"

    def selector(self) -> dict[str, str]:
        """Return the labels by which everything finds the brokers' pods. Immutable in a StatefulSet: never add to it."""
        return {
            "app.kubernetes.io/name": "strandline",
            "app.kubernetes.io/component": COMPONENT,
            LABEL_CLUSTER: self.name,
        }

    def labels(self) -> dict[str, str]:
        """Return the labels of every object.

        `app.kubernetes.io/instance` is left out on purpose: Argo CD takes an object with it for its own, and prunes it.
        """
        return {
            **self.selector(),
            "app.kubernetes.io/part-of": "strandline",
            "app.kubernetes.io/managed-by": FIELD_MANAGER,
        }

    def object(self, api_version: str, kind: str, name: str, **parts: Any) -> Object:
        """Return an object of the Cluster, which goes when the Cluster goes."""
        metadata: dict[str, Any] = {
            "name": name,
            "namespace": self.namespace,
            "labels": self.labels(),
            "annotations": dict(KEEP_ANNOTATIONS),
            "ownerReferences": [self.owner_reference()],
        }
        return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **parts}

    def owner_reference(self) -> dict[str, Any]:
        """Return the reference by which Kubernetes removes objects with the Cluster."""
        return {
            "apiVersion": API_VERSION,
            "kind": CLUSTER,
            "name": self.name,
            "uid": self.cluster.uid,
            "controller": True,
            # A foreground deletion of the Cluster need not wait for it, and no right on finalizers is needed.
            "blockOwnerDeletion": False,
        }


def checksum(value: object) -> str:
    """Return a short digest of a JSON value, the same for equal values."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def bounded_name(name: str) -> str:
    """Return `name` if a Service may be called so, else its beginning and a digest."""
    if len(name) <= _MAX_LABEL_LENGTH:
        return name
    return f"{name[: _MAX_LABEL_LENGTH - 11].rstrip('-')}-{checksum(name)[:10]}"


@dataclass(frozen=True, slots=True)
class Origin:
    """What a pod template was made from: the Cluster's spec, values of the installation, version of the operator.

    `cause` is whose change made the last difference. `image` is the last one with which all brokers were ready: a Cluster
    goes back to it when its spec no longer names one. `spec` is a digest of what pods are made from; older versions wrote
    only the `generation` of the Cluster, which rises with every change.
    """

    generation: int
    settings: str
    operator: str
    cause: str = _BY_CLUSTER
    image: str = ""
    spec: str = ""

    def __str__(self) -> str:
        text = f"{self.generation} {self.settings} {self.operator} {self.cause} {self.image or '-'}"
        return f"{text} {self.spec}" if self.spec else text

    @classmethod
    def parse(cls, text: str) -> Origin | None:
        """Return what the annotation says, None if it says nothing."""
        parts = text.split()
        if len(parts) not in (5, 6) or not parts[0].isdigit():
            return None
        image = "" if parts[4] == "-" else parts[4]
        return cls(int(parts[0]), parts[1], parts[2], parts[3], image, "".join(parts[5:]))

    def same_cluster(self, other: Origin) -> bool:
        """Say whether the Cluster asks for the same pods in both."""
        if self.spec and other.spec:
            return self.spec == other.spec
        return self.generation == other.generation


def changed_by_operator(stateful_set: Object) -> bool:
    """Say whether brokers are outdated because the operator or its values changed, and not their Cluster."""
    origin = Origin.parse((stateful_set["metadata"].get("annotations") or {}).get(ANNOTATION_ORIGIN, ""))
    return origin is not None and origin.cause == _BY_OPERATOR


def blueprint_of(
    cluster: Cluster,
    namespace: str,
    settings: OperatorSettings,
    observed: Mapping[tuple[str, str], Object],
    pods: Iterable[Object],
    state: ClusterState | None = None,
) -> Blueprint:
    """Return what to build. `state` was read after `observed`, or brokers might be removed that came back meanwhile.

    Pods count like places: they remember the number of brokers when somebody deleted the StatefulSet.
    """
    first = Blueprint(
        cluster, namespace, settings, cluster.replicas, traffic_policies=_traffic_policies(observed)
    )
    existing = observed.get(("StatefulSet", first.set_name))
    brokers = {
        int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): pod
        for pod in pods
        if "apps.kubernetes.io/pod-index" in (pod["metadata"].get("labels") or {})
    }
    present = max(brokers, default=-1) + 1
    places = existing["spec"].get("replicas", 0) if existing is not None else 0
    replicas = broker_count(state, cluster.replicas, max(places, present))
    asked_for = {key: value for key, value in cluster.spec.items() if key not in NOT_IN_PODS}
    origin = Origin(
        cluster.meta.generation,
        _settings_digest(settings),
        checksum(settings.image),
        spec=checksum(asked_for),
    )
    if existing is None:
        running = next(
            (image for _, pod in sorted(brokers.items()) if (image := _image(pod.get("spec") or {}))), ""
        )
        origin = replace(origin, image=running or settings.image)
        return replace(first, replicas=replicas, running_image=running, origin=str(origin), pods=present)
    spec = existing["spec"]
    template = (spec.get("template") or {}).get("spec") or {}
    before = _origin_of(existing, cluster, origin)
    staying = set(range(replicas)).difference(state.leaving if state is not None else ())
    asked = _image(template)
    image = asked if _is_settled(brokers, staying, asked) or not before.image else before.image
    kept = None
    if before.same_cluster(origin):
        changed = before.settings != origin.settings
        if before.operator != origin.operator and not changed and not first.follows_operator:
            kept = _kept(existing, observed.get(("ConfigMap", first.config_map)))
        elif changed or before.operator != origin.operator:
            before = replace(before, settings=origin.settings, operator=origin.operator, cause=_BY_OPERATOR)
        origin = replace(before, spec=origin.spec)
    return Blueprint(
        cluster,
        namespace,
        replace(settings, rack_keys=(*settings.rack_keys, *_rack_keys_in_use(template))),
        replicas,
        _template_size(spec),
        running_image=image,
        kept=kept,
        origin=str(replace(origin, image=image)),
        pods=present,
        traffic_policies=first.traffic_policies,
    )


def _traffic_policies(observed: Mapping[tuple[str, str], Object]) -> dict[str, str]:
    return {
        name: obj["spec"].get("externalTrafficPolicy", "Cluster")
        for (kind, name), obj in observed.items()
        if kind == "Service" and obj["spec"].get("type") == LOAD_BALANCER
    }


def _rack_keys_in_use(pod_spec: Mapping[str, Any]) -> list[str]:
    """Return the node labels that a running Cluster may keep as racks, even if `rack_keys` does not list them.

    The operator's constraints end with the host's. Those after it come from `spec.pod` and must not grant a label.
    """
    keys = [one["topologyKey"] for one in pod_spec.get("topologySpreadConstraints") or ()]
    return keys[: keys.index(HOST_KEY) + 1] if HOST_KEY in keys else keys


def _template_size(spec: Mapping[str, Any]) -> str | None:
    """Return the size of new volumes. Immutable in a StatefulSet: volumes grow by their own claims."""
    templates = spec.get("volumeClaimTemplates") or ()
    return next((one["spec"]["resources"]["requests"]["storage"] for one in templates), None)


def _is_settled(brokers: Mapping[int, Object], staying: Iterable[int], image: str) -> bool:
    """Say whether all brokers that stay are ready with an image; a pod for which no node has room says nothing of it."""
    pods = [brokers.get(broker_id) for broker_id in staying]
    started = [pod for pod in pods if pod is not None and (pod.get("status") or {}).get("containerStatuses")]
    return None not in pods and bool(started) and all(_is_ready_with(pod, image) for pod in started)


def _origin_of(stateful_set: Object, cluster: Cluster, now: Origin) -> Origin:
    """Return what the StatefulSet was made from; one without the annotation is by an operator that wrote none."""
    text = (stateful_set["metadata"].get("annotations") or {}).get(ANNOTATION_ORIGIN, "")
    taken_up: int = cluster.status.get("observedGeneration") or 0
    return Origin.parse(text) or Origin(taken_up, now.settings, "-")


def _kept(stateful_set: Object, config_map: Object | None) -> Kept | None:
    if config_map is None:
        return None
    template = stateful_set["spec"]["template"]
    metadata = template.get("metadata") or {}
    annotations = {
        key: text for key, text in (metadata.get("annotations") or {}).items() if key != _RESTARTED_AT
    }
    kept = {**template, "metadata": {"labels": metadata.get("labels") or {}, "annotations": annotations}}
    return Kept(kept, config_map.get("data") or {})


def _image(spec: Mapping[str, Any]) -> str:
    containers = spec.get("containers") or ()
    return next((str(one.get("image", "")) for one in containers if one.get("name") == CONTAINER), "")


def _is_ready_with(pod: Object, image: str) -> bool:
    statuses = (pod.get("status") or {}).get("containerStatuses") or ()
    ready = any(one.get("name") == CONTAINER and one.get("ready") for one in statuses)
    return ready and _image(pod.get("spec") or {}) == image


def _settings_digest(settings: OperatorSettings) -> str:
    """Return a digest of the values that differ from the defaults: a later version has more of them."""
    default = OperatorSettings()
    given = {
        field.name: getattr(settings, field.name)
        for field in fields(settings)
        if field.name not in (*_OWN_SETTINGS, *_PERMISSIONS)
    }
    return checksum({name: value for name, value in given.items() if value != getattr(default, name)})
