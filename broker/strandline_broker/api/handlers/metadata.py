"""Metadata (key 3), versions 0-13.

Differences from Kafka: the controller id is the lowest id of a live broker, because every broker accepts admin requests. A
topic that is being auto-created returns LEADER_NOT_AVAILABLE; Kafka returns UNKNOWN_TOPIC_OR_PARTITION, and clients retry
both. A Topic that the operator rejected returns INVALID_TOPIC_EXCEPTION, which clients do not retry.
`Cluster.spec.kafkaAdmin: None` disables auto-creation. A topic or partition whose PartitionSet is lost returns
LEADER_NOT_AVAILABLE. A partition whose leader is elected, but not advertised, has the previous leader epoch.

Version notes: v0 requests all topics with an empty list, omits offline replicas and returns REPLICA_NOT_AVAILABLE; v0-3
always auto-create if the broker allows it; v6 LISTENER_NOT_FOUND; v8-10 cluster operations (KIP-430); v10 topic ids, v12
lookup by id (KIP-516); v13 top-level error code (KIP-1102).

Every client sends this request to learn the brokers, the partitions of its topics and their leaders. After a failover, all
clients ask at once, and a response can describe ten thousand partitions. The module has four parts:

- `MetadataHandler` receives the request's bytes, and keeps the caches in step with the cluster view, which is this broker's
  copy of the cluster's state.
- `_Cache` keeps each topic's encoded bytes until that topic or a broker changes, so one change does not encode all topics
  again.
- `_ResponseBuilder` authorizes and encodes the topics of one request. Once it has met `_PARTITIONS_PER_STEP` uncached
  partitions, it *defers* further uncached topics. A task encodes those in small steps, so that other requests are served in
  between.
- `AutoCreation` creates missing topics in the background, a limited number at a time.

A topic is created by writing a Topic object, which the operator may reject. Such a topic returns INVALID_TOPIC_EXCEPTION
until the object is fixed, even if no Kafka client created it, because clients would retry LEADER_NOT_AVAILABLE forever.

Source: Apache Kafka 4.2, `KRaftMetadataCache.getPartitionMetadata`.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from strandline_broker.api.authorization import CREATE_ON_CLUSTER, CREATE_TOPIC, DESCRIBE_TOPIC, NOT_REQUESTED
from strandline_broker.api.brokers import controller_id, live_brokers, live_ids, offline_replicas
from strandline_broker.api.context import BrokerApi
from strandline_broker.api.lost_partitions import UNKNOWN_EPOCH, omitted_partitions
from strandline_broker.api.topic_changes import create_topic, rejection_of
from strandline_broker.api.topics import (
    NewTopic,
    find_topic,
    is_internal,
    is_valid,
    plan_topic,
    remaining_capacity,
    reserve_partitions,
)
from strandline_broker.audit import Actor, Change
from strandline_broker.net.connection import Connection, Pending
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.access.acl import ResourceType
from strandline_cluster.model import NO_LEADER, PARTITION_SET, PartitionState
from strandline_cluster.settings.cluster_settings import (
    AUTO_CREATE_TOPICS,
    PartitionCapacity,
    setting_or_default,
)
from strandline_cluster.stores.store import StoreError
from strandline_cluster.views.cache import Changed, TopicView
from strandline_cluster.views.view import ClusterView
from strandline_protocol.apis import ApiKey, RequestHeader
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.metadata import (
    MetadataBroker,
    MetadataPartition,
    MetadataRequest,
    MetadataTopic,
    decode_metadata,
    encode_metadata_response,
    encode_partition,
    encode_topic,
)
from strandline_protocol.primitives import NO_UUID, with_correlation_id

if TYPE_CHECKING:
    from strandline_broker.api.error_causes import ErrorCounts

KEY = ApiKey.METADATA

logger = logging.getLogger(__name__)

_FIRST_WITH_LISTENER_NOT_FOUND = 6
_FIRST_BY_ID = 12
# Most combinations of version, listener and flags. A broker has few listeners, so only abuse reaches this limit.
_MAX_CACHES = 256
# Most topics that one request may auto-create. The client retries the rest.
_MAX_CREATIONS_PER_REQUEST = 100
# Most partitions that are parsed and encoded in one step of the event loop.
_PARTITIONS_PER_STEP = 250
# Most partitions of deferred topics that are encoded in one step. The limit is lower, because such a request may run for
# seconds and shares each step with periodic work.
_DEFERRED_PER_STEP = 100

# Most topics that are auto-created at the same time, and the time limit for each.
_MAX_IN_FLIGHT = 100
_CREATION_TIMEOUT_S = 30.0
# Most topics for which a rejection, or the time of the first attempt, is remembered.
_MAX_REMEMBERED_TOPICS = 1_000
# Time for which a rejection is cached. The next request after that checks the Topic again.
_REJECTION_TTL_S = 5.0
# An auto-creation that takes longer counts as a failure.
_OVERDUE_S = 10.0


# After a failover, every topic must be encoded again. In a small cluster most partitions have one of a few states, so this
# cache saves most of that work. A large cluster has so many states that each request replaces all entries. A larger cache
# would then only lengthen the pauses of the garbage collector.
@lru_cache(maxsize=512)
def _describe_state(
    state: PartitionState,
    live: frozenset[int],
    reachable: frozenset[int],
    stale: frozenset[int],
    version: int,
) -> MetadataPartition:
    """Describe a partition that has this state. The index is always 0, so that partitions can share the result.

    `live` holds the ids of the live brokers, and `reachable` those that also have the client's listener. `stale` holds the
    brokers that have stopped renewing their Leases.
    """
    replicas: Sequence[int] = state.replicas
    isr: Sequence[int] = state.isr_ids
    offline = tuple(offline_replicas(state, reachable, stale))
    error = ErrorCode.NONE
    leader, leader_epoch = state.leader, state.leader_epoch
    if leader not in reachable:
        error = ErrorCode.LEADER_NOT_AVAILABLE
        if leader in live and version >= _FIRST_WITH_LISTENER_NOT_FOUND:
            error = ErrorCode.LISTENER_NOT_FOUND
        if leader != NO_LEADER:
            # The view may get the leader's Lease after its election. librdkafka 2.4 to 2.6 accepts only the first leader
            # that it sees in an epoch, so it would stay without one until the next election.
            leader, leader_epoch = NO_LEADER, leader_epoch - 1
    if version == 0:
        # v0 clients must not see replicas that are missing from the broker list.
        listed_replicas = tuple(broker_id for broker_id in replicas if broker_id in reachable)
        listed_isr = tuple(broker_id for broker_id in isr if broker_id in reachable)
        omits_replicas = len(listed_replicas) < len(replicas) or len(listed_isr) < len(isr)
        if error is ErrorCode.NONE and omits_replicas:
            error = ErrorCode.REPLICA_NOT_AVAILABLE
        replicas, isr = listed_replicas, listed_isr
    return MetadataPartition(error, 0, leader, leader_epoch, replicas, isr, offline)


def is_enabled(broker: BrokerApi) -> bool:
    """Return whether topic auto-creation is enabled.

    An explicit setting in the cluster's configuration decides. Without one, both the cluster's state and this broker's
    configuration must allow it.
    """
    view = broker.view
    cluster_config = view.cluster.config if view.cluster is not None else {}
    if AUTO_CREATE_TOPICS in cluster_config:
        return bool(setting_or_default(cluster_config, AUTO_CREATE_TOPICS))
    if view.state is not None and not view.state.auto_create_topics:
        return False
    return broker.config.auto_create_topics_enable


class AutoCreation:
    """Auto-creates topics in the background. Repeated requests for a topic share one attempt.

    Metadata does not wait for a creation. It returns LEADER_NOT_AVAILABLE, and the client asks again until the topic
    exists. If the creation is rejected, the rejection is remembered, so that the client's next request learns of it.
    """

    def __init__(self, broker: BrokerApi) -> None:
        self._broker = broker
        # The running creations by topic name. Their plans count against the partition capacity until the topics appear.
        self._in_flight: dict[str, tuple[asyncio.Task[None], NewTopic]] = {}
        # The rejected topics, oldest first, with the loop time after which each is checked again. An expired entry still
        # causes INVALID_TOPIC_EXCEPTION until that check has ended.
        self._rejected_until: dict[str, float] = {}
        # The remaining partition capacity, and the version of the cluster view from which it was computed.
        self._capacity: PartitionCapacity | None = None
        self._capacity_version = -1
        # The loop time of the first attempt for each topic that has not appeared yet, oldest first.
        self._first_attempt_at: dict[str, float] = {}

    def is_overdue(self, name: str) -> bool:
        """Return whether a missing topic should have been created by now."""
        now = asyncio.get_running_loop().time()
        return now - self._first_attempt_at.get(name, now) >= _OVERDUE_S

    def start(self, name: str, actor: Actor) -> ErrorCode:
        """Start creating a topic if possible, and return the error code that Metadata reports for it now."""
        code = ErrorCode.LEADER_NOT_AVAILABLE  # the client retries
        if name in self._rejected_until:
            code = ErrorCode.INVALID_TOPIC_EXCEPTION
            if asyncio.get_running_loop().time() < self._rejected_until[name]:
                return code
        if name in self._in_flight or len(self._in_flight) >= _MAX_IN_FLIGHT:
            return code
        try:
            plan = plan_topic(self._broker.view, self._broker.config, name)
            reserve_partitions(self._remaining_capacity(), plan.partitions, plan.counted_replicas)
        except KafkaError as rejection:
            if rejection.code in (ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.INVALID_REPLICATION_FACTOR):
                return rejection.code
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        task = asyncio.get_running_loop().create_task(self._create(plan, actor), name=f"auto-create {name}")
        self._in_flight[name] = task, plan
        self._first_attempt_at.setdefault(name, asyncio.get_running_loop().time())
        if len(self._first_attempt_at) > _MAX_REMEMBERED_TOPICS:
            del self._first_attempt_at[next(iter(self._first_attempt_at))]
        task.add_done_callback(lambda _: self._in_flight.pop(name, None))
        return code

    def _remaining_capacity(self) -> PartitionCapacity:
        """Return the remaining partition capacity, after the topics that are being created."""
        view = self._broker.view
        if self._capacity is None or self._capacity_version != view.version:
            capacity = remaining_capacity(view)
            for _, plan in self._in_flight.values():
                if view.topic_by_name(plan.name) is None:
                    capacity.count(plan.partitions, plan.counted_replicas)
            self._capacity = capacity
            self._capacity_version = view.version
        return self._capacity

    async def _create(self, plan: NewTopic, actor: Actor) -> None:
        """Create a topic unless the operator still rejects its Topic, and cache the rejection if there is one."""
        was_rejected = plan.name in self._rejected_until
        rejection = None
        if was_rejected:
            rejection = await self._existing_rejection(plan.name)
        if rejection is None:
            rejection = await self._try_to_create(plan, actor)
        self._rejected_until.pop(plan.name, None)
        if self._broker.view.topic_by_name(plan.name) is not None:
            self._first_attempt_at.pop(plan.name, None)
        if rejection is None:
            return
        if not was_rejected:
            logger.warning("topic %s cannot be served: %s", plan.name, rejection)
        if rejection.code is not ErrorCode.REQUEST_TIMED_OUT:
            while len(self._rejected_until) >= _MAX_REMEMBERED_TOPICS:
                del self._rejected_until[next(iter(self._rejected_until))]
            self._rejected_until[plan.name] = asyncio.get_running_loop().time() + _REJECTION_TTL_S

    async def _try_to_create(self, plan: NewTopic, actor: Actor) -> KafkaError | None:
        """Create a topic, and return the error if that fails."""
        code = None  # remains None in the audit record if the attempt is cancelled
        try:
            await create_topic(self._broker, plan, asyncio.get_running_loop().time() + _CREATION_TIMEOUT_S)
            code = ErrorCode.NONE
        except KafkaError as rejection:
            code = rejection.code
            if rejection.code is ErrorCode.TOPIC_ALREADY_EXISTS:
                return await self._existing_rejection(plan.name)
            return rejection
        finally:
            change = Change("Topic", plan.name, code, {"partition_count": plan.partitions})
            self._broker.audit.record_change(actor, "AutoCreateTopic", change)
        logger.info("auto-created topic %s with %d partition(s)", plan.name, plan.partitions)
        return None

    async def _existing_rejection(self, name: str) -> KafkaError | None:
        """Return the operator's rejection of an existing Topic object, or None."""
        try:
            topic = await find_topic(self._broker.store, self._broker.view.cluster_name, name)
        except StoreError:
            return None
        return rejection_of(topic) if topic is not None else None

    def close(self) -> None:
        """Stop waiting for new topics. Topic objects that were already written remain."""
        for task, _ in self._in_flight.values():
            task.cancel()


class _Deferred(NamedTuple):
    """A topic that is still to be encoded, and its authorized operations field."""

    topic: TopicView
    allowed: int


_Entry = bytes | _Deferred
"""One topic of a response."""

_CacheKey = tuple[int, str, bool, bool]
"""The API version, the listener, and whether the authorized operations of topics and of the cluster are requested."""


class _Cache:
    """Encoded bytes for one combination of version, listener and flags."""

    __slots__ = ("brokers", "controller_id", "everything", "live", "reachable", "stale", "topics")

    def __init__(self, view: ClusterView, listener: str, own_id: int, stale: frozenset[int]) -> None:
        """See `offline_replicas` for `stale`."""
        self.brokers = [MetadataBroker(*address) for address in live_brokers(view, listener, own_id)]
        """The brokers that the response lists, with their addresses on the client's listener."""
        self.controller_id = controller_id(view, listener, own_id, stale)
        self.live = live_ids(view, own_id)
        """The ids of all live brokers, including those that lack the client's listener."""
        self.reachable = frozenset(broker.node_id for broker in self.brokers)
        """The ids of `brokers`. A leader that is not among them is reported as unavailable."""
        self.stale = stale
        """The ids of the brokers that have stopped renewing their Leases."""
        # The encoded topics by name. A topic includes the operations that the client may perform on it, so there is one
        # encoding for each value of that field.
        self.topics: dict[str, dict[int, bytes]] = {}
        # The complete "all topics" response for unrestricted clients.
        self.everything: bytes | None = None

    def has_same_brokers(self, other: _Cache) -> bool:
        """Whether both caches describe the brokers alike, and therefore also the partitions of an unchanged topic."""
        return (
            self.brokers == other.brokers
            and self.controller_id == other.controller_id
            and self.live == other.live
        )

    def forget(self, names: Iterable[str]) -> None:
        """Invalidate the cached bytes of changed topics."""
        self.everything = None
        for name in names:
            self.topics.pop(name, None)


class MetadataHandler:
    """Handles the Metadata requests of all connections, from cached bytes where possible."""

    def __init__(self, broker: BrokerApi, errors: ErrorCounts | None = None) -> None:
        """`errors` is the metric for errors of whole topics. Problems of single partitions are reported as conditions."""
        self._broker = broker
        self._errors: ErrorCounts = Counter() if errors is None else errors
        self._auto_creation = AutoCreation(broker)
        self._caches: dict[_CacheKey, _Cache] = {}
        # The versions of the cluster view and of its successors, and its stale brokers, for which the caches are valid.
        self._view_version = -1
        self._successors_version = 0
        self._stale: frozenset[int] = frozenset()
        # The requests with deferred topics. Each mutes its connection, so the connection limit also limits them.
        self._deferred_tasks: set[asyncio.Task[None]] = set()
        # Lets one request at a time encode its deferred topics.
        self._encoding_lock = asyncio.Lock()

    def handle(self, connection: Connection, header: RequestHeader, frame: memoryview) -> bytes | Pending:
        """Handle one request. Raises DecodeError."""
        request = decode_metadata(frame, header.body_offset, header.api_version)
        builder = _ResponseBuilder(self._broker, header.api_version, connection, request)
        cache = self._cache(builder)
        # All clients that request every topic, and that no ACLs restrict, get the same bytes except for the correlation id.
        is_everything = request.topics is None and builder.permissions is None
        if is_everything and cache.everything is not None:
            return with_correlation_id(cache.everything, header.correlation_id)
        if request.topics is None:
            names = sorted(self._broker.view.topics)
            entries = [builder.topic(cache, name) for name in names if builder.shows(name)]
        else:
            entries = builder.requested_topics(cache, request.topics, self._auto_creation)
            if builder.errors and not connection.listener.internal:
                self._errors.update((KEY, code) for code in builder.errors)
        topics = [entry for entry in entries if isinstance(entry, bytes)]
        has_deferred_topics = len(topics) < len(entries)
        if has_deferred_topics:
            pending = Pending(mute=True)
            finish = self._finish(builder, cache, entries, header.correlation_id, pending)
            task = asyncio.get_running_loop().create_task(finish, name="metadata")
            self._deferred_tasks.add(task)
            task.add_done_callback(self._deferred_tasks.discard)
            return pending
        response = builder.encode(cache, topics)
        if is_everything:
            cache.everything = response
        return with_correlation_id(response, header.correlation_id)

    async def _finish(
        self,
        builder: _ResponseBuilder,
        cache: _Cache,
        entries: list[_Entry],
        correlation_id: int,
        pending: Pending,
    ) -> None:
        """Encode the deferred topics of a request and respond. Requests take turns, so later ones find a full cache."""
        try:
            async with self._encoding_lock:
                await asyncio.sleep(0)  # so that a queue of requests is not served in one step
                topics = []
                for entry in entries:
                    if pending.lost:
                        return
                    if isinstance(entry, bytes):
                        topics.append(entry)
                    else:
                        topics.append(await builder.encode_deferred(cache, entry))
                pending.complete(with_correlation_id(builder.encode(cache, topics), correlation_id))
        except Exception:
            # Close the connection, so that the client retries instead of waiting forever.
            logger.exception("Metadata v%d failed", builder.version)
            builder.connection.close("Metadata failed", CloseReason.HANDLER_ERROR)

    def _cache(self, builder: _ResponseBuilder) -> _Cache:
        """Invalidate the cached bytes that are outdated, and return the cache for a request."""
        view = self._broker.view
        stale = view.stale_brokers()
        have_successors_changed = view.successors.version != self._successors_version
        if stale != self._stale or have_successors_changed or len(self._caches) >= _MAX_CACHES:
            self._caches.clear()
        elif view.version != self._view_version:
            self._forget(view.changed_since(self._view_version))
        self._view_version, self._stale = view.version, stale
        self._successors_version = view.successors.version
        cache = self._caches.get(builder.key)
        if cache is None:
            own_id = self._broker.config.broker_id
            cache = self._caches[builder.key] = _Cache(view, builder.listener, own_id, stale)
        return cache

    def _forget(self, changes: Sequence[Changed] | None) -> None:
        """Invalidate the changed topics, or everything if the brokers differ or the changes are unknown."""
        if changes is None:
            self._caches.clear()
            return
        # A change of a PartitionSet, such as an election, leaves the list of brokers alone, unless it fences a stale
        # broker. Any other change may affect that list.
        if self._stale or any(change.kind != PARTITION_SET for change in changes):
            # Most changes of a Lease only update its broker's reports, and a large cluster has many of them. A cache is
            # therefore dropped only if its brokers really differ.
            view, own_id = self._broker.view, self._broker.config.broker_id
            for key, cache in list(self._caches.items()):
                _, listener, _, _ = key
                if not cache.has_same_brokers(_Cache(view, listener, own_id, cache.stale)):
                    del self._caches[key]
        names = [name for change in changes for name in change.topics]
        for cache in self._caches.values():
            cache.forget(names)

    def close(self) -> None:
        """Stop waiting for topics that are being created, and drop unfinished responses."""
        self._auto_creation.close()
        for task in self._deferred_tasks:
            task.cancel()


class _ResponseBuilder:
    """Builds the response to one request."""

    __slots__ = (
        "_creations_tried",
        "_uncached_partitions",
        "broker",
        "connection",
        "errors",
        "key",
        "listener",
        "permissions",
        "request",
        "version",
    )

    def __init__(
        self, broker: BrokerApi, version: int, connection: Connection, request: MetadataRequest
    ) -> None:
        self._creations_tried = self._uncached_partitions = 0
        self.broker = broker
        self.connection = connection
        self.errors: list[ErrorCode] = []
        """The error of each topic that has failed."""
        self.version = version
        self.listener = connection.listener.name
        self.request = request
        self.permissions = broker.access.permissions(connection)
        self.key: _CacheKey = (
            version,
            self.listener,
            request.include_topic_authorized_operations,
            request.include_cluster_authorized_operations,
        )

    def encode(self, cache: _Cache, topics: list[bytes]) -> bytes:
        """Return the frame, with correlation id 0."""
        allowed = NOT_REQUESTED
        if self.request.include_cluster_authorized_operations:
            allowed = self.broker.access.cluster_operations(self.connection)
        return encode_metadata_response(
            self.version,
            0,
            cache.brokers,
            self.broker.cluster_id,
            cache.controller_id,
            topics,
            cluster_authorized_operations=allowed,
        )

    def shows(self, name: str) -> bool:
        """Return whether the client may describe a topic."""
        return self.permissions is None or self.permissions.may(DESCRIBE_TOPIC, name)

    def topic(self, cache: _Cache, name: str) -> _Entry:
        """Return the bytes of a topic that exists, from the cache if possible.

        If encoding the topic would take this request beyond `_PARTITIONS_PER_STEP`, the result is a `_Deferred` instead,
        which the caller passes to `encode_deferred` later.
        """
        allowed = self._operations(name)
        encoded = cache.topics.get(name, {}).get(allowed)
        if encoded is not None:
            return encoded
        topic = self.broker.view.topics[name]
        self._uncached_partitions += topic.partition_count
        if self._uncached_partitions > _PARTITIONS_PER_STEP:
            return _Deferred(topic, allowed)
        return self._finish_topic(cache, topic, list(self._encode_partitions(cache, topic)), allowed)

    async def encode_deferred(self, cache: _Cache, deferred: _Deferred) -> bytes:
        """Return the bytes of a topic in its newest state, and let other tasks run between steps."""
        view, allowed = self.broker.view, deferred.allowed
        newest = view.topic_by_id(deferred.topic.topic_id)
        topic = newest or deferred.topic
        encoded = cache.topics.get(topic.topic_name, {}).get(allowed)
        if newest is not None and encoded is not None:
            return encoded  # an earlier request has encoded it
        rows = []
        for row in self._encode_partitions(cache, topic):
            rows.append(row)
            self._uncached_partitions += 1
            if not self._uncached_partitions % _DEFERRED_PER_STEP:
                await asyncio.sleep(0)
        return self._finish_topic(cache, topic, rows, allowed)

    def _encode_partitions(self, cache: _Cache, topic: TopicView) -> Iterator[bytes]:
        successors = self.broker.view.successors
        for index, stored in topic.partitions():
            state = successors.redirect(topic.topic_id, index, stored)
            # The description is shared between partitions, so it lacks the index.
            error, _, *rest = _describe_state(state, cache.live, cache.reachable, cache.stale, self.version)
            yield encode_partition(self.version, MetadataPartition._make((error, index, *rest)))
        # The state of these partitions is lost. They are listed without a leader, so that the topic does not seem to
        # shrink.
        for index in omitted_partitions(self.broker.view, topic):
            lost = MetadataPartition(ErrorCode.LEADER_NOT_AVAILABLE, index, NO_LEADER, UNKNOWN_EPOCH, (), ())
            yield encode_partition(self.version, lost)

    def _finish_topic(self, cache: _Cache, topic: TopicView, rows: list[bytes], allowed: int) -> bytes:
        """Encode a topic around its partitions, and cache it unless it changed between the steps."""
        name = topic.topic_name
        described = MetadataTopic(
            ErrorCode.NONE, name, topic.topic_id.bytes, is_internal(name), rows, allowed
        )
        encoded = encode_topic(self.version, described)
        if self.broker.view.topic_by_name(name) is topic:
            cache.topics.setdefault(name, {})[allowed] = encoded
        return encoded

    def requested_topics(
        self, cache: _Cache, items: list[tuple[bytes, str | None]], auto_creation: AutoCreation
    ) -> list[_Entry]:
        """Return the encoded topics for a request that names specific topics."""
        ids = dict.fromkeys(topic_id for topic_id, _ in items if topic_id != NO_UUID)
        if self.version < _FIRST_BY_ID:
            lacks_name = any(name is None for _, name in items)
            if ids or lacks_name:
                return [self._fail_topic(ErrorCode.INVALID_REQUEST, name, NO_UUID) for _, name in items]
        if ids:
            # As in Kafka, names are ignored if the request has any topic id.
            return [self._by_id(cache, topic_id) for topic_id in ids]
        names = dict.fromkeys(name for _, name in items if name is not None)
        return [self._by_name(cache, name, auto_creation) for name in names]

    def _by_id(self, cache: _Cache, topic_id: bytes) -> _Entry:
        topic = self.broker.view.topic_by_id(UUID(bytes=topic_id))
        if topic is None:
            return self._fail_topic(ErrorCode.UNKNOWN_TOPIC_ID, None, topic_id)
        denial = self.broker.access.denial(self.connection, DESCRIBE_TOPIC, topic.topic_name)
        if denial is not None:
            return self._fail_topic(denial.code, None, topic_id)
        return self.topic(cache, topic.topic_name)

    def _by_name(self, cache: _Cache, name: str, auto_creation: AutoCreation) -> _Entry:
        denial = self.broker.access.denial(self.connection, DESCRIBE_TOPIC, name)
        if denial is not None:
            return self._fail_topic(denial.code, name, NO_UUID)
        if self.broker.view.topic_by_name(name) is not None:
            return self.topic(cache, name)
        if not is_valid(name):
            error = ErrorCode.INVALID_TOPIC_EXCEPTION
        elif self.broker.view.is_lost(name):
            # The error is not counted, because the condition PartitionsLost already reports its cause.
            return self._encode_error(ErrorCode.LEADER_NOT_AVAILABLE, name, NO_UUID)
        elif self.request.allow_auto_topic_creation and is_enabled(self.broker):
            error = self._create(name, auto_creation)
            if error is ErrorCode.LEADER_NOT_AVAILABLE and not auto_creation.is_overdue(name):
                return self._encode_error(error, name, NO_UUID)  # normal during a creation, so not counted
        else:
            error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return self._fail_topic(error, name, NO_UUID)

    def _create(self, name: str, auto_creation: AutoCreation) -> ErrorCode:
        """Start to auto-create a topic if the client may, and return the error code to report for it now."""
        access = self.broker.access
        if not access.may(self.connection, CREATE_ON_CLUSTER):
            rejection = access.denial(self.connection, CREATE_TOPIC, name)
            if rejection is not None:
                return rejection.code
        self._creations_tried += 1
        if self._creations_tried > _MAX_CREATIONS_PER_REQUEST:
            return ErrorCode.LEADER_NOT_AVAILABLE  # the client retries
        return auto_creation.start(name, self.connection.actor)

    def _fail_topic(self, error: ErrorCode, name: str | None, topic_id: bytes) -> bytes:
        """Count a topic's error, and return the encoded topic."""
        self.errors.append(error)
        return self._encode_error(error, name, topic_id)

    def _encode_error(self, error: ErrorCode, name: str | None, topic_id: bytes) -> bytes:
        internal = name is not None and is_internal(name)
        allowed = self._operations(name) if name is not None else NOT_REQUESTED
        return encode_topic(self.version, MetadataTopic(error, name, topic_id, internal, (), allowed))

    def _operations(self, name: str) -> int:
        """Return the authorized operations field of a topic."""
        if not self.request.include_topic_authorized_operations:
            return NOT_REQUESTED
        return self.broker.access.operations(self.connection, ResourceType.TOPIC, name)
