"""Stores the TLS certificates that the operator issues for a Cluster's listeners.

A listener can ask the operator for its certificate. The operator then keeps a certificate authority (CA) for the Cluster
in one Secret, the listener's certificate in another, and the CA's public certificate in a ConfigMap.
`kubernetes.certificates` decides which of them must be created or renewed. This module makes the requests, and
`ResourceLoop` calls it in every reconciliation.

Two operator processes may run at once, and each could generate a CA. A Secret is therefore written only if it has not
changed since it was read. The process that loses abandons its plan, and uses the winner's CA in its next attempt.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Final

from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.certificates import expiry_of, plan_certificates
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.plan import Key, key_of

logger = logging.getLogger(__name__)

# The delay before the next attempt after another writer has changed a Secret.
_CONFLICT_RETRY_DELAY: Final = timedelta(seconds=5)
_DENIED: Final = Problem(
    Reason.CERTIFICATE_NOT_ISSUED,
    "the operator may not read Secrets; set the chart value brokers.passwords to true, or remove tls.issuer",
)
_DENIED_FOR_DEFAULT_LISTENER: Final = Problem(
    Reason.CERTIFICATE_NOT_ISSUED,
    "the default listener needs a certificate and passwords, but the operator may not read Secrets; set the chart "
    "value brokers.passwords to true, or write spec.listeners with the authentication tls, oauth or none",
)


@dataclass(frozen=True, slots=True)
class Issuance:
    """The result of `issue_certificates`, for the Cluster's status and for scheduling the next call."""

    problems: Sequence[Problem] = ()
    expiries: Mapping[str, datetime] = field(default_factory=dict)
    """When each certificate expires, by the name of its Secret."""
    due: datetime | None = None
    """When the next call is needed, for a renewal or a retry. None if nothing is scheduled."""


async def issue_certificates(
    client: KubernetesClient,
    blueprint: Blueprint,
    hosts: Mapping[str, Sequence[str]],
    notify: Callable[[Notice], None],
    now: datetime,
) -> Issuance:
    """Create or renew the certificates that need it, and post an Event for each written Secret.

    `hosts` maps the name of each Secret to the host names that its certificate must cover. A missing permission to read
    Secrets is returned as a problem. The client's other errors are raised.
    """
    if not hosts:
        return Issuance()
    try:
        stored = await _read_certificate_objects(client, blueprint, hosts)
    except Denied:
        return Issuance(
            [_DENIED if blueprint.cluster.spec.get("listeners") else _DENIED_FOR_DEFAULT_LISTENER]
        )
    plan = plan_certificates(blueprint, hosts, stored, now)
    due = min(plan.renewals, default=None)
    are_all_written = True
    for secret in plan.secrets:
        is_written = await _write_if_unchanged(client, secret)
        if not is_written:
            # Another writer came first, so the rest of the plan is outdated.
            are_all_written = False
            due = now + _CONFLICT_RETRY_DELAY
            break
        stored[key_of(secret)] = secret
        notify(_issued_notice(blueprint, secret))
    if are_all_written and plan.config_map is not None:
        await client.apply(plan.config_map)

    expiries = {}
    for name in hosts:
        expiry = expiry_of(stored.get(("Secret", name)))
        if expiry is not None:
            expiries[name] = expiry
    # None of these problems stops a running broker.
    problems = [Problem(problem.reason, problem.message, Effect.NEEDS_ACTION) for problem in plan.problems]
    return Issuance(problems, expiries, due)


def _issued_notice(blueprint: Blueprint, secret: Object) -> Notice:
    name = secret["metadata"]["name"]
    content = "a new CA" if name == blueprint.ca_secret else "a certificate"
    message = f"wrote Secret {name} with {content} that is valid until {expiry_of(secret):%FT%TZ}"
    return Notice(CLUSTER, blueprint.name, "CertificateIssued", message)


async def _read_certificate_objects(
    client: KubernetesClient, blueprint: Blueprint, secrets: Iterable[str]
) -> dict[Key, Object]:
    """Return the CA's ConfigMap, the named Secrets and the CA's Secret, as far as they exist."""
    # An operator writes a new CA before the certificates that it signs, so the CA is read last. In the other order, this
    # process could see another operator's new certificate without its CA, and conclude that the CA was lost.
    keys = [
        ("ConfigMap", blueprint.ca_config_map),
        *(("Secret", name) for name in secrets),
        ("Secret", blueprint.ca_secret),
    ]
    stored = {}
    for kind, name in keys:
        obj = await client.get(kind, blueprint.namespace, name)
        if obj is not None:
            stored[kind, name] = {**obj, "kind": kind}
    return stored


async def _write_if_unchanged(client: KubernetesClient, secret: Object) -> bool:
    """Create or update a Secret. Return False if it has changed since it was read."""
    metadata = secret["metadata"]
    if "resourceVersion" not in metadata:
        return await client.create(secret) is not None
    patch = {"metadata": {"resourceVersion": metadata["resourceVersion"]}, "data": secret["data"]}
    try:
        await client.merge("Secret", metadata["namespace"], metadata["name"], patch)
    except ApiRejection as rejection:
        if rejection.code not in (404, 409):
            raise
        logger.info("Secret %s/%s changed concurrently; retrying", metadata["namespace"], metadata["name"])
        return False
    return True
