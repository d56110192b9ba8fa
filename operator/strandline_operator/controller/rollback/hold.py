"""The hold that follows a write-back (docs/design/cluster.md#old-intent-waits-for-a-person). Pure.

After the store was restored from a backup, the brokers *write back* their newer state, such as PartitionSets and ACLs. They
do not write back the Cluster, Topics and Users from which that state was derived. Those objects may still be old, and
applying them would undo the recovery. For example, an old Topic may have a shorter retention, which would delete records.

The hold is the period after the write-back in which the controller makes no such change. It reports each change as a
*difference*, a sentence such as "spec.replicas changes from 5 to 3". The hold ends when the objects agree with the brokers'
state. An administrator can also end it by *accepting* the objects as they are, with an annotation on the Cluster that names
the incident.

`topic_hold` compares the Topics, and `user_hold` the Users. `hold_guard` stops a decision that ignores the hold.

The comparison follows these rules:

- Only new and complete lists are compared, because a watch that missed the restore would show no difference.
- Decisions use the donor's number of brokers, topic defaults and recorded tenants. Pods never derive from the donor's
  spec, because a broker must not choose its own image or Secrets.
- A restored or missing User changes no ACL, because the backup also lacks newer permissions. The Users' controller reads
  the ClusterState after each list of AccessRules, so it cannot miss a hold.
- Topics that Kafka clients created have no manifest. They are rewritten once from their PartitionSets, and are current
  from then on.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from strandline_cluster.access.tenancy import encode_tenants
from strandline_cluster.lifecycle.recovery import is_accepted, recovery_patch
from strandline_cluster.model import (
    ANNOTATION_ACCEPT,
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    Cluster,
    Hold,
    RecoveryPhase,
    new_object,
)
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.losses import cluster_losses
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import tenants
from strandline_operator.controller.world import World

# These limits keep a condition's message short: the number of differences in it, and the characters of one difference and
# of one value.
_LISTED_DIFFERENCES: Final = 20
_MAX_DIFFERENCE_LENGTH: Final = 1_000
_MAX_VALUE_LENGTH: Final = 300
# These fields are expected to change around a restore, and their old values destroy nothing.
_UNCOMPARED_FIELDS: Final = frozenset({"suspended", "bootstrap"})


class HoldOutcome(NamedTuple):
    """The write that ends the hold, or the problem that reports it."""

    actions: Sequence[Action] = ()
    problems: Sequence[Problem] = ()


def restrict(world: World) -> World:
    """Return the world as all other decisions must see it during a hold.

    The stored Cluster may come from the backup. Its number of brokers, its config, and its cordoned and drained brokers
    are therefore replaced with those that the brokers last saw. An old `spec.replicas`, for example, then removes no
    broker.
    """
    if world.cluster is None:
        return world
    newest = newest_cluster(world.recovery.hold)
    if newest is None:
        return world
    cluster = replace(
        world.cluster,
        replicas=newest.replicas,
        config=newest.config,
        cordoned=newest.cordoned,
        drained=newest.drained,
    )
    return replace(world, cluster=cluster)


def newest_cluster(hold: Hold | None) -> Cluster | None:
    """Return the Cluster that the brokers last saw before the restore, if it is known."""
    if hold is None or hold.cluster_spec is None:
        return None
    try:
        return Cluster.from_object(new_object(CLUSTER, "", hold.cluster_spec))
    except MALFORMED:
        return None  # `_warnings` then requires an acceptance.


def decide_hold(world: World, topic_differences: Sequence[str], *, is_rewriting: bool) -> HoldOutcome:
    """Return the write that ends the hold, or the problem that says why it continues.

    `topic_differences` comes from `topic_hold.differences`. `is_rewriting` means that some Topics that Kafka clients
    created still have their specs from the backup, which `topic_hold` is about to replace.
    """
    recovery = world.recovery
    if not recovery.is_held or world.cluster is None:
        return HoldOutcome()
    differences = [
        *_spec_differences(world),
        *_tenant_differences(world),
        *topic_differences,
        *(world.user_differences or ()),
    ]
    warnings = list(_warnings(recovery.hold))
    uncompared = tenants.unlisted(world)
    if world.user_differences is None:
        uncompared.append("the Users")
    if is_rewriting:
        uncompared.append("the Topics of Kafka clients")
    # Even an acceptance waits for the rewrites, because the old specs of those Topics would otherwise be applied.
    if not is_rewriting and is_accepted(world.cluster, recovery.incident):
        return HoldOutcome([_end_hold(world, "the restored objects were accepted")])
    if not (differences or warnings or uncompared):
        return HoldOutcome([_end_hold(world, "the objects agree with the brokers' state")])
    return HoldOutcome(problems=[_cluster_problem(world, differences, warnings, uncompared)])


def _cluster_problem(
    world: World, differences: Sequence[str], warnings: Sequence[str], uncompared: Sequence[str]
) -> Problem:
    """Return the problem that explains why the hold continues, and how to end it."""
    sentences = ["the cluster's state was recovered from the brokers"]
    if differences:
        sentences.append(f"These changes may be outdated, and are not applied: {_listed(differences)}")
        sentences.append("Sync Git or correct the objects first")
    deleted_names = sorted({sets.topic_name for sets in world.inventory.deleted.values()})
    if deleted_names:
        sentences.append(
            f"Deleted topics are purged after the hold and their grace period: {first_names(deleted_names)}"
        )
    if uncompared:
        sentences.append(f"Not compared yet: {first_names(uncompared)}")
    acceptance = f"{ANNOTATION_ACCEPT}={world.recovery.incident}"
    sentences += [*warnings, f"To apply the objects as they are, annotate the Cluster with {acceptance}"]
    effect = Effect.NEEDS_ACTION if differences or warnings else Effect.DEGRADED
    return Problem(Reason.RECOVERY_HELD, ". ".join(sentences), effect)


def held_problem(differences: Sequence[str]) -> Problem:
    """Return the problem of a Topic or a User whose spec is not applied."""
    message = (
        f"the Cluster was recovered, and these changes may come from an old backup: {_listed(differences)}. Correct this "
        "object, or ask the Cluster's administrator to end the hold"
    )
    return Problem(Reason.RECOVERY_HELD, message)


def describe_change(name: str, current: object, declared: object) -> str:
    """Return a difference with both values. None means that the value is unset."""
    return f"{name} changes from {_format_value(current)} to {_format_value(declared)}"


def _format_value(value: object) -> str:
    if value is None:
        return "unset"
    if isinstance(value, str) and value:
        return _shortened(value, _MAX_VALUE_LENGTH)
    # JSON also makes an empty string visible.
    return _shortened(json.dumps(value, sort_keys=True), _MAX_VALUE_LENGTH)


def _spec_differences(world: World) -> Iterator[str]:
    """Compare the Cluster's spec with the brokers' copy of it, if they have one."""
    assert world.cluster is not None
    newest = newest_cluster(world.recovery.hold)
    if newest is None:
        return
    prefix = f"Cluster {world.cluster_name}"
    # `restrict` has replaced some parsed fields of the Cluster, but not its raw spec.
    spec = world.cluster.spec
    declared = Cluster.from_object(new_object(CLUSTER, "", spec))
    for loss in cluster_losses(newest, declared):
        yield f"{prefix}: {loss}"
    for name in sorted((spec.keys() | newest.spec.keys()) - _UNCOMPARED_FIELDS):
        if spec.get(name) != newest.spec.get(name):
            change = describe_change(f"spec.{name}", newest.spec.get(name), spec.get(name))
            yield f"{prefix}: {change}"


def _tenant_differences(world: World) -> Iterator[str]:
    """Compare the recorded tenants with the requested ones, which also depend on Namespace labels that may be old."""
    recorded = json.loads(encode_tenants(world.tenancy.granted) or "{}")
    requested = json.loads(encode_tenants(world.requested_tenancy.granted) or "{}")
    for namespace in sorted(recorded.keys() | requested.keys()):
        if recorded.get(namespace) != requested.get(namespace):
            yield describe_change(f"tenant {namespace}", recorded.get(namespace), requested.get(namespace))


def _warnings(hold: Hold | None) -> Iterator[str]:
    """Yield the risks that no comparison can rule out. Each of them requires an acceptance."""
    if newest_cluster(hold) is None:
        yield "The brokers have no copy of the Cluster, so check its spec"
    if hold is not None and hold.has_older_credentials:
        yield "The Secrets may be older than the last change of a password, so replace revoked passwords again"
    if hold is not None and hold.is_recreated:
        yield (
            "The objects were created again, so this may be a clone, and nothing is written to a bucket. Make sure that "
            "the original cluster has stopped"
        )


def _end_hold(world: World, cause: str) -> Patch:
    state = world.state
    assert state is not None
    tests, operations = recovery_patch(state, replace(state.recovery, phase=RecoveryPhase.DONE, hold=None))
    notice = Notice(
        CLUSTER, world.cluster_name, "Recovered", f"recovery {state.recovery.incident} is complete: {cause}"
    )
    return Patch(CLUSTER_STATE, state.name, state.uid, tuple(tests), tuple(operations), notices=(notice,))


def _listed(differences: Sequence[str]) -> str:
    shown = [_shortened(text, _MAX_DIFFERENCE_LENGTH) for text in differences[:_LISTED_DIFFERENCES]]
    omitted = len(differences) - len(shown)
    if omitted:
        shown.append(f"and {omitted} more, see the conditions of the Topics and Users")
    return "; ".join(shown)


def _shortened(text: str, limit: int) -> str:
    return text if len(text) <= limit else f"{text[:limit]}..."
