"""Turns the brokers' reports of problems, repairs and scrubs into status fields and conditions (design 4.1). Pure.

`status.problems` has one entry for each reason, because a condition can show only one reason at a time. The conditions
are derived from these entries:

    reason                                     condition
    PartitionUnavailable, RequestsFailing      Ready is False
    CertificateExpired                         Ready is False
    AuthenticationUnavailable                  Ready is False
    UploadsFailing, ObjectDamaged, Superseded  TieringProtected is False
    BucketOperationFailing                     TieringReachable is False
    BrokersNotReporting                        Ready is Unknown
    any other                                  Ready stays True, with this reason
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.reasons import Effect, Listing, Reason
from strandline_cluster.validation.quantity import format_time, parse_time_ms
from strandline_operator.controller.status.conditions import Problem, first_names, name_brokers

MAX_TEXT: Final = 1200
MAX_ENTRIES: Final = 16
"""The length limit of `status.problems`. The reasons that fail clients come first."""
MAX_INCIDENTS: Final = 5
"""The number of repairs, and of losses, in a Topic's status."""
VERIFIED_STEP_MS: Final = 3_600_000
"""A time in `status.verified` advances by at least this much, so that frequent scrubs cause no frequent writes."""
_MAX_TIME_MS: Final = 1 << 47
"""In the year 6429, so every accepted time can be formatted."""
_MAX_CAUSES: Final = 5
_KNOWN: Final = frozenset(reason.value for reason in Reason)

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


class Incident(NamedTuple):
    """A repair or a loss."""

    at_ms: int
    broker: int
    topic_id: UUID
    partition: int
    tier: str
    lost: bool
    what: str


class Verified(NamedTuple):
    """How many copies of a topic's partitions one broker has verified in one tier, and the oldest of these times."""

    topic_id: UUID
    tier: str
    copies: int
    oldest_ms: int


class Report(NamedTuple):
    """One broker's response to `/v1/problems`. `verified` is None if it was not requested."""

    problems: tuple[Reported, ...] = ()
    incidents: tuple[Incident, ...] = ()
    verified: tuple[Verified, ...] | None = None


class TopicHealth(NamedTuple):
    """What all brokers report about one topic."""

    problems: tuple[Reported, ...] = ()
    incidents: tuple[Incident, ...] = ()
    verified: tuple[Verified, ...] = ()


@dataclass(frozen=True, slots=True)
class Health:
    """What all brokers report. `silent` brokers are running but have not responded for a while.

    A new operator has no reports, so statuses keep their problems until `is_known` is set.
    """

    is_known: bool = False
    silent: frozenset[int] = frozenset()
    problems: tuple[Reported, ...] = ()
    topics: Mapping[UUID, TopicHealth] = field(default_factory=dict)

    @classmethod
    def of(cls, reports: Iterable[Report], silent: frozenset[int] = frozenset()) -> Health:
        """Combine the brokers' reports."""
        reports = list(reports)
        problems = sorted((row for report in reports for row in report.problems), key=lambda row: row[:3])
        rows: dict[UUID, tuple[list[Any], list[Any], list[Any]]] = defaultdict(lambda: ([], [], []))
        for problem in problems:
            if problem.topic_id is not None:
                rows[problem.topic_id][0].append(problem)
        for report in reports:
            for incident in report.incidents:
                rows[incident.topic_id][1].append(incident)
            for verified in report.verified or ():
                rows[verified.topic_id][2].append(verified)
        topics = {topic_id: TopicHealth(*map(tuple, lists)) for topic_id, lists in rows.items()}
        return cls(is_known=True, silent=silent, problems=tuple(problems), topics=topics)


def parse_report(broker: int, document: Any) -> Report:
    """Parse a response to `/v1/problems`. Raises ValueError if it is malformed."""
    try:
        problems = tuple(
            Reported(
                _number(row["sinceMs"]),
                broker,
                # A newer broker may have reasons that this operator lacks. Their text still reaches the user.
                row["reason"] if row["reason"] in _KNOWN else Reason.INTERNAL_ERROR.value,
                UUID(row["topicId"]) if "topicId" in row else None,
                tuple(map(_number, row["partitions"])),
                str(row["cause"])[:MAX_TEXT],
                str(row["nextStep"])[:MAX_TEXT],
            )
            for row in document["problems"]
        )
        incidents = tuple(
            Incident(
                _number(row["atMs"]),
                broker,
                UUID(row["topicId"]),
                _number(row["partition"]),
                _tier(row),
                bool(row["lost"]),
                str(row["what"])[:MAX_TEXT],
            )
            for row in document["incidents"]
        )
        verified = tuple(
            Verified(UUID(row["topicId"]), _tier(row), _number(row["copies"]), _number(row["oldestMs"]))
            for row in document.get("verified", ())
        )
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"malformed report of problems: {error!r}") from error
    return Report(problems, incidents, verified if "verified" in document else None)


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
    """Return `status.problems`, with the cause of each reason's oldest problem. `name_of` is None for a deleted topic."""
    by_reason: dict[str, list[Reported]] = defaultdict(list)
    for problem in problems:
        if problem.topic_id is None or name_of(problem.topic_id) is not None:
            by_reason[problem.reason].append(problem)
    entries = []
    for reason, group in by_reason.items():
        named = (
            f"{name_of(problem.topic_id)}-{index}"
            for problem in group
            if problem.topic_id is not None
            for index in problem.partitions
        )
        partitions, oldest = list(dict.fromkeys(named)), group[0]
        brokers = name_brokers(sorted({problem.broker for problem in group}))
        subject = f"{first_names(partitions)} on {brokers}" if partitions else brokers
        entries.append(
            {
                "reason": reason,
                "message": f"{subject}: {_cause_of(group)}",
                "nextStep": oldest.next_step,
                "since": format_time(oldest.since_ms),
            }
        )
    if silent := sorted(silent):
        entries.append(
            {
                "reason": Reason.BROKERS_NOT_REPORTING.value,
                "message": f"the operator cannot poll {name_brokers(silent)}, so problems there are unknown",
                "nextStep": Reason.BROKERS_NOT_REPORTING.advice,
            }
        )
    entries.sort(key=lambda entry: (not Reason(entry["reason"]).effect.is_unready, entry["reason"]))
    return entries[:MAX_ENTRIES]


def _cause_of(problems: Sequence[Reported]) -> str:
    """Return the cause of the oldest of these problems of one reason. A lack of room has a cause for each broker."""
    if problems[0].reason != Reason.NO_ROOM_FOR_REPLICA:
        return problems[0].cause.rstrip(".")
    causes = {problem.broker: problem.cause for problem in problems}
    return "; ".join(causes[broker] for broker in sorted(causes)[:_MAX_CAUSES])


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
        elif entry["reason"] in _KNOWN:
            problems.append(Problem(Reason(entry["reason"]), describe(entry)))
    return problems


def history_fields(
    health: TopicHealth, copies: Mapping[str, int], shown: Mapping[str, Any]
) -> dict[str, Any]:
    """Return a Topic's `verified`, `repaired` and `lost`. They extend what is `shown` now, because brokers forget.

    `copies` is the number of copies of the topic's partitions in each tier. A tier is verified when all of them are.
    """
    verified = dict(shown.get("verified") or {})
    for tier, wanted in copies.items():
        rows = [row for row in health.verified if row.tier == tier]
        if rows and sum(row.copies for row in rows) >= wanted:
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
    keys = ("time", "partition", "broker", "tier", "message")
    rows = {tuple(row[key] for key in keys) for row in shown}
    rows |= {(format_time(row.at_ms), row.partition, row.broker, row.tier, row.what) for row in incidents}
    return [dict(zip(keys, row, strict=True)) for row in sorted(rows, reverse=True)[:MAX_INCIDENTS]]
