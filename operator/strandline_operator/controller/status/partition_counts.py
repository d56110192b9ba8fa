"""Counts the offline and under-replicated partitions of topics, and describes them as problems. The module does no I/O.

`count` examines one topic, and `partition_problems` turns the counts into problems for a status. A topic's partitions
are stored in slices.

The Cluster's status needs the sum over all topics, but one run of the controller may examine only a few topics. A
`Tally` therefore keeps each topic's latest counts from one run to the next.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from strandline_cluster.model import (
    NO_LEADER,
    PartitionState,
)
from strandline_cluster.partitions.default_replicas import full_isr_size
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.partitions.transitions import Live, effective_min_isr, is_reassigning, required_factor
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names
from strandline_operator.controller.rollback.lost_replicas import has_lost_all, loss_incident
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.risks import TopicRisk, topic_risks
from strandline_operator.controller.status.topic_sizes import (
    BucketTotal,
)
from strandline_operator.controller.topics.default_replicas import expected_replicas
from strandline_operator.controller.world import TopicSets, World


@dataclass(slots=True)
class Counts:
    """The health of the partitions of one or more topics. The lists hold partition names, such as `orders-3`."""

    partitions: int = 0
    # How many partitions are moving between brokers, or still need another number of replicas.
    reassigning: int = 0
    # How many of the under-replicated partitions have fewer replicas than their default replication factor.
    below_target: int = 0
    under_replicated: list[str] = field(default_factory=list)
    under_min_isr: list[str] = field(default_factory=list)
    # The partitions without a live leader.
    offline: list[str] = field(default_factory=list)
    # How many of the offline partitions can get a leader again when a broker returns.
    awaiting_broker: int = 0
    # The offline partitions of users' topics whose in-sync replicas are all alive, but have lost their logs.
    replaced: list[str] = field(default_factory=list)
    # The same losses in internal topics. Each entry is the name that an administrator puts into the annotation
    # `strandline.io/accept` to continue without the lost records.
    incidents: list[str] = field(default_factory=list)
    # The partitions whose live leader cannot open their log.
    unopened: list[str] = field(default_factory=list)
    # What a single topic has given up. It says nothing about health, so it is neither compared nor added.
    risks: frozenset[TopicRisk] = field(default=frozenset(), compare=False)

    def add(self, other: Counts) -> None:
        """Add the other counts to these."""
        self.partitions += other.partitions
        self.reassigning += other.reassigning
        self.below_target += other.below_target
        self.under_replicated += other.under_replicated
        self.under_min_isr += other.under_min_isr
        self.offline += other.offline
        self.awaiting_broker += other.awaiting_broker
        self.replaced += other.replaced
        self.incidents += other.incidents
        self.unopened += other.unopened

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

    # The number of topics and of partitions with each name.
    topics: dict[str, int] = field(default_factory=dict)
    partitions: dict[str, int] = field(default_factory=dict)
    # The full counts of the topics that have a problem or a reassignment.
    affected: dict[str, list[Counts]] = field(default_factory=dict)
    bucket: BucketTotal = field(default_factory=BucketTotal)
    # The risks of the topics that have any.
    risks: dict[str, frozenset[TopicRisk]] = field(default_factory=dict)

    def copy(self) -> Tally:
        """Return an independent copy."""
        return Tally(
            self.topics.copy(),
            self.partitions.copy(),
            self.affected.copy(),
            self.bucket.copy(),
            self.risks.copy(),
        )

    def put(self, name: str, counts: list[Counts]) -> None:
        """Replace the counts of the topics with this name."""
        for table in (self.topics, self.partitions, self.affected, self.risks):
            table.pop(name, None)
        if counts:
            self.topics[name] = len(counts)
            self.partitions[name] = sum(topic_counts.partitions for topic_counts in counts)
        risks = frozenset(risk for topic_counts in counts for risk in topic_counts.risks)
        if risks:
            self.risks[name] = risks
        # The counts of a healthy topic have nothing but its number of partitions.
        if any(topic_counts != Counts(topic_counts.partitions) for topic_counts in counts):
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
    live = world.serving_by_id
    unopened = world.unopened.get(sets.topic_name, frozenset())
    counts = Counts(sets.partition_count, risks=topic_risks(sets))
    expected = expected_replicas(world, sets)
    for slice_ in sets.slices:
        counts.reassigning += sum(
            partition_count
            for state, partition_count in slice_.groups
            if is_reassigning(state) or required_factor(state, factor) not in (None, len(state.replicas))
        )
        if not unopened and all(_is_healthy(state, live, expected) for state, _ in slice_.groups):
            continue  # Usually all partitions are healthy, and only their distinct states need to be checked.
        minimum = slice_.min_insync_replicas
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            if _is_healthy(state, live, expected) and number not in unopened:
                continue
            in_sync = _count_in_sync(state, live)
            name = f"{sets.topic_name}-{number}"
            if number in unopened and state.leader in live:
                counts.unopened.append(name)
            assigned = len(state.replicas) - len(state.adding)
            target = full_isr_size(state, expected)
            if in_sync < target:
                counts.under_replicated.append(name)
                if assigned < target:
                    counts.below_target += 1
            if in_sync < effective_min_isr(minimum, state):
                counts.under_min_isr.append(name)
            if state.leader == NO_LEADER or state.leader not in live:
                counts.offline.append(name)
                if not has_lost_all(state, live):
                    counts.awaiting_broker += 1
                elif sets.topic_name not in INTERNAL_TOPICS:
                    counts.replaced.append(name)
        incident = loss_incident(slice_, live)
        if incident is not None:
            counts.incidents.append(incident)
    return counts


def _is_healthy(state: PartitionState, live: Live, expected: int) -> bool:
    wanted = max(len(state.replicas), full_isr_size(state, expected))
    return state.leader in live and _count_in_sync(state, live) >= wanted


def _count_in_sync(state: PartitionState, live: Live) -> int:
    """Count the members of the ISR that are live and still have the log with which they joined it.

    A broker that loses its log returns with another generation. It may still be listed in the ISR, but does not count.
    """
    return len(
        [
            broker_id
            for broker_id, generation in state.isr
            if broker_id in live and live[broker_id].generation == generation
        ]
    )


def partition_problems(counts: Counts, *, has_tails: bool = False) -> list[Problem]:
    """Return the problems of a topic or cluster that follow from its partitions.

    `has_tails` tells whether the cluster stores tails, which may have the records that all replicas have lost.
    """

    def describe(names: Sequence[str], what: str) -> str:
        return f"{len(names)} of {counts.partitions} partitions {what}: {first_names(names)}"

    problems = []
    sentences = []
    if counts.offline:
        offline = describe(counts.offline, "have no leader")
        if counts.awaiting_broker:
            subject = "they" if counts.awaiting_broker == len(counts.offline) else "some"
            offline += f"; {subject} come back when a broker with an in-sync replica does"
        sentences.append(offline)
    if has_tails and (counts.replaced or counts.incidents):
        # An unclean election returns to the partition's manifest, and the next restore point deletes the tails.
        sentences.append(
            "Tails in the bucket may have the lost records, and are deleted once you continue without them, or after "
            "24 hours: first restore a second cluster from the bucket, with recoveryTarget Newest"
        )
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
