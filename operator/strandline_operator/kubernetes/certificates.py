"""Plans the writes that issue and renew the certificates of listeners with `tls.issuer: Operator`. No I/O.

The CA is in the Secret `<cluster>-ca`, unless the spec supplies another. The ConfigMap `<cluster>-ca` publishes its
certificate. The Secrets have no owner, because clients still trust the CA when a deleted Cluster is applied again.

The operator never replaces a CA, because it cannot know when clients trust the new one. If it finds another CA
whose `ca.crt` lacks the root that a listener uses, it publishes both roots and keeps that listener's certificate.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509

from strandline_cluster.model import LABEL_CLUSTER, Object
from strandline_cluster.reasons import Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes.authority import (
    ROOTS_FILE,
    Authority,
    Files,
    UnusableCertificateError,
    alternative_name,
    alternative_names,
    create_authority,
    load_key_pair,
)
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.plan import Apply, Blocked, Key, is_owned, is_restored, plan

ANNOTATION_ISSUED: Final = "strandline.io/issued-as"
"""Marks the Secrets that the operator created, with one of the two roles below."""
_AUTHORITY: Final = "authority"
_LISTENER: Final = "listener"
# Limits the names that a certificate keeps although no listener needs them. Java rejects a chain above 32 KiB.
_MAX_FORMER_NAMES: Final = 100


@dataclass(slots=True)
class CertificatePlan:
    """The writes that are needed now, and the state after them."""

    secrets: list[Object] = field(default_factory=list)
    """Write these in order, and stop at a failure. A Secret with a resourceVersion is an update of that version."""
    config_map: Object | None = None
    """Apply this after the Secrets."""
    problems: list[Problem] = field(default_factory=list)
    renewals: list[datetime] = field(default_factory=list)
    """When certificates are due for renewal."""


def plan_certificates(
    blueprint: Blueprint, hosts: Mapping[str, Sequence[str]], stored: Mapping[Key, Object], now: datetime
) -> CertificatePlan:
    """Return the plan. `hosts` has the names that each listener Secret needs, and `stored` the existing objects."""
    result = CertificatePlan()
    try:
        authority = _load_authority(blueprint, stored, now)
    except UnusableCertificateError as error:
        result.problems.append(Problem(Reason.CERTIFICATE_NOT_ISSUED, str(error)))
        return result
    if authority is None:
        files = create_authority(now)
        result.secrets.append(_secret(blueprint, blueprint.ca_secret, _AUTHORITY, files, None))
        authority = Authority.load(files, now)
    former_roots = _former_roots(blueprint, authority, stored, now)
    authority = replace(authority, trusted=[*authority.trusted, *dict.fromkeys(former_roots.values())])
    for name, needed in hosts.items():
        secret = stored.get(("Secret", name))
        if secret is not None and not _has_role(blueprint, secret, _LISTENER):
            message = (
                f"Secret {name} was not created by the operator, so its certificate is not renewed; choose "
                "another tls.secretName, delete the Secret, or remove tls.issuer"
            )
            result.problems.append(Problem(Reason.CERTIFICATE_NOT_ISSUED, message))
            continue
        if name in former_roots:
            files = {**_files_of(secret), ROOTS_FILE: authority.trusted_pem}
            result.problems.append(_unplanned_ca_problem(blueprint, name))
        else:
            files = _listener_files(blueprint, authority, _files_of(secret), needed, now)
            result.renewals.append(_renewal_time(_chain_of(files)[0], authority))
        if files != _files_of(secret):
            result.secrets.append(_secret(blueprint, name, _LISTENER, files, secret))
    roots = {ROOTS_FILE: authority.trusted_pem.decode()}
    config_map = blueprint.object("v1", "ConfigMap", blueprint.ca_config_map, data=roots)
    for step in plan([config_map], stored, blueprint.cluster.uid):
        if isinstance(step, Apply):
            result.config_map = step.object
        elif isinstance(step, Blocked) and not step.leaving:
            message = f"ConfigMap {step.name} belongs to another owner, so the CA is not published; rename it"
            result.problems.append(Problem(Reason.RESOURCE_CONFLICT, message))
    return result


def expiry_of(secret: Object | None) -> datetime | None:
    """Return when the certificate in a Secret expires, or None if there is no usable one."""
    chain = _chain_of(_files_of(secret))
    return chain[0].not_valid_after_utc if chain else None


def _load_authority(blueprint: Blueprint, stored: Mapping[Key, Object], now: datetime) -> Authority | None:
    """Return the CA, or None if the first one must be created. Raises UnusableCertificateError with the remedy."""
    name, is_supplied = blueprint.ca_secret, "certificateAuthority" in blueprint.cluster.spec
    secret = stored.get(("Secret", name))
    if secret is None and is_supplied:
        raise UnusableCertificateError(
            f"there is no Secret {name} (spec.certificateAuthority); create it with the CA's tls.crt and tls.key"
        )
    if secret is None:
        dependents = [
            "/".join(key).lower()
            for key, obj in stored.items()
            if _has_role(blueprint, obj, _LISTENER)
            or (key[0] == "ConfigMap" and is_owned(obj, blueprint.cluster.uid))
            or (key[0] == "ConfigMap" and is_restored(obj, blueprint.labels()))
        ]
        if not dependents:
            return None
        raise UnusableCertificateError(
            f"Secret {name} with the CA is missing, so no certificate is renewed; restore it. For a new CA, which "
            f"no client trusts yet, run: kubectl delete --namespace {blueprint.namespace} {' '.join(dependents)}"
        )
    if not is_supplied and not _has_role(blueprint, secret, _AUTHORITY):
        raise UnusableCertificateError(
            f"Secret {name} was not created by the operator; rename it, or name a CA in "
            "spec.certificateAuthority.secretName"
        )
    try:
        return Authority.load(_files_of(secret), now)
    except UnusableCertificateError as error:
        raise UnusableCertificateError(
            f"the CA in Secret {name} cannot sign: {error}; correct the Secret, or name another CA in "
            "spec.certificateAuthority.secretName"
        ) from None


def _former_roots(
    blueprint: Blueprint, authority: Authority, stored: Mapping[Key, Object], now: datetime
) -> dict[str, x509.Certificate]:
    """Return, by listener Secret, the root of each unexpired certificate that the CA's `ca.crt` does not cover."""
    roots = {}
    for (_, name), obj in stored.items():
        chain = _chain_of(_files_of(obj)) if _has_role(blueprint, obj, _LISTENER) else []
        if chain and now < chain[0].not_valid_after_utc and not authority.trusts(chain[-1]):
            roots[name] = chain[-1]
    return roots


def _unplanned_ca_problem(blueprint: Blueprint, listener_secret: str) -> Problem:
    return Problem(
        Reason.CERTIFICATE_NOT_ISSUED,
        f"Secret {blueprint.ca_secret} has a new CA that clients may not trust, so Secret {listener_secret} keeps its "
        f"certificate; restart all clients with both CAs from ConfigMap {blueprint.ca_config_map} or their User's "
        f"Secret, and then run: kubectl delete --namespace {blueprint.namespace} secret/{listener_secret}",
    )


def _listener_files(
    blueprint: Blueprint, authority: Authority, files: Files, hosts: Sequence[str], now: datetime
) -> Files:
    """Return what a listener's Secret should contain, given its current `files`."""
    names = list(dict.fromkeys(map(alternative_name, hosts)))
    if chain := _chain_of(files):
        covered = alternative_names(chain[0])
        is_due = not chain[0].not_valid_before_utc <= now < _renewal_time(chain[0], authority)
        if not is_due and chain[1:] == authority.chain and set(names) <= set(covered):
            return {**files, ROOTS_FILE: authority.trusted_pem}
        # Brokers advertise their former names until they get the new spec, so only a regular renewal drops names.
        if not is_due or is_paused(blueprint.cluster.meta):
            names += [name for name in covered if name not in names][:_MAX_FORMER_NAMES]
    return authority.issue(names, now, timedelta(seconds=blueprint.settings.certificate_lifetime_s))


def _renewal_time(certificate: x509.Certificate, authority: Authority) -> datetime:
    """Return when a third of the validity is left. A certificate that ends with its CA cannot be extended."""
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return end if end >= authority.expiry else end - (end - start) / 3


def _chain_of(files: Files) -> list[x509.Certificate]:
    try:
        return load_key_pair(files)[1]
    except UnusableCertificateError:
        return []


def _files_of(secret: Object | None) -> Files:
    return {name: base64.b64decode(text) for name, text in ((secret or {}).get("data") or {}).items()}


def _has_role(blueprint: Blueprint, obj: Object, role: str) -> bool:
    labels, annotations = (obj["metadata"].get(part) or {} for part in ("labels", "annotations"))
    return (labels.get(LABEL_CLUSTER), annotations.get(ANNOTATION_ISSUED)) == (blueprint.name, role)


def _secret(blueprint: Blueprint, name: str, role: str, files: Files, stored: Object | None) -> Object:
    data = {file: base64.b64encode(content).decode() for file, content in files.items()}
    secret = blueprint.object("v1", "Secret", name, type="kubernetes.io/tls", data=data)
    metadata = secret["metadata"]
    del metadata["ownerReferences"]
    metadata["annotations"][ANNOTATION_ISSUED] = role
    if stored is not None:
        metadata["resourceVersion"] = stored["metadata"]["resourceVersion"]
    return secret
