"""Validates the topic admin requests of Kafka clients, and builds the Topic objects that record them.

Strandline has no Kafka controller. A broker stores an admin request as a *Topic object*, a Kubernetes resource, and the
operator applies it later (docs/design/cluster.md#objects). Whatever Kafka's controller would reject must therefore be
rejected here, before the object is written, with Kafka's error codes and in Kafka's order. `plan_topic` does that for a
new topic, and `check_partition_count` for additional partitions. `api.topic_changes` then does the writing.

Two further sets of rules have no equivalent in Kafka. The first is the policy `Cluster.spec.kafkaAdmin`, which keeps
clients from changing what is managed through manifests in Git:

| policy | what Kafka clients may do |
|---|---|
| `All` | Everything, including changes that affect all topics or clients: defaults, broker settings, ACLs and quotas. |
| `CreatedByKafka` | Create topics, change the topics that clients created, and administer groups, leaders and users. |
| `None` | Only produce, consume, and commit or delete offsets. |

The second concerns the prefixes and limits of tenants (`cluster.access.tenancy`). The operator enforces these limits again,
because concurrent requests can each pass the check here.

The checks read the `view`, this broker's cached copy of the cluster store. Only `find_topic` reads the store itself. A
*factor* is a replication factor.

Source: Apache Kafka 4.2, `org.apache.kafka.common.internals.Topic`, `ReplicationControlManager.createTopics`,
`createPartitions` and `validateManualPartitionAssignment`.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from strandline_broker.api.brokers import is_live
from strandline_broker.api.context import BrokerSettings
from strandline_broker.api.repeated_defaults import omit_default_min_isr, omit_default_uploads
from strandline_broker.limits import LimitReached
from strandline_broker.membership.leaving import placement_obstacle
from strandline_cluster.access import tenancy
from strandline_cluster.model import (
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CLUSTER,
    LABEL_CREATED_BY,
    MALFORMED,
    TOPIC,
    TOPIC_FINALIZER,
    DefaultFactor,
    Object,
    Topic,
    new_object,
    slug,
    topic_object_name,
)
from strandline_cluster.partitions.default_replicas import default_factor, min_insync_replicas
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.partitions.placement import ANNOTATION_REPLICA_ASSIGNMENT, MAX_TEXT, format_assignment
from strandline_cluster.partitions.transitions import is_reassigning, target_of
from strandline_cluster.settings import topic_config
from strandline_cluster.settings.cluster_settings import PartitionCapacity, config_defaults, has_tiering
from strandline_cluster.settings.mirroring import mirror_rejection
from strandline_cluster.settings.perf_topics import is_perf_topic
from strandline_cluster.settings.topic_config import InvalidTopicConfig
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import ClusterStore, NotFound, Operation
from strandline_cluster.views.cache import ClusterCache, TopicView
from strandline_protocol.errors import ErrorCode, KafkaError

MAX_NAME_LENGTH = 249
"""Kafka's limit for the name of a topic."""
MAX_PARTITIONS = 10_000
"""The most partitions of one topic. The schema of Topic objects has the same limit."""
_LEGAL_NAME = re.compile(r"[a-zA-Z0-9._-]+", re.ASCII)
_DEFAULT = -1
"""A partition count or replication factor that asks for the default."""


def is_internal(name: str) -> bool:
    """Return whether this is one of the cluster's internal topics."""
    return name in INTERNAL_TOPICS


def is_valid(name: str) -> bool:
    """Return whether Kafka allows this topic name."""
    return (
        name not in (".", "..") and len(name) <= MAX_NAME_LENGTH and _LEGAL_NAME.fullmatch(name) is not None
    )


def check_name(name: str) -> None:
    """Raise KafkaError(INVALID_TOPIC_EXCEPTION) if Kafka does not allow this topic name."""
    if not name:
        why = "the empty string is not allowed"
    elif name in (".", ".."):
        why = "'.' or '..' is not allowed"
    elif len(name) > MAX_NAME_LENGTH:
        why = f"the length of '{name}' is longer than the max allowed length {MAX_NAME_LENGTH}"
    elif _LEGAL_NAME.fullmatch(name) is None:
        why = f"'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    else:
        return
    raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {why}")


def check_collision(name: str, existing: Iterable[str], is_shown: Callable[[str], bool]) -> None:
    """Raise KafkaError(INVALID_TOPIC_EXCEPTION) if the name differs from an existing one only in '.' versus '_'.

    Such names would collide in Kafka's metrics. `is_shown` returns whether the client may learn that a topic exists. If it
    may not, the message does not name the other topic.
    """
    if "." not in name and "_" not in name:
        return
    unified = name.replace(".", "_")
    for other in existing:
        if len(other) == len(name) and other != name and other.replace(".", "_") == unified:
            description = "a topic that differs only in '.' and '_'"
            if is_shown(other):
                description = f"existing topic: {other}"
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic '{name}' collides with {description}")


def kafka_admin(view: ClusterCache) -> str:
    """Return the `kafkaAdmin` policy in effect.

    If the Cluster object has been deleted, its last policy still applies. If this broker has never seen a Cluster, the
    strictest policy applies.
    """
    cluster = view.last_cluster
    return cluster.kafka_admin if cluster is not None else "None"


def may_create(view: ClusterCache) -> bool:
    """Return whether Kafka clients may create topics."""
    return kafka_admin(view) != "None"


def check_create(view: ClusterCache) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if Kafka clients may not create topics."""
    if not may_create(view):
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            "Kafka clients may not create topics of this cluster (kafkaAdmin: None); "
            "apply a Topic resource instead",
        )


def check_change(view: ClusterCache, topic: Topic | None) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if Kafka clients may not change or delete a topic.

    `topic` is the Topic object, or None if the topic has none.
    """
    policy = kafka_admin(view)
    if policy == "All":
        return
    if policy == "CreatedByKafka" and topic is not None and topic.created_by_kafka_admin:
        return
    if policy == "None":
        why = "Kafka clients may not change topics of this cluster"
    else:
        why = "Kafka clients may change only topics that a Kafka client created"
    raise KafkaError(
        ErrorCode.POLICY_VIOLATION, f"{why} (kafkaAdmin: {policy}); change its Topic resource instead"
    )


def check_owner(topic: TopicView) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if a Topic object in a tenant's namespace manages the topic.

    A change would have to be written to that object, and brokers have no permission to write in that namespace.
    """
    owner = topic.slices[0].owner
    if owner is not None and owner.topic:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Topic '{topic.topic_name}' is managed by the Topic {owner.topic} in namespace {owner.namespace}; "
            "change that resource instead",
        )


def check_tenant_limits(
    view: ClusterCache,
    name: str,
    *,
    partitions: int = 0,
    config: Mapping[str, str] | None = None,
    planned: Iterable[NewTopic] = (),
) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if more partitions or new settings of a topic exceed its tenant's limits.

    `partitions` is the number of partitions to add, and `config` has the requested settings. `planned` are the topics that
    the same request is already creating, which count as used although the view may not show them yet.
    """
    topic = view.topic_by_name(name)
    owner = topic.slices[0].owner if topic is not None else None
    tenant = tenancy.tenant_of_topic(tenancy.recorded_tenants(view.state), name, owner)
    if tenant is None or not tenant.limits:
        return
    is_new = topic is None
    sizes = _partition_counts(view.topics.values(), tenant.namespace)
    for other in planned:
        if other.name.startswith(tenant.prefix) and other.name not in view.topics:
            sizes.append(other.partitions)
    used = tenancy.Usage(len(sizes), sum(sizes))
    added = tenancy.Usage(1 if is_new else 0, partitions)
    # A deleted topic is hidden from clients, but keeps its data until it is purged. Such topics have a limit of their own.
    unpurged = (other for other in view.hidden_topics.values() if other.topic_id not in view.purged_ids)
    hidden_sizes = _partition_counts(unpurged, tenant.namespace)
    hidden = tenancy.Usage(len(hidden_sizes), sum(hidden_sizes))
    reason = tenancy.size_rejection(tenant, used, added, hidden)
    if not reason:
        # Kafka Streams always creates its repartition topics with unlimited retention. A new topic may therefore ask for
        # that, and gets the tenant's limit instead.
        reason = tenancy.retention_rejection(tenant, config or {}, allow_unlimited=is_new)
    if reason:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, reason)


def _partition_counts(topics: Iterable[TopicView], namespace: str) -> list[int]:
    """Return the partition count of each of these topics that a namespace owns."""
    counts = []
    for topic in topics:
        owner = topic.slices[0].owner
        if owner is not None and owner.namespace == namespace:
            counts.append(topic.partition_count)
    return counts


def check_admin(view: ClusterCache, what: str) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if `kafkaAdmin` forbids all administration by Kafka clients.

    This is the check for requests that change no Topic object. `what` names the operation in the error message, such as
    "delete groups".
    """
    if kafka_admin(view) == "None":
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"Kafka clients may not {what} of this cluster (kafkaAdmin: None)"
        )


def may_change_all(view: ClusterCache) -> bool:
    """Return whether Kafka clients may change every topic."""
    return kafka_admin(view) == "All"


def check_brokers(view: ClusterCache) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if Kafka clients may not change dynamic broker settings."""
    if not may_change_all(view):
        policy = kafka_admin(view)
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Kafka clients may not change settings of brokers (kafkaAdmin: {policy}), because they apply to all clients",
        )


def check_rules(view: ClusterCache, what: str = "ACLs") -> None:
    """Raise KafkaError(POLICY_VIOLATION) if Kafka clients may not change ACLs or quotas."""
    if not may_change_all(view):
        policy = kafka_admin(view)
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Kafka clients may not change {what} (kafkaAdmin: {policy}), because they apply to all clients",
        )


def check_rules_are_known(view: ClusterCache, what: str = "ACLs") -> None:
    """Raise KafkaError(REQUEST_TIMED_OUT) if this broker has not read the ACLs and quotas from the store yet.

    An empty response would tell the client that there are none, so the client gets a retriable error instead.
    """
    if view.access_rules() is None:
        raise KafkaError(
            ErrorCode.REQUEST_TIMED_OUT,
            f"This broker has not read the {what} from the cluster store yet; check the Cluster's status and try again.",
        )


def check_defaults(view: ClusterCache) -> None:
    """Raise KafkaError(POLICY_VIOLATION) if Kafka clients may not change topic defaults, which affect every topic."""
    policy = kafka_admin(view)
    if policy != "All":
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Kafka clients may not change defaults of topics (kafkaAdmin: {policy}), because they apply to all of them; "
            "change spec.config of the Cluster resource instead",
        )


def object_names(cluster: str, topic_name: str) -> Iterator[str]:
    """Yield the names that the Topic object of a client's topic may have, in the order of preference.

    The first name depends only on the topic, so it may be taken, for example by a topic of another cluster in the same
    namespace. The second name therefore includes a hash of both the cluster's and the topic's name.
    """
    yield topic_object_name(topic_name)
    digest = hashlib.sha256(f"{cluster}\0{topic_name}".encode()).hexdigest()[:10]
    yield f"{slug(topic_name)}-{digest}"


def new_topic_object(
    cluster: str,
    object_name: str,
    topic_name: str,
    *,
    partitions: int,
    replicas: int | None,
    config: Mapping[str, str],
    assignment: Mapping[int, Sequence[int]] | None = None,
    finalizers: tuple[str, ...] = (),
) -> Object:
    """Return a Topic object, not yet stored, with the label that marks it as created by a Kafka client.

    `replicas` is None for the cluster's default factor. `assignment` has the brokers of each partition if the client chose
    them. The spec has no field for that, so it becomes an annotation.
    """
    spec: dict[str, Any] = {"clusterRef": {"name": cluster}}
    if object_name != topic_name:
        spec["topicName"] = topic_name
    spec["partitions"] = partitions
    if replicas is not None:
        spec["replicas"] = replicas
    if config:
        spec["config"] = dict(config)
    if is_perf_topic(topic_name):
        spec["deletionGracePeriod"] = "0s"
    labels = {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN, LABEL_CLUSTER: cluster}
    annotations = {ANNOTATION_REPLICA_ASSIGNMENT: format_assignment(assignment)} if assignment else None
    return new_object(TOPIC, object_name, spec, labels=labels, annotations=annotations, finalizers=finalizers)


def read_topic(obj: Object) -> Topic | None:
    """Parse a stored Topic object, or return None if it is malformed."""
    try:
        return Topic.from_object(obj)
    except MALFORMED:
        return None


async def find_topic(store: ClusterStore, cluster: str, topic_name: str) -> Topic | None:
    """Return the Topic object that manages a Kafka topic, or None. Raises Unavailable.

    The names from `object_names` are tried first, because that usually avoids listing all Topics. If several objects name
    the topic, the one that the operator has accepted wins. Otherwise `Topic.precedence` decides, as in the operator.
    """
    for name in object_names(cluster, topic_name):
        try:
            topic = read_topic(await store.get(TOPIC, name))
        except NotFound:
            continue
        if topic is not None and _names_topic(topic, cluster, topic_name) and _is_accepted(topic):
            return topic
    objects, _ = await store.list(TOPIC)
    candidates = []
    for obj in objects:
        topic = read_topic(obj)
        if topic is not None and _names_topic(topic, cluster, topic_name):
            candidates.append(topic)
    accepted = [candidate for candidate in candidates if _is_accepted(candidate)]
    if accepted:
        candidates = accepted
    return min(candidates, key=lambda candidate: candidate.precedence, default=None)


def _names_topic(topic: Topic, cluster: str, topic_name: str) -> bool:
    return topic.cluster == cluster and topic.topic_name == topic_name


def _is_accepted(topic: Topic) -> bool:
    """Return whether the operator has chosen this Topic to manage its topic.

    The operator adds the finalizer only to that Topic. A copied or superseded Topic has it too, but reports a conflict.
    """
    conditions = topic.status.get("conditions") or ()
    has_conflict = any(condition.get("type") == "ResourceConflict" for condition in conditions)
    return TOPIC_FINALIZER in topic.meta.finalizers and not has_conflict


@dataclass(frozen=True, slots=True)
class NewTopic:
    """A validated topic to create."""

    name: str
    partitions: int
    replicas: int
    """The replication factor.

    If `default` is set, this is only an estimate from the brokers that are live now, and the operator chooses the real
    number.
    """
    config: Mapping[str, str] = field(default_factory=dict)
    """The validated settings that the topic overrides."""
    assignment: Mapping[int, Sequence[int]] = field(default_factory=dict)
    """The brokers of each partition, if the client chose them."""
    default: DefaultFactor | None = None
    """The default replication factor, if the client chose none."""

    @property
    def counted_replicas(self) -> int:
        """The replicas that each partition counts toward `broker.max.partitions`."""
        return self.default.counted_replicas if self.default is not None else self.replicas


def plan_topic(
    view: ClusterCache,
    settings: BrokerSettings,
    name: str,
    *,
    partitions: int = _DEFAULT,
    replicas: int = _DEFAULT,
    configs: Iterable[tuple[str, str | None]] = (),
    assignments: Mapping[int, Sequence[int]] | None = None,
    is_shown: Callable[[str], bool] = lambda _: True,
    planned: Iterable[NewTopic] = (),
) -> NewTopic:
    """Validate a new topic with Kafka's checks, in Kafka's order. Raises KafkaError.

    `assignments` maps partitions to replicas, and requires `partitions` and `replicas` to be -1. `is_shown` returns whether
    the client may learn that another topic exists. `planned` are the topics that the same request is already creating.
    """
    check_create(view)
    _check_new_name(view, name, is_shown)
    config = _check_configs(view, configs)
    # This broker is evidently alive, although the store may still show it as starting.
    live_ids = sorted(
        broker_id
        for broker_id, lease in view.leases.items()
        if is_live(lease) or broker_id == settings.broker_id
    )
    if assignments:
        if replicas != _DEFAULT or partitions != _DEFAULT:
            what = "replication factor" if replicas != _DEFAULT else "numPartitions"
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"A manual partition assignment was specified, but {what} was not set to -1.",
            )
        replicas = _check_assignments(view, assignments, live_ids)
        partitions = len(assignments)
    elif replicas < _DEFAULT or replicas == 0:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        )
    elif partitions < _DEFAULT or partitions == 0:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value."
        )
    partitions = settings.num_partitions if partitions == _DEFAULT else partitions
    plan = NewTopic(name, partitions, replicas, config, assignments or {})
    if replicas == _DEFAULT:
        plan = _with_default_factor(view, settings, plan, len(live_ids))
    config = omit_default_min_isr(config, {}, config_defaults(view).merged, plan.replicas)
    plan = replace(plan, config=config)
    _check_size(plan, len(live_ids))
    check_tenant_limits(view, name, partitions=plan.partitions, config=config, planned=planned)
    return plan


def _check_new_name(view: ClusterCache, name: str, is_shown: Callable[[str], bool]) -> None:
    """Raise KafkaError unless a client may give a new topic this name."""
    check_name(name)
    check_collision(name, view.topics, is_shown)
    if view.topic_by_name(name) is not None:
        raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
    if view.is_lost(name):
        raise KafkaError(
            ErrorCode.TOPIC_ALREADY_EXISTS,
            f"Topic '{name}' already exists, but its partitions are lost; see the status of the Cluster.",
        )
    if is_internal(name):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Topic '{name}' is internal and is created by the cluster."
        )


def _with_default_factor(
    view: ClusterCache, settings: BrokerSettings, plan: NewTopic, live_count: int
) -> NewTopic:
    """Return the plan with the default replication factor.

    If too few brokers are live, the factor is lowered to their number, but not below the topic's `min.insync.replicas`.
    """
    broker_count = view.cluster.replicas if view.cluster is not None else live_count
    default = default_factor(view.cluster, settings.default_replication_factor).capped(broker_count)
    minimum = min_insync_replicas({**config_defaults(view).merged, **plan.config})
    # With a default of 3 and `min.insync.replicas=2`, two live brokers give 2 replicas. One live broker also gives 2, which
    # `_check_size` then rejects.
    replicas = min(default.replicas, max(live_count, minimum))
    return replace(plan, replicas=replicas, default=default)


def current_factor(topic: TopicView) -> int:
    """Return the factor that a topic has now, judging by its first partition. A running reassignment counts as done."""
    return len(target_of(topic.slices[0].partitions[0]))


def nominal_factor(topic_object: Topic, topic: TopicView) -> int:
    """Return the factor that a topic is meant to have, which its partitions may not have reached.

    This is the Topic's `spec.replicas`, or else the default factor that is recorded for the topic. If there is neither, the
    partitions decide. A partition that a client has reassigned to another number of replicas has the intended number in
    `overrides_factor`.
    """
    if topic_object.declares_replicas:
        return topic_object.replicas
    default = topic.slices[0].default_factor
    if default is not None:
        return default.replicas
    return max(state.overrides_factor or len(target_of(state)) for _, state in topic.partitions())


def remaining_capacity(view: ClusterCache) -> PartitionCapacity:
    """Return a tally of the existing partitions against the cluster's limits.

    Create one for each request. The request reserves its new partitions in the tally, so that its topics are checked
    together.
    """
    capacity = PartitionCapacity(view.cluster, len(view.leases))
    capacity.add(view.partition_count, view.replica_count)
    return capacity


def reserve_partitions(capacity: PartitionCapacity, partitions: int, factor: int) -> None:
    """Reserve capacity for new partitions, or raise KafkaError(POLICY_VIOLATION)."""
    _raise_if_exceeded(capacity.take(partitions, factor))


def reserve_replica_capacity(capacity: PartitionCapacity, replicas: int) -> None:
    """Reserve capacity for additional replicas, or raise KafkaError(POLICY_VIOLATION)."""
    _raise_if_exceeded(capacity.reserve_replicas(replicas))


def _raise_if_exceeded(reason: str) -> None:
    if reason:
        raise LimitReached("partitions", ErrorCode.POLICY_VIOLATION, reason)


def _check_configs(view: ClusterCache, configs: Iterable[tuple[str, str | None]]) -> dict[str, str]:
    """Return the validated overrides of a new topic. Raises KafkaError(INVALID_CONFIG)."""
    given: dict[str, str] = {}
    for name, value in configs:
        if value is None:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Null value not supported for topic configs: {name}")
        given[name] = value
    defaults, tiering = config_defaults(view).merged, has_tiering(view)
    given = omit_default_uploads(given, {}, defaults, tiering=tiering)
    try:
        checked = topic_config.validate(given, defaults=defaults, tiering=tiering)
    except InvalidTopicConfig as error:
        raise KafkaError(ErrorCode.INVALID_CONFIG, str(error)) from error
    rejection = mirror_rejection(checked, None)
    if rejection:
        raise KafkaError(ErrorCode.INVALID_CONFIG, rejection)
    return checked


def _check_size(plan: NewTopic, live_count: int) -> None:
    """Raise KafkaError if a new topic has too many partitions, or too many or too few replicas."""
    if plan.partitions > MAX_PARTITIONS:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"A topic can have at most {MAX_PARTITIONS} partitions, not {plan.partitions}.",
        )
    if plan.replicas > live_count:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"Unable to replicate the partition {plan.replicas} time(s): The target replication factor of "
            f"{plan.replicas} cannot be reached because only {live_count} broker(s) are registered.",
        )
    check_min_isr(plan.config, plan.replicas, is_new_topic=True)


def check_min_isr(config: Mapping[str, str], replicas: int, *, is_new_topic: bool = False) -> None:
    """Raise KafkaError(INVALID_CONFIG) if `min.insync.replicas` in a valid `config` exceeds the replication factor.

    Writes would succeed, because the effective minimum is capped at the factor, but with fewer copies than the user
    expects. The Topic's CRD has the same rule.
    """
    min_isr = topic_config.parse_value("min.insync.replicas", config.get("min.insync.replicas", "1"))
    if isinstance(min_isr, int) and min_isr > replicas:
        advice = "Raise the replication factor first, and then set min.insync.replicas in a separate step."
        if is_new_topic:
            advice = "Raise the replication factor, or lower min.insync.replicas."
        raise KafkaError(
            ErrorCode.INVALID_CONFIG,
            f"min.insync.replicas={min_isr} is above the replication factor {replicas}, so acks=all cannot get "
            f"that many copies. {advice}",
        )


def _check_assignments(
    view: ClusterCache, assignments: Mapping[int, Sequence[int]], live: Sequence[int]
) -> int:
    """Validate a manual assignment and return its replication factor."""
    factor = 0  # the first partition may have any number of replicas
    for brokers in assignments.values():
        why = assignment_problem(view, brokers, factor)
        if why:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment includes {why}"
            )
        factor = len(brokers)
    if set(assignments) != set(range(len(assignments))):
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "partitions should be a consecutive 0-based integer sequence",
        )
    for index, brokers in assignments.items():
        check_live_replica(index, brokers, live)
    check_assignment_size(assignments)
    return factor


def check_live_replica(index: int, brokers: Iterable[int], live: Collection[int]) -> None:
    """Raise KafkaError unless a new partition has a live broker that can lead it."""
    if not any(broker in live for broker in brokers):
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"All brokers specified in the manual partition assignment for partition {index} are fenced or in controlled "
            "shutdown.",
        )


def check_assignment_size(assignments: Mapping[int, Sequence[int]]) -> None:
    """Raise KafkaError if an assignment is too large for the Topic's annotation."""
    if len(format_assignment(assignments)) > MAX_TEXT:
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment is too large; give the number of partitions and a replication factor instead.",
        )


def assignment_problem(
    view: ClusterCache, brokers: Sequence[int], factor: int = 0, *, held: Collection[int] = ()
) -> str:
    """Return what is wrong with the brokers that a client has chosen for a partition, or an empty string if nothing is.

    The text completes the sentence "The manual partition assignment includes ...". `factor` is the required number of
    replicas, or 0 for any. `held` lists the brokers that already have a replica of the partition, because a cordoned broker
    may keep its replica but may not get a new one.
    """
    if not brokers:
        return "an empty replica list."
    cluster, state, leases = view.cluster, view.state, view.leases
    for broker in brokers:
        if brokers.count(broker) > 1:
            return f"the broker {broker} more than once."
        if broker not in leases:
            return f"broker {broker}, but no such broker is registered."
        why = placement_obstacle(broker, cluster, state, leases[broker], holds=broker in held)
        if why:
            return f"broker {broker}, which {why}."
    if factor and len(brokers) != factor:
        return (
            f"a partition with {len(brokers)} replica(s), but this is not consistent with previous "
            f"partitions, which have {factor} replica(s)."
        )
    return ""


def check_partition_count(
    view: ClusterCache, name: str, count: int, assignments: Sequence[Sequence[int]] | None
) -> TopicView:
    """Validate an increase to `count` partitions and return the topic. Raises KafkaError.

    `assignments` lists the brokers of each new partition, or is None to let the cluster place them.
    """
    topic = view.topic_by_name(name)
    if topic is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic.")
    if is_internal(name):
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"{name} is internal; the cluster decides its partitions"
        )
    if any(is_reassigning(state) for _, state in topic.partitions()):
        raise KafkaError(
            ErrorCode.REASSIGNMENT_IN_PROGRESS,
            f"A partition reassignment is in progress for the topic '{name}'; try again when it is done.",
        )
    current = topic.partition_count
    if count == current:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Topic already has {current} partition(s).")
    _check_increase(name, current, count)
    if count > MAX_PARTITIONS:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"A topic can have at most {MAX_PARTITIONS} partitions, not {count}.",
        )
    if assignments is not None:
        _check_new_assignments(view, topic, count - current, assignments)
    check_owner(topic)
    check_tenant_limits(view, name, partitions=count - current)
    return topic


def partition_count_patch(
    topic_object: Topic, topic: TopicView, count: int, assignments: Sequence[Sequence[int]] | None
) -> list[Operation]:
    """Return the patch that sets a Topic to `count` partitions, which is empty if it already has that count.

    Raises KafkaError(INVALID_PARTITIONS) if a concurrent request has set a higher count.
    """
    if topic_object.partitions == count:
        return []
    _check_increase(topic.topic_name, topic_object.partitions, count)
    patch: list[Operation] = [{"op": "add", "path": "/spec/partitions", "value": count}]
    if assignments is not None:
        first_new_index = count - len(assignments)
        text = format_assignment(dict(enumerate(assignments, first_new_index)))
        # A JSON patch cannot add a key to a map that does not exist, so the first annotation must create the map.
        if topic_object.meta.annotations:
            path = pointer("metadata", "annotations", ANNOTATION_REPLICA_ASSIGNMENT)
            patch.append({"op": "add", "path": path, "value": text})
        else:
            value = {ANNOTATION_REPLICA_ASSIGNMENT: text}
            patch.append({"op": "add", "path": "/metadata/annotations", "value": value})
    return patch


def _check_increase(name: str, current: int, count: int) -> None:
    if count < current:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"The topic {name} currently has {current} partition(s); {count} would not be an increase.",
        )


def _check_new_assignments(
    view: ClusterCache, topic: TopicView, additional: int, assignments: Sequence[Sequence[int]]
) -> None:
    """Raise KafkaError unless `assignments` has a valid list of brokers for each of the `additional` partitions."""
    if len(assignments) != additional:
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"Attempted to add {additional} additional partition(s), but only {len(assignments)} assignment(s) "
            "were specified.",
        )
    first_partition = topic.partition(0)
    assert first_partition is not None, "a topic has partitions"
    live_ids = [broker_id for broker_id, lease in view.leases.items() if is_live(lease)]
    # New partitions need the topic's factor. If a client has reassigned the first partition to another number of replicas,
    # that factor is in `overrides_factor`.
    factor = first_partition.overrides_factor or len(target_of(first_partition))
    for index, brokers in enumerate(assignments, start=topic.partition_count):
        why = assignment_problem(view, brokers, factor)
        if why:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment includes {why}"
            )
        check_live_replica(index, brokers, live_ids)
    check_assignment_size(dict(enumerate(assignments)))
