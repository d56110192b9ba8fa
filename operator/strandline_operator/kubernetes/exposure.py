"""Decides which Services, TLSRoutes and NetworkPolicy are safe to apply while brokers still run an earlier spec.

Network objects take effect at once, but brokers change one restart at a time, and a restart can wait for a certificate
without a time limit. Suppose that one edit adds authentication to a listener and gives it a load balancer. If the
operator applied that Service at once, any client could reach the brokers that have not restarted yet.

The operator therefore passes the objects that the spec describes through `expose`, which adjusts them to the pods that
run. `plan_exposure` turns the result into writes. Neither does I/O. The module uses these terms:

- A *revision* is a pod template with its broker configuration (see `revisions`).
- *Wanted* is what the spec describes, and *existing* is what the API server stores.
- *Former* is what a running revision still has although the spec has dropped it.
- A port is *open* if it requires no credentials.
- A port *gains clients* when a change lets a source reach it that could not reach it before.
- An *external* Service belongs to a listener for clients outside Kubernetes. The other two Services are *internal*.

Three rules keep a single change of the spec from opening a port or closing the last working one:

1. **A port stays** while a revision listens on it. The spec can still take clients away from it.
2. **A port gains clients** only when every revision that they would reach authenticates it as the spec does. Until
   then, the NetworkPolicy and the source ranges admit the clients that both the stored object and the spec admit, and
   routes and Service annotations stay as they are. A new Service, or one of another type, selects no pod. It still gets
   its address, which the certificate may need.
3. **Authentication is removed** only after the objects that admit fewer clients are stored. The API server may reject
   those objects, or keep a deleted Service for a while, so the brokers wait (`Exposure.too_wide`).

The clients that a port has had so far are read from the stored objects. Nothing is kept in memory, so the rules survive
a restart of the operator.

If the installation does not allow TLSRoutes, the operator has no permission to delete existing ones. It closes them by
making their Services select no pod.

A revision whose configuration is lost counts as unauthenticated. So does a pod that the StatefulSet's status counts and
the operator has not seen.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from strandline_cluster.model import Object
from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_operator.kubernetes.addresses import ANNOTATION_PLACEMENT
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client_listeners import TLS_ROUTE
from strandline_operator.kubernetes.names import checksum
from strandline_operator.kubernetes.peers import Peers, admits_all, common_peers, common_ranges
from strandline_operator.kubernetes.plan import (
    ANNOTATION_APPLIED,
    Apply,
    Key,
    Remove,
    Step,
    is_owned,
    is_restored,
    key_of,
    plan,
)
from strandline_operator.kubernetes.revisions import OPEN, Revisions, Use, listener_ports, revisions_of
from strandline_operator.kubernetes.services import POD_NAME_LABEL, has_external_name, tls_routes

LABEL_AWAITING_RESTART: Final = "strandline.io/awaiting-restart"
"""No pod has this label, so a Service that selects it has no endpoints."""
LABEL_ROUTES_DISABLED: Final = "strandline.io/routes-disabled"
"""No pod has this label either. The Service of a TLSRoute selects it if the installation does not allow TLSRoutes."""
ANNOTATION_OPEN_TO: Final = "strandline.io/open-to"
"""Marks a Service whose brokers may require no credentials. The value is a digest of what decides who can reach it."""
_POLICY: Final = "NetworkPolicy"
_RANGES: Final = "loadBalancerSourceRanges"
_CLASS: Final = "loadBalancerClass"


@dataclass(frozen=True, slots=True)
class Exposure:
    """The desired objects of a Cluster, given the revisions that run."""

    objects: list[Object]
    """The objects to apply."""
    kept: frozenset[Key]
    """Objects that are neither applied nor removed for now."""
    waiting_ports: list[int]
    """The listeners' ports whose new clients wait for brokers to restart."""
    too_wide: list[Key]
    """Stored objects that may admit too many clients to a port that is about to become open (rule 3).

    The caller must not update the StatefulSet until these objects have been changed or deleted.
    """


def expose(
    blueprint: Blueprint, desired: Sequence[Object], observed: Mapping[Key, Object], pods: Collection[Object]
) -> Exposure:
    """Return what to apply now. `desired` has the objects for the time when all brokers run the spec."""
    revisions = revisions_of(blueprint, observed, pods)
    services = {obj["metadata"]["name"]: obj for obj in desired if obj["kind"] == "Service"}
    routes = {route["metadata"]["name"]: route for route in tls_routes(blueprint)}
    kept = set(_former_objects(blueprint, desired, observed, revisions))
    objects: list[Object] = []
    waiting_ports: set[int] = set()
    for obj in desired:
        kind, name = key_of(obj)
        existing = observed.get((kind, name))
        if kind == _POLICY:
            policy = _policy(blueprint, obj, existing, revisions)
            objects.append(policy)
            waiting_ports.update(_ports_awaiting_peers(blueprint, obj, policy))
        elif kind == TLS_ROUTE:
            # A route changes together with the Service of the same name.
            if _may_switch(services[name], observed.get(("Service", name)), revisions):
                objects.append(obj)
            else:
                kept.add((kind, name))
        elif kind == "Service" and _is_internal(blueprint, name):
            objects.append(_internal_service(blueprint, obj, revisions))
        elif kind == "Service":
            service = _external_service(blueprint, obj, routes.get(name), existing, revisions)
            objects.append(service)
            if LABEL_AWAITING_RESTART in service["spec"]["selector"]:
                waiting_ports.add(_target_ports(obj)[0])
        else:
            objects.append(obj)
    too_wide = sorted(_too_wide(blueprint, objects, kept, observed, revisions))
    return Exposure(objects, frozenset(kept), sorted(waiting_ports), too_wide)


def plan_exposure(blueprint: Blueprint, exposure: Exposure, observed: Mapping[Key, Object]) -> list[Step]:
    """Return the steps towards `exposure`. Removals and the NetworkPolicy precede the Services that could open a path."""
    present = {key: obj for key, obj in observed.items() if key not in exposure.kept}
    steps = plan(exposure.objects, present, blueprint.cluster.uid)
    # `plan` ignores Services that a backup has brought back without their owner. They would expose whichever listener has
    # their port now.
    wanted_keys = {key_of(obj) for obj in exposure.objects}
    for (kind, name), obj in present.items():
        if kind == "Service" and (kind, name) not in wanted_keys and _is_restored_external(blueprint, obj):
            steps.append(Remove(kind, name, obj["metadata"]["uid"]))

    def order(step: Step) -> int:
        if isinstance(step, Remove):
            return 0
        if isinstance(step, Apply) and step.object["kind"] == _POLICY:
            return 1
        return 2

    return sorted(steps, key=order)


def with_former_addresses(blueprint: Blueprint, pod: Object, placement_json: str) -> str:
    """Return a pod's placement, in which the listeners that the spec has moved or dropped keep their addresses.

    The placement is the pod annotation that tells a broker which addresses to advertise (see `addresses`).
    `placement_json` is computed from the spec, but a pod that has not restarted yet still serves its former listeners.
    """
    wanted_ports = {listener.name: listener.port for listener in blueprint.listeners}
    former = [name for name, port in listener_ports(pod).items() if wanted_ports.get(name) != port]
    try:
        current = json.loads(pod["metadata"]["annotations"][ANNOTATION_PLACEMENT])["advertised"]
        addresses = {name: current[name] for name in former if name in current}
    except KeyError, TypeError, ValueError:
        return placement_json  # The pod has no external address, or its annotation was overwritten.
    if not addresses:
        return placement_json
    placement = json.loads(placement_json)
    placement["advertised"] = placement.get("advertised", {}) | addresses
    return json.dumps(placement, sort_keys=True, separators=(",", ":"))


def open_to(service: Object) -> str:
    """Return a Service's `ANNOTATION_OPEN_TO`, or an empty string."""
    return str((service["metadata"].get("annotations") or {}).get(ANNOTATION_OPEN_TO, ""))


def _policy(blueprint: Blueprint, wanted: Object, existing: Object | None, revisions: Revisions) -> Object:
    """Return the NetworkPolicy, with a rule for the ports of every revision."""
    uses_by_port: dict[int, set[Use]] = {}
    for revision in (revisions.wanted, *revisions.running):
        for number, port in revision.ports.items():
            uses_by_port.setdefault(number, set()).add(port.use)

    peers_by_port: dict[int, Peers] = {}
    for number in sorted(uses_by_port):
        uses = uses_by_port[number]
        if uses == {Use.SIDECAR} or revisions.may_gain_clients(number):
            # No broker uses the port, or all revisions protect it as the spec does, so the spec applies at once.
            peers_by_port[number] = _admitted_peers(wanted, number)
        elif Use.INTER_BROKER in uses:
            peers_by_port[number] = _admitted_peers(
                wanted, blueprint.internal_port
            )  # Replication must not stop.
        else:
            # The port may not gain clients, so it admits only the sources that both the stored policy and the spec
            # admit. The spec may no longer have this port, so its peers are looked up under a comparable one. For a
            # listener, any listener will do, because all have the same peers. If a revision uses the port for something
            # else, it gets the peers of the HTTP port. That keeps Kafka clients out, which only a listener would
            # authenticate.
            reference_port = blueprint.listeners[0].port if uses == {Use.LISTENER} else blueprint.http_port
            peers_by_port[number] = common_peers(
                _admitted_peers(existing, number),
                _admitted_peers(wanted, reference_port),
                blueprint.namespace,
            )
    if all(peers == _admitted_peers(wanted, number) for number, peers in peers_by_port.items()):
        return wanted
    return _with_spec(wanted, ingress=_ingress_rules(peers_by_port))


def _ingress_rules(peers_by_port: Mapping[int, Peers]) -> list[Object]:
    """Return one rule per port. A port without peers gets no rule, because an empty `from` would admit every source."""
    rules: list[Object] = []
    for number, peers in peers_by_port.items():
        ports = [{"port": number, "protocol": "TCP"}]
        if peers is None:
            rules.append({"ports": ports})
        elif peers:
            rules.append({"from": peers, "ports": ports})
    return rules


def _admitted_peers(policy: Object | None, number: int) -> Peers:
    """Return the sources that may reach a port. Without a policy, every source may."""
    if policy is None:
        return None
    peers: list[Object] = []
    for rule in policy.get("spec", {}).get("ingress") or ():
        if rule.get("ports") and all(entry.get("port") != number for entry in rule["ports"]):
            continue  # The rule is for other ports. A rule without ports is for all of them.
        if not rule.get("from"):
            return None
        peers += rule["from"]
    return peers


def _ports_awaiting_peers(blueprint: Blueprint, wanted: Object, derived: Object) -> list[int]:
    """Return the listeners' ports for which the policy `derived` does not yet admit the sources that the spec admits."""
    ports = (listener.port for listener in blueprint.listeners)
    return [port for port in ports if _admitted_peers(derived, port) != _admitted_peers(wanted, port)]


def _internal_service(blueprint: Blueprint, wanted: Object, revisions: Revisions) -> Object:
    """Return an internal Service with the ports of every revision (rule 1).

    Rule 2 does not restrict it, because a client that can reach such a Service can also reach the pods directly.
    """
    is_headless = wanted["spec"].get("clusterIP") == "None"
    uses = {Use.LISTENER, Use.INTER_BROKER} if is_headless else {Use.LISTENER}
    former = sorted(_ports_in_use(revisions, uses).difference(_target_ports(wanted)))
    return _with_former_ports(wanted, former)


def _ports_in_use(revisions: Revisions, uses: Collection[Use]) -> set[int]:
    """Return the ports that a running revision has for one of these uses."""
    numbers: set[int] = set()
    for revision in revisions.running:
        numbers.update(number for number, port in revision.ports.items() if port.use in uses)
    return numbers


def _external_service(
    blueprint: Blueprint, wanted: Object, route: Object | None, existing: Object | None, revisions: Revisions
) -> Object:
    """Return what to apply now for one Service of an external listener.

    `route` is the spec's TLSRoute to the Service, if it has one. A Service gets to `wanted` in up to three stages:

    1. While its pods are not ready for the spec's port and clients, it keeps its existing ones, or selects no pod.
    2. It then gets the spec's port. A bootstrap Service also keeps the former ports on which some pod still listens,
       and gains no clients while it has them.
    3. When no pod listens on a former port, it is applied as wanted.
    """
    if route is not None and not blueprint.settings.tls_routes:
        return _without_endpoints(wanted, LABEL_ROUTES_DISABLED)
    port = _target_ports(wanted)[0]
    listener = next(listener for listener in blueprint.listeners if listener.port == port)
    is_open = listener.authentication == NO_AUTHENTICATION
    if is_open:
        wanted = _marked_open(blueprint, wanted, route)
    selected = _selected_revisions(wanted, revisions)
    if existing is None or not _serves_with_same_type(wanted, existing):
        # Every client of this Service would be new.
        if selected.may_gain_clients(port):
            return wanted
        return _without_endpoints(wanted, LABEL_AWAITING_RESTART)
    former = _former_ports(wanted, existing, selected)
    if not _may_switch(wanted, existing, revisions):
        return _service_before_switch(wanted, existing, former)
    # A broker's own Service needs only the port of its pod.
    if not former or POD_NAME_LABEL in wanted["spec"]["selector"]:
        return wanted
    # All ports of a Service admit the same clients. If the new port is open, and the existing Service was not open to
    # exactly these clients, the two ports cannot share the Service. The former ports are then dropped early.
    if is_open and open_to(existing) != open_to(wanted):
        return wanted
    return _without_new_clients(_with_former_ports(wanted, former), existing)


def _service_before_switch(wanted: Object, existing: Object, former_ports: Sequence[int]) -> Object:
    """Return a Service that keeps its existing ports and gains no clients, because its pods have not restarted yet."""
    port = _target_ports(wanted)[0]
    existing_ports = _target_ports(existing)
    if port not in existing_ports and not former_ports:
        return _without_endpoints(wanted, LABEL_AWAITING_RESTART)  # No existing port may stay.
    ports = wanted["spec"]["ports"] if existing_ports == [port] else existing["spec"]["ports"]
    return _without_new_clients(_with_spec(wanted, ports=ports), existing)


def _may_switch(wanted: Object, existing: Object | None, revisions: Revisions) -> bool:
    """Return whether an external Service and its route may get the spec's port and clients."""
    selected = _selected_revisions(wanted, revisions)
    port = _target_ports(wanted)[0]
    if not selected.may_gain_clients(port):
        return False
    if existing is None or not _serves_with_same_type(wanted, existing):
        return True
    if port in _target_ports(existing) or not _former_ports(wanted, existing, selected):
        return True
    # The listener moves to another port. The former port is the only one that works until some pod has the new one.
    return any(revision.pod_name is not None and port in revision.ports for revision in selected.running)


def _former_ports(wanted: Object, existing: Object, selected: Revisions) -> list[int]:
    """Return the ports that a Service has, that the spec gives to no listener, and on which its pods still listen."""
    return [
        number
        for number in _target_ports(existing)
        if number not in selected.wanted.ports and selected.is_listening(number)
    ]


def _without_new_clients(service: Object, existing: Object) -> Object:
    """Return a Service that admits only clients that `existing` admits too."""
    # Annotations can make a load balancer public, so the existing ones stay. That includes those of other controllers,
    # which keep their ownership because the operator applies the same values.
    annotations = dict(existing["metadata"].get("annotations") or {})
    annotations.pop(ANNOTATION_APPLIED, None)
    spec = {key: value for key, value in service["spec"].items() if key != _CLASS}
    if existing["spec"].get(_CLASS):
        spec[_CLASS] = existing["spec"][_CLASS]
    existing_ranges, wanted_ranges = existing["spec"].get(_RANGES), spec.get(_RANGES)
    if existing_ranges:
        spec[_RANGES] = common_ranges(existing_ranges, wanted_ranges) if wanted_ranges else existing_ranges
        if not spec[_RANGES]:  # An empty list would admit every client.
            return _without_endpoints(service, LABEL_AWAITING_RESTART)
    return {**service, "metadata": {**service["metadata"], "annotations": annotations}, "spec": spec}


def _former_objects(
    blueprint: Blueprint, desired: Sequence[Object], observed: Mapping[Key, Object], revisions: Revisions
) -> Iterator[Key]:
    """Yield the objects that the spec no longer has, and that a running revision still needs."""
    wanted_keys = {key_of(obj) for obj in desired}
    wanted_node_ports = {number for obj in desired if obj["kind"] == "Service" for number in _node_ports(obj)}
    for name, service in _external_services(blueprint, observed).items():
        if ("Service", name) in wanted_keys:
            continue
        if wanted_node_ports.intersection(_node_ports(service)):
            continue  # The Service must be removed, because a desired Service needs its node port.
        selected = _selected_revisions(service, revisions)
        ports = set(_target_ports(service))
        needed = {number for number in ports if _is_former_listener(blueprint, number, selected)}
        reused = ports.intersection(revisions.wanted.ports) - needed
        if needed and not reused:
            yield "Service", name
            yield TLS_ROUTE, name
    # Without the NetworkPolicy, every port gains clients.
    policy_key = (_POLICY, blueprint.set_name)
    if policy_key not in wanted_keys:
        listening = _ports_in_use(revisions, {Use.LISTENER})
        if not all(revisions.may_gain_clients(number) for number in listening):
            yield policy_key


def _is_former_listener(blueprint: Blueprint, number: int, selected: Revisions) -> bool:
    """Return whether pods still serve a listener on this port that the spec has dropped, and its Services may stay.

    If the spec gives the port to a listener with another name, the old Services will lead to that successor once a pod
    has restarted. They may then stay only if the successor is meant for external clients too, and authenticates them.
    """
    if not selected.is_listening(number):
        return False
    successor = next((listener for listener in blueprint.listeners if listener.port == number), None)
    if successor is None:
        return True
    is_renamed = any(port.listener != successor.name for port in selected.running_ports(number))
    return is_renamed and successor.external and successor.authentication != NO_AUTHENTICATION


def _too_wide(
    blueprint: Blueprint,
    objects: Sequence[Object],
    kept: Collection[Key],
    observed: Mapping[Key, Object],
    revisions: Revisions,
) -> Iterator[Key]:
    """Yield the stored objects that block the brokers' update under rule 3.

    Such an object leads to a port that is about to become open, and may admit more clients than its version in
    `objects`.
    """
    ports = _weakened_ports(revisions)
    derived = {key_of(obj): obj for obj in objects}
    policy_key = (_POLICY, blueprint.set_name)
    if policy_key in derived:
        wanted, stored = derived[policy_key], observed.get(policy_key)
        if not all(
            admits_all(_admitted_peers(wanted, port), _admitted_peers(stored, port), blueprint.namespace)
            for port in ports
        ):
            yield policy_key
    routed_services: set[str] = set()
    if blueprint.settings.tls_routes:
        routed_services = {route["metadata"]["name"] for route in tls_routes(blueprint)}
    for name, service in _external_services(blueprint, observed).items():
        if ports.isdisjoint(_target_ports(service)):
            continue
        if _has_endpoints(service) and not _is_applied(derived.get(("Service", name)), service):
            yield "Service", name
        route_key = (TLS_ROUTE, name)
        if route_key in kept:
            continue  # This route waits for the brokers, so they cannot wait for it.
        if route_key in observed and not _is_applied(derived.get(route_key), observed[route_key]):
            yield route_key
        elif name in routed_services and route_key not in derived:
            # The spec has this route, but it was left out because routes cannot be read. Its clients are unknown.
            yield route_key


def _weakened_ports(revisions: Revisions) -> set[int]:
    """Return the ports that the spec leaves open, and that the StatefulSet's template protects or does not have."""
    templates = [revision for revision in revisions.running if revision.pod_name is None]
    weakened = set()
    for number, wanted in revisions.wanted.ports.items():
        if wanted.authentication != OPEN:
            continue
        for template in templates:
            current = template.ports.get(number)
            if current is None or current.use != wanted.use or current.authentication != OPEN:
                weakened.add(number)
    return weakened


def _is_applied(wanted: Object | None, existing: Object) -> bool:
    """Return whether `wanted` is what the operator last applied to `existing`."""
    annotations = existing["metadata"].get("annotations") or {}
    return wanted is not None and annotations.get(ANNOTATION_APPLIED) == checksum(wanted)


def _external_services(blueprint: Blueprint, observed: Mapping[Key, Object]) -> dict[str, Object]:
    return {
        name: obj
        for (kind, name), obj in observed.items()
        if kind == "Service"
        and not _is_internal(blueprint, name)
        and (is_owned(obj, blueprint.cluster.uid) or _is_restored_external(blueprint, obj))
    }


def _is_internal(blueprint: Blueprint, service_name: str) -> bool:
    return service_name in (blueprint.headless_service, blueprint.bootstrap_service)


def _is_restored_external(blueprint: Blueprint, service: Object) -> bool:
    # An administrator's copy of a Service has the same labels and annotations, but another name.
    return is_restored(service, blueprint.labels()) and has_external_name(blueprint, service)


def _serves_with_same_type(wanted: Object, existing: Object) -> bool:
    """Return whether `existing` already leads clients to brokers, and has the Service type that the spec wants."""
    return existing["spec"].get("type") == wanted["spec"]["type"] and _has_endpoints(existing)


def _has_endpoints(service: Object) -> bool:
    return {LABEL_AWAITING_RESTART, LABEL_ROUTES_DISABLED}.isdisjoint(service["spec"].get("selector") or ())


def _selected_revisions(service: Object, revisions: Revisions) -> Revisions:
    """Return the revisions of the pods that a Service selects."""
    selector = service["spec"].get("selector") or {}
    return revisions.of_pod(selector.get(POD_NAME_LABEL))


def _target_ports(service: Object) -> list[int]:
    return [entry.get("targetPort") for entry in service["spec"].get("ports") or ()]


def _node_ports(service: Object) -> list[int]:
    return [entry["nodePort"] for entry in service["spec"].get("ports") or () if entry.get("nodePort")]


def _former_port(number: int) -> Object:
    return {"name": f"former-{number}", "port": number, "targetPort": number, "protocol": "TCP"}


def _with_former_ports(service: Object, numbers: Sequence[int]) -> Object:
    former_ports = [_former_port(number) for number in numbers]
    return _with_spec(service, ports=[*service["spec"]["ports"], *former_ports])


def _marked_open(blueprint: Blueprint, service: Object, route: Object | None) -> Object:
    """Return the Service with its `ANNOTATION_OPEN_TO`, which changes whenever other clients may be able to reach it."""
    metadata = service["metadata"]
    clients = (blueprint.cluster.spec.get("networkPolicy") or {}).get("clients")
    route_spec = None if route is None else route["spec"]
    digest = checksum([metadata["annotations"], service["spec"].get(_RANGES), route_spec, clients])
    annotations = {**metadata["annotations"], ANNOTATION_OPEN_TO: digest}
    return {**service, "metadata": {**metadata, "annotations": annotations}}


def _without_endpoints(service: Object, label: str) -> Object:
    """Return the Service with a label in its selector that no pod has. It keeps its address, but reaches no broker."""
    return _with_spec(service, selector={**service["spec"]["selector"], label: "true"})


def _with_spec(obj: Object, **fields: object) -> Object:
    return {**obj, "spec": {**obj["spec"], **fields}}
