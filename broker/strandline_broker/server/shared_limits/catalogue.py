"""Measures each limit at which the state of one application can make a broker reject the requests of others.

Limits that make room by themselves, such as those on idempotent producers and deleted topics, are not listed.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from strandline_broker.api import changes
from strandline_broker.coordinator import groups
from strandline_broker.security.quotas import MAX_QUOTAS
from strandline_broker.server.shared_limits.usage import Usage
from strandline_cluster.access import user_credentials
from strandline_cluster.model import CLIENT_QUOTAS_MANAGER, CREATED_BY_KAFKA_ADMIN
from strandline_cluster.partitions.internal_topics import (
    CONSUMER_OFFSETS,
    SHARE_GROUP_STATE,
    TRANSACTION_STATE,
)
from strandline_cluster.settings.cluster_settings import (
    MAX_BROKER_PARTITIONS,
    MAX_PARTITIONS,
    PartitionCapacity,
    count_replicas,
)
from strandline_cluster.validation.quantity import duration_in_words

if TYPE_CHECKING:
    from strandline_broker.api.share_delivery.service import ShareDelivery
    from strandline_broker.coordinator.id_limit import IdLimit
    from strandline_broker.coordinator.share import ShareCoordinator
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.group.shard import GroupSize
    from strandline_broker.server.coordinators import Coordinators
    from strandline_cluster.views.cache import ClusterCache

_FEWER_GROUPS: Final = (
    "Give the application a fixed group id, and delete its old groups with `strandline groups delete`. A lower "
    "offsets.retention.minutes expires empty groups sooner, except share groups."
)
_FEWER_CONSUMERS: Final = "Run fewer consumers, subscribe to fewer topics, or add brokers."


def measure_limits(
    view: ClusterCache,
    coordinators: Coordinators,
    share_delivery: ShareDelivery | None,
    bytes_by_user: Mapping[str, int] | None,
) -> Iterator[Usage]:
    """Yield the usage of each limit, without scanning ids or groups. `bytes_by_user` has the sizes of credentials."""
    yield from _transactional_ids(view, coordinators.transactions)
    yield from _groups(view, coordinators.groups)
    yield from _partitions(view)
    yield from _created_by_admin_clients(view)
    if coordinators.has_share_coordinator:
        yield _share_state(view, coordinators.share_coordinator)
    if share_delivery is not None:
        yield from _share_consumers(share_delivery)
    if bytes_by_user is not None:
        yield Usage(
            "users",
            used=sum(bytes_by_user.values()),
            maximum=user_credentials.MAX_BYTES,
            unit="bytes of credentials",
            remedy="Delete unused users.",
            amounts=bytes_by_user.items,
        )


def _failover_factor(view: ClusterCache, topic_name: str, led_count: int) -> float:
    """Estimate how a coordinator's state grows if another broker fails. The result is 1 if that has already happened."""
    topic = view.topic_by_name(topic_name)
    if topic is None or not led_count:
        return 1.0
    replicated = [state.replicas for _, state in topic.partitions() if len(state.replicas) > 1]
    if not replicated:
        return 1.0
    broker_count = len({broker for replicas in replicated for broker in replicas})
    led_after_failure = math.ceil(topic.partition_count / (broker_count - 1))
    # A broker that has just started leads too few partitions to extrapolate from them.
    max_factor = broker_count / (broker_count - 1)
    return max(1.0, min(led_after_failure / led_count, max_factor))


def _transactional_ids(view: ClusterCache, coordinator: TransactionCoordinator) -> Iterator[Usage]:
    limit, shards = coordinator.id_limit, list(coordinator.shards())
    factor = _failover_factor(view, TRANSACTION_STATE, len(shards))
    yield Usage(
        "transactional_ids",
        used=limit.count,
        maximum=limit.config.max_ids,
        unit="transactional ids per broker",
        remedy="Raise transactional_ids_max in spec.brokerConfig, or make the application reuse its ids, as Flink does "
        f"with the transaction naming strategy POOLING. {_savepoint_advice(limit)}",
        amounts=lambda: ((name, 1) for shard in shards for name, _ in shard.transactions()),
        failover_factor=factor,
    )
    yield Usage(
        "transactional_ids",
        used=limit.characters,
        maximum=limit.config.max_name_characters,
        unit="characters of transactional ids per broker",
        remedy=f"Use shorter or fewer ids, or lower transactional.id.expiration.ms. {_savepoint_advice(limit)}",
        amounts=lambda: ((name, len(name)) for shard in shards for name, _ in shard.transactions()),
        failover_factor=factor,
    )


def _savepoint_advice(limit: IdLimit) -> str:
    minimum_ms = limit.config.early_expiration_ms
    advice = f"At the limit, a running Flink job can rely only on savepoints younger than {duration_in_words(minimum_ms)}."
    if limit.expired_idle_ms is None:
        return advice
    # The age is rounded down, so that the status rarely changes.
    age_ms = limit.expired_idle_ms // minimum_ms * minimum_ms
    return f"{advice} The ids that last expired early were over {duration_in_words(age_ms)} old."


def _groups(view: ClusterCache, coordinator: groups.GroupCoordinator) -> Iterator[Usage]:
    shards = [slot.machine for slot in coordinator.active_slots()]
    factor = _failover_factor(view, CONSUMER_OFFSETS, len(shards))
    members = coordinator.member_usage

    def amounts(amount_of: Callable[[GroupSize], int]) -> Iterator[tuple[str, int]]:
        for shard in shards:
            for size in shard.group_sizes():
                yield size.group_id, amount_of(size)

    usage = partial(Usage, remedy=_FEWER_GROUPS, failover_factor=factor)
    yield usage(
        "groups",
        used=sum(shard.group_count for shard in shards),
        maximum=groups.MAX_GROUPS,
        unit="groups per broker",
        amounts=partial(amounts, lambda _: 1),
    )
    yield usage(
        "committed_offsets",
        used=sum(shard.offset_count for shard in shards),
        maximum=groups.MAX_OFFSETS,
        unit="committed offsets per broker",
        amounts=partial(amounts, attrgetter("offsets")),
    )
    yield usage(
        "committed_offsets",
        used=sum(shard.offset_text for shard in shards),
        maximum=groups.MAX_OFFSET_TEXT,
        unit="characters of offset metadata per broker",
        amounts=lambda: (amount for shard in shards for amount in shard.offset_metadata_lengths()),
    )
    yield usage(
        "group_members",
        used=members.members,
        maximum=groups.MAX_MEMBERS,
        unit="group members per broker",
        remedy="Close unused consumers, or add brokers.",
        amounts=partial(amounts, attrgetter("members")),
    )
    yield usage(
        "group_metadata",
        used=members.metadata_bytes,
        maximum=groups.MAX_METADATA_BYTES,
        unit="bytes of group metadata per broker",
        remedy=f"{_FEWER_CONSUMERS} Delete unused groups with `strandline groups delete`.",
        amounts=partial(amounts, attrgetter("metadata_bytes")),
    )


def _share_state(view: ClusterCache, coordinator: ShareCoordinator) -> Usage:
    # The code of share groups is loaded only when a cluster uses them.
    from strandline_broker.share.coordinator.shard import MAX_STATE_BYTES

    shards = [slot.machine for slot in coordinator.active_slots()]
    return Usage(
        "share_state",
        used=sum(shard.size_bytes for shard in shards),
        maximum=MAX_STATE_BYTES // 2,  # New share partitions get only half.
        unit="bytes of share state per broker",
        remedy="Delete unused share groups with `strandline groups delete`, because they never expire.",
        amounts=lambda: (amount for shard in shards for amount in shard.state_sizes()),
        failover_factor=_failover_factor(view, SHARE_GROUP_STATE, len(shards)),
    )


def _share_consumers(delivery: ShareDelivery) -> Iterator[Usage]:
    from strandline_broker.api.share_delivery.sessions import MAX_SESSION_PARTITIONS  # as in `_share_state`
    from strandline_broker.share_delivery.cache import MAX_SHARE_PARTITIONS

    session_sizes = delivery.sessions.sizes()
    yield Usage(
        "share_sessions",
        used=len(session_sizes),
        maximum=delivery.sessions.max_sessions,
        unit="share sessions per broker",
        remedy="Run fewer share consumers, or raise group.share.max.share.sessions.",
        amounts=lambda: ((group_id, 1) for group_id, _ in session_sizes),
    )
    yield Usage(
        "share_session_partitions",
        used=sum(size for _, size in session_sizes),
        maximum=MAX_SESSION_PARTITIONS,
        unit="partitions in the share sessions of a broker",
        remedy=_FEWER_CONSUMERS,
        amounts=lambda: session_sizes,
    )
    yield Usage(
        "share_partitions",
        used=len(delivery.partitions),
        maximum=MAX_SHARE_PARTITIONS,
        unit="share partitions per broker",
        remedy="Run fewer share groups, or add brokers.",
        amounts=lambda: delivery.partitions.counts_by_group().items(),
    )


def _partitions(view: ClusterCache) -> Iterator[Usage]:
    capacity = PartitionCapacity(view.cluster, len(view.leases))
    yield Usage(
        "partitions",
        used=view.partition_count,
        maximum=capacity.max_partitions,
        unit="partitions in the cluster",
        remedy=f"Delete unused topics, or raise {MAX_PARTITIONS} in spec.config.",
        amounts=lambda: ((name, topic.partition_count) for name, topic in list(view.topics.items())),
    )
    yield Usage(
        "partitions",
        used=view.replica_count,
        maximum=capacity.max_replicas,
        unit="replicas in the cluster",
        remedy=f"Delete unused topics, add brokers, or raise {MAX_BROKER_PARTITIONS} in spec.config.",
        amounts=lambda: (
            (name, sum(map(count_replicas, topic.slices))) for name, topic in list(view.topics.items())
        ),
    )


def _created_by_admin_clients(view: ClusterCache) -> Iterator[Usage]:
    state, parts = view.state, view.access_rules()
    if state is not None:
        yield Usage(
            "configured_groups",
            used=len(state.group_configs),
            maximum=changes.MAX_GROUPS,
            unit="groups with their own configuration",
            remedy="Delete the configs of unused groups with `kafka-configs.sh --alter --delete-config`.",
            amounts=lambda: ((group_id, 1) for group_id in state.group_configs),
        )
    if parts is None:
        return
    rules = [rule for part in parts if part.managed_by == CREATED_BY_KAFKA_ADMIN for rule in part.rules]
    yield Usage(
        "access_rules",
        used=len(rules),
        maximum=changes.MAX_RULES_OF_CLIENTS,
        unit="ACLs created by Kafka clients",
        remedy="Delete unused ACLs, or replace them with prefixed ones.",
        amounts=lambda: ((rule.principal, 1) for rule in rules),
    )
    quotas = [quota for part in parts if part.managed_by == CLIENT_QUOTAS_MANAGER for quota in part.quotas]
    yield Usage(
        "client_quotas",
        used=len(quotas),
        maximum=MAX_QUOTAS,
        unit="quota entities set by Kafka clients",
        remedy="Delete unused quotas, or replace them with a default quota.",
        amounts=lambda: ((quota.entity.user or quota.entity.client_id or "<default>", 1) for quota in quotas),
    )
