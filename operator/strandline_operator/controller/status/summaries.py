"""Computes the status of Topics and of the Cluster. Pure.

A status has counts, identifying fields and conditions. This module collects the problems that the conditions report: those
that the decisions pass in, those of the partitions (`partition_counts`), of the bucket (`bucket_conditions`), and those
that brokers report (`health`).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from strandline_cluster.model import (
    LABEL_CLUSTER,
    BrokerLease,
    Cluster,
    ObjectMeta,
    Topic,
)
from strandline_cluster.model.cluster import STATUS_DEFAULT_AUTHORIZATION
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.risks import STATUS_RISKS
from strandline_operator.controller.actions import Notice, Patch, Priority
from strandline_operator.controller.brokers import suspension
from strandline_operator.controller.brokers.reassignments import factor_overrides, progress
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.bucket.restore_as_of import unapplied_problems
from strandline_operator.controller.bucket.restore_points import has_tails
from strandline_operator.controller.rollback import lost_topics
from strandline_operator.controller.status import health
from strandline_operator.controller.status.bucket_conditions import (
    bucket_findings,
    bucket_problems,
    has_tiering,
    topic_problems,
)
from strandline_operator.controller.status.cluster_entries import cluster_entries
from strandline_operator.controller.status.conditions import Problem, conditions
from strandline_operator.controller.status.partition_counts import Tally, count, partition_problems
from strandline_operator.controller.status.risks import cluster_risks
from strandline_operator.controller.status.topic_sizes import (
    topic_columns,
)
from strandline_operator.controller.topics.default_replicas import nominal_replicas
from strandline_operator.controller.topics.slices import replication_factor
from strandline_operator.controller.world import TopicSets, World

_NO_READY_POD: Final = Problem(Reason.WAITING_FOR_BROKERS, "the bootstrap Service has no ready pod yet")
_PLATFORM_FIELDS: Final = ("bootstrap", "listeners", "image", STATUS_DEFAULT_AUTHORIZATION, STATUS_RISKS)
_NAMED_BROKERS: Final = 5
"""The number of brokers whose stuck transactions one message quotes."""


def topic_status(
    world: World, topic: Topic, sets: TopicSets | None, problems: Sequence[Problem], factor: int | None
) -> dict[str, Any]:
    """Return the complete new status of a Topic.

    `sets` holds the topic's PartitionSets, or is None if there are none. `problems` are those that the caller has found,
    and this function adds the problems of the partitions. `factor` is the replication factor that the topic is moving
    to, or None if its replicas are left alone.
    """
    status: dict[str, Any] = {"observedGeneration": topic.meta.generation, "topicName": topic.topic_name}
    all_problems = list(problems)
    if any(problem.reason is Reason.PARTITIONS_LOST for problem in all_problems):
        status |= recorded_partitions(topic)
        loss = lost_topics.find_loss(world, topic.topic_name)
        if loss is not None:
            status["offline"] = lost_topics.offline_count(world, loss)
    elif sets is not None and sets.head.slice_index == 0:
        # The first PartitionSet is created last, so the creation of the topic is complete.
        counts = count(sets, world, factor)
        all_problems += partition_problems(counts, has_tails=has_tails(world))
        all_problems += topic_problems(topic.topic_name, world.tier_problems.get(sets.topic_id, ()))
        status |= _health_fields(world, topic, sets)
        all_problems += health.entry_problems(status.get("problems", ()))
        if counts.reassigning:
            all_problems.append(progress(world, sets, factor))
        all_problems += factor_overrides(sets, nominal_replicas(world, topic, sets))
        status |= {"topicId": str(sets.topic_id), "partitions": counts.partitions}
        status |= {"replicas": replication_factor(sets.head), **counts.status_fields()}
        status |= topic_columns(world.tiers, sets.topic_id, topic.status, tiering=has_tiering(world))
    elif not all_problems:
        all_problems.append(Problem(Reason.CREATING, "partitions are being created"))
    # The recorded partitions stay, unless the cluster is new or is being restored. The old status then describes the
    # cluster's predecessor. A cluster is new until a broker has registered.
    if world.leases and not restore.is_restoring(world):
        for key, recorded_value in recorded_partitions(topic).items():
            status.setdefault(key, recorded_value)
    status["conditions"] = conditions(
        suspension.topic_problems(world, all_problems),
        ready_message="every partition has a leader",
        generation=topic.meta.generation,
        previous=topic.status.get("conditions") or (),
        now_ms=world.now_ms,
    )
    return status


def recorded_partitions(topic: Topic) -> dict[str, Any]:
    """Return the topic id and the partition count from a Topic's current status, which a new status must keep.

    These fields are the evidence that the topic has existed. If its PartitionSets disappeared and the fields were gone
    too, the operator would create the topic again, empty, instead of reporting the loss.
    """
    return {key: topic.status[key] for key in ("topicId", "partitions") if key in topic.status}


def _health_fields(world: World, topic: Topic, sets: TopicSets) -> dict[str, Any]:
    """Return a Topic's `problems`, `verified`, `repaired` and `lost`."""
    reported = world.health.topics.get(sets.topic_id, health.TopicHealth())
    # The status may describe an earlier topic of this name.
    shown = topic.status if topic.status.get("topicId") == str(sets.topic_id) else {}
    groups = [group for slice_ in sets.slices for group in slice_.groups]
    copies = {
        "volume": sum(len(state.replicas) * partition_count for state, partition_count in groups),
        "bucket": sets.partition_count,
    }
    fields = health.history_fields(reported, copies, shown)
    if world.health.is_known:
        leaders = {state.leader for state, _ in groups}
        silent_leaders = world.health.silent.intersection(world.live_by_id, leaders)
        entries = health.problem_entries(reported.problems, silent_leaders, lambda _: sets.topic_name)
    else:
        entries = shown.get("problems", [])
    if entries:
        fields["problems"] = entries
    return fields


def cluster_status(world: World, tally: Tally, others: Sequence[Problem]) -> dict[str, Any]:
    """Return the status of the Cluster. `others` are the problems that other decisions and the platform have found."""
    assert world.cluster is not None
    cluster, counts = world.cluster, tally.total()
    running = len(world.live)
    missing = set(range(cluster.replicas)).difference(world.live_by_id)
    planned = _planned_absences(world, missing, others)
    problems = [_soften_if_planned(problem, planned) for problem in others]
    problems += partition_problems(counts, has_tails=has_tails(world))
    problems += bucket_problems(world)
    entries = cluster_entries(world)
    problems += [
        *health.entry_problems(entries),
        *_stuck_transactions(world),
        *unapplied_problems(world),
    ]
    headcount = "1 broker runs" if running == 1 else f"{running} brokers run"
    if missing:
        headcount = f"{cluster.replicas - len(missing)} of {cluster.replicas} brokers run"
        effect = Effect.CHANGING if missing <= planned else Effect.WAITING
        problems.append(Problem(Reason.WAITING_FOR_BROKERS, headcount, effect))
    problems += _bootstrap_problems(world, cluster)
    # A Rebalance reports more detail, and this condition would flip twice for each of its moves.
    if counts.reassigning and not any(problem.reason is Reason.REBALANCING for problem in others):
        message = f"{counts.reassigning} of {counts.partitions} partitions are being reassigned"
        problems.append(Problem(Reason.REASSIGNING, message, Effect.CHANGING))
    status: dict[str, Any] = {
        "observedGeneration": cluster.meta.generation,
        "replicas": world.known_brokers,
        "readyReplicas": running,
        "selector": f"{LABEL_CLUSTER}={cluster.name}",
        "topics": sum(tally.topics.values()),
        **counts.status_fields(),
        "conditions": conditions(
            suspension.cluster_problems(world, problems),
            findings=[*bucket_findings(world, tally.bucket.known), *restore.findings(world)],
            ready_message=f"{headcount} and every partition has a leader",
            generation=cluster.meta.generation,
            previous=cluster.status.get("conditions") or (),
            now_ms=world.now_ms,
        ),
    }
    if entries:
        status["problems"] = entries
    if has_tiering(world):
        status |= tally.bucket.columns(cluster.status)
    if world.bootstrap:  # Without the platform's report, the list would be incomplete.
        risks = cluster_risks(cluster, tally.risks.values(), world.platform_risks)
        status[STATUS_RISKS] = [risk.to_status() for risk in risks]
    return status | _identity_fields(world, cluster.status)


def _soften_if_planned(problem: Problem, planned_absences: set[int]) -> Problem:
    """Keep a pod that is not running from making the Cluster unready, if its broker's absence is planned."""
    if problem.reason is not Reason.PODS_NOT_RUNNING or problem.broker not in planned_absences:
        return problem
    return replace(problem, effect=Effect.NEEDS_ACTION if problem.effect.is_stalled else Effect.DEGRADED)


def _identity_fields(world: World, shown: Mapping[str, Any]) -> dict[str, Any]:
    """Return the Cluster's id, restore, addresses and image. `shown` is its current status."""
    status: dict[str, Any] = {}
    if world.state is not None and world.state.cluster_id:
        status["clusterId"] = world.state.cluster_id
    if world.state is not None and world.state.restore is not None:
        status["restore"] = world.state.restore.fields
    if world.bootstrap:
        status["bootstrap"] = world.bootstrap
        status["listeners"] = [dict(listener) for listener in world.listeners]
        if world.image:
            status["image"] = world.image
        if world.default_authorization:
            status[STATUS_DEFAULT_AUTHORIZATION] = True
    else:  # A new operator has not read the Kubernetes objects yet.
        status |= {key: shown[key] for key in _PLATFORM_FIELDS if key in shown}
    return status


def _planned_absences(world: World, missing: set[int], problems: Sequence[Problem]) -> set[int]:
    """Return the brokers that a rolling update is restarting, and the missing ones that a scale-up is adding.

    A planned absence keeps a Cluster ready, but never makes it ready: a new Cluster waits for all its brokers.
    """
    assert world.cluster is not None
    previous = world.cluster.status.get("conditions") or ()
    was_ready = any(
        condition.get("type") == "Ready" and condition.get("status") == "True" for condition in previous
    )
    if not was_ready or world.state is None or len(missing) == world.cluster.replicas:
        return set()
    restarting = {problem.broker for problem in problems if problem.reason is Reason.ROLLING_UPDATE}
    # A broker that is still being removed starts again as a new one.
    failed = world.leases.keys() - world.alive - world.state.leaving.keys()
    # If a scale-up is reverted, its pods are still reported until their brokers are marked as leaving.
    reported = {problem.broker for problem in problems if problem.broker is not None}
    surplus = reported.difference(range(world.cluster.replicas))
    joining = (missing | surplus) - failed - (world.state.spread_over or frozenset())
    # A restarted broker may hold its Lease again while its pod's status is still outdated.
    return joining.union(broker_id for broker_id in restarting if broker_id is not None)


def _running_leases(world: World) -> list[BrokerLease]:
    """Return the Leases of the running brokers, ordered by broker id."""
    return [world.leases[broker_id] for broker_id in sorted(world.alive) if broker_id in world.leases]


def _bootstrap_problems(world: World, cluster: Cluster) -> list[Problem]:
    """Return the problem if clients may find no broker at the bootstrap address.

    Live Leases alone do not prove that brokers run, because the Leases of a deleted Cluster with the same name still
    look alive. Until the operator has observed the pods, a Cluster that was ready therefore stays ready, but no other
    becomes ready.
    """
    if not world.bootstrap_ready:
        return [_NO_READY_POD]
    status_by_type = {entry["type"]: entry["status"] for entry in cluster.status.get("conditions") or ()}
    is_unobserved = not world.bootstrap and any(
        problem.reason is Reason.APPLYING for problem in world.outside
    )
    if is_unobserved and status_by_type.get("Ready") != "True":
        return [Problem(Reason.APPLYING, "checking the brokers' pods", Effect.WAITING)]
    return []


def _stuck_transactions(world: World) -> Iterator[Problem]:
    """Yield the transactions that running brokers cannot complete."""
    reports = [
        f"broker {lease.broker_id}: {lease.stuck_transactions}"
        for lease in _running_leases(world)
        if lease.stuck_transactions
    ]
    if reports:
        message = (
            f"{'; '.join(reports[:_NAMED_BROKERS])}. A transactional id is unusable until all its partitions accept "
            "writes: bring their brokers back, or restore a missing PartitionSet"
        )
        yield Problem(Reason.TRANSACTIONS_STUCK, message)


def status_patch(
    kind: str, meta: ObjectMeta, status: Mapping[str, Any], notices: tuple[Notice, ...] = ()
) -> Patch:
    """Return the write of a status. It fails if the spec has changed, because the status describes the old spec."""
    tests = (("/metadata/generation", meta.generation),)
    operation = {"op": "add", "path": "/status", "value": dict(status)}
    return Patch(kind, meta.name, meta.uid, tests, (operation,), "status", Priority.STATUS, notices)
