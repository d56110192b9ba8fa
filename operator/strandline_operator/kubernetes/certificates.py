"""Plans the writes that issue and renew the certificates of listeners with `tls.issuer: Operator`.

`plan_certificates` does no I/O. `clusters.issuer` reads the existing objects for it, and carries out the plan. Three
kinds of object are involved:

- The Secret `<cluster>-ca` has the certificate authority (CA). The operator creates it, unless the spec names another.
- A *listener Secret* has the key and the certificate that brokers present on a listener.
- The ConfigMap `<cluster>-ca` publishes the CA's root certificate, so that clients can verify the brokers.

A listener gets a new certificate when a third of the validity is left, when it needs another host name, or when the
CA's chain has changed. The Secrets have no owner, so they outlive the Cluster. If the Cluster is applied again, it has
the CA that its clients already trust.

The operator never replaces a CA, because it cannot know when all clients trust the new one. An administrator may
replace it, though. If the new CA's `ca.crt` lacks the root of a listener's certificate, that root is a *former root*.
The operator then publishes both roots, and leaves the certificate as it is until it expires or its Secret is deleted.
"""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509

from strandline_cluster.model import LABEL_CLUSTER, Object
from strandline_cluster.reports.reasons import Reason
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
# A new certificate may keep host names that its listener no longer needs (see `_listener_files`). Their number is
# limited, because Java clients reject a chain that is larger than 32 KiB.
_MAX_FORMER_NAMES: Final = 100


@dataclass(slots=True)
class CertificatePlan:
    """The writes that are needed now, and the state after them."""

    secrets: list[Object] = field(default_factory=list)
    """Write these in order, and stop at a failure. A Secret with a resourceVersion is an update of that version."""
    config_map: Object | None = None
    """Apply this after the Secrets."""
    problems: list[Problem] = field(default_factory=list)
    """The reasons why something could not be issued or published, for the Cluster's conditions."""
    renewals: list[datetime] = field(default_factory=list)
    """When certificates are due for renewal."""


def plan_certificates(
    blueprint: Blueprint, hosts: Mapping[str, Sequence[str]], stored: Mapping[Key, Object], now: datetime
) -> CertificatePlan:
    """Return the writes that give each listener a valid certificate and that publish the CA.

    `hosts` maps the name of each listener Secret to the host names that its certificate must cover. `stored` has the
    existing Secrets and the ConfigMap, by kind and name. If the CA is unusable, the plan has only that problem.
    """
    result = CertificatePlan()
    try:
        authority = _load_authority(blueprint, stored, now)
    except UnusableCertificateError as error:
        result.problems.append(Problem(Reason.CERTIFICATE_NOT_ISSUED, str(error)))
        return result
    if authority is None:
        files = create_authority(now)
        result.secrets.append(_secret(blueprint, blueprint.ca_secret, _AUTHORITY, files, stored=None))
        authority = Authority.load(files, now)
    # Clients must be able to verify the certificates that a previous CA has signed, so its root is published too.
    former_roots = _former_roots(blueprint, authority, stored, now)
    distinct_roots = dict.fromkeys(former_roots.values())
    authority = replace(authority, trusted=[*authority.trusted, *distinct_roots])
    for name, needed_hosts in hosts.items():
        secret = stored.get(("Secret", name))
        if secret is not None and not _has_role(blueprint, secret, _LISTENER):
            message = (
                f"Secret {name} was not created by the operator, so its certificate is not renewed; choose "
                "another tls.secretName, delete the Secret, or remove tls.issuer"
            )
            result.problems.append(Problem(Reason.CERTIFICATE_NOT_ISSUED, message))
            continue
        current_files = _files_of(secret)
        if name in former_roots:
            # Clients may not trust the new CA yet, so the listener keeps its certificate.
            files = {**current_files, ROOTS_FILE: authority.trusted_pem}
            result.problems.append(_unplanned_ca_problem(blueprint, name))
        else:
            files = _listener_files(blueprint, authority, current_files, needed_hosts, now)
            result.renewals.append(_renewal_time(_chain_of(files)[0], authority))
        if files != current_files:
            result.secrets.append(_secret(blueprint, name, _LISTENER, files, secret))
    _plan_config_map(result, blueprint, authority, stored)
    return result


def _plan_config_map(
    result: CertificatePlan, blueprint: Blueprint, authority: Authority, stored: Mapping[Key, Object]
) -> None:
    """Add the ConfigMap that publishes the CA to `result`, unless it is up to date or has another owner."""
    roots = {ROOTS_FILE: authority.trusted_pem.decode()}
    config_map = blueprint.object("v1", "ConfigMap", blueprint.ca_config_map, data=roots)
    for step in plan([config_map], stored, blueprint.cluster.uid):
        if isinstance(step, Apply):
            result.config_map = step.object
        elif isinstance(step, Blocked) and not step.leaving:
            message = f"ConfigMap {step.name} belongs to another owner, so the CA is not published; rename it"
            result.problems.append(Problem(Reason.RESOURCE_CONFLICT, message))


def expiry_of(secret: Object | None) -> datetime | None:
    """Return when the certificate in a Secret expires, or None if there is no usable one."""
    chain = _chain_of(_files_of(secret))
    return chain[0].not_valid_after_utc if chain else None


def _load_authority(blueprint: Blueprint, stored: Mapping[Key, Object], now: datetime) -> Authority | None:
    """Return the Cluster's CA, or None if the Cluster has never had one and the caller should create it.

    Raises UnusableCertificateError with a message that tells the administrator what to do. A missing Secret is such an
    error if other objects show that a CA has existed, because clients would not trust a newly created one.
    """
    name = blueprint.ca_secret
    is_supplied = "certificateAuthority" in blueprint.cluster.spec
    secret = stored.get(("Secret", name))
    if secret is None and is_supplied:
        raise UnusableCertificateError(
            f"there is no Secret {name} (spec.certificateAuthority); create it with the CA's tls.crt and tls.key"
        )
    if secret is None:
        dependents = _dependents_of_ca(blueprint, stored)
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


def _dependents_of_ca(blueprint: Blueprint, stored: Mapping[Key, Object]) -> list[str]:
    """Return the objects that show that a CA has existed, as `kind/name` for kubectl."""
    dependents = []
    for (kind, name), obj in stored.items():
        publishes_ca = kind == "ConfigMap" and (
            is_owned(obj, blueprint.cluster.uid) or is_restored(obj, blueprint.labels())
        )
        if publishes_ca or _has_role(blueprint, obj, _LISTENER):
            dependents.append(f"{kind}/{name}".lower())
    return dependents


def _former_roots(
    blueprint: Blueprint, authority: Authority, stored: Mapping[Key, Object], now: datetime
) -> dict[str, x509.Certificate]:
    """Return the former root of each listener Secret that has one, by the Secret's name.

    An expired certificate is left out. Clients reject it anyway, so replacing it cannot break a connection.
    """
    roots = {}
    for (_, name), obj in stored.items():
        if not _has_role(blueprint, obj, _LISTENER):
            continue
        chain = _chain_of(_files_of(obj))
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
    """Return the files that a listener's Secret should have. `files` are its current ones, or empty if it is missing.

    The current certificate is kept if it is not due for renewal, was signed by `authority`, and covers all `hosts`.
    Only `ca.crt` is updated then. Otherwise the result has a new key and a new certificate.
    """
    names = list(dict.fromkeys(map(alternative_name, hosts)))
    chain = _chain_of(files)
    if chain:
        certificate, issuers = chain[0], chain[1:]
        covered = alternative_names(certificate)
        is_due = now < certificate.not_valid_before_utc or now >= _renewal_time(certificate, authority)
        can_keep = not is_due and issuers == authority.chain and set(names) <= set(covered)
        if can_keep:
            return {**files, ROOTS_FILE: authority.trusted_pem}
        # After a host name has changed in the spec, brokers advertise the former name until they get the new spec. The
        # new certificate must cover that name too, so names are dropped only at a regular renewal. Even then a paused
        # Cluster keeps them, because its spec is not being applied.
        if not is_due or is_paused(blueprint.cluster.meta):
            former_names = [name for name in covered if name not in names]
            names += former_names[:_MAX_FORMER_NAMES]
    return authority.issue(names, now, timedelta(seconds=blueprint.settings.certificate_lifetime_s))


def _renewal_time(certificate: x509.Certificate, authority: Authority) -> datetime:
    """Return when to renew a certificate, which is normally when a third of its validity is left.

    If the certificate expires together with its CA, a new one would not last any longer. It is then not renewed early.
    """
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return end if end >= authority.expiry else end - (end - start) / 3


def _chain_of(files: Files) -> list[x509.Certificate]:
    """Return a certificate and its issuers, or an empty list if the files have no usable key pair."""
    try:
        _key, chain = load_key_pair(files)
    except UnusableCertificateError:
        return []
    return chain


def _files_of(secret: Object | None) -> Files:
    if secret is None:
        return {}
    data = secret.get("data") or {}
    return {name: base64.b64decode(text) for name, text in data.items()}


def _has_role(blueprint: Blueprint, obj: Object, role: str) -> bool:
    """Return whether the operator created an object for this Cluster, with `role` as its `ANNOTATION_ISSUED`."""
    labels = obj["metadata"].get("labels") or {}
    annotations = obj["metadata"].get("annotations") or {}
    return bool(labels.get(LABEL_CLUSTER) == blueprint.name and annotations.get(ANNOTATION_ISSUED) == role)


def _secret(blueprint: Blueprint, name: str, role: str, files: Files, stored: Object | None) -> Object:
    """Return a TLS Secret without an owner. With `stored`, it is an update that fails if that version has changed."""
    data = {file: base64.b64encode(content).decode() for file, content in files.items()}
    secret = blueprint.object("v1", "Secret", name, type="kubernetes.io/tls", data=data)
    metadata = secret["metadata"]
    del metadata["ownerReferences"]
    metadata["annotations"][ANNOTATION_ISSUED] = role
    if stored is not None:
        metadata["resourceVersion"] = stored["metadata"]["resourceVersion"]
    return secret
