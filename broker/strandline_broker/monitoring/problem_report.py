"""The body of `/v1/problems`, which the operator polls (design 4.1). No I/O.

Problems are grouped by reason and topic, so the body stays small when a thousand partitions have one cause. Deleted topics
are left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.problems import Kind, Problem, Problems, Tier

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_cluster.view import ClusterCache

RECORDS_LOST: Final = "RecordsLost"
LOSS_SHOWN_MS: Final = 24 * 3_600_000
"""How long a loss on the volume counts as a problem. A loss in the bucket lasts until a user resolves it."""

NEXT_STEPS: Final[dict[str, str]] = {
    Kind.PARTITION_UNAVAILABLE: "Remove the cause; the leader keeps retrying, and its log has the details.",
    Kind.REQUESTS_FAILING: "Check the other problems and the leader's log; if neither has a cause, restart the leader.",
    Kind.DISK_STALLED: "Check the volume and its node; the broker resumes by itself when the disk responds.",
    Kind.REPLICA_DAMAGED: "Keep the other replicas running, because the repair needs one; replace the disk if this recurs.",
    Kind.OBJECT_DAMAGED: "Keep the volumes until the object is uploaded again, and find out what changes the bucket.",
    Kind.CLEANER_STOPPED: "Remove the cause and watch the free space, because logs grow while they are not compacted.",
    Kind.UPLOADS_FAILING: "Remove the cause; until then a restore would lack this data.",
    Kind.BUCKET_OPERATION_FAILING: "Check the bucket's policy and the credentials; the broker keeps retrying.",
    Kind.SHARE_PARTITION_BLOCKED: "Bring the records back, or move the share group's start offset past them.",
    Kind.SUPERSEDED: "Send all clients to one of the two clusters, and delete the other.",
}
"""The advice for a problem that has none of its own."""
_AFTER_LOSS: Final = "Produce the records again if their source has them, and check the disk."


def _visible(problems: Problems, view: ClusterCache) -> Iterator[tuple[Problem, UUID | None, str]]:
    """Yield each problem with the id and name of its topic, or with None and an empty name if it has no topic."""
    for problem in problems:
        if problem.partition is None:
            yield problem, None, ""
        elif (topic := view.topic_by_id(problem.partition[0])) is not None:
            yield problem, topic.topic_id, topic.topic_name


def count_problems(problems: Problems, view: ClusterCache) -> dict[tuple[str, str], int]:
    """Count the problems by reason and topic name. Every reason has an entry without a topic."""
    counts = Counter({(kind.value, ""): 0 for kind in Kind})
    counts.update((problem.kind.value, name) for problem, _, name in _visible(problems, view))
    return counts


def problem_report(broker_id: int, problems: Problems, view: ClusterCache, now_ms: int) -> dict[str, Any]:
    """Return the open problems, and the recent repairs and losses. A group has the cause of its oldest problem."""
    groups: dict[tuple[str, UUID | None], dict[str, Any]] = {}

    def add(reason: str, topic_id: UUID | None, index: int | None, row: dict[str, Any]) -> None:
        topic = {"topicId": str(topic_id)} if topic_id is not None else {}
        group = groups.setdefault((reason, topic_id), {"reason": reason, **topic, "partitions": [], **row})
        if index is not None and index not in group["partitions"]:
            group["partitions"].append(index)

    for problem, topic_id, _ in _visible(problems, view):
        next_step = problem.next_step or NEXT_STEPS[problem.kind]
        row = {"cause": problem.cause, "nextStep": next_step, "sinceMs": problem.since_ms}
        add(problem.kind.value, topic_id, problem.partition[1] if problem.partition else None, row)
    incidents = []
    for incident in problems.incidents:
        topic_id, index = incident.partition
        if view.topic_by_id(topic_id) is None:
            continue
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
        if incident.lost and incident.tier is Tier.VOLUME and now_ms - incident.at_ms < LOSS_SHOWN_MS:
            cause = f"no good copy exists of {incident.what}"
            add(
                RECORDS_LOST,
                topic_id,
                index,
                {"cause": cause, "nextStep": _AFTER_LOSS, "sinceMs": incident.at_ms},
            )
    return {"broker": broker_id, "problems": list(groups.values()), "incidents": incidents}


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
