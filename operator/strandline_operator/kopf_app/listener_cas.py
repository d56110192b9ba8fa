"""Warns before the CA expires with which clients verify a listener.

Kafka clients read their CAs only at startup. For example, cert-manager renews a CA of 90 days after 60 days. The
listener's chain is then always valid, but a running client fails when its own copy of the old CA expires.

The brokers' own warning about certificates does not cover this. Its warning period shrinks with a certificate's validity,
and brokers cannot see a CA that is only in the Secret's `ca.crt`. The period here is fixed.
"""

from __future__ import annotations

import base64
from datetime import datetime, timedelta
from typing import Final

from strandline_cluster.kubernetes_api import ApiRejection, Denied
from strandline_cluster.reasons import Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.authority import trust_anchor
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient

_WARNING_PERIOD: Final = timedelta(days=90)


async def expiring_cas(client: KubernetesClient, blueprint: Blueprint, now: datetime) -> list[Problem]:
    """Return a problem for each listener Secret whose CA expires soon. Raises Unavailable."""
    problems = []
    secret_names = {listener.tls_secret for listener in blueprint.listeners if listener.tls_secret}
    for name in sorted(secret_names):
        try:
            secret = await client.get("Secret", blueprint.namespace, name)
        except (Denied, ApiRejection):
            continue  # An operator may run without the permission to read Secrets.
        data = (secret or {}).get("data") or {}
        ca = trust_anchor({key: base64.b64decode(text) for key, text in data.items()})
        if ca is None or ca.not_valid_after_utc - now > _WARNING_PERIOD:
            continue
        expiry = ca.not_valid_after_utc
        verb = "expires" if now < expiry else "expired"
        message = (
            f"the CA '{ca.subject.rfc4514_string()}' in Secret {name} {verb} at {expiry:%FT%TZ}, and a renewal does "
            "not reach running clients; give the CA a validity of several years (duration in cert-manager), and "
            "restart all clients with its new certificate"
        )
        problems.append(Problem(Reason.LISTENER_CA_EXPIRING, message))
    return problems
