"""Describes ambiguous settings, and what a change of a Cluster gives up: records, brokers or access control. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping

from strandline_cluster import topic_config
from strandline_cluster.model import Cluster
from strandline_cluster.validation.quantity import duration_in_words

_KAFKA_ADMIN = ("None", "CreatedByKafka", "All")
"""The values of `spec.kafkaAdmin`, the strictest first."""
_HOUR_S, _DAY_S = 3_600, 86_400
_USUAL_MONTHS = frozenset({1, 2, 3, 4, 6, 9, 12, 13, 18, 24, 36})
"""Counts that are more likely to mean months than minutes."""


def ambiguous_settings(config: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each valid value that probably does not mean what its author expects."""
    for name, value in config.items():
        if topic_config.Unit.of(name) is topic_config.Unit.TIME and re.fullmatch(r"[\d.\s]+M\s*", value):
            yield f"{name}={value} means minutes, not months or millions; write days instead, as in 180d"
        if name == "retention.ms" and (warning := _ambiguous_retention(value.strip())):
            yield f"{name}={value.strip()} {warning}"
        if name == "cleanup.policy" and not value.strip():
            yield "cleanup.policy is empty, so retention does not apply and the topic grows without limit"


def _ambiguous_retention(value: str) -> str | None:
    """Return a warning if a `retention.ms` looks like a number of days, seconds or months."""
    if re.fullmatch(r"[1-9][0-9]{0,2}", value):
        return f"means milliseconds; for days, write {value}d"
    if re.fullmatch(r"[1-9][0-9]{3,9}", value):
        number = int(value)
        # A deliberate number of milliseconds is round: whole minutes, or whole seconds if it is short.
        is_days = number % _DAY_S == 0 and number % 60_000 != 0
        is_hours = number % _HOUR_S == 0 and number % 1_000 != 0
        if is_days or is_hours:
            meant = f"{number // _DAY_S}d" if is_days else f"{number // _HOUR_S}h"
            return f"means milliseconds, which is {duration_in_words(number)}; for seconds, write {meant}"
    if re.fullmatch(r"[1-9][0-9]?m", value) and int(value[:-1]) in _USUAL_MONTHS:
        return f"means minutes, not months; for months, write {30 * int(value[:-1])}d"
    return None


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
