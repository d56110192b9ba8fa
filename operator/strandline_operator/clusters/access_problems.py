"""Explains what a Cluster's spec must state about access before the operator applies it.

`unstated_access` reports a spec that leaves open who may connect (see `kubernetes.access`). `held_image` reports a Cluster
of 0.7.0 that is open without saying so (see `kubernetes.openings`), and prints the lines that state it.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final

import yaml

from strandline_cluster.access.acl import WILDCARD
from strandline_cluster.access.user_credentials import entries_of, read_credentials
from strandline_cluster.model import ACCESS_RULES, AccessRules
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.stores.store import ClusterStore
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.access import (
    must_state_authorization,
    open_listener_names,
    unstated_listener_names,
)
from strandline_operator.kubernetes.blueprint import Blueprint

_GUIDE: Final = "docs/guides/upgrade.md#close-an-open-cluster"
_EVERY_SOURCE: Final[tuple[dict[str, Any], ...]] = (
    {"namespaceSelector": {}},
    {"ipBlock": {"cidr": "0.0.0.0/0"}},
    {"ipBlock": {"cidr": "::/0"}},
)
# The CRD's limit for `spec.authorization.superUsers`.
_MAX_SUPER_USERS: Final = 100
# A condition's message may have 32,768 characters.
_MAX_LINES_LENGTH: Final = 30_000


def unstated_access(blueprint: Blueprint, *, serving: bool) -> Iterator[Problem]:
    """Yield the problem that keeps the spec from being applied, if any. `serving` says whether brokers exist."""
    cluster = blueprint.stated_cluster
    unstated_names = ", ".join(unstated_listener_names(cluster))
    if unstated_names:
        finding = (
            f"listener {unstated_names} has no authentication; set its type to scram-sha-512, tls or oauth, or "
            "write `authentication: {type: none}` to admit every client"
        )
    elif must_state_authorization(cluster) and not blueprint.openings.authorization:
        finding = (
            f"listener {', '.join(open_listener_names(cluster))} requires no credentials but another one does, so "
            "set spec.authorization. `{type: simple}` enforces ACLs for all clients, and `superUsers: [ANONYMOUS]` "
            "exempts those without credentials"
        )
    else:
        return
    consequence = "The brokers keep their current spec" if serving else "No broker starts"
    effect = Effect.NEEDS_ACTION if serving else Effect.BLOCKED
    yield Problem(Reason.ACCESS_NOT_STATED, f"{finding}. {consequence} until then", effect)


async def read_restricted_users(store: ClusterStore, blueprint: Blueprint) -> list[str]:
    """Return the known users that `allowEveryoneIfNoAclFound` would not exempt from ACLs. Raises StoreError.

    ACLs that are stored but not enforced yet would close their resources to every other user.
    """
    objects, _ = await store.list(ACCESS_RULES)
    sources = (source for source in map(AccessRules.fail_closed, objects) if source.cluster == blueprint.name)
    names = {rule.principal.removeprefix("User:") for source in sources for rule in source.rules}
    if not names:
        return []
    if blueprint.has_users:
        credentials = await read_credentials(store, blueprint.name)
        names.update(entry.name for entry in entries_of(credentials).values())
    if open_listener_names(blueprint.stated_cluster):
        names.add("ANONYMOUS")
    return sorted(names - {WILDCARD})


def held_image(blueprint: Blueprint, restricted_users: Collection[str]) -> Problem:
    """Return the problem of a Cluster with openings. It stalls the Cluster only if another image is wanted."""
    finding = (
        f"the brokers keep the image {blueprint.image}, because the Cluster is open in a way that its spec does not "
        f"state: {'; '.join(_describe_openings(blueprint))}"
    )
    sentences = [finding, f"To close it, follow {_GUIDE}"]
    if len(restricted_users) > _MAX_SUPER_USERS:
        sentences.append("The stored ACLs will take effect, so first give each user the ACLs that it needs")
        restricted_users = ()
    elif restricted_users:
        sentences.append("Add to superUsers each user of a certificate or a token that is not listed")
    spec = _stating_spec(blueprint, restricted_users)
    lines = yaml.safe_dump({"spec": spec}, sort_keys=False, default_flow_style=None, width=120).rstrip()
    if len(lines) > _MAX_LINES_LENGTH:
        sentences.append("That page also has the lines that keep it open")
    else:
        sentences.append(f"To keep it open, merge these lines into its manifest:\n{lines}")
    is_waiting = blueprint.wanted_image != blueprint.image
    return Problem(
        Reason.IMAGE_HELD, ". ".join(sentences), Effect.CHANGE_BLOCKED if is_waiting else Effect.NOTE
    )


def _describe_openings(blueprint: Blueprint) -> Iterator[str]:
    openings = blueprint.openings
    if openings.listeners:
        yield f"listener {', '.join(sorted(openings.listeners))} requires no credentials"
    if openings.authorization:
        yield "ACLs are not enforced"
    if openings.http_port:
        yield "every source reaches the HTTP port"


def _stating_spec(blueprint: Blueprint, super_users: Collection[str]) -> dict[str, Any]:
    """Return the fields that state the openings. 0.7.0 accepts them too."""
    openings = blueprint.openings
    spec: dict[str, Any] = {}
    if openings.listeners:
        # A merge patch replaces a list, so this has every listener.
        spec["listeners"] = blueprint.stated_cluster.spec["listeners"]
    if openings.authorization:
        spec["authorization"] = {"type": "simple", "allowEveryoneIfNoAclFound": True}
        if super_users:
            spec["authorization"]["superUsers"] = list(super_users)
    if openings.http_port:
        spec["networkPolicy"] = {"monitoring": list(_EVERY_SOURCE)}
    return spec
