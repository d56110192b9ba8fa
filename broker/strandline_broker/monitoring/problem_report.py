"""Turns a broker's registry of problems into the reports and metrics that the operator and Prometheus read.

The components of a broker record three things in `strandline_broker.problems`:

- A *problem* is something that is wrong now, such as a failing upload. It lasts until the component clears it.
- A *damage incident* is a past event: damaged records were either repaired or lost.
- A *verification* is the time at which a copy of a partition was last checked for damage.

Incidents and verifications name a *tier*, which is where the copy is stored: on the broker's volume or in the bucket.

The operator polls `/v1/problems` and turns the result into conditions (docs/design/control-loop.md#status-from-outcomes).
One cause can affect a thousand partitions, so the report has one *group* per reason and topic, with a list of the
affected partitions:

    {"reason": "UploadsFailing", "topicId": "...", "partitions": [0, 3], "cause": "...", "nextStep": "...", "sinceMs": 1}

A group also has `subjects` if its oldest problem has any, such as the host names of `DnsFailing`.

Deleted topics are left out of everything but `move_report`. This module does no I/O.
"""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.api.error_causes import Blame, ErrorCounts, cause_of
from strandline_broker.problems import Kind, Problem, Problems, Tier
from strandline_cluster.reports.reasons import ADVICE, ADVICE_AFTER_VOLUME_LOSS, Reason

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_broker.replica.table import PartitionTable
    from strandline_cluster.views.cache import ClusterCache

LOSS_SHOWN_MS: Final = 24 * 3_600_000
"""How long a loss on the volume counts as a problem. A loss in the bucket lasts until a user resolves it."""
_JOINED_KINDS: Final = (
    Kind.ERRORS_RETURNED,
    Kind.CONNECTIONS_FAILING,
    Kind.AUTHENTICATION_UNAVAILABLE,
    Kind.LIMIT_NEARLY_REACHED,
)
"""The kinds whose group lists several causes instead of only the oldest. Any client can provoke a problem of these kinds,
and such a harmless cause must not hide a serious one that began later."""
_MAX_JOINED: Final = 5
"""The number of causes that such a group lists."""


def _with_existing_topics(
    problems: Problems, view: ClusterCache
) -> Iterator[tuple[Problem, UUID | None, str]]:
    """Yield (problem, topic id, topic name), and skip the problems of deleted topics.

    A problem of the whole broker has no topic, so it is yielded with None and an empty name.
    """
    for problem in problems:
        if problem.partition is None:
            yield problem, None, ""
            continue
        topic_id, _ = problem.partition
        topic = view.topic_by_id(topic_id)
        if topic is not None:
            yield problem, topic.topic_id, topic.topic_name


def count_problems(problems: Problems, view: ClusterCache) -> dict[tuple[str, str], int]:
    """Return the values of the metric of open problems, by (reason, topic name).

    Every reason has an entry with an empty topic name, so its time series exists even while the count is 0.
    """
    counts = Counter({(kind.value, ""): 0 for kind in Kind})
    counts.update((problem.kind.value, name) for problem, _, name in _with_existing_topics(problems, view))
    return counts


def count_errors(counts: ErrorCounts) -> dict[tuple[str, str, str], int]:
    """Return the values of the metric of error responses, by (API, error, cause).

    The cause is "client" for an error that `api.error_causes` attributes to the client, and otherwise "cluster".
    """
    labelled = {}
    for (api, code), count in counts.items():
        # The counts do not record whether this broker led the partition, so use the table's column for the general case.
        cause = "client" if cause_of(api, code).elsewhere is Blame.CLIENT else "cluster"
        labelled[api.display_name, code.name, cause] = count
    return labelled


def problem_report(broker_id: int, problems: Problems, view: ClusterCache, now_ms: int) -> dict[str, Any]:
    """Return the body of `/v1/problems`: the groups of open problems, and the recent incidents.

    A group shows the cause, the advice and the start time of its oldest problem, except for `_JOINED_KINDS`. A recent
    loss of records on the volume appears twice: as an incident, and for `LOSS_SHOWN_MS` also as a problem.
    """
    groups: dict[tuple[str, UUID | None], dict[str, Any]] = {}

    def add_to_group(reason: str, topic_id: UUID | None, index: int | None, row: dict[str, Any]) -> None:
        """Add partition `index` to its group. `row` has the remaining fields, and is used only if the group is new.

        `topic_id` and `index` are None for a problem of the whole broker.
        """
        topic = {"topicId": str(topic_id)} if topic_id is not None else {}
        group = groups.setdefault((reason, topic_id), {"reason": reason, **topic, "partitions": [], **row})
        if index is not None and index not in group["partitions"]:
            group["partitions"].append(index)

    for problem, topic_id, _ in _with_existing_topics(problems, view):
        next_step = problem.next_step or ADVICE[problem.kind]
        row = {"cause": problem.cause, "nextStep": next_step, "sinceMs": problem.since_ms}
        if problem.subjects:
            row["subjects"] = list(problem.subjects)
        partition_index = problem.partition[1] if problem.partition else None
        add_to_group(problem.kind.value, topic_id, partition_index, row)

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
            add_to_group(
                Reason.RECORDS_LOST.value,
                topic_id,
                index,
                {"cause": cause, "nextStep": ADVICE_AFTER_VOLUME_LOSS, "sinceMs": incident.at_ms},
            )
    return {"broker": broker_id, "problems": list(groups.values()), "incidents": incidents}


def _joined_causes(problems: Problems, kind: Kind) -> dict[str, str]:
    """Return a `cause` and a `nextStep` that combine the oldest problems of a kind. Repeated advice appears once."""
    oldest = [problem for problem in problems if problem.kind is kind][:_MAX_JOINED]
    next_steps = dict.fromkeys(problem.next_step or ADVICE[kind] for problem in oldest)
    return {"cause": "; ".join(problem.cause for problem in oldest), "nextStep": " ".join(next_steps)}


def move_report(replicas: PartitionTable) -> list[dict[str, Any]]:
    """Return a row for each led partition whose reassignment drops replicas, with what the leader waits for, or null.

    The row is about the state with its `partitionEpoch`. See `tiering.move_check`.
    """
    rows = []
    for (topic_id, index), partition in replicas.led():
        if partition.leadership is None or not partition.leadership.state.removing:
            continue
        state, tier = partition.leadership.state, partition.tier
        describe_wait = None if tier is None else tier.require_leading().describe_move_wait
        rows.append(
            {
                "topicId": str(topic_id),
                "partition": index,
                "partitionEpoch": state.partition_epoch,
                "waitsFor": describe_wait(state) if describe_wait is not None else None,
            }
        )
    return rows


def verification_report(broker_id: int, problems: Problems, view: ClusterCache) -> list[dict[str, Any]]:
    """Return how far the checks for damage have come, in one row per topic and tier.

    A row has the number of copies that this broker has verified, and the oldest of their verification times. Each
    replica has its own copy on a volume, but a partition has only one copy in the bucket. Only the current leader
    reports that copy, so that it counts once when the reports of all brokers are added up.
    """
    rows: dict[tuple[UUID, Tier], dict[str, Any]] = {}
    for (topic_id, index), tier, at_ms in problems.verifications():
        topic = view.topic_by_id(topic_id)
        state = topic.partition(index) if topic is not None else None
        if state is None:
            continue  # the partition no longer exists
        if tier is Tier.VOLUME or state.leader == broker_id:
            empty = {"topicId": str(topic_id), "tier": tier.value, "copies": 0, "oldestMs": at_ms}
            row = rows.setdefault((topic_id, tier), empty)
            row["copies"] += 1
            row["oldestMs"] = min(row["oldestMs"], at_ms)
    return list(rows.values())
