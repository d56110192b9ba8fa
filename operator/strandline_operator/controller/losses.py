"""Writes the warnings that a user should read before a manifest is applied. Pure.

`ambiguous_settings` finds topic settings that are valid but probably mistaken, such as `retention.ms=7` for seven days.
`cluster_losses` describes what a change of a Cluster gives up: records, brokers or access control.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping

from strandline_cluster import topic_config
from strandline_cluster.model import Cluster
from strandline_cluster.validation.quantity import duration_in_words

_KAFKA_ADMIN = ("None", "CreatedByKafka", "All")
"""The values of `spec.kafkaAdmin`, the strictest first."""
_HOUR_S = 3_600
_DAY_S = 86_400
_USUAL_MONTHS = frozenset({1, 2, 3, 4, 6, 9, 12, 13, 18, 24, 36})
"""Counts that are more likely to mean months than minutes."""


def ambiguous_settings(config: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each valid value that probably does not mean what its author expects."""
    for name, value in config.items():
        is_duration = topic_config.Unit.of(name) is topic_config.Unit.TIME
        if is_duration and re.fullmatch(r"[\d.\s]+M\s*", value):
            yield f"{name}={value} means minutes, not months or millions; write days instead, as in 180d"
        if name == "retention.ms":
            warning = _ambiguous_retention(value.strip())
            if warning:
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
    limit_by_tenant: dict[str, float] = {}
    for entry in cluster.spec.get("tenants") or ():
        tenant = str(entry.get("namespace") or entry.get("namespaceSelector"))
        limits = entry.get("limits") or {}
        limit_by_tenant[tenant] = limits.get(name, math.inf)
    return limit_by_tenant


def cluster_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    """Yield a sentence for each change of a Cluster that removes brokers or access control."""
    if new.replicas < old.replicas:
        yield f"spec.replicas falls from {old.replicas} to {new.replicas}, which removes brokers"
    yield from _authorization_losses(old, new)
    yield from _tenant_retention_losses(old, new)
    if _KAFKA_ADMIN.index(new.kafka_admin) > _KAFKA_ADMIN.index(old.kafka_admin):
        yield f"spec.kafkaAdmin changes from {old.kafka_admin} to {new.kafka_admin}, so clients may change more topics"


def _authorization_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    before, after = old.authorization, new.authorization
    if before is None:
        return
    if after is None:
        yield "spec.authorization is removed, so every client may do everything"
        return
    if after.allow_if_no_rule and not before.allow_if_no_rule:
        yield "allowEveryoneIfNoAclFound is enabled, so resources without an ACL become public"
    added_users = sorted(after.super_users - before.super_users)
    if added_users:
        yield f"spec.authorization.superUsers gains {', '.join(added_users)}, to which no ACL applies"


def _tenant_retention_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    for name in ("retentionMs", "retentionBytes"):
        old_limits = _tenant_limits(old, name)
        new_limits = _tenant_limits(new, name)
        for tenant, old_limit in old_limits.items():
            if tenant in new_limits and new_limits[tenant] < old_limit:
                new_limit = new_limits[tenant]
                yield f"limits.{name} of tenant {tenant} falls to {new_limit}, so records beyond it may be deleted"
