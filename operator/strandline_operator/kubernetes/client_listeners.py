"""Parses `spec.listeners`, the ports on which a Cluster's brokers serve Kafka clients."""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from strandline_cluster.model import Cluster
from strandline_cluster.model.cluster import NO_AUTHENTICATION

# User-defined listener names cannot contain a hyphen, so this name cannot collide with them.
INTERNAL_LISTENER: Final = "INTER-BROKER"
CLUSTER_IP: Final = "ClusterIP"
NODE_PORT: Final = "NodePort"
LOAD_BALANCER: Final = "LoadBalancer"
TLS_ROUTE: Final = "TLSRoute"
_DEFAULT_GATEWAY_PORT: Final = 443
SCRAM: Final = "scram-sha-512"
CLIENT_CERTIFICATE: Final = "tls"
OAUTH: Final = "oauth"
# The default ports, followed by fallbacks in case a client listener uses them.
_INTERNAL_PORTS: Final = (9091, 9191, 9291, 9391, 9491, 9591, 9691, 9791, 9891, 9991)
_HTTP_PORTS: Final = (10092, 10192, 10292, 10392, 10492, 10592, 10692, 10792, 10892, 10992)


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


def client_listeners(cluster: Cluster) -> tuple[ClientListener, ...]:
    """Return a Cluster's listeners in order."""
    return tuple(map(_client_listener, listener_entries(cluster)))


def listener_entries(cluster: Cluster) -> list[dict[str, Any]]:
    """Return `spec.listeners`, or the default: one listener with passwords and a certificate from the operator."""
    default = {
        "name": "CLIENTS",
        "port": 9093,
        "tls": {"secretName": f"{cluster.name}-tls", "issuer": "Operator"},
        "authentication": {"type": SCRAM},
    }
    return cluster.spec.get("listeners") or [default]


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
