"""Finds out what each port of a Cluster's pods is used for, and how it authenticates clients.

`exposure` needs this in order to decide which clients may reach a port. The spec cannot tell, because a broker keeps
its ports and its authentication until its pod is replaced.

A *revision* is one pod template with its broker configuration. The *wanted* revision is the one that the spec
describes. The *running* revisions are those of the existing pods, and they differ during a rolling update, which may
stall for any length of time. The StatefulSet's template counts as running too, because Kubernetes recreates a missing
pod from it.

For example, suppose that an edit adds SCRAM to port 9092, and that only broker 0 has restarted. The port is still open
on the other brokers, so `Revisions.may_gain_clients` is False for it.

Everything is derived from the pods and their ConfigMaps without I/O, so a restarted operator comes to the same result.
If the ConfigMap of a pod is gone, the authentication of its listeners is unknown, and they are treated as unprotected.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

from strandline_cluster.model import Object
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.config_maps import (
    config_checksum,
    is_config_name,
    mounted_config,
    stored_settings,
    value_for_listener,
)
from strandline_operator.kubernetes.names import CONTAINER, checksum
from strandline_operator.kubernetes.objects import broker_settings, pod_template
from strandline_operator.kubernetes.plan import Key, Remove, is_owned, is_restored
from strandline_operator.kubernetes.pods import broker_id_of
from strandline_operator.kubernetes.services import HTTP_PORT_NAME

# Kubernetes labels each pod of a StatefulSet with a hash of the template from which it was created.
REVISION_LABEL: Final = "controller-revision-hash"
# A listener's container port is named with this prefix and the listener's index in `spec.listeners`.
_LISTENER_PORT_PREFIX: Final = "l-"


class Use(Enum):
    """What a port is for."""

    LISTENER = auto()
    INTER_BROKER = auto()
    HTTP = auto()
    SIDECAR = auto()
    """A port of another container, which `spec.pod` or an admission webhook has added."""


_USE_BY_PORT_NAME: Final = {"inter-broker": Use.INTER_BROKER, HTTP_PORT_NAME: Use.HTTP}


@dataclass(frozen=True, slots=True)
class Authentication:
    """What a listener requires of its clients. An empty field requires nothing."""

    protocol: str = ""
    """Kafka's security protocol, such as SASL_SSL."""
    mechanisms: str = ""
    """The SASL mechanisms, joined by plus signs as in the broker's settings."""
    token_issuer: str = ""
    token_audience: str = ""
    client_ca_secret: str = ""
    """The Secret with the CA that must have signed a client's certificate."""


OPEN: Final = Authentication()
"""A listener that needs no credentials, with or without TLS."""


@dataclass(frozen=True, slots=True)
class Port:
    """One TCP port of a pod."""

    use: Use
    listener: str = ""
    """The listener's name, or empty if the port has another use."""
    authentication: Authentication | None = OPEN
    """What the port requires of clients, or None if the pod's configuration is lost."""

    def satisfies(self, wanted: Port) -> bool:
        """Return whether the sources that are meant for `wanted` may also reach this port.

        Both must have the same use. Unless `wanted` is open, this port must also authenticate in exactly the same way.
        """
        return self.use is wanted.use and wanted.authentication in (OPEN, self.authentication)


@dataclass(frozen=True, slots=True)
class Revision:
    """The ports of a pod or of a pod template, by number."""

    ports: Mapping[int, Port]
    pod_name: str | None = None
    """The name of the pod, or None for a template, from which Kubernetes can create any of the pods."""


@dataclass(frozen=True, slots=True)
class Revisions:
    """The revision that the spec describes, and those that run."""

    wanted: Revision
    running: tuple[Revision, ...]
    is_complete: bool
    """False while Kubernetes may have created a pod of an earlier template that the operator has not seen."""

    def of_pod(self, pod_name: str | None) -> Revisions:
        """Return the revisions that matter to a Service that selects only this pod: the pod's own and the template's.

        None stands for a Service that selects every pod, and leaves all revisions in the result.
        """
        if pod_name is None:
            return self
        running = tuple(revision for revision in self.running if revision.pod_name in (None, pod_name))
        return replace(self, running=running)

    def running_ports(self, number: int) -> list[Port]:
        """Return what the running revisions have on a port."""
        return [revision.ports[number] for revision in self.running if number in revision.ports]

    def may_gain_clients(self, number: int) -> bool:
        """Return whether it is safe to let the clients that the spec admits reach a port.

        The spec must have the port, and every running revision with that port must protect it as the spec does.
        """
        wanted = self.wanted.ports.get(number)
        if wanted is None:
            return False
        if not self.is_complete and wanted.authentication != OPEN:
            return False  # A pod that the operator has not seen could serve the port without authentication.
        return all(port.satisfies(wanted) for port in self.running_ports(number))

    def is_listening(self, number: int) -> bool:
        """Return whether a running revision has a listener on a port, and no revision uses the port otherwise."""
        uses = {port.use for port in self.running_ports(number)}
        wanted = self.wanted.ports.get(number)
        return uses == {Use.LISTENER} and (wanted is None or wanted.use is Use.LISTENER)


def revisions_of(blueprint: Blueprint, observed: Mapping[Key, Object], pods: Collection[Object]) -> Revisions:
    """Return the revisions of a Cluster.

    `observed` has the Cluster's existing objects, of which the StatefulSet and the ConfigMaps are used.
    """
    stored = map(stored_settings, _config_maps(blueprint, observed).values())
    settings_by_checksum = {checksum(settings): settings for settings in stored}
    template = pod_template(blueprint) if blueprint.retained is None else blueprint.retained.template
    wanted_settings = broker_settings(blueprint)
    settings_by_checksum[config_checksum(template)] = wanted_settings

    def revision_of(pod: Object, name: str | None) -> Revision:
        return Revision(_ports(pod, settings_by_checksum.get(config_checksum(pod))), name)

    brokers = [pod for pod in pods if broker_id_of(pod) is not None]
    running = [revision_of(pod, pod["metadata"]["name"]) for pod in brokers]
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set is not None:
        running.append(revision_of(stateful_set["spec"]["template"], None))
    is_complete = stateful_set is None or _are_all_seen(stateful_set, brokers)
    return Revisions(Revision(_ports(template, wanted_settings)), tuple(running), is_complete)


def removal_of_config_maps(
    blueprint: Blueprint, wanted_name: str, observed: Mapping[Key, Object], pods: Collection[Object]
) -> list[Remove]:
    """Return the steps that delete the configuration ConfigMaps that are no longer needed.

    A ConfigMap is needed if it is `wanted_name`, or if a pod or the StatefulSet's template mounts it. Nothing is
    deleted while there may be an outdated pod that the operator has not seen.
    """
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set is None or not _are_all_seen(stateful_set, pods):
        return []
    needed = {wanted_name, mounted_config(stateful_set["spec"]["template"])}
    needed.update(mounted_config(pod) for pod in pods)
    removals = []
    for name, obj in _config_maps(blueprint, observed).items():
        if name in needed or obj["metadata"].get("deletionTimestamp"):
            continue
        if is_owned(obj, blueprint.cluster.uid) or is_restored(obj, blueprint.labels()):
            removals.append(Remove("ConfigMap", name, obj["metadata"]["uid"]))
    return removals


def mounted_secrets(pod: Object) -> set[str]:
    """Return the names of the Secrets that a pod or a pod template mounts."""
    volumes = (pod.get("spec") or {}).get("volumes") or ()
    return {volume["secret"]["secretName"] for volume in volumes if "secret" in volume}


def listener_ports(pod: Object) -> dict[str, int]:
    """Return the ports of a pod's listeners, by name."""
    return {port.listener: number for number, port in _ports(pod, None).items() if port.use is Use.LISTENER}


def _config_maps(blueprint: Blueprint, observed: Mapping[Key, Object]) -> dict[str, Object]:
    return {
        name: obj
        for (kind, name), obj in observed.items()
        if kind == "ConfigMap" and is_config_name(blueprint.config_map, name)
    }


def _are_all_seen(stateful_set: Object, pods: Collection[Object]) -> bool:
    """Return whether `pods` certainly includes every pod of an earlier template.

    The operator's watch can lag, so Kubernetes may have created a pod that is not in `pods` yet. The StatefulSet's
    status tells how many outdated pods exist, and that number is compared with the outdated ones in `pods`.
    """
    status = stateful_set.get("status") or {}
    generation = stateful_set["metadata"].get("generation", 1)
    # Until Kubernetes has observed the current generation, it may still create pods from the previous template. The
    # first generation has no previous template.
    if status and generation > 1 and status.get("observedGeneration", 0) < generation:
        return False
    outdated_seen = 0
    for pod in pods:
        revision = (pod["metadata"].get("labels") or {}).get(REVISION_LABEL)
        # `updatedReplicas` does not count terminating pods, so they count as outdated here too.
        if pod["metadata"].get("deletionTimestamp") or revision != status.get("updateRevision"):
            outdated_seen += 1
    not_updated: int = status.get("replicas", 0) - status.get("updatedReplicas", 0)
    return outdated_seen >= not_updated


def _ports(pod: Object, settings: Mapping[str, Any] | None) -> dict[int, Port]:
    """Return the TCP ports of a pod or a pod template. `settings` is its configuration, or None if that is unknown."""
    spec = pod.get("spec") or {}
    ports = {}
    for container in (*(spec.get("initContainers") or ()), *(spec.get("containers") or ())):
        for entry in container.get("ports") or ():
            if entry.get("protocol", "TCP") != "TCP":
                continue
            # Port names have a meaning only in the broker's container. A port of any other container is a sidecar's.
            name = entry.get("name", "") if container.get("name") == CONTAINER else ""
            if name.startswith(_LISTENER_PORT_PREFIX):
                index = name.removeprefix(_LISTENER_PORT_PREFIX)
                listener = _listener_names(container).get(index, "")
                authentication = _authentication(settings, listener, _client_ca_secret(spec, index))
                port = Port(Use.LISTENER, listener, authentication)
            else:
                port = Port(_USE_BY_PORT_NAME.get(name, Use.SIDECAR))
            ports[entry["containerPort"]] = port
    return ports


def _listener_names(container: Object) -> dict[str, str]:
    """Return the names of a broker's listeners, by their index in the `spec.listeners` from which its pod was built.

    The names are read from the advertised listeners, which have the form `NAME://host:port` and the same order.
    """
    for variable in container.get("env") or ():
        if variable["name"] == "STRANDLINE_ADVERTISED_LISTENERS":
            addresses = variable.get("value", "").split(",")
            return {str(index): address.partition(":")[0] for index, address in enumerate(addresses)}
    return {}


def _client_ca_secret(pod_spec: Object, index: str) -> str:
    for volume in pod_spec.get("volumes") or ():
        if volume.get("name") == f"client-ca-{index}":
            return str((volume.get("secret") or {}).get("secretName", ""))
    return ""


def _authentication(
    settings: Mapping[str, Any] | None, listener: str, client_ca_secret: str
) -> Authentication | None:
    """Return what a listener requires according to a broker's settings, or None if the settings do not tell."""
    if settings is None:
        return None
    protocol = value_for_listener(listener, settings.get("listener_security_protocol_map"), ":")
    if not protocol:
        return None
    mechanisms = value_for_listener(listener, settings.get("sasl_enabled_mechanisms"), "=")
    needs_certificate = value_for_listener(listener, settings.get("ssl_client_auth"), "=") == "required"
    if not (mechanisms or needs_certificate):
        return OPEN
    uses_tokens = "OAUTHBEARER" in mechanisms
    return Authentication(
        protocol,
        mechanisms,
        token_issuer=settings.get("sasl_oauthbearer_expected_issuer", "") if uses_tokens else "",
        token_audience=settings.get("sasl_oauthbearer_expected_audience", "") if uses_tokens else "",
        client_ca_secret=client_ca_secret if needs_certificate else "",
    )
