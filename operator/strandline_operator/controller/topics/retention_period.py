"""Decides which value of a Cluster's `spec.retentionGracePeriod` is in effect. The module does no I/O.

The grace period is the time for which a shorter retention waits, so that a mistake can be reverted before records are
deleted. `pending_retention` applies it to each topic. A single commit could defeat this protection by shortening the
period and a retention together. The ClusterState therefore records the period in effect. A longer period
applies at once, but a shorter one must first wait for the recorded period.

An *approval* is an annotation with which an administrator skips a wait. This module removes the Cluster's approvals once
they have been used. See docs/design/control-loop.md#the-retention-grace-period.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from strandline_cluster.model import (
    ANNOTATION_APPROVED_DEFAULTS,
    ANNOTATION_RETENTION_PERIOD,
    CLUSTER,
    CLUSTER_STATE,
    Cluster,
    ClusterState,
)
from strandline_cluster.model.cluster import DEFAULT_RETENTION_GRACE_PERIOD
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings.retention_grace import (
    ANNOTATION_APPROVE_RETENTION,
    PERIOD_FIELD,
    RecordedPeriod,
    Setting,
    parse_approval,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.patches import patch_annotation
from strandline_cluster.validation.quantity import duration_in_words, format_time
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.bucket import restore
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import tenants
from strandline_operator.controller.world import World


@dataclass(slots=True)
class PeriodOutcome:
    """The Cluster's writes and problems. `wake_at_ms` is when a shorter period takes effect."""

    actions: list[Action] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    wake_at_ms: int | None = None


def decide_period(world: World, delayed_topics: Collection[str], *, uses_approval: bool) -> PeriodOutcome:
    """Record the period and remove used approvals. `uses_approval` means that a topic still needs an approval."""
    cluster, state = world.cluster, world.state
    if cluster is None or state is None:
        return PeriodOutcome()
    stored = RecordedPeriod.parse(state.retention_period)
    record = _next_record(world, cluster, stored)
    outcome = PeriodOutcome(wake_at_ms=record.until_ms)
    if record.until_ms is not None:
        outcome.problems.append(_shorter_period(cluster, record, delayed_topics))
    elif delayed_topics:
        outcome.problems.append(Problem(Reason.RETENTION_PENDING, _describe_topics(delayed_topics)))
    if record != stored:
        notices: tuple[Notice, ...] = ()
        if record.until_ms is not None:
            message = _shorter_period(cluster, record, ()).message
            notices = (Notice(CLUSTER, cluster.name, Reason.RETENTION_PENDING, message, warning=True),)
        change = _annotate(
            state, ANNOTATION_RETENTION_PERIOD, state.retention_period, record.to_annotation(), notices
        )
        outcome.actions.append(change)
    elif not uses_approval and _has_seen_all_topics(world):
        outcome.actions += _remove_approvals(cluster, state)
    return outcome


def _next_record(world: World, cluster: Cluster, stored: RecordedPeriod) -> RecordedPeriod:
    """Return what the ClusterState should record now: the period in effect, and any shorter period that waits."""
    declared_ms = cluster.retention_grace_period_ms
    if world.recovery.is_held:
        # The Cluster may come from an old backup. A shorter period starts to wait when the hold has ended.
        return RecordedPeriod(stored.period_ms)
    approvals = parse_approval(cluster.meta.annotations.get(ANNOTATION_APPROVE_RETENTION, ""))
    if declared_ms >= stored.period_ms or Setting(PERIOD_FIELD, str(declared_ms)) in approvals:
        return RecordedPeriod(declared_ms)
    if stored.until_ms is None or stored.next_ms != declared_ms:
        # This shorter period is new, so it waits for one recorded period from now.
        return RecordedPeriod(stored.period_ms, declared_ms, world.now_ms + stored.period_ms)
    return RecordedPeriod(declared_ms) if world.has_certainly_passed(stored.until_ms) else stored


def _shorter_period(cluster: Cluster, record: RecordedPeriod, delayed_topics: Collection[str]) -> Problem:
    assert record.until_ms is not None
    declared = cluster.spec.get(PERIOD_FIELD, DEFAULT_RETENTION_GRACE_PERIOD)
    message = (
        f"{describe_period(record)} at {format_time(record.until_ms)}. To apply that now, annotate the Cluster with "
        f"{ANNOTATION_APPROVE_RETENTION}={PERIOD_FIELD}={declared}"
    )
    if delayed_topics:
        message += f". Also, {_describe_topics(delayed_topics)}"
    return Problem(Reason.RETENTION_PENDING, message)


def describe_period(record: RecordedPeriod) -> str:
    """Return the old and the new period in words."""
    old, new = duration_in_words(record.period_ms), duration_in_words(record.next_ms)
    return f"spec.{PERIOD_FIELD} changes from {old} to {new}"


def _describe_topics(names: Collection[str]) -> str:
    return f"a shorter retention is pending for {first_names(sorted(names))}; each Topic shows the change and its time"


def _has_seen_all_topics(world: World) -> bool:
    """Return whether every topic had its chance to use an approval."""
    return not (world.recovery.is_held or restore.is_restoring(world) or tenants.unlisted(world))


def _remove_approvals(cluster: Cluster, state: ClusterState) -> Iterator[Action]:
    if ANNOTATION_APPROVE_RETENTION in cluster.meta.annotations:
        path = pointer("metadata", "annotations", ANNOTATION_APPROVE_RETENTION)
        approval = cluster.meta.annotations[ANNOTATION_APPROVE_RETENTION]
        tests = ((path, approval), ("/metadata/generation", cluster.meta.generation))
        yield Patch(CLUSTER, cluster.name, cluster.uid, tests, ({"op": "remove", "path": path},))
    if state.approved_defaults:
        path = pointer("metadata", "annotations", ANNOTATION_APPROVED_DEFAULTS)
        tests = ((path, state.approved_defaults), ("/metadata/generation", state.generation))
        yield Patch(CLUSTER_STATE, state.name, state.uid, tests, ({"op": "remove", "path": path},))


def _annotate(state: ClusterState, annotation: str, old: str, new: str, notices: tuple[Notice, ...]) -> Patch:
    tests, operations = patch_annotation(annotation, old, new, has_annotations=state.has_annotations)
    return Patch(CLUSTER_STATE, state.name, state.uid, tuple(tests), tuple(operations), notices=notices)
