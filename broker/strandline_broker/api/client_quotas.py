"""Slows down the clients that exceed their quota on this broker.

A quota limits the bytes that a client produces or fetches, the time that its requests take, or its *mutations*, which are
creations and deletions of partitions. A *meter* measures the usage under one limit, and computes how long the client must
pause to get back within it. `security.quotas` has the meters and that arithmetic. This module finds the meters of each
connection and enforces the pauses. The handlers call it with what each request has used.

A client over its quota is still served. The response reports the pause (`throttle_time_ms`), and the connection is *muted*
for that time, which means that the broker handles none of its requests (KIP-219). Other brokers are exempt.

Muting alone would not limit a client that simply reconnects. A fetch that would exceed the quota therefore gets an empty
response, as in Kafka. For the other limits, the meter remembers when its pause ends, and the first request of a new
connection waits until then (`ClientQuotas.holds`).

Quotas have two sources. Those of users and client ids are stored in AccessRules objects. A tenant can also have byte rates,
which the ClusterState records. All users of the tenant share those rates, and a user's own quota cannot raise them.

Quotas cost almost nothing while none is set, because a request then only tests `on_produce`, `on_fetch` or `on_request`.
Otherwise each connection caches its meters until the quotas change.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from math import ceil
from typing import TYPE_CHECKING, Final

from strandline_broker.security.principals import spellings
from strandline_broker.security.quotas import WHOLE_SECONDS, Meter, MeterPair, QuotaRegistry
from strandline_broker.security.throttles import ANY_TENANT, Throttle, ThrottleHistory
from strandline_cluster.access.quotas import Entity, Limit, Quota
from strandline_cluster.access.tenancy import Tenant, Tenants, recorded_tenants, tenant_of_user
from strandline_cluster.model import AccessRules, ClusterState
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.net.connection import Connection
    from strandline_cluster.views.cache import Change, ClusterCache
    from strandline_cluster.views.view import ClusterView

FIRST_STRICT_VERSION: Final = {ApiKey.CREATE_TOPICS: 6, ApiKey.CREATE_PARTITIONS: 3, ApiKey.DELETE_TOPICS: 5}
"""For each API that creates or deletes partitions, the first version that is *strict* (KIP-599).

A strict request is rejected while the quota is exhausted. Older clients do not know that error, so they are only delayed.
"""
_MAX_REQUEST_PAUSE_S: Final = 1.0
"""The longest pause for exceeding the quota on request time, as in Kafka."""


def quotas_in(view: ClusterCache) -> list[Quota]:
    """Return the effective quota of each entity. A User resource overrides a quota that a Kafka client set."""
    quotas_by_entity = {}
    # A later entry replaces an earlier one, so the order of the `managed_by` names gives User resources precedence.
    for part in sorted(view.access_rules() or (), key=lambda part: part.managed_by):
        for quota in part.quotas:
            quotas_by_entity[quota.entity] = quota
    return list(quotas_by_entity.values())


def _quota_definitions(obj: object) -> object:
    """Return the field of a store object that defines quotas, or None. Comparing it shows whether a change matters here."""
    if isinstance(obj, AccessRules):
        return obj.quotas or None
    if isinstance(obj, ClusterState):
        return obj.tenants or None
    return None


def _tenant_quota(tenant: Tenant) -> Quota:
    """Return the byte rates of a tenant. Metrics show its entity as the user `tenant:<namespace>`."""
    rates = {name: tenant.limits.get(name) or None for name in ("producerByteRate", "consumerByteRate")}
    return Quota.from_object({**rates, "user": f"tenant:{tenant.namespace}"})


def _combine_meters(own: Meter | MeterPair | None, shared: Meter | None) -> Meter | MeterPair | None:
    """Return a meter that enforces both a user's own quota and its tenant's. Either may be absent."""
    if own is None:
        return shared
    if isinstance(own, Meter) and shared is not None:
        return MeterPair(own, shared)
    return own


def _user_name(principal: str) -> str:
    """Return a principal without its type, such as `alice` for `User:alice`."""
    return principal.partition(":")[2]


class _ConnectionMeters:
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
        "tenant",
    )

    def __init__(self, registry: QuotaRegistry, generation: object, connection: Connection) -> None:
        self.generation = generation
        self.principal = connection.principal
        self.client_id = connection.client_id
        # A principal from a certificate can be spelled in several ways, and a quota may use any of them.
        user, *aliases = (_user_name(spelling) for spelling in spellings(connection.principal))
        client_id = connection.client_id or ""
        if connection.listener.internal:
            registry = _NO_QUOTAS
        self.produce: Meter | MeterPair | None = registry.meter(Limit.PRODUCE, user, client_id, aliases)
        self.fetch: Meter | MeterPair | None = registry.meter(Limit.FETCH, user, client_id, aliases)
        self.request = registry.meter(Limit.REQUEST, user, client_id, aliases)
        self.mutation = registry.bucket(user, client_id, aliases)
        self.pause_s = 0.0
        """The delay that `record_mutation` has computed, and that `apply_mutation_throttle` has yet to apply."""
        self.checked_limits: set[Limit] = set()
        """The limits for which `holds` has seen the connection's first request."""
        self.tenant = ANY_TENANT
        """The namespace of the user's tenant, if it has one."""

    def share(self, registry: QuotaRegistry, tenant: Tenant) -> None:
        """Add the meters that the connection shares with the other users of its tenant."""
        name = _tenant_quota(tenant).entity.user or ""
        self.tenant = tenant.namespace
        self.produce = _combine_meters(self.produce, registry.meter(Limit.PRODUCE, name, ""))
        self.fetch = _combine_meters(self.fetch, registry.meter(Limit.FETCH, name, ""))


_NO_QUOTAS = QuotaRegistry()
"""An empty registry, in which the connections of other brokers look up their meters and find none."""


class ClientQuotas:
    """Enforces the cluster's quotas on one broker."""

    def __init__(self, view: ClusterView, now: Callable[[], float]) -> None:
        self._view = view
        self._now = now
        self._registry = QuotaRegistry()
        self._tenant_registry = QuotaRegistry()
        self._tenants: Tenants = {}
        # Identifies the current set of quotas. Each reload creates a new object, and a connection whose cached meters hold
        # an older one rebuilds them. It is None until first use, because the view has not loaded the broker's saved state
        # yet.
        self._generation: object | None = None
        self.on_produce = self.on_fetch = self.on_request = True
        """Whether a quota of each kind may exist. They start as True, so that the first request loads the quotas."""
        self.delays: Counter[tuple[Limit, Entity]] = Counter()
        """Number of times that each quota has throttled a client."""
        self._throttles = ThrottleHistory()
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        if _quota_definitions(change.old) != _quota_definitions(change.new):
            self._reload()

    def _reload(self) -> None:
        """Read the quotas from the view, invalidate all cached meters, and drop the delay counters of deleted quotas."""
        registry, tenant_registry = self._registry, self._tenant_registry
        self._tenants = recorded_tenants(self._view.state)
        registry.replace(quotas_in(self._view))
        tenant_registry.replace(map(_tenant_quota, self._tenants.values()))
        self._generation = object()
        self.on_produce = bool(registry.limits(Limit.PRODUCE) or tenant_registry.limits(Limit.PRODUCE))
        self.on_fetch = bool(registry.limits(Limit.FETCH) or tenant_registry.limits(Limit.FETCH))
        self.on_request = bool(registry.limits(Limit.REQUEST))
        for limit, entity in [*self.delays]:
            if entity not in registry.limits(limit) and entity not in tenant_registry.limits(limit):
                del self.delays[limit, entity]

    def _meters_of(self, connection: Connection) -> _ConnectionMeters:
        """Return the meters that a connection has cached, and rebuild them first if they are outdated."""
        if self._generation is None:
            self._reload()
        meters: _ConnectionMeters | None = connection.quotas
        if (
            meters is None
            or meters.generation is not self._generation
            or meters.principal is not connection.principal
            or meters.client_id is not connection.client_id
        ):
            meters = connection.quotas = _ConnectionMeters(self._registry, self._generation, connection)
            tenant = tenant_of_user(self._tenants, _user_name(connection.principal))
            if tenant is not None and not connection.listener.internal:
                meters.share(self._tenant_registry, tenant)
        return meters

    def _charge(self, limit: Limit, meter: Meter | MeterPair | None, amount: float) -> float:
        """Charge `amount` to a meter, and return the resulting throttle time in seconds."""
        if meter is None:
            return 0.0
        delay_s = meter.use(amount, self._now())
        if delay_s:
            self.delays[limit, meter.entity] += 1
        return delay_s

    def _note_pause(self, connection: Connection, limit: Limit, pause_s: float) -> None:
        tenant = self._meters_of(connection).tenant
        self._throttles.add(
            connection.client_id or "", connection.peer[0], limit, pause_s, self._now(), tenant
        )

    def recent_throttle(self, requester: Connection, client_id: str, host: str) -> Throttle | None:
        """Return how a client was paused recently. A tenant's user sees only the clients of that tenant."""
        return self._throttles.longest(client_id, host, self._now(), self._meters_of(requester).tenant)

    def record_produce(self, connection: Connection, byte_count: int) -> float:
        """Record the bytes of produce requests, and return the connection's throttle time in seconds."""
        delay_s = self._charge(Limit.PRODUCE, self._meters_of(connection).produce, byte_count)
        if delay_s:
            self._note_pause(connection, Limit.PRODUCE, delay_s)
        return delay_s

    def holds(self, connection: Connection, limit: Limit) -> bool:
        """Return whether a connection's first request under `limit` must wait, and if so, schedule its resumption.

        This stops a throttled client from escaping its pause by reconnecting. The new connection uses the same meter as
        the old one, and waits until that meter's pause ends. If the result is True, the caller must return `HOLD`, so that
        the connection passes the same request again when it resumes.

        Later calls for the same connection and limit return False, because muting then enforces the quota. `limit` must
        not be the limit on fetched bytes, for which `admit_fetch` exists.
        """
        meters = self._meters_of(connection)
        if limit in meters.checked_limits:
            return False
        meters.checked_limits.add(limit)
        meters_by_limit = {Limit.PRODUCE: meters.produce, Limit.REQUEST: meters.request}
        meter = meters_by_limit.get(limit, meters.mutation)
        if meter is None:
            return False
        delay_s = meter.paused_until - self._now()
        if delay_s <= 0:
            return False
        if limit is Limit.REQUEST:
            delay_s = min(delay_s, _MAX_REQUEST_PAUSE_S)
        self.delays[limit, meter.entity] += 1
        asyncio.get_running_loop().call_later(delay_s, connection.resume)
        return True

    def admit_fetch(self, connection: Connection, byte_count: int) -> tuple[bool, int]:
        """Decide whether a consumer may receive `byte_count` bytes, and mute its connection if a pause is due.

        Return the decision and the pause in milliseconds. Admitted bytes are charged to the quota. If the bytes are not
        admitted, the caller must send a response without records.
        """
        meter = self._meters_of(connection).fetch
        if meter is None or not byte_count:
            return True, 0
        admitted, delay_s = meter.admit(byte_count, self._now())
        if delay_s:
            self.delays[Limit.FETCH, meter.entity] += 1
            connection.throttle(delay_s)
            self._note_pause(connection, Limit.FETCH, delay_s)
        return admitted, ceil(1000 * delay_s)

    def cap_fetch_bytes(self, connection: Connection, wanted: int) -> int:
        """Return `wanted`, capped as in Kafka at the bytes that the consumer's quota allows in one full window."""
        meter = self._meters_of(connection).fetch
        if meter is None:
            return wanted
        window_bytes = max(int(meter.limit * WHOLE_SECONDS), 1)
        return min(wanted, window_bytes)

    def record_request_time(self, connection: Connection, seconds: float) -> None:
        """Record request handling time, and throttle the connection for at most one second, as Kafka does."""
        amount = 100 * seconds  # the quota is a percentage of one second per second
        delay_s = self._charge(Limit.REQUEST, self._meters_of(connection).request, amount)
        if delay_s:
            pause_s = min(delay_s, _MAX_REQUEST_PAUSE_S)
            connection.throttle(pause_s)
            self._note_pause(connection, Limit.REQUEST, pause_s)

    def record_mutation(self, connection: Connection, partitions: int, *, strict: bool) -> None:
        """Record partitions that a request is about to create or delete. Then call `apply_mutation_throttle`.

        If `strict` is set, the client supports THROTTLING_QUOTA_EXCEEDED, which is raised as KafkaError while the quota is
        exhausted. Other clients are only throttled.
        """
        meters = self._meters_of(connection)
        bucket = meters.mutation
        if bucket is None:
            return
        delay_s = bucket.take(partitions, self._now(), strict=strict)
        if delay_s:
            self.delays[Limit.MUTATION, bucket.entity] += 1
            meters.pause_s = max(meters.pause_s, delay_s)
            if strict:
                raise KafkaError(
                    ErrorCode.THROTTLING_QUOTA_EXCEEDED,
                    f"The quota of {bucket.limit:g} partitions per second is exceeded; try again in {delay_s:.1f} s.",
                )

    def apply_mutation_throttle(self, connection: Connection) -> timedelta:
        """Throttle the connection for the time that `record_mutation` computed, and return that time."""
        meters = self._meters_of(connection)
        pause_s, meters.pause_s = meters.pause_s, 0.0
        if pause_s:
            connection.throttle(pause_s)
        return timedelta(milliseconds=ceil(1000 * pause_s))
