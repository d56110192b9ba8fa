"""Finds the safeguards that a Cluster has given up in how its brokers run on Kubernetes, for `status.risks`. Pure."""

from collections.abc import Iterator

from strandline_cluster.model.cluster import NO_AUTHENTICATION
from strandline_cluster.reports.risks import Risk, RiskReason
from strandline_operator.kubernetes.access import open_listener_names
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.chosen_settings import TAIL_INTERVAL
from strandline_operator.kubernetes.names import HOST_KEY


def platform_risks(blueprint: Blueprint) -> Iterator[Risk]:
    """Yield the risks that `controller.status.risks` cannot find."""
    open_names = open_listener_names(blueprint.cluster)
    if open_names:
        yield Risk(RiskReason.OPEN_LISTENER, f"listener {', '.join(open_names)} requires no credentials")
    rack = blueprint.cluster.spec.get("rack")
    if blueprint.cluster.replicas > 1 and (not rack or rack.get("topologyKey") == HOST_KEY):
        yield Risk(
            RiskReason.NO_ZONES, "spec.rack names no zones, so one zone can have all replicas of a partition"
        )
    for message in _weaker_settings(blueprint):
        yield Risk(RiskReason.WEAKER_SETTING, message)


def _weaker_settings(blueprint: Blueprint) -> Iterator[str]:
    spec = blueprint.cluster.spec
    unencrypted_names = [
        listener.name
        for listener in blueprint.listeners
        if listener.authentication != NO_AUTHENTICATION and not listener.tls_secret
    ]
    if unencrypted_names:
        yield f"listener {', '.join(unencrypted_names)} has no TLS, so the network can read its records"
    if spec.get("interBrokerEncryption") == "None":
        yield "interBrokerEncryption is None, so the network can read replicated records"
    if not blueprint.settings.network_policy:
        yield "no NetworkPolicy restricts the HTTP port, which shows the names of topics and groups"
    chosen = blueprint.chosen_settings.settings
    if spec.get("tiering") and 0 in (
        chosen.get(TAIL_INTERVAL),
        chosen.get("tiering_restore_point_interval_ms"),
    ):
        yield "spec.brokerConfig turns tails off, so a restore loses minutes of records instead of seconds"
