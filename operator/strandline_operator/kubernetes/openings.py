"""Finds the ways in which a Cluster of 0.7.0 is open although its spec does not say so. Pure.

That version left a Cluster open unless its spec closed it, and this one does the opposite (see `access`). Applying the
new defaults to a running Cluster would lock out its clients. Each such difference is called an *opening*. A Cluster with
an opening keeps its image and stays open in that way, until its spec states the opening or closes it.

Nothing records that a Cluster has openings. They are read from the brokers' configuration and the NetworkPolicy, so a
Cluster that is restored from its manifest comes back closed. This module goes with the support for 0.7.0.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_cluster.model import Cluster, Object
from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_operator.kubernetes.access import AUTHORIZER_SETTING, has_authenticating_listener
from strandline_operator.kubernetes.client_listeners import (
    INTERNAL_LISTENER,
)
from strandline_operator.kubernetes.config_maps import stored_settings, value_for_listener
from strandline_operator.kubernetes.observed import Observed

_FORMER_DEFAULT_LISTENER: Final[dict[str, Any]] = {"name": "PLAIN", "port": 9092}


@dataclass(frozen=True, slots=True)
class Openings:
    """The openings of one Cluster. The value is false if there are none."""

    listeners: frozenset[str] = frozenset()
    """The listeners that require no credentials, and that the spec lacks or lists without `authentication`."""
    authorization: bool = False
    """Whether brokers authenticate clients but enforce no ACLs, and the spec has no `authorization`."""
    http_port: bool = False
    """Whether every source reaches the HTTP port, and the spec has no `networkPolicy.monitoring`."""

    def __bool__(self) -> bool:
        return bool(self.listeners) or self.authorization or self.http_port


def openings_of(cluster: Cluster, observed: Observed, *, has_policies: bool) -> Openings:
    """Return the openings of a Cluster that 0.7.0 has set up. `has_policies` is whether the operator creates policies.

    If the brokers' ConfigMap is gone, nothing shows that they were open, so they count as closed.
    """
    if observed.config_map is None:
        return Openings()
    settings = stored_settings(observed.config_map)
    running_ports = _listener_ports(settings)
    open_ports = {name: port for name, port in running_ports.items() if _is_open(name, settings)}
    listeners = frozenset(
        entry["name"]
        for entry in cluster.spec.get("listeners") or (_FORMER_DEFAULT_LISTENER,)
        if not entry.get("authentication") and open_ports.get(entry["name"]) == entry["port"]
    )
    authenticates_without_acls = open_ports != running_ports and AUTHORIZER_SETTING not in settings
    would_get_acls = cluster.authorization is None and has_authenticating_listener(
        with_open_listeners(cluster, listeners)
    )
    monitoring = (cluster.spec.get("networkPolicy") or {}).get("monitoring")
    would_restrict_http = has_policies and monitoring is None and not cluster.spec.get("tenants")
    return Openings(
        listeners,
        authorization=authenticates_without_acls and would_get_acls,
        http_port=would_restrict_http and _admits_every_source(observed.policy, settings.get("http_port")),
    )


def with_open_listeners(cluster: Cluster, names: frozenset[str]) -> Cluster:
    """Return the Cluster with a spec that states these listeners, from `Openings.listeners`, as open."""
    if not names:
        return cluster
    entries = [
        {**entry, "authentication": {"type": NO_AUTHENTICATION}} if entry["name"] in names else entry
        for entry in cluster.spec.get("listeners") or (_FORMER_DEFAULT_LISTENER,)
    ]
    return replace(cluster, spec={**cluster.spec, "listeners": entries})


def as_reported(cluster: Cluster) -> Cluster:
    """Return the Cluster with the default listener of 0.7.0 if its status shows that it still has that listener.

    This serves the callers that do not read the brokers' objects, and so cannot call `openings_of`.
    """
    if cluster.spec.get("listeners"):
        return cluster
    reported_names = frozenset(listener["name"] for listener in cluster.status.get("listeners") or ())
    return with_open_listeners(cluster, reported_names & {_FORMER_DEFAULT_LISTENER["name"]})


def _listener_ports(settings: Mapping[str, Any]) -> dict[str, int]:
    """Return the client listeners' ports by name, from a setting such as `PLAIN://:9092,INTER-BROKER://:9091`."""
    addresses = (address.partition("://:") for address in settings.get("listeners", "").split(","))
    return {name: int(port) for name, _, port in addresses if port.isdigit() and name != INTERNAL_LISTENER}


def _is_open(listener: str, settings: Mapping[str, Any]) -> bool:
    requirements = (settings.get("sasl_enabled_mechanisms"), settings.get("ssl_client_auth"))
    return not any(value_for_listener(listener, setting, "=") for setting in requirements)


def _admits_every_source(policy: Object | None, port: object) -> bool:
    if policy is None:
        return True
    unrestricted = (rule for rule in policy["spec"].get("ingress") or () if not rule.get("from"))
    return any(entry.get("port") == port for rule in unrestricted for entry in rule.get("ports") or ())
