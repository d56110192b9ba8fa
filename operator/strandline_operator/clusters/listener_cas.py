"""Warns in a Cluster's status before the certificate authority (CA) of a TLS listener expires.

Kafka clients read the CAs that they trust only at startup, so renewing a CA does not help a client that is already
running. For example, cert-manager renews a CA that is valid for 90 days after 60 days. The listener always presents a
valid chain, but on day 90 a long-running client fails, because its own copy of the old CA has expired.

The brokers warn about expiring certificates too, but miss this case for two reasons. They warn later for a certificate
with a short validity, so a punctual renewal never triggers the warning. They also cannot see a CA that is only in the
Secret's `ca.crt`. The operator therefore reads the Secrets itself, and uses a fixed warning period.
"""

import base64
from datetime import datetime, timedelta
from typing import Final

from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.authority import trust_anchor
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient

# The warning begins this long before the expiry. A CA that is valid for only 90 days is thus reported from its first
# day.
_WARNING_PERIOD: Final = timedelta(days=90)


async def expiring_cas(client: KubernetesClient, blueprint: Blueprint, now: datetime) -> list[Problem]:
    """Return a problem for each listener Secret whose CA expires soon. Raises Unavailable."""
    problems = []
    secret_names = {listener.tls_secret for listener in blueprint.listeners if listener.tls_secret}
    for name in sorted(secret_names):
        try:
            secret = await client.get("Secret", blueprint.namespace, name)
        except Denied, ApiRejection:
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
