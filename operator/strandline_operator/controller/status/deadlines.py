"""Keeps the deadlines of a Cluster's problems correct while the operator restarts or applies a new spec.

Some problems, such as a pod that does not start, are normal for a while. Such a problem has a deadline, after which the
Cluster is `Stalled` instead of `Reconciling` (see `conditions.stall_time_ms`). The deadline is computed from a time that
a condition or a pod stores, so it survives a restart of the operator. The module does no I/O.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from strandline_cluster.model import Cluster
from strandline_cluster.reports.reasons import DEADLINES_S, Effect, Reason
from strandline_operator.controller.status.conditions import NEVER, Problem, stall_time_ms
from strandline_operator.controller.world import World


def platform_problems(world: World) -> list[Problem]:
    """Return the problems of the Cluster's pods and other Kubernetes objects, with suitable deadlines.

    Another part of the operator manages those objects, and reports their problems in `world.outside`. While that list
    has the reason `Applying`, the current spec has not been applied yet, so the other problems may be outdated. They are
    still shown, but their deadlines are suspended.
    """
    assert world.cluster is not None
    is_outdated = any(problem.reason is Reason.APPLYING for problem in world.outside)
    if not is_outdated:
        return list(world.outside)
    if not world.bootstrap:
        # The bootstrap address is unknown, so this operator has just started and has not observed the pods yet. A deadline
        # counts from its condition's `lastTransitionTime`, and would restart if the condition were dropped for a moment.
        reported_reasons = {problem.reason for problem in world.outside}
        kept = (
            problem for problem in _shown_problems(world.cluster) if problem.reason not in reported_reasons
        )
        return [*kept, *world.outside]
    # The problems may be those of the former spec, and the new spec may be their remedy, so none of them stalls.
    return [replace(problem, stalls_at_ms=NEVER) for problem in world.outside]


def next_deadline_ms(
    problems: Iterable[Problem], conditions: Iterable[Mapping[str, Any]], now_ms: int
) -> int | None:
    """Return when the next of these problems stalls an object that has these conditions."""
    by_type = {condition.get("type"): condition for condition in conditions}
    times_ms = (stall_time_ms(problem, by_type.get(problem.reason)) for problem in problems)
    upcoming_ms = [int(time_ms) for time_ms in times_ms if time_ms != NEVER and time_ms > now_ms]
    return min(upcoming_ms, default=None)


def _shown_problems(cluster: Cluster) -> list[Problem]:
    """Return the problems with a deadline that the Cluster's status shows, with the effects that it shows."""
    conditions = {condition["type"]: condition for condition in cluster.status.get("conditions") or ()}
    is_current = cluster.status.get("observedGeneration") == cluster.meta.generation
    ready = conditions.get("Ready", {})
    problems = []
    for reason in DEADLINES_S:
        if reason not in conditions:
            continue
        makes_unready = ready.get("status") == "False" and ready.get("reason") == reason
        effect = Effect.WAITING if makes_unready else Effect.CHANGING
        if is_current and conditions.get("Stalled", {}).get("reason") == reason:
            effect = effect.stalled
        problems.append(Problem(reason, conditions[reason]["message"], effect, stalls_at_ms=NEVER))
    return problems
