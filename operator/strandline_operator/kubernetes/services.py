"""Builds the Services and TLSRoutes through which clients and other brokers reach a Cluster's brokers.

A Kafka client first connects to any broker, which is called *bootstrapping*. It learns the address of each broker
there, and then connects to particular brokers. Both steps need Services:

| Service | how many | purpose |
|---|---|---|
| headless | one | gives each pod a DNS name, for clients inside Kubernetes and for other brokers |
| bootstrap | one | leads clients inside Kubernetes to any ready broker |
| external bootstrap | one per external listener | leads clients outside Kubernetes to any ready broker |
| broker | one per external listener and broker | leads clients outside Kubernetes to one broker |

While no broker is ready, `ResourceLoop` makes the bootstrap Services lead to unready brokers.

A TLSRoute listener also has one route for each of its Services. The gateway selects the route by the server name in the
client's TLS handshake (SNI) and passes the encrypted connection through, so all brokers share one address and port.

The functions do no I/O, and return the objects as the spec describes them. `exposure` adjusts them during an update.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from strandline_cluster.model import LABEL_CLUSTER, Object
from strandline_operator.kubernetes.addresses import bootstrap_service_name, broker_service_name
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client_listeners import (
    CLUSTER_IP,
    LOAD_BALANCER,
    NODE_PORT,
    TLS_ROUTE,
    ClientListener,
)
from strandline_operator.kubernetes.names import bounded_name

GATEWAY_API_VERSION: Final = "gateway.networking.k8s.io/v1"
HTTP_PORT_NAME: Final = "http"
# Kubernetes gives each pod of a StatefulSet this label, by which a Service can select a single broker.
POD_NAME_LABEL: Final = "statefulset.kubernetes.io/pod-name"
LABEL_LISTENER: Final = "strandline.io/listener"
LABEL_BROKER: Final = "strandline.io/broker-id"
_PORT_PREFIX: Final = "kafka-"


def services(blueprint: Blueprint) -> Iterator[Object]:
    """Yield all Services."""
    yield _headless(blueprint)
    yield _service(blueprint, blueprint.bootstrap_service, CLUSTER_IP, blueprint.listeners)
    for listener in blueprint.listeners:
        if listener.external:
            name = bootstrap_service_name(blueprint, listener)
            yield _external_service(blueprint, listener, name, listener.bootstrap_annotations)
            yield from (_broker_service(blueprint, listener, broker_id) for broker_id in blueprint.broker_ids)


def tls_routes(blueprint: Blueprint) -> Iterator[Object]:
    """Yield all TLSRoutes. Each has the name of its Service."""
    for listener in blueprint.listeners:
        if listener.type != TLS_ROUTE:
            continue
        hosts = {bootstrap_service_name(blueprint, listener): listener.bootstrap_host}
        for broker_id in blueprint.broker_ids:
            name = broker_service_name(blueprint, listener, broker_id)
            hosts[name] = listener.advertised_host_of(broker_id)
        for name, host in hosts.items():
            spec = {
                "parentRefs": [dict(parent) for parent in listener.parent_refs],
                "hostnames": [host],
                "rules": [{"backendRefs": [{"name": name, "port": listener.port}]}],
            }
            yield blueprint.object(GATEWAY_API_VERSION, TLS_ROUTE, name, spec=spec)


def is_bootstrap(service: Object) -> bool:
    """Return whether one of a Cluster's Services leads to any broker, from inside or outside Kubernetes."""
    spec = service["spec"]
    return spec.get("clusterIP") != "None" and POD_NAME_LABEL not in (spec.get("selector") or {})


def has_external_name(blueprint: Blueprint, service: Object) -> bool:
    """Return whether a Service has the name that the operator would give to it as the Service of an external listener.

    This tells the operator's Services from an administrator's copies, which have the same labels. The spec may no
    longer have the listener, so the expected name is rebuilt from the Service itself: the selected pod or the bootstrap
    Service, followed by the listener's name as it appears in a port name.
    """
    spec = service["spec"]
    target = (spec.get("selector") or {}).get(POD_NAME_LABEL, blueprint.bootstrap_service)
    slugs = (port.get("name", "").removeprefix(_PORT_PREFIX) for port in spec.get("ports") or ())
    return any(service["metadata"]["name"] == bounded_name(f"{target}-{slug}") for slug in slugs)


def _headless(blueprint: Blueprint) -> Object:
    ports = [_port(listener) for listener in blueprint.listeners]
    ports.append(_named_port("inter-broker", blueprint.internal_port))
    ports.append(_named_port(HTTP_PORT_NAME, blueprint.http_port))
    spec = {
        "clusterIP": "None",
        # Brokers must reach each other in order to become ready, so unready pods need their DNS names too.
        "publishNotReadyAddresses": True,
        "selector": blueprint.selector(),
        "ports": ports,
    }
    return blueprint.object("v1", "Service", blueprint.headless_service, spec=spec)


def _service(blueprint: Blueprint, name: str, kind: str, listeners: Iterable[ClientListener]) -> Object:
    spec = {
        "type": kind,
        "selector": blueprint.selector(),
        "ports": [_port(listener) for listener in listeners],
    }
    return blueprint.object("v1", "Service", name, spec=spec)


def _external_service(
    blueprint: Blueprint, listener: ClientListener, name: str, annotations: Mapping[str, str]
) -> Object:
    # With a TLSRoute, the gateway is the entry from outside, and it reaches the Service from inside Kubernetes.
    service_type = CLUSTER_IP if listener.type == TLS_ROUTE else listener.type
    service = _service(blueprint, name, service_type, [listener])
    service["metadata"]["annotations"] = {**annotations, **service["metadata"]["annotations"]}
    policy = listener.traffic_policy
    if policy is None and listener.type == LOAD_BALANCER:
        # A new load balancer gets the policy Local, which preserves the clients' addresses. If the listener's bootstrap
        # load balancer exists, its policy is kept, because a change can interrupt traffic.
        policy = blueprint.traffic_policies.get(bootstrap_service_name(blueprint, listener), "Local")
    optional = {
        "externalTrafficPolicy": policy,
        "loadBalancerClass": listener.balancer_class,
        "loadBalancerSourceRanges": list(listener.source_ranges),
    }
    service["spec"] |= {key: value for key, value in optional.items() if value}
    return service


def _broker_service(blueprint: Blueprint, listener: ClientListener, broker_id: int) -> Object:
    """Return the Service that leads an external listener's clients to one broker."""
    annotations = {
        key: text.replace("%d", str(broker_id)) for key, text in listener.broker_annotations.items()
    }
    name = broker_service_name(blueprint, listener, broker_id)
    service = _external_service(blueprint, listener, name, annotations)
    service["metadata"]["labels"] |= {LABEL_LISTENER: listener.name, LABEL_BROKER: str(broker_id)}
    spec = service["spec"]
    spec["selector"] = {LABEL_CLUSTER: blueprint.name, POD_NAME_LABEL: blueprint.pod_name(broker_id)}
    # No other broker can take these connections, so they go to the broker even if it is not ready. If it cannot serve a
    # request, it returns a Kafka error itself.
    spec["publishNotReadyAddresses"] = True
    if listener.node_port is not None:
        spec["ports"][0]["nodePort"] = listener.node_port + broker_id
    if listener.type == NODE_PORT and listener.advertised_host is None:
        # The broker advertises the address of its own node, so no node has to forward its traffic to another.
        spec.setdefault("externalTrafficPolicy", "Local")
    return service


def _port(listener: ClientListener) -> dict[str, Any]:
    """Return a listener's Service port. Its name is cut to the 63 characters that Kubernetes allows."""
    return _named_port(f"{_PORT_PREFIX}{listener.slug}"[:63].rstrip("-"), listener.port)


def _named_port(name: str, port: int) -> dict[str, Any]:
    return {"name": name, "port": port, "targetPort": port, "protocol": "TCP"}
