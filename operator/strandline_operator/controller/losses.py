"""Warnings about manifests that are valid, but may cost the user data or security. The functions perform no I/O.

Validation cannot reject these manifests, because each of them is sometimes intended. The functions here return plain
sentences instead, which the caller shows to the user:

- `ambiguous_settings` finds topic settings that are probably mistakes. For example, `retention.ms=7` keeps records for
  seven milliseconds, although its author most likely meant seven days.
- `cluster_losses` compares two versions of a Cluster, and describes what the new one gives up: brokers, access control, or
  the records of tenants.
"""

import math
import re
from collections.abc import Iterator, Mapping

from strandline_cluster.model import Cluster
from strandline_cluster.settings import topic_config
from strandline_cluster.validation.quantity import duration_in_words

_KAFKA_ADMIN_LEVELS = ("None", "CreatedByKafka", "All")
"""The values of `spec.kafkaAdmin`, which selects the topics that Kafka clients may change. The strictest comes first."""
_HOUR_S = 3_600
_DAY_S = 86_400
_USUAL_MONTHS = frozenset({1, 2, 3, 4, 6, 9, 12, 13, 18, 24, 36})
"""Common retention periods in months. A retention of `6m` is six minutes, but its author probably meant six months."""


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
    """Return the end of a warning if a `retention.ms` looks like a number of days, seconds or months, or else None."""
    # A retention below one second is hardly ever intended, so the number probably counts days.
    if re.fullmatch(r"[1-9][0-9]{0,2}", value):
        return f"means milliseconds; for days, write {value}d"
    if re.fullmatch(r"[1-9][0-9]{3,9}", value):
        number = int(value)
        # 604800 is exactly a week if it is read as seconds, but an odd 10.08 minutes as milliseconds, so it was probably
        # meant as seconds. 86400000 is a whole number of days in seconds too, but it is also round as milliseconds, so it
        # gets no warning. "Round" means whole minutes in the test for days, and whole seconds in the test for hours.
        looks_like_days = number % _DAY_S == 0 and number % 60_000 != 0
        looks_like_hours = number % _HOUR_S == 0 and number % 1_000 != 0
        if looks_like_days or looks_like_hours:
            meant = f"{number // _DAY_S}d" if looks_like_days else f"{number // _HOUR_S}h"
            return f"means milliseconds, which is {duration_in_words(number)}; for seconds, write {meant}"
    if re.fullmatch(r"[1-9][0-9]?m", value) and int(value[:-1]) in _USUAL_MONTHS:
        return f"means minutes, not months; for months, write {30 * int(value[:-1])}d"
    return None


def _tenant_limits(cluster: Cluster, name: str) -> dict[str, float]:
    """Return the limit called `name` for each entry of `spec.tenants`. An entry without that limit gets infinity.

    The key is the entry's namespace, or the text of its selector, so that the entries of two versions can be matched.
    """
    limit_by_tenant: dict[str, float] = {}
    for entry in cluster.spec.get("tenants") or ():
        tenant = str(entry.get("namespace") or entry.get("namespaceSelector"))
        limits = entry.get("limits") or {}
        limit_by_tenant[tenant] = limits.get(name, math.inf)
    return limit_by_tenant


def cluster_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    """Yield a sentence for each change from `old` to `new` that removes brokers, records or access control."""
    if new.replicas < old.replicas:
        yield f"spec.replicas falls from {old.replicas} to {new.replicas}, which removes brokers"
    yield from _authorization_losses(old, new)
    yield from _tenant_retention_losses(old, new)
    if _KAFKA_ADMIN_LEVELS.index(new.kafka_admin) > _KAFKA_ADMIN_LEVELS.index(old.kafka_admin):
        yield f"spec.kafkaAdmin changes from {old.kafka_admin} to {new.kafka_admin}, so clients may change more topics"


def _authorization_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    before, after = old.authorization, new.authorization
    if before is None:
        return
    if after is None:
        yield "spec.authorization is removed, which can let every client do everything"
        return
    if after.allow_if_no_rule and not before.allow_if_no_rule:
        yield "allowEveryoneIfNoAclFound is enabled, so resources without an ACL become public"
    added_users = sorted(after.super_users - before.super_users)
    if added_users:
        yield f"spec.authorization.superUsers gains {', '.join(added_users)}, to which no ACL applies"


def _tenant_retention_losses(old: Cluster, new: Cluster) -> Iterator[str]:
    """Yield a sentence for each retention limit that falls. Tenants that are added or removed are not compared."""
    for name in ("retentionMs", "retentionBytes"):
        old_limits = _tenant_limits(old, name)
        new_limits = _tenant_limits(new, name)
        for tenant, old_limit in old_limits.items():
            if tenant in new_limits and new_limits[tenant] < old_limit:
                new_limit = new_limits[tenant]
                yield f"limits.{name} of tenant {tenant} falls to {new_limit}, so records beyond it may be deleted"
