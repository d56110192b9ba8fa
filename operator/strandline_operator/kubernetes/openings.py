"""Finds the ways in which a Cluster of 0.7.0 is open although its spec does not say so. Pure.

That version left a Cluster open unless its spec closed it, and later ones do the opposite (see `access`). Each such
difference is called an *opening*. Applying the spec of a Cluster with an opening would lock out its clients, so the
operator changes none of its objects and workers until the spec states every opening.

Nothing records that a Cluster has openings. They are read from the brokers' configuration and the NetworkPolicy, so a
Cluster that is restored from its manifest comes back closed.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.formats import FORMAT_11
from strandline_cluster.model import BrokerLease, Cluster, Object
from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.access import AUTHORIZER_SETTING
from strandline_operator.kubernetes.client_listeners import INTERNAL_LISTENER
from strandline_operator.kubernetes.config_maps import stored_settings, value_for_listener
from strandline_operator.kubernetes.observed import Observed
from strandline_operator.kubernetes.origin import current_origin, recorded_origin
from strandline_operator.kubernetes.settings import OperatorSettings

_GUIDE: Final = "docs/guides/upgrade.md#clusters-that-are-open"
_FORMER_DEFAULT_LISTENER: Final[dict[str, Any]] = {"name": "PLAIN", "port": 9092}


class _Opening(NamedTuple):
    finding: str
    remedy: str
    """The edit of the spec that states the opening."""


_DEFAULT_LISTENER: Final = _Opening(
    "port 9092 requires no credentials",
    "set spec.listeners to `[{name: PLAIN, port: 9092, authentication: {type: none}}]`",
)
_NO_ACLS: Final = _Opening(
    "ACLs are not enforced",
    "set spec.authorization to `{type: simple, allowEveryoneIfNoAclFound: true}`, with superUsers for the users that "
    "stored ACLs would lock out",
)
_HTTP_PORT: Final = _Opening(
    "every source reaches the HTTP port", "list the permitted sources in spec.networkPolicy.monitoring"
)


def opening_problem(
    cluster: Cluster, observed: Observed, leases: Iterable[BrokerLease], settings: OperatorSettings
) -> Problem | None:
    """Return the problem of a Cluster that has openings, or None."""
    openings = _find_openings(cluster, observed, leases, settings)
    if not openings:
        return None
    steps = ". ".join(f"Because {opening.finding}, {opening.remedy}" for opening in openings)
    message = (
        f"Cluster {cluster.name} is open in a way that its spec does not state, so the operator changes none of its "
        f"objects and workers. {steps}. See {_GUIDE}"
    )
    return Problem(Reason.ACCESS_NOT_STATED, message, Effect.NEEDS_ACTION)


def _find_openings(
    cluster: Cluster, observed: Observed, leases: Iterable[BrokerLease], settings: OperatorSettings
) -> list[_Opening]:
    """Return the openings, but only with evidence that 0.7.0 has set up the Cluster.

    The objects of any other Cluster are also more open than its spec just after a user has closed the spec.
    """
    if observed.config_map is None:
        return []  # Nothing shows that the brokers were open.
    has_old_broker = any(lease.format_version < FORMAT_11 for lease in leases)
    # Only the rules of 0.7.0 build an open template from this very spec. That evidence outlasts the Leases.
    current = current_origin(cluster, settings)
    recorded = recorded_origin(observed, cluster, current)
    is_template_from_spec = recorded is not None and recorded.same_cluster(current)
    if not (has_old_broker or is_template_from_spec):
        return []
    broker_settings = stored_settings(observed.config_map)
    openings = list(_client_openings(cluster, broker_settings))
    # The template does not depend on the NetworkPolicy, so only the Leases are evidence for this opening.
    would_restrict_http = has_old_broker and settings.network_policy and _has_default_monitoring(cluster)
    if would_restrict_http and _admits_every_source(observed.policy, broker_settings.get("http_port")):
        openings.append(_HTTP_PORT)
    return openings


def _client_openings(cluster: Cluster, settings: Mapping[str, Any]) -> Iterator[_Opening]:
    """Yield the openings of the listeners and of the ACLs. `settings` are those of the brokers."""
    ports = _listener_ports(settings)
    open_ports = {name: port for name, port in ports.items() if _is_open(name, settings)}
    would_authenticate = False
    for entry in cluster.spec.get("listeners") or (_FORMER_DEFAULT_LISTENER,):
        name, authentication = entry["name"], entry.get("authentication") or {}
        if authentication or open_ports.get(name) != entry["port"]:
            would_authenticate |= authentication.get("type") != NO_AUTHENTICATION
        elif entry is _FORMER_DEFAULT_LISTENER:
            yield _DEFAULT_LISTENER
        else:
            yield _Opening(
                f"listener {name} requires no credentials", "give it `authentication: {type: none}`"
            )
    authenticates_without_acls = open_ports != ports and AUTHORIZER_SETTING not in settings
    if authenticates_without_acls and would_authenticate and cluster.authorization is None:
        yield _NO_ACLS


def _has_default_monitoring(cluster: Cluster) -> bool:
    """Return whether the spec leaves open who may reach the HTTP port. Tenants have always closed that port."""
    monitoring = (cluster.spec.get("networkPolicy") or {}).get("monitoring")
    return monitoring is None and not cluster.spec.get("tenants")


def _listener_ports(settings: Mapping[str, Any]) -> dict[str, int]:
    """Return the client listeners' ports by name, from a setting such as `PLAIN://:9092,INTER-BROKER://:9091`."""
    addresses = (address.partition("://:") for address in settings.get("listeners", "").split(","))
    return {name: int(port) for name, _, port in addresses if port.isdigit() and name != INTERNAL_LISTENER}


def _is_open(listener: str, settings: Mapping[str, Any]) -> bool:
    requirements = (settings.get("sasl_enabled_mechanisms"), settings.get("ssl_client_auth"))
    return not any(value_for_listener(listener, setting, "=") for setting in requirements)


def _admits_every_source(policy: Object | None, port: object) -> bool:
    if policy is None:
        return False  # A new Cluster may lack its policy too, and may have the Leases of a deleted one.
    unrestricted = (rule for rule in policy["spec"].get("ingress") or () if not rule.get("from"))
    return any(entry.get("port") == port for rule in unrestricted for entry in rule.get("ports") or ())
