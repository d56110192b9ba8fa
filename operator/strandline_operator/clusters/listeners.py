"""Explains in a Cluster's status why clients cannot reach a listener, or can reach it too easily.

An *external* listener serves clients outside the Kubernetes cluster, through a load balancer, a node port or a TLSRoute.
A TLSRoute is an object of the Gateway API that asks a shared gateway to forward the TLS connections for a host name to a
Service. The gateway reports in the route's status whether it has accepted the route.

`ResourceLoop` calls these functions in every reconciliation. `blueprint` is the Cluster's spec together with the
operator's settings, and `observed` holds the Cluster's existing objects by kind and name. Only `read_routes` makes a
request. The Gateway API is an optional part of Kubernetes, so a reconciliation that cannot read routes continues without
them, and the other listeners work.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from strandline_cluster.model import LABEL_CLUSTER, Object
from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.kubernetes_api import Denied, NotServed
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.client_listeners import TLS_ROUTE
from strandline_operator.kubernetes.exposure import Exposure, open_to
from strandline_operator.kubernetes.plan import Key, key_of
from strandline_operator.kubernetes.services import GATEWAY_API_VERSION, tls_routes

# The length to which a message from the API server or a gateway is cut.
_MAX_REASON_LENGTH: Final = 300
# The next three reasons in a route's conditions are no mistakes of the user. Envoy Gateway reports the first for a
# Service without a pod. Missing pods and suspensions already appear elsewhere in the Cluster's status.
_NO_ENDPOINTS: Final = "EndpointsNotFound"
# Gateway API's reason for a route that the gateway has not processed yet.
_PENDING: Final = "Pending"
# Gateway API's reason for a route whose Service the gateway has not seen.
_NO_SERVICE: Final = "BackendNotFound"


class Routes(NamedTuple):
    """The result of reading a Cluster's TLSRoutes."""

    existing: dict[Key, Object]
    """The routes that have the Cluster's label."""
    obstacle: str = ""
    """Why the operator cannot manage routes, with the remedy. Empty if it can."""


async def read_routes(client: KubernetesClient, blueprint: Blueprint) -> Routes:
    """Return a Cluster's routes, or the reason why the operator cannot manage routes.

    A missing permission and a missing CRD are such reasons. Other failures raise Unavailable or ApiRejection.
    """
    if not blueprint.settings.tls_routes:
        cause = "the operator has no permission for TLSRoutes, so existing routes stay but lead to no broker"
        return Routes({}, f"{cause}; set the chart value brokers.tlsRoutes")
    try:
        routes, _ = await client.list(TLS_ROUTE, blueprint.namespace, {LABEL_CLUSTER: blueprint.name})
    except NotServed:
        cause = f"the API server has no TLSRoute in {GATEWAY_API_VERSION}"
        return Routes({}, f"{cause}; install the CRDs of Gateway API 1.5 or newer")
    except Denied as error:
        return Routes(
            {}, f"{error.message[:_MAX_REASON_LENGTH]}; grant the operator the permissions of its chart"
        )
    return Routes({key_of(route): route for route in routes})


def authentication_problems(blueprint: Blueprint, observed: Mapping[Key, Object]) -> Iterator[Problem]:
    """Yield a note if clients outside the Kubernetes cluster need no credentials.

    The spec is checked first. Even if it requires authentication everywhere, an existing Service may still lead to
    brokers that have not restarted with that spec.
    """
    names = [
        f"{listener.name} ({listener.type})"
        for listener in blueprint.listeners
        if listener.external and listener.authentication == NO_AUTHENTICATION
    ]
    services = sorted(name for (kind, name), obj in observed.items() if kind == "Service" and open_to(obj))
    if names:
        target = f"listener {', '.join(names)}; set its authentication"
    elif services:
        target = f"Service {first_names(services)}, until all brokers have restarted with the new listeners"
    else:
        return
    message = f"clients outside the Kubernetes cluster can connect without credentials to {target}"
    yield Problem(Reason.UNAUTHENTICATED_LISTENER, message)


def closed_listener_problems(blueprint: Blueprint) -> Iterator[Problem]:
    """Yield a warning if the NetworkPolicy admits no client of an external listener."""
    clients = (blueprint.cluster.spec.get("networkPolicy") or {}).get("clients")
    if clients is None or not blueprint.settings.network_policy:
        return  # Clients are not restricted.
    if any("ipBlock" in peer for peer in clients):
        return  # The block may contain external addresses.
    names = []
    for listener in blueprint.listeners:
        # Clients of a TLSRoute arrive from the gateway's pods, which any selector may match.
        may_admit_gateway = listener.type == TLS_ROUTE and bool(clients)
        if listener.external and not may_admit_gateway:
            names.append(f"{listener.name} ({listener.type})")
    if names:
        message = (
            f"the NetworkPolicy admits no client outside the Kubernetes cluster to listener {', '.join(names)}; add "
            "an ipBlock with their addresses to spec.networkPolicy.clients, or a selector for the pods of their proxy"
        )
        yield Problem(Reason.LISTENER_CLOSED, message)


def exposure_problems(exposure: Exposure) -> Iterator[Problem]:
    """Yield the changes of listeners that are delayed so that no port is open to the wrong clients in between.

    Network objects change at once, but brokers change one restart at a time (see `kubernetes.exposure`). Brokers
    therefore drop authentication only after the network admits fewer clients. In the other direction, the network admits
    more clients only after all brokers authenticate them.
    """
    if exposure.too_wide:
        objects = first_names([" ".join(key) for key in exposure.too_wide])
        message = f"brokers keep their authentication until {objects} is updated or gone"
        yield Problem(Reason.ROLLING_UPDATE, message)
    if exposure.waiting_ports:
        ports = ", ".join(map(str, exposure.waiting_ports))
        message = f"new clients are admitted to port {ports} once the brokers have restarted with its authentication"
        yield Problem(Reason.ROLLING_UPDATE, message)


def route_problems(blueprint: Blueprint, observed: Mapping[Key, Object], obstacle: str) -> Iterator[Problem]:
    """Yield at most one reason why clients cannot connect through a gateway.

    `obstacle` is `Routes.obstacle`. The first route that cannot be created or that a gateway rejects is reported. If
    there is none, the routes that still wait for a gateway are reported together. The Cluster stays ready in each case,
    because its brokers work.
    """
    waiting = []
    for wanted in tls_routes(blueprint):
        name = wanted["metadata"]["name"]
        route = observed.get(key_of(wanted))
        if obstacle:
            yield Problem(Reason.ROUTES_NOT_READY, f"TLSRoute {name} cannot be created: {obstacle}")
            return
        if route is None:
            # The route waits for a broker's restart, or the API server rejected it. Other problems report both cases.
            continue
        conditions = _current_conditions(route)
        for condition in conditions:
            if _is_rejection(condition):
                reason = f"{condition['reason']}: {condition['message']}"[:_MAX_REASON_LENGTH]
                advice = "correct the listener's parentRefs and host names, or the Gateway"
                yield Problem(
                    Reason.ROUTES_NOT_READY, f"the gateway rejects TLSRoute {name} ({reason}); {advice}"
                )
                return
        if _awaits_gateway(conditions, gateway_count=len(wanted["spec"]["parentRefs"])):
            waiting.append(name)
    if waiting:
        message = f"waiting for the gateway to accept TLSRoute {first_names(waiting)}"
        yield Problem(
            Reason.ROUTES_NOT_READY,
            f"{message}; check that the Gateway in parentRefs exists",
            Effect.DEGRADED,
        )


def _is_rejection(condition: Object) -> bool:
    """Return whether a route's condition reports a mistake, and not a state that passes by itself."""
    if condition["type"] not in ("Accepted", "ResolvedRefs") or condition["status"] != "False":
        return False
    return condition["reason"] not in (_NO_ENDPOINTS, _PENDING, _NO_SERVICE)


def _awaits_gateway(conditions: list[Object], gateway_count: int) -> bool:
    """Return whether some gateway has yet to accept a route, or to see its Service."""
    accepted_count = sum(
        condition["type"] == "Accepted" and condition["status"] == "True" for condition in conditions
    )
    # The operator creates the Services, so a gateway that lacks one has only not seen it yet.
    lacks_service = any(condition.get("reason") == _NO_SERVICE for condition in conditions)
    return lacks_service or accepted_count < gateway_count


def _current_conditions(route: Object) -> list[Object]:
    """Return the conditions that gateways have written for the route's current spec."""
    generation = route["metadata"].get("generation")
    status = route.get("status") or {}
    current = []
    for parent in status.get("parents") or ():
        for condition in parent.get("conditions") or ():
            observed_generation = condition.get("observedGeneration", generation)
            if observed_generation == generation:
                current.append(condition)
    return current
