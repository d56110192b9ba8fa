"""Collects everything that decides what a Cluster's Kubernetes objects look like into one value, the `Blueprint`.

Each time the operator reconciles a Cluster, it calls `blueprint_of` and passes the result to the functions that build
the StatefulSet, the Services and the other objects (see `objects`). A blueprint has three sources:

- The Cluster's spec. Each of its listeners is parsed into a `ClientListener`.
- The `OperatorSettings`, which apply to all Clusters. The Helm chart passes them as environment variables.
- The objects and pods that exist, because the spec alone does not tell which change is safe now.

The existing objects matter in three ways.

**Upgrading the operator must not restart brokers.** Brokers restart when their pod template changes, and a new version
of the operator may generate a different template from the same spec. An annotation of the StatefulSet therefore records
the inputs from which its template was built (`Origin`). The operator compares them with the current inputs:

| what has changed | the pod template and the broker configuration |
|---|---|
| a field of the spec that affects pods (not `replicas`, for example) | are generated again |
| an operator setting that affects pods | are generated again |
| only the operator's version, with `upgradePolicy: WithOperator` | are generated again |
| only the operator's version, and the former one left out the spec's settings for tails | are generated again |
| only the operator's version, otherwise | are copied from the existing objects (`RetainedSpec`) |

A template without the pod's address also counts as a change of the version, because only earlier versions write one.

**A broker must not be removed while it has replicas.** The StatefulSet shrinks only as far as `scaling.broker_count`
allows, so only drained brokers are removed. Suspending a Cluster shrinks it to zero, and keeps every other object.

**A broker that has not restarted yet runs with the previous spec.** It keeps the permissions that it needs for that
spec.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final

from strandline_cluster.access.user_credentials import credentials_secret_name
from strandline_cluster.formats import FORMAT_10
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
from strandline_cluster.model.lease import ADDRESS_WAIT_S
from strandline_operator.controller.brokers.scaling import broker_count, member_count
from strandline_operator.kubernetes.chosen_settings import (
    FIRST_RELEASE_WITH_TAILS,
    TAIL_SETTINGS,
    ChosenSettings,
    chosen_settings,
)
from strandline_operator.kubernetes.config_maps import config_checksum, mounted_config, stored_settings
from strandline_operator.kubernetes.images import is_later_release, is_same_version, satisfies
from strandline_operator.kubernetes.pod_security import PodPermissions

# The names of the broker's container, of the optional init container, and of two volumes of a broker's pod.
CONTAINER: Final = "broker"
PERMISSIONS_CONTAINER: Final = "volume-permissions"
DATA_VOLUME: Final = "data"
TMP_VOLUME: Final = "tmp"
HOST_KEY: Final = "kubernetes.io/hostname"
# An older build can have the operator's tag, and would reject an unknown variable that begins with `STRANDLINE_`.
POD_ADDRESS_VARIABLE: Final = "BROKER_POD_ADDRESS"
# StatefulSet annotation with the inputs of its pod template; see `Origin`.
ANNOTATION_ORIGIN: Final = "strandline.io/built-from"
ENVIRONMENT_PREFIX = "STRANDLINE_OPERATOR_"
_CERTIFICATE_LIFETIMES_S = range(120, 3650 * 86_400 + 1)
_PULL_POLICIES = ("Always", "IfNotPresent", "Never")
# Enough to start a broker, and small enough to schedule anywhere. Production installations should set their own.
_DEFAULT_RESOURCES = {"requests": {"cpu": "100m", "memory": "256Mi"}}

# User-defined listener names cannot contain a hyphen, so this name cannot collide with them.
INTERNAL_LISTENER: Final = "INTER-BROKER"
CLUSTER_IP: Final = "ClusterIP"
NODE_PORT: Final = "NodePort"
LOAD_BALANCER: Final = "LoadBalancer"
TLS_ROUTE: Final = "TLSRoute"
_DEFAULT_GATEWAY_PORT: Final = 443
NO_AUTHENTICATION: Final = "none"
SCRAM: Final = "scram-sha-512"
CLIENT_CERTIFICATE: Final = "tls"
OAUTH: Final = "oauth"
_DEFAULT_LISTENER: Final[dict[str, Any]] = {"name": "PLAIN", "port": 9092}
# The default ports, followed by fallbacks in case a client listener uses them.
_INTERNAL_PORTS: Final = (9091, 9191, 9291, 9391, 9491, 9591, 9691, 9791, 9891, 9991)
_HTTP_PORTS: Final = (10092, 10192, 10292, 10392, 10492, 10592, 10692, 10792, 10892, 10992)

# The name under which the API server records the operator as the writer of a field.
FIELD_MANAGER: Final = "strandline-operator"
COMPONENT: Final = "broker"
# These annotations stop Argo CD and Flux from pruning the operator's objects.
KEEP_ANNOTATIONS: Final = {
    "argocd.argoproj.io/sync-options": "Prune=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
_MAX_LABEL_LENGTH: Final = 63

# `kubectl rollout restart` owns this annotation, so the operator does not apply it.
_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"
# Changing one of these settings must not restart brokers, so `_settings_digest` leaves them out. The operator's image
# has its own digest in `Origin`.
_SETTINGS_NOT_IN_PODS = (
    "image",
    "table_image",
    "identity",
    "namespace",
    "own_namespace",
    "clusters_at_once",
    "tls_routes",
    "certificate_lifetime_s",
    "address_wait_s",
)
# These settings decide whether `spec.pod` is accepted. They never change an accepted template, so the digest leaves
# them out too.
_PERMISSION_SWITCHES = ("allow_host_path", "allow_privileged", "allow_root")
_PERMISSIONS = (*_PERMISSION_SWITCHES, "allowed_capabilities")
# Fields of a Cluster's spec that affect neither the pod template nor the broker configuration.
NOT_IN_PODS: Final = frozenset(
    {
        "replicas",
        "rebalance",
        "suspended",
        "cordonedBrokers",
        "drainedBrokers",
        "config",
        "kafkaAdmin",
        "retentionGracePeriod",
        "deletionPolicy",
        "networkPolicy",
        "storage",
        "bootstrap",
        "tenants",
        "certificateAuthority",
    }
)
# Fields of a listener that affect only its Services and routes, and that are left out of the digest in `Origin.spec`.
# Do not add a field that a released version already includes in that digest. The digests of existing Clusters would
# change, and the operator would take that for a change of their spec.
_LISTENER_FIELDS_NOT_IN_PODS: Final = frozenset(
    {
        "serviceAnnotations",
        "bootstrapServiceAnnotations",
        "brokerServiceAnnotations",
        "loadBalancerClass",
        "loadBalancerSourceRanges",
        "bootstrapHost",
        "parentRefs",
    }
)
_POD_INDEX_LABEL: Final = "apps.kubernetes.io/pod-index"
# The values of `Origin.cause`.
_BY_OPERATOR = "operator"
_BY_CLUSTER = "cluster"


class SettingsError(ValueError):
    """An environment variable has an invalid value. The message names the variable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorSettings:
    """The settings of one installation of the operator. They are read once at startup, and apply to all Clusters."""

    image: str = "ghcr.io/strandline/strandline:0.7.0"
    """The image of both the operator and the brokers."""
    table_image: str = ""
    """The image of the pods that write Tables. If it is empty, they use `image` with `-iceberg` after its tag."""
    image_pull_policy: str = "IfNotPresent"
    image_pull_secrets: tuple[str, ...] = ()
    namespace: str = ""
    """The only namespace to watch, or empty for all."""
    own_namespace: str = "default"
    """The namespace of the operator's pods and Lease."""
    identity: str = "strandline-operator"
    cluster_domain: str = "cluster.local"
    """The DNS domain of Services."""
    resources: dict[str, Any] = field(default_factory=lambda: dict(_DEFAULT_RESOURCES))
    """The requests and limits of the containers that the operator creates. `spec.pod.resources` overrides the brokers'."""
    volume_permissions: bool = False
    """Adds a root init container that changes the owner of each volume, for storage that ignores fsGroup (hostPath)."""
    platform_assigns_ids: bool = False
    """Leaves the user, the group and fsGroup of pods unset, for a platform that chooses them itself, such as OpenShift."""
    network_policy: bool = True
    """Whether the operator creates NetworkPolicies for the pods that it runs."""
    tls_routes: bool = False
    """Whether the operator has permissions for TLSRoutes."""
    rack_keys: tuple[str, ...] = ("topology.kubernetes.io/*", "kubernetes.io/hostname")
    """The node labels that Clusters may use as racks."""
    clusters_at_once: int = 1
    """How many Clusters may restart brokers concurrently after the operator or its settings change."""
    certificate_lifetime_s: int = 365 * 86_400
    """The lifetime of the listener certificates that the operator issues."""
    address_wait_s: int = ADDRESS_WAIT_S
    """How long clients may resolve a replaced pod's name to its old address (`controller.brokers.new_addresses`)."""
    # The remaining fields make up `pod_permissions`.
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
        """Read `STRANDLINE_OPERATOR_<FIELD>`. An unset or empty variable means the default. Raises SettingsError."""
        given = {
            name.removeprefix(ENVIRONMENT_PREFIX).lower(): text.strip()
            for name, text in environment.items()
            if name.startswith(ENVIRONMENT_PREFIX) and text.strip()
        }
        values: dict[str, Any] = {}
        for name, text in given.items():
            if name not in cls.__dataclass_fields__:
                raise SettingsError(f"{ENVIRONMENT_PREFIX}{name.upper()}: there is no such setting")
            values[name] = _parse_setting(name, text)
        if values.get("image_pull_policy", "Never") not in _PULL_POLICIES:
            raise SettingsError(
                f"{ENVIRONMENT_PREFIX}IMAGE_PULL_POLICY: {values['image_pull_policy']!r} is not one of "
                f"{', '.join(_PULL_POLICIES)}"
            )
        if values.get("platform_assigns_ids") and values.get("volume_permissions"):
            raise SettingsError(
                f"{ENVIRONMENT_PREFIX}VOLUME_PERMISSIONS needs fixed user and group ids; unset it, or unset "
                f"{ENVIRONMENT_PREFIX}PLATFORM_ASSIGNS_IDS"
            )
        return cls(**values)


def _parse_setting(name: str, text: str) -> Any:
    """Return the value of a field of `OperatorSettings`, given its environment variable. Raises SettingsError."""
    key = f"{ENVIRONMENT_PREFIX}{name.upper()}"
    if name in (
        "volume_permissions",
        "platform_assigns_ids",
        "network_policy",
        "tls_routes",
        *_PERMISSION_SWITCHES,
    ):
        if text.lower() not in ("true", "false"):
            raise SettingsError(f"{key}: {text!r} is neither true nor false")
        return text.lower() == "true"
    if name == "certificate_lifetime_s":
        if not (text.isascii() and text.isdigit() and int(text) in _CERTIFICATE_LIFETIMES_S):
            raise SettingsError(f"{key}: {text!r} is not a number of seconds between 120 and ten years")
        return int(text)
    if name == "address_wait_s":
        if not (text.isascii() and text.isdigit()):
            raise SettingsError(f"{key}: {text!r} is not a whole number of seconds, such as 60")
        return int(text)
    if name == "clusters_at_once":
        if not (text.isascii() and text.isdigit() and int(text) > 0):
            raise SettingsError(f"{key}: {text!r} is not a positive integer")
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
    """A port on which brokers serve Kafka clients, parsed from one entry of `spec.listeners`."""

    name: str
    port: int
    type: str = CLUSTER_IP
    """How clients reach the brokers: `CLUSTER_IP`, `NODE_PORT`, `LOAD_BALANCER` or `TLS_ROUTE` (see `addresses`)."""
    advertised_host: str | None = None
    """The host that brokers advertise, in which `%d` stands for the broker id."""
    tls_secret: str | None = None
    """The Secret with the listener's certificate, or None if connections are not encrypted."""
    authentication: str = NO_AUTHENTICATION
    """One of `NO_AUTHENTICATION`, `SCRAM`, `CLIENT_CERTIFICATE` and `OAUTH`."""
    additional_mechanisms: tuple[str, ...] = ()
    """The SASL mechanisms that the listener offers besides its default, such as SCRAM-SHA-256."""
    client_ca_secret: str | None = None
    """The Secret with the CA of client certificates."""
    issuer: str | None = None
    """An external OAuth issuer, or None if Kubernetes issues the tokens."""
    node_port: int | None = None
    """The node port of broker 0. Each other broker adds its id."""
    advertised_port: int | None = None
    """The port that broker 0 advertises. Each other broker adds its id, except on a TLSRoute listener."""
    audience: str | None = None
    """The audience of an external issuer's tokens."""
    issuer_ca_bundle: Mapping[str, str] | None = field(default=None, hash=False)
    """The ConfigMap or Secret with the CA of an external issuer."""
    traffic_policy: str | None = None
    """The `externalTrafficPolicy` of the listener's Services."""
    bootstrap_host: str | None = None
    """The host name to which clients make their first connection, if the spec sets one."""
    bootstrap_annotations: Mapping[str, str] = field(default_factory=dict, hash=False)
    """The annotations of the bootstrap Service."""
    broker_annotations: Mapping[str, str] = field(default_factory=dict, hash=False)
    """The annotations of each broker's Service."""
    balancer_class: str | None = None
    """The `loadBalancerClass` of the listener's Services."""
    source_ranges: tuple[str, ...] = ()
    """The CIDRs of the clients that the load balancers admit. An empty tuple admits every client."""
    parent_refs: tuple[Mapping[str, Any], ...] = field(default=(), hash=False)
    """The Gateways of a TLSRoute listener."""
    operator_issues: bool = False
    """Whether the operator issues the certificate in `tls_secret`."""

    @property
    def slug(self) -> str:
        """The listener's name in a form that is valid in the names of Kubernetes objects and ports.

        For example, MY_APPS becomes my-apps. Such names cannot end with a dash, so a name that ends with an underscore
        gets its checksum appended.
        """
        suffix = f"{zlib.crc32(self.name.encode()):x}" if self.name.endswith("_") else ""
        return self.name.lower().replace("_", "-") + suffix

    @property
    def external(self) -> bool:
        """Whether the listener is for clients outside the Kubernetes cluster. Each broker then has its own Service."""
        return self.type in (NODE_PORT, LOAD_BALANCER, TLS_ROUTE)

    @property
    def client_port(self) -> int:
        """The port that clients connect to, unless they use node ports."""
        if self.type == TLS_ROUTE:
            return self.advertised_port or _DEFAULT_GATEWAY_PORT
        return self.port

    @property
    def security_protocol(self) -> str:
        """Kafka's security protocol name, such as SASL_SSL."""
        transport = "SSL" if self.tls_secret else "PLAINTEXT"
        return f"SASL_{transport}" if self.authentication in (SCRAM, OAUTH) else transport

    @property
    def secrets(self) -> tuple[str, ...]:
        """The Secrets that brokers need in order to start."""
        return tuple(name for name in (self.tls_secret, self.client_ca_secret) if name)

    def advertised_host_of(self, broker_id: int | str) -> str | None:
        """Return a broker's configured advertised host, or None for the default."""
        return self.advertised_host.replace("%d", str(broker_id)) if self.advertised_host else None


def client_listeners(spec: Mapping[str, Any]) -> tuple[ClientListener, ...]:
    """Return a Cluster's listeners in order. The default is one plaintext listener on port 9092."""
    entries = spec.get("listeners") or (_DEFAULT_LISTENER,)
    return tuple(_client_listener(entry) for entry in entries)


def _client_listener(entry: Mapping[str, Any]) -> ClientListener:
    tls = entry.get("tls") or {}
    authentication = entry.get("authentication") or {}
    return ClientListener(
        name=entry["name"],
        port=entry["port"],
        type=entry.get("type", CLUSTER_IP),
        advertised_host=entry.get("advertisedHost"),
        tls_secret=tls.get("secretName"),
        operator_issues=tls.get("issuer") == "Operator",
        authentication=authentication.get("type", NO_AUTHENTICATION),
        additional_mechanisms=tuple(sorted(authentication.get("additionalMechanisms") or ())),
        client_ca_secret=(authentication.get("clientCa") or {}).get("secretName"),
        issuer=authentication.get("issuer"),
        traffic_policy=entry.get("externalTrafficPolicy"),
        node_port=entry.get("nodePort"),
        advertised_port=entry.get("advertisedPort"),
        audience=authentication.get("audience"),
        issuer_ca_bundle=authentication.get("caBundle"),
        bootstrap_host=entry.get("bootstrapHost"),
        bootstrap_annotations=_service_annotations(entry, "bootstrapServiceAnnotations"),
        broker_annotations=_service_annotations(entry, "brokerServiceAnnotations"),
        balancer_class=entry.get("loadBalancerClass"),
        source_ranges=tuple(entry.get("loadBalancerSourceRanges") or ()),
        parent_refs=tuple(entry.get("parentRefs") or ()),
    )


def _service_annotations(entry: Mapping[str, Any], specific: str) -> dict[str, str]:
    """Return the annotations for all of a listener's Services, overridden by those in the field named `specific`."""
    return {**(entry.get("serviceAnnotations") or {}), **(entry.get(specific) or {})}


def internal_ports(listeners: tuple[ClientListener, ...]) -> tuple[int, int]:
    """Return the first inter-broker port and the first HTTP port that no client listener uses.

    A free port always exists, because there are at most 8 listeners and 10 candidates for each.
    """
    taken = {listener.port for listener in listeners}
    internal = next(port for port in _INTERNAL_PORTS if port not in taken)
    http = next(port for port in _HTTP_PORTS if port not in taken)
    return internal, http


@dataclass(frozen=True, slots=True)
class RetainedSpec:
    """The existing pod template and ConfigMap data, which are reused if only the operator's version has changed."""

    template: dict[str, Any]
    config: dict[str, str]


@dataclass(frozen=True, slots=True)
class SharedConfigUse:
    """The image and the settings' checksum of brokers that still mount the shared ConfigMap.

    That is the single, mutable ConfigMap that earlier versions of the operator created (see `config_maps`).
    """

    image: str
    checksum: str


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
    format_versions: frozenset[int] = frozenset()
    """The format versions that the brokers' Leases announce, except those that a failed upgrade may have left."""
    retained: RetainedSpec | None = None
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
    shared_config_uses: frozenset[SharedConfigUse] = frozenset()
    """If the wanted image and settings match one of these, the template keeps mounting the shared ConfigMap.

    Mounting a ConfigMap with the same content under another name would restart the brokers for nothing.
    """

    @property
    def broker_ids(self) -> range:
        """The ids of the brokers that are in the StatefulSet or still have a pod."""
        return range(max(self.replicas, self.pods))

    @property
    def name(self) -> str:
        """Name of the Cluster."""
        return self.cluster.name

    @property
    def follows_operator(self) -> bool:
        """Whether brokers are upgraded together with the operator."""
        return self.cluster.spec.get("upgradePolicy") == "WithOperator"

    @property
    def image(self) -> str:
        """The brokers' image: `spec.image`, or else their running image, or else the operator's image.

        The running image comes before the operator's, so that upgrading the operator does not upgrade the brokers. It
        is skipped if the Cluster has chosen to follow the operator.
        """
        requested: str = self.cluster.spec.get("image") or ""
        running = "" if self.follows_operator else self.running_image
        return requested or running or self.settings.image

    @property
    def same_version(self) -> bool:
        """Whether brokers run the operator's version, judged by the image's name and tag without its registry."""
        return is_same_version(self.image, self.settings.image)

    @property
    def chosen_settings(self) -> ChosenSettings:
        """The settings of `spec.brokerConfig` that the brokers get, and the problems of the others."""
        return chosen_settings(
            self.cluster.spec, image_without_tails=self.image if self._lacks_tails else None
        )

    @property
    def _lacks_tails(self) -> bool:
        """Whether the image is known to reject the settings of tails.

        A tag need not be a version, so the Leases decide if all brokers have run the image and agree.
        """
        if self.same_version:
            return False
        verdicts = {version < FORMAT_10 for version in self.format_versions}
        if len(verdicts) == 1 and is_same_version(self.image, self.running_image):
            return verdicts.pop()
        return is_later_release(f"strandline:{FIRST_RELEASE_WITH_TAILS}", self.image)

    @property
    def listeners(self) -> tuple[ClientListener, ...]:
        """Listeners for clients."""
        return client_listeners(self.cluster.spec)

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
        return f"{self.name}-broker"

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
        """Name of the shared ConfigMap, and the prefix of the immutable ones (see `config_maps`)."""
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


def checksum(value: object) -> str:
    """Return a short, deterministic digest of a JSON value."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def bounded_name(name: str) -> str:
    """Return `name` if it is short enough for a Service, or else a prefix of it followed by a digest."""
    if len(name) <= _MAX_LABEL_LENGTH:
        return name
    return f"{name[: _MAX_LABEL_LENGTH - 11].rstrip('-')}-{checksum(name)[:10]}"


@dataclass(frozen=True, slots=True)
class Origin:
    """The inputs from which a pod template was built: the spec, the operator's settings and the operator's version.

    It is stored in the StatefulSet's `ANNOTATION_ORIGIN` as the fields below, separated by spaces. An empty `image` is
    written as a dash. The module docstring explains how the operator uses it.
    """

    generation: int
    """The Cluster's generation, which increases with every change. Older versions recorded it instead of `spec`."""
    settings: str
    """A digest of the `OperatorSettings` that affect pods."""
    operator: str
    """A digest of the operator's image."""
    cause: str = _BY_CLUSTER
    """What last changed the template: the Cluster's spec (`_BY_CLUSTER`), or the operator or its settings
    (`_BY_OPERATOR`).
    """
    image: str = ""
    """The last image with which all brokers were ready. A Cluster returns to it when `spec.image` is removed."""
    spec: str = ""
    """A digest of the Cluster's fields that affect pods, or empty if an older version wrote the annotation."""

    def __str__(self) -> str:
        text = f"{self.generation} {self.settings} {self.operator} {self.cause} {self.image or '-'}"
        return f"{text} {self.spec}" if self.spec else text

    @classmethod
    def parse(cls, text: str) -> Origin | None:
        """Parse the annotation. Returns None if it is missing or malformed."""
        parts = text.split()
        if len(parts) not in (5, 6) or not parts[0].isdigit():
            return None
        generation, settings, operator, cause, image = parts[:5]
        spec = parts[5] if len(parts) == 6 else ""
        return cls(int(generation), settings, operator, cause, "" if image == "-" else image, spec)

    def same_cluster(self, other: Origin) -> bool:
        """Return whether the fields of the spec that affect pods are the same in both origins.

        An annotation from an older version has no digest of these fields, so any edit of the spec then counts as a
        change.
        """
        if self.spec and other.spec:
            return self.spec == other.spec
        return self.generation == other.generation


def changed_by_operator(stateful_set: Object) -> bool:
    """Return whether the last template change came from the operator or its values rather than from the Cluster.

    Such a change reaches many Clusters at the same time, so `OperatorSettings.clusters_at_once` limits their restarts.
    """
    origin = Origin.parse((stateful_set["metadata"].get("annotations") or {}).get(ANNOTATION_ORIGIN, ""))
    return origin is not None and origin.cause == _BY_OPERATOR


def blueprint_of(
    cluster: Cluster,
    namespace: str,
    settings: OperatorSettings,
    observed: Mapping[tuple[str, str], Object],
    pods: Iterable[Object],
    state: ClusterState | None = None,
    leases: Mapping[int, BrokerLease] = {},
) -> Blueprint:
    """Return the blueprint of a Cluster. `observed` has the Cluster's existing objects, by kind and name.

    `state` and `leases` decide how far the StatefulSet may shrink. The caller must read `state` after `observed`.
    Otherwise a broker could be removed although its removal was cancelled between the two reads.
    """
    blueprint = Blueprint(
        cluster,
        namespace,
        settings,
        cluster.replicas,
        writes_back=recovery_of(state).is_frozen,
        traffic_policies=_traffic_policies(observed),
        format_versions=frozenset(lease.format_version for lease in leases.values()),
    )
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    brokers = _pods_by_broker_id(pods)
    blueprint = _with_permissions_in_use(blueprint, observed, brokers.values())
    shared_config_uses = _shared_config_uses(blueprint, observed, brokers.values())
    blueprint = replace(blueprint, shared_config_uses=shared_config_uses)
    blueprint = _with_size(blueprint, stateful_set, brokers, state, leases)
    if stateful_set is None:
        return _with_new_template(blueprint, brokers)
    return _with_existing_template(blueprint, stateful_set, observed, brokers, state)


def _pods_by_broker_id(pods: Iterable[Object]) -> dict[int, Object]:
    brokers = {}
    for pod in pods:
        labels = pod["metadata"].get("labels") or {}
        if _POD_INDEX_LABEL in labels:
            brokers[int(labels[_POD_INDEX_LABEL])] = pod
    return brokers


def _with_size(
    blueprint: Blueprint,
    stateful_set: Object | None,
    brokers: Mapping[int, Object],
    state: ClusterState | None,
    leases: Mapping[int, BrokerLease],
) -> Blueprint:
    """Return the blueprint with its `replicas` and `pods`."""
    cluster = blueprint.cluster
    pod_count = max(brokers, default=-1) + 1
    set_replicas = stateful_set["spec"].get("replicas", 0) if stateful_set is not None else 0
    # Existing pods count too, so that the number of brokers survives a deletion of the StatefulSet.
    current_size = max(set_replicas, pod_count)
    # A Cluster that is created suspended starts no broker before the controller has recorded the suspension.
    stays_empty = cluster.suspended and not current_size and not must_wake_for_deletion(cluster)
    replicas = 0 if stays_empty else broker_count(state, cluster.replicas, current_size, leases)
    if not replicas:
        # Suspended brokers have no pods, but they keep their permissions and Services.
        pod_count = max(pod_count, member_count(state, cluster.replicas, current_size))
    return replace(blueprint, replicas=replicas, pods=pod_count)


def _current_origin(blueprint: Blueprint) -> Origin:
    """Return the origin of a pod template that is generated now."""
    return Origin(
        blueprint.cluster.meta.generation,
        _settings_digest(blueprint.settings),
        checksum(blueprint.settings.image),
        spec=checksum(_pod_fields(blueprint.cluster.spec)),
    )


def _with_new_template(blueprint: Blueprint, brokers: Mapping[int, Object]) -> Blueprint:
    """Complete the blueprint of a Cluster without a StatefulSet. Pods that have outlived one keep their image."""
    running_image = ""
    for broker_id in sorted(brokers):
        running_image = broker_image(brokers[broker_id].get("spec") or {})
        if running_image:
            break
    origin = replace(_current_origin(blueprint), image=running_image or blueprint.settings.image)
    return replace(blueprint, running_image=running_image, origin=str(origin))


def _with_existing_template(
    blueprint: Blueprint,
    stateful_set: Object,
    observed: Mapping[tuple[str, str], Object],
    brokers: Mapping[int, Object],
    state: ClusterState | None,
) -> Blueprint:
    """Complete the blueprint of a Cluster with a StatefulSet, and decide whether its pod template is retained."""
    set_spec = stateful_set["spec"]
    pod_spec = (set_spec.get("template") or {}).get("spec") or {}
    current = _current_origin(blueprint)
    recorded = _origin_of(stateful_set, blueprint.cluster, current)

    staying = set(range(blueprint.replicas))  # The ids of the brokers that are not being removed.
    if state is not None:
        staying = staying.difference(state.leaving)
    # The template's image counts as the running image only after all brokers have become ready with it. If a new
    # `spec.image` does not start, removing that field thus returns to the last image that worked.
    template_image = broker_image(pod_spec)
    are_all_ready = _are_all_ready_with(brokers, staying, template_image)
    image = template_image if are_all_ready else recorded.image or template_image
    blueprint = replace(blueprint, running_image=image)

    config_map = observed.get(("ConfigMap", mounted_config(set_spec.get("template") or {})))
    running_image_has_tails = image == template_image and _has_tail_settings(config_map)
    if not are_all_ready and not running_image_has_tails:
        blueprint = _without_newer_leases(blueprint)
    settings_changed = recorded.settings != current.settings
    # Only an earlier operator writes a template without this variable. That operator may have had the same tag.
    is_earlier_template = not _has_variable(pod_spec, POD_ADDRESS_VARIABLE)
    operator_changed = recorded.operator != current.operator or is_earlier_template
    retained = None
    if not recorded.same_cluster(current):
        origin = current
    elif settings_changed or (operator_changed and _applies_new_operator(blueprint, config_map)):
        origin = replace(recorded, settings=current.settings, operator=current.operator, cause=_BY_OPERATOR)
    else:
        origin = recorded
        if operator_changed:
            # An upgrade of the operator alone must not restart brokers.
            retained = _retained_spec(stateful_set, config_map)

    # A Cluster may keep the rack label that it already uses, even if the operator's settings no longer allow that
    # label.
    rack_keys = (*blueprint.settings.rack_keys, *_rack_keys_in_use(pod_spec))
    return replace(
        blueprint,
        settings=replace(blueprint.settings, rack_keys=rack_keys),
        template_size=_template_size(set_spec),
        retained=retained,
        origin=str(replace(origin, spec=current.spec, image=image)),
    )


def _has_tail_settings(config_map: Object | None) -> bool:
    return config_map is not None and not stored_settings(config_map).keys().isdisjoint(TAIL_SETTINGS)


def _without_newer_leases(blueprint: Blueprint) -> Blueprint:
    """Ignore the Leases that announce tails, because a failed upgrade may have left them behind.

    The former image would otherwise get a setting that it rejects, and could never start to correct those Leases.
    """
    older_versions = frozenset(version for version in blueprint.format_versions if version < FORMAT_10)
    return replace(blueprint, format_versions=older_versions)


def _applies_new_operator(blueprint: Blueprint, config_map: Object | None) -> bool:
    """Return whether a new version of the operator generates the template again, which may restart the brokers.

    An earlier operator leaves out the settings that it does not know. Keeping its configuration would ignore them silently.
    """
    if blueprint.follows_operator:
        return True
    wanted_names = blueprint.chosen_settings.settings.keys() & TAIL_SETTINGS
    return config_map is not None and not wanted_names <= stored_settings(config_map).keys()


def _with_permissions_in_use(
    blueprint: Blueprint, observed: Mapping[tuple[str, str], Object], pods: Iterable[Object]
) -> Blueprint:
    """Return the blueprint with the permissions that existing pods, and pods from the existing template, rely on."""
    specs = [pod.get("spec") or {} for pod in pods]
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set:
        template = stateful_set["spec"].get("template") or {}
        specs.append(template.get("spec") or {})
    role_binding = observed.get(("RoleBinding", blueprint.set_name), {})
    # Only an account that is already bound counts, because any pod can have a broker's labels.
    bound_accounts = frozenset(
        subject["name"]
        for subject in role_binding.get("subjects") or ()
        if subject["kind"] == "ServiceAccount" and subject.get("namespace") == blueprint.namespace
    )
    volumes = (volume for spec in specs for volume in spec.get("volumes") or ())
    mounted_secrets = {(volume.get("secret") or {}).get("secretName") for volume in volumes}
    return replace(
        blueprint,
        accounts_in_use=bound_accounts.intersection(spec.get("serviceAccountName") for spec in specs),
        credentials_in_use=credentials_secret_name(blueprint.name) in mounted_secrets,
    )


def _shared_config_uses(
    blueprint: Blueprint, observed: Mapping[tuple[str, str], Object], pods: Iterable[Object]
) -> frozenset[SharedConfigUse]:
    """Return the images and settings with which the shared ConfigMap is mounted.

    Pods count as well as the StatefulSet's template. If a user reverts an edit during a rolling update, the template
    then returns to the shared ConfigMap, and the pods that still mount it need no restart. A pod counts only if the
    ConfigMap still has the settings with which the pod was created.
    """
    stored_checksum = checksum(stored_settings(observed.get(("ConfigMap", blueprint.config_map), {})))
    pods_and_template = [pod for pod in pods if config_checksum(pod) == stored_checksum]
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set:
        pods_and_template.append(stateful_set["spec"].get("template") or {})
    return frozenset(
        SharedConfigUse(broker_image(pod_or_template["spec"]), config_checksum(pod_or_template))
        for pod_or_template in pods_and_template
        if mounted_config(pod_or_template) == blueprint.config_map
    )


def _pod_fields(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a Cluster's spec that affects the pod template or the broker configuration."""
    pod_fields = {key: value for key, value in spec.items() if key not in NOT_IN_PODS}
    if pod_fields.get("listeners"):
        pod_fields["listeners"] = [_pod_fields_of_listener(entry) for entry in pod_fields["listeners"]]
    return pod_fields


def _pod_fields_of_listener(entry: Mapping[str, Any]) -> dict[str, Any]:
    pod_fields = {key: value for key, value in entry.items() if key not in _LISTENER_FIELDS_NOT_IN_PODS}
    if pod_fields.get("tls"):
        # Pods mount the same Secret, whichever issuer fills it.
        pod_fields["tls"] = {key: value for key, value in pod_fields["tls"].items() if key != "issuer"}
    return pod_fields


def _traffic_policies(observed: Mapping[tuple[str, str], Object]) -> dict[str, str]:
    return {
        name: obj["spec"].get("externalTrafficPolicy", "Cluster")
        for (kind, name), obj in observed.items()
        if kind == "Service" and obj["spec"].get("type") == LOAD_BALANCER
    }


def _rack_keys_in_use(pod_spec: Mapping[str, Any]) -> list[str]:
    """Return the node labels that a running Cluster may keep as racks, even if `rack_keys` does not list them.

    They are read from the template's topology spread constraints. The operator writes the constraint for the rack
    first, and then the one for the host. Any later constraint comes from the user's `spec.pod`, and must not make a
    label allowed.
    """
    keys = [constraint["topologyKey"] for constraint in pod_spec.get("topologySpreadConstraints") or ()]
    return keys[: keys.index(HOST_KEY) + 1] if HOST_KEY in keys else keys


def _template_size(spec: Mapping[str, Any]) -> str | None:
    """Return the size in the volume claim template. The template is immutable, so each claim is resized directly."""
    templates = spec.get("volumeClaimTemplates") or ()
    return next((template["spec"]["resources"]["requests"]["storage"] for template in templates), None)


def _are_all_ready_with(brokers: Mapping[int, Object], staying: Iterable[int], image: str) -> bool:
    """Return whether all remaining brokers are ready with `image`. Pods that are not scheduled yet are ignored."""
    started = []
    for broker_id in staying:
        pod = brokers.get(broker_id)
        if pod is None:
            return False
        if (pod.get("status") or {}).get("containerStatuses"):
            started.append(pod)
    return bool(started) and all(_is_ready_with(pod, image) for pod in started)


def _origin_of(stateful_set: Object, cluster: Cluster, current: Origin) -> Origin:
    """Return the StatefulSet's origin, or infer it if an older operator wrote no annotation."""
    text = (stateful_set["metadata"].get("annotations") or {}).get(ANNOTATION_ORIGIN, "")
    observed_generation: int = max(0, cluster.status.get("observedGeneration") or 0)  # The default is -1.
    recorded = Origin.parse(text)
    if recorded is not None:
        return recorded
    # "-" equals no digest, so the template counts as that of another operator version.
    return Origin(observed_generation, current.settings, operator="-")


def _retained_spec(stateful_set: Object, config_map: Object | None) -> RetainedSpec | None:
    """Return the existing template and configuration, or None if the ConfigMap is gone and both must be generated."""
    if config_map is None:
        return None
    template = stateful_set["spec"]["template"]
    metadata = template.get("metadata") or {}
    annotations = {
        key: text for key, text in (metadata.get("annotations") or {}).items() if key != _RESTARTED_AT
    }
    retained = {**template, "metadata": {"labels": metadata.get("labels") or {}, "annotations": annotations}}
    return RetainedSpec(retained, config_map.get("data") or {})


def broker_image(spec: Mapping[str, Any]) -> str:
    """Return the image of the broker's container in a pod spec, or an empty string."""
    for container in spec.get("containers") or ():
        if container.get("name") == CONTAINER:
            return str(container.get("image", ""))
    return ""


def _has_variable(spec: Mapping[str, Any], name: str) -> bool:
    """Return whether a container of a pod spec has this environment variable."""
    containers = spec.get("containers") or ()
    return any(
        variable["name"] == name for container in containers for variable in container.get("env") or ()
    )


def _is_ready_with(pod: Object, image: str) -> bool:
    statuses = (pod.get("status") or {}).get("containerStatuses") or ()
    ready = any(status.get("name") == CONTAINER and status.get("ready") for status in statuses)
    return ready and satisfies(broker_image(pod.get("spec") or {}), image)


def _settings_digest(settings: OperatorSettings) -> str:
    """Return a digest of the non-default settings, so that a setting added by a later version does not change it."""
    default = OperatorSettings()
    given = {
        field.name: getattr(settings, field.name)
        for field in fields(settings)
        if field.name not in (*_SETTINGS_NOT_IN_PODS, *_PERMISSIONS)
    }
    return checksum({name: value for name, value in given.items() if value != getattr(default, name)})
