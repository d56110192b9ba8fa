"""Decides who may use a Cluster whose spec does not say: it is closed unless its spec opens it. Pure.

    the spec has                                       the brokers get
    no `listeners`                                     one listener with TLS and passwords (`client_listeners`)
    a listener without `authentication`                no change, until the spec states it
    no `authorization`, and no open listener           ACLs, with the generated administrator as the only super user
    no `authorization`, and only open listeners        no ACLs
    no `authorization`, and both kinds of listener     no change, until the spec states it

A listener is *open* if its authentication has the type `none`. The defaults are never written to the stored spec.
Brokers read `spec.authorization` themselves, and use their own settings if it is unset. The operator therefore enables
ACLs in those settings (`authorizer_settings`).

`status.defaultAuthorization` tells the controllers of tenants and Users that these settings apply. The settings are there
even while the spec has the field, because brokers notice its removal before they restart.
"""

from dataclasses import replace
from typing import Final

from strandline_cluster.model import Cluster
from strandline_cluster.model.cluster import (
    ADMIN_PRINCIPAL,
    ADMIN_USERNAME,
    NO_AUTHENTICATION,
    STANDARD_AUTHORIZER,
)
from strandline_operator.kubernetes.client_listeners import (
    SCRAM,
    client_listeners,
    listener_entries,
)

AUTHORIZER_SETTING: Final = "authorizer_class_name"


def open_listener_names(cluster: Cluster) -> list[str]:
    """Return the names of the listeners that require no credentials."""
    listeners = client_listeners(cluster)
    return [listener.name for listener in listeners if listener.authentication == NO_AUTHENTICATION]


def has_authenticating_listener(cluster: Cluster) -> bool:
    """Return whether any listener requires credentials."""
    return any(listener.authentication != NO_AUTHENTICATION for listener in client_listeners(cluster))


def unstated_listener_names(cluster: Cluster) -> list[str]:
    """Return the names of the written listeners that lack `authentication`."""
    return [entry["name"] for entry in listener_entries(cluster) if not entry.get("authentication")]


def must_state_authorization(cluster: Cluster) -> bool:
    """Return whether `authorization` is unset although neither default fits all listeners.

    ACLs would lock out the clients of the open listeners, and without ACLs those clients could do everything.
    """
    is_mixed = bool(open_listener_names(cluster)) and has_authenticating_listener(cluster)
    return is_mixed and cluster.authorization is None


def authorizer_settings(cluster: Cluster) -> dict[str, str]:
    """Return the broker settings that apply while `spec.authorization` is unset.

    A Cluster that has the field gets them too. Brokers notice its removal at once, and would otherwise allow everything
    until they have restarted.
    """
    if not has_authenticating_listener(cluster):
        return {}
    settings = {AUTHORIZER_SETTING: STANDARD_AUTHORIZER}
    if any(listener.authentication == SCRAM for listener in client_listeners(cluster)):
        settings["super_users"] = ADMIN_PRINCIPAL
    return settings


def with_access_defaults(cluster: Cluster) -> Cluster:
    """Return a new Cluster as its brokers will run it, with the default listener and authorization in its spec."""
    spec = {**cluster.spec, "listeners": listener_entries(cluster)}
    if cluster.authorization is None and has_authenticating_listener(cluster):
        spec["authorization"] = {"type": "simple", "superUsers": [ADMIN_USERNAME]}
    return replace(cluster, spec=spec)
