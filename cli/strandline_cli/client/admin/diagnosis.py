"""Decides why a group is behind. `strandline groups describe` and the console both show this result.

`diagnose` is a pure function of the group's lag and of the `Activity` that the brokers have measured. It looks for:

| cause | evidence |
|---|---|
| a stuck partition | Records wait, the offset does not move, and the member is not working through another backlog. |
| an open transaction | The same, but the waiting records follow the start of an open transaction. |
| a slow member | It commits and never lacks work, but records arrive faster, or other members are much faster. |
| repeated rebalances | The same client keeps leaving and returning, or keeps requesting a new assignment. |
| expired locks | The members of a share group have recently failed to acknowledge records in time. |

A backlog alone is no finding. Clients read one partition for minutes before they turn to the next, and a deployment
replaces every member once, so neither is a finding either. If facts are missing, the diagnosis says what is unknown.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from statistics import median
from typing import Any, Final

from strandline_broker.group.progress import PartitionActivity
from strandline_broker.group.rebalances import Cause, Trigger
from strandline_broker.share.failures import ExpiredLocks
from strandline_cli.client.admin.groups import SHARE, Group, Member, PartitionLag
from strandline_cli.client.positions import Partition
from strandline_cluster.wording import first_names, plural

OBSERVATION_MS: Final = 30_000
"""How long a member is observed before its progress is judged. Clients commit every five seconds by default."""
_MIN_STUCK_MS: Final = 70_000
"""A shorter pause may be normal, because Kafka Streams commits every 30 seconds, and a Kafka Connect sink every 60."""
_MAX_POLL_INTERVAL_MS: Final = 300_000
"""With default settings, a working consumer may take this long for the records of one poll, and commits only afterwards."""
_SLOWER_FACTOR: Final = 3
"""A member is slow if its peers are this many times faster."""
_MIN_SLOW_BACKLOG_S: Final = 60
"""A member that will have caught up within this time is not slow."""
_MIN_REPEATS: Final = 3
"""How often one client must return before the rebalances count as a loop."""
_MIN_RECENT_MS: Final = 120_000
"""A loop is reported for at least this long after its last rebalance."""
_RECENT_LOCKS_MS: Final = 600_000
"""How long expired locks are reported. A worker with a large batch fetches, and loses locks, only every few minutes."""
_POLL_ADVICE: Final = "lower max.poll.records or raise max.poll.interval.ms"
_LOOP_TEXTS: Final[Mapping[str, tuple[str, str]]] = {
    Cause.LEFT: (
        "left and returned",
        f"Check whether it restarts. If it only polls too rarely, {_POLL_ADVICE}.",
    ),
    Cause.SESSION_TIMEOUT: (
        "lost its session and returned",
        f"Check it for crashes, long pauses and network failures. For a static member, also {_POLL_ADVICE}.",
    ),
    Cause.REBALANCE_TIMEOUT: ("missed a rebalance and returned", f"It polls too rarely, so {_POLL_ADVICE}."),
    Cause.REJOINED: (
        "requested a new assignment",
        "Check whether its subscription or its topics keep changing.",
    ),
}
"""For each cause of a loop, what the client did and the advice."""


class Kind(StrEnum):
    """The causes of lag. The values appear in JSON."""

    STUCK_PARTITION = "StuckPartition"
    OPEN_TRANSACTION = "OpenTransaction"
    SLOW_MEMBER = "SlowMember"
    REPEATED_REBALANCES = "RepeatedRebalances"
    EXPIRED_LOCKS = "ExpiredLocks"


@dataclass(frozen=True, slots=True)
class Activity:
    """What the brokers have measured about a group."""

    partitions: Mapping[Partition, PartitionActivity] | None = None
    """None if the progress of members is not available."""
    triggers: Sequence[Trigger] = ()
    locks: Sequence[tuple[Partition, ExpiredLocks]] = ()
    """A partition has an entry for each broker on which its locks have expired."""
    stable_offsets: Mapping[Partition, int] = field(default_factory=dict)
    """The offsets at which `read_committed` consumers stop, for the partitions with lag."""
    missing: Sequence[str] = ()
    """Why facts are missing."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One cause of a group's lag."""

    kind: Kind
    message: str
    advice: str
    member_id: str | None = None
    partitions: Sequence[Partition] = ()
    """The affected partitions, the largest lag first."""


@dataclass(slots=True)
class Diagnosis:
    """The causes that were found. Their absence means something only if nothing is `unknown`."""

    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    """The reasons why a cause may have been missed."""
    seconds_left: int | None = None
    """When the last member will have caught up, or None if that is unknown or a member is not catching up."""

    def to_json(self) -> dict[str, Any]:
        """Return the document for `-o json` and for the console."""
        findings = [
            {
                "reason": finding.kind.value,
                "message": finding.message,
                "advice": finding.advice,
                "memberId": finding.member_id,
                "partitions": [{"topic": topic, "partition": index} for topic, index in finding.partitions],
            }
            for finding in self.findings
        ]
        return {"findings": findings, "unknown": self.unknown, "secondsLeft": self.seconds_left}


def is_caught_up(rows: Sequence[PartitionLag]) -> bool:
    """Return whether a group is known to have no lag, so that there is nothing to explain."""
    return bool(rows) and all(row.lag == 0 for row in rows)


def diagnose(group: Group, rows: Sequence[PartitionLag], activity: Activity) -> Diagnosis:
    """Return why a group with this progress is behind."""
    if is_caught_up(rows):
        return Diagnosis(seconds_left=0)
    findings = (_rebalance_loop(activity.triggers), _expired_locks(activity.locks))
    diagnosis = Diagnosis([finding for finding in findings if finding], list(activity.missing))
    if not group.members:
        diagnosis.unknown.append("the group has no members")
        return diagnosis
    if without_lag := [row.key for row in rows if row.lag is None]:
        diagnosis.unknown.append(f"the lag of {name_partitions(without_lag)} is not available")
    if unassigned := [row.key for row in rows if row.lag and not row.members]:
        diagnosis.unknown.append(f"no member is assigned to {name_partitions(unassigned)}")
    if group.type == SHARE and not diagnosis.findings:
        diagnosis.unknown.append(
            "no expired locks are reported, and the speed of a share group is not measured"
        )
    if group.type != SHARE and activity.partitions is not None:
        _add_member_findings(diagnosis, group.members, {row.key: row for row in rows}, activity)
    return diagnosis


# -- stuck partitions and slow members ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Workload:
    """A member with the lag and the activity of all its partitions. Rates are in offsets per second."""

    member: Member
    rows: Sequence[PartitionLag]
    """The largest lag first."""
    activities: Mapping[Partition, PartitionActivity]

    @property
    def lag(self) -> int:
        return sum(row.lag or 0 for row in self.rows)

    @property
    def commit_interval_ms(self) -> int:
        """The time between the member's commits, or 0 if it has not committed.

        Partitions that have advanced in the window take precedence, because the gap of an idle partition is outdated.
        """
        parts = self.activities.values()
        advancing = [part for part in parts if part.consumed]
        return min(filter(None, (part.commit_gap_ms for part in advancing or parts)), default=0)

    @property
    def window_ms(self) -> int:
        return min(part.window_ms for part in self.activities.values())

    @property
    def consume_rate(self) -> float:
        return sum(1000 * part.consumed / part.window_ms for part in self.activities.values())

    @property
    def produce_rate(self) -> float:
        return sum(1000 * part.produced / part.window_ms for part in self.activities.values())

    @property
    def has_reliable_rate(self) -> bool:
        """Whether the window has enough commits to compute a rate."""
        return self.consume_rate > 0 and self.window_ms > 2 * self.commit_interval_ms

    @property
    def max_consume_rate(self) -> float:
        """An upper limit for a reliable rate, which allows for records that are processed but not committed yet."""
        return self.consume_rate * self.window_ms / (self.window_ms - 2 * self.commit_interval_ms)

    @property
    def seconds_left(self) -> float | None:
        """The time until the member has caught up, or None if its lag does not fall."""
        surplus = self.consume_rate - self.produce_rate
        return self.lag / surplus if surplus > 0 else None


def _workload_of(
    member: Member, rows: Mapping[Partition, PartitionLag], activity: Activity
) -> _Workload | None:
    """Return a member's workload, or None unless it was observed long enough in each of its partitions."""
    activities = {}
    for partition in member.partitions:
        part = (activity.partitions or {}).get(partition)
        if (
            part is None
            or part.window_ms < OBSERVATION_MS
            or not member.member_id.endswith(part.member_id_suffix)
        ):
            return None
        activities[partition] = part
    own_rows = sorted((rows[partition] for partition in activities), key=lambda row: -(row.lag or 0))
    return _Workload(member, own_rows, activities) if activities else None


def _add_member_findings(
    diagnosis: Diagnosis,
    members: Sequence[Member],
    rows: Mapping[Partition, PartitionLag],
    activity: Activity,
) -> None:
    """Add the stuck partitions, the slow members and the time left."""
    workloads, unobserved_count = [], 0
    for member in members:
        if workload := _workload_of(member, rows, activity):
            workloads.append(workload)
        elif any(rows[partition].lag for partition in member.partitions):
            unobserved_count += 1

    rates_by_topics: dict[frozenset[str], dict[str, float]] = defaultdict(dict)
    for workload in workloads:
        if workload.has_reliable_rate:
            rates_by_topics[_topics_of(workload)][workload.member.member_id] = workload.consume_rate
    lagging = sorted((workload for workload in workloads if workload.lag), key=lambda workload: -workload.lag)
    for workload in lagging:
        if stuck := _stuck_partitions(workload, activity.stable_offsets):
            for finding in stuck:
                if _may_be_between_commits(workload, finding):
                    diagnosis.unknown.append(_doubt_about_pause(workload.member, finding.partitions))
                else:
                    diagnosis.findings.append(finding)
        elif slow := _slow_member(workload, rates_by_topics[_topics_of(workload)]):
            diagnosis.findings.append(slow)
        elif doubt := _doubt_about(workload):
            diagnosis.unknown.append(doubt)
    if unobserved_count:
        period = _period(OBSERVATION_MS)
        diagnosis.unknown.append(
            f"the progress of {plural(unobserved_count, 'member')} has not been measured for {period} yet"
        )
    is_advancing = all(finding.kind is Kind.SLOW_MEMBER for finding in diagnosis.findings)
    if is_advancing and not diagnosis.unknown:
        diagnosis.seconds_left = _seconds_left(lagging)


def _topics_of(workload: _Workload) -> frozenset[str]:
    return frozenset(topic for topic, _ in workload.activities)


def _seconds_left(lagging: Sequence[_Workload]) -> int | None:
    """Return the time that the slowest member needs. Members cannot help each other, so the group's rate is misleading."""
    times = [workload.seconds_left for workload in lagging if _is_backlogged(workload)]
    return None if not times or None in times else round(max(filter(None, times)))


def _is_backlogged(workload: _Workload) -> bool:
    """Return whether a member had work throughout the window, so that its rate is its capacity."""
    return any(workload.activities[row.key].is_backlogged for row in workload.rows if row.lag)


def _stuck_after_ms(workload: _Workload) -> int:
    """Return how long records may wait. The last gap is too short if its records arrived just before a periodic commit."""
    longest_gap_ms = max(part.longest_commit_gap_ms for part in workload.activities.values())
    return max(
        OBSERVATION_MS, 2 * workload.commit_interval_ms, min(2 * longest_gap_ms, _MAX_POLL_INTERVAL_MS)
    )


def _is_busy_with_backlog(workload: _Workload) -> bool:
    """Return whether a member has recently committed a part of a backlog, which explains why other partitions wait."""
    limit_ms = _stuck_after_ms(workload)
    ages_ms = (part.backlog_commit_age_ms for part in workload.activities.values())
    return any(age_ms is not None and age_ms < limit_ms for age_ms in ages_ms)


def _stuck_partitions(workload: _Workload, stable_offsets: Mapping[Partition, int]) -> list[Finding]:
    if _is_busy_with_backlog(workload):
        return []
    limit_ms = _stuck_after_ms(workload)
    rows_by_kind: dict[Kind, list[PartitionLag]] = defaultdict(list)
    for row in workload.rows:
        part = workload.activities[row.key]
        if not row.lag or row.end is None or part.waiting_ms < limit_ms:
            continue
        if row.committed is not None and row.committed != part.offset:
            return []  # The member has resumed since the last reading.
        undecided_offsets = row.end - stable_offsets.get(row.key, row.end)
        rows_by_kind[Kind.OPEN_TRANSACTION if row.lag <= undecided_offsets else Kind.STUCK_PARTITION].append(
            row
        )
    return [_stuck_finding(kind, workload, rows) for kind, rows in rows_by_kind.items()]


def _stuck_finding(kind: Kind, workload: _Workload, rows: Sequence[PartitionLag]) -> Finding:
    member, partitions = workload.member, [row.key for row in rows]
    waited_ms = min(workload.activities[partition].waiting_ms for partition in partitions)
    message = (
        f"{_name_client(member.client_id, member.host)} has not advanced in {name_partitions(partitions)} "
        f"for {_period(waited_ms)}, with a lag of {sum(row.lag or 0 for row in rows):,}."
    )
    if kind is Kind.OPEN_TRANSACTION:
        advice = (
            "An open transaction blocks read_committed consumers there. Find it with: strandline transactions"
        )
    else:
        advice = (
            "Check its log for a failing record or a hanging call. The next record need not be the cause."
        )
        if waited_ms < _MAX_POLL_INTERVAL_MS:
            advice += " The member may only commit rarely, so check again in a few minutes."
    return Finding(kind, message, advice, member.member_id, partitions)


def _may_be_between_commits(workload: _Workload, finding: Finding) -> bool:
    """Return whether a common commit interval would also explain the partitions that look stuck."""
    longest_wait_ms = max(workload.activities[partition].waiting_ms for partition in finding.partitions)
    return finding.kind is Kind.STUCK_PARTITION and longest_wait_ms < _MIN_STUCK_MS


def _doubt_about_pause(member: Member, partitions: Sequence[Partition]) -> str:
    client = _name_client(member.client_id, member.host)
    return f"{client} is stuck in {name_partitions(partitions)} or only commits rarely, so check again in a minute"


def _slow_member(workload: _Workload, rates: Mapping[str, float]) -> Finding | None:
    """Return a finding if a member is slow. `rates` has the rates of all members that read the same topics."""
    if not workload.has_reliable_rate or not _is_backlogged(workload):
        return None
    member, seconds_left = workload.member, workload.seconds_left
    if seconds_left is not None and seconds_left < _MIN_SLOW_BACKLOG_S:
        return None
    peer_rate = median([rate for member_id, rate in rates.items() if member_id != member.member_id] or [0.0])
    if peer_rate > _SLOWER_FACTOR * workload.max_consume_rate:
        comparison = f"other members commit {_rate(peer_rate)}"
        advice = "Check its CPU, its node and the systems that it calls."
    elif workload.produce_rate > workload.max_consume_rate:
        comparison = f"its partitions receive {_rate(workload.produce_rate)}"
        remedy = "add consumers" if len(member.partitions) > 1 else "spread the records over more partitions"
        advice = f"Make it faster, or {remedy}."
    else:
        return None
    message = f"{_name_client(member.client_id, member.host)} commits {_rate(workload.consume_rate)}, while {comparison}."
    if seconds_left is not None:
        message += f" It needs about {_period(1000 * seconds_left)} to catch up."
    return Finding(
        Kind.SLOW_MEMBER, message, advice, member.member_id, [row.key for row in workload.rows if row.lag]
    )


def _doubt_about(workload: _Workload) -> str | None:
    """Return why a lagging member without a finding may still be stuck or slow, or None if it is neither."""
    client = _name_client(workload.member.client_id, workload.member.host)
    uncommitted = [row.key for row in workload.rows if row.counts_from_first_record]
    if uncommitted and not _is_busy_with_backlog(workload):
        return f"{client} has no commit in {name_partitions(uncommitted)}, so it is stuck or has started at the end"
    if _is_backlogged(workload) and not workload.has_reliable_rate:
        return f"{client} commits too rarely to measure its speed"
    if _is_backlogged(workload) and workload.seconds_left is None:
        return f"{client} commits about as many records as arrive, so it may be too slow to catch up"
    return None


# -- rebalances and locks ----------------------------------------------------------------------------------------------


def _repeats_by_client(triggers: Sequence[Trigger]) -> dict[tuple[str, str], list[Trigger]]:
    """Return, by client id and host, the departures after which the client returned, and its repeated rejoins.

    Cooperative members rejoin once after every change of the group, so a rejoin counts only if it follows another.

    Members behind a proxy can share a client id and a host, and a rolling restart replaces each of them once. After a
    client's first departure, only the departures of members that have joined since then count.
    """
    repeats = defaultdict(list)
    departures: dict[tuple[str, str], Trigger] = {}
    replacement_ids: dict[tuple[str, str], set[str]] = {}
    rejoined: set[tuple[tuple[str, str], str]] = set()
    for trigger in triggers:
        client, member_id = (trigger.client_id, trigger.host), trigger.member_id_suffix
        if trigger.cause == Cause.REJOINED:
            if (client, member_id) in rejoined:
                repeats[client].append(trigger)
            rejoined.add((client, member_id))
            continue
        rejoined.clear()
        has_departed = client in replacement_ids
        if trigger.cause in _LOOP_TEXTS:
            if not has_departed or member_id in replacement_ids[client]:
                departures[client] = trigger
            replacement_ids.setdefault(client, set())
        elif has_departed:
            replacement_ids[client].add(member_id)
            if client in departures:
                repeats[client].append(departures.pop(client))
    return repeats


def _is_running_loop(repeats: Sequence[Trigger]) -> bool:
    """Return whether there are enough repeats, and the next one is not long overdue."""
    if len(repeats) < _MIN_REPEATS:
        return False
    period_ms = (repeats[0].age_ms - repeats[-1].age_ms) / (len(repeats) - 1)
    return repeats[-1].age_ms <= max(_MIN_RECENT_MS, 2 * period_ms)


def _rebalance_loop(triggers: Sequence[Trigger]) -> Finding | None:
    loops = [repeats for repeats in _repeats_by_client(triggers).values() if _is_running_loop(repeats)]
    if not loops:
        return None
    repeats = max(loops, key=len)
    ((cause, count),) = Counter(trigger.cause for trigger in repeats).most_common(1)
    last = [trigger for trigger in repeats if trigger.cause == cause][-1]
    action, advice = _LOOP_TEXTS[cause]
    message = (
        f"{_name_client(last.client_id, last.host)} {action} {plural(count, 'time')} "
        f"in the last {_period(repeats[0].age_ms)}."
    )
    if last.client_reason:
        message += f' Its reason was "{last.client_reason}".'
    if len(loops) > 1:
        message += f" In all, {len(loops)} clients keep causing rebalances."
    return Finding(Kind.REPEATED_REBALANCES, message, f"{advice} More consumers will not help.")


def _expired_locks(locks: Sequence[tuple[Partition, ExpiredLocks]]) -> Finding | None:
    recent = [
        (partition, expired)
        for partition, expired in locks
        if expired.age_ms <= max(_RECENT_LOCKS_MS, 2 * expired.lock_duration_ms)
    ]
    if not recent:
        return None
    partitions = sorted({partition for partition, _ in recent})
    last = min((expired for _, expired in recent), key=lambda expired: expired.age_ms)
    message = (
        f"The locks of {plural(last.last_records, 'record')} expired {_period(last.age_ms)} ago, and "
        f"{sum(expired.records for _, expired in recent):,} in {name_partitions(partitions)} since the brokers started. "
        "Such records are delivered again, up to the delivery limit."
    )
    advice = (
        f"A worker gets whole batches, and must finish them within {_period(last.lock_duration_ms)}. "
        "Produce smaller batches, lower max.poll.records, or raise share.record.lock.duration.ms."
    )
    return Finding(Kind.EXPIRED_LOCKS, message, advice, partitions=partitions)


# -- texts -------------------------------------------------------------------------------------------------------------


def name_partitions(partitions: Sequence[Partition]) -> str:
    """Return the first few partitions and the number of the others, as in `orders-0, orders-1 and 7 more`."""
    return first_names([f"{topic}-{index}" for topic, index in partitions])


def _name_client(client_id: str, host: str) -> str:
    return f"{client_id or 'a client'} on {host.removeprefix('/')}"


def _rate(per_second: float) -> str:
    return f"{per_second:,.0f} records/s" if per_second >= 10 else f"{per_second:.2g} records/s"


def _period(time_ms: float) -> str:
    """Return a rounded time in the largest unit of which it has at least two."""
    for unit, unit_ms in (("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000)):
        if time_ms >= 2 * unit_ms:
            return plural(round(time_ms / unit_ms), unit)
    return plural(round(time_ms / 1000), "second")
