"""Delays a change that would delete a topic's records sooner, so that a mistake can be reverted.

For example, a typo lowers `retention.ms` from a week to a minute. Brokers would delete the records at once, so the
change first waits for the Cluster's `spec.retentionGracePeriod`. An *approval* is an annotation that names the new value
and skips the wait. Brokers read a topic's settings from its slices, and the *record* below is a `PendingChange`, not a
Kafka record. The module does no I/O.

The slices keep the former values during the grace period, so no broker sees a delayed value. An annotation on the first
slice records the delayed values and the deadline:

    no record ──shorter value──▶ pending ──deadline, approval or full volume──▶ applied, and the record is removed
                                 │  ▲  │
                                 │  └──┘ another shorter value: new deadline
                                 └─────▶ reverted or interrupted: the record is removed

A change is *interrupted* while its Topic's settings are not applied at all, for example during a pause or a hold. The Topic
does not report the deadline then, so the period starts again afterwards. See
docs/design/control-loop.md#the-retention-grace-period.

The settings that apply during the wait, taken together, delete nothing earlier. A delayed `cleanup.policy` therefore also
delays a retention that only the new policy makes harmless. A Topic that is not listed removes no deadline.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple
from uuid import UUID

from strandline_cluster.model import ANNOTATION_PENDING_RETENTION, PARTITION_SET, TOPIC, PartitionSet, Topic
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.settings.config_losses import shortened_settings
from strandline_cluster.settings.retention_grace import (
    ANNOTATION_APPROVE_RETENTION,
    PendingChange,
    Setting,
    format_approval,
    grace_period_ms,
    parse_approval,
    retention_in_words,
    retention_of,
)
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.patches import patch_annotation
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import tenants
from strandline_operator.controller.world import TopicSets, World

_CANCELLED: Final = "RetentionCancelled"
_RELEASED: Final = "RetentionAppliedEarly"


class Delay(NamedTuple):
    """A change that waits, as the Cluster's condition and the metric show it."""

    description: str
    """The old and new values in words."""
    until_ms: int


@dataclass(frozen=True, slots=True)
class RetentionDecision:
    """What the grace period does to one topic."""

    config: dict[str, str]
    """The config for the slices, with the former values in place of the delayed ones."""
    record: PendingChange | None = None
    """What the first slice must record."""
    delay: Delay | None = None
    """None if nothing waits. The record of a change that is due stays until the change is stored."""
    problems: tuple[Problem, ...] = ()
    notices: tuple[Notice, ...] = ()
    uses_approval: bool = False
    """Whether an approved value is not stored yet, so that the approval must stay."""


def decide_retention(
    world: World, topic: Topic, sets: TopicSets, config: dict[str, str], volume_fillers: Collection[UUID]
) -> RetentionDecision:
    """Decide which of the wanted settings in `config` an existing topic gets now, and which must wait.

    `volume_fillers` holds the ids of the topics that fill a full volume (see `full_volumes`). Their changes apply at
    once, because the broker needs the space.
    """
    stored = PendingChange.parse(sets.head.pending_retention)
    if stored is None and sets.head.config == config:
        return RetentionDecision(config)  # This is the usual case.
    current, wanted = retention_of(sets.head.config), retention_of(config)
    approved = _approved_names(world, topic, wanted)
    undelayed = RetentionDecision(
        config, uses_approval=any(current[name] != wanted[name] for name in approved)
    )
    delayed = _delayed_settings(current, wanted, approved)
    if not delayed:
        return replace(undelayed, notices=_cancellation(topic, stored, wanted))

    former_config = config | {setting.name: current[setting.name] for setting in delayed}
    period_ms = grace_period_ms(world)
    if world.recovery.is_held and period_ms:
        return replace(undelayed, config=former_config, notices=_interruption(topic, stored))

    if stored is not None and delayed.issubset(stored.settings):
        is_new = False
        record = PendingChange(delayed, stored.until_ms)
    else:
        is_new = True
        # A deadline that was announced stays valid even if the period has become shorter since.
        until_ms = max(world.now_ms + period_ms, stored.until_ms if stored is not None else 0)
        record = PendingChange(delayed, until_ms)
    has_no_period = stored is None and period_ms == 0
    if has_no_period or world.has_certainly_passed(record.until_ms):
        return replace(undelayed, record=None if is_new else record)

    delay = Delay(_describe(current, delayed), record.until_ms)
    if sets.topic_id in volume_fillers:
        return replace(undelayed, record=stored, notices=(_early_release(topic, delay),))
    problem = _pending_problem(delay, record)
    notices = (_notice(topic, problem.reason, problem.message, warning=True),) if is_new else ()
    return RetentionDecision(former_config, record, delay, (problem,), notices, undelayed.uses_approval)


def _approved_names(world: World, topic: Topic, wanted: Mapping[str, str]) -> set[str]:
    """Return the settings whose wanted value an approval names."""
    assert world.cluster is not None
    approvals: set[Setting] = set()
    for meta in (topic.meta, world.cluster.meta):
        approvals |= parse_approval(meta.annotations.get(ANNOTATION_APPROVE_RETENTION, ""))
    if world.state is not None:
        defaults = parse_approval(world.state.approved_defaults)
        approvals |= {setting for setting in defaults if setting.name not in topic.config}
    return {name for name, value in wanted.items() if Setting(name, value) in approvals}


def _delayed_settings(
    current: Mapping[str, str], wanted: Mapping[str, str], approved: Collection[str]
) -> frozenset[Setting]:
    """Return the wanted settings that must wait.

    Delaying one setting can make another one harmful. A short `retention.ms` deletes nothing together with the policy
    `compact`, but it does while the former policy `delete` stays in effect.
    """
    delayed: set[str] = set()
    # Each iteration delays at least one more setting or changes nothing, so one iteration per setting is enough.
    for _ in wanted:
        candidate = {name: current[name] if name in delayed else value for name, value in wanted.items()}
        delayed |= shortened_settings(current, candidate).difference(approved)
    return frozenset(Setting(name, wanted[name]) for name in delayed)


def _describe(current: Mapping[str, str], delayed: Collection[Setting]) -> str:
    return " and ".join(
        f"{name} changes from {retention_in_words(name, current[name])} to {retention_in_words(name, value)}"
        for name, value in sorted(delayed)
    )


def _pending_problem(delay: Delay, record: PendingChange) -> Problem:
    message = (
        f"{delay.description} at {format_time(delay.until_ms)}, which may delete records. Revert the change to keep "
        f"them. To apply it now, annotate this Topic with {ANNOTATION_APPROVE_RETENTION}="
        f'"{format_approval(record.settings)}"'
    )
    return Problem(Reason.RETENTION_PENDING, message)


def _early_release(topic: Topic, delay: Delay) -> Notice:
    message = (
        f"{delay.description} now instead of at {format_time(delay.until_ms)}, because this topic fills a volume and "
        "its records cannot be offloaded to a bucket"
    )
    return _notice(topic, _RELEASED, message, warning=True)


def _cancellation(
    topic: Topic, stored: PendingChange | None, wanted: Mapping[str, str]
) -> tuple[Notice, ...]:
    """Return the notice for a record whose values are no longer wanted."""
    if stored is None or any(wanted.get(name) == value for name, value in stored.settings):
        return ()
    return (_notice(topic, _CANCELLED, f"the pending change to {_in_words(stored)} is cancelled"),)


def _interruption(topic: Topic, stored: PendingChange | None) -> tuple[Notice, ...]:
    if stored is None:
        return ()
    message = (
        f"the pending change to {_in_words(stored)} is cancelled, because the Topic's settings are not applied at "
        "present. If the change remains, its grace period starts again afterwards"
    )
    return (_notice(topic, _CANCELLED, message),)


def _in_words(record: PendingChange) -> str:
    return " and ".join(
        f"{name} {retention_in_words(name, value)}" for name, value in sorted(record.settings)
    )


def _notice(topic: Topic, reason: str, message: str, *, warning: bool = False) -> Notice:
    return Notice(TOPIC, topic.name, reason, f"topic {topic.topic_name}: {message}", warning=warning)


def with_retention_writes(
    world: World, topic: Topic, decision: RetentionDecision | None, actions: Sequence[Action]
) -> list[Action]:
    """Return a Topic's `actions` with the write of the record, and with the removal of an approval that is used up.

    `decision` is None if the Topic's settings were not evaluated.
    """
    sets = world.live_sets(topic.topic_name)
    if sets is None or world.cluster is None:
        return list(actions)
    if decision is None:
        stored = PendingChange.parse(sets.head.pending_retention)
        # While a list is missing, a new operator may misjudge which Topic manages the topic.
        if stored is None or world.owner(topic.topic_name) is not topic or tenants.unlisted(world):
            return list(actions)
        if any(_replaces_annotations(action, sets.head) for action in actions):
            return list(actions)
        return _with_record(sets.head, None, _interruption(topic, stored), actions)
    result = _with_record(sets.head, decision.record, decision.notices, actions)
    if ANNOTATION_APPROVE_RETENTION in topic.meta.annotations and not decision.uses_approval:
        unchanged = (("/metadata/resourceVersion", topic.resource_version),)
        removal = {"op": "remove", "path": pointer("metadata", "annotations", ANNOTATION_APPROVE_RETENTION)}
        result.append(Patch(TOPIC, topic.name, topic.uid, unchanged, (removal,)))
    return result


def _replaces_annotations(action: Action, head: PartitionSet) -> bool:
    """Return whether an action replaces all annotations of the first slice, as the deletion of a topic does."""
    if not isinstance(action, Patch) or (action.kind, action.name) != (PARTITION_SET, head.name):
        return False
    return any(operation["path"] == "/metadata/annotations" for operation in action.operations)


def _with_record(
    head: PartitionSet, record: PendingChange | None, notices: tuple[Notice, ...], actions: Sequence[Action]
) -> list[Action]:
    """Return `actions` with the write that stores `record` on the first slice. None removes the stored record.

    If `actions` already changes that slice's config, the record joins the same patch, so that the config and the record
    never disagree. Otherwise the record gets a patch of its own.
    """
    old = head.pending_retention
    new = record.to_annotation() if record is not None else ""
    if not (old or new or notices):
        return list(actions)
    tests, operations = patch_annotation(
        ANNOTATION_PENDING_RETENTION, old, new, has_annotations=head.has_annotations
    )
    same_epoch = ("/spec/topicEpoch", head.topic_epoch)
    result = list(actions)
    for position, action in enumerate(result):
        # Every write of a slice's config tests the topic epoch, so that test identifies the patch to extend.
        if isinstance(action, Patch) and action.name == head.name and same_epoch in action.tests:
            result[position] = replace(
                action,
                tests=(*action.tests, *tests),
                operations=(*action.operations, *operations),
                notices=(*notices, *action.notices),
            )
            return result
    if operations:
        guards = (*tests, same_epoch)
        result.append(Patch(PARTITION_SET, head.name, head.uid, guards, tuple(operations), notices=notices))
    return result
