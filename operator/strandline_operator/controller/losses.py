"""Describes ambiguous settings, and what a change of a Cluster gives up: records, brokers or access control. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping

from strandline_cluster import topic_config
from strandline_cluster.model import Cluster

_KAFKA_ADMIN = ("None", "CreatedByKafka", "All")
"""The values of `spec.kafkaAdmin`, the strictest first."""


def ambiguous_settings(config: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each valid value that probably does not mean what its author expects."""
    for name, value in config.items():
        if topic_config.Unit.of(name) is topic_config.Unit.TIME and re.fullmatch(r"[\d.\s]+M\s*", value):
            yield f"{name}={value} means minutes, not months or millions; write days instead, as in 180d"
        if name == "retention.ms" and re.fullmatch(r"[1-9][0-9]{0,2}", number := value.strip()):
            yield f"{name}={number} means milliseconds; for days, write {number}d"
        if name == "cleanup.policy" and not value.strip():
            yield "cleanup.policy is empty, so retention does not apply and the topic grows without limit"


def _tenant_limits(cluster: Cluster, name: str) -> dict[str, float]:
    """Return one limit of each entry of `spec.tenants`, by the entry's namespace or selector."""
    return {
        str(entry.get("namespace") or entry.get("namespaceSelector")): (entry.get("limits") or {}).get(
            name, math.inf
        )
        for entry in cluster.spec.get("tenants") or ()
    }


def cluster_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    """Yield a sentence for each change of a Cluster that removes brokers or access control."""
    if new.replicas < old.replicas:
        yield f"spec.replicas falls from {old.replicas} to {new.replicas}, which removes brokers"
    before, after = old.authorization, new.authorization
    if before is not None and after is None:
        yield "spec.authorization is removed, so every client may do everything"
    elif before is not None and after is not None:
        if after.allow_if_no_rule and not before.allow_if_no_rule:
            yield "allowEveryoneIfNoAclFound is enabled, so resources without an ACL become public"
        if added := sorted(after.super_users - before.super_users):
            yield f"spec.authorization.superUsers gains {', '.join(added)}, to which no ACL applies"
    for name in ("retentionMs", "retentionBytes"):
        was, now = (_tenant_limits(cluster, name) for cluster in (old, new))
        for tenant in (one for one in was if one in now and now[one] < was[one]):
            yield f"limits.{name} of tenant {tenant} falls to {now[tenant]}, so records beyond it may be deleted"
    if _KAFKA_ADMIN.index(new.kafka_admin) > _KAFKA_ADMIN.index(old.kafka_admin):
        yield f"spec.kafkaAdmin changes from {old.kafka_admin} to {new.kafka_admin}, so clients may change more topics"
