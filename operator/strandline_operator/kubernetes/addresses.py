"""Computes the addresses at which clients reach a Cluster, and the rack of each broker. It makes no requests.

A Kafka client uses two kinds of address. It first connects to a *bootstrap address*, which leads to any broker. That
broker returns the *advertised address* of each broker, and the client then connects to those directly. Both depend on
the listener's type, unless the spec overrides them:

    type          bootstrap address                   advertised address of a broker
    ClusterIP     the Cluster's Service               the DNS name of its pod
    LoadBalancer  a load balancer for all brokers     its own load balancer
    NodePort      the addresses of a few brokers      its node's address and its own node port
    TLSRoute      a host name from the spec           a host name from the spec

The results have three uses:

- A broker cannot find its external addresses or its rack, because it has no permission to read Nodes. The operator
  writes them to an annotation of the pod, called the *placement* (`placement`). The broker reads the annotation as a
  file through the downward API, and reloads it when it changes (ADR 8).
- The Cluster's status lists the bootstrap addresses of each listener (`listener_statuses`).
- A listener's TLS certificate must cover the hosts of both kinds of address (`hosts_to_certify`).
"""

import ipaddress
import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final

from strandline_cluster.model import Object
from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client_listeners import (
    CLUSTER_IP,
    LOAD_BALANCER,
    NODE_PORT,
    TLS_ROUTE,
    ClientListener,
)
from strandline_operator.kubernetes.names import bounded_name

ANNOTATION_PLACEMENT: Final = "strandline.io/placement"
DEFAULT_RACK_KEY: Final = "topology.kubernetes.io/zone"
# Node address types for external clients, in order of preference.
_ADDRESS_TYPES: Final = ("ExternalIP", "ExternalDNS", "InternalIP", "Hostname")

# Maximum number of bootstrap addresses per listener. More would only lengthen the status.
_MAX_ADDRESSES: Final = 3


def disallowed_rack_key(blueprint: Blueprint) -> str:
    """Return the Cluster's rack label if the installation does not allow it, or else an empty string.

    The label's value appears in pods and Kafka metadata, where users without access to Nodes can read it. The
    installation therefore lists the allowed labels. An entry that ends with `*` is a prefix.
    """
    key = _rack_key(blueprint)
    is_allowed = any(_matches(key, pattern) for pattern in blueprint.settings.rack_keys)
    return "" if is_allowed else key


def _matches(key: str, pattern: str) -> bool:
    if pattern.endswith("*"):
        return key.startswith(pattern.removesuffix("*"))
    return key == pattern


def _rack_key(blueprint: Blueprint) -> str:
    key: str = (blueprint.cluster.spec.get("rack") or {}).get("topologyKey", DEFAULT_RACK_KEY)
    return key


def _has_rack(blueprint: Blueprint) -> bool:
    return bool(blueprint.cluster.spec.get("rack")) and not disallowed_rack_key(blueprint)


def needs_node(blueprint: Blueprint) -> bool:
    """Return whether a broker's rack or advertised address depends on its node."""
    return _has_rack(blueprint) or any(
        listener.type == NODE_PORT and listener.advertised_host is None for listener in blueprint.listeners
    )


def needs_placement(blueprint: Blueprint) -> bool:
    """Return whether a broker should wait for its placement, because it would start with a wrong rack or address."""
    return needs_node(blueprint) or any(listener.node_port is not None for listener in blueprint.listeners)


def placement(
    blueprint: Blueprint, broker_id: int, node: Object | None, services: Mapping[str, Object]
) -> str | None:
    """Return the placement annotation of a broker's pod, or None if it depends on the node and `node` is None.

    `services` are the Cluster's Services by name. A listener that has no address yet is omitted. For example:

        {"advertised":{"external":{"host":"203.0.113.7","port":9094}},"rack":"eu-west-1a"}
    """
    if needs_node(blueprint) and node is None:
        return None
    annotation: dict[str, Any] = {}
    if _has_rack(blueprint):
        assert node is not None
        annotation["rack"] = (node["metadata"].get("labels") or {}).get(_rack_key(blueprint), "")
    advertised = {}
    for listener in blueprint.listeners:
        if listener.external:
            service = services.get(broker_service_name(blueprint, listener, broker_id))
            address = _external_address(listener, broker_id, service, node)
            if address:
                advertised[listener.name] = address
    if advertised:
        annotation["advertised"] = advertised
    return json.dumps(annotation, sort_keys=True, separators=(",", ":"))


def _external_address(
    listener: ClientListener, broker_id: int, service: Object | None, node: Object | None
) -> dict[str, Any] | None:
    """Return the host and port that a broker advertises on an external listener, or None while either is unknown.

    `service` is the broker's own Service for that listener. A host or port from the spec takes precedence.
    """
    if service is None:
        return None
    host = listener.advertised_host_of(broker_id)
    port: int | None
    if listener.type == LOAD_BALANCER:
        host = host or balancer_host(service)
        port = listener.port
    elif listener.type == TLS_ROUTE:
        port = listener.client_port
    else:  # NodePort
        if not host and node is not None:
            host = node_address(node)
        port = _node_port(service)
        if listener.advertised_port is not None:
            port = listener.advertised_port + broker_id
    return {"host": host, "port": port} if host and port else None


def balancer_host(service: Object) -> str | None:
    """Return a load balancer's address, or None if it has none yet."""
    balancer = (service.get("status") or {}).get("loadBalancer") or {}
    for entry in balancer.get("ingress") or ():
        host = entry.get("hostname") or entry.get("ip")
        if host:
            return str(host)
    return None


def _node_port(service: Object) -> int | None:
    port = service["spec"]["ports"][0].get("nodePort")
    return int(port) if port else None


def node_address(node: Object) -> str | None:
    """Return the node address that external clients use. The first address of a type is the node's primary one."""
    entries = (node.get("status") or {}).get("addresses") or ()
    for address_type in _ADDRESS_TYPES:
        for entry in entries:
            if entry["type"] == address_type:
                address: str = entry["address"]
                return address
    return None


def host_and_port(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def listener_statuses(
    blueprint: Blueprint,
    services: Mapping[str, Object],
    pods: Iterable[Object],
    expiries: Mapping[str, datetime] = {},
) -> tuple[dict[str, Any], ...]:
    """Return the name, type and bootstrap addresses (if any yet) of each listener, and the names for its certificate.

    `services` are the Cluster's Services by name. A NodePort listener lists the addresses of the first few pods.
    `expiries` has the expiry of each issued certificate, by the name of its Secret.
    """
    advertised = [
        _advertised_addresses_of(pod) for pod in sorted(pods, key=lambda pod: str(pod["metadata"]["name"]))
    ]
    statuses = []
    for listener in blueprint.listeners:
        status: dict[str, Any] = {"name": listener.name, "type": listener.type}
        addresses = _bootstrap_addresses(blueprint, listener, services, advertised)
        if addresses:
            status["bootstrap"] = ",".join(addresses)
        if listener.tls_secret:
            hosts = _certificate_hosts(blueprint, listener, services, advertised)
            for host in dict.fromkeys(hosts):
                field = "ipAddresses" if _is_ip_address(host) else "dnsNames"
                status.setdefault(field, []).append(host)
            if listener.tls_secret in expiries:
                status["certificateExpiry"] = f"{expiries[listener.tls_secret]:%FT%TZ}"
        statuses.append(status)
    return tuple(statuses)


def hosts_to_certify(blueprint: Blueprint, services: Mapping[str, Object]) -> dict[str, list[str]]:
    """Return the hosts that each certificate must cover, by the name of its Secret.

    Only the certificates that the operator issues are included. Listeners that share a Secret share one certificate.
    """
    hosts: dict[str, list[str]] = {}
    for listener in blueprint.listeners:
        if listener.tls_secret and listener.operator_issues:
            # The addresses in the pods' annotations are left out on purpose. Otherwise a user who may edit a pod could
            # obtain a certificate for any name.
            known = _certificate_hosts(blueprint, listener, services, advertised=())
            # Until a load balancer has an address, brokers advertise the names of their pods.
            hosts.setdefault(listener.tls_secret, []).extend(known or [_pod_wildcard(blueprint)])
    return hosts


def _pod_wildcard(blueprint: Blueprint) -> str:
    """Return the wildcard DNS name that matches every broker's pod."""
    return f"*.{blueprint.service_host(blueprint.headless_service)}"


def cluster_bootstrap(blueprint: Blueprint) -> str:
    """Return the one bootstrap address that the status offers to clients inside the Kubernetes cluster.

    It is that of the first ClusterIP listener, or else of the first listener. A list of all listeners would not work,
    because they may differ in TLS and authentication, and a client uses one protocol for all its bootstrap addresses.
    """
    for listener in blueprint.listeners:
        if listener.type == CLUSTER_IP:
            return _internal_address(blueprint, listener)
    return _internal_address(blueprint, blueprint.listeners[0])


def command_line_bootstrap(blueprint: Blueprint) -> str:
    """Return the address for `strandline` commands in a broker's pod.

    The best listener advertises the pods' own names and needs neither credentials nor a CA certificate.
    """

    def obstacles(listener: ClientListener) -> tuple[bool, bool, bool]:
        """Return the sort key, with the worst obstacle first."""
        advertised_elsewhere = listener.external or listener.advertised_host is not None
        return (
            advertised_elsewhere,
            listener.authentication != NO_AUTHENTICATION,
            listener.tls_secret is not None,
        )

    return _internal_address(blueprint, min(blueprint.listeners, key=obstacles))


def _bootstrap_addresses(
    blueprint: Blueprint,
    listener: ClientListener,
    services: Mapping[str, Object],
    advertised: Iterable[Mapping[str, Any]],
) -> list[str]:
    """Return a listener's bootstrap addresses. `advertised` has the result of `_advertised_addresses_of` for each pod."""
    if listener.type == CLUSTER_IP:
        return [_internal_address(blueprint, listener)]
    if listener.type != NODE_PORT:
        host = _bootstrap_host(blueprint, listener, services)
        return [host_and_port(host, listener.client_port)] if host else []
    addresses = []
    for addresses_of_pod in advertised:
        address = addresses_of_pod.get(listener.name)
        if address:
            addresses.append(host_and_port(address["host"], address["port"]))
    return list(dict.fromkeys(addresses))[:_MAX_ADDRESSES]


def _bootstrap_host(
    blueprint: Blueprint, listener: ClientListener, services: Mapping[str, Object]
) -> str | None:
    if listener.bootstrap_host:
        return listener.bootstrap_host
    service = services.get(bootstrap_service_name(blueprint, listener), {})
    return balancer_host(service)


def _certificate_hosts(
    blueprint: Blueprint,
    listener: ClientListener,
    services: Mapping[str, Object],
    advertised: Iterable[Mapping[str, Any]],
) -> list[str]:
    """Return the hosts that clients of a listener connect to, as far as they are known."""
    hosts: list[str | None]
    if listener.type == CLUSTER_IP:
        name = blueprint.bootstrap_service
        in_namespace = f"{name}.{blueprint.namespace}"
        hosts = [name, in_namespace, f"{in_namespace}.svc", blueprint.service_host(name)]
    else:
        hosts = [_bootstrap_host(blueprint, listener, services)]
    hosts += _broker_hosts(blueprint, listener, services, advertised)
    return [host for host in hosts if host]


def _broker_hosts(
    blueprint: Blueprint,
    listener: ClientListener,
    services: Mapping[str, Object],
    advertised: Iterable[Mapping[str, Any]],
) -> list[str | None]:
    """Return the hosts that brokers advertise on a listener. None stands for a host that is not known yet."""
    if listener.advertised_host:
        return [listener.advertised_host_of(broker_id) for broker_id in blueprint.broker_ids]
    if listener.type == CLUSTER_IP:
        return [_pod_wildcard(blueprint)]
    hosts: list[str | None] = []
    # The hosts are taken from the Services and not only from the pods. A pod cannot start without its certificate, but a
    # load balancer gets its address before the pod exists.
    for broker_id in blueprint.broker_ids:
        service = services.get(broker_service_name(blueprint, listener, broker_id), {})
        hosts.append(balancer_host(service))
    hosts += [of_pod[listener.name]["host"] for of_pod in advertised if listener.name in of_pod]
    return hosts


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _internal_address(blueprint: Blueprint, listener: ClientListener) -> str:
    return f"{blueprint.bootstrap_service}.{blueprint.namespace}.svc:{listener.port}"


def _advertised_addresses_of(pod: Object) -> Mapping[str, Any]:
    """Return the external addresses in the pod's placement annotation, by listener name."""
    text = (pod["metadata"].get("annotations") or {}).get(ANNOTATION_PLACEMENT, "{}")
    try:
        addresses: Mapping[str, Any] = json.loads(text).get("advertised", {})
    except ValueError, AttributeError:
        return {}  # The annotation was overwritten. The operator will restore it.
    return addresses


def bootstrap_service_name(blueprint: Blueprint, listener: ClientListener) -> str:
    """Return the name of an external listener's bootstrap Service."""
    return bounded_name(f"{blueprint.bootstrap_service}-{listener.slug}")


def broker_service_name(blueprint: Blueprint, listener: ClientListener, broker_id: int) -> str:
    """Return the name of one broker's Service for one external listener."""
    return bounded_name(f"{blueprint.pod_name(broker_id)}-{listener.slug}")
