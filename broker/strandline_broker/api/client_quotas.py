"""Throttles clients that exceed their quota on this broker (`security.quotas`).

Quotas are stored in AccessRules objects, which every broker watches. A client over its quota is still served, but the
response reports a delay (`throttle_time_ms`) and the connection is muted for that time (KIP-219). Inter-broker connections
are exempt.

Muting alone would not limit a client that reconnects. A fetch that would exceed the quota therefore gets an empty response,
as in Kafka. For the other limits, a new connection first waits out the pause of the quota that it shares (`holds`).

All users of a tenant also share the tenant's byte rates, which the ClusterState records. A user's own quota cannot raise
them.

If no quota is set, a request only tests `on_produce`, `on_fetch` or `on_request`. Each connection caches its meters until
the quotas change.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from math import ceil
from typing import TYPE_CHECKING, Final

from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.security.principals import spellings
from strandline_broker.security.quotas import WHOLE_SECONDS, Meter, MeterPair, QuotaRegistry
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.model import AccessRules, ClusterState
from strandline_cluster.quotas import Entity, Limit, Quota
from strandline_cluster.tenancy import Tenant, Tenants, recorded_tenants, tenant_of_user

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection
    from strandline_cluster.cache import Change, ClusterCache
    from strandline_cluster.view import ClusterView

FIRST_STRICT_VERSION: Final = {ApiKey.CREATE_TOPICS: 6, ApiKey.CREATE_PARTITIONS: 3, ApiKey.DELETE_TOPICS: 5}
"""The first version of each mutation that is rejected over the quota (KIP-599). Older versions are only delayed."""
_MAX_REQUEST_PAUSE_S: Final = 1.0


def quotas_in(view: ClusterCache) -> list[Quota]:
    """Return the effective quota of each entity. A User resource overrides a quota that a Kafka client set."""
    parts = sorted(view.access_rules() or (), key=lambda part: part.managed_by)
    found = {quota.entity: quota for part in parts for quota in part.quotas}
    return list(found.values())


def _quota_source(obj: object) -> object:
    """Return the part of an object that defines quotas, or None."""
    if isinstance(obj, AccessRules):
        return obj.quotas or None
    return obj.tenants or None if isinstance(obj, ClusterState) else None


def _tenant_quota(tenant: Tenant) -> Quota:
    """Return the byte rates of a tenant. Metrics show its entity as the user `tenant:<namespace>`."""
    rates = {name: tenant.limits.get(name) or None for name in ("producerByteRate", "consumerByteRate")}
    return Quota.from_object({**rates, "user": f"tenant:{tenant.namespace}"})


def _both(own: Meter | MeterPair | None, shared: Meter | None) -> Meter | MeterPair | None:
    return MeterPair(own, shared) if isinstance(own, Meter) and shared is not None else own or shared


class _Metered:
    """The meters of one connection. Valid until the quotas, the principal or the client id change."""

    __slots__ = (
        "checked_limits",
        "client_id",
        "fetch",
        "generation",
        "mutation",
        "pause_s",
        "principal",
        "produce",
        "request",
    )

    def __init__(self, registry: QuotaRegistry, generation: object, connection: Connection) -> None:
        self.generation = generation
        self.principal = connection.principal
        self.client_id = connection.client_id
        user, *aliases = (name.partition(":")[2] for name in spellings(connection.principal))
        client_id = connection.client_id or ""
        if connection.listener.internal:
            registry = _NO_QUOTAS
        self.produce: Meter | MeterPair | None = registry.meter(Limit.PRODUCE, user, client_id, aliases)
        self.fetch: Meter | MeterPair | None = registry.meter(Limit.FETCH, user, client_id, aliases)
        self.request = registry.meter(Limit.REQUEST, user, client_id, aliases)
        self.mutation = registry.bucket(user, client_id, aliases)
        self.pause_s = 0.0
        self.checked_limits: set[Limit] = set()

    def share(self, registry: QuotaRegistry, tenant: Tenant) -> None:
        """Add the meters that the connection shares with the other users of its tenant."""
        name = _tenant_quota(tenant).entity.user or ""
        self.produce = _both(self.produce, registry.meter(Limit.PRODUCE, name, ""))
        self.fetch = _both(self.fetch, registry.meter(Limit.FETCH, name, ""))


_NO_QUOTAS = QuotaRegistry()


class ClientQuotas:
    """Enforces the cluster's quotas on one broker."""

    def __init__(self, view: ClusterView, now: Callable[[], float]) -> None:
        self._view = view
        self._now = now
        self._registry = QuotaRegistry()
        self._tenant_registry = QuotaRegistry()
        self._tenants: Tenants = {}
        # None until first use, because the view has not loaded the broker's saved state yet.
        self._generation: object | None = None
        self.on_produce = self.on_fetch = self.on_request = True
        """Whether a quota of each kind may exist."""
        self.delays: Counter[tuple[Limit, Entity]] = Counter()
        """Number of times that each quota has throttled a client."""
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        if _quota_source(change.old) != _quota_source(change.new):
            self._reload()

    def _reload(self) -> None:
        registry, shared = self._registry, self._tenant_registry
        self._tenants = recorded_tenants(self._view.state)
        registry.replace(quotas_in(self._view))
        shared.replace(map(_tenant_quota, self._tenants.values()))
        self._generation = object()
        self.on_produce = bool(registry.limits(Limit.PRODUCE) or shared.limits(Limit.PRODUCE))
        self.on_fetch = bool(registry.limits(Limit.FETCH) or shared.limits(Limit.FETCH))
        self.on_request = bool(registry.limits(Limit.REQUEST))
        for limit, entity in [*self.delays]:
            if entity not in registry.limits(limit) and entity not in shared.limits(limit):
                del self.delays[limit, entity]

    def _metered(self, connection: Connection) -> _Metered:
        if self._generation is None:
            self._reload()
        metered: _Metered | None = connection.quotas
        if (
            metered is None
            or metered.generation is not self._generation
            or metered.principal is not connection.principal
            or metered.client_id is not connection.client_id
        ):
            metered = connection.quotas = _Metered(self._registry, self._generation, connection)
            tenant = tenant_of_user(self._tenants, connection.principal.partition(":")[2])
            if tenant is not None and not connection.listener.internal:
                metered.share(self._tenant_registry, tenant)
        return metered

    def _delay_s(self, limit: Limit, meter: Meter | MeterPair | None, amount: float) -> float:
        if meter is None:
            return 0.0
        delay_s = meter.use(amount, self._now())
        if delay_s:
            self.delays[limit, meter.entity] += 1
        return delay_s

    def record_produce(self, connection: Connection, byte_count: int) -> float:
        """Record the bytes of produce requests, and return the connection's throttle time in seconds."""
        return self._delay_s(Limit.PRODUCE, self._metered(connection).produce, byte_count)

    def holds(self, connection: Connection, limit: Limit) -> bool:
        """Return whether a connection's first request under `limit` must wait for a pause that another connection began.

        If so, the caller returns `HOLD`, and the connection resumes when the pause ends.
        """
        metered = self._metered(connection)
        if limit in metered.checked_limits:
            return False
        metered.checked_limits.add(limit)
        shared = {Limit.PRODUCE: metered.produce, Limit.REQUEST: metered.request}.get(limit, metered.mutation)
        if shared is None or (delay_s := shared.paused_until - self._now()) <= 0:
            return False
        if limit is Limit.REQUEST:
            delay_s = min(delay_s, _MAX_REQUEST_PAUSE_S)
        self.delays[limit, shared.entity] += 1
        asyncio.get_running_loop().call_later(delay_s, connection.resume)
        return True

    def admit_fetch(self, connection: Connection, byte_count: int) -> tuple[bool, int]:
        """Return whether a consumer may get these bytes, and the milliseconds for which its connection is now muted."""
        meter = self._metered(connection).fetch
        if meter is None or not byte_count:
            return True, 0
        admitted, delay_s = meter.admit(byte_count, self._now())
        if delay_s:
            self.delays[Limit.FETCH, meter.entity] += 1
            connection.throttle(delay_s)
        return admitted, ceil(1000 * delay_s)

    def cap_fetch_bytes(self, connection: Connection, wanted: int) -> int:
        """Return `wanted`, capped as in Kafka at the bytes that the consumer's quota allows in one full window."""
        meter = self._metered(connection).fetch
        return wanted if meter is None else min(wanted, max(int(meter.limit * WHOLE_SECONDS), 1))

    def record_request_time(self, connection: Connection, seconds: float) -> None:
        """Record request handling time, and throttle the connection for at most one second, as Kafka does."""
        delay_s = self._delay_s(Limit.REQUEST, self._metered(connection).request, 100 * seconds)
        if delay_s:
            connection.throttle(min(delay_s, _MAX_REQUEST_PAUSE_S))

    def record_mutation(self, connection: Connection, partitions: int, *, strict: bool) -> None:
        """Record partitions that a request is about to create or delete. Then call `apply_mutation_throttle`.

        If `strict` is set, the client supports THROTTLING_QUOTA_EXCEEDED, which is raised as KafkaError while the quota is
        exhausted. Other clients are only throttled.
        """
        metered = self._metered(connection)
        bucket = metered.mutation
        if bucket is None:
            return
        delay_s = bucket.take(partitions, self._now(), strict=strict)
        if delay_s:
            self.delays[Limit.MUTATION, bucket.entity] += 1
            metered.pause_s = max(metered.pause_s, delay_s)
            if strict:
                raise KafkaError(
                    ErrorCode.THROTTLING_QUOTA_EXCEEDED,
                    f"The quota of {bucket.limit:g} partitions per second is exceeded; try again in {delay_s:.1f} s.",
                )

    def apply_mutation_throttle(self, connection: Connection) -> timedelta:
        """Throttle the connection for the time that `record_mutation` computed, and return that time."""
        metered = self._metered(connection)
        pause_s, metered.pause_s = metered.pause_s, 0.0
        if pause_s:
            connection.throttle(pause_s)
        return timedelta(milliseconds=ceil(1000 * pause_s))
