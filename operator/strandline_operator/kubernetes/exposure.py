"""Keeps external Services away from brokers that clients must not reach. Pure.

One change of a Cluster can expose a listener and give it authentication. The Services would take effect at once, but each
broker requires authentication only after its restart, which waits for a missing certificate without a time limit. A new
Service therefore selects no pod until its brokers run the new configuration. It still gets its address, which the
certificate may need. A Service whose type changes counts as new, because it reaches other clients.

The Service of a listener without authentication records which clients it admits (`ANNOTATION_OPEN_TO`), until its brokers
require authentication. If those clients change in the meantime, the Service counts as new too.

The opposite change closes a listener and removes its authentication. The API server may reject the new Service, or keep a
deleted one for a while, so the brokers keep their configuration until then (`outdated_services`).

If the installation does not allow TLSRoutes, the operator has no permission to delete existing ones. Their Services then
select no pod either.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from strandline_cluster.model import Object
from strandline_operator.kubernetes.blueprint import NO_AUTHENTICATION, Blueprint, checksum
from strandline_operator.kubernetes.objects import ANNOTATION_CONFIG
from strandline_operator.kubernetes.plan import Key, Remove, is_owned, is_restored, key_of
from strandline_operator.kubernetes.services import POD_NAME_LABEL, has_external_name, tls_routes

LABEL_AWAITING_RESTART: Final = "strandline.io/awaiting-restart"
"""No pod has this label, so a Service that selects it has no endpoints."""
LABEL_ROUTES_DISABLED: Final = "strandline.io/routes-disabled"
"""The same, for the Service of a TLSRoute that the installation does not allow."""
ANNOTATION_OPEN_TO: Final = "strandline.io/open-to"
"""Marks a Service whose brokers may require no credentials. The value is a digest of what decides who can reach it."""


def withhold_endpoints(
    blueprint: Blueprint, desired: Sequence[Object], observed: Mapping[Key, Object], pods: Collection[Object]
) -> list[Object]:
    """Return `desired`, in which the Services that must not reach brokers select nothing."""
    config = _desired_config(desired)
    # Until the StatefulSet is updated, a pod that is missing now returns with the former template.
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    templates = [] if stateful_set is None else [stateful_set["spec"]["template"]]
    outdated = [pod for pod in (*pods, *templates) if _config_of(pod) != config]
    ports = {
        listener.port
        for listener in blueprint.listeners
        if listener.external and listener.authentication != NO_AUTHENTICATION
    }
    internal = (blueprint.headless_service, blueprint.bootstrap_service)
    routes = {route["metadata"]["name"]: route["spec"] for route in tls_routes(blueprint)}
    clients = (blueprint.cluster.spec.get("networkPolicy") or {}).get("clients")

    def restricted(obj: Object) -> Object:
        name = obj["metadata"]["name"]
        if obj["kind"] != "Service" or name in internal:
            return obj
        if name in routes and not blueprint.settings.tls_routes:
            return _without_endpoints(obj, LABEL_ROUTES_DISABLED)
        spec, existing = obj["spec"], observed.get(key_of(obj))
        port, ranges = spec["ports"][0]["targetPort"], spec.get("loadBalancerSourceRanges")
        audience = checksum([obj["metadata"]["annotations"], ranges, routes.get(name), clients])
        if port not in ports:
            return _marked_open(obj, audience)
        if not any(_serves(pod, spec["selector"], port) for pod in outdated):
            return obj
        # A Service that keeps its clients and its port is never interrupted.
        if existing is not None and _exposes(existing, spec["type"], port):
            if not open_to(existing):
                return obj
            if open_to(existing) == audience:
                return _marked_open(obj, audience)
        return _without_endpoints(obj, LABEL_AWAITING_RESTART)

    return [restricted(obj) for obj in desired]


def outdated_services(
    blueprint: Blueprint, desired: Sequence[Object], observed: Mapping[Key, Object]
) -> list[str]:
    """Return the external Services that must change or go before brokers stop requiring credentials on their port."""
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set is None or _config_of(stateful_set["spec"]["template"]) == _desired_config(desired):
        return []
    ports = [
        listener.port for listener in blueprint.listeners if listener.authentication == NO_AUTHENTICATION
    ]
    return sorted(
        name
        for (kind, name), obj in observed.items()
        if kind == "Service"
        and name not in (blueprint.headless_service, blueprint.bootstrap_service)
        and (is_owned(obj, blueprint.cluster.uid) or _is_restored_external(blueprint, obj))
        and not open_to(obj)
        and any(_exposes(obj, obj["spec"].get("type"), port) for port in ports)
    )


def removal_of_restored_services(
    blueprint: Blueprint, desired: Sequence[Object], observed: Mapping[Key, Object]
) -> list[Remove]:
    """Return the steps that remove the external Services that a backup has brought back and the Cluster no longer has.

    `plan` ignores them, because they have no owner. They would expose whichever listener has their port now.
    """
    desired_keys = {key_of(obj) for obj in desired}
    return [
        Remove(kind, name, obj["metadata"]["uid"])
        for (kind, name), obj in observed.items()
        if kind == "Service" and (kind, name) not in desired_keys and _is_restored_external(blueprint, obj)
    ]


def _is_restored_external(blueprint: Blueprint, service: Object) -> bool:
    # An administrator's copy of a Service has the same labels and annotations, but another name.
    return is_restored(service, blueprint.labels()) and has_external_name(blueprint, service)


def open_to(service: Object) -> str:
    """Return a Service's `ANNOTATION_OPEN_TO`, or an empty string."""
    return str((service["metadata"].get("annotations") or {}).get(ANNOTATION_OPEN_TO, ""))


def _marked_open(service: Object, audience: str) -> Object:
    metadata = service["metadata"]
    annotations = {**metadata["annotations"], ANNOTATION_OPEN_TO: audience}
    return {**service, "metadata": {**metadata, "annotations": annotations}}


def _desired_config(desired: Sequence[Object]) -> str | None:
    (config,) = (_config_of(obj["spec"]["template"]) for obj in desired if obj["kind"] == "StatefulSet")
    return config


def _config_of(pod: Object) -> str | None:
    config: str | None = (pod["metadata"].get("annotations") or {}).get(ANNOTATION_CONFIG)
    return config


def _exposes(service: Object, service_type: str, port: int) -> bool:
    spec = service["spec"]
    return (
        spec.get("type") == service_type
        and {LABEL_AWAITING_RESTART, LABEL_ROUTES_DISABLED}.isdisjoint(spec.get("selector") or ())
        and any(entry.get("targetPort") == port for entry in spec.get("ports") or ())
    )


def _serves(pod: Object, selector: Mapping[str, str], port: int) -> bool:
    containers = (pod.get("spec") or {}).get("containers") or ()
    # A template has no pod name, and stands for the pod of every name.
    labels = {POD_NAME_LABEL: selector.get(POD_NAME_LABEL), **pod["metadata"]["labels"]}
    return selector.items() <= labels.items() and any(
        entry["containerPort"] == port for container in containers for entry in container.get("ports") or ()
    )


def _without_endpoints(service: Object, label: str) -> Object:
    spec = service["spec"]
    return {**service, "spec": {**spec, "selector": {**spec["selector"], label: "true"}}}
