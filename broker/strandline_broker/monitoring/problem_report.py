"""The body of `/v1/problems`, which the operator polls (design 4.1). No I/O.

Problems are grouped by reason and topic, so the body stays small when a thousand partitions have one cause. Deleted topics
are left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.api.error_causes import Blame, ErrorCounts, cause_of
from strandline_broker.problems import Kind, Problem, Problems, Tier
from strandline_cluster.reasons import ADVICE, ADVICE_AFTER_VOLUME_LOSS, Reason

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_cluster.cache import ClusterCache

LOSS_SHOWN_MS: Final = 24 * 3_600_000
"""How long a loss on the volume counts as a problem. A loss in the bucket lasts until a user resolves it."""
_JOINED_KINDS: Final = (Kind.ERRORS_RETURNED, Kind.CONNECTIONS_FAILING, Kind.AUTHENTICATION_UNAVAILABLE)
"""A group of these kinds shows up to `_MAX_JOINED` causes, so that a cause which any client can provoke hides no other."""
_MAX_JOINED: Final = 5


def _visible(problems: Problems, view: ClusterCache) -> Iterator[tuple[Problem, UUID | None, str]]:
    """Yield each problem with the id and name of its topic, or with None and an empty name if it has no topic."""
    for problem in problems:
        if problem.partition is None:
            yield problem, None, ""
            continue
        topic_id, _ = problem.partition
        topic = view.topic_by_id(topic_id)
        if topic is not None:
            yield problem, topic.topic_id, topic.topic_name


def count_problems(problems: Problems, view: ClusterCache) -> dict[tuple[str, str], int]:
    """Count the problems by reason and topic name. Every reason has an entry without a topic."""
    counts = Counter({(kind.value, ""): 0 for kind in Kind})
    counts.update((problem.kind.value, name) for problem, _, name in _visible(problems, view))
    return counts


def count_errors(counts: ErrorCounts) -> dict[tuple[str, str, str], int]:
    """Label the counts of error responses with the API, the error and its cause."""
    labelled = {}
    for (api, code), count in counts.items():
        cause = "client" if cause_of(api, code).elsewhere is Blame.CLIENT else "cluster"
        labelled[api.display_name, code.name, cause] = count
    return labelled


def problem_report(broker_id: int, problems: Problems, view: ClusterCache, now_ms: int) -> dict[str, Any]:
    """Return the open problems, and the recent repairs and losses. A group has the cause of its oldest problem."""
    groups: dict[tuple[str, UUID | None], dict[str, Any]] = {}

    def add(reason: str, topic_id: UUID | None, index: int | None, row: dict[str, Any]) -> None:
        """Add a partition to its group. `row` is used only if the group is new."""
        topic = {"topicId": str(topic_id)} if topic_id is not None else {}
        group = groups.setdefault((reason, topic_id), {"reason": reason, **topic, "partitions": [], **row})
        if index is not None and index not in group["partitions"]:
            group["partitions"].append(index)

    for problem, topic_id, _ in _visible(problems, view):
        next_step = problem.next_step or ADVICE[problem.kind]
        row = {"cause": problem.cause, "nextStep": next_step, "sinceMs": problem.since_ms}
        add(problem.kind.value, topic_id, problem.partition[1] if problem.partition else None, row)
    for kind in _JOINED_KINDS:
        group = groups.get((kind.value, None))
        if group is not None:
            group.update(_joined_causes(problems, kind))
    incidents = []
    for incident in problems.incidents:
        topic_id, index = incident.partition
        if view.topic_by_id(topic_id) is None:
            continue  # the topic was deleted
        incidents.append(
            {
                "topicId": str(topic_id),
                "partition": index,
                "tier": incident.tier.value,
                "lost": incident.lost,
                "what": incident.what,
                "atMs": incident.at_ms,
            }
        )
        is_volume_loss = incident.lost and incident.tier is Tier.VOLUME
        if is_volume_loss and now_ms - incident.at_ms < LOSS_SHOWN_MS:
            cause = f"no good copy exists of {incident.what}"
            add(
                Reason.RECORDS_LOST.value,
                topic_id,
                index,
                {"cause": cause, "nextStep": ADVICE_AFTER_VOLUME_LOSS, "sinceMs": incident.at_ms},
            )
    return {"broker": broker_id, "problems": list(groups.values()), "incidents": incidents}


def _joined_causes(problems: Problems, kind: Kind) -> dict[str, str]:
    """Return the fields of a group that list the causes and the distinct next steps of the oldest problems of a kind."""
    oldest = [problem for problem in problems if problem.kind is kind][:_MAX_JOINED]
    next_steps = dict.fromkeys(problem.next_step or ADVICE[kind] for problem in oldest)
    return {"cause": "; ".join(problem.cause for problem in oldest), "nextStep": " ".join(next_steps)}


def verification_report(broker_id: int, problems: Problems, view: ClusterCache) -> list[dict[str, Any]]:
    """Return for each topic and tier how many copies this broker has verified, and the oldest of these times.

    The bucket's copy counts only on the leader, so that the counts of all brokers add up.
    """
    rows: dict[tuple[UUID, Tier], dict[str, Any]] = {}
    for (topic_id, index), tier, at_ms in problems.verifications():
        topic = view.topic_by_id(topic_id)
        state = topic.partition(index) if topic is not None else None
        if state is not None and (tier is Tier.VOLUME or state.leader == broker_id):
            empty = {"topicId": str(topic_id), "tier": tier.value, "copies": 0, "oldestMs": at_ms}
            row = rows.setdefault((topic_id, tier), empty)
            row["copies"] += 1
            row["oldestMs"] = min(row["oldestMs"], at_ms)
    return list(rows.values())
