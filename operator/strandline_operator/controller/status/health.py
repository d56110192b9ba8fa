"""Turns the brokers' reports of problems, repairs and scrubs into status fields and conditions.

The operator polls `/v1/problems` on each broker. A response lists current problems, *damage incidents* (data that was
repaired or lost), and the progress of scrubs. Data is stored in two *tiers*: the brokers' volumes and the bucket.
`parse_report` reads one response, `Health.of` combines all responses, and `problem_entries` and `history_fields` compute
the status fields. The module does no I/O.

`status.problems` has one entry for each reason, because a condition can show only one reason at a time. The conditions
are derived from these entries:

    reason                                     condition
    PartitionUnavailable, RequestsFailing      Ready is False
    CoordinatorLoading, CertificateExpired     Ready is False
    AuthenticationUnavailable                  Ready is False
    UploadsFailing, ObjectDamaged, Superseded  TieringProtected is False
    BucketOperationFailing                     TieringReachable is False
    BrokersNotReporting                        Ready is Unknown
    any other                                  Ready stays True, with this reason

See docs/design/control-loop.md#status-from-outcomes.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.wording import first_names, name_brokers
from strandline_cluster.validation.quantity import format_time, parse_time_ms
from strandline_operator.controller.status.conditions import Problem

MAX_TEXT: Final = 1200
"""The length limit of each text in a report."""
MAX_ENTRIES: Final = 16
"""The length limit of `status.problems`. The reasons that fail clients come first."""
MAX_INCIDENTS: Final = 5
"""The number of repairs, and of losses, in a Topic's status."""
VERIFIED_STEP_MS: Final = 3_600_000
"""A time in `status.verified` advances by at least this much, so that frequent scrubs cause no frequent writes."""
_MAX_TIME_MS: Final = 1 << 47
"""The limit for numbers in a report. As a time it is in the year 6429, so every accepted time can be formatted."""
_MAX_CAUSES: Final = 5
"""The number of brokers whose causes one message quotes."""
_MAX_SUBJECTS: Final = 20
"""The number of subjects that are read from one problem. Brokers list the most important ones first."""
_KNOWN_REASONS: Final = frozenset(reason.value for reason in Reason)

Entry = dict[str, str]
"""An element of `status.problems`."""


class Reported(NamedTuple):
    """One broker's problems with one reason, in one topic or in none."""

    since_ms: int
    broker: int
    reason: str
    topic_id: UUID | None
    partitions: tuple[int, ...]
    cause: str
    next_step: str
    subjects: tuple[str, ...] = ()
    """What the problem is about, such as host names."""


class Incident(NamedTuple):
    """A repair or a loss."""

    at_ms: int
    broker: int
    topic_id: UUID
    partition: int
    tier: str
    """`volume` or `bucket`."""
    lost: bool
    """False for a repair."""
    what: str
    """The broker's description of the incident."""


class Verified(NamedTuple):
    """How many copies of a topic's partitions one broker has verified in one tier, and the oldest of these times."""

    topic_id: UUID
    tier: str
    copies: int
    oldest_ms: int


class MovingState(NamedTuple):
    """Identifies one state of a partition whose reassignment drops replicas."""

    topic_id: UUID
    partition: int
    partition_epoch: int


MoveWaits = Mapping[MovingState, str | None]
"""What each leader waits for before replicas may be dropped. None means that it waits for nothing."""


class Report(NamedTuple):
    """One broker's response to `/v1/problems`."""

    problems: tuple[Reported, ...] = ()
    incidents: tuple[Incident, ...] = ()
    verified: tuple[Verified, ...] | None = None
    """None if it was not requested."""
    move_waits: MoveWaits = MappingProxyType({})


class TopicHealth(NamedTuple):
    """What all brokers report about one topic."""

    problems: tuple[Reported, ...] = ()
    incidents: tuple[Incident, ...] = ()
    verified: tuple[Verified, ...] = ()


@dataclass(slots=True)
class _TopicRows:
    """Collects a `TopicHealth`."""

    problems: list[Reported] = field(default_factory=list)
    incidents: list[Incident] = field(default_factory=list)
    verified: list[Verified] = field(default_factory=list)

    def to_health(self) -> TopicHealth:
        return TopicHealth(tuple(self.problems), tuple(self.incidents), tuple(self.verified))


@dataclass(frozen=True, slots=True)
class Health:
    """What all brokers report. `silent` brokers are running but have not responded for a while.

    A new operator has no reports, so statuses keep their problems until `is_known` is set.
    """

    is_known: bool = False
    is_polled: bool = False
    """Whether a poller runs, so that reports will arrive."""
    silent: frozenset[int] = frozenset()
    problems: tuple[Reported, ...] = ()
    topics: Mapping[UUID, TopicHealth] = field(default_factory=dict)
    move_waits: MoveWaits = field(default_factory=dict)

    @classmethod
    def of(cls, reports: Iterable[Report], silent: frozenset[int] = frozenset()) -> Health:
        """Combine the brokers' reports."""
        reports = list(reports)
        problems = [problem for report in reports for problem in report.problems]
        problems.sort(key=lambda problem: (problem.since_ms, problem.broker, problem.reason))
        rows_by_topic: dict[UUID, _TopicRows] = defaultdict(_TopicRows)
        for problem in problems:
            if problem.topic_id is not None:
                rows_by_topic[problem.topic_id].problems.append(problem)
        for report in reports:
            for incident in report.incidents:
                rows_by_topic[incident.topic_id].incidents.append(incident)
            for verified in report.verified or ():
                rows_by_topic[verified.topic_id].verified.append(verified)
        topics = {topic_id: rows.to_health() for topic_id, rows in rows_by_topic.items()}
        move_waits = {state: wait for report in reports for state, wait in report.move_waits.items()}
        return cls(
            is_known=True, silent=silent, problems=tuple(problems), topics=topics, move_waits=move_waits
        )

    def expects_move_waits(self, broker_id: int) -> bool:
        """Return whether a live broker is going to report the moves of the partitions that it leads."""
        return self.is_polled and broker_id not in self.silent


def parse_report(broker: int, document: Any) -> Report:
    """Parse a response to `/v1/problems`. Raises ValueError if it is malformed."""
    try:
        problems = tuple(_parse_problem(broker, row) for row in document["problems"])
        incidents = tuple(_parse_incident(broker, row) for row in document["incidents"])
        verified = tuple(_parse_verified(row) for row in document.get("verified", ()))
        move_waits = dict(map(_parse_move, document["moves"]))
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"malformed report of problems: {error!r}") from error
    return Report(problems, incidents, verified if "verified" in document else None, move_waits)


def _parse_problem(broker: int, row: Mapping[str, Any]) -> Reported:
    return Reported(
        since_ms=_number(row["sinceMs"]),
        broker=broker,
        # A newer broker may have reasons that this operator lacks. Their text still reaches the user.
        reason=row["reason"] if row["reason"] in _KNOWN_REASONS else Reason.INTERNAL_ERROR.value,
        topic_id=UUID(row["topicId"]) if "topicId" in row else None,
        partitions=tuple(map(_number, row["partitions"])),
        cause=str(row["cause"])[:MAX_TEXT],
        next_step=str(row["nextStep"])[:MAX_TEXT],
        subjects=_subjects(row.get("subjects", [])),
    )


def _subjects(value: object) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise TypeError(f"{value!r:.40} is not a list of subjects")
    return tuple(str(subject)[:MAX_TEXT] for subject in value[:_MAX_SUBJECTS])


def _parse_incident(broker: int, row: Mapping[str, Any]) -> Incident:
    return Incident(
        at_ms=_number(row["atMs"]),
        broker=broker,
        topic_id=UUID(row["topicId"]),
        partition=_number(row["partition"]),
        tier=_tier(row),
        lost=bool(row["lost"]),
        what=str(row["what"])[:MAX_TEXT],
    )


def _parse_verified(row: Mapping[str, Any]) -> Verified:
    return Verified(
        topic_id=UUID(row["topicId"]),
        tier=_tier(row),
        copies=_number(row["copies"]),
        oldest_ms=_number(row["oldestMs"]),
    )


def _parse_move(row: Mapping[str, Any]) -> tuple[MovingState, str | None]:
    state = MovingState(UUID(row["topicId"]), _number(row["partition"]), _number(row["partitionEpoch"]))
    return state, None if row["waitsFor"] is None else str(row["waitsFor"])[:MAX_TEXT]


def _number(value: object) -> int:
    if type(value) is not int or not 0 <= value < _MAX_TIME_MS:
        raise ValueError(f"{value!r:.40} is not a count or a time")
    return value


def _tier(row: Mapping[str, Any]) -> str:
    if row["tier"] not in ("volume", "bucket"):
        raise ValueError(f"{row['tier']!r:.40} is not a tier")
    return str(row["tier"])


def problem_entries(
    problems: Iterable[Reported], silent: Iterable[int], name_of: Callable[[UUID], str | None]
) -> list[Entry]:
    """Return `status.problems`. `problems` must be ordered oldest first.

    `name_of` returns the name of a topic, or None for a deleted topic, whose problems are left out.
    """
    by_reason: dict[str, list[Reported]] = defaultdict(list)
    for problem in problems:
        if problem.topic_id is None or name_of(problem.topic_id) is not None:
            by_reason[problem.reason].append(problem)
    entries = [_entry_of(group, name_of) for group in by_reason.values()]
    silent_ids = sorted(silent)
    if silent_ids:
        entries.append(
            {
                "reason": Reason.BROKERS_NOT_REPORTING.value,
                "message": f"the operator cannot poll {name_brokers(silent_ids)}, so problems there are unknown",
                "nextStep": Reason.BROKERS_NOT_REPORTING.advice,
            }
        )
    entries.sort(key=lambda entry: (not Reason(entry["reason"]).effect.is_unready, entry["reason"]))
    return entries[:MAX_ENTRIES]


def _entry_of(problems: Sequence[Reported], name_of: Callable[[UUID], str | None]) -> Entry:
    """Summarize the problems of one reason. The oldest problem provides the time and the next step."""
    partition_names: list[str] = []
    for problem in problems:
        if problem.topic_id is not None:
            topic_name = name_of(problem.topic_id)
            partition_names += [f"{topic_name}-{number}" for number in problem.partitions]
    subject = name_brokers({problem.broker for problem in problems})
    if partition_names:
        unique_names = list(dict.fromkeys(partition_names))
        subject = f"{first_names(unique_names)} on {subject}"
    oldest = problems[0]
    return {
        "reason": oldest.reason,
        "message": f"{subject}: {_cause_of(problems)}",
        "nextStep": _next_step_of(problems),
        "since": format_time(oldest.since_ms),
    }


def _cause_of(problems: Sequence[Reported]) -> str:
    """Return the cause of the oldest of these problems of one reason. Some reasons have a cause for each broker."""
    if problems[0].reason == Reason.LIMIT_NEARLY_REACHED:
        return "; ".join(problem.cause for problem in _with_distinct_causes(problems))
    if problems[0].reason not in (Reason.NO_ROOM_FOR_REPLICA, Reason.LEADER_UNREACHABLE):
        return problems[0].cause.rstrip(".")
    causes = {problem.broker: problem.cause for problem in problems}
    return "; ".join(causes[broker] for broker in sorted(causes)[:_MAX_CAUSES])


def _next_step_of(problems: Sequence[Reported]) -> str:
    if problems[0].reason != Reason.LIMIT_NEARLY_REACHED:
        return problems[0].next_step
    return " ".join(dict.fromkeys(problem.next_step for problem in _with_distinct_causes(problems)))


def _with_distinct_causes(problems: Sequence[Reported]) -> list[Reported]:
    """Return one problem for each cause, so that one broker's lasting warning does not hide another broker's limit."""
    return list({problem.cause: problem for problem in problems}.values())[:_MAX_CAUSES]


def describe(entry: Mapping[str, str]) -> str:
    """Return an entry's cause and next step as the message of a condition."""
    return f"{entry['message']}. {entry['nextStep']}"


def entry_problems(entries: Iterable[Mapping[str, str]]) -> list[Problem]:
    """Return the entries as problems. Only those that fail clients make an object unready."""
    problems = []
    for entry in entries:
        if entry["reason"] == Reason.INTERNAL_ERROR:
            # It stands for a newer broker's reason, whose effect on clients is unknown.
            problems.append(
                Problem(Reason.INTERNAL_ERROR, describe(entry), Effect.WARNING, Listing.STATUS_PROBLEMS)
            )
        elif entry["reason"] in _KNOWN_REASONS:
            problems.append(Problem(Reason(entry["reason"]), describe(entry)))
    return problems


def history_fields(
    health: TopicHealth, copies: Mapping[str, int], shown: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the fields `verified`, `repaired` and `lost` of a Topic's status, without the empty ones.

    Brokers do not keep their history permanently, so their reports are merged into `shown`, the current status.

    `copies` is the number of partition copies that the topic has in each tier. A tier gets a time in `verified` only
    when all these copies have been scrubbed, and the time is that of the oldest scrub.
    """
    verified = dict(shown.get("verified") or {})
    for tier, wanted in copies.items():
        rows = [row for row in health.verified if row.tier == tier]
        if not rows or sum(row.copies for row in rows) < wanted:
            continue  # Some copies in this tier have not been verified yet.
        oldest_ms = min(row.oldest_ms for row in rows)
        if tier not in verified or oldest_ms >= parse_time_ms(verified[tier]) + VERIFIED_STEP_MS:
            verified[tier] = format_time(oldest_ms)
    fields = {
        "verified": verified,
        "repaired": _newest(shown.get("repaired") or (), [row for row in health.incidents if not row.lost]),
        "lost": _newest(shown.get("lost") or (), [row for row in health.incidents if row.lost]),
    }
    return {name: value for name, value in fields.items() if value}


def _newest(shown: Sequence[Mapping[str, Any]], incidents: Sequence[Incident]) -> list[dict[str, Any]]:
    """Merge the entries that a status shows with the reported incidents, and return the newest without duplicates."""
    # The rows are tuples of these fields, so they sort by time.
    keys = ("time", "partition", "broker", "tier", "message")
    rows = {tuple(row[key] for key in keys) for row in shown}
    rows |= {(format_time(row.at_ms), row.partition, row.broker, row.tier, row.what) for row in incidents}
    return [dict(zip(keys, row, strict=True)) for row in sorted(rows, reverse=True)[:MAX_INCIDENTS]]
