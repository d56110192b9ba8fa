"""Reads and writes the Secrets of the certificates that the operator issues. `kubernetes.certificates` decides.

Every write of a Secret is conditional, so two operators that run at once agree on one CA.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Final

from strandline_cluster.kubernetes_api import ApiRejection, Denied
from strandline_cluster.model import CLUSTER, Object
from strandline_cluster.reasons import Effect, Reason
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.certificates import expiry_of, plan_certificates
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.plan import Key, key_of

logger = logging.getLogger(__name__)

_RETRY: Final = timedelta(seconds=5)
_DENIED: Final = Problem(
    Reason.CERTIFICATE_NOT_ISSUED,
    "the operator may not read Secrets; set the chart value brokers.passwords to true, or remove tls.issuer",
)


@dataclass(frozen=True, slots=True)
class Issuance:
    """The result of a pass."""

    problems: Sequence[Problem] = ()
    expiries: Mapping[str, datetime] = field(default_factory=dict)
    """When each certificate expires, by the name of its Secret."""
    due: datetime | None = None
    """When the next pass is needed, for a renewal or a retry."""


async def issue_certificates(
    client: KubernetesClient,
    blueprint: Blueprint,
    hosts: Mapping[str, Sequence[str]],
    notify: Callable[[Notice], None],
    now: datetime,
) -> Issuance:
    """Give each Secret in `hosts` a current certificate for its names. Raises the client's errors."""
    if not hosts:
        return Issuance()
    try:
        stored = await _read(client, blueprint, hosts)
    except Denied:
        return Issuance([_DENIED])
    plan = plan_certificates(blueprint, hosts, stored, now)
    due = min(plan.renewals, default=None)
    are_all_written = True
    for secret in plan.secrets:
        is_written = await _write(client, secret)
        if not is_written:
            # Another writer came first, so the rest of the plan is outdated.
            are_all_written = False
            due = now + _RETRY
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


async def _read(client: KubernetesClient, blueprint: Blueprint, secrets: Iterable[str]) -> dict[Key, Object]:
    # The CA is written first and read last. Otherwise another operator's new certificate could seem to have lost its CA.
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


async def _write(client: KubernetesClient, secret: Object) -> bool:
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
