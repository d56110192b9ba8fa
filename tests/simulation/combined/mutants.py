"""Mutants that break a rule where two features meet. `tests/simulation/mutants.py` joins the tables of all modes."""

import functools
from dataclasses import dataclass, replace
from typing import Any

from tests.harness.mutation.patching import Patch
from tests.simulation.cluster import WRONG_DECISION
from tests.simulation.combined import (
    clocks,
    idle_topics,
    moves,
    moves_back,
    racks,
    renames,
    status,
    transactional_offsets,
)
from tests.simulation.combined.compaction import COMPACTED, compacted_config
from tests.simulation.combined.compression import COMPRESSED, STREAM_RULE
from tests.simulation.combined.deletion import DELETABLE, LOCAL_CONFIG
from tests.simulation.combined.mode import fixed_schedule
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.mutant import Mutant, step
from tests.simulation.rack_fetcher import FOLLOWER_READS
from tests.simulation.schedule import BROKERS, Schedule, Step, TopicPlan

from strandline_broker.api.follower_reads import FollowerService
from strandline_broker.api.outcomes import Failures, OutcomeWatch
from strandline_broker.backup import cluster_recorder, flush_progress
from strandline_broker.backup.offset_snapshots import OffsetSnapshots
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.clients.gaps import Observation
from strandline_broker.clients.recorder import ClientRecorder
from strandline_broker.coordinator.markers import MarkerSender
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.offsets import OffsetStore
from strandline_broker.log.compaction.cleaner_worker import InlineWorker
from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.disk.changes import FileChanges
from strandline_broker.log.state.append_times import AppendTimes, Mark
from strandline_broker.replica import fetcher
from strandline_broker.replica.compression import LeaderCompression
from strandline_broker.replica.purging import ReplicaPurger
from strandline_broker.seams.disk import Disk
from strandline_broker.server.clocks.watch import ClockWatch
from strandline_broker.server.link_watch import LinkWatch
from strandline_broker.tiering import archiver
from strandline_operator.controller import decisions
from strandline_operator.controller.brokers import rebalances
from strandline_operator.controller.runtime.checked_clock import CheckedClock, CheckedTime
from strandline_operator.controller.topics import ownership
from strandline_tiered.protocol.rules import RULES


@dataclass(frozen=True)
class CombinedMutant(Mutant):
    """A mutant that only a combined schedule finds. Its steps must break `rule`."""

    rule: str
    topics: tuple[TopicPlan, ...]
    deadline_ms: int = 2_000
    seed: int = 0
    """Draws the clients' keys and timing. A search for the mutant starts with this seed."""
    settings: dict[str, str] | None = None
    machines: int = BROKERS

    @property
    def schedule(self) -> Schedule:
        """A short schedule with these steps alone."""
        schedule = fixed_schedule(
            *self.steps,
            topics=self.topics,
            deadline_ms=self.deadline_ms,
            seed=self.seed,
            settings=self.settings,
        )
        return replace(schedule, machines=self.machines)


def _remove_by_clock() -> list[Patch]:
    return [(InlineWorker, "_claim_removal", lambda self, header, result: self._is_expired(header))]


def _plan_without_racks() -> list[Patch]:
    objective = rebalances._objective

    def without_racks(*arguments: Any) -> Any:
        real = objective(*arguments)
        return replace(real, brokers=tuple(broker._replace(rack=None) for broker in real.brokers))

    return [(rebalances, "_objective", without_racks)]


def _keep_log_after_missed_removal() -> list[Patch]:
    return [(fetcher, "missed_removal", lambda *args: False)]


def _commit_aborted_offsets() -> list[Patch]:
    end_transaction = OffsetStore.end_transaction

    def mutated(self: OffsetStore, producer_id: int, *, committed: bool) -> None:
        end_transaction(self, producer_id, committed=True)

    return [(OffsetStore, "end_transaction", mutated)]


def _append_after_missed_removal() -> list[Patch]:
    return [
        (RULES, "has_needed_tombstones", lambda *args: True),
        (archiver.Archiver, "_removal_limit", lambda self: LONG_MAX),
    ]


def _skip_deleted_topics() -> list[Patch]:
    return [(MarkerSender, "_may_skip", lambda self, partition: self._view.is_deleted(partition.topic_id))]


def _never_skip() -> list[Patch]:
    return [(MarkerSender, "_may_skip", lambda self, partition: False)]


def _age_restarts_at_open() -> list[Patch]:
    init = AppendTimes.__init__

    def mutated(
        self: AppendTimes, disk: Disk, changes: FileChanges, directory: str, now_ms: int, **keywords: Any
    ) -> None:
        init(self, disk, changes, directory, now_ms, **keywords)
        self._set_and_store([Mark(0, now_ms, is_known=True)] if keywords["has_records"] else [])

    return [(AppendTimes, "__init__", mutated), (AppendTimes, "learn", lambda *args: None)]


def _flush_without_waiting() -> list[Patch]:
    # A flush also waits for a restore point, which is stored only after the same records are uploaded.
    return [
        (flush_progress, "_confirmed_end", lambda archiver, end: end),
        (PointWriter, "flush_problem", lambda self, flush_id: None),
    ]


def _flush_without_snapshots() -> list[Patch]:
    return [(OffsetSnapshots, "saved_digest", lambda self, slot, changes: 0)]


def _record_only_at_refresh() -> list[Patch]:
    return [(cluster_recorder, "_is_unchanged", lambda wanted, stored: True)]


def _assign_before_release() -> list[Patch]:
    return [(ConsumerGroup, "has_owner", lambda *args: False)]


def overlook_changes() -> list[Patch]:
    """Let incremental decisions skip the topics whose own objects have changed."""
    select_topics = decisions._select_topics

    def mutated(world: Any, previous: decisions.DecisionCache) -> tuple[set[str], decisions.DecisionCache]:
        world.inventory.clear_changes()
        return select_topics(world, previous)

    return [(decisions, "_select_topics", mutated)]


def delete_topic(at: float, then: str, *, hidden: float, stall: float, grace: str = "1h") -> Step:
    """Return a step that deletes the topic during a transaction. A recreated topic has one partition instead of two."""
    details = {"partition": 1, "partitions": 1, "restart": False}
    return step(at, "delete-topic", then=then, hidden=hidden, stall=stall, grace=grace, **details)


# With only one topic, every transaction has records in it.
_COMPACTED = (TopicPlan(COMPACTED, 1, compacted_config()),)
_DELETABLE = (TopicPlan(DELETABLE, 2, LOCAL_CONFIG),)
_SEGMENTS_FAIL = {
    "hosts": [f"broker-{node}" for node in range(3)],
    "rates": {"UNAVAILABLE": 1.0},
    "requests": "put segment",
    "lasts": 4.0,
}
_OUTAGES = tuple(step(3.0 + 10 * number, "kill", node=number % 3, down=9.0) for number in range(4))
_BUCKET_OUTAGE = {
    "hosts": [f"broker-{node}" for node in range(3)],
    "rates": {"UNAVAILABLE": 1.0},
    "requests": "",
    "lasts": 3.0,
}

COMBINED_MUTANTS: dict[str, CombinedMutant] = {
    "tombstones-removed-by-clock": CombinedMutant(
        "the cleaner removes tombstones and markers that a replica has not copied",
        _remove_by_clock,
        _OUTAGES,
        rule="replicas disagree",
        topics=_COMPACTED,
        seed=1,
    ),
    "stale-follower-keeps-consumers": CombinedMutant(
        "a follower outside the ISR does not send its consumers back",
        lambda: [(FollowerService, "admit", lambda *_: None)],
        (
            step(1.0, "read-in-rack", near=2),
            step(5.0, "sicken", node=2, how="cut", lasts=26.0),
            step(26.0, "elect-preferred"),
        ),
        rule=racks.RULE,
        topics=_COMPACTED,
        settings=FOLLOWER_READS,
    ),
    "plan-ignores-racks": CombinedMutant(
        "a plan counts each broker as a rack of its own",
        _plan_without_racks,
        (step(2.0, "scale", brokers=BROKERS + 1), step(8.0, "elect-preferred")),
        rule=moves.RACK_RULE,
        topics=_COMPACTED,
        settings=FOLLOWER_READS,
        machines=BROKERS + 1,
    ),
    "removal-not-confirmed": CombinedMutant(
        "a broker deletes a replica as soon as its view shows the removal",
        lambda: [(ReplicaPurger, "_is_confirmed", lambda *_: True)],
        moves_back.steps(4.0, COMPACTED, node=2, lag_s=3.0),
        rule=moves_back.RULE,
        topics=_COMPACTED,
    ),
    "followers-share-a-stream": CombinedMutant(
        "a leader compresses for all connections with one window",
        lambda: [(LeaderCompression, "open_stream", functools.cache(LeaderCompression.open_stream))],
        (step(2.0, "elect-preferred"),),
        rule=STREAM_RULE,
        topics=_COMPACTED,
        settings=COMPRESSED,
    ),
    "broker-trusts-its-clock": CombinedMutant(
        "a broker deletes by age without comparing its clock",
        lambda: [(ClockWatch, "_other_voters", lambda self: set())],
        (step(5.0, clocks.STEP, node=0, ms=clocks.MONTH_MS, restart=False, lasts=4.0),),
        rule=clocks.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "operator-trusts-its-clock": CombinedMutant(
        "the operator ends a grace period without comparing its clock",
        lambda: [(CheckedClock, "compare", lambda self, leases=(): CheckedTime(self._own_ms()))],
        (
            delete_topic(2.0, "nothing", hidden=0.1, stall=0.0),
            step(7.0, clocks.STEP, ms=clocks.MONTH_MS, restart=True, lasts=4.0),
        ),
        rule=clocks.RULE,
        topics=(*_COMPACTED, TopicPlan(DELETABLE, 2, LOCAL_CONFIG)),
    ),
    "missed-removal-ignored": CombinedMutant(
        "a follower keeps its log although the leader has removed tombstones beyond its end",
        _keep_log_after_missed_removal,
        _OUTAGES,
        rule="replicas disagree",
        topics=_COMPACTED,
        seed=1,
    ),
    "abort-marker-commits-offsets": CombinedMutant(
        "a group coordinator applies the offsets of an aborted transaction",
        _commit_aborted_offsets,
        (step(0.5, transactional_offsets.STEP, retention_ms=300), step(6.0, "elect-preferred")),
        rule=transactional_offsets.ABORTED_RULE,
        topics=(QUIET_TOPIC,),
    ),
    "range-without-its-tombstones": CombinedMutant(
        "a leader appends to the bucket although the cleaner has removed tombstones that are not uploaded",
        _append_after_missed_removal,
        tuple(step(at, "bucket", **_BUCKET_OUTAGE) for at in (2.0, 9.0, 16.0, 23.0)),
        rule="wrong value in the bucket",
        topics=_COMPACTED,
    ),
    "no-markers-in-deleted-topics": CombinedMutant(
        "a coordinator skips the partitions of a deleted topic that can still be undeleted",
        _skip_deleted_topics,
        tuple(delete_topic(2.0 + 2.5 * number, "undelete", hidden=1.2, stall=0.1) for number in range(8)),
        rule="transaction not whole",
        topics=_DELETABLE,
    ),
    "purged-partitions-awaited": CombinedMutant(
        "a coordinator waits for a partition that no longer exists",
        _never_skip,
        (delete_topic(2.0, "recreate", hidden=0.5, stall=3.0, grace="1s"),),
        rule="unfinished transaction",
        topics=_DELETABLE,
    ),
    "flush-ignores-the-manifest": CombinedMutant(
        "a leader reports a partition as flushed when it has rolled the segment, and no restore point is awaited",
        _flush_without_waiting,
        (step(2.0, "bucket", **_SEGMENTS_FAIL), step(3.0, "flush")),
        rule="not flushed",
        topics=(QUIET_TOPIC,),
    ),
    "flush-ignores-group-offsets": CombinedMutant(
        "a flush completes without a new snapshot of the group offsets",
        _flush_without_snapshots,
        (step(3.0, "flush"),),
        rule="not flushed",
        topics=(QUIET_TOPIC,),
    ),
    "cluster-record-misses-changes": CombinedMutant(
        "a change of the ACLs reaches the bucket only with the next periodic cluster record",
        _record_only_at_refresh,
        (step(3.0, "set-acls", users=[0, 1]), step(5.0, "set-acls", users=[1])),
        rule="restored ACLs differ",
        topics=(QUIET_TOPIC,),
    ),
    "partition-assigned-before-release": CombinedMutant(
        "a member receives a partition that its previous owner has not revoked",
        _assign_before_release,
        (step(1.0, "start-members"), step(20.0, "pause-member", member=0, lasts=1.0)),
        rule="two owners",
        topics=(TopicPlan(COMPACTED, 6, compacted_config()),),
    ),
    "first-use-not-saved": CombinedMutant(
        "a broker saves the use of a topic only every five minutes",
        lambda: [(ClientRecorder, "note_topic", lambda *args: None)],
        (step(0.5, "read-once"), step(5.5, "kill", node=1, down=0.5)),
        rule=idle_topics.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "lost-history-no-gap": CombinedMutant(
        "topics count as observed although a broker has lost its volume",
        lambda: [(Observation, "add_gap", lambda *args: None)],
        (step(0.5, "read-once"), step(5.5, "wipe", node=1, down=0.5)),
        rule=idle_topics.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "heir-not-awaited": CombinedMutant(
        "a pruned Topic deletes its topic before the Topic's new name is applied",
        lambda: [(ownership, "HEIR_WAIT_MS", 0)],
        (step(3.0, "rename-topic", prune_first=[True], pause=1.0),),
        rule=renames.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "outcomes-ignored": CombinedMutant(
        "a broker reports only the problems that a component has detected",
        lambda: [(OutcomeWatch, "check", lambda *args: None)],
        (step(1.0, "long-outage", how="unexplained"),),
        rule=status.RULE,
        topics=(QUIET_TOPIC,),
    ),
    **{
        f"{how}-ignored": CombinedMutant(
            "a broker does not report a coordinator whose records are never committed",
            lambda: [(Failures, "coordinator_waits", lambda *args: None)],
            (step(1.0, "long-outage", how=how),),
            rule=status.RULE,
            topics=(QUIET_TOPIC,),
        )
        for how in ("offsets-stuck", "transactions-stuck", "share-state-stuck")
    },
    "rejected-coordinator-ignored": CombinedMutant(
        "a broker does not report a coordinator whose records are rejected at once",
        lambda: [(Failures, "coordinator_failed", lambda *args: None)],
        (step(1.0, "long-outage", how="offsets-rejected"),),
        rule=status.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "unreachable-coordinator-ignored": CombinedMutant(
        "a broker does not report that it cannot connect to a coordinator",
        lambda: [(LinkWatch, "_extend_streak", lambda *args: None)],
        (step(1.0, "long-outage", how="share-state-cut"),),
        rule=status.RULE,
        topics=(QUIET_TOPIC,),
    ),
    "change-of-topic-overlooked": CombinedMutant(
        "an incremental decision ignores a changed Topic or PartitionSet",
        overlook_changes,
        (step(5.0, "pause-uploads", topic=QUIET_TOPIC.name, setting="remote.log.copy.disable", lasts=3.0),),
        rule=WRONG_DECISION,
        topics=(QUIET_TOPIC,),
    ),
    "upload-age-reset-by-restart": CombinedMutant(
        "the age of a segment begins at zero when a broker opens it",
        _age_restarts_at_open,
        tuple(step(7.0, "kill", node=node, down=0.3) for node in range(3)),
        rule="late upload",
        topics=(QUIET_TOPIC,),
        deadline_ms=12_000,
    ),
}
