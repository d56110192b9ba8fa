"""Decides the next step in the life of one Topic object: creation, configuration, growth, deletion or undelete.

`decide_topic` compares a Topic with `World`, the controller's snapshot of the cluster, and returns the writes to make
and the problems to report. It does no I/O. The Kafka topic itself is stored in slices. A topic is *served* while clients
can see it. An *heir* is another Topic that declares the same topic, as after a rename.

    (no Topic) ──apply──▶ finalizer set ──▶ slices created ──▶ served ◀──────────────┐
                                                                 │                   │ re-applied: adopted
             Topic deleted, policy Retain or an heir: finalizer released, slices stay┘
                        Topic deleted, policy Delete: slices `deleting`, finalizer released
                              │                       ▲
              grace period over, id recorded          └─ re-applied with strandline.io/undelete: `deleting` taken back
              in ClusterState.purgedTopicIds, slices removed

Records are deleted only after an observed deletion. A Topic therefore gets its finalizer before its first PartitionSet, and
keeps the finalizer until its deletion policy has been applied.

`ownership` has the rules for a topic that passes to another Topic, and `undelete` selects the deleted topic to bring back.
`purges` decides on the last step, which needs no Topic.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from uuid import UUID

from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import Tenant, Usage
from strandline_cluster.model import ANNOTATION_RESTORED_FROM, TOPIC, TOPIC_FINALIZER, Topic, derive_topic_id
from strandline_cluster.model.partition_set import DEFAULT_GRACE_PERIOD_MS
from strandline_cluster.partitions import internal_topics, transitions
from strandline_cluster.partitions.placement import ANNOTATION_REPLICA_ASSIGNMENT, parse_assignment
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import plural
from strandline_cluster.settings import cluster_settings, topic_config
from strandline_cluster.settings.config_losses import config_losses
from strandline_cluster.settings.mirroring import MIRROR_SETTINGS, mirror_rejection, mirror_settings
from strandline_cluster.stores.store import Operation
from strandline_cluster.validation.quantity import format_time, parse_duration_ms
from strandline_operator.controller.actions import Action, Notice, Patch, Priority
from strandline_operator.controller.bucket.restore_as_of import retention_problem
from strandline_operator.controller.rollback import lost_topics
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.first_sync import allow_late_cluster
from strandline_operator.controller.topics import default_replicas, ownership
from strandline_operator.controller.topics.adoption import (
    adoption_patch,
    current_replicas,
    kept_retention_problems,
)
from strandline_operator.controller.topics.pending_retention import RetentionDecision, decide_retention
from strandline_operator.controller.topics.slices import (
    Placer,
    hide_slice,
    patch_slice,
    place,
    replication_factor,
)
from strandline_operator.controller.topics.undelete import (
    awaits_replacement,
    delete_replaced,
    mark_replacement,
    parse_topic_id,
    undelete_problems,
    undelete_target,
)
from strandline_operator.controller.users.tenants import admission_problem, limiting_tenant, remove_superseded
from strandline_operator.controller.world import ANNOTATION_UNDELETE, TopicSets, World


@dataclass(slots=True)
class Outcome:
    """The decision about one Topic. `factor` is the replication factor to move to; None leaves the replicas alone."""

    actions: list[Action] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    factor: int | None = None
    wake_at_ms: int | None = None
    """The wall-clock time at which the decision changes by itself."""
    retention: RetentionDecision | None = None
    """None if the settings of an existing topic were not evaluated."""


def decide_topic(world: World, topic: Topic, placer: Placer) -> Outcome:
    """Decide about an existing Topic object, including one that is being deleted."""
    outcome = Outcome()
    if topic.topic_name in internal_topics.INTERNAL_TOPICS:
        _reject_internal(topic, outcome)
        return outcome
    rejection = admission_problem(world, topic)
    if rejection is not None:
        # A rejected Topic manages no records, so its finalizer must not block the deletion of its namespace.
        actions = list(release_only(topic))
        if not actions:
            actions = list(remove_superseded(topic))
        return Outcome(actions, [rejection])
    owner = world.owner(topic.topic_name)
    if topic.deleting:
        return _decide_deletion(world, topic, is_owner=owner is topic)
    if owner is not None and owner is not topic:
        return _decide_conflict(world, topic, owner)
    if world.cluster is None:
        message = f"there is no Cluster {topic.cluster} in this namespace; create it, or delete this Topic"
        outcome.problems.append(allow_late_cluster(Problem(Reason.CLUSTER_NOT_FOUND, message), topic))
        return outcome
    loss = lost_topics.topic_problem(world, topic)
    if loss is not None:
        return Outcome(problems=[loss])
    sets = world.live_sets(topic.topic_name)
    preliminary = _decide_preliminaries(world, topic, sets)
    if preliminary is not None:
        return preliminary
    return _apply_spec(world, topic, sets, placer)


def _decide_preliminaries(world: World, topic: Topic, served: TopicSets | None) -> Outcome | None:
    """Return the step that must be stored before the Topic's spec is applied, or None if there is none."""
    if served is not None:
        postponed = _postpone_adoption(world, topic, served)
        if postponed is not None:
            return postponed
    preparation = prepare(world, topic, served)
    if preparation is not None:
        return Outcome([preparation], [_creating()])
    if served is not None:
        deletions = list(delete_replaced(world, topic, served))
        if deletions:
            return Outcome(deletions, [_creating()])
    return None


def _apply_spec(world: World, topic: Topic, sets: TopicSets | None, placer: Placer) -> Outcome:
    """Create, undelete or update the topic that a Topic manages. `sets` is None if the topic does not exist."""
    outcome = Outcome()
    outcome.actions += ownership.remove_client_label(topic)
    if sets is None:
        config = desired_config(world, topic, None, outcome.problems)
        _create_or_undelete(world, topic, config, outcome, placer)
        return outcome

    if not topic.declares_replicas:
        topic = replace(topic, replicas=current_replicas(sets))
    config = desired_config(world, topic, sets, outcome.problems)
    if config is not None:
        outcome.retention = decide_retention(world, topic, sets, config, placer.volume_fillers)
        outcome.problems += outcome.retention.problems
        config = outcome.retention.config
    _update(world, topic, sets, config, outcome, placer)
    outcome.actions += mark_replacement(world, topic, sets)
    outcome.problems += undelete_problems(world, topic, sets)
    outcome.problems += kept_retention_problems(topic, sets, world.topic_defaults)
    outcome.problems += default_replicas.minimum_problems(topic, sets)
    outcome.actions += default_replicas.forget_target(topic, sets)
    if not topic.declares_replicas:
        outcome.factor = None
    return outcome


def _postpone_adoption(world: World, topic: Topic, served: TopicSets) -> Outcome | None:
    """Return the decision about a new Topic that must not adopt the topic `served` yet, or None.

    If an undelete replaced an adopted topic, the adopted values would stay in the spec and apply to the undeleted records.
    """
    if TOPIC_FINALIZER in topic.meta.finalizers:
        return None
    marks = list(mark_replacement(world, topic, served))
    if marks:
        return Outcome(marks, [_creating()])
    if awaits_replacement(world, topic, served):
        return Outcome([*delete_replaced(world, topic, served)], undelete_problems(world, topic, served))
    return None


def _decide_conflict(world: World, topic: Topic, owner: Topic) -> Outcome:
    """Decide about a Topic whose topic is managed by another one."""
    conflict = Problem(Reason.RESOURCE_CONFLICT, _conflict_message(topic, owner))
    outcome = Outcome(problems=[ownership.pending_rename(topic, owner) or conflict])
    if topic.is_placeholder and not owner.is_foreign:
        outcome.actions += remove_superseded(topic)
    outcome.actions += ownership.remove_taken_over(world, topic, owner)
    return outcome


def _conflict_message(topic: Topic, owner: Topic) -> str:
    if topic.meta.namespace != owner.meta.namespace:
        place = f"namespace {owner.meta.namespace}" if owner.is_foreign else "the Cluster's namespace"
        return (
            f"the topic {topic.topic_name} is managed by a Topic in {place}; this Topic adopts it when that one is "
            "deleted with deletionPolicy Retain"
        )
    if topic.is_from_client and owner.is_declared:
        return f"the topic {topic.topic_name} is declared by the Topic {owner.name}, which replaces this one"
    if ANNOTATION_RESTORED_FROM in owner.meta.annotations:
        return (
            f"the topic {topic.topic_name} belongs to the Topic {owner.name}, which a restore created; delete that Topic "
            "with deletionPolicy Retain, and this Topic adopts the records"
        )
    return (
        f"the topic {topic.topic_name} belongs to the older Topic {owner.name}; delete this Topic, which leaves "
        f"the records alone, and make changes in {owner.name}. For a rename, delete {owner.name} instead, and this Topic "
        "adopts the records"
    )


def prepare(world: World, topic: Topic, served: TopicSets | None) -> Patch | None:
    """Return the write that must precede all others, or None if the Topic is already prepared.

    The write adds the finalizer. If the Topic adopts or undeletes a topic, the same write copies the values that the
    Topic omits into its spec (see `adoption`). A Topic with the finalizer has therefore finished its adoption, and a
    setting that is missing from its spec later was removed on purpose.
    """
    is_new = TOPIC_FINALIZER not in topic.meta.finalizers
    patch = add_finalizer(topic) if is_new else Patch(TOPIC, topic.name, topic.uid, (), ())
    adopted = None
    if served is None:
        adopted = undelete_target(world, topic)
    elif is_new:
        adopted = served
    operations: list[Operation] = []
    if adopted is not None:
        tiering = cluster_settings.has_tiering(world)
        operations = adoption_patch(topic, adopted, world.topic_defaults, tiering=tiering)
    if not operations:
        return patch if is_new else None
    message = f"topic {topic.topic_name} keeps the settings that the Topic omits; they were added to its spec"
    return replace(
        patch,
        tests=(("/metadata/resourceVersion", topic.resource_version),),
        operations=(*patch.operations, *operations),
        notices=(Notice(TOPIC, topic.name, "Adopted", message),),
    )


def _reject_internal(topic: Topic, outcome: Outcome) -> None:
    """Reject a Topic with an internal name, which only a store without a schema accepts. The real topic is not touched."""
    if topic.deleting:
        outcome.actions += release_only(topic)
        outcome.problems.append(Problem(Reason.DELETING, "being deleted"))
        return
    message = f"{topic.topic_name} is internal and created with the Cluster; delete this Topic, which changes nothing"
    outcome.problems.append(Problem(Reason.RESOURCE_CONFLICT, message))


def _update(
    world: World,
    topic: Topic,
    sets: TopicSets,
    config: dict[str, str] | None,
    outcome: Outcome,
    placer: Placer,
) -> None:
    """Update the config, the partition count and the replication factor of an existing topic."""
    wanted = topic.partitions
    if wanted < sets.partition_count:
        outcome.problems.append(
            Problem(
                Reason.NOT_SUPPORTED,
                f"the topic has {sets.partition_count} partitions, which cannot become {wanted} without losing records; "
                f"set spec.partitions to {sets.partition_count}",
            )
        )
    # Slices are missing while an earlier growth is unfinished.
    has_all_slices = [slice_.slice_index for slice_ in sets.slices] == list(range(len(sets.slices)))
    should_grow = wanted > sets.partition_count or not has_all_slices
    if should_grow and not world.settled:
        outcome.problems.append(_waiting_for_brokers(world))
        should_grow = False
    if default_replicas.target_of_topic(world, sets) is None:
        outcome.factor = _reachable_factor(world, topic, sets, placer, outcome.problems)

    if should_grow:
        factor = outcome.factor if outcome.factor is not None else replication_factor(sets.head)
        assignment = _chosen_replicas(topic, outcome.problems)
        sizing = default_replicas.size_new_partitions(world, topic, sets, factor, assignment or {})
        added = Usage(0, wanted - sets.partition_count)
        # Growth that has started must finish, or the topic would keep a gap. None skips the cluster's limit.
        counted = sizing.counted_replicas if has_all_slices else None
        is_reserved = _reserve_partitions(
            placer, limiting_tenant(world, topic), added, counted, outcome.problems
        )
        if is_reserved and _can_place(world, sizing, outcome.problems):
            if assignment is not None:
                present = {slice_.slice_index: slice_ for slice_ in sets.slices}
                slice_config = config if config is not None else dict(sets.head.config)
                outcome.actions += place(
                    world, topic, sets.topic_id, present, slice_config, sizing, placer, assignment
                )
                outcome.problems.append(_creating())
            return  # A change of the config waits for the next decision.
    if config is not None:
        outcome.actions += _reconfigure(topic, sets, config)


def _reachable_factor(
    world: World, topic: Topic, sets: TopicSets, placer: Placer, problems: list[Problem]
) -> int | None:
    """Return `spec.replicas`, and reserve capacity for it.

    If the change must wait, add the reason to `problems` and return None.
    """
    if not _needs_brokers(sets, topic.replicas):
        return topic.replicas
    if not world.settled:
        problems.append(_waiting_for_brokers(world))
        return None
    if not _enough_brokers(world, topic.replicas, problems):
        return None
    is_reserved = _reserve_replicas(placer, sets, topic.replicas, problems)
    return topic.replicas if is_reserved else None


def _needs_brokers(sets: TopicSets, factor: int) -> bool:
    """Return whether a partition has fewer replicas than `factor` and is not gaining any."""
    return any(
        len(state.replicas) - len(state.removing) < factor
        and len(transitions.target_of(state)) < factor
        and state.overrides_factor != factor
        for slice_ in sets.slices
        for state, _ in slice_.groups
    )


def was_deleted(world: World, topic: Topic) -> bool:
    """Return whether the topic that a Topic's status names is hidden or purged."""
    topic_id = _recorded_id(topic)
    return topic_id in world.purged or topic_id in world.inventory.deleted


def _recorded_id(topic: Topic) -> UUID | None:
    return parse_topic_id(topic.status.get("topicId") or "")


def _creation_problem(world: World, topic: Topic, topic_id: UUID) -> Problem | None:
    """Return why a Topic must not create an empty topic with this id."""
    if topic_id in world.purged or topic_id in world.inventory.deleted:
        message = (
            f"the topic {topic.topic_name} was deleted; delete this Topic, and apply it again for an empty topic. "
            f"{ANNOTATION_UNDELETE} brings the records back until they are purged"
        )
        return Problem(Reason.NOT_UNDELETED, message, Effect.BLOCKED)
    return None


def _reconfigure(topic: Topic, sets: TopicSets, config: dict[str, str]) -> Iterator[Action]:
    for slice_ in sets.slices:
        if slice_.config == config:
            continue
        changed = transitions.change_config(slice_, config)
        losses = "; ".join(config_losses(slice_.stored_config, changed.stored_config))
        notices: tuple[Notice, ...] = ()
        if losses and slice_ is sets.head:  # The topic gets one Event.
            message = f"topic {sets.topic_name}: {losses}"
            notices = (Notice(TOPIC, topic.name, "ProtectionReduced", message, warning=True),)
        yield patch_slice(slice_, changed, notices=notices)


def _create_or_undelete(
    world: World, topic: Topic, config: dict[str, str] | None, outcome: Outcome, placer: Placer
) -> None:
    """Undelete the topic that a Topic requests, or else create a new one. `config` is None if it is invalid."""
    deleted = undelete_target(world, topic)
    if deleted is not None:
        _undelete(world, topic, deleted, outcome, placer)
        return
    rejection = undelete_problems(world, topic, None)
    if rejection:
        # A new topic would take the name of the requested one.
        outcome.problems += rejection
        return
    if config is not None:
        _create(world, topic, config, outcome, placer)


def _undelete(world: World, topic: Topic, deleted: TopicSets, outcome: Outcome, placer: Placer) -> None:
    added = Usage(1, deleted.partition_count)
    is_reserved = _reserve_partitions(
        placer, limiting_tenant(world, topic), added, None, outcome.problems, is_undelete=True
    )
    if not is_reserved:
        return
    notice = Notice(
        TOPIC, topic.name, "Undeleted", f"topic {topic.topic_name} is back with its id and records"
    )
    for slice_ in deleted.slices:
        if not slice_.deleting:
            continue
        notices = (notice,) if slice_ is deleted.head else ()
        outcome.actions.append(patch_slice(slice_, transitions.unmark_deleting(slice_), notices=notices))
    outcome.problems.append(_creating())


def _create(world: World, topic: Topic, config: dict[str, str], outcome: Outcome, placer: Placer) -> None:
    if not world.settled:
        outcome.problems.append(_waiting_for_brokers(world))
        return
    assignment = _chosen_replicas(topic, outcome.problems)
    sizing = default_replicas.size_new_topic(world, topic, config, assignment or {})
    if not _can_place(world, sizing, outcome.problems):
        return
    topic_id = derive_topic_id(topic.uid, topic.topic_name)
    problem = _creation_problem(world, topic, topic_id)
    if problem is not None:
        outcome.problems.append(problem)
        return
    if assignment is None:
        return  # The assignment is invalid, which `_chosen_replicas` has reported.
    added = Usage(1, topic.partitions)
    is_reserved = _reserve_partitions(
        placer, limiting_tenant(world, topic), added, sizing.counted_replicas, outcome.problems
    )
    if not is_reserved:
        return
    outcome.actions += place(world, topic, topic_id, {}, config, sizing, placer, assignment)
    outcome.problems.append(_creating())


def desired_config(
    world: World, topic: Topic, sets: TopicSets | None, problems: list[Problem]
) -> dict[str, str] | None:
    """Return the config that a Topic's slices should have. If it cannot apply, add to `problems` and return None."""
    config = _effective_config(world, topic, sets, problems)
    if config is None:
        return None
    if sets is not None:
        problem = retention_problem(world, topic, sets, config)
        if problem is not None:
            problems.append(problem)
            return None
    return _with_mirror_settings(world, config, sets, problems)


def _effective_config(
    world: World, topic: Topic, sets: TopicSets | None, problems: list[Problem]
) -> dict[str, str] | None:
    """Return the Topic's config over the defaults. If it is invalid, add the reason to `problems` and return None.

    Dynamic broker defaults override the Cluster's. An invalid default is reported on the Cluster: a new topic ignores it,
    and an existing topic keeps its value.
    """
    assert world.cluster is not None
    defaults = dict(world.topic_defaults)
    if sets is not None:
        unusable = world.cluster.config.keys() - defaults.keys()
        defaults |= {name: text for name, text in sets.head.config.items() if name in unusable}
    try:
        own = topic_config.validate(
            topic.config,
            defaults=topic_config.effective(defaults),
            tiering=cluster_settings.has_tiering(world),
        )
    except topic_config.InvalidTopicConfig as error:
        problems.append(Problem(Reason.INVALID_CONFIG, f"spec.config: {error}"))
        return None
    # A cluster-wide default above the factor is allowed, because the effective value never exceeds the replica count.
    needed = int(own.get("min.insync.replicas", "1"))
    replicas = default_replicas.nominal_replicas(world, topic, sets)
    if needed > replicas:
        advice = f"spec.replicas {replicas}; lower it to that"
        if not topic.declares_replicas:
            advice = f"the replication factor {replicas}; lower it to that, or set spec.replicas"
        message = f"spec.config: min.insync.replicas is {needed}, and {advice}"
        problems.append(Problem(Reason.INVALID_CONFIG, message))
        return None
    config = {**defaults, **own}
    tenant = limiting_tenant(world, topic)
    if tenant is None:
        return config
    rejection = tenancy.retention_rejection(tenant, own, allow_unlimited=topic.is_generated)
    if not rejection:
        rejection = tenancy.policy_rejection(tenant, config)
    if rejection:
        problems.append(Problem(Reason.TENANT_LIMIT_EXCEEDED, f"spec.config: {rejection}"))
        return None
    return tenancy.cap_retention(tenant, config)


def _with_mirror_settings(
    world: World, config: dict[str, str], sets: TopicSets | None, problems: list[Problem]
) -> dict[str, str] | None:
    """Return the config with the mirror settings that any slice has, because these are never removed or reverted.

    If the config contradicts them, add the reason to `problems` and return None.
    """
    stored: dict[str, str] = {}
    if sets is not None:
        for slice_ in sets.slices:
            stored |= mirror_settings(slice_.config)
    rejection = mirror_rejection(config, stored if sets is not None else None)
    if rejection:
        problems.append(Problem(Reason.INVALID_CONFIG, f"spec.config: {rejection}"))
        return None
    others = {name: text for name, text in config.items() if name not in MIRROR_SETTINGS}
    return others | mirror_settings(config) | stored


def _chosen_replicas(topic: Topic, problems: list[Problem]) -> dict[int, tuple[int, ...]] | None:
    """Return the user's replica assignment. If it is invalid, add the reason to `problems` and return None."""
    try:
        return parse_assignment(topic.meta.annotations.get(ANNOTATION_REPLICA_ASSIGNMENT, "{}"))
    except ValueError as error:
        problems.append(Problem(Reason.INVALID_CONFIG, str(error)))
        return None


def _can_place(world: World, sizing: default_replicas.Sizing, problems: list[Problem]) -> bool:
    """Return whether enough brokers accept the replicas of new partitions. If not, add the reason to `problems`."""
    if sizing.default is None or not world.usable or sizing.factor <= len(world.usable):
        return _enough_brokers(world, sizing.factor, problems)
    problems.append(default_replicas.missing_brokers(world, "new partitions", sizing.factor))
    return False


def _enough_brokers(world: World, factor: int, problems: list[Problem]) -> bool:
    """Return whether `factor` brokers accept replicas. If not, add the reason to `problems`."""
    usable = world.usable
    if len(usable) >= factor:
        return True
    configured = world.cluster.replicas if world.cluster else 0
    if factor > configured:
        message = (
            f"{factor} replicas are requested, but the Cluster has {plural(configured, 'broker')}; lower spec.replicas "
            "or add brokers"
        )
        problems.append(Problem(Reason.NOT_ENOUGH_BROKERS, message))
    else:
        message = f"new partitions need {plural(factor, 'broker')}, and {len(usable)} of {configured} run"
        problems.append(Problem(Reason.NOT_ENOUGH_BROKERS, message, Effect.WAITING))
    return False


def _reserve_partitions(
    placer: Placer,
    tenant: Tenant | None,
    added: Usage,
    factor: int | None,
    problems: list[Problem],
    *,
    is_undelete: bool = False,
) -> bool:
    """Reserve capacity for new or undeleted partitions in `placer`, so that later Topics of this pass cannot use it too.

    The limits of `tenant` apply if there is one. `factor` is the number of replicas that each partition counts toward
    the cluster's limit, or None to skip that limit, as an undelete does. Return whether the capacity is available. If
    not, add the reason to `problems`.
    """
    if tenant is not None:
        rejection = placer.tenant_rejection(tenant, added, is_undelete=is_undelete)
        if rejection:
            problems.append(Problem(Reason.TENANT_LIMIT_EXCEEDED, rejection))
            return False
    if factor is not None:
        shortage = placer.room.take(added.partitions, factor)
        if shortage:
            problems.append(Problem(Reason.TOO_MANY_PARTITIONS, shortage))
            return False
    if tenant is not None:
        placer.count_for(tenant, added)
    return True


def _reserve_replicas(placer: Placer, sets: TopicSets, factor: int, problems: list[Problem]) -> bool:
    """Reserve capacity for the replicas that the existing partitions lack. Return whether it is available."""
    missing = sum(
        len(slice_.partitions) * max(0, factor - replication_factor(slice_)) for slice_ in sets.slices
    )
    rejection = placer.room.reserve_replicas(missing)
    if rejection:
        problems.append(Problem(Reason.TOO_MANY_PARTITIONS, rejection))
    return not rejection


def _creating() -> Problem:
    return Problem(Reason.CREATING, "partitions are being created")


def _waiting_for_brokers(world: World) -> Problem:
    expected = world.cluster.replicas if world.cluster else 0
    return Problem(
        Reason.WAITING_FOR_BROKERS,
        f"{len(world.live)} of {expected} brokers run; new partitions are placed when all do, or shortly after",
    )


def _decide_deletion(world: World, topic: Topic, *, is_owner: bool) -> Outcome:
    """Apply the deletion policy, then remove the finalizer. Each step follows from the stored state."""
    outcome = Outcome(problems=[Problem(Reason.DELETING, "being deleted")])
    if TOPIC_FINALIZER not in topic.meta.finalizers:
        return outcome
    sets = world.live_sets(topic.topic_name)
    if world.cluster is None or world.cluster.meta.deletion_timestamp is not None:
        # The Cluster's own deletionPolicy decides about the records, even if the controller runs for a last flush.
        message = (
            f"its Cluster {topic.cluster} is gone; nothing was done to the records of {topic.topic_name}"
        )
        outcome.actions.append(_release(topic, Notice(TOPIC, topic.name, "Released", message)))
    elif is_owner and lost_topics.is_deleted_by(world, topic, lost_topics.find_loss(world, topic.topic_name)):
        pass  # The ClusterState must first list the topic as abandoned.
    elif not is_owner or sets is None:
        outcome.actions.append(_release(topic, None))
    elif topic.deletion_policy != "Delete":
        message = _retained_message(topic, ownership.heir_of(world, topic))
        outcome.actions.append(_release(topic, Notice(TOPIC, topic.name, "Retained", message)))
    else:
        return _decide_delete_policy(world, topic, sets)
    return outcome


def _retained_message(topic: Topic, heir: Topic | None) -> str:
    fact = f"topic {topic.topic_name} stays, with its records"
    if heir is not None:
        return f"{fact}, and the Topic {heir.name} adopts it"
    return (
        f"{fact} (deletionPolicy Retain); re-apply the Topic to manage it again, or re-apply it with deletionPolicy "
        "Delete and delete it to purge it"
    )


def _decide_delete_policy(world: World, topic: Topic, sets: TopicSets) -> Outcome:
    """Hide the topic of a deleted Topic with deletionPolicy Delete, unless an heir declares it (see `ownership`)."""
    outcome = Outcome(problems=[Problem(Reason.DELETING, "being deleted")])
    heir = ownership.heir_of(world, topic)
    if heir is not None:
        message = f"topic {topic.topic_name} stays despite deletionPolicy Delete, because the Topic {heir.name} declares it"
        outcome.actions.append(_release(topic, Notice(TOPIC, topic.name, "HandedOver", message)))
        return outcome
    if topic.is_foreign and topic.foreign_namespace not in world.listed_tenants:
        return outcome  # The heir may be among the Topics that are not listed yet.

    deadline_ms = ownership.heir_deadline_ms(topic)
    if deadline_ms is None:
        # This Topic does not wait for an heir. A watch delivers the changes of one namespace in order, so an heir that was
        # created before the deletion would already have been found above.
        outcome.actions += _mark_deleted(world, topic, sets)
    elif world.now_ms < deadline_ms:
        return Outcome(problems=[ownership.waiting_for_heir(topic, deadline_ms)], wake_at_ms=deadline_ms)
    else:
        outcome.actions += (
            replace(patch, unless_heir_of=topic) for patch in _mark_deleted(world, topic, sets)
        )
    return outcome


def release_only(topic: Topic) -> Iterator[Action]:
    """Remove the finalizer without applying the deletion policy."""
    if TOPIC_FINALIZER in topic.meta.finalizers:
        yield _release(topic, None)


def _mark_deleted(world: World, topic: Topic, sets: TopicSets) -> Iterator[Patch]:
    """Yield the writes that hide a topic from clients and start its grace period. The records stay until `purges` acts."""
    try:
        grace_ms = parse_duration_ms(topic.deletion_grace_period)
    except ValueError:  # A store without a schema accepted the value.
        grace_ms = DEFAULT_GRACE_PERIOD_MS
    until = format_time(world.now_ms + grace_ms)
    message = (
        f"topic {topic.topic_name} is hidden now and purged after {until}; until then, re-apply the Topic with the "
        f"annotation {ANNOTATION_UNDELETE} to bring it back"
    )
    for slice_ in sets.slices:
        if slice_.deleting:
            continue
        notices = (Notice(TOPIC, topic.name, "Deleted", message),) if slice_ is sets.head else ()
        yield hide_slice(slice_, world.now_ms, topic.deletion_grace_period, notices)


def add_finalizer(topic: Topic) -> Patch:
    """Return the write of the finalizer, which ensures that the controller observes the Topic's deletion."""
    current = list(topic.meta.finalizers)
    return Patch(
        TOPIC,
        topic.name,
        topic.uid,
        (("/metadata/resourceVersion", topic.resource_version),),
        ({"op": "add", "path": "/metadata/finalizers", "value": [*current, TOPIC_FINALIZER]},),
    )


def _release(topic: Topic, notice: Notice | None) -> Patch:
    """Return the write that removes the finalizer, which lets Kubernetes finish deleting the Topic."""
    current = list(topic.meta.finalizers)
    remaining = [name for name in current if name != TOPIC_FINALIZER]
    return Patch(
        TOPIC,
        topic.name,
        topic.uid,
        (("/metadata/finalizers", current),),
        ({"op": "replace", "path": "/metadata/finalizers", "value": remaining},),
        priority=Priority.REMOVE,
        notices=(notice,) if notice else (),
    )
