"""Computes the status of Topics and of the Cluster from stored state. Pure.

The bucket's conditions come from the brokers' reports. `TieringReachable` and `TieringProtected` are present whenever the
Cluster has tiering, and `DiskPressure` only while it lasts. Each flip causes an Event. Records stay safe on the volumes
during a bucket outage, so the Cluster becomes unready only when requests fail.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final
from uuid import UUID

from strandline_cluster.internal_topics import INTERNAL_TOPICS
from strandline_cluster.model import (
    BUCKET_READY,
    CLUSTER,
    LABEL_CLUSTER,
    NO_LEADER,
    PRODUCERS_REFUSED,
    PRODUCERS_THROTTLED,
    Cluster,
    ObjectMeta,
    PartitionState,
    Topic,
)
from strandline_cluster.reasons import POSITIVE, Effect, Reason
from strandline_cluster.transitions import Live, effective_min_isr, is_reassigning, required_factor
from strandline_operator.controller.actions import Notice, Patch, Priority
from strandline_operator.controller.brokers import suspension
from strandline_operator.controller.brokers.reassignments import factor_overrides, progress
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.bucket.restore_as_of import unapplied_problems
from strandline_operator.controller.rollback import lost_topics
from strandline_operator.controller.rollback.lost_replicas import has_lost_all, loss_incident
from strandline_operator.controller.status import health
from strandline_operator.controller.status.conditions import (
    Finding,
    Problem,
    conditions,
    first_names,
    name_brokers,
    plural,
)
from strandline_operator.controller.status.pressure_cause import explain_pressure
from strandline_operator.controller.status.topic_sizes import (
    HANGING,
    LOST,
    BucketTotal,
    TierProblem,
    TopicBytes,
    topic_columns,
)
from strandline_operator.controller.topics.default_replicas import expected_replicas, nominal_replicas
from strandline_operator.controller.topics.slices import replication_factor
from strandline_operator.controller.world import TopicSets, World

REACHABLE: Final = "TieringReachable"
PROTECTED: Final = "TieringProtected"
DISK_PRESSURE: Final = "DiskPressure"
UPLOADS_PENDING: Final = "UploadsPending"
_PENDING: Final = (
    "nothing is in the bucket yet: a segment is uploaded when it is full, or reaches segment.ms or "
    "tiering_max_unuploaded_age_ms (ten minutes)"
)
BUCKET_UNUSABLE: Final = "BucketUnusable"
_UNPROTECTED: Final = (
    Reason.BUCKET_IS_NEWER,
    Reason.UPLOADS_FAILING,
    Reason.OBJECT_DAMAGED,
    Reason.SUPERSEDED,
)
_THROTTLED: Final = "ProducersThrottled"
_NO_READY_POD: Final = Problem(Reason.WAITING_FOR_BROKERS, "the bootstrap Service has no ready pod yet")
_NAMED_BROKERS: Final = 5
# The reasons of the Events for each of the bucket's conditions: when it turns bad, and when it turns good.
_EVENTS: Final = {
    REACHABLE: ("BucketUnreachable", "BucketReachable"),
    PROTECTED: ("RecordsUnprotected", "RecordsProtected"),
    DISK_PRESSURE: ("DiskPressure", "DiskPressureOver"),
}
# The syntax of a Kubernetes reason. A bucket's error code comes from its server and may not match.
_REASON: Final = re.compile(r"[A-Za-z]([A-Za-z0-9_,:]{0,100}[A-Za-z0-9_])?", re.ASCII)


@dataclass(slots=True)
class Counts:
    """The health of the partitions of one or more topics. The lists hold the names of the affected partitions.

    `replaced` are offline partitions whose in-sync replicas are all alive but have lost their logs. For internal topics,
    `incidents` has the names of such losses instead. `unopened` partitions have a live leader that cannot open their log.
    `below_target` partitions are under-replicated because they have fewer replicas than their default replication factor.
    """

    partitions: int = 0
    reassigning: int = 0
    below_target: int = 0
    under_replicated: list[str] = field(default_factory=list)
    under_min_isr: list[str] = field(default_factory=list)
    offline: list[str] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)
    incidents: list[str] = field(default_factory=list)
    unopened: list[str] = field(default_factory=list)

    def add(self, other: Counts) -> None:
        """Add the other counts to these."""
        self.partitions += other.partitions
        self.reassigning += other.reassigning
        self.below_target += other.below_target
        for name in ("under_replicated", "under_min_isr", "offline", "replaced", "incidents", "unopened"):
            getattr(self, name).extend(getattr(other, name))

    def status_fields(self) -> dict[str, int]:
        """Return the fields that the statuses of Topics and Clusters share."""
        return {
            "partitions": self.partitions,
            "underReplicated": len(self.under_replicated),
            "underMinIsr": len(self.under_min_isr),
            "offline": len(self.offline) + len(self.unopened),
            "reassigning": self.reassigning,
        }


@dataclass(slots=True)
class Tally:
    """The counts of all visible topics by name. Only topics with a problem or a reassignment keep their `Counts`."""

    topics: dict[str, int] = field(default_factory=dict)
    partitions: dict[str, int] = field(default_factory=dict)
    affected: dict[str, list[Counts]] = field(default_factory=dict)
    bucket: BucketTotal = field(default_factory=BucketTotal)

    def copy(self) -> Tally:
        """Return an independent copy."""
        return Tally(self.topics.copy(), self.partitions.copy(), self.affected.copy(), self.bucket.copy())

    def put(self, name: str, counts: list[Counts]) -> None:
        """Replace the counts of the topics with this name."""
        for table in (self.topics, self.partitions, self.affected):
            table.pop(name, None)
        if counts:
            self.topics[name], self.partitions[name] = len(counts), sum(one.partitions for one in counts)
        if any(one != Counts(one.partitions) for one in counts):
            self.affected[name] = counts

    def total(self) -> Counts:
        """Return the sum, with the affected partitions in the alphabetical order of their topics."""
        total = Counts()
        for name in sorted(self.affected):
            for counts in self.affected[name]:
                total.add(counts)
        return replace(total, partitions=sum(self.partitions.values()))


def count(sets: TopicSets, world: World, factor: int | None = None) -> Counts:
    """Count the partitions of one topic. `factor` is its target replication factor, if it has one.

    A partition is offline if its leader is not alive or cannot open its log, regardless of the stored state.
    """
    live = world.live_by_id
    unopened = world.unopened.get(sets.topic_name, frozenset())
    counts = Counts(sets.partition_count)
    expected = expected_replicas(world, sets)
    for slice_ in sets.slices:
        counts.reassigning += sum(
            alike
            for state, alike in slice_.groups
            if is_reassigning(state) or required_factor(state, factor) not in (None, len(state.replicas))
        )
        if not unopened and all(_is_healthy(state, live, expected) for state, _ in slice_.groups):
            continue  # This is the usual case.
        minimum = slice_.min_insync_replicas
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            if _is_healthy(state, live, expected) and number not in unopened:
                continue
            in_sync = _count_in_sync(state, live)
            name = f"{sets.topic_name}-{number}"
            if number in unopened and state.leader in live:
                counts.unopened.append(name)
            assigned = len(state.replicas) - len(state.adding)
            if in_sync < max(assigned, _target(state, expected)):
                counts.under_replicated.append(name)
                counts.below_target += assigned < _target(state, expected)
            if in_sync < effective_min_isr(minimum, state):
                counts.under_min_isr.append(name)
            if state.leader == NO_LEADER or state.leader not in live:
                counts.offline.append(name)
                if sets.topic_name not in INTERNAL_TOPICS and has_lost_all(state, live):
                    counts.replaced.append(name)
        if (incident := loss_incident(slice_, live)) is not None:
            counts.incidents.append(incident)
    return counts


def _is_healthy(state: PartitionState, live: Live, expected: int) -> bool:
    wanted = max(len(state.replicas), _target(state, expected))
    return state.leader in live and _count_in_sync(state, live) >= wanted


def _target(state: PartitionState, expected: int) -> int:
    """Return `expected`, which is the topic's target, or 0 if a Kafka client chose the partition's number of replicas."""
    return 0 if state.overrides_factor else expected


def _count_in_sync(state: PartitionState, live: Live) -> int:
    return len([ref for ref in state.isr if ref[0] in live and live[ref[0]].generation == ref[1]])


def partition_problems(counts: Counts) -> list[Problem]:
    """Return the problems of a topic or cluster that follow from its partitions."""

    def describe(names: Sequence[str], what: str) -> str:
        return f"{len(names)} of {counts.partitions} partitions {what}: {first_names(names)}"

    problems = []
    sentences = []
    if counts.offline:
        offline = describe(counts.offline, "have no leader")
        sentences.append(f"{offline}; they come back when a broker with an in-sync replica does")
    if counts.replaced:
        sentences.append(
            f"All in-sync replicas of {first_names(counts.replaced)} have lost records: set "
            "unclean.leader.election.enable to true on the topic to continue without the records"
        )
    if counts.incidents:
        sentences.append(
            "All in-sync replicas of internal partitions have lost records. To continue without the newest transactions "
            f"or group offsets, annotate the Cluster with strandline.io/accept={','.join(counts.incidents)}"
        )
    if counts.unopened:
        unopened = describe(counts.unopened, "have a leader that cannot open them and is retrying")
        sentences.append(f"{unopened}; /readyz of that broker has the cause")
    if sentences:
        problems.append(Problem(Reason.PARTITIONS_OFFLINE, ". ".join(sentences)))
    if len(counts.under_min_isr) > len(counts.offline):
        what = "reject acks=all, because fewer replicas are in sync than min.insync.replicas"
        problems.append(Problem(Reason.PARTITIONS_UNDER_MIN_ISR, describe(counts.under_min_isr, what)))
    if counts.under_replicated:
        message = describe(counts.under_replicated, "have replicas that are not in sync")
        if counts.below_target:
            message += f"; the default replication factor is not reached yet in {counts.below_target} of them"
        problems.append(Problem(Reason.PARTITIONS_UNDER_REPLICATED, message))
    return problems


def topic_status(
    world: World, topic: Topic, sets: TopicSets | None, problems: Sequence[Problem], factor: int | None
) -> dict[str, Any]:
    """Return the status of a Topic. `factor` is its target replication factor, if it has one."""
    status: dict[str, Any] = {"observedGeneration": topic.meta.generation, "topicName": topic.topic_name}
    found = list(problems)
    if any(problem.reason is Reason.PARTITIONS_LOST for problem in found):
        status |= recorded_partitions(topic)
        if (loss := lost_topics.find_loss(world, topic.topic_name)) is not None:
            status["offline"] = lost_topics.offline_count(world, loss)
    elif sets is not None and sets.head.slice_index == 0:
        counts = count(sets, world, factor)
        found += partition_problems(counts)
        found += topic_problems(world.tier_problems.get(sets.topic_id, ()))
        status |= _health_fields(world, topic, sets)
        found += health.entry_problems(status.get("problems", ()))
        if counts.reassigning:
            found.append(progress(world, sets, factor))
        found += factor_overrides(sets, nominal_replicas(world, topic, sets))
        status |= {"topicId": str(sets.topic_id), "partitions": counts.partitions}
        status |= {"replicas": replication_factor(sets.head), **counts.status_fields()}
        status |= topic_columns(world.tiers, sets.topic_id, topic.status, tiering=_has_tiering(world))
    elif not found:
        found.append(Problem(Reason.CREATING, "partitions are being created"))
    # A cluster in which no broker has registered is new, and the status describes its predecessor.
    if world.leases and not restore.is_restoring(world):
        status |= recorded_partitions(topic) | status
    status["conditions"] = conditions(
        suspension.topic_problems(world, found),
        ready_message="every partition has a leader",
        generation=topic.meta.generation,
        previous=topic.status.get("conditions") or (),
        now_ms=world.now_ms,
    )
    return status


def recorded_partitions(topic: Topic) -> dict[str, Any]:
    """Return the fields that a new status must keep. Without them, lost partitions would be created again, empty."""
    return {key: topic.status[key] for key in ("topicId", "partitions") if key in topic.status}


def _health_fields(world: World, topic: Topic, sets: TopicSets) -> dict[str, Any]:
    """Return a Topic's `problems`, `verified`, `repaired` and `lost`."""
    reported = world.health.topics.get(sets.topic_id, health.TopicHealth())
    # The status may describe an earlier topic of this name.
    shown = topic.status if topic.status.get("topicId") == str(sets.topic_id) else {}
    groups = [group for slice_ in sets.slices for group in slice_.groups]
    copies = {
        "volume": sum(len(state.replicas) * alike for state, alike in groups),
        "bucket": sets.partition_count,
    }
    fields = health.history_fields(reported, copies, shown)
    silent = world.health.silent.intersection(world.live_by_id, (state.leader for state, _ in groups))
    entries = health.problem_entries(reported.problems, silent, lambda _: sets.topic_name)
    if entries := entries if world.health.is_known else shown.get("problems", []):
        fields["problems"] = entries
    return fields


def _cluster_entries(world: World) -> list[health.Entry]:
    """Return the Cluster's `problems`."""
    if not world.health.is_known:
        return list(world.cluster.status.get("problems", ())) if world.cluster is not None else []

    def name_of(topic_id: UUID) -> str | None:
        sets = world.inventory.by_id.get(topic_id)
        return sets.topic_name if sets is not None and not sets.deleting else None

    return health.problem_entries(
        world.health.problems, world.health.silent.intersection(world.live_by_id), name_of
    )


def cluster_status(world: World, tally: Tally, others: Sequence[Problem]) -> dict[str, Any]:
    """Return the status of the Cluster."""
    assert world.cluster is not None
    cluster, counts = world.cluster, tally.total()
    running = len(world.live)
    missing = set(range(cluster.replicas)).difference(world.live_by_id)
    planned = _planned_absences(world, missing, others)
    problems = [
        replace(one, effect=Effect.NEEDS_ACTION if one.effect.is_stalled else Effect.DEGRADED)
        if one.reason is Reason.PODS_NOT_RUNNING and one.broker in planned
        else one
        for one in others
    ]
    problems += [*partition_problems(counts), *bucket_problems(world), *_access_problems(world)]
    entries = _cluster_entries(world)
    problems += [
        *health.entry_problems(entries),
        *_stuck_transactions(world),
        *restore.share_group_problems(world),
        *unapplied_problems(world),
    ]
    headcount = "1 broker runs" if running == 1 else f"{running} brokers run"
    if missing:
        headcount = f"{cluster.replicas - len(missing)} of {cluster.replicas} brokers run"
        ready = missing <= planned
        problems.append(
            Problem(Reason.WAITING_FOR_BROKERS, headcount, Effect.CHANGING if ready else Effect.WAITING)
        )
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
    if _has_tiering(world):
        status |= tally.bucket.columns(cluster.status)
    return status | _identity_fields(world, cluster.status)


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
    else:  # A new operator has not read the Kubernetes objects yet.
        status |= {key: shown[key] for key in ("bootstrap", "listeners", "image") if key in shown}
    return status


def _planned_absences(world: World, missing: set[int], problems: Sequence[Problem]) -> set[int]:
    """Return the missing brokers that a rolling update is restarting or a scale-up is adding.

    A planned absence keeps a Cluster ready, but never makes it ready: a new Cluster waits for all its brokers.
    """
    assert world.cluster is not None
    previous = world.cluster.status.get("conditions") or ()
    was_ready = any(one.get("type") == "Ready" and one.get("status") == "True" for one in previous)
    if not was_ready or world.state is None or len(missing) == world.cluster.replicas:
        return set()
    restarting = {one.broker for one in problems if one.reason is Reason.ROLLING_UPDATE}
    # A broker that is still being removed starts again as a new one.
    failed = world.leases.keys() - world.alive - world.state.leaving.keys()
    joining = missing - failed - (world.state.spread_over or frozenset())
    return missing.intersection(restarting) | joining


def _access_problems(world: World) -> Iterator[Problem]:
    """Yield a problem if the Cluster enables authorization and a running broker ignores it."""
    assert world.cluster is not None
    if world.cluster.authorization is None:
        return
    leases = ((broker_id, world.leases.get(broker_id)) for broker_id in sorted(world.alive))
    ignoring = [broker_id for broker_id, lease in leases if lease is not None and not lease.obeys_rules]
    if ignoring:
        message = (
            f"{name_brokers(ignoring)}: an older version ignores spec.authorization, so every client may do "
            "everything; set spec.image to a newer one"
        )
        yield Problem(Reason.ACCESS_RULES_IGNORED, message)


def _bootstrap_problems(world: World, cluster: Cluster) -> list[Problem]:
    """Return why the bootstrap address may lead to no broker.

    Until the pods have been observed, a Cluster may stay ready but cannot become ready, because the Leases of a deleted
    Cluster with the same name still look alive.
    """
    if not world.bootstrap_ready:
        return [_NO_READY_POD]
    conditions = {entry["type"]: entry["status"] for entry in cluster.status.get("conditions") or ()}
    is_unobserved = not world.bootstrap and any(
        problem.reason is Reason.APPLYING for problem in world.outside
    )
    if is_unobserved and conditions.get("Ready") != "True":
        return [Problem(Reason.APPLYING, "checking the brokers' pods", Effect.WAITING)]
    return []


def _stuck_transactions(world: World) -> Iterator[Problem]:
    """Yield the transactions that running brokers cannot complete."""
    leases = (world.leases.get(broker_id) for broker_id in sorted(world.alive))
    reports = [
        f"broker {lease.broker_id}: {lease.stuck_transactions}"
        for lease in leases
        if lease and lease.stuck_transactions
    ]
    if reports:
        message = (
            f"{'; '.join(reports[:_NAMED_BROKERS])}. A transactional id is unusable until all its partitions accept "
            "writes: bring their brokers back, or restore a missing PartitionSet"
        )
        yield Problem(Reason.TRANSACTIONS_STUCK, message)


def _has_tiering(world: World) -> bool:
    return world.cluster is not None and bool(world.cluster.spec.get("tiering"))


def status_patch(
    kind: str, meta: ObjectMeta, status: Mapping[str, Any], notices: tuple[Notice, ...] = ()
) -> Patch:
    """Return the write of a status. It fails if the spec has changed, because the status describes the old spec."""
    tests = (("/metadata/generation", meta.generation),)
    operation = {"op": "add", "path": "/status", "value": dict(status)}
    return Patch(kind, meta.name, meta.uid, tests, (operation,), "status", Priority.STATUS, notices)


def bucket_findings(world: World, tiered: TopicBytes) -> list[Finding]:
    """Return the bucket's conditions. `tiered` is the sum of all tiered topics."""
    if not _has_tiering(world):
        return [*_disk_pressure(world)]
    if world.suspension.is_stopped:
        return [Finding(kind, Reason.SUSPENDED, "no broker is running", holds=None) for kind in POSITIVE]
    entries = _cluster_entries(world)
    reachable = _unless_reported(_reachable(world), entries, (Reason.BUCKET_OPERATION_FAILING,))
    protected = _unless_reported(_protected(world, tiered), entries, _UNPROTECTED)
    if protected.holds and any(report.bucket not in ("", BUCKET_READY) for report in world.storage.values()):
        message = f"uploads cannot be confirmed while the bucket is unusable; see {REACHABLE}"
        protected = Finding(PROTECTED, BUCKET_UNUSABLE, message, holds=None)
    return [reachable, protected, *_disk_pressure(world)]


def _unless_reported(finding: Finding, entries: Sequence[health.Entry], reasons: Sequence[Reason]) -> Finding:
    """Make a finding False if brokers report one of these reasons, or else Unknown if a broker cannot be polled."""
    if finding.holds is not False:
        for wanted, holds in ((reasons, False), ((Reason.BROKERS_NOT_REPORTING,), None)):
            if entry := next((entry for entry in entries if entry["reason"] in wanted), None):
                return Finding(finding.kind, entry["reason"], health.describe(entry), holds)
    return finding


def bucket_problems(world: World) -> list[Problem]:
    """Return the bucket's problems that make the Cluster unready."""
    return [
        Problem(Reason.PRODUCERS_REFUSED, finding.message)
        for finding in _disk_pressure(world)
        if finding.reason == Reason.PRODUCERS_REFUSED
    ]


def topic_problems(problems: Iterable[TierProblem]) -> list[Problem]:
    """Return a Topic's problems for records that are unavailable until a user acts."""
    found = []
    for one in problems:
        records = f"records {one.start_offset} to {one.end_offset - 1} of partition {one.partition}"
        discard = f"give them up with DeleteRecords (kafka-delete-records.sh) up to offset {one.end_offset}"
        if one.kind == LOST:
            reason = Reason.RECORDS_LOST
            message = (
                f"{records} are lost: {one.message} from the bucket. Bring the objects back, or {discard}"
            )
        elif one.kind == HANGING:
            reason, message = Reason.TRANSACTION_HANGS, one.message
        elif one.end_offset > one.start_offset:
            reason = Reason.TIERING_STUCK
            message = (
                f"{records} cannot be read, and newer ones are not tiered: {one.message}. Restore the lost objects "
                f"and restart the partition's leader, or {discard}"
            )
        else:
            reason = Reason.TIERING_STUCK
            message = f"partition {one.partition} is no longer tiered: {one.message}; see docs/operations.md#tieringstuck"
        found.append(Problem(reason, message, Effect.WARNING))
    return found


def _reachable(world: World) -> Finding:
    reports = {broker_id: report for broker_id, report in sorted(world.storage.items()) if report.bucket}
    if not reports:
        return _unknown(REACHABLE)
    failing = [broker_id for broker_id, report in reports.items() if report.bucket != BUCKET_READY]
    if not failing:
        guarded = all(report.conditional_writes for report in reports.values())
        message = (
            f"the bucket responds to {name_brokers(reports)}; it {'honours' if guarded else 'ignores'} conditional writes"
            f"{'' if guarded else ' (which safety does not need)'}"
        )
        return Finding(REACHABLE, "BucketAnswers", message, holds=True)
    first = reports[failing[0]]
    since = min(
        (reports[one].unreachable_since for one in failing if reports[one].unreachable_since), default=""
    )
    message = (
        f"{name_brokers(failing)} cannot use the bucket{f' since {since}' if since else ''} ({first.message}). "
        "Records stay on the volumes until it responds: check the bucket, spec.tiering, its credentials and the network"
    )
    reason = first.bucket if _REASON.fullmatch(first.bucket) else "Refused"
    return Finding(REACHABLE, reason, message, holds=False)


def _protected(world: World, tiered: TopicBytes) -> Finding:
    reports = dict(sorted(world.storage.items()))
    if not any(report.bucket for report in reports.values()):
        return _unknown(PROTECTED)
    stuck = [broker_id for broker_id, report in reports.items() if report.stuck]
    late = [broker_id for broker_id, report in reports.items() if report.unprotected_since]
    sentences = []
    if stuck:
        count = sum(reports[one].stuck for one in stuck)
        sentences.append(
            f"tiering has stopped for {plural(count, 'partition')} led by {name_brokers(stuck)}, because log and bucket "
            "contradict each other: the conditions of their Topics say how, and what to do"
        )
    lost = [
        sets.topic_name
        for topic_id, problems in world.tier_problems.items()
        if any(one.kind == LOST for one in problems)
        and (sets := world.inventory.by_id.get(topic_id)) is not None
    ]
    if lost:
        sentences.append(
            f"objects of {first_names(sorted(lost))} are missing from the bucket, and no broker deleted them: the "
            "conditions of these Topics name them; look for a lifecycle rule"
        )
    if late:
        since = min(reports[one].unprotected_since for one in late)
        sentences.append(
            f"{name_brokers(late)} should have put records of {since} into the bucket by now: if it is reachable, raise "
            "tiering_uploads_max or tiering_upload_max_bytes_per_second (spec.brokerConfig), and look at the problems in "
            "/v1/partitions"
        )
    if sentences:
        reason = "PartitionsStuck" if stuck else "RecordsLost" if lost else "UploadsLate"
        return Finding(PROTECTED, reason, "; ".join(sentences), holds=False)
    if tiered.unprotected and not tiered.stored:
        return Finding(PROTECTED, UPLOADS_PENDING, _PENDING, holds=True)
    return Finding(PROTECTED, "UploadsInTime", "uploads of sealed segments are up to date", holds=True)


def _unknown(kind: str) -> Finding:
    return Finding(kind, Reason.WAITING_FOR_BROKERS, "no broker has tried the bucket yet", holds=None)


def _disk_pressure(world: World) -> Iterator[Finding]:
    levels = {
        level: [broker_id for broker_id, report in sorted(world.storage.items()) if report.producers == level]
        for level in (PRODUCERS_REFUSED, PRODUCERS_THROTTLED)
    }
    sentences = [
        f"producers are {words} by {name_brokers(levels[level])}"
        for level, words in ((PRODUCERS_REFUSED, "rejected"), (PRODUCERS_THROTTLED, "throttled"))
        if levels[level]
    ]
    if sentences:
        reasons = {entry["reason"] for entry in _cluster_entries(world)}
        are_uploads_failing = Reason.UPLOADS_FAILING in reasons or Reason.BUCKET_IS_NEWER in reasons
        cause = explain_pressure(world.storage, are_uploads_failing=are_uploads_failing)
        message = f"{' and '.join(sentences)}, because {cause}"
        reason = Reason.PRODUCERS_REFUSED if levels[PRODUCERS_REFUSED] else _THROTTLED
        yield Finding(DISK_PRESSURE, reason, message, holds=True)


def bucket_notices(
    cluster_name: str, previous: Iterable[Mapping[str, Any]], findings: Sequence[Finding]
) -> tuple[Notice, ...]:
    """Return the notices for conditions that differ from the `previous` ones."""
    before = {condition.get("type"): condition for condition in previous}
    events = []
    for finding in findings:
        former, (bad, good) = before.get(finding.kind) or {}, _EVENTS[finding.kind]
        # A user may be waiting for the first upload, so that is an Event too.
        is_first_upload = former.get("reason") == UPLOADS_PENDING and finding.reason != UPLOADS_PENDING
        if finding.kind not in POSITIVE:
            if former.get("reason") != finding.reason:
                events.append((bad, finding.message, True))
        elif finding.holds is False and former.get("status") != "False":
            events.append((bad, finding.message, True))
        elif finding.holds and (former.get("status") == "False" or is_first_upload):
            events.append((good, finding.message, False))
    if DISK_PRESSURE in before and all(finding.kind != DISK_PRESSURE for finding in findings):
        message = "the volumes have free space again, and producers are no longer limited"
        events.append((_EVENTS[DISK_PRESSURE][1], message, False))
    return tuple(Notice(CLUSTER, cluster_name, *event) for event in events)
